// ferry port
#include "programs/ferry/port.h"

#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "cluster/api/streams/daemon_client.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/ps.h"
#include "programs/ferry/text/output.h"
#include "vmm/helpers/port_forward.h"

void port_list_add(json_t *ports, const char *forwards)
{
    for (const char *entry = forwards; entry && *entry; entry = port_forwards_next_entry(entry)) {
        struct port_forward one;
        if (!port_forwards_read_entry(entry, &one))
            continue;
        json_array_append_new(
            ports, json_pack("{s:s#, s:s, s:i, s:i, s:i}", "protocol", entry, 3, "host_address",
                             *one.address ? one.address : "0.0.0.0", "host_port", one.first,
                             "guest_port", one.guest_first, "count", one.last - one.first + 1));
    }
}

const char *port_list_format(const json_t *ports, bool with_login, char *out, size_t size)
{
    const json_t *port;
    size_t i;
    *out = 0;
    json_array_foreach (ports, i, port) {
        const char *address = output_text_of(port, "host_address");
        const unsigned host = json_field_number(port, "host_port");
        const unsigned guest = json_field_number(port, "guest_port");
        const unsigned more = json_field_number(port, "count") - 1;
        if (!with_login && guest == 22 && port_is_for_login(host) && !strcmp(address, "127.0.0.1"))
            continue;
        text_list_add(out, size, ", ", "%s", "");
        if (strcmp(address, "0.0.0.0") != 0)
            text_list_add(out, size, "", strchr(address, ':') ? "[%s]:" : "%s:", address);
        text_list_add(out, size, "", more ? "%u-%u->" : "%u->", host, host + more);
        text_list_add(out, size, "", more ? "%u-%u" : "%u", guest, guest + more);
        text_list_add(out, size, "/", "%s", output_text_of(port, "protocol"));
    }
    return out;
}

// Prints the matching ports of one range, or for JSON output, only adds them to `found`.
static void port_select(const struct common_options *common, json_t *range, json_t *found)
{
    const char *wanted = common->arguments[1], *address = output_text_of(range, "host_address");
    for (unsigned i = 0; i < json_field_number(range, "count"); i++) {
        const unsigned host = json_field_number(range, "host_port") + i;
        const unsigned guest = json_field_number(range, "guest_port") + i;
        char name[16];
        snprintf(name, sizeof(name), "%u/%s", guest, output_text_of(range, "protocol"));
        const char *rest = wanted && strchr(wanted, '/') ? "" : "/tcp";
        if (wanted && (strncmp(name, wanted, strlen(wanted)) != 0 ||
                       strcmp(name + strlen(wanted), rest) != 0))
            continue;
        json_t *port =
            json_pack("{s:i, s:i, s:i}", "host_port", host, "guest_port", guest, "count", 1);
        json_object_update_missing(port, range);
        json_array_append_new(found, port);
        if (common->format == OUTPUT_JSON)
            continue;
        if (!wanted)
            printf("%s -> ", name);
        printf(strchr(address, ':') ? "[%s]:%u\n" : "%s:%u\n", address, host);
    }
}

static int port_print(const struct common_options *common, const json_t *machine, struct error *err)
{
    const char *name = common->arguments[0];
    const json_t *ports = json_object_get(machine, "ports");
    json_auto_t *found = json_array();
    char state[PS_STATE_SIZE];
    for (size_t i = 0; i < json_array_size(ports); i++)
        port_select(common, json_array_get(ports, i), found);
    if (common->arguments[1] && !json_array_size(found))
        return error_set(
            err, ENXIO,
            "guest port '%s' isn't published for machine '%s'. To list published ports, "
            "run: ferry port %s",
            common->arguments[1], name, name);
    if (common->format == OUTPUT_JSON)
        output_json(found);
    if (json_object_get(machine, "forwarding") &&
        strcmp(json_field_text(machine, "location"), "here") != 0)
        fprintf(stderr,
                "note: '%s' migrated to another host, and its traffic is forwarded from here\n",
                name);
    else if (strcmp(json_field_text(machine, "state"), "running") != 0)
        fprintf(stderr, "note: '%s' is %s\n", name, ps_format_state(machine, state));
    else if (json_is_false(json_object_get(machine, "here")))
        fprintf(stderr, "note: '%s' is on host '%s'\n", name, output_text_of(machine, "host"));
    return 0;
}

static int port_here(const struct runtime_dir *dir, const char *name, void *common,
                     struct error *err)
{
    json_auto_t *machine = ps_describe_local(dir, common, name, err);
    return machine ? port_print(common, machine, err) : -err->code;
}

static int port_in_cluster(const char *name, void *common, struct error *err)
{
    json_auto_t *machine = ps_describe_in_cluster(common, name, DAEMON_CALL_MS, err);
    return machine ? port_print(common, machine, err) : -err->code;
}

const struct subcommand command_port = {
    .name = "port",
    .arguments = "NAME [PORT]",
    .summary = "List a machine's published ports",
    .details =
        "Specify a guest port, such as 80 or 53/udp, to print only its host address and port.",
    .examples = "# List all published ports\n"
                "ferry port web\n"
                "# Find out where guest port 80 is published\n"
                "ferry port web 80\n",
    .options = options_common,
    .machines = &(const struct machine_command){.need = NEED_NOTHING,
                                                .here = port_here,
                                                .in_cluster = port_in_cluster},
};
