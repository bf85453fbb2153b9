#include "devices/virtio/pci_registers.h"

#include <linux/pci_regs.h>
#include <linux/virtio_pci.h>
#include <string.h>
#include <sys/eventfd.h>

#include "base/bytes.h"

enum {
    COMMON_SIZE = VIRTIO_PCI_COMMON_Q_RESET + 2,
    // The data register of the configuration access window (4.1.4.9).
    WINDOW_DATA = offsetof(struct virtio_pci_cfg_cap, pci_cfg_data),
};

// Common configuration (4.1.4.3)

static struct virtio_queue *selected_queue(const struct virtio_device *d)
{
    return d->queue_select < d->queue_count ? &d->queues[d->queue_select] : NULL;
}

// The selected queue, if its registers may be written now.
static struct virtio_queue *writable_queue(const struct virtio_device *d)
{
    struct virtio_queue *q = selected_queue(d);
    return q && !q->ring.enabled ? q : NULL;
}

// Features are accessed as two words of 32 bits.
static uint64_t feature_word(uint64_t features, uint32_t select)
{
    return select < 2 ? (uint32_t)(features >> (32 * select)) : 0;
}

static uint64_t read_device_feature_select(const struct virtio_device *d)
{
    return d->device_feature_select;
}
static void write_device_feature_select(struct virtio_device *d, uint64_t value)
{
    d->device_feature_select = (uint32_t)value;
}
static uint64_t read_device_feature(const struct virtio_device *d)
{
    return feature_word(d->offered, d->device_feature_select);
}
static uint64_t read_driver_feature_select(const struct virtio_device *d)
{
    return d->driver_feature_select;
}
static void write_driver_feature_select(struct virtio_device *d, uint64_t value)
{
    d->driver_feature_select = (uint32_t)value;
}
static uint64_t read_driver_feature(const struct virtio_device *d)
{
    return feature_word(d->driver_features, d->driver_feature_select);
}
static void write_driver_feature(struct virtio_device *d, uint64_t value)
{
    // Features are fixed once FEATURES_OK is set (3.1.1).
    if (d->driver_feature_select >= 2 || (atomic_load(&d->status) & VIRTIO_CONFIG_S_FEATURES_OK))
        return;
    unsigned shift = 32 * d->driver_feature_select;
    d->driver_features = (d->driver_features & ~(UINT64_C(0xffffffff) << shift)) | (value << shift);
}

// A vector that does not exist reads back as "none" (4.1.5.1.2.1).
static uint16_t usable_vector(const struct virtio_device *d, uint64_t value)
{
    return value <= d->queue_count ? (uint16_t)value : VIRTIO_MSI_NO_VECTOR;
}
static uint64_t read_config_vector(const struct virtio_device *d)
{
    return atomic_load(&d->config_vector);
}
static void write_config_vector(struct virtio_device *d, uint64_t value)
{
    atomic_store(&d->config_vector, usable_vector(d, value));
}
static uint64_t read_queue_count(const struct virtio_device *d)
{
    return d->queue_count;
}

static uint64_t pci_registers_read_status(const struct virtio_device *d)
{
    return atomic_load(&d->status);
}
static void write_status(struct virtio_device *d, uint64_t value)
{
    if (value == 0) {
        virtio_transport_reset(d);
        return;
    }
    // Writes only add bits. Only the device sets NEEDS_RESET (2.1.1).
    uint8_t old = atomic_load(&d->status);
    uint8_t added = (uint8_t)(value & ~old & ~VIRTIO_CONFIG_S_NEEDS_RESET);
    added &= VIRTIO_CONFIG_S_ACKNOWLEDGE | VIRTIO_CONFIG_S_DRIVER | VIRTIO_CONFIG_S_DRIVER_OK |
             VIRTIO_CONFIG_S_FEATURES_OK | VIRTIO_CONFIG_S_FAILED;
    if ((added & VIRTIO_CONFIG_S_FEATURES_OK) && !virtio_transport_accept_features(d))
        added &= (uint8_t)~VIRTIO_CONFIG_S_FEATURES_OK;
    if (!((old | added) & VIRTIO_CONFIG_S_FEATURES_OK))
        added &= (uint8_t)~VIRTIO_CONFIG_S_DRIVER_OK;
    atomic_fetch_or(&d->status, added);
    if (added & VIRTIO_CONFIG_S_DRIVER_OK)
        virtio_transport_start(d);
}

static uint64_t read_generation(const struct virtio_device *d)
{
    pthread_mutex_t *lock = (pthread_mutex_t *)&d->config_lock;
    pthread_mutex_lock(lock);
    uint8_t generation = d->config_generation;
    pthread_mutex_unlock(lock);
    return generation;
}

static uint64_t read_queue_select(const struct virtio_device *d)
{
    return d->queue_select;
}
static void write_queue_select(struct virtio_device *d, uint64_t value)
{
    d->queue_select = (uint16_t)value;
}
static uint64_t read_queue_size(const struct virtio_device *d)
{
    const struct virtio_queue *q = selected_queue(d);
    return q ? q->ring.size : 0;
}
static void write_queue_size(struct virtio_device *d, uint64_t value)
{
    // The values are checked when the queue is enabled.
    struct virtio_queue *q = writable_queue(d);
    if (q)
        q->ring.size = (uint16_t)value;
}
static uint64_t read_queue_vector(const struct virtio_device *d)
{
    const struct virtio_queue *q = selected_queue(d);
    return q ? atomic_load(&q->vector) : VIRTIO_MSI_NO_VECTOR;
}
static void write_queue_vector(struct virtio_device *d, uint64_t value)
{
    struct virtio_queue *q = selected_queue(d);
    if (q)
        atomic_store(&q->vector, usable_vector(d, value));
}
static uint64_t read_queue_enable(const struct virtio_device *d)
{
    const struct virtio_queue *q = selected_queue(d);
    return q && q->ring.enabled;
}
static void write_queue_enable(struct virtio_device *d, uint64_t value)
{
    struct virtio_queue *q = writable_queue(d);
    if (q && value == 1) // a driver cannot disable a queue through this register (4.1.4.3.2)
        virtio_transport_enable_queue(d, q);
}
static uint64_t read_queue_notify_offset(const struct virtio_device *d)
{
    const struct virtio_queue *q = selected_queue(d);
    return q ? q->index : 0;
}

static uint64_t read_queue_descriptors(const struct virtio_device *d)
{
    const struct virtio_queue *q = selected_queue(d);
    return q ? q->ring.descriptors_gpa : 0;
}
static void write_queue_descriptors(struct virtio_device *d, uint64_t value)
{
    struct virtio_queue *q = writable_queue(d);
    if (q)
        q->ring.descriptors_gpa = value;
}
static uint64_t read_queue_available(const struct virtio_device *d)
{
    const struct virtio_queue *q = selected_queue(d);
    return q ? q->ring.available_gpa : 0;
}
static void write_queue_available(struct virtio_device *d, uint64_t value)
{
    struct virtio_queue *q = writable_queue(d);
    if (q)
        q->ring.available_gpa = value;
}
static uint64_t read_queue_used(const struct virtio_device *d)
{
    const struct virtio_queue *q = selected_queue(d);
    return q ? q->ring.used_gpa : 0;
}
static void write_queue_used(struct virtio_device *d, uint64_t value)
{
    struct virtio_queue *q = writable_queue(d);
    if (q)
        q->ring.used_gpa = value;
}
static uint64_t read_zero(const struct virtio_device *d)
{
    return 0;
}
static void write_queue_reset(struct virtio_device *d, uint64_t value)
{
    struct virtio_queue *q = selected_queue(d);
    if (q && value == 1)
        virtio_transport_reset_queue(d, q);
}

struct common_register {
    uint8_t offset, width;
    uint64_t (*read)(const struct virtio_device *d);
    void (*write)(struct virtio_device *d, uint64_t value); // NULL = read-only
};

// In ascending order and without gaps, so that every byte belongs to one register.
static const struct common_register common_registers[] = {
    {VIRTIO_PCI_COMMON_DFSELECT, 4, read_device_feature_select, write_device_feature_select},
    {VIRTIO_PCI_COMMON_DF, 4, read_device_feature, NULL},
    {VIRTIO_PCI_COMMON_GFSELECT, 4, read_driver_feature_select, write_driver_feature_select},
    {VIRTIO_PCI_COMMON_GF, 4, read_driver_feature, write_driver_feature},
    {VIRTIO_PCI_COMMON_MSIX, 2, read_config_vector, write_config_vector},
    {VIRTIO_PCI_COMMON_NUMQ, 2, read_queue_count, NULL},
    {VIRTIO_PCI_COMMON_STATUS, 1, pci_registers_read_status, write_status},
    {VIRTIO_PCI_COMMON_CFGGENERATION, 1, read_generation, NULL},
    {VIRTIO_PCI_COMMON_Q_SELECT, 2, read_queue_select, write_queue_select},
    {VIRTIO_PCI_COMMON_Q_SIZE, 2, read_queue_size, write_queue_size},
    {VIRTIO_PCI_COMMON_Q_MSIX, 2, read_queue_vector, write_queue_vector},
    {VIRTIO_PCI_COMMON_Q_ENABLE, 2, read_queue_enable, write_queue_enable},
    {VIRTIO_PCI_COMMON_Q_NOFF, 2, read_queue_notify_offset, NULL},
    {VIRTIO_PCI_COMMON_Q_DESCLO, 8, read_queue_descriptors, write_queue_descriptors},
    {VIRTIO_PCI_COMMON_Q_AVAILLO, 8, read_queue_available, write_queue_available},
    {VIRTIO_PCI_COMMON_Q_USEDLO, 8, read_queue_used, write_queue_used},
    {VIRTIO_PCI_COMMON_Q_NDATA, 2, read_zero, NULL}, // queue_notif_config_data: not offered
    {VIRTIO_PCI_COMMON_Q_RESET, 2, read_zero,
     write_queue_reset}, // the reset is complete when the write returns
};
enum { COMMON_REGISTERS = sizeof(common_registers) / sizeof(common_registers[0]) };

// Serves any width and alignment byte by byte. Reading these registers has no side effect.
static uint64_t common_read(const struct virtio_device *d, uint64_t offset, unsigned length)
{
    uint64_t value = 0;
    for (unsigned i = 0; i < COMMON_REGISTERS; i++) {
        const struct common_register *r = &common_registers[i];
        if (r->offset >= offset + length || r->offset + r->width <= offset)
            continue;
        uint64_t content = r->read(d);
        value |= r->offset >= offset ? content << (8 * (r->offset - offset))
                                     : content >> (8 * (offset - r->offset));
    }
    return value;
}

// A write must have the register's own width, or be one half of a 64-bit register (4.1.3.1). Other
// writes are ignored.
static void common_write(struct virtio_device *d, uint64_t offset, unsigned length, uint64_t value)
{
    for (unsigned i = 0; i < COMMON_REGISTERS; i++) {
        const struct common_register *r = &common_registers[i];
        if (!r->write || offset < r->offset || offset >= (uint64_t)r->offset + r->width)
            continue;
        if (offset == r->offset && length == r->width) {
            r->write(d, value);
        } else if (r->width == 8 && length == 4 && offset % 4 == 0) {
            unsigned shift = 8 * (unsigned)(offset - r->offset);
            uint64_t kept = r->read(d) & ~(UINT64_C(0xffffffff) << shift);
            r->write(d, kept | (value & 0xffffffff) << shift);
        }
        return;
    }
}

// Device configuration (4.1.4.6): bytes, and zero beyond the end.

static uint64_t device_read(struct virtio_device *d, uint64_t offset, unsigned length)
{
    uint8_t bytes[8] = {0};
    pthread_mutex_lock(&d->config_lock);
    for (unsigned i = 0; i < length; i++)
        if (offset + i < d->config_size)
            bytes[i] = d->config[offset + i];
    pthread_mutex_unlock(&d->config_lock);
    return bytes_get_u64(bytes);
}

static void device_write(struct virtio_device *d, uint64_t offset, unsigned length, uint64_t value)
{
    if (d->ops->config_write && offset + length <= d->config_size)
        d->ops->config_write(d, (uint32_t)offset, length, value);
}

// BAR 0

static bool within(uint64_t offset, unsigned length, uint64_t start, uint64_t size)
{
    return offset >= start && offset - start < size && length <= size - (offset - start);
}

static uint64_t bar_read(void *opaque, uint64_t offset, unsigned length)
{
    struct virtio_device *d = opaque;
    uint64_t value = 0;
    if (offset >= VIRTIO_MSIX_PENDING_OFFSET)
        return pci_msix_pending_read(&d->function, offset - VIRTIO_MSIX_PENDING_OFFSET, length);
    if (offset >= VIRTIO_MSIX_TABLE_OFFSET)
        return pci_msix_table_read(&d->function, offset - VIRTIO_MSIX_TABLE_OFFSET, length);
    pthread_mutex_lock(&d->lock);
    if (within(offset, length, VIRTIO_COMMON_OFFSET, VIRTIO_ISR_OFFSET))
        value = common_read(d, offset - VIRTIO_COMMON_OFFSET, length);
    else if (offset == VIRTIO_ISR_OFFSET)
        value = atomic_exchange(&d->isr, 0); // reading acknowledges (4.1.4.5.1)
    else if (within(offset, length, VIRTIO_DEVICE_OFFSET, 0x1000))
        value = device_read(d, offset - VIRTIO_DEVICE_OFFSET, length);
    pthread_mutex_unlock(&d->lock);
    return value;
}

static void bar_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    struct virtio_device *d = opaque;
    if (within(offset, length, VIRTIO_NOTIFY_OFFSET, 0x1000)) {
        // Only reached if the machine has no doorbell for the queue: the same effect with one more
        // exit.
        uint64_t index = (offset - VIRTIO_NOTIFY_OFFSET) / VIRTIO_NOTIFY_MULTIPLIER;
        if (index < d->queue_count)
            eventfd_write(d->queues[index].event_fd, 1);
        return;
    }
    if (offset >= VIRTIO_MSIX_TABLE_OFFSET) {
        if (within(offset, length, VIRTIO_MSIX_TABLE_OFFSET,
                   VIRTIO_MSIX_PENDING_OFFSET - VIRTIO_MSIX_TABLE_OFFSET))
            pci_msix_table_write(&d->function, offset - VIRTIO_MSIX_TABLE_OFFSET, length, value);
        return;
    }
    pthread_mutex_lock(&d->lock);
    if (within(offset, length, VIRTIO_COMMON_OFFSET, COMMON_SIZE))
        common_write(d, offset - VIRTIO_COMMON_OFFSET, length, value);
    else if (within(offset, length, VIRTIO_DEVICE_OFFSET, 0x1000))
        device_write(d, offset - VIRTIO_DEVICE_OFFSET, length, value);
    pthread_mutex_unlock(&d->lock);
}

const struct bus_handler virtio_bar_handler = {.read = bar_read, .write = bar_write};

// PCI capabilities

static uint8_t add_capability(struct virtio_device *d, uint8_t type, uint32_t offset, uint32_t size)
{
    uint8_t length = sizeof(struct virtio_pci_cap);
    if (type == VIRTIO_PCI_CAP_NOTIFY_CFG)
        length = sizeof(struct virtio_pci_notify_cap);
    if (type == VIRTIO_PCI_CAP_PCI_CFG)
        length = sizeof(struct virtio_pci_cfg_cap);
    uint16_t at = pci_function_add_capability(&d->function, PCI_CAP_ID_VNDR, length);
    if (at == 0)
        return 0;
    uint8_t *cap = d->function.config + at;
    cap[VIRTIO_PCI_CAP_LEN] = length;
    cap[VIRTIO_PCI_CAP_CFG_TYPE] = type;
    cap[VIRTIO_PCI_CAP_BAR] = VIRTIO_BAR;
    bytes_put_u32(cap + VIRTIO_PCI_CAP_OFFSET, offset);
    bytes_put_u32(cap + VIRTIO_PCI_CAP_LENGTH, size);
    if (type == VIRTIO_PCI_CAP_NOTIFY_CFG)
        bytes_put_u32(cap + VIRTIO_PCI_NOTIFY_CAP_MULT, VIRTIO_NOTIFY_MULTIPLIER);
    if (type == VIRTIO_PCI_CAP_PCI_CFG) {
        // The driver writes here which bytes of which BAR the data register accesses (4.1.4.9).
        uint8_t *writable = d->function.writable + at;
        writable[VIRTIO_PCI_CAP_BAR] = 0xff;
        memset(writable + VIRTIO_PCI_CAP_OFFSET, 0xff, length - VIRTIO_PCI_CAP_OFFSET);
    }
    return (uint8_t)at;
}

int virtio_registers_add_capabilities(struct virtio_device *d)
{
    uint32_t notify_size = d->queue_count * VIRTIO_NOTIFY_MULTIPLIER;
    d->pci_config_window = 0;
    if (!add_capability(d, VIRTIO_PCI_CAP_COMMON_CFG, VIRTIO_COMMON_OFFSET, COMMON_SIZE) ||
        !add_capability(d, VIRTIO_PCI_CAP_NOTIFY_CFG, VIRTIO_NOTIFY_OFFSET, notify_size) ||
        !add_capability(d, VIRTIO_PCI_CAP_ISR_CFG, VIRTIO_ISR_OFFSET, 1))
        return -ENOSPC;
    // A device without configuration does not have this capability.
    if (d->config_size > 0 &&
        !add_capability(d, VIRTIO_PCI_CAP_DEVICE_CFG, VIRTIO_DEVICE_OFFSET, d->config_size))
        return -ENOSPC;
    d->pci_config_window = add_capability(d, VIRTIO_PCI_CAP_PCI_CFG, 0, 0);
    return d->pci_config_window ? 0 : -ENOSPC;
}

// The target of the configuration access window, if the driver may use it: an aligned access of 1,
// 2 or 4 bytes below the MSI-X table.
static bool window_target(const struct virtio_device *d, uint32_t *offset, uint32_t *length)
{
    const uint8_t *cap = d->function.config + d->pci_config_window;
    *offset = bytes_get_u32(cap + VIRTIO_PCI_CAP_OFFSET);
    *length = bytes_get_u32(cap + VIRTIO_PCI_CAP_LENGTH);
    return cap[VIRTIO_PCI_CAP_BAR] == VIRTIO_BAR &&
           (*length == 1 || *length == 2 || *length == 4) && *offset % *length == 0 &&
           *offset < VIRTIO_MSIX_TABLE_OFFSET;
}

static struct virtio_device *device_of(struct pci_function *function)
{
    return (struct virtio_device *)((uint8_t *)function - offsetof(struct virtio_device, function));
}

static bool is_window_data(const struct virtio_device *d, unsigned offset, unsigned length)
{
    unsigned start = d->pci_config_window + WINDOW_DATA;
    return d->pci_config_window && offset < start + 4u && start < offset + length;
}

void virtio_registers_config_read(struct pci_function *function, unsigned offset, unsigned length)
{
    struct virtio_device *d = device_of(function);
    uint32_t at, bytes;
    if (!is_window_data(d, offset, length) || !window_target(d, &at, &bytes))
        return;
    uint32_t value = (uint32_t)bar_read(d, at, bytes);
    bytes_put_u32(function->config + d->pci_config_window + WINDOW_DATA, value);
}

void virtio_registers_config_written(struct pci_function *function, unsigned offset,
                                     unsigned length)
{
    struct virtio_device *d = device_of(function);
    uint32_t at, bytes;
    if (!is_window_data(d, offset, length) || !window_target(d, &at, &bytes))
        return;
    uint32_t value = bytes_get_u32(function->config + d->pci_config_window + WINDOW_DATA);
    if (bytes < 4)
        value &= (1u << (8 * bytes)) - 1;
    bar_write(d, at, bytes, value);
}
