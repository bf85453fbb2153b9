// ferry-copy: the helper that reads or writes this host's side of one copy. It starts before the
// guest gets its command, and can then reach only the directory of that copy. So neither the
// guest's messages nor its links in a shared folder lead to other files.
//
// Functions return 0 or -errno with a message.
#pragma once

#include "host/guest/guest_requests.h"
#include "vmm/config/machine_config.h"

struct copy_helper { // initially zero
    int socket;
    bool is_out;
    bool is_directory;   // a source was one when it was opened
    uint64_t size_limit; // bytes, or 0 for no limit; set it before opening a target
};

// For the file or directory `path`, which goes into the guest. `config` has the shared folders.
int copy_helper_open_source(struct copy_helper *helper, const char *path,
                            const struct machine_config *config, struct error *err);
// For a copy out of the guest. Without `source`, `path` is the copy itself, and its parents are
// created; if it ends with a slash, that directory is created immediately. With `source`, the copy
// goes into `path` under the last component of `source` if `path` is a directory, as with cp.
int copy_helper_open_target(struct copy_helper *helper, const char *path, const char *source,
                            const struct machine_config *config, struct error *err);
// Makes the helper's one copy. Ignores the members of `copy` for carrying the files.
int copy_helper_copy(struct copy_helper *helper, struct guest_client *client,
                     const struct guest_copy *copy, struct error *err);
// Stops the helper, if there is one.
void copy_helper_close(struct copy_helper *helper);
