// A view that follows a store whose reads may show an earlier state.
#include <check.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/clock.h"
#include "cluster/records/shared_view.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

#define MACHINE "00000000-0000-0000-0000-000000000001"

// The machine's owner record changes with each revision.
static struct {
    atomic_ulong newest, shown; // the current revision, and the one that reads show
    atomic_bool fails;          // reads end with an error, after a part
    atomic_bool watch_fails;
    atomic_bool watch_hangs, watch_ends; // only the current one
    atomic_uint reads, generation;
    int watch;          // readable after a change
    atomic_ulong asked; // the watch has to report this revision
    atomic_bool has_filters, read_waits;
    atomic_bool filter_waits, filter_ends;
    atomic_uint parts;         // requests for one
    atomic_ulong filter_asked; // as `asked`; its address stands for the watch of a part
    const struct record_key *_Atomic other; // changes instead of the owner record
    // For the thread of the view.
    uint64_t sent; // the last revision that the watch has sent
    struct byte_writer frame;
} store;

// ---- in place of cluster/records/record_client.c and cluster/store/client/client.c ----

int record_view_take(struct record_view *view, const struct store_key_value *kv, struct error *err)
{
    struct record record = {0};
    ck_assert_int_eq(record_key_parse(kv->key, &record.key), 0);
    record.value.mod = kv->mod_revision;
    if (record.key.kind == RECORD_OWNER) {
        record.value.owner.stage = OWNER_STARTED;
        sprintf(record.value.owner.host, "at%lu", kv->mod_revision);
        sprintf(record.value.owner.migration.target, "at%lu", kv->mod_revision + 1);
        strcpy(record.value.owner.holder.host, "holder");
        sprintf(record.value.owner.migration.source, "from%lu", kv->mod_revision);
        record.value.owner.pending_cleanup.count = 1;
        sprintf(record.value.owner.pending_cleanup.hosts[0].host, "left%lu", kv->mod_revision);
        record.value.owner.usage.since_ms = 1;
    } else if (record.key.kind == RECORD_TOMBSTONE) {
        record.value.tombstone.pending_cleanup.count = 1;
        strcpy(record.value.tombstone.pending_cleanup.hosts[0].host, "cleaner");
    } else if (record.key.kind == RECORD_HOST) {
        record.value.host.draining = kv->mod_revision % 2;
    } else if (record.key.kind == RECORD_MACHINE) {
        record.value.machine.desired = DESIRED_RUNNING;
        sprintf(record.value.machine.tenant, "at%lu", kv->mod_revision);
    } else if (record.key.kind == RECORD_STATE) {
        strcpy(record.value.state.state, "running");
        strcpy(record.value.state.host, "at12");
    } else if (record.key.kind == RECORD_HOST_STATUS) {
        record.value.host_status.fenced = true;
    }
    return record_view_add(view, &record);
}

static struct store_key_value owner_at(uint64_t revision, char key[RECORD_KEY_SIZE])
{
    struct record_key parts = record_key_of(RECORD_OWNER, MACHINE);
    record_key_format(store.other ? store.other : &parts, key);
    return (struct store_key_value){
        .key = store_string(key), .value = store_string("{}"), .mod_revision = revision};
}

int record_client_read(struct record_client *records, struct record_view *view, struct error *err)
{
    char key[RECORD_KEY_SIZE];
    uint64_t shown = store.shown;
    struct store_key_value kv = owner_at(shown, key);
    record_view_clear(view);
    store.reads++;
    AWAIT(!store.read_waits);
    view->settings.generation = store.generation;
    view->revision = shown;
    ck_assert_int_eq(record_view_take(view, &kv, err), 0);
    return store.fails ? error_set(err, EAGAIN, "no answer") : 0;
}

int record_client_get(struct record_client *records, enum record_kind kind, const char *name,
                      struct record *record, struct error *err)
{
    *record = (struct record){.value.settings.generation = store.generation};
    return 0;
}

int record_client_revision(struct record_client *records, uint64_t *revision, struct error *err)
{
    *revision = store.shown;
    return 0;
}

int record_client_watch(struct record_client *records, uint64_t from, struct store_client **client,
                        struct error *err)
{
    *client = (struct store_client *)&store;
    store.sent = from - 1;
    store.watch_hangs = store.watch_ends = false;
    return 0;
}

// A part has no records.
int record_client_watch_filtered(struct record_client *records, const char *host,
                                 const json_t *machines, struct store_client **client,
                                 struct byte_reader *state, struct error *err)
{
    static uint8_t answer[32];
    struct byte_writer w;
    if (!store.has_filters)
        return -EINVAL; // as for a part that is too large
    store.parts++;
    AWAIT(!store.filter_waits);
    byte_writer_init_fixed(&w, answer, sizeof(answer));
    byte_writer_u8(&w, STORE_OK);
    byte_writer_u64(&w, store.shown);
    byte_writer_u32(&w, 0); // records
    byte_writer_u32(&w, 0); // client hosts
    byte_reader_init(state, w.data, w.length);
    *client = (struct store_client *)&store.filter_asked;
    return 0;
}

int record_client_learn(struct record_client *records, const struct record_view *view,
                        struct error *err)
{
    return 0;
}

void record_client_close(struct record_client *records)
{
}

void store_client_destroy(struct store_client *client)
{
}

int store_client_descriptor(const struct store_client *client)
{
    return store.watch;
}

void store_client_ask_progress(struct store_client *client, uint64_t revision)
{
    if (client == (struct store_client *)&store.filter_asked)
        store.filter_asked = revision;
    else
        store.asked = revision;
    eventfd_write(store.watch, 1);
}

// Returns a frame of the watch, which has one change or none.
static int show_frame(const struct store_key_value *kv, uint64_t revision, uint16_t *type,
                      struct byte_reader *payload)
{
    byte_writer_reset(&store.frame);
    byte_writer_u8(&store.frame, STORE_OK);
    byte_writer_u64(&store.frame, revision);
    byte_writer_u32(&store.frame, kv != NULL);
    if (kv) {
        byte_writer_u8(&store.frame, STORE_PUT);
        store_key_value_encode(&store.frame, kv);
    }
    byte_reader_init(payload, store.frame.data, store.frame.length);
    *type = PROTOCOL_EVENTS;
    return 0;
}

int store_client_next(struct store_client *client, uint64_t timeout_ns, uint16_t *type,
                      struct byte_reader *payload, struct error *err)
{
    char key[RECORD_KEY_SIZE];
    if (client == (struct store_client *)&store.filter_asked) {
        uint64_t asked = atomic_exchange(&store.filter_asked, 0);
        if (atomic_exchange(&store.filter_ends, false))
            return -ECONNRESET;
        return asked ? show_frame(NULL, asked, type, payload) : -ETIMEDOUT;
    }
    if (store.watch_fails || store.watch_ends)
        return -ECONNRESET;
    if (store.watch_hangs)
        return -ETIMEDOUT;
    if (store.sent >= store.newest && store.sent >= store.asked)
        return -ETIMEDOUT;
    if (store.sent >= store.newest) {
        store.sent = store.asked;
        return show_frame(NULL, store.sent, type, payload);
    }
    struct store_key_value kv = owner_at(++store.sent, key);
    return show_frame(&kv, store.sent, type, payload);
}

// ---- tests ----

static struct shared_view shared;
static struct record_view last; // of the thread of the test

static void change_until(uint64_t revision)
{
    store.newest = revision;
    eventfd_write(store.watch, 1);
}

// Returns the revision of the machine's record, or an error.
static long read_machine(void)
{
    struct record_client records = {0};
    struct error err;
    int r = shared_view_begin(&shared, &records, &last, &err);
    if (r)
        return r;
    const struct machine_entry *machine = record_view_machine(&last, MACHINE);
    long revision = machine ? (long)machine->owner.mod : 0;
    ck_assert_int_eq(last.revision, revision);
    shared_view_end(&shared);
    return revision;
}

static void set_up(void)
{
    struct record_client records = {0};
    struct error err;
    byte_writer_init(&store.frame);
    store.watch = eventfd(0, EFD_CLOEXEC);
    store.newest = store.shown = 10;
    ck_assert_int_eq(shared_view_start(&shared, &records, &err), 0);
    ck_assert_int_eq(read_machine(), 10);
    store.shown = 12;
    change_until(12);
    ck_assert_int_eq(read_machine(), 12);
}

static void tear_down(void)
{
    shared_view_stop(&shared);
    byte_writer_free(&store.frame);
    close(store.watch);
}

START_TEST(test_reading_an_older_state)
{
    store.watch_fails = true;
    store.fails = true;
    store.shown = 13;
    change_until(13);
    ck_assert_int_eq(read_machine(), -EBUSY);
    store.shown = 11;
    ck_assert_int_eq(read_machine(), -EBUSY);
    store.fails = false;
    ck_assert_int_eq(read_machine(), -EBUSY);
    store.watch_fails = false;
    store.newest = store.shown = 12;
    ck_assert_int_eq(read_machine(), 12);
}
END_TEST

// A thread that has committed a change sees it from then on, even if the store's revision is old.
START_TEST(test_an_own_change)
{
    last.revision = 15;
    store.shown = 13;
    change_until(15);
    ck_assert_int_eq(read_machine(), 15);
}
END_TEST

// Puts a record, and begins to read the view.
static void put_and_begin(enum record_kind kind, const char *name)
{
    const struct record_key key = record_key_of(kind, name);
    struct record_client records = {0};
    struct error err;
    store.other = &key;
    change_until(++store.shown);
    ck_assert_int_eq(shared_view_begin(&shared, &records, &last, &err), 0);
    store.other = NULL;
}

static bool has_machine(const struct machine_entry **machines)
{
    bool has = machines[0];
    ck_assert(!has || !machines[1]);
    free(machines);
    return has;
}

static bool tenant_has_machine(const char *tenant)
{
    return has_machine(shared_view_machines_of(&shared, tenant));
}

START_TEST(test_the_machines_of_a_tenant)
{
    put_and_begin(RECORD_MACHINE, MACHINE);
    ck_assert(tenant_has_machine("at13") && !tenant_has_machine("at12")); // that is its host
    shared_view_end(&shared);
    put_and_begin(RECORD_MACHINE, MACHINE);
    ck_assert(tenant_has_machine("at14") && !tenant_has_machine("at13"));
    shared_view_end(&shared);
}
END_TEST

START_TEST(test_the_machines_that_name_a_host)
{
    put_and_begin(RECORD_TOMBSTONE, MACHINE);
    ck_assert(has_machine(shared_view_machines_naming(&shared, "from12")));
    shared_view_end(&shared);
    put_and_begin(RECORD_OWNER, MACHINE);
    const char *named[] = {"at14", "at15", "from14", "left14", "cleaner"};
    const char *others[] = {"at12", "at13", "from12", "left12", "holder"};
    for (int i = 0; i < 5; i++) {
        ck_assert(has_machine(shared_view_machines_naming(&shared, named[i])));
        ck_assert(!has_machine(shared_view_machines_naming(&shared, others[i])));
    }
    shared_view_end(&shared);
}
END_TEST

static bool is_unsettled_after(enum record_kind kind, const char *name)
{
    put_and_begin(kind, name);
    bool unsettled = has_machine(shared_view_unsettled(&shared));
    shared_view_end(&shared);
    return unsettled;
}

START_TEST(test_the_unsettled_machines_follow_their_hosts)
{
    ck_assert(is_unsettled_after(RECORD_HOST, "another")); // it has only an owner record
    ck_assert(!is_unsettled_after(RECORD_MACHINE, MACHINE));
    ck_assert(is_unsettled_after(RECORD_HOST, "at12")); // it is drained at odd revisions
    ck_assert(!is_unsettled_after(RECORD_HOST, "at12"));
    ck_assert(is_unsettled_after(RECORD_HOST_STATUS, "at12"));
    ck_assert(!is_unsettled_after(RECORD_OWNER, MACHINE));
}
END_TEST

START_TEST(test_which_machine_has_changed)
{
    static const enum record_kind kinds[] = {RECORD_MACHINE, RECORD_MACHINE, RECORD_OWNER,
                                             RECORD_HOST_STATUS};
    for (int i = 0; i < 4; i++) {
        put_and_begin(kinds[i], MACHINE);
        ck_assert_pstr_eq(shared_view_changed_machine(&shared, shared.changes - 1),
                          i == 1 || i == 2 ? MACHINE : NULL); // at first it is new
        shared_view_end(&shared);
    }
    for (int i = 0; i <= SHARED_VIEW_RECENT; i++) {
        put_and_begin(RECORD_OWNER, MACHINE);
        shared_view_end(&shared);
    }
    ck_assert(shared_view_changed_machine(&shared, shared.changes - SHARED_VIEW_RECENT));
    ck_assert(!shared_view_changed_machine(&shared, shared.changes - SHARED_VIEW_RECENT - 1));
}
END_TEST

// Puts a record. The watch must have adjusted the numbers, so that no reader counts all machines.
static void put_and_expect(enum record_kind kind, const char *name, long running, size_t doubtful)
{
    put_and_begin(kind, name);
    ck_assert(shared.has_counts || kind == RECORD_MACHINE || kind == RECORD_HOST);
    struct machine_counts counts = shared_view_counts(&shared);
    ck_assert_int_eq(counts.machines, 1);
    ck_assert_int_eq(counts.running, running);
    ck_assert_uint_eq(json_object_size(counts.doubtful), doubtful);
    json_decref(counts.doubtful);
    shared_view_end(&shared);
}

START_TEST(test_the_numbers_follow_fences)
{
    put_and_expect(RECORD_MACHINE, MACHINE, 0, 1);
    put_and_expect(RECORD_STATE, MACHINE, 1, 0);
    put_and_expect(RECORD_HOST, "another", 1, 0); // a new host, which any rule may name
    put_and_expect(RECORD_HOST_STATUS, "another", 1, 0);
    put_and_begin(RECORD_HOST, "at12");
    json_decref(shared_view_counts(&shared).doubtful);
    shared_view_end(&shared);
    put_and_expect(RECORD_HOST_STATUS, "at12", 0, 1);
}
END_TEST

START_TEST(test_changes_wake_their_followers)
{
    struct sleeper agent, manager;
    struct error err;
    ck_assert_int_eq(sleeper_open(&agent, &err), 0);
    ck_assert_int_eq(sleeper_open(&manager, &err), 0);
    shared_view_set_follower(&shared, FOLLOWS_HOST, &agent);
    shared_view_set_follower(&shared, FOLLOWS_ALL, &manager);
    change_until(13); // of another host's machine
    ck_assert(sleeper_sleep(&manager, UINT32_MAX * NSEC_PER_SEC));
    ck_assert(!sleeper_sleep(&agent, 0));
    shared_view_set_follower(&shared, FOLLOWS_HOST, NULL);
    shared_view_set_follower(&shared, FOLLOWS_ALL, NULL);
    sleeper_close(&agent);
    sleeper_close(&manager);
}
END_TEST

static void become_client_host(void)
{
    struct record_client records = {.without_renewals = true};
    struct error err;
    shared_view_stop(&shared);
    memset(&shared, 0, sizeof(shared));
    memset(&last, 0, sizeof(last));
    ck_assert_int_eq(shared_view_start(&shared, &records, &err), 0);
    ck_assert_int_eq(read_machine(), 12);
    store.reads = 0;
}

static void await_machine(long revision)
{
    long found;
    AWAIT_WHILE ((found = read_machine()) == -EBUSY)
        ;
    ck_assert_int_eq(found, revision);
}

START_TEST(test_a_client_host_goes_on_with_its_view)
{
    become_client_host();
    store.watch_ends = true;
    store.shown = 14;
    change_until(14);
    await_machine(14);
    ck_assert_uint_eq(store.reads, 0);
    // But not in a store that was restored.
    store.generation++;
    store.watch_ends = true;
    store.shown = 16;
    change_until(16);
    await_machine(16);
    ck_assert_uint_eq(store.reads, 1);
}
END_TEST

START_TEST(test_a_silent_watch_is_replaced)
{
    become_client_host();
    store.watch_hangs = true;
    store.shown = 14;
    change_until(14);
    await_machine(14);
}
END_TEST

// Other hosts renew their leases meanwhile, which the watch doesn't bring.
START_TEST(test_a_view_without_renewals)
{
    struct record_client records = {0};
    struct error err;
    become_client_host();
    store.shown = 20;
    ck_assert_int_eq(shared_view_begin(&shared, &records, &last, &err), 0);
    ck_assert_uint_eq(last.revision, 20);
    ck_assert_uint_eq(record_view_machine(&last, MACHINE)->owner.mod, 12);
    shared_view_end(&shared);
}
END_TEST

// Lets the store advance to this revision, and waits until the agent sees it. Returns whether it
// sees a part.
static bool agent_follows_to(uint64_t revision)
{
    struct record_client records = {0};
    struct error err;
    store.shown = revision;
    change_until(revision);
    AWAIT_WHILE (shared_view_begin_filtered(&shared, &records, &last, &err))
        ;
    bool is_filtered = shared.is_filtered;
    ck_assert_uint_eq(last.revision, revision);
    shared_view_end(&shared);
    return is_filtered;
}

START_TEST(test_the_agent_sees_while_a_read_waits)
{
    struct record_client records = {.without_renewals = true};
    struct error err;
    shared_view_stop(&shared);
    shared = (struct shared_view){.host = "h4"};
    store.has_filters = store.read_waits = true;
    store.reads = 0;
    ck_assert_int_eq(shared_view_start(&shared, &records, &err), 0);
    ck_assert(agent_follows_to(13));
    AWAIT_WHILE (!store.reads)
        ck_assert_int_eq(read_machine(), -EBUSY);
    ck_assert(agent_follows_to(14));
    store.filter_ends = true;
    ck_assert(agent_follows_to(15));
    // The read is older than the part by now.
    store.read_waits = false;
    await_machine(15);
    ck_assert_uint_eq(store.reads, 1);
    // The same on the way back.
    store.parts = 0;
    store.filter_waits = true;
    shared.all_until = 0;
    AWAIT_WHILE (!store.parts)
        ck_assert(!agent_follows_to(16));
    ck_assert(!agent_follows_to(17));
    store.filter_waits = false;
    AWAIT_WHILE (!agent_follows_to(17))
        ;
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("shared view");
    TCase *tests = tcase_create("old states");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_test(tests, test_reading_an_older_state);
    tcase_add_test(tests, test_an_own_change);
    tcase_add_test(tests, test_the_machines_of_a_tenant);
    tcase_add_test(tests, test_the_machines_that_name_a_host);
    tcase_add_test(tests, test_the_unsettled_machines_follow_their_hosts);
    tcase_add_test(tests, test_which_machine_has_changed);
    tcase_add_test(tests, test_the_numbers_follow_fences);
    tcase_add_test(tests, test_changes_wake_their_followers);
    tcase_add_test(tests, test_a_view_without_renewals);
    tcase_add_test(tests, test_a_client_host_goes_on_with_its_view);
    tcase_add_test(tests, test_a_silent_watch_is_replaced);
    tcase_add_test(tests, test_the_agent_sees_while_a_read_waits);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
