// Who has named the files and devices of hosts that a machine uses, and what that person may name.
//
// A user of a host (`ferry vm create` there) may name everything. A client of the cluster gets only
// what each host offers: files in its pools, and in the directories of `ferryd --host-dir`. Since a
// machine starts later, and on any host, its record keeps the origin of each name in `origins`, a
// JSON object:
//
//   {"read /boot/vmlinuz": "local", "write /srv/web.img": "admin", "reach 169.254.169.254":
//   "admin"}
//
// Names that aren't listed come from an operator. A record without `origins`
// keeps all names that it has. A change never raises the origin of a name, whoever makes the
// change. Otherwise an operator could name a file, and wait until root changes the machine's
// memory.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>

#include "base/error.h"

struct machine_record;

enum origin { ORIGIN_OPERATOR, ORIGIN_ADMIN, ORIGIN_LOCAL };

// Returns `origins` for the record `after`, in which the names that `before` doesn't have come from
// `caller`. `before` is NULL for a new machine. The caller frees the text; NULL without memory.
char *origins_follow(const struct machine_record *before, const struct machine_record *after,
                     enum origin caller);
// Whether a host that isn't trusted with other hosts may replace `before` (NULL: there is none) by
// `after`: no name has got a higher origin.
bool origins_are_kept(const struct machine_record *before, const struct machine_record *after);

// Finds the path on the host with these facts for a file that is only read. Fails if the host
// doesn't offer it to whoever has named it. The path may be a confined one
// (base/files/confined_path.h).
int origins_resolve(const json_t *facts, const char *origins, const char *name, char out[PATH_MAX],
                    struct error *err);
// Does the same for everything that a description names, and checks its taps and sockets.
int origins_resolve_description(const json_t *facts, const char *origins, json_t *description,
                                struct error *err);
// Returns the text of a description with this host's files, and with the UUID as its name, as the
// processes of a cluster are named. NULL with a message if that is impossible.
json_t *origins_describe(const json_t *facts, const char *origins, const char *description,
                         const char *uuid, struct error *err);
// Fails if a guest may reach addresses that only an administrator can allow, and none has.
int origins_check_reach(const struct machine_record *record, struct error *err);
// Lets the guest reach what the limits of its tenant say, whatever the description says. NULL:
// there is no limit.
void origins_limit_networks(json_t *description, const char *networks);
// Adds the value of --host-dir ROLE=/DIRECTORY[,ro] to the facts.
int origins_add_directory(json_t *facts, const char *text, struct error *err);
// Removes the directories that contain this file, such as a private key, closes such pools for
// clients, and logs that. `file` may be NULL.
void origins_protect(json_t *facts, const char *file);
