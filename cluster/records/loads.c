#include "cluster/records/loads.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "cluster/records/machine_counts.h"

enum {
    PATIENCE_MS = 60 * 1000,
    CLOCK_ERROR_MS = 60 * 1000, // that the common clock tolerates (common_clock.h)
    MACHINES_LIMIT = 4096,
};

uint64_t loads_patience_ms(const struct settings_record *settings)
{
    return settings->balance_after_ns ? settings->balance_after_ns / NSEC_PER_MSEC : PATIENCE_MS;
}

bool loads_are_recent(const struct settings_record *settings, uint64_t time_ms, uint64_t now_ms)
{
    const uint64_t lifetime_ms = loads_patience_ms(settings) + CLOCK_ERROR_MS;
    return settings->balance != BALANCE_OFF && time_ms < now_ms + lifetime_ms &&
           now_ms < time_ms + lifetime_ms;
}

char *loads_encode(const struct load_host *load)
{
    json_t *machines = json_object();
    for (unsigned i = 0; i < load->machine_count; i++) {
        const struct load_machine *machine = &load->machines[i];
        json_object_set_new(machines, machine->id,
                            json_pack("[I, I, I]", (json_int_t)machine->demand,
                                      (json_int_t)machine->waited, (json_int_t)machine->usual));
    }
    json_auto_t *report = json_from_fields((struct json_field[]){
        {"cpus", json_integer(load->cpus)},
        {"others", json_integer(load->others)},
        {"memory", json_integer((json_int_t)load->memory)},
        {"memory_available", json_integer((json_int_t)load->memory_available)},
        {"memory_stalls", json_integer(load->memory_stalls)},
        {"suffered_ms", json_integer((json_int_t)load->suffered_ms)},
        {"machines", machines},
        {NULL, NULL},
    });
    return report ? json_dumps(report, JSON_COMPACT) : NULL;
}

// Limits a number, so that no sum or product of balancing overflows.
static uint32_t loads_small(const json_t *number)
{
    return (uint32_t)MIN(MAX(json_integer_value(number), 0), 100 * 1000 * 1000);
}

int loads_decode(const char *text, struct load_host *load)
{
    const uint64_t large = UINT64_C(1) << 56;
    json_auto_t *report = text ? json_loads(text, 0, NULL) : NULL;
    json_t *machines = json_object_get(report, "machines"), *numbers;
    const char *id;
    *load = (struct load_host){
        .cpus = loads_small(json_object_get(report, "cpus")),
        .others = loads_small(json_object_get(report, "others")),
        .memory = MIN(json_field_number(report, "memory"), large),
        .memory_available = MIN(json_field_number(report, "memory_available"), large),
        .memory_stalls = MIN(loads_small(json_object_get(report, "memory_stalls")), 1000),
        .suffered_ms = json_field_number(report, "suffered_ms"),
    };
    if (!load->cpus || json_object_size(machines) > MACHINES_LIMIT)
        return -EBADMSG;
    load->machines = calloc(json_object_size(machines) + 1, sizeof(*load->machines));
    if (!load->machines)
        return -ENOMEM;
    json_object_foreach (machines, id, numbers) {
        struct load_machine *machine = &load->machines[load->machine_count++];
        snprintf(machine->id, sizeof(machine->id), "%s", id);
        machine->demand = loads_small(json_array_get(numbers, 0));
        machine->waited = MIN(loads_small(json_array_get(numbers, 1)), machine->demand);
        machine->usual = loads_small(json_array_get(numbers, 2));
    }
    load_sort_machines(load);
    return 0;
}

bool loads_request_move(const struct record_view *view, const struct machine_entry *entry,
                        const struct balance_move *move, struct change *change)
{
    if (!entry || !machine_may_migrate_live(view, entry) || entry->machine.migrate_to[0] ||
        strcmp(entry->owner.host, move->from) != 0)
        return false;
    change_clear(change);
    loads_add_request(view, entry, move->to, move->reason, change);
    return true;
}

void loads_add_request(const struct record_view *view, const struct machine_entry *entry,
                       const char *to, const char *reason, struct change *change)
{
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    struct machine_record *machine = &change_put(change, RECORD_MACHINE, entry->uuid)->machine;
    *machine = entry->machine;
    snprintf(machine->migrate_to, sizeof(machine->migrate_to), "%s", to);
    snprintf(machine->migrate_reason, sizeof(machine->migrate_reason), "%s", reason);
    machine->migrate_revision = view->revision;
    machine->migrate_with = (struct migration_options){0};
    machine->balanced_ms = view->time_ms;
}
