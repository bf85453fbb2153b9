#include "devices/execution_trace.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"

_Static_assert(sizeof(struct execution_trace_slot) == 64, "a slot is a cache line");
_Static_assert(offsetof(struct execution_trace, slots) == EXECUTION_TRACE_HEADER_SIZE,
               "the header");

static void execution_trace_read_boot_id(char *out, size_t size)
{
    memset(out, 0, size);
    auto_close int fd = open("/proc/sys/kernel/random/boot_id", O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return;
    if (read(fd, out, size - 1) < 0)
        out[0] = 0;
}

// The first process writes the header. The lock makes the others wait for it.
static int execution_trace_prepare(int fd, const struct uuid *uuid, struct execution_trace *file)
{
    struct stat st;
    if (flock(fd, LOCK_EX) < 0 || fstat(fd, &st) < 0)
        return -errno;
    if (st.st_size == 0) {
        if (ftruncate(fd, sizeof(*file)) < 0)
            return -errno;
        file->uuid = *uuid;
        execution_trace_read_boot_id(file->boot_id, sizeof(file->boot_id));
        memcpy(file->magic, EXECUTION_TRACE_MAGIC, sizeof(file->magic));
    }
    return flock(fd, LOCK_UN) < 0 ? -errno : 0;
}

int execution_trace_open(struct execution_trace **file, const char *directory,
                         const struct uuid *uuid, struct error *err)
{
    char path[PATH_MAX], text[UUID_TEXT_SIZE];
    snprintf(path, sizeof(path), "%s/%s.trace", directory, uuid_format(uuid, text));
    auto_close int fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open execution trace '%s'", path);
    struct execution_trace *bytes =
        mmap(NULL, sizeof(**file), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    int r = bytes == MAP_FAILED ? -errno : execution_trace_prepare(fd, uuid, bytes);
    if (r < 0)
        error_set_errno(err, -r, "cannot open execution trace '%s'", path);
    else if (memcmp(bytes->magic, EXECUTION_TRACE_MAGIC, sizeof(bytes->magic)) != 0)
        r = error_set(err, EBADMSG, "'%s' is not an execution trace", path);
    else
        *file = bytes;
    if (r < 0 && bytes != MAP_FAILED)
        munmap(bytes, sizeof(**file));
    return r;
}

void execution_trace_close(const struct execution_trace *file)
{
    if (file)
        munmap((void *)file, sizeof(*file));
}

struct execution_trace_slot *execution_trace_add_slot(struct execution_trace *file, uint64_t epoch,
                                                      enum execution_trace_kind kind,
                                                      unsigned index)
{
    if (!file)
        return NULL;
    uint32_t position = atomic_fetch_add(&file->used, 1);
    if (position >= EXECUTION_TRACE_SLOTS) {
        atomic_fetch_sub(&file->used, 1);
        return NULL;
    }
    struct execution_trace_slot *slot = &file->slots[position];
    slot->index = index;
    slot->pid = (uint32_t)getpid();
    // The kernel maps the file at a random address, which differs between processes.
    slot->process = (uint64_t)(uintptr_t)file ^ slot->pid;
    slot->epoch = epoch;
    // This is stored last, so that a reader that sees the kind also sees the fields above.
    atomic_store_explicit(&slot->kind, (uint32_t)kind, memory_order_release);
    return slot;
}
