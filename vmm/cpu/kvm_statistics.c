#include "vmm/cpu/kvm_statistics.h"

#include <linux/kvm.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"

enum { STATS_NAME_LIMIT = 256, STATS_LIMIT = 1024 };

uint64_t kvm_statistic(int fd, const char *name)
{
    struct kvm_stats_header header;
    if (pread(fd, &header, sizeof(header), 0) != (ssize_t)sizeof(header) || header.name_size == 0 ||
        header.name_size > STATS_NAME_LIMIT || header.num_desc > STATS_LIMIT)
        return 0;
    size_t size = sizeof(struct kvm_stats_desc) + header.name_size;
    // One read for all descriptors, because a migration asks while the guest is paused.
    auto_free char *all = calloc(header.num_desc + 1, size);
    if (!all || pread(fd, all, header.num_desc * size, header.desc_offset) < 0)
        return 0;
    for (uint32_t i = 0; i < header.num_desc; i++) {
        const struct kvm_stats_desc *desc = (const void *)(all + i * size);
        uint64_t value;
        if (strncmp(desc->name, name, header.name_size) == 0 &&
            pread(fd, &value, sizeof(value), (off_t)header.data_offset + desc->offset) ==
                (ssize_t)sizeof(value))
            return value;
    }
    return 0;
}
