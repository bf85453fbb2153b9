// Snapshots: saves a machine's state and RAM to a file, and loads them
// (docs/reference/state-format.md).
//
//   0      header: magic, version, where the metadata is, its length and checksum; written last
//   4096   metadata: configuration, image offsets, RAM table, disks, running, machine state
//   ...    images (page-aligned), then RAM, each region at a multiple of 2 MiB, with holes for zero
//   pages
//
// Everything is written while the machine runs, and then what it has changed meanwhile, in rounds
// as in a migration. A short pause gets the last changes. After a failure the machine continues as
// before, and the file has no header, so it cannot be loaded.
//
// A restore maps the RAM copy-on-write from the file, so that the machine runs immediately. Then
// the file must not change until vmm/ram_loader.h has loaded it, or while a clone exists.
// Alternatively the RAM is loaded first.
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "base/error.h"
#include "migrate/description.h"
#include "migrate/snapshot/snapshot_disks.h"
#include "migrate/snapshot/snapshot_format.h"
#include "vmm/config/machine_offer.h"
#include "vmm/machine.h"
#include "vmm/machine_clock.h"

struct snapshot_writer;

struct snapshot_result {
    uint64_t bytes; // written, without holes
    uint64_t paused_ns;
    bool was_running;
    const struct snapshot_disks *disks; // the copied files
};

struct snapshot_listener {
    // The machine runs again, or stays paused if it was. On the main thread.
    void (*done)(void *opaque, const struct snapshot_result *result, const struct error *err);
    void *opaque;
};

// Writes a snapshot to `fd`, an empty file opened for writing; -1: the memory isn't saved. Copies
// the files of `disks`, which is ready for snapshot_disks_begin(). `pause_socket` is a stream
// socket, or -1: it gets a byte when most is copied, and the pause waits for a byte from it. So a
// client can freeze the guest's file systems for only that moment. A dump doesn't wait. Closing
// the socket cancels a dump, or a snapshot whose client hasn't responded. Takes over all
// descriptors, also on failure.
int snapshot_start(struct snapshot_writer **writer, struct machine *machine, uv_loop_t *loop,
                   int fd, int pause_socket, const struct snapshot_disks *disks,
                   const struct snapshot_listener *listener, struct error *err);
// The machine has stopped, so its snapshot fails. NULL is allowed.
void snapshot_writer_cancel(struct snapshot_writer *writer);
// Call it after `done`; before that it cancels and waits for the end. NULL is allowed.
void snapshot_writer_free(struct snapshot_writer *writer);
// If `err` says that a snapshot has found no space, adds how to continue.
void snapshot_explain_lack_of_space(struct error *err);

struct snapshot_file;

// Reads and checks the metadata of a snapshot, which may be hostile. `path` is for messages.
int snapshot_open(struct snapshot_file **file, const char *path, struct error *err);
// What the file says about the machine, and the machine to build. Both belong to the file. The
// second has only the guest's hardware: the caller adds the host's part before the start.
struct machine_offer *snapshot_offer(struct snapshot_file *file);
struct machine_config *snapshot_config(struct snapshot_file *file);
const struct cpuid_table *snapshot_cpuid(const struct snapshot_file *file);
// Sets the images of `files`, which then belong to the machine.
int snapshot_give_images(struct snapshot_file *file, struct machine_files *files,
                         struct error *err);
// Checks that the machine's disks have not changed since the snapshot. -ESTALE names the disk that
// has.
int snapshot_check_disks(const struct snapshot_file *file, const struct machine_files *files,
                         struct error *err);
// Does the same for one disk of the snapshot's configuration, whose image is open as `fd`.
int snapshot_check_disk(const struct snapshot_file *file, unsigned index, int fd,
                        struct error *err);
// Returns what machine_file_fingerprint() gave for a disk of the snapshot's configuration.
void snapshot_disk_fingerprint(const struct snapshot_file *file, unsigned index, uint64_t *size,
                               uint64_t *changed_ns);
// Loads RAM and state into a machine of machine_create_incoming(). RAM is mapped from the file, or
// read completely if `whole`. The guest's clock advances as `clock`
// says. The guest gets a new generation ID, because it is a copy.
int snapshot_load(struct snapshot_file *file, struct machine *machine, bool whole,
                  enum machine_gap_kind clock, struct error *err);
// Whether the machine was running when the snapshot was taken.
bool snapshot_was_running(const struct snapshot_file *file);
// Changes the number of the file's descriptor.
void snapshot_move_fd(struct snapshot_file *file, int fd);
void snapshot_close(struct snapshot_file *file);

struct snapshot_contents {
    int fd;
    struct snapshot_layout layout; // its regions lie within the file
    struct byte_reader state;      // vmm/machine_state.h; points into `metadata`
    struct byte_writer metadata;
};
// Locates the RAM and the state in a snapshot that may be hostile, and that this host needn't be
// able to run. The caller keeps `fd`, and frees contents->metadata even after a failure.
int snapshot_inspect(int fd, struct snapshot_contents *contents, struct error *err);
