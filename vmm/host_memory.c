#include "vmm/host_memory.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/process/own_cgroup.h"
#include "base/units.h"
#include "devices/guest_memory.h"

enum { MARGIN_DEFAULT = -1, MARGIN_OFF = -2, TEXT_SIZE = 8192 };
enum { MARGIN_LEAST = 64 << 20, MARGIN_MOST = 1 << 30, UNCHECKED_LIMIT = 32 << 20 };

// ---- the margin ----

int host_memory_parse_margin(const char *text, int64_t *margin, struct error *err)
{
    uint64_t bytes;
    if (!text || !*text)
        *margin = MARGIN_DEFAULT;
    else if (strcmp(text, "off") == 0)
        *margin = MARGIN_OFF;
    else if (units_parse_memory(text, &bytes) == 0 && bytes <= INT64_MAX / 2)
        *margin = (int64_t)bytes;
    else
        return error_set(err, EINVAL, "invalid value '%s': expected 'off' or a size such as 512M",
                         text);
    return 0;
}

int host_memory_set_margin(void *unused, const char *text, struct error *err)
{
    int64_t margin;
    int r = host_memory_parse_margin(text, &margin, err);
    if (r)
        return r;
    return setenv(HOST_MEMORY_MARGIN, text, 1) ? error_set(err, ENOMEM, "out of memory") : 0;
}

// ---- the files ----

static int host_memory_open_file(const char *directory, const char *name)
{
    char path[PATH_MAX + 32];
    snprintf(path, sizeof(path), "%s/%s", directory, name);
    return open(path, O_RDONLY | O_CLOEXEC);
}

static void host_memory_open_groups(struct host_memory *host)
{
    char path[PATH_MAX];
    size_t mount_length;
    const bool is_v1 = own_cgroup_find(1, "memory", path, &mount_length);
    if (!is_v1 && !own_cgroup_find(2, "memory", path, &mount_length))
        return;
    for (unsigned count = 0; count < HOST_MEMORY_GROUPS;) {
        const int limit =
            host_memory_open_file(path, is_v1 ? "memory.limit_in_bytes" : "memory.max");
        if (limit >= 0)
            host->groups[count++] = (struct host_memory_group){
                .limit_fd = limit,
                .high_fd = is_v1 ? -1 : host_memory_open_file(path, "memory.high"),
                .usage_fd =
                    host_memory_open_file(path, is_v1 ? "memory.usage_in_bytes" : "memory.current"),
                .stat_fd = host_memory_open_file(path, "memory.stat")};
        char *last = strrchr(path + mount_length, '/');
        if (!last)
            return;
        *last = 0;
    }
}

int host_memory_open(struct host_memory *host, const struct host_tuning *tuning, struct error *err)
{
    memset(host, 0xff, sizeof(*host));
    if (host_memory_parse_margin(getenv(HOST_MEMORY_MARGIN), &host->margin, err))
        return error_prefix(err, HOST_MEMORY_MARGIN);
    // Reserved huge pages come from a pool of their own, and the kernel says when that is empty.
    if (host->margin == MARGIN_OFF || (tuning && tuning->hugepages))
        return 0;
    host->meminfo_fd = host_memory_open_file("/proc", "meminfo");
    if (tuning && tuning->has_numa_node) {
        char node[64];
        snprintf(node, sizeof(node), "/sys/devices/system/node/node%u", tuning->numa_node);
        host->node_fd = host_memory_open_file(node, "meminfo");
    }
    host_memory_open_groups(host);
    return 0;
}

void host_memory_close(struct host_memory *host)
{
    cleanup_close(&host->meminfo_fd);
    cleanup_close(&host->node_fd);
    for (unsigned i = 0; i < HOST_MEMORY_GROUPS; i++) {
        cleanup_close(&host->groups[i].limit_fd);
        cleanup_close(&host->groups[i].high_fd);
        cleanup_close(&host->groups[i].usage_fd);
        cleanup_close(&host->groups[i].stat_fd);
    }
    memset(host, 0xff, sizeof(*host));
}

// ---- measuring ----

// Memory with a limit of its own. All sizes are bytes.
struct memory_pool {
    const char *name;
    int64_t size, available, margin;
};

static bool host_memory_read(int fd, char text[TEXT_SIZE])
{
    const ssize_t length = fd < 0 ? -1 : pread(fd, text, TEXT_SIZE - 1, 0);
    text[MAX(length, 0)] = 0;
    return length > 0;
}

// Returns the number that follows `key`, or 0.
static int64_t host_memory_field(const char *text, const char *key)
{
    const char *found = strstr(text, key);
    return found ? strtoll(found + strlen(key), NULL, 10) : 0;
}

static int64_t host_memory_read_limit(int fd)
{
    char text[TEXT_SIZE];
    const bool is_limited = host_memory_read(fd, text) && strncmp(text, "max", 3) != 0;
    return is_limited ? host_memory_field(text, "") : INT64_MAX;
}

// Returns false if the group has no limit.
static bool host_memory_measure_group(const struct host_memory_group *group,
                                      struct memory_pool *pool)
{
    char text[TEXT_SIZE];
    // Above memory.high, the kernel stalls all processes of the group.
    const int64_t limit = host_memory_read_limit(group->limit_fd);
    const int64_t high = host_memory_read_limit(group->high_fd);
    pool->name = "the machine's cgroup";
    pool->size = MIN(limit, high);
    if (pool->size > INT64_MAX / 2 || !host_memory_read(group->usage_fd, text))
        return false;
    pool->available = pool->size - host_memory_field(text, "");
    host_memory_read(group->stat_fd, text);
    if (strstr(text, "\ntotal_active_file ")) // in version 1, only these include subgroups
        pool->available += host_memory_field(text, "\ntotal_active_file ") +
                           host_memory_field(text, "\ntotal_inactive_file ");
    else
        pool->available += host_memory_field(text, "\nactive_file ") +
                           host_memory_field(text, "\ninactive_file ") +
                           host_memory_field(text, "\nslab_reclaimable ");
    return true;
}

// Replaces `tightest` by `pool` if less can be filled there.
static void host_memory_compare(const struct host_memory *host, struct memory_pool pool,
                                struct memory_pool *tightest)
{
    const int64_t usual = MIN(MAX(pool.size / 32, MARGIN_LEAST), MARGIN_MOST);
    pool.margin = host->margin >= 0 ? host->margin : MIN(usual, pool.size / 8);
    pool.available = MAX(pool.available, 0);
    if (pool.available - pool.margin < tightest->available - tightest->margin)
        *tightest = pool;
}

static struct memory_pool host_memory_find_tightest(const struct host_memory *host)
{
    struct memory_pool tightest = {.available = INT64_MAX}, pool;
    char text[TEXT_SIZE];
    if (host_memory_read(host->meminfo_fd, text)) {
        pool = (struct memory_pool){.name = "the host",
                                    .size = host_memory_field(text, "MemTotal:") << 10,
                                    .available = host_memory_field(text, "MemAvailable:") << 10};
        host_memory_compare(host, pool, &tightest);
    }
    if (host_memory_read(host->node_fd, text)) {
        const int64_t kib = host_memory_field(text, "MemFree:") +
                            host_memory_field(text, " Active(file):") +
                            host_memory_field(text, " Inactive(file):");
        pool = (struct memory_pool){.name = "the machine's NUMA node",
                                    .size = host_memory_field(text, "MemTotal:") << 10,
                                    .available = kib << 10};
        host_memory_compare(host, pool, &tightest);
    }
    for (unsigned i = 0; i < HOST_MEMORY_GROUPS; i++)
        if (host_memory_measure_group(&host->groups[i], &pool))
            host_memory_compare(host, pool, &tightest);
    return tightest;
}

static int host_memory_refuse(const struct memory_pool *pool, struct error *err)
{
    char available[32], size[32], margin[32];
    return error_set(
        err, ENOMEM,
        "%s doesn't have enough free memory to keep its safety margin of %s (available: %s, total: "
        "%s). Free up memory, or lower the margin with " HOST_MEMORY_MARGIN
        " (or --ram-margin, for commands that have it)",
        pool->name, units_format_size((uint64_t)pool->margin, margin, sizeof(margin)),
        units_format_size((uint64_t)pool->available, available, sizeof(available)),
        units_format_size((uint64_t)pool->size, size, sizeof(size)));
}

int host_memory_check(const struct host_tuning *tuning, uint64_t bytes, const char *who_needs,
                      struct error *err)
{
    struct host_memory host;
    char needed[32];
    int r = host_memory_open(&host, tuning, err);
    if (r)
        return r;
    const struct memory_pool pool = host_memory_find_tightest(&host);
    host_memory_close(&host);
    if (bytes <= (uint64_t)MAX(pool.available - pool.margin, 0) || !pool.name)
        return 0;
    struct error why;
    host_memory_refuse(&pool, &why);
    return error_set(err, ENOMEM, "%s %s, but %s", who_needs,
                     units_format_size(bytes, needed, sizeof(needed)), why.message);
}

uint64_t host_memory_figure(const char *key)
{
    char text[TEXT_SIZE];
    bounded_read_file(text, sizeof(text), "/proc/meminfo");
    return (uint64_t)host_memory_field(text, key) << 10;
}

// ---- filling ----

// Counts one more huge page. Near the margin, each one is measured, so that other threads and
// processes that fill at the same time don't go far beyond it together.
static int host_memory_take_huge_page(struct host_memory *host, struct error *err)
{
    const int64_t bytes = HUGE_PAGE_SIZE;
    if (atomic_fetch_sub(&host->allowance, bytes) >= bytes)
        return 0;
    const struct memory_pool pool = host_memory_find_tightest(host);
    const int64_t spare = pool.available - pool.margin - bytes;
    atomic_store(&host->allowance, MIN(spare / 32, UNCHECKED_LIMIT));
    return spare < 0 ? host_memory_refuse(&pool, err) : 0;
}

// `length` is at most that of a huge page.
static bool host_memory_is_resident(uint8_t *hva, size_t length)
{
    unsigned char pages[HUGE_PAGE_SIZE / GUEST_PAGE_SIZE];
    if (mincore(hva, length, pages) != 0)
        return false;
    for (size_t i = 0; i < length / GUEST_PAGE_SIZE; i++)
        if (!(pages[i] & 1))
            return false;
    return true;
}

int host_memory_fill(struct host_memory *host, uint8_t *hva, size_t length, struct error *err)
{
    for (size_t step; length > 0; hva += step, length -= step) {
        step = MIN(length, HUGE_PAGE_SIZE - (uintptr_t)hva % HUGE_PAGE_SIZE);
        if (host_memory_is_resident(hva, step))
            continue;
        // Even a single page may make the kernel allocate a huge page.
        int r = host ? host_memory_take_huge_page(host, err) : 0;
        if (r)
            return r;
        // EFAULT: a write would get SIGBUS, because a node or a control group is short of huge
        // pages.
        if (madvise(hva, step, MADV_POPULATE_WRITE) != 0 && errno != EINVAL && errno != EINTR)
            return error_set_errno(err, errno == EFAULT ? ENOMEM : errno,
                                   "cannot allocate guest RAM");
    }
    return 0;
}
