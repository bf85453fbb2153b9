#include "cluster/member/etcd/etcd_memory.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/log.h"
#include "cluster/member/host_files.h"

#define NAME "etcd-revision"
#define LOST "lost"

// Two numbers, a word, and spaces up to the end of the line. This is less than a sector, so a power
// failure leaves the old or the new text.
enum { FILE_SIZE = 64 };

static int write_in_place(const char *path, const char *text)
{
    struct stat there;
    auto_close int fd = open(path, O_WRONLY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0)
        return -errno;
    int r = fstat(fd, &there) == 0 && there.st_size == FILE_SIZE ? 0 : -ENODATA;
    if (!r && pwrite(fd, text, FILE_SIZE, 0) != FILE_SIZE)
        r = -EIO;
    if (!r && fdatasync(fd) != 0)
        r = -errno;
    return r;
}

// The caller has the lock.
static int etcd_memory_write_file(struct etcd_memory *memory, struct etcd_change change,
                                  struct error *err)
{
    char path[PATH_MAX], text[FILE_SIZE + 1], numbers[FILE_SIZE];
    snprintf(numbers, sizeof(numbers), "%lu %lu %s", change.revision, change.tag,
             memory->lost ? LOST : "");
    snprintf(text, sizeof(text), "%-*s\n", FILE_SIZE - 1, numbers);
    int n = snprintf(path, sizeof(path), "%s/" NAME, memory->directory);
    int r = n < 0 || (size_t)n >= sizeof(path) ? -ENAMETOOLONG : write_in_place(path, text);
    if (r)
        r = host_file_write(memory->directory, NAME, text, err);
    if (!r)
        memory->saved = change;
    return r;
}

int etcd_memory_open(struct etcd_memory *memory, const char *directory, struct error *err)
{
    char path[PATH_MAX], text[FILE_SIZE + 1], word[8] = "";
    struct etcd_change change = {0}; // older versions of ferry saved no tag
    *memory = (struct etcd_memory){.directory = directory};
    pthread_mutex_init(&memory->lock, NULL);
    snprintf(path, sizeof(path), "%s/" NAME, directory);
    bounded_read_file(text, sizeof(text), "%s", path);
    if (sscanf(text, "%lu %lu %7s", &change.revision, &change.tag, word) >= 1)
        memory->saved = change;
    else
        log_info("'%s' is missing or empty, so the last etcd revision seen by this host is unknown",
                 path);
    memory->lost = strcmp(word, LOST) == 0;
    if (!memory->lost)
        return 0;
    return error_set(
        err, EUCLEAN,
        "etcd lost changes that this host had already seen (up to revision %lu, recorded in '%s'). "
        "Either etcd was restored from a backup or its disk dropped writes. Stopping to prevent "
        "machines from running twice. See docs/guide/etcd.md, \"After etcd has lost changes\"",
        change.revision, path);
}

int etcd_memory_save(struct etcd_memory *memory, struct etcd_change change, struct error *err)
{
    pthread_mutex_lock(&memory->lock);
    int r =
        change.revision > memory->saved.revision ? etcd_memory_write_file(memory, change, err) : 0;
    pthread_mutex_unlock(&memory->lock);
    return r;
}

int etcd_memory_note_loss(struct etcd_memory *memory, struct error *err)
{
    pthread_mutex_lock(&memory->lock);
    memory->lost = true;
    int r = etcd_memory_write_file(memory, memory->saved, err);
    pthread_mutex_unlock(&memory->lock);
    return r;
}

struct etcd_change etcd_memory_saved(struct etcd_memory *memory)
{
    pthread_mutex_lock(&memory->lock);
    struct etcd_change saved = memory->saved;
    pthread_mutex_unlock(&memory->lock);
    return saved;
}

void etcd_memory_close(struct etcd_memory *memory)
{
    pthread_mutex_destroy(&memory->lock);
}
