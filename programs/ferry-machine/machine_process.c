#include "programs/ferry-machine/machine_process.h"

#include <fcntl.h>
#include <malloc.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/log.h"
#include "base/options.h"
#include "base/retry.h"
#include "base/sandbox/sandbox.h"
#include "base/sandbox/sandbox_loop.h"
#include "host/machines/machine_scope.h"
#include "host/machines/supervisor.h"
#include "programs/ferry-machine/machine_creation.h"
#include "programs/ferry-machine/machine_end.h"
#include "vmm/disks/machine_changes.h"
#include "vmm/machine_guest.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_resize.h"

enum { LOG_LIMIT = 4 * 1024 * 1024, LOG_CHECK_MS = 5000, LOCK_RETRY_MS = 100 };
enum { CLIENT_CHECK_MS = 20, CLIENT_CHECKS = 1500 };
// How long a machine that was killed or has migrated waits for the reader of its output.
enum { LAST_READER_MS = 1000 };
enum { SHUTDOWN_MS = 30000 }; // as long as `ferry stop` waits

// Prints a message next to the guest's console.
static void notify(const struct process *p, const char *text)
{
    log_info("%s", text);
    if (p->request->foreground)
        fprintf(stderr, "ferry run: %s%s", text, foreground_is_raw(p->foreground) ? "\r\n" : "\n");
}

// ---- the end ----
// The steps are: the machine has stopped, the console is drained, the foreground has written all
// output, clients have got the last events, the loop stops.

static void end_loop(void *opaque)
{
    struct process *p = opaque;
    uv_stop(&p->loop);
}

static void end_clients(void *opaque)
{
    struct process *p = opaque;
    control_drain(p->control, end_loop, p);
}

static void end_foreground(void *opaque)
{
    struct process *p = opaque;
    if (p->foreground)
        foreground_flush(p->foreground, end_clients, p);
    else
        end_clients(p);
}

static bool process_awaits_client(const struct process *p)
{
    const struct guest_hub *hub = machine_guest_hub(p->machine);
    return p->request->awaits_client && hub && !guest_hub_has_had_client(hub) &&
           p->client_checks < CLIENT_CHECKS;
}

static void on_stopped(uv_async_t *stopped)
{
    struct process *p = stopped->data;
    if (process_awaits_client(p))
        return;
    uv_timer_stop(&p->client_timer);
    console_hub_drain(p->hub, end_foreground, p);
}

static void process_check_client(uv_timer_t *timer)
{
    struct process *p = timer->data;
    p->client_checks++;
    if (process_awaits_client(p))
        return;
    uv_timer_stop(timer);
    if (p->ending && !migrate_control_is_busy(p->migrate))
        uv_async_send(&p->stopped);
    else if (p->client_checks == CLIENT_CHECKS)
        machine_kill(p->machine);
}

static void process_give_up_reader(uv_timer_t *timer)
{
    struct process *p = timer->data;
    if (p->foreground) // the loop also runs during the cleanup
        foreground_drop_output(p->foreground);
}

static void process_limit_reader(void *opaque)
{
    struct process *p = opaque;
    if (p->foreground)
        uv_timer_start(&p->reader_timer, process_give_up_reader, LAST_READER_MS, 0);
}

static void process_on_time_limit(uv_timer_t *timer)
{
    struct process *p = timer->data;
    if (p->ending)
        return;
    p->has_timed_out = timer == &p->timeout_timer;
    notify(p, p->has_timed_out ? "timed out waiting for the guest to exit"
                               : "the guest didn't shut down in time");
    machine_finish(p->machine);
    process_limit_reader(p);
}

static void on_machine_event(void *opaque, enum machine_event event)
{
    struct process *p = opaque;
    if (event == MACHINE_EVENT_RESUMED && p->saving.is_offline && !p->config->temporary)
        supervisor_notify(p->supervisor, SUPERVISOR_STARTED);
    if (event == MACHINE_EVENT_RESUMED)
        machine_saving_record_resume(&p->saving);
    if (p->control)
        control_machine_event(p->control, event);
    if (event == MACHINE_EVENT_PAUSED && machine_guest_has_stopped(p->machine))
        notify(p, "run `ferry stop` to save the deleted disk, or `ferry kill` to discard it");
    // Without the lease, an unfinished migration can't be completed.
    if (event == MACHINE_EVENT_LEASE_LOST)
        migrate_control_machine_stopped(p->migrate);
    if (event != MACHINE_EVENT_STOPPED || p->ending)
        return;
    p->ending = true;
    // A migration that is still running reports its end before the process exits.
    migrate_control_machine_stopped(p->migrate);
    if (migrate_control_is_busy(p->migrate))
        return;
    // Continue in a later turn of the loop, because the machine is still in the middle of stopping.
    uv_async_send(&p->stopped);
}

static void on_device_event(void *opaque, const char *event, const char *id, const char *reason)
{
    struct process *p = opaque;
    if (p->control)
        control_device_event(p->control, event, id, reason);
}

static int on_migration_switching(void *opaque, const struct migration_params *params,
                                  unsigned copied_disks, struct error *err)
{
    const struct process *p = opaque;
    const struct outgoing_record outgoing = outgoing_record_of(
        machine_config(p->machine), params->target.text, params->new_name, copied_disks);
    return machine_saving_record(&p->saving, MIGRATION_EVENT_SWITCHING, &outgoing, err);
}

static void on_migration_settled(void *opaque, const struct migration_params *params,
                                 enum migration_outcome outcome)
{
    struct process *p = opaque;
    machine_saving_record_outcome(&p->saving, p->machine, params, outcome);
    // `ferry migrate` waits for this process. The target's log has the output that waits here.
    if (outcome == MIGRATION_OUTCOME_LEFT)
        process_limit_reader(p);
}

// Stops a machine that was only started to migrate. If it isn't certain which host has the machine,
// a user decides. In a cluster the agent terminates the process, once it knows the outcome.
static void end_offline(const struct process *p)
{
    if (p->saving.is_offline && !p->request->lease && machine_state(p->machine) == MACHINE_PAUSED &&
        !machine_is_in_doubt(p->machine))
        machine_kill(p->machine);
}

static void on_migration_finished(void *opaque)
{
    struct process *p = opaque;
    end_offline(p);
    if (p->ending)
        uv_async_send(&p->stopped);
}

// ---- a machine from another host ----

static int on_incoming_loaded(void *opaque, struct error *err)
{
    struct process *p = opaque;
    const int r = oom_score_restore(&p->oom_score);
    return r ? error_set_errno(err, -r, "cannot restore the OOM score") : 0;
}

// The record has to keep listing the shared disks, so that removing this copy doesn't delete them.
// It also keeps the machine's last known location, in case the return fails.
static int process_record_incoming(const struct process *p, enum migration_event event,
                                   struct error *err)
{
    auto_free struct outgoing_record *last = migration_record_read_outgoing(p->saving.migration_fd);
    const struct outgoing_record disks =
        outgoing_record_of(p->config, last ? last->target : "", last ? last->new_name : "",
                           p->request->incoming_files.new_disks);
    return machine_saving_record(&p->saving, event, &disks, err);
}

static bool process_replaces_disks(const struct process *p)
{
    return p->saving.is_next && p->request->incoming_files.new_disks;
}

static int on_incoming_starting(void *opaque, struct error *err)
{
    struct process *p = opaque;
    // A process that was killed after COMMIT must not replace this host's old copies of the disks.
    if (p->ending && !p->request->lease)
        return error_set(err, ECANCELED, "the machine was killed on the destination");
    if (supervisor_switch_macvtaps(p->supervisor, p->config, err) != 0)
        return -err->code;
    p->is_undecided = p->request->lease != NULL;
    // In advance, so that it also holds for a process that is killed.
    if (p->is_undecided && !p->request->offline)
        machine_end_write_not_started(&p->runtime, p->request->lease->epoch);
    supervisor_notify(p->supervisor, p->is_undecided ? SUPERVISOR_UNDECIDED : SUPERVISOR_STARTING);
    int r =
        p->saving.is_next || (p->is_undecided && incoming_files_replaces_disks(&p->incoming_files))
            ? supervisor_await_answer(p->supervisor, err)
            : 0;
    // The guest must not write to a disk that counts as incomplete, and may be deleted.
    // After a crash from here on, nobody knows whether these copies are newer than the source's.
    if (r || (!p->saving.is_arriving && !process_replaces_disks(p)))
        return r;
    return process_record_incoming(p, MIGRATION_EVENT_SWITCHING, err);
}

static int on_incoming_runs(void *opaque, struct error *err)
{
    struct process *p = opaque;
    if (p->ending)
        return error_set(err, ECANCELED, "the process is exiting");
    p->may_have_run = true;
    return p->is_undecided ? runtime_machine_withdraw_exit(&p->runtime, err) : 0;
}

static void process_record_arrival(uv_timer_t *timer)
{
    const struct process *p = timer->data;
    const enum migration_event offline =
        p->request->never_started ? MIGRATION_EVENT_CREATED : MIGRATION_EVENT_ARRIVED_OFFLINE;
    machine_saving_try_record(&p->saving,
                              p->saving.is_offline ? offline : MIGRATION_EVENT_GUEST_STARTED);
}

// Defers the record to the loop's next turn, so that the source doesn't wait for the sync.
static void on_incoming_arrived(void *opaque)
{
    struct process *p = opaque;
    uv_timer_start(&p->arrival_timer, process_record_arrival, 0, 0);
}

static void on_incoming_started(void *opaque)
{
    struct process *p = opaque;
    p->started = time(NULL);
    machine_memory_end_filling(p->machine, false);
    runtime_machine_set_arriving(&p->runtime, false);
    log_info("the machine was migrated to this host");
    runtime_machine_keep_claim(&p->runtime);
    supervisor_notify(p->supervisor, SUPERVISOR_STARTED);
    if (p->request->started)
        p->request->started(p->request->opaque, p->config->name);
    end_offline(p);
}

static void on_incoming_ask(void *opaque, enum arbiter_question question)
{
    migrate_control_ask(((struct process *)opaque)->migrate, question);
}

// Whether the cluster may have made this host the owner of a machine that has then failed to start.
static bool process_may_return(const struct process *p)
{
    return p->is_undecided && p->incoming_err.code && !p->request->offline;
}

static void on_incoming_failed(void *opaque, const struct error *err)
{
    struct process *p = opaque;
    p->incoming_err = *err;
    if (p->may_have_run && process_replaces_disks(p)) // the start failed, which leaves no doubt
        process_record_incoming(p, MIGRATION_EVENT_MACHINE_EXPECTED, NULL);
    if (process_may_return(p))
        machine_end_write_not_started(&p->runtime, p->request->lease->epoch);
    p->ending = true;
    uv_stop(&p->loop);
}

// ---- what people do ----

static void press_power_button(void *opaque)
{
    struct process *p = opaque;
    struct error err = {0};
    if (machine_power_button(p->machine, BUTTON_CLIENT, &err) != 0)
        notify(p, err.message);
}

static void pause_or_resume(void *opaque)
{
    struct process *p = opaque;
    struct error err = {0};
    bool paused = machine_state(p->machine) == MACHINE_PAUSED;
    if ((paused ? machine_resume(p->machine, false, &err) : machine_pause(p->machine, &err)) != 0)
        notify(p, err.message);
    else
        notify(p, paused ? "resumed" : "paused");
}

static void process_reset(void *opaque)
{
    struct process *p = opaque;
    struct error err = {0};
    if (machine_reset(p->machine, &err) != 0)
        notify(p, err.message);
}

static void process_kill_machine(void *opaque)
{
    struct process *p = opaque;
    if (machine_disks_find_deleted(p->machine))
        notify(p, "a disk's data was lost because its file was deleted or replaced");
    machine_kill(p->machine);
}

// The host shuts down with SIGTERM, and a paused guest has unwritten data, too. machine_resume()
// refuses if a migration or a lost lease holds the guest.
static int process_shut_down(struct process *p, int number, struct error *err)
{
    if (number == SIGTERM && !p->saving.is_offline && machine_state(p->machine) == MACHINE_PAUSED)
        machine_resume(p->machine, false, &(struct error){0});
    return machine_power_button(p->machine, BUTTON_SIGNAL, err);
}

static void on_signal(uv_signal_t *handle, int number)
{
    struct process *p = handle->data;
    struct error err = {0};
    bool gently = number == SIGINT || number == SIGTERM;
    if (!p->ending && !machine_button_update(p->machine))
        p->button_pressed = false;
    if (number == SIGHUP && !p->request->foreground) {
        // No terminal has closed. The sender probably expects a daemon that reopens its log.
        log_info("ignoring SIGHUP because the machine has no terminal");
    } else if (p->ending) {
        // A client isn't reading its last events, and the user doesn't want to wait.
        uv_stop(&p->loop);
    } else if (gently && !p->button_pressed && process_shut_down(p, number, &err) == 0) {
        p->button_pressed = true;
        notify(p, "pressed the guest's power button; send the signal again to kill the machine");
        // Programs such as timeout(1) send only one signal, and then wait.
        if (number == SIGTERM && p->request->foreground)
            uv_timer_start(&p->term_timer, process_on_time_limit, SHUTDOWN_MS, 0);
    } else {
        log_info("killed by SIG%s", sigabbrev_np(number));
        process_kill_machine(p);
    }
}

static void on_log_timer(uv_timer_t *timer)
{
    struct process *p = timer->data;
    struct stat st;
    if (!p->ending) { // sharing this timer saves an idle machine another wake-up
        control_check_disks(p->control);
        machine_resize_serve(p->machine);
        machine_serve_guest_requests(p->machine);
    }
    if (fstat(p->log_fd, &st) == 0 && st.st_size > LOG_LIMIT && ftruncate(p->log_fd, 0) == 0)
        log_warning("the log exceeded %d bytes; older entries were discarded", LOG_LIMIT);
}

// If the loop is awake anyway, a check that is due soon needs no wake-up of its own. A machine of a
// cluster wakes for its deadlines.
static void on_log_check(uv_check_t *check)
{
    struct process *p = check->data;
    if (uv_timer_get_due_in(&p->log_timer) > LOG_CHECK_MS / 2)
        return;
    on_log_timer(&p->log_timer);
    uv_timer_again(&p->log_timer);
}

static int start_handles(struct process *p, struct error *err)
{
    static const int numbers[MACHINE_SIGNALS] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT};
    signal(SIGPIPE, SIG_IGN);
    signal(SIGXFSZ, SIG_IGN); // a write beyond the caller's file size limit fails, and the guest
                              // gets an I/O error
    int r = uv_async_init(&p->loop, &p->stopped, on_stopped);
    if (r)
        return error_set_errno(err, -r, "cannot set up the event loop");
    p->stopped.data = p;
    for (int i = 0; i < MACHINE_SIGNALS; i++) {
        uv_signal_init(&p->loop, &p->signals[i]);
        p->signals[i].data = p;
        uv_signal_start(&p->signals[i], on_signal, numbers[i]);
    }
    uv_timer_init(&p->loop, &p->log_timer);
    p->log_timer.data = p;
    uv_timer_start(&p->log_timer, on_log_timer, LOG_CHECK_MS, LOG_CHECK_MS);
    uv_check_init(&p->loop, &p->log_check);
    p->log_check.data = p;
    uv_check_start(&p->log_check, on_log_check);
    uv_timer_t *timers[] = {&p->lock_timer,   &p->timeout_timer, &p->term_timer,
                            &p->client_timer, &p->reader_timer,  &p->arrival_timer};
    for (size_t i = 0; i < sizeof(timers) / sizeof(timers[0]); i++) {
        uv_timer_init(&p->loop, timers[i]);
        timers[i]->data = p;
    }
    return 0;
}

// ---- what the exit means ----

// Classifies the machine's exit for the supervisor and for the next start.
static enum supervisor_report process_describe_end(const struct process *p, int status)
{
    enum machine_stop_reason reason = machine_stop_reason(p->machine);
    // A machine is killed when its command has exited, whatever the command's status is.
    const bool is_success =
        status == STATUS_OK || guest_hub_has_succeeded(machine_guest_hub(p->machine));
    const enum button_reason press = machine_button_update(p->machine);
    const bool was_killed = control_was_killed(p->control);
    if (!was_killed && button_reason_is_crash(press))
        return SUPERVISOR_FAILED;
    if ((!was_killed && press < BUTTON_CLIENT) ||
        (reason != MACHINE_STOP_POWER_OFF && reason != MACHINE_STOP_KILLED))
        return is_success ? SUPERVISOR_POWERED_OFF : SUPERVISOR_FAILED;
    machine_saving_try_record(&p->saving, MIGRATION_EVENT_USER_STOPPED);
    return SUPERVISOR_STOPPED;
}

// ---- the start ----

static void process_pass_changes(struct process *p)
{
    for (unsigned i = 0; i < machine_config(p->machine)->disk_count; i++)
        machine_changes_set_backing(p->machine, i, p->backing_sums[i]);
    if (p->changes_fd < 0)
        return;
    if (!p->request->incoming)
        machine_changes_load(p->machine, p->changes_fd);
    machine_changes_keep(p->machine, p->changes_fd);
    p->changes_fd = -1;
}

// Runs the machine for the first time, from images or from a snapshot.
static int process_start_machine(struct process *p, struct error *err)
{
    int r = p->request->snapshot || p->request->lease ? machine_disks_acquire(p->machine, err) : 0;
    if (!r && p->saving.takes_back) {
        supervisor_notify(p->supervisor, SUPERVISOR_STARTING);
        r = supervisor_await_answer(p->supervisor, err);
    }
    if (r)
        return r;
    process_pass_changes(p);
    const struct start_request *request = p->request;
    const bool stays_paused = request->offline || request->paused;
    if (!request->snapshot) {
        machine_memory_end_filling(p->machine, false);
        return stays_paused ? machine_start_loaded(p->machine, false, err)
                            : machine_start(p->machine, err);
    }
    const bool runs = request->is_clone || snapshot_was_running(request->snapshot);
    r = machine_start_loaded(p->machine, runs && !stays_paused, err);
    if (!r)
        machine_memory_end_filling(p->machine, !request->is_clone);
    if (!r && !request->is_clone) // ferry-guest gives a clone its new identity
        machine_renew_addresses(p->machine);
    return r;
}

// A managed machine waits for its disks as long as its lease is renewed, however long its
// predecessor takes to end its last I/O. Clients can use its control socket meanwhile.
static void on_lock_timer(uv_timer_t *timer)
{
    struct process *p = timer->data;
    struct error err = {0};
    int r = p->ending ? 0 : process_start_machine(p, &err);
    if (r == -EAGAIN && strcmp(p->waits_for, err.message) != 0) {
        snprintf(p->waits_for, sizeof(p->waits_for), "%s", err.message);
        notify(p, err.message);
        control_set_waiting(p->control, err.message);
    } else if (r && r != -EAGAIN) {
        log_error("%s", err.message);
        machine_fail(p->machine);
    }
    if (r != -EAGAIN) {
        control_set_waiting(p->control, NULL);
        uv_timer_stop(timer);
        return;
    }
    // The pause counts from the end of an attempt. A slow one holds the images' locks, which the
    // lock helper of a killed predecessor must get once before it releases the disk.
    uv_update_time(timer->loop);
    uv_timer_again(timer);
}

static int start_or_wait(struct process *p, struct error *err)
{
    int r = process_start_machine(p, err);
    if (r != -EAGAIN || !p->request->lease)
        return r;
    err->code = 0;
    uv_timer_start(&p->lock_timer, on_lock_timer, 0, LOCK_RETRY_MS);
    return 0;
}

static int process_take_lease(struct process *p, struct error *err)
{
    enum { RENEWAL_WAIT_MS = 20000, RENEWAL_POLL_MS = 50 };
    struct machine_lease_params lease = *p->request->lease;
    struct retry retry = retry_begin(RENEWAL_WAIT_MS, RENEWAL_POLL_MS);
    do
        lease_listener_take_waiting(p->lease_fd, &lease);
    while (p->request->awaits_renewal && lease.deadline_ns != LEASE_UNBOUNDED &&
           lease.deadline_ns == p->request->lease->deadline_ns && retry_pause(&retry));
    int r = machine_manage(p->machine, &lease, p->trace, err);
    if (r)
        return r;
    r = lease_listener_start(&p->lease_listener, p->lease_fd, p->machine, err);
    p->lease_fd = -1;
    return r;
}

static int create_control(struct process *p, struct error *err)
{
    if (listen(p->control_fd, LOCAL_SOCKET_BACKLOG) != 0)
        return error_set_errno(err, errno, "cannot listen on the control socket");
    int r = control_create(&p->control, &p->loop, p->control_fd, p->machine, err);
    if (r)
        return r;
    p->control_fd = -1; // `control` owns it now
    if (p->request->offline)
        control_set_offline(p->control);
    if (p->request->lease)
        p->way_in = runtime_machine_open(&p->runtime, "control.sock", O_PATH, NULL);
    const struct migrate_control_listener listener = {
        .finished = on_migration_finished,
        .opaque = p,
        .recorder = {
            .switching = on_migration_switching, .settled = on_migration_settled, .opaque = p}};
    return migrate_control_create(&p->migrate, &p->loop, p->machine, p->control, &listener, err);
}

static int start_foreground(struct process *p, struct error *err)
{
    const struct foreground_actions actions = {
        .power_button = press_power_button,
        .pause_or_resume = pause_or_resume,
        .reset = process_reset,
        .kill = process_kill_machine,
        .opaque = p,
    };
    if (!p->request->foreground)
        return 0;
    return foreground_start(&p->foreground, &p->loop, p->hub, &actions, err);
}

// A cluster's machines stay in ferryd's service, and a machine with a command stays with its
// client.
static bool process_wants_scope(const struct process *p)
{
    const struct start_request *request = p->request;
    if (request->foreground || request->offline || request->awaits_client ||
        start_request_is_managed(request))
        return false;
    // A trial needs a scope only to find out whether the machine can have its control groups.
    return !request->trial || p->config->cpu_time.backend == CPU_BACKEND_CGROUP2;
}

// The setup that new, restored and incoming machines have in common.
static int process_prepare(struct process *p, struct error *err)
{
    struct machine_scope scope = {0};
    int r = machine_creation_claim(p, err);
    if (!r && process_wants_scope(p))
        r = machine_scope_begin(&scope, p->request->runtime_dir, p->config, err);
    if (r)
        return r;
    // The UUID, which is the name of a cluster's machine, is unique already.
    if (!p->request->again && !p->request->incoming && !p->request->snapshot && !p->request->lease)
        machine_config_choose_macs(p->config);
    r = machine_saving_begin(&p->saving, err);
    if (r)
        return r;
    r = start_handles(p, err);
    if (r)
        return r;
    r = machine_creation_console(p, err);
    if (r)
        return r;
    r = machine_creation_control_socket(p, err);
    if (r)
        return r;
    r = machine_scope_finish(&scope, err);
    if (r)
        return r;
    r = machine_creation_machine(p, err);
    if (r)
        return r;
    r = p->request->lease ? process_take_lease(p, err) : 0;
    if (r)
        return r;
    r = machine_set_cpu_time(p->machine, &p->config->cpu_time, &p->cpu, err);
    if (r || p->request->trial)
        return r;
    r = create_control(p, err);
    if (r)
        return r;
    sandbox_filter_main();
    return start_foreground(p, err);
}

static int start_incoming(struct process *p, struct error *err)
{
    const struct migration_target_listener listener = {
        .loaded = on_incoming_loaded,
        .starting = on_incoming_starting,
        .runs = on_incoming_runs,
        .arrived = on_incoming_arrived,
        .started = on_incoming_started,
        .failed = on_incoming_failed,
        .ask = on_incoming_ask,
        .opaque = p,
    };
    process_pass_changes(p);
    migrate_control_set_target(p->migrate, p->request->incoming);
    return migration_target_start(p->request->incoming, p->machine, &p->loop, &listener, err);
}

static int process_start(struct process *p, struct error *err)
{
    int r = process_prepare(p, err);
    if (r && p->request->incoming)
        migration_target_refuse(p->request->incoming, err);
    if (r || p->request->trial)
        return r;
    if (p->request->incoming)
        return start_incoming(p, err);
    // Before the guest's first instruction, so that the observer can trust the name.
    if (p->request->observer &&
        write(p->request->observer, p->config->name, strlen(p->config->name)) < 0)
        return error_set_errno(err, errno, "--report: cannot contact the report writer");
    r = start_or_wait(p, err);
    if (r)
        return r;
    if (!p->saving.is_offline)
        machine_saving_try_record(&p->saving, MIGRATION_EVENT_GUEST_STARTED);
    if (p->request->timeout_ns)
        uv_timer_start(&p->timeout_timer, process_on_time_limit,
                       p->request->timeout_ns / NSEC_PER_MSEC, 0);
    if (p->request->awaits_client)
        uv_timer_start(&p->client_timer, process_check_client, CLIENT_CHECK_MS, CLIENT_CHECK_MS);
    p->started = time(NULL);
    runtime_machine_keep_claim(&p->runtime);
    supervisor_notify(p->supervisor, SUPERVISOR_STARTED);
    if (p->request->started)
        p->request->started(p->request->opaque, p->config->name);
    return 0;
}

static void close_handle(uv_handle_t *handle, void *opaque)
{
    if (!uv_is_closing(handle))
        uv_close(handle, NULL);
}

// Cleans up in reverse order. Members that process_start() didn't get to are NULL.
// Returns false if the file of --report is missing.
static bool process_clean_up(struct process *p, enum supervisor_report end)
{
    bool is_temporary = p->config->temporary;
    bool has_arrived_offline = p->request->offline && p->request->incoming;
    p->ending = true; // signals can still arrive
    foreground_stop(p->foreground);
    // The threads of a migration call into the loop and the machine, so they end first.
    migration_target_stop(p->request->incoming);
    migrate_control_destroy(p->migrate);
    control_destroy(p->control);
    descriptor_close(&p->control_fd);
    lease_listener_stop(p->lease_listener);
    descriptor_close(&p->lease_fd);
    descriptor_close(&p->changes_fd);
    struct guest_hub *guest_hub = machine_guest_release(p->machine);
    machine_destroy(p->machine);
    const bool is_reported = !p->request->observer || end == SUPERVISOR_NOT_STARTED ||
                             machine_end_await_observer(p->request->observer);
    cpu_control_unprepare(&p->cpu);
    execution_trace_close(p->trace);
    console_hub_destroy(p->hub);
    // The handles closed so far finish in one turn of the loop. Then the process's own handles are
    // closed.
    uv_run(&p->loop, UV_RUN_NOWAIT);
    uv_walk(&p->loop, close_handle, NULL);
    uv_run(&p->loop, UV_RUN_NOWAIT);
    uv_loop_close(&p->loop);
    if (p->log_fd >= 0) {
        log_open(STDERR_FILENO, LOG_LEVEL_WARNING);
        close(p->log_fd);
    }
    if (p->saving.migration_fd >= 0)
        close(p->saving.migration_fd);
    else if (p->request->record) // the command needs this lock to remove the files it created
        close(p->request->record);
    if (end == SUPERVISOR_NOT_STARTED && p->supervisor < 0)
        machine_saving_undo_return(&p->saving);
    supervisor_notify(p->supervisor, end);
    if (end == SUPERVISOR_NOT_STARTED || is_temporary || has_arrived_offline)
        is_temporary &= supervisor_await(p->supervisor);
    // A new machine that failed to start leaves no configuration. Once the process is sandboxed,
    // and the runtime directory closed, it can't remove files: then the supervisor has done so.
    const struct start_request *request = p->request;
    if (end == SUPERVISOR_NOT_STARTED && p->saving.is_new && !request->again &&
        p->runtime.fd >= 0 && p->dir.fd >= 0 &&
        (request->incoming || !saved_machine_has_files(request->runtime_dir, p->config->name)))
        saved_machine_remove(request->runtime_dir, p->config->name, NULL);
    // Release this lock first, because the next start begins when the directory is free.
    descriptor_close(&p->machine_lock);
    descriptor_close(&p->way_in);
    if (end == SUPERVISOR_NOT_STARTED && !process_may_return(p))
        runtime_machine_undo_claim(&p->dir, &p->runtime);
    else
        runtime_machine_release(&p->dir, &p->runtime, is_temporary || has_arrived_offline);
    runtime_dir_close(&p->dir);
    // Clients learn of the exit only now, when nothing of the machine is left.
    guest_hub_finish(guest_hub);
    return is_reported;
}

// Large buffers that start as zeros, and are used only in part or for a short time, get a mapping
// of their own. On the heap they would reuse dirty memory, and calloc() would have to write, and so
// allocate, every page.
static void spare_memory(void)
{
    mallopt(M_MMAP_THRESHOLD, 32 << 10);
    mallopt(M_TRIM_THRESHOLD, 32 << 10);
    mallopt(M_TOP_PAD, 0);
}

// Some hosts back every large mapping with huge pages. A stack as large as the shell's limit (8
// MiB) would then use 2 MiB for a few frames, in each thread. A stack smaller than a huge page
// can't get one.
static void limit_thread_stacks(void)
{
    enum { STACK_SIZE = 1 << 20 };
    pthread_attr_t attributes;
    pthread_attr_init(&attributes);
    if (pthread_attr_setstacksize(&attributes, STACK_SIZE) ||
        pthread_setattr_default_np(&attributes))
        log_debug("cannot reduce the thread stack size");
    pthread_attr_destroy(&attributes);
}

int machine_process_run(struct machine_config *config, const struct start_request *request,
                        struct error *err)
{
    struct process p = {
        .config = config,
        .request = request,
        .dir.fd = -1,
        .runtime = {.fd = -1, .lock_fd = -1},
        .log_fd = -1,
        .saving = {.config = config, .request = request, .migration_fd = -1},
        .supervisor = -1,
        .control_fd = -1,
        .lease_fd = -1,
        .machine_lock = -1,
        .way_in = -1,
        .changes_fd = -1,
        .oom_score.fd = -1,
        .cpu.run_queue_fd = -1,
        .listener = {.event = on_machine_event,
                     .device_event = on_device_event,
                     .killed = process_limit_reader,
                     .opaque = &p},
    };
    memset(&p.files, 0xff, sizeof(p.files));
    limit_thread_stacks();
    spare_memory();
    int r = sandbox_loop_init(&p.loop);
    if (r) {
        error_set_errno(err, -r, "cannot set up the event loop");
        return start_failure_status(config);
    }
    r = process_start(&p, err);
    if (request->trial) {
        process_clean_up(&p, SUPERVISOR_NOT_STARTED);
        return r < 0 ? STATUS_FAILED : STATUS_OK;
    }
    int status = start_failure_status(config);
    if (!r) {
        malloc_trim(0); // free memory that only the start needed, such as images and strings
        uv_run(&p.loop, UV_RUN_DEFAULT);
    }
    const bool was_arriving =
        request->lease ? p.is_undecided && !request->offline : request->incoming != NULL;
    if (!r && was_arriving && !p.may_have_run && !p.incoming_err.code)
        error_set(&p.incoming_err, ECANCELED,
                  "the machine stopped before the guest resumed on this host: %s",
                  machine_stop_reason_name(machine_stop_reason(p.machine)));
    if (!r && p.incoming_err.code) {
        *err = p.incoming_err;
        r = -err->code; // keep no files of a machine that never ran here
    }
    enum supervisor_report end = SUPERVISOR_NOT_STARTED;
    if (!r) {
        const struct machine_end what = {.config = config,
                                         .machine = p.machine,
                                         .migrate = p.migrate,
                                         .runtime = &p.runtime,
                                         .started = p.started,
                                         .foreground = request->foreground};
        machine_changes_save(p.machine);
        status = p.has_timed_out ? STATUS_TIMEOUT : machine_end_status(&what);
        end = process_describe_end(&p, status);
        foreground_stop(p.foreground); // the report needs the terminal in its normal mode
        p.foreground = NULL;
        machine_end_report(&what);
        // Write the file before the sockets close, because clients read it as soon as their
        // connection closes.
        machine_end_write(&what, status);
    }
    return process_clean_up(&p, end) ? status : start_failure_status(config);
}
