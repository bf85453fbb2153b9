#include "host/snapshots/snapshot_export.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/sync_directory.h"
#include "base/process/run_program.h"
#include "devices/block/block_map.h"
#include "host/images/appliance.h"
#include "host/images/store_internal.h"
#include "host/snapshots/snapshots.h"

struct export
{
    const char *runtime_dir, *machine, *snapshot;
    char folder[PATH_MAX]; // beside the file, with what goes into it
    json_t *record;
    struct machine_config config;
    unsigned disk_count;
    uint64_t sizes[APPLIANCE_DISKS_LIMIT];
};

static int export_fail(const char *path, struct error *err)
{
    return error_set_errno(err, errno, "exporting '%s'", path);
}

// ---- disks ----

static int copy_range(int from, int to, uint64_t offset, uint64_t length)
{
    off_t in = (off_t)offset, out = (off_t)offset;
    while (length > 0) {
        ssize_t n = copy_file_range(from, &in, to, &out, length, 0);
        if (n <= 0)
            return n < 0 ? -1 : 0; // the rest is a hole
        length -= (uint64_t)n;
    }
    return 0;
}

// Writes the changes of an overlay over `whole`, which begins as a copy of its base.
static int apply_overlay(const char *image, const char *map_path, int whole, struct error *err)
{
    struct block_map map = {0};
    struct stat st;
    auto_close int from = open(image, O_RDONLY | O_CLOEXEC);
    auto_close int map_fd = open(map_path, O_RDONLY | O_CLOEXEC);
    int r = from < 0 || map_fd < 0 || fstat(from, &st) != 0 || ftruncate(whole, st.st_size) != 0
                ? export_fail(image, err)
                : block_map_load(&map, map_fd, map_path, (uint64_t)st.st_size, err);
    for (uint64_t at = 0, run; !r && at < (uint64_t)st.st_size; at += run) {
        bool marked;
        run = block_map_run(&map, at, (uint64_t)st.st_size - at, &marked);
        if (marked && copy_range(from, whole, at, run) != 0)
            r = export_fail(image, err);
    }
    block_map_free(&map);
    return r;
}

static int export_extract(const struct export *e, const char *path, const char *to,
                          struct error *err)
{
    return snapshot_extract(SNAPSHOTS_OF(e->runtime_dir, e->machine), e->snapshot, e->record, path,
                            to, err);
}

static int merge_disk(const struct export *e, const struct disk_config *disk, const char *whole,
                      const char *image, struct error *err)
{
    char map[PATH_MAX + 4], map_copy[PATH_MAX + 8];
    snprintf(map, sizeof(map), "%s.map", disk->path);
    snprintf(map_copy, sizeof(map_copy), "%s/map", e->folder);
    int r = export_extract(e, map, map_copy, err);
    if (!r)
        r = snapshot_copy_file(disk->base, whole, err);
    auto_close int fd = r ? -1 : open(whole, O_RDWR | O_CLOEXEC);
    if (!r)
        r = fd < 0 ? export_fail(whole, err) : apply_overlay(image, map_copy, fd, err);
    return r;
}

static int export_disk(struct export *e, const struct disk_config *disk, struct error *err)
{
    char image[PATH_MAX + 8], whole[PATH_MAX + 8], packed[PATH_MAX + 32];
    const char *from = disk->base ? whole : image;
    const char *const convert[] = {"qemu-img", "convert", "-f", "raw",
                                   "-O",       "vmdk",    "-o", "subformat=streamOptimized",
                                   from,       packed,    NULL};
    struct stat st;
    if (e->disk_count == APPLIANCE_DISKS_LIMIT)
        return error_set(err, E2BIG, "an archive has at most %d disks", APPLIANCE_DISKS_LIMIT);
    snprintf(whole, sizeof(whole), "%s/whole", e->folder);
    snprintf(packed, sizeof(packed), "%s/disk%u.vmdk", e->folder, e->disk_count);
    snprintf(image, sizeof(image), "%s/image", e->folder);
    int r = export_extract(e, disk->path, image, err);
    if (!r && disk->base)
        r = merge_disk(e, disk, whole, image, err);
    if (!r && stat(from, &st) != 0)
        r = export_fail(from, err);
    if (!r)
        r = run_program(convert, "qemu-utils", err);
    if (!r)
        e->sizes[e->disk_count++] = (uint64_t)st.st_size;
    unlink(whole);
    unlink(image);
    return r;
}

// ---- the description ----

static void export_item(FILE *out, int type, const char *name, const char *rest)
{
    static unsigned id;
    fprintf(out,
            "<Item><rasd:ElementName>%s</rasd:ElementName><rasd:InstanceID>%u</rasd:InstanceID>"
            "<rasd:ResourceType>%d</rasd:ResourceType>%s</Item>\n",
            name, ++id, type, rest);
}

static void export_describe(const struct export *e, FILE *out)
{
    char text[200];
    fputs("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n"
          "<Envelope xmlns=\"http://schemas.dmtf.org/ovf/envelope/1\" "
          "xmlns:ovf=\"http://schemas.dmtf.org/ovf/envelope/1\" "
          "xmlns:rasd=\"http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/"
          "CIM_ResourceAllocationSettingData\" "
          "xmlns:vmw=\"http://www.vmware.com/schema/ovf\">\n<References>\n",
          out);
    for (unsigned i = 0; i < e->disk_count; i++)
        fprintf(out, "<File ovf:id=\"file%u\" ovf:href=\"disk%u.vmdk\"/>\n", i, i);
    fputs("</References>\n<DiskSection><Info>Disks</Info>\n", out);
    for (unsigned i = 0; i < e->disk_count; i++)
        fprintf(out,
                "<Disk ovf:diskId=\"disk%u\" ovf:fileRef=\"file%u\" ovf:capacity=\"%llu\" "
                "ovf:format=\"http://www.vmware.com/interfaces/specifications/vmdk.html"
                "#streamOptimized\"/>\n",
                i, i, (unsigned long long)e->sizes[i]);
    fprintf(out,
            "</DiskSection>\n<VirtualSystem ovf:id=\"%s\"><Info>A machine</Info>\n"
            "<VirtualHardwareSection><Info>Hardware</Info>\n",
            e->machine);
    snprintf(text, sizeof(text), "<rasd:VirtualQuantity>%u</rasd:VirtualQuantity>", e->config.cpus);
    export_item(out, 3, "CPUs", text);
    snprintf(text, sizeof(text),
             "<rasd:AllocationUnits>byte * 2^20</rasd:AllocationUnits>"
             "<rasd:VirtualQuantity>%llu</rasd:VirtualQuantity>",
             (unsigned long long)(e->config.memory >> 20));
    export_item(out, 4, "Memory", text);
    export_item(out, 6, "Controller", "");
    for (unsigned i = 0; i < e->disk_count; i++) {
        snprintf(text, sizeof(text), "<rasd:HostResource>ovf:/disk/disk%u</rasd:HostResource>", i);
        export_item(out, 17, "Disk", text);
    }
    for (unsigned i = 0; i < e->config.net_count; i++)
        if (e->config.nets[i].kind != NET_NONE)
            export_item(out, 10, "Network", "");
    if (e->config.firmware == FIRMWARE_UEFI)
        fputs("<vmw:Config ovf:required=\"false\" vmw:key=\"firmware\" vmw:value=\"efi\"/>\n", out);
    fputs("</VirtualHardwareSection></VirtualSystem></Envelope>\n", out);
}

// ---- the archive ----

static int export_pack(const struct export *e, const char *file, struct error *err)
{
    char description[PATH_MAX + 16], archive[PATH_MAX + 16], names[APPLIANCE_DISKS_LIMIT][24];
    const char *pack[APPLIANCE_DISKS_LIMIT + 8] = {"tar", "-C",    e->folder,
                                                   "-cf", archive, "vm.ovf"};
    snprintf(description, sizeof(description), "%s/vm.ovf", e->folder);
    snprintf(archive, sizeof(archive), "%s/archive", e->folder);
    for (unsigned i = 0; i < e->disk_count; i++) {
        snprintf(names[i], sizeof(names[i]), "disk%u.vmdk", i);
        pack[6 + i] = names[i];
    }
    FILE *out = fopen(description, "we");
    if (!out)
        return export_fail(description, err);
    export_describe(e, out);
    if (fclose(out) != 0)
        return export_fail(description, err);
    int r = run_program(pack, "tar", err);
    int fd = r ? -1 : open(archive, O_RDONLY | O_CLOEXEC);
    if (!r && (fd < 0 || fchmod(fd, 0600) != 0 || fsync(fd) != 0 || rename(archive, file) != 0))
        r = export_fail(file, err);
    if (fd >= 0)
        close(fd);
    return r ? r : sync_directory_of(file);
}

int snapshot_export(const char *runtime_dir, const char *machine, const char *snapshot,
                    const char *file, struct error *err)
{
    struct export e = {runtime_dir, machine, snapshot, .disk_count = 0};
    if (snprintf(e.folder, sizeof(e.folder), "%s.XXXXXX", file) >= (int)sizeof(e.folder))
        return error_set(err, ENAMETOOLONG, "'%s' is too long", file);
    if (machine_config_init(&e.config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    e.record = snapshot_read(SNAPSHOTS_OF(runtime_dir, machine), snapshot, &e.config, err);
    int r = e.record ? 0 : -err->code;
    bool has_folder = !r && mkdtemp(e.folder);
    if (!r && !has_folder)
        r = export_fail(file, err);
    for (unsigned i = 0; i < e.config.disk_count && !r; i++)
        if (!e.config.disks[i].read_only)
            r = export_disk(&e, &e.config.disks[i], err);
    if (!r && !e.disk_count)
        r = error_set(err, EINVAL, "'%s' has no disk that could travel", machine);
    if (!r)
        r = export_pack(&e, file, err);
    if (has_folder)
        image_remove_tree(AT_FDCWD, e.folder);
    json_decref(e.record);
    machine_config_free(&e.config);
    return r;
}
