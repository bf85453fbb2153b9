#include "host/provision/imported_machine.h"

#include <stdlib.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/images/import/appliance.h"
#include "host/images/import/stored_file.h"
#include "host/machines/machine_options.h"
#include "host/machines/saved_machine.h"
#include "vmm/config/guest_hardware.h"
#include "vmm/config/machine_slots.h"
#include "vmm/cpu/cpu_model.h"

// A placeholder for a file's path, until the machine's directory exists.
#define IMPORTED_FILE "/(imported)"

// The records of old imports have no "hardware".
static int imported_read_hardware(const struct new_machine *machine,
                                  struct guest_hardware *hardware, struct error *err)
{
    const json_t *config_json = json_object_get(machine->imported, "hardware");
    json_auto_t *none = json_object();
    return guest_hardware_read(hardware, config_json ? config_json : none, ORIGIN_ARCHIVE, err);
}

static char **imported_path_of(struct machine_config *config, enum appliance_file file)
{
    return file == APPLIANCE_KERNEL   ? &config->kernel
           : file == APPLIANCE_INITRD ? &config->initrd
                                      : &config->firmware_vars;
}

// ---- the configuration ----

static int imported_use_file(const struct new_machine *machine, struct machine_config *config,
                             enum appliance_file file, struct error *err)
{
    char **path = imported_path_of(config, file);
    return *path || !json_object_get(machine->imported, appliance_file_names[file])
               ? 0
               : machine_config_set_text(path, IMPORTED_FILE, err);
}

static int imported_choose_boot(const struct new_machine *machine, struct machine_config *config,
                                const struct guest_hardware *hardware, struct error *err)
{
    if (!config->kernel && !config->firmware) {
        int r = imported_use_file(machine, config, APPLIANCE_KERNEL, err);
        if (r || config->kernel)
            return r ? r : imported_use_file(machine, config, APPLIANCE_INITRD, err);
        config->firmware = hardware->firmware ? hardware->firmware : machine->image.firmware;
    }
    return config->firmware == FIRMWARE_UEFI
               ? imported_use_file(machine, config, APPLIANCE_VARIABLES, err)
               : 0;
}

static int imported_apply_settings(struct new_machine *machine, struct machine_config *config,
                                   const struct guest_hardware *hardware, struct error *err)
{
    const struct new_machine_choices *chosen = &machine->chosen;
    const struct {
        config_members member;
        bool is_decided;
    } members[] = {{CONFIG_CPUS, true},
                   {CONFIG_FIRMWARE, true},
                   {CONFIG_BOOT, true},
                   {CONFIG_BOOT_SIZE, true},
                   {CONFIG_RESIZABLE, config->resizable || machine->options.fixed_size},
                   {CONFIG_MAX_CPUS, config->max_cpus || machine->options.fixed_size},
                   {CONFIG_MAX_MEMORY, config->max_memory || machine->options.fixed_size},
                   {CONFIG_MEMORY, config->memory != 0},
                   {CONFIG_APPEND, *config->append || !config->kernel},
                   {CONFIG_SCREEN, config->screen || machine->options.no_screen},
                   {CONFIG_BALLOON, config->balloon || config->tuning.prealloc},
                   {CONFIG_DEBUG_EXIT, config->debug_exit},
                   {CONFIG_CPU_MODEL, chosen->cpu},
                   {CONFIG_ON_REBOOT, chosen->on_reboot},
                   {CONFIG_ON_TRIPLE_FAULT, chosen->on_triple_fault},
                   {CONFIG_ON_PANIC, chosen->on_panic}};
    config_members open = hardware->given;
    for (size_t i = 0; i < sizeof(members) / sizeof(members[0]); i++)
        if (members[i].is_decided)
            open &= ~(config_members)members[i].member;
    if ((hardware->given & CONFIG_GUEST_AGENT || machine->from_export) &&
        machine->options.agent == AGENT_AUTO)
        machine->options.agent = hardware->guest_agent ? AGENT_ON : AGENT_OFF;
    const int r = guest_hardware_apply(hardware, open, config, err);
    if (r || chosen->cpu || machine->options.nested || !cpu_model_is_nested(config->cpu_model))
        return r;
    // Only the user may expose more of the host's kernel, not an image's author.
    fprintf(
        stderr,
        "note: this image asks for nested virtualization, which is off unless you pass --nested\n");
    return cpu_model_set_nested(&config->cpu_model, false, err);
}

// Keeps the imported MAC addresses. Duplicates are harmless, because each NIC has its own network.
// A guest that had no network stays without one.
static int imported_add_nics(const struct new_machine *machine, struct machine_config *config,
                             const struct guest_hardware *hardware, struct error *err)
{
    const bool is_exact = json_object_get(machine->imported, "hardware") != NULL;
    const uint64_t count =
        is_exact ? hardware->nic_count : json_field_number(machine->imported, "nets");
    if (is_exact && !count && !config->nets[0].forwards) {
        machine_config_remove_net(config, 0);
        return hardware->has_net_none ? machine_option_add_net(config, "none", err) : 0;
    }
    int r = 0;
    while (config->net_count < count && config->net_count < MACHINE_NETS_LIMIT && !r)
        r = machine_option_add_net(config, "user", err);
    for (unsigned i = 0; i < hardware->nic_count && !r; i++) {
        config->nets[i].number = hardware->nics[i].number;
        config->nets[i].slot = hardware->nics[i].slot;
        memcpy(config->nets[i].mac, hardware->nics[i].mac, sizeof(config->nets[i].mac));
    }
    return r;
}

int imported_machine_describe(struct new_machine *machine, struct machine_config *config,
                              struct error *err)
{
    const uint64_t cpus = json_field_number(machine->imported, "cpus");
    const char *user = json_field_text(json_object_get(machine->imported, "export"), "user");
    auto_hardware struct guest_hardware hardware;
    int r = imported_read_hardware(machine, &hardware, err);
    if (!r)
        r = imported_choose_boot(machine, config, &hardware, err);
    if (!r)
        r = imported_apply_settings(machine, config, &hardware, err);
    if (!config->cpus)
        config->cpus = cpus < MACHINE_CPUS_LIMIT ? (unsigned)cpus : MACHINE_CPUS_LIMIT;
    if (!config->memory)
        config->memory = json_field_number(machine->imported, "memory") >> 20 << 20;
    const uint64_t position = json_field_number(machine->imported, "position");
    if (!r && machine->options.disk_size && position < hardware.disk_count &&
        hardware.disks[position].read_only)
        return error_set(err, EINVAL,
                         "cannot apply --disk-size: the imported machine's disk%u is read-only",
                         hardware.disks[position].number);
    if (!machine->options.disk_size)
        machine->options.disk_size = machine->image.size;
    if (!machine->options.login.user && seed_user_is_valid(user))
        machine->options.login.user = user;
    return r || machine->chosen.nets ? r : imported_add_nics(machine, config, &hardware, err);
}

// ---- files ----

static int imported_create_file(const struct new_machine *machine, const char *name,
                                const char *path, struct error *err)
{
    struct image image;
    if (image_store_find(&machine->store, json_field_text(machine->imported, name), &image, err))
        return error_prefix(err, "cannot find the imported machine's %s", name);
    int r = stored_file_unpack(image.path, path);
    // Keep this image in the store, because further machines from the same import need it.
    r = r ? error_set_errno(err, -r, "cannot write '%s'", path)
          : image_store_use(&machine->store, &image, machine->directory, err);
    image_release(&image);
    return r;
}

int imported_machine_create_files(const struct new_machine *machine, struct machine_config *config,
                                  struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < APPLIANCE_FILES && !r; i++) {
        char path[PATH_MAX], **member = imported_path_of(config, i);
        const char *name = appliance_file_names[i];
        if (!*member || strcmp(*member, IMPORTED_FILE) != 0)
            continue;
        r = saved_machine_path(machine->runtime_dir, config->name, name, path, err);
        if (!r)
            r = imported_create_file(machine, name, path, err);
        if (!r)
            r = machine_config_set_text(member, path, err);
    }
    return r;
}

// ---- disks ----

static void imported_move_disk(struct machine_config *config, unsigned from, unsigned to)
{
    const struct disk_config disk = config->disks[from];
    for (; from < to; from++)
        config->disks[from] = config->disks[from + 1];
    for (; from > to; from--)
        config->disks[from] = config->disks[from - 1];
    config->disks[to] = disk;
}

static void imported_restore_disk(struct disk_config *disk, const struct guest_disk *original)
{
    disk->number = original->number;
    disk->slot = original->slot;
    strcpy(disk->serial, original->serial);
    if (original->sector_size)
        disk->sector_size = original->sector_size;
    if (!original->read_only || !disk->base)
        return;
    // A read-only disk needs no overlay, so attach the base image directly.
    free(disk->path);
    disk->path = disk->base;
    disk->base = NULL;
    disk->size = 0;
    disk->read_only = disk->is_raw = true;
}

int imported_machine_arrange_disks(const struct new_machine *machine, struct machine_config *config,
                                   bool has_seed, struct error *err)
{
    const json_t *record = machine->imported, *export = json_object_get(record, "export");
    const unsigned further = (unsigned)json_array_size(json_object_get(record, "disks"));
    const uint64_t position = json_field_number(record, "position");
    const uint64_t seed = json_field_number(export, "seed");
    auto_hardware struct guest_hardware hardware;
    int r = imported_read_hardware(machine, &hardware, err);
    if (r)
        return r;
    if (position > further || seed >= config->disk_count)
        return error_set(err, EINVAL, "the imported machine's metadata is corrupt");
    for (unsigned i = 0; i < further; i++)
        imported_move_disk(config, config->disk_count - has_seed - further + i, 1 + i);
    imported_move_disk(config, 0, (unsigned)position);
    if (json_object_get(export, "seed"))
        imported_move_disk(config, config->disk_count - 1, (unsigned)seed);
    for (unsigned i = 0; i < config->disk_count; i++)
        config->disks[i].number = DEVICE_NUMBER_ANY;
    for (unsigned i = 0; i < config->disk_count; i++) {
        unsigned unused = config->disks[i].slot == SEED_SLOT ? MACHINE_DISKS_LIMIT - 1 : 0;
        while (machine_config_find_disk(config, unused))
            unused = (unused + 1) % MACHINE_DISKS_LIMIT;
        config->disks[i].number = unused;
        if (i < hardware.disk_count)
            imported_restore_disk(&config->disks[i], &hardware.disks[i]);
    }
    r = config->boot_count ? 0 : guest_hardware_apply(&hardware, CONFIG_BOOT, config, err);
    return r ? r : machine_config_check(config, err);
}
