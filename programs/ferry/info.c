// ferry info
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/text/message.h"
#include "base/text/shell.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "cluster/api/streams/daemon_client.h"
#include "devices/net/net_mac.h"
#include "host/machines/disk_growth.h"
#include "host/machines/next_start.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/cluster/vm_replica.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/port.h"
#include "programs/ferry/ps.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_spec.h"
#include "vmm/cpu/cpu_model.h"

enum { TEXT_SIZE = 8192, NUMBER_SIZE = 32 };

// ---- devices ----

// Appends the limits that are set, and returns `out`.
static const char *info_add_limits(const struct rate_limits *limits, char out[TEXT_SIZE])
{
    char number[NUMBER_SIZE];
    if (limits->bytes_per_second)
        text_list_add(out, TEXT_SIZE, ",", "bps=%s",
                      units_format_size(limits->bytes_per_second, number, sizeof(number)));
    if (limits->operations_per_second)
        text_list_add(out, TEXT_SIZE, ",", "iops=%" PRIu64, limits->operations_per_second);
    if (limits->burst_ns)
        text_list_add(out, TEXT_SIZE, ",", "burst=%s",
                      units_format_duration(limits->burst_ns, number, sizeof(number)));
    return out;
}

static const char *info_format_disk(const struct disk_config *disk, char out[TEXT_SIZE])
{
    snprintf(out, TEXT_SIZE, "%s%s", disk->path, disk->read_only ? ",ro" : "");
    if (disk->cache)
        text_list_add(out, TEXT_SIZE, ",", "cache=%s", config_disk_cache_names[disk->cache]);
    if (*disk->serial)
        text_list_add(out, TEXT_SIZE, ",", "serial=%s", disk->serial);
    if (disk->sector_size)
        text_list_add(out, TEXT_SIZE, ",", "sector=%u", disk->sector_size);
    if (disk->no_backup)
        text_list_add(out, TEXT_SIZE, ",", "backup=off");
    return info_add_limits(&disk->limits, out);
}

static const char *info_format_net(const struct net_config *net, char out[TEXT_SIZE])
{
    net_config_format(net, out, TEXT_SIZE);
    return info_add_limits(&net->limits, out);
}

static const char *info_format_shares(const struct machine_config *config, char out[TEXT_SIZE])
{
    *out = 0;
    for (unsigned i = 0; i < config->share_count; i++)
        text_list_add(out, TEXT_SIZE, ", ", "%s:%s%s", config->shares[i].path,
                      config->shares[i].mount, config->shares[i].read_only ? ",ro" : "");
    return out;
}

// Lists a stopped machine's disks and NICs in the format of the control method "device.list".
static json_t *info_list_saved_devices(const struct machine_config *config, bool is_local)
{
    json_t *devices = json_array();
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        struct error why = {0};
        uint64_t size = disk->size;
        const int r = is_local ? disk_growth_measure(disk, &size, &why) : 0;
        json_array_append_new(
            devices, json_pack("{s:s, s:s, s:i, s:o*, s:I, s:s*}", "id", DISK_ID(disk->number),
                               "kind", "virtio-blk", "slot", disk->slot, "disk",
                               disk_config_to_json(disk), "size_bytes", (json_int_t)size, "reason",
                               r && r != -ENOTSUP ? why.message : NULL));
    }
    for (unsigned i = 0; i < machine_config_nic_count(config); i++) {
        const struct net_config *net = &config->nets[i];
        char text[NET_MAC_TEXT_SIZE];
        uint8_t mac[6];
        machine_config_net_mac(config, i, mac);
        json_array_append_new(devices, json_pack("{s:s, s:s, s:i, s:o*, s:s, s:s}", "id",
                                                 NET_ID(net->number), "kind", "virtio-net", "slot",
                                                 net->slot, "net", net_config_to_json(net), "mac",
                                                 net_mac_format(mac, text), "link",
                                                 net->link_down ? "down" : "up"));
    }
    return devices;
}

static void info_add_row(struct table *table, const json_t *device,
                         const struct machine_config *now)
{
    const char *id = output_text_of(device, "id");
    const struct disk_config *disk = machine_config_find_disk_id(now, id);
    const struct net_config *net = machine_config_find_net_id(now, id);
    const uint64_t size = output_number_of(device, "size_bytes");
    char text[TEXT_SIZE] = "", number[NUMBER_SIZE];
    if (disk)
        info_format_disk(disk, text);
    if (net)
        info_format_net(net, text);
    if (json_object_get(device, "link"))
        text_list_add(text, sizeof(text), " ", "(%s, link %s)", output_text_of(device, "mac"),
                      output_text_of(device, "link"));
    if (*output_text_of(device, "reason"))
        text_list_add(text, sizeof(text), " ", "not connected: %s",
                      output_text_of(device, "reason"));
    table_add(table, "%s", id);
    table_add(table, "%s", output_text_of(device, "kind"));
    table_add(table, "%s", size ? units_format_size(size, number, sizeof(number)) : "");
    table_add(table, "%s", text);
}

// ---- pending changes ----

static void info_add_change(json_t *pending, const char *action, const char *what,
                            const char *value)
{
    json_array_append_new(
        pending, json_pack("{s:s, s:s, s:s}", "action", action, "what", what, "value", value));
}

// A saved device can have a different number and slot, which doesn't count as a change.
static void info_compare_device(json_t *pending, const json_t *device,
                                const struct machine_config *now, const struct machine_config *next)
{
    const char *id = json_field_text(device, "id");
    const struct disk_config *disk = machine_config_find_disk_id(now, id);
    const struct net_config *net = machine_config_find_net_id(now, id);
    const struct disk_config *next_disk = disk ? machine_config_match_disk(next, disk) : NULL;
    const struct net_config *next_net = net ? machine_config_match_net(next, now, net) : NULL;
    char text[TEXT_SIZE];
    if (next_disk) {
        struct disk_config same = *next_disk; // borrows the strings
        same.number = disk->number;
        same.slot = disk->slot;
        same.size = disk->size;
        same.identity = disk->identity;
        if (!disk_config_equal(disk, &same))
            info_add_change(pending, "change", id, info_format_disk(next_disk, text));
        if (next_disk->size > json_field_number(device, "size_bytes"))
            info_add_change(pending, "grow", id,
                            units_format_size(next_disk->size, text, sizeof(text)));
    } else if (next_net) {
        struct net_config same = *next_net;
        same.number = net->number;
        same.slot = net->slot;
        same.link_down = net->link_down;
        memcpy(same.mac, net->mac, sizeof(same.mac));
        if (!net_config_equal(net, &same))
            info_add_change(pending, "change", id, info_format_net(next_net, text));
        if (next_net->link_down != (strcmp(json_field_text(device, "link"), "down") == 0))
            info_add_change(pending, "change", id, next_net->link_down ? "link=down" : "link=up");
    } else if (disk_id_parse(id) >= 0 || net_id_parse(id) >= 0) {
        info_add_change(pending, "remove", id, "not in the saved configuration");
    }
}

// Writes a JSON value as "a, b" or "weight=200, cap=50%", and returns `out`.
static const char *info_format_value(json_t *value, char out[TEXT_SIZE])
{
    char inner[TEXT_SIZE];
    const char *key;
    json_t *member;
    size_t i;
    auto_free char *scalar =
        json_is_number(value) || json_is_boolean(value) ? json_dumps(value, JSON_ENCODE_ANY) : NULL;
    snprintf(out, TEXT_SIZE, "%s", scalar ?: output_text(value));
    json_array_foreach (value, i, member)
        text_list_add(out, TEXT_SIZE, ", ", "%s", info_format_value(member, inner));
    json_object_foreach (value, key, member)
        text_list_add(out, TEXT_SIZE, ", ", json_is_object(member) ? "%s=(%s)" : "%s=%s", key,
                      info_format_value(member, inner));
    return out;
}

static json_t *info_list_pending(const json_t *devices, const struct machine_config *now,
                                 const struct machine_config *next)
{
    json_t *pending = json_array();
    json_auto_t *values = machine_config_choices_to_json(next, CONFIG_ALL);
    const config_members changed =
        next_start_differences(now, next) & ~(CONFIG_DEVICES | CONFIG_UUID);
    char key[NUMBER_SIZE], text[TEXT_SIZE];
    for (config_members member = 1; member; member <<= 1) {
        if (!*config_members_format(changed & member, key, sizeof(key)))
            continue;
        if (member == CONFIG_MEMORY)
            units_format_size(next->memory, text, sizeof(text));
        else if (member == CONFIG_MAX_MEMORY && next->max_memory)
            units_format_size(next->max_memory, text, sizeof(text));
        else if (member == CONFIG_SHARES)
            info_format_shares(next, text);
        else
            info_format_value(json_object_get(values, key), text);
        info_add_change(pending, "change", key, *text ? text : "none");
    }
    for (size_t i = 0; i < json_array_size(devices); i++)
        info_compare_device(pending, json_array_get(devices, i), now, next);
    for (unsigned i = 0; i < next->disk_count; i++)
        if (!machine_config_match_disk(now, &next->disks[i]))
            info_add_change(pending, "add", DISK_ID(next->disks[i].number),
                            info_format_disk(&next->disks[i], text));
    for (unsigned i = 0; i < machine_config_nic_count(next); i++)
        if (!machine_config_match_net(now, next, &next->nets[i]))
            info_add_change(pending, "add", NET_ID(next->nets[i].number),
                            info_format_net(&next->nets[i], text));
    return pending;
}

// ---- the page ----

static void info_print_line(const char *label, const char *value)
{
    json_auto_t *text = json_string(value);
    if (*value)
        printf("%-10s %s\n", label, output_text(text));
}

// `size` is the status of a resizable machine, or NULL. The balloon will reclaim `queued` bytes
// once the guest has unplugged its added memory.
static void info_print_size(const json_t *size, uint64_t queued)
{
    const json_t *cpus = json_object_get(size, "cpus"), *memory = json_object_get(size, "memory");
    static const char *const lines[][2] = {
        {"Maximum:", "max"}, {"Requested:", "requested"}, {"Actual:", "actual"}};
    const bool is_resizing =
        json_field_number(cpus, "requested") != json_field_number(cpus, "actual") ||
        json_field_number(memory, "requested") != json_field_number(memory, "actual");
    char text[NUMBER_SIZE];
    for (unsigned i = 0; size && i < (is_resizing ? 3 : 1); i++) {
        const unsigned count = (unsigned)json_field_number(cpus, lines[i][1]);
        const uint64_t bytes = json_field_number(memory, lines[i][1]) -
                               (strcmp(lines[i][1], "requested") == 0 ? queued : 0);
        printf("%-10s %u CPU%s, %s\n", lines[i][0], count, count == 1 ? "" : "s",
               units_format_size(bytes, text, sizeof(text)));
    }
}

static void info_print(const json_t *machine, const struct machine_config *now)
{
    static const struct table_column columns[] = {{.title = "DEVICE"},
                                                  {.title = "TYPE"},
                                                  {.title = "SIZE", .right = true},
                                                  {.title = "DETAILS"},
                                                  {0}};
    static const char *const lines[][2] = {{"Error:", "start_error"}, {"Waiting:", "waits"},
                                           {"Host:", "host"},         {"Failover:", "protection"},
                                           {"Image:", "image"},       {"Command:", "saved_command"},
                                           {"Restart:", "restart"},   {"Address:", "addresses"}};
    char text[TEXT_SIZE], size[32];
    const json_t *item;
    size_t i;
    info_print_line("Name:", json_field_text(machine, "name"));
    info_print_line("State:", ps_format_state(machine, text));
    for (i = 0; i < sizeof(lines) / sizeof(lines[0]); i++)
        info_print_line(lines[i][0],
                        info_format_value(json_object_get(machine, lines[i][1]), text));
    if (!*json_field_text(machine, "host"))
        info_print_line("Disks on:", json_field_text(machine, "holder"));
    info_print_line("Replica:", json_field_text(json_object_get(machine, "replica"), "summary"));
    info_print_line("Ports:",
                    port_list_format(json_object_get(machine, "ports"), true, text, sizeof(text)));
    info_print_line("CPUs:", info_format_value(json_object_get(machine, "cpus"), text));
    if (!cpu_settings_are_default(&now->cpu_time))
        info_print_line("CPU time:", info_format_value(json_object_get(machine, "cpu_time"), text));
    info_print_line("Memory:",
                    units_format_size(json_field_number(machine, "memory"), text, sizeof(text)));
    const json_t *balloon = json_object_get(machine, "balloon");
    const uint64_t target = json_field_number(balloon, "target_bytes");
    const uint64_t current = json_field_number(balloon, "current_bytes");
    if (current != target || target < json_field_number(balloon, "size_bytes"))
        printf("%-10s guest has %s (target: %s)\n",
               "Balloon:", units_format_size(current, text, sizeof(text)),
               units_format_size(target, size, sizeof(size)));
    info_print_size(json_object_get(machine, "size"), json_field_number(balloon, "queued_bytes"));
    info_print_line("Nested:", json_field_flag(machine, "nested") ? "yes" : "");
    info_print_line("Shares:", info_format_shares(now, text));
    putchar('\n');
    struct table *table = table_create(columns, true);
    json_array_foreach (json_object_get(machine, "devices"), i, item)
        info_add_row(table, item, now);
    table_print(table);
    json_array_foreach (json_object_get(machine, "pending"), i, item)
        printf("%s  %s %s: %s\n", i ? "" : "\nPending changes, applied at the next start:\n",
               output_text_of(item, "action"), output_text_of(item, "what"),
               output_text_of(item, "value"));
}

// `live` is the result of "device.list", or NULL. `next` is NULL if nothing can be pending.
static void info_show(const struct common_options *common, json_t *machine, const json_t *live,
                      const struct machine_config *now, const struct machine_config *next)
{
    json_t *devices = live ? json_incref(json_object_get(live, "devices"))
                           : info_list_saved_devices(now, !common->in_cluster);
    json_object_set_new(machine, "pending",
                        next ? info_list_pending(devices, now, next) : json_array());
    json_object_set_new(machine, "devices", devices);
    json_object_set_new(machine, "nested", json_boolean(cpu_model_is_nested(now->cpu_model)));
    // The configuration includes growth that the guest hasn't accepted yet.
    const json_t *memory = json_object_get(json_object_get(live, "size"), "memory");
    json_field_set_number(machine, "memory", json_field_number(memory, "actual") ?: now->memory);
    json_object_set_new(machine, "cpus", json_integer(now->cpus));
    json_object_set_new(machine, "cpu_time", cpu_settings_to_json(&now->cpu_time));
    if (common->format == OUTPUT_JSON)
        output_json(machine);
    else
        info_print(machine, now);
}

// Returns the command that each start runs as a new JSON string, or NULL if there is none.
static json_t *info_describe_command(const char *runtime_dir, const char *name)
{
    struct saved_command command = {0};
    auto_free char *text = NULL;
    size_t size;
    saved_command_read(runtime_dir, name, &command, &(struct error){0});
    FILE *out = command.arguments ? open_memstream(&text, &size) : NULL;
    for (size_t i = 0; out && command.arguments[i]; i++) {
        const char *word = command.arguments[i];
        fputs(i ? " " : "", out);
        if (*word && shell_is_plain(word))
            fputs(word, out);
        else
            shell_print_quoted(out, word);
    }
    saved_command_free(&command);
    return out && fclose(out) == 0 ? json_string(text) : NULL;
}

static int info_here(const struct runtime_dir *dir, const char *name, void *opaque,
                     struct error *err)
{
    const struct common_options *common = opaque;
    auto_config struct machine_config now = {0}, saved = {0};
    json_auto_t *machine = ps_describe_local(dir, common, name, err), *live = NULL, *cpu = NULL;
    if (!machine)
        return -err->code;
    const bool is_saved = saved_machine_exists(common->runtime_dir, name);
    int r = is_saved ? saved_machine_read(common->runtime_dir, name, &saved, err) : 0;
    if (r)
        return r;
    json_object_set_new(machine, "restart", json_string(machine_restart_names[saved.restart]));
    json_object_set_new(machine, "saved_command", info_describe_command(common->runtime_dir, name));
    if (is_saved && !json_object_get(machine, "uptime_ms")) {
        info_show(common, machine, NULL, &saved, NULL);
        return 0;
    }
    struct control_client *client = NULL;
    struct unknown_devices unknown;
    r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, err);
    if (!r)
        r = running_machine_describe(client, common->runtime_dir, name, &now, &unknown, err);
    if (!r)
        r = control_client_call(client, "device.list", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &live,
                                err);
    // Disabling restarts is the only change of the policy that takes effect immediately.
    if (is_saved && saved.restart == RESTART_NO) {
        now.restart = RESTART_NO;
        now.restart_limit = saved.restart_limit;
    }
    json_object_set_new(machine, "restart", json_string(machine_restart_names[now.restart]));
    // The run record doesn't have the changes that were made through the control socket.
    if (!r && machine_client_cpu(dir, client, NULL, &cpu, &(struct error){0}) == 0) {
        now.cpu_time = (struct cpu_settings){0};
        r = cpu_settings_from_json(&now.cpu_time, cpu, err);
    }
    json_auto_t *balloon = NULL;
    if (!r && now.balloon &&
        machine_client_call(dir, name, "balloon", &balloon, &(struct error){0}) == 0)
        json_object_set(machine, "balloon", balloon);
    control_client_close(client);
    if (!r)
        info_show(common, machine, live, &now, is_saved ? &saved : NULL);
    return r;
}

static int info_in_cluster(const char *name, void *common, struct error *err)
{
    auto_spec struct machine_spec now = {0}, next = {0};
    json_auto_t *machine = ps_describe_in_cluster(common, name, DAEMON_CALL_MS, err);
    json_auto_t *live = NULL, *addresses = NULL, *params = json_pack("{s:s}", "name", name);
    struct error why = {0};
    if (!machine)
        return -err->code;
    const json_t *current = json_object_get(machine, "description");
    machine_spec_read(&now, current, NULL);
    machine_spec_read(&next, json_object_get(machine, "next") ?: current, NULL);
    machine_spec_identify(&now, json_field_text(machine, "uuid"));
    machine_spec_identify(&next, json_field_text(machine, "uuid"));
    if (now.config.disk_count && !now.config.disks[0].size)
        now.config.disks[0].size = json_field_number(now.image, "disk_size");
    const json_t *growing = json_object_get(machine, "growing_disks");
    for (unsigned i = 0; i < now.config.disk_count; i++) {
        struct disk_config *disk = &now.config.disks[i];
        disk->size = json_field_number(growing, DISK_ID(disk->number)) ?: disk->size;
    }
    if (text_list_has("running paused", ' ', json_field_text(machine, "state")) &&
        daemon_call(common, "vm.device.list", json_incref(params), &live, &why) != 0)
        message_print("warning: showing saved devices because '%s' is unreachable: %s\n", name,
                      why.message);
    if (live && daemon_call(common, "vm.addresses", json_incref(params), &addresses, &why) == 0)
        json_object_update(machine, addresses);
    json_object_set(machine, "size", json_object_get(live, "size"));
    json_object_set(machine, "balloon", json_object_get(live, "balloon"));
    vm_report_protection(common, name, machine);
    json_auto_t *replicas =
        json_object_get(machine, "replica") ? vm_replica_list(common, name) : NULL;
    json_object_update(json_object_get(machine, "replica"), json_array_get(replicas, 0));
    info_show(common, machine, live, &now.config, &next.config);
    return 0;
}

const struct subcommand command_info = {
    .name = "info",
    .arguments = "NAME",
    .summary = "Show a machine's state, devices and pending changes",
    .details = "To change or remove a device, pass the ID shown here to `ferry set`.",
    .examples = "# Show an overview of a machine\n"
                "ferry info web\n"
                "# Get the same information in a script\n"
                "ferry info web --format json\n",
    .options = options_common,
    .machines = &(const struct machine_command){.need = NEED_NOTHING,
                                                .here = info_here,
                                                .in_cluster = info_in_cluster},
};
