// Copies a file or a directory through a session, with permissions and modification times.
//
//   tree = ENTRY (CONTENTS... for a file, or tree... for a directory) ENTRY_END
//
// The functions return 0 or -errno with a message.
#pragma once

#include "base/guest_link/guest_message.h"

enum { FILE_TREE_DEPTH_LIMIT = 100, FILE_TREE_SKIPPED = ENOMSG };

// Follows no symbolic link below `path`, and `path` itself only with `follows`. Returns
// -FILE_TREE_SKIPPED after sending a tree without the entries that can't be opened.
int file_tree_send(struct guest_channel *channel, const char *path, bool follows,
                   struct error *err);

struct file_tree_target {
    const char *path;
    // If `path` is a directory, the copy goes into it under the last component of `source`. NULL:
    // `path` is the copy itself, and its parents are created.
    const char *source;
    // Refuse symbolic links that lead out of the copy, and leave a tenth of the free space.
    bool is_untrusted;
    // `path` is a name in the current directory, and the copy itself. Whatever has that name is
    // replaced: it is never followed as a link, or opened as a device or a pipe.
    bool is_resolved;
    bool needs_directory; // with `is_resolved`: a single file is refused
    bool is_durable; // with `is_resolved`: sync the copy, because the original may be deleted next
    uint64_t size_limit; // bytes; 0 for no limit
};
// Changes nothing outside the copy, whatever arrives. A file replaces another one only when it is
// complete. Devices, sockets and refused links are skipped, and make the call fail at the end.
int file_tree_receive(struct guest_channel *channel, const struct file_tree_target *target,
                      struct error *err);
// Writes a single file to an open pipe, terminal or log.
int file_tree_receive_stream(struct guest_channel *channel, int fd, struct error *err);
// Creates the directories that `path` names before its last slash.
int file_tree_make_parents(const char *path, struct error *err);
