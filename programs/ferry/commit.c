// ferry commit: makes an image from a machine's disk
#include <fcntl.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/path_links.h"
#include "host/clones/template.h"
#include "host/images/catalogue.h"
#include "host/images/image_format.h"
#include "host/images/import/appliance.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/host/image.h"
#include "programs/ferry/text/image_progress.h"
#include "vmm/boot/boot_disk.h"

struct commit_options {
    struct common_options common;
    bool quiet;
};

// An import goes by a file's contents, and the guest can write any header to its disk.
static int commit_check_disk(const struct disk_config *disk, struct error *err)
{
    auto_close int fd = path_open(disk->path, O_RDONLY | O_CLOEXEC, 0);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open '%s'", disk->path);
    if (image_format_of(fd) == IMAGE_FORMAT_RAW)
        return 0;
    return error_set(err, EINVAL,
                     "disk%u doesn't look like a system disk. To copy it, use `ferry disk export`",
                     disk->number);
}

// A disk without a boot loader is only usable with the machine's kernel.
static bool commit_needs_kernel(const struct machine_config *config, const char *disk)
{
    auto_close int fd = path_open(disk, O_RDONLY | O_CLOEXEC, 0);
    return config->kernel && boot_disk_choose_firmware(fd, FIRMWARE_NONE) == FIRMWARE_NONE;
}

// `path` may be NULL, which leaves the result empty.
static int commit_resolve(const char *path, char result[APPLIANCE_PATH_SIZE], struct error *err)
{
    char resolved[PATH_MAX] = "";
    int r = path ? path_links_follow(path, resolved) : 0;
    if (!r && path && access(resolved, F_OK) != 0)
        r = -errno;
    if (!r && snprintf(result, APPLIANCE_PATH_SIZE, "%s", resolved) >= APPLIANCE_PATH_SIZE)
        r = -ENAMETOOLONG;
    return r ? error_set_errno(err, -r, "cannot open '%s'", path) : 0;
}

static int commit_describe_kernel(const struct machine_config *config, struct appliance *machine,
                                  struct error *err)
{
    if (strlen(config->append) >= sizeof(machine->append))
        return error_set(err, E2BIG,
                         "the kernel command line is too long for an image (maximum: %zu bytes)",
                         sizeof(machine->append) - 1);
    strcpy(machine->append, config->append);
    if (commit_resolve(config->kernel, machine->files[APPLIANCE_KERNEL], err) ||
        commit_resolve(config->initrd, machine->files[APPLIANCE_INITRD], err))
        return error_append(err,
                            "The disk has no boot loader, so the image needs this file. To use "
                            "another one, pass --kernel or --initrd to `ferry set`");
    return 0;
}

static int commit_import(const struct commit_options *o, const struct image_store *store,
                         const struct machine_config *config, struct error *err)
{
    const struct disk_config *system = NULL;
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        if (!disk->read_only && system)
            fprintf(stderr, "note: disk%u isn't included in the image\n", disk->number);
        else if (!disk->read_only)
            system = disk;
    }
    if (!system)
        return error_set(err, ENOENT, "'%s' has no writable disk", o->common.arguments[0]);
    struct appliance machine = {.disk_count = 1, .nic_count = 1};
    const char *files[] = {machine.disks[0].path, machine.files[APPLIANCE_KERNEL],
                           machine.files[APPLIANCE_INITRD], NULL};
    const bool needs_kernel = commit_needs_kernel(config, system->path);
    if (commit_check_disk(system, err) ||
        commit_resolve(system->path, machine.disks[0].path, err) ||
        (needs_kernel && commit_describe_kernel(config, &machine, err)))
        return -err->code;
    struct image_progress_display display;
    const struct image_pull_options transfer = {
        .resolved = files[0],
        .machine = needs_kernel ? &machine : NULL,
        .allowed_files = files,
        .progress = image_progress_show,
        .note = image_progress_note,
        .opaque = &display,
        .size_limit = MAX(disk_stamp_read(system->path).size, UINT32_MAX)};
    struct image image;
    image_progress_begin(&display);
    display.quiet = o->quiet;
    const int r =
        image_store_import(store, system->path, o->common.arguments[1], &transfer, &image, err);
    image_progress_end(&display);
    if (r)
        return r;
    image_print(&image, "committed", o->common.format);
    image_release(&image);
    return 0;
}

// Such an image would stand in for the distribution's, and its machines would share one identity.
static int commit_check_name(const char *name, struct error *err)
{
    auto_catalogue struct catalogue catalogue = {0};
    struct published_image published;
    int r = catalogue_load(&catalogue, err);
    if (r)
        return r;
    if (catalogue_find(&catalogue, name, &published, NULL) == 0)
        r = error_set(err, EEXIST,
                      "'%s' is reserved for a distribution image. Use a different name", name);
    return r;
}

// A template has each disk as one whole file, from one point in time.
static int commit_here(const struct runtime_dir *dir, const char *name, void *opaque,
                       struct error *err)
{
    const struct commit_options *o = opaque;
    struct machine_freeze freeze = {.runtime_dir = o->common.runtime_dir, .machine = name};
    const struct template_request request = {.runtime_dir = o->common.runtime_dir,
                                             .machine = name,
                                             .disks_only = true,
                                             .freeze = &freeze};
    struct clone_template copy = {0};
    struct image_store store;
    auto_config struct machine_config config = {0};
    int r = commit_check_name(o->common.arguments[1], err) ?: image_store_open(&store, NULL, err);
    if (r)
        return r;
    r = template_open(&copy, &request, err);
    if (!r)
        r = template_describe(&copy, &config, err);
    if (!r)
        r = commit_import(o, &store, &config, err);
    template_close(&copy, true);
    image_store_close(&store);
    return r;
}

static int commit_in_cluster(const char *name, void *opaque, struct error *err)
{
    return error_set(err, ENOTSUP,
                     "cannot commit cluster machine '%s'. To create an image from it, run `ferry "
                     "disk export %s/disk0 FILE`, then `ferry image import FILE`",
                     name, name);
}

static const struct option_spec commit_options[] = {
    FLAG_OPTION("quiet", struct commit_options, quiet, "Suppress progress output", .letter = 'q'),
    OPTIONS_COMMON,
    {0},
};

const struct subcommand command_commit = {
    .name = "commit",
    .arguments = "NAME IMAGE",
    .summary = "Create an image from a machine's disk",
    .details = "If the machine is running, its file systems are frozen briefly. The image contains "
               "all of the machine's files, including user accounts and secrets, but each machine "
               "created from it has its own identity. If the disk has no boot loader, the image "
               "also includes the machine's kernel, initrd and kernel command line.",
    .examples = "# Build an image with gcc installed\n"
                "ferry run --name base debian sh -c 'apt-get update; apt-get install -y gcc'\n"
                "ferry commit base builder\n",
    .options = commit_options,
    OPTION_VALUES(struct commit_options),
    .machines =
        &(const struct machine_command){.here = commit_here, .in_cluster = commit_in_cluster},
};
