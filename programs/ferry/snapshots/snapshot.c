// ferry snapshot
#include <stdio.h>
#include <string.h>

#include "base/files/whole_file.h"
#include "base/units.h"
#include "cluster/api/streams/snapshot_stream.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_configs.h"
#include "host/machines/next_start.h"
#include "host/snapshots/disk_export.h"
#include "programs/ferry/access/freeze_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/snapshots/snapshots.h"
#include "programs/ferry/text/output.h"

struct snapshot_options {
    struct common_options common;
    int freeze; // enum freeze_choice
    bool disks_only;
    const char *file;
};

struct snapshot_writer {
    struct machine_link *link;
    json_t **result;
};

// The machine writes the file itself, or the control proxy on another host sends it.
static int cli_write_snapshot(void *opaque, int fd, struct error *err)
{
    const struct snapshot_writer *writer = opaque;
    struct machine_link *link = writer->link;
    if (!link->is_proxied || link->is_here)
        return control_client_call(link->client, "snapshot",
                                   json_pack("{s:{s:i}}", "file", "fd", 0), &fd, 1, -1,
                                   writer->result, err);
    int r = control_client_call(link->client, "snapshot", NULL, NULL, 0, -1, writer->result, err);
    return r ? r : snapshot_stream_receive(link->client, fd, err);
}

static int snapshot_to(struct machine_link *link, const char *path, json_t **result,
                       struct error *err)
{
    struct snapshot_writer writer = {link, result};
    const int r = whole_file_check_path(path, err);
    return r ? r : disk_export_replacing(cli_write_snapshot, &writer, path, err);
}

// The machine's process writes the file, and knows only the configuration with which it runs.
static void snapshot_note_pending(const struct machine_link *link, const char *runtime_dir)
{
    auto_configs struct machine_configs configs = {0};
    char list[200];
    if (link->is_proxied || machine_configs_read(&configs, link->client, runtime_dir, link->name,
                                                 &(struct error){0}) != 0)
        return;
    const config_members pending = next_start_differences(&configs.now, &configs.next);
    if (pending)
        fprintf(
            stderr,
            "note: unlike a named snapshot, the file doesn't include these pending changes: %s\n",
            config_members_format(pending, list, sizeof(list)));
}

static int cli_snapshot(const struct subcommand *command, int argc, char **argv)
{
    const struct subcommand *other = argc > 1 ? snapshots_command(argv[1]) : NULL;
    if (argc > 3 && argv[2][0] != '-' && argv[3][0] != '-' &&
        (strcmp(argv[1], "create") == 0 || strcmp(argv[1], "restore") == 0))
        return options_usage_error(command, "did you mean `ferry %s %s %s`?",
                                   argv[1][0] == 'c' ? "snapshot" : "restore", argv[2], argv[3]);
    if (other == &snapshot_import && command->cluster_only)
        return options_usage_error(command, "cannot import a machine into a cluster. To start it "
                                            "on this host, run: ferry snapshot import FILE");
    if (other) {
        struct subcommand member = *other;
        member.cluster_only = command->cluster_only;
        return command_execute(&member, argc - 1, argv + 1);
    }
    struct snapshot_options o = {0};
    struct error err = {0};
    struct machine_link link;
    json_auto_t *result = NULL;
    char **arguments, file[PATH_MAX];
    int status = options_parse(command, argc, argv, &o, &arguments);
    if (status == OPTIONS_GO)
        status = snapshots_read_name_or_file(command, arguments[1], &o.file);
    if (status != OPTIONS_GO)
        return status;
    int r = machine_access_find(command, &o.common, arguments[0], NEED_CHANGE, &err);
    if (r == 0 && !o.file)
        return snapshots_take(command, &o.common, arguments[0], arguments[1], o.disks_only,
                              o.freeze);
    if (r == 0 && o.disks_only)
        return options_usage_error(
            command, "cannot use --disks-only with a snapshot file because snapshot files don't "
                     "include disks. Specify a snapshot name instead of a path");
    if (r == 0)
        r = host_path_resolve_output(o.file, o.common.runtime_dir, arguments[0], file, &err);
    if (r == 0)
        r = whole_file_check_kind(o.file, "FERRYSNP", "snapshot", &err);
    if (r == 0)
        r = machine_link_open(&link, &o.common, arguments[0], &err);
    if (r == 0) {
        struct freeze_access access;
        freeze_access_init(&access, &o.common, arguments[0], o.freeze);
        r = machine_freeze_begin(&access.freeze, &err);
        if (r == 0)
            r = snapshot_to(&link, file, &result, &err);
        machine_freeze_end(&access.freeze);
        if (r == 0)
            snapshot_note_pending(&link, o.common.runtime_dir);
        machine_link_close(&link);
    }
    if (r < 0)
        return command_fail(command, &err);
    char size[32];
    uint64_t bytes = (uint64_t)json_integer_value(json_object_get(result, "bytes"));
    if (o.common.format == OUTPUT_JSON)
        output_json_line(result);
    else
        printf("%s: %s written (disks not included)\n", o.file,
               units_format_size(bytes, size, sizeof(size)));
    return STATUS_OK;
}

static const struct option_spec options[] = {
    FLAG_OPTION("disks-only", struct snapshot_options, disks_only,
                "Don't save memory, so the machine boots from disk when restored"),
    TEXT_OPTION("file", "FILE", struct snapshot_options, file,
                "Save memory and device state, but not disks, to FILE"),
    CHOICE_OPTION("freeze", "auto|on|off", freeze_choice_names, struct snapshot_options, freeze,
                  "Briefly freeze the guest's file systems so that the disks are consistent; auto "
                  "does so if a guest agent is available (default: auto)"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};
const struct subcommand command_snapshot = {
    .name = "snapshot",
    .arguments = "MACHINE SNAPSHOT | MACHINE --file=FILE",
    .summary = "Take and manage snapshots of a machine",
    .details =
        "A snapshot captures memory, device state and any disk changes since the previous "
        "snapshot. A running machine pauses only while the final changes are saved, and a stopped "
        "machine has no memory to save.\n\n"
        "List snapshots with `ferry snapshot ls MACHINE`, remove one with `ferry snapshot rm "
        "MACHINE SNAPSHOT`, and verify their checksums with `ferry snapshot verify MACHINE`. To "
        "transfer a snapshot's disks to another host, use `ferry snapshot export` and `import`.\n\n"
        "--file saves only memory and device state. Copy the disks yourself while the machine is "
        "paused, because `ferry restore` rejects disks that have changed. If the machine is on "
        "another host, that host needs enough space in /var/tmp (or ferryd's TMPDIR) for the "
        "memory the machine is using.",
    .examples = "# Take a snapshot\n"
                "ferry snapshot web before-upgrade\n"
                "# List snapshots\n"
                "ferry snapshot ls web\n"
                "# Save memory and device state to a file\n"
                "ferry snapshot web --file web.snap\n",
    .options = options,
    .hints = (const struct option_hint[]){{"--name", "use `ferry snapshot MACHINE SNAPSHOT`"}, {0}},
    .run = cli_snapshot,
};
