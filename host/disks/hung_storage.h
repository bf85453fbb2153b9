// Detects network and FUSE file systems whose server isn't responding. Any access to such a mount
// blocks indefinitely, so code that looks at other machines' files asks here first.
//
// Each function may wait a few seconds for a mount's probe. The result is then cached for a short
// time. Paths on local file systems are never probed.
#pragma once

#include <stdbool.h>

// Whether `path` is on unresponsive storage.
bool hung_storage_has(const char *path);
// Whether one of the paths is on unresponsive storage and the other is on a different file system.
// As with storage that isn't mounted, links and mounts below the hung mount point go unnoticed.
bool hung_storage_separates(const char *path, const char *other);
