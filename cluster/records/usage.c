#include "cluster/records/usage.h"
#include "vmm/config/machine_config.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

// ---- changes of the owner record ----

static struct change_put *find_put(struct change *change, enum record_kind kind)
{
    for (unsigned i = 0; i < change->put_count; i++)
        if (change->puts[i].key.kind == kind)
            return &change->puts[i];
    return NULL;
}

// Returns the latest time at which a machine on a lost host could have run. 0: the host isn't lost,
// or the time is unknown.
static uint64_t lost_at(const struct record_view *view, const struct owner_record *owner)
{
    return record_view_owner_is_over(view, owner)
               ? record_view_host(view, owner->host)->status.stopped_ms
               : 0;
}

static void usage_stop(struct usage *usage, uint64_t stopped_ms, uint64_t now)
{
    usage->stopped_ms = stopped_ms ? MAX(MIN(stopped_ms, now), usage->since_ms) : now;
}

// Writes the record of an interval that ends now, unless nothing was used in it.
static void end_interval(struct change *change, const struct machine_entry *entry,
                         const struct usage *usage, uint64_t now)
{
    char name[RECORD_NAME_SIZE];
    uint64_t stopped = usage->stopped_ms ? usage->stopped_ms : now;
    if (!usage->since_ms || now == usage->since_ms ||
        (stopped == usage->since_ms && !usage->disk_mib))
        return;
    // Two intervals of a machine never start at the same time, because empty ones have no record.
    snprintf(name, sizeof(name), "%s.%lu", entry->uuid, usage->since_ms);
    struct usage_record *record = &change_put(change, RECORD_USAGE, name)->usage;
    const struct owner_record *owner = &entry->owner;
    memcpy(record->name, entry->machine.name, sizeof(record->name));
    memcpy(record->tenant, entry->machine.tenant, sizeof(record->tenant));
    memcpy(record->host, owner_last_host(owner), sizeof(record->host));
    record->usage = *usage;
    record->usage.stopped_ms = stopped;
    record->end_ms = now;
}

// Starts an interval. `machine` has the sizes with which the machine runs from now on.
static struct usage begin_interval(const struct machine_record *machine,
                                   const struct owner_record *owner, uint64_t disk_mib,
                                   const char *disks, uint64_t now)
{
    struct usage usage = {
        .since_ms = now, .stopped_ms = now, .disk_mib = disk_mib, .epoch = owner->epoch};
    snprintf(usage.disks, sizeof(usage.disks), "%s", disks);
    if (owner->stage == OWNER_STARTED && !owner->offline) {
        usage.stopped_ms = 0;
        usage.cpus = machine->cpus;
        usage.memory_mib = (machine->memory + (1 << 20) - 1) >> 20;
    }
    return usage;
}

void usage_follow(const struct record_view *view, struct change *change,
                  const struct usage_report *report)
{
    static const struct usage_report nothing;
    static const struct machine_entry created;
    struct change_put *put = find_put(change, RECORD_OWNER);
    if (!put || !view->time_ms)
        return;
    const struct machine_entry *entry = record_view_machine(view, put->key.name);
    const struct change_put *machine = find_put(change, RECORD_MACHINE);
    entry = entry ? entry : &created;
    report = report ? report : &nothing;
    struct usage usage = entry->owner.usage;
    uint64_t now = MAX(view->time_ms, MAX(usage.since_ms, usage.stopped_ms));
    bool deleted = put->remove || entry->tombstone.mod || find_put(change, RECORD_TOMBSTONE);
    bool runs = !deleted && put->value.owner.stage == OWNER_STARTED && !put->value.owner.offline;
    if (usage.since_ms && !usage.stopped_ms && (report->stopped || !runs))
        usage_stop(&usage, report->stopped_ms ? report->stopped_ms : lost_at(view, &entry->owner),
                   now);
    bool starts = runs && put->value.owner.epoch != entry->owner.epoch;
    bool resized = (runs || report->has_new_disks) && report->knows_disks &&
                   report->disk_mib != usage.disk_mib;
    const char *disks = report->knows_disks && report->disks ? report->disks : usage.disks;
    const bool has_new_size = runs && !usage.stopped_ms && machine &&
                              (machine->value.machine.cpus != entry->machine.cpus ||
                               machine->value.machine.memory != entry->machine.memory);
    if (deleted || !usage.since_ms || starts || resized || has_new_size) {
        end_interval(change, entry, &usage, now);
        struct usage next = {0};
        if (!deleted)
            next = begin_interval(machine ? &machine->value.machine : &entry->machine,
                                  &put->value.owner, resized ? report->disk_mib : usage.disk_mib,
                                  disks, now);
        usage = next;
    } else if (disks != usage.disks) {
        snprintf(usage.disks, sizeof(usage.disks), "%s", disks);
    }
    if (!put->remove)
        put->value.owner.usage = usage;
}

uint64_t usage_size_of(const struct machine_config *config, const char *sizes, const char *path)
{
    char *rest = (char *)(uintptr_t)sizes;
    for (unsigned i = 0; i < config->disk_count; i++) {
        uint64_t size = strtoull(rest, &rest, 10);
        if (strcmp(config->disks[i].path, path) == 0)
            return size;
    }
    return 0;
}

bool usage_remove_disks(const struct usage *usage, const struct machine_config *before,
                        const struct machine_config *after, char disks[DISK_SIZES_SIZE],
                        struct usage_report *report)
{
    size_t used = 0;
    uint64_t sum = 0;
    disks[0] = 0;
    for (unsigned i = 0; i < after->disk_count; i++) {
        uint64_t size = usage_size_of(before, usage->disks, after->disks[i].path);
        sum += size;
        if (used < DISK_SIZES_SIZE)
            used +=
                (size_t)snprintf(disks + used, DISK_SIZES_SIZE - used, "%s%lu", i ? " " : "", size);
    }
    *report = (struct usage_report){
        .knows_disks = true, .disk_mib = sum, .disks = disks, .has_new_disks = true};
    return usage->since_ms && usage->disks[0] && used < DISK_SIZES_SIZE && sum != usage->disk_mib;
}

struct usage usage_now(const struct record_view *view, const struct owner_record *owner)
{
    struct usage usage = owner->usage;
    uint64_t lost = lost_at(view, owner);
    if (usage.since_ms && !usage.stopped_ms && lost)
        usage.stopped_ms = MAX(lost, usage.since_ms);
    return usage;
}

// ---- months ----

int usage_month_at(uint64_t time_ms)
{
    time_t seconds = (time_t)(time_ms / 1000);
    struct tm utc;
    gmtime_r(&seconds, &utc);
    return (utc.tm_year + 1900) * 12 + utc.tm_mon;
}

uint64_t usage_month_begin(int month)
{
    struct tm utc = {.tm_year = month / 12 - 1900, .tm_mon = month % 12, .tm_mday = 1};
    return (uint64_t)timegm(&utc) * 1000;
}

void usage_month_format(int month, char out[USAGE_MONTH_SIZE])
{
    snprintf(out, USAGE_MONTH_SIZE, "%04u-%02u", (unsigned)month / 12 % 10000,
             (unsigned)month % 12 + 1);
}

int usage_month_parse(const char *text, int *month)
{
    char again[USAGE_MONTH_SIZE];
    int year, number;
    if (sscanf(text, "%4d-%2d", &year, &number) != 2 || year < 1970 || number < 1 || number > 12)
        return -EINVAL;
    *month = year * 12 + number - 1;
    usage_month_format(*month, again);
    return strcmp(again, text) == 0 ? 0 : -EINVAL;
}

// ---- sums ----

// Returns the length of the overlap of two time spans.
static uint64_t common(uint64_t from, uint64_t to, uint64_t other_from, uint64_t other_to)
{
    from = MAX(from, other_from);
    to = MIN(to, other_to);
    return to > from ? to - from : 0;
}

void usage_sum_add(struct usage_month_record *sum, const struct usage *usage, uint64_t end_ms,
                   int month)
{
    uint64_t from = usage_month_begin(month), to = usage_month_begin(month + 1);
    uint64_t stopped = usage->stopped_ms ? usage->stopped_ms : end_ms;
    uint64_t ran = common(usage->since_ms, MIN(stopped, end_ms), from, to);
    sum->machine += ran;
    sum->cpus += ran * usage->cpus;
    sum->memory += ran * usage->memory_mib;
    sum->disk += common(usage->since_ms, end_ms, from, to) * usage->disk_mib;
}

void usage_sum_merge(struct usage_month_record *sum, const struct usage_month_record *other)
{
    sum->machine += other->machine;
    sum->cpus += other->cpus;
    sum->memory += other->memory;
    sum->disk += other->disk;
}

struct record_key usage_sum_key(const struct record *interval)
{
    char month[USAGE_MONTH_SIZE], name[RECORD_NAME_SIZE];
    const char *uuid = interval->key.name;
    usage_month_format(usage_month_at(interval->value.usage.usage.since_ms), month);
    snprintf(name, sizeof(name), "%s.%.*s", month, (int)strcspn(uuid, "."), uuid);
    return record_key_of(RECORD_USAGE_MONTH, name);
}

void usage_fold(const struct record *interval, const struct record *sum, int oldest,
                struct change *change)
{
    const struct usage_record *old = &interval->value.usage;
    int month = usage_month_at(old->usage.since_ms);
    uint64_t next = usage_month_begin(month < oldest ? oldest : month + 1);
    change_clear(change);
    change_compare(change, RECORD_USAGE, interval->key.name, old->mod);
    if (old->end_ms <= next) {
        change_remove(change, RECORD_USAGE, interval->key.name);
    } else {
        struct usage_record *rest = &change_put(change, RECORD_USAGE, interval->key.name)->usage;
        *rest = *old;
        rest->usage.since_ms = next;
        rest->usage.stopped_ms = MAX(old->usage.stopped_ms, next);
    }
    if (month < oldest)
        return;
    change_compare(change, RECORD_USAGE_MONTH, sum->key.name, sum->value.usage_month.mod);
    struct usage_month_record *new =
        &change_put(change, RECORD_USAGE_MONTH, sum->key.name)->usage_month;
    *new = sum->value.usage_month;
    memcpy(new->name, old->name, sizeof(new->name));
    memcpy(new->tenant, old->tenant, sizeof(new->tenant));
    usage_sum_add(new, &old->usage, old->end_ms, month);
}
