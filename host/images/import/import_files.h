// The files that an import can read: the members of an archive or a torrent, or those files of the
// host to which the user has consented.
//
// A *path* is the name of a member, or the real path of a file of the host. It has PATH_MAX bytes.
// Functions with `err` return -errno with a message if they fail.
#pragma once

#include "host/images/store_internal.h"

enum { MEMBER_FILE_SIZE = 24 };

struct import_files {
    const struct image_store *store;
    struct image_report *report;
    const char *source;   // the file that the user has named
    uint64_t limit;       // maximum size of one file or disk, in bytes
    uint64_t packed_size; // size of the outermost archive, for convert_check_growth(); 0: none
    json_t *members;      // maps member names to files in `directory`; NULL: read the host's files
    int directory;
    json_t *used;      // the set of the paths that were opened
    json_t *checksums; // of a manifest, by path
};

// Frees the JSON values, and closes the directory.
void import_files_free(struct import_files *files);
// Adds a member. `file` returns the name under which the caller stores it in the directory.
int import_files_add_member(struct import_files *files, const char *name,
                            char file[MEMBER_FILE_SIZE], struct error *err);
// Resolves `name`, which appears in the file at the path `referrer`, and writes the result to
// `path`.
int import_files_find(const struct import_files *files, const char *referrer, const char *name,
                      char *path, struct error *err);
// Asks the user whether these files may be read, unless they are members, or allowed by an option.
int import_files_get_consent(const struct import_files *files, char (*paths)[PATH_MAX],
                             unsigned count, struct error *err);
// Whether a file of the host is in the directory of `description`, has the same owner and no other
// hard link, and can be read by every user of the host.
bool import_files_is_public_sibling(const char *description, const char *path);
// Reads the manifest of an OVF description, if there is one.
int import_files_read_manifest(struct import_files *files, const char *description,
                               struct error *err);
// Opens a file, and compares it with the manifest. Returns a descriptor.
int import_files_open(struct import_files *files, const char *path, struct error *err);
// Like import_files_open(), but doesn't check the manifest or count the file as used.
int import_files_peek(const struct import_files *files, const char *path, struct error *err);
// Reads a description. The caller frees *text, which is NUL-terminated.
int import_files_read(struct import_files *files, const char *path, char **text, size_t *length,
                      struct error *err);
