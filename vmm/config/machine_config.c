#include "vmm/config/machine_config.h"

#include <inttypes.h>
#include <limits.h>
#include <net/if.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/units.h"
#include "devices/block/block_nbd.h"
#include "devices/net/net_mac.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/config/machine_size.h"
#include "vmm/layout.h"

// The command line has 64 KiB below 1 MiB, including its terminating zero (vmm/layout.h). "_PORT"
// is appended to the path of a vsock, which must still fit into a socket address.
enum { APPEND_LIMIT = 65535, SOCKET_PATH_LIMIT = 96 };

const uint32_t config_sector_sizes[] = {512, 4096, 0};
const char *const config_disk_cache_names[] = {[BLOCK_CACHE_WRITEBACK] = "writeback",
                                               [BLOCK_CACHE_NONE] = "none",
                                               [BLOCK_CACHE_UNSAFE] = "unsafe",
                                               [BLOCK_CACHE_WRITETHROUGH] = "writethrough",
                                               NULL};

// Returns the index of a name in a list that ends with NULL, or -1 if the list does not contain it.
int config_find_name(const char *const *names, const char *text, size_t length)
{
    for (int i = 0; names[i]; i++)
        if (strlen(names[i]) == length && memcmp(names[i], text, length) == 0)
            return i;
    return -1;
}

#define BUILTIN_DEFAULT(name, position, id, create, key, is_on, ...) config->key = (is_on);

int machine_config_init(struct machine_config *config)
{
    *config = (struct machine_config){
        .cpus = 1,
        .memory = UINT64_C(512) << 20,
        .on_reboot = ON_REBOOT_RESTART,
        .on_triple_fault = ON_TRIPLE_FAULT_CRASH,
        .append = strdup(""),
        .cpu_model = strdup("host"),
    };
    BUILTIN_DEVICE_TABLE(BUILTIN_DEFAULT, BUILTIN_SKIP)
    if (!config->append || !config->cpu_model) {
        machine_config_free(config);
        return -ENOMEM;
    }
    return 0;
}

void config_free_disk(struct disk_config *disk)
{
    free(disk->path);
    free(disk->base);
    disk->path = disk->base = NULL;
    disk_config_clear_backing(disk);
}

void config_clear_disks(struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        config_free_disk(&config->disks[i]);
    config->disk_count = 0;
}

void config_free_net(struct net_config *net)
{
    free(net->interface);
    free(net->forwards);
    free(net->allow);
    *net = (struct net_config){.kind = NET_NONE};
}

void config_clear_nets(struct machine_config *config)
{
    for (unsigned i = 0; i < config->net_count; i++)
        config_free_net(&config->nets[i]);
    config->net_count = 0;
}

void machine_config_remove_disk(struct machine_config *config, unsigned index)
{
    config_free_disk(&config->disks[index]);
    config->disk_count--;
    memmove(&config->disks[index], &config->disks[index + 1],
            (config->disk_count - index) * sizeof(config->disks[0]));
    machine_config_trim_boot(config);
}

void machine_config_remove_net(struct machine_config *config, unsigned index)
{
    config_free_net(&config->nets[index]);
    config->net_count--;
    memmove(&config->nets[index], &config->nets[index + 1],
            (config->net_count - index) * sizeof(config->nets[0]));
}

void machine_config_free(struct machine_config *config)
{
    config_clear_disks(config);
    config_clear_nets(config);
    config_clear_shares(config);
    free(config->kernel);
    free(config->initrd);
    free(config->append);
    free(config->firmware_vars);
    machine_config_clear_oem_strings(config);
    free(config->secret_oem_string);
    free(config->cpu_model);
    free(config->vsock.socket);
    json_decref(config->path_rules);
    *config = (struct machine_config){0};
}

// ---- disks and networks ----

struct disk_config *machine_config_find_disk(const struct machine_config *config, unsigned number)
{
    for (unsigned i = 0; config && i < config->disk_count; i++)
        if (config->disks[i].number == number)
            return (struct disk_config *)&config->disks[i];
    return NULL;
}

struct net_config *machine_config_find_net(const struct machine_config *config, unsigned number)
{
    for (unsigned i = 0; config && i < config->net_count; i++)
        if (config->nets[i].number == number && config->nets[i].kind != NET_NONE)
            return (struct net_config *)&config->nets[i];
    return NULL;
}

static bool net_number_is_free(const struct machine_config *config, unsigned number)
{
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].number == number)
            return false;
    return true;
}

// Takes ownership of `disk` and its strings, also on failure.
int config_add_disk(struct machine_config *config, struct disk_config *disk, struct error *err)
{
    if (!disk->path) {
        config_free_disk(disk);
        return error_set(err, ENOMEM, "out of memory");
    }
    if (config->disk_count == MACHINE_DISKS_LIMIT) {
        config_free_disk(disk);
        return error_set(err, EINVAL, "too many disks (maximum: %d)", MACHINE_DISKS_LIMIT);
    }
    struct disk_config *added = &config->disks[config->disk_count];
    *added = *disk;
    if (added->number == DEVICE_NUMBER_ANY)
        for (added->number = 0; machine_config_find_disk(config, added->number);)
            added->number++;
    if (machine_config_find_disk(config, added->number)) {
        unsigned number = added->number;
        config_free_disk(disk);
        return error_set(err, EINVAL, "duplicate device ID 'disk%u'", number);
    }
    config->disk_count++;
    return 0;
}

// Takes ownership of `net` and its strings, also on failure.
int config_add_net(struct machine_config *config, struct net_config *net, struct error *err)
{
    int r = 0;
    if ((net_has_tap(net) || net->kind == NET_SOCKET) && !net->interface)
        r = error_set(err, ENOMEM, "out of memory");
    else if (config->net_count == MACHINE_NETS_LIMIT)
        r = error_set(err, EINVAL, "too many NICs (maximum: %d)", MACHINE_NETS_LIMIT);
    if (r == 0 && net->number == DEVICE_NUMBER_ANY)
        for (net->number = 0; !net_number_is_free(config, net->number);)
            net->number++;
    if (r == 0 && !net_number_is_free(config, net->number))
        r = error_set(err, EINVAL, "duplicate device ID 'net%u'", net->number);
    if (r == 0)
        config->nets[config->net_count++] = *net;
    else
        config_free_net(net);
    return r;
}

int machine_config_parse_restart(const char *text, enum restart_policy *restart, unsigned *limit,
                                 struct error *err)
{
    enum { LIMIT = 1000000 };
    const char *colon = strchr(text, ':');
    size_t length = colon ? (size_t)(colon - text) : strlen(text);
    int found = config_find_name(machine_restart_names, text, length);
    uint64_t number = 0;
    if (found < 0 || (colon && (found != RESTART_ON_FAILURE ||
                                units_parse_number(colon + 1, LIMIT, &number) || !number)))
        return error_set(err, EINVAL,
                         "invalid restart policy '%.40s': expected no, on-failure, on-failure:N "
                         "(up to N consecutive restarts), always, unless-stopped or on-boot",
                         text);
    *restart = (enum restart_policy)found;
    *limit = (unsigned)number;
    return 0;
}

const char *machine_config_network_name(const struct machine_config *config)
{
    return config->network_name[0] ? config->network_name : config->name;
}

void machine_config_net_mac(const struct machine_config *config, unsigned index, uint8_t mac[6])
{
    static const uint8_t derived[6];
    if (memcmp(config->nets[index].mac, derived, 6) == 0)
        net_mac_derive(config->name, config->nets[index].number, mac);
    else
        memcpy(mac, config->nets[index].mac, 6);
}

// ---- checks ----

static int check_size_and_base(const struct disk_config *disk, struct error *err)
{
    if (!disk->size && !disk->base)
        return 0;
    if (block_nbd_is_address(disk->path) || (disk->base && block_nbd_is_address(disk->base)))
        return error_set(err, EINVAL, "disk '%s': size= and base= are only supported for files",
                         disk->path);
    if (disk->size % 512)
        return error_set(
            err, EINVAL,
            "disk '%s': the size must be a multiple of 512 bytes (for GiB, add a unit: 20G)",
            disk->path);
    if (disk->size && disk->read_only)
        return error_set(err, EINVAL, "disk '%s': size= and ro cannot be used together",
                         disk->path);
    if (disk->base && (!*disk->base || strcmp(disk->base, disk->path) == 0))
        return error_set(err, EINVAL, "disk '%s': base= must refer to a different image",
                         disk->path);
    return 0;
}

static int check_disks(const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *a = &config->disks[i];
        if (!a->path || !*a->path)
            return error_set(err, EINVAL, "disk %u has no path", i);
        struct block_nbd_endpoint endpoint;
        if (block_nbd_is_address(a->path) && block_nbd_parse(a->path, &endpoint, err) < 0)
            return -EINVAL;
        if (a->reconnect_delay.limited && !disk_config_is_served(a))
            return error_set(err, EINVAL, "disk '%s': reconnect-delay only applies to NBD disks",
                             a->path);
        int r = check_size_and_base(a, err);
        if (r)
            return r;
        r = disk_config_check_format(a, err);
        if (r)
            return r;
        for (unsigned j = 0; j < i; j++) {
            const struct disk_config *b = &config->disks[j];
            if (strcmp(a->path, b->path) == 0 && !(a->read_only && b->read_only))
                return error_set(
                    err, EINVAL,
                    "duplicate disk '%s'. To attach it twice, make both read-only with ',ro'",
                    a->path);
        }
    }
    return 0;
}

static int check_nets(const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < config->net_count; i++) {
        const struct net_config *a = &config->nets[i];
        if (a->kind == NET_NONE && config->net_count > 1)
            return error_set(err, EINVAL, "network 'none' cannot be combined with other networks");
        if (a->kind == NET_NONE)
            continue;
        if ((a->kind == NET_TAP || a->kind == NET_MACVTAP) &&
            (!a->interface || !*a->interface || strlen(a->interface) >= IFNAMSIZ ||
             strpbrk(a->interface, "/ \t\n")))
            return error_set(err, EINVAL, "invalid network interface name '%s'",
                             a->interface ? a->interface : "");
        if (a->kind == NET_SOCKET && strlen(a->interface) > SOCKET_PATH_LIMIT)
            return error_set(err, EINVAL, "the network socket path is too long (maximum: %d bytes)",
                             SOCKET_PATH_LIMIT);
        uint8_t mac[6], other[6];
        machine_config_net_mac(config, i, mac);
        for (unsigned j = 0; j < i; j++) {
            machine_config_net_mac(config, j, other);
            const struct net_config *b = &config->nets[j];
            if (a->kind == NET_TAP && b->kind == NET_TAP && strcmp(a->interface, b->interface) == 0)
                return error_set(err, EINVAL, "duplicate tap device '%s'", a->interface);
            if (memcmp(mac, other, 6) == 0)
                return error_set(err, EINVAL, "NICs %u and %u have the same MAC address", j, i);
        }
    }
    return 0;
}

int machine_config_check(const struct machine_config *config, struct error *err)
{
    if (!name_is_valid(config->name))
        return error_set(err, EINVAL, "invalid machine name '%s': expected " NAME_RULE,
                         config->name);
    int r = machine_config_check_texts(config, err) ?: config_check_firmware(config, err);
    if (r)
        return r;
    if (config->initrd && !*config->initrd)
        return error_set(err, EINVAL, "the initrd path is empty");
    if (config->cpus < 1 || config->cpus > MACHINE_CPUS_LIMIT)
        return error_set(err, EINVAL, "invalid vCPU count %u: expected 1 to %d", config->cpus,
                         MACHINE_CPUS_LIMIT);
    char size[32];
    if (config->memory < LAYOUT_RAM_MINIMUM || config->memory > MACHINE_MEMORY_LIMIT)
        return error_set(
            err, EINVAL,
            "invalid memory size %s: must be between 16 MiB and 64 TiB (for example, 512M or 4G)",
            units_format_size(config->memory, size, sizeof(size)));
    if (config->memory % 4096)
        return error_set(err, EINVAL,
                         "invalid memory size %" PRIu64 ": must be a multiple of 4096 bytes",
                         config->memory);
    if (strlen(config->append) > APPEND_LIMIT)
        return error_set(err, EINVAL, "the kernel command line is too long (maximum: %d bytes)",
                         APPEND_LIMIT);
    if (!*config->cpu_model)
        return error_set(err, EINVAL, "the CPU model must not be empty (default: host)");
    if (config->vsock.socket && strlen(config->vsock.socket) > SOCKET_PATH_LIMIT)
        return error_set(err, EINVAL, "the vsock path is too long (maximum: %d bytes)",
                         SOCKET_PATH_LIMIT);
    if (cpu_settings_check(&config->cpu_time, machine_size_possible_cpus(config), err) != 0 ||
        host_tuning_check(config, err) != 0)
        return -EINVAL;
    r = check_disks(config, err);
    if (!r)
        r = check_nets(config, err);
    return r ? r : config_check_shares(config, err);
}
