// The target of a migration: receives a machine and starts it only after COMMIT.
//
// States:
//
//   accepting -> described -> building -> receiving -> loaded -> started
//                                                        |
//                                                        +--> not started: final, it never will
//
// A failure before COMMIT ends the attempt and leaves nothing behind. After LOADED the source may
// be in doubt and ask (HELLO query). The target answers for a while, even after the end: STARTED or
// NOT_STARTED. The answer NOT_STARTED is final from the moment it is given.
//
// Threads: accept and free run on the process's main thread. After the start, a thread of its own
// drives the attempt and calls into the main thread to access the machine.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <uv.h>

#include "base/error.h"
#include "migrate/arbiter.h"
#include "migrate/channel.h"
#include "migrate/description.h"
#include "migrate/protocol.h"
#include "vmm/config/machine_offer.h"
#include "vmm/machine.h"

struct migration_target;

struct migration_target_params {
    struct channel_address listen;
    char token[MIGRATE_TOKEN_SIZE]; // the token that the source must send; "" = none
    bool discard_images;            // the target has its own kernel and initrd
    struct tls_credentials *tls;    // NULL: plain TCP. Must outlive the target
    const char *tls_peer; // the certificate that the source must have (tls_subject_is()); NULL: any
    uint64_t until_ns;    // CLOCK_BOOTTIME: later sources are refused; 0 = never
    int stop_fd;          // a descriptor that becomes readable when no source will come; 0 = none
};

struct migration_target_listener {
    // RAM and state are complete, and the source gets that message next, so that it can give the
    // machine up. Returns -errno with a message if it must not. On the main thread. May be NULL.
    int (*loaded)(void *opaque, struct error *err);
    // From now on the copies of disks here may be the current ones: the machine is about to run its
    // first instruction, or the arbiter can decide that it runs here. Returns -errno with a message
    // if it must not. On the main thread. May be NULL.
    int (*starting)(void *opaque, struct error *err);
    // The machine is about to run its first instruction, with or without an arbiter. Returns -errno
    // with a message if it must not. On the main thread. May be NULL.
    int (*runs)(void *opaque, struct error *err);
    // Called as soon as the machine has started, before the source is told. `started` follows the
    // cleanup, which can take seconds. May be NULL.
    void (*arrived)(void *opaque);
    // The machine runs, or is paused if it was paused on the source. On the main thread.
    void (*started)(void *opaque);
    // The attempt has failed. The machine never ran and must be destroyed. On the main thread.
    void (*failed)(void *opaque, const struct error *err);
    // For a managed machine without a COMMIT: asks the arbiter. Called again until
    // migration_target_decide() answers. On the main thread.
    void (*ask)(void *opaque, enum arbiter_question question);
    void *opaque;
};

// Waits for a control connection on `listen_fd` and receives its HELLO, configuration and images.
// Refuses connections that are no source. On success the descriptor belongs to the target. A
// failure is also reported to the source.
int migration_target_accept(struct migration_target **target, int listen_fd,
                            const struct migration_target_params *params, struct error *err);
// The same for a control connection that was accepted already (acceptor.h) and that belongs to the
// target from now on. The target opens its own port for the data connections.
int migration_target_take(struct migration_target **target, const struct channel *control,
                          const struct migrate_hello *hello,
                          const struct migration_target_params *params, struct error *err);
// Answers a question about a migration that this process does not know, and closes the connection.
void migration_answer_unauthenticated(struct channel *channel);
// What the source says about the machine, and the machine to build. Both belong to the target. The
// second has only the guest's hardware: the caller adds the host's part before the start.
struct migrate_description *migration_target_description(struct migration_target *target);
struct machine_config *migration_target_config(struct migration_target *target);
// Whether the control connection comes from this host: from a source here, or from a tunnel.
bool migration_target_has_local_peer(const struct migration_target *target);
// Returns the machine's kernel (0) or initrd (1), or -1 if none came with it.
int migration_target_image(const struct migration_target *target, unsigned which);
// Whether the source can send the read-only file of the disk at `index`.
bool migration_target_can_fetch(const struct migration_target *target, unsigned index);
// Copies that file (2 + index) into the empty file `fd`, before the start. Returns 0 or -errno.
int migration_target_fetch(struct migration_target *target, unsigned which, int fd);
// Sets the images in `files`, which then belong to the machine. The other files are left alone.
void migration_target_give_images(struct migration_target *target, struct machine_files *files);
// What the source offers of a disk of the machine.
const struct migrate_disk *migration_target_disk(const struct migration_target *target,
                                                 unsigned index);
// Makes the source send a copy of that disk into `fd`: a new file of the disk's size. `map_fd` is
// the map of an overlay, else -1. Both belong to the target then. `is_filled`: the disk has the
// contents of an image, so the source only sends what differs. 0 or -errno with a message.
int migration_target_receive_disk(struct migration_target *target, unsigned index, int fd,
                                  int map_fd, bool is_filled, struct error *err);
// Takes what hasn't changed from an older copy of that disk. The files belong to the target then.
void migration_target_use_old_disk(struct migration_target *target, unsigned index,
                                   const struct block_files *files);
// Lets the source send the machine's snapshots to this helper (snapshot_carrier.h), whose socket
// belongs to the target then.
void migration_target_receive_snapshots(struct migration_target *target, int helper);
// Tells the source that the machine cannot be built.
void migration_target_refuse(struct migration_target *target, const struct error *why);

// Call it when the machine was built with machine_create_incoming(). Sends READY and continues on
// its own thread.
int migration_target_start(struct migration_target *target, struct machine *machine,
                           uv_loop_t *loop, const struct migration_target_listener *listener,
                           struct error *err);
// Ends the attempt in any state. The machine and the loop must still exist. NULL is allowed.
void migration_target_stop(struct migration_target *target);
// Call it after stop, or without a start. NULL is allowed.
void migration_target_free(struct migration_target *target);
// Passes on the arbiter's answer. On the main thread.
void migration_target_decide(struct migration_target *target, enum arbiter_question question,
                             enum arbiter_decision decision);
const uint8_t *migration_target_id(const struct migration_target *target);
// A new object with the result (docs/reference/control.md, "The status of a migration"). NULL until
// the machine has started here.
json_t *migration_target_status(struct migration_target *target);
