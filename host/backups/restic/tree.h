// The files of one backup. Each consists of blobs of RESTIC_BLOCK bytes; the last may be shorter.
//
// A file "NAME.raw" is alone in a directory "NAME". So a disk has a tree of its own, which the next
// backup reuses if the disk is unchanged. All other files are in the root.
#pragma once

#include "host/backups/restic/blobs.h"
#include "host/backups/restic/protocol.h"

struct restic_ids {
    struct restic_id *ids;
    size_t count, capacity;
};

struct restic_file {
    char name[RESTIC_NAME_SIZE];
    uint64_t size;
    struct restic_ids blocks;
    bool has_subtree;
    struct restic_id subtree;
};

// Initialize with {0}.
struct restic_tree {
    struct restic_file files[RESTIC_TREE_FILES];
    unsigned count;
};

void restic_tree_free(struct restic_tree *tree);
// Returns NULL if there is no such file.
const struct restic_file *restic_tree_find(const struct restic_tree *tree, const char *name);
// Reads the nodes of one directory into an empty tree. Returns 0, -EBADMSG or -ENOMEM.
int restic_tree_parse(struct restic_tree *tree, struct byte_reader *in);

// These return 0, or -errno with a message.
int restic_tree_load(struct restic_tree *tree, struct restic_blobs *blobs,
                     struct restic_session *session, const struct restic_id *root,
                     struct error *err);
// Sorts the files, and stores their trees. `time` is the files' time in RFC 3339.
int restic_tree_store(struct restic_tree *tree, const struct restic_tree *parent, const char *time,
                      struct restic_blobs *blobs, struct restic_session *session,
                      struct restic_id *root, struct error *err);
