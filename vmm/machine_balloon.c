#include "vmm/machine_balloon.h"

#include <errno.h>

#include "base/clock.h"
#include "base/units.h"
#include "devices/virtio/virtio_balloon.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_plugged_memory.h"

static void machine_balloon_on_changed(void *opaque)
{
    struct machine *m = opaque;
    atomic_store(&m->balloon_changed, true);
    machine_wake(m);
}

int machine_balloon_create(struct device **device, const struct virtio_environment *env,
                           struct error *err)
{
    struct machine *m = env->machine->machine;
    const struct virtio_balloon_options config = {.changed = machine_balloon_on_changed,
                                                  .opaque = m};
    int r = virtio_balloon_create(&m->balloon, env, &config, err);
    *device = m->balloon;
    return r;
}

bool machine_has_balloon(const struct machine *m)
{
    return m->balloon != NULL;
}

static int machine_balloon_check(const struct machine *m, uint64_t bytes, struct error *err)
{
    char text[32];
    uint64_t size = machine_plugged_memory_total(m);
    if (!m->balloon)
        return error_set(err, ENOTSUP,
                         "the machine has no balloon device. Start it with --balloon");
    if (bytes > size)
        return error_set(err, EINVAL, "the target can't exceed the machine's %s of RAM",
                         units_format_size(size, text, sizeof(text)));
    if (bytes % GUEST_PAGE_SIZE)
        return error_set(err, EINVAL, "the size must be a multiple of 4 KiB");
    return 0;
}

int machine_balloon_set(struct machine *m, uint64_t bytes, struct error *err)
{
    const uint64_t size = machine_plugged_memory_total(m);
    if (machine_balloon_check(m, bytes, err))
        return -err->code;
    // The guest would lose the balloon's pages on top of the blocks that it has yet to unplug.
    if (bytes < size && machine_plugged_memory_is_shrinking(m))
        return error_set(err, EBUSY,
                         "the guest is still unplugging memory. Wait for it to finish, or withdraw "
                         "that request by setting the previous size with `ferry set`");
    virtio_balloon_set_target(m->balloon, size - bytes);
    return 0;
}

int machine_balloon_reclaim(struct machine *m, uint64_t bytes, struct error *err)
{
    struct virtio_balloon_status status;
    if (machine_balloon_check(m, bytes, err))
        return -err->code;
    virtio_balloon_status(m->balloon, &status);
    if (bytes > status.target && machine_plugged_memory_is_shrinking(m))
        virtio_balloon_queue_target(m->balloon, bytes);
    else
        virtio_balloon_set_target(m->balloon, bytes);
    return 0;
}

void machine_balloon_serve(struct machine *m)
{
    const uint64_t queued = m->balloon ? virtio_balloon_queued_target(m->balloon) : 0;
    if (queued && !machine_is_held(m) && !machine_plugged_memory_is_shrinking(m))
        virtio_balloon_set_target(m->balloon, queued);
}

bool machine_balloon_request_statistics(struct machine *m)
{
    return m->balloon && m->state == MACHINE_RUNNING &&
           virtio_balloon_request_statistics(m->balloon);
}

uint64_t machine_balloon_count(const struct machine *m)
{
    struct virtio_balloon_status status = {0};
    if (m->balloon)
        virtio_balloon_status(m->balloon, &status);
    return status.statistics_count;
}

static json_t *statistics_object(const struct virtio_balloon_status *status)
{
    static const char *const names[BALLOON_STATISTICS] = {
        [BALLOON_SWAPPED_IN] = "swapped_in_bytes",
        [BALLOON_SWAPPED_OUT] = "swapped_out_bytes",
        [BALLOON_MAJOR_FAULTS] = "major_faults",
        [BALLOON_MINOR_FAULTS] = "minor_faults",
        [BALLOON_FREE] = "free_bytes",
        [BALLOON_TOTAL] = "total_bytes",
        [BALLOON_AVAILABLE] = "available_bytes",
        [BALLOON_DISK_CACHES] = "disk_caches_bytes",
        [BALLOON_HUGE_PAGES] = "huge_pages_allocated",
        [BALLOON_HUGE_PAGES_FAILED] = "huge_pages_failed",
    };
    json_t *object = json_object();
    for (unsigned i = 0; i < BALLOON_STATISTICS; i++)
        if (status->known >> i & 1)
            json_object_set_new(object, names[i], json_integer((json_int_t)status->statistics[i]));
    return object;
}

json_t *machine_balloon_status(struct machine *m)
{
    struct virtio_balloon_status status;
    uint64_t size = machine_plugged_memory_total(m);
    virtio_balloon_status(m->balloon, &status);
    // The value comes from the guest and can be anything.
    uint64_t actual = status.actual < size ? status.actual : size;
    // The target may have been set while memory was being unplugged, or come from a saved state.
    uint64_t target = status.target < size ? status.target : size;
    const bool has_age = status.known || (status.gives_statistics && !status.statistics_count);
    uint64_t age = has_age ? clock_monotonic_ns() - status.statistics_ns : 0;
    return json_pack(
        "{s:I, s:I, s:I, s:I, s:b, s:b, s:I, s:I, s:o, s:I}", "size_bytes", (json_int_t)size,
        "target_bytes", (json_int_t)(size - target), "current_bytes", (json_int_t)(size - actual),
        "queued_bytes", (json_int_t)virtio_balloon_queued_target(m->balloon), "driver",
        status.driver, "reports_free_pages", status.reports_free_pages, "discarded_bytes",
        (json_int_t)status.discarded, "reported_bytes", (json_int_t)status.reported, "statistics",
        statistics_object(&status), "statistics_age_ns", (json_int_t)age);
}
