// The image store contains the disks that machines start from. Each image is kept once, as a sparse
// raw file that is never written again. Machines put their changes into files of their own.
//
//   DIR/lock                  held briefly, while images are added, used or removed
//   DIR/images/DIGEST/        one image: "disk" and "image.json"
//   DIR/images/DIGEST/pieces  what other hosts of a cluster need to get it (host/images/pieces.h)
//   DIR/images/DIGEST/boot-files     its kernel and initrd (host/images/boot_reader.h)
//   DIR/images/DIGEST/users/         a symbolic link for each machine that uses it
//   DIR/images/DIGEST/machines/NAME.json  the hardware of a machine that was imported as NAME
//   DIR/names/NAME            a symbolic link to the image that has this name, or to that file
//   DIR/work/KEY/             an unfinished download or import; its process holds "lock" in it
//
// DIGEST is the SHA-256 digest of the file as its distribution publishes it, or as it was imported.
// A directory is moved into images/ by one rename, after its files have reached the disk. So each
// image there is complete.
//
// To start a machine from an image by its name:
//
//   r = image_store_open(&store, NULL, err);
//   r = image_store_find(&store, "debian:12", &image, err);
//   if (r == -ENOENT)
//       r = image_store_pull(&store, "debian:12", &options, &image, err);
//   ... create the machine's data directory ...
//   r = image_store_use(&store, &image, data_directory, err);
//   ... use image.path as the read-only base of the machine's disk ...
//   image_release(&image);
//   image_store_close(&store);
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "vmm/firmware.h"

enum {
    IMAGE_DIGEST_SIZE = 65,
    IMAGE_SHORTEST_DIGEST = 8, // minimum length of an abbreviated digest
    IMAGE_NAME_SIZE = 65,
    IMAGE_USER_SIZE = 33,
    IMAGE_MACHINE_SIZE = 16 << 10,
    ADDRESS_SIZE = 1024,
    CHECKSUM_SIZE = 136, // "sha512:" and the digits
};

struct image_store {
    int fd;
    char path[PATH_MAX];
    // Optional: fails with a message if something needs the image's disk at `path`, besides the
    // machines of image_store_use() (host/disks/inventory.h).
    int (*check_unneeded)(const void *opaque, const char *path, struct error *err);
    const void *opaque;
    // Optional: a caller's array to which the digests of newly added images are appended.
    json_t *added;
};

// Opens `path`. If it is NULL, uses $FERRY_IMAGE_DIR, or "images" in the data directory
// (base/files/data_dir.h). Creates the directory if it does not exist. Refuses one that belongs to
// another user, or to which other users may write. Returns 0 or -errno with a message.
int image_store_open(struct image_store *store, const char *path, struct error *err);
void image_store_close(struct image_store *store);
// Writes the path of the default store (PATH_MAX bytes), which need not exist.
int image_store_default_path(char *out, struct error *err);

// Where an image came from, which decides whether `ferry prune` may delete it.
enum image_origin {
    IMAGE_ORIGIN_UNKNOWN,  // kept, because ferry 0.4.0 and earlier recorded no origin
    IMAGE_ORIGIN_IMPORT,   // kept, because an imported or committed image may be the only copy
    IMAGE_ORIGIN_DOWNLOAD, // can be downloaded again
    IMAGE_ORIGIN_IMPLICIT, // only added for `ferry run FILE`, or as part of an imported machine
};
extern const char *const image_origin_names[];

struct image {
    char digest[IMAGE_DIGEST_SIZE];     // 64 hexadecimal digits
    char name[IMAGE_NAME_SIZE];         // "debian:12"; empty if it no longer has one
    char distribution[IMAGE_NAME_SIZE]; // "debian"; empty if unknown
    char user[IMAGE_USER_SIZE];         // the login user, unless a seed overrides it; may be empty
    char path[PATH_MAX];                // the raw disk, absolute
    uint64_t size;                      // bytes, as the guest sees it
    uint64_t stored;                    // bytes that it takes in the store
    uint64_t added;                     // seconds since 1970
    enum firmware firmware;             // the firmware that boots this disk
    enum image_origin origin;
    unsigned users;                   // number of machines that use it
    char machine[IMAGE_MACHINE_SIZE]; // for image_read_machine()
    int lock;                         // its directory, locked so that it isn't removed; -1 for none
};

// Finds an image that is in the store. `reference` is a name ("debian", "debian:12",
// "debian:bookworm", or that of an import) or at least 8 digits of a digest. Never uses the
// network. The image can't be removed until image_release(). Returns 0, -ENOENT if the store has no
// such image, or another -errno. Errors have a message.
int image_store_find(const struct image_store *store, const char *reference, struct image *image,
                     struct error *err);
// Like image_store_find(), for the path that an image has in the store of another host. Only the
// digest in the path is used.
int image_store_find_path(const struct image_store *store, const char *path, struct image *image,
                          struct error *err);
// Releases an image. The struct keeps its values.
void image_release(struct image *image);

enum image_step {
    IMAGE_STEP_LOOK_UP,  // reads and verifies the checksums
    IMAGE_STEP_WAIT,     // another process works on the same image
    IMAGE_STEP_DOWNLOAD, // bytes
    IMAGE_STEP_VERIFY,   // bytes
    IMAGE_STEP_UNPACK,   // bytes
    IMAGE_STEP_CONVERT,  // bytes
    IMAGE_STEP_RECEIVE,  // bytes, from other hosts of a cluster
    // Backups show their progress in the same way, in bytes.
    IMAGE_STEP_BACK_UP,
    IMAGE_STEP_RESTORE,
    IMAGE_STEP_COMPARE,
    // So do memory dumps.
    IMAGE_STEP_COPY_MEMORY,
    IMAGE_STEP_WRITE,
};
struct image_progress {
    enum image_step step;
    const char *what;     // a name or an address
    uint64_t done, total; // `total` is 0 if it is unknown
    uint64_t resumed;     // download: bytes kept from an earlier attempt
};

struct image_pull_options {
    // Called when a step starts, and then several times a second; may be NULL.
    void (*progress)(const struct image_progress *progress, void *opaque);
    // Receives a message for the user about something that wasn't imported. If this is NULL, the
    // message is logged.
    void (*note)(const char *text, void *opaque);
    void *opaque;
    bool is_implicit;    // for an import: see IMAGE_ORIGIN_IMPLICIT
    bool allow_http;     // allow http:// URLs
    uint64_t size_limit; // largest disk and largest download, in bytes; 0 for 256 GiB
    // An import needs the user's consent to read the files that a configuration names. Either a
    // file or its directory is in `allowed_files` (NULL-terminated), or ask() returns true for the
    // paths. Both fields may be NULL.
    const char *const *allowed_files;
    // For an import: the file's path without links, if the caller has resolved it already.
    const char *resolved;
    bool (*ask)(const char *const *paths, unsigned count);
    // For an import: the machine whose disk this file is (import/appliance.h), or NULL.
    struct appliance *machine;
};

// Downloads the current image of a distribution, verifies it, converts it, and gives it its name. A
// name that the catalog does not know returns -ENOENT. If the store already has the current
// image, only its checksum is downloaded. Continues a download that was interrupted. If another
// process downloads the same image, waits for it. Must not be called while other threads run.
// Returns 0 or -errno with a message.
int image_store_pull(const struct image_store *store, const char *reference,
                     const struct image_pull_options *options, struct image *image,
                     struct error *err);

// Tries all that a pull needs from the publisher, but downloads only the beginning of the image.
// Returns 0 or -errno with a message.
int image_store_check_published(const struct image_store *store, const char *reference,
                                struct error *err);

// What another host needs to get exactly the same image.
struct image_version {
    char name[IMAGE_NAME_SIZE];   // "debian:12"; only for messages
    char checksum[CHECKSUM_SIZE]; // of the published or imported file: "sha512:..."
    char url[ADDRESS_SIZE];       // where to download it; empty if it was imported
    bool http;                    // the address may start with http://
    char user[IMAGE_USER_SIZE];
    enum firmware firmware; // FIRMWARE_NONE: only the disk itself shows how it boots
};
// Finds the current version of an image of the catalog. Downloads only its checksum. If that
// fails, or if the catalog doesn't know the image, returns the version in the store. Returns 0 or
// -errno with a message.
int image_store_find_version(const struct image_store *store, const char *reference,
                             const struct image_pull_options *options,
                             struct image_version *version, struct error *err);
// Like image_store_pull(), but for this version. The names in the store stay as they are.
int image_store_pull_version(const struct image_store *store, const struct image_version *version,
                             const struct image_pull_options *options, struct image *image,
                             struct error *err);
// Copies a disk image in any supported format into the store. `name` may be NULL. The file can also
// be an archive, a torrent, or a description in OVF or of libvirt. A machine's boot disk then is
// the image. A failed import leaves no image.
int image_store_import(const struct image_store *store, const char *file, const char *name,
                       const struct image_pull_options *options, struct image *image,
                       struct error *err);

// Returns the hardware and further disks of an imported machine, or NULL. They belong to the
// import's name, not to the image, because anybody can put a copy of a trusted disk into an
// archive. So this returns NULL if the same image was found by another name, or by its digest.
json_t *image_read_machine(const struct image *image);

// Records that the machine with this data directory uses the image: with a link in the store, and
// one in the directory (image-DIGEST). The record ends when the directory is removed.
int image_store_use(const struct image_store *store, const struct image *image,
                    const char *data_directory, struct error *err);
// Records that the overlay at the absolute `path` needs the image, until that file is deleted.
int image_store_use_for_file(const struct image_store *store, const struct image *image,
                             const char *path, struct error *err);

// Calls visit() for each image, those with names first, until it returns non-zero. Returns 0, the
// result of visit(), or -errno with a message.
int image_store_list(const struct image_store *store,
                     int (*visit)(const struct image *image, void *opaque), void *opaque,
                     struct error *err);
// Returns all names of an image in alphabetical order, with NULL at the end; or NULL after an
// error. One free() releases the list.
char **image_store_list_names(const struct image_store *store, const char *digest);
// Removes an image, or only the name if the image has other names. Returns -EBUSY if a machine uses
// it. Errors have a message.
int image_store_remove(const struct image_store *store, const char *reference, struct error *err);
// Removes the images of `added`, unless another command has named them or uses them by now. The
// caller has released them.
void image_store_remove_added(const struct image_store *store);
// Lists or deletes (prune_list.h) the unused images whose origin allows it, and the files of
// interrupted downloads and imports. Returns 0, or -errno with a message.
struct prune_list;
int image_store_prune(const struct image_store *store, struct prune_list *list, struct error *err);
