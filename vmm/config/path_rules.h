// What a cluster's path access policy demands of the process that opens a machine's files.
//
// ferryd decides from the names alone, because storage can hang. It passes the result with the
// configuration to the machine's process or to a worker as {PATH: LENGTH}:
//
// - An operator or a tenant has named the path, whose first LENGTH bytes are a pool or an offered
//   directory. The path is confined (base/files/confined_path.h).
// - With a LENGTH of 0, a user of the hosts has named it elsewhere. Each host records its own
//   stable links (base/files/path_links.h).
//
// The key "base PATH" lets snapshots read a former base image. The snapshot code confines that path
// itself.
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "base/error.h"

#define PATH_RULES_KEY  "path_rules"
#define PATH_RULES_BASE "base "

// Adds a rule to *rules, which may be NULL at first. Returns 0 or -ENOMEM.
int path_rules_add(json_t **rules, const char *path, size_t length);
// Returns the rest of a key that starts with PATH_RULES_BASE, or NULL for any other key.
const char *path_rules_base_of(const char *key);
// Applies the rules, which may be NULL, to this process. Skips former bases, because the machine
// may now use them with a higher trust level. Returns 0 or -errno with a message.
int path_rules_apply(const json_t *rules, struct error *err);

// ferry 0.3.0 used a special spelling for confined paths, which its snapshots and records still
// contain. Converts a path to the usual spelling, and returns whether it had the old one.
bool path_rules_respell(char *path);
