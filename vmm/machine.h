// A machine consists of a KVM VM, RAM, vCPUs and devices. Its states:
//
//   created --start--> running <--pause/resume--> paused
//   running/paused --reset--> the same state with the images loaded again
//   running/paused --lease lost--> lease-lost --reinstated--> as before (vmm/machine_lease.h)
//   any --power-off, exit, crash, kill--> stopped (for good)
//
// Threads: all functions are called on the main thread, which runs the `loop` passed to
// machine_create(). The listener is called on it too. When machine_pause() returns, every vCPU has
// left KVM_RUN with its pending exit completed, and every I/O thread is idle.
#pragma once

#include <jansson.h>
#include <stdint.h>
#include <uv.h>

#include "base/error.h"
#include "devices/guest_memory.h"
#include "devices/virtio/fs_server.h"
#include "vmm/config/machine_config.h"
#include "vmm/host_memory.h"
#include "vmm/machine_button.h"

struct machine;
struct console_hub;

enum machine_state {
    MACHINE_CREATED,
    MACHINE_RUNNING,
    MACHINE_PAUSED,
    MACHINE_STOPPED,
    MACHINE_LEASE_LOST,
};

enum machine_stop_reason {
    MACHINE_STOP_NONE,
    MACHINE_STOP_POWER_OFF, // the guest powered itself off
    MACHINE_STOP_REBOOT,    // the guest rebooted and on_reboot is exit
    MACHINE_STOP_EXIT,      // debug-exit port; code = (value << 1) | 1
    MACHINE_STOP_CRASH,  // triple fault, emulation failure, internal error; the report was printed
    MACHINE_STOP_KILLED, // by machine_kill()
    MACHINE_STOP_FAILED, // ferry could not continue; the log says why
    MACHINE_STOP_MIGRATED,   // it runs on another host now
    MACHINE_STOP_LEASE_LOST, // the deadline passed before the guest had run
};

enum machine_event {
    MACHINE_EVENT_RUNNING,
    MACHINE_EVENT_PAUSED,
    MACHINE_EVENT_RESUMED,
    MACHINE_EVENT_RESET,
    MACHINE_EVENT_POWER_BUTTON,
    MACHINE_EVENT_GUEST_CRASHED, // the guest's kernel reported a crash; `on_panic` decides what
                                 // follows
    MACHINE_EVENT_CRASHED,       // the event STOPPED follows
    MACHINE_EVENT_BALLOON,       // the balloon's size or its statistics have changed
    MACHINE_EVENT_AGENT,         // the port of the guest agent was opened, closed, or is free again
    MACHINE_EVENT_SCREEN,        // it may show something else (machine_screen_watch())
    MACHINE_EVENT_RESIZE,        // the actual number of vCPUs or the memory size has changed
    MACHINE_EVENT_STOPPED,
    MACHINE_EVENT_LEASE_LOST,
    MACHINE_EVENT_REINSTATED, // paused or running again, as before
};

struct machine_listener {
    void (*event)(void *opaque, enum machine_event event);
    // An event of one device: "device-added", "device-removed", "device-disconnected", ... `reason`
    // is NULL if there is none. The callback may be NULL.
    void (*device_event)(void *opaque, const char *event, const char *id, const char *reason);
    // Follows each machine_kill(), even if the machine had stopped before. May be NULL.
    void (*killed)(void *opaque);
    void *opaque;
};

// What the sandbox hides from a machine about the network of a NIC.
struct net_facts {
    uint16_t mtu; // of a tap; 0 when unknown
    struct net_addressing addressing;
};

// Files that are opened for the machine before its start. After the start it opens no path by name.
// Once machine_create() succeeded, the descriptors belong to the machine.
struct machine_files {
    int kvm_fd;
    bool ring0_native;        // of that KVM: doctor_ring0_is_native()
    int kernel_fd, initrd_fd; // or the firmware's code and a VGA BIOS; the second may be -1
    int vars_fd;              // UEFI variables; -1 for none
    int vars_owner_fd;        // of a managed machine (vmm/disks/variables_owner.h), or negative
    int boot_files_fd;        // what a machine from an image starts directly, once; -1 for none
    struct block_files disks[MACHINE_DISKS_LIMIT];
    // For the writable disks of a managed machine: the epoch file or the socket of the disk's lock
    // helper (vmm/disks/disk_epoch.h). Else -1.
    int epoch_fds[MACHINE_DISKS_LIMIT];
    // For each layer below a qcow2 disk: an O_PATH descriptor that shows its deletion. Else -1.
    int backing_fds[DISK_BACKING_LIMIT][MACHINE_DISKS_LIMIT];
    // For a tap, one descriptor for each queue pair. For other networks, one socket to the helper
    // that brings connections.
    int net_fds[MACHINE_NETS_LIMIT][MACHINE_NET_QUEUES_LIMIT];
    struct net_facts net_facts[MACHINE_NETS_LIMIT];
    int vsock_fd, vsock_helper_fd; // for the host's clients, for the guest's connections; or -1
    struct fs_server_files shares[MACHINE_SHARES_LIMIT];
    uid_t share_user;               // as whom virtiofsd can act; 0: as any user
    struct host_memory host_memory; // open while RAM is to be filled
};

// Closes all descriptors of `files`, and sets them to -1.
void machine_files_close(struct machine_files *files);

// Creates the machine and loads the images, but does not run it. Copies `config`. Connects the
// serial console to `hub`, which must outlive the machine. On failure, the caller still owns
// `files`.
int machine_create(struct machine **machine, const struct machine_config *config,
                   struct machine_files *files, uv_loop_t *loop, struct console_hub *hub,
                   const struct machine_listener *listener, struct error *err);
// Stops the threads of vCPUs and I/O, and frees everything. NULL is allowed.
void machine_destroy(struct machine *machine);

// Runs the machine for the first time.
int machine_start(struct machine *machine, struct error *err);
// Pauses the machine, or does nothing if it is paused already. Returns -EBUSY if its state does not
// allow a pause.
int machine_pause(struct machine *machine, struct error *err);
// If the guest panics, reboots or powers off while a disk is hanging, only its vCPUs stop. This
// completes the request once the storage responds, so call it every few seconds.
void machine_serve_guest_requests(struct machine *machine);
// Whether this process has booted its guest, instead of continuing a saved or migrated one.
bool machine_has_booted(const struct machine *machine);
// Whether the guest has shut down or crashed, and the machine is only paused because it has the
// only copy of a disk whose file was deleted.
bool machine_guest_has_stopped(const struct machine *machine);
// Resumes the machine for a user. If a migration left it in doubt, this needs `force`: the user
// then confirms that the machine does not run on the other host. A guest that has suspended itself
// in a running machine wakes up.
int machine_resume(struct machine *machine, bool force, struct error *err);
// Resets devices and vCPUs and loads the images again.
int machine_reset(struct machine *machine, struct error *err);
// Presses the ACPI power button.
int machine_power_button(struct machine *machine, enum button_reason reason, struct error *err);
// Stops the machine now. The listener is called before this returns. The data of a deleted disk is
// lost, which the log then says.
void machine_kill(struct machine *machine);
// The same for a stop that no user has asked for at this moment, such as a timeout. A machine that
// has the only copy of a disk stays paused instead, as after its guest's shutdown.
void machine_finish(struct machine *machine);
// Returns a writable disk of which a file was deleted or replaced, or NULL.
const struct disk_config *machine_disks_find_deleted(const struct machine *machine);
// The same for a machine that cannot continue. The caller logs the reason before.
void machine_fail(struct machine *machine);

struct cpu_prepared;
// Changes how the vCPUs share CPU time, also before the start. Takes ownership of `prepared`, also
// on failure (vmm/cpu/cpu_control.h).
int machine_set_cpu_time(struct machine *machine, const struct cpu_settings *settings,
                         struct cpu_prepared *prepared, struct error *err);

enum machine_state machine_state(const struct machine *machine);
enum machine_stop_reason machine_stop_reason(const struct machine *machine);
int machine_exit_code(const struct machine *machine); // of MACHINE_STOP_EXIT
const char *machine_state_name(enum machine_state state);
const char *machine_stop_reason_name(enum machine_stop_reason reason);
// The last crash events that the guest's kernel reported (devices/pvpanic.h); 0 for none.
unsigned machine_panic(const struct machine *machine);
// The text of the crash report, which the machine owns. NULL if the machine did not crash.
const char *machine_crash_report(const struct machine *machine);
const struct machine_config *machine_config(const struct machine *machine);
struct guest_memory *machine_memory(struct machine *machine);
struct console_hub *machine_console(const struct machine *machine);

// Returns a new JSON object with the exits of each vCPU by reason, KVM's page counts, resident
// memory and I/O counters. Returns NULL if memory is exhausted.
json_t *machine_stats(struct machine *machine);
