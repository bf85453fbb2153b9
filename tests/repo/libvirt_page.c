// Prints docs/reference/libvirt.md.

#include "programs/libvirt/procedures.h"

int main(void)
{
    fputs("# libvirt's procedures\n\n"
          "`ferry libvirt serve` answers these procedures, and all others with libvirt's error "
          "\"not supported\".\n"
          "It refuses flags that aren't listed. [Coming from libvirt](../guide/libvirt.md) is the "
          "guide.\n"
          "`make libvirt-page` writes this page from the tables in `programs/libvirt/`.\n",
          stdout);
    for (unsigned i = 0; libvirt_subjects[i].table; i++) {
        printf("\n## %s\n\n| procedure | number | flags | read-only clients | note "
               "|\n|---|---|---|---|---|\n",
               libvirt_subjects[i].title);
        for (const struct libvirt_procedure *entry = libvirt_subjects[i].table; entry->number;
             entry++)
            printf("| %s | %u | %#x | %s | %s |\n", entry->name, entry->number, entry->flags,
                   entry->changes ? "no" : "yes", entry->note ?: "");
    }
    return 0;
}
