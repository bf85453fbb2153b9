// A live resize competes with another decision for a host's last free memory, or for the rest of a
// tenant's quota. One of the two runs entirely between the other's reads and its commit.
#include <stdio.h>
#include <string.h>

#include "cluster/api/balance/survey.h"
#include "cluster/api/methods/api_resize.h"
#include "cluster/api/methods/api_restart.h"
#include "cluster/api/named_files.h"
#include "cluster/api/tenant_budget.h"
#include "cluster/manager/manager.h"
#include "cluster/records/cross_cluster.h"
#include "tests/unit/run_suite.h"

#define WEB   "11111111-1111-4111-8111-111111111111"
#define RIVAL "22222222-2222-4222-8222-222222222222"
#define GIB   (UINT64_C(1) << 30)

static char small[] = "{\"kernel\":\"/k\",\"cpus\":1,\"memory\":1073741824}";
static char large[] = "{\"kernel\":\"/k\",\"cpus\":1,\"memory\":2147483648}";
static struct api api = {.host = "b", .records.stale = true}; // bypasses the shared view

// ---- the store ----

static struct record_view store;
static uint64_t admission_mod;
static void (*before_commit)(void);

static uint64_t mod_of(enum record_kind kind, const char *name)
{
    const struct machine_entry *entry = record_view_machine(&store, name);
    switch (kind) {
    case RECORD_ADMISSION:
        return admission_mod;
    case RECORD_MANAGER:
        return store.manager.mod;
    case RECORD_HOST:
        return record_view_host(&store, name)->host.mod;
    case RECORD_HOST_STATUS:
        return record_view_host(&store, name)->status.mod;
    case RECORD_TENANT:
        return record_view_tenant(&store, name)->tenant.mod;
    case RECORD_MACHINE:
        return entry ? entry->machine.mod : 0;
    case RECORD_OWNER:
        return entry ? entry->owner.mod : 0;
    default:
        return 0;
    }
}

static enum change_outcome commit(const struct change *change)
{
    void (*overtake)(void) = before_commit;
    before_commit = NULL;
    if (overtake)
        overtake();
    for (unsigned i = 0; i < change->compare_count; i++) {
        const struct change_compare *compare = &change->compares[i];
        if (mod_of(compare->key.kind, compare->key.name) != compare->mod)
            return CHANGE_REFUSED;
    }
    ck_assert_int_eq(record_view_apply(&store, change, store.revision + 1), 0);
    for (unsigned i = 0; i < change->put_count; i++)
        if (change->puts[i].key.kind == RECORD_ADMISSION)
            admission_mod = store.revision;
    return CHANGE_COMMITTED;
}

__typeof__(record_client_commit) __wrap_record_client_commit;
enum change_outcome __wrap_record_client_commit(struct record_client *records,
                                                const struct change *change, uint64_t *revision,
                                                struct error *err)
{
    return commit(change);
}

__typeof__(record_client_get) __wrap_record_client_get;
int __wrap_record_client_get(struct record_client *records, enum record_kind kind, const char *name,
                             struct record *record, struct error *err)
{
    memset(record, 0, sizeof(*record));
    record->value.mod = mod_of(kind, name);
    return 0;
}

__typeof__(record_client_read) __wrap_record_client_read;
int __wrap_record_client_read(struct record_client *records, struct record_view *view,
                              struct error *err)
{
    record_view_clear(view);
    int r = record_view_copy_hosts(view, &store, NULL);
    for (size_t i = 0; !r && i < store.machine_count; i++)
        r = record_view_copy_machine(view, &store.machines[i]);
    return r;
}

__typeof__(record_client_read_machine) __wrap_record_client_read_machine;
int __wrap_record_client_read_machine(struct record_client *records, const char *name,
                                      struct record_view *view, struct error *err)
{
    record_view_clear(view);
    return record_view_copy_hosts(view, &store, NULL)
               ?: record_view_copy_machine(view, record_view_machine(&store, name));
}

// ---- steps that would need real hosts ----

__typeof__(api_resize_await) __wrap_api_resize_await;
int __wrap_api_resize_await(struct api_call *call)
{
    return 0;
}

__typeof__(api_restart_try) __wrap_api_restart_try;
int __wrap_api_restart_try(struct api_call *call, const struct machine_entry *entry,
                           struct restart_trial *trial)
{
    strcpy(trial->host, "a");
    return 0;
}

__typeof__(named_files_check) __wrap_named_files_check;
int __wrap_named_files_check(struct api_call *call, const struct machine_entry *entry,
                             const struct machine_record *after, struct change *change)
{
    return 0;
}

__typeof__(tenant_budget_charge) __wrap_tenant_budget_charge;
void __wrap_tenant_budget_charge(struct tenant_budgets *budgets, const char *tenant,
                                 unsigned changes, uint64_t bytes)
{
}

// ---- the competitors, which each need one more GiB ----

static void request(api_method *method, const char *uuid)
{
    struct api_caller caller = {.api = &api, .role = API_LOCAL};
    struct api_resize resize = {.plan.memory.target = 2 * GIB};
    json_auto_t *params = json_pack("{s:s, s:{s:s}}", "name", uuid, "next", "memory", "2G");
    struct api_call call;
    api_call_open(&call, &api, 0);
    call.method = &(struct api_method_entry){.name = "test"};
    call.caller = &caller;
    call.params = params;
    call.resize = &resize;
    method(&call);
    json_decref(call.result);
    api_call_close(&call);
}

static void web_grows(void)
{
    request(api_vm_set, WEB);
}

static void rival_grows(void)
{
    request(api_vm_set, RIVAL);
}

static void rival_restarts(void)
{
    request(api_vm_restart, RIVAL);
}

static int start(struct api_call *call)
{
    return api_change(call, api_vm_start);
}

static void rival_starts(void)
{
    request(start, RIVAL);
}

static struct machine_record *put_machine(struct change *change, const char *uuid)
{
    struct machine_record *machine = &change_put(change, RECORD_MACHINE, uuid)->machine;
    *machine = (struct machine_record){.name = {'m', uuid[0]},
                                       .tenant = "acme",
                                       .desired = DESIRED_RUNNING,
                                       .cpus = 1,
                                       .memory = GIB,
                                       .config_text = small};
    return machine;
}

static void rival_arrives(void)
{
    struct change change = {0};
    put_machine(&change, RIVAL);
    inbound_begin(&store, RIVAL, &(struct inbound_offer){"paris:", "id", 1, "a"}, &change);
    commit(&change);
}

static bool place(void *opaque, const struct record_view *view, const struct machine_entry *entry,
                  char host[NAME_LIMIT + 1], char reason[RECORD_TEXT_SIZE])
{
    strcpy(host, "a");
    return true;
}

static const char *new_id(void *opaque)
{
    return "id";
}

static void manager_decides(void)
{
    static struct manager_changes changes;
    struct manager manager;
    manager_init(&manager, place, NULL);
    manager_step(&manager, &store, 1, new_id, NULL, &changes);
    ck_assert_uint_eq(changes.count, 1);
    commit(&changes.changes[0]);
    manager_free(&manager);
}

static const struct race {
    void (*rival)(void);
    const char *host; // where the rival is running, or NULL
    unsigned host_gib, quota_gib;
} races[] = {
    {manager_decides, NULL, 2, 0}, // a start
    {manager_decides, "b", 2, 0},  // a migration
    {rival_arrives, NULL, 2, 0},   {rival_grows, "a", 3, 0},
    {rival_restarts, "a", 3, 0}, // with a pending change
    {rival_grows, "b", 8, 3},      {rival_starts, NULL, 8, 2},
};

static void put_owner(struct change *change, const char *uuid, const char *host)
{
    struct owner_record *owner = &change_put(change, RECORD_OWNER, uuid)->owner;
    *owner = (struct owner_record){
        .stage = host ? OWNER_STARTED : OWNER_NONE, .incarnation = 1, .ran = true};
    strcpy(owner->host, host ?: "");
}

static void create_cluster(const struct race *race)
{
    struct change change = {0};
    char facts[] = "{}", limits[64] = "{}";
    if (race->quota_gib)
        snprintf(limits, sizeof(limits), "{\"memory\":%lu}", race->quota_gib * GIB);
    record_view_init(&store);
    store.settings = (struct settings_record){.mod = 1, .lease_ns = UINT64_C(10000000000)};
    store.manager.mod = 1;
    change_put(&change, RECORD_TENANT, "acme")->tenant.limits = limits;
    for (char name[] = "a"; name[0] <= 'b'; name[0]++) {
        change_put(&change, RECORD_HOST, name)->host =
            (struct host_record){.cpus = 8, .memory = race->host_gib * GIB, .facts = facts};
        change_put(&change, RECORD_HOST_STATUS, name)->host_status.incarnation = 1;
    }
    put_machine(&change, WEB);
    put_owner(&change, WEB, "a");
    if (race->rival != rival_arrives) {
        struct machine_record *rival = put_machine(&change, RIVAL);
        put_owner(&change, RIVAL, race->host);
        if (race->rival == manager_decides && race->host)
            strcpy(rival->migrate_to, "a");
        if (race->rival == rival_starts)
            rival->desired = DESIRED_STOPPED;
        if (race->rival == rival_restarts) {
            rival->next = large;
            rival->next_cpus = 1;
            rival->next_memory = 2 * GIB;
        }
    }
    commit(&change);
}

static bool has_grown(const char *uuid)
{
    return record_view_machine(&store, uuid)->machine.memory > GIB;
}

START_TEST(only_the_first_commit_takes_the_memory)
{
    const struct race *race = &races[_i / 2];
    const bool web_is_first = _i % 2;
    create_cluster(race);
    before_commit = web_is_first ? web_grows : race->rival;
    (web_is_first ? race->rival : web_grows)();
    const bool is_changed = mod_of(RECORD_OWNER, RIVAL) > 1 || mod_of(RECORD_MACHINE, RIVAL) > 1;
    ck_assert_int_eq(has_grown(WEB), web_is_first);
    ck_assert_int_eq(race->rival == rival_grows ? has_grown(RIVAL) : is_changed, !web_is_first);
    record_view_free(&store);
}
END_TEST

// In a cluster that keeps spare capacity, an arrival also competes with growth on other hosts.
START_TEST(an_admitted_arrival_notices_any_growth)
{
    struct api_call call = {.api = &api};
    struct change change = {0};
    create_cluster(&(struct race){rival_arrives, NULL, 2, 0});
    put_machine(&change, RIVAL);
    inbound_begin(&store, RIVAL, &(struct inbound_offer){"paris:", "id", 1, "b"}, &change);
    const unsigned puts = change.put_count;
    ck_assert_int_eq(survey_serialize(&call, &change), 0);
    ck_assert_uint_eq(change.put_count, puts); // etcd rejects duplicate keys
    before_commit = web_grows;
    ck_assert_int_eq(commit(&change), CHANGE_REFUSED);
    record_view_free(&store);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("races with a live resize");
    TCase *tests = tcase_create("races");
    tcase_add_loop_test(tests, only_the_first_commit_takes_the_memory, 0,
                        2 * sizeof(races) / sizeof(races[0]));
    tcase_add_test(tests, an_admitted_arrival_notices_any_growth);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
