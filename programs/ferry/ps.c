// ferry ps
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/data_dir.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "host/backups/backup_schedules.h"
#include "host/guest/command_record.h"
#include "host/machines/forwarding.h"
#include "host/machines/image_name.h"
#include "host/machines/run_record.h"
#include "host/machines/running_disks.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "host/machines/supervisor.h"
#include "host/networks/network.h"
#include "programs/ferry/access/agent_access.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/port.h"
#include "programs/ferry/ps.h"
#include "programs/ferry/text/forwarding_text.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/table.h"
#include "vmm/config/machine_spec.h"
#include "vmm/recorded_process.h"

// A busy host may be slow. A machine that takes longer than this is shown as hanging.
enum { ANSWER_MS = 5000 };
enum { DAEMON_ANSWER_MS = 500 }; // the list must not depend on ferryd

struct ps_options {
    struct common_options common;
    bool all, quiet;
    const struct runtime_dir *dir;
    json_t *list;
};

static const struct option_spec options[] = {
    FLAG_OPTION("all", struct ps_options, all, "Include stopped machines", .letter = 'a'),
    FLAG_OPTION("quiet", struct ps_options, quiet,
                "Print only names, as in `ferry stop $(ferry ps -q)`; omits cluster machines",
                .letter = 'q', .excludes = "wide"),
    OPTIONS_WIDE,
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    TEXT_OPTION("cluster", "none", struct common_options, cluster,
                "Hide the note about machines on other cluster hosts",
                .environment = "FERRY_CLUSTER", .scope = OPTION_CHOOSES_CLUSTER),
    {0},
};

// Returns a new array of the addresses that named networks assigned to a machine's NICs.
static json_t *ps_list_leased_addresses(const struct machine_config *config)
{
    json_t *addresses = json_array();
    for (unsigned i = 0; i < config->net_count; i++) {
        const struct net_config *net = &config->nets[i];
        char text[NET_MAC_TEXT_SIZE];
        uint8_t mac[6];
        machine_config_net_mac(config, i, mac);
        json_auto_t *leases = net->kind == NET_NAMED ? network_list_leases(net->interface) : NULL;
        const json_t *lease = json_list_find(leases, "mac", net_mac_format(mac, text));
        if (net->rules.address)
            json_array_append_new(addresses,
                                  json_string(subnet_format_address(net->rules.address, text)));
        else
            json_array_append(addresses, json_object_get(lease, "ip"));
    }
    return addresses;
}

// Adds "image" and "ports". Without an image, the machine's kernel or first disk takes its place.
static void ps_add_config(json_t *machine, const struct machine_config *config, const char *image)
{
    const char *file = config->kernel ?: config->disks[0].path;
    json_t *ports = json_array();
    for (unsigned i = 0; i < config->net_count; i++)
        port_list_add(ports, config->nets[i].forwards);
    json_object_set_new(machine, "ports", ports);
    // ferry calls its own copies "disk" and "kernel", which doesn't identify the image.
    if (!*image && file && !text_list_has("disk kernel", ' ', basename(file)))
        image = basename(file);
    json_object_set_new(machine, "image", json_string(image));
}

// Uses the run record if there is one, because the saved configuration may have pending changes.
static void ps_add_local_config(json_t *machine, const char *runtime_dir, const json_t *record)
{
    const char *name = json_field_text(machine, "name");
    auto_config struct machine_config config = {0};
    char image[IMAGE_NAME_SIZE], uuid[UUID_TEXT_SIZE];
    if (record)
        run_record_describe(record, &config, &(struct error){0});
    else if (saved_machine_read(runtime_dir, name, &config, &(struct error){0}) == 0)
        json_object_update_missing_new(
            machine, json_pack("{s:s, s:i, s:I}", "uuid", uuid_format(&config.uuid, uuid), "cpus",
                               config.cpus, "memory", (json_int_t)config.memory));
    ps_add_config(machine, &config, image_name_find(runtime_dir, &config, image));
    json_auto_t *addresses = record ? ps_list_leased_addresses(&config) : NULL;
    if (json_array_size(addresses))
        json_object_set(machine, "addresses", addresses);
}

static void ps_add_location(json_t *machine, const struct machine_location *location)
{
    json_object_set_new(machine, "location", json_string(location_state_names[location->state]));
    json_object_del(machine, "other_host"); // a machine could claim these
    json_object_del(machine, "new_name");
    if (location->state == LOCATION_HERE)
        return;
    if (*location->host && location->state != LOCATION_ARRIVING)
        json_object_set_new(machine, "other_host", json_string(location->host));
    if (*location->new_name && location->state != LOCATION_ARRIVING)
        json_object_set_new(machine, "new_name", json_string(location->new_name));
    if (!location->has_process)
        json_array_clear(json_object_get(machine, "ports")); // they moved with the machine
    if (location->state == LOCATION_MIGRATED) {
        json_object_set_new(machine, "reason", json_string("migrated"));
        json_object_set(machine, "target", json_object_get(machine, "other_host"));
    }
}

// Asks a running machine for its configuration. Returns NULL if it has stopped meanwhile.
static json_t *describe_alive(const struct runtime_dir *dir, const char *name, json_t **record,
                              struct machine_location *location)
{
    struct error err = {0};
    struct control_client *client;
    json_t *summary = NULL;
    int r = machine_client_connect(dir, name, ANSWER_MS, &client, &err);
    if (!r) {
        r = running_machine_query(client, name, ANSWER_MS, &summary, &err);
        json_object_del(summary, "deleted_disks"); // a machine could claim these
        json_object_set_new(summary, "deleted_disks", running_disks_list_deleted(client));
        *record = run_record_read(client);
        if (!r)
            machine_location_ask(location, client, summary, ANSWER_MS, &err);
        control_client_close(client);
    }
    if (!r) {
        json_object_set_new(summary, "outdated",
                            json_boolean(running_machine_is_outdated(summary)));
        json_object_del(summary, "start_error"); // a machine could claim this
        return summary;
    }
    if (!runtime_dir_may_run(dir, name))
        return NULL;
    return json_pack("{s:s, s:s}", "name", name, "state",
                     r == -EAGAIN ? "starting" : "unresponsive");
}

static json_t *describe_dead(const struct runtime_dir *dir, const char *name)
{
    json_t *summary = json_pack("{s:s, s:s}", "name", name, "state", "ended");
    json_auto_t *status = runtime_dir_read_exit(dir, name);
    json_t *reason = json_object_get(status, "reason");
    if (reason) {
        json_object_set(summary, "reason", reason);
    } else {
        char death[RUNTIME_DEATH_SIZE];
        runtime_dir_read_death(dir, name, death);
        json_object_set_new(summary, "reason", json_string("died"));
        json_object_set_new(summary, "death", json_string(death));
    }
    if (json_field_text(status, "cluster_name")[0])
        json_object_set(summary, "cluster_name", json_object_get(status, "cluster_name"));
    json_t *code = json_object_get(status, "exit_status");
    if (code)
        json_object_set(summary, "exit_status", code);
    return summary;
}

static void ps_add_start_error(const struct runtime_dir *dir, const char *name, json_t *summary)
{
    struct error why;
    if (!runtime_dir_read_start_error(dir, name, why.message, sizeof(why.message)))
        return;
    json_object_set_new(summary, "start_error", json_string(why.message));
    json_object_set_new(summary, "reason", json_string("start failed"));
    json_object_del(summary, "death");
}

static int ps_visit(const char *name, bool alive, void *opaque)
{
    struct ps_options *o = opaque;
    json_auto_t *record = NULL;
    struct machine_location location = machine_location_read(o->dir, o->common.runtime_dir, name);
    json_t *summary = alive ? describe_alive(o->dir, name, &record, &location) : NULL;
    if (alive && !summary) // the process just exited, perhaps because the machine migrated
        location = machine_location_read(o->dir, o->common.runtime_dir, name);
    auto_close int command = command_record_open(o->dir, name);
    if (location.state == LOCATION_MIGRATED && command_record_is_busy(command))
        fprintf(stderr, "warning: '%s' migrated, but its command still depends on this host\n",
                name);
    if (!summary && supervisor_is_restarting(o->dir, o->common.runtime_dir, name))
        summary = json_pack("{s:s, s:s}", "name", name, "state", "restarting");
    if (!summary && o->all)
        summary = describe_dead(o->dir, name);
    // A cluster machine that has left isn't an old copy: `ferry rm` would delete the machine
    // itself.
    if (!alive && location.state == LOCATION_MIGRATED && json_object_get(summary, "cluster_name"))
        json_decrefp(&summary);
    if (!summary)
        return 0;
    if (!alive)
        ps_add_start_error(o->dir, name, summary);
    command_record_describe(command, summary);
    ps_add_local_config(summary, o->common.runtime_dir, record);
    ps_add_location(summary, &location);
    json_array_append_new(o->list, summary);
    return 0;
}

// A machine from before the host's last boot has only its saved configuration. An interrupted
// `ferry run` leaves not even that.
static int visit_saved(const char *name, void *opaque)
{
    struct ps_options *o = opaque;
    const char *runtime_dir = o->common.runtime_dir;
    // A process may have removed its runtime directory since it was listed.
    if (runtime_dir_is_alive(o->dir, name) != -ENOENT || json_list_find(o->list, "name", name))
        return 0;
    const char *state = saved_machine_is_being_created(runtime_dir, name) ? "creating"
                        : saved_machine_exists(runtime_dir, name)         ? "ended"
                                                                          : "incomplete";
    json_t *summary = json_pack("{s:s, s:s}", "name", name, "state", state);
    const struct machine_location location = machine_location_read(o->dir, runtime_dir, name);
    ps_add_local_config(summary, runtime_dir, NULL);
    ps_add_location(summary, &location);
    json_array_append_new(o->list, summary);
    return 0;
}

// Machines keep running if their runtime directory is deleted.
static void ps_add_unreachable(const struct runtime_dir *dir, json_t *list)
{
    json_auto_t *machines = recorded_process_list_unreachable(dir);
    const char *name;
    json_t *pid;
    json_object_foreach (machines, name, pid) {
        json_auto_t *row = json_pack("{s:s, s:s, s:s, s:O}", "name", name, "state", "unreachable",
                                     "reason", "runtime files deleted", "pid", pid);
        json_t *listed = json_list_find(list, "name", name);
        if (strcmp(json_field_text(listed, "state"), "ended") == 0)
            json_object_update(listed, row);
        else
            json_array_append(list, row);
    }
}

// A machine that has migrated away is listed for as long as this host forwards to it.
static void ps_add_forwarding(const struct runtime_dir *dir, const char *only, json_t *list)
{
    json_auto_t *nics = forwarding_list(dir->path, only);
    const json_t *nic;
    size_t i;
    json_array_foreach (nics, i, nic) {
        const char *name = json_field_text(nic, "name");
        json_t *machine = json_list_find(list, "name", name);
        if (!machine) {
            struct machine_location location = {.state = LOCATION_MIGRATED};
            snprintf(location.host, sizeof(location.host), "%s", json_field_text(nic, "target"));
            machine = json_pack("{s:s, s:s}", "name", name, "state", "ended");
            ps_add_location(machine, &location);
            json_array_append_new(list, machine);
        }
        if (*json_field_text(nic, "cluster_name"))
            json_object_set(machine, "cluster_name", json_object_get(nic, "cluster_name"));
        json_object_update_missing_new(machine, json_pack("{s:[], s:[]}", "forwarding", "ports"));
        if (!json_object_get(machine, "pid") && json_array_size(json_object_get(nic, "ports")))
            port_list_add(json_object_get(machine, "ports"), json_field_text(nic, "forwards"));
        json_array_append_new(json_object_get(machine, "forwarding"),
                              json_pack("{s:o, s:O, s:O, s:O, s:O}", "id",
                                        json_sprintf("net%" PRIu64, json_field_number(nic, "card")),
                                        "ports", json_object_get(nic, "ports"), "connections",
                                        json_object_get(nic, "connections"), "udp_flows",
                                        json_object_get(nic, "udp_flows"), "former_hosts",
                                        json_object_get(nic, "former_hosts")));
    }
}

json_t *ps_describe_local(const struct runtime_dir *dir, const struct common_options *common,
                          const char *name, struct error *err)
{
    json_auto_t *list = json_array();
    struct ps_options o = {.common = *common, .all = true, .dir = dir, .list = list};
    const int alive = name_is_valid(name) ? runtime_dir_is_alive(dir, name) : -EINVAL;
    if (alive >= 0)
        ps_visit(name, runtime_dir_may_run(dir, name), &o);
    else if (saved_machine_has_directory(common->runtime_dir, name))
        visit_saved(name, &o);
    agent_access_add_addresses(dir, list);
    ps_add_unreachable(dir, list);
    ps_add_forwarding(dir, name, list);
    json_t *machine = json_list_find(list, "name", name);
    if (!machine)
        machine_client_refuse_absent(dir, name, err);
    return json_incref(machine);
}

json_t *ps_describe_in_cluster(const struct common_options *common, const char *name,
                               int timeout_ms, struct error *err)
{
    auto_spec struct machine_spec spec = {0};
    json_t *machine = NULL, *nic;
    size_t i;
    if (daemon_call_for(common, timeout_ms, "vm.show", json_pack("{s:s}", "name", name), &machine,
                        err))
        return NULL;
    machine_spec_read(&spec, json_object_get(machine, "description"), NULL);
    ps_add_config(machine, &spec.config, json_field_text(spec.image, "name"));
    json_object_set_new(machine, "addresses", json_array());
    json_array_foreach (json_object_get(machine, "cards"), i, nic)
        json_array_append(json_object_get(machine, "addresses"), json_object_get(nic, "ip"));
    return machine;
}

// Only ferryd knows the image names and assigned addresses of cluster machines.
static void ps_add_cluster_details(const char *runtime_dir, json_t *list)
{
    struct error why = {0};
    for (size_t i = 0; i < json_array_size(list) && !why.code; i++) {
        json_t *machine = json_array_get(list, i);
        if (!json_object_get(machine, "lease"))
            continue;
        json_auto_t *known =
            ps_describe_in_cluster(&(struct common_options){.runtime_dir = runtime_dir},
                                   json_field_text(machine, "name"), DAEMON_ANSWER_MS, &why);
        json_object_set(machine, "image", json_object_get(known, "image"));
        if (!json_object_get(machine, "addresses"))
            json_object_set(machine, "addresses", json_object_get(known, "addresses"));
    }
}

// Returns the histories of the backups of one of this host's own machines, or NULL.
static json_t *ps_read_backups(const char *runtime_dir, const char *name)
{
    auto_config struct machine_config config = {0};
    if (saved_machine_read(runtime_dir, name, &config, &(struct error){0}))
        return NULL;
    return backup_histories_read(runtime_dir, &config.uuid);
}

// Only ferryd knows the backups of a cluster's machines, whose names here are their UUIDs.
static void ps_add_backups(const char *runtime_dir, json_t *list)
{
    const uint64_t now_ms = clock_realtime_ns() / NSEC_PER_MSEC;
    const bool has_own = backup_histories_exist(runtime_dir);
    json_auto_t *managed = json_array(), *answer = NULL;
    json_t *machine;
    size_t i;
    json_array_foreach (list, i, machine) {
        if (uuid_parse(json_field_text(machine, "name"), &(struct uuid){0}) == 0)
            json_array_append(managed, json_object_get(machine, "name"));
    }
    if (json_array_size(managed))
        daemon_call_for(&(struct common_options){.runtime_dir = runtime_dir}, DAEMON_ANSWER_MS,
                        "backup.ages", json_pack("{s:O}", "machines", managed), &answer,
                        &(struct error){0});
    json_array_foreach (list, i, machine) {
        const char *name = json_field_text(machine, "name");
        uint64_t good_ms = json_field_number(json_object_get(answer, "good_ms"), name);
        json_auto_t *own = !good_ms && has_own ? ps_read_backups(runtime_dir, name) : NULL;
        if (own)
            good_ms = backup_history_get(own, backup_history_find_newest(own)).good_ms;
        json_object_del(machine, "backup_age_ms"); // a machine could claim these
        json_object_del(machine, "backup_damaged");
        if (backup_history_has_damage(own) ||
            json_list_has(json_object_get(answer, "damaged"), name))
            json_object_set_new(machine, "backup_damaged", json_true());
        if (good_ms)
            json_object_set_new(
                machine, "backup_age_ms",
                json_integer(now_ms > good_ms ? (json_int_t)(now_ms - good_ms) : 0));
    }
}

static const char *format_uptime(json_int_t ms, char *out, size_t size)
{
    long long s = ms / 1000;
    if (s < 3600)
        snprintf(out, size, "%lldm%02llds", s / 60, s % 60);
    else if (s < 86400)
        snprintf(out, size, "%lldh%02lldm", s / 3600, s / 60 % 60);
    else
        snprintf(out, size, "%lldd%02lldh", s / 86400, s / 3600 % 24);
    return out;
}

// The first address is that of the first NIC: what most users want to know.
static const char *address_of(const json_t *machine)
{
    return output_text(json_array_get(json_object_get(machine, "addresses"), 0));
}

static const struct table_column columns[] = {
    {.title = "NAME", .least = 12},
    {.title = "STATE", .is_state = true, .least = 8},
    {.title = "IMAGE", .least = 12},
    {.title = "CPUS", .right = true},
    {.title = "MEMORY", .right = true},
    {.title = "ADDRESS", .least = 15},
    {.title = "PORTS", .least = 16},
    {.title = "UPTIME", .right = true},
    {.title = "PID", .right = true, .wide = true},
    {.title = "VERSION", .optional = true}, // only if it isn't the installed one
    {.title = "BACKUP", .optional = true, .right = true},
    {.title = "FORWARDING", .optional = true, .least = 24},
    {.title = "COMMAND", .optional = true, .least = 12},
    {.title = "UUID", .wide = true},
    {0},
};

// A machine of a cluster has its UUID as its name on its host. People know its name in the cluster.
static const char *ps_name_of(const json_t *machine)
{
    const char *name = output_text_of(json_object_get(machine, "lease"), "name");
    if (!name[0]) // a machine that has left has no lease here
        name = output_text_of(machine, "cluster_name");
    return name[0] ? name : output_text_of(machine, "name");
}

// Why the machine has stopped or waits; or which disk or folder of a running one has lost its
// server.
static const char *explain_state(const json_t *machine, char *out, size_t size)
{
    const json_t *lost = json_array_get(json_object_get(machine, "lost"), 0);
    const json_t *deleted = json_array_get(json_object_get(machine, "deleted_disks"), 0);
    if (deleted) {
        snprintf(out, size, "%s%.24s deleted",
                 json_object_get(machine, "guest_has_ended") ? "guest stopped, " : "",
                 output_text_of(deleted, "id"));
        return out;
    }
    if (strcmp(output_text_of(machine, "state"), "paused") == 0 &&
        output_text_of(machine, "waits_for")[0])
        return "out of disk space";
    if (!lost && json_object_get(machine, "disk_problem"))
        return output_text_of(machine, "disk_problem");
    if (!lost && json_field_flag(machine, "guest_panicked"))
        return "guest panicked";
    if (!lost)
        return output_reason_of(machine, out);
    snprintf(out, size, "%.24s lost", output_text(lost));
    return out;
}

const char *ps_format_state(const json_t *machine, char out[PS_STATE_SIZE])
{
    char text[112], host[100];
    const char *state = output_text_of(machine, "state");
    const char *reason = explain_state(machine, text, sizeof(text));
    const char *location = output_text_of(machine, "location");
    const bool is_managed = json_object_get(machine, "cluster_name");
    // A cluster machine only records the address of its destination's migration port.
    const char *other = is_managed ? "" : output_text_of(machine, "other_host");
    const char *new_name = output_text_of(machine, "new_name");
    snprintf(host, sizeof(host), "%s%s%s", *other ? other : "another host", *new_name ? " as " : "",
             new_name);
    if (strcmp(state, "ended") == 0 || json_object_get(machine, "offline"))
        state = is_managed ? "stopped here" : "stopped";
    if (strcmp(location, "sending") == 0)
        snprintf(out, PS_STATE_SIZE, "%s (migrating to %s)", state, host);
    else if (strcmp(location, "in-doubt") == 0)
        snprintf(out, PS_STATE_SIZE, "in doubt (may be on %s)", host);
    else if (strcmp(location, "migrated") == 0 && is_managed)
        snprintf(out, PS_STATE_SIZE, "elsewhere in the cluster");
    else if (strcmp(location, "migrated") == 0)
        snprintf(out, PS_STATE_SIZE, "migrated to %s", host);
    else if (strcmp(location, "arriving") == 0)
        snprintf(out, PS_STATE_SIZE, "arriving%s",
                 json_object_get(machine, "pid") ? "" : " (interrupted)");
    else
        snprintf(out, PS_STATE_SIZE, *reason ? "%s (%s)" : "%s%s", state, reason);
    return out;
}

static void ps_add_text(struct table *table, const char *text)
{
    table_add(table, "%s", *text ? text : "-");
}

static void ps_add_command(struct table *table, const json_t *words)
{
    char text[200] = "";
    for (size_t i = 0; i < json_array_size(words); i++)
        text_list_add(text, sizeof(text), " ", "%s", output_text(json_array_get(words, i)));
    table_add(table, "%s", text);
}

static void ps_add_row(struct table *table, const json_t *machine)
{
    char memory[32] = "-", uptime[32] = "-", text[PS_STATE_SIZE], carried[FORWARDING_TEXT_SIZE];
    const bool has_sizes = json_object_get(machine, "memory");
    if (has_sizes)
        units_format_size(output_number_of(machine, "memory"), memory, sizeof(memory));
    if (json_object_get(machine, "uptime_ms"))
        format_uptime((json_int_t)output_number_of(machine, "uptime_ms"), uptime, sizeof(uptime));
    table_add(table, "%s", ps_name_of(machine));
    table_add(table, "%s", ps_format_state(machine, text));
    ps_add_text(table, output_text_of(machine, "image"));
    table_add(table, has_sizes ? "%" PRIu64 : "-", output_number_of(machine, "cpus"));
    table_add(table, "%s", memory);
    ps_add_text(table, address_of(machine));
    ps_add_text(table,
                port_list_format(json_object_get(machine, "ports"), false, text, sizeof(text)));
    table_add(table, "%s", uptime);
    table_add(table, json_object_get(machine, "pid") ? "%" PRIu64 : "-",
              output_number_of(machine, "pid"));
    if (json_is_true(json_object_get(machine, "outdated")))
        table_add(table, "%.20s (old)", output_text_of(machine, "version"));
    else
        table_add(table, "%s", "");
    const json_t *age = json_object_get(machine, "backup_age_ms");
    if (json_object_get(machine, "backup_damaged"))
        table_add(table, "damaged");
    else
        table_add(table, age ? "%s ago" : "%s",
                  age ? format_uptime(json_integer_value(age), uptime, sizeof(uptime)) : "");
    table_add(table, "%s", forwarding_text_format(json_object_get(machine, "forwarding"), carried));
    ps_add_command(table, json_object_get(machine, "command"));
    table_add(table, "%s", output_text_of(machine, "uuid"));
}

static void ps_print_start_errors(const json_t *list)
{
    const json_t *machine;
    size_t i;
    json_array_foreach (list, i, machine) {
        if (json_object_get(machine, "start_error"))
            printf("\n%s failed to start: %s\n", ps_name_of(machine),
                   output_text_of(machine, "start_error"));
    }
}

// People may look for a machine that is on another host. Scripts list those with `ferry vm ls`.
static void mention_cluster(struct common_options *common, const json_t *list)
{
    if (!isatty(STDOUT_FILENO) || cluster_access_is_none(common))
        return;
    common->certificates = getenv("FERRY_CERTIFICATES");
    json_auto_t *cluster = daemon_call_briefly(common, "vm.list");
    const json_t *machine;
    size_t i, others = 0;
    json_array_foreach (json_object_get(cluster, "machines"), i, machine) {
        others += output_text_of(machine, "host")[0] &&
                  !json_list_find(list, "uuid", output_text_of(machine, "uuid"));
    }
    if (others)
        printf("\n%zu more running on other cluster hosts (see `ferry vm ls`).\n", others);
}

// A cluster restarts its machines, so leave them out of the names for `ferry stop`.
static void ps_print_names(const json_t *list)
{
    size_t i;
    json_t *machine;
    struct uuid uuid;
    json_array_foreach (list, i, machine) {
        const char *name = output_text_of(machine, "name");
        if (uuid_parse(name, &uuid) != 0)
            printf("%s\n", name);
    }
}

// After a new installation of the system, the user's machines would seem to be lost.
static void ps_mention_other_host(void)
{
    char top[PATH_MAX];
    if (data_dir_is_of_another_host(top))
        fprintf(stderr,
                "note: the machines in '%s' belong to another host that shares this home "
                "directory. If this host replaces it, see FERRY_DATA_DIR in `man ferry`\n",
                top);
}

static int ps(const struct subcommand *command, void *values, struct error *err)
{
    struct ps_options *o = values;
    struct runtime_dir dir;
    if (cluster_access_is_chosen(&o->common))
        return options_usage_error(
            command,
            "this command only lists local machines. For a cluster, run: ferry vm ls --cluster %s",
            o->common.cluster);
    if (o->quiet && o->common.format == OUTPUT_JSON)
        return options_usage_error(command, "--quiet has no effect with --format json");
    int r = runtime_dir_open(&dir, o->common.runtime_dir, err);
    if (r)
        return r;
    o->dir = &dir;
    o->list = json_array();
    r = runtime_dir_list(&dir, ps_visit, o, err);
    if (!r && o->all)
        r = saved_machine_list(o->common.runtime_dir, visit_saved, o, err);
    if (!r)
        agent_access_add_addresses(&dir, o->list);
    if (!r)
        ps_add_unreachable(&dir, o->list);
    if (!r && !o->quiet) {
        ps_add_forwarding(&dir, NULL, o->list);
        ps_add_cluster_details(o->common.runtime_dir, o->list);
        ps_add_backups(o->common.runtime_dir, o->list);
    }
    if (!r && o->quiet)
        ps_print_names(o->list);
    else if (!r)
        output_list(o->list, &o->common, columns, ps_add_row);
    if (!r && o->common.format != OUTPUT_JSON && !o->quiet) {
        ps_print_start_errors(o->list);
        mention_cluster(&o->common, o->list);
    }
    if (!r && o->common.format != OUTPUT_JSON && !o->quiet && o->all && !json_array_size(o->list))
        ps_mention_other_host();
    json_decref(o->list);
    runtime_dir_close(&dir);
    return r;
}

// Hints for options that users know from docker, virsh and QEMU.
static const struct option_hint hints[] = {
    {"--filter", "use `ferry ps --format json | jq`"},
    {"--json", "use --format json"},
    {"--no-trunc", "use --wide"},
    {0},
};

const struct subcommand command_ps = {
    .name = "ps",
    .arguments = "",
    .summary = "List machines",
    .examples = "# Include stopped machines\n"
                "ferry ps --all\n"
                "# Print the list as JSON\n"
                "ferry ps --format json\n",
    .options = options,
    .hints = hints,
    OPTION_VALUES(struct ps_options),
    .act = ps,
};
