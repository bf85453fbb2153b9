#include "programs/ferry/cluster/cluster_disks.h"

#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/message.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/text/output.h"

enum { CALL_MS = 70000 }; // a host waits up to a minute for its storage

void cluster_disks_free(struct cluster_disks *all)
{
    json_decref(all->disks);
    json_decref(all->problems);
}

static void cluster_disks_add_problem(struct cluster_disks *all, const char *host, const char *text)
{
    json_array_append_new(all->problems, json_pack("{s:s, s:s}", "name", host, "problem", text));
}

// Calls a method of each host, and takes ownership of `params`. Returns the answers by host, or
// NULL with a message.
static json_t *cluster_disks_ask_hosts(const struct common_options *common, const char *only,
                                       const char *method, json_t *params,
                                       struct cluster_disks *all, struct error *err)
{
    json_auto_t *own = params,
                *hosts = only ? json_pack("{s:[{s:s}]}", "hosts", "name", only) : NULL;
    const json_t *host, *problem;
    size_t i, k;
    *all = (struct cluster_disks){.disks = json_array(), .problems = json_array()};
    if (!only && daemon_call(common, "cluster.hosts", NULL, &hosts, err) != 0)
        return NULL;
    json_t *answers = json_object();
    json_array_foreach (json_object_get(hosts, "hosts"), i, host) {
        const char *name = json_field_text(host, "name");
        json_auto_t *answer = NULL;
        struct error why = {0};
        if (strcmp(json_field_text(host, "role"), "witness") == 0)
            continue;
        json_object_set_new(own, "host", json_string(name));
        if (daemon_call_for(common, CALL_MS, method, json_copy(own), &answer, &why) != 0)
            cluster_disks_add_problem(all, name, why.message);
        json_array_foreach (json_object_get(answer, "problems"), k, problem)
            cluster_disks_add_problem(all, name, output_text(problem));
        json_object_set(answers, name, answer);
    }
    return answers;
}

int cluster_disks_read(const struct common_options *common, const char *only,
                       struct cluster_disks *all, struct error *err)
{
    json_auto_t *answers =
        cluster_disks_ask_hosts(common, only, "disk.list", json_object(), all, err);
    json_auto_t *shared = json_object(); // by path
    json_t *answer, *disk;
    const char *host;
    size_t i;
    json_object_foreach (answers, host, answer) {
        json_array_foreach (json_object_get(answer, "disks"), i, disk) {
            const char *path = json_field_text(disk, "path");
            const json_t *seen = json_object_get(shared, path);
            bool is_local = json_is_true(json_object_get(disk, "local"));
            // A host that doesn't have a mount sees different files at that path.
            if (!is_local && seen &&
                strcmp(json_field_text(seen, "uuid"), json_field_text(disk, "uuid")) == 0 &&
                strcmp(json_field_text(seen, "problem"), json_field_text(disk, "problem")) == 0)
                continue;
            if (!is_local && !seen)
                json_object_set(shared, path, disk);
            json_object_set_new(disk, "host", json_string(host));
            json_array_append(all->disks, disk);
        }
    }
    return answers ? 0 : -err->code;
}

int cluster_disks_check_unneeded(const struct common_options *common, const char *path,
                                 struct error *err)
{
    struct common_options here = *common;
    json_auto_t *answer = NULL;
    struct error why = {0};
    here.cluster = NULL;
    json_auto_t *status = daemon_call_briefly(&here, "cluster.status");
    if (!status)
        return 0;
    json_t *params = json_pack("{s:s, s:s}", "host", json_field_text(status, "host"), "file", path);
    if (daemon_call_for(&here, CALL_MS, "disk.list", params, &answer, &why) != 0)
        message_print("warning: cannot check whether '%s' is in use by a cluster machine: %s\n",
                      path, why.message);
    const json_t *disk = json_array_get(json_object_get(answer, "disks"), 0);
    const json_t *user = json_array_get(json_object_get(disk, "used_by"), 0);
    if (!user)
        return 0;
    return error_set(
        err, EBUSY,
        "disk '%s' is in use by cluster machine '%s'. Remove it from that machine first", path,
        output_text(user));
}

int cluster_disks_report(const struct subcommand *command, const struct cluster_disks *all)
{
    const json_t *problem;
    size_t i;
    json_array_foreach (all->problems, i, problem)
        fprintf(stderr, "ferry %s: %s: %s\n", command->name, output_text_of(problem, "name"),
                output_text_of(problem, "problem"));
    return json_array_size(all->problems) ? STATUS_FAILED : STATUS_OK;
}

// Returns a new array of the files with this name, UUID or path, or NULL with a message.
static json_t *cluster_disks_find(const struct cluster_disks *all, const char *reference,
                                  struct error *err)
{
    json_auto_t *found = json_array();
    json_t *disk;
    size_t i;
    json_array_foreach (all->disks, i, disk) {
        if (reference[0] && (strcmp(json_field_text(disk, "name"), reference) == 0 ||
                             strcmp(json_field_text(disk, "uuid"), reference) == 0 ||
                             strcmp(json_field_text(disk, "path"), reference) == 0))
            json_array_append(found, disk);
    }
    if (json_array_size(found))
        return json_incref(found);
    error_set(err, ENOENT, "disk '%s' not found. To list disks, run: ferry disk ls --cluster",
              reference);
    return NULL;
}

int cluster_disks_inspect(const struct subcommand *command, const struct common_options *common,
                          const char *host, struct error *err)
{
    auto_cluster_disks struct cluster_disks all;
    if (cluster_disks_read(common, host, &all, err) != 0)
        return -err->code;
    int status = cluster_disks_report(command, &all);
    json_t *found = cluster_disks_find(&all, common->arguments[0], err);
    if (!found)
        return -err->code;
    output_answer(found, OUTPUT_JSON, NULL);
    return status;
}

// Calls a method for the one file that `reference` means.
static int cluster_disks_call(const struct common_options *common, const struct cluster_disks *all,
                              const char *reference, const char *method, json_t **result,
                              struct error *err)
{
    json_auto_t *found = cluster_disks_find(all, reference, err);
    const json_t *disk = json_array_get(found, 0);
    if (!disk)
        return -err->code;
    if (json_array_size(found) > 1)
        return error_set(
            err, EINVAL,
            "'%s' matches %zu files. Specify the full path, and select a host with --host",
            reference, json_array_size(found));
    return daemon_call_for(common, CALL_MS, method,
                           json_pack("{s:s, s:s}", "host", json_field_text(disk, "host"), "path",
                                     json_field_text(disk, "path")),
                           result, err);
}

int cluster_disks_outdate(const struct subcommand *command, const struct common_options *common,
                          const char *host, struct error *err)
{
    if (!host)
        return options_usage_error(command, "use --host to specify which copy is outdated");
    auto_cluster_disks struct cluster_disks all;
    int r = cluster_disks_read(common, host, &all, err);
    cluster_disks_report(command, &all);
    if (!r)
        r = cluster_disks_call(common, &all, common->arguments[0], "disk.outdate", NULL, err);
    if (!r)
        output_name(common->arguments[0], "old", common->format);
    return r;
}

static int cluster_disks_remove_one(const struct common_options *common,
                                    const struct cluster_disks *all, const char *reference,
                                    struct error *err)
{
    json_auto_t *result = NULL;
    int r = cluster_disks_call(common, all, reference, "disk.remove", &result, err);
    if (r)
        return r;
    bool is_deleted = json_is_true(json_object_get(result, "deleted"));
    output_name(reference, is_deleted ? "removed" : "forgotten", common->format);
    if (!is_deleted && common->format == OUTPUT_TEXT)
        fprintf(stderr, "note: the file was kept because ferry didn't create it\n");
    return 0;
}

int cluster_disks_remove(const struct subcommand *command, const struct common_options *common,
                         const char *host, struct error *err)
{
    auto_cluster_disks struct cluster_disks all;
    int status = STATUS_OK;
    if (cluster_disks_read(common, host, &all, err) != 0)
        return -err->code;
    if (cluster_disks_report(command, &all) != STATUS_OK && !host)
        return error_set(
            err, EHOSTUNREACH,
            "the disk list is incomplete. Use --host to specify which host has the file");
    for (char **reference = common->arguments; *reference; reference++)
        if (cluster_disks_remove_one(common, &all, *reference, err) != 0)
            status = command_fail(command, err);
    return status;
}

// The host of an old copy can't see whether the current disk still exists.
static int cluster_disks_check_current(const struct common_options *common, struct error *err)
{
    auto_cluster_disks struct cluster_disks all;
    const json_t *disk, *copy;
    size_t i, k;
    if (cluster_disks_read(common, NULL, &all, err) != 0)
        return -err->code;
    json_array_foreach (all.disks, i, disk) {
        if (!json_is_true(json_object_get(disk, "missing")) ||
            strcmp(json_field_text(disk, "state"), "current") != 0)
            continue;
        json_array_foreach (all.disks, k, copy)
            if (strcmp(json_field_text(copy, "state"), "old") == 0 &&
                strcmp(json_field_text(copy, "name"), json_field_text(disk, "name")) == 0)
                return error_set(err, EBUSY,
                                 "disk %s is missing on host '%s', and pruning could delete its "
                                 "last copy. Mount that host's storage, or "
                                 "delete copies individually with `ferry disk rm`",
                                 output_text_of(disk, "name"), output_text_of(disk, "host"));
    }
    return 0;
}

static void cluster_disks_prune_one(const struct common_options *common, const char *host, bool old,
                                    const json_t *disk, struct prune_list *list)
{
    json_auto_t *answer = NULL;
    struct error why = {0};
    const char *path = json_field_text(disk, "path");
    json_auto_t *label = json_sprintf("%s on %s", path, host);
    const char *name = output_text(label);
    if (!prune_offer(list, "disk", name, name, json_field_number(disk, "stored_bytes")))
        return;
    json_t *params = json_pack("{s:s, s:s, s:b}", "host", host, "path", path, "old", old);
    int r = daemon_call_for(common, CALL_MS, "disk.prune", params, &answer, &why);
    const json_t *problems = json_object_get(answer, "problems");
    const bool is_deleted = json_array_size(json_object_get(answer, "deleted")) > 0;
    if (!is_deleted && json_array_size(problems))
        r = error_set(&why, EIO, "%s",
                      output_text(json_array_get(problems, json_array_size(problems) - 1)));
    if (r || is_deleted)
        prune_record(list, name, r, &why);
}

int cluster_disks_prune(const struct subcommand *command, const struct common_options *common,
                        const char *only, bool old, struct prune_list *list, struct error *err)
{
    if (old && cluster_disks_check_current(common, err) != 0)
        return -err->code;
    auto_cluster_disks struct cluster_disks all;
    json_auto_t *answers =
        cluster_disks_ask_hosts(common, only, "disk.prune",
                                json_pack("{s:b, s:b}", "old", old, "dry_run", true), &all, err);
    json_t *answer, *disk;
    const char *host;
    size_t i;
    json_object_foreach (answers, host, answer) {
        json_array_foreach (json_object_get(answer, "unused"), i, disk)
            cluster_disks_prune_one(common, host, old, disk, list);
    }
    return answers ? cluster_disks_report(command, &all) : -err->code;
}

json_t *cluster_disks_check(const struct common_options *common, const char *host,
                            struct error *err)
{
    auto_cluster_disks struct cluster_disks all;
    const json_t *disk;
    size_t i;
    if (cluster_disks_read(common, host, &all, err) != 0)
        return NULL;
    json_array_foreach (all.disks, i, disk) {
        json_auto_t *name =
            json_sprintf("%s on %s", json_field_text(disk, "name"), json_field_text(disk, "host"));
        if (json_field_text(disk, "problem")[0])
            cluster_disks_add_problem(&all, json_string_value(name),
                                      json_field_text(disk, "problem"));
    }
    return json_incref(all.problems);
}
