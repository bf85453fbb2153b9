// Findings about disks and networks that are slow, or throttled by their own limits.
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/diagnose/findings.h"

#define SLOW_MS     5.0  // a higher latency is slow for any modern disk
#define COMPARED_MS 2.0  // a higher latency is slow if other disks are much faster
#define MUCH        4.0  // the factor for "much faster"
#define LEAST_BUSY  0.05 // fraction of the time; less isn't reported
#define MOSTLY_BUSY 0.5

// The disk requests between the two measurements.
struct answers {
    double count, seconds; // number of requests, and the sum of their times
};

static void add_answers(struct answers *sum, const json_t *before, const json_t *after)
{
    static const char *const kinds[] = {"reads", "writes", "flushes"};
    const json_t *old = json_object_get(before, "latency"),
                 *now = json_object_get(after, "latency");
    for (size_t i = 0; before && i < sizeof(kinds) / sizeof(kinds[0]); i++) {
        const json_t *then = json_object_get(old, kinds[i]), *kind = json_object_get(now, kinds[i]);
        sum->count += why_growth(then, kind, "count");
        sum->seconds += why_growth(then, kind, "total_ns") / 1e9;
    }
}

static double mean_ms(const struct answers *answers)
{
    return answers->count > 0 ? 1000 * answers->seconds / answers->count : 0;
}

// Returns the mean latency of all other disks on the host, or 0 if they were idle.
static double mean_of_others(const struct why *why, const json_t *disk)
{
    const json_t *old = json_object_get(why->before, "machines"), *stats, *device;
    const char *name;
    struct answers answers = {0};
    size_t i;
    json_object_foreach (json_object_get(why->after, "machines"), name, stats) {
        const json_t *then = json_object_get(json_object_get(old, name), "devices");
        json_array_foreach (json_object_get(stats, "devices"), i, device)
            if (device != disk)
                add_answers(&answers, json_list_find(then, "id", json_field_text(device, "id")),
                            device);
    }
    return mean_ms(&answers);
}

static double requests_of(const json_t *before, const json_t *after)
{
    const json_t *old = json_object_get(before, "queues"), *queue;
    double requests = 0;
    size_t i;
    json_array_foreach (json_object_get(after, "queues"), i, queue)
        requests += why_growth(json_array_get(old, i), queue, "requests");
    return requests;
}

static void check_limit(struct why *why, const char *what, const json_t *before,
                        const json_t *after)
{
    double waits = why_growth(before, after, "throttled"), requests = requests_of(before, after);
    const char *id = json_field_text(after, "id");
    char action[160];
    if (waits / why->seconds < 1)
        return;
    snprintf(action, sizeof(action), "ferry set %s --%s %.32s,bps=0,iops=0", why->name,
             strncmp(id, "net", 3) == 0 ? "net" : "disk", id);
    why_add(why, "limit", requests > waits ? waits / requests : 1, action,
            "I/O on %s device %s is throttled by its rate limit.", what, id);
}

static void why_devices_check_disk(struct why *why, const json_t *before, const json_t *after)
{
    struct answers answers = {0};
    const char *id = json_field_text(after, "id");
    double errors = why_growth(before, after, "errors");
    char action[160], compared[80] = "";
    add_answers(&answers, before, after);
    double mean = mean_ms(&answers), busy = answers.seconds / why->seconds;
    double others = mean_of_others(why, after);
    bool slower = others > 0 && mean > MUCH * others && mean > COMPARED_MS;
    if (errors > 0) {
        snprintf(action, sizeof(action), "ferry logs %s --vmm", why->name);
        why_add(why, "disk-errors", 1, action, "%.0f I/O requests failed on %s.", errors, id);
    }
    // Requests that never complete appear in no latency.
    if (!answers.count && json_field_number(before, "waiting") &&
        json_field_number(after, "waiting") &&
        !json_is_false(json_object_get(after, "connected"))) {
        why_add(why, "disk-stalled", 1, "check the disk image's storage (mount, server and dmesg)",
                "I/O on %s is stalled: the storage hasn't responded for at least %.0f s.", id,
                why->seconds);
        return;
    }
    if (why_growth(before, after, "throttled") > 0) {
        check_limit(why, "disk", before, after);
        return; // the latencies below include the throttling
    }
    if (busy < LEAST_BUSY || (mean < SLOW_MS && !slower && busy < MOSTLY_BUSY))
        return;
    if (slower)
        snprintf(compared, sizeof(compared),
                 others < 1 ? ", compared with %.1f ms for other disks on this host"
                            : ", compared with %.0f ms for other disks on this host",
                 others);
    why_add(why, "disk", busy,
            slower ? "move the image to a faster disk"
                   : "check the host disk that holds the image (iostat -x 1), or use a faster one",
            mean < 1 ? "The machine is I/O-bound on %s, where latency averages %.2f ms%s."
                     : "Average latency on %s is %.0f ms%s.",
            id, mean, compared);
}

static void why_devices_check_net(struct why *why, const json_t *before, const json_t *after)
{
    const json_t *old = json_object_get(before, "drops"), *drops = json_object_get(after, "drops");
    double dropped = why_growth(old, drops, "received") + why_growth(old, drops, "sent");
    double requests = requests_of(before, after);
    if (json_is_false(json_object_get(after, "connected")))
        why_add(why, "lost", 1, "see `ferry info`", "NIC %s is disconnected: %s.",
                json_field_text(after, "id"), json_field_text(after, "reason"));
    check_limit(why, "network", before, after);
    if (dropped / why->seconds >= 1)
        why_add(why, "drops", dropped / (dropped + requests),
                "allocate more CPU time to the guest, or reduce traffic",
                "NIC %s is dropping %.0f packets per second because one end can't keep up.",
                json_field_text(after, "id"), dropped / why->seconds);
}

// A disk's requests wait until its server is back. A shared folder only recovers when the machine
// restarts.
static void check_server(struct why *why, const json_t *device, bool is_disk)
{
    const char *id = json_field_text(device, "id"), *reason = json_field_text(device, "reason");
    char action[160];
    if (!json_is_false(json_object_get(device, "connected")))
        return;
    snprintf(action, sizeof(action), is_disk ? "start the storage server" : "ferry restart %s",
             why->name);
    why_add(why, "lost", 1, action, "The server for %s '%s' disconnected: %s.",
            is_disk ? "disk" : "shared folder", id, reason);
}

static void why_devices_check_networks(struct why *why)
{
    const json_t *difference;
    size_t i;
    json_array_foreach (json_object_get(why->stats, "networks"), i, difference)
        why_add(why, "network", json_is_true(json_object_get(difference, "fault")) ? 1 : 0.1,
                json_field_text(difference, "action"), "On network '%s', %s.",
                json_field_text(difference, "network"), json_field_text(difference, "text"));
}

void why_check_devices(struct why *why)
{
    const json_t *old = json_object_get(why->old_stats, "devices"), *device;
    size_t i;
    why_devices_check_networks(why);
    json_array_foreach (json_object_get(why->stats, "devices"), i, device) {
        const json_t *before = json_list_find(old, "id", json_field_text(device, "id"));
        const char *kind = json_field_text(device, "kind");
        bool is_disk = strcmp(kind, "virtio-blk") == 0;
        if (is_disk || strcmp(kind, "virtio-fs") == 0)
            check_server(why, device, is_disk);
        if (before && is_disk)
            why_devices_check_disk(why, before, device);
        else if (before && strcmp(kind, "virtio-net") == 0)
            why_devices_check_net(why, before, device);
    }
}
