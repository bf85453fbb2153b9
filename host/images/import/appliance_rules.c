#include "host/images/import/appliance_rules.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text/hex.h"
#include "base/text/printable.h"
#include "base/text/text_list.h"
#include "devices/net/net_mac.h"

enum { LINE_SIZE = 400, MIB = 1 << 20, LEAST_MEMORY = 16 * MIB };

// ---- lists for users ----

static void appliance_list_add(char *list, char *line)
{
    static const char more[] = "additional notes omitted\n";
    const size_t length = strlen(line), used = strlen(list);
    printable_make(line, length, false);
    for (const char *at = list, *end; (end = strchr(at, '\n')); at = end + 1)
        if ((size_t)(end - at) == length && memcmp(at, line, length) == 0)
            return;
    if (used + length + 1 + sizeof(more) <= APPLIANCE_LIST_SIZE)
        text_list_add(list, APPLIANCE_LIST_SIZE, "", "%s\n", line);
    else if (!strstr(list, more))
        text_list_add(list, APPLIANCE_LIST_SIZE, "", "%s", more);
}

void appliance_report(struct appliance *appliance, const char *format, ...)
{
    char line[LINE_SIZE];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof(line), format, arguments);
    va_end(arguments);
    appliance_list_add(appliance->reported, line);
}

// ---- rules ----

static const struct appliance_rule *appliance_find_rule(const struct appliance_rule *rule,
                                                        const struct xml_node *node)
{
    for (; rule->path; rule++)
        if (xml_is_at(node, rule->path) &&
            (!rule->when[0] || xml_is(node, rule->when[0], rule->when[1])))
            return rule;
    return NULL;
}

static int appliance_leave_out(struct appliance *a, const struct appliance_rule *rule,
                               const struct xml_node *node, struct error *err)
{
    char quote[XML_QUOTE_SIZE];
    xml_quote(node, quote);
    if (rule->class == RULE_REFUSED)
        return error_set(err, ENOTSUP, "%s: %s", quote, rule->text);
    if (rule->class == RULE_DROPPED)
        appliance_list_add(a->dropped, quote);
    else if (rule->text)
        appliance_report(a, "not imported: %s (%s)", rule->text, quote);
    else
        appliance_report(a, "not imported: %s", quote);
    return 0;
}

int appliance_apply_rules(struct appliance *a, const struct appliance_rule *rules,
                          const struct xml_node *node, struct error *err)
{
    static const struct appliance_rule unknown = {.class = RULE_REPORTED};
    const struct appliance_rule *rule = appliance_find_rule(rules, node) ?: &unknown;
    if (rule->class != RULE_MAPPED)
        return appliance_leave_out(a, rule, node, err);
    int r = rule->take ? rule->take(a, node, err) : 0;
    for (const struct xml_node *child = node->children; child && !r; child = child->next)
        r = appliance_apply_rules(a, rules, child, err);
    return r < 0 ? r : 0;
}

// ---- values ----

bool appliance_parse_number(const char *text, uint64_t unit, uint64_t *number)
{
    char *end;
    const uint64_t count = strtoull(text, &end, 10);
    const bool is_valid =
        isdigit((unsigned char)*text) && !*end && unit && count <= INT64_MAX / unit;
    *number = is_valid ? count * unit : 0;
    return is_valid;
}

int appliance_copy_text(char *out, size_t size, const char *text, struct error *err)
{
    return (size_t)snprintf(out, size, "%s", text) < size
               ? 0
               : error_set(err, EINVAL, "'%.40s...' is too long (maximum: %zu bytes)", text,
                           size - 1);
}

int appliance_add_cpus(struct appliance *a, const char *count, struct error *err)
{
    uint64_t cpus;
    if (!appliance_parse_number(count, 1, &cpus) || !cpus)
        return error_set(err, EINVAL, "invalid CPU count '%.40s'", count);
    cpus += a->cpus;
    if (cpus > MACHINE_CPUS_LIMIT)
        appliance_report(a, "using the maximum of %d vCPUs instead of the requested %llu",
                         MACHINE_CPUS_LIMIT, (unsigned long long)cpus);
    a->cpus = cpus > MACHINE_CPUS_LIMIT ? MACHINE_CPUS_LIMIT : (unsigned)cpus;
    return 0;
}

int appliance_set_memory(struct appliance *a, const char *count, uint64_t unit, struct error *err)
{
    uint64_t bytes;
    if (!appliance_parse_number(count, unit, &bytes) || bytes > INT64_MAX - MIB)
        return error_set(err, EINVAL, "invalid memory size or unit: '%.40s'", count);
    if (bytes < LEAST_MEMORY)
        appliance_report(a, "using the default memory size because %llu bytes is too small",
                         (unsigned long long)bytes);
    a->memory = bytes < LEAST_MEMORY ? 0 : (bytes + MIB - 1) / MIB * MIB;
    return 0;
}

int appliance_add_disk(struct appliance *a, const struct appliance_disk *disk,
                       const char *controller, struct error *err)
{
    if (a->disk_count == MACHINE_DISKS_LIMIT)
        return error_set(err, ENOTSUP, "too many disks (maximum: %d)", MACHINE_DISKS_LIMIT);
    unsigned at = a->disk_count++;
    for (; at && a->disks[at - 1].address > disk->address; at--)
        a->disks[at] = a->disks[at - 1];
    a->disks[at] = *disk;
    if (controller)
        appliance_report(a,
                         "%.20s disks will be attached as virtio disks (/dev/vda on Linux). "
                         "Windows won't boot unless the virtio driver is already installed",
                         controller);
    return 0;
}

// Takes 12 digits, with or without separators.
static bool appliance_parse_mac(const char *text, uint8_t mac[6])
{
    for (unsigned i = 0; i < 6; i++) {
        if (strnlen(text, 2) < 2 || !hex_parse(text, mac + i, 1))
            return false;
        text += 2 + (text[2] == ':' || text[2] == '-');
    }
    return !*text && !(mac[0] & 1);
}

void appliance_add_nic(struct appliance *a, const char *model, const char *mac)
{
    char text[NET_MAC_TEXT_SIZE];
    uint8_t bytes[6];
    if (a->nic_count == MACHINE_NETS_LIMIT) {
        appliance_report(a, "not imported: NICs beyond the first %d", MACHINE_NETS_LIMIT);
        return;
    }
    if (strncasecmp(model, "virtio", 6) != 0)
        appliance_report(a,
                         "%.20s NICs will be replaced with virtio NICs, which use a different "
                         "driver and may be renamed in the guest",
                         *model ? model : "emulated");
    bool is_usable = appliance_parse_mac(mac, bytes);
    for (unsigned i = 0; i < a->nic_count && is_usable; i++)
        is_usable = memcmp(a->macs[i], bytes, sizeof(bytes)) != 0;
    if (is_usable) {
        memcpy(a->macs[a->nic_count], bytes, sizeof(bytes));
        appliance_report(a, "to keep net%u's MAC address when using --net, add mac=%s",
                         a->nic_count, net_mac_format(bytes, text));
    } else if (*mac) {
        appliance_report(a, "not imported: invalid or duplicate MAC address '%.40s'", mac);
    }
    a->nic_count++;
}
