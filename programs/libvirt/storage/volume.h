// A volume is a file in a pool's directory. Its contents never decide its format, and the inventory
// of disks decides whether it may change (docs/internals/libvirt.md).
//
// Functions that return an int return 0, or -errno with a message in call->err.
#pragma once

#include "host/disks/inventory.h"
#include "programs/libvirt/storage/pools.h"
#include "vmm/qcow2/qcow2_chain.h"

// What the host knows about volumes during one call. Initialize with {0}.
struct storage {
    struct libvirt_call *call;
    struct storage_pools pools;
    struct inventory inventory;
};
#define auto_storage __attribute__((cleanup(storage_close)))

// With `lock`, the inventory stays locked.
int storage_open(struct libvirt_call *call, bool lock, struct storage *storage);
void storage_close(struct storage *storage);

struct storage_volume {
    const json_t *pool; // NULL for a file outside of the pools
    char path[PATH_MAX];
    struct stat st;
    // VOLUME_UNKNOWN: the file has a qcow2 header, but nobody has said that it is a qcow2 file.
    enum volume_format { VOLUME_UNKNOWN, VOLUME_RAW, VOLUME_QCOW2 } format;
    uint64_t capacity;          // bytes that a guest sees
    struct qcow2_header header; // zero without such a header
    char backing[PATH_MAX];     // "" for none
};

// Writes the path that a volume of this name has or would have.
void volume_path(const json_t *pool, const char *name, char out[PATH_MAX]);
// Whether the name is that of a file which ferry keeps beside a disk, such as its map.
bool volume_is_companion(const char *path);
// Returns false for such files, too, for directories, and for files behind a guest's link.
bool volume_exists(const char *path);
// Returns the format that a machine's configuration or the volume's creator has given.
enum volume_format volume_declared_format(const struct storage *storage, const char *path);
// Describes any file. One that can't be read is empty and raw.
void volume_describe(const struct storage *storage, const char *path,
                     struct storage_volume *volume);
// Finds a volume of an active pool.
int volume_find(const struct storage *storage, const char *pool, const char *name,
                struct storage_volume *volume);
// Opens the storage, and finds the volume of the call's first argument.
int volume_open_argument(struct libvirt_call *call, bool lock, struct storage *storage,
                         struct storage_volume *volume);
// Remembers the format and the backing file, or NULL, that a client has chosen. VOLUME_UNKNOWN
// forgets both, and only remembers that a client has filled the file, if it exists.
int volume_record_format(struct libvirt_call *call, const char *path, enum volume_format format,
                         const char *backing);
// Adds the reference to the volume to the reply, and returns 0.
int volume_reply(struct libvirt_call *call, const json_t *pool, const char *path);
// Sets the backing files of a qcow2 disk, as far as a client needn't name them.
int volume_allow_backing(const struct storage *storage, struct disk_config *disk);

// What a domain's XML says of a disk's file, besides its description.
struct disk_source {
    char *pool, *volume; // instead of the path, or NULL
    bool is_untyped;     // it names no format
};

// Complete the disks that domain_xml_read() has found. The first function finds their paths and
// formats; `sources` is indexed by their numbers, and `messages` gets warnings. The second one
// finds the backing files of the qcow2 disks that have none, and whose position has no bit in
// `known`.
int storage_resolve_disks(struct libvirt_call *call, struct machine_config *config,
                          const struct disk_source *sources, json_t *messages);
int storage_complete_disks(struct libvirt_call *call, struct machine_config *config,
                           unsigned known);
// Reduces the allowed backing files of a qcow2 disk to those that it uses, in their order. Returns
// the format of the last one, or NULL if the disk stays as it is.
const char *storage_trim_backing(struct disk_config *disk);
