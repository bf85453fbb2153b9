// Answers the source's questions about the disks, which show whether both sides have the same ones
// (source_disks.c).
#include <errno.h>

#include "base/log.h"
#include "migrate/target_internal.h"
#include "vmm/disks/machine_changes.h"
#include "vmm/machine_migration.h"

enum { SECTOR = 512 };

struct disk_call {
    struct migration_target *target;
    struct byte_reader question;
    struct byte_writer answer;
    struct error *err;
    int result;
};

static uint8_t find_state(struct migration_target *t, unsigned index, uint64_t probe)
{
    const struct arriving_disk *disk = &t->disks.disks[index];
    bool is_similar = disk->is_filled || disk->old.count > 0;
    if (disk->fd >= 0)
        return is_similar ? MIGRATE_DISK_SIMILAR : MIGRATE_DISK_NEW;
    if (machine_disk_reply_to_probe(t->machine, index, probe))
        return MIGRATE_DISK_SAME;
    return MIGRATE_DISK_UNMARKED;
}

static void check_probes(void *opaque)
{
    struct disk_call *call = opaque;
    struct machine *m = call->target->machine;
    unsigned count = machine_config(m)->disk_count;
    if (byte_reader_u32(&call->question) != count ||
        byte_reader_left(&call->question) < count * sizeof(uint64_t)) {
        call->result =
            error_set(call->err, EPROTO, "the source requested disks that it didn't declare");
        return;
    }
    byte_writer_u32(&call->answer, count);
    for (unsigned i = 0; i < count; i++)
        byte_writer_u8(&call->answer,
                       find_state(call->target, i, byte_reader_u64(&call->question)));
}

static void sum_ranges(void *opaque)
{
    struct disk_call *call = opaque;
    struct machine *m = call->target->machine;
    struct disk_range ranges[DISK_SAMPLE_RANGES];
    uint32_t sums[DISK_SAMPLE_RANGES];
    uint32_t index = byte_reader_u32(&call->question), count = byte_reader_u32(&call->question);
    bool fits = index < machine_config(m)->disk_count && count <= DISK_SAMPLE_RANGES;
    uint64_t size = fits ? machine_disk_size(m, index) : 0;
    for (uint32_t i = 0; fits && i < count; i++) {
        ranges[i].offset = byte_reader_u64(&call->question);
        ranges[i].length = byte_reader_u32(&call->question);
        fits = ranges[i].length <= DISK_RANGE_LENGTH && ranges[i].offset % SECTOR == 0 &&
               ranges[i].length % SECTOR == 0;
        if (fits && (ranges[i].offset > size || ranges[i].length > size - ranges[i].offset)) {
            call->result = error_set(call->err, EXDEV,
                                     "disk '%s' is a different, smaller disk on the destination",
                                     machine_config(m)->disks[index].path);
            return;
        }
    }
    if (!fits || call->question.failed) {
        call->result = error_set(call->err, EPROTO, "the source requested an invalid disk range");
        return;
    }
    call->result = machine_disk_checksums(m, index, ranges, count, sums, call->err);
    if (call->result < 0)
        return;
    if (!machine_config(m)->disks[index].read_only)
        machine_disk_take_sample(m, index, ranges, count);
    byte_writer_u32(&call->answer, count);
    for (uint32_t i = 0; i < count; i++)
        byte_writer_u32(&call->answer, sums[i]);
}

const struct migrate_disk *migration_target_disk(const struct migration_target *t, unsigned index)
{
    return &t->description.disks[index];
}

int migration_target_receive_disk(struct migration_target *t, unsigned index, int fd, int map_fd,
                                  bool is_filled, struct error *err)
{
    struct arriving_disk *disk = &t->disks.disks[index];
    disk->fd = fd;
    disk->map_fd = map_fd;
    disk->is_filled = is_filled;
    disk->is_served = t->description.config.disks[index].is_qcow2;
    disk->size = t->description.disks[index].size;
    t->receives_disks = true;
    return map_fd < 0 ? 0
                      : block_map_load(&disk->map, map_fd, t->description.config.disks[index].path,
                                       disk->size, err);
}

unsigned target_new_disks(const struct migration_target *t)
{
    unsigned disks = 0;
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        disks |= t->disks.disks[i].fd >= 0 ? 1u << i : 0;
    return disks;
}

void migration_target_use_old_disk(struct migration_target *t, unsigned index,
                                   const struct block_files *files)
{
    struct error err = {0};
    const char *path = t->description.config.disks[index].path;
    if (block_reader_open(&t->disks.disks[index].old, files, path, &err) < 0)
        log_warning("disk '%s' will be copied in full: %s", path, err.message);
}

static void target_take_changes_on_main(void *opaque)
{
    struct disk_call *call = opaque;
    const uint32_t index = byte_reader_u32(&call->question);
    const bool is_last = byte_reader_u8(&call->question);
    const size_t length = byte_reader_left(&call->question);
    const uint8_t *map = byte_reader_view(&call->question, length);
    if (!map || index >= MACHINE_DISKS_LIMIT ||
        !machine_changes_receive(call->target->machine, index, map, length, is_last,
                                 target_new_disks(call->target) & 1u << index))
        call->result = error_set(call->err, EPROTO, "the source sent an invalid change map");
}

int target_answer_of_disks(struct migration_target *t, uint32_t type,
                           const struct byte_writer *frame, struct error *err)
{
    struct disk_call call = {.target = t, .err = err};
    uint32_t answer = type == MIGRATE_DISK_PROBES  ? MIGRATE_DISK_PROBES_SEEN
                      : type == MIGRATE_DISK_CHECK ? MIGRATE_DISK_SUMS
                                                   : MIGRATE_DISK_MISSING;
    byte_reader_init(&call.question, frame->data, frame->length);
    if (type == MIGRATE_CHANGES) { // it has no answer
        loop_call(t->main, target_take_changes_on_main, &call);
        return call.result;
    }
    byte_writer_init(&call.answer);
    if (type == MIGRATE_DISK_COMPARE)
        call.result =
            disk_receiver_compare(&t->disks, t->machine, &call.question, &call.answer, err);
    else
        loop_call(t->main, type == MIGRATE_DISK_PROBES ? check_probes : sum_ranges, &call);
    int rc = call.result;
    if (rc == 0) {
        rc = target_send(t, answer, &call.answer);
        if (rc < 0)
            rc = target_source_error(rc, err);
    }
    byte_writer_free(&call.answer);
    return rc;
}

void migration_target_receive_snapshots(struct migration_target *t, int helper)
{
    t->snapshots = helper;
}

int target_receive_snapshots(struct migration_target *t, struct error *err)
{
    struct snapshot_carrier carrier = {
        .channel = &t->control, .helper = t->snapshots, .peer = "the source"};
    if (!t->snapshots || t->has_received_snapshots)
        return error_set(err, EPROTO, "the source sent unexpected snapshots");
    t->has_received_snapshots = true;
    return snapshot_carrier_run(&carrier, err);
}
