// Shared by the files of the image store. Functions that take a digest expect that the caller holds
// the store's lock.
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "host/images/image_store.h"
#include "host/images/report.h"

// Locks the list of images. Hold the lock only briefly. Returns a descriptor, and closing it
// unlocks the list; or -errno with a message.
int image_store_lock(const struct image_store *store, struct error *err);
// Calls visit() for the entries of a directory in alphabetical order, until it returns non-zero.
// Skips names that start with a dot. Returns the result of visit(), or -errno.
int image_store_each(int dir, const char *path, int (*visit)(const char *entry, void *opaque),
                     void *opaque);
// Makes the entries of a directory of the store durable. Returns 0 or -errno.
int image_store_sync(const struct image_store *store, const char *path);
// Read a JSON file (a new reference, or NULL) and replace one atomically (0 or -errno).
json_t *image_store_read_json(int dir, const char *file);
int image_store_write_json(int dir, const char *file, const json_t *json);

// ---- names ----

// Whether `reference` can be the name of an image: "debian", "debian:12".
bool image_name_is_valid(const char *reference);
bool image_digest_is_valid(const char *text);
// Reads which image has a name. Returns false if none has it.
bool image_store_read_name(const struct image_store *store, const char *name, char *digest);
// Gives the name to an image, atomically. `machine` is the hardware of an imported machine, or
// NULL. Returns 0 or -errno.
int image_store_set_name(const struct image_store *store, const char *name, const char *digest,
                         const json_t *machine);
// Gives an open image one of its names, and the hardware that belongs to this name.
int image_store_apply_name(const struct image_store *store, const char *name, struct image *image,
                           struct error *err);
// Gives an open image this hardware, which may be NULL.
void image_set_machine(struct image *image, const json_t *machine);
// An old import has its hardware in image.json. Moves it to the name under which it was imported.
int image_store_upgrade_machine(const struct image_store *store, struct image *image,
                                struct error *err);
// Removes a name if its image has another name, or is a part of an imported machine. Returns
// whether the name was removed.
bool image_store_remove_alias(const struct image_store *store, const char *name);
// Finds the first name of an image, or "" if it has none. Names of imported machines come last.
void image_store_find_name(const struct image_store *store, const char *digest, char *name);
void image_store_remove_names(const struct image_store *store, const char *digest);
// Finds the digest for a reference: its own name, the name that the catalog has for it, or a
// digest prefix. `name` receives the name, or is empty.
int image_store_resolve(const struct image_store *store, const char *reference, char *digest,
                        char *name, struct error *err);

// ---- images ----

// Opens an image. `record` receives image.json, unless it is NULL.
int image_store_open_image(const struct image_store *store, const char *digest, struct image *image,
                           json_t **record, struct error *err);
// Counts the machines that use an image. `first` receives the name of one of them, and has NAME_MAX
// + 1 bytes.
unsigned image_store_count_users(const struct image_store *store, const char *digest, char *first);

// ---- work directories ----

enum { IMAGE_WORK_KEY_SIZE = IMAGE_NAME_SIZE + 8 };

// A directory in work/, which only this process uses. It may still contain files from an
// interrupted process.
struct image_work {
    int fd, lock, janitor;
    char key[IMAGE_WORK_KEY_SIZE];
};
// Opens the directory for `key`, and creates it if it does not exist. If another process is using
// the directory, calls waiting(), which may be NULL, and waits. Returns 0 or -errno with a message.
int image_work_open(const struct image_store *store, const char *key, struct image_work *work,
                    void (*waiting)(void *opaque), void *opaque, struct error *err);
// The same for a new directory with a random key.
int image_work_open_new(const struct image_store *store, struct image_work *work,
                        struct error *err);
// Deletes the output of an interrupted conversion, but keeps the download so that it can resume.
void image_work_keep_only_source(const struct image_work *work);
// Whether a process is using the directory for `key`. `store` is the store's directory.
bool image_work_is_open(int store, const char *key);
// Closes the directory. Removes it with all files if `remove` is set.
void image_work_close(const struct image_store *store, struct image_work *work, bool remove);
// Removes a file, or a directory with its contents. It need not exist. Returns 0 or -errno.
int image_remove_tree(int dir, const char *path);

// ---- new images ----

// The contents of an image's image.json.
struct image_record {
    struct image image;   // without its path, name and lock
    const char *checksum; // as published: "sha512:..."; or NULL
    const char *source;   // the address or the file it came from
    json_t *machine;      // an imported machine's hardware, stored with the name; or NULL
    const char *torrent;  // the digest of the torrent that it came from, or NULL
    // For struct convert_request.
    uint64_t packed_size;
    bool has_any_content;
};
// Makes the work directory's file "disk" an image of the store. If the store already has an image
// with this digest, the existing image is kept. `name` becomes its name, unless it is empty.
// `image` receives the image as image_store_find() does.
int image_store_add(const struct image_store *store, struct image_work *work,
                    struct image_record *record, const char *name, struct image *image,
                    struct error *err);
// Finds the image that was made from the same file, by its digest, checksum or torrent, and
// gives it the name, unless that is empty. Returns -ENOENT without a message if there is none.
int image_store_adopt(const struct image_store *store, const struct image_record *record,
                      const char *name, struct image *image, struct error *err);
// Whether an image was made from a file or URL with this name. That source may have other contents
// now.
bool image_store_has_source(const struct image_store *store, const char *source);
// Imports a disk in any supported format. If the record has a checksum, the file must match it.
int image_store_import_file(const struct image_store *store, int fd, const char *name,
                            uint64_t limit, struct image_report *report,
                            struct image_record *record, struct image *image, struct error *err);

// The *parts* of an imported machine are the images of its further disks, its kernel, its initrd
// and its UEFI variables. Whether the name stands for a machine that has parts:
bool image_store_has_parts(const struct image_store *store, const char *name);
// Whether the image is a part of a machine with another boot disk. `name` returns the name of that
// machine, and has IMAGE_NAME_SIZE bytes.
bool image_store_is_part(const struct image_store *store, const char *digest, char *name);
