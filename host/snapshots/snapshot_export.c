#include "host/snapshots/snapshot_export.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/sync_directory.h"
#include "base/files/whole_file.h"
#include "base/process/run_program.h"
#include "host/images/appliance.h"
#include "host/images/store_internal.h"
#include "host/snapshots/disk_export.h"
#include "host/snapshots/snapshot_source.h"

struct export
{
    struct snapshot_source source;
    char folder[PATH_MAX]; // beside the file, with what goes into it
    unsigned disk_count;
    uint64_t sizes[APPLIANCE_DISKS_LIMIT];
};

static int export_fail(const char *path, struct error *err)
{
    return error_set_errno(err, errno, "exporting '%s'", path);
}

static int export_disk(struct export *e, const struct disk_config *disk, struct error *err)
{
    char packed[PATH_MAX + 32];
    struct block_reader reader = {0};
    if (e->disk_count == APPLIANCE_DISKS_LIMIT)
        return error_set(err, E2BIG, "an archive has at most %d disks", APPLIANCE_DISKS_LIMIT);
    snprintf(packed, sizeof(packed), "%s/disk%u.vmdk", e->folder, e->disk_count);
    int r = snapshot_source_open_disk(&e->source, disk, true, &reader, err);
    if (!r)
        r = disk_export_reader(&reader, packed, err);
    e->sizes[e->disk_count++] = reader.size;
    block_reader_close(&reader);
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
            e->source.home.machine);
    snprintf(text, sizeof(text), "<rasd:VirtualQuantity>%u</rasd:VirtualQuantity>",
             e->source.then.cpus);
    export_item(out, 3, "CPUs", text);
    snprintf(text, sizeof(text),
             "<rasd:AllocationUnits>byte * 2^20</rasd:AllocationUnits>"
             "<rasd:VirtualQuantity>%llu</rasd:VirtualQuantity>",
             (unsigned long long)(e->source.then.memory >> 20));
    export_item(out, 4, "Memory", text);
    export_item(out, 6, "Controller", "");
    for (unsigned i = 0; i < e->disk_count; i++) {
        snprintf(text, sizeof(text), "<rasd:HostResource>ovf:/disk/disk%u</rasd:HostResource>", i);
        export_item(out, 17, "Disk", text);
    }
    for (unsigned i = 0; i < e->source.then.net_count; i++)
        if (e->source.then.nets[i].kind != NET_NONE)
            export_item(out, 10, "Network", "");
    if (e->source.then.firmware == FIRMWARE_UEFI)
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
    struct export e = {0};
    if (snprintf(e.folder, sizeof(e.folder), "%s.XXXXXX", file) >= (int)sizeof(e.folder))
        return error_set(err, ENAMETOOLONG, "'%s' is too long", file);
    int r = snapshot_source_open(&e.source, SNAPSHOTS_OF(runtime_dir, machine), snapshot, err);
    if (!r) // a tar archive begins with the name of its first member
        r = whole_file_check_kind(file, "vm.ovf", "exported snapshot", err);
    bool has_folder = !r && mkdtemp(e.folder);
    if (!r && !has_folder)
        r = export_fail(file, err);
    for (unsigned i = 0; i < e.source.then.disk_count && !r; i++)
        if (!e.source.then.disks[i].read_only)
            r = export_disk(&e, &e.source.then.disks[i], err);
    if (!r && !e.disk_count)
        r = error_set(err, EINVAL, "'%s' has no disk that could travel", machine);
    if (!r)
        r = export_pack(&e, file, err);
    if (has_folder)
        image_remove_tree(AT_FDCWD, e.folder);
    snapshot_source_close(&e.source);
    return r;
}
