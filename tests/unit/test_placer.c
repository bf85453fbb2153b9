// What placement learns from the records (cluster/manager/placer.h): which hosts a machine uses,
// with which sizes, and where it may run.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/manager/placement_cache.h"
#include "cluster/manager/placer.h"
#include "cluster/placement/capacity.h"
#include "tests/unit/run_suite.h"

static struct record_view view;
static uint64_t revision;
static struct placement *placement;

static void apply(struct change *change)
{
    ck_assert_int_eq(record_view_apply(&view, change, ++revision), 0);
}

static void set_host(const char *name, const char *facts, bool fenced, bool draining)
{
    struct change change;
    change_clear(&change);
    struct host_record *host = &change_put(&change, RECORD_HOST, name)->host;
    *host = (struct host_record){.cpus = 4,
                                 .memory = 1000,
                                 .draining = draining,
                                 .format = FORMAT_NEWEST,
                                 .facts = (char *)(uintptr_t)(facts ? facts : "{}")};
    struct host_status_record *status = &change_put(&change, RECORD_HOST_STATUS, name)->host_status;
    *status = (struct host_status_record){.incarnation = 2, .fenced = fenced};
    apply(&change);
}

static void set_machine(const char *uuid, const struct machine_record *machine,
                        const struct owner_record *owner)
{
    struct change change;
    change_clear(&change);
    struct machine_record *new = &change_put(&change, RECORD_MACHINE, uuid)->machine;
    *new = *machine;
    snprintf(new->name, sizeof(new->name), "%s", uuid);
    new->memory = machine->memory ? machine->memory : 600;
    new->cpus = machine->cpus ? machine->cpus : 1;
    change_put(&change, RECORD_OWNER, uuid)->owner = *owner;
    apply(&change);
}

static void set_up(void)
{
    record_view_init(&view);
    revision = 0;
    placement = NULL;
    set_host("a", NULL, false, false);
    set_host("b", NULL, false, false);
    set_host("c", NULL, false, false);
}

static void tear_down(void)
{
    placement_destroy(placement);
    record_view_free(&view);
}

static enum placement_reason reason_at(const char *uuid, const char *host)
{
    struct placement_verdict verdict;
    placement_destroy(placement);
    placement = placer_create(&view);
    ck_assert_ptr_nonnull(placement);
    ck_assert_int_eq(placement_explain_host(placement, uuid, host, &verdict), 0);
    return verdict.reason;
}

// The hosts on which a second machine of this size has no place, such as "ab".
static const char *hosts_without(enum placement_reason reason)
{
    static char hosts[4];
    size_t count = 0;
    for (char name[2] = "a"; name[0] <= 'c'; name[0]++)
        if (reason_at("new", name) == reason)
            hosts[count++] = name[0];
    hosts[count] = 0;
    return hosts;
}

#define MIGRATION(step) .migration = {.stage = (step), .target = "b", .target_incarnation = 2}
#define STARTED         .stage = OWNER_STARTED, .host = "a", .epoch = 5

static const struct {
    struct owner_record owner;
    const char *full; // hosts that have no memory left
} users[] = {
    {{.stage = OWNER_NONE}, ""},
    {{.stage = OWNER_NONE, .home = "a"}, ""},
    {{.stage = OWNER_ASSIGNED, .host = "a", .incarnation = 2}, "a"},
    {{STARTED, .incarnation = 2}, "a"},
    {{STARTED, .incarnation = 1}, ""}, // that incarnation is over
    {{STARTED, .incarnation = 2, MIGRATION(MIGRATION_RESERVED)}, "ab"},
    {{STARTED, .incarnation = 2, MIGRATION(MIGRATION_INCOMING)}, "ab"},
    {{STARTED, .incarnation = 2, MIGRATION(MIGRATION_SWITCHING)}, "ab"},
    {{STARTED, .incarnation = 2, MIGRATION(MIGRATION_DONE)}, "a"},
    {{STARTED, .incarnation = 2, MIGRATION(MIGRATION_ABORTED)}, "a"},
    {{STARTED, .incarnation = 1, MIGRATION(MIGRATION_SWITCHING)}, ""},
};

START_TEST(test_a_machine_uses_its_hosts)
{
    const struct machine_record none = {0};
    const struct owner_record nowhere = {0};
    set_machine("old", &none, &users[_i].owner);
    set_machine("new", &none, &nowhere);
    ck_assert_str_eq(hosts_without(PLACEMENT_MEMORY), users[_i].full);
    // The same hosts are closed to a machine that must stay away from it.
    const struct machine_record away = {
        .placement = (char *)(uintptr_t)"{\"rules\":[{\"away\":\"machine:old\"}]}", .memory = 1};
    set_machine("new", &away, &nowhere);
    ck_assert_str_eq(hosts_without(PLACEMENT_AWAY), users[_i].full);
    // And if the other machine has the rule.
    const struct machine_record other = {
        .placement = (char *)(uintptr_t)"{\"rules\":[{\"away\":\"machine:new\"}]}"};
    const struct machine_record small = {.memory = 1};
    set_machine("old", &other, &users[_i].owner);
    set_machine("new", &small, &nowhere);
    ck_assert_str_eq(hosts_without(PLACEMENT_AWAY), users[_i].full);
}
END_TEST

#define PORT(entry) "{\"nets\": [{\"kind\": \"user\", \"forward\": [\"" entry "\"]}]}"
#define TAP(name)   "{\"nets\": [{\"kind\": \"tap\", \"interface\": \"" name "\"}]}"

static const struct {
    const char *old, *new;
    bool conflict;
} claims[] = {
    {PORT("tcp=80"), PORT("tcp=80:81"), true},
    {PORT("tcp=80"), PORT("tcp=81:80"), false},
    {PORT("tcp=80"), PORT("udp=80"), false},
    {PORT("udp=70-80"), PORT("udp=80-90"), true},
    {PORT("tcp=127.0.0.1/80"), PORT("tcp=80"), true},
    {PORT("tcp=127.0.0.1/80"), PORT("tcp=127.0.0.2/80"), false},
    {PORT("tcp=127.0.0.1/80"), PORT("tcp=0.0.0.0/80"), true},
    {TAP("t0"), TAP("t0"), true},
    {TAP("t0"), TAP("t1"), false},
};

START_TEST(test_machines_cannot_share_ports_or_taps)
{
    for (char name[2] = "a"; name[0] <= 'c'; name[0]++)
        set_host(name, "{\"nets\": [\"t0\", \"t1\"]}", false, false);
    struct machine_record machine = {
        .memory = 1, .desired = DESIRED_RUNNING, .config_text = (char *)(uintptr_t)claims[_i].old};
    set_machine("old", &machine,
                &(struct owner_record){STARTED, .incarnation = 2, MIGRATION(MIGRATION_INCOMING)});
    machine.config_text = (char *)(uintptr_t)claims[_i].new;
    set_machine("new", &machine,
                &(struct owner_record){.stage = OWNER_STARTED, .host = "c", .incarnation = 2});
    ck_assert_str_eq(hosts_without(PLACEMENT_CLAIMED), claims[_i].conflict ? "ab" : "");
    struct capacity_fate fate;
    ck_assert_int_eq(capacity_simulate_fate(placement, "new", &fate), 0);
    ck_assert_int_eq(fate.reason[0] != 0, claims[_i].conflict);
}
END_TEST

// A change of its sizes is valid from the next start on.
START_TEST(test_the_next_sizes_count_from_the_next_start_on)
{
    const struct machine_record grows = {
        .memory = 100, .next_memory = 600, .next_cpus = 1, .next = (char *)(uintptr_t)"{}"};
    const struct machine_record none = {0};
    const struct owner_record nowhere = {0}, runs = {STARTED, .incarnation = 2},
                              starts = {.stage = OWNER_ASSIGNED, .host = "a", .incarnation = 2},
                              stopped = {STARTED, .incarnation = 1};
    set_machine("new", &none, &nowhere);
    set_machine("old", &grows, &runs);
    ck_assert_str_eq(hosts_without(PLACEMENT_MEMORY), "");
    set_machine("old", &grows, &starts);
    ck_assert_str_eq(hosts_without(PLACEMENT_MEMORY), "a");
    const struct machine_record shrinks = {
        .memory = 2000, .next_memory = 600, .next_cpus = 1, .next = (char *)(uintptr_t)"{}"};
    set_machine("new", &shrinks, &nowhere);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_FITS);
    set_machine("new", &shrinks, &stopped);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_FITS);
    set_machine("new", &shrinks, &runs);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_MEMORY);
}
END_TEST

START_TEST(test_only_a_requested_start_changes_the_size)
{
    struct machine_record shrinks = {.desired = DESIRED_RUNNING,
                                     .memory = 2000,
                                     .next_memory = 600,
                                     .next_cpus = 1,
                                     .next = (char *)(uintptr_t)"{}"};
    const struct owner_record lost = {STARTED, .incarnation = 1, .ran = true};
    set_machine("new", &shrinks, &lost);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_MEMORY);
    shrinks.end.is_requested = true;
    set_machine("new", &shrinks, &lost);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_FITS);
}
END_TEST

// A failover would ignore the shrink, so the spare capacity must cover the current size.
START_TEST(test_a_pending_shrink_frees_no_spare_capacity)
{
    const struct machine_record shrinks = {.desired = DESIRED_RUNNING,
                                           .next_memory = 100,
                                           .next_cpus = 1,
                                           .next = (char *)(uintptr_t)"{}"},
                                other = {.desired = DESIRED_RUNNING};
    struct owner_record runs = {STARTED, .incarnation = 2, .ran = true};
    struct capacity_fate fate;
    view.settings.keep_spare_capacity = true;
    set_machine("new", &shrinks, &runs);
    strcpy(runs.host, "b");
    set_machine("old", &other, &runs);
    set_host("c", NULL, true, false);
    reason_at("new", "b");
    ck_assert_int_eq(capacity_simulate_fate(placement, "new", &fate), 0);
    ck_assert_str_ne(fate.reason, "");
}
END_TEST

START_TEST(test_hosts_that_take_no_machine)
{
    const struct machine_record none = {0};
    const struct owner_record nowhere = {0};
    struct change change;
    set_machine("new", &none, &nowhere);
    set_host("a", NULL, true, false);
    set_host("b", NULL, false, true);
    ck_assert_int_eq(reason_at("new", "a"), PLACEMENT_UNHEALTHY);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_DRAINING);
    ck_assert_int_eq(reason_at("new", "c"), PLACEMENT_FITS);
    change_clear(&change);
    change_put(&change, RECORD_HOST, "d")->host.cpus = 4; // it hasn't registered yet
    apply(&change);
    ck_assert_int_eq(reason_at("new", "d"), PLACEMENT_UNHEALTHY);
}
END_TEST

#define LOCAL_POOL                                                                                 \
    "{\"pools\":[{\"name\":\"data\",\"path\":\"/d\",\"shared\":false},"                            \
    "{\"name\":\"more\",\"path\":\"/m\",\"shared\":true}]}"
#define SHARED_POOL "{\"pools\":[{\"name\":\"data\",\"path\":\"/d\",\"shared\":true}]}"
#define POOL_WITH(more)                                                                            \
    "{\"pools\":[{\"name\":\"data\",\"path\":\"/d\",\"shared\":false," more "},"                   \
    "{\"name\":\"more\",\"path\":\"/m\",\"shared\":true}]}"
#define WITH_DISK .config_text = (char *)(uintptr_t)"{\"disks\":[{\"path\":\"data:d\"}]}"

// Its files may be on one host only.
START_TEST(test_a_machine_is_bound_to_a_host)
{
    const struct machine_record none = {0}, chosen = {.host = "b"}, disk = {WITH_DISK},
                                shared = {.placement = (char *)(uintptr_t)"{\"pools\":[\"more\"]}"};
    const struct owner_record nowhere = {0}, ran = {.home = "a", .ran = true},
                              starts_first = {.home = "a"},
                              lost = {STARTED, .incarnation = 1, .ran = true, .home = "c"};
    set_machine("new", &chosen, &nowhere);
    ck_assert_str_eq(hosts_without(PLACEMENT_OTHER_HOST), "ac");
    set_machine("new", &chosen, &ran);
    ck_assert_str_eq(hosts_without(PLACEMENT_OTHER_HOST), "ac");
    for (char name[2] = "a"; name[0] <= 'c'; name[0]++)
        set_host(name, LOCAL_POOL, false, false);
    set_machine("new", &disk, &ran);
    ck_assert_str_eq(hosts_without(PLACEMENT_DISKS), "bc");
    set_machine("new", &disk, &lost); // on the host that had it last
    ck_assert_str_eq(hosts_without(PLACEMENT_DISKS), "bc");
    set_machine("new", &disk, &starts_first);
    ck_assert_str_eq(hosts_without(PLACEMENT_DISKS), "");
    set_machine("new", &shared, &ran); // the host also has a local pool
    ck_assert_str_eq(hosts_without(PLACEMENT_DISKS), "");
    set_machine("new", &none, &ran);
    ck_assert_str_eq(hosts_without(PLACEMENT_DISKS), "");
    for (char name[2] = "a"; name[0] <= 'c'; name[0]++)
        set_host(name, SHARED_POOL, false, false);
    set_machine("new", &disk, &ran);
    ck_assert_str_eq(hosts_without(PLACEMENT_DISKS), "");
}
END_TEST

START_TEST(test_only_a_drain_or_an_operator_moves_a_pinned_machine)
{
    static char config_text[] = "{\"kernel\":\"/boot/k\"}";
    const struct machine_record pinned = {.config_text = config_text},
                                requested = {.config_text = config_text, .migrate_to = "b"},
                                bound = {.config_text = config_text, .host = "b"};
    const struct owner_record runs = {STARTED, .incarnation = 2, .ran = true},
                              lost = {STARTED, .incarnation = 1, .ran = true};
    set_machine("new", &pinned, &runs);
    ck_assert_str_eq(hosts_without(PLACEMENT_PINNED), "bc");
    set_machine("new", &requested, &runs);
    ck_assert_str_eq(hosts_without(PLACEMENT_FITS), "bc");
    set_host("a", NULL, false, true);
    set_machine("new", &pinned, &runs);
    ck_assert_str_eq(hosts_without(PLACEMENT_FITS), "bc");
    set_machine("new", &requested, &lost);
    ck_assert_str_eq(hosts_without(PLACEMENT_PINNED), "bc");
    set_machine("new", &bound, &lost);
    ck_assert_str_eq(hosts_without(PLACEMENT_FITS), "b");
}
END_TEST

static void fail_at_violation(void *opaque, const char *name, const char *relation,
                              const char *object)
{
    (void)opaque;
    ck_abort_msg("%s must run %s %s", name, relation, object);
}

static const char *fate_of_new(void)
{
    static struct capacity_fate fate;
    placement = placement ?: placer_create(&view);
    ck_assert(placer_update(placement, &view));
    struct placement *copy = placement_copy(placement);
    ck_assert_int_eq(capacity_simulate_fate(copy, "new", &fate), 0);
    placement_destroy(copy);
    return fate.reason;
}

START_TEST(test_a_failover_needs_the_pending_resources)
{
    static char now[] = "{\"kernel\":\"/boot/k\"}", next[] = "{\"kernel\":\"data:k\"}";
    const struct machine_record machine = {.desired = DESIRED_RUNNING,
                                           .config_text = now,
                                           .next = next,
                                           .next_cpus = 1,
                                           .next_memory = 600};
    set_host("a", SHARED_POOL, false, false);
    set_machine("new", &machine, &(struct owner_record){STARTED, .incarnation = 2, .ran = true});
    ck_assert_ptr_nonnull(strstr(fate_of_new(), "'data:k' is in a pool that no other host"));
    set_host("b", SHARED_POOL, true, false);
    ck_assert_ptr_nonnull(strstr(fate_of_new(), "no host is eligible"));
    set_host("b", SHARED_POOL, false, false);
    ck_assert_str_eq(fate_of_new(), "");
    set_host("a", NULL, false, false); // a file's missing pool violates no rule
    fate_of_new();
    placement_visit_violations(placement, NULL, fail_at_violation, NULL);
}
END_TEST

// A migration copies the disks of a running machine, if the other host has such a pool with enough
// space.
START_TEST(test_a_running_machine_takes_its_disks_along)
{
    static char config_text[] = "{\"disks\":[{\"path\":\"data:d\"},{\"path\":\"data:e\"}, "
                                "{\"path\":\"more:f\",\"read_only\":true}]}";
    static char overlay[] = "{\"disks\":[{\"path\":\"data:d\",\"base\":\"data:base\"}]}";
    static char read_only[] =
        "{\"disks\":[{\"path\":\"data:d\",\"base\":\"data:base\",\"read_only\":true}]}";
    const struct machine_record disks = {.config_text = config_text},
                                based = {.config_text = overlay},
                                fixed = {.config_text = read_only},
                                pinned = {.config_text = config_text, .host = "b"};
    struct owner_record runs = {STARTED, .incarnation = 2, .ran = true, .usage.disks = "2 3 9000"};
    struct owner_record stopped = {.home = "a", .ran = true};
    set_host("a", LOCAL_POOL, false, false);
    set_host("b", LOCAL_POOL, false, false);
    set_host("c", LOCAL_POOL, false, false);
    set_machine("new", &disks, &runs);
    ck_assert_str_eq(hosts_without(PLACEMENT_FITS), "bc");
    set_machine("new", &based, &runs);
    ck_assert_str_eq(hosts_without(PLACEMENT_FITS), "bc");
    set_machine("new", &fixed, &runs);
    ck_assert_str_eq(hosts_without(PLACEMENT_DISKS), "bc");
    set_machine("new", &disks, &stopped);
    ck_assert_str_eq(hosts_without(PLACEMENT_DISKS), "bc");
    set_machine("new", &disks, &runs);
    set_host("b", POOL_WITH("\"free\":5242879"), false, false);
    set_host("c", POOL_WITH("\"free\":5242880"), false, false);
    ck_assert_str_eq(hosts_without(PLACEMENT_SPACE), "b");
    ck_assert_str_eq(hosts_without(PLACEMENT_FITS), "c");
    set_host("b", POOL_WITH("\"type\":\"lvm\""), false, false);
    ck_assert_str_eq(hosts_without(PLACEMENT_DISKS), "b");
    // Its old host still has a copy. That one doesn't count, even if the pool of the last host is
    // gone, or an operator names the old host.
    set_host("a", NULL, true, false);
    set_host("b", LOCAL_POOL, false, false);
    stopped.copied = true;
    set_machine("new", &disks, &stopped);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_DISKS);
    set_machine("new", &pinned, &stopped);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_DISKS);
    // A backup may be older than a migration. Then only an operator knows the last host.
    stopped.restored = true;
    set_machine("new", &disks, &stopped);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_DISKS);
    set_machine("new", &pinned, &stopped);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_FITS);
}
END_TEST

#define HOST_WITH(properties) "{\"cpu_level\":3,\"cpu_model\":\"x86-64-v3," properties "\"}"
static const struct {
    const char *facts;
    bool starts, migrates;
} processors[] = {
    {HOST_WITH("vendor=GenuineIntel,phys-bits=46"), true, true},
    {HOST_WITH("vendor=GenuineIntel,phys-bits=46,tsc-khz=2400100"), true, true},
    {HOST_WITH("vendor=GenuineIntel,phys-bits=46,tsc-khz=2600000"), true, false},
    {HOST_WITH("vendor=AuthenticAMD,phys-bits=48"), true, false},
    {HOST_WITH("vendor=GenuineIntel,phys-bits=39"), false, false},
};

START_TEST(test_vendor_addresses_and_tsc)
{
    const struct machine_record machine = {
        .config_text = (char *)(uintptr_t)"{\"cpu\":\"x86-64-v3,phys-bits=46\"}"};
    const struct owner_record nowhere = {0}, runs = {STARTED, .incarnation = 2};
    set_host("a", HOST_WITH("vendor=GenuineIntel,phys-bits=46,tsc-khz=2400000"), false, false);
    set_host("b", processors[_i].facts, false, false);
    set_machine("new", &machine, &runs);
    ck_assert_int_eq(reason_at("new", "b"),
                     processors[_i].migrates ? PLACEMENT_FITS : PLACEMENT_CPU_MODEL);
    set_machine("new", &machine, &nowhere);
    ck_assert_int_eq(reason_at("new", "b"),
                     processors[_i].starts ? PLACEMENT_FITS : PLACEMENT_CPU_MODEL);
}
END_TEST

START_TEST(test_no_machine_starts_without_kvm)
{
    const struct machine_record machine = {.config_text = (char *)(uintptr_t)"{\"cpu\":\"host\"}"};
    const struct owner_record nowhere = {0};
    set_host("a", "{\"cpu_model\":\"\"}", false, false);
    set_host("b", "{}", false, false); // ferry 0.2.0 doesn't say
    set_machine("new", &machine, &nowhere);
    ck_assert_int_eq(reason_at("new", "a"), PLACEMENT_CPU_MODEL);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_FITS);
}
END_TEST

// A guest that sees the CPU of its host stays with this model while it runs.
START_TEST(test_a_migration_needs_the_same_cpu)
{
    const struct machine_record host_cpu = {.config_text = (char *)(uintptr_t)"{\"cpu\":\"host\"}"};
    const struct owner_record nowhere = {0}, runs = {STARTED, .incarnation = 2};
    set_host("a", "{\"cpu_id\":\"x\"}", false, false);
    set_host("b", "{\"cpu_id\":\"x\"}", false, false);
    set_host("c", "{\"cpu_id\":\"y\"}", false, false);
    set_machine("new", &host_cpu, &runs);
    ck_assert_int_eq(reason_at("new", "b"), PLACEMENT_FITS);
    ck_assert_int_eq(reason_at("new", "c"), PLACEMENT_CPU_MODEL);
    set_machine("new", &host_cpu, &nowhere);
    ck_assert_int_eq(reason_at("new", "c"), PLACEMENT_FITS);
}
END_TEST

// Names are those of the tenant. A machine without a record uses nothing.
START_TEST(test_rules_name_machines_of_the_same_tenant)
{
    const struct owner_record runs = {STARTED, .incarnation = 2}, nowhere = {0};
    const struct machine_record other = {.tenant = "acme", .memory = 1};
    struct machine_record away = {
        .placement = (char *)(uintptr_t)"{\"rules\":[{\"away\":\"machine:old\"}]}", .memory = 1};
    struct change change;
    set_machine("old", &other, &runs);
    snprintf(away.tenant, sizeof(away.tenant), "acme");
    set_machine("new", &away, &nowhere);
    ck_assert_int_eq(reason_at("new", "a"), PLACEMENT_AWAY);
    snprintf(away.tenant, sizeof(away.tenant), "zeta");
    set_machine("new", &away, &nowhere);
    ck_assert_int_eq(reason_at("new", "a"), PLACEMENT_FITS);
    change_clear(&change);
    change_remove(&change, RECORD_MACHINE, "old");
    apply(&change);
    away.tenant[0] = 0;
    set_machine("new", &away, &nowhere);
    ck_assert_int_eq(reason_at("new", "a"), PLACEMENT_FITS);
}
END_TEST

// Changes or removes a record of one of four hosts or six machines.
static void change_at_random(unsigned *seed)
{
    static const char *const placements[] = {NULL, NULL, "{\"labels\":[\"web\"]}",
                                             "{\"rules\":[{\"away\":\"label:web\"}]}",
                                             "{\"rules\":[{\"away\":\"machine:name\"}]}"};
    static const enum record_kind kinds[] = {RECORD_MACHINE, RECORD_OWNER, RECORD_HOST,
                                             RECORD_HOST_STATUS};
    const char host[2] = {(char)('a' + rand_r(seed) % 4)},
               uuid[2] = {(char)('0' + rand_r(seed) % 6)};
    int what = rand_r(seed) % 10;
    if (what < 3) {
        set_host(host, NULL, rand_r(seed) % 4 == 0, rand_r(seed) % 4 == 0);
    } else if (what < 5) {
        struct record_key key = {.kind = kinds[rand_r(seed) % 4]};
        strcpy(key.name, key.kind == RECORD_MACHINE || key.kind == RECORD_OWNER ? uuid : host);
        record_view_remove(&view, &key);
    } else if (what < 6) { // as a step of the manager whose change isn't committed
        placement_set_machine_host(placement, uuid, host, NULL);
    } else {
        const struct machine_record machine = {.memory = (uint64_t)(100 + rand_r(seed) % 400),
                                               .placement =
                                                   (char *)(uintptr_t)placements[rand_r(seed) % 5]};
        struct owner_record owner =
            users[(size_t)rand_r(seed) % (sizeof(users) / sizeof(users[0]))].owner;
        strcpy(owner.host[0] ? owner.host : owner.home, host);
        set_machine(uuid, &machine, &owner);
        if (what == 9)
            strcpy(view.machines[record_view_machines_after(&view, uuid) - 1].machine.name, "name");
    }
}

static int append_verdict(void *opaque, const struct placement_verdict *verdict)
{
    char *text = opaque;
    sprintf(text + strlen(text), "%s: %s\n", verdict->host, verdict->text);
    return 0;
}

START_TEST(test_an_updated_placement_decides_as_a_new_one)
{
    unsigned seed = 1, updates = 0;
    placement = placer_create(&view);
    for (int round = 0; round < 3000; round++) {
        for (int changes = rand_r(&seed) % 4; changes > 0; changes--)
            change_at_random(&seed);
        struct placement *fresh = placer_create(&view);
        bool updated = placer_update(placement, &view);
        for (char uuid[2] = "0"; updated && uuid[0] < '6'; uuid[0]++) {
            char one[1024] = "", other[1024] = "";
            ck_assert_int_eq(placement_explain(placement, uuid, append_verdict, one),
                             placement_explain(fresh, uuid, append_verdict, other));
            ck_assert_str_eq(one, other);
        }
        updates += updated;
        placement_destroy(updated ? fresh : placement);
        placement = updated ? placement : fresh;
    }
    ck_assert_uint_gt(updates, 2500);
}
END_TEST

// The machine depends on that host twice: as its owner, and as the last host of its shared disks.
START_TEST(test_an_update_notices_the_fence_of_the_last_host)
{
    const struct owner_record owner = {STARTED, .incarnation = 2, .disks.last_host = "a"};
    struct placement_verdict verdict;
    struct change change;
    set_machine("one", &(struct machine_record){0}, &owner);
    placement = placer_create(&view);
    change_clear(&change);
    change_put(&change, RECORD_HOST_STATUS, "a")->host_status =
        (struct host_status_record){.incarnation = 3};
    apply(&change);
    ck_assert(placer_update(placement, &view));
    ck_assert_int_eq(placement_explain_host(placement, "one", "a", &verdict), 0);
    ck_assert_int_eq(verdict.reason, PLACEMENT_FITS);
}
END_TEST

// The records are changed behind its back, without a new revision.
START_TEST(test_an_update_reads_only_what_has_changed)
{
    struct placement_verdict verdict;
    set_machine("new", &(struct machine_record){0}, &(struct owner_record){0});
    placement = placer_create(&view);
    view.machines[0].machine.memory = 5000;
    view.hosts[0].host.draining = true;
    set_host("b", NULL, true, false);
    ck_assert(placer_update(placement, &view));
    ck_assert_int_eq(placement_explain_host(placement, "new", "a", &verdict), 0);
    ck_assert_int_eq(verdict.reason, PLACEMENT_FITS);
}
END_TEST

// Asks the cache about the machine "one" and the host "a". `changed` is as from
// shared_view_changed_machine(), but "" is any change, and NULL none.
static enum placement_reason ask_cache(struct placement_cache *cache, const char *changed,
                                       const struct machine_entry *tried)
{
    static struct shared_view shared;
    struct placement_verdict verdict;
    shared.view = view;
    if (changed)
        strcpy(shared.recent[shared.changes++ % SHARED_VIEW_RECENT], changed);
    struct placement *kept = placement_cache_get(cache, &shared, tried);
    ck_assert_int_eq(placement_explain_host(kept, "one", "a", &verdict), 0);
    return verdict.reason;
}

START_TEST(test_the_cache_visits_only_what_has_changed)
{
    const struct owner_record on_a = {.stage = OWNER_STARTED, .host = "a", .incarnation = 2};
    struct placement_cache cache;
    placement_cache_init(&cache);
    set_machine("one", &(struct machine_record){0}, &(struct owner_record){0});
    set_machine("two", &(struct machine_record){0}, &(struct owner_record){0});
    ck_assert_int_eq(ask_cache(&cache, NULL, NULL), PLACEMENT_FITS);
    struct machine_entry tried = *record_view_machine(&view, "two");
    tried.owner = on_a;
    tried.owner.mod = 1;
    ck_assert_int_eq(ask_cache(&cache, NULL, &tried), PLACEMENT_MEMORY);
    ck_assert_int_eq(ask_cache(&cache, NULL, NULL), PLACEMENT_FITS);
    set_machine("two", &(struct machine_record){0}, &on_a);
    ck_assert_int_eq(ask_cache(&cache, "one", NULL), PLACEMENT_FITS); // it hasn't visited "two"
    ck_assert_int_eq(ask_cache(&cache, "two", NULL), PLACEMENT_MEMORY);
    set_host("a", NULL, false, true);
    ck_assert_int_eq(ask_cache(&cache, "", NULL), PLACEMENT_DRAINING);
    placement_cache_free(&cache);
}
END_TEST

// As a step of the manager whose changes are refused. The last number is more than the cache lists.
START_TEST(test_the_cache_undoes_what_was_tried)
{
    const unsigned others[] = {0, PLACEMENT_CACHE_TRIED - 1, PLACEMENT_CACHE_TRIED};
    struct placement_cache cache;
    placement_cache_init(&cache);
    set_machine("one", &(struct machine_record){0}, &(struct owner_record){0});
    set_machine("two", &(struct machine_record){0}, &(struct owner_record){0});
    ck_assert_int_eq(ask_cache(&cache, NULL, NULL), PLACEMENT_FITS);
    for (unsigned i = 0; i < others[_i]; i++)
        placement_cache_note_tried(&cache, "one");
    placement_set_machine_host(cache.placement, "two", "a", NULL);
    placement_cache_note_tried(&cache, "two");
    ck_assert_int_eq(ask_cache(&cache, NULL, NULL), PLACEMENT_FITS);
    struct machine_entry offered = *record_view_machine(&view, "two");
    strcpy(offered.uuid, "has no records");
    offered.owner =
        (struct owner_record){.mod = 1, .stage = OWNER_STARTED, .host = "a", .incarnation = 2};
    ck_assert_int_eq(ask_cache(&cache, NULL, &offered), PLACEMENT_MEMORY);
    ck_assert_int_eq(ask_cache(&cache, NULL, NULL), PLACEMENT_FITS);
    placement_cache_free(&cache);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("placer");
    TCase *tc = tcase_create("placer");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_loop_test(tc, test_a_machine_uses_its_hosts, 0,
                        (int)(sizeof(users) / sizeof(users[0])));
    tcase_add_loop_test(tc, test_machines_cannot_share_ports_or_taps, 0,
                        sizeof(claims) / sizeof(claims[0]));
    tcase_add_test(tc, test_the_next_sizes_count_from_the_next_start_on);
    tcase_add_test(tc, test_only_a_requested_start_changes_the_size);
    tcase_add_test(tc, test_a_pending_shrink_frees_no_spare_capacity);
    tcase_add_test(tc, test_hosts_that_take_no_machine);
    tcase_add_test(tc, test_a_machine_is_bound_to_a_host);
    tcase_add_test(tc, test_only_a_drain_or_an_operator_moves_a_pinned_machine);
    tcase_add_test(tc, test_a_running_machine_takes_its_disks_along);
    tcase_add_test(tc, test_no_machine_starts_without_kvm);
    tcase_add_test(tc, test_a_migration_needs_the_same_cpu);
    tcase_add_loop_test(tc, test_vendor_addresses_and_tsc, 0,
                        sizeof(processors) / sizeof(processors[0]));
    tcase_add_test(tc, test_rules_name_machines_of_the_same_tenant);
    tcase_add_test(tc, test_an_updated_placement_decides_as_a_new_one);
    tcase_add_test(tc, test_a_failover_needs_the_pending_resources);
    tcase_add_test(tc, test_an_update_notices_the_fence_of_the_last_host);
    tcase_add_test(tc, test_an_update_reads_only_what_has_changed);
    tcase_add_test(tc, test_the_cache_visits_only_what_has_changed);
    tcase_add_loop_test(tc, test_the_cache_undoes_what_was_tried, 0, 3);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
