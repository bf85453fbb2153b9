// What firmware uses of a screen: the PS/2 keyboard, and the plain framebuffer, which it sets up by
// DMA. Also the texts of `ferry type`.
#include <endian.h>

#include "devices/firmware/fw_cfg.h"
#include "devices/screen/key_text.h"
#include "devices/screen/ps2_keyboard.h"
#include "devices/screen/ramfb.h"
#include "tests/unit/platform_fake.h"
#include "tests/unit/run_suite.h"

enum { DATA = 0x60, COMMAND = 0x64, GSI = 1, FW_CFG = 0x510, RAM_SIZE = 0x10000, BUFFER = 0x100 };

static struct fake_machine fake;
static struct device *keyboard;
static struct fw_cfg *settings;
static struct guest_memory memory;
static _Alignas(4096) uint8_t ram[RAM_SIZE];

static void set_up(void)
{
    static const uint8_t empty[RAMFB_FILE_SIZE];
    const struct ps2_keyboard_config config = {"ps2", DATA, COMMAND, GSI};
    fake_machine_open(&fake);
    guest_memory_init(&memory);
    ck_assert_int_eq(guest_memory_add(&memory, 0, ram, RAM_SIZE), 0);
    ck_assert_int_eq(ps2_keyboard_create(&keyboard, &fake.bus, &fake.ports, &config, NULL), 0);
    ck_assert_int_eq(fw_cfg_create(&settings, &fake.ports, "fw", FW_CFG, NULL), 0);
    ck_assert_int_eq(fw_cfg_enable_dma(settings, &memory, RAMFB_FILE, NULL), 0);
    ck_assert_int_eq(fw_cfg_add_file(settings, RAMFB_FILE, empty, sizeof(empty)), 0);
    ck_assert_int_eq(fw_cfg_add_file(settings, "other", "abc", 3), 0);
}

static void tear_down(void)
{
    keyboard->ops->destroy(keyboard);
    fw_cfg_device(settings)->ops->destroy(fw_cfg_device(settings));
    guest_memory_destroy(&memory);
    fake_machine_close(&fake);
}

// ---- the keyboard ----

static void expect_bytes(const char *bytes)
{
    for (; *bytes; bytes++) {
        ck_assert(fake_in(&fake, COMMAND, 1) & 1 && fake.lines[GSI]);
        ck_assert(!ps2_keyboard_is_idle(keyboard));
        ck_assert_uint_eq(fake_in(&fake, DATA, 1), (uint8_t)*bytes);
    }
    ck_assert(!(fake_in(&fake, COMMAND, 1) & 1) && !fake.lines[GSI]);
}

static int type(const char *text)
{
    struct key_stroke stroke;
    ck_assert_int_eq(key_text_next(text, &stroke, NULL), strlen(text));
    return ps2_keyboard_send(keyboard, stroke.events, stroke.count);
}

START_TEST(keys_become_scancodes)
{
    static const char *const cases[][2] = {
        {"a", "\x1e\x9e"},
        {"?", "\x2a\x35\xb5\xaa"},
        {"{{", "\x2a\x1a\x9a\xaa"},
        {"\n", "\x1c\x9c"},
        {"{ctrl+ALT+Delete}", "\x1d\x38\xe0\x53\xe0\xd3\xb8\x9d"},
        {"{Ctrl+C}", "\x1d\x2e\xae\x9d"},
    };
    ck_assert_int_eq(type("a"), -ENODEV);
    fake_out(&fake, DATA, 1, 0xff);
    expect_bytes("\xfa\xaa");
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        ck_assert_int_eq(type(cases[i][0]), 0);
        expect_bytes(cases[i][1]);
        ck_assert(ps2_keyboard_is_idle(keyboard));
    }
    fake_out(&fake, COMMAND, 1, 0x60); // without translation
    fake_out(&fake, DATA, 1, 0x01);
    ck_assert_int_eq(type("{Up}"), 0);
    expect_bytes("\xe0\x75\xe0\xf0\x75");
}
END_TEST

START_TEST(wrong_texts_are_refused)
{
    static const char *const texts[] = {"{",         "a{Enter",  "{}", "{Ctrl+}",
                                        "{Nothing}", "\xc3\xa4", "\1", "{a+b+c+d+e}"};
    struct error err;
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++)
        ck_assert_int_eq(key_text_check(texts[i], &err), -EINVAL);
    for (char c = ' '; c <= '~'; c++)
        ck_assert_int_eq(key_text_check((char[]){c, c, 0}, &err), 0);
}
END_TEST

START_TEST(keys_wait_and_migrate)
{
    struct byte_writer w;
    struct byte_reader r;
    struct error err;
    unsigned sent = 0;
    fake_out(&fake, DATA, 1, 0xf4);
    expect_bytes("\xfa");
    fake_out(&fake, COMMAND, 1, 0xad); // keys stay in the keyboard
    while (type("a") == 0)
        sent++;
    ck_assert(sent > 10 && type("a") == -EAGAIN && !fake.lines[GSI]);
    byte_writer_init(&w);
    keyboard->ops->save(keyboard, &w);
    keyboard->ops->reset(keyboard);
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(keyboard->ops->load(keyboard, &r, &err), 0);
    fake_out(&fake, COMMAND, 1, 0xae);
    for (unsigned i = 0; i < 2 * sent; i++)
        ck_assert_uint_eq(fake_in(&fake, DATA, 1), i % 2 ? 0x9e : 0x1e);
    expect_bytes("");
    w.data[w.length - 1] = 200; // the number of bytes
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(keyboard->ops->load(keyboard, &r, &err), -EBADMSG);
    byte_writer_free(&w);
}
END_TEST

START_TEST(the_controller_resets_the_machine)
{
    fake_out(&fake, COMMAND, 1, 0xff);
    ck_assert_uint_eq(fake.request_count, 0);
    fake_out(&fake, COMMAND, 1, 0xfe);
    ck_assert(fake.request_count == 1 && fake.last_request == MACHINE_REQUEST_RESET);
}
END_TEST

// ---- the framebuffer ----

// Reads (2) or writes (16) a file by its index. Returns whether that worked.
static bool transfer(unsigned file, uint32_t how, uint32_t length, uint32_t gpa)
{
    const uint32_t request[] = {htobe32((0x20 + file) << 16 | 8 | how), htobe32(length), 0,
                                htobe32(gpa)};
    memcpy(ram + 16, request, sizeof(request));
    fake_out(&fake, FW_CFG + 8, 4, htobe32(16));
    return bytes_get_u32(ram + 16) == 0;
}

static bool set_picture(struct ramfb *ramfb, uint32_t gpa, uint32_t width, uint32_t stride)
{
    const uint32_t words[] = {0, gpa, 0x34325258, 0, width, 2, stride};
    uint8_t file[RAMFB_FILE_SIZE];
    for (size_t i = 0; i < sizeof(words) / 4; i++)
        bytes_put_u32(ram + BUFFER + 4 * i, htobe32(words[i]));
    ck_assert(transfer(0, 16, sizeof(file), BUFFER));
    ck_assert(fw_cfg_read_file(settings, RAMFB_FILE, file, sizeof(file)));
    return ramfb_parse(ramfb, file, &memory);
}

START_TEST(the_framebuffer_must_be_in_ram)
{
    struct ramfb ramfb;
    uint32_t row[3] = {1, 1, 1};
    bytes_put_u32(ram + RAM_SIZE - 4, 0xff123456);
    ck_assert(set_picture(&ramfb, RAM_SIZE - 108, 2, 100));
    ramfb_read_row(&ramfb, 1, 3, row);
    ck_assert(row[0] == 0 && row[1] == 0x123456 && row[2] == 0);
    ck_assert(!set_picture(&ramfb, RAM_SIZE - 107, 2, 100));
    ck_assert(!set_picture(&ramfb, 0, 2, UINT32_MAX));
    ck_assert(!set_picture(&ramfb, 0, 0x40000001, 0));
}
END_TEST

START_TEST(only_one_file_can_be_written)
{
    ck_assert(!transfer(1, 16, 3, BUFFER));
    ck_assert(!transfer(0, 16, RAMFB_FILE_SIZE + 1, BUFFER));
    ck_assert(!transfer(0, 16, RAMFB_FILE_SIZE, RAM_SIZE - 1));
    ck_assert(!transfer(1, 2, 3, RAM_SIZE - 2));
    memset(ram + BUFFER, 'x', 6);
    ck_assert(transfer(1, 2, 5, BUFFER));
    ck_assert_mem_eq(ram + BUFFER, "abc\0\0x", 6);
}
END_TEST

int main(void)
{
    Suite *s = suite_create("screen devices");
    TCase *t = tcase_create("screen");
    tcase_add_checked_fixture(t, set_up, tear_down);
    tcase_add_test(t, keys_become_scancodes);
    tcase_add_test(t, wrong_texts_are_refused);
    tcase_add_test(t, keys_wait_and_migrate);
    tcase_add_test(t, the_controller_resets_the_machine);
    tcase_add_test(t, the_framebuffer_must_be_in_ram);
    tcase_add_test(t, only_one_file_can_be_written);
    suite_add_tcase(s, t);
    return run_suite(s);
}
