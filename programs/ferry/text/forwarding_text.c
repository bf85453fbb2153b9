#include "programs/ferry/text/forwarding_text.h"

#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "host/machines/forwarding.h"
#include "programs/ferry/text/output.h"

static void forwarding_text_add(char *out, const char *before, uint64_t count, const char *noun)
{
    text_list_add(out, FORWARDING_TEXT_SIZE, ", ", "%s%" PRIu64 " %s%s", before, count, noun,
                  count == 1 ? "" : "s");
}

const char *forwarding_text_format(const json_t *nics, char out[FORWARDING_TEXT_SIZE])
{
    uint64_t connections = 0, udp_flows = 0, former_hosts = 0;
    const json_t *nic, *port;
    size_t i, j;
    json_array_foreach (nics, i, nic) {
        connections += json_field_number(nic, "connections");
        udp_flows += json_field_number(nic, "udp_flows");
        former_hosts = MAX(former_hosts, json_field_number(nic, "former_hosts"));
    }
    *out = 0;
    if (former_hosts)
        forwarding_text_add(out, "traffic from ", former_hosts, "former host");
    if (connections || (nics && !former_hosts && !udp_flows))
        forwarding_text_add(out, "", connections, "connection");
    if (udp_flows)
        forwarding_text_add(out, "", udp_flows, "UDP flow");
    json_array_foreach (nics, i, nic)
        json_array_foreach (json_object_get(nic, "ports"), j, port)
            text_list_add(out, FORWARDING_TEXT_SIZE, ", ", "%s", output_text(port));
    return out;
}

static void forwarding_text_note(const char *name, unsigned lost)
{
    if (lost)
        fprintf(stderr,
                "note: %s: %u former host%s stopped forwarding traffic and closed the machine's "
                "published ports\n",
                name, lost, lost == 1 ? "" : "s");
}

void forwarding_text_note_loss(const char *directory, const char *name, unsigned before)
{
    const unsigned now = before ? forwarding_count_former_hosts(directory, name) : 0;
    forwarding_text_note(name, before - MIN(before, now));
}

void forwarding_text_dismiss(const char *directory, const char *name)
{
    forwarding_text_note(name, forwarding_count_former_hosts(directory, name));
    forwarding_dismiss(directory, name);
}
