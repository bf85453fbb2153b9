#include "host/snapshots/snapshot_export.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/sync_directory.h"
#include "base/files/whole_file.h"
#include "base/process/run_program.h"
#include "base/text/text_list.h"
#include "host/images/digest.h"
#include "host/images/store_internal.h"
#include "host/machines/login.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/disk_export.h"
#include "host/snapshots/snapshot_ovf.h"
#include "host/snapshots/snapshot_source.h"
#include "vmm/config/guest_hardware.h"
#include "vmm/config/machine_limits.h"

#define DESCRIPTION "vm.ovf"
#define MANIFEST    "vm.mf"

struct snapshot_archive {
    struct snapshot_source source;
    char folder[PATH_MAX];    // a temporary directory for the archive's members
    char path[PATH_MAX + 32]; // the result of export_path()
    struct snapshot_ovf ovf;
    json_t *settings;
    char *omitted;
};

static int export_fail(const char *path, struct error *err)
{
    return error_set_errno(err, errno, "exporting '%s'", path);
}

static const char *export_path(struct snapshot_archive *e, const char *name)
{
    snprintf(e->path, sizeof(e->path), "%s/%.30s", e->folder, name);
    return e->path;
}

// Returns the path to which the caller writes the file.
static const char *export_add_file(struct snapshot_archive *e, const char *name, uint64_t capacity)
{
    struct snapshot_ovf_file *file = &e->ovf.files[e->ovf.file_count++];
    snprintf(file->name, sizeof(file->name), "%s", name);
    file->capacity = capacity;
    return export_path(e, name);
}

// ---- disks and other files ----

static int export_write_disk(void *opaque, struct block_reader *disk, struct error *err)
{
    struct snapshot_archive *e = opaque;
    char name[24];
    snprintf(name, sizeof(name), "disk%u.vmdk", e->ovf.file_count);
    return disk_export_reader(disk, export_add_file(e, name, disk->size), err);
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
        text_list_add(e->omitted, SNAPSHOT_OMITTED_SIZE, ", ", "the read-only disk%u",
                      then->disks[i].number);
        machine_config_remove_disk(then, i);
    }
    return r || e->ovf.file_count
               ? r
               : error_set(err, EINVAL, "'%s' has no disk to export", e->source.home.machine);
}

// Only paths that this host has checked are read.
static int export_boot_files(struct snapshot_archive *e, struct error *err)
{
    const struct snapshot_source *source = &e->source;
    const struct machine_config *checked = source->has_own_paths ? &source->then : &source->present;
    const char *const paths[] = {
        [APPLIANCE_KERNEL] = checked->kernel, [APPLIANCE_INITRD] = checked->initrd};
    if (source->then.kernel && !checked->kernel)
        return error_set(err, ENOENT, "the machine no longer has the kernel of this snapshot");
    int r = 0;
    for (unsigned i = 0; i <= APPLIANCE_INITRD && source->then.kernel && !r; i++)
        if (paths[i])
            r = snapshot_copy_file(paths[i], export_add_file(e, appliance_file_names[i], 0), err);
    if (r || !snapshot_source_has_variables(source))
        return r;
    const char *to = export_add_file(e, appliance_file_names[APPLIANCE_VARIABLES], 0);
    return snapshot_source_copy_file(source, source->then.firmware_vars, to, err);
}

// ---- the description ----

// Adds to `omitted` the settings of the host that a description has. No archive has those.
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
    const char *const settings[] = {networks ? "the networks of the cards (--net)" : NULL,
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
    text_list_add(e->omitted, SNAPSHOT_OMITTED_SIZE, ", ",
                  "the SSH keys and user data of the seed");
}

static int export_describe(struct snapshot_archive *e, struct error *err)
{
    auto_free char *settings = json_dumps(e->settings, JSON_COMPACT | JSON_ENSURE_ASCII);
    if (!settings || strlen(settings) >= APPLIANCE_SETTINGS_SIZE)
        return error_set(err, E2BIG, "the command line and the SMBIOS strings are too long");
    const int fd =
        path_open(export_path(e, DESCRIPTION), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    FILE *out = fd < 0 ? NULL : fdopen(fd, "w");
    if (!out) {
        export_fail(e->path, err);
        cleanup_close(&(int){fd});
        return -err->code;
    }
    struct snapshot_ovf ovf = e->ovf;
    ovf.config = &e->source.then;
    ovf.settings = settings;
    ovf.omitted = e->omitted;
    snapshot_ovf_write(&ovf, out);
    const bool failed = ferror(out);
    return fclose(out) != 0 || failed ? export_fail(e->path, err) : 0;
}

// ---- the archive ----

static int export_write_manifest(struct snapshot_archive *e, struct error *err)
{
    auto_close int out = path_open(export_path(e, MANIFEST), O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    int r = out < 0 ? export_fail(e->path, err) : 0;
    for (unsigned i = 0; i <= e->ovf.file_count && !r; i++) {
        const char *name = i ? e->ovf.files[i - 1].name : DESCRIPTION;
        char digest[IMAGE_DIGEST_SIZE] = "";
        auto_close int fd = path_open(export_path(e, name), O_RDONLY | O_CLOEXEC, 0);
        r = fd < 0 ? export_fail(e->path, err)
                   : digest_file(&(struct digest_request){.fd = fd}, digest,
                                 &(struct image_report){0}, err);
        if (!r && dprintf(out, "SHA256(%s)= %s\n", name, digest) < 0)
            r = export_fail(MANIFEST, err);
    }
    return r;
}

static int export_pack(struct snapshot_archive *e, const char *file, struct error *err)
{
    enum { FIXED = 7 };
    const char *pack[FIXED + MACHINE_DISKS_LIMIT + APPLIANCE_FILES + 1] = {
        "tar", "-C", PROGRAM_INPUT, "-cf", "-", DESCRIPTION, MANIFEST};
    for (unsigned i = 0; i < e->ovf.file_count; i++)
        pack[FIXED + i] = e->ovf.files[i].name;
    auto_close int folder = path_open(e->folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    const int flags = O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC;
    auto_close int archive = folder < 0 ? -1 : openat(folder, "archive", flags, 0600);
    if (archive < 0)
        return export_fail(file, err);
    int r = run_program_on_files(pack, "tar", folder, archive, err);
    if (r)
        return r;
    const char *name;
    auto_close int parent = path_open_parent(file, &name);
    r = parent;
    if (parent >= 0)
        r = fsync(archive) != 0 || renameat(folder, "archive", parent, name) != 0
                ? -errno
                : sync_directory_of(file);
    return r ? error_set_errno(err, -r, "exporting '%s'", file) : 0;
}

static int export_fill_folder(struct snapshot_archive *e, const char *runtime_dir,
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
    struct snapshot_archive e = {.settings = settings, .omitted = omitted};
    *omitted = 0;
    if (snprintf(e.folder, sizeof(e.folder), "%s.XXXXXX", file) >= (int)sizeof(e.folder))
        return error_set(err, ENAMETOOLONG, "'%s' is too long", file);
    int r = snapshot_source_open(&e.source, SNAPSHOTS_OF(runtime_dir, machine), snapshot, err);
    if (!r) // an imported machine boots, so it gets the settings for the next start
        r = machine_config_take(&e.source.then, &e.source.next, CONFIG_ALL & ~CONFIG_DISKS, err);
    if (!r) // a tar archive begins with the name of its first member
        r = whole_file_check_kind(file, DESCRIPTION, "snapshot archive", err);
    if (!r)
        r = whole_file_check_path(file, err);
    const int made = r ? r : path_make_unique_directory(e.folder);
    if (!r)
        r = made ? error_set_errno(err, -made, "exporting '%s'", file)
                 : export_fill_folder(&e, runtime_dir, err);
    if (!r)
        r = export_pack(&e, file, err);
    if (!made)
        image_remove_tree(AT_FDCWD, e.folder);
    snapshot_source_close(&e.source);
    return r;
}
