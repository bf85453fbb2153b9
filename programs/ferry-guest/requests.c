#include "programs/ferry-guest/requests.h"

#include <ctype.h>
#include <fcntl.h>
#include <grp.h>
#include <limits.h>
#include <linux/random.h>
#include <poll.h>
#include <pwd.h>
#include <sys/ioctl.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/guest_link/file_tree.h"

enum { GROUPS_LIMIT = 256, BOOT_POLL_MS = 100 };

// ---- users ----
// A static program can't use the guest's name service, so it reads the files.

static int user_set_groups(const struct passwd *user)
{
    gid_t groups[GROUPS_LIMIT] = {user->pw_gid};
    size_t count = 1;
    auto_fclose FILE *file = fopen("/etc/group", "re");
    for (const struct group *group; file && (group = fgetgrent(file));)
        for (char **member = group->gr_mem; *member && count < GROUPS_LIMIT; member++)
            if (strcmp(*member, user->pw_name) == 0)
                groups[count++] = group->gr_gid;
    return setgroups(count, groups) || setgid(user->pw_gid);
}

static const struct passwd *user_find(const char *name)
{
    auto_fclose FILE *file = fopen("/etc/passwd", "re");
    for (const struct passwd *user; file && (user = fgetpwent(file));) {
        char number[16];
        snprintf(number, sizeof(number), "%u", user->pw_uid);
        if (strcmp(name, user->pw_name) == 0 || strcmp(name, number) == 0)
            return user;
    }
    return NULL;
}

// Returns false if `text` isn't a user or group ID.
static bool user_parse_id(const char *text, unsigned *id)
{
    char *end;
    const unsigned long number = strtoul(text, &end, 10);
    *id = (unsigned)number;
    return isdigit((unsigned char)*text) && !*end && number < UINT_MAX;
}

static bool user_find_group(const char *name, gid_t *id)
{
    auto_fclose FILE *file = fopen("/etc/group", "re");
    for (const struct group *group; file && (group = fgetgrent(file));)
        if (strcmp(name, group->gr_name) == 0) {
            *id = group->gr_gid;
            return true;
        }
    return user_parse_id(name, id);
}

// As in docker, a user with a chosen group gets no other groups. Returns 0, or -1 with errno.
static int user_take_rights(const struct passwd *user, bool has_group, gid_t group)
{
    if (user->pw_uid == getuid() && (!has_group || group == getgid()))
        return 0;
    if (has_group ? setgroups(1, &group) || setgid(group) : user_set_groups(user))
        return -1;
    return setuid(user->pw_uid);
}

int request_become_user(struct guest_channel *channel, struct error *err)
{
    char given[2 * LOGIN_NAME_MAX], *group_name = given;
    gid_t group = 0;
    if (!byte_reader_string(&channel->body, given, sizeof(given)))
        return guest_message_refuse(err);
    strsep(&group_name, ":");
    const char *name = *given ? given : getenv("FERRY_LOGIN_USER");
    // As in docker, a number needs no account.
    struct passwd unlisted = {.pw_name = given, .pw_dir = (char *)"/"};
    const struct passwd *user = user_find(name);
    if (!user && !user_parse_id(name, &unlisted.pw_uid))
        return error_set(err, ENOENT, "/etc/passwd has no user '%s'", name);
    if (!user)
        user = &unlisted;
    if (group_name && !user_find_group(group_name, &group))
        return error_set(err, ENOENT, "/etc/group has no group '%s'", group_name);
    if (user_take_rights(user, group_name != NULL, group) != 0)
        return error_set_errno(err, errno, "changing to the user '%s'", name);
    setenv("HOME", user->pw_dir, 1);
    setenv("USER", user->pw_name, 1);
    setenv("LOGNAME", user->pw_name, 1);
    return chdir(user->pw_dir) == 0 || chdir("/") == 0 ? 0 : error_set_errno(err, errno, "'/'");
}

// ---- files ----

static int request_files(struct guest_channel *channel, struct error *err)
{
    char path[PATH_MAX], source[PATH_MAX];
    int r = request_become_user(channel, err);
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

static int request_await_boot(const struct guest_channel *channel, struct error *err)
{
    while (access("/run/cloud-init", F_OK) == 0 && access("/run/cloud-init/result.json", F_OK) != 0)
        if (poll(&(struct pollfd){.fd = channel->fd, .events = POLLIN}, 1, BOOT_POLL_MS) > 0)
            return error_set(err, ECANCELED, "the client has stopped waiting");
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
        return error_set_errno(err, errno, "reseeding the kernel's random numbers");
    return clock_settime(CLOCK_REALTIME, &time) ? error_set_errno(err, errno, "setting the clock")
                                                : 0;
}

static int request_dispatch(struct guest_channel *channel, bool owns_kernel, struct error *err)
{
    switch (channel->type) {
    case GUEST_MESSAGE_RUN:
        return request_run(channel, err);
    case GUEST_MESSAGE_PUT:
    case GUEST_MESSAGE_GET:
    case GUEST_MESSAGE_MAKE_DIRECTORY:
        return request_files(channel, err);
    case GUEST_MESSAGE_AWAIT_BOOT:
        return request_await_boot(channel, err);
    case GUEST_MESSAGE_RESEED:
        return owns_kernel ? request_reseed(channel, err) : 0;
    case GUEST_MESSAGE_FREEZE:
        return request_freeze(channel, owns_kernel, err);
    default:
        return error_set(err, ENOTSUP, "ferry-guest is too old for this request");
    }
}

void request_serve(int fd, bool owns_kernel)
{
    struct guest_channel channel;
    struct error err = {0};
    guest_channel_open(&channel, fd);
    if (guest_message_receive(&channel, &err) || request_dispatch(&channel, owns_kernel, &err))
        guest_message_send(&channel, GUEST_MESSAGE_ERROR, err.message, strlen(err.message), NULL);
    else
        guest_message_send(&channel, GUEST_MESSAGE_DONE, NULL, 0, NULL);
    guest_channel_close(&channel);
}
