#include "vmm/machine.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"
#include "devices/generation_id.h"
#include "devices/pvpanic.h"
#include "vmm/config/machine_size.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/disks/machine_space.h"
#include "vmm/layout.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_plugged_memory.h"
#include "vmm/machine_processor.h"
#include "vmm/machine_resize.h"

void machine_emit(struct machine *m, enum machine_event event)
{
    machine_button_update(m);
    machine_guest_event(m, event);
    if (m->listener.event)
        m->listener.event(m->listener.opaque, event);
}

// ---- halting and resuming ----

// Makes all vCPUs leave the guest and complete their pending exits, then waits until the I/O
// threads are idle. The order matters: a running vCPU could still submit requests to a device.
void machine_halt(struct machine *m)
{
    vcpus_park(&m->vcpus);
    m->halted_since = clock_boottime_ns();
    for (struct device *d = m->devices; d; d = d->next)
        if (d->ops->quiesce)
            d->ops->quiesce(d);
    bus_reclaim(&m->ports);
    bus_reclaim(&m->mmio);
}

static void resume_halted(struct machine *m)
{
    m->resumed_ns = clock_monotonic_ns();
    machine_changes_resuming(m);
    for (struct device *d = m->devices; d; d = d->next)
        if (d->ops->resume)
            d->ops->resume(d);
    machine_agent_resumed(m);
    machine_unpark_vcpus(m);
}

void machine_unpark_vcpus(struct machine *m)
{
    if (m->state == MACHINE_RUNNING && !m->frozen && !m->vcpus_frozen &&
        !atomic_load(&m->request) && !atomic_load(&m->failed_vcpu))
        vcpus_unpark(&m->vcpus);
}

void machine_end(struct machine *m, enum machine_stop_reason reason)
{
    if (m->state == MACHINE_STOPPED)
        return;
    if (m->state == MACHINE_RUNNING)
        machine_halt(m);
    machine_space_forget(m);
    m->state = MACHINE_STOPPED;
    m->stop_reason = reason;
    log_info("machine stopped: %s", machine_stop_reason_name(reason));
    machine_emit(m, MACHINE_EVENT_STOPPED);
}

// The process may have the only copy of a disk. The machine then stays paused, until a user saves
// that disk or gives it up.
static void machine_end_by_guest(struct machine *m, enum machine_stop_reason reason)
{
    const struct disk_config *deleted = machine_disks_find_deleted(m);
    if (!deleted) {
        machine_end(m, reason);
        return;
    }
    if (m->state == MACHINE_RUNNING)
        machine_halt(m);
    machine_space_forget(m);
    m->state = MACHINE_PAUSED;
    m->guest_has_stopped = true;
    log_warning("the guest stopped (%s); keeping the machine paused because it holds the only copy "
                "of '%s' (a disk file was deleted or replaced)",
                machine_stop_reason_name(reason), deleted->path);
    machine_changes_paused(m);
    machine_emit(m, MACHINE_EVENT_PAUSED);
}

bool machine_has_booted(const struct machine *m)
{
    return m->has_booted;
}

bool machine_guest_has_stopped(const struct machine *m)
{
    return m->guest_has_stopped;
}

static void crash(struct machine *m, const struct vcpu *v)
{
    if (m->state == MACHINE_RUNNING)
        machine_halt(m);
    m->crash_report = crash_report_format(m, v);
    m->state = MACHINE_PAUSED; // nothing is left to halt
    machine_emit(m, MACHINE_EVENT_CRASHED);
    machine_end_by_guest(m, MACHINE_STOP_CRASH);
}

int machine_renew_generation(struct machine *m, struct error *err)
{
    uint8_t old[GENERATION_ID_SIZE];
    if (!generation_id_read(&m->ram.memory, m->layout->generation_id, old))
        return 0; // made by a version without generation IDs
    int rc = generation_id_write(&m->ram.memory, m->layout->generation_id, NULL);
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot assign a new generation ID");
    acpi_pm_raise_gpe(m->acpi_pm, GENERATION_ID_GPE);
    return 0;
}

// Returns everything to its power-on state and loads the images again. The machine is halted.
static int reset_halted(struct machine *m, struct error *err)
{
    machine_memory_stop_loading(m);
    machine_plugged_memory_reset(m);
    machine_resize_reset(m);
    for (struct device *d = m->devices; d; d = d->next)
        if (d->ops->reset)
            d->ops->reset(d);
    bus_reclaim(&m->ports);
    bus_reclaim(&m->mmio);
    // Devices that were added while the machine ran get their addresses now, as at a start.
    int rc = m->config.firmware ? 0 : pci_bus_assign(&m->pci, err);
    if (rc == 0)
        rc = irqchip_state_put(&m->reset_irqchip, &m->kvm, err);
    if (rc == 0)
        rc = vcpus_reset(&m->vcpus, err);
    if (rc < 0)
        return rc;
    // The guest keeps its generation ID: a new one would mean that it is a copy.
    uint8_t generation[GENERATION_ID_SIZE];
    bool keep = generation_id_read(&m->ram.memory, m->layout->generation_id, generation);
    ram_clear(&m->ram);
    rc = machine_boot(m, err);
    if (rc == 0 && keep)
        generation_id_write(&m->ram.memory, m->layout->generation_id, generation);
    return rc;
}

// Resets the machine for the guest or for a user.
static int vmm_machine_reset(struct machine *m, const char *why, struct error *err)
{
    m->button.left_ns = 0;
    m->guest_has_stopped = false;
    m->panic = 0;
    free(m->crash_report);
    m->crash_report = NULL;
    bool was_running = m->state == MACHINE_RUNNING, last;
    if (was_running)
        machine_halt(m);
    // Drops requests and failures that other vCPUs reported while they were parking. They belong to
    // the guest before the reset. Handled later, they would stop or reset the new guest.
    atomic_store(&m->request, 0);
    atomic_store(&m->failed_vcpu, NULL);
    machine_console_reset(m);
    int rc = reset_halted(m, err);
    if (rc < 0) {
        error_prefix(err, "cannot reset the machine");
        log_error("%s", err->message);
        m->state = MACHINE_PAUSED;
        machine_end(m, MACHINE_STOP_FAILED);
        return rc;
    }
    if (log_limit_allows(&m->reset_log_limit, clock_monotonic_ns(), &last))
        log_info("machine reset%s%s", why, LOG_LIMIT_NOTE(last));
    machine_emit(m, MACHINE_EVENT_RESET);
    if (was_running)
        resume_halted(m);
    return 0;
}

// ---- requests of the guest ----

static void serve_failure(struct machine *m, struct vcpu *v)
{
    if (v->failure == VCPU_TRIPLE_FAULT && m->config.on_triple_fault == ON_TRIPLE_FAULT_RESET) {
        struct error err = {0};
        char why[48];
        if (m->config.on_reboot == ON_REBOOT_EXIT) {
            machine_end_by_guest(m, MACHINE_STOP_REBOOT);
            return;
        }
        snprintf(why, sizeof(why), " after a triple fault on vCPU %u", v->index);
        vmm_machine_reset(m, why, &err);
        return;
    }
    crash(m, v);
}

// Finds the vCPU that wrote to the panic device, by its last exit.
static struct vcpu *find_panicked(struct machine *m)
{
    for (unsigned i = 0; i < m->vcpus.count; i++) {
        struct vcpu *v = &m->vcpus.list[i];
        const struct vcpu_exit_record *last = &v->last_exits[(v->exit_count - 1) % VCPU_LAST_EXITS];
        if (v->exit_count > 0 && last->reason == KVM_EXIT_IO && last->address == LAYOUT_PORT_PANIC)
            return v;
    }
    return &m->vcpus.list[0];
}

// Returns whether the guest continues.
static bool report_panic(struct machine *m, unsigned events)
{
    m->panic = events;
    bool last;
    // A guest that continues can report a panic thousands of times a second. Neither the log nor
    // the listeners need each report.
    if (log_limit_allows(&m->panic_log_limit, clock_monotonic_ns(), &last)) {
        log_warning("the guest kernel %s%s",
                    events & PVPANIC_PANICKED ? "panicked" : "is starting its crash kernel",
                    LOG_LIMIT_NOTE(last));
        machine_emit(m, MACHINE_EVENT_GUEST_CRASHED);
    }
    return !(events & PVPANIC_PANICKED) || m->config.on_panic == ON_PANIC_IGNORE;
}

// The vCPUs are parked.
static void serve_panic(struct machine *m)
{
    if (m->config.on_panic == ON_PANIC_CRASH) {
        struct vcpu *v = find_panicked(m);
        v->failure = VCPU_PANICKED;
        crash(m, v);
    } else if (m->config.on_panic == ON_PANIC_RESET) {
        vmm_machine_reset(m, " after a panic", &(struct error){0});
    } else {
        machine_halt(m);
        m->state = MACHINE_PAUSED;
        machine_changes_paused(m);
        machine_emit(m, MACHINE_EVENT_PAUSED);
    }
}

static void machine_serve_request(struct machine *m, enum machine_request request, int value)
{
    struct error err = {0};
    if (request == MACHINE_REQUEST_POWER_OFF && machine_button_update(m) == BUTTON_REBOOT)
        request = MACHINE_REQUEST_RESET;
    switch (request) {
    case MACHINE_REQUEST_POWER_OFF:
        machine_end_by_guest(m, MACHINE_STOP_POWER_OFF);
        break;
    case MACHINE_REQUEST_RESET:
        if (m->config.on_reboot == ON_REBOOT_EXIT)
            machine_end_by_guest(m, MACHINE_STOP_REBOOT);
        else
            vmm_machine_reset(m, " by the guest", &err);
        break;
    case MACHINE_REQUEST_EXIT:
        m->exit_code = value;
        machine_end(m, MACHINE_STOP_EXIT);
        break;
    case MACHINE_REQUEST_PANIC:
        if (m->state == MACHINE_RUNNING)
            serve_panic(m);
        break;
    }
}

// Serves what vCPU threads requested since the last call. Runs on the main thread, also before each
// change of state: a parked vCPU must not continue past its own request. While a disk hangs or a
// dump is being taken, this keeps the request and returns -EBUSY. `err` may be NULL.
static int serve_requests(struct machine *m, struct error *err)
{
    const uint64_t postponed = UINT64_C(1) << 40; // above the request's value
    if (m->state == MACHINE_LEASE_LOST)
        return 0; // keeps the requests, because the lease may be reinstated
    struct vcpu *failed = atomic_exchange(&m->failed_vcpu, NULL);
    const uint64_t word = atomic_exchange(&m->request, 0), request = word & ~postponed;
    const enum machine_request kind = (enum machine_request)((request & 0xff) - 1);
    const int value = (int)(request >> 8);
    const bool awaits_dump = m->is_dumping && kind != MACHINE_REQUEST_POWER_OFF;
    if ((!request && !failed) || m->state == MACHINE_STOPPED || m->state == MACHINE_CREATED ||
        m->guest_has_stopped)
        return 0;
    // The vCPU that made the request has asked all to park, but may not be parked yet.
    vcpus_park(&m->vcpus);
    if (kind == MACHINE_REQUEST_PANIC && m->state == MACHINE_RUNNING && !(word & postponed) &&
        report_panic(m, (unsigned)value)) {
        machine_unpark_vcpus(m);
    } else if (awaits_dump || machine_await_storage(m, err)) {
        if (awaits_dump) // a reset would clear the memory
            error_set(err, EBUSY, "a dump is in progress. Try again when it finishes");
        atomic_store(&m->request, word | postponed);
        atomic_store(&m->failed_vcpu, failed);
        return -EBUSY;
    } else if (request) {
        machine_serve_request(m, kind, value);
    } else {
        serve_failure(m, failed);
    }
    return 0;
}

void machine_serve_guest_requests(struct machine *m)
{
    serve_requests(m, NULL);
}

static void machine_on_wake_up(uv_async_t *wake_up)
{
    struct machine *m = wake_up->data;
    if (!m)
        return;
    machine_lease_check(m);
    serve_requests(m, NULL);
    machine_space_serve(m);
    machine_hotplug_serve(m);
    machine_guest_serve(m);
    machine_memory_serve(m);
    if (atomic_exchange(&m->balloon_changed, false))
        machine_emit(m, MACHINE_EVENT_BALLOON);
    if (atomic_exchange(&m->screen.changed, false))
        machine_emit(m, MACHINE_EVENT_SCREEN);
    if (atomic_exchange(&m->agent_changed, false)) {
        machine_agent_serve(m);
        machine_emit(m, MACHINE_EVENT_AGENT);
    }
    if (atomic_exchange(&m->connections_changed, false))
        machine_report_connections(m);
}

static void on_vcpu_failed(void *opaque, struct vcpu *v)
{
    struct machine *m = opaque;
    struct vcpu *none = NULL;
    atomic_compare_exchange_strong(&m->failed_vcpu, &none, v);
    machine_wake(m);
}

static void on_system_event(void *opaque, enum vcpu_system_event event)
{
    machine_request(
        opaque, event == VCPU_SYSTEM_SHUTDOWN ? MACHINE_REQUEST_POWER_OFF : MACHINE_REQUEST_RESET,
        0);
}

// ---- creation and destruction ----

static int create_wake_up(struct machine *m, struct error *err)
{
    m->wake_up = calloc(1, sizeof(*m->wake_up));
    int rc = m->wake_up ? uv_async_init(m->loop, m->wake_up, machine_on_wake_up) : -ENOMEM;
    if (rc < 0) {
        free(m->wake_up);
        m->wake_up = NULL;
        return error_set_errno(err, -rc, "cannot set up the event loop");
    }
    m->wake_up->data = m;
    return 0;
}

static void free_wake_up(uv_handle_t *handle)
{
    free(handle);
}

static int create_vcpus(struct machine *m, struct error *err)
{
    struct vcpus_listener listener = {.failed = on_vcpu_failed,
                                      .system_event = on_system_event,
                                      .lease_lost = machine_wake,
                                      .opaque = m};
    int rc = vcpus_create(&m->vcpus, &m->kvm, m->config.cpus,
                          machine_config_boot_size(&m->config).max_cpus, m->cpuid, &m->ports,
                          &m->mmio, &listener, err);
    if (rc < 0)
        return rc;
    m->vcpus.lease = &m->lease;
    m->vcpus.cpu_time = &m->cpu_time;
    cpu_control_init(&m->cpu, &m->vcpus);
    return 0;
}

static int open_statistics(struct machine *m)
{
    m->statm_fd = open("/proc/self/statm", O_RDONLY | O_CLOEXEC);
    if (m->kvm.abilities.binary_stats)
        m->stats_fd = kvm_vm_ioctl(&m->kvm, KVM_GET_STATS_FD, NULL);
    if (m->stats_fd < 0)
        m->stats_fd = -1; // the machine runs without statistics
    return 0;
}

// Creates the parts in this order: VM and RAM, interrupts, devices, vCPUs, images. Devices allocate
// interrupt vectors, so interrupts come first. The in-kernel interrupt controllers must exist
// before the first vCPU, because otherwise it gets no local APIC.
static int machine_build(struct machine *m, const struct cpuid_table *cpuid, struct error *err)
{
    int rc = kvm_check(&m->kvm, m->files.kvm_fd, err);
    if (rc < 0)
        return rc;
    if (!m->incoming)
        machine_size_choose(&m->config, m->kvm.abilities.vcpus);
    rc =
        machine_size_check(&m->config, err) ?: kvm_create_vm(&m->kvm, m->layout->kvm_identity, err);
    if (rc < 0)
        return rc;
    rc = ram_create(&m->ram, &m->kvm, m->layout, machine_config_boot_size(&m->config).memory,
                    &m->config.tuning, &m->files.host_memory, err);
    if (rc < 0)
        goto close_vm;
    cpu_time_create(&m->cpu_time, &m->ram.memory, machine_config_boot_size(&m->config).max_cpus,
                    &machine_bus_ops, m);
    rc = machine_processor_choose(m, cpuid, err) ?: machine_plugged_memory_place(m, err);
    if (rc == 0)
        rc = kvm_create_chips(&m->kvm, err) ?: interrupts_init(&m->interrupts, &m->kvm, err);
    if (rc < 0)
        goto destroy_ram;
    rc = machine_devices_create(m, err);
    if (rc < 0)
        goto destroy_interrupts;
    rc = create_vcpus(m, err);
    if (rc < 0)
        goto destroy_devices;
    rc = machine_processor_set_frequency(m, err);
    if (rc == 0)
        rc = irqchip_state_get(&m->reset_irqchip, &m->kvm, err);
    if (rc == 0 && !m->incoming)
        rc = machine_boot(m, err);
    if (rc < 0)
        goto destroy_vcpus;
    // With this descriptor, an attacker in the process could create other VMs.
    cleanup_close(&m->files.kvm_fd);
    m->files.kvm_fd = m->kvm.fd = -1;
    return open_statistics(m);

destroy_vcpus:
    vcpus_destroy(&m->vcpus);
destroy_devices:
    machine_devices_destroy(m);
destroy_interrupts:
    interrupts_destroy(&m->interrupts);
destroy_ram:
    cpu_time_destroy(&m->cpu_time);
    ram_destroy(&m->ram);
close_vm:
    kvm_close(&m->kvm);
    return rc;
}

static int vmm_machine_create(struct machine **machine, const struct machine_config *config,
                              struct machine_files *files, uv_loop_t *loop, struct console_hub *hub,
                              const struct machine_listener *listener, bool incoming,
                              const struct cpuid_table *cpuid, struct error *err)
{
    struct machine *m = calloc(1, sizeof(*m));
    if (!m)
        return error_set_errno(err, ENOMEM, "cannot create the machine");
    m->loop = loop;
    m->hub = hub;
    m->listener = *listener;
    m->stats_fd = m->statm_fd = -1;
    m->incoming = incoming;
    atomic_init(&m->lease.deadline_ns, LEASE_UNBOUNDED); // until machine_manage()
    memset(m->lock_fds, 0xff, sizeof(m->lock_fds));      // all -1
    memset(m->map_fds, 0xff, sizeof(m->map_fds));
    memset(m->base_fds, 0xff, sizeof(m->base_fds));
    m->files = *files;
    pthread_mutex_init(&m->slots_lock, NULL);
    int rc = machine_config_copy(&m->config, config, err);
    if (rc < 0)
        goto free_machine;
    m->layout = m->config.firmware ? &layout_firmware : &layout_direct;
    rc = create_wake_up(m, err);
    if (rc < 0)
        goto free_machine;
    rc = machine_build(m, cpuid, err);
    if (rc < 0)
        goto close_wake_up;
    memset(files, 0xff, sizeof(*files)); // the machine owns them now
    *machine = m;
    return 0;

close_wake_up:
    m->wake_up->data = NULL;
    uv_close((uv_handle_t *)m->wake_up, free_wake_up);
    *files = m->files; // without files that a partly created device has taken over and closed
free_machine:
    free(m->cpuid);
    free(m->host_cpuid);
    machine_config_free(&m->config);
    pthread_mutex_destroy(&m->slots_lock);
    free(m);
    return rc;
}

int machine_create(struct machine **machine, const struct machine_config *config,
                   struct machine_files *files, uv_loop_t *loop, struct console_hub *hub,
                   const struct machine_listener *listener, struct error *err)
{
    return vmm_machine_create(machine, config, files, loop, hub, listener, false, NULL, err);
}

int machine_create_incoming(struct machine **machine, const struct machine_config *config,
                            const struct cpuid_table *cpuid, struct machine_files *files,
                            uv_loop_t *loop, struct console_hub *hub,
                            const struct machine_listener *listener, struct error *err)
{
    return vmm_machine_create(machine, config, files, loop, hub, listener, true, cpuid, err);
}

void machine_destroy(struct machine *m)
{
    if (!m)
        return;
    machine_announce_stop(m);
    machine_renewal_stop(m);
    machine_memory_stop_loading(m);
    machine_space_forget(m);
    vcpus_destroy(&m->vcpus);
    machine_devices_destroy(m);
    interrupts_detach_pit(&m->interrupts);
    interrupts_destroy(&m->interrupts);
    cpu_time_destroy(&m->cpu_time);
    ram_destroy(&m->ram);
    kvm_close(&m->kvm);
    machine_lease_close(m);
    m->wake_up->data = NULL;
    uv_close((uv_handle_t *)m->wake_up, free_wake_up);
    cleanup_close(&m->stats_fd);
    cleanup_close(&m->statm_fd);
    // This comes last because KVM (since Linux 6.12) has threads of its own in this process. They
    // stay in the vCPUs' control group until the VM is closed.
    cpu_control_destroy(&m->cpu);
    machine_files_close(&m->files);
    machine_config_free(&m->config);
    free(m->crash_report);
    json_decref(m->earlier_counters);
    free(m->cpuid);
    free(m->host_cpuid);
    pthread_mutex_destroy(&m->slots_lock);
    free(m);
}

// ---- errors ----

static int machine_refuse(const struct machine *m, const char *what, struct error *err)
{
    if (m->space)
        return error_set(err, EBUSY, "cannot %s: %s", what, machine_space_reason(m));
    return error_set(err, EBUSY, "cannot %s: the machine is %s", what,
                     machine_state_name(m->state));
}

// ---- for migrations and snapshots ----

void machine_hold(struct machine *m, bool on)
{
    if (on)
        cpu_control_sample(&m->cpu);
    m->holds += on ? 1u : -1u;
    if (m->holds == 0)
        machine_hotplug_serve(m);
}

bool machine_is_held(const struct machine *m)
{
    return m->holds > 0;
}

// Parks the vCPUs and serves their last requests, none of which can unpark them again. Returns the
// result of serve_requests().
static int machine_park_and_serve(struct machine *m, struct error *err)
{
    const bool were_frozen = m->vcpus_frozen;
    m->vcpus_frozen = true;
    vcpus_park(&m->vcpus);
    const int r = serve_requests(m, err); // a reset that was served later would clear the memory
    m->vcpus_frozen = were_frozen;
    return r;
}

int machine_freeze(struct machine *m, bool *was_running, struct error *err)
{
    if (serve_requests(m, err) || (m->space && machine_resume(m, false, err) < 0))
        return -err->code;
    if (machine_park_and_serve(m, err) || machine_check_storage(m, err)) {
        machine_unpark_vcpus(m);
        return -EBUSY;
    }
    if (m->state != MACHINE_RUNNING && m->state != MACHINE_PAUSED)
        return machine_refuse(m, "freeze", err);
    *was_running = m->state == MACHINE_RUNNING;
    if (*was_running) {
        machine_halt(m);
        machine_lease_check(m); // the lease may have been lost during the halt
        if (m->state == MACHINE_LEASE_LOST)
            return machine_refuse(m, "freeze", err);
    }
    int rc = machine_disks_settle(m, err);
    if (rc < 0) {
        if (*was_running)
            resume_halted(m);
        return rc;
    }
    m->state = MACHINE_PAUSED;
    m->frozen = true;
    m->frozen_running = *was_running;
    m->brief_until_ns = 0;
    return 0;
}

void machine_expect_brief_freeze(struct machine *m)
{
    m->brief_until_ns = clock_monotonic_ns() + NSEC_PER_SEC;
}

bool machine_is_frozen_briefly(const struct machine *m)
{
    return m->state == MACHINE_PAUSED && m->frozen && m->frozen_running &&
           clock_monotonic_ns() < m->brief_until_ns;
}

void machine_unfreeze(struct machine *m, bool resume)
{
    m->frozen = false;
    if (m->state != MACHINE_PAUSED || !resume)
        return;
    m->state = MACHINE_RUNNING;
    resume_halted(m);
}

int machine_freeze_vcpus(struct machine *m, struct error *err)
{
    machine_park_and_serve(m, NULL);
    if (m->state != MACHINE_RUNNING && m->state != MACHINE_PAUSED)
        return error_set(err, EBUSY, "the machine is %s", machine_state_name(m->state));
    m->vcpus_frozen = true;
    return 0;
}

void machine_unfreeze_vcpus(struct machine *m)
{
    m->vcpus_frozen = false;
    machine_unpark_vcpus(m);
}

void machine_migrated(struct machine *m)
{
    machine_end(m, MACHINE_STOP_MIGRATED);
}

// Starts the vCPU threads and applies the limits of their CPU time.
static int start_vcpus(struct machine *m, struct error *err)
{
    if (m->state != MACHINE_CREATED)
        return machine_refuse(m, "start", err);
    if (!lease_holds(&m->lease))
        return error_set(err, ETIMEDOUT, "cannot start: the machine's lease expired");
    int rc = vcpus_start(&m->vcpus, err);
    return rc < 0 ? rc : cpu_control_started(&m->cpu, err);
}

int machine_start_loaded(struct machine *m, bool running, struct error *err)
{
    int rc = start_vcpus(m, err);
    if (rc < 0)
        return rc;
    machine_memory_settle_holes(m);
    m->state = running ? MACHINE_RUNNING : MACHINE_PAUSED;
    m->started_ns = clock_monotonic_ns();
    machine_emit(m, running ? MACHINE_EVENT_RUNNING : MACHINE_EVENT_PAUSED);
    machine_hotplug_serve(m); // removes devices that the guest ejected during the migration
    if (running) {
        resume_halted(m);
    } else {
        machine_halt(m); // writes the UEFI variables to this host's file
        machine_changes_paused(m);
    }
    return 0;
}

const struct kvm *machine_kvm(const struct machine *m)
{
    return &m->kvm;
}

const struct cpuid_table *machine_cpuid(const struct machine *m)
{
    return m->cpuid;
}

void machine_set_doubt(struct machine *m, bool in_doubt)
{
    m->in_doubt = in_doubt;
}

bool machine_is_in_doubt(const struct machine *m)
{
    return m->in_doubt;
}

int machine_image_fd(const struct machine *m, unsigned index)
{
    if (index < 2)
        return index == 0 ? m->files.kernel_fd : m->files.initrd_fd;
    const struct block_backend *disk =
        index - 2 < m->config.disk_count ? m->disks[index - 2] : NULL;
    if (!disk || !disk->ops->find)
        return -1;
    const bool is_iso = disk->read_only && !m->config.disks[index - 2].base;
    return disk->ops->find(disk, is_iso ? BLOCK_IN_IMAGE : BLOCK_IN_BASE, 0, &(uint64_t){0});
}

unsigned machine_writers_share(struct machine *m)
{
    return cpu_control_writers_share(&m->cpu);
}

void machine_throttle(struct machine *m, unsigned thousandths)
{
    cpu_control_throttle(&m->cpu, thousandths);
}

// ---- CPU time ----

int machine_set_cpu_time(struct machine *m, const struct cpu_settings *settings,
                         struct cpu_prepared *prepared, struct error *err)
{
    int rc = cpu_control_set(&m->cpu, settings, prepared, err);
    if (rc == 0)
        m->config.cpu_time = *settings;
    return rc;
}

// ---- start, pause, resume, reset ----

int machine_start(struct machine *m, struct error *err)
{
    int rc = start_vcpus(m, err);
    if (rc < 0)
        return rc;
    m->state = MACHINE_RUNNING;
    m->has_booted = true;
    m->started_ns = clock_monotonic_ns();
    machine_emit(m, MACHINE_EVENT_RUNNING);
    vcpus_unpark(&m->vcpus);
    return 0;
}

int machine_pause(struct machine *m, struct error *err)
{
    if (machine_await_storage(m, err) || serve_requests(m, err))
        return error_prefix(err, "cannot pause");
    if (m->frozen) // the migration or snapshot may resume the machine soon
        return error_set(
            err, EBUSY,
            "cannot pause: the machine is temporarily frozen for a migration or snapshot");
    machine_space_forget(m); // a user's pause lasts until the user ends it
    if (m->state == MACHINE_PAUSED)
        return 0;
    if (m->state != MACHINE_RUNNING)
        return machine_refuse(m, "pause", err);
    machine_halt(m);
    machine_lease_check(m);
    if (m->state == MACHINE_LEASE_LOST)
        return machine_refuse(m, "pause", err);
    m->state = MACHINE_PAUSED;
    machine_changes_paused(m);
    machine_emit(m, MACHINE_EVENT_PAUSED);
    return 0;
}

void machine_resume_paused(struct machine *m)
{
    // kvmclock continued during the pause. This call reports the pause to the guest's watchdog. It
    // fails if the guest does not use kvmclock, which does no harm.
    if (m->kvm.abilities.kvmclock_ctrl)
        for (unsigned i = 0; i < m->vcpus.count; i++)
            ioctl(m->vcpus.list[i].fd, KVM_KVMCLOCK_CTRL, 0);
    m->state = MACHINE_RUNNING;
    resume_halted(m);
}

int machine_resume(struct machine *m, bool force, struct error *err)
{
    if (serve_requests(m, err))
        return error_prefix(err, "cannot resume a guest that has stopped or is rebooting");
    if (m->state == MACHINE_LEASE_LOST)
        return error_set(err, EBUSY,
                         "cannot resume: the machine lost its lease and may be running on another "
                         "host. Only the cluster can reinstate it");
    if (m->frozen)
        return error_set(
            err, EBUSY,
            "cannot resume: the machine is temporarily frozen for a migration or snapshot");
    if (m->guest_has_stopped)
        return error_set(
            err, EBUSY,
            "the guest has stopped and can't be resumed. Its process is still running only because "
            "it's holding a deleted disk open. To save that disk, run `ferry stop`");
    if (m->in_doubt) {
        if (!force)
            return error_set(err, EBUSY,
                             "cannot resume: the machine may be running on the migration "
                             "destination. Check `ferry ps -a` on that host, and use `ferry resume "
                             "--force` only if the machine didn't arrive");
        int rc = machine_disks_acquire(m, err);
        if (rc < 0)
            return rc;
        m->in_doubt = false;
    }
    if (m->state == MACHINE_RUNNING) {
        acpi_pm_wake(m->acpi_pm);
        return 0;
    }
    if (m->state != MACHINE_PAUSED)
        return machine_refuse(m, "resume", err);
    int rc = machine_space_settle(m, err);
    if (rc < 0)
        return rc;
    machine_space_forget(m);
    m->state = MACHINE_RUNNING;
    machine_emit(m, MACHINE_EVENT_RESUMED);
    machine_resume_paused(m);
    return 0;
}

int machine_reset(struct machine *m, struct error *err)
{
    if (machine_await_storage(m, err) || serve_requests(m, err))
        return error_prefix(err, "cannot reset");
    if (m->state != MACHINE_RUNNING && m->state != MACHINE_PAUSED)
        return machine_refuse(m, "reset", err);
    if (m->holds)
        return error_set(err, EBUSY, "cannot reset: a migration or snapshot is in progress");
    if (m->state == MACHINE_RUNNING) {
        machine_halt(m);
        // A vCPU may have requested a machine stop just before it parked. Handle that request
        // first.
        serve_requests(m, NULL);
        if (m->state == MACHINE_STOPPED)
            return machine_refuse(m, "reset", err);
    }
    return vmm_machine_reset(m, "", err);
}

int machine_power_button(struct machine *m, enum button_reason reason, struct error *err)
{
    serve_requests(m, NULL);
    if (m->state != MACHINE_RUNNING)
        return machine_refuse(m, "press the power button", err);
    machine_button_note(m, reason);
    acpi_pm_power_button(m->acpi_pm);
    machine_emit(m, MACHINE_EVENT_POWER_BUTTON);
    return 0;
}

void machine_kill(struct machine *m)
{
    const struct disk_config *deleted = machine_disks_find_deleted(m);
    if (deleted && m->state != MACHINE_STOPPED)
        log_warning("discarding disk '%s': one of its files was deleted or replaced",
                    deleted->path);
    machine_end(m, MACHINE_STOP_KILLED);
    if (m->listener.killed)
        m->listener.killed(m->listener.opaque);
}

void machine_finish(struct machine *m)
{
    if (m->guest_has_stopped)
        return;
    if (!m->frozen && (m->state == MACHINE_RUNNING || m->state == MACHINE_PAUSED))
        machine_end_by_guest(m, MACHINE_STOP_KILLED);
    else if (!m->managed || !machine_disks_find_deleted(m)) // otherwise, ferryd asks again
        machine_kill(m);
}

void machine_fail(struct machine *m)
{
    machine_end(m, MACHINE_STOP_FAILED);
}
