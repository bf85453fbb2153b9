// Finds out which disks the target has too, and of which it needs a copy. Name and size do not
// prove it. If a guest continued with another file under the same path, its writes would be lost.
//
// A disk that is a file gets a probe lock, to which the target replies if it has the same file.
// Block devices and NBD disks cannot carry a probe lock that another host sees. They are compared
// while the guest is frozen: the ranges that it wrote last, and some others. Read-only disks may be
// copies. They are compared completely while the guest runs.
#include <errno.h>
#include <string.h>

#include "migrate/source_internal.h"
#include "vmm/disks/machine_changes.h"
#include "vmm/machine_migration.h"

enum { WHOLE_RANGES = 4 }; // ranges in one frame, when a whole disk is compared

struct disk_call {
    struct migration_source *source;
    unsigned index, count;
    struct disk_range ranges[DISK_SAMPLE_RANGES];
    uint32_t sums[DISK_SAMPLE_RANGES];
    bool is_regular;
    struct error *err;
    int result;
};

static void examine_disk_on_main(void *opaque)
{
    struct disk_call *call = opaque;
    struct migration_source *s = call->source;
    bool *is_same = &s->same_disk[call->index];
    *is_same = *is_same && machine_disk_has_reply(s->machine, call->index, s->probes[call->index]);
    call->is_regular = !*is_same && machine_disk_is_regular(s->machine, call->index);
}

static void sample_on_main(void *opaque)
{
    struct disk_call *call = opaque;
    call->count = machine_disk_sample(call->source->machine, call->index, call->ranges);
}

static void sum_on_main(void *opaque)
{
    struct disk_call *call = opaque;
    call->result = machine_disk_checksums(call->source->machine, call->index, call->ranges,
                                          call->count, call->sums, call->err);
}

const char *const migrate_disks_names[] = {"auto", "shared", "copy", NULL};

// Another host may reach a block device too, so only a user can say that it needs a copy.
struct migrate_disk source_offer_disk(const struct migration_source *s, unsigned index)
{
    enum migrate_disks wanted = s->params.disks;
    bool copy = wanted == MIGRATE_DISKS_COPY ||
                (wanted == MIGRATE_DISKS_AUTO && machine_disk_is_regular(s->machine, index));
    copy = copy && machine_disk_can_be_copied(s->machine, index);
    return (struct migrate_disk){
        .size = copy ? machine_disk_size(s->machine, index) : 0,
        .data = copy ? machine_disk_data(s->machine, index) : 0,
        .probe = wanted == MIGRATE_DISKS_COPY ? 0 : s->probes[index],
        .has_changes = machine_changes_has_map(s->machine, index),
    };
}

// Sends the probe locks. Records which of them the target has seen, and which disks are new there.
static int compare_probes(struct migration_source *s, unsigned count, struct error *err)
{
    struct byte_writer frame = {0};
    byte_writer_u32(&frame, count);
    for (unsigned i = 0; i < count; i++)
        byte_writer_u64(&frame, s->probes[i]);
    int rc = source_send(s, MIGRATE_DISK_PROBES, &frame, err);
    if (rc == 0)
        rc = source_expect(s, MIGRATE_DISK_PROBES_SEEN, &frame, err);
    if (rc == 0) {
        struct byte_reader r;
        byte_reader_init(&r, frame.data, frame.length);
        bool fits = byte_reader_u32(&r) == count;
        for (unsigned i = 0; i < count; i++) {
            uint8_t state = byte_reader_u8(&r);
            s->same_disk[i] = state == MIGRATE_DISK_SAME;
            if (state == MIGRATE_DISK_NEW || state == MIGRATE_DISK_SIMILAR)
                s->new_disks |= 1u << i & s->offered_disks;
            if (state == MIGRATE_DISK_SIMILAR)
                s->similar_disks |= 1u << i & s->offered_disks;
        }
        if (!fits || r.failed)
            rc = error_set(err, EPROTO,
                           "the destination's response doesn't match the machine's disks");
    }
    byte_writer_free(&frame);
    return rc;
}

// Compares the ranges of `call` here and on the target. Both sides read at the same time.
static int compare_ranges(struct migration_source *s, struct disk_call *call, struct error *err)
{
    struct byte_writer frame = {0};
    byte_writer_u32(&frame, call->index);
    byte_writer_u32(&frame, call->count);
    for (unsigned i = 0; i < call->count; i++) {
        byte_writer_u64(&frame, call->ranges[i].offset);
        byte_writer_u32(&frame, call->ranges[i].length);
    }
    int rc = source_send(s, MIGRATE_DISK_CHECK, &frame, err);
    if (rc == 0) {
        loop_call(s->main, sum_on_main, call);
        rc = call->result;
    }
    if (rc == 0)
        rc = source_expect(s, MIGRATE_DISK_SUMS, &frame, err);
    struct byte_reader r;
    byte_reader_init(&r, frame.data, frame.length);
    if (rc == 0 && byte_reader_u32(&r) != call->count)
        rc = error_set(err, EPROTO, "invalid disk comparison response from the destination");
    for (unsigned i = 0; rc == 0 && i < call->count; i++)
        if (byte_reader_u32(&r) != call->sums[i] || r.failed)
            rc = error_set(
                err, EXDEV, "disk '%s' has different contents on the destination. %s",
                machine_config(s->machine)->disks[call->index].path,
                s->arbiter.present
                    ? "Update that copy or detach the disk with `ferry set --remove`. If you "
                      "replaced the source file, restart the machine first"
                    : "Sync the two copies or pass --disks copy");
    byte_writer_free(&frame);
    return rc;
}

static int compare_whole(struct migration_source *s, struct disk_call *call, struct error *err)
{
    uint64_t size = machine_disk_size(s->machine, call->index);
    int rc = 0;
    for (uint64_t at = 0; at < size && rc == 0;) {
        for (call->count = 0; call->count < WHOLE_RANGES && at < size; call->count++) {
            uint64_t left = size - at;
            uint32_t length = left < DISK_RANGE_LENGTH ? (uint32_t)left : DISK_RANGE_LENGTH;
            call->ranges[call->count] = (struct disk_range){at, length};
            at += length;
        }
        rc = compare_ranges(s, call, err);
        if (rc == 0)
            rc = source_interruption(s, err);
    }
    return rc;
}

// Handles a disk on which the target saw no probe lock.
static int check_unmarked(struct migration_source *s, struct disk_call *call, struct error *err)
{
    const struct disk_config *disk = &machine_config(s->machine)->disks[call->index];
    if (disk->read_only && !disk->base) {
        if (call->is_regular && s->params.disks != MIGRATE_DISKS_SHARED)
            s->equal_disks |= 1u << call->index;
        s->same_disk[call->index] = true; // otherwise the attempt ends below
        return compare_whole(s, call, err);
    }
    if (!call->is_regular && disk->is_qcow2) // two servers would read it at the same time
        return error_set(err, ENOTSUP,
                         "qcow2 disk '%s' is on a block device and can't be shared between hosts. "
                         "To copy it, use `ferry migrate --disks copy`",
                         disk->path);
    if (!call->is_regular)
        return 0; // compared when the guest is frozen
    return error_set(
        err, EXDEV,
        "disk '%s' isn't shared with the destination, or its mount uses nolock or local_lock. %s",
        disk->path,
        s->arbiter.present
            ? "To have the disk copied instead, move it to a local pool"
            : "Use shared storage, or allow copying with `ferry receive --new-disks`");
}

int source_check_disks(struct migration_source *s, struct error *err)
{
    unsigned count = machine_config(s->machine)->disk_count;
    struct disk_call call = {.source = s, .err = err};
    if (count == 0)
        return 0;
    int rc = compare_probes(s, count, err);
    for (call.index = 0; call.index < count && rc == 0; call.index++) {
        loop_call(s->main, examine_disk_on_main, &call);
        if (!s->same_disk[call.index] && !(s->new_disks & 1u << call.index))
            rc = check_unmarked(s, &call, err);
    }
    return rc;
}

static bool needs_frozen_check(const struct migration_source *s, unsigned index)
{
    return !s->same_disk[index] && !(s->new_disks & 1u << index);
}

unsigned source_count_frozen_checks(const struct migration_source *s)
{
    unsigned checks = 0;
    for (unsigned i = 0; i < machine_config(s->machine)->disk_count; i++)
        checks += needs_frozen_check(s, i);
    return checks;
}

int source_check_frozen_disks(struct migration_source *s, struct error *err)
{
    unsigned count = machine_config(s->machine)->disk_count;
    struct disk_call call = {.source = s, .err = err};
    int rc = 0;
    for (call.index = 0; call.index < count && rc == 0; call.index++) {
        if (!needs_frozen_check(s, call.index))
            continue;
        loop_call(s->main, sample_on_main, &call);
        rc = compare_ranges(s, &call, err);
    }
    return rc;
}
