#include "migrate/description.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/units.h"
#include "migrate/protocol.h"
#include "vmm/boot/firmware_files.h"
#include "vmm/host_memory.h"

// One entry: [leaf, subleaf, flags, eax, ebx, ecx, edx].
enum { CPUID_NUMBERS = 7 };

static json_t *cpuid_to_json(const struct cpuid_table *table)
{
    json_t *list = json_array();
    for (uint32_t i = 0; i < table->count; i++) {
        const struct kvm_cpuid_entry2 *e = &table->entries[i];
        const uint32_t numbers[CPUID_NUMBERS] = {e->function, e->index, e->flags, e->eax,
                                                 e->ebx,      e->ecx,   e->edx};
        json_t *entry = json_array();
        for (int n = 0; n < CPUID_NUMBERS; n++)
            json_array_append_new(entry, json_integer(numbers[n]));
        json_array_append_new(list, entry);
    }
    return list;
}

static int cpuid_from_json(struct cpuid_table *table, const json_t *list, struct error *err)
{
    size_t i;
    json_t *entry;
    if (!json_is_array(list) || json_array_size(list) > CPUID_ENTRIES_LIMIT)
        return error_set(err, EPROTO, "missing or invalid CPUID data");
    table->count = 0;
    json_array_foreach (list, i, entry) {
        uint32_t numbers[CPUID_NUMBERS];
        if (!json_is_array(entry) || json_array_size(entry) != CPUID_NUMBERS)
            return error_set(err, EPROTO, "malformed CPUID entry %zu", i);
        for (int n = 0; n < CPUID_NUMBERS; n++) {
            json_t *number = json_array_get(entry, (size_t)n);
            json_int_t value = json_integer_value(number);
            if (!json_is_integer(number) || value < 0 || value > UINT32_MAX)
                return error_set(err, EPROTO, "malformed CPUID entry %zu", i);
            numbers[n] = (uint32_t)value;
        }
        table->entries[table->count++] = (struct kvm_cpuid_entry2){
            .function = numbers[0],
            .index = numbers[1],
            .flags = numbers[2] & KVM_CPUID_FLAG_SIGNIFCANT_INDEX,
            .eax = numbers[3],
            .ebx = numbers[4],
            .ecx = numbers[5],
            .edx = numbers[6],
        };
    }
    return 0;
}

// The value is split, because not every reader of JSON keeps 64 bits.
static json_t *msr_to_json(uint64_t value)
{
    return json_pack("[I, I]", (json_int_t)(value & UINT32_MAX), (json_int_t)(value >> 32));
}

// Returns whether the value is valid. A missing one counts as 0.
static bool msr_from_json(uint64_t *value, json_t *halves)
{
    json_int_t low = 0, high = 0;
    if (halves && json_unpack(halves, "[I, I]", &low, &high))
        return false;
    *value = (uint64_t)high << 32 | (uint64_t)low;
    return (uint64_t)(low | high) <= UINT32_MAX;
}

// What the table has besides CPUID.
static json_t *processor_to_json(const struct cpuid_table *table)
{
    json_t *halves = table->knows_arch_capabilities ? msr_to_json(table->arch_capabilities) : NULL;
    json_t *object = json_pack("{s:I, s:o*}", "tsc_khz", (json_int_t)table->tsc_khz,
                               "arch_capabilities", halves);
    if (!cpuid_nesting(table))
        return object;
    json_t *vmx = json_array();
    for (size_t i = 0; i < CPUID_VMX_MSRS; i++)
        json_array_append_new(vmx, msr_to_json(table->vmx[i]));
    // Version 0.4.0 can't read this form, so it rejects the machine before any memory is sent.
    return json_pack("{s:o, s:o}", "nested", object, "vmx", vmx);
}

// `object` is NULL in an old snapshot.
static int processor_from_json(struct cpuid_table *table, json_t *object, struct error *err)
{
    json_int_t khz = 0;
    const json_t *vmx = json_object_get(object, "vmx");
    object = json_object_get(object, "nested") ?: object;
    json_t *halves = json_object_get(object, "arch_capabilities");
    bool is_valid = msr_from_json(&table->arch_capabilities, halves);
    for (size_t i = 0; i < CPUID_VMX_MSRS; i++)
        is_valid &= msr_from_json(&table->vmx[i], json_array_get(vmx, i));
    if (!is_valid || (object && json_unpack(object, "{s:I}", "tsc_khz", &khz)) ||
        (uint64_t)khz > UINT32_MAX)
        return error_set(err, EPROTO, "malformed CPU configuration");
    table->tsc_khz = (uint32_t)khz;
    table->knows_arch_capabilities = halves != NULL;
    return 0;
}

json_t *migrate_processor_to_json(const struct cpuid_table *table)
{
    return json_pack("{s:o, s:o}", "cpuid", cpuid_to_json(table), "processor",
                     processor_to_json(table));
}

json_t *migrate_disk_to_json(const struct migrate_disk *disk, const struct disk_identity *identity)
{
    json_t *object = json_pack("{s:I, s:I, s:I}", "size", (json_int_t)disk->size, "data",
                               (json_int_t)disk->data, "mark", (json_int_t)disk->probe);
    disk_identity_to_json(identity, object);
    if (disk->has_changes)
        json_object_set_new(object, "changes", json_true());
    return object;
}

static json_t *disks_to_json(const struct migrate_description *d)
{
    json_t *list = json_array();
    for (unsigned i = 0; i < d->config.disk_count; i++)
        json_array_append_new(list,
                              migrate_disk_to_json(&d->disks[i], &d->config.disks[i].identity));
    return list;
}

// The identities of the disks, and the lineage, are sent beside the machine.
static json_t *description_machine_to_json(const struct machine_config *config)
{
    struct machine_config borrowed = *config;
    borrowed.lineage = (struct machine_lineage){0};
    for (unsigned i = 0; i < borrowed.disk_count; i++) {
        borrowed.disks[i].identity = (struct disk_identity){0};
        borrowed.disks[i].no_backup = false; // no target takes this setting from a stream
    }
    return machine_config_to_json(&borrowed);
}

static int disks_from_json(struct migrate_description *d, const json_t *list, struct error *err)
{
    size_t i;
    json_t *disk;
    json_array_foreach (list, i, disk) {
        json_int_t size = json_integer_value(json_object_get(disk, "size"));
        json_int_t data = json_integer_value(json_object_get(disk, "data"));
        if (i >= d->config.disk_count || size < 0 || size % 512 || data < 0 || data > size)
            return error_set(err, EPROTO, "disk %zu has an invalid size", i);
        if (disk_identity_from_json(&d->config.disks[i].identity, disk, NULL) != 0)
            return error_set(err, EPROTO, "disk %zu has an invalid UUID or history", i);
        d->offer.disks[i].identity = d->config.disks[i].identity;
        d->disks[i].size = (uint64_t)size;
        d->disks[i].data = (uint64_t)data;
        d->disks[i].probe = (uint64_t)json_integer_value(json_object_get(disk, "mark"));
        d->disks[i].has_changes = json_is_true(json_object_get(disk, "changes"));
    }
    return 0;
}

// Adds the numbers of the plugged blocks, if there are any. Returns false if memory is exhausted.
static bool description_add_blocks(json_t *object, const struct memory_blocks *blocks)
{
    json_auto_t *list = json_array();
    for (unsigned i = 0; i < MEMORY_BLOCKS_LIMIT; i++)
        if (blocks->is_plugged[i] && json_array_append_new(list, json_integer(i)) != 0)
            return false;
    return !json_array_size(list) || json_object_set(object, "plugged", list) == 0;
}

static int description_read_blocks(struct memory_blocks *blocks, const json_t *list,
                                   struct error *err)
{
    size_t i;
    json_t *block;
    json_array_foreach (list, i, block) {
        if (!json_is_integer(block) || (uint64_t)json_integer_value(block) >= MEMORY_BLOCKS_LIMIT)
            return error_set(err, EPROTO, "invalid list of plugged memory blocks");
        blocks->is_plugged[json_integer_value(block)] = true;
    }
    return 0;
}

int migrate_description_encode(const struct migrate_description *d, struct byte_writer *w,
                               struct error *err)
{
    json_auto_t *object = json_pack(
        "{s:s, s:i, s:[I, I], s:o, s:o, s:s*, s:s*}", "version", FERRY_VERSION, "streams",
        (int)d->streams, "images", (json_int_t)d->image_size[0], (json_int_t)d->image_size[1],
        "disks", disks_to_json(d), "machine", description_machine_to_json(&d->config), "command",
        d->command, "moves_command", d->moves_command);
    bool complete = json_object_update_new(object, migrate_processor_to_json(&d->cpuid)) == 0;
    if (d->config.lineage.restores &&
        json_object_set_new(object, "restored", machine_lineage_to_json(&d->config.lineage)) != 0)
        complete = false;
    if (d->has_holes && json_object_set_new(object, "ballooned", json_true()) != 0)
        complete = false;
    complete &= description_add_blocks(object, &d->blocks);
    if (d->saved_cpus) {
        json_field_set_number(object, "saved_cpus", d->saved_cpus);
        json_field_set_number(object, "saved_memory", d->saved_memory);
    }
    auto_free char *text = complete ? json_dumps(object, JSON_COMPACT) : NULL;
    if (text)
        byte_writer_bytes(w, text, strlen(text));
    return !text || w->failed
               ? error_set_errno(err, ENOMEM, "cannot encode the machine configuration")
               : 0;
}

// `there` is 0 if it is unknown.
static int check_memory(uint64_t wanted, uint64_t there, const char *what, const char *whose,
                        struct error *err)
{
    char sizes[2][32];
    if (wanted <= there || there == 0)
        return 0;
    return error_set(
        err, ENOMEM,
        "not enough memory for the machine's %s: %s required, but this host has only %s%s", what,
        units_format_size(wanted, sizes[0], sizeof(sizes[0])),
        units_format_size(there, sizes[1], sizeof(sizes[1])), whose);
}

int migrate_images_check(const struct migrate_description *d, struct error *err)
{
    return check_memory(d->image_size[0] + d->image_size[1], host_memory_figure("MemAvailable:"),
                        "kernel and initrd", " available", err);
}

int migrate_ram_check(const struct migrate_description *d, struct error *err)
{
    const uint64_t total = host_memory_figure("MemTotal:") + host_memory_figure("SwapTotal:");
    return check_memory(d->config.memory, total, "RAM", " in total", err);
}

static int decode_sizes(struct migrate_description *d, const json_t *object, struct error *err)
{
    json_t *images = json_object_get(object, "images");
    json_int_t streams = json_integer_value(json_object_get(object, "streams"));
    if (streams < 1 || streams > MIGRATE_STREAMS_LIMIT)
        return error_set(err, EPROTO,
                         "the source requested %lld data connections (expected 1 to %d)",
                         (long long)streams, MIGRATE_STREAMS_LIMIT);
    d->streams = (unsigned)streams;
    for (size_t i = 0; i < 2; i++) {
        json_int_t size = json_integer_value(json_array_get(images, i));
        // The images are loaded into the machine's RAM, so together they cannot be larger.
        if (size < 0 || (uint64_t)size > d->config.memory - d->image_size[0])
            return error_set(err, EPROTO,
                             "the boot image (%lld bytes) doesn't fit in the machine's RAM",
                             (long long)size);
        d->image_size[i] = (uint64_t)size;
    }
    bool has_second = d->config.initrd || firmware_needs_vga(&d->config);
    if (d->image_size[0] == 0 || (d->image_size[1] != 0) != has_second)
        return error_set(err, EPROTO,
                         "the source can't read the machine's boot files. Restart the machine");
    return 0;
}

static int description_decode(struct migrate_description *d, const json_t *object,
                              struct error *err)
{
    int rc = machine_offer_read(&d->offer, json_object_get(object, "machine"), ORIGIN_STREAM, err);
    if (rc == 0 && d->offer.has_shares)
        rc = error_set(err, ENOTSUP,
                       "the machine can't run on this host because it has a shared folder");
    if (rc == 0)
        rc = machine_lineage_from_json(&d->offer.lineage, json_object_get(object, "restored"), err);
    if (rc == 0)
        rc = machine_offer_describe(&d->offer, &d->config, err);
    if (rc == 0)
        rc = cpuid_from_json(&d->cpuid, json_object_get(object, "cpuid"), err);
    if (rc == 0)
        rc = processor_from_json(&d->cpuid, json_object_get(object, "processor"), err);
    if (rc == 0)
        rc = decode_sizes(d, object, err);
    if (rc == 0)
        rc = description_read_blocks(&d->blocks, json_object_get(object, "plugged"), err);
    if (rc == 0)
        rc = disks_from_json(d, json_object_get(object, "disks"), err);
    const char *command = json_string_value(json_object_get(object, "command"));
    if (rc == 0)
        rc = machine_config_set_text(&d->command, command, err);
    const char *options = json_string_value(json_object_get(object, "moves_command"));
    if (rc == 0)
        rc = machine_config_set_text(&d->moves_command, options, err);
    d->saved_cpus = json_field_number(object, "saved_cpus");
    d->saved_memory = json_field_number(object, "saved_memory");
    d->has_holes = json_is_true(json_object_get(object, "ballooned"));
    const char *version = json_string_value(json_object_get(object, "version"));
    snprintf(d->version, sizeof(d->version), "%s", version ? version : "unknown");
    return rc;
}

int migrate_description_decode(struct migrate_description *d, const void *data, size_t length,
                               struct error *err)
{
    memset(d, 0, sizeof(*d));
    json_error_t why;
    json_auto_t *object = json_loadb(data, length, JSON_REJECT_DUPLICATES, &why);
    if (!object || !json_is_object(json_object_get(object, "machine")))
        return error_set(err, EPROTO, "invalid machine configuration: %s",
                         object ? "missing \"machine\" object" : why.text);
    int rc = machine_config_init(&d->config);
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot read the machine configuration");
    rc = description_decode(d, object, err);
    if (rc < 0) {
        migrate_description_free(d);
        error_prefix(err, "cannot load the source's machine configuration");
    }
    return rc;
}

int migrate_description_preview(struct migrate_description *d, const json_t *machine,
                                const json_t *preview, struct error *err)
{
    const json_t *cpuid = json_object_get(preview, "cpuid");
    memset(d, 0, sizeof(*d));
    d->used_memory = (uint64_t)json_integer_value(json_object_get(preview, "used_memory"));
    int rc = machine_config_init(&d->config)
                 ? error_set(err, ENOMEM, "out of memory")
                 : machine_offer_read(&d->offer, machine, ORIGIN_STREAM, err);
    if (rc == 0)
        rc = machine_offer_describe(&d->offer, &d->config, err);
    if (rc == 0 && cpuid)
        rc = cpuid_from_json(&d->cpuid, cpuid, err);
    if (rc == 0)
        rc = processor_from_json(&d->cpuid, json_object_get(preview, "processor"), err);
    return rc ? rc : disks_from_json(d, json_object_get(preview, "disks"), err);
}

void migrate_description_free(struct migrate_description *d)
{
    machine_config_free(&d->config);
    machine_offer_free(&d->offer);
    free(d->command);
    free(d->moves_command);
    d->command = d->moves_command = NULL;
}
