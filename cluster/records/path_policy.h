// The path access policy: which host files and devices a machine may use, depending on who added
// them to its configuration.
//
// A user of a host (`ferry vm create` there) may use any path. A client of the cluster gets only
// what each host offers: files in its pools, and in the directories of `ferryd --host-dir`. Since a
// machine starts later, and on any host, its record keeps the trust level of each path in the JSON
// object "origins":
//
//   {"read /boot/vmlinuz": "local", "write /srv/web.img": "admin", "reach 169.254.169.254":
//   "admin"}
//
// Paths that aren't listed have an operator's trust level. A record without "origins" may use all
// its paths. No change raises the trust level of an existing path, whoever makes the change.
// Otherwise an operator could add a file, and wait until root changes the machine's memory size.
//
// Snapshots of an overlay still need its base image after the overlay is detached. So each change
// records the machine's previous bases in the array "bases". They have an operator's trust level.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>

#include "base/error.h"

struct machine_spec;
struct machine_config;
struct machine_record;

enum trust_level { TRUST_OPERATOR, TRUST_ADMIN, TRUST_LOCAL };

// Returns the policy for the record `after`. Paths that `before` doesn't have get the trust level
// `caller`. `before` is NULL for a new machine. The caller frees the text. Returns NULL if out of
// memory.
char *path_policy_update(const struct machine_record *before, const struct machine_record *after,
                         enum trust_level caller);
// Returns the trust level of a writable disk.
enum trust_level path_policy_level_of_disk(const char *path_policy, const char *path);
// Whether a client host may replace `before` (NULL: there is none) by `after`: no path's trust
// level is raised.
bool path_policy_is_kept(const struct machine_record *before, const struct machine_record *after);

// Resolves the name of a read-only file to its path on the host with these facts. Fails if the host
// doesn't allow the file at its trust level. Adds what the process that opens the file must obey
// to *rules (vmm/config/path_rules.h), unless `rules` is NULL.
int path_policy_resolve(const json_t *facts, const char *path_policy, const char *name,
                        char out[PATH_MAX], json_t **rules, struct error *err);
// Whether whoever named this read-only file could also have created it on the host.
bool path_policy_may_create(const json_t *facts, const char *path_policy, const char *name);
// Resolves all paths in a configuration, gives it their rules, and checks its taps and sockets.
int path_policy_resolve_spec(const json_t *facts, const char *path_policy,
                             struct machine_spec *spec, struct error *err);
// Parses a record's configuration, resolves its paths for this host, and names it by the UUID, as
// the processes of a cluster are named. Returns 0 or -errno with a message.
int path_policy_describe(const json_t *facts, const char *path_policy, const char *text,
                         const char *uuid, struct machine_spec *spec, struct error *err);
// Fails if a guest may reach addresses that only an administrator can allow, and no administrator
// has allowed them.
int path_policy_check_reach(const struct machine_record *record, struct error *err);
// Overrides the networks that the guest may reach with its tenant's limit. NULL: there is no limit.
int path_policy_limit_networks(struct machine_config *config, const char *networks,
                               struct error *err);
// Adds the value of --host-dir ROLE=/DIRECTORY[,ro] to the facts.
int path_policy_add_directory(json_t *facts, const char *text, struct error *err);
// Keeps clients away from a secret file, such as a private key: removes the offered directories
// that contain it, closes the pools that contain it, and logs both. `file` may be NULL.
void path_policy_protect(json_t *facts, const char *file);
