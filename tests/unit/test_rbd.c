// Images of Ceph: their addresses, who gets the lock, and what is written for whom. A small fake of
// librbd takes the place of the cluster; tests/machine/devices/rbd_soak.sh has a real one.
#include <check.h>
#include <endian.h>
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "devices/block/rbd_image.h"
#include "devices/block/rbd_library.h"
#include "devices/block/rbd_server.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

static struct error err;
static const struct uuid ours = {.bytes = "0123456789abcdef"}, other = {.bytes = "another machine"};

// ---- the fake cluster: one image, and clients with numbers ----

static struct {
    char owner[128];     // the metadata "ferry.owner"
    unsigned locker;     // who has the lock; 0: no client
    unsigned asked;      // how often the locker was asked for
    unsigned free_after; // that many questions the locker gives the lock up; 0: never
    bool locker_is_dead;
    unsigned clients; // so many have connected
    bool blocked[10];
    char log[200]; // what was done about locks
    unsigned written;
    ssize_t read; // bytes of the last read
} ceph;

static void note(const char *what, unsigned client)
{
    size_t used = strlen(ceph.log);
    snprintf(ceph.log + used, sizeof(ceph.log) - used, "%s%u ", what, client);
}

static unsigned number(const void *handle)
{
    return (unsigned)(uintptr_t)handle;
}

static int fake_create(rados_t *cluster, const char *id)
{
    ck_assert_str_eq(id, "admin");
    *cluster = (void *)(uintptr_t)++ceph.clients;
    return 0;
}

static int fake_read_file(rados_t cluster, const char *path)
{
    (void)cluster;
    ck_assert_ptr_null(path);
    return 0;
}

static int fake_parse_env(rados_t cluster, const char *name)
{
    (void)cluster;
    (void)name;
    return 0;
}

static int fake_set(rados_t cluster, const char *key, const char *value)
{
    (void)cluster;
    (void)key;
    (void)value;
    return 0;
}

static int fake_connect(rados_t cluster)
{
    (void)cluster;
    return 0;
}

static uint64_t fake_instance(rados_t cluster)
{
    return number(cluster);
}

static int fake_pool(rados_t cluster, const char *name, rados_ioctx_t *pool)
{
    ck_assert_str_eq(name, "pool");
    *pool = cluster;
    return 0;
}

static void fake_leave(void *handle)
{
    (void)handle;
}

static int fake_open(rados_ioctx_t pool, const char *name, rbd_image_t *image, const char *snapshot)
{
    ck_assert_str_eq(name, "image");
    ck_assert_ptr_null(snapshot);
    *image = pool;
    return 0;
}

static int fake_close(rbd_image_t image)
{
    (void)image;
    return 0;
}

static int fake_features(rbd_image_t image, uint64_t *features)
{
    (void)image;
    *features = RBD_FEATURE_EXCLUSIVE_LOCK;
    return 0;
}

static int fake_size(rbd_image_t image, uint64_t *size)
{
    (void)image;
    *size = 1 << 20;
    return 0;
}

static int fake_id(rbd_image_t image, char *id, size_t size)
{
    (void)image;
    snprintf(id, size, "7a");
    return 0;
}

static int fake_metadata(rbd_image_t image, const char *key, char *value, size_t *size)
{
    ck_assert_str_eq(key, "ferry.owner");
    if (ceph.blocked[number(image)])
        return -ESHUTDOWN;
    if (!ceph.owner[0])
        return -ENOENT;
    ck_assert_uint_gt(*size, strlen(ceph.owner));
    strcpy(value, ceph.owner);
    return 0;
}

static int fake_set_metadata(rbd_image_t image, const char *key, const char *value)
{
    (void)key;
    ck_assert_uint_eq(ceph.locker, number(image)); // never without the lock
    snprintf(ceph.owner, sizeof(ceph.owner), "%s", value);
    return 0;
}

static int fake_is_owner(rbd_image_t image, int *is_owner)
{
    *is_owner = ceph.locker == number(image);
    return 0;
}

static ssize_t fake_lockers(rados_ioctx_t pool, const char *object, const char *name,
                            int *exclusive, char *tag, size_t *tag_size, char *clients,
                            size_t *clients_size, char *cookies, size_t *cookies_size,
                            char *addresses, size_t *addresses_size)
{
    (void)pool;
    (void)tag_size;
    ck_assert_str_eq(object, "rbd_header.7a");
    ck_assert_str_eq(name, "rbd_lock");
    *exclusive = 1;
    tag[0] = 0;
    if (++ceph.asked == ceph.free_after)
        ceph.locker = 0;
    if (!ceph.locker)
        return 0;
    snprintf(clients, *clients_size, "client.%u", ceph.locker);
    snprintf(cookies, *cookies_size, "auto %u", ceph.locker);
    snprintf(addresses, *addresses_size, "10.0.0.%u:0/1", ceph.locker);
    return 1;
}

static int fake_watchers(rbd_image_t image, rbd_image_watcher_t *watchers, size_t *count)
{
    (void)image;
    *count = 0;
    if (ceph.locker && !ceph.locker_is_dead)
        watchers[(*count)++] = (rbd_image_watcher_t){.id = ceph.locker};
    return 0;
}

static void fake_forget_watchers(rbd_image_watcher_t *watchers, size_t count)
{
    (void)watchers;
    (void)count;
}

static int fake_block(rados_t cluster, char *address, uint32_t seconds)
{
    unsigned client;
    (void)cluster;
    ck_assert_int_eq(sscanf(address, "10.0.0.%u:", &client), 1);
    ck_assert_uint_ge(seconds, 30 * 24 * 3600);
    ceph.blocked[client] = true;
    note("block", client);
    return 0;
}

static int fake_break(rados_ioctx_t pool, const char *object, const char *name, const char *client,
                      const char *cookie)
{
    char present[32];
    (void)pool;
    ck_assert_str_eq(object, "rbd_header.7a");
    ck_assert_str_eq(name, "rbd_lock");
    snprintf(present, sizeof(present), "client.%u", ceph.locker);
    ck_assert_str_eq(client, present);
    snprintf(present, sizeof(present), "auto %u", ceph.locker);
    ck_assert_str_eq(cookie, present);
    note("break", ceph.locker);
    ceph.locker = 0;
    return 0;
}

static int fake_acquire(rbd_image_t image, rbd_lock_mode_t mode)
{
    ck_assert_int_eq(mode, RBD_LOCK_MODE_EXCLUSIVE);
    if (ceph.locker && ceph.locker != number(image))
        return -EROFS;
    ceph.locker = number(image);
    note("lock", ceph.locker);
    return 0;
}

static int fake_release(rbd_image_t image)
{
    if (ceph.locker != number(image))
        return -EINVAL;
    note("unlock", ceph.locker);
    ceph.locker = 0;
    return 0;
}

static int fake_flush(rbd_image_t image)
{
    (void)image;
    return 0;
}

// Requests end immediately, on the calling thread.
struct fake_completion {
    void *opaque;
    rbd_callback_t callback;
};

static int fake_completion(void *opaque, rbd_callback_t callback, rbd_completion_t *completion)
{
    struct fake_completion *c = malloc(sizeof(*c));
    *c = (struct fake_completion){opaque, callback};
    *completion = c;
    return 0;
}

static void complete(rbd_completion_t completion)
{
    const struct fake_completion *c = completion;
    c->callback(completion, c->opaque);
}

static int fake_write(rbd_image_t image, uint64_t offset, size_t length, const char *data,
                      rbd_completion_t completion)
{
    (void)image;
    (void)offset;
    ck_assert_int_eq(data[length - 1], 'x');
    ceph.written++;
    complete(completion);
    return 0;
}

static int fake_read(rbd_image_t image, uint64_t offset, size_t length, char *data,
                     rbd_completion_t completion)
{
    enum { SIZE = 1 << 20 };
    (void)image;
    length = length < SIZE - offset ? length : SIZE - offset; // as librbd does
    memset(data, 'r', length);
    ceph.read = (ssize_t)length;
    complete(completion);
    return 0;
}

static ssize_t fake_result(rbd_completion_t completion)
{
    (void)completion;
    ssize_t read = ceph.read;
    ceph.read = 0;
    return read;
}

static struct rbd_image image;

static void open_as_new_client(void)
{
    image = (struct rbd_image){0};
    ck_assert_int_eq(rbd_address_parse("rbd:pool/image", &image.address, &err), 0);
    ck_assert_int_eq(rbd_image_open(&image, &err), 0);
}

static void set_up(void)
{
    memset(&ceph, 0, sizeof(ceph));
    memset(&err, 0, sizeof(err));
    rbd_library = (struct rbd_library){
        .rados_blocklist_add = fake_block,
        .rados_break_lock = fake_break,
        .rados_conf_parse_env = fake_parse_env,
        .rados_conf_read_file = fake_read_file,
        .rados_conf_set = fake_set,
        .rados_connect = fake_connect,
        .rados_create = fake_create,
        .rados_get_instance_id = fake_instance,
        .rados_ioctx_create = fake_pool,
        .rados_ioctx_destroy = fake_leave,
        .rados_shutdown = fake_leave,
        .rbd_aio_create_completion = fake_completion,
        .rbd_aio_get_return_value = fake_result,
        .rbd_aio_read = fake_read,
        .rbd_aio_release = free,
        .rbd_aio_write = fake_write,
        .rbd_close = fake_close,
        .rbd_flush = fake_flush,
        .rbd_get_features = fake_features,
        .rbd_get_id = fake_id,
        .rbd_get_size = fake_size,
        .rbd_is_exclusive_lock_owner = fake_is_owner,
        .rados_list_lockers = fake_lockers,
        .rbd_lock_acquire = fake_acquire,
        .rbd_lock_release = fake_release,
        .rbd_metadata_get = fake_metadata,
        .rbd_metadata_set = fake_set_metadata,
        .rbd_open = fake_open,
        .rbd_watchers_list = fake_watchers,
        .rbd_watchers_list_cleanup = fake_forget_watchers,
    };
    open_as_new_client();
}

// ---- addresses ----

START_TEST(addresses)
{
    static const struct {
        const char *text, *user, *pool, *space, *image;
    } good[] = {
        {"rbd:fast/one", "admin", "fast", "", "one"},
        {"rbd:ferry@fast/one", "ferry", "fast", "", "one"},
        {"rbd:ferry@fast/team/one", "ferry", "fast", "team", "one"},
    };
    static const char *const bad[] = {
        "rbd:",        "rbd:fast",    "rbd:/one", "rbd:fast/",      "rbd:@fast/one", "rbd:a@/one",
        "rbd:a@b@c/d", "rbd:a/b/c/d", "rbd:a//b", "rbd:fast/one@s", "rbd:a/b@c/one"};
    char too_long[400] = "rbd:fast/";
    struct rbd_address address;
    for (size_t i = 0; i < sizeof(good) / sizeof(good[0]); i++) {
        ck_assert(rbd_address_is(good[i].text));
        ck_assert_msg(rbd_address_parse(good[i].text, &address, &err) == 0, "%s", err.message);
        ck_assert_str_eq(address.user, good[i].user);
        ck_assert_str_eq(address.pool, good[i].pool);
        ck_assert_str_eq(address.space, good[i].space);
        ck_assert_str_eq(address.image, good[i].image);
    }
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++)
        ck_assert_msg(rbd_address_parse(bad[i], &address, &err) == -EINVAL, "%s", bad[i]);
    memset(too_long + strlen(too_long), 'a', RBD_NAME_SIZE);
    ck_assert_int_eq(rbd_address_parse(too_long, &address, &err), -EINVAL);
    ck_assert(!rbd_address_is("/rbd:a/b"));
}
END_TEST

// ---- who gets the image ----

START_TEST(first_claim)
{
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 5, 5, false, &err), -EPERM);
    ck_assert_ptr_nonnull(strstr(err.message, "isn't assigned to a machine"));
    rbd_image_unlock(&image);
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 5, 5, true, &err), 0);
    ck_assert_ptr_nonnull(strstr(ceph.owner, " 5 client.1"));
    // Again, with a larger epoch: it has the lock already.
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 6, 5, false, &err), 0);
    ck_assert_ptr_nonnull(strstr(ceph.owner, " 6 client.1"));
    ck_assert_str_eq(ceph.log, "lock1 unlock1 lock1 ");
}
END_TEST

START_TEST(takeover)
{
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 5, 5, true, &err), 0);
    struct rbd_image old = image;
    open_as_new_client();
    ceph.log[0] = 0;
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 6, 6, false, &err), 0);
    ck_assert_str_eq(ceph.log, "block1 break1 lock2 "); // in this order
    // The old client finds that it has lost, and may come back only with a larger epoch.
    ck_assert_int_eq(rbd_image_claim(&old, &ours, 5, 5, false, &err), -ESTALE);
    ck_assert_uint_eq(ceph.locker, 2);
    ck_assert_int_eq(rbd_image_claim(&old, &ours, 7, 7, false, &err), 0);
    ck_assert_str_eq(old.client, "client.3");
}
END_TEST

START_TEST(handover)
{
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 5, 5, true, &err), 0);
    open_as_new_client();
    ceph.free_after = ceph.asked + 4;
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 6, 6, false, &err), 0);
    ck_assert_str_eq(ceph.log, "lock1 lock2 "); // no client was blocked
}
END_TEST

START_TEST(not_for_others)
{
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 5, 5, true, &err), 0);
    open_as_new_client();
    ck_assert_int_eq(rbd_image_claim(&image, &other, 9, 9, true, &err), -EPERM);
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 4, 4, true, &err), -ESTALE);
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 9, 4, true, &err), -ESTALE);
    ck_assert_int_eq(rbd_image_lock(&image, &err), -EPERM);
    ck_assert_str_eq(ceph.log, "lock1 ");
    strcpy(ceph.owner, "nonsense");
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 9, 9, true, &err), -EPERM);
    ck_assert_str_eq(ceph.log, "lock1 ");
}
END_TEST

// A lock that is not the recorded owner's belongs to something else, such as QEMU.
START_TEST(strangers)
{
    ceph.locker = 8;
    ck_assert_int_eq(rbd_image_lock(&image, &err), -EAGAIN);
    ck_assert_ptr_nonnull(strstr(err.message, "client.8 at 10.0.0.8"));
    ck_assert_int_eq(rbd_image_claim(&image, &ours, 5, 5, true, &err), -EAGAIN);
    ck_assert_str_eq(ceph.log, "");
    ceph.locker_is_dead = true;
    ck_assert_int_eq(rbd_image_lock(&image, &err), 0);
    ck_assert_str_eq(ceph.log, "block8 break8 lock1 ");
}
END_TEST

// A client that ends while it is asked about is not blocked.
START_TEST(stranger_ends)
{
    ceph.locker = 8;
    ceph.locker_is_dead = true;
    ceph.free_after = 2;
    ck_assert_int_eq(rbd_image_lock(&image, &err), 0);
    ck_assert_str_eq(ceph.log, "lock1 ");
}
END_TEST

// ---- the server ----

static struct rbd_server server;
static int machine; // its end of the connection
static pthread_t thread;

static void *run_server(void *opaque)
{
    rbd_server_run(&server, *(int *)opaque);
    return NULL;
}

static void get(void *to, size_t length)
{
    ck_assert_int_eq(recv(machine, to, length, MSG_WAITALL), (ssize_t)length);
}

static void put(const void *from, size_t length)
{
    ck_assert_int_eq(send(machine, from, length, MSG_NOSIGNAL), (ssize_t)length);
}

static void connect_machine(void)
{
    static int ends[2];
    uint8_t bytes[64];
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
    machine = ends[0];
    ck_assert_int_eq(pthread_create(&thread, NULL, run_server, &ends[1]), 0);
    get(bytes, 18);
    ck_assert_int_eq(memcmp(bytes, "NBDMAGICIHAVEOPT", 16), 0);
    put("\0\0\0\3", 4);
    put("IHAVEOPT\0\0\0\x08\0\0\0\0", 16); // an option that it doesn't know
    get(bytes, 20);
    ck_assert_int_eq(memcmp(bytes + 8, "\0\0\0\x08\x80\0\0\1\0\0\0\0", 12), 0);
    put("IHAVEOPT\0\0\0\7\0\0\0\6\0\0\0\0\0\0", 22); // NBD_OPT_GO
    get(bytes, 20 + 12 + 20);
    ck_assert_int_eq(memcmp(bytes + 20, "\0\0\0\0\0\0\0\x10\0\0", 10), 0); // a MiB
}

static void ask_at(uint16_t command, uint64_t offset, uint32_t length)
{
    static const char data[512] = {[511] = 'x'};
    struct {
        uint32_t magic;
        uint16_t flags, command;
        uint64_t handle, offset;
        uint32_t length;
    } __attribute__((packed)) request = {
        htobe32(0x25609513), 0, htobe16(command), 7, htobe64(offset), htobe32(length)};
    put(&request, sizeof(request));
    if (command == 1)
        put(data, length);
}

static void ask(uint16_t command, uint32_t length)
{
    ask_at(command, 4096, length);
}

static uint32_t answer(void)
{
    struct {
        uint32_t magic, error;
        uint64_t handle;
    } reply;
    get(&reply, sizeof(reply));
    ck_assert_uint_eq(be32toh(reply.magic), 0x67446698);
    ck_assert_uint_eq(reply.handle, 7);
    return be32toh(reply.error);
}

START_TEST(writes_need_the_right)
{
    char data[512];
    rbd_server_init(&server, &image);
    connect_machine();
    ask(0, 512);
    ck_assert_uint_eq(answer(), 0);
    get(data, sizeof(data));
    ck_assert_int_eq(data[511], 'r');
    ask(1, 512);
    ck_assert_uint_eq(answer(), EPERM);
    rbd_server_continue(&server, true);
    ask(1, 512);
    ck_assert_uint_eq(answer(), 0);
    ck_assert(rbd_server_suspend(&server, 1000));
    rbd_server_continue(&server, false);
    ask(1, 512);
    ck_assert_uint_eq(answer(), EPERM);
    ck_assert_uint_eq(ceph.written, 1);
    close(machine);
    AWAIT_CALL(pthread_join(thread, NULL));
}
END_TEST

// The machine has given a connection up, and then the image. What is left in the connection must
// not be written when the machine has the image again: others may have used it in the meantime.
START_TEST(rest_of_an_old_connection)
{
    rbd_server_init(&server, &image);
    connect_machine();
    rbd_server_continue(&server, true);
    ck_assert(rbd_server_suspend(&server, 1000));
    for (unsigned i = 0; i < 5; i++)
        ask(1, 512);
    shutdown(machine, SHUT_RDWR);
    rbd_server_continue(&server, false); // the release
    ck_assert(rbd_server_suspend(&server, 1000));
    rbd_server_continue(&server, true); // the next claim
    AWAIT_CALL(pthread_join(thread, NULL));
    close(machine);
    ck_assert_uint_eq(ceph.written, 0);
    connect_machine(); // a new connection writes again
    ask(1, 512);
    ck_assert_uint_eq(answer(), 0);
    close(machine);
    AWAIT_CALL(pthread_join(thread, NULL));
}
END_TEST

// What this process had in its memory stays there.
START_TEST(read_across_the_end)
{
    enum { LENGTH = 6000, THERE = 512 };
    char data[LENGTH];
    rbd_server_init(&server, &image);
    connect_machine();
    for (int i = 0; i < 20; i++) {
        ask(0, LENGTH); // its buffer is used again
        ck_assert_uint_eq(answer(), 0);
        get(data, LENGTH);
        ask_at(0, (1 << 20) - THERE, LENGTH);
        ck_assert_uint_eq(answer(), 0);
        get(data, LENGTH);
        for (int at = 0; at < LENGTH; at++)
            ck_assert_int_eq(data[at], at < THERE ? 'r' : 0);
    }
    close(machine);
    AWAIT_CALL(pthread_join(thread, NULL));
}
END_TEST

START_TEST(nonsense_ends_the_connection)
{
    rbd_server_init(&server, &image);
    connect_machine();
    put("not a request, but as long as one", 28);
    char byte;
    ck_assert_int_eq(recv(machine, &byte, 1, 0), 0);
    AWAIT_CALL(pthread_join(thread, NULL));
    close(machine);
    connect_machine();
    ask(0, 64 << 20); // too long
    ck_assert_int_eq(recv(machine, &byte, 1, 0), 0);
    AWAIT_CALL(pthread_join(thread, NULL));
    close(machine);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("rbd");
    TCase *tests = tcase_create("rbd");
    tcase_add_checked_fixture(tests, set_up, NULL);
    tcase_add_test(tests, addresses);
    tcase_add_test(tests, first_claim);
    tcase_add_test(tests, takeover);
    tcase_add_test(tests, handover);
    tcase_add_test(tests, not_for_others);
    tcase_add_test(tests, strangers);
    tcase_add_test(tests, stranger_ends);
    tcase_add_test(tests, writes_need_the_right);
    tcase_add_test(tests, rest_of_an_old_connection);
    tcase_add_test(tests, read_across_the_end);
    tcase_add_test(tests, nonsense_ends_the_connection);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
