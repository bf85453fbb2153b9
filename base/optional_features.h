// The features that a build leaves out if the headers of their libraries are missing: "ceph",
// "sanlock" and "vnc". The Makefile then replaces a feature's sources by a file *_absent.c.
#pragma once

#include <stdbool.h>

#include "base/error.h"

// The names of the features that this build doesn't support, separated by spaces. Empty if it has
// all.
const char *optional_features_absent(void);
bool optional_feature_is_absent(const char *name);
// Describes that `purpose`, such as "Ceph disks", needs a feature that this build doesn't support.
// `package` is Debian's package with the headers. Returns -ENOSYS.
int optional_feature_refuse(const char *name, const char *purpose, const char *package,
                            struct error *err);
