#include "host/machines/machine_files.h"

#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/control/local_socket.h"
#include "base/files/confined_path.h"
#include "base/units.h"
#include "devices/block/block_create.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "devices/block/rbd_address.h"
#include "devices/net/net_tap.h"
#include "host/disks/disk_files.h"
#include "host/machines/forwarding.h"
#include "host/machines/image_check.h"
#include "host/machines/trial_files.h"
#include "host/machines/trial_nics.h"
#include "host/networks/macvtap.h"
#include "host/networks/network.h"
#include "host/networks/network_check.h"
#include "vmm/boot/firmware_files.h"
#include "vmm/cpu/kvm_device.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/helpers/helper.h"
#include "vmm/helpers/helper_user_net.h"
#include "vmm/machine.h"
#include "vmm/qcow2/qcow2_helper.h"

static int machine_files_check_disk(const struct disk_config *disk, struct error *err)
{
    int r = block_image_refuse_unfilled(disk->path, err);
    if (r)
        return r;
    if (disk->size || disk->base || block_nbd_is_address(disk->path) ||
        access(disk->path, F_OK) == 0 || errno != ENOENT)
        return 0;
    const char *name = basename(disk->path);
    if (units_parse_size(name, &(uint64_t){0}) == 0)
        return error_set(err, ENOENT,
                         "disk image '%s' not found. To set the root disk size, use --disk-size "
                         "%s. To add a disk, use --disk data.img,size=%s",
                         name, name, name);
    return error_set(
        err, ENOENT, "cannot open disk image '%s': No such file or directory%s", disk->path,
        disk->read_only || disk->is_qcow2 ? "" : ". To create it, add ',size=20G' after its path");
}

static int machine_files_check_net(const struct net_config *net, struct error *err)
{
    json_auto_t *network = NULL;
    if (net->kind == NET_USER)
        return helper_user_net_check(err);
    if (net->kind == NET_MACVTAP)
        return macvtap_check(net->interface, err);
    return net->kind == NET_NAMED ? network_inspect(net->interface, &network, err) : 0;
}

static int check_shares(const struct machine_config *config, struct error *err)
{
    struct stat st;
    for (unsigned i = 0; i < config->share_count; i++) {
        const char *path = config->shares[i].path;
        int r = 0;
        if (stat(path, &st) != 0)
            r = -errno;
        else if (!S_ISDIR(st.st_mode))
            r = -ENOTDIR;
        if (r)
            return error_set_errno(err, -r, "cannot access shared folder '%s'", path);
    }
    return config->share_count ? helper_share_check(err) : 0;
}

int machine_files_check_host(const struct machine_config *config, struct error *err)
{
    int fd = kvm_device_open(err);
    if (fd < 0)
        return fd;
    close(fd);
    int r = config->kernel ? 0 : firmware_check_installed(config->firmware, err);
    return r ? r : machine_files_check_devices(config, err);
}

int machine_files_check_devices(const struct machine_config *config, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && r == 0; i++)
        r = machine_files_check_disk(&config->disks[i], err);
    for (unsigned i = 0; i < config->net_count && r == 0; i++)
        r = machine_files_check_net(&config->nets[i], err);
    return r ? r : check_shares(config, err);
}

static int machine_files_open_image(const char *what, const char *path, struct error *err)
{
    // Non-blocking, so that opening a FIFO cannot block the start. Reading it fails later.
    int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK, 0);
    return fd >= 0 ? fd : error_set_errno(err, -fd, "cannot open %s '%s'", what, path);
}

// Forgets the base of an image that doesn't need it.
static int settle_base(struct disk_config *disk, struct error *err)
{
    int kind = disk->base ? block_overlay_find_kind(disk->path, err) : BLOCK_OVERLAY_NEEDED;
    if (kind == BLOCK_OVERLAY_NONE && access(disk->path, F_OK) != 0)
        return 0; // open() reports the missing file later
    if (kind == BLOCK_OVERLAY_NONE)
        return error_set(err, EINVAL,
                         "cannot use 'base=' because '%s.map' is missing, so the disk is either "
                         "incomplete or isn't an overlay. Restore that file, choose a new path, or "
                         "omit 'base=' if the image is complete",
                         disk->path);
    if (kind != BLOCK_OVERLAY_COPY)
        return kind < 0 ? kind : 0;
    free(disk->base);
    disk->base = NULL;
    return 0;
}

static int machine_files_create_disk(struct disk_config *disk, bool create, bool marks,
                                     struct error *err)
{
    int refused = create ? machine_files_check_disk(disk, err) : 0;
    if (!refused && create)
        refused = image_check_base(disk, err);
    if (refused)
        return refused;
    int created = create && !disk->read_only && (disk->size || disk->base)
                      ? block_create(disk->path, disk->base, disk->size, marks, err)
                      : 0;
    int r = created < 0 ? created : settle_base(disk, err);
    if (r < 0 && created > 0)
        disk_files_undo_creation(disk->path);
    disk->size = 0;
    return r < 0 ? r : created;
}

int machine_files_create_disks(struct machine_config *config, unsigned create, bool marks,
                               struct error *err)
{
    int created = 0;
    for (unsigned i = 0; i < config->disk_count; i++) {
        int r = machine_files_create_disk(&config->disks[i], create & 1u << i, marks, err);
        if (r < 0) {
            machine_files_undo_disks(config, (unsigned)created);
            return r;
        }
        created |= r << i;
    }
    return created;
}

void machine_files_undo_disks(const struct machine_config *config, unsigned created)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (created & 1u << i)
            disk_files_undo_creation(config->disks[i].path);
}

// Opens the map and the base if the image is an overlay.
static int open_overlay(const struct disk_config *disk, const struct block_file_config *config,
                        struct block_files *files, struct error *err)
{
    int kind = disk->base ? BLOCK_OVERLAY_NEEDED : block_overlay_find_kind(disk->path, err);
    if (disk->base)
        return block_overlay_open(disk->path, disk->base, config, files, err);
    if (kind == BLOCK_OVERLAY_NEEDED)
        return block_overlay_refuse_alone(disk->path, err);
    return kind < 0 ? kind : 0;
}

int machine_files_open_disk(const struct disk_config *disk, bool lock, struct block_files *files,
                            struct error *err)
{
    struct block_file_config config = {.cache = disk->cache, .read_only = disk->read_only};
    int *image_fd = &files->fds[BLOCK_IN_IMAGE];
    *files = (struct block_files){{-1, -1, -1}};
    if (disk->is_qcow2)
        return qcow2_helper_serve(disk, lock, files, err);
    if (rbd_address_is(disk->path))
        return helper_rbd_start(disk->path, disk->read_only, lock, image_fd, err);
    if (block_nbd_is_address(disk->path))
        return helper_nbd_start(disk->path, image_fd, err);
    const int fd = block_image_open(disk->path, &config, err);
    if (fd < 0)
        return fd;
    *image_fd = fd;
    int r = open_overlay(disk, &config, files, err);
    if (r == 0 && lock)
        r = block_image_claim(*image_fd, disk->path, disk->read_only, err);
    if (r < 0)
        block_files_close(files);
    return r;
}

// Opens the machine's own UEFI variables, if it has any, without their lock.
static int open_variables(struct machine_files *files, const struct machine_config *config,
                          const struct machine_opening *how, struct error *err)
{
    if (!how->trial || !config->firmware_vars)
        return firmware_vars_open(config, &files->vars_fd, err);
    files->vars_fd = trial_open_variables(how->trial, config, err);
    return files->vars_fd < 0 ? files->vars_fd : 0;
}

static int open_firmware(struct machine_files *files, const struct machine_config *config,
                         const struct machine_opening *how, struct error *err)
{
    if (!how->trial || config->firmware != FIRMWARE_UEFI)
        return firmware_files_open(config, how->locks, &files->kernel_fd, &files->vars_fd, err);
    int r = open_variables(files, config, how, err);
    return r ? r : firmware_uefi_open(config, &files->kernel_fd, &files->vars_fd, err);
}

static int open_images(struct machine_files *files, const struct machine_config *config,
                       const struct machine_opening *how, struct error *err)
{
    if (config->firmware) {
        int r = open_firmware(files, config, how, err);
        return r < 0 ? r : firmware_vga_open(config, &files->initrd_fd, err);
    }
    if (!config->kernel)
        return error_set(err, EINVAL, "no kernel or firmware is configured");
    files->kernel_fd = machine_files_open_image("kernel", config->kernel, err);
    if (files->kernel_fd < 0)
        return files->kernel_fd;
    if (config->initrd) {
        files->initrd_fd = machine_files_open_image("initrd", config->initrd, err);
        if (files->initrd_fd < 0)
            return files->initrd_fd;
    }
    return 0;
}

int machine_files_open_net(const struct net_config *net, const char *machine_path, bool at_once,
                           int fds[MACHINE_NET_QUEUES_LIMIT], struct error *err)
{
    switch (net->kind) {
    case NET_TAP:
        return net_tap_open(net->interface, net->queues, fds, err);
    case NET_NAMED:
        return network_connect(net->interface, net->queues, fds, err);
    case NET_MACVTAP:
        return macvtap_open(net->interface, net->queues, fds, err);
    case NET_USER:
        if (network_check_unpublished(net->forwards, "", err))
            return -EADDRINUSE;
        return helper_user_net_start(
            &(struct helper_user_net_options){net->forwards, net->allow, machine_path, at_once},
            &fds[0], err);
    case NET_SOCKET:
        return helper_stream_start(net->interface, net->listens, &fds[0], err);
    case NET_NONE:
        break;
    }
    return 0;
}

struct network_nic machine_files_describe_nic(const struct machine_config *config, unsigned index)
{
    struct network_nic nic = {.machine = machine_config_network_name(config),
                              .rules = config->nets[index].rules,
                              .forwards = config->nets[index].forwards};
    uint8_t mac[6];
    machine_config_net_mac(config, index, mac);
    net_mac_format(mac, nic.mac);
    uuid_format(&config->uuid, nic.uuid);
    return nic;
}

struct net_addressing machine_files_find_addressing(const struct machine_config *config,
                                                    unsigned index, const struct net_config *net)
{
    if (net->kind == NET_USER)
        return net_addressing_of_user;
    if (net->kind != NET_NAMED)
        return (struct net_addressing){.kind = NET_ADDRESSING_FOREIGN};
    struct network_nic nic = machine_files_describe_nic(config, index);
    nic.rules = net->rules;
    return network_find_addressing(net->interface, &nic);
}

bool machine_files_can_publish(const struct net_config *net)
{
    return net->kind == NET_USER ||
           (net->kind == NET_NAMED && network_can_publish(net->interface, &net->rules));
}

unsigned machine_files_find_mtu(const struct net_config *net)
{
    if (net->kind == NET_NAMED)
        return network_find_mtu(net->interface);
    return net_has_tap(net) ? net_tap_mtu(net->interface) : 0;
}

int machine_files_attach_net(const struct machine_config *config, unsigned index, int fd,
                             struct net_facts *facts, struct error *err)
{
    const struct net_config *net = &config->nets[index];
    char interface[IFNAMSIZ];
    uint8_t mac[6];
    *facts = (struct net_facts){0};
    int r = net_has_tap(net) ? net_tap_name(fd, interface, err) : 0;
    if (!r && net->kind == NET_MACVTAP) {
        snprintf(interface, sizeof(interface), "%s", net->interface); // which has the same MTU
        machine_config_net_mac(config, index, mac);
        r = macvtap_set_address(net->interface, fd, mac, err);
    }
    if (!r && net->kind == NET_NAMED) {
        const struct network_nic nic = machine_files_describe_nic(config, index);
        r = network_attach(net->interface, interface, &nic, err);
    }
    if (r)
        return r;
    facts->mtu = net_has_tap(net) ? net_tap_mtu(interface) : 0;
    facts->addressing = machine_files_find_addressing(config, index, net);
    return 0;
}

int machine_files_check_nic(const struct machine_config *config, unsigned index, struct error *err)
{
    if (config->nets[index].kind != NET_NAMED)
        return 0;
    const struct network_nic nic = machine_files_describe_nic(config, index);
    return network_check_nic(config->nets[index].interface, &nic, err);
}

int machine_files_check_macs(const struct machine_config *config, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->net_count && r == 0; i++)
        r = machine_files_check_nic(config, i, err);
    return r;
}

static int open_vsock(struct machine_files *files, const char *path,
                      const struct machine_trial *trial, struct error *err)
{
    files->vsock_fd = trial ? trial_listen(trial, path, err) : local_socket_listen(path, err);
    if (files->vsock_fd < 0)
        return files->vsock_fd;
    return helper_vsock_start(path, &files->vsock_helper_fd, err);
}

// Starts virtiofsd for each shared folder, and connects it.
static int open_shares(struct machine_files *files, const struct machine_config *config,
                       struct error *err)
{
    files->share_user = geteuid() ? HELPER_SHARE_USER : 0;
    for (unsigned i = 0; i < config->share_count; i++) {
        const struct share_config *share = &config->shares[i];
        struct fs_server_files *server = &files->shares[i];
        int r = helper_share_start(share->path, share->read_only, &server->socket, &server->helper,
                                   err);
        if (!r)
            r = fs_server_connect(server, err);
        if (r)
            return error_prefix(err, "cannot share '%s'", share->path);
    }
    return 0;
}

// Only the disk's server reads these files. A configuration may also allow files that don't exist.
static void watch_backing_files(struct machine_files *files, const struct disk_config *disk,
                                unsigned index)
{
    for (unsigned layer = 0; layer < DISK_BACKING_LIMIT && disk->backing[layer]; layer++)
        files->backing_fds[layer][index] = path_open(disk->backing[layer], O_PATH | O_CLOEXEC, 0);
}

static int open_disks(struct machine_files *files, struct machine_config *config,
                      const struct machine_opening *how, struct error *err)
{
    if (how->trial)
        return trial_open_disks(how->trial, config, files, err);
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        r = machine_files_open_disk(&config->disks[i], how->locks, &files->disks[i], err);
        watch_backing_files(files, &config->disks[i], i);
    }
    return r;
}

static int take_nic(struct machine_files *files, const struct machine_config *config,
                    unsigned index, const struct machine_opening *how, struct error *err)
{
    const struct net_config *net = &config->nets[index];
    int *fds = files->net_fds[index];
    if (net->kind == NET_USER)
        fds[0] = forwarding_take_back(how->machine_path, config, net, !how->at_once);
    int r =
        fds[0] >= 0 ? 0 : machine_files_open_net(net, how->machine_path, how->at_once, fds, err);
    return r ? r : machine_files_attach_net(config, index, fds[0], &files->net_facts[index], err);
}

static int try_nic(struct machine_files *files, struct machine_config *config, unsigned index,
                   struct machine_trial *trial, struct error *err)
{
    const int r = trial_open_nic(trial, index, &config->nets[index], files->net_fds[index],
                                 &files->net_facts[index], err);
    if (r <= 0)
        return r;
    config->nets[index].kind = NET_NONE;
    trial->lacks_devices = true;
    return 0;
}

static int open_devices(struct machine_files *files, struct machine_config *config,
                        const struct machine_opening *how, struct error *err)
{
    int r = how->trial ? trial_check_distinct(config, err) : 0;
    if (!r)
        r = open_disks(files, config, how, err);
    struct machine_config taken = *config; // borrows the strings
    for (unsigned i = 0; i < taken.net_count && how->without_ports; i++)
        taken.nets[i].forwards = NULL;
    for (unsigned i = 0; i < config->net_count && !r; i++)
        r = how->trial ? try_nic(files, config, i, how->trial, err)
                       : take_nic(files, &taken, i, how, err);
    if (!r && config->vsock.socket)
        r = open_vsock(files, config->vsock.socket, how->trial, err);
    if (r)
        return r;
    files->kvm_fd = kvm_device_open(err);
    return files->kvm_fd < 0 ? files->kvm_fd : 0;
}

int machine_files_open(struct machine_files *files, struct machine_config *config,
                       const struct machine_opening *how, struct error *err)
{
    int r = 0;
    memset(files, 0xff, sizeof(*files)); // all descriptors -1
    if (!how->locks && !how->without_images)
        r = machine_config_check_no_shares(config, "cannot run the machine in a cluster", err);
    if (!r && !how->without_images)
        r = open_images(files, config, how, err);
    if (!r)
        r = open_devices(files, config, how, err);
    if (!r && how->without_images && config->firmware == FIRMWARE_UEFI)
        r = open_variables(files, config, how, err);
    if (!r && how->locks)
        r = open_shares(files, config, err);
    if (r)
        machine_files_close(files);
    return r;
}

int machine_files_check_unmanaged(const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only && disk_epoch_exists(config->disks[i].path))
            return error_set(
                err, EPERM,
                "disk image '%s' belongs to a cluster machine. Start the machine through the "
                "cluster. Only pass --force if you're sure that no host is running it",
                config->disks[i].path);
    return 0;
}
