#include "cluster/api/metrics/history.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"

enum {
    VERSION = 1,
    HEAD_SIZE = 16,
    SLOT_HEAD_SIZE = 8, // two u32: the step's number since 1970, and the milliseconds covered
    SLOT_LIMIT = SLOT_HEAD_SIZE + 8 * SERIES_COLUMNS,
    DAY_SLOTS = 24 * 3600 * 1000 / HISTORY_STEP_MS,
    WEEK_STEP_MS = 6 * HISTORY_STEP_MS,
    WEEK_SLOTS = HISTORY_KEPT_SECONDS / (WEEK_STEP_MS / 1000),
};

static const struct history_ring {
    const char *period;
    uint64_t step_ms;
    unsigned first, count; // the ring's range of slots in the file
} rings[] = {
    {"day", HISTORY_STEP_MS, 0, DAY_SLOTS},
    {"week", WEEK_STEP_MS, DAY_SLOTS, WEEK_SLOTS},
};

// ---- the file ----

static unsigned history_width(const struct series_column *columns)
{
    unsigned width = 0;
    while (columns[width].name)
        width++;
    return width;
}

static size_t history_slot_size(unsigned width)
{
    return SLOT_HEAD_SIZE + 8 * (size_t)width;
}

static off_t history_slot_offset(const struct history_ring *ring, uint64_t step, unsigned width)
{
    return (off_t)(HEAD_SIZE + (ring->first + step % ring->count) * history_slot_size(width));
}

static void history_make_head(uint8_t head[HEAD_SIZE], unsigned width)
{
    memcpy(head, "FERRYHIS", 8);
    bytes_put_u32(head + 8, VERSION);
    bytes_put_u32(head + 12, width);
}

static bool history_has_head(int fd, unsigned width)
{
    uint8_t wanted[HEAD_SIZE], head[HEAD_SIZE];
    history_make_head(wanted, width);
    return pread(fd, head, HEAD_SIZE, 0) == HEAD_SIZE && memcmp(head, wanted, HEAD_SIZE) == 0;
}

static int history_write(int fd, const uint8_t *bytes, size_t length, off_t offset)
{
    ssize_t n = pwrite(fd, bytes, length, offset);
    if (n < 0)
        return -errno;
    return (size_t)n < length ? -ENOSPC : 0;
}

// Graphs aren't worth an error, so a damaged file or one of another version is reset.
static int history_begin(int fd, unsigned width)
{
    uint8_t head[HEAD_SIZE];
    history_make_head(head, width);
    off_t size = (off_t)(HEAD_SIZE + (DAY_SLOTS + WEEK_SLOTS) * history_slot_size(width));
    if (ftruncate(fd, 0) || ftruncate(fd, size))
        return -errno;
    return history_write(fd, head, HEAD_SIZE, 0);
}

static int history_open(const char *directory, const char *name, int flags)
{
    char path[PATH_MAX];
    if (snprintf(path, sizeof(path), "%s/%s", directory, name) >= (int)sizeof(path))
        return -ENAMETOOLONG;
    int fd = open(path, flags | O_CLOEXEC | O_NOFOLLOW, 0600);
    return fd < 0 ? -errno : fd;
}

// Returns how many milliseconds of this step the slot covers; 0 if it has another step.
static uint32_t history_read_slot(int fd, const struct history_ring *ring, uint64_t step,
                                  unsigned width, uint8_t slot[SLOT_LIMIT])
{
    size_t size = history_slot_size(width);
    bool is_whole = pread(fd, slot, size, history_slot_offset(ring, step, width)) == (ssize_t)size;
    return is_whole && bytes_get_u32(slot) == (uint32_t)step ? bytes_get_u32(slot + 4) : 0;
}

// Masks the value to 53 bits, so that even a damaged one fits exactly into a double and JSON.
static uint64_t history_value(const uint8_t *slot, unsigned column)
{
    return bytes_get_u64(slot + SLOT_HEAD_SIZE + 8 * (size_t)column) & ((UINT64_C(1) << 53) - 1);
}

// ---- writing ----

// A slot has the average of its measurements, weighted by their durations.
static int history_add_to_ring(int fd, const struct history_ring *ring, unsigned width,
                               const struct measurement *rates, uint64_t span_ms)
{
    uint8_t slot[SLOT_LIMIT] = {0};
    uint64_t span = span_ms < ring->step_ms ? span_ms : ring->step_ms;
    uint64_t step = (rates->time_ms - span / 2) / ring->step_ms;
    uint64_t covered = history_read_slot(fd, ring, step, width, slot);
    covered = covered < ring->step_ms ? covered : ring->step_ms;
    for (unsigned i = 0; i < width; i++) {
        double sum = (double)history_value(slot, i) * (double)covered +
                     (double)rates->values[i] * (double)span;
        bytes_put_u64(slot + SLOT_HEAD_SIZE + 8 * (size_t)i,
                      (uint64_t)(sum / (double)(covered + span) + 0.5));
    }
    bytes_put_u32(slot, (uint32_t)step);
    bytes_put_u32(slot + 4, (uint32_t)(covered + span));
    return history_write(fd, slot, history_slot_size(width),
                         history_slot_offset(ring, step, width));
}

// Returns a file with a valid head, or -errno.
static int history_open_to_write(const char *directory, const char *name, unsigned width)
{
    if (mkdir(directory, 0700) && errno != EEXIST)
        return -errno;
    int fd = history_open(directory, name, O_RDWR | O_CREAT);
    int r = fd < 0 || history_has_head(fd, width) ? 0 : history_begin(fd, width);
    if (r)
        close(fd);
    return r ? r : fd;
}

int history_add(const char *directory, const char *name, const struct series_column *columns,
                const struct measurement *rates, uint64_t span_ms)
{
    const unsigned width = history_width(columns);
    if (!span_ms)
        return 0;
    auto_close int fd = history_open_to_write(directory, name, width);
    int r = fd < 0 ? fd : 0;
    for (size_t i = 0; i < sizeof(rings) / sizeof(rings[0]) && !r; i++)
        r = history_add_to_ring(fd, &rings[i], width, rates, span_ms);
    return r;
}

void history_remove_old(const char *directory, uint64_t now_ms)
{
    auto_closedir DIR *list = opendir(directory);
    if (!list)
        return;
    for (const struct dirent *entry; (entry = readdir(list));) {
        struct stat st;
        if (fstatat(dirfd(list), entry->d_name, &st, AT_SYMLINK_NOFOLLOW) == 0 &&
            S_ISREG(st.st_mode) && st.st_mtime + HISTORY_KEPT_SECONDS < (time_t)(now_ms / 1000))
            unlinkat(dirfd(list), entry->d_name, 0);
    }
}

// ---- reading ----

static void history_append(json_t *samples, const char *column, uint64_t value)
{
    json_array_append_new(json_object_get(samples, column), json_integer((json_int_t)value));
}

json_t *history_read(const char *directory, const char *name, const struct series_column *columns,
                     const char *period, uint64_t now_ms)
{
    const struct history_ring *ring = &rings[strcmp(period, rings[0].period) != 0];
    const unsigned width = history_width(columns);
    const uint64_t last = now_ms / ring->step_ms;
    json_t *samples = json_pack("{s:[]}", "time_ms");
    for (unsigned i = 0; i < width; i++)
        json_object_set_new(samples, columns[i].name, json_array());
    auto_close int fd = history_open(directory, name, O_RDONLY);
    bool is_valid = fd >= 0 && history_has_head(fd, width);
    for (uint64_t step = last < ring->count ? 0 : last - ring->count + 1; is_valid && step <= last;
         step++) {
        uint8_t slot[SLOT_LIMIT];
        if (!history_read_slot(fd, ring, step, width, slot))
            continue;
        history_append(samples, "time_ms", step * ring->step_ms);
        for (unsigned i = 0; i < width; i++)
            history_append(samples, columns[i].name, history_value(slot, i));
    }
    return json_pack("{s:I, s:o}", "interval_ms", (json_int_t)ring->step_ms, "samples", samples);
}

void history_merge(json_t *history, const json_t *other)
{
    json_t *samples = json_object_get(history, "samples"), *column;
    const json_t *more = json_object_get(other, "samples");
    const json_t *times = json_object_get(samples, "time_ms");
    const json_t *more_times = json_object_get(more, "time_ms");
    const char *name;
    size_t at = 0;
    for (size_t i = 0; i < json_array_size(more_times) && i < WEEK_SLOTS; i++) {
        json_int_t time = json_integer_value(json_array_get(more_times, i));
        while (at < json_array_size(times) && json_integer_value(json_array_get(times, at)) < time)
            at++;
        // The times of `history` stay in order, whatever order `other` has.
        if (time <= 0 || time == json_integer_value(json_array_get(times, at)) ||
            (at && time <= json_integer_value(json_array_get(times, at - 1))))
            continue;
        json_object_foreach (samples, name, column) {
            const json_t *value = json_array_get(json_object_get(more, name), i);
            json_array_insert_new(column, at, json_integer(json_integer_value(value)));
        }
    }
}
