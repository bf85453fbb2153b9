// The procedures of libvirt's protocol that ferry serves. Each subject has its table beside its
// functions, and procedures.c lists the tables.
#pragma once

#include <stdio.h>

#include "programs/libvirt/rpc/call.h"

extern const struct libvirt_procedure libvirt_host_procedures[];
extern const struct libvirt_procedure libvirt_lookup_procedures[];
extern const struct libvirt_procedure libvirt_lifecycle_procedures[];
extern const struct libvirt_procedure libvirt_change_procedures[];
extern const struct libvirt_procedure libvirt_guest_procedures[];
extern const struct libvirt_procedure libvirt_statistics_procedures[];
extern const struct libvirt_procedure libvirt_event_procedures[];
extern const struct libvirt_procedure libvirt_snapshot_procedures[];
extern const struct libvirt_procedure libvirt_migration_procedures[];
extern const struct libvirt_procedure libvirt_network_procedures[];
extern const struct libvirt_procedure libvirt_pool_procedures[];
extern const struct libvirt_procedure libvirt_volume_query_procedures[];
extern const struct libvirt_procedure libvirt_volume_change_procedures[];

// Returns NULL if ferry doesn't serve the procedure.
const struct libvirt_procedure *libvirt_procedure_find(uint32_t number);
// Returns the name of a procedure that ferry doesn't serve, or NULL if it is too new.
const char *libvirt_procedure_name_missing(uint32_t number);

struct libvirt_subject {
    const char *title;
    const struct libvirt_procedure *table;
};
extern const struct libvirt_subject libvirt_subjects[]; // the last entry has no table
