#include <fcntl.h>
#include <limits.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/guest_link/file_tree.h"

static int tree_send_entry(struct guest_channel *channel, int dir, const char *name, unsigned depth,
                           struct error *err);

static int tree_send_contents(struct guest_channel *channel, int fd, const char *name,
                              struct error *err)
{
    auto_free uint8_t *chunk = malloc(GUEST_CHUNK_SIZE);
    int r = chunk ? 0 : error_set(err, ENOMEM, "out of memory");
    for (ssize_t n; !r && (n = read(fd, chunk, GUEST_CHUNK_SIZE)) != 0;)
        r = n < 0 ? error_set_errno(err, errno, "reading '%s'", name)
                  : guest_message_send(channel, GUEST_MESSAGE_CONTENTS, chunk, (size_t)n, err);
    return r;
}

static int tree_send_children(struct guest_channel *channel, int fd, const char *name,
                              unsigned depth, struct error *err)
{
    if (depth == FILE_TREE_DEPTH_LIMIT)
        return error_set(err, ELOOP, "'%s' is below too many directories", name);
    auto_free char **names = directory_names(fd, ".");
    if (!names)
        return error_set_errno(err, errno, "listing '%s'", name);
    int r = 0;
    for (char **child = names; *child && !r; child++)
        r = tree_send_entry(channel, fd, *child, depth + 1, err);
    return r;
}

static int tree_send_header(struct guest_channel *channel, int dir, const char *name,
                            const struct stat *st, struct error *err)
{
    char link[PATH_MAX];
    struct byte_writer body = {0};
    ssize_t length = S_ISLNK(st->st_mode) ? readlinkat(dir, name, link, sizeof(link)) : 0;
    if (length < 0)
        return error_set_errno(err, errno, "reading '%s'", name);
    byte_writer_u32(&body, st->st_mode);
    byte_writer_u64(&body, (uint64_t)st->st_mtim.tv_sec);
    byte_writer_string(&body, dir == AT_FDCWD ? "" : name); // the receiver names the top
    byte_writer_blob(&body, length ? link : "", (size_t)length);
    return guest_message_send_writer(channel, GUEST_MESSAGE_ENTRY, &body, err);
}

static int tree_send_entry(struct guest_channel *channel, int dir, const char *name, unsigned depth,
                           struct error *err)
{
    struct stat st;
    if (fstatat(dir, name, &st, depth ? AT_SYMLINK_NOFOLLOW : 0) != 0)
        return error_set_errno(err, errno, "'%s'", name);
    const bool has_contents = S_ISREG(st.st_mode) || S_ISDIR(st.st_mode);
    const int flags = O_RDONLY | O_CLOEXEC | O_NONBLOCK | (depth ? O_NOFOLLOW : 0);
    auto_close int fd = has_contents ? openat(dir, name, flags) : -1;
    if (has_contents && fd < 0)
        return error_set_errno(err, errno, "opening '%s'", name);
    int r = tree_send_header(channel, dir, name, &st, err);
    if (!r && has_contents)
        r = S_ISDIR(st.st_mode) ? tree_send_children(channel, fd, name, depth, err)
                                : tree_send_contents(channel, fd, name, err);
    return r ? r : guest_message_send(channel, GUEST_MESSAGE_ENTRY_END, NULL, 0, err);
}

int file_tree_send(struct guest_channel *channel, const char *path, struct error *err)
{
    return tree_send_entry(channel, AT_FDCWD, path, 0, err);
}
