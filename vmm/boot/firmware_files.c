#include "vmm/boot/firmware_files.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "devices/block/block_image.h"
#include "vmm/boot/boot_disk.h"
#include "vmm/boot/uefi_variables.h"
#include "vmm/qcow2/qcow2_helper.h"

// ---- choosing by the disks ----

static struct disk_config *firmware_files_find_disk(struct machine_config *config, unsigned number)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (config->disks[i].number == number)
            return &config->disks[i];
    return NULL;
}

// Opens a disk to see what is on it, or returns -1. If it can't be read, the code that opens it for
// the machine reports that.
static int firmware_files_open_disk(const struct disk_config *disk)
{
    if (!disk || disk_config_is_served(disk))
        return -1;
    // An image that starts as another one has only changes, or doesn't exist yet.
    const char *path = disk->base ? disk->base : disk->path;
    // Non-blocking, so that opening a FIFO cannot block.
    return path_open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK, 0);
}

// Whether a machine can boot from the disk, and by what.
static enum firmware probe(const struct disk_config *disk)
{
    enum firmware firmware = FIRMWARE_NONE;
    struct boot_disk found;
    if (disk && disk->is_qcow2 && qcow2_helper_probe(disk, &found, &(struct error){0}) == 0)
        return boot_disk_firmware(&found, FIRMWARE_NONE);
    int fd = firmware_files_open_disk(disk);
    if (fd >= 0) {
        firmware = boot_disk_choose_firmware(fd, FIRMWARE_NONE);
        close(fd);
    }
    return firmware;
}

void firmware_choose(struct machine_config *config)
{
    if (config->kernel || config->firmware)
        return;
    for (unsigned i = 0; i < config->boot_count && !config->firmware; i++)
        config->firmware = probe(firmware_files_find_disk(config, config->boot[i]));
    for (unsigned i = 0; i < config->disk_count && !config->firmware; i++)
        config->firmware = probe(&config->disks[i]);
    if (!config->firmware)
        config->firmware = FIRMWARE_UEFI;
    if (config->firmware == FIRMWARE_BIOS) { // which has no variables
        free(config->firmware_vars);
        config->firmware_vars = NULL;
    }
}

// ---- files ----

// In the order of preference. A machine's own file with variables decides by its size: it belongs
// to code of the same size.
static const struct uefi_files {
    const char *code, *vars;
} uefi_files[] = {
    {"/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd"},
    {"/usr/share/OVMF/OVMF_CODE.fd", "/usr/share/OVMF/OVMF_VARS.fd"},           // until Debian 12
    {"/usr/share/edk2/ovmf/OVMF_CODE.fd", "/usr/share/edk2/ovmf/OVMF_VARS.fd"}, // Fedora
    {"/usr/share/edk2/x64/OVMF_CODE.4m.fd", "/usr/share/edk2/x64/OVMF_VARS.4m.fd"}, // Arch
};
enum { UEFI_FILES = sizeof(uefi_files) / sizeof(uefi_files[0]) };

static const char *const bios_files[] = {"/usr/share/seabios/bios-256k.bin",
                                         "/usr/share/qemu/bios-256k.bin", NULL};
static const char *const vga_bios_files[] = {"/usr/share/seabios/vgabios-ramfb.bin",
                                             "/usr/share/seavgabios/vgabios-ramfb.bin",
                                             "/usr/share/qemu/vgabios-ramfb.bin", NULL};

// Returns the first file that is installed, or the first of all.
static const char *firmware_find_file(const char *const *paths)
{
    for (const char *const *path = paths; *path; path++)
        if (access(*path, R_OK) == 0)
            return *path;
    return paths[0];
}

// Returns the first files that are installed, or the first of all.
static const struct uefi_files *choose_uefi(void)
{
    const struct uefi_files *files = &uefi_files[0];
    for (int i = UEFI_FILES - 1; i >= 0; i--)
        if (access(uefi_files[i].code, R_OK) == 0)
            files = &uefi_files[i];
    return files;
}

static int open_firmware(const char *path, const char *package, struct error *err)
{
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd >= 0)
        return fd;
    if (errno == ENOENT)
        return error_set(
            err, ENOENT,
            "firmware '%s' not found. Install the %s package (Debian), or use --kernel", path,
            package);
    return error_set_errno(err, errno, "cannot open firmware '%s'", path);
}

int firmware_check_installed(enum firmware firmware, struct error *err)
{
    bool is_bios = firmware == FIRMWARE_BIOS;
    if (firmware == FIRMWARE_NONE && access(firmware_find_file(bios_files), R_OK) == 0)
        return 0;
    auto_close int fd =
        open_firmware(is_bios ? firmware_find_file(bios_files) : choose_uefi()->code,
                      is_bios ? "seabios" : "ovmf", err);
    return fd < 0 ? fd : 0;
}

int firmware_vga_open(const struct machine_config *config, int *fd, struct error *err)
{
    bool needed = firmware_needs_vga(config);
    *fd = needed ? open_firmware(firmware_find_file(vga_bios_files), "seabios", err) : -1;
    return needed && *fd < 0 ? *fd : 0;
}

static int firmware_files_copy_file(int from, int to)
{
    char buffer[64 << 10];
    ssize_t n;
    for (off_t at = 0; (n = pread(from, buffer, sizeof(buffer), at)) > 0; at += n)
        if (pwrite(to, buffer, (size_t)n, at) != n)
            return -EIO;
    return n < 0 ? -errno : 0;
}

int firmware_vars_open(const struct machine_config *config, int *vars_fd, struct error *err)
{
    *vars_fd = -1;
    if (!config->firmware_vars)
        return 0;
    *vars_fd = path_open(config->firmware_vars, O_RDWR | O_CREAT | O_CLOEXEC | O_NONBLOCK, 0600);
    return *vars_fd < 0 ? error_set_errno(err, -*vars_fd, "cannot open UEFI variables file '%s'",
                                          config->firmware_vars)
                        : 0;
}

int firmware_vars_lock(const struct machine_config *config, int vars_fd, struct error *err)
{
    struct error why = {0};
    int r = block_image_claim(vars_fd, config->firmware_vars, false, &why);
    if (r == -EAGAIN)
        return error_set(err, EAGAIN, "UEFI variables file '%s' is in use by another machine",
                         config->firmware_vars);
    if (r < 0)
        *err = why;
    return r;
}

struct loaders {
    struct uefi_loader list[MACHINE_DISKS_LIMIT];
    unsigned count;
};

// Finds systems that only start with an entry in the firmware's variables.
static void find_loaders(const struct machine_config *config, struct loaders *loaders)
{
    loaders->count = 0;
    for (unsigned i = 0; i < config->disk_count; i++) {
        int fd = firmware_files_open_disk(&config->disks[i]);
        off_t size = fd < 0 ? -1 : lseek(fd, 0, SEEK_END);
        if (size > 0 && uefi_loader_find(&loaders->list[loaders->count], (uint64_t)size,
                                         boot_disk_read_fd, &fd))
            loaders->count++;
        cleanup_close(&fd);
    }
}

// Makes the variables of a new machine: the package's, and entries for the loaders.
static int create_vars(const struct uefi_files *files, const struct loaders *loaders, int vars_fd,
                       struct error *err)
{
    int template = open_firmware(files->vars, "ovmf", err);
    if (template <0)
        return template;
    int r = firmware_files_copy_file(template, vars_fd);
    if (!r && loaders->count)
        r = uefi_variables_add_loaders(vars_fd, loaders->list, loaders->count);
    close(template);
    return r ? error_set_errno(err, -r, "cannot create the UEFI variables file") : 0;
}

// Opens the variables of a machine that doesn't keep them.
static int open_packaged_vars(const struct machine_config *config, const struct uefi_files *files,
                              struct error *err)
{
    struct loaders loaders;
    find_loaders(config, &loaders);
    if (!loaders.count)
        return open_firmware(files->vars, "ovmf", err);
    int fd = memfd_create("uefi-variables", MFD_CLOEXEC);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot create the UEFI variables file");
    int r = create_vars(files, &loaders, fd, err);
    if (r)
        close(fd);
    return r ? r : fd;
}

// Chooses the code that belongs to the machine's own file. An empty file gets its first variables.
static int prepare_own_vars(const struct machine_config *config, int vars_fd,
                            const struct uefi_files **files, struct error *err)
{
    struct stat own, packaged;
    if (fstat(vars_fd, &own) < 0)
        return error_set_errno(err, errno, "cannot open UEFI variables file '%s'",
                               config->firmware_vars);
    if (S_ISREG(own.st_mode) && own.st_size == 0) {
        struct loaders loaders;
        find_loaders(config, &loaders);
        int r = create_vars(*files, &loaders, vars_fd, err);
        return r ? error_prefix(err, "'%s'", config->firmware_vars) : 0;
    }
    for (int i = 0; i < UEFI_FILES; i++) {
        if (stat(uefi_files[i].vars, &packaged) == 0 && packaged.st_size == own.st_size) {
            *files = &uefi_files[i];
            return 0;
        }
    }
    return error_set(err, EINVAL,
                     "UEFI variables file '%s' is the wrong size for the installed firmware",
                     config->firmware_vars);
}

int firmware_uefi_open(const struct machine_config *config, int *code_fd, int *vars_fd,
                       struct error *err)
{
    const struct uefi_files *files = choose_uefi();
    int r = *vars_fd >= 0 ? prepare_own_vars(config, *vars_fd, &files, err) : 0;
    if (r < 0)
        return r;
    *code_fd = open_firmware(files->code, "ovmf", err);
    if (*code_fd >= 0 && *vars_fd < 0)
        *vars_fd = open_packaged_vars(config, files, err);
    if (*code_fd < 0)
        return *code_fd;
    return *vars_fd < 0 ? *vars_fd : 0;
}

int firmware_files_open(const struct machine_config *config, bool lock, int *code_fd, int *vars_fd,
                        struct error *err)
{
    *code_fd = *vars_fd = -1;
    if (config->firmware == FIRMWARE_BIOS) {
        *code_fd = open_firmware(firmware_find_file(bios_files), "seabios", err);
        return *code_fd < 0 ? *code_fd : 0;
    }
    int r = firmware_vars_open(config, vars_fd, err);
    if (r == 0 && *vars_fd >= 0 && lock)
        r = firmware_vars_lock(config, *vars_fd, err);
    if (r == 0)
        r = firmware_uefi_open(config, code_fd, vars_fd, err);
    if (r < 0) {
        descriptor_close(code_fd);
        descriptor_close(vars_fd);
    }
    return r;
}
