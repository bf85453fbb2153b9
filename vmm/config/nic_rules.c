#include "vmm/config/nic_rules.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/net/host_port.h"
#include "base/text/text_list.h"
#include "base/units.h"

static const char *const nic_keys[] = {"ip", "router", "open", NULL};

void nic_rules_override(struct nic_rules *rules, const struct nic_rules *given)
{
    struct nic_rules both = given->limits_ports ? *given : *rules;
    both.address = given->address ? given->address : rules->address;
    both.is_router = given->is_router || rules->is_router;
    *rules = both;
}

bool nic_rules_have_key(const char *key)
{
    for (const char *const *known = nic_keys; *known; known++)
        if (strcmp(key, *known) == 0)
            return true;
    return false;
}

static bool nic_parse_address(const char *text, uint32_t *address)
{
    struct in_addr in;
    if (inet_pton(AF_INET, text, &in) != 1)
        return false;
    *address = ntohl(in.s_addr);
    return true;
}

static const char *nic_format_address(uint32_t address, char out[INET_ADDRSTRLEN])
{
    return inet_ntop(AF_INET, &(struct in_addr){htonl(address)}, out, INET_ADDRSTRLEN);
}

// Parses "10.1.0.7" or "10.1.0.0/16". Splits `text` in place.
static bool nic_parse_source(char *text, struct open_ports *ports)
{
    uint64_t prefix = 32;
    if (!nic_parse_address(strsep(&text, "/"), &ports->source) ||
        (text && units_parse_number(text, 32, &prefix) != 0))
        return false;
    ports->source_prefix = (uint8_t)prefix;
    return (uint32_t)((uint64_t)ports->source << prefix) == 0;
}

static bool nic_parse_ports(const char *text, struct open_ports *ports)
{
    char copy[48], *source = copy;
    *ports = (struct open_ports){.is_udp = strncmp(text, "udp:", 4) == 0};
    if ((!ports->is_udp && strncmp(text, "tcp:", 4) != 0) || strlen(text) >= sizeof(copy))
        return false;
    strcpy(copy, text + 4);
    return host_port_parse_range(strsep(&source, "@"), 0, &ports->first, &ports->last) &&
           (!source || nic_parse_source(source, ports));
}

static json_t *nic_format_ports(const struct open_ports *ports)
{
    char last[8] = "", source[INET_ADDRSTRLEN + 8] = "", address[INET_ADDRSTRLEN];
    if (ports->last != ports->first)
        snprintf(last, sizeof(last), "-%u", ports->last);
    if (ports->source_prefix)
        snprintf(source, sizeof(source), "@%s/%u", nic_format_address(ports->source, address),
                 ports->source_prefix);
    return json_sprintf("%s:%u%s%s", ports->is_udp ? "udp" : "tcp", ports->first, last, source);
}

static int nic_rules_open(struct nic_rules *rules, const char *text, struct error *err)
{
    rules->limits_ports = true;
    if (strcmp(text, "none") == 0)
        return 0;
    if (rules->open_count == NIC_OPEN_LIMIT)
        return error_set(err, EINVAL, "too many open= rules (maximum: %d per NIC)", NIC_OPEN_LIMIT);
    if (!nic_parse_ports(text, &rules->open[rules->open_count]))
        return error_set(err, EINVAL,
                         "invalid rule 'open=%.60s'. Use a value such as tcp:22, udp:5000-5010, "
                         "tcp:5432@10.1.0.0/24 or none",
                         text);
    rules->open_count++;
    return 0;
}

int nic_rules_set_option(struct nic_rules *rules, const char *key, const char *value,
                         struct error *err)
{
    if (strcmp(key, "open") == 0)
        return nic_rules_open(rules, value, err);
    if (strcmp(key, "router") == 0) {
        rules->is_router = true;
        return *value ? error_set(err, EINVAL, "'router' takes no value") : 0;
    }
    if (!nic_parse_address(value, &rules->address) || !rules->address)
        return error_set(err, EINVAL, "ip: invalid IPv4 address '%.60s'", value);
    return 0;
}

int nic_rules_set_member(struct nic_rules *rules, const char *key, const json_t *value,
                         struct error *err)
{
    const json_t *rule;
    size_t i;
    if (strcmp(key, "router") == 0) {
        rules->is_router = json_is_true(value);
        return json_is_boolean(value) ? 0 : error_set(err, EINVAL, "router: must be true or false");
    }
    if (strcmp(key, "ip") == 0)
        return json_is_string(value)
                   ? nic_rules_set_option(rules, key, json_string_value(value), err)
                   : error_set(err, EINVAL, "ip: must be a string");
    rules->limits_ports = true;
    json_array_foreach (value, i, rule) {
        int r = nic_rules_open(rules, json_is_string(rule) ? json_string_value(rule) : "", err);
        if (r)
            return r;
    }
    return json_is_array(value) ? 0 : error_set(err, EINVAL, "open: must be an array of strings");
}

int nic_rules_from_json(struct nic_rules *rules, const json_t *object, struct error *err)
{
    int r = 0;
    *rules = (struct nic_rules){0};
    for (const char *const *key = nic_keys; *key && !r; key++)
        if (json_object_get(object, *key))
            r = nic_rules_set_member(rules, *key, json_object_get(object, *key), err);
    return r;
}

void nic_rules_to_json(const struct nic_rules *rules, json_t *object)
{
    char address[INET_ADDRSTRLEN];
    if (rules->address)
        json_object_set_new(object, "ip", json_string(nic_format_address(rules->address, address)));
    if (rules->is_router)
        json_object_set_new(object, "router", json_true());
    if (!rules->limits_ports)
        return;
    json_t *open = json_array();
    for (unsigned i = 0; i < rules->open_count; i++)
        json_array_append_new(open, nic_format_ports(&rules->open[i]));
    json_object_set_new(object, "open", open);
}

void nic_rules_format(const struct nic_rules *rules, char *list, size_t size)
{
    char address[INET_ADDRSTRLEN];
    if (rules->address)
        text_list_add(list, size, ",", "ip=%s", nic_format_address(rules->address, address));
    if (rules->is_router)
        text_list_add(list, size, ",", "router");
    if (rules->limits_ports && !rules->open_count)
        text_list_add(list, size, ",", "open=none");
    for (unsigned i = 0; i < rules->open_count; i++) {
        json_auto_t *ports = nic_format_ports(&rules->open[i]);
        text_list_add(list, size, ",", "open=%s", ports ? json_string_value(ports) : "");
    }
}

json_t *nic_addressing_to_json(const struct net_addressing *addressing)
{
    return json_pack("{s:i, s:i, s:b, s:I, s:I}", "kind", addressing->kind, "prefix",
                     addressing->prefix, "has_route", addressing->has_route, "gateway",
                     (json_int_t)addressing->gateway, "address", (json_int_t)addressing->address);
}

struct net_addressing nic_addressing_from_json(const json_t *object)
{
    const uint64_t kind = json_field_number(object, "kind");
    const uint64_t prefix = json_field_number(object, "prefix");
    if (kind > NET_ADDRESSING_PRIVATE || prefix > 32)
        return (struct net_addressing){0};
    return (struct net_addressing){.kind = (uint8_t)kind,
                                   .prefix = (uint8_t)prefix,
                                   .has_route = json_is_true(json_object_get(object, "has_route")),
                                   .gateway = (uint32_t)json_field_number(object, "gateway"),
                                   .address = (uint32_t)json_field_number(object, "address")};
}
