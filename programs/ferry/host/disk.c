// ferry disk: ls, inspect, convert, move, accept-backing, rm, outdate and check
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/units.h"
#include "host/disks/inventory_templates.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/disk_convert.h"
#include "host/snapshots/disk_move.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/cluster_disks.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/snapshots/disk_export.h"
#include "programs/ferry/text/output.h"
#include "vmm/qcow2/backing_record.h"

struct disk_options {
    struct common_options common;
    bool in_cluster;
    const char *host;
};

// As in `ferry image`, --cluster has no value, so only the environment can name a remote cluster.
#define DISK_OPTIONS                                                                               \
    FLAG_OPTION("cluster", struct disk_options, in_cluster,                                        \
                "Operate on cluster disks across all hosts (see FERRY_CLUSTER)",                   \
                .scope = OPTION_CHOOSES_CLUSTER),                                                  \
        TEXT_OPTION("host", "HOST", struct disk_options, host, "Like --cluster, but only on HOST", \
                    .scope = OPTION_CHOOSES_CLUSTER),                                              \
        OPTIONS_FORMAT, OPTIONS_RUNTIME_DIR

static const struct option_spec disk_plain_options[] = {DISK_OPTIONS, {0}};

static bool disk_chooses_cluster(struct disk_options *o)
{
    o->common.cluster = getenv("FERRY_CLUSTER");
    o->common.certificates = getenv("FERRY_CERTIFICATES");
    return o->in_cluster || o->host;
}

static int disk_open_inventory(const struct common_options *common, unsigned flags,
                               struct inventory *inventory, struct error *err)
{
    return saved_machine_inventory(common->runtime_dir, NULL, INVENTORY_EVERYTHING | flags,
                                   inventory, err);
}

// Returns a template's disk as a new reference, or NULL.
static json_t *disk_find_in_templates(const struct inventory *inventory, const char *reference)
{
    json_auto_t *disks = inventory_templates_list_disks(inventory);
    return json_incref(json_list_find(disks, *reference == '/' ? "path" : "name", reference));
}

static int disk_refuse_template(const struct inventory *inventory, const char *reference,
                                struct error *err)
{
    json_auto_t *disk = disk_find_in_templates(inventory, reference);
    return disk ? error_set(err, EPERM,
                            "cannot remove '%s': it belongs to a template. To delete unused "
                            "templates, run: ferry prune templates",
                            reference)
                : 0;
}

// ---- ls, inspect ----

static const struct table_column disk_columns[] = {
    {.title = "DISK"},
    {.title = "HOST", .optional = true},
    {.title = "STATE"},
    {.title = "SIZE", .right = true},
    {.title = "ON DISK", .right = true},
    {.title = "CREATOR"},
    {.title = "USED BY", .optional = true},
    {.title = "UUID", .wide = true},
    {.title = "PATH"},
    {0},
};

static void disk_add_row(struct table *table, const json_t *disk)
{
    char size[32];
    const json_t *users = json_object_get(disk, "used_by");
    table_add(table, "%s", output_text_of(disk, "name"));
    table_add(table, "%s",
              json_is_false(json_object_get(disk, "local")) ? "(shared)"
                                                            : output_text_of(disk, "host"));
    table_add(table, "%s%s%s", output_text_of(disk, "state"),
              json_is_true(json_object_get(disk, "missing")) ? ", missing" : "",
              json_is_true(json_object_get(disk, "unresponsive")) ? ", unresponsive" : "");
    table_add(table, "%s",
              units_format_size(output_number_of(disk, "size_bytes"), size, sizeof(size)));
    table_add(table, "%s",
              units_format_size(output_number_of(disk, "stored_bytes"), size, sizeof(size)));
    table_add(table, "%s", output_text_of(disk, "made_by"));
    output_add_first(table, users);
    table_add(table, "%s", output_text_of(disk, "uuid"));
    table_add(table, "%s", output_text_of(disk, "path"));
}

static int disk_list_cluster(const struct subcommand *command, const struct disk_options *o,
                             struct error *err)
{
    auto_cluster_disks struct cluster_disks all;
    if (cluster_disks_read(&o->common, o->host, &all, err) != 0)
        return -err->code;
    output_list(all.disks, &o->common, disk_columns, disk_add_row);
    return cluster_disks_report(command, &all);
}

// Whether `reference` is NAME/DISK for a machine of this host's cluster.
static bool disk_is_in_cluster(const struct common_options *common, const char *reference)
{
    auto_free char *machine = strndup(reference, strcspn(reference, "/"));
    return machine && name_is_valid(machine) && !cluster_access_is_none(common) &&
           daemon_has_machine(common, machine, true, &(struct error){0}) == 1;
}

// Adds the disks of the cluster's machines, as `ferry ps` lists such machines.
static void disk_add_cluster_disks(const struct subcommand *command,
                                   const struct common_options *common, json_t *list)
{
    if (cluster_access_is_none(common) || cluster_access_is_elsewhere(common))
        return;
    json_auto_t *status = daemon_call_briefly(common, "cluster.status");
    auto_cluster_disks struct cluster_disks all = {0};
    if (!status || cluster_disks_read(common, NULL, &all, &(struct error){0}) != 0)
        return;
    json_array_extend(list, all.disks);
    cluster_disks_report(command, &all);
}

static int disk_ls_run(const struct subcommand *command, void *values, struct error *err)
{
    struct disk_options *o = values;
    if (disk_chooses_cluster(o))
        return disk_list_cluster(command, o, err);
    auto_inventory struct inventory inventory = {0};
    int r = disk_open_inventory(values, 0, &inventory, err);
    json_auto_t *list = r ? NULL : inventory_list(&inventory);
    json_auto_t *templates = r ? NULL : inventory_templates_list_disks(&inventory);
    json_array_extend(list, templates);
    if (r)
        return r;
    disk_add_cluster_disks(command, &o->common, list);
    output_list(list, values, disk_columns, disk_add_row);
    return 0;
}

static const struct option_spec ls_options[] = {OPTIONS_WIDE, DISK_OPTIONS, {0}};

static const struct subcommand disk_ls = {
    .name = "disk ls",
    .arguments = "",
    .summary = "List disks, including old copies and detached disks",
    .details = "STATE is one of:\n"
               "  current     The machine's active disk\n"
               "  shared      The machine uses the same file from another host\n"
               "  detached    No longer attached to its machine\n"
               "  old         Left behind by a migration and unchanged since\n"
               "  diverged    Left behind by a migration and modified since\n"
               "  incomplete  Partial copy from an unfinished migration\n"
               "  template    Disk or memory file shared by clones\n"
               "  unknown     The state can't be determined",
    .examples = "# List the cluster's disks\n"
                "ferry disk ls --cluster\n",
    .options = ls_options,
    OPTION_VALUES(struct disk_options),
    .act = disk_ls_run,
};

static int disk_inspect_run(const struct subcommand *command, void *values, struct error *err)
{
    struct disk_options *o = values;
    if (disk_chooses_cluster(o))
        return cluster_disks_inspect(command, values, o->host, err);
    const struct common_options *common = values;
    auto_inventory struct inventory inventory = {0};
    struct inventory_machine *machine;
    struct inventory_disk *disk;
    int r = disk_open_inventory(common, 0, &inventory, err);
    json_t *shared = r ? NULL : disk_find_in_templates(&inventory, common->arguments[0]);
    if (shared) {
        output_answer(shared, OUTPUT_JSON, NULL);
        return 0;
    }
    if (!r)
        r = inventory_find(&inventory, common->arguments[0], &machine, &disk, err);
    if (r == -ENOENT && disk_is_in_cluster(common, common->arguments[0]))
        return cluster_disks_inspect(command, values, NULL, err);
    if (!r)
        output_answer(inventory_describe(&inventory, machine, disk), OUTPUT_JSON, NULL);
    return r;
}

static const struct subcommand disk_inspect = {
    .name = "disk inspect",
    .arguments = "DISK",
    .summary = "Show a disk's files, base, history and users as JSON",
    .details = "DISK is a name such as web/disk0, a UUID or a path.",
    .examples = "# Inspect a machine's first disk\n"
                "ferry disk inspect web/disk0\n",
    .options = disk_plain_options,
    OPTION_VALUES(struct disk_options),
    .act = disk_inspect_run,
};

// ---- convert ----

static void disk_print_converted(const json_t *converted)
{
    const json_t *disk;
    size_t i;
    json_array_foreach (converted, i, disk)
        printf("%s now uses '%s'; '%s' was detached and left unchanged\n",
               output_text_of(disk, "id"), output_text_of(disk, "path"),
               output_text_of(disk, "from"));
}

static int disk_convert_run(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    json_auto_t *converted = json_array();
    if (!name_is_valid(common->arguments[0]))
        return options_usage_error(
            command,
            "expected a machine name. This command converts all of a machine's qcow2 disks");
    int r = disk_convert(common->runtime_dir, common->arguments[0], converted, err);
    if (!r)
        output_answer(json_incref(converted), common->format, disk_print_converted);
    return r;
}

static const struct option_spec convert_options[] = {OPTIONS_FORMAT, OPTIONS_RUNTIME_DIR, {0}};

static const struct subcommand disk_convert_command = {
    .name = "disk convert",
    .arguments = "NAME",
    .summary = "Convert a stopped machine's qcow2 disks to raw",
    .details = "Raw disks are faster and are required in a cluster. Each disk is copied within its "
               "directory (web.qcow2 to web.img), leaving the original untouched.",
    .examples = "# Switch a machine to raw disks\nferry disk convert web\n",
    .options = convert_options,
    OPTION_VALUES(struct disk_options),
    .act = disk_convert_run,
};

// ---- move ----

static int disk_move_run(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    char path[PATH_MAX];
    int r = disk_move(common->runtime_dir, common->arguments[0], common->arguments[1], path, err);
    if (r == -ENOENT && disk_is_in_cluster(common, common->arguments[0]))
        return error_set(
            err, ENOTSUP,
            "cannot move a cluster machine's disks. To change hosts, use `ferry migrate NAME HOST "
            "--offline`. To change pools, stop the machine and back it up. Then remove it with "
            "`ferry rm NAME --keep-disks`, which deletes its snapshots, and run: ferry vm backup "
            "restore NAME --pool POOL --accept-settings");
    if (!r)
        output_name(path, "moved", common->format);
    return r;
}

static const struct subcommand disk_move_command = {
    .name = "disk move",
    .arguments = "DISK PATH",
    .summary = "Move or rename a stopped machine's disk",
    .details = "DISK is a name such as web/disk0, a UUID or a path. The disk keeps its UUID, "
               "snapshots and position in the guest. If you already moved the file to PATH, ferry "
               "just records the new location.",
    .examples = "# Move a disk to another directory\n"
                "ferry disk move web/disk0 /mnt/ssd/\n",
    .options = convert_options,
    OPTION_VALUES(struct disk_options),
    .act = disk_move_run,
};

static int disk_accept_run(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    const char *path = common->arguments[0];
    auto_inventory struct inventory inventory = {0};
    struct inventory_machine *machine;
    struct inventory_disk *disk;
    char backing[PATH_MAX];
    if (disk_open_inventory(common, 0, &inventory, err) != 0)
        return -err->code;
    const bool is_known = inventory_find(&inventory, path, &machine, &disk, err) == 0;
    if (!is_known && access(path, F_OK) != 0) // a file doesn't have to belong to a machine
        return -err->code;
    *err = (struct error){0};
    const struct disk_config files = is_known ? inventory_files_of(disk) : (struct disk_config){0};
    path = files.path ?: path;
    if (qcow2_chain_peek(path, &(struct qcow2_header){0}, backing, err) != 0)
        return -err->code;
    if (!*backing)
        return error_set(err, EINVAL,
                         "cannot accept backing file changes for '%s': it has no backing file. "
                         "Specify the overlay instead",
                         path);
    // A running machine would keep its map of changes, so its next snapshot would miss this change.
    const struct disk_config reader = {.path = (char *)path, .is_qcow2 = true, .read_only = true};
    auto_chain struct qcow2_chain locked = {0};
    if (qcow2_chain_open(&locked, &reader, true, &(struct error){0}) == -EAGAIN)
        return error_set(err, EBUSY,
                         "cannot accept backing file changes for '%s': the disk is in use. Stop "
                         "its machine first",
                         path);
    const int r = backing_record_delete(path);
    if (r)
        return error_set_errno(err, -r, "cannot reset the backing file record for '%s'", path);
    if (is_known && backing_record_check_disk(&files, BACKING_CREATE, err) != 0)
        return -err->code;
    output_name(path, "accepted", common->format);
    return 0;
}

static const struct subcommand disk_accept = {
    .name = "disk accept-backing",
    .arguments = "DISK",
    .summary = "Accept changes to a qcow2 disk's backing files",
    .details = "DISK is a name such as web/disk0, a UUID or a path.",
    .examples = "# Accept a backing file that you changed on purpose\n"
                "ferry disk accept-backing web/disk0\n",
    .options = convert_options,
    OPTION_VALUES(struct disk_options),
    .act = disk_accept_run,
};

// ---- rm ----

static int disk_delete(const struct common_options *common, const struct inventory *inventory,
                       struct inventory_machine *machine, struct inventory_disk *disk,
                       struct error *err)
{
    char name[INVENTORY_NAME_SIZE];
    bool stays = !disk->made_by_ferry;
    if (!stays && inventory_check_storage(disk, NULL) != 0)
        return error_set(err, ENODEV,
                         "storage '%s' isn't mounted. Mount it first, or if it's permanently lost, "
                         "run: mount --bind %s %s",
                         disk->mount, disk->mount, disk->mount);
    int r = stays ? 0 : cluster_disks_check_unneeded(common, disk->path, err);
    if (!r)
        r = saved_machine_delete_disk(common->runtime_dir, inventory, machine, disk, true, err);
    if (r)
        return r;
    output_name(inventory_name_disk(machine, disk, name), stays ? "forgotten" : "removed",
                common->format);
    if (stays && !disk->is_missing && common->format == OUTPUT_TEXT)
        fprintf(stderr, "note: the file was kept because ferry didn't create it\n");
    return 0;
}

static int disk_rm_run(const struct subcommand *command, void *values, struct error *err)
{
    struct disk_options *o = values;
    if (disk_chooses_cluster(o))
        return cluster_disks_remove(command, values, o->host, err);
    const struct common_options *common = values;
    auto_inventory struct inventory inventory = {0};
    struct inventory_machine *machine;
    struct inventory_disk *disk;
    int status = disk_open_inventory(common, INVENTORY_LOCK, &inventory, err);
    for (char **reference = common->arguments; *reference && status >= 0; reference++)
        if (disk_refuse_template(&inventory, *reference, err) != 0 ||
            inventory_find(&inventory, *reference, &machine, &disk, err) != 0 ||
            disk_delete(common, &inventory, machine, disk, err) != 0)
            status = command_fail(command, err);
    inventory_unlock(&inventory);
    saved_machine_collect_templates(o->common.runtime_dir);
    return status;
}

static const struct subcommand disk_rm = {
    .name = "disk rm",
    .arguments = "DISK...",
    .summary = "Delete disks, unless a machine or snapshot needs them",
    .details = "DISK is a name such as web/disk0, a UUID or a path. Files you attached with --disk "
               "are never deleted; ferry only removes their association with the machine.",
    .examples = "# Delete a detached disk\n"
                "ferry disk rm web/disk1\n",
    .options = disk_plain_options,
    OPTION_VALUES(struct disk_options),
    .act = disk_rm_run,
};

// ---- outdate ----

static int disk_outdate_run(const struct subcommand *command, void *values, struct error *err)
{
    struct disk_options *o = values;
    if (disk_chooses_cluster(o))
        return cluster_disks_outdate(command, values, o->host, err);
    const struct common_options *common = values;
    char name[INVENTORY_NAME_SIZE];
    auto_inventory struct inventory inventory = {0};
    struct inventory_machine *machine;
    struct inventory_disk *disk;
    int r = disk_open_inventory(common, INVENTORY_LOCK, &inventory, err);
    if (!r)
        r = inventory_find(&inventory, common->arguments[0], &machine, &disk, err);
    if (!r)
        r = inventory_outdate(&inventory, machine, disk, err);
    if (!r)
        output_name(inventory_name_disk(machine, disk, name), "old", common->format);
    return r;
}

static const struct subcommand disk_outdate = {
    .name = "disk outdate",
    .arguments = "DISK",
    .summary = "Mark a diverged copy as old so it can be overwritten",
    .details = "Any changes in the copy will be lost when its machine returns to this host.",
    .examples = "# Allow a diverged copy to be overwritten\n"
                "ferry disk outdate db/disk0\n",
    .options = disk_plain_options,
    OPTION_VALUES(struct disk_options),
    .act = disk_outdate_run,
};

// ---- check ----

static void disk_print_problems(const json_t *problems)
{
    const json_t *problem;
    size_t i;
    json_array_foreach (problems, i, problem)
        printf("%s: %s\n", output_text_of(problem, "name"), output_text_of(problem, "problem"));
    if (!json_array_size(problems))
        printf("no problems found\n");
}

static int disk_check_run(const struct subcommand *command, void *values, struct error *err)
{
    struct disk_options *o = values;
    const struct common_options *common = values;
    auto_inventory struct inventory inventory = {0};
    json_t *problems = NULL;
    if (disk_chooses_cluster(o))
        problems = cluster_disks_check(common, o->host, err);
    else if (disk_open_inventory(common, 0, &inventory, err) == 0)
        problems = inventory_list_problems(&inventory);
    if (!problems && err->code)
        return -err->code;
    int status = problems && !json_array_size(problems) ? STATUS_OK : STATUS_FAILED;
    output_answer(problems, common->format, disk_print_problems);
    return status;
}

static const struct subcommand disk_check = {
    .name = "disk check",
    .arguments = "",
    .summary = "Check disks for problems",
    .details = "Reports missing, diverged or incomplete disks, modified base images and corrupt "
               "records without changing anything. Exits with status 1 if it finds a problem.",
    .examples = "# Check the cluster's disks\n"
                "ferry disk check --cluster\n",
    .options = disk_plain_options,
    OPTION_VALUES(struct disk_options),
    .act = disk_check_run,
};

// ---- the group ----

static const struct subcommand *const subcommands[] = {
    &disk_ls,     &disk_inspect, &disk_export_command, &disk_convert_command, &disk_move_command,
    &disk_accept, &disk_rm,      &disk_outdate,        &disk_check,           NULL,
};

const struct subcommand command_disk = {
    .name = "disk",
    .arguments = "COMMAND ...",
    .summary = "Manage disks and their old copies",
    .examples = "# List disks\n"
                "ferry disk ls\n"
                "# Export a disk as qcow2\n"
                "ferry disk export web/disk0 web.qcow2\n",
    .group = subcommands,
};
