#include "host/machines/image_check.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/log.h"
#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"
#include "host/images/catalogue.h"
#include "host/images/image_format.h"
#include "vmm/boot/boot_image.h"
#include "vmm/cpu/cpu_host.h"
#include "vmm/cpu/kvm_device.h"
#include "vmm/doctor/doctor.h"
#include "vmm/qcow2/qcow2_chain.h"

static int lives_at_cpl3(const struct machine_config *config, int fd, bool *answer,
                         struct error *err)
{
    struct stat st;
    if (fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "cannot access kernel '%s'", config->kernel);
    size_t size = S_ISREG(st.st_mode) ? (size_t)st.st_size : 0;
    int r = boot_image_check_sizes(size, 0, 0, err);
    if (r < 0)
        return error_prefix(err, "cannot load kernel '%s'", config->kernel);
    auto_free uint8_t *bytes = malloc(size ? size : 1);
    if (!bytes)
        return error_set(err, ENOMEM, "cannot read kernel '%s': out of memory", config->kernel);
    ssize_t n = file_range_read(fd, bytes, size, 0); // less if the file became shorter
    if (n < 0)
        return error_set_errno(err, (int)-n, "cannot read kernel '%s'", config->kernel);
    struct boot_images images = {.kernel = bytes,
                                 .kernel_size = (size_t)n,
                                 .kernel_name = config->kernel,
                                 .command_line = ""};
    struct boot_image_info info = {0};
    r = boot_image_probe(&images, &info, err);
    *answer = info.lives_at_cpl3;
    return r;
}

bool image_is_test_guest(const struct machine_config *config, int kernel_fd)
{
    enum { SIZE_LIMIT = 1 << 20 }; // avoids reading a real kernel twice
    struct stat st;
    bool cpl3 = false;
    if (config->firmware || fstat(kernel_fd, &st) != 0 || st.st_size > SIZE_LIMIT)
        return false;
    return lives_at_cpl3(config, kernel_fd, &cpl3, &(struct error){0}) == 0 && cpl3;
}

int image_check(const struct runtime_dir *dir, const struct machine_config *config, int kvm_fd,
                int kernel_fd, struct error *err)
{
    bool native = false, cpl3 = false;
    if (image_is_test_guest(config, kernel_fd))
        return 0;
    int r = doctor_ring0_is_native(kvm_fd, dir, &native, err);
    if (r || native)
        return r;
    if (!config->firmware)
        r = lives_at_cpl3(config, kernel_fd, &cpl3, err);
    if (r || cpl3 || config->force)
        return r;
    if (config->firmware)
        return error_set(
            err, ENOTSUP,
            "KVM on this host lacks full hardware acceleration and is too slow to boot firmware. "
            "Use another host or pass --force. " KVM_DEVICE_ADVICE);
    if (!config->debug_exit)
        return error_set(
            err, ENOTSUP,
            "cannot boot kernel '%s': KVM on this host lacks full hardware acceleration and is too "
            "slow for Linux. Use another host or pass --force. " KVM_DEVICE_ADVICE,
            config->kernel);
    fprintf(
        stderr,
        "warning: KVM on this host lacks full hardware acceleration, so '%s' will be very slow\n",
        config->kernel);
    log_warning("KVM on this host lacks full hardware acceleration");
    return 0;
}

int image_check_early(const char *runtime_dir, const struct machine_config *config,
                      struct error *err)
{
    if (config->force || (config->kernel && config->debug_exit))
        return 0;
    // Non-blocking, so that opening a FIFO cannot block.
    auto_close int kernel =
        config->kernel ? path_open(config->kernel, O_RDONLY | O_CLOEXEC | O_NONBLOCK, 0) : -1;
    if (config->kernel && kernel < 0)
        return error_set_errno(err, -kernel, "cannot open kernel '%s'", config->kernel);
    auto_close int kvm = kvm_device_open(err);
    if (kvm < 0)
        return kvm;
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    struct machine_config whole = *config;
    if (!whole.kernel && !whole.firmware)
        whole.firmware = FIRMWARE_UEFI;
    r = image_check(&dir, &whole, kvm, kernel, err);
    runtime_dir_close(&dir);
    return r;
}

// Returns 0 for images that the catalog doesn't have.
static unsigned image_check_find_level(const char *name)
{
    auto_catalogue struct catalogue catalogue = {0};
    struct published_image image;
    if (catalogue_load(&catalogue, NULL) != 0)
        return 0;
    return catalogue_find(&catalogue, name, &image, NULL) ? 0 : image.cpu_level;
}

int image_check_cpu(const char *name, const struct machine_config *config, struct error *err)
{
    const unsigned level = image_check_find_level(name);
    const struct cpu_model needed = {.level = (uint8_t)level};
    struct cpu_model model;
    struct cpu_host host;
    if (!level || config->force)
        return 0;
    int r = cpu_model_parse(config->cpu_model, &model, err);
    if (!r)
        r = cpu_host_examine(&host, err);
    for (const struct cpu_feature *feature = cpu_features; !r && *feature->name; feature++) {
        if (!cpu_model_requires(&needed, feature))
            continue;
        const bool is_in_model = model.level == CPU_MODEL_HOST_LEVEL
                                     ? !cpu_feature_is_in(feature, &model.removed)
                                     : cpu_model_requires(&model, feature);
        if (!cpu_feature_is_in(feature, &host.features))
            r = error_set(err, ENOTSUP,
                          "%s requires x86-64-v%u, but the host CPU doesn't support %s. Use an "
                          "older OS release or another host",
                          name, level, feature->name);
        else if (!is_in_model)
            r = error_set(err, ENOTSUP,
                          "image '%s' requires x86-64-v%u, but the machine's CPU model doesn't "
                          "have the '%s' feature. "
                          "Use --cpu x86-64-v%u",
                          name, level, feature->name, level);
    }
    return r;
}

static int refuse_format(const struct disk_config *disk, enum image_format format,
                         struct error *err)
{
    if (disk->base)
        return error_set(
            err, EINVAL,
            "backing file '%s' must be raw, but it appears to be %s. Convert it with `qemu-img "
            "convert -O raw`. If the format was misdetected, add ',format=raw' to the --disk value",
            disk->base, image_format_name(format));
    if (format == IMAGE_FORMAT_ARCHIVE || format == IMAGE_FORMAT_XML ||
        format == IMAGE_FORMAT_TORRENT)
        return error_set(err, EINVAL,
                         "'%s' is %s, not a disk image. Import it with `ferry image import`, or "
                         "append ',format=raw' to attach it as is",
                         disk->path,
                         format == IMAGE_FORMAT_ARCHIVE ? "an archive" : "a metadata file");
    return error_set(
        err, EINVAL,
        "disk image '%s' must be raw or qcow2, not %s. Convert it with `qemu-img convert -O raw`. "
        "If the format was misdetected, add ',format=raw' after its path",
        disk->path, image_format_name(format));
}

// Even a disk in an unknown format must consist of whole sectors.
static int check_unknown(const struct disk_config *disk, int fd, struct error *err)
{
    struct stat st;
    return fstat(fd, &st) == 0 && S_ISREG(st.st_mode) && st.st_size % BOOT_DISK_SECTOR
               ? error_set(err, EINVAL,
                           "'%s' doesn't look like a disk image: it has no partition table or file "
                           "system, and its size isn't sector-aligned. To use it as raw data, add "
                           "',format=raw' after its path",
                           disk->base ?: disk->path)
               : 0;
}

static int check_content(struct disk_config *disk, int fd, struct error *err)
{
    struct boot_disk found = {0};
    enum image_format format;
    int r = image_format_find_in_file(fd, &found, &format, err);
    // An overlay without its base, or as a base, is refused later with the right advice. The base
    // of an existing overlay is settled, and may be a template to which a guest has written any
    // header.
    bool is_raw =
        disk->is_raw || overlay_mark_exists(disk->path) ||
        (disk->base && (access(disk->path, F_OK) == 0 || overlay_mark_exists(disk->base)));
    if (!is_raw && !disk->base && image_format_of(fd) == IMAGE_FORMAT_QCOW2) {
        is_raw = block_overlay_find_kind(disk->path, NULL) == BLOCK_OVERLAY_NEEDED;
        if (!is_raw)
            return error_set(err, EINVAL,
                             "refusing to guess the format of '%s' because a guest could have "
                             "forged its qcow2 header. Specify the format by adding "
                             "',format=qcow2' or ',format=raw' after its path",
                             disk->path);
    }
    if (r == -EINVAL && !is_raw)
        return error_prefix(err, "cannot attach '%s' without format=raw", disk->base ?: disk->path);
    // Other errors are reported by the code that uses the disk.
    err->code = 0;
    if (r == -ENODATA && !is_raw)
        return check_unknown(disk, fd, err);
    if (!r && !is_raw && format != IMAGE_FORMAT_RAW && format != IMAGE_FORMAT_CDROM)
        return refuse_format(disk, format, err);
    if (!disk->sector_size && found.sector_size > BOOT_DISK_SECTOR)
        disk->sector_size = found.sector_size;
    return 0;
}

static int image_check_disk(struct disk_config *disk, struct error *err)
{
    struct stat st;
    // A full copy doesn't depend on its base, whose storage may be gone or hanging.
    const bool needs_base =
        disk->base && (access(disk->path, F_OK) != 0 ||
                       block_overlay_find_kind(disk->path, NULL) != BLOCK_OVERLAY_COPY);
    const char *path = needs_base ? disk->base : disk->path;
    // Non-blocking, so that opening a FIFO cannot block.
    auto_close int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK, 0);
    if (fd < 0)
        return 0; // the code that uses the image reports the error
    return fstat(fd, &st) == 0 && (S_ISREG(st.st_mode) || S_ISBLK(st.st_mode))
               ? check_content(disk, fd, err)
               : 0;
}

int image_check_base(const struct disk_config *disk, struct error *err)
{
    struct disk_config copy = *disk; // borrows the strings
    if (!disk->base || disk->is_raw || access(disk->path, F_OK) == 0)
        return 0;
    return image_check_disk(&copy, err);
}

static int image_check_qcow2(const struct disk_config *disk, struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    int r = disk_config_check_format(disk, err);
    return r ? r : qcow2_chain_open(&chain, disk, false, err);
}

int image_check_disks(struct machine_config *config, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        r = config->disks[i].is_qcow2 ? image_check_qcow2(&config->disks[i], err)
                                      : image_check_disk(&config->disks[i], err);
    return r;
}

void image_check_sizes(struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct disk_config *disk = &config->disks[i];
        const unsigned sector = disk->sector_size ? disk->sector_size : BOOT_DISK_SECTOR;
        struct stat st;
        if (disk->base || disk->is_qcow2 || stat(disk->path, &st) != 0 || !S_ISREG(st.st_mode) ||
            overlay_mark_exists(disk->path))
            continue;
        const uint64_t size = (uint64_t)st.st_size;
        const unsigned rest = (unsigned)(size % sector);
        if (rest && disk->read_only)
            log_warning("the guest can't read the last %u bytes of '%s' because they don't fill a "
                        "sector. Pad the file with `truncate -s %%%u`",
                        rest, disk->path, sector);
        else if (rest && disk->size < size)
            disk->size = size - rest + sector;
    }
}
