#include "migrate/result.h"

#include <stddef.h>
#include <string.h>

// In the order of the frame. Later versions may append figures.
static const struct {
    const char *key;
    size_t offset;
} figures[] = {
    {"elapsed_ms", offsetof(struct migration_result, elapsed_ms)},
    {"downtime_us", offsetof(struct migration_result, downtime_us)},
    {"round", offsetof(struct migration_result, rounds)},
    {"bytes", offsetof(struct migration_result, bytes)},
    {"uncompressed_bytes", offsetof(struct migration_result, plain_bytes)},
    {"snapshot_bytes", offsetof(struct migration_result, snapshot_bytes)},
    {"throttle", offsetof(struct migration_result, throttle)},
    {"slowed_ms", offsetof(struct migration_result, slowed_ms)},
};
enum { FIGURES = sizeof(figures) / sizeof(figures[0]) };

static uint64_t migration_result_get(const struct migration_result *result, unsigned index)
{
    uint64_t value;
    memcpy(&value, (const char *)result + figures[index].offset, sizeof(value));
    return value;
}

void migration_result_encode(const struct migration_result *result, struct byte_writer *w)
{
    for (unsigned i = 0; i < FIGURES; i++)
        byte_writer_u64(w, migration_result_get(result, i));
}

bool migration_result_decode(struct migration_result *result, const void *data, size_t length)
{
    struct migration_result decoded = {0};
    struct byte_reader r;
    byte_reader_init(&r, data, length);
    for (unsigned i = 0; i < FIGURES; i++) {
        const uint64_t value = byte_reader_u64(&r);
        if (r.failed || value > INT64_MAX)
            return false;
        memcpy((char *)&decoded + figures[i].offset, &value, sizeof(value));
    }
    *result = decoded;
    return true;
}

void migration_result_describe(const struct migration_result *result, json_t *status)
{
    for (unsigned i = 0; i < FIGURES; i++)
        json_object_set_new(status, figures[i].key,
                            json_integer((json_int_t)migration_result_get(result, i)));
}
