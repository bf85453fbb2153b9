#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "migrate/snapshot/snapshot.h"
#include "migrate/snapshot/snapshot_format.h"
#include "vmm/config/machine_size.h"
#include "vmm/machine_clock.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_plugged_memory.h"
#include "vmm/machine_state.h"
#include "vmm/ram.h"

struct snapshot_file {
    int fd;
    uint64_t size;
    bool is_inspected; // `description` is empty
    struct migrate_description description;
    struct snapshot_layout layout;
    struct byte_writer metadata; // the machine state points into it
    const uint8_t *state;
    size_t state_length;
};

static int snapshot_reader_read_at(int fd, void *out, size_t length, uint64_t offset,
                                   struct error *err)
{
    ssize_t n = file_range_read(fd, out, length, offset);
    if (n < 0)
        return error_set_errno(err, (int)-n, "cannot read the snapshot");
    return (size_t)n == length ? 0 : error_set(err, EPROTO, "the snapshot is truncated");
}

static bool lies_in_file(const struct snapshot_file *f, uint64_t offset, uint64_t length)
{
    return offset <= f->size && length <= f->size - offset;
}

static int check_layout(const struct snapshot_file *f, struct error *err)
{
    uint64_t total = 0;
    for (unsigned i = 0; i < 2; i++)
        if (!lies_in_file(f, f->layout.image_offset[i], f->description.image_size[i]))
            return error_set(err, EPROTO, "its boot files are truncated or corrupt");
    for (uint32_t i = 0; i < f->layout.region_count; i++) {
        const struct snapshot_region *r = &f->layout.regions[i];
        if (r->offset % GUEST_PAGE_SIZE || !lies_in_file(f, r->offset, r->size))
            return error_set(err, EPROTO, "a RAM region is out of bounds");
        total += r->size;
    }
    if (f->is_inspected)
        return 0;
    const struct machine_config *config = &f->description.config;
    // The pluggable region is stored up to its highest plugged block.
    unsigned blocks = MEMORY_BLOCKS_LIMIT;
    while (blocks && !f->description.blocks.is_plugged[blocks - 1])
        blocks--;
    const uint64_t size = machine_config_boot_size(config).memory + blocks * MEMORY_BLOCK_SIZE;
    if (total != ram_total(config->firmware ? &layout_firmware : &layout_direct, size))
        return error_set(err, EPROTO,
                         "the snapshot contains %" PRIu64
                         " bytes of RAM, but the machine has %" PRIu64,
                         total, size);
    if (f->layout.disk_count != f->description.config.disk_count)
        return error_set(err, EPROTO, "the snapshot's disk list doesn't match its configuration");
    return 0;
}

static int read_metadata(struct snapshot_file *f, struct error *err)
{
    uint8_t header[SNAPSHOT_HEADER_SIZE];
    uint64_t length = 0;
    uint32_t checksum = 0;
    int rc = snapshot_reader_read_at(f->fd, header, sizeof(header), 0, err);
    if (rc == 0)
        rc = snapshot_header_decode(header, &length, &checksum, err);
    if (rc < 0)
        return rc;
    uint8_t *buffer = byte_writer_reserve(&f->metadata, (size_t)length);
    if (!buffer)
        return error_set_errno(err, ENOMEM, "cannot read the snapshot");
    rc = snapshot_reader_read_at(f->fd, buffer, (size_t)length, SNAPSHOT_METADATA_OFFSET, err);
    if (rc < 0)
        return rc;
    if (crc32c(0, buffer, (size_t)length) != checksum)
        return error_set(err, EPROTO, "the snapshot metadata is corrupt");
    struct byte_reader r;
    byte_reader_init(&r, buffer, (size_t)length);
    size_t size;
    const uint8_t *description = byte_reader_blob(&r, SIZE_MAX, &size);
    if (!description)
        return error_set(err, EPROTO, "the snapshot metadata is truncated");
    rc = f->is_inspected ? 0 : migrate_description_decode(&f->description, description, size, err);
    if (rc == 0)
        rc = snapshot_layout_decode(&f->layout, &r, err);
    if (rc < 0)
        return rc;
    f->state = byte_reader_blob(&r, SIZE_MAX, &f->state_length);
    if (!f->state)
        return error_set(err, EPROTO, "the snapshot metadata is truncated");
    return check_layout(f, err);
}

int snapshot_open(struct snapshot_file **file, const char *path, struct error *err)
{
    struct stat st = {0};
    struct snapshot_file *f = calloc(1, sizeof(*f));
    if (!f)
        return error_set_errno(err, ENOMEM, "cannot read the snapshot");
    byte_writer_init(&f->metadata);
    f->fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK, 0);
    int rc = 0;
    if (f->fd < 0)
        rc = error_set_errno(err, -f->fd, "cannot open the file");
    else if (fstat(f->fd, &st) < 0)
        rc = error_set_errno(err, errno, "cannot open the file");
    if (rc == 0 && !S_ISREG(st.st_mode))
        rc = error_set(err, EINVAL, "not a regular file");
    if (rc == 0) {
        f->size = (uint64_t)st.st_size;
        rc = read_metadata(f, err);
    }
    if (rc < 0) {
        snapshot_close(f);
        return error_prefix(err, "cannot load snapshot '%s'", path);
    }
    *file = f;
    return 0;
}

int snapshot_inspect(int fd, struct snapshot_contents *contents, struct error *err)
{
    struct stat st;
    *contents = (struct snapshot_contents){.fd = fd};
    auto_free struct snapshot_file *f = calloc(1, sizeof(*f));
    if (!f || fstat(fd, &st) < 0)
        return error_set_errno(err, errno, "cannot read the snapshot");
    *f = (struct snapshot_file){.fd = fd, .size = (uint64_t)st.st_size, .is_inspected = true};
    byte_writer_init(&f->metadata);
    const int rc = read_metadata(f, err);
    contents->layout = f->layout;
    contents->metadata = f->metadata;
    byte_reader_init(&contents->state, f->state, f->state_length);
    return rc;
}

struct machine_offer *snapshot_offer(struct snapshot_file *f)
{
    return &f->description.offer;
}

struct machine_config *snapshot_config(struct snapshot_file *f)
{
    return &f->description.config;
}

const struct cpuid_table *snapshot_cpuid(const struct snapshot_file *f)
{
    return &f->description.cpuid;
}

bool snapshot_was_running(const struct snapshot_file *f)
{
    return f->layout.running;
}

// Copies an image into memory of its own. The machine may outlive the file if it was loaded as a
// whole.
static int snapshot_reader_copy_image(const struct snapshot_file *f, unsigned which,
                                      struct error *err)
{
    uint64_t size = f->description.image_size[which];
    int fd = memfd_create(which == 0 ? "kernel" : "initrd", MFD_CLOEXEC);
    if (fd < 0 || ftruncate(fd, (off_t)size) < 0) {
        int code = errno;
        descriptor_close(&fd);
        return error_set_errno(err, code, "cannot allocate memory for the boot images");
    }
    void *buffer = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    int rc = buffer == MAP_FAILED
                 ? error_set_errno(err, errno, "cannot allocate memory for the boot images")
                 : snapshot_reader_read_at(f->fd, buffer, size, f->layout.image_offset[which], err);
    if (buffer != MAP_FAILED)
        munmap(buffer, size);
    if (rc < 0)
        close(fd);
    return rc < 0 ? rc : fd;
}

int snapshot_give_images(struct snapshot_file *f, struct machine_files *files, struct error *err)
{
    int *const fds[2] = {&files->kernel_fd, &files->initrd_fd};
    int rc = migrate_images_check(&f->description, err);
    if (rc < 0)
        return rc;
    for (unsigned i = 0; i < 2; i++) {
        if (f->description.image_size[i] == 0)
            continue;
        int fd = snapshot_reader_copy_image(f, i, err);
        if (fd < 0)
            return fd;
        *fds[i] = fd;
    }
    return 0;
}

void snapshot_disk_fingerprint(const struct snapshot_file *f, unsigned index, uint64_t *size,
                               uint64_t *changed_ns)
{
    *size = f->layout.disks[index].size;
    *changed_ns = f->layout.disks[index].changed_ns;
}

int snapshot_check_disk(const struct snapshot_file *f, unsigned index, int fd, struct error *err)
{
    uint64_t size, changed_ns;
    const char *path = f->description.config.disks[index].path;
    const int rc = machine_file_fingerprint(fd, &size, &changed_ns);
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot access disk '%s'", path);
    if (size != f->layout.disks[index].size || changed_ns != f->layout.disks[index].changed_ns)
        return error_set(err, ESTALE,
                         "disk '%s' has changed since the snapshot was taken, so resuming the "
                         "guest would corrupt the disk. "
                         "To restore anyway, pass --force",
                         path);
    return 0;
}

int snapshot_check_disks(const struct snapshot_file *f, const struct machine_files *files,
                         struct error *err)
{
    int rc = 0;
    for (uint32_t i = 0; i < f->layout.disk_count && !rc; i++)
        rc = snapshot_check_disk(f, i, files->disks[i].fds[BLOCK_IN_IMAGE], err);
    return rc;
}

static int snapshot_reader_map_region(const struct snapshot_file *f,
                                      const struct snapshot_region *from,
                                      struct guest_memory_region *to, struct error *err)
{
    // Copy-on-write: pages are read from the file on first access, and the guest's writes stay
    // private.
    for (uint64_t at = 0, size; (size = guest_memory_next_extent(to, &at)); at += size)
        if (mmap(to->hva + at, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_FIXED, f->fd,
                 (off_t)(from->offset + at)) == MAP_FAILED)
            return error_set_errno(err, errno, "cannot map the snapshot's RAM");
    to->from_file = to->size > 0;
    to->file_fd = f->fd;
    to->file_offset = from->offset;
    return 0;
}

static int snapshot_reader_load_region(const struct snapshot_file *f,
                                       const struct snapshot_region *from,
                                       struct guest_memory_region *to, struct machine *machine,
                                       struct error *err)
{
    const uint64_t end = from->offset + from->size;
    for (uint64_t at = from->offset, length; (length = file_range_find_data(f->fd, &at, end));
         at += length) {
        // A copy of the file may have data in place of the holes for unplugged blocks.
        uint64_t offset = at - from->offset;
        const uint64_t extent = guest_memory_next_extent(to, &offset);
        length = from->offset + offset == at ? MIN(length, extent) : 0;
        at = from->offset + offset;
        // A file system's blocks may be smaller than pages.
        const uint64_t start = (at - from->offset) / GUEST_PAGE_SIZE * GUEST_PAGE_SIZE;
        const uint64_t stop = roundup(at - from->offset + length, GUEST_PAGE_SIZE);
        if (f->description.has_holes && start % HUGE_PAGE_SIZE)
            guest_memory_keep_hole(machine_memory(machine), to->gpa + start, 1);
        if (f->description.has_holes && stop % HUGE_PAGE_SIZE)
            guest_memory_keep_hole(machine_memory(machine), to->gpa + stop - 1, 1);
        if (host_memory_fill(machine_host_memory(machine), to->hva + start, stop - start, err) != 0)
            return error_prefix(err, "cannot load the snapshot's RAM");
        int rc = snapshot_reader_read_at(f->fd, to->hva + (at - from->offset), length, at, err);
        if (rc < 0)
            return rc;
    }
    return 0;
}

int snapshot_load(struct snapshot_file *f, struct machine *machine, bool whole,
                  enum machine_gap_kind clock, struct error *err)
{
    const struct machine_gap gap = {.kind = clock};
    struct guest_memory *memory = machine_memory(machine);
    // A mapping of the file would replace the tuned RAM by pages of the host's page cache.
    whole |= memory->is_preallocated || machine_config(machine)->tuning.has_numa_node;
    if (machine_plugged_memory_restore(machine, &f->description.blocks, err))
        return -err->code;
    if (memory->count != f->layout.region_count)
        return error_set(err, EPROTO,
                         "the snapshot's RAM layout is incompatible with this version of ferry");
    for (unsigned i = 0; i < memory->count; i++) {
        const struct snapshot_region *from = &f->layout.regions[i];
        struct guest_memory_region *to = &memory->regions[i];
        if (from->gpa != to->gpa || from->size != to->size)
            return error_set(
                err, EPROTO,
                "the snapshot's RAM layout is incompatible with this version of ferry");
        int rc = whole ? snapshot_reader_load_region(f, from, to, machine, err)
                       : snapshot_reader_map_region(f, from, to, err);
        if (rc < 0)
            return rc;
    }
    struct byte_reader r;
    byte_reader_init(&r, f->state, f->state_length);
    int rc = machine_state_load(machine, &r, &gap, err);
    return rc < 0 ? rc : machine_renew_generation(machine, err);
}

void snapshot_move_fd(struct snapshot_file *f, int fd)
{
    if (f->fd == fd || dup3(f->fd, fd, O_CLOEXEC) < 0)
        return;
    close(f->fd);
    f->fd = fd;
}

void snapshot_close(struct snapshot_file *f)
{
    if (!f)
        return;
    descriptor_close(&f->fd);
    migrate_description_free(&f->description);
    byte_writer_free(&f->metadata);
    free(f);
}
