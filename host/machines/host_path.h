// The paths that a user names for a machine. They are resolved once, here, and later opened through
// base/files/confined_path.h. In a shared folder, the guest can replace each name by a symbolic
// link at any time. So links below the machine's shared folders are refused, and so are those that
// lead out of other machines' folders. The user's own links elsewhere work as usual.
//
// Functions return 0, or a descriptor, or -errno with a message.
#pragma once

#include <limits.h>

#include "vmm/config/machine_config.h"

// Writes the path without links to `resolved`. `config` has the shared folders, and may be NULL.
int host_path_resolve(const char *path, const struct machine_config *config,
                      char resolved[PATH_MAX], struct error *err);
// The same with the shared folders of the machine of this name, if there is one.
int host_path_resolve_for(const char *path, const char *runtime_dir, const char *machine,
                          char resolved[PATH_MAX], struct error *err);
// The same for a file that a command creates or replaces. A link that has the file's name stays.
int host_path_resolve_output(const char *path, const char *runtime_dir, const char *machine,
                             char resolved[PATH_MAX], struct error *err);
// Makes the paths in `named` fit to be stored: absolute, and resolved unless their links are stable
// (base/files/path_links.h). The shared folders of `named` count, and those of `machine`, which
// may be NULL.
int host_path_resolve_machine(struct machine_config *named, const struct machine_config *machine,
                              struct error *err);
// Records the links in paths whose text must stay as it is. Skips the paths that `before` has, too.
// `before` may be NULL. Continues after an error, and returns the first.
int host_path_record_machine(const struct machine_config *config,
                             const struct machine_config *before, struct error *err);
// Call this before a guest gets its shared folders. Refuses sockets in the writable ones, because
// helpers connect to sockets while the guest runs.
int host_path_admit_shares(const struct machine_config *config, struct error *err);
// The same between machines. Fails if a socket of `config` is in a saved machine's writable folder,
// or the other way round, or if an earlier guest has left a link in place of a socket.
int host_path_check_neighbours(const struct machine_config *config, const char *runtime_dir,
                               struct error *err);
// For a directory that a program such as restic opens by its path. Fails if the guest of a saved
// machine can write there. `machine` is the one to check, or NULL for all.
int host_path_check_private(const char *path, const char *runtime_dir, const char *machine,
                            struct error *err);
// For a file with a configuration, which can name any file of the host. Fails if the guest of
// `config` or of a saved machine can write to the file, or if an earlier guest may have written
// to it. `path` and `config` may be NULL.
int host_path_check_config(const char *path, const struct machine_config *config,
                           const char *runtime_dir, struct error *err);
// For a socket that a command creates by its path. Fails at a guest's link, and if the guest of a
// saved machine could make one on the way.
int host_path_check_socket(const char *path, const char *runtime_dir, struct error *err);
// Warns of shared folders that contain one of ferry's own directories.
void host_path_warn_of_shares(const struct machine_config *config, const char *runtime_dir);
// Warns about writable disks that are also attached to another machine. This is allowed so that
// one guest can repair another's disk.
void host_path_warn_of_disks(const struct machine_config *config, const char *runtime_dir);

// ---- copies to and from a guest ----

struct host_path {
    int anchor;          // the shared folder, or else the deepest directory that exists
    char rest[PATH_MAX]; // relative to the anchor; "." for the anchor itself
    bool is_shared;
};

// `config` has the machine's shared folders. The caller closes the anchor after a success.
int host_path_open(struct host_path *place, const char *path, const struct machine_config *config,
                   struct error *err);
// Opens the directory that contains the path's last component, and writes that component to `name`.
// With `creates`, it makes missing directories on the way. Refuses symbolic links. The caller must
// not follow `name` either, which may become a link afterwards.
int host_path_open_parent(const struct host_path *place, bool creates, char name[NAME_MAX + 1],
                          struct error *err);
// For a program that follows links. Fails if the path is in a shared folder, or if such a folder is
// in one of the path's entries that match `pattern` (as for fnmatch()).
int host_path_check_unshared(const char *path, const char *pattern,
                             const struct machine_config *config, struct error *err);
// The same for the folders of all saved machines. It also fails if the path, or a link in its
// entries that match `pattern`, leads out of a folder that was shared earlier.
int host_path_check_tree(const char *path, const char *pattern, const char *runtime_dir,
                         struct error *err);
// Writes DIRECTORY/NAME to `out`, which has PATH_MAX bytes. Returns 0 or -ENAMETOOLONG.
int host_path_join(const char *directory, const char *name, char *out, struct error *err);
