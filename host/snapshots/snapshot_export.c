#include "host/snapshots/snapshot_export.h"

#include <archive.h>
#include <archive_entry.h>
#include <fcntl.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/files/whole_file.h"
#include "base/library.h"
#include "base/text/text_list.h"
#include "host/images/digest.h"
#include "host/machines/login.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/disk_export.h"
#include "host/snapshots/snapshot_ovf.h"
#include "host/snapshots/snapshot_source.h"
#include "vmm/config/guest_hardware.h"
#include "vmm/config/machine_limits.h"

#define DESCRIPTION "vm.ovf"
#define MANIFEST    "vm.mf"

enum { DESCRIPTION_AT, MANIFEST_AT, FILES_AT, PIECE = 256 << 10 };

// The members are files without names, so an interrupted export leaves nothing behind.
struct snapshot_archive {
    struct snapshot_source source;
    const char *file;
    struct snapshot_ovf ovf;
    int members[FILES_AT + MACHINE_DISKS_LIMIT + APPLIANCE_FILES]; // owned, or -1
    json_t *settings;
    char *omitted;
};

static int export_fail(const char *path, struct error *err)
{
    return error_set_errno(err, errno, "cannot export '%s'", path);
}

static const char *export_member_name(const struct snapshot_archive *e, unsigned index)
{
    if (index >= FILES_AT)
        return e->ovf.files[index - FILES_AT].name;
    return index == DESCRIPTION_AT ? DESCRIPTION : MANIFEST;
}

// Takes ownership of `fd`.
static void export_add_file(struct snapshot_archive *e, const char *name, uint64_t capacity, int fd)
{
    e->members[FILES_AT + e->ovf.file_count] = fd;
    struct snapshot_ovf_file *file = &e->ovf.files[e->ovf.file_count++];
    snprintf(file->name, sizeof(file->name), "%s", name);
    file->capacity = capacity;
}

// ---- disks and other files ----

static int export_write_disk(void *opaque, struct block_reader *disk, struct error *err)
{
    struct snapshot_archive *e = opaque;
    char name[24];
    snprintf(name, sizeof(name), "disk%u.vmdk", e->ovf.file_count);
    const int fd = disk_export_unnamed(name, disk, e->file, err);
    if (fd < 0)
        return fd;
    export_add_file(e, name, disk->size, fd);
    return 0;
}

// Snapshots don't contain read-only disks, so these come from the machine. The seed is left out,
// because it contains the guest's private SSH key. The importer makes a new seed.
static int export_disk(struct snapshot_archive *e, unsigned index, struct error *err)
{
    const struct disk_config *then = &e->source.then.disks[index];
    const struct disk_config *now = snapshot_source_find_disk(&e->source, then);
    if (then->read_only && !json_object_get(e->settings, "seed") &&
        snapshot_source_is_seed(&e->source, now)) {
        json_object_set_new(e->settings, "seed", json_integer(index));
        return 0;
    }
    if (then->read_only)
        return disk_export_open_files(now, export_write_disk, e, err);
    struct block_reader reader = {0};
    int r = snapshot_source_open_disk(&e->source, then, true, &reader, err);
    if (!r)
        r = export_write_disk(e, &reader, err);
    block_reader_close(&reader);
    return r;
}

static int export_disks(struct snapshot_archive *e, struct error *err)
{
    struct machine_config *then = &e->source.then;
    int r = 0;
    for (unsigned i = 0; i < then->disk_count && !r;) {
        const struct disk_config *now = snapshot_source_find_disk(&e->source, &then->disks[i]);
        if (!then->disks[i].read_only || (now && access(now->path, F_OK) == 0)) {
            r = export_disk(e, i++, err);
            continue;
        }
        text_list_add(e->omitted, SNAPSHOT_OMITTED_SIZE, ", ", "read-only disk%u",
                      then->disks[i].number);
        machine_config_remove_disk(then, i);
    }
    return r || e->ovf.file_count
               ? r
               : error_set(err, EINVAL, "'%s' has no disks to export", e->source.home.machine);
}

// Only paths that this host has checked are read.
static int export_boot_files(struct snapshot_archive *e, struct error *err)
{
    const struct snapshot_source *source = &e->source;
    const struct machine_config *checked = source->has_own_paths ? &source->then : &source->present;
    const char *const paths[] = {
        [APPLIANCE_KERNEL] = checked->kernel, [APPLIANCE_INITRD] = checked->initrd};
    if (source->then.kernel && !checked->kernel)
        return error_set(err, ENOENT, "the machine no longer has this snapshot's kernel");
    for (unsigned i = 0; i <= APPLIANCE_INITRD && source->then.kernel; i++) {
        if (!paths[i])
            continue;
        const int fd = path_open(paths[i], O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC, 0);
        if (fd < 0)
            return export_fail(paths[i], err);
        export_add_file(e, appliance_file_names[i], 0, fd);
    }
    if (!snapshot_source_has_variables(source))
        return 0;
    const int fd = memfd_create("variables", MFD_CLOEXEC);
    if (fd < 0)
        return export_fail(e->file, err);
    export_add_file(e, appliance_file_names[APPLIANCE_VARIABLES], 0, fd);
    return snapshot_source_read_file(source, source->then.firmware_vars, fd, err);
}

// ---- the description ----

// Adds to `omitted` the settings of the host that a configuration has. No archive has those.
static void snapshot_export_list_host_settings(const struct machine_config *then,
                                               char omitted[SNAPSHOT_OMITTED_SIZE])
{
    bool networks = false, ports = false, limits = false, caches = false;
    for (unsigned i = 0; i < then->net_count; i++) {
        const struct net_config *net = &then->nets[i];
        networks |= (net->kind != NET_USER && net->kind != NET_NONE) || net->allow;
        ports |= net->forwards != NULL;
        limits |= !machine_limits_are_none(&net->limits);
    }
    for (unsigned i = 0; i < then->disk_count; i++) {
        limits |= !machine_limits_are_none(&then->disks[i].limits);
        caches |= then->disks[i].cache != BLOCK_CACHE_WRITEBACK;
    }
    const char *const settings[] = {networks ? "network connections (--net)" : NULL,
                                    ports ? "published ports" : NULL,
                                    limits ? "I/O limits" : NULL,
                                    caches ? "cache modes" : NULL,
                                    !cpu_settings_are_default(&then->cpu_time) ? "CPU time settings"
                                                                               : NULL,
                                    host_tuning_is_set(&then->tuning) ? "tuning" : NULL,
                                    then->share_count ? "shared folders" : NULL,
                                    then->vsock.socket ? "the vsock device" : NULL,
                                    then->restart != RESTART_NO ? "the restart policy" : NULL};
    for (size_t i = 0; i < sizeof(settings) / sizeof(settings[0]); i++)
        if (settings[i])
            text_list_add(omitted, SNAPSHOT_OMITTED_SIZE, ", ", "%s", settings[i]);
}

static int export_add_hardware(struct snapshot_archive *e, struct error *err)
{
    struct machine_config *then = &e->source.then;
    for (unsigned i = 0; i < then->net_count; i++) {
        uint8_t mac[6] = {0};
        if (then->nets[i].kind != NET_NONE)
            machine_config_net_mac(then, i, mac);
        memcpy(then->nets[i].mac, mac, sizeof(mac));
    }
    auto_hardware struct guest_hardware hardware;
    int r = guest_hardware_of(&hardware, then, err);
    if (r)
        return r;
    if (json_object_set_new(e->settings, "hardware", guest_hardware_to_json(&hardware)))
        return error_set(err, ENOMEM, "out of memory");
    snapshot_export_list_host_settings(then, e->omitted);
    return 0;
}

static void export_add_login(struct snapshot_archive *e, const char *runtime_dir)
{
    char directory[PATH_MAX], user[LOGIN_USER_SIZE];
    const bool has_seed = json_object_get(e->settings, "seed") != NULL;
    const bool has_user =
        saved_machine_path(runtime_dir, e->source.home.machine, NULL, directory, NULL) == 0 &&
        login_read_user(directory, user, NULL) == 0;
    if (has_user)
        json_object_set_new(e->settings, "user", json_string(user));
    if (!has_user && !has_seed)
        return;
    machine_config_clear_oem_strings(&e->source.then); // they contain the SSH keys, too
    text_list_add(e->omitted, SNAPSHOT_OMITTED_SIZE, ", ", "cloud-init SSH keys and user data");
}

static int export_describe(struct snapshot_archive *e, struct error *err)
{
    auto_free char *settings = json_dumps(e->settings, JSON_COMPACT | JSON_ENSURE_ASCII);
    if (!settings || strlen(settings) >= APPLIANCE_SETTINGS_SIZE)
        return error_set(err, E2BIG, "the kernel command line and SMBIOS strings are too long");
    e->members[DESCRIPTION_AT] = memfd_create(DESCRIPTION, MFD_CLOEXEC);
    const int fd = fcntl(e->members[DESCRIPTION_AT], F_DUPFD_CLOEXEC, 0);
    FILE *out = fd < 0 ? NULL : fdopen(fd, "w");
    if (!out) {
        export_fail(e->file, err);
        cleanup_close(&(int){fd});
        return -err->code;
    }
    struct snapshot_ovf ovf = e->ovf;
    ovf.config = &e->source.then;
    ovf.settings = settings;
    ovf.omitted = e->omitted;
    snapshot_ovf_write(&ovf, out);
    const bool failed = ferror(out);
    return fclose(out) != 0 || failed ? export_fail(e->file, err) : 0;
}

// ---- the archive ----

static int export_write_manifest(struct snapshot_archive *e, struct error *err)
{
    const int out = e->members[MANIFEST_AT] = memfd_create(MANIFEST, MFD_CLOEXEC);
    int r = out < 0 ? export_fail(e->file, err) : 0;
    for (unsigned i = 0; i < FILES_AT + e->ovf.file_count && !r; i++) {
        char digest[IMAGE_DIGEST_SIZE] = "";
        if (i == MANIFEST_AT)
            continue;
        r = digest_file(&(struct digest_request){.fd = e->members[i]}, digest,
                        &(struct image_report){0}, err);
        if (!r && dprintf(out, "SHA256(%s)= %s\n", export_member_name(e, i), digest) < 0)
            r = export_fail(e->file, err);
    }
    return r;
}

#define TAR_FUNCTIONS(X)                                                                           \
    X(archive_entry_free)                                                                          \
    X(archive_entry_new)                                                                           \
    X(archive_entry_set_mode)                                                                      \
    X(archive_entry_set_mtime)                                                                     \
    X(archive_entry_set_pathname)                                                                  \
    X(archive_entry_set_size)                                                                      \
    X(archive_errno)                                                                               \
    X(archive_write_close)                                                                         \
    X(archive_write_data)                                                                          \
    X(archive_write_free)                                                                          \
    X(archive_write_header)                                                                        \
    X(archive_write_new)                                                                           \
    X(archive_write_open_fd)                                                                       \
    X(archive_write_set_format_gnutar)

static struct {
    TAR_FUNCTIONS(LIBRARY_MEMBER)
} tar;

static int export_tar_error(struct archive *archive)
{
    const int code = tar.archive_errno(archive);
    return code > 0 ? -code : -EIO;
}

// Returns 0 or -errno.
static int export_pack_member(struct archive *archive, const char *name, int fd)
{
    struct stat st;
    if (fstat(fd, &st) != 0)
        return -errno;
    auto_free char *piece = malloc(PIECE);
    struct archive_entry *entry = piece ? tar.archive_entry_new() : NULL;
    if (!entry)
        return -ENOMEM;
    tar.archive_entry_set_pathname(entry, name);
    tar.archive_entry_set_mode(entry, S_IFREG | 0600);
    tar.archive_entry_set_mtime(entry, st.st_mtime, 0);
    tar.archive_entry_set_size(entry, st.st_size);
    int r = tar.archive_write_header(archive, entry) == ARCHIVE_OK ? 0 : export_tar_error(archive);
    tar.archive_entry_free(entry);
    for (off_t at = 0; at < st.st_size && !r; at += PIECE) {
        const size_t length = (size_t)MIN(st.st_size - at, PIECE);
        r = file_range_read_all(fd, piece, length, (uint64_t)at);
        if (!r && tar.archive_write_data(archive, piece, length) != (ssize_t)length)
            r = export_tar_error(archive);
    }
    return r;
}

static int export_pack(void *opaque, int out, struct error *err)
{
    const struct snapshot_archive *e = opaque;
    struct archive *archive = tar.archive_write_new();
    if (!archive)
        return error_set(err, ENOMEM, "out of memory");
    int r = 0;
    if (tar.archive_write_set_format_gnutar(archive) || tar.archive_write_open_fd(archive, out))
        r = export_tar_error(archive);
    for (unsigned i = 0; i < FILES_AT + e->ovf.file_count && !r; i++)
        r = export_pack_member(archive, export_member_name(e, i), e->members[i]);
    if (!r && tar.archive_write_close(archive) != ARCHIVE_OK)
        r = export_tar_error(archive);
    tar.archive_write_free(archive);
    return r ? error_set_errno(err, -r, "cannot archive the snapshot") : 0;
}

static int export_gather_members(struct snapshot_archive *e, const char *runtime_dir,
                                 struct error *err)
{
    int r = export_disks(e, err);
    export_add_login(e, runtime_dir);
    if (!r)
        r = export_boot_files(e, err);
    if (!r)
        r = export_add_hardware(e, err);
    if (!r)
        r = export_describe(e, err);
    return r ? r : export_write_manifest(e, err);
}

int snapshot_export(const char *runtime_dir, const char *machine, const char *snapshot,
                    const char *file, char omitted[SNAPSHOT_OMITTED_SIZE], struct error *err)
{
    json_auto_t *settings = json_pack("{s:s}", "name", machine);
    struct snapshot_archive e = {
        .file = file, .members = {-1, -1}, .settings = settings, .omitted = omitted};
    *omitted = 0;
    int r = snapshot_source_open(&e.source, SNAPSHOTS_OF(runtime_dir, machine), snapshot, err);
    if (!r) // an imported machine boots, so it gets the settings for the next start
        r = machine_config_take(&e.source.then, &e.source.next, CONFIG_ALL & ~CONFIG_DISKS, err);
    if (!r) // a tar archive starts with the name of its first member
        r = whole_file_check_kind(file, DESCRIPTION, "snapshot archive", err);
    if (!r)
        r = whole_file_check_path(file, err);
    if (!r)
        r = library_load(LIBRARY_ARCHIVE, TAR_FUNCTIONS(LIBRARY_NAME), &tar, err);
    if (!r)
        r = export_gather_members(&e, runtime_dir, err);
    if (!r)
        r = disk_export_replacing(export_pack, &e, file, err);
    for (unsigned i = 0; i < FILES_AT + e.ovf.file_count; i++)
        cleanup_close(&e.members[i]);
    snapshot_source_close(&e.source);
    return r;
}
