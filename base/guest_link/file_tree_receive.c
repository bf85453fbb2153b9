// The sender may be hostile. So each name is a single component, which is used relative to its
// directory's descriptor, and no symbolic link below the target is ever followed.
#include <fcntl.h>
#include <ftw.h>
#include <inttypes.h>
#include <libgen.h>
#include <limits.h>
#include <poll.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_range.h"
#include "base/files/free_space.h"
#include "base/guest_link/file_tree.h"

enum { ENTRY_COST = 4096 }; // bytes that an entry takes besides its contents
enum { FIFO_POLL_MS = 50, OPEN_DIRECTORIES = 16 };

struct tree_receiver {
    struct guest_channel *channel;
    bool is_untrusted, is_durable;
    bool is_stream;                 // the target is a pipe or the like
    bool has_searched, has_way_out; // see tree_has_way_out()
    char top[PATH_MAX];
    uint64_t bytes_left, entries_left;
    char unfinished[48];  // the name of a file until it is complete
    struct error skipped; // about the last skipped entry
    struct error *err;
};

struct tree_entry {
    uint32_t mode;
    struct timespec times[2]; // for futimens()
    char name[NAME_MAX + 1], link[PATH_MAX];
};

static int tree_receive_entry(struct tree_receiver *t, int dir, const struct tree_entry *entry,
                              unsigned depth);

static int tree_read_entry(struct tree_receiver *t, struct tree_entry *entry)
{
    struct byte_reader *body = &t->channel->body;
    entry->name[0] = entry->link[0] = 0;
    entry->mode = byte_reader_u32(body);
    entry->times[0] = (struct timespec){.tv_nsec = UTIME_OMIT};
    entry->times[1] = (struct timespec){.tv_sec = (time_t)byte_reader_u64(body)};
    return t->channel->type == GUEST_MESSAGE_ENTRY &&
                   byte_reader_string(body, entry->name, sizeof(entry->name)) &&
                   byte_reader_string(body, entry->link, sizeof(entry->link))
               ? 0
               : guest_message_refuse(t->err);
}

static bool tree_name_is_plain(const char *name)
{
    return *name && !strchr(name, '/') && strcmp(name, ".") != 0 && strcmp(name, "..") != 0;
}

static int tree_charge(struct tree_receiver *t, uint64_t bytes, uint64_t entries)
{
    if (bytes > t->bytes_left || entries > t->entries_left)
        return error_set(t->err, ENOSPC,
                         "there isn't enough free space, or the size limit was reached");
    t->bytes_left -= bytes;
    t->entries_left -= entries;
    return 0;
}

static int tree_fail(struct tree_receiver *t, int code, const struct tree_entry *entry)
{
    return error_set_errno(t->err, code, "cannot write '%s'", entry->name);
}

// ---- files and links ----

// A pipe that is writable takes PIPE_BUF bytes at a time. So a stalled reader can't delay a signal.
static int tree_write(struct tree_receiver *t, int fd, const struct tree_entry *entry)
{
    struct guest_channel limits = *t->channel;
    const struct byte_reader *body = &t->channel->body;
    const size_t step = t->is_stream ? PIPE_BUF : body->length;
    limits.silence_ms = -1; // a pager may wait for hours
    for (size_t done = 0; done < body->length; done += step) {
        int r = t->is_stream ? guest_channel_await(&limits, fd, POLLOUT, t->err) : 0;
        if (!r)
            r = file_stream_write(fd, body->data + done, MIN(step, body->length - done));
        if (r)
            return tree_fail(t, -r, entry);
    }
    return 0;
}

static int tree_receive_contents(struct tree_receiver *t, int fd, const struct tree_entry *entry)
{
    const struct byte_reader *body = &t->channel->body;
    for (;;) {
        int r = guest_message_receive(t->channel, t->err);
        if (r || t->channel->type == GUEST_MESSAGE_ENTRY_END)
            return r;
        if (t->channel->type != GUEST_MESSAGE_CONTENTS || !body->length)
            return guest_message_refuse(t->err);
        r = tree_charge(t, body->length, 0) ?: tree_write(t, fd, entry);
        if (r)
            return r;
    }
}

// Gives the unfinished file its name, or removes it if `result` is an error.
static int tree_publish(struct tree_receiver *t, int dir, const struct tree_entry *entry,
                        int result)
{
    if (!result && renameat(dir, t->unfinished, dir, entry->name) != 0)
        result = tree_fail(t, errno, entry);
    if (result)
        unlinkat(dir, t->unfinished, 0);
    return result;
}

static int tree_receive_file(struct tree_receiver *t, int dir, const struct tree_entry *entry)
{
    struct stat old;
    // As with cp, a file that exists keeps its permissions and, if possible, its owner.
    const bool replaces =
        fstatat(dir, entry->name, &old, AT_SYMLINK_NOFOLLOW) == 0 && S_ISREG(old.st_mode);
    const mode_t mode = (replaces ? old.st_mode : entry->mode) & 0777;
    int fd = openat(dir, t->unfinished, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode);
    if (fd < 0)
        return tree_fail(t, errno, entry);
    if (replaces && fchown(fd, old.st_uid, old.st_gid) == 0)
        fchmod(fd, mode);
    int r = tree_receive_contents(t, fd, entry);
    futimens(fd, entry->times);
    if (!r && t->is_durable && fsync(fd) != 0)
        r = tree_fail(t, errno, entry);
    if (close(fd) != 0 && !r)
        r = tree_fail(t, errno, entry);
    return tree_publish(t, dir, entry, r);
}

// ".." is allowed only at the beginning: after another link, it could lead anywhere.
static bool tree_link_stays_inside(const char *link, unsigned depth)
{
    bool has_descended = false;
    if (*link == '/')
        return false;
    while (*link && depth) {
        const size_t length = strcspn(link, "/");
        if (length == 2 && strncmp(link, "..", 2) == 0)
            depth = has_descended ? 0 : depth - 1;
        else
            has_descended = true;
        link += length + (link[length] == '/');
    }
    return depth != 0;
}

static int tree_is_way_out(const char *path, const struct stat *st, int type, struct FTW *place)
{
    char link[PATH_MAX] = "";
    if (type != FTW_SL)
        return type == FTW_DNR;
    return readlink(path, link, sizeof(link) - 1) < 0 ||
           !tree_link_stays_inside(link, (unsigned)place->level);
}

// A harmless link could lead through a link that was in the target before, and so out of the copy.
static bool tree_has_way_out(struct tree_receiver *t)
{
    if (!t->has_searched)
        t->has_way_out = nftw(t->top, tree_is_way_out, OPEN_DIRECTORIES, FTW_PHYS) != 0;
    t->has_searched = true;
    return t->has_way_out;
}

static int tree_receive_other(struct tree_receiver *t, int dir, const struct tree_entry *entry,
                              unsigned depth)
{
    int r = guest_message_expect(t->channel, GUEST_MESSAGE_ENTRY_END, t->err);
    if (r)
        return r;
    if (!S_ISLNK(entry->mode))
        error_set(&t->skipped, EPERM, "'%s' is a device, socket or pipe", entry->name);
    else if (t->is_untrusted && !tree_link_stays_inside(entry->link, depth))
        error_set(&t->skipped, EPERM, "symbolic link '%s' points outside the copied directory",
                  entry->name);
    else if (t->is_untrusted && tree_has_way_out(t))
        error_set(&t->skipped, EPERM,
                  "symbolic link '%s' could resolve to a path outside the destination. Copy "
                  "into an empty directory instead",
                  entry->name);
    else if (symlinkat(entry->link, dir, t->unfinished) != 0)
        return tree_fail(t, errno, entry);
    else
        return tree_publish(t, dir, entry, 0);
    return 0;
}

// ---- directories ----

// A directory that isn't readable can't be synced, and neither can those of some file systems.
static int tree_sync_directory(struct tree_receiver *t, int dir, const struct tree_entry *entry)
{
    auto_close int fd = t->is_durable ? openat(dir, ".", O_RDONLY | O_CLOEXEC) : -1;
    return fd >= 0 && fsync(fd) != 0 && errno != EINVAL ? tree_fail(t, errno, entry) : 0;
}

static int tree_receive_directory(struct tree_receiver *t, int dir, const struct tree_entry *entry,
                                  unsigned depth)
{
    struct tree_entry child;
    if (depth == FILE_TREE_DEPTH_LIMIT)
        return guest_message_refuse(t->err);
    if (mkdirat(dir, entry->name, (entry->mode & 0777) | 0700) != 0 && errno != EEXIST)
        return tree_fail(t, errno, entry);
    auto_close int fd = openat(dir, entry->name, O_PATH | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    int r = fd < 0 ? tree_fail(t, errno, entry) : 0;
    while (!r) {
        r = guest_message_receive(t->channel, t->err);
        if (r || t->channel->type == GUEST_MESSAGE_ENTRY_END)
            break;
        r = tree_read_entry(t, &child);
        if (!r)
            r = tree_name_is_plain(child.name) ? tree_receive_entry(t, fd, &child, depth + 1)
                                               : guest_message_refuse(t->err);
    }
    return r ? r : tree_sync_directory(t, fd, entry);
}

static int tree_receive_entry(struct tree_receiver *t, int dir, const struct tree_entry *entry,
                              unsigned depth)
{
    int r = tree_charge(t, ENTRY_COST, 1);
    if (r)
        return r;
    if (S_ISDIR(entry->mode))
        return tree_receive_directory(t, dir, entry, depth);
    if (S_ISREG(entry->mode))
        return tree_receive_file(t, dir, entry);
    return tree_receive_other(t, dir, entry, depth);
}

// ---- the top ----

int file_tree_make_parents(const char *path, struct error *err)
{
    auto_free char *copy = strdup(path);
    if (!copy)
        return error_set(err, ENOMEM, "out of memory");
    for (char *slash = copy; *slash && (slash = strchr(slash + 1, '/')); *slash = '/') {
        *slash = 0;
        if (mkdir(copy, 0777) != 0 && errno != EEXIST)
            return error_set_errno(err, errno, "cannot create '%s'", copy);
    }
    return 0;
}

// Finds the copy's path. Only the user's own words decide it, so links in them are followed.
static int tree_choose_path(const struct file_tree_target *target, bool is_directory,
                            char path[PATH_MAX], struct error *err)
{
    char source[PATH_MAX], whole[2 * PATH_MAX];
    struct stat st;
    const size_t length = strlen(target->path);
    int r = target->source ? 0 : file_tree_make_parents(target->path, err);
    if (r)
        return r;
    snprintf(source, sizeof(source), "%s", target->source ? target->source : ".");
    const char *name = basename(source);
    const bool is_into = stat(target->path, &st) == 0 && S_ISDIR(st.st_mode);
    if (!length || (!is_into && !is_directory && target->path[length - 1] == '/'))
        return error_set(err, ENOTDIR, "directory '%s' not found", target->path);
    if (is_into && tree_name_is_plain(name))
        snprintf(whole, sizeof(whole), "%s/%s", target->path, name);
    else
        snprintf(whole, sizeof(whole), "%s", target->path);
    if (!realpath(whole, path) && snprintf(path, PATH_MAX, "%s", whole) >= PATH_MAX)
        return error_set(err, ENAMETOOLONG, "path '%s' is too long", target->path);
    return 0;
}

static void tree_limit_space(struct tree_receiver *t, const char *path)
{
    struct free_space space;
    if (!t->is_untrusted)
        return;
    const int r = free_space_measure(-1, path, &space);
    if (r && r != -ENODATA)
        return;
    t->bytes_left = MIN(t->bytes_left, r ? UINT64_MAX : space.available / 10 * 9);
    // Some FUSE file systems never report free inodes. One that really has none refuses on its own.
    t->entries_left = space.files_available ? space.files_available / 10 * 9 : UINT64_MAX;
}

// Like open(), but the wait for a FIFO's reader obeys signals and the deadline.
static int tree_open_stream(const struct tree_receiver *t, const char *path, mode_t mode)
{
    const int flags = O_WRONLY | O_CLOEXEC | O_NOCTTY | (S_ISFIFO(mode) ? O_NONBLOCK : 0);
    struct pollfd stop = {.fd = t->channel->stop_fd, .events = POLLIN};
    int fd;
    while ((fd = open(path, flags)) < 0 && errno == ENXIO && S_ISFIFO(mode))
        if (poll(&stop, 1, FIFO_POLL_MS) > 0 || clock_monotonic_ns() >= t->channel->deadline_ns) {
            errno = stop.revents ? EINTR : ETIMEDOUT;
            return -1;
        }
    if (fd >= 0)
        fcntl(fd, F_SETFL, 0);
    return fd;
}

static int tree_receive_top(struct tree_receiver *t, struct tree_entry *entry)
{
    struct stat st;
    char path[PATH_MAX];
    strcpy(path, t->top);
    const bool exists = stat(path, &st) == 0;
    if (snprintf(entry->name, sizeof(entry->name), "%s", basename(path)) > NAME_MAX)
        return tree_fail(t, ENAMETOOLONG, entry);
    if (exists && (S_ISREG(st.st_mode) || S_ISDIR(st.st_mode))) // it may be a mount point
        tree_limit_space(t, path);
    t->is_stream = exists && S_ISREG(entry->mode) && !S_ISREG(st.st_mode);
    if (t->is_stream) {
        auto_close int fd = tree_open_stream(t, path, st.st_mode);
        return fd < 0 ? tree_fail(t, errno, entry) : tree_receive_contents(t, fd, entry);
    }
    const char *parent = dirname(path);
    if (!exists)
        tree_limit_space(t, parent);
    auto_close int dir = open(parent, O_PATH | O_DIRECTORY | O_CLOEXEC);
    return dir < 0 ? error_set_errno(t->err, errno, "cannot open directory '%s'", parent)
                   : tree_receive_entry(t, dir, entry, 0);
}

static int tree_receive_resolved(struct tree_receiver *t, const struct file_tree_target *target,
                                 struct tree_entry *entry)
{
    struct stat st;
    snprintf(t->top, sizeof(t->top), "%s", target->path);
    snprintf(entry->name, sizeof(entry->name), "%s", target->path);
    const bool is_directory = lstat(t->top, &st) == 0 && S_ISDIR(st.st_mode);
    if (is_directory && !S_ISDIR(entry->mode))
        return error_set(t->err, EISDIR, "a file from the guest would overwrite a directory");
    if (target->needs_directory && !S_ISDIR(entry->mode))
        return error_set(t->err, ENOTDIR, "directory '%s' not found", target->path);
    tree_limit_space(t, is_directory ? t->top : ".");
    t->is_durable = target->is_durable;
    return tree_receive_entry(t, AT_FDCWD, entry, 0) ?: tree_sync_directory(t, AT_FDCWD, entry);
}

static int tree_begin(struct tree_receiver *t, struct guest_channel *channel,
                      struct tree_entry *entry, struct error *err)
{
    *t = (struct tree_receiver){
        .channel = channel, .bytes_left = UINT64_MAX, .entries_left = UINT64_MAX, .err = err};
    snprintf(t->unfinished, sizeof(t->unfinished), ".ferry-copy-%d-%" PRIx64, (int)getpid(),
             clock_monotonic_ns());
    int r = guest_message_receive(channel, err);
    return r ? r : tree_read_entry(t, entry);
}

int file_tree_receive(struct guest_channel *channel, const struct file_tree_target *target,
                      struct error *err)
{
    struct tree_receiver t;
    struct tree_entry entry;
    int r = tree_begin(&t, channel, &entry, err);
    t.bytes_left = target->size_limit ?: UINT64_MAX;
    t.is_untrusted = target->is_untrusted;
    if (!r && target->is_resolved)
        r = tree_receive_resolved(&t, target, &entry);
    else if (!r)
        r = tree_choose_path(target, S_ISDIR(entry.mode), t.top, err)
                ?: tree_receive_top(&t, &entry);
    if (!r && t.skipped.code)
        r = error_set(err, FILE_TREE_SKIPPED, "some files were skipped because %s",
                      t.skipped.message);
    return r;
}

int file_tree_receive_stream(struct guest_channel *channel, int fd, struct error *err)
{
    struct tree_receiver t;
    struct tree_entry entry;
    int r = tree_begin(&t, channel, &entry, err);
    if (r)
        return r;
    if (!S_ISREG(entry.mode))
        return error_set(err, EINVAL, "only a single file can be copied to a pipe or a device");
    t.is_stream = true;
    strcpy(entry.name, "the output");
    return tree_receive_contents(&t, fd, &entry);
}
