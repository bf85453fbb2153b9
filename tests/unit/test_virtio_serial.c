// The port of the guest agent: control messages, one client at a time, state.
#include <check.h>
#include <linux/virtio_console.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_serial.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"

enum {
    SLOT = 2,
    CONTROL_RECEIVE = 2,
    CONTROL_TRANSMIT = 3,
    RECEIVE = 4,
    TRANSMIT = 5,
    QUEUES = 6,
    QUEUE_SIZE = 16,
    MESSAGE = 8,
};

#define ALL UINT64_MAX

static struct fake_machine machine;
static struct device *serial;
static struct virtio_driver driver;
static atomic_uint changes;
static int client; // the other end of the socket that the device has

static void changed(void *opaque)
{
    atomic_fetch_add(&changes, 1);
}

static void make_device(void)
{
    const struct virtio_environment env = {.machine = &machine.bus,
                                           .pci = &machine.pci,
                                           .io_thread = machine.thread,
                                           .id = "agent0",
                                           .slot = SLOT};
    const struct virtio_serial_options options = {.port = "test.port", .changed = changed};
    ck_assert_int_eq(virtio_serial_create(&serial, &env, &options, NULL), 0);
    ck_assert_int_eq(pci_bus_assign(&machine.pci, NULL), 0);
    serial->ops->reset(serial);
}

static void set_up(void)
{
    fake_machine_init(&machine, 16 << 20);
    client = -1;
    make_device();
    driver_open(&driver, &machine, SLOT);
}

static void tear_down(void)
{
    serial->ops->destroy(serial);
    fake_machine_destroy(&machine);
    if (client >= 0)
        close(client);
}

static struct driver_segment offer(unsigned queue, uint32_t length)
{
    struct driver_segment s = {driver_alloc(&driver, length, 1), length};
    ck_assert_int_ge(driver_add(&driver, queue, &s, 0, 1, false), 0);
    driver_kick(&driver, queue);
    return s;
}

static void put(unsigned queue, const void *bytes, uint32_t length)
{
    struct driver_segment s = {driver_alloc(&driver, length, 1), length};
    memcpy(driver_hva(&driver, s.gpa), bytes, length);
    ck_assert_int_ge(driver_add(&driver, queue, &s, 1, 0, false), 0);
    driver_kick(&driver, queue);
}

static void tell(uint32_t port, uint16_t event, uint16_t value)
{
    uint8_t message[MESSAGE];
    bytes_put_u32(message, port);
    bytes_put_u16(message + 4, event);
    bytes_put_u16(message + 6, value);
    put(CONTROL_TRANSMIT, message, MESSAGE);
    ck_assert_int_ge(driver_wait_used(&driver, CONTROL_TRANSMIT, NULL), 0);
}

// Takes the next control message and checks it. Returns the length of what follows the header.
static uint32_t expect(struct driver_segment buffer, uint16_t event)
{
    uint32_t length;
    ck_assert_int_ge(driver_wait_used(&driver, CONTROL_RECEIVE, &length), 0);
    const uint8_t *message = driver_hva(&driver, buffer.gpa);
    ck_assert_uint_ge(length, MESSAGE);
    ck_assert_uint_eq(bytes_get_u32(message), 1);
    ck_assert_uint_eq(bytes_get_u16(message + 4), event);
    ck_assert_uint_eq(bytes_get_u16(message + 6), 1);
    return length - MESSAGE;
}

// What a driver does until a program has the port open.
static void open_port(void)
{
    driver_start(&driver, ALL, QUEUES, QUEUE_SIZE);
    tell(UINT32_MAX, VIRTIO_CONSOLE_DEVICE_READY, 1);
    tell(1, VIRTIO_CONSOLE_PORT_READY, 1);
    tell(1, VIRTIO_CONSOLE_PORT_OPEN, 1);
}

static int connect_client(void)
{
    int ends[2];
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
    int r = virtio_serial_connect(serial, ends[0]);
    if (r < 0) {
        close(ends[0]);
        close(ends[1]);
        return r;
    }
    client = ends[1];
    return 0;
}

static void expect_client(const char *text)
{
    char got[64] = {0};
    size_t length = strlen(text);
    ck_assert_int_eq(recv(client, got, length, MSG_WAITALL), (ssize_t)length);
    ck_assert_str_eq(got, text);
}

static void expect_guest(const char *text)
{
    uint32_t length;
    struct driver_segment s = offer(RECEIVE, 64);
    ck_assert_int_ge(driver_wait_used(&driver, RECEIVE, &length), 0);
    ck_assert_uint_eq(length, strlen(text));
    ck_assert_mem_eq(driver_hva(&driver, s.gpa), text, length);
}

START_TEST(port_is_added_and_named)
{
    driver_start(&driver, ALL, QUEUES, QUEUE_SIZE);
    ck_assert_uint_eq(fake_machine_read(&machine, driver.device + 4, 4), 2);
    struct driver_segment a = offer(CONTROL_RECEIVE, 64), b = offer(CONTROL_RECEIVE, 64);
    tell(UINT32_MAX, VIRTIO_CONSOLE_DEVICE_READY, 1);
    expect(a, VIRTIO_CONSOLE_PORT_ADD);
    tell(1, VIRTIO_CONSOLE_PORT_READY, 1);
    ck_assert_uint_eq(expect(b, VIRTIO_CONSOLE_PORT_NAME), 9);
    ck_assert_mem_eq((char *)driver_hva(&driver, b.gpa) + MESSAGE, "test.port", 9);
    // The last message waits for a buffer.
    struct driver_segment c = offer(CONTROL_RECEIVE, 64);
    expect(c, VIRTIO_CONSOLE_PORT_OPEN);
}
END_TEST

START_TEST(driver_without_multiport_is_refused)
{
    ck_assert(!driver_negotiate(&driver, ~VIRTIO_FEATURE(VIRTIO_CONSOLE_F_MULTIPORT)));
}
END_TEST

START_TEST(hostile_control_messages)
{
    driver_start(&driver, ALL, QUEUES, QUEUE_SIZE);
    for (unsigned i = 0; i < 100; i++) { // the device keeps no list of answers
        tell(UINT32_MAX, VIRTIO_CONSOLE_DEVICE_READY, 1);
        tell(i, VIRTIO_CONSOLE_PORT_READY, 1);
        tell(i + 2, VIRTIO_CONSOLE_PORT_OPEN, 1);
        tell(1, (uint16_t)(i + 8), 1);
    }
    ck_assert(!virtio_serial_is_open(serial));
    put(CONTROL_TRANSMIT, "abc", 3); // too short: ignored
    ck_assert_int_ge(driver_wait_used(&driver, CONTROL_TRANSMIT, NULL), 0);
    ck_assert(!(driver_status(&driver) & VIRTIO_CONFIG_S_NEEDS_RESET));
    offer(CONTROL_RECEIVE, 4); // no message fits
    ck_assert(driver_wait_vector(&driver, 0, DRIVER_TIMEOUT_MS));
    ck_assert(driver_status(&driver) & VIRTIO_CONFIG_S_NEEDS_RESET);
}
END_TEST

START_TEST(one_client_at_a_time)
{
    ck_assert_int_eq(connect_client(), -ENOTCONN);
    open_port();
    ck_assert_int_eq(connect_client(), 0);
    ck_assert_int_eq(connect_client(), -EBUSY);
    ck_assert_int_eq(send(client, "ask", 3, 0), 3);
    expect_guest("ask");
    put(TRANSMIT, "answer", 6);
    expect_client("answer");
    unsigned before = changes;
    close(client);
    AWAIT_WHILE (atomic_load(&changes) == before)
        fake_machine_settle(&machine);
    put(TRANSMIT, "late", 4); // for no one
    ck_assert_int_ge(driver_wait_used(&driver, TRANSMIT, NULL), 0);
    ck_assert_int_ge(driver_wait_used(&driver, TRANSMIT, NULL), 0);
    ck_assert_int_eq(connect_client(), 0);
    put(TRANSMIT, "next", 4);
    expect_client("next");
}
END_TEST

START_TEST(closed_port_ends_the_client)
{
    char byte;
    open_port();
    ck_assert_int_eq(connect_client(), 0);
    tell(1, VIRTIO_CONSOLE_PORT_OPEN, 0);
    ck_assert_int_eq(recv(client, &byte, 1, 0), 0);
    close(client);
    ck_assert_int_eq(connect_client(), -ENOTCONN);
    tell(1, VIRTIO_CONSOLE_PORT_OPEN, 1);
    ck_assert_int_eq(connect_client(), 0);
    driver_reset(&driver); // the guest starts again
    ck_assert_int_eq(recv(client, &byte, 1, 0), 0);
    ck_assert(!virtio_serial_is_open(serial));
}
END_TEST

// More than the socket and the ring hold, in both directions.
START_TEST(slow_sides_lose_nothing)
{
    enum { PIECE = 50000, PIECES = 12 };
    static uint8_t sent[PIECE * PIECES], got[PIECE * PIECES];
    for (size_t i = 0; i < sizeof(sent); i++)
        sent[i] = (uint8_t)(i * 13 >> 3);
    open_port();
    ck_assert_int_eq(connect_client(), 0);
    for (unsigned i = 0; i < PIECES; i++)
        put(TRANSMIT, sent + i * PIECE, PIECE);
    fake_machine_settle(&machine);
    serial->ops->quiesce(serial); // a pause in the middle of a chain
    serial->ops->resume(serial);
    ck_assert_int_eq(recv(client, got, sizeof(got), MSG_WAITALL), sizeof(got));
    ck_assert_mem_eq(got, sent, sizeof(got));
    size_t given = 0, taken = 0;
    while (taken < sizeof(sent)) {
        uint32_t length;
        ssize_t n = send(client, sent + given, sizeof(sent) - given, MSG_DONTWAIT);
        given += n > 0 ? (size_t)n : 0;
        struct driver_segment s = offer(RECEIVE, 3000);
        ck_assert_int_ge(driver_wait_used(&driver, RECEIVE, &length), 0);
        ck_assert_mem_eq(driver_hva(&driver, s.gpa), sent + taken, length);
        taken += length;
        driver.allocated = s.gpa;
    }
}
END_TEST

START_TEST(machine_sends_between_clients)
{
    static char big[5000];
    open_port();
    ck_assert_int_eq(connect_client(), 0);
    ck_assert(!virtio_serial_send(serial, "own", 3));
    unsigned before = changes;
    close(client);
    client = -1;
    AWAIT_WHILE (atomic_load(&changes) == before)
        fake_machine_settle(&machine);
    ck_assert(virtio_serial_send(serial, "own", 3));
    ck_assert(!virtio_serial_send(serial, big, sizeof(big)));
    before = changes;
    expect_guest("own");
    AWAIT_WHILE (atomic_load(&changes) == before) // there is capacity again
        fake_machine_settle(&machine);
}
END_TEST

START_TEST(state_has_what_the_guest_did_not_get)
{
    open_port();
    ck_assert(virtio_serial_send(serial, "waits", 5));
    virtio_serial_set_note(serial, 7);
    struct byte_writer w;
    byte_writer_init(&w);
    serial->ops->quiesce(serial);
    serial->ops->save(serial, &w);
    serial->ops->destroy(serial);
    make_device();
    struct byte_reader r;
    struct error err = {0};
    byte_reader_init(&r, w.data, w.length);
    ck_assert_msg(serial->ops->load(serial, &r, &err) == 0, "%s", err.message);
    serial->ops->resume(serial);
    ck_assert(virtio_serial_is_open(serial));
    ck_assert_uint_eq(virtio_serial_note(serial), 7);
    expect_guest("waits");
    // The control messages were due as well.
    expect(offer(CONTROL_RECEIVE, 64), VIRTIO_CONSOLE_PORT_ADD);
    ck_assert_int_eq(connect_client(), 0);
    byte_writer_free(&w);
}
END_TEST

static Suite *make_suite(void)
{
    Suite *s = suite_create("virtio-serial");
    TCase *t = tcase_create("serial");
    tcase_add_checked_fixture(t, set_up, tear_down);
    tcase_add_test(t, port_is_added_and_named);
    tcase_add_test(t, driver_without_multiport_is_refused);
    tcase_add_test(t, hostile_control_messages);
    tcase_add_test(t, one_client_at_a_time);
    tcase_add_test(t, closed_port_ends_the_client);
    tcase_add_test(t, slow_sides_lose_nothing);
    tcase_add_test(t, machine_sends_between_clients);
    tcase_add_test(t, state_has_what_the_guest_did_not_get);
    suite_add_tcase(s, t);
    return s;
}

int main(void)
{
    return run_suite(make_suite());
}
