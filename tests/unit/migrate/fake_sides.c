#include "tests/unit/migrate/fake_sides.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/clock.h"
#include "tests/unit/await.h"
#include "vmm/disks/machine_changes.h"
#include "vmm/machine_forwarding.h"
#include "vmm/machine_guest.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_lease.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_state.h"

static atomic_int running; // machines, of all that there are
atomic_bool two_ran;
_Atomic(struct machine *) disk_owner;
bool all_managed;           // by a cluster
atomic_bool loading_stands; // a target takes its time over its state
atomic_uint loads_begun, disk_refusals;
bool no_zero_pages;
unsigned disk_count;
bool disks_are_unmarked;
bool disks_are_copied;
uint32_t target_disk_contents;

static void *guest_main(void *opaque)
{
    struct machine *m = opaque;
    for (;;) {
        pthread_mutex_lock(&m->lock);
        bool ending = m->ending;
        if (m->state == MACHINE_RUNNING) {
            if (atomic_fetch_add(&running, 1) > 0)
                atomic_store(&two_ran, true);
            for (int i = 0; i < 16; i++) {
                m->ram[m->at * GUEST_PAGE_SIZE]++;
                m->dirty[m->at / 64] |= UINT64_C(1) << m->at % 64;
                m->at = (m->at + 1) % WALKED;
            }
            size_t place = m->at * 4099 % DISK_SIZE;
            m->disk[place]++;
            if (m->changes)
                block_changes_mark(m->changes, place, 1);
            atomic_fetch_sub(&running, 1);
        }
        pthread_mutex_unlock(&m->lock);
        if (ending)
            return NULL;
        nanosleep(&(struct timespec){.tv_nsec = 200 * 1000}, NULL);
    }
}

struct machine *new_machine(enum machine_state state)
{
    struct machine *m = calloc(1, sizeof(*m));
    size_t size = (size_t)PAGES * GUEST_PAGE_SIZE;
    m->ram = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    guest_memory_init(&m->memory);
    ck_assert_int_eq(guest_memory_add(&m->memory, 0, m->ram, size), 0);
    ck_assert_int_eq(machine_config_init(&m->config), 0);
    snprintf(m->config.name, sizeof(m->config.name), "fake");
    m->config.kernel = strdup("/fake/kernel");
    m->config.memory = 64 << 20;
    for (unsigned i = 0; i < disk_count; i++) {
        struct error err;
        ck_assert_int_eq(machine_config_add_disk(&m->config, "/fake/disk", &err), 0);
    }
    m->kvm.fd = -1;
    m->kernel_fd = memfd_create("kernel", MFD_CLOEXEC);
    ck_assert_int_eq(write(m->kernel_fd, "kernel", 6), 6);
    m->state = state;
    pthread_mutex_init(&m->lock, NULL);
    pthread_create(&m->guest, NULL, guest_main, m);
    return m;
}

void free_machine(struct machine *m)
{
    pthread_mutex_lock(&m->lock);
    m->ending = true;
    pthread_mutex_unlock(&m->lock);
    AWAIT_CALL(pthread_join(m->guest, NULL));
    struct machine *self = m;
    atomic_compare_exchange_strong(&disk_owner, &self, NULL);
    guest_memory_destroy(&m->memory);
    munmap(m->ram, (size_t)PAGES * GUEST_PAGE_SIZE);
    machine_config_free(&m->config);
    close(m->kernel_fd);
    pthread_mutex_destroy(&m->lock);
    free(m);
}

void set_state(struct machine *m, enum machine_state state)
{
    pthread_mutex_lock(&m->lock);
    m->state = state;
    pthread_mutex_unlock(&m->lock);
}

// What migrate/ and the dirty log ask of vmm/, by the fakes.

const struct machine_config *machine_config(const struct machine *m)
{
    return &m->config;
}
const struct cpuid_table *machine_cpuid(const struct machine *m)
{
    return &m->cpuid;
}
const struct kvm *machine_kvm(const struct machine *m)
{
    return &m->kvm;
}
struct host_memory *machine_host_memory(struct machine *m)
{
    return NULL;
}

struct guest_memory *machine_memory(struct machine *m)
{
    return &m->memory;
}
int machine_image_fd(const struct machine *m, unsigned index)
{
    return index == 1 ? -1 : m->kernel_fd; // which also stands in for every ISO
}
void machine_net_mac(const struct machine_config *config, unsigned index, uint8_t mac[6])
{
    memcpy(mac, config->nets[index].mac, 6);
}
unsigned machine_writers_share(struct machine *m)
{
    return 1000;
}
void machine_throttle(struct machine *m, unsigned thousandths)
{
}
void machine_hold(struct machine *m, bool on)
{
    m->holds += on ? 1u : -1u;
}
const char *machine_lease_machine_name(const struct machine *machine)
{
    return "";
}

int machine_forwarding_request(struct machine *machine, const struct user_request *request, int fd)
{
    return -ENODEV;
}

void machine_forwarding_take_frames(struct machine *machine, unsigned nic,
                                    struct byte_writer *frames, size_t limit)
{
}

void machine_forwarding_inject_frames(struct machine *machine, unsigned nic,
                                      struct byte_reader *frames)
{
}

void machine_announce_stop(struct machine *machine)
{
}
void machine_announce(struct machine *machine)
{
}
bool machine_is_managed(const struct machine *m)
{
    return all_managed;
}
bool machine_lease_holds(struct machine *m)
{
    return !atomic_load(&m->lease_lost);
}
int machine_freeze(struct machine *m, bool *was_running, struct error *err)
{
    *was_running = m->state == MACHINE_RUNNING;
    set_state(m, MACHINE_PAUSED);
    m->frozen = true;
    return 0;
}
void machine_unfreeze(struct machine *m, bool go_on)
{
    m->frozen = false;
    if (go_on && m->state == MACHINE_PAUSED)
        set_state(m, MACHINE_RUNNING);
}
void machine_migrated(struct machine *m)
{
    m->migrated = true;
    set_state(m, MACHINE_STOPPED);
}
void machine_set_doubt(struct machine *m, bool in_doubt)
{
    m->in_doubt = in_doubt;
}
int machine_disks_release(struct machine *m, struct error *err)
{
    struct machine *self = m;
    atomic_compare_exchange_strong(&disk_owner, &self, NULL);
    return 0;
}
int machine_disks_acquire(struct machine *m, struct error *err)
{
    struct machine *nobody = NULL;
    if (atomic_load(&m->lease_lost))
        return error_set(err, ETIMEDOUT, "the lease is lost");
    if (!atomic_compare_exchange_strong(&disk_owner, &nobody, m) && nobody != m) {
        atomic_fetch_add(&disk_refusals, 1);
        return error_set(err, EAGAIN, "the disk is locked");
    }
    return 0;
}
int machine_disks_complete(struct machine *m, unsigned disks, struct error *err)
{
    return 0;
}
void machine_disks_disown(struct machine *m, unsigned disks)
{
}
void machine_disks_set_probes(struct machine *m, uint64_t probes[MACHINE_DISKS_LIMIT])
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        probes[i] = i + 1;
}
void machine_disks_unmark(struct machine *m)
{
}
bool machine_disk_has_reply(struct machine *m, unsigned index, uint64_t probe)
{
    return true;
}

bool machine_disk_reply_to_probe(struct machine *m, unsigned index, uint64_t probe)
{
    return probe == index + 1 && !disks_are_unmarked;
}
bool machine_disk_is_regular(struct machine *m, unsigned index)
{
    return disks_are_copied;
}
uint64_t machine_disk_size(struct machine *m, unsigned index)
{
    return DISK_SIZE;
}
int machine_disk_check_intact(struct machine *m, unsigned index, struct error *err)
{
    return 0;
}

bool machine_disk_can_be_copied(struct machine *m, unsigned index)
{
    return true;
}
void machine_disk_track(struct machine *m, unsigned index, struct block_changes *changes,
                        uint64_t bytes_per_second)
{
    pthread_mutex_lock(&m->lock);
    m->changes = changes;
    pthread_mutex_unlock(&m->lock);
}
void machine_disk_track_cache(struct machine *m, unsigned index, struct block_changes *changes,
                              uint64_t bytes_per_second)
{
}
uint64_t machine_disk_oldest_request(struct machine *m, unsigned index)
{
    return UINT64_MAX;
}
int machine_disk_sync(struct machine *m, unsigned index, struct error *err)
{
    return 0;
}
enum machine_state machine_state(const struct machine *m)
{
    return m->state;
}
struct guest_hub *machine_guest_hub(const struct machine *m)
{
    return NULL;
}
bool machine_changes_has_map(const struct machine *m, unsigned index)
{
    return false;
}
bool machine_changes_send(struct machine *m, unsigned index, uint32_t *next, struct byte_writer *w)
{
    return false;
}
bool machine_changes_receive(struct machine *m, unsigned index, const void *data, size_t length,
                             bool is_last, bool is_copy)
{
    return false;
}
uint64_t machine_disk_data(struct machine *m, unsigned index)
{
    return DISK_SIZE;
}
void machine_disk_mark_data(struct machine *m, unsigned index, struct block_changes *changes)
{
    block_changes_mark(changes, 0, DISK_SIZE);
}
int machine_disk_read(struct machine *m, unsigned index, uint8_t *buffer, size_t length,
                      uint64_t offset, struct error *err)
{
    pthread_mutex_lock(&m->lock);
    memcpy(buffer, m->disk + offset, length);
    pthread_mutex_unlock(&m->lock);
    return 0;
}
uint64_t machine_disk_find_data(struct machine *m, unsigned index, uint64_t *offset, uint64_t end)
{
    return *offset < end ? end - *offset : 0;
}
// The disk is a raw one, so it has no server.
int machine_disk_open_server(struct machine *m, unsigned index, bool open, struct error *err)
{
    return 0;
}
int machine_disk_write(struct machine *m, unsigned index, const uint8_t *buffer, uint64_t length,
                       uint64_t offset)
{
    return -ENOTSUP;
}
int machine_disk_flush_writes(struct machine *m, unsigned index)
{
    return -ENOTSUP;
}
unsigned machine_disk_sample(struct machine *m, unsigned index,
                             struct disk_range ranges[DISK_SAMPLE_RANGES])
{
    ranges[0] = (struct disk_range){4096, 512};
    return 1;
}
void machine_disk_take_sample(struct machine *m, unsigned index, const struct disk_range *ranges,
                              unsigned count)
{
}
int machine_disk_checksums(struct machine *m, unsigned index, const struct disk_range *ranges,
                           unsigned count, uint32_t *sums, struct error *err)
{
    for (unsigned i = 0; i < count; i++)
        sums[i] = m->disk_contents;
    return 0;
}
int machine_start_loaded(struct machine *m, bool go, struct error *err)
{
    set_state(m, go ? MACHINE_RUNNING : MACHINE_PAUSED);
    return 0;
}
int machine_state_save(struct machine *m, struct byte_writer *w, struct error *err)
{
    byte_writer_u64(w, STATE_MAGIC);
    byte_writer_u32(w, m->at);
    return 0;
}
int machine_state_load(struct machine *m, struct byte_reader *r, const struct machine_gap *gap,
                       struct error *err)
{
    m->gap = *gap;
    atomic_fetch_add(&loads_begun, 1);
    AWAIT(!atomic_load(&loading_stands));
    if (byte_reader_u64(r) != STATE_MAGIC)
        return error_set(err, EPROTO, "this is no state");
    m->at = byte_reader_u32(r) % WALKED;
    return 0;
}
int kvm_set_slot(const struct kvm *kvm, uint32_t slot, uint32_t flags, uint64_t gpa, void *hva,
                 uint64_t size)
{
    struct machine *m = (struct machine *)((char *)kvm - offsetof(struct machine, kvm));
    pthread_mutex_lock(&m->lock);
    memset(m->dirty, 0, sizeof(m->dirty));
    pthread_mutex_unlock(&m->lock);
    return 0;
}
int kvm_vm_ioctl(const struct kvm *kvm, unsigned long request, void *argument)
{
    struct machine *m = (struct machine *)((char *)kvm - offsetof(struct machine, kvm));
    struct kvm_dirty_log *log = argument;
    ck_assert_uint_eq(request, KVM_GET_DIRTY_LOG);
    pthread_mutex_lock(&m->lock);
    memcpy(log->dirty_bitmap, m->dirty, sizeof(m->dirty));
    memset(m->dirty, 0, sizeof(m->dirty));
    pthread_mutex_unlock(&m->lock);
    return 0;
}

void check_pattern(const struct machine *m)
{
    unsigned edges = 0;
    for (unsigned i = 1; i < WALKED; i++) {
        uint8_t before = m->ram[(i - 1) * GUEST_PAGE_SIZE], now = m->ram[i * GUEST_PAGE_SIZE];
        if (before == now)
            continue;
        ck_assert_msg((uint8_t)(before - now) == 1, "page %u: %u after %u", i, now, before);
        ck_assert_uint_eq(i, m->at);
        edges++;
    }
    ck_assert_uint_le(edges, 1);
    for (unsigned i = WALKED; i < PAGES; i++)
        ck_assert_uint_eq(m->ram[i * GUEST_PAGE_SIZE + 7], i % 3 ? i % 251 : 0);
}

static void fill_rest(struct machine *m)
{
    for (unsigned i = WALKED; i < PAGES; i++)
        if (i % 3)
            m->ram[i * GUEST_PAGE_SIZE + 7] = (uint8_t)(i % 251);
}

// ---- sides ----

static void on_started(void *opaque)
{
    atomic_store(&((struct target_side *)opaque)->started, true);
}
static void on_failed(void *opaque, const struct error *err)
{
    struct target_side *side = opaque;
    side->err = *err;
    atomic_store(&side->failed, true);
}
static void on_poll(uv_timer_t *timer)
{
    struct target_side *side = timer->data;
    if (atomic_load(&side->stop))
        uv_stop(&side->loop);
}

void (*on_target_ask)(struct target_side *side, enum arbiter_question question);

static void target_asks(void *opaque, enum arbiter_question question)
{
    ck_assert_ptr_nonnull(on_target_ask);
    on_target_ask(opaque, question);
}

static void *target_side_main(void *opaque)
{
    struct target_side *side = opaque;
    struct migration_target *target;
    const struct migration_target_listener listener = {
        .started = on_started, .failed = on_failed, .ask = target_asks, .opaque = side};
    side->accepted = migration_target_accept(&target, side->listen_fd, &side->params, &side->err);
    if (side->accepted < 0)
        return NULL;
    side->machine = new_machine(MACHINE_CREATED);
    side->machine->disk_contents = target_disk_contents;
    side->target = target;
    if (disks_are_copied) {
        strcpy(side->copy_path, "/tmp/ferry-test-copy.XXXXXX"); // a file with a name
        side->copy_fd = mkstemp(side->copy_path);
        ck_assert_int_eq(ftruncate(side->copy_fd, DISK_SIZE), 0);
        migration_target_receive_disk(target, 0, dup(side->copy_fd), -1, false, &side->err);
    }
    uv_loop_init(&side->loop);
    uv_timer_init(&side->loop, &side->poll);
    side->poll.data = side;
    uv_timer_start(&side->poll, on_poll, 5, 5);
    ck_assert_int_eq(
        migration_target_start(target, side->machine, &side->loop, &listener, &side->err), 0);
    uv_run(&side->loop, UV_RUN_DEFAULT);
    migration_target_stop(target);
    migration_target_free(target);
    uv_close((uv_handle_t *)&side->poll, NULL);
    AWAIT_CALL(uv_run(&side->loop, UV_RUN_DEFAULT));
    ck_assert_int_eq(uv_loop_close(&side->loop), 0);
    return NULL;
}

void listen_here(struct channel_address *address, int *fd)
{
    struct error err = {0};
    ck_assert_int_eq(channel_address_parse("tcp://127.0.0.1:0", true, address, &err), 0);
    *fd = channel_listen(address, &err);
    ck_assert_int_ge(*fd, 0);
}

void start_target(struct target_side *side)
{
    *side = (struct target_side){0};
    listen_here(&side->params.listen, &side->listen_fd);
    pthread_create(&side->thread, NULL, target_side_main, side);
}

void end_target(struct target_side *side)
{
    atomic_store(&side->stop, true);
    AWAIT_CALL(pthread_join(side->thread, NULL));
    if (side->machine)
        free_machine(side->machine);
}

static void on_done(void *opaque, int result, const struct error *err)
{
    struct source_side *side = opaque;
    side->done = true;
    side->result = result;
    side->err = *err;
    uv_stop(&side->loop);
}

void (*on_source_ask)(struct source_side *side, enum arbiter_question question);

static bool source_asks(void *opaque, enum arbiter_question question)
{
    ck_assert_ptr_nonnull(on_source_ask);
    on_source_ask(opaque, question);
    return true;
}

void start_source(struct source_side *side, const struct channel_address *address, unsigned streams)
{
    const struct migration_listener listener = {
        .done = on_done, .ask = source_asks, .opaque = side};
    struct machine *nobody = NULL;
    *side = (struct source_side){0};
    side->machine = new_machine(MACHINE_RUNNING);
    fill_rest(side->machine);
    for (unsigned i = 0; no_zero_pages && i < PAGES; i++)
        side->machine->ram[i * GUEST_PAGE_SIZE + 9] = 1;
    ck_assert(atomic_compare_exchange_strong(&disk_owner, &nobody, side->machine));
    uv_loop_init(&side->loop);
    side->params = (struct migration_params){.connector = -1,
                                             .target = *address,
                                             .streams = streams,
                                             .downtime_aim_ns = NSEC_PER_SEC,
                                             .downtime_limit_ns = NSEC_PER_SEC};
    ck_assert_int_eq(migration_source_start(&side->source, side->machine, &side->loop,
                                            &side->params, &listener, &side->err),
                     0);
}

void run_source(struct source_side *side, const struct channel_address *address, unsigned streams)
{
    start_source(side, address, streams);
    AWAIT_CALL(uv_run(&side->loop, UV_RUN_DEFAULT));
    ck_assert(side->done);
    ck_assert_uint_eq(side->machine->holds, 0);
    ck_assert(!side->machine->frozen || side->machine->migrated);
}

void end_source(struct source_side *side)
{
    migration_source_free(side->source);
    AWAIT_CALL(uv_run(&side->loop, UV_RUN_DEFAULT));
    ck_assert_int_eq(uv_loop_close(&side->loop), 0);
    free_machine(side->machine);
}

void check_source_goes_on(const struct source_side *side)
{
    ck_assert_int_lt(side->result, 0);
    ck_assert(!side->machine->in_doubt);
    ck_assert_int_eq(side->machine->state, MACHINE_RUNNING);
    ck_assert_ptr_eq(atomic_load(&disk_owner), side->machine);
}

void check_moved(const struct source_side *source, struct target_side *target)
{
    ck_assert_msg(source->result == 0, "%s", source->err.message);
    ck_assert(source->machine->migrated);
    AWAIT(atomic_load(&target->started));
    ck_assert_ptr_eq(atomic_load(&disk_owner), target->machine);
    usleep(2000);
    set_state(target->machine, MACHINE_PAUSED);
    check_pattern(target->machine);
}

void check_copy(const struct source_side *source, const struct target_side *target)
{
    static uint8_t copy[DISK_SIZE];
    ck_assert_int_eq(pread(target->copy_fd, copy, DISK_SIZE, 0), DISK_SIZE);
    ck_assert_int_eq(memcmp(copy, source->machine->disk, DISK_SIZE), 0);
    close(target->copy_fd);
    unlink(target->copy_path);
}

void reset_evidence(void)
{
    atomic_store(&two_ran, false);
    atomic_store(&loads_begun, 0);
    atomic_store(&disk_refusals, 0);
    atomic_store(&disk_owner, NULL);
}
