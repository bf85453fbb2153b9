#include "cluster/worker/cluster_backups.h"

#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_range.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "cluster/worker/snapshot_op.h"
#include "host/backups/backup.h"

enum { DAEMON_MS = 60000, PAUSE_MS = 250, NOTES_LIMIT = 20 };

static int cluster_backups_call_daemon(const char *runtime_dir, const char *method, json_t *params,
                                       json_t **result, struct error *err)
{
    struct control_client *client = NULL;
    json_auto_t *owned = params;
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/.ferryd.sock", runtime_dir);
    int r = control_client_connect(&client, path, DAEMON_MS, err);
    if (!r)
        r = control_client_call(client, method, json_incref(owned), NULL, 0, DAEMON_MS, result,
                                err);
    control_client_close(client);
    return r;
}

int cluster_backups_take_target(const json_t *secrets, struct backup_target *target,
                                struct error *err)
{
    int r = backup_target_parse(target, json_field_text(secrets, "location"), err);
    snprintf(target->password, sizeof(target->password), "%s",
             json_field_text(secrets, "password"));
    snprintf(target->key, sizeof(target->key), "%s", json_field_text(secrets, "key"));
    snprintf(target->environment, sizeof(target->environment), "%s",
             json_field_text(secrets, "environment"));
    return r;
}

int cluster_backups_ask_target(const char *runtime_dir, const char *location,
                               struct backup_target *target, struct error *err)
{
    json_auto_t *secrets = NULL;
    struct retry retry = retry_begin(DAEMON_MS, PAUSE_MS);
    do {
        *err = (struct error){0};
        if (!cluster_backups_call_daemon(runtime_dir, "backup.secrets",
                                         json_pack("{s:s}", "location", location), &secrets, err))
            return cluster_backups_take_target(secrets, target, err);
    } while (error_is(err, "busy") && retry_pause(&retry)); // a member lends them to a client host
    return -err->code;
}

// ---- jobs ----

struct backup_worker {
    const json_t *request;
    struct backup_target target;
    struct snapshot_op op;
    json_t *summary, *notes;
    uint64_t reported_ns, asked_ns;
    bool gives_way; // the stopped machine needs its disks
};

// Takes ownership of `report`. Without a last report, the job counts as interrupted.
static void backup_worker_report(json_t *report)
{
    auto_free char *text = json_dumps(report, JSON_COMPACT);
    json_decref(report);
    if (text)
        file_range_write(BACKUP_JOB_REPORT, text, strlen(text) + 1, 0);
}

static void backup_worker_progress(void *opaque, const char *step, uint64_t done, uint64_t total)
{
    struct backup_worker *worker = opaque;
    const uint64_t now = clock_monotonic_ns();
    if (now - worker->reported_ns < NSEC_PER_SEC / 4)
        return;
    worker->reported_ns = now;
    backup_worker_report(json_pack("{s:{s:s, s:I, s:I}}", "progress", "step", step, "done",
                                   (json_int_t)done, "total", (json_int_t)total));
}

static void backup_worker_note(void *opaque, const char *text)
{
    const struct backup_worker *worker = opaque;
    if (json_array_size(worker->notes) < NOTES_LIMIT)
        json_array_append_new(worker->notes, json_string(text));
}

// The backup of a stopped machine locks its disks, perhaps for hours. That must not delay a start,
// above all after the loss of a host.
static bool backup_worker_must_give_way(void *opaque)
{
    struct backup_worker *worker = opaque;
    json_auto_t *machine = NULL;
    if (worker->op.client || worker->gives_way ||
        clock_monotonic_ns() - worker->asked_ns < NSEC_PER_SEC)
        return worker->gives_way;
    cluster_backups_call_daemon(
        json_field_text(worker->request, "runtime_dir"), "vm.show",
        json_pack("{s:s}", "name", json_field_text(worker->request, "subject")), &machine,
        &(struct error){0});
    worker->asked_ns = clock_monotonic_ns();
    worker->gives_way = strcmp(json_field_text(machine, "state"), "starting") == 0;
    return worker->gives_way;
}

static int backup_worker_read_machine(struct backup_worker *worker, const json_t *options,
                                      struct error *err)
{
    struct snapshot_op *op = &worker->op;
    auto_configs struct machine_configs configs = {0};
    int r = snapshot_op_describe(op, &configs, err);
    if (r)
        return r;
    const struct backup_request request = {
        .target = &worker->target,
        .name = json_field_text(worker->request, "name"),
        .home = &op->location.home,
        .configs = &configs,
        .client = op->client,
        .extra = json_object_get(worker->request, "extra"),
        .reads_all = json_is_true(json_object_get(options, "read_all")),
        .is_declared_real = json_is_true(json_object_get(options, "is_declared_real")),
        .forced_epoch = json_object_get(worker->request, "forced_epoch"),
        .slows_guest = json_is_true(json_object_get(options, "slow_guest")),
        .buffer_size = json_field_number(options, "buffer"),
        .freeze = &op->freeze,
        .observer = {backup_worker_progress, backup_worker_note, backup_worker_must_give_way,
                     worker},
    };
    r = backup_make(&request, &worker->summary, err);
    return r && worker->gives_way
               ? error_set(err, EAGAIN,
                           "the backup was interrupted because the machine is starting. Try again")
               : r;
}

// Omits the disks that the next start will create. Any other missing disk fails the backup.
static void backup_worker_omit_uncreated(struct backup_worker *worker)
{
    struct snapshot_op *op = &worker->op;
    // Unlike op->config, this still has the base of an overlay that doesn't exist.
    auto_config struct machine_config named = {0};
    machine_config_read(&named, json_object_get(op->request, "description"), ORIGIN_HOST, NULL);
    for (unsigned i = named.disk_count; i-- > 0;) {
        const struct disk_config *disk = &named.disks[i];
        const bool is_new = json_field_number(op->request, "absent_disks") >> i & 1;
        if (!is_new || disk->no_backup || !(disk->size || disk->base) || disk->path[0] != '/' ||
            access(disk->path, F_OK) == 0 || errno != ENOENT)
            continue;
        json_array_append_new(
            worker->notes,
            json_sprintf("skipped disk%u because it doesn't exist yet", disk->number));
        machine_config_remove_disk(&op->config, i);
    }
}

static int backup_worker_save_machine(struct backup_worker *worker, json_t *machine,
                                      struct error *err)
{
    const json_t *options = json_object_get(worker->request, "options");
    const char *keep = json_field_text(options, "keep");
    struct snapshot_op *op = &worker->op;
    json_object_set(machine, "freeze", json_object_get(options, "freeze"));
    // A running machine supplies its own data, so it can be rescued even if its pool was wiped.
    const bool runs = json_is_true(json_object_get(machine, "runs"));
    if (runs)
        json_object_del(machine, "storage");
    int r = snapshot_op_open(op, machine, err);
    if (!r)
        r = runs ? snapshot_op_connect(op, err) : snapshot_op_prepare_disks(op, err);
    if (!r && !runs)
        backup_worker_omit_uncreated(worker);
    if (!r)
        r = backup_worker_read_machine(worker, options, err);
    json_auto_t *rules = json_object();
    backup_rules_add(rules, json_field_text(worker->summary, "uuid"), keep,
                     json_field_text(options, "zone"), &op->config);
    snapshot_op_close(op);
    if (!r && keep[0] && backup_remove_old(&worker->target, rules, false, err))
        r = error_prefix(err, "the backup succeeded, but old backups couldn't be removed");
    return r;
}

static int backup_worker_run(struct backup_worker *worker, struct error *err)
{
    json_t *machine = json_object_get(worker->request, "machine"),
           *rules = json_object_get(worker->request, "rules");
    struct uuid cluster;
    if (cluster_backups_take_target(json_object_get(worker->request, "target"), &worker->target,
                                    err))
        return -err->code;
    if (machine)
        return backup_worker_save_machine(worker, machine, err);
    if (rules)
        return backup_remove_old(&worker->target, rules, true, err)
                   ? error_prefix(err, "cannot remove old backups")
                   : 0;
    if (uuid_parse(json_field_text(worker->request, "subject"), &cluster))
        return error_set(err, EINVAL, "the cluster has no UUID");
    return backup_make_of_cluster(&worker->target, "cluster-records", &cluster, BACKUP_JOB_INPUT,
                                  &worker->summary, err);
}

int cluster_backups_run_job(json_t *request, struct error *err)
{
    struct backup_worker worker = {.request = request, .notes = json_array()};
    prctl(PR_SET_NAME, "ferry-job");
    signal(SIGPIPE, SIG_IGN);
    fcntl(BACKUP_JOB_REPORT, F_SETFD, FD_CLOEXEC);
    fcntl(BACKUP_JOB_INPUT, F_SETFD, FD_CLOEXEC);
    int r = backup_worker_run(&worker, err);
    json_t *failure = json_string(r ? err->message : ""); // NULL if the message isn't UTF-8
    backup_worker_report(json_pack("{s:o, s:{s:o*, s:o}}", "failure",
                                   failure ? failure : json_string(strerror(-r)), "result",
                                   "summary", worker.summary, "notes", worker.notes));
    fcntl(BACKUP_JOB_REPORT, F_OFD_SETLK, &(struct flock){.l_type = F_UNLCK});
    // If ferryd doesn't answer now, the scheduler's next check finds the report.
    cluster_backups_call_daemon(json_field_text(request, "runtime_dir"), "backup.job",
                                json_pack("{s:s}", "name", json_field_text(request, "subject")),
                                NULL, &(struct error){0});
    return r;
}

// ---- reading ----

// Returns the first name that has backups in the list, or else the last name.
static const char *cluster_backups_choose_name(const json_t *list, const json_t *names)
{
    const char *name = NULL;
    for (size_t i = 0; i < json_array_size(names); i++) {
        name = json_string_value(json_array_get(names, i));
        if (json_list_find(list, "uuid", name) || json_list_find(list, "machine", name))
            break;
    }
    return name;
}

int cluster_backups_read(json_t *request, json_t **result, struct error *err)
{
    auto_backup struct backup backup = {0};
    const json_t *names = json_object_get(request, "names");
    json_auto_t *all = NULL;
    struct backup_target target;
    if (cluster_backups_take_target(json_object_get(request, "target"), &target, err))
        return -err->code;
    // The next step reports damage, if it matters there.
    if (json_array_size(names) > 1 && backup_list(&target, NULL, &all, err) && err->code != EBADMSG)
        return -err->code;
    const char *name = cluster_backups_choose_name(all, names);
    if (!json_is_true(json_object_get(request, "open")))
        return backup_list(&target, name, result, err);
    int r =
        backup_open(&backup, &target, name, json_string_value(json_object_get(request, "at")), err);
    const char *file;
    json_t *size;
    json_object_foreach (backup.files, file, size)
        if (!r)
            r = backup_check_file(&backup, file, err);
    if (!r)
        *result = json_pack("{s:O, s:O, s:O, s:O, s:O*}", "summary", backup.summary, "newest",
                            backup_choose(backup.list, NULL, NULL), "files", backup.files, "used",
                            backup.used, "record", backup.record);
    return r;
}
