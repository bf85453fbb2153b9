// Creates a machine's devices in a fixed order, in the PCI slots of its configuration.
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "devices/block/block_rings.h"
#include "devices/firmware/reset_ports.h"
#include "devices/net/net_mac.h"
#include "devices/net/net_stream.h"
#include "devices/net/net_tap.h"
#include "devices/pvpanic.h"
#include "devices/rtc.h"
#include "devices/test_devices.h"
#include "devices/virtio/virtio_blk.h"
#include "devices/virtio/virtio_fs.h"
#include "devices/virtio/virtio_net.h"
#include "devices/virtio/virtio_vsock.h"
#include "vmm/config/machine_size.h"
#include "vmm/config/machine_slots.h"
#include "vmm/disks/machine_space.h"
#include "vmm/layout.h"
#include "vmm/machine_counters.h"
#include "vmm/machine_guest.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_plugged_memory.h"
#include "vmm/machine_resize.h"
#include "vmm/sched/sched_attributes.h"

void machine_devices_append(struct machine *m, struct device *device)
{
    struct device **end = &m->devices;
    while (*end)
        end = &(*end)->next;
    device->next = NULL;
    *end = device;
}

bool machine_storage_is_slow(const struct machine *m)
{
    for (const struct device *d = m->devices; d; d = d->next)
        if (virtio_device_oldest_request(d) < clock_monotonic_ns() - NSEC_PER_SEC)
            return true;
    return false;
}

static void machine_devices_pin_thread(void *cpus)
{
    int rc = sched_attributes_set_affinity(gettid(), cpus);
    if (rc < 0)
        log_warning("cannot apply --io-affinity to an I/O thread: %s", strerror(-rc));
}

static int new_io_thread(struct machine *m, const char *name, struct io_thread **thread,
                         struct error *err)
{
    int rc = io_thread_start(thread, name);
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot start I/O thread '%s'", name);
    m->io_threads[m->io_thread_count++] = *thread;
    if (m->config.tuning.has_io_affinity)
        io_thread_call(*thread, machine_devices_pin_thread, &m->config.tuning.io_affinity);
    return 0;
}

// ---- platform ----

// Runs on the vCPU's own thread. Parks the vCPUs, so that the device is removed before the guest's
// next instruction.
static void on_ejected(void *opaque)
{
    struct machine *m = opaque;
    atomic_store(&m->eject_waits, true);
    vcpus_request_park(&m->vcpus);
    machine_wake(m);
}

static int create_platform(struct machine *m, struct error *err)
{
    int rc = machine_console_create_serial(m, err);
    if (rc < 0)
        return rc;
    machine_devices_append(m, serial_device(m->serial));

    uint64_t total = machine_config_boot_size(&m->config).memory;
    uint64_t low = total < m->layout->low_ram_end ? total : m->layout->low_ram_end;
    struct rtc_config rtc_config = {
        .id = "rtc0",
        .port = LAYOUT_PORT_CMOS,
        .gsi = LAYOUT_GSI_RTC,
        .low_ram = low,
        .high_ram = total - low,
        .thread = m->io_threads[0],
    };
    struct rtc *rtc;
    rc = rtc_create(&rtc, &m->bus, &m->ports, &rtc_config, err);
    if (rc < 0)
        return rc;
    machine_devices_append(m, rtc_device(rtc));

    struct acpi_pm_config pm = {
        .id = "acpi-pm",
        .pm_port = LAYOUT_PORT_PM,
        .gpe0_port = LAYOUT_PORT_GPE0,
        .sci_gsi = LAYOUT_GSI_SCI,
        .firmware = m->config.firmware != FIRMWARE_NONE,
    };
    rc = acpi_pm_create(&m->acpi_pm, &m->bus, &m->ports, &pm, err);
    if (rc < 0)
        return rc;
    machine_devices_append(m, acpi_pm_device(m->acpi_pm));

    struct pci_hotplug_config hotplug = {.id = "hotplug0",
                                         .port = LAYOUT_PORT_HOTPLUG,
                                         .pci = &m->pci,
                                         .pm = m->acpi_pm,
                                         .ejected = on_ejected,
                                         .opaque = m};
    rc = pci_hotplug_create(&m->hotplug, &m->ports, &hotplug, err);
    if (rc < 0)
        return rc;
    machine_devices_append(m, pci_hotplug_device(m->hotplug));

    const struct pvpanic_config panic = {.id = "panic0", .port = LAYOUT_PORT_PANIC};
    struct device *device;
    rc = pvpanic_create(&device, &m->bus, &m->ports, &panic, err);
    if (rc < 0)
        return rc;
    machine_devices_append(m, device);

    const struct reset_ports_config reset = {.id = "reset0",
                                             .keyboard_port =
                                                 m->config.screen ? 0 : LAYOUT_PORT_KEYBOARD,
                                             .control_port = LAYOUT_PORT_CONTROL_A,
                                             .no_status = m->config.firmware != FIRMWARE_NONE};
    rc = reset_ports_create(&device, &m->bus, &m->ports, &reset, err);
    if (rc < 0)
        return rc;
    machine_devices_append(m, device);

    if (!m->config.debug_exit)
        return 0;
    struct test_devices_config test = {
        .id = "test0", .exit_port = LAYOUT_PORT_DEBUG_EXIT, .mmio_base = LAYOUT_TEST_MMIO};
    struct test_devices *devices;
    rc = test_devices_create(&devices, &m->bus, &m->ports, &m->mmio, &test, err);
    if (rc == 0)
        machine_devices_append(m, test_devices_device(devices));
    return rc;
}

// ---- virtio ----

static struct virtio_environment environment(struct machine *m, struct io_thread *thread,
                                             const char *id)
{
    return (struct virtio_environment){
        .machine = &m->bus, .pci = &m->pci, .io_thread = thread, .id = id};
}

// Stops the thread of one device, together with the device.
static void end_io_thread(struct machine *m, struct io_thread *thread)
{
    unsigned i = 0;
    while (i < m->io_thread_count && m->io_threads[i] != thread)
        i++;
    if (i == m->io_thread_count)
        return;
    m->io_threads[i] = m->io_threads[--m->io_thread_count];
    io_thread_stop(thread);
}

static int create_backend(struct machine *m, unsigned index, struct block_backend **backend,
                          struct error *err)
{
    const struct disk_config *disk = &m->config.disks[index];
    struct block_file_config file = {.cache = disk->cache,
                                     .read_only = disk->read_only,
                                     .sector_size = disk->sector_size,
                                     .rings = m->rings,
                                     .reconnect_delay = disk->reconnect_delay};
    struct block_files *files = &m->files.disks[index];
    int fd = files->fds[BLOCK_IN_IMAGE];
    int rc;
    if (disk_config_is_served(disk))
        rc = block_nbd_create(backend, files->fds[disk_config_socket_role(disk)], disk->path, &file,
                              NULL, err);
    else if (disk->base)
        rc = block_overlay_create(backend, files, disk->path, &file, err);
    else
        rc = block_file_create(backend, fd, disk->path, &file, err);
    if (rc == 0 && disk->is_qcow2)
        close(fd);
    if (rc == 0)
        *files = (struct block_files){{-1, -1, -1}}; // the backend owns them now
    return rc;
}

static int create_disk_device(struct machine *m, unsigned index, struct block_backend *connected,
                              struct io_thread *thread, const char *id, struct error *err)
{
    const struct disk_config *disk = &m->config.disks[index];
    struct virtio_blk_options config = {.backend = connected,
                                        .serial = *disk->serial ? disk->serial : NULL,
                                        .queues = machine_config_boot_size(&m->config).cpus,
                                        .write_through = disk->cache == BLOCK_CACHE_WRITETHROUGH,
                                        .limits = disk->limits};
    int rc = connected ? 0 : create_backend(m, index, &config.backend, err);
    if (rc < 0)
        return rc;
    config.backend->lease = &m->lease;
    config.backend->no_space = machine_space_is_missing;
    config.backend->no_space_opaque = m;
    struct virtio_environment env = environment(m, thread, id);
    env.slot = (uint8_t)disk->slot;
    struct device *device;
    rc = virtio_blk_create(&device, &env, &config, err);
    if (rc < 0) {
        if (!connected)
            config.backend->ops->destroy(config.backend);
        return rc;
    }
    m->disks[index] = config.backend;
    machine_devices_append(m, device);
    if (config.backend->connection)
        connection_state_listen(config.backend->connection, machine_connection_changed, m);
    return 0;
}

static int duplicate_for_locks(struct machine *m, unsigned index, struct error *err)
{
    const int *fds = m->files.disks[index].fds;
    m->lock_fds[index] = fcntl(fds[BLOCK_IN_IMAGE], F_DUPFD_CLOEXEC, 0);
    if (m->lock_fds[index] >= 0 && fds[BLOCK_IN_MAP] >= 0)
        m->map_fds[index] = fcntl(fds[BLOCK_IN_MAP], F_DUPFD_CLOEXEC, 0);
    const bool has_base = m->config.disks[index].base && m->map_fds[index] >= 0;
    if (has_base)
        m->base_fds[index] = fcntl(fds[BLOCK_IN_BASE], F_DUPFD_CLOEXEC, 0);
    bool failed = m->lock_fds[index] < 0 || (fds[BLOCK_IN_MAP] >= 0 && m->map_fds[index] < 0) ||
                  (has_base && m->base_fds[index] < 0);
    return failed ? error_set_errno(err, errno, "cannot use '%s'", m->config.disks[index].path) : 0;
}

int machine_devices_add_disk(struct machine *m, unsigned index, struct block_backend *connected,
                             struct error *err)
{
    char id[24];
    snprintf(id, sizeof(id), "disk%u", m->config.disks[index].number);
    struct io_thread *thread;
    int rc = new_io_thread(m, id, &thread, err);
    if (rc < 0)
        return rc;
    rc = duplicate_for_locks(m, index, err);
    if (rc == 0)
        rc = create_disk_device(m, index, connected, thread, id, err);
    if (rc == 0)
        return 0;
    end_io_thread(m, thread);
    machine_disk_close(m, index);
    return rc;
}

void machine_net_mac(const struct machine_config *config, unsigned index, uint8_t mac[6])
{
    static const uint8_t none[6];
    const struct net_config *net = &config->nets[index];
    if (memcmp(net->mac, none, sizeof(none)) == 0)
        net_mac_derive(config->name, net->number, mac);
    else
        memcpy(mac, net->mac, sizeof(net->mac));
}

static int create_net_device(struct machine *m, unsigned index, struct io_thread *thread,
                             const char *id, struct error *err)
{
    const struct net_config *net = &m->config.nets[index];
    const struct net_facts *facts = &m->files.net_facts[index];
    struct virtio_net_options config = {
        .link_down = net->link_down, .limits = net->limits, .addressing = facts->addressing};
    machine_net_mac(&m->config, index, config.mac);
    int *fds = m->files.net_fds[index];
    int rc = net_has_tap(net) ? net_tap_create(&config.backend, fds, net->queues, facts->mtu, err)
                              : net_stream_create(&config.backend, fds[0], id, err);
    if (rc < 0)
        return rc;
    memset(fds, 0xff, sizeof(m->files.net_fds[index])); // the backend owns them now
    struct virtio_environment env = environment(m, thread, id);
    env.slot = (uint8_t)net->slot;
    struct device *device;
    rc = virtio_net_create(&device, &env, &config, err);
    if (rc < 0) {
        config.backend->ops->destroy(config.backend);
        return rc;
    }
    machine_devices_append(m, device);
    if (config.backend->connection)
        connection_state_listen(config.backend->connection, machine_connection_changed, m);
    return 0;
}

int machine_devices_add_net(struct machine *m, unsigned index, struct error *err)
{
    char id[24];
    if (m->config.nets[index].kind == NET_NONE)
        return 0;
    snprintf(id, sizeof(id), "net%u", m->config.nets[index].number);
    struct io_thread *thread;
    int rc = new_io_thread(m, id, &thread, err);
    if (rc < 0)
        return rc;
    rc = create_net_device(m, index, thread, id, err);
    if (rc < 0)
        end_io_thread(m, thread);
    return rc;
}

struct device *machine_devices_find(struct machine *m, const char *id)
{
    struct device *d = m->devices;
    while (d && strcmp(d->id, id) != 0)
        d = d->next;
    return d;
}

struct device *machine_devices_find_disk(struct machine *m, unsigned number)
{
    char id[MACHINE_ID_SIZE];
    snprintf(id, sizeof(id), "disk%u", number);
    return machine_devices_find(m, id);
}

void machine_devices_remove(struct machine *m, struct device *device)
{
    struct io_thread *thread = virtio_device_thread(device);
    struct device **link = &m->devices;
    while (*link != device)
        link = &(*link)->next;
    *link = device->next;
    machine_counters_forget(m, device->id);
    device->ops->destroy(device);
    bus_reclaim(&m->mmio);
    if (thread != m->io_threads[0])
        end_io_thread(m, thread);
}

// A screen has several devices, so this function appends them itself.
int machine_screen_create(struct device **device, const struct virtio_environment *env,
                          struct error *err)
{
    struct machine *m = env->machine->machine;
    const struct machine_screen *s = &m->screen;
    struct virtio_environment copy = *env;
    int r = machine_screen_create_devices(m, &copy, err);
    // Even after a failure, so that the devices are destroyed.
    struct device *devices[] = {s->ps2, s->gpu, s->keyboard, s->tablet, s->clipboard, s->text};
    for (size_t i = 0; i < sizeof(devices) / sizeof(devices[0]) && devices[i]; i++)
        machine_devices_append(m, devices[i]);
    *device = NULL;
    return r;
}

static int machine_vsock_create(struct device **device, const struct virtio_environment *env,
                                struct error *err)
{
    struct machine *m = env->machine->machine;
    struct virtio_environment with_thread = *env;
    int r = new_io_thread(m, env->id, &with_thread.io_thread, err);
    if (r)
        return r;
    const struct virtio_vsock_options config = {.cid = m->config.vsock.cid,
                                                .listen_fd = m->files.vsock_fd,
                                                .connector_fd = m->files.vsock_helper_fd};
    r = virtio_vsock_create(device, &with_thread, &config, err);
    if (r)
        return r;
    m->files.vsock_fd = m->files.vsock_helper_fd = -1; // the device owns them now
    return 0;
}

#define BUILTIN_CREATE(name, position, id, create, ...) [position] = (create),

static int machine_devices_create_builtin(struct machine *m, struct error *err)
{
    static builtin_create *const create[BUILTIN_DEVICES] = {
        BUILTIN_DEVICE_TABLE(BUILTIN_CREATE, BUILTIN_CREATE)};
    for (unsigned i = 0; i < BUILTIN_DEVICES; i++) {
        if (!create[i] || !machine_config_has_builtin(&m->config, i))
            continue;
        struct virtio_environment env = environment(m, m->io_threads[0], machine_builtin_ids[i]);
        env.slot = (uint8_t)m->config.builtin_slots[i];
        struct device *device = NULL;
        int r = create[i](&device, &env, err);
        if (r)
            return r;
        if (device)
            machine_devices_append(m, device);
    }
    return 0;
}

static int create_share(struct machine *m, unsigned index, struct error *err)
{
    struct io_thread *thread;
    struct device *device;
    char id[24];
    snprintf(id, sizeof(id), "share%u", index);
    int r = new_io_thread(m, id, &thread, err);
    if (r)
        return r;
    struct virtio_environment env = environment(m, thread, id);
    env.slot = (uint8_t)m->config.shares[index].slot;
    const struct virtio_fs_options options = {.tag = m->config.shares[index].tag,
                                              .files = m->files.shares[index],
                                              .user = m->files.share_user};
    r = virtio_fs_create(&device, &env, &options, err);
    if (r)
        return r;
    memset(&m->files.shares[index], 0xff, sizeof(m->files.shares[index])); // the device owns them
    connection_state_listen(virtio_fs_connection(device), machine_connection_changed, m);
    machine_devices_append(m, device);
    return 0;
}

static int create_all(struct machine *m, struct error *err)
{
    struct io_thread *shared;
    machine_slots_assign(&m->config);
    int rc = new_io_thread(m, "io", &shared, err);
    if (rc == 0)
        rc = create_platform(m, err) ?: machine_resize_create_device(m, err);
    if (rc == 0 && m->config.firmware)
        rc = machine_firmware_create(m, err);
    if (rc == 0)
        rc = machine_devices_create_builtin(m, err) ?: machine_plugged_memory_create_device(m, err);
    for (unsigned i = 0; i < m->config.disk_count && rc == 0; i++)
        rc = machine_devices_add_disk(m, i, NULL, err);
    for (unsigned i = 0; i < m->config.net_count && rc == 0; i++)
        rc = machine_devices_add_net(m, i, err);
    for (unsigned i = 0; i < m->config.share_count && rc == 0; i++)
        rc = create_share(m, i, err);
    if (rc == 0 && !m->config.firmware) // which places the BARs itself
        rc = pci_bus_assign(&m->pci, err);
    return rc;
}

int machine_devices_create(struct machine *m, struct error *err)
{
    m->bus = (struct machine_bus){
        .ops = &machine_bus_ops, .machine = m, .memory = &m->ram.memory, .lease = &m->lease};
    int rc = bus_init(&m->ports);
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot create the I/O port bus");
    rc = bus_init(&m->mmio);
    if (rc < 0) {
        bus_destroy(&m->ports);
        return error_set_errno(err, -rc, "cannot create the MMIO bus");
    }
    rc = pci_bus_init(&m->pci, &m->bus, &m->ports, &m->mmio, LAYOUT_PCI_ECAM, m->layout->pci_window,
                      m->layout->pci_window_end, err);
    if (rc < 0) {
        bus_destroy(&m->mmio);
        bus_destroy(&m->ports);
        return rc;
    }
    machine_devices_append(m,
                           &m->pci.device); // the host bridge is created first and destroyed last
    rc = block_rings_create(&m->rings);
    rc = rc < 0 ? error_set_errno(err, -rc, "cannot create the disks") : create_all(m, err);
    if (rc < 0) {
        machine_devices_destroy(m);
        return rc;
    }
    block_rings_seal(m->rings);
    machine_console_connect(m);
    return 0;
}

void machine_devices_destroy(struct machine *m)
{
    console_hub_set_guest(m->hub, NULL, NULL);
    // In reverse order of creation.
    while (m->devices) {
        struct device **last = &m->devices;
        while ((*last)->next)
            last = &(*last)->next;
        struct device *device = *last;
        *last = NULL;
        device->ops->destroy(device);
    }
    machine_firmware_destroy(m);
    block_rings_destroy(m->rings);
    m->rings = NULL;
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        machine_disk_close(m, i);
    machine_changes_destroy(m);
    m->serial = NULL;
    m->acpi_pm = NULL;
    m->hotplug = NULL;
    m->virtio_console = NULL;
    m->balloon = m->memory_device = NULL;
    m->agent = m->guest_port = NULL;
    guest_hub_finish(machine_guest_release(m));
    while (m->io_thread_count > 0)
        io_thread_stop(m->io_threads[--m->io_thread_count]);
    bus_destroy(&m->mmio);
    bus_destroy(&m->ports);
}
