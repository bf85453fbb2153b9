// Finds and makes the templates of this host's clones (docs/internals/snapshots.md).
// host/disks/inventory_templates.h has their records, and deletes them.
//
// Functions return 0 or -errno with a message. Call template_close() even after a failure.
#pragma once

#include "host/disks/inventory_templates.h"
#include "host/guest/machine_freeze.h"

// An open template, which can't be deleted. Initialize with {0}.
struct clone_template {
    const char *runtime_dir; // the command's option; may be NULL
    char root[PATH_MAX], directory[PATH_MAX], id[TEMPLATE_ID_SIZE];
    int lock, janitor;
    json_t *config_json; // the original's, with the template's files
    // Besides those of the inventory: the "key" by which the template is found, and for a machine
    // with a login, {"number", "size", "user"} of its "seed". If changes were pending for the next
    // start of a machine with memory, "pending" has its two configurations, {"now", "next"}. A
    // "note" names the pending changes that clones don't get. "image" is the original's image name.
    json_t *facts;
    bool has_memory;
    bool is_new; // this process has made it
};

struct template_request {
    const char *runtime_dir, *machine;
    const char *snapshot; // NULL: the machine as it is now
    bool disks_only;
    void (*note)(const char *text); // optional: is told about steps that can take long
    struct machine_freeze *freeze;  // optional, for a running machine
    // Optional: called when the machine has been copied. An error discards the template.
    int (*approve)(void *opaque, struct error *err);
    void *opaque;
    // Optional: the template belongs to the cache, under this key and this image's name.
    json_t *cache_key;
    const char *image;
};

// Makes a template, unless the snapshot or the cache's key has one already. -EALREADY: another
// command is making the one for this cache key.
int template_open(struct clone_template *t, const struct template_request *request,
                  struct error *err);
// Opens the template with this key. Returns -ENOENT if there is none.
int template_find(struct clone_template *t, const char *runtime_dir, const json_t *key,
                  struct error *err);
// Reads t->description. The caller frees `config` even after a failure.
int template_describe(const struct clone_template *t, struct machine_config *config,
                      struct error *err);
// Releases the template. `discard` deletes it, unless a clone needs it.
void template_close(struct clone_template *t, bool discard);
// Returns a new JSON value for a key, which changes whenever the file does. `path` may be NULL.
json_t *template_stamp_file(const char *path);
