#include "programs/libvirt/rpc/flag_names.h"

#include <string.h>

#include "base/text/text_list.h"

static const struct flag_name {
    const char *procedures; // the beginning of their names
    uint32_t flag;
    const char *option;
} flag_names[] = {
    {"DomainCreate", 0x2, "--autodestroy"},
    {"DomainCreate", 0x20, "--reset-nvram"},
    {"DomainDestroy", 0x2, "--remove-logs"},
    {"DomainGetVcpus", 0x8, "--guest"},
    {"DomainMigrate", 0x2, "--p2p"},
    {"DomainMigrate", 0x4, "--tunnelled"},
    {"DomainMigrate", 0x100, "--change-protection"},
    {"DomainMigrate", 0x400, "--offline"},
    {"DomainMigrate", 0x800, "--compressed"},
    {"DomainMigrate", 0x4000, "--rdma-pin-all"},
    {"DomainMigrate", 0x8000, "--postcopy"},
    {"DomainMigrate", 0x40000, "--copy-storage-synchronous-writes"},
    {"DomainMigrate", 0x80000, "--postcopy-resume"},
    {"DomainMigrate", 0x100000, "--zerocopy"},
    {"DomainReboot", 0x2, "--mode agent"},
    {"DomainReboot", 0x4, "--mode initctl"},
    {"DomainReboot", 0x8, "--mode signal"},
    {"DomainReboot", 0x10, "--mode paravirt"},
    {"DomainRestore", 0x8, "--reset-nvram"},
    {"DomainRevertToSnapshot", 0x8, "--reset-nvram"},
    {"DomainSetVcpus", 0x8, "--guest"},
    {"DomainSetVcpus", 0x10, "--hotpluggable"},
    {"DomainShutdown", 0x2, "--mode agent"},
    {"DomainShutdown", 0x4, "--mode initctl"},
    {"DomainShutdown", 0x8, "--mode signal"},
    {"DomainShutdown", 0x10, "--mode paravirt"},
    {"DomainSnapshotCreate", 0x1, "--redefine"},
    {"DomainSnapshotCreate", 0x2, "--current"},
    {"DomainSnapshotCreate", 0x4, "--no-metadata"},
    {"DomainSnapshotCreate", 0x8, "--halt"},
    {"DomainSnapshotCreate", 0x20, "--reuse-external"},
    {"DomainSnapshotDelete", 0x2, "--metadata"},
    {"StorageVolDelete", 0x2, "--delete-snapshots"},
    {0},
};

void libvirt_flags_format(const char *procedure, uint32_t flags, char *list, size_t size)
{
    *list = 0;
    for (const struct flag_name *name = flag_names; name->flag; name++)
        if (flags & name->flag &&
            strncmp(procedure, name->procedures, strlen(name->procedures)) == 0) {
            text_list_add(list, size, ", ", "%s", name->option);
            flags &= ~name->flag;
        }
    if (flags)
        text_list_add(list, size, ", ", "0x%x", flags);
}
