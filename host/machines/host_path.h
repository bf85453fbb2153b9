// A path of this host that ferry reads or writes for a guest. In a shared folder, the guest can
// replace each name by a symbolic link at any time. So no link is followed below such a folder,
// while the user's own links elsewhere work as usual.
//
// Functions return 0, or a descriptor, or -errno with a message.
#pragma once

#include <limits.h>

#include "vmm/config/machine_config.h"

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

// The following checks are for callers that open the path themselves afterwards. They only consider
// folders to which the guest can write.

// Whether the path is in a shared folder. `path` may be NULL.
bool host_path_is_shared(const char *path, const struct machine_config *config);
// Fails if the path leads through a symbolic link in a shared folder. `path` may be NULL.
int host_path_check(const char *path, const struct machine_config *config, struct error *err);
// The same for all files and folders of the machine. Its sockets must not be in a shared folder at
// all, because helpers connect to them while the guest runs. The files of a disk with "no_links"
// must not lead through any link.
int host_path_check_machine(const struct machine_config *config, struct error *err);
// Like host_path_check_machine(), for the folders that only the description `before` lets the guest
// write to. No later start would notice the links that the guest has left there.
int host_path_check_former_shares(const struct machine_config *config,
                                  const struct machine_config *before, struct error *err);
// For a program that follows links. Fails if the path is in a shared folder, or if such a folder is
// in one of the path's entries that match `pattern` (as for fnmatch()).
int host_path_check_unshared(const char *path, const char *pattern,
                             const struct machine_config *config, struct error *err);
