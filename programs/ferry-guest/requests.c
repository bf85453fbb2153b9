#include "programs/ferry-guest/requests.h"

#include <fcntl.h>
#include <limits.h>
#include <linux/random.h>
#include <poll.h>
#include <sys/ioctl.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/guest_link/file_tree.h"
#include "programs/ferry-guest/users.h"

enum { BOOT_POLL_MS = 100, MOUNTS_WAIT_MS = 45000 };

// ---- files ----

static int request_files(struct guest_channel *channel, struct error *err)
{
    char name[USER_TEXT_SIZE], path[PATH_MAX], source[PATH_MAX];
    struct user user;
    if (!byte_reader_string(&channel->body, name, sizeof(name)))
        return guest_message_refuse(err);
    int r = user_find(name, &user, err);
    if (!r)
        r = user_become(&user, false, err);
    if (r)
        return r;
    if (!byte_reader_string(&channel->body, path, sizeof(path)) ||
        !byte_reader_string(&channel->body, source, sizeof(source)))
        return error_set(err, ENAMETOOLONG, "the path is too long");
    const struct file_tree_target target = {.path = path, .source = *source ? source : NULL};
    if (channel->type == GUEST_MESSAGE_PUT)
        return file_tree_receive(channel, &target, err);
    if (channel->type == GUEST_MESSAGE_GET)
        return file_tree_send(channel, path, true, err);
    return file_tree_make_parents(path, err);
}

// ---- the system ----

void request_protect_from_oom_killer(bool protect)
{
    const char *score = protect ? "-1000" : "0";
    auto_close int fd = open("/proc/self/oom_score_adj", O_WRONLY | O_CLOEXEC);
    (void)!write(fd, score, strlen(score)); // a container may not have the permission
}

// The directory and its file "enabled" also exist if cloud-init's services are disabled.
static bool request_cloud_init_is_busy(void)
{
    static const char status[] = "/run/cloud-init/status.json";
    struct stat link;
    const bool has_status = access(status, F_OK) == 0;
    // `cloud-init clean` deletes the status and the result, and leaves the links to them.
    if (!has_status && lstat(status, &link) == 0)
        return access(status, F_OK) == 0; // it may have been created meanwhile
    const bool has_started = has_status || access("/run/cloud-init/.instance-id", F_OK) == 0;
    return has_started && access("/run/cloud-init/result.json", F_OK) != 0;
}

// In a first boot, mount_shares.sh mounts some folders only after the login keys are installed.
// When the wait times out, commands run anyway, so that a boot that hangs can still be debugged.
static int request_await_mounts(const struct guest_channel *channel, struct error *err)
{
    for (int waited_ms = 0; waited_ms < MOUNTS_WAIT_MS; waited_ms += BOOT_POLL_MS) {
        if (access("/run/ferry-shares/pending", F_OK) != 0)
            return 0;
        // The client may have sent input already, so POLLIN doesn't mean that it has left.
        if (poll(&(struct pollfd){.fd = channel->fd, .events = POLLRDHUP}, 1, BOOT_POLL_MS) > 0)
            return error_set(err, ECANCELED, "the request was canceled");
    }
    if (channel->type == GUEST_MESSAGE_RUN)
        return 0;
    return error_set(err, EBUSY,
                     "the guest is still booting and hasn't mounted all of its shared folders. "
                     "Run `ferry wait --ready NAME` first");
}

static int request_await_boot(const struct guest_channel *channel, struct error *err)
{
    while (request_cloud_init_is_busy())
        if (poll(&(struct pollfd){.fd = channel->fd, .events = POLLIN}, 1, BOOT_POLL_MS) > 0)
            return error_set(err, ECANCELED, "the request was canceled");
    return 0;
}

static int request_reseed(struct guest_channel *channel, struct error *err)
{
    struct { // struct rand_pool_info
        int bits, size;
        uint8_t bytes[GUEST_ENTROPY_SIZE];
    } entropy = {.bits = 8 * GUEST_ENTROPY_SIZE, .size = GUEST_ENTROPY_SIZE};
    const struct timespec time = clock_timespec(byte_reader_u64(&channel->body));
    byte_reader_bytes(&channel->body, entropy.bytes, sizeof(entropy.bytes));
    if (channel->body.failed)
        return guest_message_refuse(err);
    // Without the second call, the kernel would use the new bytes only after up to a minute.
    auto_close int fd = open("/dev/urandom", O_WRONLY | O_CLOEXEC);
    if (fd < 0 || ioctl(fd, RNDADDENTROPY, &entropy) != 0 || ioctl(fd, RNDRESEEDCRNG, 0) != 0)
        return error_set_errno(err, errno, "cannot reseed the kernel RNG");
    return clock_settime(CLOCK_REALTIME, &time)
               ? error_set_errno(err, errno, "cannot set the clock")
               : 0;
}

static int request_dispatch(struct guest_channel *channel, bool owns_kernel, struct error *err)
{
    switch (channel->type) {
    case GUEST_MESSAGE_RUN:
        return request_await_mounts(channel, err) ?: request_run(channel, err);
    case GUEST_MESSAGE_PUT:
    case GUEST_MESSAGE_GET:
    case GUEST_MESSAGE_MAKE_DIRECTORY:
        return request_await_mounts(channel, err) ?: request_files(channel, err);
    case GUEST_MESSAGE_AWAIT_BOOT:
        return request_await_boot(channel, err);
    case GUEST_MESSAGE_RESEED:
        return owns_kernel ? request_reseed(channel, err) : 0;
    case GUEST_MESSAGE_FREEZE:
        return request_freeze(channel, owns_kernel, err);
    default:
        return error_set(err, ENOTSUP, "this request needs a newer version of ferry-guest");
    }
}

void request_answer(struct guest_channel *channel, int result, const struct error *err)
{
    if (result)
        guest_message_send(channel, GUEST_MESSAGE_ERROR, err->message, strlen(err->message), NULL);
    else
        guest_message_send(channel, GUEST_MESSAGE_DONE, NULL, 0, NULL);
}

void request_serve(int fd, bool owns_kernel)
{
    struct guest_channel channel;
    struct error err = {0};
    guest_channel_open(&channel, fd);
    int r = guest_message_receive(&channel, &err);
    if (!r)
        r = request_dispatch(&channel, owns_kernel, &err);
    request_answer(&channel, r, &err);
    guest_channel_close(&channel);
}
