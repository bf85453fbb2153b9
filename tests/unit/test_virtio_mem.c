// virtio-mem: which requests change the blocks, and which memory devices can then reach.
#include <check.h>
#include <linux/virtio_mem.h>

#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_mem.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"

#define BLOCK(n) (FAKE_BLOCKS_GPA + (n) * MEMORY_BLOCK_SIZE)

enum { SLOT = 2, DATA = 0xc00000, NO_RESPONSE = -1 };

static struct fake_machine machine;
static struct device *device;
static struct virtio_driver driver;
static struct virtio_mem_resp *response;

static void set_up(void)
{
    fake_machine_init(&machine, 16 << 20);
    const struct virtio_environment env = {.machine = &machine.bus,
                                           .pci = &machine.pci,
                                           .io_thread = machine.thread,
                                           .id = "mem0",
                                           .slot = SLOT};
    const struct virtio_mem_options options = fake_machine_add_blocks(&machine, 3);
    ck_assert_int_eq(virtio_mem_create(&device, &env, &options, NULL), 0);
    ck_assert_int_eq(pci_bus_assign(&machine.pci, NULL), 0);
    driver_open(&driver, &machine, SLOT);
    driver_start(&driver, UINT64_MAX, 1, 16);
    response = driver_hva(&driver, DATA + 64);
}

static void tear_down(void)
{
    device->ops->destroy(device);
    fake_machine_destroy(&machine);
}

static void submit(uint16_t type, uint64_t gpa, uint16_t count, uint32_t length)
{
    struct virtio_mem_req *request = driver_hva(&driver, DATA);
    *request = (struct virtio_mem_req){.type = type, .u.plug = {.addr = gpa, .nb_blocks = count}};
    const struct driver_segment segments[] = {{DATA, length}, {DATA + 64, sizeof(*response)}};
    driver_add(&driver, 0, segments, 1, 1, false);
    driver_kick(&driver, 0);
    fake_machine_settle(&machine);
}

static int serve(void)
{
    virtio_mem_serve(device);
    return driver_take_used(&driver, 0, &(uint32_t){0}) < 0 ? NO_RESPONSE : response->type;
}

static int ask(uint16_t type, uint64_t gpa, uint16_t count)
{
    submit(type, gpa, count, sizeof(struct virtio_mem_req));
    return serve();
}

static uint64_t plugged(void)
{
    const size_t offset = offsetof(struct virtio_mem_config, plugged_size);
    return fake_machine_read(&machine, driver.device + offset, 4) / MEMORY_BLOCK_SIZE;
}

START_TEST(plugging_stops_at_the_requested_size)
{
    ck_assert_int_eq(ask(VIRTIO_MEM_REQ_PLUG, BLOCK(0), 2), VIRTIO_MEM_RESP_ACK);
    ck_assert_int_eq(ask(VIRTIO_MEM_REQ_PLUG, BLOCK(2), 2), VIRTIO_MEM_RESP_NACK);
    driver_start(&driver, UINT64_MAX, 1, 16); // a device reset keeps the blocks
    ck_assert_uint_eq(plugged(), 2);
    ck_assert_int_eq(ask(VIRTIO_MEM_REQ_UNPLUG_ALL, 0, 0), VIRTIO_MEM_RESP_ACK);
    ck_assert_uint_eq(plugged(), 0);
    ck_assert_uint_eq(machine.memory.pluggable->size, 0);
}
END_TEST

START_TEST(invalid_requests_change_nothing)
{
    static const struct {
        uint64_t gpa;
        uint16_t count;
    } ranges[] = {{0, 1},
                  {BLOCK(1) + 4096, 1},
                  {BLOCK(1), 0},
                  {BLOCK(0), 2},
                  {BLOCK(FAKE_BLOCKS - 1), 2},
                  {BLOCK(0) - MEMORY_BLOCK_SIZE, 2},
                  {BLOCK(UINT64_C(1) << 32), 1}};
    ask(VIRTIO_MEM_REQ_PLUG, BLOCK(1), 1);
    for (size_t i = 0; i < sizeof(ranges) / sizeof(*ranges); i++)
        for (uint16_t type = VIRTIO_MEM_REQ_PLUG; type <= VIRTIO_MEM_REQ_UNPLUG; type++)
            ck_assert_int_eq(ask(type, ranges[i].gpa, ranges[i].count), VIRTIO_MEM_RESP_ERROR);
    ck_assert_int_eq(ask(4, BLOCK(0), 1), VIRTIO_MEM_RESP_ERROR);
    submit(VIRTIO_MEM_REQ_UNPLUG_ALL, 0, 0, 8);
    ck_assert_int_eq(serve(), NO_RESPONSE);
    ck_assert(driver_status(&driver) & VIRTIO_CONFIG_S_NEEDS_RESET);
    ck_assert_uint_eq(plugged(), 1);
}
END_TEST

START_TEST(only_plugged_blocks_are_ram)
{
    ask(VIRTIO_MEM_REQ_PLUG, BLOCK(0), 2);
    ask(VIRTIO_MEM_REQ_PLUG, BLOCK(3), 1);
    ck_assert(guest_memory_slice(&machine.memory, BLOCK(0), 2 * MEMORY_BLOCK_SIZE));
    ck_assert(!guest_memory_slice(&machine.memory, BLOCK(2) - 1, 2));
    ck_assert(!guest_memory_slice(&machine.memory, BLOCK(3) - 1, 2));
    ck_assert(!guest_memory_slice(&machine.memory, BLOCK(1), 3 * MEMORY_BLOCK_SIZE));
    ck_assert(!guest_memory_slice(&machine.memory, BLOCK(4), 1));
    ask(VIRTIO_MEM_REQ_STATE, BLOCK(1), 2);
    ck_assert_uint_eq(response->u.state.state, VIRTIO_MEM_STATE_MIXED);
    ask(VIRTIO_MEM_REQ_STATE, BLOCK(0), 2);
    ck_assert_uint_eq(response->u.state.state, VIRTIO_MEM_STATE_PLUGGED);
    ask(VIRTIO_MEM_REQ_STATE, BLOCK(2), 1);
    ck_assert_uint_eq(response->u.state.state, VIRTIO_MEM_STATE_UNPLUGGED);
}
END_TEST

static int save_and_load(void)
{
    struct byte_writer w = {0};
    struct byte_reader reader;
    device->ops->quiesce(device);
    ck_assert_int_eq(serve(), NO_RESPONSE);
    device->ops->save(device, &w);
    byte_reader_init(&reader, w.data, w.length);
    const int r = device->ops->load(device, &reader, &(struct error){0});
    device->ops->resume(device);
    byte_writer_free(&w);
    return r;
}

START_TEST(state_keeps_a_waiting_request_but_cannot_raise_the_size)
{
    submit(VIRTIO_MEM_REQ_PLUG, BLOCK(0), 1, sizeof(struct virtio_mem_req));
    ck_assert_int_eq(save_and_load(), 0);
    ck_assert_int_eq(serve(), VIRTIO_MEM_RESP_ACK);
    virtio_mem_request(device, 4 * MEMORY_BLOCK_SIZE);
    ck_assert_int_eq(save_and_load(), -EBADMSG);
}
END_TEST

int main(void)
{
    Suite *s = suite_create("virtio-mem");
    TCase *t = tcase_create("mem");
    tcase_add_checked_fixture(t, set_up, tear_down);
    tcase_add_test(t, plugging_stops_at_the_requested_size);
    tcase_add_test(t, invalid_requests_change_nothing);
    tcase_add_test(t, only_plugged_blocks_are_ram);
    tcase_add_test(t, state_keeps_a_waiting_request_but_cannot_raise_the_size);
    suite_add_tcase(s, t);
    return run_suite(s);
}
