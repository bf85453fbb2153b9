#include "host/machines/restore_check.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/local_socket.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "base/process/run_program.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "host/machines/image_check.h"
#include "host/machines/machine_files.h"
#include "host/machines/tuning.h"
#include "host/networks/network.h"
#include "vmm/cpu/cpu_control.h"
#include "vmm/cpu/cpu_host.h"
#include "vmm/helpers/port_forward.h"
#include "vmm/qcow2/qcow2_chain.h"
#include "vmm/qcow2/qcow2_helper.h"
#include "vmm/ram.h"

int restore_check_directory(const char *what, const char *path, struct error *err)
{
    const char *name;
    auto_close int dir = path_open_parent(path, &name);
    if (dir < 0 || faccessat(dir, ".", W_OK, 0) != 0)
        return error_set_errno(err, dir < 0 ? -dir : errno, "the directory of %s '%s'", what, path);
    return 0;
}

static bool restore_check_uses_tap(const struct machine_config *config, const char *tap)
{
    for (unsigned i = 0; config && i < config->net_count; i++)
        if (config->nets[i].kind == NET_TAP && strcmp(config->nets[i].interface, tap) == 0)
            return true;
    return false;
}

static int restore_check_net(const struct net_config *net, const struct machine_config *running,
                             struct error *err)
{
    int fds[MACHINE_NET_QUEUES_LIMIT];
    struct error why = {0};
    if (net->kind == NET_SOCKET && net->listens)
        return restore_check_directory("the socket", net->interface, err);
    if (!net_has_tap(net))
        return 0;
    memset(fds, 0xff, sizeof(fds));
    int r = machine_files_open_net(net, NULL, false, fds, &why);
    for (unsigned i = 0; !r && i < MACHINE_NET_QUEUES_LIMIT && fds[i] >= 0; i++)
        close(fds[i]);
    if (!r || (r == -EBUSY && restore_check_uses_tap(running, net->interface)))
        return 0;
    return error_set(err, -r, "%s", why.message);
}

int restore_check_networks(const struct machine_config *config,
                           const struct machine_config *running, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->net_count && !r; i++)
        r = restore_check_net(&config->nets[i], running, err);
    if (r || !config->vsock.socket)
        return r;
    return restore_check_directory("the socket", config->vsock.socket, err);
}

static int restore_check_packet_filter(const char *name, struct error *err)
{
    struct network network;
    int r = network_read(&network, name, err);
    if (!r && network.filters && program_check_installed("nft", "nftables", err) != 0)
        return error_prefix(err, "network '%s'", name);
    return r;
}

// Checks KVM, the firmware, the shared folders, and the programs that the devices need.
static int restore_check_installed(const struct machine_config *config, struct error *err)
{
    struct machine_config diskless = *config;
    diskless.disk_count = 0;
    int r = machine_files_check_host(&diskless, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (config->disks[i].is_qcow2)
            r = qcow2_helper_check(&config->disks[i], err);
    for (unsigned i = 0; i < config->net_count && !r; i++)
        if (config->nets[i].kind == NET_NAMED)
            r = restore_check_packet_filter(config->nets[i].interface, err);
    return r;
}

static uint64_t restore_check_high_ram(const struct machine_config *config)
{
    return layout_high_ram_size(config->kernel ? &layout_direct : &layout_firmware, config->memory);
}

// The kernel usually judges each mapping alone. With strict accounting (mode 2 in Linux's
// Documentation/mm/overcommit-accounting.rst) the running machine still counts.
static int restore_check_ram(const struct machine_config *config,
                             const struct machine_config *running, struct error *err)
{
    char mode[8];
    if (config->tuning.hugepages || config->memory <= running->memory)
        return 0;
    bounded_read_file(mode, sizeof(mode), "/proc/sys/vm/overcommit_memory");
    if (*mode == '2')
        return ram_check_size(config->memory - running->memory, err);
    const uint64_t high = restore_check_high_ram(config), low = config->memory - high;
    return ram_check_size(high > low ? high : low, err);
}

// Checks the memory, the tuning and the CPU time of a machine that replaces `running`.
static int restore_check_resources(const struct machine_config *config,
                                   const struct machine_config *running, struct error *err)
{
    int r = tuning_check_host(config, running, err);
    if (!r)
        r = cpu_control_check_host(&config->cpu_time, config->cpus, err);
    return r ? r : restore_check_ram(config, running, err);
}

int restore_check_host(const struct machine_config *config, const struct cpuid_table *cpuid,
                       const struct machine_config *running, struct error *err)
{
    int r = restore_check_installed(config, err);
    if (!r)
        r = cpu_host_check(cpuid, config->cpu_model, err);
    if (!r)
        r = machine_files_check_unmanaged(config, err);
    if (!r)
        r = running ? restore_check_resources(config, running, err)
                    : machine_files_check_macs(config, err);
    return r ? r : restore_check_networks(config, running, err);
}

// ---- a restart ----

// `path` may be NULL.
static int restore_check_file(const char *what, const char *path, struct error *err)
{
    if (!path || faccessat(AT_FDCWD, path, R_OK, AT_EACCESS) == 0)
        return 0;
    return error_set_errno(err, errno, "%s '%s'", what, path);
}

// The running machine may have the last copy of a file that was deleted.
int restore_check_files(const struct machine_config *config, struct error *err)
{
    int r = restore_check_file("kernel", config->kernel, err);
    if (!r)
        r = restore_check_file("initrd", config->initrd, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        const struct disk_config *disk = &config->disks[i];
        if (block_nbd_is_address(disk->path))
            continue;
        r = block_image_refuse_unfilled(disk->path, err);
        if (!r)
            r = restore_check_file("disk image", disk->path, err);
        if (!r && disk->base && block_overlay_find_kind(disk->path, NULL) == BLOCK_OVERLAY_NEEDED)
            r = restore_check_file("base image", disk->base, err);
    }
    return r;
}

// Opens the disks as a start does, but only for reading, and without their locks. Servers aren't
// asked, because some take only one client.
static int restore_check_disks(const struct machine_config *config, struct error *err)
{
    auto_config struct machine_config settled = {0};
    int r = machine_config_copy(&settled, config, err);
    if (!r) // creates nothing, and forgets the bases that aren't needed
        r = machine_files_create_disks(&settled, 0, false, err);
    for (unsigned i = 0; i < settled.disk_count && !r; i++) {
        struct disk_config *disk = &settled.disks[i];
        auto_chain struct qcow2_chain chain = {0};
        struct block_files files;
        if (block_nbd_is_address(disk->path))
            continue;
        if (!disk->read_only && disk->path[0] == '/' &&
            faccessat(AT_FDCWD, disk->path, W_OK, AT_EACCESS) != 0)
            return error_set_errno(err, errno, "disk image '%s' can't be written", disk->path);
        if (disk->is_qcow2) {
            r = qcow2_chain_open(&chain, disk, false, err);
            continue;
        }
        disk->read_only = true;
        r = machine_files_open_disk(disk, false, &files, err);
        if (!r)
            block_files_close(&files);
    }
    return r;
}

// Returns 1 if a process has locked the disk, 0 if none has, and -1 if it isn't a file of this
// host.
static int restore_check_find_lock(const struct disk_config *disk, struct stat *st)
{
    char holder[80];
    auto_close int fd = path_open(disk->path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    if (block_nbd_is_address(disk->path) || fd < 0 || fstat(fd, st) != 0 || !S_ISREG(st->st_mode))
        return -1;
    return block_image_holder(fd, disk->read_only, holder, sizeof(holder));
}

// A disk that the running machine has under another name, or may have, counts as its own.
static bool restore_check_may_own(const struct machine_config *running, const struct stat *file)
{
    for (unsigned i = 0; i < running->disk_count; i++) {
        const char *path = running->disks[i].path;
        struct stat st;
        if (block_nbd_is_address(path))
            continue;
        if (stat(path, &st) != 0 || (st.st_dev == file->st_dev && st.st_ino == file->st_ino))
            return true;
    }
    return false;
}

// Checks the disks and the socket that the running machine doesn't occupy itself.
static int restore_check_new_files(const struct machine_config *config,
                                   const struct machine_config *running, struct error *err)
{
    const char *socket = config->vsock.socket, *own_socket = running->vsock.socket;
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct stat st;
        if (restore_check_find_lock(&config->disks[i], &st) == 1 &&
            !restore_check_may_own(running, &st))
            return error_set(err, EBUSY, "disk image '%s' is in use by another process",
                             config->disks[i].path);
    }
    if (!socket || (own_socket && strcmp(socket, own_socket) == 0))
        return 0;
    return local_socket_check_path(socket, err);
}

// Whether a list such as "tcp=8080:80,udp=53" may occupy one of these ports of the host.
static bool restore_check_overlaps(const char *forwards, const struct port_forward *wanted)
{
    auto_free char *entries = forwards ? strdup(forwards) : NULL;
    char *rest = entries;
    while (rest && *rest) {
        const char *entry = strsep(&rest, ",");
        struct port_forward held;
        if (port_forward_parse(entry + strlen("tcp="), &held, &(struct error){0}) != 0 ||
            !held.first || (held.first <= wanted->last && wanted->first <= held.last))
            return true;
    }
    return false;
}

// Checks the ports of a card that the running machine doesn't occupy itself.
static int restore_check_new_ports(const char *forwards, const struct machine_config *running,
                                   struct error *err)
{
    auto_free char *entries = forwards ? strdup(forwards) : NULL;
    char *rest = entries;
    int r = 0;
    while (rest && *rest && !r) {
        const char *entry = strsep(&rest, ",");
        struct port_forward wanted;
        r = port_forward_parse(entry + strlen("tcp="), &wanted, err);
        bool is_new = !r && !port_is_for_login(wanted.first); // a start may choose another one
        for (unsigned i = 0; i < running->net_count && is_new; i++)
            is_new = !restore_check_overlaps(running->nets[i].forwards, &wanted);
        if (is_new)
            r = port_forward_check_free(&wanted, *entry == 't', err);
    }
    return r;
}

int restore_check_settings(const struct machine_config *config,
                           const struct machine_config *running, struct error *err)
{
    const uint64_t ram_end = LAYOUT_HIGH_RAM + restore_check_high_ram(config);
    int r = restore_check_resources(config, running ? running : config, err);
    return r ? r : cpu_host_check_model(config->cpu_model, config->cpus, ram_end, err);
}

int restore_check_restart(const struct machine_config *config, const struct machine_config *running,
                          struct error *err)
{
    int r = restore_check_files(config, err);
    if (!r)
        r = restore_check_installed(config, err);
    if (!r)
        r = restore_check_settings(config, running, err);
    if (!r && config->kernel)
        r = image_check_kernel(config, err);
    if (!r && config->firmware_vars)
        r = restore_check_directory("the UEFI variables", config->firmware_vars, err);
    if (!r)
        r = restore_check_disks(config, err);
    if (!r && running)
        r = restore_check_new_files(config, running, err);
    for (unsigned i = 0; running && i < config->net_count && !r; i++)
        if (config->nets[i].kind == NET_USER)
            r = restore_check_new_ports(config->nets[i].forwards, running, err);
    return r ? r : restore_check_networks(config, config, err);
}
