// Each event after which a machine must not trust the map of a disk's changes. From outside, the
// spot checks of a backup hide a wrong map unless the disk is large.
#include <sys/mman.h>
#include <unistd.h>

#include "devices/virtio/virtio_blk.h"
#include "tests/unit/run_suite.h"
#include "vmm/disks/machine_changes.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_lease.h"
#include "vmm/machine_migration.h"

enum { SIZE = 1 << 20, DISKS = 2, LAST = DISKS - 1 };

static struct machine machine;
static struct block_backend backends[DISKS];
static struct device devices[DISKS];
static struct change_map *marked_maps[DISKS]; // where the devices mark their writes
static char points[DISKS][UUID_TEXT_SIZE];
static bool has_lost_lease, has_io_errors, has_stuck_server;
static int file;

__typeof__(machine_devices_find_disk) __wrap_machine_devices_find_disk;
struct device *__wrap_machine_devices_find_disk(struct machine *m, unsigned number)
{
    return &devices[number];
}

__typeof__(virtio_blk_set_change_map) __wrap_virtio_blk_set_change_map;
void __wrap_virtio_blk_set_change_map(struct device *device, struct change_map *map, uint64_t rate)
{
    marked_maps[device - devices] = map;
}

__typeof__(virtio_blk_errors) __wrap_virtio_blk_errors;
uint64_t __wrap_virtio_blk_errors(const struct device *device)
{
    return has_io_errors && device == &devices[LAST];
}

__typeof__(machine_lease_holds) __wrap_machine_lease_holds;
bool __wrap_machine_lease_holds(struct machine *m)
{
    return !has_lost_lease;
}

__typeof__(machine_disk_open_server) __wrap_machine_disk_open_server;
int __wrap_machine_disk_open_server(struct machine *m, unsigned index, bool open, struct error *err)
{
    return has_stuck_server && index == LAST ? -ETIMEDOUT : 0;
}

// Whether a backup would read only the changes since the test's beginning.
static bool is_trusted(unsigned index)
{
    const struct change_map *map = machine_changes_get(&machine, index, NULL);
    ck_assert_ptr_eq(map, marked_maps[index]);
    return change_map_find(map, points[index]) != 0;
}

static void set_up(void)
{
    static char path[] = "disk";
    machine.state = MACHINE_RUNNING;
    machine.started_ns = 1;
    machine.config.disk_count = DISKS;
    for (unsigned i = 0; i < DISKS; i++) {
        machine.config.disks[i] = (struct disk_config){.number = i, .path = path};
        backends[i].size = SIZE;
        machine.disks[i] = &backends[i];
        machine.lock_fds[i] = memfd_create("disk", 0);
        machine.map_fds[i] = -1;
        ck_assert_int_eq(ftruncate(machine.lock_fds[i], SIZE), 0);
        change_map_point(machine_changes_get(&machine, i, NULL), 1, points[i]);
    }
    file = memfd_create("changes", 0);
    machine_changes_keep(&machine, dup(file));
}

static void tear_down(void)
{
    machine_changes_destroy(&machine);
}

static void write_from_outside(void)
{
    const struct timespec times[] = {{0, UTIME_OMIT}, {1, 0}};
    ck_assert_int_eq(futimens(machine.lock_fds[LAST], times), 0);
}

// The machine's process ends, and a new one begins.
static void restart(void)
{
    machine_changes_save(&machine);
    machine_changes_destroy(&machine);
    memset(marked_maps, 0, sizeof(marked_maps));
    ck_assert_int_eq(lseek(file, 0, SEEK_SET), 0);
    machine_changes_load(&machine, file);
    machine_changes_keep(&machine, dup(file));
}

START_TEST(only_a_clean_end_saves_a_map)
{
    enum {
        CLEAN,
        HELD,
        UNSAVED,
        IO_ERROR,
        STUCK_SERVER,
        EDITED,
        CRASHED,
        UNLOCKED,
        NO_LEASE,
        NO_START
    };
    if (_i == EDITED) {
        machine_changes_paused(&machine);
        write_from_outside();
    }
    if (_i == UNLOCKED)
        machine_changes_unlocking(&machine);
    backends[LAST].holding = _i == HELD;
    backends[LAST].unsaved = _i == UNSAVED ? -EIO : 0;
    has_io_errors = _i == IO_ERROR;
    has_stuck_server = _i == STUCK_SERVER;
    has_lost_lease = _i == NO_LEASE;
    machine.started_ns = _i != NO_START;
    machine.state = _i == CRASHED ? MACHINE_RUNNING : MACHINE_STOPPED;
    restart();
    ck_assert_int_eq(is_trusted(0), _i < CRASHED);
    ck_assert_int_eq(is_trusted(LAST), _i == CLEAN);
    machine.state = MACHINE_RUNNING; // and crashes before the disk's new times are durable
    restart();
    ck_assert(!is_trusted(0));
}
END_TEST

START_TEST(a_write_during_a_pause_voids_the_map)
{
    enum { BY_THE_GUEST, THEN_BACKUP, THEN_RESUME, THEN_MIGRATION, FIRST_BACKUP_IN_PAUSE };
    struct byte_writer w;
    byte_writer_init(&w);
    if (_i == FIRST_BACKUP_IN_PAUSE)
        machine_changes_void(&machine, LAST, CHANGES_UNKNOWN);
    machine_changes_paused(&machine);
    change_map_point(machine_changes_get(&machine, LAST, NULL), 1, points[LAST]);
    if (_i == BY_THE_GUEST)
        machine_changes_resuming(&machine);
    write_from_outside();
    if (_i == THEN_RESUME)
        machine_changes_resuming(&machine);
    if (_i == THEN_MIGRATION)
        ck_assert(!machine_changes_send(&machine, LAST, &(uint32_t){1}, &w));
    ck_assert(is_trusted(0) && is_trusted(LAST) == (_i == BY_THE_GUEST));
}
END_TEST

START_TEST(a_map_outlasts_a_failed_migration_only_without_a_doubt)
{
    enum { UNCHANGED, EDITED, EDITED_BETWEEN_ATTEMPTS, IN_DOUBT, RESIZED };
    machine_changes_unlocking(&machine);
    if (_i == EDITED || _i == EDITED_BETWEEN_ATTEMPTS)
        write_from_outside();
    if (_i == EDITED_BETWEEN_ATTEMPTS)
        machine_changes_unlocking(&machine);
    machine.in_doubt = _i == IN_DOUBT;
    machine_changes_locked(&machine);
    ck_assert(_i != RESIZED || ftruncate(machine.lock_fds[LAST], 2 * SIZE) == 0);
    ck_assert_int_eq(is_trusted(LAST), _i == UNCHANGED);
    machine.state = MACHINE_STOPPED;
    restart();
    ck_assert_int_eq(is_trusted(0), _i != IN_DOUBT);
}
END_TEST

START_TEST(a_map_that_arrives_counts_only_when_it_is_complete)
{
    enum { SHARED, COPIED, CUT_OFF };
    struct byte_writer w;
    uint32_t next = 1;
    byte_writer_init(&w);
    ck_assert(machine_changes_send(&machine, LAST, &next, &w) && next == 2);
    machine_changes_destroy(&machine);
    machine.state = MACHINE_CREATED;
    machine.incoming = true;
    ck_assert(!machine_changes_receive(&machine, DISKS, w.data, w.length, true, false));
    ck_assert(
        machine_changes_receive(&machine, LAST, w.data, w.length, _i != CUT_OFF, _i == COPIED));
    byte_writer_free(&w);
    machine_changes_locked(&machine);
    ck_assert_int_eq(is_trusted(LAST), _i != CUT_OFF);
    ck_assert_uint_eq(change_map_exact_generation(marked_maps[LAST]), _i == COPIED ? 3 : 1);
    ck_assert_int_eq(machine_changes_loss(&machine, 0), CHANGES_NOT_MIGRATED);
}
END_TEST

START_TEST(a_map_stays_with_its_disk_when_another_one_is_unplugged)
{
    machine_changes_remove(&machine, 0);
    ck_assert_ptr_eq(machine_changes_get(&machine, 0, NULL), marked_maps[LAST]);
    ck_assert(!machine_changes_has_map(&machine, LAST));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("a machine's maps of changes");
    TCase *tests = tcase_create("maps");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_loop_test(tests, only_a_clean_end_saves_a_map, 0, 10);
    tcase_add_loop_test(tests, a_write_during_a_pause_voids_the_map, 0, 5);
    tcase_add_loop_test(tests, a_map_outlasts_a_failed_migration_only_without_a_doubt, 0, 5);
    tcase_add_loop_test(tests, a_map_that_arrives_counts_only_when_it_is_complete, 0, 3);
    tcase_add_test(tests, a_map_stays_with_its_disk_when_another_one_is_unplugged);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
