// ferry migrate
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/ids.h"
#include "base/retry.h"
#include "base/units.h"
#include "cluster/records/records.h"
#include "host/guest/command_record.h"
#include "host/machines/machine_kill.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/next_start.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "host/outgoing/migration_request.h"
#include "host/snapshots/snapshot_transfer.h"
#include "migrate/channel.h"
#include "migrate/migration_limits.h"
#include "migrate/source.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/access/ssh_target.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/stop_signals.h"
#include "programs/ferry/stop_forwarding.h"
#include "programs/ferry/text/migration_plan.h"
#include "programs/ferry/text/migration_progress.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_size.h"

enum { PROGRESS_MS = 250, END_MS = 60000, THROTTLE_MOST = 99 };

struct migrate_options {
    struct vm_options vm;
    uint64_t downtime_ns, bandwidth, streams, throttle;
    int on_timeout; // enum on_timeout
    const char *to; // as the user has written it; NULL: not given
    int disks;      // enum migrate_disks
    const char *token, *tls_certificate, *tls_key, *tls_ca, *tls_name;
    bool detach, status, no_snapshots, stop_forwarding, all;
    // For a target that SSH reaches.
    struct grants changes;
    const char *new_disks, *new_name, *ferry_path;
    bool dry_run;
    int command; // the machine's command record, opened early because --rm deletes it
};

// The default is the only limit above 99.
static int migrate_option_throttle(void *value, const char *text, struct error *err)
{
    uint64_t *percent = value;
    if (strcmp(text, "99.9") == 0)
        *percent = MIGRATION_DEFAULT;
    else if (units_parse_number(text, THROTTLE_MOST, percent) < 0)
        return error_set(err, EINVAL,
                         "invalid percentage '%s': expected an integer from 0 to 99, or 99.9",
                         text);
    return 0;
}

enum on_timeout { ON_TIMEOUT_CANCEL, ON_TIMEOUT_FORCE };
static const char *const on_timeout_names[] = {"cancel", "force", NULL};

static const struct option_spec options[] = {
    DURATION_OPTION("downtime", "TIME", struct migrate_options, downtime_ns,
                    "Maximum guest pause at switchover; ferry aims for 10ms (default: 1s)",
                    .excludes = "offline"),
    SIZE_OPTION("bandwidth", "SIZE", struct migrate_options, bandwidth,
                "Maximum bytes per second (default: unlimited)"),
    NUMBER_OPTION("streams", "N", struct migrate_options, streams,
                  "Number of data connections, 1 to 16 (default: tuned for throughput)", .min = 1,
                  .max = MIGRATE_STREAMS_LIMIT, .scope = OPTION_HERE),
    TIMEOUT_OPTION("timeout", "TIME", struct vm_options, timeout,
                   "Migration time limit (default: none). In a cluster, only limits how long the "
                   "command waits (default: 60s, extended while copying)",
                   .excludes = "no-wait"),
    CHOICE_OPTION(
        "on-timeout", "cancel|force", on_timeout_names, struct migrate_options, on_timeout,
        "On timeout, cancel or force a switchover with unlimited downtime (default: cancel)",
        .needs = "timeout", .scope = OPTION_HERE),
    CHOICE_OPTION("disks", "auto|shared|copy", migrate_disks_names, struct migrate_options, disks,
                  "Disks to copy: those the destination can't access (auto), none (shared) or all "
                  "(copy) (default: auto)",
                  .scope = OPTION_HERE),
    MEMBER_CALL_OPTION("throttle", "PERCENT", migrate_option_throttle, struct migrate_options,
                       throttle,
                       "Maximum slowdown for a guest that writes too fast for the network to keep "
                       "up (default: 99.9)",
                       .excludes = "offline"),
    FLAG_OPTION("dry-run", struct migrate_options, dry_run,
                "Check both hosts and print the plan without migrating (SSH only)",
                .excludes = "detach", .scope = OPTION_HERE),
    MEMBER_CALL_OPTION("net", "ID=KIND[,...]", grants_add_net, struct migrate_options, changes,
                       "Change a NIC's network or ports, as in net0=lan or net0=user,tcp=8081:80 "
                       "(SSH only, repeatable)",
                       .letter = 'n', .scope = OPTION_HERE),
    MEMBER_CALL_OPTION("disk", "ID=FILE", grants_add_disk, struct migrate_options, changes,
                       "Path to a shared disk on the destination (SSH only, repeatable)",
                       .scope = OPTION_HERE),
    MEMBER_CALL_OPTION("vsock", "cid=N,socket=PATH", grants_set_vsock, struct migrate_options,
                       changes, "New socket for the vsock device (SSH only)", .scope = OPTION_HERE),
    TEXT_OPTION(
        "new-disks", "DIR", struct migrate_options, new_disks,
        "Destination directory for copied disks (SSH only; default: the machine's data directory)",
        .scope = OPTION_HERE),
    TEXT_OPTION("name", "NAME", struct migrate_options, new_name,
                "Machine name on the destination (SSH only)", .scope = OPTION_HERE),
    TEXT_OPTION("ferry-path", "COMMAND", struct migrate_options, ferry_path,
                "Shell command that runs ferry on the destination, such as /opt/bin/ferry (SSH "
                "only; default: ferry)",
                .scope = OPTION_HERE),
    TEXT_OPTION("token", "TEXT", struct migrate_options, token, "Token printed by `ferry receive`",
                .scope = OPTION_HERE, .is_secret = true),
    MEMBER_CALL_OPTION("token-file", "FILE", options_read_secret, struct migrate_options, token,
                       "Read the token from this file", .scope = OPTION_HERE, .excludes = "token"),
    TEXT_OPTION("tls-cert", "FILE", struct migrate_options, tls_certificate,
                "This host's certificate for tls:// (PEM)", .scope = OPTION_HERE),
    TEXT_OPTION("tls-key", "FILE", struct migrate_options, tls_key, "Private key for --tls-cert",
                .scope = OPTION_HERE),
    TEXT_OPTION("tls-ca", "FILE", struct migrate_options, tls_ca,
                "CA used to verify the destination's certificate", .scope = OPTION_HERE),
    TEXT_OPTION("tls-name", "NAME", struct migrate_options, tls_name,
                "Hostname to require in the destination's certificate (default: any)",
                .scope = OPTION_HERE),
    FLAG_OPTION("offline", struct vm_options, offline,
                "Migrate a stopped machine without starting it"),
    FLAG_OPTION("no-snapshots", struct migrate_options, no_snapshots,
                "Leave the machine's snapshots on the source host"),
    FLAG_OPTION("detach", struct migrate_options, detach,
                "Migrate in the background; check progress with --status", .excludes = "wait",
                .scope = OPTION_HERE),
    FLAG_OPTION("cancel", struct vm_options, cancel,
                "Cancel a migration that hasn't switched over yet"),
    FLAG_OPTION("force", struct vm_options, force,
                "Reclaim a machine that is awaiting another cluster's decision. Make sure it isn't "
                "running there first",
                .needs = "cancel", .scope = OPTION_IN_CLUSTER),
    FLAG_OPTION("status", struct migrate_options, status,
                "Show progress, or the last migration's result"),
    FLAG_OPTION("stop-forwarding", struct migrate_options, stop_forwarding,
                "Free the ports that this host still forwards to migrated machines, and close the "
                "forwarded connections",
                .scope = OPTION_HERE),
    FLAG_OPTION("all", struct migrate_options, all, "Stop forwarding to all machines",
                .letter = 'a', .needs = "stop-forwarding", .scope = OPTION_HERE),
    TEXT_OPTION("to", "HOST", struct vm_options, host,
                "Alternative to the HOST or CLUSTER: argument", .scope = OPTION_IN_CLUSTER),
    VM_OPTIONS_NO_WAIT,
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};

static volatile sig_atomic_t interrupted;

static void migrate_on_interrupt(int number)
{
    interrupted = 1;
}

static bool has_phase(const json_t *status, const char *phase)
{
    return strcmp(output_text_of(status, "phase"), phase) == 0;
}

static int print_end(const char *name, const json_t *status, int format)
{
    bool completed = has_phase(status, "completed");
    if (format == OUTPUT_JSON) {
        output_json_line(status);
    } else if (completed) {
        migration_progress_print_result(stdout, name, status);
    }
    if (!completed)
        fprintf(stderr, "ferry migrate: %s\n", output_text_of(status, "error"));
    fflush(stdout);
    clearerr(stdout); // the exit status reports the outcome, even if the terminal was closed
    return completed ? STATUS_OK : STATUS_FAILED;
}

// Waits for the event "migration" and shows the progress. Ctrl-C cancels the migration.
static int migrate_watch(struct control_client *client, json_t **end, struct error *err)
{
    struct migration_progress_display display = {0};
    int r;
    for (;;) {
        json_auto_t *event = NULL, *status = NULL;
        r = control_client_next_event(client, PROGRESS_MS, &event, err);
        if (r == 0 && strcmp(output_text_of(event, "event"), "migration") == 0) {
            *end = json_incref(json_object_get(event, "data"));
            break;
        }
        if (r < 0 && r != -ETIMEDOUT && r != -EINTR)
            break;
        if (interrupted) {
            interrupted = 0;
            struct error ignored = {0};
            if (control_client_call(client, "migrate.cancel", NULL, NULL, 0, ACCESS_TIMEOUT_MS,
                                    NULL, &ignored) < 0)
                fprintf(stderr, "ferry migrate: %s\n", ignored.message);
        }
        if (control_client_call(client, "migrate.status", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &status,
                                err) == 0)
            migration_progress_show(&display, status);
    }
    migration_progress_end(&display, *end);
    return r;
}

// Warns about connections of the guest that the migration has broken.
static void warn_of_networks(const char *name, const json_t *status)
{
    size_t i;
    json_t *id;
    json_array_foreach (json_object_get(status, "breaks_connections_of"), i, id)
        fprintf(
            stderr,
            "warning: %s: connections on %s were dropped. For details, run: ferry logs --vmm %s\n",
            name, output_text(id), name);
}

static void warn_of_snapshots(const struct migrate_options *o, const char *name)
{
    struct error ignored = {0};
    json_auto_t *snapshots = snapshot_list(SNAPSHOTS_OF(o->vm.common.runtime_dir, name), &ignored);
    if (json_array_size(snapshots))
        fprintf(
            stderr, "note: %s: snapshots remain on this host%s. To delete them, run: ferry rm %s\n",
            name, o->no_snapshots ? "" : " because the destination doesn't accept new disks", name);
}

// Where the target is, and how the machine gets there.
struct migrate_way {
    char to[sizeof(((struct channel_address *)0)->text)]; // its numeric address
    const char *through;                                  // a Unix socket that leads there, or `to`
    const char *fallback; // such a socket for connections that `to` refuses, or NULL
    const char *host;     // for messages; NULL: `to`
    bool tls;
    struct tls_files files; // with `tls`
};

// The parameters that migrate.start and vm.migrate share.
static json_t *migrate_limits(const struct migrate_options *o)
{
    const struct migration_limits limits = {
        .downtime_ns = o->downtime_ns,
        .throttle = o->throttle == MIGRATION_DEFAULT ? MIGRATION_DEFAULT : o->throttle * 10,
        .bandwidth = o->bandwidth,
    };
    return migration_limits_to_json(&limits);
}

static int migrate_send_start(struct control_client *client, const char *name,
                              const struct migrate_way *way, const struct migrate_options *o,
                              struct error *err)
{
    json_t *params =
        json_pack("{s:s, s:s, s:s, s:I, s:b}", "to", way->to, "token", o->token ? o->token : "",
                  "disks", migrate_disks_names[o->disks], "timeout_ns", (json_int_t)o->vm.timeout,
                  "force_on_timeout", o->on_timeout == ON_TIMEOUT_FORCE);
    json_object_update_new(params, migrate_limits(o));
    if (o->streams)
        json_object_set_new(params, "streams", json_integer((json_int_t)o->streams));
    json_object_set_new(params, "host", json_string(way->host)); // both are omitted if NULL
    json_object_set_new(params, "new_name", json_string(o->new_name));
    const struct migration_start start = {.runtime_dir = o->vm.common.runtime_dir,
                                          .name = name,
                                          .through = way->through,
                                          .fallback = way->fallback,
                                          .tls = way->tls ? &way->files : NULL,
                                          .tls_name = o->tls_name,
                                          .command = o->command,
                                          .canceled = &interrupted,
                                          .no_snapshots = o->no_snapshots};
    return migration_start_call(client, &start, params, err);
}

// After a migration: waits until the process on this host has exited, because only then is the name
// free again.
static void await_process(int pid_fd)
{
    struct pollfd exited = {.fd = pid_fd, .events = POLLIN};
    poll(&exited, 1, END_MS); // if the process is still there, the next step reports it
}

// Prepares a migration to an address of `ferry receive`. Names are resolved here, so that the
// machine never waits for a name server.
static int migrate_find_address(const struct migrate_options *o, struct migrate_way *way,
                                struct error *err)
{
    struct channel_address address;
    int r = channel_address_parse(o->to, false, &address, err);
    if (r < 0)
        return r;
    channel_address_format(&address, way->to, sizeof(way->to));
    way->through = way->to;
    way->tls = address.tls;
    way->files = (struct tls_files){tls_source(o->tls_certificate), tls_source(o->tls_key),
                                    tls_source(o->tls_ca)};
    bool whole = o->tls_certificate && o->tls_key && o->tls_ca;
    if (address.tls && !whole)
        return error_set(
            err, EINVAL,
            "'%s' requires --tls-cert, --tls-key and --tls-ca for mutual authentication", o->to);
    if (!address.tls && (o->tls_certificate || o->tls_key || o->tls_ca || o->tls_name))
        return error_set(err, EINVAL, "TLS options require a tls:// address, not '%s'", o->to);
    return 0;
}

// This host's settings are only transferred in a migration over SSH.
static void warn_of_settings(const struct migrate_options *o, const char *name,
                             struct control_client *client)
{
    auto_migration_request struct migration_request request = {.runtime_dir =
                                                                   o->vm.common.runtime_dir,
                                                               .name = name,
                                                               .client = client,
                                                               .command = o->command};
    struct error ignored = {0};
    char settings[MACHINE_OFFER_DROPPED_SIZE], key[PATH_MAX];
    migration_request_describe(&request, &ignored);
    if (machine_offer_list_dropped(&request.config, settings))
        fprintf(stderr,
                "note: %s: these settings must be configured on the destination (ferry receive "
                "--config, or ferry set): %s\n",
                name, settings);
    if (saved_machine_path(request.runtime_dir, name, "ssh_key", key, NULL) == 0 &&
        access(key, F_OK) == 0)
        fprintf(stderr,
                "note: %s: `ferry ssh` won't work on a new host unless you migrate over SSH (ferry "
                "migrate NAME HOST), which transfers the login key. Use `ferry exec` or your own "
                "key instead\n",
                name);
    // A smaller size is the one pending change that doesn't need SSH.
    machine_size_lower(&request.config, request.saved.cpus, request.saved.memory);
    if (*request.pending)
        next_start_list_changes(&request.config, &request.saved, request.pending,
                                sizeof(request.pending));
    if (*request.pending)
        fprintf(
            stderr,
            "note: %s: these pending changes are only transferred when migrating over SSH: %s\n",
            name, request.pending);
    request.notes = json_array();
    migration_request_note_remains(&request);
    for (size_t i = 0; i < json_array_size(request.notes); i++)
        fprintf(stderr, "note: %s: %s\n", name, output_text(json_array_get(request.notes, i)));
}

// Whether the machine's command will keep depending on this host. `answer` is NULL without SSH.
static bool migrate_command_stays(int record, struct control_client *client, const json_t *answer)
{
    json_auto_t *summary = NULL;
    const enum command_mobility command = command_record_mobility(record);
    if (command != COMMAND_NONE)
        return command == COMMAND_STAYS || (answer && !json_object_get(answer, "takes_commands"));
    if (client) // an earlier host may be recording the command through this one
        control_client_call(client, "query", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &summary,
                            &(struct error){0});
    return json_is_true(json_object_get(summary, "has_owner"));
}

static const char *migrate_results_note(int command)
{
    json_auto_t *record = command_record_read(command);
    return *output_text_of(record, "moves")
               ? "if the command migrates too, --out and --report will write to results/NAME.* in "
                 "the destination's data directory (run `ferry wait` there for the path)"
               : NULL;
}

// Starts a target by SSH, and reports what either host has against the migration.
static int migrate_log_in(const struct migrate_options *o, const char *name,
                          struct control_client *client, struct ssh_target *target,
                          struct error *err)
{
    auto_migration_request struct migration_request request = {.runtime_dir =
                                                                   o->vm.common.runtime_dir,
                                                               .name = name,
                                                               .client = client,
                                                               .changes = &o->changes.devices,
                                                               .new_disks = o->new_disks,
                                                               .disks = o->disks,
                                                               .command = o->command,
                                                               .no_snapshots = o->no_snapshots,
                                                               .dry_run = o->dry_run};
    const struct ssh_login login = {.host = o->to,
                                    .program = o->ferry_path,
                                    .name = o->new_name,
                                    .offline = o->vm.offline,
                                    .timeout_ns = o->vm.timeout,
                                    .cancelled = &interrupted};
    int r = migration_request_build(&request, err);
    if (!r)
        r = ssh_target_open(target, &login, request.details, err);
    if (r && !migration_request_explain_refusal(&request, err))
        return r;
    if (o->dry_run && migrate_command_stays(o->command, client, target->answer))
        json_array_append_new(request.notes, json_string(COMMAND_STAYS_TEXT));
    else if (o->dry_run && client)
        json_array_append_new(request.notes, json_string(migrate_results_note(o->command)));
    const struct migration_answer answer = {.host = o->to,
                                            .new_name = o->new_name,
                                            .through_ssh = !target->is_direct,
                                            .answer = target->answer};
    json_auto_t *plan = migration_request_plan(&request, &answer);
    if (!plan)
        return error_set(err, ENOMEM, "out of memory");
    *err = (struct error){0}; // the report has the obstacles
    return migration_plan_report(plan, o->dry_run, o->vm.common.format) ? 0 : -ECANCELED;
}

static int migrate_dry_run(const struct migrate_options *o, const char *name,
                           struct control_client *client, struct error *err)
{
    struct ssh_target target = {0};
    stop_signals_catch(migrate_on_interrupt);
    int r = migrate_log_in(o, name, client, &target, err);
    ssh_target_close(&target);
    return r;
}

// Prepares a migration to a host on which ssh starts the target.
static int migrate_find_host(const struct migrate_options *o, const char *name,
                             struct control_client *client, struct ssh_target *target,
                             struct migrate_way *way, struct error *err)
{
    int r = migrate_log_in(o, name, client, target, err);
    if (r)
        return r;
    snprintf(way->to, sizeof(way->to), "%s", target->address);
    way->through = target->is_direct ? way->to : target->socket;
    way->fallback = target->is_direct ? target->socket : NULL;
    way->host = o->to;
    way->tls = true;
    way->files = migration_keys_files(&target->keys);
    if (!target->is_direct)
        fprintf(stderr, "note: %s isn't directly reachable, so the data is tunneled over SSH\n",
                way->to);
    return 0;
}

// The machine's process died without reporting a result, so only its record knows the outcome.
static int migrate_report_death(const char *name, int record, const struct common_options *common,
                                struct error *err)
{
    if (migration_record_read_state(record) != SAVED_MIGRATED)
        return machine_location_require(common->runtime_dir, name, NEED_GUEST, err)
                   ?: error_prefix(err, "the machine stopped during the migration");
    output_stopped(name, "migrated", common->format);
    return 0;
}

static void migrate_await_handover(int record, const char *name, json_t *end)
{
    const bool moves = json_is_true(json_object_get(end, "moves_command"));
    if (moves && command_record_await_change(record, COMMAND_MOVES, COMMAND_NOTE_MS, &interrupted))
        fprintf(stderr, "%s: transferring the command and its log. Keep this host running\n", name);
    if (moves && command_record_await_change(record, COMMAND_MOVES, COMMAND_MOVE_MS, &interrupted))
        json_object_update_new(end,
                               json_pack("{s:s, s:s}", "phase", "handover", "error",
                                         "the machine migrated, but " COMMAND_MOVING_TEXT
                                         ". If this persists, check the destination's system log"));
    else if (!moves && command_record_is_busy(record)) // `ferry receive` 0.4.0
        fprintf(stderr, "warning: %s: " COMMAND_STAYS_TEXT "\n", name);
}

// Waits for the end of the migration, and prints the result.
static int migrate_finish(struct control_client *client, const char *name, int pid_fd, int record,
                          bool command_stays, const struct migrate_options *o, struct error *err)
{
    json_auto_t *end = NULL;
    int r = migrate_watch(client, &end, err);
    if (r < 0) {
        await_process(pid_fd);
        return migrate_report_death(name, record, &o->vm.common, err);
    }
    if (has_phase(end, "completed") || (o->vm.offline && !has_phase(end, "in-doubt")))
        await_process(pid_fd);
    if (has_phase(end, "completed") && !json_is_true(json_object_get(end, "snapshots_sent")))
        warn_of_snapshots(o, name);
    if (has_phase(end, "completed") && !o->vm.offline)
        warn_of_networks(name, end);
    if (has_phase(end, "completed") && !command_stays)
        migrate_await_handover(o->command, name, end);
    int status = print_end(name, end, o->vm.common.format);
    *err = (struct error){0}; // the error has been printed already
    return status == STATUS_OK ? 0 : -ECANCELED;
}

// Whether `ferry migrate --offline` started this process and died before the migration began.
static bool migrate_is_abandoned(struct control_client *client)
{
    struct machine_location location = {0};
    struct error ignored = {0};
    json_auto_t *summary = NULL;
    if (!control_client_call(client, "query", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &summary, &ignored))
        machine_location_ask(&location, client, summary, ACCESS_TIMEOUT_MS, &ignored);
    return location.is_offline && location.state == LOCATION_SENDING;
}

// Returns when the migration has finished, so that the next one can start.
static int migrate_cancel(const struct runtime_dir *dir, const char *name,
                          struct control_client *client, struct error *err)
{
    enum { POLL_MS = 10 };
    struct retry retry = retry_begin(ACCESS_TIMEOUT_MS, POLL_MS);
    int r =
        control_client_call(client, "migrate.cancel", NULL, NULL, 0, ACCESS_TIMEOUT_MS, NULL, err);
    if (r && error_is(err, "no-migration") && migrate_is_abandoned(client)) {
        *err = (struct error){0};
        return kill_machine(dir, name, err);
    }
    while (!r) {
        json_auto_t *status = NULL;
        r = control_client_call(client, "migrate.status", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &status,
                                err);
        if (r == -ECONNRESET ||
            r == -EPIPE) { // the process of a stopped machine exits with its migration
            *err = (struct error){0};
            return 0;
        }
        if (r || json_object_get(status, "error"))
            break;
        if (!retry_pause(&retry))
            return error_set(err, ETIMEDOUT,
                             "the migration is still being canceled. Use --status to check on it");
    }
    return r;
}

// The target exits if ssh does so before the machine has connected to it. Returns 0, or -errno with
// a message, including when the migration has failed already.
static int migrate_await_connection(struct control_client *client, struct error *err)
{
    for (;;) {
        json_auto_t *event = NULL, *status = NULL;
        int r = control_client_next_event(client, PROGRESS_MS, &event, err);
        if (r < 0 && r != -ETIMEDOUT && r != -EINTR)
            return r;
        if (strcmp(output_text_of(event, "event"), "migration") == 0)
            status = json_incref(json_object_get(event, "data"));
        r = status ? 0
                   : control_client_call(client, "migrate.status", NULL, NULL, 0, ACCESS_TIMEOUT_MS,
                                         &status, err);
        if (r == -ECONNRESET || r == -EPIPE)
            continue; // the process has exited, and its last event has the result
        if (r < 0)
            return r;
        if (json_object_get(status, "error"))
            return error_set(err, EIO, "%s", output_text_of(status, "error"));
        if (!has_phase(status, "connecting") &&
            (!has_phase(status, "preparing") || output_number_of(status, "snapshot_bytes")))
            return 0;
    }
}

// Starts the process of a stopped machine without running the guest. Its process exits with the
// migration.
static int migrate_open_stopped(const struct runtime_dir *dir, const char *name,
                                const struct migrate_options *o, struct control_client **client,
                                struct error *err)
{
    struct start_request request = {.runtime_dir = o->vm.common.runtime_dir, .offline = true};
    if (machine_spawn_saved(name, &request, err) != STATUS_OK)
        return err->code ? -err->code : -EIO;
    return machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, client, err);
}

// `*client` is NULL for a stopped machine, and gets a connection to it.
static int migrate_start(const struct runtime_dir *dir, const char *name,
                         const struct migrate_options *o, struct control_client **client,
                         struct error *err)
{
    struct migrate_way way = {0};
    struct ssh_target target = {0};
    bool by_ssh = ssh_target_is_meant(o->to);
    stop_signals_catch(migrate_on_interrupt);
    int r = by_ssh ? migrate_find_host(o, name, *client, &target, &way, err)
                   : migrate_find_address(o, &way, err);
    if (r == 0 && !by_ssh)
        warn_of_settings(o, name, *client);
    const bool command_stays = r == 0 && migrate_command_stays(o->command, *client, target.answer);
    if (command_stays)
        fprintf(stderr, "warning: %s: " COMMAND_STAYS_TEXT "\n", name);
    else if (r == 0 && *client && migrate_results_note(o->command))
        fprintf(stderr, "note: %s: %s\n", name, migrate_results_note(o->command));
    json_auto_t *command = saved_command_export(o->vm.common.runtime_dir, name);
    if (r == 0 && !command && saved_command_exists(o->vm.common.runtime_dir, name))
        fprintf(stderr,
                "note: %s: the command is too long to transfer, so future starts on the "
                "destination won't run it\n",
                name);
    if (r == 0 && !*client)
        r = migrate_open_stopped(dir, name, o, client, err);
    // Opened in advance, because a temporary machine's record is deleted as soon as it has left.
    char path[PATH_MAX];
    auto_close int record = -1;
    if (saved_machine_path(o->vm.common.runtime_dir, name, MIGRATION_RECORD, path, NULL) == 0)
        record = open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    auto_close int pid_fd =
        *client ? (int)syscall(SYS_pidfd_open, control_client_peer_pid(*client), 0) : -1;
    if (r == 0)
        r = control_client_call(*client, "events.subscribe", NULL, NULL, 0, ACCESS_TIMEOUT_MS, NULL,
                                err);
    if (r == 0)
        r = migrate_send_start(*client, name, &way, o, err);
    if (r && o->vm.offline && *client) {
        struct error ignored = {0};
        control_client_call(*client, "kill", NULL, NULL, 0, ACCESS_TIMEOUT_MS, NULL, &ignored);
        await_process(pid_fd);
    }
    if (r == 0 && !o->detach)
        r = migrate_finish(*client, name, pid_fd, record, command_stays, o, err);
    else if (r == 0 && by_ssh)
        r = migrate_await_connection(*client, err);
    if (r == 0 && o->vm.offline && !o->detach)
        ssh_target_log_out(&target);
    ssh_target_close(&target);
    return r;
}

// Prints the progress, or the result of the last migration.
static void migrate_print_status(const char *name, const json_t *status, int format)
{
    const char *phase = output_text_of(status, "phase"), *fault = output_text_of(status, "error");
    char line[256];
    migration_progress_format(status, 0, line, sizeof(line));
    if (format == OUTPUT_JSON)
        output_json(status);
    else if (has_phase(status, "completed"))
        migration_progress_print_result(stdout, name, status);
    else if (fault[0])
        printf("%s: migration to %s %s: %s\n", name, output_text_of(status, "target"), phase,
               fault);
    else
        printf("%s: %s\n", name, line);
}

// A machine that runs on another host now has left the result in its exit status.
static int migrate_show_status(const struct runtime_dir *dir, const char *name, int format,
                               struct error *err)
{
    json_auto_t *status = NULL;
    struct control_client *client = NULL;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, err);
    if (!r) {
        r = control_client_call(client, "migrate.status", json_pack("{s:b}", "or_incoming", true),
                                NULL, 0, ACCESS_TIMEOUT_MS, &status, err);
        if (r)
            error_prefix(err, "cannot show the migration status of '%s'", name);
    }
    control_client_close(client);
    // The machine's socket closes a moment before its process exits.
    bool ends = r == -EAGAIN || r == -ECONNRESET;
    if (r == -ESRCH || (ends && machine_client_await_end(dir, name, ACCESS_TIMEOUT_MS))) {
        json_auto_t *end = runtime_dir_read_exit(dir, name);
        status = json_incref(json_object_get(end, "migration")
                                 ?: json_object_get(end, "incoming_migration"));
        r = status ? 0 : r;
    }
    auto_close int command = command_record_open(dir, name);
    if (json_is_true(json_object_get(status, "moves_command")) && command_record_is_busy(command))
        json_object_set_new(status, "phase", json_string("handover"));
    if (!r)
        migrate_print_status(name, status, format);
    return r;
}

// Connects to a running machine, and with --offline makes sure that it is stopped.
static int migrate_open(const struct runtime_dir *dir, const char *name,
                        const struct migrate_options *o, struct control_client **client,
                        struct error *err)
{
    const char *runtime_dir = o->vm.common.runtime_dir;
    bool runs = name_is_valid(name) && runtime_dir_may_run(dir, name);
    if (o->vm.offline && runs)
        return error_set(err, EBUSY,
                         "'%s' is running. Omit --offline, or stop it first: ferry stop %s", name,
                         name);
    if (o->vm.offline)
        return saved_machine_exists(runtime_dir, name)
                   ? 0
                   : machine_client_refuse_absent(dir, name, err);
    if (!runs && !o->vm.cancel && saved_machine_exists(runtime_dir, name))
        return error_set(err, ESRCH,
                         "'%s' isn't running. Use --offline, or start it first: ferry start %s",
                         name, name);
    return machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, client, err);
}

static int migrate_here(const struct runtime_dir *dir, const char *name, void *opaque,
                        struct error *err)
{
    struct migrate_options *o = opaque;
    auto_close int command = command_record_open(dir, name);
    o->command = command;
    struct control_client *client = NULL;
    if (o->status)
        return migrate_show_status(dir, name, o->vm.common.format, err);
    int r = migrate_open(dir, name, o, &client, err);
    if (r)
        return r;
    if (o->vm.cancel)
        r = migrate_cancel(dir, name, client, err);
    else if (host_is_cluster(o->to) && ssh_target_is_meant(o->to))
        r = error_set(err, EINVAL,
                      "cannot migrate standalone machine '%s' to a cluster ('%s'). If you meant an "
                      "SSH host, omit the colon",
                      name, o->to);
    else if (o->dry_run)
        r = migrate_dry_run(o, name, client, err);
    else
        r = migrate_start(dir, name, o, &client, err);
    if (!r && (o->vm.cancel || o->detach) && o->vm.common.format == OUTPUT_JSON)
        output_name(name, o->detach ? "migrating" : "cancelled", OUTPUT_JSON);
    control_client_close(client);
    return r;
}

static int migrate_in_cluster(const char *name, void *opaque, struct error *err)
{
    struct migrate_options *o = opaque;
    const char *method = o->status ? "vm.migration" : "vm.cancel_migration";
    json_auto_t *status = NULL;
    if (o->to)
        o->vm.host = o->to;
    if (!o->status && !o->vm.cancel) {
        json_t *choices = migrate_limits(o);
        if (o->no_snapshots)
            json_object_set_new(choices, "no_snapshots", json_true());
        return vm_migrate(&o->vm, name, choices, err);
    }
    json_t *params =
        json_pack("{s:s, s:o*}", "name", name, "force", o->vm.force ? json_true() : NULL);
    int r = daemon_call(&o->vm.common, method, params, &status, err);
    if (!r && o->status)
        migrate_print_status(name, status, o->vm.common.format);
    else if (!r)
        output_name(name, "cancelling", o->vm.common.format);
    return r;
}

#define ANY_FORM "format runtime-dir cluster certificates "
#define ANY_TARGET                                                                                 \
    ANY_FORM                                                                                       \
    "downtime bandwidth streams timeout on-timeout disks throttle no-snapshots detach wait "       \
    "no-wait "

static int migrate_check_options(const struct subcommand *command, const struct migrate_options *o)
{
    const bool *given = o->vm.common.given;
    if (o->to && (o->vm.cancel || o->status))
        return options_usage_error(command, "--cancel and --status don't take a destination");
    if (o->status)
        return options_check_form(command, given, "with --status", ANY_FORM "status");
    if (o->vm.cancel)
        return options_check_form(command, given, "with --cancel", ANY_FORM "cancel force");
    if (o->to && o->vm.host)
        return options_usage_error(command, "HOST and --to cannot be used together");
    if (o->new_disks && o->disks == MIGRATE_DISKS_SHARED)
        return options_usage_error(command, "--new-disks has no effect with --disks shared");
    if (o->new_name && !(name_is_valid(o->new_name) && name_is_free(o->new_name)))
        return options_usage_error(command, "invalid machine name '%s'", o->new_name);
    if (o->to && !ssh_target_is_meant(o->to))
        return options_check_form(command, given, "unless the destination is an SSH host",
                                  ANY_TARGET "token token-file tls-cert tls-key tls-ca tls-name");
    return options_check_form(command, given, "without a tcp:// or tls:// destination",
                              ANY_TARGET
                              "to offline dry-run net disk vsock new-disks name ferry-path");
}

static int migrate_stop_forwarding(const struct subcommand *command,
                                   const struct migrate_options *o, char **names)
{
    struct error err = {0};
    if (options_check_form(command, o->vm.common.given, "with --stop-forwarding",
                           "stop-forwarding all format runtime-dir") != OPTIONS_GO)
        return STATUS_USAGE;
    if (o->all == (*names != NULL))
        return options_usage_error(command,
                                   "--stop-forwarding requires either machine names or --all");
    return stop_forwarding(&o->vm.common, names, &err) ? command_fail(command, &err) : STATUS_OK;
}

static int migrate_with_options(const struct subcommand *command, struct migrate_options *o,
                                char **arguments)
{
    struct error err = {0};
    if (o->stop_forwarding)
        return migrate_stop_forwarding(command, o, arguments);
    if (!arguments[0])
        return options_usage_error(command, "missing argument. Usage: ferry migrate NAME HOST");
    if (arguments[1] && arguments[2])
        return options_usage_error(command, "unexpected argument '%s'", arguments[2]);
    o->to = arguments[1];
    int status = migrate_check_options(command, o);
    if (status != OPTIONS_GO)
        return status;
    if (!o->to && !o->vm.cancel && !o->status) { // only a cluster chooses a host automatically
        if (machine_access_find(command, &o->vm.common, arguments[0], NEED_NOTHING, &err))
            return command_fail(command, &err);
        if (!o->vm.common.in_cluster)
            return options_usage_error(command, "missing destination. Usage: ferry migrate %s HOST",
                                       arguments[0]);
    }
    return machine_access_each(command, &o->vm.common, (char *[]){arguments[0], NULL},
                               o->to ? NEED_CHANGE : NEED_NOTHING, migrate_here, migrate_in_cluster,
                               o);
}

static int migrate(const struct subcommand *command, int argc, char **argv)
{
    struct migrate_options o = {.downtime_ns = MIGRATION_DEFAULT, .throttle = MIGRATION_DEFAULT};
    char **arguments;
    if (grants_init(&o.changes) != 0)
        return STATUS_FAILED;
    int status = options_parse_given(command, argc, argv, &o, &arguments, o.vm.common.given);
    if (status == OPTIONS_GO)
        status = migrate_with_options(command, &o, arguments);
    grants_free(&o.changes);
    return status;
}

const struct subcommand command_migrate = {
    .name = "migrate",
    .arguments = "NAME [[USER@]HOST|tcp://HOST:PORT|tls://HOST:PORT] | --stop-forwarding [NAME]...",
    .summary = "Move a machine to another host",
    .details = "The destination only needs ferry and SSH access. To use tcp:// or tls:// instead, "
               "run `ferry receive` there first.\n\n"
               "In a cluster, specify a host by name, or omit HOST to let the cluster pick the "
               "best one. To migrate to another cluster that accepts machines from this one, add a "
               "colon to its name, as in 'paris:'.\n\n"
               "ferry shows progress until the migration finishes; press Ctrl-C or send SIGTERM to "
               "cancel. If anything fails before the switchover, the machine keeps running on the "
               "source host.",
    .examples = "# Migrate over SSH\n"
                "ferry migrate web host2\n"
                "# Log in as another user and limit bandwidth\n"
                "ferry migrate web anna@host2 --bandwidth 100M\n"
                "# Check progress\n"
                "ferry migrate web --status\n",
    .options = options,
    .run = migrate,
};

const struct subcommand vm_migrate_command = {
    .name = "vm migrate",
    .arguments = "NAME [HOST|CLUSTER:]",
    .summary = "Move a machine to another host or cluster",
    .details =
        "Omit HOST to let the cluster pick the best host. To migrate to another cluster that "
        "accepts machines from this one, add a colon to its name, as in 'paris:'. If anything "
        "fails before the switchover, the machine keeps running on the source host.",
    .examples = "# Move a machine to host2\n"
                "ferry vm migrate web host2\n"
                "# Cancel a migration\n"
                "ferry vm migrate web --cancel\n",
    .options = options,
    .run = migrate,
};
