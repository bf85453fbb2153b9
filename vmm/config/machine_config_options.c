// Parses the command line options for disks, networks and vsock devices.
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/net/net_reach.h"
#include "base/text/hex.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "devices/virtio/virtio_vsock.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/config/machine_limits.h"
#include "vmm/config/network_name.h"
#include "vmm/config/nic_changes.h"
#include "vmm/helpers/port_forward.h"

int machine_config_parse_cpus(const char *text, unsigned *cpus, struct error *err)
{
    uint64_t number;
    if (units_parse_number(text, MACHINE_CPUS_LIMIT, &number) || number == 0)
        return error_set(err, EINVAL, "invalid vCPU count '%s': expected 1 to %d", text,
                         MACHINE_CPUS_LIMIT);
    *cpus = (unsigned)number;
    return 0;
}

char *config_take_text(const char **at)
{
    char *text = malloc(strlen(*at) + 1);
    size_t used = 0;
    if (!text)
        return NULL;
    while (**at && !((*at)[0] == ',' && (*at)[1] != ',')) {
        text[used++] = **at;
        *at += **at == ',' ? 2 : 1;
    }
    text[used] = 0;
    return text;
}

static bool set_sector_size(struct disk_config *disk, const char *value)
{
    char known[24];
    for (const uint32_t *size = config_sector_sizes; *size; size++) {
        snprintf(known, sizeof(known), "%u", *size);
        if (strcmp(value, known) != 0)
            continue;
        disk->sector_size = *size;
        return true;
    }
    return false;
}

// As for QEMU, a number without a unit is in seconds.
static bool set_reconnect_delay(struct disk_config *disk, const char *value)
{
    uint64_t seconds, *ns = &disk->reconnect_delay.ns;
    disk->reconnect_delay.limited = true;
    if (units_parse_number(value, INT32_MAX, &seconds) != 0)
        return units_parse_duration(value, ns) == 0;
    *ns = seconds * NSEC_PER_SEC;
    return true;
}

bool config_set_disk_option(struct disk_config *disk, const char *option)
{
    const char *equals = strchr(option, '='), *value = equals ? equals + 1 : "";
    size_t length = equals ? (size_t)(equals - option) : strlen(option);
    if (strcmp(option, "ro") == 0) {
        disk->read_only = true;
        return true;
    }
    if (strcmp(option, "format=raw") == 0 || strcmp(option, "format=qcow2") == 0) {
        disk->is_raw = strcmp(value, "raw") == 0;
        disk->is_qcow2 = !disk->is_raw;
        return true;
    }
    if (strcmp(option, "backup=on") == 0 || strcmp(option, "backup=off") == 0) {
        disk->no_backup = strcmp(value, "off") == 0;
        return true;
    }
    if (!*value)
        return false;
    if (strncmp(option, "sector", length) == 0 && length == 6)
        return set_sector_size(disk, value);
    if (strncmp(option, "serial=", 7) == 0)
        return disk_config_set_serial(disk, value, NULL) == 0;
    if (strncmp(option, "reconnect-delay", length) == 0 && length == 15)
        return set_reconnect_delay(disk, value);
    if (strncmp(option, "size", length) == 0 && length == 4)
        return units_parse_size(value, &disk->size) == 0 && disk->size > 0;
    if (strncmp(option, "base", length) == 0 && length == 4) {
        free(disk->base);
        disk->base = strdup(value);
        return disk->base;
    }
    if (strncmp(option, "cache", length) != 0 || length != 5)
        return false;
    int cache = config_find_name(config_disk_cache_names, value, strlen(value));
    if (cache >= 0)
        disk->cache = (enum block_cache)cache;
    return cache >= 0;
}

static int parse_disk(struct disk_config *disk, const char *text, struct error *err)
{
    // virt-install and QEMU write the path as an option.
    const char *at =
        text + (strncmp(text, "path=", 5) == 0 || strncmp(text, "file=", 5) == 0 ? 5 : 0);
    if (strncmp(text, "size=", 5) == 0)
        return error_set(
            err, EINVAL,
            "invalid value '%s': expected a path first, as in FILE,%s. To set the boot disk's size "
            "when running an image, use --disk-size",
            text, text);
    disk->path = config_take_text(&at);
    if (!disk->path)
        return error_set(err, ENOMEM, "out of memory");
    while (*at == ',') {
        at++;
        char *option = config_take_text(&at);
        if (!option)
            return error_set(err, ENOMEM, "out of memory");
        bool is_backing = strncmp(option, "backing=", 8) == 0;
        int r = is_backing ? disk_config_allow_backing(disk, option + 8, err)
                           : machine_limits_set_option(&disk->limits, option, strlen(option), err);
        if (!r && !is_backing && !config_set_disk_option(disk, option))
            r = error_set(err, EINVAL,
                          "invalid option '%s' (supported: ro, size=SIZE, base=IMAGE, "
                          "cache=writeback|writethrough|none|unsafe, sector=512, sector=4096, "
                          "serial=TEXT, format=raw, format=qcow2, backing=FILE, backup=off, "
                          "reconnect-delay=TIME, " MACHINE_LIMITS_KEYS
                          "). If the comma is part of the path, write ',,'",
                          option);
        free(option);
        if (r < 0)
            return r;
    }
    // The name may decide, because the user has chosen it. A guest may have chosen the contents.
    const char *dot = strrchr(disk->path, '.');
    if (!disk->is_raw && !disk_config_is_served(disk))
        disk->is_qcow2 = dot && strcmp(dot, ".qcow2") == 0;
    return *disk->path ? 0 : error_set(err, EINVAL, "missing path in disk '%s'", text);
}

int machine_config_add_disk(struct machine_config *config, const char *text, struct error *err)
{
    struct disk_config disk = {.number = DEVICE_NUMBER_ANY};
    const size_t digits = strncmp(text, "disk", 4) == 0 ? strspn(text + 4, "0123456789") : 0;
    if (digits && text[4 + digits] == '=') // as other options name an existing device
        return error_set(
            err, EINVAL,
            "invalid disk '%s'. To add a disk, use --disk FILE. To change one, use `ferry set NAME "
            "--disk diskN,OPTION`. To move a disk file, use `ferry disk move`",
            text);
    int r = parse_disk(&disk, text, err);
    if (r) {
        config_free_disk(&disk);
        return r;
    }
    return config_add_disk(config, &disk, err);
}

int net_config_parse_mac(const char *text, uint8_t mac[6], struct error *err)
{
    unsigned any = 0;
    const char *at = text;
    for (int i = 0; i < 6; i++, at += 3) {
        if (!hex_parse(at, &mac[i], 1) || at[2] != (i < 5 ? ':' : 0))
            return error_set(err, EINVAL, "invalid MAC address '%s': expected XX:XX:XX:XX:XX:XX",
                             text);
        any |= mac[i];
    }
    if (!any || mac[0] & 1)
        return error_set(err, EINVAL,
                         "invalid MAC address '%s': must not be multicast or all zeros", text);
    return 0;
}

int config_parse_link(const char *text, bool *is_down, struct error *err)
{
    *is_down = strcmp(text, "down") == 0;
    if (!*is_down && strcmp(text, "up") != 0)
        return error_set(err, EINVAL, "link must be up or down, not '%.40s'", text);
    return 0;
}

static int parse_queues(const char *text, unsigned *queues, struct error *err)
{
    uint64_t count;
    if (units_parse_number(text, MACHINE_NET_QUEUES_LIMIT, &count) != 0 || count == 0)
        return error_set(err, EINVAL, "invalid queue count '%s': expected 1 to %d", text,
                         MACHINE_NET_QUEUES_LIMIT);
    *queues = (unsigned)count;
    return 0;
}

int config_add_forward(struct net_config *net, const char *protocol, const char *spec,
                       struct error *err)
{
    struct port_forward forward;
    if (strspn(spec, "0123456789:-/%.~abcdefghijklmnopqrstuvwxyz") != strlen(spec))
        return error_set(err, EINVAL, "invalid %s port mapping '%s': expected HOSTPORT[:GUESTPORT]",
                         protocol, spec);
    if (port_forward_parse(spec, &forward, err) < 0)
        return -err->code;
    if (net->kind == NET_NAMED &&
        (!forward.first || strchr(spec, '%') || strchr(forward.address, ':')))
        return error_set(err, EINVAL,
                         "invalid %s port mapping '%s': named networks require explicit port "
                         "numbers, and the address, if any, must be a plain IPv4 address",
                         protocol, spec);
    unsigned count = net->forwards ? 1 : 0;
    for (const char *comma = net->forwards; comma && (comma = strchr(comma, ',')); comma++)
        count++;
    if (strlen(spec) >= PORT_FORWARD_SIZE || count >= PORT_FORWARDS_LIMIT)
        return error_set(err, E2BIG,
                         "cannot add %s port mapping '%.20s': a NIC is limited to %d ports or port "
                         "ranges of up to %d characters each",
                         protocol, spec, PORT_FORWARDS_LIMIT, PORT_FORWARD_SIZE - 1);
    char *list;
    if (asprintf(&list, "%s%s%s=%s", net->forwards ? net->forwards : "", net->forwards ? "," : "",
                 protocol, spec) < 0)
        return error_set(err, ENOMEM, "out of memory");
    free(net->forwards);
    net->forwards = list;
    return 0;
}

int config_add_allow(struct net_config *net, const char *entry, struct error *err)
{
    struct net_reach reach;
    char *list;
    if (asprintf(&list, "%s%s%s", net->allow ? net->allow : "", net->allow ? "," : "", entry) < 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = *entry && !strchr(entry, ',') ? net_reach_parse(&reach, list, err)
                                          : error_set(err, EINVAL, "invalid network '%s'", entry);
    if (r) {
        free(list);
        return -err->code;
    }
    free(net->allow);
    net->allow = list;
    return 0;
}

// Parses one KEY=VALUE of a network. Returns 0 or -errno with a message.
static int set_net_option(struct net_config *net, const char *key, const char *value,
                          struct error *err)
{
    static const char *const known[] = {
        [NET_TAP] =
            "not a valid tap option (supported: queues=, mac=, link=, " MACHINE_LIMITS_KEYS ")",
        [NET_NONE] = "not allowed: network 'none' takes no options",
        [NET_USER] = "not a valid option for network 'user' (supported: tcp=, udp=, allow=, mac=, "
                     "link=, " MACHINE_LIMITS_KEYS ")",
        [NET_SOCKET] =
            "not a valid socket option (supported: listen, mac=, link=, " MACHINE_LIMITS_KEYS ")",
        [NET_NAMED] = "not a valid option for a named network (supported: ip=, open=, router, "
                      "tcp=, udp=, queues=, mac=, link=, " MACHINE_LIMITS_KEYS ")",
        [NET_MACVTAP] =
            "not a valid macvtap option (supported: queues=, mac=, link=, " MACHINE_LIMITS_KEYS
            ")"};
    const bool has_ports = net->kind == NET_USER || net->kind == NET_NAMED;
    if (strcmp(key, "mac") == 0)
        return net_config_parse_mac(value, net->mac, err);
    if (strcmp(key, "link") == 0)
        return config_parse_link(value, &net->link_down, err);
    if (net_has_tap(net) && strcmp(key, "queues") == 0)
        return parse_queues(value, &net->queues, err);
    if (has_ports && (strcmp(key, "tcp") == 0 || strcmp(key, "udp") == 0))
        return config_add_forward(net, key, value, err);
    if (net->kind == NET_USER && strcmp(key, "allow") == 0)
        return config_add_allow(net, value, err);
    if (net->kind == NET_NAMED && nic_rules_have_key(key))
        return nic_rules_set_option(&net->rules, key, value, err);
    if (net->kind == NET_SOCKET && strcmp(key, "listen") == 0 && !*value) {
        net->listens = true;
        return 0;
    }
    return error_set(err, EINVAL, "'%s' is %s", key, known[net->kind]);
}

int config_set_net_options(struct net_config *net, char *text, struct error *err)
{
    char *rest = text;
    for (char *option; (option = strsep(&rest, ","));) {
        int limit = machine_limits_set_option(&net->limits, option, strlen(option), err);
        if (limit < 0)
            return limit;
        if (limit)
            continue;
        char *value = strchr(option, '=');
        if (value)
            *value++ = 0;
        int r = set_net_option(net, option, value ? value : "", err);
        if (r)
            return r;
    }
    return 0;
}

static const struct {
    const char *word;
    enum net_kind kind;
    bool has_value;
    const char *lacks; // what is missing if there is no value
} net_words[] = {
    {"tap=", NET_TAP, true, "missing interface name"},
    {"macvtap=", NET_MACVTAP, true, "missing host interface (for example, macvtap=eth0)"},
    {"socket=", NET_SOCKET, true, "missing path"},
    {"user", NET_USER, false, NULL},
    {"none", NET_NONE, false, NULL},
};

// Anything else is a network's name. The prefix network= is for names that look like a NIC's ID.
static int config_options_take_name(struct net_config *net, const char **at, struct error *err)
{
    *at += strncmp(*at, "network=", 8) == 0 ? 8 : 0;
    size_t length = strcspn(*at, ",");
    net->kind = NET_NAMED;
    net->interface = strndup(*at, length);
    if (!net->interface)
        return error_set(err, ENOMEM, "out of memory");
    *at += length;
    return network_name_is_valid(net->interface)
               ? 0
               : error_set(err, EINVAL,
                           "invalid network '%s': expected user, macvtap=IF, tap=IF, socket=PATH, "
                           "none, or a network "
                           "created with `ferry net create NAME`. To use a bridge, run: ferry net "
                           "create NAME --bridge BRIDGE",
                           net->interface);
}

static int parse_net(struct net_config *net, const char *text, struct error *err)
{
    const char *at = NULL;
    for (size_t i = 0; i < sizeof(net_words) / sizeof(net_words[0]) && !at; i++) {
        size_t length = strlen(net_words[i].word);
        if (strncmp(text, net_words[i].word, length) != 0)
            continue;
        at = text + length;
        net->kind = net_words[i].kind;
        size_t value = strcspn(at, ",");
        if (!net_words[i].has_value) {
            if (value > 0)
                at = NULL; // a longer word
            continue;
        }
        if (!value)
            return error_set(err, EINVAL, "%s", net_words[i].lacks);
        net->interface = strndup(at, value);
        if (!net->interface)
            return error_set(err, ENOMEM, "out of memory");
        at += value;
    }
    int r = 0;
    if (!at) {
        at = text;
        r = config_options_take_name(net, &at, err);
    }
    if (r || !*at)
        return r;
    char *options = strdup(at + 1);
    r = options ? config_set_net_options(net, options, err)
                : error_set(err, ENOMEM, "out of memory");
    free(options);
    if (r == 0 && net->kind == NET_NONE)
        r = error_set(err, EINVAL, "network 'none' takes no options");
    return r;
}

int machine_config_add_net(struct machine_config *config, const char *text, struct error *err)
{
    struct net_config net = {.number = DEVICE_NUMBER_ANY, .queues = 1};
    int r = parse_net(&net, text, err);
    if (r) {
        config_free_net(&net);
        return r;
    }
    return config_add_net(config, &net, err);
}

// Finds the network that forwards ports.
static struct net_config *config_find_publishing_net(struct machine_config *config,
                                                     struct error *err)
{
    if (!config->net_count && machine_config_add_net(config, "user", err) != 0)
        return NULL;
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind == NET_USER)
            return &config->nets[i];
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind == NET_NAMED)
            return &config->nets[i];
    error_set(err, EINVAL, "publishing ports requires a named network or --net user");
    return NULL;
}

// A --publish option in the notation of tcp=. The pointers lead into `text`.
struct published_port {
    char text[PORT_FORWARD_SIZE + 8];
    const char *protocol, *spec;
};

// tcp= separates the address from the port with a slash. The last two colons, or the only one,
// belong to ports, and IPv6 addresses have brackets.
static int config_parse_port(struct published_port *port, const char *text, struct error *err)
{
    char *spec = port->text;
    port->protocol = "tcp";
    port->spec = spec;
    if ((size_t)snprintf(spec, sizeof(port->text), "%s", text) >= sizeof(port->text))
        return error_set(err, EINVAL, "port mapping '%.40s...' is too long", text);
    char *slash = strrchr(spec, '/');
    if (slash) {
        *slash = 0;
        port->protocol = slash + 1;
    }
    if (strcmp(port->protocol, "tcp") != 0 && strcmp(port->protocol, "udp") != 0)
        return error_set(err, EINVAL, "port '%s': the protocol must be tcp or udp", text);
    char *bracket = *spec == '[' ? strstr(spec, "]:") : NULL;
    if (strstr(bracket ?: spec, "::") && (bracket || strchr(spec, '.')))
        return error_set(err, EINVAL, "port '%s': specify a host port, as in 127.0.0.1:8080:80",
                         text);
    char *colon = strchr(spec, ':');
    if (bracket) {
        port->spec++;
        *bracket = '/';
        memmove(bracket + 1, bracket + 2, strlen(bracket + 2) + 1);
    } else if (colon && (strchr(colon + 1, ':') || memchr(spec, '.', (size_t)(colon - spec)))) {
        *colon = '/';
    }
    return 0;
}

int machine_config_publish(struct machine_config *config, const char *text, struct error *err)
{
    struct published_port port;
    int r = config_parse_port(&port, text, err);
    if (r)
        return r;
    struct net_config *net = config_find_publishing_net(config, err);
    r = net ? config_add_forward(net, port.protocol, port.spec, err) : -err->code;
    return r ? error_prefix(err, "port '%s'", text) : 0;
}

// Whether an entry of a NIC's forwards has this protocol and these ports of the host. Without an
// address, each address matches.
static bool config_forward_is(const char *entry, const char *protocol,
                              const struct port_forward *wanted)
{
    struct port_forward forward;
    return strncmp(entry, protocol, 3) == 0 &&
           port_forward_parse(entry + 4, &forward, &(struct error){0}) == 0 && forward.first &&
           forward.first == wanted->first && forward.last == wanted->last &&
           (!*wanted->address || strcmp(forward.address, wanted->address) == 0);
}

int machine_config_unpublish(struct machine_config *config, const char *text, struct error *err)
{
    struct published_port port;
    struct port_forward wanted;
    bool is_found = false;
    if (config_parse_port(&port, text, err) != 0)
        return -EINVAL;
    if (port_forward_parse(port.spec, &wanted, err) < 0)
        return error_prefix(err, "port '%s'", text);
    for (struct net_config *net = config->nets; net < config->nets + config->net_count; net++) {
        char kept[PORT_FORWARDS_LIMIT * (PORT_FORWARD_SIZE + 5)] = "";
        char *rest = net->forwards;
        while (rest) {
            const char *entry = strsep(&rest, ",");
            if (config_forward_is(entry, port.protocol, &wanted))
                is_found = true;
            else
                text_list_add(kept, sizeof(kept), ",", "%s", entry);
        }
        if (machine_config_set_text(&net->forwards, *kept ? kept : NULL, err) != 0)
            return -ENOMEM;
    }
    return is_found ? 0
                    : error_set(err, ENOENT,
                                "port '%s' isn't published. For a UDP port, add /udp; for a range, "
                                "specify the full range",
                                text);
}

const char *net_config_format(const struct net_config *net, char *out, size_t size)
{
    static const char *const words[] = {
        [NET_TAP] = "tap=",       [NET_NONE] = "none", [NET_USER] = "user",
        [NET_SOCKET] = "socket=", [NET_NAMED] = "",    [NET_MACVTAP] = "macvtap="};
    snprintf(out, size, "%s%s", words[net->kind], net->interface ? net->interface : "");
    if (net->listens)
        text_list_add(out, size, ",", "listen");
    if (net->forwards)
        text_list_add(out, size, ",", "%s", net->forwards);
    for (const char *at = net->allow; at && *at;) {
        const size_t length = strcspn(at, ",");
        text_list_add(out, size, ",", "allow=%.*s", (int)length, at);
        at += length + (at[length] == ',');
    }
    nic_rules_format(&net->rules, out, size);
    return out;
}

static int parse_cid(const char *text, uint32_t *cid, struct error *err)
{
    uint64_t n;
    if (units_parse_number(text, UINT32_MAX - 1, &n) != 0 || n < VIRTIO_VSOCK_GUEST_CID_MIN)
        return error_set(err, EINVAL, "invalid CID '%s': expected %d to 4294967294", text,
                         VIRTIO_VSOCK_GUEST_CID_MIN);
    *cid = (uint32_t)n;
    return 0;
}

int machine_config_set_vsock(void *to, const char *text, struct error *err)
{
    struct machine_config *config = to;
    static const char path_key[] = ",socket=";
    const char *path = strstr(text, path_key);
    if (strncmp(text, "cid=", 4) != 0 || !path || !path[sizeof(path_key) - 1])
        return error_set(err, EINVAL, "invalid vsock '%s': expected cid=NUMBER,socket=PATH", text);
    char *number = strndup(text + 4, (size_t)(path - text) - 4);
    char *copy = strdup(path + sizeof(path_key) - 1);
    int r = number && copy ? parse_cid(number, &config->vsock.cid, err)
                           : error_set(err, ENOMEM, "out of memory");
    free(number);
    if (r) {
        free(copy);
        return r;
    }
    free(config->vsock.socket);
    config->vsock.socket = copy;
    return 0;
}
