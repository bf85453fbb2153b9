// A machine's configuration as the records of a cluster keep it. It has no name and no UUID, may
// leave out any member, and may have an "image" (cluster/worker/cluster_machine.h).
//
// Hosts of several versions share the records. So a change rewrites only the members that it has
// changed, and all others stay as they were stored, also those that this version doesn't know.
#pragma once

#include "vmm/config/machine_config.h"

// Initialize with {0}.
struct machine_spec {
    struct machine_config config; // its name is a placeholder
    json_t *image;                // owned; NULL for none
    // The members that are stored. Add one to store it even though it has its default.
    config_members given;
    config_members faulty; // the members that couldn't be read completely
    json_t *stored;        // private
};

void machine_spec_free(struct machine_spec *spec);
#define auto_spec __attribute__((cleanup(machine_spec_free)))

// Functions that return an int return 0, or -errno with a message.

// Replace `spec` by what a record, an operator or an answer of ferryd says: the origin is
// ORIGIN_CLUSTER. NULL is an empty configuration. After a failure the struct has all that could be
// read, with the paths of the disks and the networks of the NICs. So code that only looks for
// these may pass NULL as `err`, and ignore the result. -ENOMEM means that nothing was read.
int machine_spec_read(struct machine_spec *spec, const json_t *object, struct error *err);
int machine_spec_parse(struct machine_spec *spec, const char *text, struct error *err);
// The same for a new machine. The configuration keeps a reference to `image`, which may be NULL.
int machine_spec_make(struct machine_spec *spec, const struct machine_config *config, json_t *image,
                      struct error *err);
// Replaces the members that `changes` has, and removes those that are null there. Fails if the
// origin may not choose one of them, or if one is invalid. `changes` may be NULL.
int machine_spec_change(struct machine_spec *spec, const json_t *changes, enum config_origin origin,
                        struct error *err);
// Removes these members, which then have their defaults.
int machine_spec_omit(struct machine_spec *spec, config_members members, struct error *err);
// Keeps the PCI slots after a change of `before`, in which all devices have theirs. New devices
// avoid those slots of `reserved` that `before` doesn't use.
//
// The configuration then has the slots of all devices, or none if a start would choose the same
// ones.
void machine_spec_keep_slots(struct machine_spec *spec, const struct machine_config *before,
                             uint32_t reserved);
// Returns the `changes` for these members of `config`: a new object, or NULL.
json_t *machine_spec_changes(const struct machine_config *config, config_members members);
// Returns these members as a new object or NULL, also flags that are false.
json_t *machine_config_choices_to_json(const struct machine_config *config, config_members members);
// Gives the machine the name of its process, which is its UUID. Its MAC addresses follow from that.
void machine_spec_identify(struct machine_spec *spec, const char *uuid);

// Return a new object, or the text for a record, which the caller frees. NULL: out of memory.
json_t *machine_spec_to_json(const struct machine_spec *spec);
char *machine_spec_to_text(const struct machine_spec *spec);

// Whether two records' texts describe the same configuration, even if they spell a value
// differently.
bool machine_spec_texts_agree(const char *one, const char *other);

// Returns the "image" of a configuration that may be hostile or NULL, or NULL.
json_t *machine_spec_image_in(const json_t *object);
// Returns the "copy" of a clone's or a restored machine's image (cluster/worker/cluster_copy.h), or
// NULL for other machines.
static inline json_t *cluster_copy_of(const struct machine_spec *spec)
{
    return json_object_get(spec->image, "copy");
}
// Returns a new object with these members of `object`, which has a configuration's members among
// others, or NULL without memory.
json_t *config_members_pick(const json_t *object, config_members members);
// Whether `now` has this device, and `next` doesn't. A disk that replaces it may have its ID there.
bool machine_config_drops_device(const struct machine_config *now,
                                 const struct machine_config *next, const char *id);
// Appends a hot-plugged disk or NIC of `next` to `now`, unless `now` already has its ID or `next`
// doesn't. Returns 0 or -errno with a message.
int machine_config_take_device(struct machine_config *now, const struct machine_config *next,
                               const char *id, struct error *err);
// Returns the path of the first writable disk, or "".
const char *machine_config_first_disk(const struct machine_config *config);
// Returns the cloud-init seed of a machine from an image: the disk "seed.iso" in the directory of
// the first disk, which must be writable. Returns NULL if there is none.
const struct disk_config *machine_config_find_seed(const struct machine_config *config);
