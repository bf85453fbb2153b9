// memory: a virtio-mem driver that follows the host's requests until it finds an error. It keeps
// rewriting and verifying pages all over its blocks, and prints "memory blocks=N" as it does so.
// - Block 1 is never plugged, so that the region has a hole.
// - Like Linux, it repeats a request that was "busy" only after a configuration change.
// - keep=1 never unplugs a block, and stall=1 never plugs one.
// - total=SIZE adds a balloon driver that only sends statistics. They show SIZE plus the plugged
//   blocks, which offline=1 omits, and that all of it is available except for used=SIZE.
// - reboot=1 resets the machine when an unplug request is "busy".
// - read=1 submits a disk read as soon as it has a block.
// - eoi=1 points KVM's PV EOI MSR at its first block, and leaves it there.
// - hostile=1 waits for one block, tries to use more memory than that, and exits.
#include "guest/drivers/virtio.h"
#include "guest/drivers/virtio_common.h"
#include "guest/lib/console.h"
#include "guest/lib/kvm.h"
#include "guest/lib/machine_end.h"
#include "guest/lib/options.h"
#include "guest/lib/pages.h"
#include "guest/lib/privileged.h"
#include "guest/lib/time.h"
#include "guest/tests/test.h"

enum { PLUG, UNPLUG, UNPLUG_ALL };
enum { ACK, NACK, BUSY };
enum { BLOCKS_MAX = 8, SAMPLES = 16, SAMPLE_PAGES = 64, PAGE = 4096 };

static struct virtio_device device;
static struct virtqueue queue;
static struct {
    uint64_t block_size, node, address, size, usable, plugged, requested;
} config;
static unsigned blocks;
static uint64_t passes[BLOCKS_MAX];

static uint64_t memory_address(unsigned index)
{
    return config.address + (index ? index + 1 : 0) * config.block_size;
}

static unsigned memory_ask(uint64_t type, unsigned index)
{
    static uint64_t request[3];
    static uint16_t response[5];
    void *token;
    request[0] = type;
    request[1] = memory_address(index);
    request[2] = 1;
    const struct virtqueue_buffer buffers[] = {{request, sizeof(request), false},
                                               {response, sizeof(response), true}};
    virtqueue_add(&queue, buffers, 2, &queue);
    virtqueue_kick(&queue);
    while (!virtqueue_take(&queue, &token, NULL))
        virtqueue_wait(&queue, 0);
    return response[0];
}

static bool memory_expect(const char *what, uint64_t value, uint64_t expected)
{
    if (value != expected)
        console_line("memory %s: 0x%lx instead of 0x%lx", what, value, expected);
    return value == expected;
}

// Verifies and rewrites runs of pages, including the block's last one. A new block must be zero.
static bool memory_verify(unsigned index)
{
    const uint64_t pass = passes[index]++;
    for (uint64_t i = 0; i < SAMPLES * SAMPLE_PAGES; i++) {
        const uint64_t end = (i / SAMPLE_PAGES + 1) * (config.block_size / SAMPLES);
        const uint64_t at = memory_address(index) + end - (i % SAMPLE_PAGES + 1) * PAGE;
        if (!memory_expect("contents", *(volatile uint64_t *)at, pass * at))
            return false;
        *(volatile uint64_t *)at = (pass + 1) * at;
    }
    return true;
}

static bool memory_is_absent(unsigned index)
{
    volatile uint32_t *word = (volatile uint32_t *)memory_address(index);
    *word = 1;
    return memory_expect("unplugged block", *word, UINT32_MAX);
}

// Takes one step toward the requested size.
static void memory_follow(void)
{
    static int busy_generation = -1;
    const int generation = device.common->config_generation;
    virtio_config_read(&device, 0, &config, sizeof(config));
    const uint64_t wanted = option_number("stall", 0) ? 0 : config.requested / config.block_size;
    const bool unplugs = blocks > wanted && !option_number("keep", 0);
    unsigned response = ACK;
    if (generation == busy_generation)
        return;
    if (config.plugged && !blocks)
        response = memory_ask(UNPLUG_ALL, 0);
    else if (blocks < wanted && blocks < BLOCKS_MAX && (response = memory_ask(PLUG, blocks)) == ACK)
        passes[blocks++] = 0;
    else if (unplugs && (response = memory_ask(UNPLUG, blocks - 1)) == ACK)
        blocks--;
    busy_generation = response == BUSY ? generation : -1;
    if (response == BUSY)
        console_line("memory busy");
    if (response == BUSY && blocks && option_number("reboot", 0))
        guest_reset(NULL);
}

// A ring keeps its block plugged until the device is reset, and DMA fails after that.
static bool memory_attack(void)
{
    static struct virtio_device rng;
    static struct virtqueue entropy;
    const uint64_t address = memory_address(0);
    if (!memory_expect("excess plug", memory_ask(PLUG, 1), NACK) || !memory_is_absent(1) ||
        !virtio_open(&rng, VIRTIO_RNG, 0, 0))
        return false;
    rng.common->queue_select = 0;
    rng.common->queue_device[0] = (uint32_t)address;
    rng.common->queue_device[1] = (uint32_t)(address >> 32);
    rng.common->queue_enable = 1;
    if (!memory_expect("unplug under a ring", memory_ask(UNPLUG, 0), BUSY) ||
        !virtio_open(&rng, VIRTIO_RNG, 0, 0) || !virtqueue_open(&entropy, &rng, 0, 0) ||
        !memory_expect("unplug", memory_ask(UNPLUG, 0), ACK) || !memory_is_absent(0) ||
        !memory_expect("plug above", memory_ask(PLUG, 1), ACK))
        return false;
    virtio_ready(&rng);
    virtqueue_add(&entropy, &(struct virtqueue_buffer){(void *)address, PAGE, true}, 1, &rng);
    virtqueue_kick(&entropy);
    while (!virtio_needs_reset(&rng) && !virtqueue_has_used(&entropy))
        time_sleep_ns(1000000);
    return memory_expect("DMA completed", virtqueue_has_used(&entropy), false);
}

// Every unplug request halts the machine, so the host must not accept them indefinitely.
static bool memory_churn(void)
{
    unsigned response = ACK;
    for (unsigned i = 0; i < 50 && (response = memory_ask(UNPLUG, 1)) == ACK; i++)
        memory_ask(PLUG, 1);
    return memory_expect("repeated unplug", response, BUSY);
}

static void memory_read_disk_once(void)
{
    static struct virtio_device disk;
    static struct virtqueue requests;
    static uint8_t header[16], sector[512], status;
    const struct virtqueue_buffer buffers[] = {
        {header, sizeof(header), false}, {sector, sizeof(sector), true}, {&status, 1, true}};
    if (disk.common || !virtio_open(&disk, VIRTIO_BLK, 0, 0) ||
        !virtqueue_open(&requests, &disk, 0, 0))
        return;
    virtio_ready(&disk);
    virtqueue_add(&requests, buffers, 3, &disk);
    virtqueue_kick(&requests);
}

static void memory_send_statistics(void)
{
    enum { BALLOON_F_STATS = 1 << 1, QUEUE_STATISTICS = 2, TOTAL = 5, AVAILABLE = 6 };
    static struct virtio_device balloon;
    static struct virtqueue statistics;
    static struct __attribute__((packed)) statistic {
        uint16_t tag;
        uint64_t value;
    } values[2];
    void *token;
    if (!balloon.common) {
        if (!virtio_open(&balloon, VIRTIO_BALLOON, 0, BALLOON_F_STATS) ||
            !virtqueue_open(&statistics, &balloon, QUEUE_STATISTICS, 0))
            return;
        virtio_ready(&balloon);
    } else if (!virtqueue_take(&statistics, &token, NULL)) {
        return;
    }
    const uint64_t online = option_number("offline", 0) ? 0 : blocks * config.block_size;
    const uint64_t total = option_number("total", 0) + online;
    values[0] = (struct statistic){TOTAL, total};
    values[1] = (struct statistic){AVAILABLE, total - option_number("used", 0)};
    virtqueue_add(&statistics, &(struct virtqueue_buffer){values, sizeof(values), false}, 1,
                  values);
    virtqueue_kick(&statistics);
}

bool test_memory(void)
{
    cpu_start_all();
    if (!virtio_open(&device, VIRTIO_MEM, 0, 0) || !virtqueue_open(&queue, &device, 0, 0))
        return false;
    virtio_ready(&device);
    virtio_config_read(&device, 0, &config, sizeof(config));
    pages_map_device(config.address, (BLOCKS_MAX + 2) * config.block_size);
    console_line("memory ready plugged=%lu", config.plugged / config.block_size);
    for (unsigned round = 0;; round++) {
        memory_follow();
        if (option_number("total", 0))
            memory_send_statistics();
        if (blocks && option_number("hostile", 0))
            return memory_attack() && memory_churn();
        if (blocks && option_number("read", 0))
            memory_read_disk_once();
        if (blocks && option_number("eoi", 0))
            kvm_eoi_start(memory_address(0));
        for (unsigned i = 0; i < blocks; i++)
            if (!memory_verify(i))
                return false;
        if (round % 4 == 0)
            console_line("memory blocks=%u", blocks);
        time_sleep_ns(10000000);
    }
}
