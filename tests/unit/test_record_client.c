// Reading records (cluster/records/record_client.h) from a store with very many of them. The store
// here is the real one, behind a socket.
#include <check.h>
#include <stdio.h>
#include <string.h>

#include "cluster/records/record_client.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/store_server.h"

enum { MACHINES = 5000, HOSTS = 1000 };

static void fill(struct store_server *server)
{
    char name[48], facts[1200];
    union record_value value = {0};
    snprintf(facts, sizeof(facts), "{\"cpu_features\":\"%01100d\"}", 0);
    settings_default(&value.settings);
    store_server_put(server, RECORD_SETTINGS, "", &value);
    for (int i = 0; i < HOSTS; i++) {
        snprintf(name, sizeof(name), "host%d", i);
        value = (union record_value){.host.facts = facts};
        store_server_put(server, RECORD_HOST, name, &value);
        value = (union record_value){.host_status.incarnation = 1};
        store_server_put(server, RECORD_HOST_STATUS, name, &value);
    }
    for (int i = 0; i < MACHINES; i++) {
        snprintf(name, sizeof(name), "%08d-3a51-4a5a-9a7f-2b7c3c1d5e01", i);
        value = (union record_value){.machine.config_text = facts};
        store_server_put(server, RECORD_MACHINE, name, &value);
        value = (union record_value){.owner.usage.since_ms = 1};
        store_server_put(server, RECORD_OWNER, name, &value);
        value = (union record_value){0};
        memset(value.state.reason, 'x', sizeof(value.state.reason) - 1);
        store_server_put(server, RECORD_STATE, name, &value);
        value = (union record_value){0};
        memset(value.tombstone.files, 'x', sizeof(value.tombstone.files) - 1);
        store_server_put(server, RECORD_TOMBSTONE, name, &value);
    }
}

// Each kind fills its part of an answer. Together these parts are more than an answer may have.
START_TEST(test_a_view_of_any_size_is_read)
{
    struct store_server server;
    struct record_view view;
    struct error err;
    record_view_init(&view);
    store_server_start(&server);
    fill(&server);
    ck_assert_msg(record_client_read(&server.records, &view, &err) == 0, "%s", err.message);
    ck_assert_uint_eq(view.revision, server.machine->mvcc.revision);
    ck_assert_uint_eq(view.host_count, HOSTS);
    ck_assert_uint_eq(view.machine_count, MACHINES);
    for (int i = 0; i < MACHINES; i++) {
        const struct machine_entry *entry = &view.machines[i];
        ck_assert(entry->machine.mod && entry->owner.mod && entry->state.mod &&
                  entry->tombstone.mod);
    }
    for (int i = 0; i < HOSTS; i++)
        ck_assert(view.hosts[i].host.mod && view.hosts[i].status.mod);
    record_view_free(&view);
    store_server_stop(&server);
}
END_TEST

START_TEST(test_a_small_view_takes_one_request)
{
    struct store_server server;
    struct record_view view;
    struct error err;
    record_view_init(&view);
    store_server_start(&server);
    store_server_put(&server, RECORD_HOST, "host1", &(union record_value){0});
    ck_assert_int_eq(record_client_read(&server.records, &view, &err), 0);
    ck_assert_uint_eq(view.host_count, 1);
    record_view_free(&view);
    store_server_stop(&server);
    ck_assert_uint_eq(server.requests, 1);
}
END_TEST

static int take_name(void *context, struct record *record, uint64_t written_ms)
{
    snprintf(context, RECORD_NAME_SIZE, "%s", record->key.name);
    return 1;
}

START_TEST(test_the_oldest_records_are_removed)
{
    struct store_server server;
    struct error err;
    char name[RECORD_NAME_SIZE];
    bool more;
    store_server_start(&server);
    for (int i = 0; i < 2500; i++) {
        snprintf(name, sizeof(name), "%04d", i);
        store_server_put(&server, RECORD_AUDIT, name, &(union record_value){0});
    }
    store_server_put(&server, RECORD_REFUSAL, "0", &(union record_value){0});
    ck_assert_int_eq(record_client_trim(&server.records, RECORD_AUDIT, 400, &err), 1);
    ck_assert_int_eq(record_client_trim(&server.records, RECORD_AUDIT, 400, &err), 1);
    ck_assert_int_eq(record_client_trim(&server.records, RECORD_AUDIT, 400, &err), 0);
    ck_assert_int_eq(record_client_trim(&server.records, RECORD_AUDIT, 400, &err), 0);
    ck_assert_uint_eq(server.machine->mvcc.live, 401);
    ck_assert_int_eq(
        record_client_list(&server.records, RECORD_AUDIT, "", 1, take_name, name, &more, &err), 1);
    ck_assert_str_eq(name, "2100");
    store_server_stop(&server);
}
END_TEST

// Renewals arrive as they were meant, also at a member that refuses patches.
START_TEST(test_renewals_are_patches)
{
    static const enum store_status refusals[] = {STORE_OK, STORE_INVALID, STORE_DENIED};
    struct store_server server;
    struct error err;
    store_server_start(&server);
    server.patch_refusal = refusals[_i];
    server.records.patches = true;
    for (uint64_t count = 95, revision = 0; count < 105; count++) {
        struct change change;
        union record_value stored;
        change_clear(&change);
        change_compare(&change, RECORD_RENEWAL, "a", revision);
        change_put(&change, RECORD_RENEWAL, "a")->renewal.count = count;
        ck_assert_int_eq(record_client_commit(&server.records, &change, &revision, &err),
                         CHANGE_COMMITTED);
        store_server_get(&server, RECORD_RENEWAL, "a", &stored);
        ck_assert_uint_eq(stored.renewal.count, count);
        ck_assert_uint_eq(stored.mod, revision);
    }
    // The first one is whole, and so is the first one with three digits.
    ck_assert_uint_eq(server.patches, _i ? 1 : 8);
    store_server_stop(&server);
}
END_TEST

START_TEST(test_a_patch_restores_each_byte)
{
    uint8_t first[TXN_BASE_MAX + 1] = {0}, patch[TXN_BASE_MAX];
    struct txn_base base;
    for (size_t at = 0; at < TXN_BASE_MAX; at++) {
        uint8_t second[TXN_BASE_MAX] = {0};
        second[at] = 1;
        txn_base_keep(&base, 7, first, sizeof(second));
        long length = txn_patch_make(&base, 8, second, sizeof(second), patch);
        ck_assert(length >= 2 && length <= 6);
        ck_assert(txn_patch_apply(&base, 8, patch, (size_t)length));
        ck_assert_mem_eq(base.body, second, sizeof(second));
    }
    ck_assert_int_eq(txn_patch_make(&base, 10, first, TXN_BASE_MAX, patch), -1);
    ck_assert_int_eq(txn_patch_make(&base, 9, first, TXN_BASE_MAX - 1, patch), -1);
    memset(first, 2, sizeof(first));
    ck_assert_int_eq(txn_patch_make(&base, 9, first, TXN_BASE_MAX, patch), -1);
    txn_base_keep(&base, 9, first, sizeof(first));
    ck_assert(!txn_patch_apply(&base, 10, patch, 0));
}
END_TEST

// The first of three members, or the first two of five, are cut off from the others. A client that
// keeps spare links has a link to each of them, but must still go on to the majority.
START_TEST(test_a_client_leaves_members_without_a_leader)
{
    const int minority = _i, count = 2 * minority + 1;
    struct store_server servers[5];
    struct store_client *client;
    struct store_result result;
    struct error err = {0};
    char addresses[5 * sizeof(servers[0].address)], *end = addresses;
    for (int i = 0; i < count; i++) {
        store_server_start_tcp(&servers[i], i < minority ? STORE_NO_LEADER : STORE_OK);
        end = stpcpy(stpcpy(end, i ? "," : ""), servers[i].address);
    }
    ck_assert_int_eq(store_client_create(&client, addresses, &err), 0);
    store_client_keep_spares(client);
    const struct store_op get = {.kind = STORE_RANGE, .key = store_string("key")};
    const struct store_txn txn = {.then = &get, .then_count = 1};
    ck_assert_int_eq(store_client_txn(client, &txn, false, &result, &err), 0);
    ck_assert_int_eq(result.status, STORE_OK);
    store_result_free(&result);
    store_client_destroy(client);
    for (int i = 0; i < count; i++) {
        store_server_stop(&servers[i]);
        ck_assert_uint_eq(servers[i].requests, i <= minority);
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("record client");
    TCase *tests = tcase_create("reading");
    tcase_add_test(tests, test_a_view_of_any_size_is_read);
    tcase_add_test(tests, test_a_small_view_takes_one_request);
    tcase_add_test(tests, test_the_oldest_records_are_removed);
    tcase_add_loop_test(tests, test_renewals_are_patches, 0, 3);
    tcase_add_test(tests, test_a_patch_restores_each_byte);
    tcase_add_loop_test(tests, test_a_client_leaves_members_without_a_leader, 1, 3);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
