// Derives the configuration and files of a machine that backup.restore creates or replaces.
// Functions that return an int return 0, or -errno with a message.
#pragma once

#include "cluster/api/api.h"
#include "cluster/api/copy_plan.h"
#include "host/backups/backup.h"
#include "vmm/config/machine_offer.h"

enum restore_kind {
    RESTORE_COPY,     // a new machine
    RESTORE_REVIVES,  // a new record with the original's UUID and addresses
    RESTORE_REPLACES, // the original's record gets new disks
};

struct restoring {
    struct machine_record machine; // first, so that call->changed leads to the rest
    struct api_call *call;
    struct record repository;
    const json_t *summary, *files, *record, *extra, *hosts;
    const json_t *used;   // the space that each file needs, in bytes
    const json_t *newest; // the summary of the machine's newest backup
    struct guest_hardware hardware;
    // The configuration in the original's cluster. It is empty, and has no image, if there was
    // none.
    struct machine_offer claims;
    const json_t *settings; // that configuration, or else the one that each backup has
    const json_t *image;
    const struct machine_config *asked; // the NICs that the caller has given
    // Of the current attempt:
    enum restore_kind kind;
    const struct machine_entry *original; // NULL: the cluster has no records of it
    struct record proof;                  // the original's RECORD_BACKUP
    json_t *notes;
};

// Whether the caller passed "accept_settings".
bool restore_accepts_settings(const struct api_call *call);
// Whether the backup's own settings may apply. A tenant may be able to write to its repository, and
// must not gain more than vm.create grants.
bool restore_trusts_claims(const struct restoring *restoring);
// Fills in the settings and NICs. A machine that is replaced keeps those in its record.
int restore_describe(const struct restoring *restoring, struct machine_config *config,
                     struct error *err);
// Whether the original machine's file at `path` is on shared storage.
bool restore_file_is_shared(const struct restoring *restoring, const char *path);
// Plans the machine's configuration, and the files that its host copies from the backup.
int restore_plan(const struct restoring *restoring, struct copy_plan *plan, struct error *err);
