#include "vmm/grants.h"

#include <ctype.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <linux/openat2.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/path_prefix.h"
#include "base/net/net_reach.h"
#include "base/text/shell.h"
#include "devices/block/block_nbd.h"
#include "vmm/config/machine_limits.h"
#include "vmm/config/machine_size.h"
#include "vmm/config/nic_changes.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/helpers/port_forward.h"
#include "vmm/qcow2/qcow2_chain.h"

// ---- options ----

// Parses the device's id, such as "disk0=". Returns the text after it, or NULL with a message.
static const char *take_id(const char *text, const char *kind, unsigned *number, struct error *err)
{
    size_t prefix = strlen(kind);
    char *end = NULL;
    unsigned long n = 0;
    if (strncmp(text, kind, prefix) == 0 && isdigit((unsigned char)text[prefix]))
        n = strtoul(text + prefix, &end, 10);
    if (!end || *end != '=' || n > INT_MAX) {
        error_set(err, EINVAL, "missing device ID in '%s': expected a value such as %s0=...", text,
                  kind);
        return NULL;
    }
    *number = (unsigned)n;
    return end + 1;
}

int grants_add_disk(void *to, const char *text, struct error *err)
{
    struct grants *grants = to;
    struct machine_config *devices = &grants->devices;
    unsigned number;
    const char *rest = take_id(text, "disk", &number, err);
    if (!rest)
        return -EINVAL;
    for (unsigned i = 0; i < devices->disk_count; i++)
        if (devices->disks[i].number == number)
            machine_config_remove_disk(devices, i); // an option replaces a disk of --config
    int r = machine_config_add_disk(devices, rest, err);
    if (r == 0)
        devices->disks[devices->disk_count - 1].number = number;
    return r;
}

// An option replaces a NIC of --config. The NIC keeps its allow rules if the option has none.
int grants_add_net(void *to, const char *text, struct error *err)
{
    struct machine_config *devices = &((struct grants *)to)->devices;
    auto_free char *allow = NULL;
    unsigned number;
    if (!take_id(text, "net", &number, err))
        return -EINVAL;
    struct net_config *nic = machine_config_find_net(devices, number);
    int r = nic ? machine_config_set_text(&allow, nic->allow, err) : 0;
    if (r == 0)
        r = machine_config_set_net(devices, text, err);
    nic = r ? NULL : machine_config_find_net(devices, number);
    if (nic && nic->kind == NET_USER && !nic->allow)
        r = machine_config_set_text(&nic->allow, allow, err);
    return r;
}

static int set_path(char **member, const char *path, struct error *err)
{
    char *copy = strdup(path);
    if (!copy)
        return error_set(err, ENOMEM, "out of memory");
    free(*member);
    *member = copy;
    return 0;
}

int grants_set_vsock(void *to, const char *text, struct error *err)
{
    struct grants *grants = to;
    return machine_config_set_vsock(&grants->devices, text, err);
}

int grants_set_firmware_vars(void *to, const char *text, struct error *err)
{
    struct grants *grants = to;
    return set_path(&grants->devices.firmware_vars, text, err);
}

int grants_read_config(void *to, const char *text, struct error *err)
{
    struct grants *grants = to;
    grants->config = text;
    return machine_config_from_file(&grants->devices, text, ORIGIN_USER, err);
}

int grants_add_directory(void *to, const char *text, struct error *err)
{
    struct grants *grants = to;
    struct stat st;
    if (grants->directory_count == GRANTS_ALLOWED_LIMIT)
        return error_set(err, EINVAL, "too many directories (maximum: %d)", GRANTS_ALLOWED_LIMIT);
    if (stat(text, &st) != 0)
        return error_set_errno(err, errno, "cannot access '%s'", text);
    if (!S_ISDIR(st.st_mode))
        return error_set(err, ENOTDIR, "'%s' is not a directory", text);
    grants->directories[grants->directory_count++] = text;
    return 0;
}

// Returns the kind of NIC that a value of --allow-net is for, and the pattern for its interface.
static enum net_kind grants_split_net_pattern(const char *text, const char **pattern)
{
    const bool is_tap = strncmp(text, "tap=", strlen("tap=")) == 0;
    *pattern = text;
    if (!is_tap && strncmp(text, "macvtap=", strlen("macvtap=")) != 0)
        return strcmp(text, "user") == 0 ? NET_USER : NET_NAMED;
    *pattern = strchr(text, '=') + 1;
    return is_tap ? NET_TAP : NET_MACVTAP;
}

int grants_add_net_pattern(void *to, const char *text, struct error *err)
{
    struct grants *grants = to;
    const char *pattern;
    const enum net_kind kind = grants_split_net_pattern(text, &pattern);
    if ((kind == NET_NAMED || !*pattern) &&
        (!*text || strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789-*?[]") != strlen(text)))
        return error_set(
            err, EINVAL,
            "invalid network '%s': expected user, tap=PATTERN, macvtap=PATTERN or a network name",
            text);
    if (grants->net_count == GRANTS_ALLOWED_LIMIT)
        return error_set(err, EINVAL, "too many patterns (maximum: %d)", GRANTS_ALLOWED_LIMIT);
    grants->nets[grants->net_count++] = text;
    return 0;
}

int grants_init(struct grants *grants)
{
    *grants = (struct grants){0};
    return machine_config_init(&grants->devices);
}

void grants_free(struct grants *grants)
{
    machine_config_free(&grants->devices);
}

// ---- allowed directories ----

// Finds the path of the file `name` below `directory`, without symbolic links. Returns -1 if the
// name leads out of the directory. A peer chose `name`.
static int find_below(const char *directory, const char *name, char out[PATH_MAX], struct stat *st)
{
    const struct open_how how = {.flags = O_PATH | O_CLOEXEC,
                                 .resolve = RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS};
    char link[40];
    auto_close int top = open(directory, O_PATH | O_DIRECTORY | O_CLOEXEC);
    auto_close int fd =
        top < 0 ? -1 : (int)syscall(SYS_openat2, top, *name ? name : ".", &how, sizeof(how));
    ssize_t n = -1;
    if (fd >= 0 && fstat(fd, st) == 0) {
        snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
        n = readlink(link, out, PATH_MAX - 1);
    }
    if (n >= 0)
        out[n] = 0;
    return n > 0 && n < PATH_MAX - 1 ? 0 : -1;
}

// Whether `path` is in an allowed directory. `out` returns its path without symbolic links. For a
// socket, only its directory must exist.
static bool is_allowed(const struct grants *grants, const char *path, bool socket,
                       char out[PATH_MAX])
{
    char name[PATH_MAX], whole[PATH_MAX];
    struct stat st;
    for (unsigned i = 0; i < grants->directory_count; i++) {
        const char *rest = path_strip_directory(path, grants->directories[i]);
        if (!rest && realpath(grants->directories[i], whole))
            rest = path_strip_directory(path, whole);
        if (!rest || snprintf(name, sizeof(name), "%s", rest) >= (int)sizeof(name))
            continue;
        if (!socket) {
            if (find_below(grants->directories[i], name, out, &st) == 0 &&
                (S_ISREG(st.st_mode) || S_ISBLK(st.st_mode)))
                return true;
            continue;
        }
        char *slash = strrchr(name, '/');
        const char *last = slash ? slash + 1 : name;
        if (!*last || strcmp(last, ".") == 0 || strcmp(last, "..") == 0)
            continue;
        char file[NAME_MAX + 1];
        if (snprintf(file, sizeof(file), "%s", last) >= (int)sizeof(file))
            continue;
        name[last - name] = 0;
        if (find_below(grants->directories[i], name, out, &st) != 0 || !S_ISDIR(st.st_mode))
            continue;
        size_t used = strlen(out);
        if (snprintf(out + used, PATH_MAX - used, "%s%s", used > 1 ? "/" : "", file) <
            (int)(PATH_MAX - used))
            return true;
    }
    return false;
}

// ---- what is missing ----

struct missing {
    char text[420]; // options, each with a space before it
    bool cut;
};

// Adds an option that a user can paste into a shell. A peer chose the value, so it is quoted: it
// must neither run as a command nor control the terminal.
static void add_missing(struct missing *missing, const char *option, const char *id,
                        const char *value, const char *otherwise)
{
    char one[300];
    bool printable = true;
    for (const char *p = value; *p; p++)
        printable = printable && *p >= ' ' && *p < 127 && *p != '\'';
    const char *quote = shell_is_plain(value) ? "" : "'";
    int n = printable
                ? snprintf(one, sizeof(one), " --%s %s%s%s%s", option, quote, id, value, quote)
                : snprintf(one, sizeof(one), " --%s %s%s", option, id, otherwise);
    size_t used = strlen(missing->text);
    if (n >= (int)sizeof(one) || used + (size_t)n >= sizeof(missing->text))
        missing->cut = true;
    else
        strcpy(missing->text + used, one);
}

// Writes a path in the form that --disk expects: with each comma doubled.
static void write_path(const char *path, char *out, size_t size)
{
    size_t used = 0;
    for (; *path && used + 2 < size; path++) {
        out[used++] = *path;
        if (*path == ',')
            out[used++] = ',';
    }
    out[used] = 0;
}

static void write_user_net(const struct offered_nic *net, char *out, size_t size)
{
    int n = snprintf(out, size, "user%s%s", net->forwards.unchecked ? "," : "",
                     net->forwards.unchecked ? net->forwards.unchecked : "");
    for (const char *at = net->allow.unchecked; at && *at && n > 0 && (size_t)n < size;) {
        int length = (int)strcspn(at, ",");
        n += snprintf(out + n, size - (size_t)n, ",allow=%.*s", length, at);
        at += length + (at[length] == ',');
    }
}

static void write_net(const struct offered_nic *net, char *out, size_t size)
{
    if (net->kind == NET_TAP)
        snprintf(out, size, "tap=%s", net->interface.unchecked);
    else if (net->kind == NET_MACVTAP)
        snprintf(out, size, "macvtap=%s", net->interface.unchecked);
    else if (net->kind == NET_NAMED)
        snprintf(out, size, "%s%s%s", net->interface.unchecked, net->forwards.unchecked ? "," : "",
                 net->forwards.unchecked ? net->forwards.unchecked : "");
    else if (net->kind == NET_SOCKET)
        snprintf(out, size, "socket=%s%s", net->interface.unchecked, net->listens ? ",listen" : "");
    else
        write_user_net(net, out, size);
}

// ---- devices ----

// Adds the option that allows the disk.
static void add_missing_disk(struct missing *missing, unsigned number,
                             const struct offered_disk *disk)
{
    char path[PATH_MAX], id[32];
    write_path(disk->path.unchecked, path, sizeof(path));
    if (disk->base.unchecked) {
        size_t used = strlen(path);
        used += (size_t)snprintf(path + used, sizeof(path) - used, ",base=");
        if (used < sizeof(path))
            write_path(disk->base.unchecked, path + used, sizeof(path) - used);
    }
    if (disk->is_qcow2)
        snprintf(path + strlen(path), sizeof(path) - strlen(path), ",format=qcow2");
    snprintf(id, sizeof(id), "disk%u=", number);
    add_missing(missing, "disk", id, path, "FILE");
}

static void grants_take_disk_options(const struct disk_config *from, struct disk_config *disk)
{
    if (!machine_limits_are_none(&from->limits))
        disk->limits = from->limits;
    if (from->reconnect_delay.limited)
        disk->reconnect_delay = from->reconnect_delay;
    if (from->cache != BLOCK_CACHE_WRITEBACK)
        disk->cache = from->cache;
    disk->no_backup |= from->no_backup;
    disk->size = disk->read_only ? 0 : from->size;
}

static bool grants_allow_backing(const void *grants, const char *named, char path[PATH_MAX])
{
    return is_allowed(grants, named, false, path);
}

// With the wrong format, the guest would see other contents, and destroy the file.
static int grants_apply_format(const struct grants *grants, const struct disk_config *granted,
                               bool is_qcow2, struct disk_config *disk, struct error *err)
{
    if (granted && granted->is_qcow2 != is_qcow2)
        return error_set(err, EINVAL,
                         "disk%u is %s, but you specified a different format for its file '%s'. If "
                         "that file contains the same disk, add ',format=%s' to its --disk option",
                         disk->number, is_qcow2 ? "qcow2" : "raw", granted->path,
                         is_qcow2 ? "qcow2" : "raw");
    if (!is_qcow2)
        return 0;
    if (granted)
        return disk_config_take_format(disk, granted, err);
    disk->is_qcow2 = true;
    disk->is_raw = false;
    return qcow2_chain_allow_backing(disk, grants_allow_backing, grants, err);
}

static int apply_disk(const struct grants *grants, const struct offered_disk *offered,
                      struct disk_config *disk, struct missing *missing, struct error *err)
{
    char path[PATH_MAX], base[PATH_MAX];
    const struct disk_config *granted = machine_config_find_disk(&grants->devices, disk->number);
    // With --config, that file decides whether the disk has a base, because a migration may have
    // flattened the overlay.
    bool has_base = offered->base.unchecked && !(grants->config && granted && !granted->base);
    bool allowed = !granted && !block_nbd_is_address(offered->path.unchecked) &&
                   is_allowed(grants, offered->path.unchecked, false, path);
    bool base_allowed = has_base && ((granted && granted->base) ||
                                     is_allowed(grants, offered->base.unchecked, false, base));
    if ((!granted && !allowed) || (has_base && !base_allowed)) {
        add_missing_disk(missing, disk->number, offered);
        return 0;
    }
    if (granted && granted->read_only && !disk->read_only)
        return error_set(err, EACCES,
                         "the machine needs write access to disk%u, but '%s' is read-only here",
                         disk->number, granted->path);
    if (granted)
        grants_take_disk_options(granted, disk);
    int r = set_path(&disk->path, granted ? granted->path : path, err);
    if (r == 0 && has_base)
        r = set_path(&disk->base, granted && granted->base ? granted->base : base, err);
    return r ? r : grants_apply_format(grants, granted, offered->is_qcow2, disk, err);
}

// Returns the "user" network for a NIC without an option: the recorded one, or one without ports.
// Returns NULL if the machine would silently lose a port or a rule.
static const struct net_config *grants_choose_user_net(const struct offered_nic *offered,
                                                       const struct net_config *recorded)
{
    static const struct net_config plain = {.kind = NET_USER, .queues = 1};
    const struct net_config *net = recorded && recorded->kind == NET_USER ? recorded : &plain;
    const char *allow = offered->allow.unchecked;
    if (allow && *allow && !port_forwards_cover(allow, net->allow)) // the record allows more
        return NULL;
    return net_reach_is_usual(net->allow) && // only an option lets a guest reach this host
                   port_forwards_cover(net->forwards, offered->forwards.unchecked) &&
                   port_forwards_cover(net->allow, offered->allow.unchecked)
               ? net
               : NULL;
}

// Gives an allowed NIC its recorded ports. Returns NULL if the machine would silently lose a port.
static const struct net_config *grants_keep_ports(const struct offered_nic *offered,
                                                  const struct net_config *recorded,
                                                  struct net_config *allowed)
{
    if (recorded && recorded->kind == NET_NAMED && allowed->kind == NET_NAMED)
        allowed->forwards = recorded->forwards;
    return port_forwards_cover(allowed->forwards, offered->forwards.unchecked) ? allowed : NULL;
}

static bool net_is_allowed(const struct grants *grants, const struct offered_nic *net)
{
    for (unsigned i = 0; i < grants->net_count; i++) {
        const char *pattern;
        if (grants_split_net_pattern(grants->nets[i], &pattern) == net->kind &&
            (net->kind == NET_USER || fnmatch(pattern, net->interface.unchecked, 0) == 0))
            return true;
    }
    return false;
}

static int grants_connect_net(const struct net_config *granted, struct net_config *net,
                              struct error *err)
{
    // With a tap, the number of queues stays as the guest knows it.
    if (!net_has_tap(granted))
        net->queues = 1;
    if (!machine_limits_are_none(&granted->limits))
        net->limits = granted->limits;
    nic_rules_override(&net->rules, &granted->rules);
    net->kind = granted->kind;
    net->listens = granted->listens;
    int r = machine_config_set_text(&net->interface, granted->interface, err);
    if (r == 0)
        r = machine_config_set_text(&net->forwards, granted->forwards, err);
    return r ? r : machine_config_set_text(&net->allow, granted->allow, err);
}

static int apply_net(const struct grants *grants, const struct offered_nic *offered,
                     const struct machine_config *record, struct net_config *net,
                     struct missing *missing, struct error *err)
{
    char path[PATH_MAX], id[32];
    const struct net_config *recorded = machine_config_find_net(record, net->number);
    struct net_config allowed = {
        .kind = offered->kind,
        .listens = offered->listens,
        .interface = offered->kind == NET_SOCKET ? path : offered->interface.unchecked};
    const struct net_config *granted = machine_config_find_net(&grants->devices, net->number);
    // An option that only changes a NIC's ports must not let the guest reach more than before.
    if (granted && !grants->config && granted->kind == NET_USER && !granted->allow &&
        offered->allow.unchecked && *offered->allow.unchecked)
        return error_set(
            err, EACCES,
            "net%u has allow rules, so --net net%u=user must include a rule too, such as "
            "',allow=none'. To lift the restrictions, add ',allow=internet,allow=private'",
            net->number, net->number);
    if (!granted && offered->kind == NET_SOCKET &&
        is_allowed(grants, offered->interface.unchecked, true, path))
        granted = &allowed;
    if (!granted && net_is_allowed(grants, offered))
        granted = offered->kind == NET_USER ? grants_choose_user_net(offered, recorded)
                                            : grants_keep_ports(offered, recorded, &allowed);
    if (granted)
        return grants_connect_net(granted, net, err);
    write_net(offered, path, sizeof(path));
    snprintf(id, sizeof(id), "net%u=", net->number);
    add_missing(missing, "net", id, path, "KIND");
    return 0;
}

static int apply_vsock(const struct grants *grants, struct claim socket, struct vsock_config *vsock,
                       struct missing *missing, struct error *err)
{
    char path[PATH_MAX], id[40];
    const struct vsock_config *granted = &grants->devices.vsock;
    if (granted->socket && granted->cid != vsock->cid)
        return error_set(err, EACCES, "vsock CID mismatch: the machine uses %u, not %u", vsock->cid,
                         granted->cid);
    if (granted->socket)
        return set_path(&vsock->socket, granted->socket, err);
    if (is_allowed(grants, socket.unchecked, true, path))
        return set_path(&vsock->socket, path, err);
    snprintf(id, sizeof(id), "cid=%u,socket=", vsock->cid);
    add_missing(missing, "vsock", id, socket.unchecked, "PATH");
    return 0;
}

// The file with the UEFI variables gets the contents that come with the machine. Allowed
// directories don't help here, because the file may not exist yet.
static int apply_firmware_vars(const struct grants *grants, struct claim file,
                               struct machine_config *config, struct missing *missing,
                               struct error *err)
{
    const char *granted = grants->devices.firmware_vars;
    if (!file.unchecked)
        return 0;
    if (granted || grants->config)
        return machine_config_set_text(&config->firmware_vars, granted, err);
    add_missing(missing, "firmware-vars", "", file.unchecked, "FILE");
    return 0;
}

// Takes the images of --config, and checks the sizes, which the sender must not exceed.
static int grants_apply_machine(const struct machine_config *granted, struct machine_config *config,
                                struct error *err)
{
    if (!machine_size_fits(config, granted))
        return error_set(err, EACCES,
                         "the machine has %u vCPUs and %llu MiB of memory, but the local "
                         "configuration specifies %u vCPUs and %llu MiB",
                         config->cpus, (unsigned long long)config->memory >> 20, granted->cpus,
                         (unsigned long long)granted->memory >> 20);
    if (cpu_model_is_nested(config->cpu_model) && !cpu_model_is_nested(granted->cpu_model))
        return error_set(err, EACCES,
                         "the machine uses nested virtualization, but the local configuration "
                         "doesn't enable it");
    if (!granted->kernel && !config->firmware)
        return error_set(err, EINVAL, "the machine's local configuration doesn't specify a kernel");
    int r = machine_config_set_text(&config->kernel, granted->kernel, err);
    return r ? r : machine_config_set_text(&config->initrd, granted->initrd, err);
}

void grants_take_settings(const struct machine_config *record, struct machine_config *config)
{
    if (!record)
        return;
    config->restart = record->restart;
    config->restart_limit = record->restart_limit;
    config->temporary = record->temporary;
    config->force = record->force;
    config->tuning = record->tuning;
    config->cpu_time = record->cpu_time;
    // The machine's maximum may have been lowered since this host saved its configuration.
    machine_size_trim_cpu_time(config, machine_size_possible_cpus(config));
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct disk_config *disk = &config->disks[i];
        const struct disk_config *recorded = machine_config_find_disk(record, disk->number);
        if (recorded)
            grants_take_disk_options(recorded, disk);
        // The next start would grow another disk that has this number now.
        if (recorded && !disk_identity_same_disk(&recorded->identity, &disk->identity))
            disk->size = 0;
    }
    for (unsigned i = 0; i < config->net_count; i++) {
        const struct net_config *recorded = machine_config_find_net(record, config->nets[i].number);
        if (!recorded)
            continue;
        config->nets[i].limits = recorded->limits;
        config->nets[i].rules = recorded->rules;
    }
}

int grants_apply(const struct grants *grants, const struct machine_offer *offer,
                 const struct machine_config *record, struct machine_config *config,
                 const char *origin, const char *command, struct error *err)
{
    struct missing missing = {0};
    int r = grants->config ? grants_apply_machine(&grants->devices, config, err) : 0;
    if (r == 0)
        r = apply_firmware_vars(grants, offer->firmware_vars, config, &missing, err);
    for (unsigned i = 0; i < config->disk_count && r == 0; i++) {
        struct disk_config *disk = &config->disks[i];
        r = *disk->path ? 0 : apply_disk(grants, &offer->disks[i], disk, &missing, err);
        if (!block_nbd_is_address(disk->path))
            disk->reconnect_delay = (struct reconnect_delay){0};
    }
    for (unsigned i = 0; i < offer->hardware.nic_count && r == 0; i++)
        r = apply_net(grants, &offer->nics[i], record, &config->nets[i], &missing, err);
    if (offer->hardware.vsock_cid && r == 0)
        r = apply_vsock(grants, offer->vsock, &config->vsock, &missing, err);
    if (r)
        return r;
    if (missing.text[0] || missing.cut)
        return error_set(err, EACCES,
                         "%s uses files or networks that you haven't allowed it to access. To "
                         "allow them, rerun `ferry %s` with:%s%s",
                         origin, command, missing.text, missing.cut ? " ..." : "");
    if (!config->kernel && !config->firmware)
        return error_set(err, EINVAL, "%s doesn't specify a kernel or firmware", origin);
    // Two devices may now use the same file.
    return machine_config_check(config, err);
}
