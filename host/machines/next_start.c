#include "host/machines/next_start.h"

#include <string.h>

#include "host/machines/machine_files.h"
#include "vmm/config/machine_slots.h"
#include "vmm/config/nic_changes.h"

// The target chooses these members. All others migrate, also those that are added in future.
#define HOST_MEMBERS                                                                               \
    (CONFIG_NAME | CONFIG_UUID | CONFIG_KERNEL | CONFIG_INITRD | CONFIG_FIRMWARE |                 \
     CONFIG_FIRMWARE_VARS | CONFIG_TEMPORARY | CONFIG_DEVICES)

static void next_start_merge_limits(struct rate_limits *next, const struct rate_limits *now,
                                    const struct rate_limits *later)
{
    if (memcmp(now, later, sizeof(*now)) != 0)
        *next = *later;
}

static void next_start_merge_disk(struct disk_config *next, const struct disk_config *now,
                                  const struct disk_config *later)
{
    if (now->slot != later->slot)
        next->slot = later->slot;
    if (now->size != later->size)
        next->size = later->size;
    if (now->no_backup != later->no_backup)
        next->no_backup = later->no_backup;
    if (now->cache != later->cache)
        next->cache = later->cache;
    if (now->sector_size != later->sector_size)
        next->sector_size = later->sector_size;
    if (strcmp(now->serial, later->serial) != 0)
        strcpy(next->serial, later->serial);
    if (now->reconnect_delay.limited != later->reconnect_delay.limited ||
        now->reconnect_delay.ns != later->reconnect_delay.ns)
        next->reconnect_delay = later->reconnect_delay;
    next_start_merge_limits(&next->limits, &now->limits, &later->limits);
}

// The target saves exactly the disks that arrive, because its inventory is derived from the
// configuration.
static void next_start_merge_disks(struct machine_config *next,
                                   const struct machine_config *running,
                                   const struct machine_config *saved)
{
    for (unsigned i = 0; i < next->disk_count; i++) {
        const struct disk_config *now = machine_config_find_disk(running, next->disks[i].number);
        const struct disk_config *later = now ? machine_config_match_disk(saved, now) : NULL;
        if (later && now->read_only == later->read_only)
            next_start_merge_disk(&next->disks[i], now, later);
    }
    machine_config_trim_boot(next);
}

static int next_start_merge_nic(struct net_config *next, const struct net_config *now,
                                const struct net_config *later, struct error *err)
{
    const struct nic_rules *old = &now->rules, *new = &later->rules;
    struct nic_rules rules = next->rules;
    if (now->slot != later->slot)
        next->slot = later->slot;
    next_start_merge_limits(&next->limits, &now->limits, &later->limits);
    next->link_down = later->link_down;
    if (old->limits_ports != new->limits_ports || old->open_count != new->open_count ||
        memcmp(old->open, new->open, old->open_count * sizeof(*old->open)) != 0)
        rules = *new;
    rules.address = old->address != new->address ? new->address : next->rules.address;
    rules.is_router = old->is_router != new->is_router ? new->is_router : next->rules.is_router;
    next->rules = rules;
    if (net_config_same_connection(next, now) && !net_config_same_connection(now, later))
        return net_config_reconnect(next, later, err);
    // A NIC that the migration moved remains on its new network. Pending changes to its published
    // ports still apply, unless the migration set other ports or the network can't publish any.
    const bool follows = net_config_same_ports(next, now) && !net_config_same_ports(now, later) &&
                         (next->forwards || machine_files_can_publish(next));
    return follows ? net_config_take_ports(next, later, err) : 0;
}

static int next_start_merge_nics(struct machine_config *next, const struct machine_config *arrived,
                                 const struct machine_config *running,
                                 const struct machine_config *saved, struct error *err)
{
    int r = machine_config_reset(next, CONFIG_NETS, err);
    for (unsigned i = 0; i < saved->net_count && !r; i++) {
        const struct net_config *later = &saved->nets[i];
        const struct net_config *now = machine_config_find_net(running, later->number);
        const struct net_config *nic = machine_config_find_net(arrived, later->number);
        const bool is_plugged = nic && now && later->kind != NET_NONE &&
                                memcmp(now->mac, later->mac, sizeof(now->mac)) == 0;
        r = machine_config_append_net(next, is_plugged ? nic : later, later->number, err);
        if (!r && is_plugged)
            r = next_start_merge_nic(&next->nets[i], now, later, err);
    }
    return r;
}

// A device that only waits for the next start gives way to a disk that was plugged into its slot.
static void next_start_keep_disk_slots(struct machine_config *next,
                                       const struct machine_config *arrived)
{
    uint32_t used = 0;
    for (unsigned i = 0; i < next->disk_count; i++)
        used |= UINT32_C(1) << next->disks[i].slot;
    for (unsigned i = 0; i < BUILTIN_DEVICES; i++)
        if (!arrived->builtin_slots[i] && used >> next->builtin_slots[i] & 1)
            next->builtin_slots[i] = 0;
    for (unsigned i = 0; i < next->net_count; i++)
        if (!machine_config_find_net(arrived, next->nets[i].number) &&
            used >> next->nets[i].slot & 1)
            next->nets[i].slot = 0;
    for (unsigned i = 0; i < next->share_count; i++)
        if (used >> next->shares[i].slot & 1)
            next->shares[i].slot = 0;
}

static int next_start_apply(struct machine_config *next, const struct machine_config *arrived,
                            const struct machine_config *running,
                            const struct machine_config *saved, struct error *err)
{
    int r = machine_config_copy(next, arrived, err);
    next->boot_size = (struct boot_size){0};
    if (r || !saved)
        return r;
    config_members changed = machine_config_differences(running, saved);
    // A change of the firmware doesn't migrate, so the kernel must keep its command line.
    if (changed & CONFIG_FIRMWARE)
        changed &= ~(config_members)CONFIG_APPEND;
    r = machine_config_take(next, saved, changed & ~(HOST_MEMBERS | CONFIG_BOOT_SIZE), err);
    if (!r)
        r = next_start_merge_nics(next, arrived, running, saved, err);
    if (r)
        return r;
    next_start_merge_disks(next, running, saved);
    next_start_keep_disk_slots(next, arrived);
    return 0;
}

int next_start_merge(struct machine_config *next, const struct machine_config *arrived,
                     const struct machine_config *running, const struct machine_config *saved,
                     struct error *err)
{
    return next_start_apply(next, arrived, running, saved, err) || machine_config_check(next, err)
               ? error_prefix(err, "cannot apply pending changes")
               : 0;
}

int next_start_merge_on_host(struct machine_config *next, const struct machine_config *copy,
                             const struct machine_config *running,
                             const struct machine_config *saved, struct error *err)
{
    const config_members changed = machine_config_differences(running, saved);
    int r = next_start_merge(next, copy, running, saved, err);
    if (r || changed & CONFIG_FIRMWARE)
        return r;
    return machine_config_take(next, saved, changed & (CONFIG_KERNEL | CONFIG_INITRD), err);
}

void next_start_forget_details(struct machine_config *config)
{
    machine_slots_sort_disks(config); // a running machine lists hot-plugged disks last
    machine_slots_forget(config);
    config->boot_size = (struct boot_size){0};
    for (unsigned i = 0; i < config->disk_count; i++)
        config->disks[i].size = 0;
}

config_members next_start_differences(const struct machine_config *a,
                                      const struct machine_config *b)
{
    struct machine_config first = *a, second = *b; // share their strings
    next_start_forget_details(&first);
    next_start_forget_details(&second);
    return machine_config_differences(&first, &second);
}

void next_start_list_changes(const struct machine_config *running,
                             const struct machine_config *saved, char *list, size_t size)
{
    auto_config struct machine_config next = {0};
    *list = 0;
    if (next_start_apply(&next, running, running, saved, &(struct error){0}) == 0)
        config_members_format(next_start_differences(running, &next), list, size);
}
