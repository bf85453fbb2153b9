#include "cluster/agent/preparation.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/text/message.h"
#include "cluster/agent/agent_driver.h"
#include "cluster/records/disk_users.h"
#include "cluster/records/facts.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/path_policy.h"
#include "cluster/records/replicas.h"
#include "cluster/records/storage_proofs.h"
#include "cluster/records/tombstones.h"
#include "cluster/worker/cluster_copy.h"
#include "cluster/worker/cluster_disk.h"
#include "cluster/worker/cluster_snapshots.h"
#include "host/pools/pools.h"

// What the worker makes before the machine's next start.
struct preparation_task {
    const char *config_text;  // the configuration that the start will use; borrowed
    struct machine_spec spec; // without its image if the disks exist
    json_t *volumes, *markers;
    uint32_t new_disks;
    struct disk_expectation expected;
    const char *restore; // the snapshot that replaces the disks, or NULL
    struct error fault;  // of the configuration
};

static void preparation_task_free(struct preparation_task *task)
{
    machine_spec_free(&task->spec);
    json_decref(task->volumes);
    json_decref(task->markers);
}
#define auto_task __attribute__((cleanup(preparation_task_free)))

static void preparation_plan(struct preparation_task *task, const struct local_machines *machines,
                             const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    const bool takes_next = machine_record_takes_next(machine, owner->ran);
    task->config_text = takes_next ? machine->next : machine->config_text;
    machine_spec_parse(&task->spec, task->config_text, &task->fault);
    uint32_t disks = owner->ran ? owner->new_disks : UINT32_MAX;
    if (owner->ran && takes_next)
        disks = machine_record_new_disks(machine, disks);
    task->new_disks = own_disks_may_be_created(owner) ? disks : 0;
    task->volumes = facts_list_volumes(machines->facts, &task->spec.config, task->new_disks);
    task->restore = cluster_restore_is_named(machine->restore) ? machine->restore : NULL;
    if (owner->ran || !own_disks_may_be_created(owner))
        json_decrefp(&task->spec.image);
}

bool preparation_is_needed(struct preparation *preparation, const struct local_machines *machines,
                           const struct machine_entry *entry)
{
    if (!entry || !entry->machine.mod || !entry->machine.config_text)
        return false;
    const bool promotes = agent_starts_from_replica(entry, machines->name);
    if (promotes && preparation->epoch != entry->owner.epoch)
        preparation->done = false; // the result was for an earlier assignment
    if (preparation->mod == entry->machine.mod && preparation->done)
        return false;
    auto_task struct preparation_task task = {0};
    preparation_plan(&task, machines, entry);
    if (task.restore && preparation->mod != entry->machine.mod)
        preparation->done = false; // the result was for an older record
    return promotes || task.restore || task.spec.image || json_array_size(task.volumes);
}

// Returns the job for replica_files_promote(), or NULL with a message.
static json_t *preparation_describe_replica(const struct local_machines *machines,
                                            const struct machine_entry *entry,
                                            const struct preparation_task *task, struct error *err)
{
    const struct owner_record *owner = &entry->owner;
    json_t *job = replica_describe_job(entry, task->config_text, task->new_disks, machines->facts,
                                       &task->expected, err);
    json_object_update_new(job, json_pack("{s:I, s:I, s:s, s:s}", "epoch", (json_int_t)owner->epoch,
                                          "least_epoch", (json_int_t)replica_least_epoch(owner),
                                          "runtime_dir", machines->dir.path, "removed_snapshots",
                                          entry->machine.removed_snapshots));
    return job;
}

static int preparation_start_worker(struct preparation *preparation,
                                    struct local_machines *machines,
                                    const struct machine_entry *entry,
                                    struct preparation_task *task, struct error *err)
{
    struct machine_spec *spec = &task->spec;
    if (task->fault.code)
        return error_set(err, task->fault.code, "%s", task->fault.message);
    machine_spec_identify(spec, entry->uuid);
    json_object_set_new(cluster_copy_of(spec), "runtime_dir", json_string(machines->dir.path));
    json_object_set_new(spec->image, "runtime_dir", json_string(machines->dir.path));
    if (path_policy_resolve_spec(machines->facts, entry->machine.path_policy, spec, err))
        return -err->code;
    json_auto_t *request = machine_config_to_request(&spec->config, err);
    if (!request)
        return -err->code;
    if (json_object_update_new(
            request, json_pack("{s:O*, s:O*, s:s*, s:o*, s:O}", "image", spec->image, "volumes",
                               task->volumes, "restore", task->restore, "cluster",
                               json_deep_copy(machines->cluster), "markers", task->markers)))
        return error_set(err, ENOMEM, "out of memory");
    if (task->restore &&
        json_object_set_new(request, "runtime_dir", json_string(machines->dir.path)))
        return error_set(err, ENOMEM, "out of memory");
    if (agent_starts_from_replica(entry, machines->name) &&
        json_object_set_new(request, "replica",
                            preparation_describe_replica(machines, entry, task, err)))
        return -err->code;
    return worker_start(&preparation->process, "make", request, err);
}

int preparation_start(struct preparation *preparation, struct local_machines *machines,
                      const struct record_view *view, const struct machine_entry *entry,
                      struct error *err)
{
    if (preparation->process.pid)
        return 0;
    auto_task struct preparation_task task = {0};
    preparation_plan(&task, machines, entry);
    task.markers =
        storage_expect(view, entry, entry->owner.host, task.config_text, task.new_disks, false);
    task.expected = own_disks_expect(view, entry, entry->owner.host);
    int r = preparation_start_worker(preparation, machines, entry, &task, err);
    preparation->mod = entry->machine.mod;
    preparation->epoch = entry->owner.epoch;
    preparation->done = false;
    preparation->kill_ns = task.restore ? UINT64_MAX : 0; // a restore removes its copies first
    message_format(preparation->text, sizeof(preparation->text), "%s",
                   r ? err->message : "preparing the machine's disk");
    return r;
}

// Describes what is to be removed: the machine's own "directories", and "pools" that
// have volumes of the machine. The tombstone has a line for each, as POOL:DIRECTORY and POOL:.
// "disks" lists the disks to release for use by other machines, and "outside" those of them that
// aren't in a pool.
static json_t *describe_removal(const struct local_machines *machines, const char *files)
{
    json_auto_t *pools = json_array(), *disks = json_array(), *outside = json_array(),
                *directories = json_array();
    json_t *removal = json_pack("{s:O, s:O, s:O, s:O}", "pools", pools, "disks", disks, "outside",
                                outside, "directories", directories);
    char line[RECORD_FILES_SIZE], directory[PATH_MAX];
    struct error ignored = {0};
    while (*files) {
        size_t length = strcspn(files, "\n");
        snprintf(line, sizeof(line), "%.*s", (int)length, files);
        files += length + (files[length] == '\n');
        size_t pool = pool_name_length(line);
        const char *disk = line + strlen(TOMBSTONE_DISK);
        // A pool may be named like this prefix, but paths in a pool are relative.
        if (strncmp(line, TOMBSTONE_DISK, strlen(TOMBSTONE_DISK)) == 0 &&
            (*disk == '/' || pool_name_length(disk))) {
            if (facts_resolve(machines->facts, disk, directory, &ignored) == 0)
                json_array_append_new(disks, json_string(directory));
            if (*disk == '/')
                json_array_append_new(outside, json_string(disk));
        } else if (strcmp(line, TOMBSTONE_ALL_POOLS) == 0)
            json_object_set(removal, "pools", json_object_get(machines->facts, "pools"));
        else if (pool && !line[pool + 1])
            json_array_append(pools, (json_t *)(uintptr_t)facts_find_pool(machines->facts, line));
        else if (facts_resolve(machines->facts, line, directory, &ignored) == 0)
            json_array_append_new(directories, json_string(directory));
    }
    return removal;
}

int preparation_remove(struct preparation *preparation, struct local_machines *machines,
                       const char *uuid, json_t *removal, struct error *err)
{
    int r = json_object_set_new(removal, "uuid", json_string(uuid))
                ? error_set(err, ENOMEM, "out of memory")
                : worker_start(&preparation->process, "remove", removal, err);
    json_decref(removal);
    return r;
}

int preparation_undo(struct preparation *preparation, struct local_machines *machines,
                     const struct machine_entry *entry, json_t *users, struct error *err)
{
    json_auto_t *removal = describe_removal(machines, entry->tombstone.files);
    const struct disk_expectation expected = {.record = entry->tombstone.disks};
    if (json_object_update_missing(removal, users) != 0 ||
        json_object_update_new(removal,
                               json_pack("{s:s, s:o}", "keys", entry->tombstone.volumes, "expected",
                                         disk_expectation_to_json(&expected))) != 0)
        return error_set(err, ENOMEM, "out of memory");
    json_object_set(removal, "replica_pools", json_object_get(machines->facts, "pools"));
    json_object_set_new(removal, "failover", replica_describe_failover(&entry->tombstone.failover));
    if (strncmp(entry->tombstone.reason, TOMBSTONE_DEPARTED, strlen(TOMBSTONE_DEPARTED)) == 0)
        json_object_set_new(removal, "departed", json_true());
    return preparation_remove(preparation, machines, entry->uuid, json_incref(removal), err);
}

json_t *preparation_read_users(struct agent_driver *driver)
{
    struct record_view all = driver->view;
    struct error ignored = {0}; // the agent's next poll reports a store that doesn't answer
    json_t *users = NULL;
    shared_view_follow_all(driver->shared);
    if (shared_view_begin_filtered(driver->shared, &driver->records, &all, &ignored) != 0)
        return NULL;
    if (!driver->shared->is_filtered)
        users =
            disk_users_describe(&all, driver->host, driver->local.facts, driver->local.dir.path);
    shared_view_end(driver->shared);
    return users;
}

// Collects the result of a worker that has exited.
static int preparation_finish(struct preparation *preparation, int status)
{
    const bool succeeded = WIFEXITED(status) && WEXITSTATUS(status) == 0;
    preparation->done = succeeded;
    char line[RECORD_TEXT_SIZE];
    local_read_last_line(preparation->process.output, line);
    sscanf(line, CLUSTER_DISK_REPLICA_TIME "%lu", &preparation->replica_ms);
    preparation->is_replica_modified = strstr(line, CLUSTER_DISK_REPLICA_MODIFIED);
    preparation->text[0] = 0;
    if (!succeeded) {
        local_read_last_line(preparation->process.errors, preparation->text);
        if (!preparation->text[0])
            snprintf(preparation->text, sizeof(preparation->text),
                     "the disk preparation process was killed");
    }
    worker_close(&preparation->process);
    return succeeded ? 0 : -EIO;
}

int preparation_poll(struct preparation *preparation)
{
    char text[RECORD_TEXT_SIZE];
    int status;
    if (!preparation->process.pid)
        return 0;
    if (waitpid(preparation->process.pid, &status, WNOHANG) == preparation->process.pid)
        return preparation_finish(preparation, status);
    local_read_last_line(preparation->process.output, text);
    if (text[0])
        memcpy(preparation->text, text, sizeof(text));
    return -EAGAIN;
}

void preparation_stop(struct preparation *preparation)
{
    if (!preparation->process.pid)
        return;
    const uint64_t now = clock_boottime_ns();
    preparation->kill_ns = MIN(preparation->kill_ns, now + 10 * NSEC_PER_SEC);
    kill(preparation->process.pid, now < preparation->kill_ns ? SIGTERM : SIGKILL);
    preparation_poll(preparation);
}
