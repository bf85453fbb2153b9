#include <fcntl.h>
#include <limits.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/guest_link/file_tree.h"

static int tree_send_contents(struct guest_channel *channel, int fd, const char *name,
                              struct error *err)
{
    auto_free uint8_t *chunk = malloc(GUEST_CHUNK_SIZE);
    int r = chunk ? 0 : error_set(err, ENOMEM, "out of memory");
    for (ssize_t n; !r && (n = read(fd, chunk, GUEST_CHUNK_SIZE)) != 0;)
        r = n < 0 ? error_set_errno(err, errno, "cannot read '%s'", name)
                  : guest_message_send(channel, GUEST_MESSAGE_CONTENTS, chunk, (size_t)n, err);
    return r;
}

static int tree_send_header(struct guest_channel *channel, int dir, const char *name,
                            const struct stat *st, struct error *err)
{
    char link[PATH_MAX];
    struct byte_writer body = {0};
    ssize_t length = S_ISLNK(st->st_mode) ? readlinkat(dir, name, link, sizeof(link)) : 0;
    if (length < 0)
        return error_set_errno(err, errno, "cannot read '%s'", name);
    byte_writer_u32(&body, st->st_mode);
    byte_writer_u64(&body, (uint64_t)st->st_mtim.tv_sec);
    byte_writer_string(&body, dir == AT_FDCWD ? "" : name); // the receiver names the top
    byte_writer_blob(&body, length ? link : "", (size_t)length);
    return guest_message_send_writer(channel, GUEST_MESSAGE_ENTRY, &body, err);
}

struct tree_source {
    struct stat st;
    int fd;          // of a file or a directory, or -1
    char **children; // of a directory, or NULL
};

static int tree_open_source(struct tree_source *source, int dir, const char *name, unsigned depth,
                            bool follows, struct error *err)
{
    if (fstatat(dir, name, &source->st, follows ? 0 : AT_SYMLINK_NOFOLLOW) != 0)
        return error_set_errno(err, errno, "cannot access '%s'", name);
    const bool is_directory = S_ISDIR(source->st.st_mode);
    if (!is_directory && !S_ISREG(source->st.st_mode))
        return 0;
    if (is_directory && depth == FILE_TREE_DEPTH_LIMIT)
        return error_set(err, ELOOP, "directory '%s' is nested too deeply", name);
    source->fd = openat(dir, name, O_RDONLY | O_CLOEXEC | O_NONBLOCK | (follows ? 0 : O_NOFOLLOW));
    if (source->fd >= 0 && is_directory)
        source->children = directory_names(source->fd, ".");
    if (source->fd < 0 || (is_directory && !source->children))
        return error_set_errno(err, errno, "cannot open '%s'", name);
    struct stat opened;
    if (fstat(source->fd, &opened) != 0 || (opened.st_mode ^ source->st.st_mode) & S_IFMT)
        return error_set(err, EAGAIN, "'%s' was replaced during the copy", name);
    return 0;
}

// `skipped` gets the reason why an entry below the top can't be opened.
static int tree_send_entry(struct guest_channel *channel, int dir, const char *name, unsigned depth,
                           bool follows, struct error *skipped, struct error *err)
{
    struct tree_source source = {.fd = -1};
    int r = tree_open_source(&source, dir, name, depth, follows, depth ? skipped : err);
    auto_close int fd = source.fd;
    auto_free char **children = source.children;
    if (r)
        return depth ? 0 : r;
    r = tree_send_header(channel, dir, name, &source.st, err);
    for (char **child = children; child && *child && !r; child++)
        r = tree_send_entry(channel, fd, *child, depth + 1, false, skipped, err);
    if (!r && S_ISREG(source.st.st_mode))
        r = tree_send_contents(channel, fd, name, err);
    return r ? r : guest_message_send(channel, GUEST_MESSAGE_ENTRY_END, NULL, 0, err);
}

int file_tree_send(struct guest_channel *channel, const char *path, bool follows, struct error *err)
{
    struct error skipped = {0};
    int r = tree_send_entry(channel, AT_FDCWD, path, 0, follows, &skipped, err);
    return r || !skipped.code
               ? r
               : error_set(err, FILE_TREE_SKIPPED, "some files were skipped: %s", skipped.message);
}
