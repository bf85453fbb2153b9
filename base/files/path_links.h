// Decides which symbolic links ferry follows on the way to a machine's files.
//
// A guest can make links in its shared folders, and another host in a pool. So ferry resolves a
// path when a user names it, and later follows only these links:
//
// - The system's links, in / itself and below /boot, /dev, /etc, /proc and /usr.
// - The links that lead to ferry's data directory, its machines and its images.
// - The links in DIR/links.json (data_dir.h), which were there when a user named a path. Such a
//   link may get another target only if it is stable: its directory is on a local file system, only
//   root or this user can write to it, and it was never in a shared folder, a pool or an offered
//   directory. The same file lists those.
//
// `links` is a JSON array with a pair [LOCATION, TARGET] for each link, in the order in which a
// path meets them. A location is an absolute path whose directories are no links.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>
#include <stddef.h>

#include "base/error.h"

#define GUESTS_LINK                                                                                \
    "'%s' is a symbolic link in a shared folder and may have been created by the guest. If you "   \
    "trust its target, specify that path instead"

// Resolves all links of a path, whoever has made them, and appends them to `links`. The result is
// absolute, and needn't exist. Returns 0 or -errno.
int path_links_trace(const char *path, char resolved[PATH_MAX], json_t *links);
// The same, but fails with -ELOOP at a link that ferry doesn't follow.
int path_links_follow(const char *path, char resolved[PATH_MAX]);
// Resolves a path one component at a time, and calls `stops` before it accesses each one. Returns
// true, along with the resolved prefix, as soon as `stops` does.
bool path_links_trace_until(const char *path, bool (*stops)(const char *prefix),
                            char prefix[PATH_MAX]);
// Resolves a path that a user names. Fails with -ELOOP at a link that a guest or another host may
// have made, if the path ends outside that shared directory. `links` may be NULL.
int path_links_resolve(const char *path, char resolved[PATH_MAX], json_t *links, struct error *err);
// A resolved path may start with a link of the kernel, such as /proc/12/fd/3, which stands for an
// open file. Returns the length of that part, or 0.
size_t path_links_measure_anchor(const char *resolved);

// Whether a resolved path lies in a directory to which guests or other hosts could ever write.
bool path_links_was_shared(const char *resolved);
// The same, unless the file is on a local file system, and neither it nor a subdirectory above it
// has changed since it was shared.
bool path_links_changed_since_shared(const char *resolved);
// Whether all these links may stay in a stored path.
bool path_links_are_stable(const json_t *links);
// Lets ferry follow these links from now on. Returns 0 or -errno.
int path_links_record(const json_t *links);
// Records the links of a path if each is stable, or predates the host's upgrade to 0.4.0 and isn't
// in a shared directory. Otherwise the path can't be opened. Returns 0 or -errno.
int path_links_record_stable(const char *path);
// Records the links of a path from the host's configuration, such as a pool's directory. Returns 0,
// -ELOOP if a new link lies in a shared directory, or another -errno.
int path_links_record_configured(const char *path);
// Records that guests or other hosts can write to this directory. Returns 0 or -errno.
int path_links_record_shared(const char *directory);
// Lets this process follow a link that ferry itself has made in a private directory. Call it before
// other threads open files.
void path_links_permit(const char *path);
