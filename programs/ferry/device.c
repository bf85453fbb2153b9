// ferry device add|remove|resize|set
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/units.h"
#include "cluster/api/methods.h"
#include "cluster/worker/cluster_machine.h"
#include "host/machines/device_calls.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_files.h"
#include "host/machines/machine_options.h"
#include "host/machines/run_record.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/table.h"
#include "vmm/config/machine_limits.h"
#include "vmm/machine.h"

enum { CLUSTER_CALL_MS = (API_DEVICE_SECONDS + 30) * 1000 };

struct device_options {
    struct common_options common;
    struct machine_config config; // for `add`: one disk or network
    uint64_t timeout_ns;
    bool force;
};

// ---- add ----

static int device_set_disk(void *values, const char *text, struct error *err)
{
    return machine_config_add_disk(&((struct device_options *)values)->config, text, err);
}

static int set_net(void *values, const char *text, struct error *err)
{
    return machine_config_add_net(&((struct device_options *)values)->config, text, err);
}

static int device_add_here(const struct runtime_dir *dir, const char *name, void *opaque,
                           struct error *err)
{
    struct device_options *o = opaque;
    struct control_client *client = NULL;
    json_auto_t *result = NULL;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, err);
    if (r)
        return r;
    snprintf(o->config.name, sizeof(o->config.name), "%s", name);
    int created = machine_config_add_macs(&o->config, err);
    if (!created)
        created = device_resolve_paths(client, &o->config, false, err)
                      ?: host_path_check_neighbours(&o->config, o->common.runtime_dir, err);
    if (!created)
        created = device_create_disks(o->common.runtime_dir, &o->config, err);
    const bool has_id = created >= 0 && o->config.disk_count &&
                        device_choose_former_id(client, o->common.runtime_dir, &o->config);
    if (created < 0)
        r = created;
    else if (o->config.disk_count)
        r = device_call_add_disk(client, &o->config, 0, has_id, false, &result, err);
    else
        r = device_call_add_net(client, &o->config, 0, false, &result, err);
    control_client_close(client);
    if (r && created >= 0)
        machine_files_undo_disks(&o->config, (unsigned)created);
    if (r)
        return error_prefix(err, "'%s'", name);
    if (o->config.disk_count)
        o->config.disks[0].number = (unsigned)disk_id_parse(output_text_of(result, "id"));
    if (device_record_disks(o->common.runtime_dir, &o->config, err) != 0)
        return error_prefix(err, "the disk was added to '%s', but `ferry disk ls` won't list it",
                            name);
    if (o->common.format == OUTPUT_JSON)
        output_json_line(result);
    else
        printf("%s\n", output_text_of(result, "id"));
    return 0;
}

static int device_add_in_cluster(const char *name, void *opaque, struct error *err)
{
    struct device_options *o = opaque;
    json_auto_t *result = NULL;
    const bool is_disk = o->config.disk_count;
    int r = cluster_machine_check_files(&o->config, err);
    if (!r)
        r = daemon_call_for(&o->common, CLUSTER_CALL_MS, "vm.device.add",
                            json_pack("{s:s, s:o}", "name", name, is_disk ? "disk" : "net",
                                      is_disk ? disk_config_to_json(&o->config.disks[0])
                                              : net_config_to_json(&o->config.nets[0])),
                            &result, err);
    if (r)
        return r;
    const char *id = output_text_of(result, "id");
    const bool running = json_is_true(json_object_get(result, "running"));
    if (o->common.format == OUTPUT_JSON) {
        json_auto_t *added =
            json_pack("{s:s, s:s}", "id", id, "when", running ? "now" : "next-start");
        output_json_line(added);
    } else {
        printf("%s%s\n", id, running ? "" : ": at the next start");
    }
    return 0;
}

static int device_add_run(const struct subcommand *command, int argc, char **argv)
{
    struct device_options o = {0};
    if (machine_config_init(&o.config) != 0)
        return STATUS_FAILED;
    int status = options_parse(command, argc, argv, &o, &o.common.arguments);
    if (status == OPTIONS_GO && o.config.disk_count + o.config.net_count != 1)
        status = options_usage_error(command, "give one --disk or one --net");
    if (status == OPTIONS_GO)
        status = machine_access_each(command, &o.common, o.common.arguments, device_add_here,
                                     device_add_in_cluster, &o);
    machine_config_free(&o.config);
    return status;
}

static const struct option_spec add_options[] = {
    CALL_OPTION("disk", "FILE[,ro][,size=SIZE][,base=IMAGE][,cache=C][,LIMIT]...", device_set_disk,
                "a disk, as for `ferry run` or `ferry vm create`"),
    CALL_OPTION("net", "KIND[,...][,LIMIT]...", set_net,
                "a network, as for `ferry run` or `ferry vm create`", .letter = 'n'),
    OPTIONS_COMMON,
    {0},
};
static const struct subcommand add_command = {
    .name = "device add",
    .arguments = "NAME",
    .summary = "adds a disk or a network to a running machine, and prints its id",
    .details = "A machine of a cluster keeps the device when it migrates or starts again. A "
               "stopped machine gets the device\n"
               "at its next start.",
    .examples = "ferry device add web --disk data.img,size=10G\n",
    .options = add_options,
    .run = device_add_run,
};

// ---- remove ----

static void report_removal(const struct device_options *o)
{
    const char *id = o->common.arguments[1];
    if (o->common.format == OUTPUT_JSON) {
        json_auto_t *gone = json_pack("{s:s, s:b}", "id", id, "removed", true);
        output_json_line(gone);
    } else {
        printf("%s: removed\n", id);
    }
}

static int device_remove_here(const struct runtime_dir *dir, const char *name, void *opaque,
                              struct error *err)
{
    const struct device_options *o = opaque;
    struct control_client *client = NULL;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, err);
    if (r)
        return r;
    r = device_call_remove(client, o->common.arguments[1], o->force, o->timeout_ns, err);
    control_client_close(client);
    if (r)
        return error_prefix(err, "'%s'", name);
    report_removal(o);
    return 0;
}

static int device_remove_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct device_options *o = opaque;
    const uint64_t longest = API_DEVICE_SECONDS * NSEC_PER_SEC;
    int r =
        daemon_call_for(&o->common, CLUSTER_CALL_MS, "vm.device.remove",
                        json_pack("{s:s, s:s, s:b, s:I}", "name", name, "id",
                                  o->common.arguments[1], "force", o->force, "timeout_ns",
                                  (json_int_t)(o->timeout_ns < longest ? o->timeout_ns : longest)),
                        NULL, err);
    if (!r)
        report_removal(o);
    return r;
}

static const struct option_spec remove_options[] = {
    TIMEOUT_OPTION(
        "timeout", "TIME", struct device_options, timeout_ns,
        "how long to wait for the guest to release the device (30s; in a cluster at most 60s)",
        .letter = 't'),
    FLAG_OPTION("force", struct device_options, force,
                "don't ask the guest: data that it hasn't written yet is lost", .letter = 'f'),
    OPTIONS_COMMON,
    {0},
};
static const struct subcommand remove_command = {
    .name = "device remove",
    .arguments = "NAME ID",
    .summary = "removes a disk or a network from a machine",
    .details = "Asks a running guest to release the device, and waits for the release. The disk's "
               "file is kept.",
    .options = remove_options,
    OPTION_VALUES(struct device_options, .timeout_ns = DEVICE_REMOVE_NS),
    .machines = &(const struct machine_command){.here = device_remove_here,
                                                .in_cluster = device_remove_in_cluster},
};

// ---- resize ----

static int resize_device(struct machine_link *link, void *opaque, struct error *err)
{
    const struct device_options *o = opaque;
    uint64_t size = 0;
    json_auto_t *result = NULL;
    if (o->common.arguments[2] &&
        (units_parse_size(o->common.arguments[2], &size) != 0 || size == 0))
        return error_set(err, EINVAL, "'%s' is not a size", o->common.arguments[2]);
    json_t *params = json_pack("{s:s}", "id", o->common.arguments[1]);
    if (size)
        json_object_set_new(params, "size", json_integer((json_int_t)size));
    int r = control_client_call(link->client, "device.resize", params, NULL, 0, ACCESS_TIMEOUT_MS,
                                &result, err);
    char text[32];
    if (r == 0 && o->common.format == OUTPUT_JSON)
        output_json_line(result);
    else if (r == 0)
        printf("%s: %s\n", o->common.arguments[1],
               units_format_size(output_number_of(result, "size_bytes"), text, sizeof(text)));
    return r;
}

static const struct subcommand resize_command = {
    .name = "device resize",
    .arguments = "NAME ID [SIZE]",
    .summary = "enlarges a disk, or without SIZE rereads its size; the guest sees the change",
    .options = options_common,
    OPTION_VALUES(struct device_options),
    .machines = &(const struct machine_command){.on_link = resize_device},
};

// ---- set ----

static void print_limits(const char *id, const json_t *limits)
{
    char bytes[32] = "none", burst[32];
    uint64_t bps = (uint64_t)json_integer_value(json_object_get(limits, "bytes_per_second"));
    uint64_t ns = (uint64_t)json_integer_value(json_object_get(limits, "burst_ns"));
    json_int_t iops = json_integer_value(json_object_get(limits, "operations_per_second"));
    if (bps)
        units_format_size(bps, bytes, sizeof(bytes));
    snprintf(burst, sizeof(burst), "%llu ms",
             (unsigned long long)(ns ? ns / NSEC_PER_MSEC : RATE_LIMIT_BURST_MS));
    printf("%s: bytes a second %s, operations a second ", id, bytes);
    printf(iops ? "%lld" : "none", (long long)iops);
    printf(", burst %s\n", burst);
}

// Parses one argument: a limit, which goes into `limits`, or the state of the network cable.
static int read_setting(const char *word, json_t *params, json_t *limits, struct error *err)
{
    if (strncmp(word, "link=", 5) != 0)
        return machine_limits_add_option(limits, word, err);
    json_t *link = json_string(word + 5);
    return json_object_set_new(params, "link", link) ? error_set(err, EINVAL, "not valid UTF-8")
                                                     : 0;
}

static void device_print_settings(const char *id, const json_t *result)
{
    const char *link = output_text_of(result, "link");
    if (json_object_get(result, "limits"))
        print_limits(id, json_object_get(result, "limits"));
    if (link[0])
        printf("%s: link %s\n", id, link);
}

struct limit_change {
    const struct machine_config *running;
    const char *id;
    const json_t *limits;
};

// An ID can mean one device in the running machine, and another one in its saved description.
static int device_edit_limits(struct machine_config *saved, void *opaque, struct error *err)
{
    const struct limit_change *change = opaque;
    const struct disk_config *disk = machine_config_find_disk_id(change->running, change->id);
    const struct disk_config *saved_disk = machine_config_find_disk_id(saved, change->id);
    const struct net_config *net = machine_config_find_net_id(change->running, change->id);
    const struct net_config *saved_net = machine_config_find_net_id(saved, change->id);
    const bool is_same_disk = disk && saved_disk && strcmp(disk->path, saved_disk->path) == 0;
    const bool is_same_net =
        net && saved_net && memcmp(net->mac, saved_net->mac, sizeof(net->mac)) == 0;
    if (!is_same_disk && !is_same_net)
        return 0;
    return machine_limits_from_json(machine_limits_of(saved, change->id), change->limits, err);
}

// Saves the limits for the machine's next starts, as a cluster does.
static int device_save_limits(struct machine_link *link, const struct device_options *o,
                              const json_t *limits, struct error *err)
{
    const char *runtime_dir = o->common.runtime_dir;
    auto_config struct machine_config running = {0}, saved = {0};
    struct unknown_devices unknown;
    if (!saved_machine_exists(runtime_dir, link->name))
        return 0;
    if (machine_config_init(&saved) != 0)
        return error_set(err, ENOMEM, "out of memory");
    struct limit_change change = {
        .running = &running, .id = o->common.arguments[1], .limits = limits};
    int r =
        running_machine_describe(link->client, runtime_dir, link->name, &running, &unknown, err);
    if (!r)
        r = saved_machine_edit(runtime_dir, link->name, &saved, device_edit_limits, &change, err);
    return r ? error_prefix(err, "the limits apply now, but only until the machine ends") : 0;
}

static int set_device(struct machine_link *link, void *opaque, struct error *err)
{
    const struct device_options *o = opaque;
    json_auto_t *params = json_pack("{s:s}", "id", o->common.arguments[1]), *limits = json_object();
    json_auto_t *result = NULL;
    int r = 0;
    for (char **word = o->common.arguments + 2; *word && r == 0; word++)
        r = read_setting(*word, params, limits, err);
    if (json_object_size(limits))
        json_object_set(params, "limits", limits);
    // ferryd also keeps the limits in the machine's record.
    if (r == 0 && link->is_proxied && json_object_size(limits)) {
        json_object_set_new(params, "name", json_string(link->uuid));
        r = daemon_call(&o->common, "vm.device.set", json_incref(params), &result, err);
    } else if (r == 0) {
        r = run_record_call(link->client, "device.set", json_incref(params), NULL, 0,
                            ACCESS_TIMEOUT_MS, &result, err);
        if (r == 0 && json_object_size(limits))
            r = device_save_limits(link, o, limits, err);
    }
    if (r == 0 && o->common.format == OUTPUT_JSON)
        output_json_line(result);
    else if (r == 0)
        device_print_settings(o->common.arguments[1], result);
    return r;
}

static const struct subcommand set_command = {
    .name = "device set",
    .arguments = "NAME ID bps=SIZE|iops=N|burst=TIME|link=up|down...",
    .summary = "limits a disk or a network (0 removes a limit), or connects and disconnects a "
               "network's link",
    .details = "Limits apply at once, and also to the machine's next starts.",
    .options = options_common,
    OPTION_VALUES(struct device_options),
    .machines = &(const struct machine_command){.on_link = set_device},
};

// ---- the command ----

static const struct subcommand *const subcommands[] = {&add_command, &remove_command,
                                                       &resize_command, &set_command, NULL};

const struct subcommand command_device = {
    .name = "device",
    .arguments = "COMMAND ...",
    .summary = "adds, removes, resizes and limits the devices of a running machine",
    .group = subcommands,
};
