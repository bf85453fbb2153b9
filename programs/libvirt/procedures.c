#include "programs/libvirt/procedures.h"

const struct libvirt_subject libvirt_subjects[] = {
    {"The connection and the host", libvirt_host_procedures},
    {"Finding and describing domains", libvirt_lookup_procedures},
    {"The life cycle", libvirt_lifecycle_procedures},
    {"Changes and hot plug", libvirt_change_procedures},
    {"Console, screen and addresses", libvirt_guest_procedures},
    {"Statistics", libvirt_statistics_procedures},
    {"Events", libvirt_event_procedures},
    {"Snapshots", libvirt_snapshot_procedures},
    {"Migration", libvirt_migration_procedures},
    {"Networks", libvirt_network_procedures},
    {"Storage pools", libvirt_pool_procedures},
    {"Finding and describing volumes", libvirt_volume_query_procedures},
    {"Changing volumes", libvirt_volume_change_procedures},
    {0},
};

const struct libvirt_procedure *libvirt_procedure_find(uint32_t number)
{
    for (unsigned i = 0; libvirt_subjects[i].table; i++)
        for (const struct libvirt_procedure *entry = libvirt_subjects[i].table; entry->number;
             entry++)
            if (entry->number == number)
                return entry;
    return NULL;
}
