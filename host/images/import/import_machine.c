#include "host/images/import/import_machine.h"

#include <fcntl.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "host/images/image_format.h"
#include "host/images/import/split_vmdk.h"
#include "host/images/import/stored_file.h"
#include "vmm/config/guest_hardware.h"
#include "vmm/config/machine_spec.h"

// The paths of the disks come first, and then those of enum appliance_file.
enum { FIRST_FILE = MACHINE_DISKS_LIMIT, PATHS = FIRST_FILE + APPLIANCE_FILES };

struct machine_import {
    struct import_files *files;
    struct appliance *appliance;
    char paths[PATHS][PATH_MAX]; // "" for none
    struct image parts[PATHS];   // held, so that nobody removes them before the import ends
};

// ---- single files ----

static int import_store_file(const struct import_files *files, int fd,
                             const struct import_target *target, struct error *err)
{
    struct image_record record = target->record;
    record.packed_size = files->packed_size;
    return image_store_import_file(files->store, fd, target->name, files->limit, files->report,
                                   &record, target->image, err);
}

// Refuses a raw disk that looks like another format. A guest can write any header to its disk, so
// the header must not be interpreted. Nor can the file be stored as raw: an import that converts
// the same file would get the same digest for a different disk.
static int import_check_raw(int fd, struct error *err)
{
    const enum image_format format = image_format_of(fd);
    return image_format_is_plain(format)
               ? 0
               : error_set(err, EINVAL,
                           "the file is declared as raw but looks like %s. Correct the declared "
                           "format. If the data really is raw, convert it with `qemu-img convert "
                           "-f raw -O qcow2`",
                           image_format_name(format));
}

int import_disk(struct import_files *files, const char *path, bool is_raw,
                const struct import_target *target, struct error *err)
{
    auto_close int fd = import_files_open(files, path, err);
    if (fd >= 0 && !is_raw && image_format_of(fd) == IMAGE_FORMAT_SPLIT_VMDK) {
        close(fd);
        fd = split_vmdk_join(files, path, err);
        is_raw = true;
    }
    int r = 0;
    if (fd < 0)
        r = fd;
    else if (is_raw)
        r = import_check_raw(fd, err);
    return r ? r : import_store_file(files, fd, target, err);
}

static int import_empty_disk(const struct import_files *files, uint64_t size,
                             const struct import_target *target, struct error *err)
{
    if (size > files->limit)
        return error_set(
            err, EFBIG,
            "it defines a blank %llu MiB disk, but the limit is %llu MiB. Increase --max-size",
            (unsigned long long)size >> 20, (unsigned long long)files->limit >> 20);
    auto_close int fd = openat(files->store->fd, ".", O_RDWR | O_TMPFILE | O_CLOEXEC, 0600);
    return fd < 0 || ftruncate(fd, (off_t)size) != 0
               ? error_set_errno(err, errno, "cannot create a file in '%s'", files->store->path)
               : import_store_file(files, fd, target, err);
}

static int import_boot_file(struct import_files *files, const char *path,
                            const struct import_target *target, struct error *err)
{
    auto_close int from = import_files_open(files, path, err);
    if (from < 0)
        return from;
    auto_close int to = openat(files->store->fd, ".", O_RDWR | O_TMPFILE | O_CLOEXEC, 0600);
    int r = to < 0 ? -errno : stored_file_pack(from, to);
    return r ? error_set_errno(err, -r, "cannot copy '%s'", path)
             : import_store_file(files, to, target, err);
}

// Many descriptions have wrong sizes, so a difference is no proof of damage.
static int import_machine_disk(struct machine_import *m, unsigned index,
                               const struct import_target *target, struct error *err)
{
    const struct appliance_disk *disk = &m->appliance->disks[index];
    if (!*disk->path)
        return import_empty_disk(m->files, disk->capacity, target, err);
    int r = import_disk(m->files, m->paths[index], disk->is_raw, target, err);
    if (r && !strstr(err->message, m->paths[index]))
        error_prefix(err, "disk '%s'", disk->path);
    if (r)
        return r;
    auto_close int fd = import_files_peek(m->files, m->paths[index], NULL);
    if (target->image->size < disk->capacity || (uint64_t)lseek(fd, 0, SEEK_END) < disk->file_size)
        appliance_report(m->appliance,
                         "disk '%.200s' is smaller than its declared size and may be incomplete",
                         disk->path);
    return 0;
}

// ---- the record ----

// Returns the guest's part of a machine configuration, with the settings that the appliance has.
static json_t *import_describe_hardware(const struct appliance *a)
{
    const struct machine_config settings = {.memory = a->memory,
                                            .append = (char *)a->append,
                                            .screen = a->screen,
                                            .guest_agent = a->guest_agent,
                                            .boot = {a->boot_disk},
                                            .boot_count = a->boot_disk != 0};
    const config_members given = CONFIG_SCREEN | CONFIG_BOOT | (a->memory ? CONFIG_MEMORY : 0) |
                                 (*a->append ? CONFIG_APPEND : 0) |
                                 (a->guest_agent ? CONFIG_GUEST_AGENT : 0);
    struct guest_hardware devices = {.disk_count = a->disk_count, .nic_count = a->nic_count};
    for (unsigned i = 0; i < a->disk_count; i++)
        devices.disks[i] = (struct guest_disk){.number = i,
                                               .read_only = a->disks[i].read_only,
                                               .sector_size = a->disks[i].sector_size};
    for (unsigned i = 0; i < a->nic_count; i++) {
        devices.nics[i].number = i;
        memcpy(devices.nics[i].mac, a->macs[i], sizeof(devices.nics[i].mac));
    }
    json_auto_t *config_json = guest_hardware_to_json(&devices);
    return json_object_update_new(config_json, machine_config_choices_to_json(&settings, given))
               ? NULL
               : json_incref(config_json);
}

// Adds "hardware" to the record, and "export" for a machine from `ferry snapshot export`.
static int import_add_hardware(const struct appliance *a, json_t *record, struct error *err)
{
    json_auto_t *export = *a->settings ? json_loads(a->settings, 0, NULL) : NULL;
    json_auto_t *config_json = *a->settings ? json_incref(json_object_get(export, "hardware"))
                                            : import_describe_hardware(a);
    auto_hardware struct guest_hardware hardware;
    int r = guest_hardware_read(&hardware, config_json, ORIGIN_ARCHIVE, err);
    if (r)
        return r;
    const bool has_seed = json_object_get(export, "seed") != NULL;
    if (hardware.disk_count != a->disk_count + has_seed ||
        json_field_number(export, "seed") >= hardware.disk_count)
        return error_set(err, EINVAL,
                         "the disks in <FerrySection> don't match the rest of the OVF");
    if (!export && a->disk_count == MACHINE_DISKS_LIMIT)
        return error_set(err, ENOTSUP, "too many disks (maximum: %d)", MACHINE_DISKS_LIMIT - 1);
    json_object_del(export, "hardware");
    json_object_set(record, "export", export);
    json_object_set(record, "hardware", config_json);
    return 0;
}

// ---- the machine ----

// A description that names only its boot disk may need no consent. Even if that disk is another
// machine's, the description's author has no code in the guest that could read it.
// docs/reference/threat-model.md has the other conditions.
static bool import_needs_no_consent(const struct machine_import *m, const char *description)
{
    const struct appliance *a = m->appliance;
    for (unsigned i = 1; i < PATHS; i++)
        if (*m->paths[i])
            return false;
    return !m->files->members && a->disk_count == 1 && !*a->settings && !*a->append &&
           import_files_is_public_sibling(description, m->paths[0]);
}

static int import_find_files(struct machine_import *m, const char *description, struct error *err)
{
    const struct appliance *a = m->appliance;
    for (unsigned i = 0; i < PATHS; i++) {
        const char *name = i < FIRST_FILE ? a->disks[i].path : a->files[i - FIRST_FILE];
        int r = *name ? import_files_find(m->files, description, name, m->paths[i], err) : 0;
        if (r)
            return r;
    }
    return import_needs_no_consent(m, description)
               ? 0
               : import_files_get_consent(m->files, m->paths, PATHS, err);
}

// The boot disk comes last, because its record names the other images.
static int import_parts(struct machine_import *m, const struct import_target *target,
                        json_t *record, struct error *err)
{
    const struct appliance *a = m->appliance;
    struct import_target part = {.name = "",
                                 .record = {.source = target->record.source,
                                            .image.added = target->record.image.added,
                                            .image.origin = IMAGE_ORIGIN_IMPLICIT,
                                            .has_any_content = true}};
    int r = 0;
    for (unsigned i = 0; i < PATHS && !r; i++) {
        part.image = &m->parts[i];
        if (i < a->disk_count && i != a->boot_disk) {
            r = import_machine_disk(m, i, &part, err);
            json_array_append_new(json_object_get(record, "disks"),
                                  json_string(part.image->digest));
        } else if (i >= FIRST_FILE && *m->paths[i]) {
            r = import_boot_file(m->files, m->paths[i], &part, err);
            json_object_set_new(record, appliance_file_names[i - FIRST_FILE],
                                json_string(part.image->digest));
        }
    }
    if (!r && json_dumpb(record, NULL, 0, JSON_COMPACT) >= IMAGE_MACHINE_SIZE)
        return error_set(err, E2BIG, "the machine's settings exceed %d bytes", IMAGE_MACHINE_SIZE);
    part = *target;
    part.record.machine = record;
    part.record.torrent = NULL; // a lookup by torrent would find the disk without its machine
    part.record.has_any_content = *a->files[APPLIANCE_KERNEL] || *a->settings;
    return r ? r : import_machine_disk(m, a->boot_disk, &part, err);
}

static void import_report_losses(const struct machine_import *m, const struct image *image)
{
    struct appliance *a = m->appliance;
    if (a->firmware == FIRMWARE_BIOS && image->firmware != FIRMWARE_BIOS && !*a->settings &&
        !*a->files[APPLIANCE_KERNEL])
        appliance_report(a, "using UEFI because the disk has no BIOS boot code");
    for (char *rest = a->reported; rest && *rest;)
        image_report_note(m->files->report, "%s", strsep(&rest, "\n"));
}

int import_machine(struct import_files *files, const char *path, struct appliance *a,
                   const struct import_target *target, struct error *err)
{
    if (!a->disk_count)
        return error_set(err, EINVAL, "the machine has no hard disk");
    if (!*a->disks[a->boot_disk].path)
        return error_set(err, EINVAL, "the boot disk is empty");
    auto_free struct machine_import *m = calloc(1, sizeof(*m));
    json_auto_t *record = json_pack(
        "{s:i, s:I, s:i, s:b, s:b, s:i, s:[]}", "cpus", (int)a->cpus, "memory",
        (json_int_t)a->memory, "nets", (int)a->nic_count, "uefi", a->firmware == FIRMWARE_UEFI,
        "bios", a->firmware == FIRMWARE_BIOS, "position", (int)a->boot_disk, "disks");
    if (!m || !record)
        return error_set(err, ENOMEM, "out of memory");
    m->files = files;
    m->appliance = a;
    for (unsigned i = 0; i < PATHS; i++)
        m->parts[i].lock = -1;
    int r = import_add_hardware(a, record, err);
    if (!r)
        r = import_find_files(m, path, err);
    if (!r)
        r = import_parts(m, target, record, err);
    if (!r)
        import_report_losses(m, target->image);
    for (unsigned i = 0; i < PATHS; i++)
        image_release(&m->parts[i]);
    return r;
}

int import_read_description(struct import_files *files, const char *path, struct appliance *a,
                            struct error *err)
{
    auto_free char *text = NULL;
    size_t length = 0;
    int r = import_files_read(files, path, &text, &length, err);
    return r ? r : appliance_read(text, length, a, err);
}
