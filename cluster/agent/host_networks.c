#include "cluster/agent/host_networks.h"

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/data_dir.h"
#include "base/files/directory_names.h"
#include "base/files/file_stamp.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "devices/net/net_mac.h"
#include "host/networks/network.h"
#include "vmm/config/machine_spec.h"

enum { LINES_SIZE = 1024 };
#define GUARD_INTERVAL_NS (5 * NSEC_PER_SEC)

void host_networks_visit(void (*visit)(int directory, const char *name, void *opaque), void *opaque)
{
    char path[PATH_MAX];
    auto_close int all =
        data_dir_path("networks", path, NULL) == 0 ? open(path, O_PATH | O_CLOEXEC) : -1;
    auto_free char **names = directory_names(all, ".");
    for (char **name = names; name && *name; name++) {
        auto_close int directory =
            **name == '.' ? -1 : openat(all, *name, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
        if (directory >= 0 && faccessat(directory, "description.json", F_OK, 0) == 0)
            visit(directory, *name, opaque);
    }
}

// ---- facts ----

static void add_name(int directory, const char *name, void *opaque)
{
    json_t *names = opaque;
    struct network network;
    network_read(&network, name, NULL);
    if (!network.cluster.id && !json_list_has(names, name))
        json_array_append_new(names, json_string(name));
}

json_t *host_networks_add(const json_t *facts)
{
    json_t *whole = facts ? json_deep_copy(facts) : json_object();
    json_auto_t *names = json_object_get(whole, "nets");
    names = names ? json_incref(names) : json_array();
    host_networks_visit(add_name, names);
    if (json_array_size(names))
        json_object_set(whole, "nets", names);
    return whole;
}

uint64_t host_networks_unchanged_ns(void)
{
    char path[PATH_MAX];
    struct stat all;
    if (data_dir_path("networks", path, NULL) || stat(path, &all) != 0)
        return UINT64_MAX;
    uint64_t changed = file_stamp_of(&all).mtime_ns;
    uint64_t now = clock_realtime_ns();
    return now > changed ? now - changed : 0;
}

// ---- repairs ----

static void host_networks_note_any(int directory, const char *name, void *opaque)
{
    *(bool *)opaque = true;
}

void host_networks_guard(struct network_guard *guard)
{
    const uint64_t now = clock_boottime_ns();
    struct error err = {0};
    bool has_networks = false;
    if (now < guard->due_at)
        return;
    host_networks_visit(host_networks_note_any, &has_networks);
    if (!has_networks)
        return;
    // For a cluster's network, the network driver reports a lasting failure.
    const int r = network_repair_all(&err);
    if (r)
        log_debug("cannot repair networks: %s", err.message);
    if (r != -EAGAIN)
        guard->due_at = now + GUARD_INTERVAL_NS;
}

// ---- names ----

// Writes a line for each of the machine's NICs in this network, and returns their length. The
// configuration comes from an untrusted client, and dnsmasq parses these lines.
static size_t describe_nics(const struct machine_entry *entry, const char *network,
                            char lines[LINES_SIZE])
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, entry->machine.config_text, NULL);
    machine_spec_identify(&spec, entry->uuid);
    char name[NAME_LIMIT + 1];
    size_t length = 0;
    network_write_host_name(name_is_valid(entry->machine.name) ? entry->machine.name : "", name);
    for (unsigned i = 0; *name && i < spec.config.net_count; i++) {
        const struct net_config *net = &spec.config.nets[i];
        char text[NET_MAC_TEXT_SIZE];
        uint8_t mac[6];
        if (net->kind != NET_NAMED || strcmp(net->interface, network) != 0 ||
            length + 100 > LINES_SIZE)
            continue;
        machine_config_net_mac(&spec.config, i, mac);
        length += (size_t)snprintf(lines + length, LINES_SIZE - length, "%s,%s\n",
                                   net_mac_format(mac, text), name);
    }
    return length;
}

static bool has_text(int directory, const char *name, const char *text, size_t length)
{
    char old[LINES_SIZE];
    auto_close int fd = openat(directory, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    ssize_t n = fd < 0 ? -1 : read(fd, old, sizeof(old));
    return n == (ssize_t)length && memcmp(old, text, length) == 0;
}

static bool write_lines(int directory, const char *uuid, const char *lines, size_t length)
{
    if (has_text(directory, uuid, lines, length))
        return true;
    // dnsmasq reads a file when it is closed.
    auto_close int fd =
        openat(directory, uuid, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0644);
    bool written = fd >= 0 && fchmod(fd, 0644) == 0 && write(fd, lines, length) == (ssize_t)length;
    if (!written)
        log_warning("machine %s: cannot register its name with the DHCP server: %s", uuid,
                    strerror(errno));
    return written;
}

static void host_networks_remove_old(int directory, const struct record_view *view)
{
    struct uuid uuid;
    auto_free char **names = directory_names(directory, ".");
    for (char **name = names; name && *name; name++) {
        const struct machine_entry *machine =
            uuid_parse(*name, &uuid) == 0 ? record_view_machine(view, *name) : NULL;
        if (**name != '.' && (!machine || !machine->machine.mod))
            unlinkat(directory, *name, 0);
    }
}

static void note_serving(int directory, const char *name, void *opaque)
{
    struct network network;
    struct error err;
    *(bool *)opaque |= network_read(&network, name, &err) ||
                       (network.dhcp && (network.vxlan || !network.own_bridge));
}

bool host_networks_serve_others(void)
{
    bool serves = false;
    host_networks_visit(note_serving, &serves);
    return serves;
}

struct naming {
    const struct record_view *view;
    uint64_t after; // records up to this revision are already written; 0: none
    bool is_filtered, complete;
};

static void name_machines(int network, const char *name, void *opaque)
{
    struct naming *naming = opaque;
    const struct record_view *view = naming->view;
    char lines[LINES_SIZE];
    bool waits = false;
    if (naming->is_filtered)
        note_serving(network, name, &waits);
    naming->complete &= !waits;
    auto_close int directory =
        waits ? -1 : openat(network, "cluster", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    naming->complete &= directory >= 0 || waits || errno == ENOENT;
    if (directory < 0)
        return; // the network has no DHCP names, or needs an unfiltered view
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        const char *config_text =
            entry->machine.mod > naming->after ? entry->machine.config_text : NULL;
        if (!config_text || !strstr(config_text, "\"network\""))
            continue;
        size_t length = describe_nics(entry, name, lines);
        if (length && !write_lines(directory, entry->uuid, lines, length))
            naming->complete = false;
    }
    if (!naming->after)
        host_networks_remove_old(directory, view);
}

static uint64_t mix(uint64_t state, uint64_t value)
{
    return (state ^ value) * 0x100000001b3; // as FNV-1a does
}

static void mix_network(int network, const char *name, void *opaque)
{
    uint64_t *state = opaque;
    struct stat there;
    if (fstatat(network, "cluster", &there, AT_SYMLINK_NOFOLLOW) != 0)
        return;
    const struct file_stamp stamp = file_stamp_of(&there);
    *state = mix(mix(*state, stamp.inode), stamp.ctime_ns);
}

void host_networks_name_machines(const struct record_view *view, bool is_filtered,
                                 struct named_machines *named)
{
    struct named_machines now = {0};
    host_networks_visit(mix_network, &now.members);
    bool gives_names = now.members != 0;
    // Revisions restart in a new generation.
    now.members = mix(now.members, view->settings.generation);
    for (size_t i = 0; gives_names && i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        for (const char *at = entry->uuid; entry->machine.mod && *at; at++)
            now.members = mix(now.members, (uint8_t)*at);
        if (entry->machine.mod > now.revision)
            now.revision = entry->machine.mod;
    }
    bool same = now.members == named->members;
    struct naming naming = {view, same ? named->revision : 0, is_filtered, true};
    if (!same || now.revision != named->revision)
        host_networks_visit(name_machines, &naming);
    *named = naming.complete ? now : (struct named_machines){0}; // retry if incomplete
}
