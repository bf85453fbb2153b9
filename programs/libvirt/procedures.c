#include "programs/libvirt/procedures.h"

const struct libvirt_subject libvirt_subjects[] = {
    {"Connection and host", libvirt_host_procedures},
    {"Domain lookup and information", libvirt_lookup_procedures},
    {"Domain lifecycle", libvirt_lifecycle_procedures},
    {"Configuration and hotplug", libvirt_change_procedures},
    {"Console, screen and addresses", libvirt_guest_procedures},
    {"Statistics", libvirt_statistics_procedures},
    {"Events", libvirt_event_procedures},
    {"Snapshots", libvirt_snapshot_procedures},
    {"Migration", libvirt_migration_procedures},
    {"Networks", libvirt_network_procedures},
    {"Storage pools", libvirt_pool_procedures},
    {"Volume lookup and information", libvirt_volume_query_procedures},
    {"Volume management", libvirt_volume_change_procedures},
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
