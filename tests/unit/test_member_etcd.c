// A member whose cluster keeps its data in etcd (cluster/member/etcd/etcd_backend.c), against a
// model of etcd that loses requests and answers, shows old states, and goes back to one.
//
// The member runs on a thread of its own. The tests are its client.
#include <check.h>
#include <errno.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "cluster/member/etcd/etcd_memory.h"
#include "cluster/member/member.h"
#include "cluster/records/records.h"
#include "cluster/store/client/store_admin.h"
#include "tests/unit/await.h"
#include "tests/unit/model_etcd.h"
#include "tests/unit/run_suite.h"

#define LEASE (2 * NSEC_PER_SEC)

struct test {
    struct model_etcd model;
    char directory[64], socket[96];
    uv_loop_t loop;
    uv_async_t stop;
    struct member *member;
    pthread_t thread;
    atomic_int stopped; // the error with which the member has stopped by itself, or -1
    struct store_client *client;
};

static struct test test;

// ---- the member ----

static void on_stop(uv_async_t *async)
{
    member_stop(test.member);
    uv_close((uv_handle_t *)async, NULL);
}

static void on_end(void *context, int error)
{
    atomic_store(&test.stopped, error);
}

static void *run(void *opaque)
{
    uv_run(&test.loop, UV_RUN_DEFAULT);
    return NULL;
}

static int try_start(struct error *err)
{
    struct member_options options;
    char url[64];
    snprintf(url, sizeof(url), "http://127.0.0.1:%u", test.model.fake.port);
    json_t *etcd = json_pack("{s:[s], s:s}", "endpoints", url, "prefix", "/f/");
    member_options_default(&options);
    options.directory = test.directory;
    options.name = "h1";
    options.listen_peer = "127.0.0.1:0";
    options.listen_client[0] = test.socket;
    options.listen_client_count = 1;
    options.bootstrap = true;
    options.etcd = etcd;
    options.history = 100;
    options.stopped = on_end;
    atomic_store(&test.stopped, -1);
    ck_assert_int_eq(uv_loop_init(&test.loop), 0);
    int r = member_start(&test.member, &test.loop, &options, err);
    json_decref(etcd);
    return r;
}

static void start_member(void)
{
    struct error err = {0};
    ck_assert_msg(try_start(&err) == 0, "%s", err.message);
    uv_async_init(&test.loop, &test.stop, on_stop);
    ck_assert_int_eq(pthread_create(&test.thread, NULL, run, NULL), 0);
    ck_assert_int_eq(store_client_create(&test.client, test.socket, &err), 0);
    store_client_set_timeout(test.client, 10 * NSEC_PER_SEC);
}

static void stop_member(void)
{
    store_client_destroy(test.client);
    uv_async_send(&test.stop);
    AWAIT_CALL(pthread_join(test.thread, NULL));
    AWAIT_CALL(uv_run(&test.loop, UV_RUN_DEFAULT));
    member_free(test.member);
    ck_assert_int_eq(uv_loop_close(&test.loop), 0);
}

static void set_up(void)
{
    snprintf(test.directory, sizeof(test.directory), "/tmp/ferry-unit-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(test.directory));
    snprintf(test.socket, sizeof(test.socket), "unix:%s/socket", test.directory);
    model_etcd_start(&test.model);
    start_member();
}

static void tear_down(void)
{
    char command[100];
    stop_member();
    model_etcd_stop(&test.model);
    snprintf(command, sizeof(command), "rm -rf '%s'", test.directory);
    ck_assert_int_eq(system(command), 0);
}

// ---- its client ----

// Writes a key if it has this revision. Returns the status, and whether the comparison was true.
static enum store_status put_if(const char *key, const char *value, uint64_t mod, bool *succeeded)
{
    const struct store_compare compare = {
        .target = STORE_MOD, .relation = STORE_EQUAL, .key = store_string(key), .number = mod};
    const struct store_op put = {
        .kind = STORE_PUT, .key = store_string(key), .value = store_string(value)};
    const struct store_txn txn = {
        .compares = &compare, .compare_count = 1, .then = &put, .then_count = 1};
    struct store_result result = {.status = STORE_UNKNOWN};
    struct error err = {0};
    if (store_client_txn(test.client, &txn, false, &result, &err))
        return STORE_UNKNOWN;
    enum store_status status = result.status;
    *succeeded = result.succeeded;
    store_result_free(&result);
    return status;
}

static enum store_status put_new(const char *key, const char *value)
{
    bool succeeded;
    enum store_status status = put_if(key, value, 0, &succeeded);
    ck_assert(status != STORE_OK || succeeded);
    return status;
}

// Reads a key. `value` is "" if it doesn't exist.
static enum store_status get(const char *key, char value[100])
{
    const struct store_op range = {.kind = STORE_RANGE, .key = store_string(key)};
    const struct store_txn txn = {.then = &range, .then_count = 1};
    struct store_result result = {.status = STORE_UNKNOWN};
    struct error err = {0};
    value[0] = 0;
    if (store_client_txn(test.client, &txn, false, &result, &err))
        return STORE_UNKNOWN;
    enum store_status status = result.status;
    if (status == STORE_OK && result.ops[0].key_value_count) {
        struct store_bytes found = result.ops[0].key_values[0].value;
        snprintf(value, 100, "%.*s", (int)found.length, (const char *)found.data);
    }
    store_result_free(&result);
    return status;
}

static bool has(const char *key, const char *value)
{
    char found[100];
    return get(key, found) == STORE_OK && strcmp(found, value) == 0;
}

static uint64_t revision_of_etcd(void)
{
    uint64_t revision;
    MODEL_SET(&test.model, revision = test.model.revision);
    return revision;
}

static unsigned delayed_ranges(void)
{
    unsigned count;
    MODEL_SET(&test.model, count = test.model.delayed_ranges);
    return count;
}

static void await_member_end(void)
{
    AWAIT(atomic_load(&test.stopped) >= 0);
}

// ---- answers ----

START_TEST(test_writes_and_reads)
{
    bool succeeded;
    ck_assert_int_eq(put_new("a", "1"), STORE_OK);
    ck_assert(has("a", "1"));
    uint64_t mod = revision_of_etcd();
    ck_assert_int_eq(put_if("a", "2", mod, &succeeded), STORE_OK);
    ck_assert(succeeded);
    ck_assert_int_eq(put_if("a", "3", mod, &succeeded), STORE_OK);
    ck_assert(!succeeded);
    ck_assert(has("a", "2"));
    model_etcd_put(&test.model, "a", "4"); // by another host
    ck_assert(has("a", "4"));
}
END_TEST

// Both have an unknown outcome, and neither counts as refused or done.
START_TEST(test_a_write_without_an_answer_is_unknown)
{
    MODEL_SET(&test.model, test.model.lose_answers = 1);
    ck_assert_int_eq(put_new("a", "1"), STORE_UNKNOWN);
    ck_assert(has("a", "1"));
    MODEL_SET(&test.model, test.model.lose_requests = 1);
    ck_assert_int_eq(put_new("b", "1"), STORE_UNKNOWN);
    ck_assert(has("b", ""));
}
END_TEST

// A client of its own, which waits for an answer while the test continues.
struct other_client {
    pthread_t thread;
    bool writes;
    enum store_status status;
};

static void *run_other(void *opaque)
{
    struct other_client *other = opaque;
    const struct store_op op = {.kind = other->writes ? STORE_PUT : STORE_RANGE,
                                .key = store_string("other"),
                                .value = store_string("1")};
    const struct store_txn txn = {.then = &op, .then_count = 1};
    struct store_result result = {.status = STORE_UNKNOWN};
    struct store_client *client;
    struct error err = {0};
    ck_assert_int_eq(store_client_create(&client, test.socket, &err), 0);
    other->status =
        store_client_txn(client, &txn, false, &result, &err) ? STORE_UNKNOWN : result.status;
    store_result_free(&result);
    store_client_destroy(client);
    return NULL;
}

static void *release_watches(void *opaque)
{
    usleep(1500000);
    MODEL_SET(&test.model, test.model.watches_hang = false);
    return NULL;
}

// etcd was asked before another host wrote, and answers after the read has come.
START_TEST(test_a_read_waits_for_its_own_question)
{
    struct other_client other = {.writes = false};
    ck_assert_int_eq(put_new("a", "1"), STORE_OK);
    usleep(100000);
    MODEL_SET(&test.model, test.model.delay_ranges = 400);
    MODEL_SET(&test.model, test.model.watches_hang = true);
    pthread_create(&other.thread, NULL, run_other, &other);
    AWAIT(delayed_ranges() > 0);
    model_etcd_put(&test.model, "a", "2");
    pthread_t release;
    pthread_create(&release, NULL, release_watches, NULL);
    ck_assert(has("a", "2"));
    AWAIT_CALL(pthread_join(other.thread, NULL));
    AWAIT_CALL(pthread_join(release, NULL));
}
END_TEST

// etcd carries out a write, loses it, and gets another one in its place. The watch can continue,
// because this host had seen neither.
START_TEST(test_another_change_in_place_of_a_write_is_no_answer)
{
    struct other_client other = {.writes = true};
    ck_assert_int_eq(put_new("a", "1"), STORE_OK);
    uint64_t past = revision_of_etcd();
    MODEL_SET(&test.model, test.model.watches_hang = true);
    pthread_create(&other.thread, NULL, run_other, &other);
    AWAIT(revision_of_etcd() != past);
    usleep(100000); // for the answer
    model_etcd_go_back(&test.model, past);
    model_etcd_put(&test.model, "b", "1");
    MODEL_SET(&test.model, test.model.watches_hang = false);
    AWAIT_CALL(pthread_join(other.thread, NULL));
    ck_assert_int_eq(other.status, STORE_UNKNOWN);
    ck_assert(has("b", "1"));
}
END_TEST

// etcd was asked for its last change before another host wrote. That answer isn't good for a read
// that comes after the write.
START_TEST(test_a_read_takes_no_earlier_answer)
{
    MODEL_SET(&test.model, test.model.delay_ranges = 20);
    for (int i = 0; i < 40; i++) {
        char value[16];
        snprintf(value, sizeof(value), "%d", i);
        // The member also asks by itself, at some time.
        usleep((unsigned)(rand() % 30) * 1000);
        MODEL_SET(&test.model, test.model.watches_hang = true);
        model_etcd_put(&test.model, "a", value);
        MODEL_SET(&test.model, test.model.watches_hang = i % 2);
        if (i % 2) {
            usleep(5000);
            MODEL_SET(&test.model, test.model.watches_hang = false);
        }
        ck_assert(has("a", value));
    }
}
END_TEST

// A member of etcd that was paused answers with an old state. The watch has shown a later one.
START_TEST(test_an_old_state_is_no_answer)
{
    char value[100];
    bool succeeded = true;
    ck_assert_int_eq(put_new("a", "1"), STORE_OK);
    uint64_t old = revision_of_etcd();
    ck_assert_int_eq(put_if("a", "2", old, &succeeded), STORE_OK);
    store_client_set_timeout(test.client, NSEC_PER_SEC);
    MODEL_SET(&test.model, test.model.answers_old = old);
    ck_assert_int_ne(put_if("a", "3", 1, &succeeded), STORE_OK); // it isn't even refused
    ck_assert_int_ne(get("a", value), STORE_OK);
    MODEL_SET(&test.model, test.model.answers_old = 0);
    store_client_set_timeout(test.client, 10 * NSEC_PER_SEC);
    ck_assert(has("a", "2"));
    MODEL_SET(&test.model, test.model.claims = old);
    ck_assert_int_eq(put_if("a", "4", revision_of_etcd(), &succeeded), STORE_UNKNOWN);
    ck_assert(has("a", "4"));
}
END_TEST

// A write counts when the watch has brought it, because only the watch proves that etcd still has
// what this host has seen.
START_TEST(test_a_write_counts_when_the_watch_has_it)
{
    ck_assert_int_eq(put_new("b", "1"), STORE_OK);
    store_client_set_timeout(test.client, NSEC_PER_SEC / 2);
    MODEL_SET(&test.model, test.model.watches_hang = true);
    ck_assert_int_eq(put_new("a", "1"), STORE_UNKNOWN);
    MODEL_SET(&test.model, test.model.watches_hang = false);
    store_client_set_timeout(test.client, 10 * NSEC_PER_SEC);
    ck_assert(has("a", "1"));
}
END_TEST

// ---- the token of a client host ----

static const struct member_record client_host = {
    .id = 4, .name = "h4", .client = "127.0.0.1:7001", .desired_role = DESIRED_ROLE_CLIENT};

static enum store_status join_client_host(const char *secret)
{
    struct byte_writer body;
    struct byte_reader answer;
    byte_writer_init(&body);
    byte_writer_string(&body, secret);
    member_record_encode(&body, &client_host);
    return store_client_send(test.client, REQUEST_JOIN, &body, &answer, NULL);
}

// Returns the checksum of the lists.
static uint32_t poll_as_client_host(uint32_t known)
{
    struct byte_writer body;
    struct byte_reader answer;
    byte_writer_init(&body);
    byte_writer_u64(&body, client_host.id);
    byte_writer_u32(&body, known);
    ck_assert_int_eq(store_client_send(test.client, REQUEST_ACCESS, &body, &answer, NULL),
                     STORE_OK);
    byte_reader_view(&answer, 1 + 8 + 16); // the status, the revision and the cluster
    return byte_reader_u32(&answer);
}

// Neither the leader nor the lists change here.
START_TEST(test_a_failed_removal_of_a_token_is_repeated)
{
    char token[STORE_TOKEN_SIZE], secret[STORE_SECRET_SIZE];
    struct error err = {0};
    ck_assert_int_eq(store_admin_token(test.client, 600, NULL, token, &err), STORE_OK);
    ck_assert_int_eq(store_token_parse(token, strlen(token), NULL, secret, &err), 0);
    ck_assert_int_eq(join_client_host(secret), STORE_OK);
    MODEL_SET(&test.model, test.model.lose_requests = 1);
    uint32_t sum = poll_as_client_host(0);
    unsigned to_lose = 1;
    AWAIT_WHILE (to_lose) {
        usleep(1000);
        MODEL_SET(&test.model, to_lose = test.model.lose_requests);
    }
    uint64_t before = revision_of_etcd();
    ck_assert_uint_eq(poll_as_client_host(sum), sum);
    AWAIT(revision_of_etcd() != before);
    ck_assert(has("a", "")); // the member has the removal
    ck_assert_int_eq(join_client_host(secret), STORE_DENIED);
}
END_TEST

// ---- etcd goes back ----

static void put_record(enum record_kind kind, const char *name, const union record_value *value)
{
    struct record_key key = record_key_of(kind, name);
    char text[RECORD_KEY_SIZE], *encoded = record_encode(kind, value, 0);
    record_key_format(&key, text);
    model_etcd_put(&test.model, text, encoded);
    free(encoded);
    ck_assert_int_eq(get(text, (char[100]){0}), STORE_OK); // the member has it
}

// Writes a new record by the member.
static enum store_status put_new_record(enum record_kind kind, const char *name,
                                        const union record_value *value)
{
    struct record_key key = record_key_of(kind, name);
    char text[RECORD_KEY_SIZE], *encoded = record_encode(kind, value, 0);
    record_key_format(&key, text);
    enum store_status status = put_new(text, encoded);
    free(encoded);
    return status;
}

static enum store_status put_owner(const char *uuid, enum owner_stage stage, uint64_t epoch)
{
    union record_value value = {.owner = {.stage = stage, .epoch = epoch, .host = "h1"}};
    return put_new_record(RECORD_OWNER, uuid, &value);
}

static void be_a_cluster_of(int hosts)
{
    union record_value value;
    settings_default(&value.settings);
    value.settings.lease_ns = LEASE;
    put_record(RECORD_SETTINGS, "", &value);
    for (int i = 1; i <= hosts; i++) {
        char name[8];
        snprintf(name, sizeof(name), "h%d", i);
        value = (union record_value){.host_status = {.incarnation = 1}};
        put_record(RECORD_HOST_STATUS, name, &value);
    }
}

static struct etcd_change remembered(void)
{
    struct etcd_memory memory;
    struct error err = {0};
    (void)etcd_memory_open(&memory, test.directory, &err);
    etcd_memory_close(&memory);
    return memory.saved;
}

// The member ends, and refuses to start from then on, even if nothing is still missing.
static void refuses_for_good(void)
{
    struct error err = {0};
    await_member_end();
    ck_assert_int_eq(atomic_load(&test.stopped), EUCLEAN);
    stop_member();
    ck_assert_int_eq(try_start(&err), -EUCLEAN);
    ck_assert_ptr_nonnull(strstr(err.message, "etcd lost changes"));
    ck_assert_int_eq(uv_loop_close(&test.loop), 0);
    char path[100];
    snprintf(path, sizeof(path), "%s/etcd-revision", test.directory);
    ck_assert_int_eq(unlink(path), 0); // for the end of the test
    start_member();
}

// The other hosts learn of a loss that they can't see, even if the first attempts to write the note
// fail. Here a host without a memory is one of them.
START_TEST(test_a_loss_stops_all_hosts)
{
    be_a_cluster_of(1); // which needn't wait after an interruption
    ck_assert_int_eq(put_owner("u", OWNER_STARTED, 1), STORE_OK);
    uint64_t past = revision_of_etcd();
    ck_assert_int_eq(put_new("b", "1"), STORE_OK);
    MODEL_SET(&test.model, test.model.lose_requests = 2);
    model_etcd_go_back(&test.model, past);
    refuses_for_good();
    ck_assert_uint_eq(test.model.lose_requests, 0);
    ck_assert_int_eq(put_new("c", "1"), STORE_OK);
    ck_assert_int_eq(put_owner("v", OWNER_ASSIGNED, 1), STORE_OK);
    ck_assert_int_eq(put_owner("w", OWNER_STARTED, 1), STORE_UNKNOWN);
    union record_value fence = {.host_status = {.incarnation = 1, .fenced = true}};
    ck_assert_int_eq(put_new_record(RECORD_HOST_STATUS, "h2", &fence), STORE_UNKNOWN);
}
END_TEST

// "h2" may run machines whose starts etcd has lost, and doesn't ask "h1", which has just returned.
START_TEST(test_a_new_member_starts_nothing_until_it_is_known)
{
    union record_value value;
    be_a_cluster_of(2);
    settings_default(&value.settings);
    value.settings.failsafe = FAILSAFE_ON;
    put_record(RECORD_SETTINGS, "", &value);
    put_record(RECORD_HOST_STATUS, "h1", &(union record_value){.host_status.incarnation = 2});
    value.renewal = (struct renewal_record){.settings_mod = 1, .seen = revision_of_etcd()};
    put_record(RECORD_RENEWAL, "h2", &value);
    ck_assert_int_eq(put_owner("u", OWNER_STARTED, 1), STORE_UNKNOWN);
    value.renewal.previous = revision_of_etcd();
    put_record(RECORD_RENEWAL, "h2", &value);
    ck_assert_int_eq(put_owner("u", OWNER_STARTED, 1), STORE_OK);
}
END_TEST

START_TEST(test_a_lost_change_is_noticed)
{
    ck_assert_int_eq(put_new("a", "1"), STORE_OK);
    uint64_t past = revision_of_etcd();
    ck_assert_int_eq(put_new("b", "1"), STORE_OK);
    model_etcd_go_back(&test.model, past);
    refuses_for_good();
}
END_TEST

// Only the file knows of the lost change, because the host was off.
START_TEST(test_a_change_that_was_lost_while_the_host_was_off_is_noticed)
{
    be_a_cluster_of(1);
    uint64_t past = revision_of_etcd();
    ck_assert_int_eq(put_owner("u", OWNER_STARTED, 1), STORE_OK);
    stop_member();
    model_etcd_go_back(&test.model, past);
    start_member();
    refuses_for_good();
}
END_TEST

// Others write as many changes as were lost, before this host has contact again.
START_TEST(test_other_changes_in_place_of_lost_ones_are_noticed)
{
    ck_assert_int_eq(put_new("a", "1"), STORE_OK);
    uint64_t past = revision_of_etcd();
    ck_assert_int_eq(put_new("b", "1"), STORE_OK);
    pthread_mutex_lock(&test.model.lock);
    test.model.watches_hang = true;
    pthread_mutex_unlock(&test.model.lock);
    model_etcd_go_back(&test.model, past);
    model_etcd_put(&test.model, "c", "1");
    model_etcd_put(&test.model, "d", "1");
    MODEL_SET(&test.model, test.model.watches_hang = false);
    refuses_for_good();
}
END_TEST

// The host is restarted immediately after it was allowed to run a machine. It knows that all the
// same.
START_TEST(test_a_right_is_remembered_after_a_crash)
{
    be_a_cluster_of(1);
    for (uint64_t epoch = 1; epoch < 6; epoch++) {
        char uuid[16];
        snprintf(uuid, sizeof(uuid), "u%lu", epoch);
        ck_assert_int_eq(put_owner(uuid, OWNER_STARTED, epoch), STORE_OK);
        ck_assert_uint_ge(remembered().revision, revision_of_etcd());
    }
    uint64_t before = remembered().revision;
    ck_assert_int_eq(put_new("a", "1"), STORE_OK); // no right: no write to the disk
    ck_assert_uint_eq(remembered().revision, before);
}
END_TEST

// A host that has just started, or whose watch was interrupted, doesn't know what others have done
// meanwhile, and etcd may have forgotten it.
START_TEST(test_no_machine_starts_after_an_interruption)
{
    uint64_t began = clock_boottime_ns();
    be_a_cluster_of(2);
    MODEL_SET(&test.model, test.model.watch_run++);
    ck_assert_int_eq(put_new("a", "1"), STORE_OK);
    ck_assert_int_eq(put_owner("u", OWNER_STARTED, 1), STORE_UNKNOWN);
    ck_assert_int_eq(put_owner("v", OWNER_ASSIGNED, 1), STORE_OK);
    AWAIT_WHILE (put_owner("u", OWNER_STARTED, 1) != STORE_OK)
        usleep(10000);
    ck_assert_uint_ge(clock_boottime_ns() - began, LEASE);
    ck_assert_int_eq(put_owner("w", OWNER_STARTED, 1), STORE_OK);
}
END_TEST

// ---- the file ----

static int open_text(const char *text, struct etcd_memory *memory)
{
    char path[100];
    struct error err = {0};
    snprintf(path, sizeof(path), "%s/etcd-revision", test.directory);
    FILE *file = fopen(path, "we");
    fputs(text, file);
    fclose(file);
    return etcd_memory_open(memory, test.directory, &err);
}

START_TEST(test_memory)
{
    struct etcd_memory memory;
    struct error err = {0};
    snprintf(test.directory, sizeof(test.directory), "/tmp/ferry-unit-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(test.directory));
    ck_assert_int_eq(etcd_memory_open(&memory, test.directory, &err), 0);
    ck_assert_uint_eq(memory.saved.revision, 0);
    ck_assert_int_eq(etcd_memory_save(&memory, (struct etcd_change){7, UINT64_MAX}, &err), 0);
    ck_assert_int_eq(etcd_memory_save(&memory, (struct etcd_change){6, 1}, &err), 0); // older
    etcd_memory_close(&memory);
    ck_assert_uint_eq(remembered().revision, 7);
    ck_assert_uint_eq(remembered().tag, UINT64_MAX);
    ck_assert_int_eq(open_text("12 34\n", &memory), 0); // without the third word
    ck_assert_uint_eq(memory.saved.tag, 34);
    ck_assert_int_eq(etcd_memory_save(&memory, (struct etcd_change){13, 2}, &err), 0);
    ck_assert_int_eq(etcd_memory_note_loss(&memory, &err), 0);
    ck_assert_int_eq(etcd_memory_save(&memory, (struct etcd_change){14, 2}, &err), 0);
    etcd_memory_close(&memory);
    ck_assert_int_eq(etcd_memory_open(&memory, test.directory, &err), -EUCLEAN);
    ck_assert_uint_eq(memory.saved.revision, 14);
    etcd_memory_close(&memory);
    ck_assert_int_eq(open_text("", &memory), 0);
    ck_assert_uint_eq(memory.saved.revision, 0);
    etcd_memory_close(&memory);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("member with etcd");
    TCase *tc = tcase_create("member with etcd"), *file = tcase_create("etcd-revision");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_test(tc, test_writes_and_reads);
    tcase_add_test(tc, test_a_write_without_an_answer_is_unknown);
    tcase_add_test(tc, test_a_read_takes_no_earlier_answer);
    tcase_add_test(tc, test_a_read_waits_for_its_own_question);
    tcase_add_test(tc, test_another_change_in_place_of_a_write_is_no_answer);
    tcase_add_test(tc, test_a_change_that_was_lost_while_the_host_was_off_is_noticed);
    tcase_add_test(tc, test_an_old_state_is_no_answer);
    tcase_add_test(tc, test_a_write_counts_when_the_watch_has_it);
    tcase_add_test(tc, test_a_failed_removal_of_a_token_is_repeated);
    tcase_add_test(tc, test_a_loss_stops_all_hosts);
    tcase_add_test(tc, test_a_new_member_starts_nothing_until_it_is_known);
    tcase_add_test(tc, test_a_lost_change_is_noticed);
    tcase_add_test(tc, test_other_changes_in_place_of_lost_ones_are_noticed);
    tcase_add_test(tc, test_a_right_is_remembered_after_a_crash);
    tcase_add_test(tc, test_no_machine_starts_after_an_interruption);
    tcase_add_test(file, test_memory);
    suite_add_tcase(suite, tc);
    suite_add_tcase(suite, file);
    return run_suite(suite);
}
