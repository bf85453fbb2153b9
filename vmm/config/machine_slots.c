#include "vmm/config/machine_slots.h"

#include <string.h>

#include "vmm/config/machine_config_internal.h"

#define BUILTIN_ID(name, position, id, ...)                     [position] = (id),
#define BUILTIN_IS_SET(name, position, id, create, member, ...) [position] = config->member,

const char *const machine_builtin_ids[BUILTIN_DEVICES + 1] = {
    BUILTIN_DEVICE_TABLE(BUILTIN_ID, BUILTIN_ID)};

bool machine_config_has_builtin(const struct machine_config *config, enum builtin_device device)
{
    const bool present[BUILTIN_DEVICES] = {BUILTIN_DEVICE_TABLE(BUILTIN_IS_SET, BUILTIN_IS_SET)};
    return present[device];
}

// The host bridge, and the LPC bridge of a machine with firmware.
static uint32_t slots_of_chipset(const struct machine_config *config)
{
    return 1 | (config->firmware ? UINT32_C(1) << (SLOT_LIMIT - 1) : 0);
}

// Adds a device's slot to `used`. If another device has that slot, the device loses it.
static void slots_keep(uint32_t *used, unsigned *slot)
{
    if (*used >> *slot & 1)
        *slot = 0;
    *used |= UINT32_C(1) << *slot;
}

// Two devices can have the same slot after two configurations were merged. NICs come first, because
// their names depend on their slots. Returns the set of used slots.
static uint32_t slots_keep_all(struct machine_config *config)
{
    uint32_t used = slots_of_chipset(config);
    if (config->boot_size.max_memory > config->boot_size.memory)
        used |= UINT32_C(1) << MEMORY_DEVICE_SLOT;
    for (unsigned i = 0; i < config->net_count; i++)
        slots_keep(&used, &config->nets[i].slot);
    for (unsigned i = 0; i < BUILTIN_DEVICES; i++) {
        if (!machine_config_has_builtin(config, i))
            config->builtin_slots[i] = 0;
        slots_keep(&used, &config->builtin_slots[i]);
    }
    for (unsigned i = 0; i < config->share_count; i++)
        slots_keep(&used, &config->shares[i].slot);
    for (unsigned i = 0; i < config->disk_count; i++)
        slots_keep(&used, &config->disks[i].slot);
    return used;
}

uint32_t machine_slots_used(const struct machine_config *config)
{
    struct machine_config copy = *config;
    return slots_keep_all(&copy);
}

// Gives the lowest free slot above `above` to a device without a slot, if there is one.
static void slots_take(uint32_t *used, unsigned *slot, unsigned above)
{
    for (unsigned next = above + 1; !*slot && next < SLOT_LIMIT; next++)
        if (!(*used >> next & 1))
            *slot = next;
    *used |= UINT32_C(1) << *slot;
}

// Returns the highest slot below `limit` among the first `count` disks, or 0.
static unsigned slots_find_last_disk(const struct machine_config *config, unsigned count,
                                     unsigned limit)
{
    unsigned last = 0;
    for (unsigned i = 0; i < count; i++)
        if (config->disks[i].slot < limit && config->disks[i].slot > last)
            last = config->disks[i].slot;
    return last;
}

static void slots_assign_disk(struct machine_config *config, unsigned index, uint32_t *used)
{
    unsigned *slot = &config->disks[index].slot;
    unsigned above = SEED_SLOT;
    // There may be no slot above an ISO image, to which libvirt's adapter gives the last slots.
    while (!*slot && above) {
        above = slots_find_last_disk(config, index, above);
        slots_take(used, slot, above);
    }
    for (unsigned i = index + 1; i < config->disk_count; i++) {
        unsigned *later = &config->disks[i].slot;
        if (*later > above && *later < *slot) {
            const unsigned lower = *later;
            *later = *slot;
            *slot = lower;
            slot = later;
        }
    }
}

static void slots_assign_all(struct machine_config *config, uint32_t reserved)
{
    uint32_t used = slots_keep_all(config) | reserved;
    for (unsigned i = 0; i < BUILTIN_DEVICES; i++)
        if (machine_config_has_builtin(config, i))
            slots_take(&used, &config->builtin_slots[i], 0);
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].slot)
            slots_assign_disk(config, i, &used);
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind != NET_NONE)
            slots_take(&used, &config->nets[i].slot, 0);
    for (unsigned i = 0; i < config->share_count; i++)
        slots_take(&used, &config->shares[i].slot, 0);
}

void machine_slots_assign(struct machine_config *config)
{
    slots_assign_all(config, 0);
}

void machine_slots_update(struct machine_config *config, const struct machine_config *before,
                          uint32_t reserved)
{
    uint32_t used = slots_keep_all(config) | reserved;
    for (unsigned i = 0; i < config->net_count; i++) {
        struct net_config *net = &config->nets[i];
        const struct net_config *old = machine_config_find_net(before, net->number);
        if (net->slot || !old || net->kind == NET_NONE)
            continue;
        net->slot = old->slot;
        slots_keep(&used, &net->slot);
    }
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct disk_config *disk = &config->disks[i];
        const struct disk_config *old = machine_config_find_disk(before, disk->number);
        if (!old && reserved >> disk->slot & 1) // it has had that slot before it was detached
            disk->slot = 0;
        if (disk->slot || !old)
            continue;
        disk->slot = old->slot;
        slots_keep(&used, &disk->slot);
    }
    slots_assign_all(config, reserved);
}

void machine_slots_forget(struct machine_config *config)
{
    memset(config->builtin_slots, 0, sizeof(config->builtin_slots));
    for (unsigned i = 0; i < config->disk_count; i++)
        config->disks[i].slot = 0;
    for (unsigned i = 0; i < config->net_count; i++)
        config->nets[i].slot = 0;
    for (unsigned i = 0; i < config->share_count; i++)
        config->shares[i].slot = 0;
}

void machine_slots_sort_disks(struct machine_config *config)
{
    for (unsigned i = 1; i < config->disk_count; i++) {
        const struct disk_config disk = config->disks[i];
        unsigned at = i;
        for (; at && disk.slot && config->disks[at - 1].slot > disk.slot; at--)
            config->disks[at] = config->disks[at - 1];
        config->disks[at] = disk;
    }
}

void machine_slots_follow_order(struct machine_config *config, unsigned count)
{
    for (unsigned i = 0; i < count; i++)
        for (unsigned k = i + 1; k < count; k++) {
            unsigned *first = &config->disks[i].slot, *second = &config->disks[k].slot;
            if (*second && *second < *first) {
                const unsigned lower = *second;
                *second = *first;
                *first = lower;
            }
        }
}

// ---- JSON ----

int config_read_slot(unsigned *slot, const json_t *value, struct error *err)
{
    const json_int_t n = json_integer_value(value);
    if (!json_is_integer(value) || n < 0 || n >= SLOT_LIMIT)
        return error_set(err, EINVAL, "slot: must be a number from 0 to %d", SLOT_LIMIT - 1);
    *slot = (unsigned)n;
    return 0;
}

int config_read_builtin_slots(struct machine_config *config, const json_t *value, struct error *err)
{
    const char *id;
    json_t *slot;
    if (!json_is_object(value))
        return error_set(err, EINVAL, "must be an object");
    memset(config->builtin_slots, 0, sizeof(config->builtin_slots));
    json_object_foreach ((json_t *)value, id, slot) {
        const int device = config_find_name(machine_builtin_ids, id, strlen(id));
        if (device < 0)
            return error_set(err, EINVAL, "'%s' is not a built-in device", id);
        if (config_read_slot(&config->builtin_slots[device], slot, err))
            return error_prefix(err, "%s", id);
    }
    return 0;
}

// Usually these devices have the first slots. The member is left out then.
json_t *config_write_builtin_slots(const struct machine_config *config)
{
    json_auto_t *slots = json_object();
    bool is_usual = true;
    for (unsigned i = 0, usual = 1; i < BUILTIN_DEVICES; i++) {
        const unsigned slot = config->builtin_slots[i];
        if (!machine_config_has_builtin(config, i))
            continue;
        is_usual &= !slot || slot == usual;
        usual++;
        if (slot && json_object_set_new(slots, machine_builtin_ids[i], json_integer(slot)))
            return NULL;
    }
    return is_usual ? json_null() : json_incref(slots);
}
