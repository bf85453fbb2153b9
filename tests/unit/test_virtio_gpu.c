// The graphics card, also with a hostile driver.
#include <check.h>
#include <linux/virtio_gpu.h>

#include "base/clock.h"
#include "devices/virtio/gpu_resources.h"
#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_gpu.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"

enum {
    SLOT = 2,
    SIDE = 64,
    PIXELS = 0x800000, // gpas
    CURSOR = 0x900000,
    REQUEST = 0xa00000,
    ANSWER = 0xc00000,
    HEADER = sizeof(struct virtio_gpu_ctrl_hdr),
    BGRX = VIRTIO_GPU_FORMAT_B8G8R8X8_UNORM,
    OK = VIRTIO_GPU_RESP_OK_NODATA,
    BAD_ID = VIRTIO_GPU_RESP_ERR_INVALID_RESOURCE_ID,
    INVALID = VIRTIO_GPU_RESP_ERR_INVALID_PARAMETER,
    NO_MEMORY = VIRTIO_GPU_RESP_ERR_OUT_OF_MEMORY,
};

static struct fake_machine machine;
static struct device *gpu;
static struct virtio_driver driver;
static atomic_uint changes;

static void on_changed(void *opaque)
{
    changes++;
}

static void set_up(void)
{
    fake_machine_init(&machine, 16 << 20);
    const struct virtio_environment env = {&machine.bus, &machine.pci, machine.thread, "gpu0",
                                           SLOT};
    const struct virtio_gpu_options options = {.changed = on_changed};
    ck_assert_int_eq(virtio_gpu_create(&gpu, &env, &options, NULL), 0);
    ck_assert_int_eq(pci_bus_assign(&machine.pci, NULL), 0);
    driver_open(&driver, &machine, SLOT);
    driver_start(&driver, UINT64_MAX, 2, 256);
}

static void tear_down(void)
{
    gpu->ops->destroy(gpu);
    fake_machine_destroy(&machine);
}

static uint32_t *words_at(uint64_t gpa)
{
    return driver_hva(&driver, gpa);
}

// Sends a command with a fence. Returns the type of its answer.
static uint32_t send_words(uint32_t type, const uint32_t *words, size_t size)
{
    const struct virtio_gpu_ctrl_hdr header = {type, VIRTIO_GPU_FLAG_FENCE, .fence_id = 77};
    const struct driver_segment segments[] = {{REQUEST, (uint32_t)(HEADER + size)}, {ANSWER, 4096}};
    memcpy(words_at(REQUEST), &header, HEADER);
    memcpy(words_at(REQUEST + HEADER), words, size);
    ck_assert_uint_ge(driver_request(&driver, 0, segments, 1, 1), HEADER);
    ck_assert_uint_eq(words_at(ANSWER)[2], 77);
    return words_at(ANSWER)[0];
}
#define SEND(type, ...)                                                                            \
    send_words(VIRTIO_GPU_CMD_##type, (uint32_t[]){__VA_ARGS__}, sizeof((uint32_t[]){__VA_ARGS__}))

static uint32_t pixel_at(uint32_t x, uint32_t y)
{
    uint32_t row[2 * SIDE];
    virtio_gpu_read_row(gpu, y, 2 * SIDE, row);
    return row[x];
}

// Shows a resource in two pieces, which meet inside a pixel. Each pixel has its own number.
static void show_numbers(void)
{
    enum { SPLIT = 1001, SIZE = 4 * SIDE * SIDE };
    uint32_t numbers[SIDE * SIDE];
    for (uint32_t i = 0; i < SIDE * SIDE; i++)
        numbers[i] = 0xff000000 | i;
    memcpy(words_at(PIXELS + SIZE), numbers, SPLIT);
    memcpy(words_at(PIXELS), (char *)numbers + SPLIT, SIZE - SPLIT);
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 1, BGRX, SIDE, SIDE), OK);
    ck_assert_uint_eq(
        SEND(RESOURCE_ATTACH_BACKING, 1, 2, PIXELS + SIZE, 0, SPLIT, 0, PIXELS, 0, SIZE - SPLIT, 0),
        OK);
    ck_assert_uint_eq(SEND(SET_SCANOUT, 2, 1, 60, 50, 0, 1), OK);
}

static void check_numbers(void)
{
    struct picture_size size;
    ck_assert(virtio_gpu_size(gpu, &size) && size.width == 60 && size.height == 50);
    for (uint32_t y = 0; y < 52; y++)
        for (uint32_t x = 0; x < 62; x++)
            ck_assert_uint_eq(pixel_at(x, y), x < 60 && y < 50 ? (y + 1) * SIDE + x + 2 : 0);
}

START_TEST(a_part_of_a_resource_is_shown)
{
    struct picture_size size;
    ck_assert(!virtio_gpu_size(gpu, &size));
    show_numbers();
    check_numbers();
    fake_machine_settle(&machine);
    unsigned before = changes;
    ck_assert_uint_eq(SEND(RESOURCE_FLUSH, 0, 0, SIDE, SIDE, 1, 0), OK);
    fake_machine_settle(&machine);
    ck_assert_uint_gt(changes, before);
    ck_assert_uint_eq(SEND(RESOURCE_DETACH_BACKING, 1, 0), OK);
    ck_assert_uint_eq(pixel_at(5, 5), 0);
    ck_assert_uint_eq(SEND(RESOURCE_UNREF, 1, 0), OK);
    // The old rectangle doesn't fit a new resource with the same ID.
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 1, BGRX, 1, 1), OK);
    ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, 1, 1, PIXELS, 0, 4096, 0), OK);
    ck_assert_uint_eq(pixel_at(5, 5), 0);
    driver_reset(&driver);
    ck_assert(!virtio_gpu_size(gpu, &size));
}
END_TEST

START_TEST(each_format_has_its_colours)
{
    static const uint32_t cases[][2] = {{1, 0x030201},  {2, 0x030201},  {3, 0x020304},
                                        {4, 0x020304},  {67, 0x010203}, {134, 0x010203},
                                        {68, 0x040302}, {121, 0x040302}};
    *words_at(PIXELS) = 0x04030201;
    for (uint32_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, i + 1, cases[i][0], 1, 1), OK);
        ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, i + 1, 1, PIXELS, 0, 4, 0), OK);
        ck_assert_uint_eq(SEND(SET_SCANOUT, 0, 0, 1, 1, 0, i + 1), OK);
        ck_assert_uint_eq(pixel_at(0, 0), cases[i][1]);
    }
}
END_TEST

START_TEST(the_cursor_is_in_the_picture)
{
    show_numbers();
    words_at(CURSOR)[3 * SIDE + 3] = 0xffabcdef;
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 2, BGRX, SIDE, SIDE), OK);
    ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, 2, 1, CURSOR, 0, 4 * SIDE * SIDE, 0), OK);
    ck_assert_uint_eq(SEND(UPDATE_CURSOR, 0, (uint32_t)-2, (uint32_t)-1, 0, 2, 0, 0, 0), OK);
    ck_assert_uint_eq(pixel_at(1, 2), 0xabcdef);
    ck_assert_uint_eq(pixel_at(2, 2), 3 * SIDE + 4);
    ck_assert_uint_eq(SEND(MOVE_CURSOR, 0, 58, 0, 0, 0, 0, 0, 0), OK); // behind the edge
    check_numbers();
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 3, BGRX, SIDE, SIDE - 1), OK);
    ck_assert_uint_eq(SEND(UPDATE_CURSOR, 0, 0, 0, 0, 3, 0, 0, 0), INVALID);
}
END_TEST

START_TEST(wrong_commands_are_refused)
{
    show_numbers();
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 0, BGRX, 1, 1), BAD_ID);
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 1, BGRX, 1, 1), BAD_ID);
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 2, 99, 1, 1), INVALID);
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 2, BGRX, UINT32_MAX, UINT32_MAX), INVALID);
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 2, BGRX, 1), VIRTIO_GPU_RESP_ERR_UNSPEC);
    ck_assert_uint_eq(SEND(SET_SCANOUT, UINT32_MAX, 0, 2, 2, 0, 1), INVALID);
    ck_assert_uint_eq(SEND(SET_SCANOUT, 0, 1, 1, SIDE, 0, 1), INVALID);
    ck_assert_uint_eq(SEND(SET_SCANOUT, 0, 0, 0, 0, 0, 1), INVALID);
    ck_assert_uint_eq(SEND(SET_SCANOUT, 0, 0, 1, 1, 1, 1), VIRTIO_GPU_RESP_ERR_INVALID_SCANOUT_ID);
    ck_assert_uint_eq(SEND(RESOURCE_FLUSH, 0, 0, 1, 1, 9, 0), BAD_ID);
    ck_assert_uint_eq(SEND(TRANSFER_TO_HOST_2D, 1, 0, SIDE, 1, 0, 0, 1, 0), INVALID);
    ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, 1, 1, PIXELS, 0, 4, 0), INVALID); // it has some
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 2, BGRX, 1, 1), OK);
    ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, 2, 1, (16 << 20) - 2, 0, 4, 0), INVALID);
    ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, 2, 2, PIXELS, 0, 4, 0), INVALID); // too short
    ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, 2, UINT32_MAX), NO_MEMORY);
    check_numbers();
}
END_TEST

START_TEST(memory_has_a_limit)
{
    static uint32_t pieces[2 + 4 * GPU_PIECES_LIMIT] = {1, GPU_PIECES_LIMIT};
    for (uint32_t id = 1; id <= 2000; id++)
        ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, id, BGRX, 4096, 4096),
                          id <= GPU_RESOURCES_LIMIT ? OK : NO_MEMORY);
    ck_assert_uint_eq(send_words(VIRTIO_GPU_CMD_RESOURCE_ATTACH_BACKING, pieces, sizeof(pieces)),
                      OK);
    ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, 2, 1, PIXELS, 0, 4, 0), NO_MEMORY);
    ck_assert_uint_eq(SEND(RESOURCE_UNREF, 1, 0), OK);
    ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, 2, 1, PIXELS, 0, 4, 0), OK);
}
END_TEST

// A slow host only makes this take longer.
START_TEST(commands_have_a_rate)
{
    enum { BATCH = 250, BATCHES = 40, RATE = 20000, BURST = 2000 };
    const struct driver_segment segment = {REQUEST, HEADER};
    uint32_t length;
    uint64_t begin = clock_monotonic_ns();
    for (unsigned batch = 0; batch < BATCHES; batch++) {
        for (unsigned i = 0; i < BATCH; i++) {
            ck_assert_int_ge(driver_add(&driver, 1, &segment, 1, 0, false), 0);
            driver_kick(&driver, 1);
        }
        for (unsigned i = 0; i < BATCH; i++)
            if (driver_wait_used(&driver, 1, &length) < 0)
                ck_abort_msg("a command got no answer");
    }
    ck_assert_uint_le(BATCH * BATCHES,
                      BURST + 2 + (clock_monotonic_ns() - begin) * RATE / NSEC_PER_SEC);
}
END_TEST

START_TEST(the_driver_learns_another_size)
{
    virtio_gpu_prefer_size(gpu, (struct picture_size){800, 600});
    virtio_gpu_prefer_size(gpu, (struct picture_size){5000, 0});
    ck_assert(driver_wait_vector(&driver, 0, DRIVER_TIMEOUT_MS));
    ck_assert_uint_eq(fake_machine_read(&machine, driver.device, 4), VIRTIO_GPU_EVENT_DISPLAY);
    fake_machine_write(&machine, driver.device + 4, 4, VIRTIO_GPU_EVENT_DISPLAY);
    ck_assert_uint_eq(fake_machine_read(&machine, driver.device, 4), 0);
    ck_assert_uint_eq(SEND(GET_DISPLAY_INFO, 0), VIRTIO_GPU_RESP_OK_DISPLAY_INFO);
    ck_assert_mem_eq(words_at(ANSWER + HEADER), ((uint32_t[]){0, 0, 800, 600, 1}), 20);
}
END_TEST

START_TEST(the_state_has_the_picture)
{
    struct byte_writer w;
    struct byte_reader r;
    struct error err;
    show_numbers();
    byte_writer_init(&w);
    gpu->ops->quiesce(gpu);
    gpu->ops->save(gpu, &w);
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(gpu->ops->load(gpu, &r, &err), 0);
    gpu->ops->resume(gpu);
    check_numbers();
    w.data[w.length - 2 * 12 - 8] = 50; // the resource's height: now less than what is shown
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(gpu->ops->load(gpu, &r, &err), -EBADMSG);
    byte_writer_free(&w);
}
END_TEST

START_TEST(unplugged_memory_is_black_and_can_be_saved)
{
    struct byte_writer w = {0};
    struct byte_reader r;
    uint32_t pixel = 0x123456;
    fake_machine_add_blocks(&machine, 1);
    guest_memory_set_plugged(&machine.memory, 0, true);
    ck_assert_uint_eq(SEND(RESOURCE_CREATE_2D, 1, BGRX, 1, 1), OK);
    ck_assert_uint_eq(SEND(RESOURCE_ATTACH_BACKING, 1, 1, 0, FAKE_BLOCKS_GPA >> 32, 4, 0), OK);
    ck_assert_uint_eq(SEND(SET_SCANOUT, 0, 0, 1, 1, 0, 1), OK);
    gpu->ops->quiesce(gpu);
    guest_memory_set_plugged(&machine.memory, 0, false);
    if (_i) {
        gpu->ops->save(gpu, &w);
        byte_reader_init(&r, w.data, w.length);
        ck_assert_int_eq(gpu->ops->load(gpu, &r, &(struct error){0}), 0);
        byte_writer_free(&w);
    }
    gpu->ops->resume(gpu);
    virtio_gpu_read_row(gpu, 0, 1, &pixel);
    ck_assert_uint_eq(pixel, 0);
}
END_TEST

int main(void)
{
    Suite *s = suite_create("virtio-gpu");
    TCase *t = tcase_create("gpu");
    tcase_add_checked_fixture(t, set_up, tear_down);
    tcase_add_test(t, a_part_of_a_resource_is_shown);
    tcase_add_test(t, each_format_has_its_colours);
    tcase_add_test(t, the_cursor_is_in_the_picture);
    tcase_add_test(t, wrong_commands_are_refused);
    tcase_add_test(t, memory_has_a_limit);
    tcase_add_test(t, commands_have_a_rate);
    tcase_add_test(t, the_driver_learns_another_size);
    tcase_add_test(t, the_state_has_the_picture);
    tcase_add_loop_test(t, unplugged_memory_is_black_and_can_be_saved, 0, 2);
    suite_add_tcase(s, t);
    return run_suite(s);
}
