// Makes a machine of this host from a template. The steps are clone_describe(), clone_create() and
// clone_start(). The configuration is saved last, so an interrupted clone is either a whole machine
// or a directory that `ferry rm` removes.
//
// Functions return 0 or -errno with a message.
#pragma once

#include "host/clones/template.h"

// Initialize with {.from}.
struct new_clone {
    const struct clone_template *from;
    struct machine_config config;
    // For measurements: the clone reads the template's memory instead of mapping it, and its disks
    // with cache=none are whole copies, because a base is read through the page cache.
    bool is_preloaded;
    json_t *login; // the new keys for the guest; NULL without a seed
    int record;    // the locked migration record; 0: the clone has no files yet
};

// Fills c->config, which the caller may then adjust. Writes nothing. `notes` is as for
// clone_identity_renew().
int clone_describe(struct new_clone *c, const char *name, json_t *notes, struct error *err);
// Makes the files in the directory that saved_machine_reserve() has made.
int clone_create(struct new_clone *c, struct error *err);
// Starts the clone from the template's memory, or boots it.
int clone_start(const struct new_clone *c, struct error *err);
// Calls clone_identity_give() for a clone that has continued from memory.
int clone_introduce(const struct clone_template *from, const struct machine_config *config,
                    const json_t *login, struct error *err);
// Frees the struct, and releases the record. The files stay.
void clone_free(struct new_clone *c);

// Creates the writable disks and the UEFI variables of `config`, at its paths, from the template's
// files. `is_preloaded` is as in struct new_clone.
int clone_create_disks(const struct clone_template *from, struct machine_config *config,
                       bool is_preloaded, struct error *err);
