// Creates a machine from its configuration.
#include "programs/ferry-machine/machine_creation.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/files/sync_directory.h"
#include "base/log.h"
#include "base/process/fatal_signal.h"
#include "base/sandbox/sandbox.h"
#include "base/sandbox/sandbox_user.h"
#include "cluster/worker/cluster_snapshots.h"
#include "devices/block/block_create.h"
#include "devices/block/block_image.h"
#include "host/disks/lock_helper.h"
#include "host/disks/managed_disks.h"
#include "host/machines/forwarding.h"
#include "host/machines/host_path.h"
#include "host/machines/image_check.h"
#include "host/machines/incoming_check.h"
#include "host/machines/login.h"
#include "host/machines/machine_files.h"
#include "host/machines/run_record.h"
#include "host/machines/saved_command.h"
#include "host/machines/supervisor.h"
#include "host/machines/trial_files.h"
#include "host/machines/tuning.h"
#include "host/pools/pools.h"
#include "host/snapshots/saved_changes.h"
#include "programs/ferry-machine/snapshot_receiver.h"
#include "vmm/boot/firmware_files.h"
#include "vmm/config/machine_size.h"
#include "vmm/disks/change_file.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/disks/variables_owner.h"
#include "vmm/doctor/doctor.h"
#include "vmm/machine_lock.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_plugged_memory.h"
#include "vmm/sched/cpu_cgroup.h"

int machine_creation_claim(struct process *p, struct error *err)
{
    int r = runtime_dir_open(&p->dir, p->request->runtime_dir, err);
    if (r || p->request->trial)
        return r;
    r = runtime_machine_claim(&p->dir, p->config->name, &p->runtime, err);
    if (r)
        return r;
    if (p->request->incoming)
        runtime_machine_set_arriving(&p->runtime, true);
    snprintf(p->config->name, sizeof(p->config->name), "%s", p->runtime.name);
    p->log_fd = runtime_machine_open(&p->runtime, "log", O_WRONLY | O_CREAT | O_APPEND, err);
    if (p->log_fd < 0)
        return p->log_fd;
    log_open(p->log_fd, LOG_LEVEL_INFO);
    fatal_signal_install();
    log_info("ferry %s, machine '%s'", FERRY_VERSION, p->config->name);
    const struct machine_lease_params *lease = p->request->lease;
    if (lease && lease->host[0])
        p->machine_lock = machine_lock_take(lease->host, &lease->uuid, err);
    if (lease && lease->host[0] && p->machine_lock < 0)
        return p->machine_lock;
    if (p->request->incoming || lease)
        p->saving.former_ssh_port = forwarding_login_port(p->dir.path, p->config);
    if (getenv(SUPERVISOR_RESTARTS))
        log_info("restarted by the restart policy (attempt %s)", getenv(SUPERVISOR_RESTARTS));
    return 0;
}

static int listen_at(const struct process *p, const char *file, struct error *err)
{
    char path[PATH_MAX];
    return local_socket_listen(runtime_machine_path(&p->runtime, file, path), err);
}

// The socket is created before the sandbox, which hides its path, and is served once the machine
// exists. Until then clients get the answer that the machine is starting.
int machine_creation_control_socket(struct process *p, struct error *err)
{
    char path[PATH_MAX];
    if (p->request->trial)
        return 0;
    // This one comes first, because the heartbeat keeps the first connection that it can make.
    if (p->request->lease) {
        p->lease_fd = listen_at(p, LEASE_SOCKET, err);
        if (p->lease_fd < 0)
            return p->lease_fd;
    }
    p->control_fd = local_socket_bind(runtime_machine_path(&p->runtime, "control.sock", path), err);
    return p->control_fd < 0 ? p->control_fd : 0;
}

int machine_creation_console(struct process *p, struct error *err)
{
    if (p->request->trial)
        return console_hub_create(&p->hub, &p->loop, -1, -1, err);
    int log_fd = runtime_machine_open(&p->runtime, "console.log", O_RDWR | O_CREAT | O_TRUNC, err);
    if (log_fd < 0)
        return log_fd;
    int listen_fd = listen_at(p, "console.sock", err);
    int r = listen_fd;
    if (r >= 0)
        r = console_hub_create(&p->hub, &p->loop, log_fd, listen_fd, err);
    if (r >= 0 && (p->request->incoming || p->request->snapshot))
        console_hub_set_earlier(p->hub, runtime_machine_open(&p->runtime, "console.earlier",
                                                             O_RDWR | O_CREAT | O_TRUNC, NULL));
    if (r < 0) {
        close(log_fd);
        if (listen_fd >= 0)
            close(listen_fd);
    }
    return r;
}

// Gives the disks their identities, and protects incoming copies from deletion.
static int machine_creation_identify_disks(struct process *p, struct error *err)
{
    const struct start_request *request = p->request;
    int r = 0;
    for (unsigned i = 0; i < p->config->disk_count && !r; i++)
        if (request->incoming_files.new_disks & 1u << i && p->files.epoch_fds[i] >= 0)
            r = managed_disk_hold(p->files.epoch_fds[i], p->config->disks[i].path, err);
    // An arriving disk keeps its branch, even if it replaces the copy of an earlier attempt.
    const unsigned added = request->lease->new_disks & ~request->incoming_files.new_disks;
    return r ? r
             : managed_disks_identify(p->config, request->expected, added, request->lease->epoch,
                                      err);
}

// Whether a cluster's machine has its UEFI variables in a file that a user has named.
static bool machine_creation_has_named_variables(const struct process *p)
{
    const char *path = p->config->firmware_vars;
    return p->request->lease && path && !pool_was_made_for(path, &p->config->uuid);
}

static int open_epochs(struct process *p, struct error *err)
{
    const struct machine_lease_params *lease = p->request->lease;
    if (!lease)
        return 0;
    if (machine_creation_has_named_variables(p))
        p->files.vars_owner_fd = variables_owner_open(p->config->firmware_vars);
    int r = lock_helpers_open(p->config, lease->new_disks, &p->files, err);
    if (!r)
        r = machine_creation_identify_disks(p, err);
    if (!r && lease->trace[0])
        r = execution_trace_open(&p->trace, lease->trace, &lease->uuid, err);
    return r;
}

// A managed machine waits for its disks inside the sandbox, where it can't find out which process
// holds them. So log the holders before entering the sandbox.
static void log_holders(const struct process *p)
{
    char holder[80];
    for (unsigned i = 0; i < p->config->disk_count; i++) {
        const struct disk_config *disk = &p->config->disks[i];
        if (block_image_holder(p->files.disks[i].fds[BLOCK_IN_IMAGE], disk->read_only, holder,
                               sizeof(holder)))
            log_info("disk image '%s' is in use by %s", disk->path,
                     *holder ? holder : "another process (possibly on another host)");
    }
}

// Prepares control of CPU time. Machines with the backend 'own' need the run queue that they share.
static int prepare_cpu_time(struct process *p, struct error *err)
{
    if (p->request->trial) // it creates no control groups, and doesn't join the run queue
        return cpu_control_choose(&p->config->cpu_time, &p->cpu.backend, err);
    // The sandbox prevents creating control groups for vCPUs that are added later.
    const unsigned vcpus = p->request->incoming || p->request->snapshot
                               ? machine_config_boot_size(p->config).max_cpus
                               : machine_size_max_cpus(p->config);
    int r = cpu_control_prepare(&p->config->cpu_time, vcpus, &p->cpu, err);
    if (!r && p->cpu.backend == CPU_BACKEND_OWN) {
        r = runtime_dir_open_run_queue(&p->dir, err);
        p->cpu.run_queue_fd = r < 0 ? -1 : r;
    }
    return r < 0 ? r : 0;
}

// As root, gives each machine a user of its own.
static void choose_user(struct process *p, struct sandbox_access *allowed)
{
    struct error why = {0};
    int lock; // held until the process exits
    if (geteuid() != 0 || p->request->sandbox_off)
        return;
    if (sandbox_user_take(p->runtime.path, &allowed->user, &lock, &why) < 0 ||
        cpu_cgroup_give(p->cpu.cgroup, allowed->user, &why) < 0 ||
        (!p->request->trial && runtime_machine_give(&p->runtime, allowed->user, &why) < 0))
        log_warning("sandbox: cannot assign a dedicated user: %s", why.message);
    if (why.code)
        allowed->user = 0;
}

// Opens the file for the disks' maps of changes, if the machine has or brings any maps.
static int machine_creation_open_changes(const struct process *p)
{
    const struct start_request *request = p->request;
    bool brings_maps = false;
    for (unsigned i = 0; request->incoming && i < p->config->disk_count; i++)
        brings_maps |= migration_target_disk(request->incoming, i)->has_changes;
    if (request->lease)
        return cluster_snapshots_open_changes(p->config, brings_maps);
    if (p->saving.migration_fd < 0 || (!request->again && !request->incoming))
        return -ENOENT;
    return saved_changes_open(SNAPSHOTS_OF(request->runtime_dir, p->config->name), brings_maps);
}

// A boot and a clone that shares its memory get their pages only when the guest uses them.
static bool machine_creation_fills_ram(const struct process *p)
{
    const struct start_request *request = p->request;
    if (request->incoming || p->config->tuning.prealloc)
        return true;
    return request->snapshot &&
           (!request->is_clone || request->load_whole || p->config->tuning.has_numa_node);
}

// Hypercalls are only offered if ring 0 is known to run natively. Finding that out takes a test VM
// and up to 250 ms, so it's skipped for guests that won't use them anyway.
static bool machine_creation_wants_hypercalls(const struct process *p)
{
    const struct start_request *request = p->request;
    if (request->incoming || request->snapshot) {
        const struct cpuid_table *cpuid =
            request->incoming ? &migration_target_description(request->incoming)->cpuid
                              : snapshot_cpuid(request->snapshot);
        struct cpuid_table without = *cpuid;
        cpuid_remove_hypercalls(&without);
        return memcmp(without.entries, cpuid->entries, sizeof(without.entries)) != 0;
    }
    struct cpu_model model;
    return !image_is_test_guest(p->config, p->files.kernel_fd) ||
           cpu_model_parse(p->config->cpu_model, &model, NULL) || model.added.words[CPU_KVM_EAX];
}

// Enters the sandbox. This happens after the last file is opened by name, and before the first
// thread starts. Returns 1 if a trial can go no further.
static int enter_sandbox(struct process *p, struct error *err)
{
    struct sandbox_access allowed = {.machine_dir = p->runtime.fd};
    for (unsigned i = 0; i < p->config->disk_count; i++)
        p->backing_sums[i] = change_stamp_sum_backing(&p->config->disks[i]);
    int r = 0;
    p->files.ring0_native = false;
    if (machine_creation_wants_hypercalls(p))
        r = doctor_ring0_is_native(p->files.kvm_fd, &p->dir, &p->files.ring0_native, err);
    if (!r)
        r = prepare_cpu_time(p, err);
    if (!r)
        r = tuning_bind_process(p->config, err);
    if (!r && p->request->trial)
        r = trial_prepare_memory(p->request->trial, p->config, err);
    if (!r && machine_creation_fills_ram(p))
        r = host_memory_open(&p->files.host_memory, &p->config->tuning, err);
    if (r)
        return r;
    allowed.cgroups =
        cpu_cgroup_directories(p->cpu.cgroup, allowed.cgroup_parents, allowed.cgroup_dirs);
    if (p->request->lease)
        log_holders(p);
    machine_saving_note_disks(&p->saving);
    p->changes_fd = machine_creation_open_changes(p);
    choose_user(p, &allowed);
    struct error why = {0}; // a machine must start even on a full file system
    if (!p->request->trial && run_record_create(&p->dir, p->config, p->ssh_port, &why) != 0)
        log_warning("commands will fall back to the saved configuration: %s", why.message);
    // The runtime directory also contains other machines. From now on this process needs only the
    // machine's own directory.
    runtime_dir_close(&p->dir);
    if (!p->request->sandbox_off)
        return sandbox_shut(&allowed, err);
    sandbox_allow_descriptors();
    log_warning("sandbox: off; an attacker who compromises this process gains all of the user's "
                "privileges");
    return 0;
}

// Opens the local files and networks that an incoming machine is allowed to use.
static int open_granted(struct process *p, struct error *err)
{
    const struct machine_opening trial = {.without_images = true, .trial = p->request->trial};
    if (trial.trial)
        return machine_files_open(&p->files, p->config, &trial, err);
    const struct machine_opening how = {.machine_path = p->runtime.path,
                                        .without_images = !p->request->own_images,
                                        .without_ports = p->request->offline};
    return incoming_files_open(&p->incoming_files, p->config, &how, &p->files, err);
}

static int start_supervisor(struct process *p, unsigned new_disks, struct error *err)
{
    const struct start_request *request = p->request;
    if (request->trial)
        return 0;
    const struct supervisor_task task = {
        .config = p->config,
        .runtime_dir = request->runtime_dir,
        .new_disks = new_disks,
        .has_new_config = p->saving.is_new && !request->again,
        .new_files = request->incoming != NULL,
        .is_next = p->saving.is_next,
        .takes_back = p->saving.takes_back,
        .undo = machine_saving_undo_return,
        .opaque = &p->saving,
        .incoming_files = request->incoming ? &p->incoming_files : NULL,
        .restarts = (request->save || request->incoming) && p->saving.migration_fd >= 0 &&
                    !request->foreground && !(request->offline && request->incoming),
        .awaits_resume = request->offline && !p->config->temporary,
        .takes_command = request->incoming && !request->lease && !request->offline
                             ? migration_target_description(request->incoming)->moves_command
                             : NULL,
        .sandbox_off = request->sandbox_off};
    char trial[PATH_MAX] = ""; // fail now rather than after the switchover
    if (task.takes_command && *task.takes_command &&
        saved_command_results(request->runtime_dir, p->config->name, NULL, trial, err) != 0)
        return error_prefix(err, "cannot store the guest command's results");
    rmdir(trial);
    return supervisor_start(&task, &p->supervisor, err);
}

// The file of the UEFI variables may be new, and has to survive a power failure with the disks.
static int machine_creation_keep_variables(const struct process *p, struct error *err)
{
    const char *path = p->config->firmware_vars;
    int r = path && p->request->incoming_files.new_disks ? sync_directory_of(path) : 0;
    return r ? error_set_errno(err, -r, "cannot save UEFI variables to '%s'", path) : 0;
}

// Snapshots may use the part of the receiver's size limit that the new disks don't need.
static uint64_t machine_creation_snapshot_limit(const struct process *p)
{
    const struct incoming_files *incoming_files = &p->request->incoming_files;
    if (p->request->lease)
        return incoming_files->snapshot_limit ?: UINT64_MAX;
    uint64_t limit = incoming_files->size_limit ? incoming_files->size_limit : UINT64_MAX;
    for (unsigned i = 0; incoming_files->size_limit && i < p->config->disk_count; i++)
        if (incoming_files->new_disks & 1u << i)
            limit -= migration_target_disk(p->request->incoming, i)->size;
    return limit;
}

// A source that may bring disks may also bring snapshots.
static int machine_creation_receive_snapshots(const struct process *p, struct error *err)
{
    const struct incoming_files *incoming_files = &p->request->incoming_files;
    int helper;
    if (p->request->lease ? !cluster_snapshots_need_copy(p->config, incoming_files->new_disks)
                          : !incoming_files->may_bring_disks || p->saving.migration_fd < 0)
        return 0;
    // This host's older snapshots may be overlays, although the disk no longer needs its base. A
    // cluster's record still names that base.
    struct machine_config with_bases = *p->config; // borrows the strings
    with_bases.path_rules = p->request->grants->devices.path_rules;
    for (unsigned i = 0; p->request->lease && i < with_bases.disk_count; i++) {
        struct disk_config *disk = &with_bases.disks[i];
        const struct disk_config *granted =
            machine_config_find_disk(&p->request->grants->devices, disk->number);
        if (granted && !disk->base)
            disk->base = granted->base;
    }
    int r = snapshot_receiver_start(p->request, &with_bases, machine_creation_snapshot_limit(p),
                                    &helper, err);
    if (!r)
        migration_target_receive_snapshots(p->request->incoming, helper);
    return r;
}

static int create_incoming(struct process *p, struct error *err)
{
    struct migration_target *target = p->request->incoming;
    struct incoming_files *incoming_files = &p->incoming_files;
    *incoming_files = p->request->incoming_files;
    // A source on this host holds the machine's ports until the migration has finished.
    int r = migration_target_has_local_peer(target)
                ? 0
                : incoming_check_ports(p->request->runtime_dir, p->config, err);
    if (!r && machine_creation_has_named_variables(p))
        r = variables_owner_admit(p->config->firmware_vars, &p->config->uuid, err);
    if (!r)
        r = incoming_files_create_disks(incoming_files, target, p->request->runtime_dir, err);
    if (r)
        return r;
    r = start_supervisor(p, incoming_files->new_disks, err);
    if (r)
        incoming_files_undo_disks(incoming_files, p->config, p->request->runtime_dir);
    if (!r)
        r = open_granted(p, err);
    if (!r)
        r = supervisor_hold_macvtaps(p->supervisor, p->config, &p->files, err);
    if (!r)
        r = machine_creation_keep_variables(p, err);
    if (!r)
        r = incoming_files_check_disks(incoming_files, target, &p->files, err);
    if (!r)
        r = open_epochs(p, err);
    if (!r)
        r = machine_creation_receive_snapshots(p, err);
    oom_score_open(&p->oom_score);
    if (!r)
        r = enter_sandbox(p, err);
    if (!r) {
        oom_score_raise(&p->oom_score); // all other processes of the machine have been started
        if (!p->request->own_images)
            migration_target_give_images(target, &p->files);
        r = machine_create_incoming(&p->machine, p->config,
                                    &migration_target_description(target)->cpuid, &p->files,
                                    &p->loop, p->hub, &p->listener, err);
    }
    if (r)
        machine_files_close(&p->files);
    else
        r = machine_plugged_memory_restore(p->machine,
                                           &migration_target_description(target)->blocks, err);
    return r;
}

// The relay of a machine that has just been stopped keeps its ports for a moment.
static int machine_creation_await_ports(const struct process *p, struct error *err)
{
    enum { ATTEMPTS = 60, PAUSE_MS = 50 };
    for (unsigned i = 1; i < ATTEMPTS; i++) {
        if (incoming_check_ports(p->request->runtime_dir, p->config, &(struct error){0}) == 0)
            return 0;
        clock_sleep_ns(PAUSE_MS * NSEC_PER_MSEC);
    }
    return incoming_check_ports(p->request->runtime_dir, p->config, err);
}

// A cluster's machine that is paused at its deadline has given up the locks of its disks, but its
// guest may still continue. So a start without a lease refuses these disks, unless it is forced.
// Then it makes sure that the guest doesn't continue.
static int machine_creation_check_cluster_disks(const struct process *p, bool is_forced,
                                                struct error *err)
{
    if (start_request_is_managed(p->request))
        return 0;
    if (!is_forced)
        return machine_files_check_unmanaged(p->config, err);
    int r = 0;
    for (unsigned i = 0; i < p->config->disk_count && !r && !p->request->trial; i++)
        if (!p->config->disks[i].read_only)
            r = disk_epoch_mark_forced(p->config->disks[i].path, err);
    return r;
}

static int create_restored(struct process *p, struct error *err)
{
    struct snapshot_file *snapshot = p->request->snapshot;
    int r = p->request->lease || p->request->trial ? 0 : machine_creation_await_ports(p, err);
    if (!r && p->request->again)
        r = start_supervisor(p, 0, err);
    if (!r)
        r = open_granted(p, err);
    if (!r)
        r = open_epochs(p, err);
    if (!r)
        r = machine_creation_check_cluster_disks(p, p->request->force, err);
    // The restore of a named snapshot has checked the contents.
    if (!r && !p->request->force && !p->request->again && !p->request->has_checked_disks)
        r = snapshot_check_disks(snapshot, &p->files, err);
    if (!r && !p->request->own_images)
        r = snapshot_give_images(snapshot, &p->files, err);
    if (!r)
        r = enter_sandbox(p, err);
    if (!r)
        r = machine_create_incoming(&p->machine, p->config, snapshot_cpuid(snapshot), &p->files,
                                    &p->loop, p->hub, &p->listener, err);
    if (r) {
        machine_files_close(&p->files);
        return r;
    }
    if (p->request->trial && p->request->trial->lacks_devices)
        return 0; // the saved state has all devices
    const enum machine_gap_kind clock = p->request->is_clone     ? MACHINE_GAP_OF_CLONE
                                        : p->request->keep_clock ? MACHINE_GAP_NONE
                                                                 : MACHINE_GAP_BY_DATE;
    // KVM pins some pages for inner guests, and would keep using them after the background loader
    // had replaced them. Clones don't use that loader.
    const bool pins_pages = machine_kvm(p->machine)->nested_size > 0;
    const bool whole = p->request->load_whole || (pins_pages && !p->request->is_clone);
    return snapshot_load(snapshot, p->machine, whole, clock, err);
}

// Makes volumes of storage pools usable on this host. Another host may have created or grown
// them.
static int activate_disks(const struct process *p, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < p->config->disk_count && !r; i++)
        if (p->request->lease)
            r = pool_activate(p->config->disks[i].path, err);
    return r;
}

static void machine_creation_load_secret(const struct process *p)
{
    char directory[PATH_MAX];
    if (p->config->oem_string_count && !p->request->lease &&
        saved_machine_path(p->request->runtime_dir, p->config->name, NULL, directory, NULL) == 0)
        login_load_secret(p->config, directory);
}

// Applies the sizes that were recorded while a cluster machine was stopped. A failure must not
// block a failover, so the growth remains pending, which `ferry start` and `ferry info` report.
static void machine_creation_grow_disks(const struct machine_config *config, unsigned new_disks)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        struct error why = {0};
        if (disk->size && !(new_disks >> i & 1) && block_create_grow(disk->path, disk->size, &why))
            log_warning("cannot grow disk%u: %s", disk->number, why.message);
    }
}

// A trial judges the disks by their own paths, before it turns to the staged files.
static int machine_creation_begin_trial(struct process *p, struct error *err)
{
    if (!p->request->trial->predecessor) // a port that stays in use fails when its NIC is opened
        machine_creation_await_ports(p, &(struct error){0});
    const bool is_forced = !p->request->snapshot && p->config->force;
    int r = machine_creation_check_cluster_disks(p, is_forced, err);
    return r ? r : trial_prepare_disks(p->request->trial, p->config, err);
}

int machine_creation_machine(struct process *p, struct error *err)
{
    struct machine_trial *trial = p->request->trial;
    const struct machine_config *predecessor =
        trial ? machine_trial_local_predecessor(trial) : NULL;
    int prepared = host_path_check_neighbours(p->config, p->request->runtime_dir, err)
                       ?: host_path_admit_shares(p->config, err);
    if (!prepared)
        prepared = tuning_check_host(p->config, predecessor, err) ?: activate_disks(p, err);
    if (p->request->lease)
        p->ssh_port = p->saving.former_ssh_port;
    if (!prepared && p->request->lease)
        prepared = login_add_own_port(p->config, &p->ssh_port, err);
    if (prepared)
        return prepared;
    machine_creation_load_secret(p);
    if (p->request->incoming)
        return create_incoming(p, err);
    bool is_forced = p->request->snapshot && p->request->force;
    int taken = 0;
    if (trial) // it tries the addresses when it opens the NICs
        taken = machine_creation_begin_trial(p, err);
    else if (!is_forced)
        taken = machine_files_check_macs(p->config, err);
    if (taken)
        return taken;
    // A cluster's configuration keeps a base that the restored disk may no longer need. This
    // creates nothing, and forgets such bases.
    if (p->request->has_checked_disks && machine_files_create_disks(p->config, 0, false, err) < 0)
        return -err->code;
    if (p->request->snapshot)
        return create_restored(p, err);
    // At a later start, a missing image means that its storage is missing. A new image would be
    // empty, and the map of the old image would be lost.
    unsigned create = p->request->lease   ? p->request->lease->new_disks
                      : p->request->again ? 0
                                          : UINT32_MAX;
    if (p->request->lease && !trial)
        machine_creation_grow_disks(p->config, create);
    int created = machine_files_create_disks(p->config, create, !p->request->lease, err);
    if (created < 0)
        return created;
    int r = p->request->lease ? managed_disks_label_created(p->config, (unsigned)created, err) : 0;
    if (!r)
        r = start_supervisor(p, (unsigned)created, err);
    if (r) {
        machine_files_undo_disks(p->config, (unsigned)created);
        return r;
    }
    firmware_choose(p->config);
    // A managed machine may have to wait for its disks, so they aren't locked yet. Its ports must
    // be free now, because nothing would report that the machine is waiting for a port.
    const struct machine_opening how = {.machine_path = p->runtime.path,
                                        .locks = !start_request_is_managed(p->request),
                                        .at_once = true,
                                        .without_ports = p->request->offline,
                                        .trial = trial};
    r = machine_files_open(&p->files, p->config, &how, err);
    if (r)
        return r;
    if (p->request->boot_files)
        p->files.boot_files_fd = open(p->request->boot_files, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    r = open_epochs(p, err);
    if (!r)
        r = image_check(&p->dir, p->config, p->files.kvm_fd, p->files.kernel_fd, err);
    if (!r)
        r = machine_creation_check_cluster_disks(p, p->request->force || p->config->force, err);
    if (!r)
        r = enter_sandbox(p, err);
    if (!r)
        r = machine_create(&p->machine, p->config, &p->files, &p->loop, p->hub, &p->listener, err);
    if (r)
        machine_files_close(&p->files);
    return r;
}
