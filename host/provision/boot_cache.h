// The cache of booted images for `ferry run IMAGE -- COMMAND` (docs/internals/snapshots.md). The
// machine is made as always. If the cache has a template for it, the machine continues from that
// template instead of booting.
//
// Functions return 0 or -errno with a message.
#pragma once

#include "host/clones/template.h"
#include "host/guest/guest_client.h"
#include "host/machines/start_request.h"
#include "host/provision/new_machine.h"

// With {0}, the machine does without the cache.
struct boot_cache {
    // The caller's scripts that run before boot_cache_fill(); ends with NULL. May be NULL.
    const char *const *setup;
    const char *const *variables; // NAME=VALUE, which the scripts get; in the same form
    json_t *key;                  // NULL: this boot can't be cached
    char image[IMAGE_NAME_SIZE];
    struct clone_template found;
    bool is_hit;
    bool is_suspect; // the machine has failed to continue from the template
    json_t *login;
};

// Call this before new_machine_create(). It may choose MAC addresses.
int boot_cache_look_up(struct boot_cache *cache, struct new_machine *machine,
                       struct machine_config *config, struct error *err);
// Like machine_spawn(), and returns an exit status, too.
int boot_cache_spawn(struct boot_cache *cache, struct machine_config *config,
                     const struct start_request *request, struct error *err);
// After a hit: gives the guest its identity. The guest is then ready for a command.
int boot_cache_introduce(struct boot_cache *cache, struct guest_client *client,
                         const struct machine_config *config, struct error *err);
// After a miss: makes the template, when the guest has booted and before it gets any file or
// command. The caller must have connected to ferry-guest exactly once. Refuses a machine that
// anything else has touched. A failure doesn't harm the machine.
int boot_cache_fill(const struct boot_cache *cache, const char *name, struct error *err);
// Call this when the machine has stopped. Deletes a suspect template, so that the next run boots.
void boot_cache_close(struct boot_cache *cache);
