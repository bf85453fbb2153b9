// The templates of clones in the inventory of disks: who needs them, and when they are deleted
// (docs/internals/snapshots.md). host/clones/ makes them.
//
//   ROOT/.templates/ID/template.json   a machine's configuration, and the facts below as "template"
//   ROOT/.templates/ID/...             host/clones/template_files.h
//
// The record is written last and deleted first. A command holds a shared flock() on the directory
// from before it reads the record until its clones have their configurations.
//
// The facts are {version, kind, source, created_ns, memory}. The kind says how long a template
// stays when no machine needs it:
//
//   machine    not at all
//   snapshot   while it is the newest one of the snapshot {machine, snapshot, snapshot_ns}
//   cache      while the cache's limits allow. The directory's mtime is the time of its last use
#pragma once

#include "host/disks/inventory.h"
#include "host/images/prune_list.h"

#define TEMPLATES_DIRECTORY     ".templates"
#define TEMPLATE_RECORD         "template.json"
#define TEMPLATE_CACHE_VARIABLE "FERRY_TEMPLATE_CACHE"
enum { TEMPLATE_VERSION = 1, TEMPLATE_ID_SIZE = 13 };

// Returns the record of a template as a new object, or NULL if the template is incomplete, damaged,
// or of another version.
json_t *inventory_templates_read(const char *root, const char *id);
// Reads how many bytes the cache may take. Returns 0, or -EINVAL with a message; *bytes is then the
// default.
int inventory_templates_cache_limit(uint64_t *bytes, struct error *err);
// Whether these are the facts of a cached template that is too old to be used.
bool inventory_templates_is_expired(const json_t *facts);

// Returns a new array of the templates' disks and memory files as in inventory_list(), each with
// its "template", "kind" and "source". Needs INVENTORY_EVERYTHING.
json_t *inventory_templates_list_disks(const struct inventory *inventory);

// The following functions lock the inventory themselves, and return 0 or -errno with a message.
//
// Deletes one template. -EBUSY: a machine, a snapshot or a command needs it, or may do so.
int inventory_templates_remove(const char *root, const char *id, struct error *err);
// Deletes the unused templates that their kind doesn't keep. If `list` isn't NULL, offers every
// unused template to it instead.
int inventory_templates_collect(const char *root, struct prune_list *list, struct error *err);
