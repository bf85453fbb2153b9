// The internals of a machine, shared by the files of vmm/ that implement it.
#pragma once

#include <pthread.h>
#include <stdatomic.h>

#include "base/io_thread.h"
#include "base/log.h"
#include "devices/acpi_pm.h"
#include "devices/block/block_backend.h"
#include "devices/bus.h"
#include "devices/device.h"
#include "devices/lease.h"
#include "devices/machine_ops.h"
#include "devices/pci.h"
#include "devices/pci_hotplug.h"
#include "devices/serial.h"
#include "devices/virtio/virtio.h"
#include "vmm/control/console_hub.h"
#include "vmm/cpu/cpu_control.h"
#include "vmm/cpu/cpu_time.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/cpu/interrupts.h"
#include "vmm/cpu/irqchip.h"
#include "vmm/cpu/vcpu.h"
#include "vmm/disks/machine_changes.h"
#include "vmm/machine.h"
#include "vmm/machine_console.h"
#include "vmm/ram.h"
#include "vmm/ram_loader.h"

// One thread for the slow devices, one for vsock, and one for each disk, network and shared folder.
enum { MACHINE_IO_THREADS = 2 + MACHINE_DISKS_LIMIT + MACHINE_NETS_LIMIT + MACHINE_SHARES_LIMIT };

struct mapped_slot {
    uint64_t gpa, size; // size 0 = free
};

// The console that receives input from the hub: the one that printed last.
struct machine_lease;
struct machine_space;
struct fw_cfg;

// All zero for a machine without firmware.
struct machine_firmware {
    uint8_t *code;
    size_t code_size;
    struct fw_cfg *settings;
    struct device *flash; // only with UEFI
};

// All zero for a machine without a screen.
struct machine_screen {
    struct device *gpu, *ps2, *keyboard, *tablet, *clipboard;
    struct device *text;    // only with a BIOS
    atomic_bool is_watched; // a viewer waits for the next change
    atomic_bool changed;    // set by the devices' thread, taken by the main thread
};

struct machine {
    struct machine_config config;
    struct machine_files files;
    struct machine_listener listener;
    enum machine_state state;
    enum machine_stop_reason stop_reason;
    int exit_code;
    unsigned panic; // last crash events of the guest's kernel (devices/pvpanic.h)
    char *crash_report;

    uv_loop_t *loop;
    uv_async_t *wake_up;                 // woken by vCPU threads; freed by its close callback
    struct machine_announcer *announcer; // used for a second after a migration; machine_announce.c
    struct machine_renewal *renewal; // while links are down for new addresses; machine_renewal.c

    const struct machine_layout *layout;
    struct kvm kvm;
    struct ram ram;
    struct ram_loader *ram_loader; // after a restore, or NULL
    struct interrupts interrupts;
    struct bus ports, mmio;
    struct machine_bus bus;
    struct pci_bus pci;
    struct cpuid_table *cpuid;      // the table of the vCPUs, without APIC IDs
    struct cpuid_table *host_cpuid; // what KVM supports; only for an incoming machine
    struct vcpus vcpus;
    struct cpu_time cpu_time;
    struct cpu_control cpu;
    struct irqchip_state reset_irqchip;

    struct device *devices; // in order of creation
    struct machine_firmware firmware;
    struct machine_screen screen;
    struct acpi_pm *acpi_pm;
    struct pci_hotplug *hotplug;
    struct device *cpu_hotplug; // NULL if the size is fixed
    struct serial *serial;
    struct device *virtio_console; // NULL if there is none
    struct device *balloon;        // NULL if there is none
    struct device *memory_device;  // virtio-mem; NULL if the memory can't grow
    bool memory_needs_retry;       // its driver was told that the machine is busy
    bool unplug_failed;            // the last attempt halted the machine in vain
    struct log_limit unplug_limit; // of attempts that follow a failure or weren't requested
    struct device *guest_port;     // the port of ferry-guest; NULL if there is none
    struct machine_guest *guest;   // its hub
    struct device *agent;          // the port of the guest agent; NULL if there is none
    struct console_hub *hub;
    struct console_route console;
    struct io_thread *io_threads[MACHINE_IO_THREADS]; // [0] is shared by the slow devices
    unsigned io_thread_count;

    // The first request that was not handled yet: 0 for none, else (kind + 1) | value << 8. vCPU
    // threads set it, and the main thread takes it.
    _Atomic uint64_t request;
    _Atomic(struct vcpu *) failed_vcpu;
    atomic_bool eject_waits;         // the guest has ejected a device, which parks the vCPUs
    atomic_bool balloon_changed;     // set by its I/O thread, taken by the main thread
    atomic_bool connections_changed; // the same for networks and disks
    atomic_bool agent_changed;       // the same for the port of the guest agent
    atomic_bool guest_changed;       // and for that of ferry-guest
    atomic_bool size_changed;        // MACHINE_EVENT_RESIZE is due
    atomic_bool space_missing;       // set by a disk's thread (vmm/disks/machine_space.h)
    struct log_limit panic_log_limit, reset_log_limit, memory_log_limit; // on the main thread

    pthread_mutex_t slots_lock; // guards slots
    struct mapped_slot slots[MAPPED_SLOTS];

    struct block_backend *disks[MACHINE_DISKS_LIMIT]; // owned by the devices
    // Duplicates of the disks' descriptors, for locks. Locks belong to the open file, so they are
    // valid for both.
    int lock_fds[MACHINE_DISKS_LIMIT];
    int map_fds[MACHINE_DISKS_LIMIT];  // the same for the maps of overlays; else -1
    int base_fds[MACHINE_DISKS_LIMIT]; // and for their bases
    struct machine_changes changes;
    // The epochs for which this process has claimed the disks last; 0 for never.
    uint64_t claimed_epochs[MACHINE_DISKS_LIMIT];
    unsigned disowned_disks;     // one bit for each disk that has left as a copy
    struct block_rings *rings;   // for the disks' I/O
    unsigned holds;              // migrations and snapshots in progress: no reset
    bool incoming;               // RAM and state come from another host or a file
    bool frozen;                 // halted by a migration or snapshot, which alone may resume it
    bool frozen_running;         // it was running before the freeze
    bool vcpus_frozen;           // by machine_freeze_vcpus()
    bool is_dumping;             // see machine_set_dumping()
    uint64_t brief_until_ns;     // see machine_expect_brief_freeze()
    uint64_t halted_since;       // CLOCK_BOOTTIME of the last halt; 0 for none
    bool guest_needs_time;       // ferry-guest is to set the guest's clock
    bool clock_is_wrong;         // restored from a snapshot: the guest's clock was set by dates
    struct machine_space *space; // while the machine waits for space on its host; else NULL
    bool guest_has_stopped;      // the machine is paused instead, because it has a deleted disk
    bool in_doubt; // after a migration whose outcome is unknown: it may run on the target

    struct lease lease;            // without a deadline unless a cluster manages the machine
    struct machine_lease *managed; // NULL for an unmanaged machine

    struct machine_button button;
    uint64_t resumed_ns;      // CLOCK_MONOTONIC when the last halt ended
    bool has_booted;          // it was started without a saved state
    uint64_t started_ns;      // CLOCK_MONOTONIC; 0 before the start
    json_t *earlier_counters; // from before its last migration (machine_counters.h), or NULL

    int stats_fd; // KVM's statistics of the VM, -1 if there are none
    int statm_fd; // /proc/self/statm
};

// Wakes the main thread, which then serves whatever is pending. Any thread.
static inline void machine_wake(void *machine)
{
    uv_async_send(((struct machine *)machine)->wake_up);
}

// Functions of machine.c. These bring a machine back to its running state:
//   parked by a vCPU -> running: machine_unpark_vcpus()
//   frozen -> as before: machine_unfreeze() (machine_migration.h)
//   halted (paused, or lease lost) -> running: machine_resume_paused()
//   a user's `ferry resume`: machine_resume() (machine.h)
void machine_emit(struct machine *machine, enum machine_event event);
// Makes all vCPUs leave the guest, then stops all I/O. Nothing is in flight afterwards.
void machine_halt(struct machine *machine);
// Whether a request to a disk or shared folder has been in flight for over a second. A halt would
// stall the guest until that request completes, so halts that can wait should check this first.
bool machine_storage_is_slow(const struct machine *machine);
// Unparks the vCPUs that parked for a request, after the request was handled. If another
// request is pending, they stay parked, and that request is handled next.
void machine_unpark_vcpus(struct machine *machine);
// Resumes a machine that was halted: paused, or with a lost lease that was reinstated.
void machine_resume_paused(struct machine *machine);
void machine_end(struct machine *machine, enum machine_stop_reason reason);
// Unlocks and closes `lock_fds` and `map_fds` of one disk, and closes its base.
void machine_disk_close(struct machine *machine, unsigned index);
// machine_renewal.c: frees the timer of machine_renew_addresses().
void machine_renewal_stop(struct machine *machine);

// machine_lease.c: checks whether the lease was lost, and stops the machine if so. Main thread
// only.
void machine_lease_check(struct machine *machine);
// Gives the parked vCPUs from `first` on new slots in the execution trace, if there is one.
void machine_lease_trace_vcpus(struct machine *machine, unsigned first);
// Frees the lease's state. The loop must run once more before its handles are closed.
void machine_lease_close(struct machine *machine);

// machine_disks.c: locks all disks and, if the machine is managed, claims them for `epoch`. Fails
// if an epoch above `most` has used them (vmm/disks/disk_epoch.h). On failure it has none of them.
int machine_disks_take(struct machine *machine, uint64_t epoch, uint64_t most, struct error *err);
void machine_disks_unlock(struct machine *machine);
// While the machine is halted: tries the requests again that a disk holds.
void machine_disk_retry(struct machine *machine, unsigned index);
// While the machine is halted: 0 if no disk holds requests any longer. Otherwise the machine's
// state can't be saved.
int machine_disks_settle(struct machine *machine, struct error *err);
// Flushes and then unlocks the disks, even if flushing fails.
void machine_disks_flush_and_unlock(struct machine *machine);

// machine_devices.c: creates buses, devices and their I/O threads in a fixed order.
int machine_devices_create(struct machine *machine, struct error *err);
void machine_devices_destroy(struct machine *machine);
// Adds a device at the end of the machine's list.
void machine_devices_append(struct machine *machine, struct device *device);
// Create the device of the last disk or network of m->config, with the descriptors in m->files.
// They also work while vCPUs run. On failure, the caller still owns the descriptors. `connected` is
// the backend of an NBD disk, which the device owns on success. If it is NULL, the backend is
// created from the file.
int machine_devices_add_disk(struct machine *machine, unsigned index,
                             struct block_backend *connected, struct error *err);
int machine_devices_add_net(struct machine *machine, unsigned index, struct error *err);
// Removes a virtio device and its thread. The vCPUs are parked.
void machine_devices_remove(struct machine *machine, struct device *device);
struct device *machine_devices_find(struct machine *machine, const char *id);
// `number` is that of struct disk_config.
struct device *machine_devices_find_disk(struct machine *machine, unsigned number);

// machine_hotplug.c: removes devices and vCPUs that the guest has ejected, except during a
// migration or snapshot.
void machine_hotplug_serve(struct machine *machine);
// Call it when a device has connected or disconnected (devices/connection_state.h). Any thread.
void machine_connection_changed(void *machine);
// Emits the events for connections that have changed since the last call.
void machine_report_connections(struct machine *machine);

// The functions that create built-in devices (vmm/config/builtin_devices.h). Each sets `*device` to
// what the caller then appends to the machine. Those that need the machine find it in `env`.
typedef int builtin_create(struct device **device, const struct virtio_environment *env,
                           struct error *err);
#define BUILTIN_DECLARE(name, position, id, create, ...) builtin_create create;
BUILTIN_DEVICE_TABLE(BUILTIN_DECLARE, BUILTIN_SKIP)

// machine_memory.c
// Handles a virtio-mem request, and applies the step that the RAM loader has prepared if the
// machine can be halted now.
void machine_memory_serve(struct machine *machine);
void machine_memory_stop_loading(struct machine *machine);
// Call it when RAM and state were loaded: only an inflated balloon keeps huge pages off.
void machine_memory_settle_holes(struct machine *machine);

// machine_screen.c: creates the devices of m->screen.
int machine_screen_create_devices(struct machine *machine, struct virtio_environment *env,
                                  struct error *err);

// machine_agent.c
// Sends the requests of the machine itself that are due, if no client uses the port.
void machine_agent_serve(struct machine *machine);
// The same when the machine continues. If it stood still for long, its guest gets the time.
void machine_agent_resumed(struct machine *machine);

// machine_guest.c
// Serves the port if it has changed.
void machine_guest_serve(struct machine *machine);
void machine_guest_resumed(struct machine *machine, bool set_clock);
void machine_guest_event(struct machine *machine, enum machine_event event);

// machine_bus.c: the functions that devices may call.
extern const struct machine_ops machine_bus_ops;
// Parks the vCPUs and wakes the main thread. If several requests arrive, only the first one counts.
// Any thread.
void machine_request(struct machine *machine, enum machine_request request, int value);

// machine_boot.c: loads images and tables into RAM, and sets the first vCPU to their entry point.
int machine_boot(struct machine *machine, struct error *err);

// machine_firmware.c, only for machines with firmware: creates its code, flash, settings and
// chipset.
int machine_firmware_create(struct machine *machine, struct error *err);
// Reads the UEFI variables again if the machine has not run yet. Call it after its disks were
// locked: until then, another process may have changed the variables.
int machine_firmware_refresh(struct machine *machine, struct error *err);
// Frees what no device owns.
void machine_firmware_destroy(struct machine *machine);
// Prepares settings and RAM, so that the first vCPU can start at the reset vector.
int machine_firmware_boot(struct machine *machine, struct error *err);
struct smbios_config machine_firmware_smbios(const struct machine *machine);

// crash_report.c: returns the allocated text of a crash report, or NULL if memory is exhausted. The
// vCPUs are parked.
char *crash_report_format(struct machine *machine, const struct vcpu *vcpu);
