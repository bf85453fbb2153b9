#include "programs/libvirt/procedures.h"

static const struct {
    const char *title;
    const struct libvirt_procedure *table;
} subjects[] = {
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
    for (unsigned i = 0; subjects[i].table; i++)
        for (const struct libvirt_procedure *entry = subjects[i].table; entry->number; entry++)
            if (entry->number == number)
                return entry;
    return NULL;
}

void libvirt_procedures_print(FILE *out)
{
    fputs("# libvirt's procedures\n\n"
          "`ferry libvirt serve` answers these procedures, and all others with libvirt's error "
          "\"not supported\".\n"
          "It refuses flags that aren't listed. [Coming from libvirt](../guide/libvirt.md) is the "
          "guide.\n"
          "`make libvirt-page` writes this page from the tables in `programs/libvirt/`.\n",
          out);
    for (unsigned i = 0; subjects[i].table; i++) {
        fprintf(out,
                "\n## %s\n\n| procedure | number | flags | read-only clients | note "
                "|\n|---|---|---|---|---|\n",
                subjects[i].title);
        for (const struct libvirt_procedure *entry = subjects[i].table; entry->number; entry++)
            fprintf(out, "| %s | %u | %#x | %s | %s |\n", entry->name, entry->number, entry->flags,
                    entry->changes ? "no" : "yes", entry->note ?: "");
    }
}
