// Checks whether both sides of a migration use the same disks. Compares probe locks on the open
// files or, where probe locks cannot work, checksums of the contents (docs/internals/migration.md).
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "base/files/file_range.h"
#include "base/log.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"

enum { PAGE = 4096, SPREAD = DISK_SAMPLE_RANGES - BLOCK_TRAIL };

static bool is_nbd(const struct machine *m, unsigned index)
{
    return block_nbd_is_address(m->config.disks[index].path);
}

void machine_disks_set_probes(struct machine *m, uint64_t probes[MACHINE_DISKS_LIMIT])
{
    memset(probes, 0, MACHINE_DISKS_LIMIT * sizeof(probes[0]));
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        const struct disk_config *disk = &m->config.disks[i];
        uint64_t probe = 0;
        if (is_nbd(m, i))
            continue;
        int r = random_bytes(&probe, sizeof(probe));
        if (r == 0 && disk->is_qcow2)
            r = block_nbd_command(m->disks[i], BLOCK_NBD_MARK, probe, &(struct error){0});
        else if (r == 0)
            r = block_image_set_probe(m->lock_fds[i], disk->read_only, probe);
        if (r == 0)
            probes[i] = probe;
        else
            log_warning("cannot set the probe lock on disk '%s': %s", disk->path, strerror(-r));
    }
}

void machine_disks_unmark(struct machine *m)
{
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        if (m->config.disks[i].is_qcow2)
            block_nbd_command(m->disks[i], BLOCK_NBD_UNMARK, 0, &(struct error){0});
        if (!is_nbd(m, i))
            block_image_unmark(m->lock_fds[i]);
    }
}

bool machine_disk_reply_to_probe(struct machine *m, unsigned index, uint64_t probe)
{
    return probe && !is_nbd(m, index) &&
           block_image_has_probe(m->lock_fds[index], m->config.disks[index].read_only, probe) &&
           block_image_set_probe(m->lock_fds[index], true, ~probe) == 0;
}

bool machine_disk_has_reply(struct machine *m, unsigned index, uint64_t probe)
{
    return probe && !is_nbd(m, index) && block_image_has_probe(m->lock_fds[index], true, ~probe);
}

bool machine_disk_is_regular(struct machine *m, unsigned index)
{
    struct stat st;
    return !is_nbd(m, index) && fstat(m->lock_fds[index], &st) == 0 && S_ISREG(st.st_mode);
}

uint64_t machine_disk_size(struct machine *m, unsigned index)
{
    return m->disks[index]->size;
}

static int machine_same_disks_read_range(struct machine *m, unsigned index, uint8_t *buffer,
                                         const struct disk_range *range)
{
    if (disk_config_is_served(&m->config.disks[index]))
        return block_nbd_read(m->disks[index], buffer, range->length, range->offset);
    int fd = m->lock_fds[index];
    // Drop this host's page cache, which is missing the other side's writes.
    if (!m->config.disks[index].read_only)
        posix_fadvise(fd, (off_t)range->offset, range->length, POSIX_FADV_DONTNEED);
    return file_range_read_all(fd, buffer, range->length, range->offset);
}

int machine_disk_checksums(struct machine *m, unsigned index, const struct disk_range *ranges,
                           unsigned count, uint32_t *sums, struct error *err)
{
    const struct disk_config *disk = &m->config.disks[index];
    void *buffer;
    int r = disk->read_only || disk_config_is_served(disk) ? 0 : machine_disk_sync(m, index, err);
    if (r)
        return r;
    if (posix_memalign(&buffer, PAGE, DISK_RANGE_LENGTH))
        return error_set_errno(err, ENOMEM, "cannot compare disk '%s'", disk->path);
    for (unsigned i = 0; i < count && r == 0; i++) {
        r = machine_same_disks_read_range(m, index, buffer, &ranges[i]);
        if (r == 0)
            sums[i] = crc32c(0, buffer, ranges[i].length);
    }
    free(buffer);
    return r < 0 ? error_set_errno(err, -r, "cannot read disk '%s' for comparison", disk->path) : 0;
}

static struct disk_range page_at(const struct block_backend *disk, uint64_t offset)
{
    uint64_t start = offset - offset % PAGE, left = disk->size - start;
    return (struct disk_range){start, left < PAGE ? (uint32_t)left : PAGE};
}

unsigned machine_disk_sample(struct machine *m, unsigned index,
                             struct disk_range ranges[DISK_SAMPLE_RANGES])
{
    const struct block_backend *disk = m->disks[index];
    const struct block_trail *trail = &disk->trail;
    unsigned count = 0;
    for (unsigned i = 0; i < SPREAD; i++)
        ranges[count++] = page_at(disk, disk->size / SPREAD * i);
    // The newest write comes last, because the other side keeps the last ones.
    uint64_t first = trail->count > BLOCK_TRAIL ? trail->count - BLOCK_TRAIL : 0;
    for (uint64_t i = first; i < trail->count; i++)
        if (trail->offsets[i % BLOCK_TRAIL] < disk->size)
            ranges[count++] = page_at(disk, trail->offsets[i % BLOCK_TRAIL]);
    return count;
}

void machine_disk_take_sample(struct machine *m, unsigned index, const struct disk_range *ranges,
                              unsigned count)
{
    for (unsigned i = 0; i < count; i++)
        block_trail_note(&m->disks[index]->trail, ranges[i].offset);
}
