// What a source sends before the first page, as JSON: the machine's configuration, its CPUID, the
// sizes of its images and disks, and the number of data connections. The target treats it as
// hostile.
#pragma once

#include <stdint.h>

#include "base/bytes.h"
#include "base/error.h"
#include "devices/guest_memory.h"
#include "vmm/config/machine_offer.h"
#include "vmm/cpu/cpuid.h"

struct migrate_disk {
    uint64_t size;    // bytes; 0 if the source won't send a copy
    uint64_t data;    // allocated bytes, excluding holes; 0 if unknown
    uint64_t probe;   // on the source's open file (devices/block/block_image.h); 0 for none
    bool has_changes; // it has a map of changes
};

struct migrate_description {
    // After decoding, `config` has only the guest's hardware, and the host has to add its part.
    struct machine_config config;
    struct machine_offer offer; // only after decoding
    struct cpuid_table cpuid;
    struct memory_blocks blocks;                    // of the pluggable RAM region; not in a preview
    uint64_t image_size[2];                         // kernel, initrd or VGA BIOS; 0 for none
    struct migrate_disk disks[MACHINE_DISKS_LIMIT]; // as in `config`; zero from older sources
    uint64_t used_memory; // bytes; only a preview has it, and 0 if it is unknown
    bool has_holes;       // only for a snapshot: the balloon was inflated
    // Only in a migration: what the source's host runs at each start of the machine
    // (host/machines/saved_command.h), or NULL.
    char *command;
    char *moves_command; // the options of a running command for the target to take over, or NULL
    uint64_t saved_cpus, saved_memory; // the size that the source's host has saved; 0: unknown
    unsigned streams;
    char version[32]; // of the source's ferry
};

// Checks that this host has the memory for the images, which are kept as long as the machine
// exists. Call it before receiving them. 0 or -ENOMEM.
int migrate_images_check(const struct migrate_description *description, struct error *err);
// The same for the machine's RAM. Refuses only what even an idle host could not hold, swap
// included.
int migrate_ram_check(const struct migrate_description *description, struct error *err);

int migrate_description_encode(const struct migrate_description *description, struct byte_writer *w,
                               struct error *err);
// Passes the machine's configuration through the gate. Call migrate_description_free() after a
// success.
int migrate_description_decode(struct migrate_description *description, const void *data,
                               size_t length, struct error *err);
void migrate_description_free(struct migrate_description *description);

// A preview lets a target check a machine before its migration starts. It has these parts of a
// configuration, which the functions return as new objects: the members "cpuid" and "processor",
// which may be missing, and the elements of "disks".
json_t *migrate_processor_to_json(const struct cpuid_table *table);
json_t *migrate_disk_to_json(const struct migrate_disk *disk, const struct disk_identity *identity);
// Like migrate_description_decode(), without images. Free `description` also after a failure.
int migrate_description_preview(struct migrate_description *description, const json_t *machine,
                                const json_t *preview, struct error *err);
