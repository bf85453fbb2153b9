// What a client host may read, write and watch in the store; and the file by which it knows whom to
// ask.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cluster/member/client_host_file.h"
#include "cluster/member/client_hosts.h"
#include "cluster/member/member.h"
#include "cluster/member/watch_filter.h"
#include "tests/unit/run_suite.h"

static const struct tls_subject who = {.name = "h4", .id = "44", .unit = MEMBER_UNIT_CLIENT_HOST};

static struct store_bytes text(const char *key)
{
    return store_string(key);
}

static bool may(struct store_op op)
{
    struct store_txn txn = {.then = &op, .then_count = 1};
    struct store_txn other = {.otherwise = &op, .otherwise_count = 1};
    bool answer = client_host_may_txn(&who, &txn);
    ck_assert_int_eq(client_host_may_txn(&who, &other), answer);
    return answer;
}

START_TEST(it_writes_what_an_agent_does)
{
    static const char *const good[] = {
        "ferry/lives/h4",     "ferry/renewals/h4", "ferry/owners/a",     "ferry/states/a",
        "ferry/machines/a",   "ferry/names/web",   "ferry/tombstones/a", "ferry/requests/a",
        "ferry/holders/d/h4", "ferry/orders/h4/d"};
    static const char *const bad[] = {"ferry/settings",
                                      "ferry/tokens/a",
                                      "ferry/holders/h4/h1",
                                      "ferry/orders/h1/h4",
                                      "ferry/refused/a",
                                      "ferry/manager",
                                      "ferry/hosts/h1",
                                      "ferry/hosts/h44",
                                      "ferry/hosts/h",
                                      "ferry/lives/h1",
                                      "ferry/renewals/h1",
                                      "ferry/",
                                      "ferry/others/a",
                                      "ferr",
                                      "key",
                                      "ferry0",
                                      "ferry/hosts/"};
    for (size_t i = 0; i < sizeof(good) / sizeof(good[0]); i++) {
        ck_assert(may((struct store_op){.kind = STORE_PUT, .key = text(good[i])}));
        ck_assert(may((struct store_op){.kind = STORE_DELETE, .key = text(good[i])}));
        ck_assert(!may((struct store_op){.kind = STORE_DELETE,
                                         .key = text(good[i]),
                                         .span = STORE_UNTIL,
                                         .end = text("ferry0")}));
        ck_assert(!may(
            (struct store_op){.kind = STORE_DELETE, .key = text(good[i]), .span = STORE_REST}));
    }
    ck_assert(may((struct store_op){.kind = STORE_PUT, .key = text("ferry/hosts/h4")}));
    ck_assert(!may((struct store_op){.kind = STORE_DELETE, .key = text("ferry/hosts/h4")}));
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++) {
        ck_assert_msg(!may((struct store_op){.kind = STORE_PUT, .key = text(bad[i])}), "%s",
                      bad[i]);
        ck_assert(!may((struct store_op){.kind = STORE_DELETE, .key = text(bad[i])}));
    }
}
END_TEST

START_TEST(it_keeps_what_others_decide)
{
    char limits[] = "{\"machines\": 2, \"networks\": \"internet\"}";
    char same[] = "{\"networks\":\"internet\",\"machines\":2}";
    char more[] = "{\"machines\": 2, \"networks\": \"host\"}";
    const union record_value tenant = {.tenant = {.limits = limits}};
    const union record_value counted = {.tenant = {.changes = 7, .limits = same}};
    const union record_value raised = {.tenant = {.limits = more}};
    const union record_value own = {.audit = {.host = "h4"}}, others = {.audit = {.host = "h1"}};
    ck_assert(client_host_may_replace(&who, RECORD_TENANT, &tenant, &counted));
    ck_assert(!client_host_may_replace(&who, RECORD_TENANT, &tenant, &raised));
    ck_assert(!client_host_may_replace(&who, RECORD_TENANT, NULL, &tenant));
    ck_assert(client_host_may_replace(&who, RECORD_AUDIT, NULL, &own));
    ck_assert(client_host_may_replace(&who, RECORD_AUDIT, &own, &own));
    ck_assert(!client_host_may_replace(&who, RECORD_AUDIT, &others, &own));
    ck_assert(!client_host_may_replace(&who, RECORD_REFUSAL, NULL, &others));
    const union record_value client = {.host = {.client = true, .certificate = "id:44"}};
    const union record_value member = {.host = {.certificate = "id:44"}};
    const union record_value posing = {.host = {.client = true, .certificate = "id:11"}};
    ck_assert(!client_host_may_replace(&who, RECORD_HOST, &client, &posing));
    ck_assert(client_host_may_replace(&who, RECORD_HOST, NULL, &client));
    ck_assert(client_host_may_replace(&who, RECORD_HOST, &member, &client)); // it was one before
    ck_assert(!client_host_may_replace(&who, RECORD_HOST, NULL, &member));
    ck_assert(!client_host_may_replace(&who, RECORD_HOST, &client, &member));
    const union record_value image = {.image = {.list = "a"}}, changed = {.image = {.list = "b"}};
    const union record_value named = {.image = {.list = "a", .name = "n"}};
    ck_assert(client_host_may_replace(&who, RECORD_IMAGE, NULL, &image));
    ck_assert(client_host_may_replace(&who, RECORD_IMAGE, &image, &named));
    ck_assert(!client_host_may_replace(&who, RECORD_IMAGE, &image, &changed));
    ck_assert(!may((struct store_op){.kind = STORE_DELETE, .key = text("ferry/images/d")}));
}
END_TEST

START_TEST(it_reads_the_records_alone)
{
    static const struct {
        const char *key;
        enum store_span span;
        const char *end;
        bool good;
    } ranges[] = {
        {"ferry/hosts/h1", STORE_ONE, "", true},  {"ferry/settings", STORE_ONE, "", true},
        {"ferry/", STORE_UNTIL, "ferry0", true},  {"ferry/a", STORE_UNTIL, "ferry/b", true},
        {"ferry/", STORE_UNTIL, "ferry1", false}, {"ferry/", STORE_UNTIL, "ferry0a", false},
        {"ferry/", STORE_REST, "", false},        {"a", STORE_UNTIL, "ferry/b", false},
        {"ferry", STORE_UNTIL, "ferry0", false},  {"secret", STORE_ONE, "", false},
    };
    for (size_t i = 0; i < sizeof(ranges) / sizeof(ranges[0]); i++) {
        struct store_op op = {.kind = STORE_RANGE,
                              .key = text(ranges[i].key),
                              .span = ranges[i].span,
                              .end = text(ranges[i].end)};
        ck_assert_msg(may(op) == ranges[i].good, "%s", ranges[i].key);
        ck_assert_int_eq(client_host_may_watch(&who, op.key, op.span, op.end, NULL),
                         ranges[i].good);
        ck_assert_int_eq(client_host_may_watch(&who, op.key, op.span, op.end, "h4"),
                         ranges[i].good);
        ck_assert(!client_host_may_watch(&who, op.key, op.span, op.end, "host"));
    }
    // A compare reveals something as well.
    struct store_compare compare = {.key = text("secret")};
    struct store_txn txn = {.compares = &compare, .compare_count = 1};
    ck_assert(!client_host_may_txn(&who, &txn));
    compare.key = text("ferry/lives/h1");
    ck_assert(client_host_may_txn(&who, &txn));
}
END_TEST

START_TEST(it_asks_nothing_else)
{
    static const enum protocol_request good[] = {
        REQUEST_TXN,     REQUEST_WATCH,  REQUEST_WATCH_CANCEL, REQUEST_PROGRESS,   REQUEST_STATUS,
        REQUEST_MEMBERS, REQUEST_ACCESS, REQUEST_HOST_RENEW,   REQUEST_ACCESS_WAIT};
    for (int kind = 0; kind < 64; kind++) {
        bool expected = false;
        for (size_t i = 0; i < sizeof(good) / sizeof(good[0]); i++)
            expected = expected || (int)good[i] == kind;
        ck_assert_msg(client_host_may_ask((enum protocol_request)kind) == expected, "%d", kind);
    }
}
END_TEST

// Asks for the part of h4 in a store with `count` machines of that host. Their owner records have
// `size` bytes. Returns the bytes that were written before the member gave up, or 0 if it didn't.
static size_t wasted_for_filter(unsigned count, size_t size, const char *fields)
{
    struct mvcc mvcc;
    struct watch_filter filter;
    struct filter_index index = {0};
    struct byte_writer w;
    struct byte_reader request;
    char key[RECORD_KEY_SIZE], *value = malloc(size);
    memset(value, ' ', size);
    value[sprintf(value, "{\"v\":1,%s,\"incarnation\":1,\"epoch\":1}", fields)] = ' ';
    mvcc_init(&mvcc);
    for (unsigned i = 0; i < count; i++, mvcc.revision++) {
        snprintf(key, sizeof(key), "ferry/owners/00000000-0000-4000-8000-%012u", i);
        ck_assert_int_eq(mvcc_put(&mvcc, mvcc.revision + 1, 0, text(key),
                                  (struct store_bytes){(uint8_t *)value, size}, 0, NULL),
                         0);
    }
    byte_writer_init(&w);
    byte_writer_string(&w, "h4");
    byte_reader_init(&request, w.data, w.length);
    ck_assert(watch_filter_decode(&filter, &request));
    byte_writer_reset(&w);
    watch_filter_write_state(&filter, &mvcc, &index, &w);
    filter_index_clear(&index);
    size_t wasted = filter.failed ? w.length : 0;
    ck_assert(filter.failed || watch_filter_bytes(&filter) >= count * UUID_TEXT_SIZE);
    watch_filter_free(&filter);
    byte_writer_free(&w);
    mvcc_free(&mvcc);
    free(value);
    return wasted;
}

START_TEST(its_filter_costs_little)
{
    static const char own[] = "\"stage\":\"started\",\"host\":\"h4\"";
    static const struct {
        unsigned count;
        size_t size;
        const char *fields;
        size_t most;
    } refused[] = {
        {1, FILTER_RECORD_MAX + 1, own, 2 * FILTER_RECORD_MAX},
        {500, FILTER_RECORD_MAX, own, 3 << 20},
        {4000, 200, own, 2048 * 320},
        {1500, FILTER_RECORD_MAX, "\"stage\":\"switching\"", 17 << 20},
    };
    ck_assert_uint_eq(wasted_for_filter(2000, 1000, own), 0);
    for (size_t i = 0; i < sizeof(refused) / sizeof(refused[0]); i++) {
        size_t wasted = wasted_for_filter(refused[i].count, refused[i].size, refused[i].fields);
        ck_assert_msg(wasted && wasted <= refused[i].most, "%zu: %zu bytes", i, wasted);
    }
}
END_TEST

enum { FEW_HOSTS = 6, FEW_MACHINES = 12 };

// Writes or removes a random record of a host or a machine.
static void change_at_random(struct mvcc *mvcc, unsigned *seed)
{
    static const enum record_kind kinds[] = {RECORD_HOST, RECORD_HOST_STATUS, RECORD_OWNER,
                                             RECORD_OWNER, RECORD_TOMBSTONE};
    struct record record = {.key.kind = kinds[rand_r(seed) % 5]};
    struct owner_record *owner = &record.value.owner;
    struct cleanup_hosts *left = NULL;
    char key[RECORD_KEY_SIZE], value[4096] = "{";
    sprintf(record.key.name, "h%d", rand_r(seed) % FEW_HOSTS);
    if (record.key.kind == RECORD_HOST) {
        record.value.host.client = rand_r(seed) % 4;
    } else if (record.key.kind == RECORD_TOMBSTONE) {
        left = &record.value.tombstone.pending_cleanup;
    } else if (record.key.kind == RECORD_OWNER) {
        left = &owner->pending_cleanup;
        owner->migration.stage = rand_r(seed) % 4 ? MIGRATION_NONE : MIGRATION_SWITCHING;
        sprintf(owner->host, "h%d", rand_r(seed) % FEW_HOSTS);
        sprintf(owner->migration.target, "h%d", rand_r(seed) % FEW_HOSTS);
    }
    if (left) {
        sprintf(record.key.name, "00000000-0000-4000-8000-%012d", rand_r(seed) % FEW_MACHINES);
        sprintf(left->hosts[0].host, "h%d", rand_r(seed) % FEW_HOSTS);
        left->count = (unsigned)rand_r(seed) % 2;
    }
    // More texts than the index takes from one record.
    for (int i = rand_r(seed) % 8 ? 0 : 40; i > 0; i--)
        sprintf(value + strlen(value), "\"field%d\":\"text%d\",", i, i);
    char *encoded = record_encode(record.key.kind, &record.value, 0);
    snprintf(value + strlen(value), sizeof(value) - strlen(value), "%s", encoded + 1);
    free(encoded);
    record_key_format(&record.key, key);
    struct mvcc_key *old = mvcc_find(mvcc, text(key));
    mvcc->revision++;
    ck_assert(0 == (mvcc_newest(old) && rand_r(seed) % 3 == 0
                        ? mvcc_delete(mvcc, mvcc->revision, 0, old)
                        : mvcc_put(mvcc, mvcc->revision, 0, text(key), text(value), 0, NULL)));
}

// Compares the part of a host with what a search of all records finds.
static void check_filter(const struct mvcc *mvcc, struct filter_index *index, const char *host)
{
    struct watch_filter filter = {.hosts = json_object(), .machines = json_object()};
    json_auto_t *machines = json_object();
    struct record_key parsed;
    struct byte_writer w;
    snprintf(filter.host, sizeof(filter.host), "%s", host);
    byte_writer_init(&w);
    watch_filter_write_state(&filter, mvcc, index, &w);
    ck_assert(!filter.failed);
    for (const struct mvcc_key *key = NULL; (key = mvcc_next(mvcc, text(RECORD_PREFIX), key));) {
        const struct mvcc_version *version = mvcc_newest(key);
        char host_key[RECORD_KEY_SIZE];
        ck_assert_int_eq(record_key_parse(key->key, &parsed), 0);
        sprintf(host_key, "%s%s", record_kind_prefix(RECORD_HOST), parsed.name);
        if (parsed.kind == RECORD_HOST || parsed.kind == RECORD_HOST_STATUS)
            ck_assert(stored_host_is_client(mvcc_newest(mvcc_find(mvcc, text(host_key)))) ||
                      json_object_get(filter.hosts, parsed.name));
        else if (stored_record_names(version, host))
            json_object_set_new(machines, parsed.name, json_true());
        if (stored_owner_is_switching(version))
            ck_assert(memmem(w.data, w.length, key->key.data, key->key.length));
    }
    ck_assert(json_equal(machines, filter.machines));
    watch_filter_free(&filter);
    byte_writer_free(&w);
}

START_TEST(its_filter_is_complete_after_any_changes)
{
    struct filter_index index = {0};
    struct mvcc mvcc;
    unsigned seed = 1;
    char host[16];
    mvcc_init(&mvcc);
    for (int round = 0; round < 2000; round++) {
        struct filter_index fresh = {0};
        for (int changes = rand_r(&seed) % (round % 10 ? 8 : 80); changes > 0; changes--) {
            change_at_random(&mvcc, &seed);
            if (rand_r(&seed) % 40 == 0)
                mvcc.compacted = mvcc.revision - (unsigned)rand_r(&seed) % 2;
            mvcc_prune(&mvcc, 3);
        }
        sprintf(host, "h%d", round % FEW_HOSTS);
        check_filter(&mvcc, &index, host);
        // Nothing stays in the index that a new one wouldn't have.
        ck_assert(filter_index_update(&fresh, &mvcc) && json_equal(index.by_name, fresh.by_name) &&
                  json_equal(index.for_all, fresh.for_all) &&
                  json_equal(index.members, fresh.members));
        filter_index_clear(&fresh);
    }
    filter_index_clear(&index);
    mvcc_free(&mvcc);
}
END_TEST

// Passes the changes after a revision to the part. Returns how many of them a watch would skip.
static unsigned follow_changes(struct watch_filter *filter, const struct mvcc *mvcc, uint64_t after)
{
    struct byte_writer w = {0};
    struct changed_names changed;
    unsigned skipped = 0;
    ck_assert(changed_names_read(&changed, mvcc, after));
    for (size_t at = mvcc_event_find(mvcc, after + 1); at < mvcc->event_count; at++) {
        const struct mvcc_event *event = mvcc_event_at(mvcc, at);
        bool skips = watch_filter_next_change(filter, &changed, event->revision) > event->revision;
        ck_assert(watch_filter_write_change(filter, mvcc, event, &w) == 0 || !skips);
        skipped += skips;
    }
    ck_assert(!filter->failed);
    byte_writer_free(&w);
    free(changed.items);
    return skipped;
}

static void put_record_of_any_kind(struct mvcc *mvcc, unsigned *seed)
{
    struct record_key key = {.kind = (enum record_kind)(rand_r(seed) % RECORD_KINDS)};
    char formatted[RECORD_KEY_SIZE];
    const char *prefix = record_kind_prefix(key.kind);
    if (key.kind == RECORD_OWNER || key.kind == RECORD_TOMBSTONE || key.kind == RECORD_MANAGER)
        return;
    if (key.kind == RECORD_MACHINE || key.kind == RECORD_STATE)
        sprintf(key.name, "00000000-0000-4000-8000-%012d", rand_r(seed) % FEW_MACHINES);
    else if (prefix[strlen(prefix) - 1] == '/')
        sprintf(key.name, "h%d%s", rand_r(seed) % FEW_HOSTS,
                key.kind == RECORD_IMAGE_JOB ? "/image" : "");
    record_key_format(&key, formatted);
    ck_assert_int_eq(mvcc_put(mvcc, ++mvcc->revision, 0, text(formatted), text("{}"), 0, NULL), 0);
}

// A watch skips the changes that are no news for its part. That must lose nothing.
START_TEST(its_filter_has_news_when_it_gets_events)
{
    unsigned seed = 1, skipped = 0;
    for (int round = 0; round < 400; round++) {
        struct watch_filter filter = {
            .host = "h1", .hosts = json_object(), .machines = json_object()};
        struct filter_index index = {0};
        struct byte_writer w = {0};
        struct changed_names changed;
        struct mvcc mvcc;
        mvcc_init(&mvcc);
        for (int changes = round % 30; changes > 0; changes--)
            change_at_random(&mvcc, &seed);
        watch_filter_write_state(&filter, &mvcc, &index, &w);
        for (int step = 0; step < 30; step++) {
            uint64_t before = mvcc.revision;
            for (int changes = step % 5 ? 1 : 3; changes > 0; changes--)
                (rand_r(&seed) % 2 ? change_at_random : put_record_of_any_kind)(&mvcc, &seed);
            skipped += follow_changes(&filter, &mvcc, before);
        }
        // Changes that are compacted may have been about anything.
        mvcc.compacted = mvcc.revision;
        mvcc_prune(&mvcc, SIZE_MAX);
        ck_assert(!changed_names_read(&changed, &mvcc, mvcc.revision - 1));
        byte_writer_free(&w);
        filter_index_clear(&index);
        watch_filter_free(&filter);
        mvcc_free(&mvcc);
    }
    ck_assert_uint_gt(skipped, 4000);
}
END_TEST

// A stolen client host fills owner records with names. The index stops growing, and still finds the
// machine of a host whose name came too late for it.
START_TEST(it_cannot_blow_up_the_index)
{
    enum { NAMES_MAX = 1 << 17, NAMES_EACH = 20 };
    static const char late[] = "ferry/owners/11111111-0000-4000-8000-000000000000";
    static const char owner[] =
        "{\"v\":1,\"stage\":\"started\",\"host\":\"h4\",\"incarnation\":1,\"epoch\":1}";
    struct filter_index index = {0};
    struct mvcc mvcc;
    char key[RECORD_KEY_SIZE], value[NAMES_EACH * 16];
    mvcc_init(&mvcc);
    for (int i = 0; i < NAMES_MAX / NAMES_EACH + 10; i++) {
        sprintf(key, "ferry/owners/00000000-0000-4000-8000-%012d", i);
        for (int n = 0, at = 0; n < NAMES_EACH; n++)
            at += sprintf(value + at, "\"n%d\",", i * NAMES_EACH + n);
        ck_assert_int_eq(mvcc_put(&mvcc, ++mvcc.revision, 0, text(key), text(value), 0, NULL), 0);
    }
    ck_assert_int_eq(mvcc_put(&mvcc, ++mvcc.revision, 0, text(late), text(owner), 0, NULL), 0);
    check_filter(&mvcc, &index, "h4");
    ck_assert_uint_eq(json_object_size(index.by_name), NAMES_MAX);
    ck_assert_ptr_nonnull(json_object_get(index.for_all, late));
    ck_assert_int_eq(mvcc_delete(&mvcc, ++mvcc.revision, 0, mvcc_find(&mvcc, text(late))), 0);
    ck_assert(filter_index_update(&index, &mvcc));
    ck_assert_ptr_null(json_object_get(index.for_all, late));
    filter_index_clear(&index);
    mvcc_free(&mvcc);
}
END_TEST

START_TEST(its_file)
{
    char directory[] = "/tmp/ferry-client-host-XXXXXX", path[64];
    struct client_host_file file = {.id = 0x123, .cluster = {1, 0xfe}}, back;
    struct error err = {0};
    static const char *const damaged[] = {
        "",
        "ferry-client-host 2\ncluster 01fe0000000000000000000000000000\nid "
        "0000000000000123\nmember a:1\n",
        "ferry-client-host 1\nid 0000000000000123\nmember a:1\n",
        "ferry-client-host 1\ncluster 01fe\nid 0000000000000123\nmember a:1\n",
        "ferry-client-host 1\ncluster 01fe0000000000000000000000000000\nid 12x\nmember a:1\n",
        "ferry-client-host 1\ncluster 01fe0000000000000000000000000000\nid "
        "0000000000000000\nmember a:1\n",
        "ferry-client-host 1\ncluster 01fe0000000000000000000000000000\nid 0000000000000123\n",
    };
    ck_assert_ptr_nonnull(mkdtemp(directory));
    ck_assert(!client_host_file_exists(directory));
    client_host_file_add(&file, "10.0.0.1:7001");
    client_host_file_add(&file, "two,addresses:1"); // not in a list with commas
    client_host_file_add(&file, "a\nmember b:1");
    client_host_file_add(&file, "");
    client_host_file_add(&file, "[::1]:7001");
    ck_assert_uint_eq(file.count, 2);
    ck_assert_int_eq(client_host_file_save(&file, directory, &err), 0);
    ck_assert(client_host_file_exists(directory));
    ck_assert_int_eq(client_host_file_load(&back, directory, &err), 0);
    ck_assert_mem_eq(&back, &file, sizeof(file));
    while (file.count < CLIENT_HOST_MEMBERS)
        client_host_file_add(&file, "10.0.0.1:7001");
    client_host_file_add(&file, "10.0.0.1:7001");
    ck_assert_uint_eq(file.count, CLIENT_HOST_MEMBERS);
    snprintf(path, sizeof(path), "%s/client-host", directory);
    for (size_t i = 0; i < sizeof(damaged) / sizeof(damaged[0]); i++) {
        FILE *out = fopen(path, "w");
        ck_assert(out && fputs(damaged[i], out) >= 0 && fclose(out) == 0);
        ck_assert_msg(client_host_file_load(&back, directory, &err) < 0, "%zu", i);
        ck_assert_ptr_nonnull(strstr(err.message, "rejoin"));
    }
    unlink(path);
    rmdir(directory);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("client_hosts");
    TCase *tests = tcase_create("client_hosts");
    tcase_add_test(tests, it_writes_what_an_agent_does);
    tcase_add_test(tests, it_keeps_what_others_decide);
    tcase_add_test(tests, it_reads_the_records_alone);
    tcase_add_test(tests, it_asks_nothing_else);
    tcase_add_test(tests, its_filter_costs_little);
    tcase_add_test(tests, its_filter_is_complete_after_any_changes);
    tcase_add_test(tests, its_filter_has_news_when_it_gets_events);
    tcase_add_test(tests, it_cannot_blow_up_the_index);
    tcase_add_test(tests, its_file);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
