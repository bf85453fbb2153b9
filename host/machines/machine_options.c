#include "host/machines/machine_options.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/text/text_list.h"
#include "vmm/boot/boot_disk.h"
#include "vmm/config/machine_slots.h"
#include "vmm/cpu/cpu_model.h"

int machine_option_set_kernel(void *config, const char *text, struct error *err)
{
    return machine_config_set_text(&((struct machine_config *)config)->kernel, text, err);
}

int machine_option_set_initrd(void *config, const char *text, struct error *err)
{
    return machine_config_set_text(&((struct machine_config *)config)->initrd, text, err);
}

int machine_option_set_append(void *config, const char *text, struct error *err)
{
    const char *space = strrchr(text, ' '); // repeated options arrive joined
    if (text_list_has("stdin stdout stderr STDIN STDOUT STDERR", ' ', space ? space + 1 : text))
        return error_set(err, EINVAL,
                         "unlike Docker's -a, this option sets the kernel command line. To attach "
                         "stdin, use -i");
    return machine_config_set_text(&((struct machine_config *)config)->append, text, err);
}

// Whether the file is a bzImage (Linux boot protocol, offset 0x202).
static bool is_linux(const char *path)
{
    enum { HEADER = 0x202 };
    char magic[4] = {0};
    auto_close int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK, 0); // a FIFO would block
    ssize_t n = fd < 0 ? -1 : pread(fd, magic, sizeof(magic), HEADER);
    return n == sizeof(magic) && memcmp(magic, "HdrS", sizeof(magic)) == 0;
}

// A bzImage, or the vmlinux of a build.
static bool machine_option_boots_linux(const char *path)
{
    return is_linux(path) || strncmp(basename(path), "vmlinux", 7) == 0;
}

int machine_option_add_root(struct machine_config *config, const char *image, struct error *err)
{
    struct boot_disk disk;
    char partition[16] = "", *line;
    if (!machine_option_boots_linux(config->kernel) || strstr(config->append, "root="))
        return 0;
    auto_close int fd = path_open(image, O_RDONLY | O_CLOEXEC, 0);
    int r = fd < 0 ? -errno : boot_disk_probe_fd(&disk, fd);
    if (fd < 0 || r)
        return error_set_errno(err, -r, "cannot read '%s'", image);
    if (disk.largest)
        snprintf(partition, sizeof(partition), "%u", disk.largest);
    if (asprintf(&line, "root=/dev/vda%s%s%s%s", partition,
                 strstr(config->append, "console=") ? "" : " console=ttyS0",
                 *config->append ? " " : "", config->append) < 0)
        return error_set(err, ENOMEM, "out of memory");
    free(config->append);
    config->append = line;
    return 0;
}

int machine_option_complete_append(struct machine_config *config, struct error *err)
{
    static const char console[] = "console=ttyS0";
    if (!config->kernel || strstr(config->append, "console=") || !is_linux(config->kernel))
        return 0;
    if (!config->append[0])
        return machine_config_set_text(&config->append, console, err);
    fprintf(stderr,
            "note: without %s in --append, Linux output won't appear here or in `ferry logs`\n",
            console);
    return 0;
}

int machine_option_set_cpu(void *config, const char *text, struct error *err)
{
    if (*text && strspn(text, "0123456789") == strlen(text))
        return error_set(err, EINVAL,
                         "invalid CPU model '%s'. To set the number of vCPUs, use --cpus N", text);
    struct cpu_model model;
    int r = cpu_model_parse(text, &model, err);
    if (r)
        return r;
    return machine_config_set_text(&((struct machine_config *)config)->cpu_model, text, err);
}

int machine_option_set_cpus(void *config, const char *text, struct error *err)
{
    return machine_config_parse_cpus(text, &((struct machine_config *)config)->cpus, err);
}

int machine_option_set_max_cpus(void *config, const char *text, struct error *err)
{
    return machine_config_parse_cpus(text, &((struct machine_config *)config)->max_cpus, err);
}

int machine_option_add_disk(void *config, const char *text, struct error *err)
{
    int r = machine_config_add_disk(config, text, err);
    return r ? r : machine_config_refuse_equal_serials(config, 0, err);
}

int machine_option_add_net(void *config, const char *text, struct error *err)
{
    return machine_config_add_net(config, text, err);
}

static void move_to_front(struct machine_config *config)
{
    struct disk_config disk = config->disks[config->disk_count - 1];
    memmove(config->disks + 1, config->disks, (config->disk_count - 1) * sizeof(disk));
    config->disks[0] = disk;
    for (unsigned i = 0; i < config->disk_count; i++)
        config->disks[i].number = i;
}

int machine_option_add_disk_path(struct machine_config *config, const char *path,
                                 const char *options, bool first, struct error *err)
{
    char text[2 * PATH_MAX + 32];
    size_t length = 0;
    for (const char *c = path; *c && length < 2 * PATH_MAX; c++) {
        text[length++] = *c;
        if (*c == ',')
            text[length++] = ',';
    }
    snprintf(text + length, sizeof(text) - length, "%s", options);
    int r = machine_config_add_disk(config, text, err);
    if (!r && first)
        move_to_front(config);
    return r ? r : machine_config_refuse_equal_serials(config, 0, err);
}

int machine_option_add_seed(struct machine_config *config, const char *path, struct error *err)
{
    const struct disk_config seed = {.path = (char *)path, .read_only = true, .slot = SEED_SLOT};
    unsigned number = MACHINE_DISKS_LIMIT - 1;
    if (machine_config_find_disk(config, number))
        number = DEVICE_NUMBER_ANY;
    const int r = machine_config_append_disk(config, &seed, number, err);
    return r ? r : machine_config_refuse_equal_serials(config, 0, err);
}

int machine_options_add_devices(struct machine_config *config, const struct machine_config *added,
                                struct error *err)
{
    const unsigned first = config->disk_count;
    int r = 0;
    for (unsigned i = 0; i < added->disk_count && !r; i++)
        r = machine_config_append_disk(config, &added->disks[i], DEVICE_NUMBER_ANY, err);
    if (!r)
        r = machine_config_refuse_equal_serials(config, first, err);
    if (added->net_count && config->net_count && !machine_config_nic_count(config))
        machine_config_remove_net(config, 0); // the placeholder for --net none
    for (unsigned i = 0; i < added->net_count && !r; i++)
        r = machine_config_append_net(config, &added->nets[i], DEVICE_NUMBER_ANY, err);
    return r;
}
