// Records of the cluster: values and keys there and back, what isn't one, views, and which hosts
// still have to clean up.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/records/pending_cleanup.h"
#include "cluster/records/tombstones.h"
#include "tests/unit/run_suite.h"

static struct store_bytes bytes_of(const char *text)
{
    return store_string(text);
}

static const union record_value samples[RECORD_KINDS] = {
    [RECORD_SETTINGS] = {.settings = {.cluster = "c",
                                      .generation = 3,
                                      .lease_ns = 10,
                                      .stop_ns = 1,
                                      .deadline_ns = 8,
                                      .renew_ns = 2,
                                      .drift_ppm = 7}},
    [RECORD_MANAGER] = {.manager = {.host = "a", .instance = "i"}},
    [RECORD_HOST] = {.host = {.address = "10.0.0.1:7001",
                              .version = "0.3.0",
                              .cpus = 4,
                              .memory = UINT64_C(1) << 40,
                              .draining = true,
                              .facts = "{\"labels\":{\"rack\":\"1\"},\"pools\":[]}"}},
    [RECORD_HOST_STATUS] = {.host_status = {.incarnation = 5,
                                            .identity = "x",
                                            .boot_id = "b",
                                            .fenced = true,
                                            .declared_dead = true,
                                            .unreported = true}},
    [RECORD_RENEWAL] = {.renewal = {.incarnation = 5, .count = UINT32_MAX + UINT64_C(10)}},
    [RECORD_LOAD] = {.load = {.time_ms = 5, .report = "{\"cpus\":4000}"}},
    [RECORD_OVERLOAD] = {.overload = {.time_ms = 5}},
    [RECORD_MACHINE] = {.machine = {.name = "web",
                                    .tenant = "acme",
                                    .desired = DESIRED_RUNNING,
                                    .cpus = 2,
                                    .restart = CLUSTER_RESTART_NEVER,
                                    .no_ha = true,
                                    .memory = 1 << 30,
                                    .desired_version = 9,
                                    .host = "a",
                                    .migrate_to = "b",
                                    .migrate_revision = 77,
                                    .migrate_with = {300000000, 1 << 20, 200, false},
                                    .cancel_migration = "c",
                                    .config_text = "{\"kernel\":\"/k\"}",
                                    .placement = "{\"labels\":[\"web\"]}"}},
    [RECORD_OWNER] = {.owner = {.stage = OWNER_STARTED,
                                .host = "a",
                                .incarnation = 5,
                                .epoch = 12,
                                .kept_epoch = 11,
                                .unbounded = true,
                                .pending_cleanup = {.count = 2, .hosts = {{"c", 3}, {"d", 1}}},
                                .migration = {.stage = MIGRATION_SWITCHING,
                                              .id = "m",
                                              .target = "b",
                                              .target_incarnation = 2,
                                              .source = "a",
                                              .source_incarnation = 5,
                                              .address = "tcp://10.0.0.2:1",
                                              .token = "t",
                                              .tries = 3}}},
    [RECORD_STATE] = {.state = {.state = "running",
                                .host = "a",
                                .reason = "\"quoted\"",
                                .since_ms = 1,
                                .restarts = 2}},
    [RECORD_NAME] = {.uuid = {.uuid = "u"}},
    [RECORD_TOMBSTONE] = {.tombstone = {.epoch = 12,
                                        .name = "web",
                                        .tenant = "acme",
                                        .pending_cleanup = {.count = 1, .hosts = {{"a", 5}}},
                                        .reason = "host 'b' was declared dead"}},
    [RECORD_OPERATION] = {.operation = {.uuid = "u",
                                        .method = "vm.migrate",
                                        .name = "web",
                                        .host = "b",
                                        .before = "m",
                                        .desired_version = 3,
                                        .machines = 2,
                                        .state = OPERATION_FAILED,
                                        .begun_ms = 1,
                                        .finished_ms = 2,
                                        .reason = "no",
                                        .result = "{\"to\":\"b\"}"}},
    [RECORD_AUDIT] = {.audit = {.who = "token 'ci'",
                                .peer_address = "10.0.0.1:5",
                                .tenant = "acme",
                                .host = "a",
                                .method = "vm.start",
                                .target = "web",
                                .result = "done",
                                .reason = "",
                                .begun_ms = 7}},
    [RECORD_REFUSAL] = {.audit = {.who = "token 'ci'",
                                  .peer_address = "10.0.0.1:5",
                                  .tenant = "acme",
                                  .host = "a",
                                  .method = "vm.start",
                                  .target = "web",
                                  .result = "done",
                                  .reason = "",
                                  .begun_ms = 7}},
    [RECORD_IMAGE] = {.image = {.name = "debian:12",
                                .checksum = "sha512:1",
                                .distribution = "debian",
                                .user = "u",
                                .firmware = "uefi",
                                .size = 9,
                                .list = "ab",
                                .pieces = 3}},
    [RECORD_IMAGE_COPY] = {.image_copy = {.state = IMAGE_COPY_COMPLETE,
                                          .address = "a:1",
                                          .name = "n",
                                          .dropped = "b c"}},
    [RECORD_IMAGE_JOB] = {.image_job = {.reason = "no", .version = "{\"name\":\"n\"}"}},
    [RECORD_REPOSITORY] = {.repository = {.location = "/nas", .tenant = "t", .secrets_id = "s"}},
    [RECORD_SCHEDULE] = {.schedule = {.every_ms = 9, .offset_ms = 2, .keep = "7d"}},
    [RECORD_BACKUP] = {.backup = {.job = "j", .host = "h", .begun_ms = 3, .deleted_epoch = 4}},
    [RECORD_TOKEN] = {.token = {.name = "ci",
                                .role = "viewer",
                                .tenant = "acme",
                                .digest = "d",
                                .made = 1,
                                .ends = 2}},
    [RECORD_NETWORK] = {.network = {.id = 9, .subnet = "10.1.0.0/24", .nat = true, .mtu = 1350}},
    [RECORD_TENANT] = {.tenant = {.changes = 3, .limits = "{\"cpus\":4}"}},
};

static const char *text_of(enum record_kind kind, const union record_value *value)
{
    return kind == RECORD_MACHINE     ? value->machine.placement
           : kind == RECORD_HOST      ? value->host.facts
           : kind == RECORD_OPERATION ? value->operation.result
                                      : "";
}

START_TEST(test_value_round_trip)
{
    enum record_kind kind = (enum record_kind)_i;
    union record_value first, copy;
    struct error err = {0};
    char *text = record_encode(kind, &samples[kind], 1234567890123);
    ck_assert_ptr_nonnull(text);
    ck_assert_int_eq(record_decode(kind, bytes_of(text), &first, &err), 0);
    ck_assert_uint_eq(record_written_ms(bytes_of(text)),
                      kind == RECORD_RENEWAL ? 0 : 1234567890123);
    char *again = record_encode(kind, &first, 1234567890123);
    ck_assert_str_eq(text, again);
    ck_assert_str_eq(text_of(kind, &first), text_of(kind, &samples[kind]));
    ck_assert_int_eq(record_copy(kind, &first, &copy), 0);
    record_free(kind, &first);
    ck_assert_str_eq(text_of(kind, &copy), text_of(kind, &samples[kind]));
    record_free(kind, &copy);
    free(text);
    free(again);
}
END_TEST

START_TEST(test_value_every_field_is_looked_at)
{
    enum record_kind kind = (enum record_kind)_i;
    union record_value value;
    char *text = record_encode(kind, &samples[kind], 1234567890123);
    // Cut anywhere it is no JSON; a field under another name is missing or unknown, never a crash.
    for (size_t length = 0; length < strlen(text); length++)
        ck_assert_int_ne(
            record_decode(kind, (struct store_bytes){(const uint8_t *)text, length}, &value, NULL),
            0);
    for (size_t i = 0; text[i]; i++) {
        char kept = text[i];
        text[i] = '7';
        if (record_decode(kind, bytes_of(text), &value, NULL) == 0)
            record_free(kind, &value);
        text[i] = kept;
    }
    free(text);
}
END_TEST

static const struct {
    enum record_kind kind;
    const char *text, *why;
} bad_values[] = {
    {RECORD_HOST_STATUS, "[]", "not a JSON object"},
    {RECORD_HOST_STATUS,
     "{\"incarnation\":1,\"boot_id\":\"b\",\"identity\":\"x\",\"fenced\":false}",
     "unsupported record format"},
    {RECORD_HOST_STATUS,
     "{\"v\":2,\"incarnation\":1,\"boot_id\":\"b\",\"identity\":\"x\",\"fenced\":false}",
     "unsupported record format"},
    {RECORD_HOST_STATUS,
     "{\"v\":1,\"incarnation\":-1,\"boot_id\":\"b\",\"identity\":\"x\",\"fenced\":false}",
     "'incarnation'"},
    {RECORD_HOST_STATUS,
     "{\"v\":1,\"incarnation\":1,\"boot_id\":\"b\",\"identity\":\"x\",\"fenced\":1}", "'fenced'"},
    {RECORD_HOST_STATUS,
     "{\"v\":1,\"incarnation\":1,\"boot_id\":\"0123456789012345678901234567890123456\","
     "\"identity\":\"x\",\"fenced\":false}",
     "'boot_id'"},
    {RECORD_OWNER, "{\"v\":1,\"stage\":\"mine\",\"host\":\"a\",\"incarnation\":1,\"epoch\":1}",
     "'stage'"},
    {RECORD_OWNER, "{\"v\":1,\"v\":1}", "not a JSON object"},
    {RECORD_TOMBSTONE, "{\"v\":1,\"epoch\":1,\"name\":\"m\",\"left\":{}}", "'left'"},
    {RECORD_TOMBSTONE, "{\"v\":1,\"epoch\":1,\"name\":\"m\",\"left\":[{\"host\":\"a\"}]}",
     "'incarnation'"},
    {RECORD_TOMBSTONE, "{\"v\":1,\"epoch\":1,\"name\":\"m\",\"left\":[{},{},{},{},{},{},{},{},{}]}",
     "'left'"},
};

START_TEST(test_value_refused)
{
    union record_value value;
    struct error err = {0};
    ck_assert_int_ne(
        record_decode(bad_values[_i].kind, bytes_of(bad_values[_i].text), &value, &err), 0);
    ck_assert_msg(strstr(err.message, bad_values[_i].why), "%s", err.message);
}
END_TEST

START_TEST(test_unknown_fields_are_left_alone)
{
    union record_value value;
    ck_assert_int_eq(
        record_decode(RECORD_NAME, bytes_of("{\"v\":1,\"uuid\":\"u\",\"new\":[1]}"), &value, NULL),
        0);
    ck_assert_str_eq(value.uuid.uuid, "u");
}
END_TEST

// A version that knows nothing of machines without a deadline must not read them.
START_TEST(test_form_of_what_has_no_deadline)
{
    union record_value value = {.owner = {.stage = OWNER_STARTED}};
    char *text = record_encode(RECORD_OWNER, &value, 0);
    ck_assert_ptr_nonnull(strstr(text, "\"v\":1"));
    free(text);
    value.owner.unbounded = true;
    text = record_encode(RECORD_OWNER, &value, 0);
    ck_assert_ptr_nonnull(strstr(text, "\"v\":2"));
    free(text);
    // One of before has a deadline.
    ck_assert_int_eq(record_decode(RECORD_OWNER,
                                   bytes_of("{\"v\":1,\"stage\":\"started\",\"host\":\"a\","
                                            "\"incarnation\":1,\"epoch\":1}"),
                                   &value, NULL),
                     0);
    ck_assert(!value.owner.unbounded);
}
END_TEST

START_TEST(test_keys)
{
    char text[RECORD_KEY_SIZE];
    struct record_key key, back;
    for (int kind = 0; kind < RECORD_KINDS; kind++) {
        bool one = kind == RECORD_SETTINGS || kind == RECORD_MANAGER || kind == RECORD_ADDRESSING ||
                   kind == RECORD_OVERLOAD || kind == RECORD_ADMISSION;
        bool pair = kind == RECORD_IMAGE_COPY || kind == RECORD_IMAGE_JOB;
        key = record_key_of((enum record_kind)kind, one ? "" : pair ? "a/b" : "web-1");
        record_key_format(&key, text);
        ck_assert_int_eq(record_key_parse(bytes_of(text), &back), 0);
        ck_assert_int_eq(back.kind, kind);
        ck_assert_str_eq(back.name, key.name);
    }
    const char *bad[] = {"",
                         "ferry/",
                         "ferry/hosts/",
                         "ferry/hosts/a/b",
                         "ferry/holders/a",
                         "ferry/managerx",
                         "other",
                         "ferry/machines/acme/web",
                         "ferry/names//web",
                         "ferry/names/acme/",
                         "ferry/names/acme/web/x",
                         "ferry/hosts/0123456789012345678901234567890123456789012345678901234567890"
                         "1234567890123456789012345678901234567890123456789"};
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++)
        ck_assert_int_ne(record_key_parse(bytes_of(bad[i]), &back), 0);
}
END_TEST

START_TEST(test_names_of_tenants)
{
    char name[RECORD_NAME_SIZE], text[RECORD_KEY_SIZE];
    struct record_key back;
    record_name_of("", "web", name);
    ck_assert_str_eq(name, "web");
    record_name_of("acme", "web", name);
    struct record_key key = record_key_of(RECORD_NAME, name);
    record_key_format(&key, text);
    ck_assert_str_eq(text, "ferry/names/acme/web");
    ck_assert_int_eq(record_key_parse(bytes_of(text), &back), 0);
    ck_assert_str_eq(back.name, "acme/web");
}
END_TEST

// A version that knows no tenants would show their machines to everybody.
START_TEST(test_form_of_what_has_a_tenant)
{
    static const enum record_kind kinds[] = {RECORD_MACHINE, RECORD_TOMBSTONE};
    for (int i = 0; i < 2; i++) {
        union record_value value = {0};
        char *tenant = kinds[i] == RECORD_MACHINE ? value.machine.tenant : value.tombstone.tenant;
        char *text = record_encode(kinds[i], &value, 0);
        ck_assert_ptr_nonnull(strstr(text, "\"v\":1"));
        free(text);
        strcpy(tenant, "acme");
        text = record_encode(kinds[i], &value, 0);
        ck_assert_ptr_nonnull(strstr(text, "\"v\":3"));
        free(text);
    }
}
END_TEST

// The name of a deleted machine becomes free for its own tenant alone.
START_TEST(test_deletion_frees_the_tenants_name)
{
    const struct machine_entry entry = {.uuid = "u",
                                        .tombstone = {.mod = 1, .name = "web", .tenant = "acme"}};
    const struct cleanup_hosts none = {0};
    struct change change;
    change_clear(&change);
    change_delete_machine(&change, &entry, &none);
    for (unsigned i = 0; i < change.put_count; i++)
        if (change.puts[i].key.kind == RECORD_NAME)
            ck_assert_str_eq(change.puts[i].key.name, "acme/web");
}
END_TEST

START_TEST(test_view)
{
    struct record_view view;
    struct change change;
    char name[16];
    record_view_init(&view);
    for (int i = 40; i >= 0; i--) {
        change_clear(&change);
        snprintf(name, sizeof(name), "h%02d", i);
        change_put(&change, RECORD_HOST_STATUS, name)->host_status.incarnation = (uint64_t)i;
        snprintf(name, sizeof(name), "u%02d", i);
        change_put(&change, RECORD_MACHINE, name)->machine.config_text = "{}";
        ck_assert_int_eq(record_view_apply(&view, &change, 100 - (uint64_t)i), 0);
    }
    ck_assert_uint_eq(view.host_count, 41);
    ck_assert_uint_eq(view.revision, 100);
    for (int i = 0; i <= 40; i++) {
        snprintf(name, sizeof(name), "h%02d", i);
        ck_assert_str_eq(view.hosts[i].name, name);
        ck_assert_uint_eq(record_view_host(&view, name)->status.incarnation, i);
    }
    ck_assert_ptr_null(record_view_host(&view, "h41"));
    ck_assert_str_eq(record_view_machine(&view, "u07")->machine.config_text, "{}");
    change_clear(&change);
    change_remove(&change, RECORD_MACHINE, "u07");
    ck_assert_int_eq(record_view_apply(&view, &change, 101), 0);
    ck_assert_uint_eq(record_view_machine(&view, "u07")->machine.mod, 0);
    // An entry goes with the last of its records.
    struct record_key key = record_key_of(RECORD_MACHINE, "u08");
    change_clear(&change);
    change_put(&change, RECORD_STATE, "u08");
    ck_assert_int_eq(record_view_apply(&view, &change, 102), 0);
    record_view_remove(&view, &key);
    ck_assert_uint_eq(record_view_machine(&view, "u08")->machine.mod, 0);
    key.kind = RECORD_STATE;
    record_view_remove(&view, &key);
    ck_assert_ptr_null(record_view_machine(&view, "u08"));
    record_view_remove(&view, &key); // what isn't there
    ck_assert_ptr_null(record_view_machine(&view, "u08"));
    key = record_key_of(RECORD_HOST_STATUS, "h00");
    record_view_remove(&view, &key);
    ck_assert_ptr_null(record_view_host(&view, "h00"));
    ck_assert_uint_eq(view.host_count, 40);
    ck_assert_str_eq(view.hosts[0].name, "h01");
    change_clear(&change);
    change_put(&change, RECORD_HOST_STATUS, "h00");
    ck_assert_int_eq(record_view_apply(&view, &change, 103), 0);
    // It isn't known of an unknown host that it has stopped.
    struct owner_record owner = {.stage = OWNER_STARTED, .host = "h41", .incarnation = 1};
    ck_assert(!record_view_owner_is_over(&view, &owner));
    strcpy(owner.host, "h05");
    ck_assert(record_view_owner_is_over(&view, &owner)); // it has had five
    owner.incarnation = 5;
    ck_assert(!record_view_owner_is_over(&view, &owner));
    record_view_free(&view);
}
END_TEST

// Records of older versions have no pending cleanup.
START_TEST(test_tombstone_of_before)
{
    union record_value value;
    ck_assert_int_eq(record_decode(RECORD_TOMBSTONE,
                                   bytes_of("{\"v\":1,\"epoch\":3,\"name\":\"web\"}"), &value,
                                   NULL),
                     0);
    ck_assert_uint_eq(value.tombstone.pending_cleanup.count, 0);
    ck_assert_uint_eq(value.tombstone.epoch, 3);
}
END_TEST

START_TEST(test_pending_cleanup)
{
    struct record_view view;
    struct change change;
    struct cleanup_hosts pending_cleanup = {0};
    char name[4] = "h0";
    record_view_init(&view);
    change_clear(&change);
    for (int i = 0; i < 3; i++, name[1]++) {
        struct host_status_record *status =
            &change_put(&change, RECORD_HOST_STATUS, name)->host_status;
        status->incarnation = 5;
        status->fenced = i != 1;
        status->declared_dead = i == 2;
    }
    ck_assert_int_eq(record_view_apply(&view, &change, 1), 0);
    const struct owner_record owner = {
        .stage = OWNER_STARTED,
        .host = "h0",
        .incarnation = 5,
        .pending_cleanup = {.count = 1, .hosts = {{"h1", 4}}},
        .migration = {.stage = MIGRATION_DONE, .source = "h2", .source_incarnation = 5}};
    cleanup_hosts_add_owner(&view, &pending_cleanup, &owner);
    ck_assert_uint_eq(pending_cleanup.count, 3);
    ck_assert(cleanup_hosts_has(&pending_cleanup, "h1", 4) &&
              cleanup_hosts_has(&pending_cleanup, "h1", 9));
    ck_assert(!cleanup_hosts_has(&pending_cleanup, "h1", 3) &&
              !cleanup_hosts_has(&pending_cleanup, "h3", 9));
    cleanup_hosts_add(&view, &pending_cleanup, "h1", 3); // the later one stays
    cleanup_hosts_remove(&pending_cleanup, "h1", 3);
    ck_assert_uint_eq(pending_cleanup.count, 3);
    // Declared dead, and another host of that name.
    cleanup_hosts_add(&view, &pending_cleanup, "h1", 6);
    cleanup_hosts_remove_excused(&view, &pending_cleanup);
    ck_assert_uint_eq(pending_cleanup.count, 1);
    ck_assert(cleanup_hosts_has(&pending_cleanup, "h0", 5));
    // The list is full, so h1, which isn't lost, is dropped.
    cleanup_hosts_add(&view, &pending_cleanup, "h1", 5);
    for (int i = 0; i < CLEANUP_HOSTS_LIMIT - 1; i++, name[1]++) {
        change_clear(&change);
        change_put(&change, RECORD_HOST_STATUS, name)->host_status.fenced = true;
        ck_assert_int_eq(record_view_apply(&view, &change, 2), 0);
        cleanup_hosts_add(&view, &pending_cleanup, name, 1);
    }
    ck_assert_uint_eq(pending_cleanup.count, CLEANUP_HOSTS_LIMIT);
    ck_assert(cleanup_hosts_has(&pending_cleanup, "h0", 5) &&
              !cleanup_hosts_has(&pending_cleanup, "h1", 9));
    cleanup_hosts_add(&view, &pending_cleanup, "hx", 1); // and of those that are lost the first
    ck_assert(!cleanup_hosts_has(&pending_cleanup, "h0", 5) &&
              cleanup_hosts_has(&pending_cleanup, "hx", 1));
    record_view_free(&view);
}
END_TEST

START_TEST(test_a_text_that_was_cut_within_a_character)
{
    union record_value value = {0};
    strcpy(value.state.reason, "no file 'K\xc3\xb6ln', 'K\xc3");
    char *text = record_encode(RECORD_STATE, &value, 0);
    ck_assert_ptr_nonnull(text);
    ck_assert_ptr_nonnull(strstr(text, "'K?"));
    free(text);
}
END_TEST

// The machine may have arrived since, and the other cluster has removed its disks then.
START_TEST(test_an_offer_from_a_backup_keeps_its_disks)
{
    char config_text[] = "{\"disks\":[{\"path\":\"far:shop-0123abcd/disk\"}]}";
    struct machine_entry entry = {
        .uuid = "u",
        .machine = {.mod = 1, .name = "shop", .ticket = "t", .config_text = config_text},
        .owner = {.mod = 1, .host = "berlin:", .migration.stage = MIGRATION_INCOMING}};
    struct change change;
    change_clear(&change);
    ck_assert_str_eq(change_add_tombstone(&change, &entry, DELETE_PRESENT_DISKS)->files,
                     "far:shop-0123abcd\n" TOMBSTONE_DISK "far:shop-0123abcd/disk");
    entry.owner.restored = true;
    change_clear(&change);
    ck_assert_str_eq(change_add_tombstone(&change, &entry, DELETE_PRESENT_DISKS)->files,
                     TOMBSTONE_DISK "far:shop-0123abcd/disk");
}
END_TEST

// Version 0.4.0 created machines in plain directories, with `--pool /DIRECTORY`.
START_TEST(test_only_generated_disks_are_deleted)
{
    ck_assert(tombstone_deletes_disk("/srv/mail-0123abcd/disk", "mail"));
    ck_assert(tombstone_deletes_disk("all:mail-0123abcd/disk1", "mail"));
    ck_assert(tombstone_deletes_disk("all:mail-0123abcd", "mail"));
    ck_assert(!tombstone_deletes_disk("all:mail-0123abcd/mine.img", "mail"));
    ck_assert(!tombstone_deletes_disk("all:web-0123abcd/disk", "mail"));
    ck_assert(!tombstone_deletes_disk("/srv/disk", "mail"));
    ck_assert(!tombstone_deletes_disk("/disk", "mail"));
}
END_TEST

// That host can't be removed. No manager takes a machine from a host without a status record.
START_TEST(test_a_machine_that_is_handed_over_needs_its_host)
{
    struct owner_record owner = {.host = "paris:",
                                 .migration = {.stage = MIGRATION_DONE, .source = "h1"}};
    ck_assert_str_eq(owner_responsible_host(&owner), "h1");
    strcpy(owner.host, "h2");
    ck_assert_str_eq(owner_responsible_host(&owner), "h2");
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("records");
    TCase *tc = tcase_create("records");
    tcase_add_loop_test(tc, test_value_round_trip, 0, RECORD_KINDS);
    tcase_add_loop_test(tc, test_value_every_field_is_looked_at, 0, RECORD_KINDS);
    tcase_add_loop_test(tc, test_value_refused, 0, sizeof(bad_values) / sizeof(bad_values[0]));
    tcase_add_test(tc, test_unknown_fields_are_left_alone);
    tcase_add_test(tc, test_form_of_what_has_no_deadline);
    tcase_add_test(tc, test_form_of_what_has_a_tenant);
    tcase_add_test(tc, test_keys);
    tcase_add_test(tc, test_names_of_tenants);
    tcase_add_test(tc, test_deletion_frees_the_tenants_name);
    tcase_add_test(tc, test_an_offer_from_a_backup_keeps_its_disks);
    tcase_add_test(tc, test_a_machine_that_is_handed_over_needs_its_host);
    tcase_add_test(tc, test_view);
    tcase_add_test(tc, test_tombstone_of_before);
    tcase_add_test(tc, test_only_generated_disks_are_deleted);
    tcase_add_test(tc, test_pending_cleanup);
    tcase_add_test(tc, test_a_text_that_was_cut_within_a_character);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
