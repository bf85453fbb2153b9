// The files of a repository, in a directory or on a server with restic's REST protocol.
//
// A file has a directory, such as "data", and an ID as its name. The file "config" has no ID.
// Functions return 0, or -errno with a message: -ENOENT if the file is missing.
#pragma once

#include <stdatomic.h>

#include "host/backups/restic/codec.h"

enum { RESTIC_FILES_LIMIT = 1 << 23 }; // in one directory

struct restic_server {
    char url[1100]; // ends with a slash
    char user[256], password[256];
};

// One thread's access to the storage.
struct restic_storage {
    const struct restic_storage_ops *ops;
    int directory;
    const struct restic_server *server;
    void *connection;      // to the server; NULL at first
    atomic_uint *activity; // is increased whenever the storage answers
    atomic_bool *is_lost;  // a thread has waited for the server in vain, so no other one waits
};

struct restic_entry {
    struct restic_id id; // comes first, for restic_id_compare()
    uint64_t size;       // bytes; UINT64_MAX if the storage doesn't say
    bool is_damaged;     // a pack, of which a blob couldn't be read
};

// The files of a directory. Initialize with {0}, and free `entries`.
struct restic_folder {
    struct restic_entry *entries;
    size_t count, capacity;
};

struct restic_range {
    uint64_t offset;
    size_t length;
    bool is_whole; // the whole file, which may have at most `length` bytes
};

struct restic_storage_ops {
    // A missing directory is empty.
    int (*list)(struct restic_storage *storage, const char *folder, struct restic_folder *list,
                struct error *err);
    // Replaces the contents of `out`. Returns -EBADMSG if the file is too short or too long.
    int (*load)(struct restic_storage *storage, const char *folder, const struct restic_id *id,
                struct restic_range range, struct byte_writer *out, struct error *err);
    // The file appears when it is complete and durable.
    int (*save)(struct restic_storage *storage, const char *folder, const struct restic_id *id,
                const struct byte_writer *contents, struct error *err);
    int (*discard)(struct restic_storage *storage, const char *folder, const struct restic_id *id,
                   struct error *err);
    void (*disconnect)(struct restic_storage *storage); // only called with a connection
};
extern const struct restic_storage_ops restic_directory_ops, restic_rest_ops;

// Adds a file to the list, unless its name is no ID. Returns 0, -E2BIG or -ENOMEM.
int restic_folder_add(struct restic_folder *list, const char *name, size_t length, uint64_t size);
// Adds the files in a server's answer. Returns 0 or -errno.
int restic_rest_parse_list(struct byte_reader *in, struct restic_folder *list);
