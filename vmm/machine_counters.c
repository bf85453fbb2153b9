#include "vmm/machine_counters.h"

#include <stdio.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "vmm/machine_internal.h"

enum { PART_LIMIT = 256 << 10, DEPTH_LIMIT = 4, ID_SIZE = 32 };

// The members of a vCPU or a device that hold only counters. Steal time is part of a vCPU's state.
static const char *const counter_keys[] = {"exits_total",
                                           "exits",
                                           "cpu_ns",
                                           "run_delay_ns",
                                           "queues",
                                           "latency",
                                           "errors",
                                           "drops",
                                           "throttled",
                                           "kvm_exits",
                                           "page_faults",
                                           "migrations",
                                           "storage_read_bytes",
                                           NULL};

// Returns a new reference to the sum of two numbers, or of objects or arrays of numbers. `own` may
// be NULL, and is changed. `earlier` may be hostile.
// NOLINTNEXTLINE(misc-no-recursion): DEPTH_LIMIT bounds it
static json_t *counters_sum(json_t *own, json_t *earlier, unsigned depth)
{
    const char *key;
    json_t *member;
    json_int_t total;
    size_t i;
    if (json_is_integer(earlier) && (!own || json_is_integer(own)) &&
        json_integer_value(earlier) >= 0 &&
        !__builtin_add_overflow(json_integer_value(own), json_integer_value(earlier), &total))
        return json_integer(total);
    if (depth < DEPTH_LIMIT && json_is_object(own))
        json_object_foreach (earlier, key, member)
            json_object_set_new(own, key,
                                counters_sum(json_object_get(own, key), member, depth + 1));
    if (depth < DEPTH_LIMIT && json_is_array(own))
        json_array_foreach (earlier, i, member) {
            json_t *sum = counters_sum(json_array_get(own, i), member, depth + 1);
            if (i < json_array_size(own))
                json_array_set_new(own, i, sum);
            else
                json_array_append_new(own, sum);
        }
    return json_incref(own);
}

// Returns the statistics of the process, then those of the vCPUs and the devices, then NULL.
static json_t *counters_find_owner(const json_t *stats, size_t index, char id[ID_SIZE])
{
    if (index-- == 0) {
        snprintf(id, ID_SIZE, "process");
        return json_object_get(stats, "process");
    }
    const json_t *vcpus = json_object_get(stats, "vcpus");
    if (index < json_array_size(vcpus)) {
        snprintf(id, ID_SIZE, "vcpu%zu", index);
        return json_array_get(vcpus, index);
    }
    json_t *device =
        json_array_get(json_object_get(stats, "devices"), index - json_array_size(vcpus));
    snprintf(id, ID_SIZE, "%s", json_field_text(device, "id"));
    return device;
}

void machine_counters_save(struct machine *m, struct byte_writer *w)
{
    json_auto_t *stats = machine_stats(m);
    json_auto_t *totals =
        json_pack("{s:I}", "uptime_ns", (json_int_t)machine_counters_uptime_ns(m));
    char id[ID_SIZE];
    const json_t *owner;
    for (size_t i = 0; (owner = counters_find_owner(stats, i, id)); i++) {
        json_auto_t *counters = json_object();
        for (const char *const *key = counter_keys; *key; key++)
            json_object_set(counters, *key, json_object_get(owner, *key));
        if (json_object_size(counters))
            json_object_set(totals, id, counters);
    }
    auto_free char *text = json_dumps(totals, JSON_COMPACT);
    if (text)
        byte_writer_bytes(w, text, strlen(text));
}

void machine_counters_load(struct machine *m, struct byte_reader *reader)
{
    const size_t length = byte_reader_left(reader);
    if (length <= PART_LIMIT && !m->earlier_counters)
        m->earlier_counters =
            json_loadb((const char *)byte_reader_view(reader, length), length, 0, NULL);
}

void machine_counters_add_earlier(const struct machine *m, json_t *stats)
{
    char id[ID_SIZE];
    json_t *owner;
    for (size_t i = 0; m->earlier_counters && (owner = counters_find_owner(stats, i, id)); i++) {
        const json_t *earlier = json_object_get(m->earlier_counters, id);
        for (const char *const *key = counter_keys; *key; key++) {
            json_t *own = json_object_get(owner, *key);
            if (own)
                json_object_set_new(owner, *key,
                                    counters_sum(own, json_object_get(earlier, *key), 0));
        }
    }
}

void machine_counters_forget(struct machine *m, const char *id)
{
    json_object_del(m->earlier_counters, id);
}

uint64_t machine_counters_uptime_ns(const struct machine *m)
{
    return json_field_number(m->earlier_counters, "uptime_ns") +
           (m->started_ns ? clock_monotonic_ns() - m->started_ns : 0);
}
