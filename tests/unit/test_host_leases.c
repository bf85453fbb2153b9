// Host leases: their settings, renewals and registration, the manager's timeouts and fences, hosts
// and machines that are declared dead, and confirmations in the failsafe mode.
#include <check.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/heartbeat/failsafe.h"
#include "cluster/heartbeat/renewal.h"
#include "cluster/manager/declare.h"
#include "cluster/manager/manager.h"
#include "tests/unit/run_suite.h"

START_TEST(test_settings)
{
    struct settings_record s;
    struct error err = {0};
    settings_default(&s);
    ck_assert_int_eq(settings_check_new(&s, 2 * NSEC_PER_SEC, &err), 0);
    ck_assert_uint_eq(settings_pace_ns(&s), NSEC_PER_SEC);
    // 8.97 s: 8.979 + 1 < 9.990; 8.99 s: 8.999 + 1 isn't.
    s.deadline_ns = UINT64_C(8970000000);
    ck_assert_int_eq(settings_check(&s, 2 * NSEC_PER_SEC, &err), 0);
    s.deadline_ns = UINT64_C(8990000000);
    ck_assert_int_ne(settings_check(&s, 2 * NSEC_PER_SEC, &err), 0);
    settings_default(&s);
    ck_assert_int_ne(settings_check(&s, UINT64_C(2600000000), &err), 0);
    ck_assert_ptr_nonnull(strstr(err.message, "election"));
    s.renew_ns = 5 * NSEC_PER_SEC;
    ck_assert_int_ne(settings_check(&s, NSEC_PER_SEC, &err), 0);
    // The failsafe mode needs more renewals before the deadline. Existing clusters may have fewer.
    settings_default(&s);
    s.renew_ns = 3 * NSEC_PER_SEC;
    ck_assert_int_eq(settings_check(&s, NSEC_PER_SEC, &err), 0);
    ck_assert_int_ne(settings_check_new(&s, NSEC_PER_SEC, &err), 0);
    ck_assert_ptr_nonnull(strstr(err.message, "2466 ms or less"));
    ck_assert_ptr_nonnull(strstr(err.message, "at least 9600 ms"));
    s.renew_ns = UINT64_C(2466000000);
    ck_assert_int_eq(settings_check_new(&s, NSEC_PER_SEC, &err), 0);
    s.stop_ns = 1;
    ck_assert_int_ne(settings_check_new(&s, NSEC_PER_SEC, &err), 0);
    settings_default(&s);
    s.lease_ns = UINT64_MAX;
    ck_assert_int_ne(settings_check(&s, NSEC_PER_SEC, &err), 0);
}
END_TEST

// A proposal is valid, and the status is content with it.
START_TEST(test_proposed_times)
{
    struct settings_record s, proposed, again;
    const uint64_t ms = 1000000, answer = _i ? 900 * ms : ms;
    const size_t hosts = _i ? 3 : 1000;
    settings_default(&s);
    ck_assert(!settings_propose(&s, 1000, false, ms, &proposed));
    ck_assert(!settings_propose(&s, 100, true, ms, &proposed));
    ck_assert(settings_propose(&s, hosts, true, answer, &proposed));
    ck_assert_int_eq(settings_check_new(&proposed, 2000 * ms, NULL), 0);
    ck_assert(!settings_propose(&proposed, hosts, true, answer, &again));
}
END_TEST

START_TEST(test_renewal)
{
    struct renewal renewal;
    struct change change;
    struct settings_record settings;
    struct host_status_record status = {.mod = 77, .incarnation = 4};
    struct registration registration = {.host = "a", .start = 12};
    settings_default(&settings);
    renewal_init(&renewal, &registration, &status, &settings);
    ck_assert_uint_eq(registration.incarnation, 4);
    ck_assert_uint_eq(renewal.deadline, 0);
    renewal_attempt(&renewal, 1000, 5, 4, 9, &change);
    ck_assert_uint_eq(change.compare_count, 2);
    ck_assert_int_eq(change.compares[1].key.kind, RECORD_SETTINGS); // until one is committed
    ck_assert_int_eq(change.compares[0].key.kind, RECORD_HOST_STATUS);
    ck_assert_uint_eq(change.compares[0].mod, 77);
    ck_assert_uint_eq(change.puts[0].value.renewal.incarnation, 4);
    ck_assert_uint_eq(change.puts[0].value.renewal.time_ms, 5);
    ck_assert_uint_eq(change.puts[0].value.renewal.start, 12);
    char *text = record_encode(RECORD_RENEWAL, &change.puts[0].value, 6);
    ck_assert_str_eq(
        text,
        "{\"confirms\":true,\"count\":1,\"incarnation\":4,\"seen\":9,\"settings_mod\":0,\"start\":"
        "12,\"time_ms\":5,\"v\":1}");
    free(text);
    renewal_outcome(&renewal, CHANGE_UNKNOWN, 0);
    ck_assert_uint_eq(renewal.deadline, 0);
    renewal_attempt(&renewal, 3000, 5, 70000, 9, &change);
    ck_assert_uint_eq(change.puts[0].value.renewal.common_ms, 70000); // this host's clock is wrong
    ck_assert_uint_eq(change.compare_count, 2);
    renewal_outcome(&renewal, CHANGE_COMMITTED, 80);
    ck_assert_uint_eq(renewal.deadline, 3000 + settings.deadline_ns);
    renewal_attempt(&renewal, 10000, 5, 4, 9, &change);
    ck_assert_uint_eq(change.compare_count, 2); // no other process may have renewed it
    ck_assert_int_eq(change.compares[1].key.kind, RECORD_RENEWAL);
    ck_assert_uint_eq(change.compares[1].mod, 80);
    renewal_outcome(&renewal, CHANGE_REFUSED, 0);
    ck_assert(renewal.over);
    ck_assert_uint_eq(renewal.deadline, 3000 + settings.deadline_ns);
}
END_TEST

// The records of host "a", and what it knows when it registers.
struct host_records {
    struct registration registration;
    struct host_status_record status;
    struct renewal_record last;
    struct settings_record settings;
    struct change change;
    struct error err;
};

static struct host_records records_of_host(void)
{
    static const uint64_t starts[] = {12, 11};
    struct host_records r = {
        .registration =
            {.host = "a", .identity = "id", .boot_id = "boot2", .starts = starts, .start_count = 2},
        .status = {.mod = 5, .incarnation = 1, .identity = "id", .boot_id = "boot1"},
        .last = {.mod = 3, .time_ms = 5, .start = 11},
    };
    settings_default(&r.settings);
    return r;
}

static int register_at(struct host_records *r, uint64_t now)
{
    r->err = (struct error){0};
    return renewal_register(&r->registration, &r->status, &r->last, &r->settings, now, &r->change,
                            &r->err);
}

START_TEST(test_renewals_of_hosts_come_together)
{
    const uint64_t ms = NSEC_PER_MSEC, renew = 2000 * ms, day = 1800000000 * NSEC_PER_SEC;
    // The first renewal after a start comes earlier, and never later.
    ck_assert_uint_eq(renewal_next_at(500 * ms, day + 30 * ms, renew), 2470 * ms);
    ck_assert_uint_eq(renewal_next_at(500 * ms, day + 399 * ms, renew), 2301 * ms);
    ck_assert_uint_eq(renewal_next_at(500 * ms, day, renew), 2500 * ms);
    // A late wake-up doesn't move the next ones.
    ck_assert_uint_eq(renewal_next_at(2473 * ms, day + 2003 * ms, renew), 4470 * ms);
}
END_TEST

START_TEST(test_register)
{
    struct host_records r = records_of_host();
    const struct host_status_record *new = &r.change.puts[0].value.host_status;
    r.registration.boot_id = "boot1";
    r.status = (struct host_status_record){0};
    ck_assert_int_eq(register_at(&r, 1), 1);
    ck_assert_uint_eq(r.change.compares[0].mod, 0);
    ck_assert_uint_eq(new->incarnation, 1);
    r.status = *new;
    r.status.mod = 5;
    ck_assert_int_eq(register_at(&r, 1), 0);
    r.registration.identity = "other";
    ck_assert_int_eq(register_at(&r, 1), -EEXIST);
    r.registration.identity = "id";
    r.status.fenced = true;
    r.status.stopped_ms = 6; // from the fence, which has compared the last renewal
    ck_assert_int_eq(register_at(&r, 1), 1);
    ck_assert_uint_eq(new->stopped_ms, 6);
    ck_assert_uint_eq(new->incarnation, 2);
    ck_assert(!new->fenced);
    // Another host takes the place of a dead one, but not of its machines without a deadline.
    ck_assert_uint_eq(new->first, 0);
    r.registration.identity = "other";
    r.last.start = 99;
    ck_assert_int_eq(register_at(&r, 1), 1);
    ck_assert_uint_eq(new->first, 2);
    r.registration.identity = "id";
    r.last.start = 11;
    // The host was known before a restore: whoever joins under the name reports for it.
    r.status.unreported = true;
    r.registration.identity = "other";
    ck_assert_int_eq(register_at(&r, 1), 1);
}
END_TEST

// A boot doesn't end the lease of the last one, because the disk may be a copy.
START_TEST(test_register_after_a_boot)
{
    const uint64_t lease = 10 * NSEC_PER_SEC;
    struct host_records r = records_of_host();
    ck_assert_int_eq(register_at(&r, 100), -EAGAIN);
    ck_assert_int_eq(register_at(&r, 99 + lease), -EAGAIN);
    r.last.mod = 4; // a late renewal
    ck_assert_int_eq(register_at(&r, 100 + lease), -EAGAIN);
    r.last.mod = 3; // an older state of the store
    ck_assert_int_eq(register_at(&r, 101 + lease), -EAGAIN);
    r.last.mod = 4;
    ck_assert_int_eq(register_at(&r, 99 + 2 * lease), -EAGAIN);
    ck_assert_int_eq(register_at(&r, 100 + 2 * lease), 1);
    ck_assert_uint_eq(r.change.compare_count, 3);
    ck_assert_int_eq(r.change.compares[2].key.kind, RECORD_SETTINGS);
    ck_assert_uint_eq(r.change.compares[0].mod, 5);
    ck_assert_uint_eq(r.change.compares[1].mod, 4);
    const struct host_status_record *new = &r.change.puts[0].value.host_status;
    ck_assert_uint_eq(new->incarnation, 2);
    ck_assert_uint_eq(new->stopped_ms, 8005);

    r = records_of_host(); // a fence is a proof
    r.status.fenced = true;
    ck_assert_int_eq(register_at(&r, 100), 1);
    r = records_of_host(); // only this computer has the store
    r.registration.alone = true;
    ck_assert_int_eq(register_at(&r, 100), 1);
}
END_TEST

START_TEST(test_register_a_copy)
{
    const uint64_t lease = 10 * NSEC_PER_SEC;
    struct host_records r = records_of_host();
    uint64_t now = 100;
    int result = -EAGAIN;
    for (; result == -EAGAIN; now += NSEC_PER_SEC, r.last.mod++) // the other computer renews it
        result = register_at(&r, now);
    ck_assert_int_eq(result, -ENOTUNIQ);
    ck_assert_uint_gt(now, lease);
    ck_assert_uint_lt(now, 2 * lease);

    r = records_of_host();
    r.last.start = 13; // it has been started elsewhere since the disk was copied
    ck_assert_int_eq(register_at(&r, 100), -ENOTUNIQ);
    r.status.fenced = true;
    ck_assert_int_eq(register_at(&r, 100), -ENOTUNIQ);
    r.registration.start = 13;
    ck_assert_int_eq(register_at(&r, 100), 1);
    r.last.count = 8; // the process was copied with its memory, and the other one has gone on
    r.registration.sent = 7;
    ck_assert_int_eq(register_at(&r, 100), -ENOTUNIQ);
    r.registration.sent = 8;
    ck_assert_int_eq(register_at(&r, 100), 1);
    r.registration.start = 0;
    static const uint64_t none[] = {0, 0};
    r.registration.starts = none; // a person has decided that this computer is the host
    ck_assert_int_eq(register_at(&r, 100), 1);
    r.registration.starts = records_of_host().registration.starts;
    r.last.start = 0; // an older version of ferryd
    ck_assert_int_eq(register_at(&r, 100), 1);

    r = records_of_host(); // the other computer has registered, and this process was there before
    r.status.incarnation = 3;
    r.registration.incarnation = 2;
    ck_assert_int_eq(register_at(&r, 100), -ENOTUNIQ);
    r.registration.incarnation = 3;
    ck_assert_int_eq(register_at(&r, 100), -EAGAIN);
}
END_TEST

static bool place_nowhere(void *opaque, const struct record_view *view,
                          const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                          char reason[RECORD_TEXT_SIZE])
{
    return false;
}

static const char *some_id(void *opaque)
{
    return "id";
}

static void renew_in(struct record_view *view, uint64_t revision)
{
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_RENEWAL, "a")->renewal.count = revision;
    ck_assert_int_eq(record_view_apply(view, &change, revision), 0);
}

static unsigned changes_at(struct manager *manager, struct record_view *view, uint64_t now)
{
    static struct manager_changes changes;
    view->revision++; // the manager's own record, for example
    ck_assert_int_eq(manager_observe(manager, view, now), 0);
    manager_step(manager, view, now, some_id, NULL, &changes);
    if (changes.count)
        ck_assert(changes.changes[0].puts[0].value.host_status.fenced);
    return changes.count;
}

// A host is fenced when this manager has looked, without a gap, at the same renewal for L.
START_TEST(test_manager_waits)
{
    struct manager manager;
    struct record_view view;
    struct change change;
    const uint64_t tick = NSEC_PER_SEC / 2;
    uint64_t now = 1000 * NSEC_PER_SEC, since;
    record_view_init(&view);
    manager_init(&manager, place_nowhere, NULL);
    manager.brakes.leases = 0; // most hosts are silent here
    change_clear(&change);
    settings_default(&change_put(&change, RECORD_SETTINGS, "")->settings);
    change_put(&change, RECORD_MANAGER, "");
    change_put(&change, RECORD_HOST_STATUS, "a")->host_status.incarnation = 1;
    ck_assert_int_eq(record_view_apply(&view, &change, 1), 0);
    for (uint64_t i = 2; i < 60; i++, now += tick) {
        renew_in(&view, i);
        ck_assert_uint_eq(changes_at(&manager, &view, now), 0);
    }
    now -= tick;
    for (since = now; now - since < 10 * NSEC_PER_SEC - tick;) {
        now += tick;
        ck_assert_uint_eq(changes_at(&manager, &view, now), now - since == 10 * NSEC_PER_SEC);
    }
    // It saw nothing for longer than a host may take for a renewal: all anew.
    now += 20 * NSEC_PER_SEC;
    ck_assert_uint_eq(changes_at(&manager, &view, now), 0);
    for (since = now; now - since < 9 * NSEC_PER_SEC;) {
        now += tick;
        ck_assert_uint_eq(changes_at(&manager, &view, now), 0);
    }
    now += tick;
    ck_assert_uint_eq(changes_at(&manager, &view, now), 0);
    now += tick;
    ck_assert_uint_eq(changes_at(&manager, &view, now), 1);
    manager_free(&manager);
    record_view_free(&view);
}
END_TEST

// Begins a view of host "a", which this manager watches.
static void watch_one_host(struct manager *manager, struct record_view *view, uint64_t now)
{
    struct change change;
    record_view_init(view);
    manager_init(manager, place_nowhere, NULL);
    manager->brakes.leases = 0; // most hosts are silent here
    change_clear(&change);
    settings_default(&change_put(&change, RECORD_SETTINGS, "")->settings);
    change_put(&change, RECORD_MANAGER, "");
    change_put(&change, RECORD_HOST_STATUS, "a")->host_status.incarnation = 1;
    ck_assert_int_eq(record_view_apply(view, &change, 1), 0);
    ck_assert_uint_eq(changes_at(manager, view, now), 0);
}

// Returns the time until a silent host is fenced, if this manager has a view every `gap` ms.
static uint64_t ms_until_fence(uint64_t gap)
{
    const uint64_t begin = 1000 * NSEC_PER_SEC;
    struct manager manager;
    struct record_view view;
    uint64_t now = begin;
    watch_one_host(&manager, &view, now);
    do
        now += gap * NSEC_PER_MSEC;
    while (!changes_at(&manager, &view, now) && now < 2 * begin);
    manager_free(&manager);
    record_view_free(&view);
    return (now - begin) / NSEC_PER_MSEC;
}

START_TEST(test_a_slow_store_delays_fences_by_a_bounded_time)
{
    ck_assert_uint_eq(ms_until_fence(500), 10000);
    ck_assert_uint_eq(ms_until_fence(1250), 10000);
    ck_assert_uint_eq(ms_until_fence(2500), 10000);
    ck_assert_uint_eq(ms_until_fence(3000), 30000); // counts a renewal interval each time
}
END_TEST

// The store can be read, but accepts no changes, so no host can renew its lease.
START_TEST(test_a_store_without_changes_fences_no_host)
{
    static struct manager_changes changes;
    struct manager manager;
    struct record_view view;
    uint64_t now = 1000 * NSEC_PER_SEC;
    watch_one_host(&manager, &view, now);
    for (int i = 0; i < 20; i++) {
        now += NSEC_PER_SEC;
        ck_assert_int_eq(manager_observe(&manager, &view, now), 0);
        manager_step(&manager, &view, now, some_id, NULL, &changes);
        ck_assert_uint_eq(changes.count, 0);
    }
    ck_assert_uint_eq(changes_at(&manager, &view, now), 0);
    ck_assert_uint_eq(changes_at(&manager, &view, now + 9 * NSEC_PER_SEC), 0);
    manager_free(&manager);
    record_view_free(&view);
}
END_TEST

// A renewal or registration that the manager hasn't observed yet is a sign of life.
START_TEST(test_a_sign_of_life_prevents_a_fence)
{
    static struct manager_changes changes;
    struct manager manager;
    struct record_view view;
    uint64_t now = 1000 * NSEC_PER_SEC;
    watch_one_host(&manager, &view, now);
    for (int i = 0; i < 10; i++)
        changes_at(&manager, &view, now += NSEC_PER_SEC);
    manager_step(&manager, &view, now, some_id, NULL, &changes);
    ck_assert_uint_eq(changes.count, 1);
    renew_in(&view, 50);
    manager_step(&manager, &view, now, some_id, NULL, &changes);
    ck_assert_uint_eq(changes.count, 0);
    manager_free(&manager);
    record_view_free(&view);
}
END_TEST

// The manager's thread is stopped between a view and its observation, and the host is confirmed
// meanwhile. Neither a new renewal nor a gap moves that promise back.
START_TEST(test_a_promise_never_moves_back)
{
    const uint64_t second = NSEC_PER_SEC, lease = 10 * second;
    for (int renews = 0; renews < 2; renews++) {
        struct manager manager;
        struct record_view view;
        uint64_t now = 1000 * second, promised = now + 5 * second;
        watch_one_host(&manager, &view, now);
        now += second;
        manager_confirm(&manager, "a", promised);
        if (renews)
            renew_in(&view, 50);
        for (; now < promised + lease; now += second)
            ck_assert_uint_eq(changes_at(&manager, &view, now), 0);
        ck_assert_uint_eq(changes_at(&manager, &view, now), 1);
        manager_free(&manager);
        record_view_free(&view);
    }
}
END_TEST

// Most hosts are back after an outage, and one isn't. Its machines have stopped when it began.
START_TEST(test_a_fence_knows_when_the_machines_stopped)
{
    struct manager manager;
    struct record_view view;
    struct change change;
    static struct manager_changes changes;
    uint64_t now = 1000 * NSEC_PER_SEC, revision = 1;
    record_view_init(&view);
    manager_init(&manager, place_nowhere, NULL);
    manager.brakes.leases = 0; // most hosts are silent here
    change_clear(&change);
    settings_default(&change_put(&change, RECORD_SETTINGS, "")->settings);
    change_put(&change, RECORD_MANAGER, "");
    for (char name[2] = "a"; name[0] <= 'c'; name[0]++)
        change_put(&change, RECORD_HOST_STATUS, name)->host_status.incarnation = 1;
    change_put(&change, RECORD_RENEWAL, "c")->renewal =
        (struct renewal_record){.time_ms = 999, .common_ms = 50000};
    ck_assert_int_eq(record_view_apply(&view, &change, revision), 0);
    changes.count = 0;
    while (!changes.count) {
        change_clear(&change);
        change_put(&change, RECORD_RENEWAL, "a")->renewal.time_ms = 9000000 + now / 1000000;
        change_put(&change, RECORD_RENEWAL, "b")->renewal.time_ms = 9000000 + now / 1000000;
        ck_assert_int_eq(record_view_apply(&view, &change, ++revision), 0);
        ck_assert_int_eq(manager_observe(&manager, &view, now), 0);
        manager_step(&manager, &view, now, NULL, NULL, &changes);
        now += NSEC_PER_SEC / 2;
    }
    const struct change_put *put = &changes.changes[0].puts[0];
    ck_assert_str_eq(put->key.name, "c");
    ck_assert(put->value.host_status.fenced);
    ck_assert_uint_eq(put->value.host_status.stopped_ms, 50000 + 8000);
    manager_free(&manager);
    record_view_free(&view);
}
END_TEST

// A view with host "a" and machine "u" on it, without a deadline.
static void view_of_unbounded(struct record_view *view, bool fenced)
{
    struct change change;
    record_view_init(view);
    change_clear(&change);
    settings_default(&change_put(&change, RECORD_SETTINGS, "")->settings);
    change_put(&change, RECORD_MANAGER, "");
    struct host_status_record *status = &change_put(&change, RECORD_HOST_STATUS, "a")->host_status;
    *status = (struct host_status_record){.incarnation = 3, .fenced = fenced};
    struct machine_record *machine = &change_put(&change, RECORD_MACHINE, "u")->machine;
    *machine = (struct machine_record){.name = "n", .desired = DESIRED_RUNNING, .no_ha = true};
    struct owner_record *owner = &change_put(&change, RECORD_OWNER, "u")->owner;
    *owner = (struct owner_record){.stage = OWNER_STARTED,
                                   .host = "a",
                                   .incarnation = 3,
                                   .epoch = 7,
                                   .unbounded = true,
                                   .copied = true};
    ck_assert_int_eq(record_view_apply(view, &change, 1), 0);
}

static int declare_at(const struct record_view *view, uint64_t incarnation, uint64_t epoch,
                      struct change *change)
{
    struct error err = {0};
    struct declaration seen = {"a", incarnation, epoch};
    int r = declare_machine_dead(view, record_view_machine(view, "u"), &seen, change, &err);
    ck_assert_int_eq(r != 0, err.message[0] != 0);
    return r;
}

START_TEST(test_declare_machine)
{
    struct record_view view;
    struct change change;
    view_of_unbounded(&view, false);
    ck_assert_int_eq(declare_at(&view, 3, 7, &change), -EBUSY); // its host is alive
    record_view_free(&view);
    view_of_unbounded(&view, true);
    const struct owner_record *owner = &record_view_machine(&view, "u")->owner;
    ck_assert(record_view_owner_is_over(&view, owner));
    ck_assert(!record_view_owner_has_stopped(&view, owner));
    ck_assert_int_eq(declare_at(&view, 2, 7, &change), -ESTALE);
    ck_assert_int_eq(declare_at(&view, 3, 6, &change), -ESTALE);
    ck_assert_int_eq(declare_at(&view, 3, 7, &change), 0);
    ck_assert_uint_eq(change.compare_count, 2);
    ck_assert_int_eq(record_view_apply(&view, &change, 2), 0);
    owner = &record_view_machine(&view, "u")->owner;
    ck_assert_int_eq(owner->stage, OWNER_NONE);
    ck_assert_uint_eq(owner->epoch, 8);
    ck_assert(owner->copied);                                   // old copies of its disks stay old
    ck_assert_int_eq(declare_at(&view, 3, 8, &change), -EBUSY); // it has no owner
    record_view_free(&view);
}
END_TEST

// With the failsafe mode, only a host that the silent one knows may fence it. A confirmation begins
// the time anew.
START_TEST(test_failsafe)
{
    const uint64_t second = NSEC_PER_SEC, lease = 10 * NSEC_PER_SEC;
    struct manager manager;
    struct record_view view;
    struct change change, lead;
    struct failsafe failsafe = {0};
    struct declaration seen = {.host = "a", .incarnation = 1};
    struct error err = {0};
    uint64_t now = 1000 * second;
    record_view_init(&view);
    manager_init(&manager, place_nowhere, NULL);
    manager.brakes.leases = 0; // most hosts are silent here
    change_clear(&change);
    struct settings_record *settings = &change_put(&change, RECORD_SETTINGS, "")->settings;
    settings_default(settings);
    settings->failsafe = FAILSAFE_ON;
    snprintf(change_put(&change, RECORD_MANAGER, "")->manager.host, NAME_LIMIT + 1, "b");
    change_put(&change, RECORD_HOST_STATUS, "a")->host_status.incarnation = 1;
    change_put(&change, RECORD_HOST_STATUS, "b")->host_status.incarnation = 1;
    struct renewal_record *renewal = &change_put(&change, RECORD_RENEWAL, "a")->renewal;
    *renewal = (struct renewal_record){.incarnation = 1, .time_ms = 5000, .seen = 4};
    ck_assert_int_eq(record_view_apply(&view, &change, 5), 0);

    // Host a asks host b, and the deadline counts from the question.
    ck_assert_int_eq(failsafe_learn(&failsafe, &view, "a", 1), 0);
    ck_assert_uint_eq(failsafe.count, 1);
    ck_assert_uint_eq(failsafe_since(&failsafe, now), 0);
    failsafe_confirmed(&failsafe, "b", 70);
    failsafe_confirmed(&failsafe, "b", 60);
    ck_assert_uint_eq(failsafe_since(&failsafe, now), 70);
    // It goes on to ask host b, although an older state doesn't have that.
    struct record_view older = {.revision = 4, .settings = view.settings};
    ck_assert_int_eq(failsafe_learn(&failsafe, &older, "a", 1), 0);
    ck_assert_uint_eq(failsafe.count, 1);
    ck_assert_uint_eq(failsafe_since(&failsafe, now), 70);
    ck_assert_int_eq(failsafe_learn(&failsafe, &older, "a", 2), 0);
    ck_assert_uint_eq(failsafe_since(&failsafe, now), 0);
    ck_assert_int_eq(failsafe_learn(&failsafe, &view, "a", 2), 0);
    ck_assert_uint_eq(failsafe_since(&failsafe, now), 0); // another incarnation

    // Host a has seen revision 4, and b has been there since 5. So only an operator can fence a.
    for (uint64_t end = now + lease; now <= end; now += second / 2)
        ck_assert_uint_eq(changes_at(&manager, &view, now), 0);
    view.time_ms = 14000;
    ck_assert_int_eq(declare_host_dead(&view, &seen, &change, &err), -EBUSY);
    view.time_ms = 16000;
    ck_assert_int_eq(declare_host_dead(&view, &seen, &change, &err), 0);
    ck_assert_uint_eq(change.puts[0].value.host_status.stopped_ms, 13000); // for the usage
    // Another host that a knows could, so b leaves the role to it.
    change_clear(&change);
    *change_put(&change, RECORD_HOST_STATUS, "c") =
        (union record_value){.host_status = {.incarnation = 2, .since = 3}};
    ck_assert_int_eq(record_view_apply(&view, &change, 6), 0);
    ck_assert_int_eq(manager_observe(&manager, &view, now), 0);
    ck_assert(!manager_lead(&manager, &view, "b", "i", now, &lead));
    for (int i = 0; i < 5; i++) {
        view.revision++;
        ck_assert_int_eq(manager_observe(&manager, &view, now += second), 0);
    }
    ck_assert(!manager_lead(&manager, &view, "b", "i", now, &lead));
    ck_assert(manager_lead(&manager, &view, "c", "i", now, &lead));

    // Now a knows b, which confirms it once.
    change_clear(&change);
    *change_put(&change, RECORD_RENEWAL, "a") =
        (union record_value){.renewal = {.incarnation = 1, .seen = 6}};
    change_put(&change, RECORD_RENEWAL, "c")->renewal.seen = 6;
    ck_assert_int_eq(record_view_apply(&view, &change, 7), 0);
    uint64_t renewed = now;
    for (; now < renewed + lease; now += second / 2) {
        ck_assert_uint_eq(changes_at(&manager, &view, now), 0);
        if (now == renewed + 6 * second)
            manager_confirm(&manager, "a", now);
    }
    for (; now < renewed + 6 * second + lease; now += second / 2)
        ck_assert_uint_eq(changes_at(&manager, &view, now), 1); // host c
    ck_assert_uint_eq(changes_at(&manager, &view, now), 2);
    failsafe_free(&failsafe);
    manager_free(&manager);
    record_view_free(&view);
}
END_TEST

START_TEST(test_declare_host)
{
    struct record_view view;
    struct change change;
    struct error err = {0};
    struct declaration seen = {.host = "a", .incarnation = 2}, other = {.host = "b"};
    view_of_unbounded(&view, false);
    ck_assert_int_eq(declare_host_dead(&view, &seen, &change, &err), -EBUSY);
    record_view_free(&view);
    view_of_unbounded(&view, true);
    ck_assert_int_eq(declare_host_dead(&view, &other, &change, &err), -ENOENT);
    ck_assert_int_eq(declare_host_dead(&view, &seen, &change, &err), -ESTALE);
    seen.incarnation = 3;
    ck_assert_int_eq(declare_host_dead(&view, &seen, &change, &err), 0);
    ck_assert_int_eq(record_view_apply(&view, &change, 2), 0);
    ck_assert_int_eq(declare_host_dead(&view, &seen, &change, &err), 1);
    const struct owner_record *owner = &record_view_machine(&view, "u")->owner;
    ck_assert(record_view_owner_has_stopped(&view, owner));
    record_view_free(&view);
}
END_TEST

// A fence gives the manager no right to such a machine; it says so, once.
START_TEST(test_manager_leaves_unbounded)
{
    static struct manager_changes changes;
    struct manager manager;
    struct record_view view;
    view_of_unbounded(&view, true);
    manager_init(&manager, place_nowhere, NULL);
    manager_step(&manager, &view, NSEC_PER_SEC, some_id, NULL, &changes);
    ck_assert_uint_eq(changes.count, 1);
    ck_assert_int_eq(changes.changes[0].puts[0].key.kind, RECORD_STATE);
    ck_assert_str_eq(changes.changes[0].puts[0].value.state.state, "lost");
    ck_assert_int_eq(record_view_apply(&view, &changes.changes[0], 2), 0);
    manager_step(&manager, &view, NSEC_PER_SEC, some_id, NULL, &changes);
    ck_assert_uint_eq(changes.count, 0);
    manager_free(&manager);
    record_view_free(&view);
}
END_TEST

// Requested migrations begin in the order of their requests; those of one time, or of a
// version that didn't note it, by UUID.
START_TEST(test_manager_moves_the_oldest_first)
{
    static struct manager_changes changes;
    static const uint64_t asked[] = {30, 10, 20, 10, 0};
    static const char *const order[] = {"u4", "u1", "u3", "u2", "u0"};
    struct manager manager;
    struct record_view view;
    struct change change;
    char name[16];
    record_view_init(&view);
    change_clear(&change);
    settings_default(&change_put(&change, RECORD_SETTINGS, "")->settings);
    change_put(&change, RECORD_MANAGER, "");
    change_put(&change, RECORD_HOST_STATUS, "a")->host_status.incarnation = 1;
    change_put(&change, RECORD_HOST_STATUS, "b")->host_status.incarnation = 1;
    ck_assert_int_eq(record_view_apply(&view, &change, 1), 0);
    for (int i = 0; i < 5; i++) {
        snprintf(name, sizeof(name), "u%d", i);
        change_clear(&change);
        struct machine_record *machine = &change_put(&change, RECORD_MACHINE, name)->machine;
        *machine = (struct machine_record){
            .desired = DESIRED_RUNNING, .migrate_to = "b", .migrate_revision = asked[i]};
        struct owner_record *owner = &change_put(&change, RECORD_OWNER, name)->owner;
        *owner = (struct owner_record){.stage = OWNER_STARTED, .host = "a", .incarnation = 1};
        ck_assert_int_eq(record_view_apply(&view, &change, 2), 0);
    }
    manager_init(&manager, place_nowhere, NULL);
    manager_step(&manager, &view, NSEC_PER_SEC, some_id, NULL, &changes);
    ck_assert_uint_eq(changes.count, MIGRATIONS_PER_HOST);
    for (unsigned i = 0; i < MIGRATIONS_PER_HOST; i++)
        ck_assert_str_eq(changes.changes[i].puts[0].key.name, order[i]);
    for (unsigned i = 0; i < 5; i++)
        ck_assert_uint_eq(
            migration_queue_position(&manager.queue, &view, record_view_machine(&view, order[i])),
            i + 1);
    manager_free(&manager);
    record_view_free(&view);
}
END_TEST

START_TEST(test_offers_of_another_cluster_leave_the_queue_free)
{
    struct migration_queue queue = {0};
    struct record_view view;
    struct change change;
    char name[16], reason[RECORD_TEXT_SIZE];
    record_view_init(&view);
    change_clear(&change);
    change_put(&change, RECORD_HOST_STATUS, "a")->host_status.incarnation = 1;
    change_put(&change, RECORD_HOST_STATUS, "b")->host_status.incarnation = 1;
    ck_assert_int_eq(record_view_apply(&view, &change, 1), 0);
    for (int i = 0; i < MIGRATIONS_PER_CLUSTER; i++) {
        snprintf(name, sizeof(name), "u%d", i);
        change_clear(&change);
        change_put(&change, RECORD_MACHINE, name)->machine.desired = DESIRED_RUNNING;
        change_put(&change, RECORD_OWNER, name)->owner =
            (struct owner_record){.stage = OWNER_STARTED,
                                  .host = "berlin:",
                                  .migration = {.stage = MIGRATION_INCOMING, .target = "b"}};
        ck_assert_int_eq(record_view_apply(&view, &change, 2), 0);
    }
    const struct machine_entry **unsettled = machines_unsettled(&view);
    ck_assert_int_eq(migration_queue_read(&queue, &view, unsettled), 0);
    free(unsettled);
    ck_assert(migration_may_begin(&queue, &view, "a", "b", reason));
    migration_queue_free(&queue);
    record_view_free(&view);
}
END_TEST

static const struct change *step_of(struct manager *manager, struct record_view *view, uint64_t now)
{
    static struct manager_changes changes;
    manager_step(manager, view, now, some_id, NULL, &changes);
    ck_assert_uint_le(changes.count, 1);
    return changes.count ? &changes.changes[0] : NULL;
}

static bool place_at_home(void *opaque, const struct record_view *view,
                          const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                          char reason[RECORD_TEXT_SIZE])
{
    strcpy(host, "a");
    return true;
}

// After a restore: "a" has reported, "b" hasn't; "p" may run on "a" only, by a record that may be
// old.
START_TEST(test_manager_after_restore)
{
    struct manager manager;
    struct record_view view;
    struct change change;
    struct error err = {0};
    struct declaration seen = {.host = "b", .incarnation = 2};
    const uint64_t lease = 10 * NSEC_PER_SEC, begin = 5;
    record_view_init(&view);
    manager_init(&manager, place_at_home, NULL);
    change_clear(&change);
    settings_default(&change_put(&change, RECORD_SETTINGS, "")->settings);
    change.puts[0].value.settings.held = true;
    change_put(&change, RECORD_MANAGER, "");
    change_put(&change, RECORD_HOST_STATUS, "a")->host_status.incarnation = 1;
    change_put(&change, RECORD_HOST_STATUS, "b")->host_status = (struct host_status_record){
        .incarnation = 2, .identity = "old", .boot_id = "x", .fenced = true, .unreported = true};
    change_put(&change, RECORD_MACHINE, "p")->machine =
        (struct machine_record){.desired = DESIRED_RUNNING, .host = "a"};
    change_put(&change, RECORD_OWNER, "p");
    ck_assert_int_eq(record_view_apply(&view, &change, 1), 0);
    ck_assert_ptr_null(step_of(&manager, &view, begin));
    ck_assert_ptr_null(step_of(&manager, &view, begin + lease - 1));
    ck_assert_ptr_null(step_of(&manager, &view, begin + 2 * lease));
    // A person says that "b" is gone; then machines start.
    ck_assert_int_eq(declare_host_dead(&view, &seen, &change, &err), 0);
    ck_assert_int_eq(record_view_apply(&view, &change, 4), 0);
    const struct change *made = step_of(&manager, &view, begin + 2 * lease);
    ck_assert_ptr_nonnull(made);
    ck_assert_int_eq(made->puts[0].key.kind, RECORD_SETTINGS);
    ck_assert(!made->puts[0].value.settings.held);
    ck_assert_int_eq(record_view_apply(&view, made, 5), 0);
    made = step_of(&manager, &view, begin + 2 * lease);
    ck_assert_ptr_nonnull(made);
    ck_assert_str_eq(made->puts[0].key.name, "p");
    // It may come back all the same, with another identity.
    const struct host_status_record *status = &record_view_host(&view, "b")->status;
    const struct renewal_record last = {0};
    struct registration registration = {.host = "b", .identity = "new", .boot_id = "y"};
    ck_assert_int_eq(
        renewal_register(&registration, status, &last, &view.settings, 1, &change, &err), 1);
    ck_assert_uint_eq(change.puts[0].value.host_status.incarnation, 3);
    ck_assert(!change.puts[0].value.host_status.unreported &&
              !change.puts[0].value.host_status.declared_dead);
    manager_free(&manager);
    record_view_free(&view);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("host leases");
    TCase *tc = tcase_create("host leases");
    tcase_add_test(tc, test_settings);
    tcase_add_test(tc, test_renewal);
    tcase_add_loop_test(tc, test_proposed_times, 0, 2);
    tcase_add_test(tc, test_renewals_of_hosts_come_together);
    tcase_add_test(tc, test_register);
    tcase_add_test(tc, test_register_after_a_boot);
    tcase_add_test(tc, test_register_a_copy);
    tcase_add_test(tc, test_manager_waits);
    tcase_add_test(tc, test_a_slow_store_delays_fences_by_a_bounded_time);
    tcase_add_test(tc, test_a_store_without_changes_fences_no_host);
    tcase_add_test(tc, test_a_promise_never_moves_back);
    tcase_add_test(tc, test_a_sign_of_life_prevents_a_fence);
    tcase_add_test(tc, test_a_fence_knows_when_the_machines_stopped);
    tcase_add_test(tc, test_declare_machine);
    tcase_add_test(tc, test_declare_host);
    tcase_add_test(tc, test_failsafe);
    tcase_add_test(tc, test_manager_leaves_unbounded);
    tcase_add_test(tc, test_manager_moves_the_oldest_first);
    tcase_add_test(tc, test_offers_of_another_cluster_leave_the_queue_free);
    tcase_add_test(tc, test_manager_after_restore);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
