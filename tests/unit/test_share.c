// Shared folders with the real virtiofsd, started by its helper as the machine does it. The test is
// the guest's file system.
#include <check.h>
#include <fcntl.h>
#include <grp.h>
#include <linux/fuse.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "devices/virtio/virtio_fs.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"
#include "vmm/helpers/helper.h"

enum { SLOT = 2, REQUESTS = 1, USER = 1500, DATA = 1 << 20, ANSWER = 1 << 20 };

static struct fake_machine machine;
static struct device *share;
static struct virtio_driver driver;
static char folder[40];
static uint64_t request_gpa, answer_gpa;

// ---- the guest ----

// Sends a request with `length` bytes of data. Returns 0 or the error. *answer has what follows the
// header.
static int ask(uint32_t opcode, uint64_t node, const void *data, uint32_t length, uint32_t capacity,
               const void **answer)
{
    struct fuse_in_header in = {
        .len = (uint32_t)sizeof(in) + length, .opcode = opcode, .unique = 2, .nodeid = node};
    const struct fuse_out_header *out = driver_hva(&driver, answer_gpa);
    const struct driver_segment segments[] = {{request_gpa, in.len},
                                              {answer_gpa, (uint32_t)sizeof(*out) + capacity}};
    memcpy(driver_hva(&driver, request_gpa), &in, sizeof(in));
    memcpy((uint8_t *)driver_hva(&driver, request_gpa) + sizeof(in), data, length);
    uint32_t written = driver_request(&driver, REQUESTS, segments, 1, 1);
    ck_assert_uint_eq(written, out->len);
    if (answer)
        *answer = out + 1;
    return -out->error;
}

static void start_session(void)
{
    const struct fuse_init_in init = {.major = FUSE_KERNEL_VERSION,
                                      .minor = 31,
                                      .max_readahead = 1 << 17,
                                      .flags = FUSE_BIG_WRITES | FUSE_MAX_PAGES};
    const struct fuse_init_out *answer;
    driver_start(&driver, UINT64_MAX, 2, 256);
    request_gpa = driver_alloc(&driver, DATA + 4096, 4096);
    answer_gpa = driver_alloc(&driver, ANSWER + 4096, 4096);
    ck_assert_int_eq(
        ask(FUSE_INIT, 0, &init, sizeof(init), sizeof(*answer), (const void **)&answer), 0);
    ck_assert_uint_eq(answer->max_write, 1 << 20);
}

// Returns the node of a name in the root directory, or 0. *attributes may be NULL.
static uint64_t look_up(const char *name, struct fuse_attr *attributes)
{
    const struct fuse_entry_out *entry;
    if (ask(FUSE_LOOKUP, FUSE_ROOT_ID, name, (uint32_t)strlen(name) + 1, sizeof(*entry),
            (const void **)&entry) != 0)
        return 0;
    if (attributes)
        *attributes = entry->attr;
    return entry->nodeid;
}

static int open_node(uint64_t node, uint32_t flags, uint64_t *handle)
{
    const struct fuse_open_in in = {.flags = flags};
    const struct fuse_open_out *out;
    int error = ask(FUSE_OPEN, node, &in, sizeof(in), sizeof(*out), (const void **)&out);
    *handle = error ? 0 : out->fh;
    return error;
}

static int create(const char *name, uint64_t *node, uint64_t *handle)
{
    struct {
        struct fuse_create_in in;
        char name[32];
    } request = {.in = {.flags = O_RDWR | O_CREAT, .mode = S_IFREG | 0640}};
    const struct {
        struct fuse_entry_out entry;
        struct fuse_open_out open;
    } *out;
    snprintf(request.name, sizeof(request.name), "%s", name);
    int error =
        ask(FUSE_CREATE, FUSE_ROOT_ID, &request, (uint32_t)(sizeof(request.in) + strlen(name) + 1),
            sizeof(*out), (const void **)&out);
    *node = error ? 0 : out->entry.nodeid;
    *handle = error ? 0 : out->open.fh;
    return error;
}

// ---- the host ----

static void path_of(const char *name, char *out, size_t size)
{
    snprintf(out, size, "%s/%s", folder, name);
}

static void write_file(const char *name, const char *text)
{
    char path[80];
    path_of(name, path, sizeof(path));
    FILE *file = fopen(path, "w");
    ck_assert_ptr_nonnull(file);
    fputs(text, file);
    ck_assert_int_eq(fclose(file), 0);
}

static void start(bool read_only)
{
    struct virtio_fs_options options = {
        .tag = "share0", .files = {-1, -1, -1, -1, -1}, .user = geteuid() ? HELPER_SHARE_USER : 0};
    const struct virtio_environment env = {.machine = &machine.bus,
                                           .pci = &machine.pci,
                                           .io_thread = machine.thread,
                                           .id = "share0",
                                           .slot = SLOT};
    struct error err = {0};
    int r =
        helper_share_start(folder, read_only, &options.files.socket, &options.files.helper, &err);
    if (!r)
        r = fs_server_connect(&options.files, &err);
    ck_assert_msg(r == 0, "%s", err.message);
    ck_assert_int_eq(virtio_fs_create(&share, &env, &options, NULL), 0);
    ck_assert_int_eq(pci_bus_assign(&machine.pci, NULL), 0);
    share->ops->reset(share);
    driver_open(&driver, &machine, SLOT);
    start_session();
}

// As root in the first round, and as a user with a second group in the next.
static void become_user(int round)
{
    static const gid_t groups[] = {USER, USER + 1};
    if (round == 0 || geteuid() != 0)
        return;
    ck_assert_int_eq(chown(folder, USER, USER), 0);
    ck_assert_int_eq(setgroups(2, groups), 0);
    ck_assert_int_eq(setresgid(USER, USER, USER), 0);
    ck_assert_int_eq(setresuid(USER, USER, USER), 0);
    prctl(PR_SET_DUMPABLE, 1); // its part of /proc belongs to root otherwise
}

static void set_up(void)
{
    signal(SIGPIPE, SIG_IGN);
    snprintf(folder, sizeof(folder), "/tmp/ferry-share.XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(folder));
    fake_machine_init(&machine, 16 << 20);
}

static void tear_down(void)
{
    char command[80];
    share->ops->destroy(share);
    fake_machine_destroy(&machine);
    snprintf(command, sizeof(command), "rm -rf %s", folder);
    ck_assert_int_eq(system(command), 0);
}

// ---- tests ----

START_TEST(files_go_both_ways)
{
    static uint8_t data[sizeof(struct fuse_write_in) + DATA - 4096];
    struct fuse_write_in *write = (void *)data;
    const struct fuse_write_out *written;
    struct fuse_attr attributes;
    struct stat st;
    uint64_t node, handle;
    const void *text;
    char path[80];
    become_user(_i);
    write_file("hello", "from the host");
    start(false);
    node = look_up("hello", &attributes);
    ck_assert_uint_ne(node, 0);
    ck_assert_uint_eq(attributes.uid, geteuid() ? HELPER_SHARE_USER : 0);
    ck_assert_int_eq(open_node(node, O_RDONLY, &handle), 0);
    const struct fuse_read_in read = {.fh = handle, .size = 4096};
    ck_assert_int_eq(ask(FUSE_READ, node, &read, sizeof(read), 4096, &text), 0);
    ck_assert_mem_eq(text, "from the host", 13);

    ck_assert_int_eq(create("new", &node, &handle), 0);
    *write = (struct fuse_write_in){.fh = handle, .size = DATA - 4096};
    memset(write + 1, 'x', write->size);
    ck_assert_int_eq(
        ask(FUSE_WRITE, node, data, sizeof(data), sizeof(*written), (const void **)&written), 0);
    ck_assert_uint_eq(written->size, DATA - 4096);
    path_of("new", path, sizeof(path));
    ck_assert_int_eq(stat(path, &st), 0);
    ck_assert_int_eq(st.st_size, DATA - 4096);
    ck_assert_uint_eq(st.st_uid, geteuid());
    ck_assert_uint_eq(st.st_mode & 0777, 0640);
}
END_TEST

START_TEST(read_only_folders_stay_as_they_are)
{
    uint64_t node, handle;
    become_user(_i);
    write_file("hello", "from the host");
    start(true);
    ck_assert_int_eq(create("new", &node, &handle), EROFS);
    node = look_up("hello", NULL);
    ck_assert_uint_ne(node, 0);
    ck_assert_int_eq(open_node(node, O_RDWR, &handle), EROFS);
    ck_assert_int_eq(open_node(node, O_RDONLY, &handle), 0);
}
END_TEST

START_TEST(nothing_outside_is_reachable)
{
    char path[80];
    struct fuse_attr attributes;
    become_user(_i);
    path_of("link", path, sizeof(path));
    ck_assert_int_eq(symlink("/etc/passwd", path), 0);
    start(false);
    // The guest sees the link itself, and follows it in its own file system.
    uint64_t node = look_up("link", &attributes);
    ck_assert_uint_ne(node, 0);
    ck_assert_uint_eq(attributes.mode & S_IFMT, S_IFLNK);
    uint64_t handle;
    ck_assert_int_ne(open_node(node, O_RDONLY, &handle), 0);
    ck_assert_uint_eq(look_up("../etc", NULL), 0);
}
END_TEST

START_TEST(a_rebooted_guest_mounts_again)
{
    become_user(_i);
    write_file("hello", "from the host");
    start(false);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert_uint_ne(look_up("hello", NULL), 0);
        start_session();
    }
}
END_TEST

START_TEST(missing_folders_are_named)
{
    struct error err = {0};
    int connection, helper;
    start(false);
    ck_assert_int_eq(helper_share_start("/nowhere", false, &connection, &helper, &err), -ENOENT);
    ck_assert_int_eq(helper_share_start("/etc/passwd", false, &connection, &helper, &err),
                     -ENOTDIR);
}
END_TEST

int main(void)
{
    Suite *s = suite_create("share");
    TCase *t = tcase_create("share");
    tcase_add_checked_fixture(t, set_up, tear_down);
    tcase_add_loop_test(t, files_go_both_ways, 0, 2);
    tcase_add_loop_test(t, read_only_folders_stay_as_they_are, 0, 2);
    tcase_add_loop_test(t, nothing_outside_is_reachable, 0, 2);
    tcase_add_loop_test(t, a_rebooted_guest_mounts_again, 0, 2);
    tcase_add_test(t, missing_folders_are_named);
    suite_add_tcase(s, t);
    return run_suite(s);
}
