// New machines of a cluster, as `ferry vm create` and `vm.create` describe them for its hosts.
//
// The system disk of a machine from an image starts as a copy of the image, and is in a pool, like
// other disks of the cluster. So only the host that starts a machine for the first time needs the
// image: later hosts find all files in the pool. Before the first start, ferryd makes the files
// there (cluster/worker/cluster_disk.h). Everything needed for that is in the configuration:
//
//   "disks"   the system disk first, and its seed as seed.iso beside it (host/images/seed.h)
//   "image"   {name, checksum, url, http, user, firmware, disk_size, seed: {name, user, keys,
//             user_data}}: the exact version of the image, the size of the disk if the user has
//             chosen it, and what the seed will say. `user_data` is in Base64. A copy has
//             {inherited: BASE64} there.
//             ferryd adds `near`: hosts that had the image then, which placement prefers.
//             Clones and restored machines have `copy` instead of a version (cluster_copy.h).
//
// ferryd removes "image" from the configuration that a machine gets.
#pragma once

#include <jansson.h>

#include "host/provision/new_machine.h"

struct cluster_machine {
    struct machine_config config; // without `memory`, the machine gets the usual size
    struct new_machine_options options;
    const char *image;    // "debian:12"; NULL: the machine starts from no image
    const char *pool;     // for its disk (a clone's may be a directory); NULL: the only pool
    const json_t *hosts;  // with an image: the hosts and their pools, from cluster.hosts
    const json_t *images; // the cluster's images, from image.copies; may be NULL
    struct image_pull_options transfer; // reports the progress of the image lookup
    bool for_others; // don't reveal anything about this host's files to the caller
};

// Returns 0 or -ENOMEM.
int cluster_machine_init(struct cluster_machine *machine);
void cluster_machine_free(struct cluster_machine *machine);
// Applies a configuration, as `ferry run --config` has it. Returns 0 or -errno with a message.
int cluster_machine_read(struct cluster_machine *machine, const json_t *config_json,
                         struct error *err);
// Completes and checks the machine. Returns its configuration for vm.create, or NULL with a
// message.
json_t *cluster_machine_describe(struct cluster_machine *machine, const char *name,
                                 struct error *err);
// Returns -EINVAL with a message unless the value of --pool is a valid name or NULL.
int cluster_machine_check_pool(const char *pool, struct error *err);
// Chooses a new directory, "POOL:web-1f2e3d4c", by the machine's name, `pool` and `hosts`. It has a
// random part, because a deleted machine with the same name may have left its files.
int cluster_machine_choose_directory(const struct cluster_machine *machine, char out[PATH_MAX],
                                     struct error *err);
// Refuses paths that are only valid on this host, and files that aren't disks
// (host/machines/image_check.h).
int cluster_machine_check_files(struct machine_config *config, struct error *err);

// Finds an image in the list of image.copies, by its name or at least 8 digits of its digest.
// Returns NULL if there is none, or if several start with these digits.
const json_t *cluster_machine_find_image(const json_t *images, const char *reference);
// Like image_store_find_version(). If that finds nothing, the version is one of the cluster's
// `images`, which may be NULL.
int cluster_machine_find_version(const char *reference, const json_t *images,
                                 const struct image_pull_options *options,
                                 struct image_version *version, struct error *err);
// Returns "image" of a configuration, without the seed.
json_t *cluster_machine_image_json(const struct image_version *version);
// Reads "image" of a configuration. Returns -EINVAL with a message if a member is missing or too
// long.
int cluster_machine_read_image(const json_t *object, struct image_version *version,
                               struct error *err);
