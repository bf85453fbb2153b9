// vm.list, show, delete, migrate, explain
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/json_fields.h"
#include "base/text/phrases.h"
#include "base/text/text_list.h"
#include "base/utf8.h"
#include "cluster/api/audit.h"
#include "cluster/api/backups/backups.h"
#include "cluster/api/balance/survey.h"
#include "cluster/api/methods/api_replicas.h"
#include "cluster/api/methods/api_waits.h"
#include "cluster/api/tenant_view.h"
#include "cluster/records/host_health.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/networks.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/tombstones.h"
#include "cluster/records/usage.h"
#include "cluster/records/whereabouts.h"
#include "vmm/config/machine_spec.h"

enum { LIST_LIMIT = 1000 }; // rows per answer, which must fit into one line

// ---- finding ----

bool api_sees(const struct api_call *call, const char *tenant)
{
    return !call->caller->tenant[0] || strcmp(call->caller->tenant, tenant) == 0;
}

void api_full_name(const struct api_call *call, const char *name, char out[RECORD_NAME_SIZE])
{
    record_name_of(strchr(name, '/') ? "" : call->caller->tenant, name, out);
}

static bool api_vm_has_name(const struct api_call *call, const struct machine_entry *entry,
                            const char *full)
{
    char name[RECORD_NAME_SIZE];
    if (!entry || !entry->machine.mod || !api_sees(call, entry->machine.tenant))
        return false;
    record_name_of(entry->machine.tenant, entry->machine.name, name);
    return strcmp(name, full) == 0;
}

const struct machine_entry *api_search_machine(const struct api_call *call, const char *name)
{
    char full[RECORD_NAME_SIZE];
    // Try the UUID first, because older versions allowed a name that equals another machine's UUID.
    const struct machine_entry *exact = record_view_machine(&call->view, name);
    if (exact && exact->machine.mod && api_sees(call, exact->machine.tenant))
        return exact;
    api_full_name(call, name, full);
    const struct machine_entry *found = record_view_machine(&call->view, call->found);
    if (api_vm_has_name(call, found, full))
        return found;
    for (size_t i = 0; i < call->view.machine_count; i++)
        if (api_vm_has_name(call, &call->view.machines[i], full))
            return &call->view.machines[i];
    return NULL;
}

const struct machine_entry *api_find_machine(struct api_call *call)
{
    const char *name = api_text(call, "name");
    const struct machine_entry *entry = api_search_machine(call, name);
    if (entry) {
        api_operation_note(call, entry);
        if (strcmp(entry->uuid, name) == 0)
            api_audit_name(call, entry->machine.tenant, entry->machine.name);
        return entry;
    }
    error_refuse(&call->err, "not-found", ENOENT,
                 "machine '%s' not found. To list machines, run: ferry vm ls", name);
    return NULL;
}

// ---- reading ----

// The result may be in `text`.
static const char *machine_reason(const struct machine_entry *entry, const char *state,
                                  char text[2 * RECORD_TEXT_SIZE])
{
    const char *reported = entry->state.reason;
    if (entry->is_unreadable)
        return UNREADABLE_REASON;
    if (strcmp(state, "unknown") == 0)
        return "its host isn't reporting (see `ferry cluster status`)";
    // The source only reports the progress of a slow migration.
    const size_t verb = strncmp(reported, PHRASE_MIGRATING, strlen(PHRASE_MIGRATING)) == 0
                            ? strlen(PHRASE_MIGRATING)
                            : 0;
    if (migration_is_under_way(&entry->owner) && (verb || !reported[0])) {
        snprintf(text, 2 * RECORD_TEXT_SIZE, PHRASE_MIGRATING " to '%s'%s",
                 entry->owner.migration.target, reported + verb);
        return text;
    }
    // Once a machine is stopped, the reason why it was pending or lost is outdated.
    bool stale = strcmp(state, "stopped") == 0 && (strcmp(entry->state.state, "pending") == 0 ||
                                                   strcmp(entry->state.state, "lost") == 0);
    return stale ? "" : reported;
}

static json_t *machine_json(struct waits *waits, const struct machine_entry *entry)
{
    const struct verdict verdict = waits_judge(waits, entry);
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    const struct state_record *state = &entry->state;
    const char *now = machine_state_of(&waits->call->view, entry);
    const char *host = owner->offline ? "" : owner->host;
    char reason[2 * RECORD_TEXT_SIZE];
    json_t *replica = api_replicas_describe(entry);
    return json_from_fields((struct json_field[]){
        {"name", json_string(machine->name)},
        {"tenant", json_string(machine->tenant)},
        {"uuid", json_string(entry->uuid)},
        {"desired", json_string(desired_state_name(machine->desired))},
        {"state", json_string(now)},
        {"host", json_string(host)},
        {"holder", json_string(owner->holder.host)},
        {"leaves", json_string(host[0] ? "" : own_disks_occupied_host(&waits->call->view, entry))},
        {"incarnation", json_integer(owner->incarnation)},
        {"epoch", json_integer(owner->epoch)},
        {"cpus", json_integer(machine->cpus)},
        {"memory", json_integer(machine->memory)},
        {"restart", json_string(cluster_restart_name(machine->restart))},
        {"ha", json_boolean(!machine->no_ha)},
        {"deadline", json_boolean(owner->stage == OWNER_STARTED && !owner->unbounded)},
        {"reason", json_string(machine_reason(entry, now, reason))},
        {"since_ms", json_integer(state->since_ms)},
        {"restarts", json_integer(state->restarts)},
        {"keeps_deleted_disk", json_boolean(host[0] && state->keeps_deleted_disk)},
        {"waits", json_string(waits->text)},
        {"verdict", json_string(verdict_name(verdict.kind))},
        {"verdict_reason", json_string(verdict.reason)},
        {"stuck", json_boolean(waits->is_stuck)},
        {"queue_position",
         json_integer(migration_queue_position(&waits->queue, &waits->call->view, entry))},
        {replica ? "replica" : NULL, replica},
        {NULL, NULL},
    });
}

// The machine is deleted, but a lost host may still have its process or files.
static bool is_deleted(const struct machine_entry *entry)
{
    return entry->tombstone.mod && !entry->machine.mod;
}

static void deleted_waits_text(const struct tombstone_record *tombstone,
                               char text[2 * RECORD_TEXT_SIZE])
{
    char hosts[RECORD_TEXT_SIZE] = "";
    for (unsigned i = 0; i < tombstone->pending_cleanup.count; i++)
        text_list_add(hosts, sizeof(hosts), ", ", "'%s'", tombstone->pending_cleanup.hosts[i].host);
    snprintf(text, 2 * RECORD_TEXT_SIZE, "for host %s to confirm the cleanup", hosts);
}

static json_t *deleted_json(const struct machine_entry *entry)
{
    const struct tombstone_record *tombstone = &entry->tombstone;
    json_t *pending_cleanup = json_array();
    char text[2 * RECORD_TEXT_SIZE];
    for (unsigned i = 0; i < tombstone->pending_cleanup.count; i++)
        json_array_append_new(pending_cleanup,
                              json_string(tombstone->pending_cleanup.hosts[i].host));
    deleted_waits_text(tombstone, text);
    return json_from_fields((struct json_field[]){
        {"name", json_string(tombstone->name)},
        {"tenant", json_string(tombstone->tenant)},
        {"uuid", json_string(entry->uuid)},
        {"desired", json_string("deleted")},
        {"state", json_string("deleted")},
        {"host", json_string("")},
        {"epoch", json_integer(tombstone->epoch)},
        {"pending_cleanup", pending_cleanup},
        {"reason", json_string(tombstone->reason)},
        {"waits", json_string(text)},
        {"verdict", json_string(verdict_name(VERDICT_IN_PROGRESS))},
        {"verdict_reason", json_sprintf("it is waiting %s", text)},
        {"stuck", json_false()},
        {NULL, NULL},
    });
}

// Appends a field of a row, and `end`. The text may come from a host and contain a separator, or be
// cut within a UTF-8 character. Such bytes become '?'.
static void row_add_field(struct byte_writer *rows, const char *text, char end)
{
    size_t length = strlen(text);
    char *field = (char *)byte_writer_reserve(rows, length + 1);
    uint32_t character;
    if (!field)
        return;
    memcpy(field, text, length);
    field[length] = end;
    for (size_t at = 0; at < length;) {
        size_t size = text[at] & 0x80 ? utf8_decode(text + at, length - at, &character) : 1;
        if (!size || text[at] == end || text[at] == '\n')
            field[at] = '?';
        at += size ? size : 1;
    }
}

// Returns the machine's host or, in parentheses, the host that has a stopped machine's local disks.
static const char *row_format_host(const struct owner_record *owner, char out[NAME_LIMIT + 3])
{
    if (owner->host[0] && !owner->offline)
        return owner->host;
    snprintf(out, NAME_LIMIT + 3, owner->holder.host[0] ? "(%s)" : "%s", owner->holder.host);
    return out;
}

// Appends a line with what a table shows of a machine. As JSON objects, thousands of machines take
// several times as long, here and in the client. Spaces separate the fields: tabs need escapes.
static void row_add_machine(struct byte_writer *rows, struct waits *waits,
                            const struct machine_entry *entry, bool wide)
{
    const struct machine_record *machine = &entry->machine;
    bool deleted = !machine->mod;
    const char *state = deleted ? "deleted" : machine_state_of(&waits->call->view, entry);
    char text[2 * RECORD_TEXT_SIZE], sizes[48], host[NAME_LIMIT + 3];
    const struct verdict verdict = waits_judge(waits, entry);
    if (deleted)
        deleted_waits_text(&entry->tombstone, text);
    row_add_field(rows, wide || machine->replica[0] ? entry->uuid : "", ' ');
    row_add_field(rows, deleted ? entry->tombstone.tenant : machine->tenant, ' ');
    row_add_field(rows, deleted ? entry->tombstone.name : machine->name, ' ');
    row_add_field(rows, deleted ? "deleted" : desired_state_name(machine->desired), ' ');
    row_add_field(rows, state, ' ');
    row_add_field(rows, deleted ? "" : row_format_host(&entry->owner, host), ' ');
    int length = sprintf(sizes, "%u %" PRIu64 " ", machine->cpus, machine->memory);
    byte_writer_bytes(rows, sizes, (size_t)length);
    const char *wait = deleted ? text : waits->text;
    const char *reason = wait[0] ? wait : machine_reason(entry, state, text);
    if (verdict_is_bad(verdict.kind)) {
        row_add_field(rows, verdict_name(verdict.kind), ':');
        byte_writer_u8(rows, ' ');
        reason = verdict.reason;
    }
    if (waits->call->caller->tenant[0]) // the filter can't see the fields inside a row
        reason = tenant_view_text(reason, verdict_is_bad(verdict.kind) ? "failed" : state);
    row_add_field(rows, reason, '\n');
}

// One page of a list of machines.
struct page {
    bool all, more, has_replicas;
    const char *rows;                  // the parameter "rows"; NULL: list JSON objects
    const char *host, *state, *prefix; // filters; NULL matches all machines
    const char *after;
    char last[UUID_TEXT_SIZE]; // the last machine, if there are `more`
    unsigned limit;            // 0: no limit
};

static struct page api_vm_take_page(const struct api_call *call)
{
    const char *after = api_text(call, "after"), *host = api_text(call, "host");
    const char *state = api_text(call, "state"), *prefix = api_text(call, "prefix");
    uint64_t limit = api_number(call, "limit", 0);
    return (struct page){
        .host = host,
        .state = state,
        .prefix = prefix,
        .after = after ? after : "",
        .all = json_is_true(json_object_get(call->params, "all")),
        .rows = api_text(call, "rows"),
        .limit = limit < LIST_LIMIT ? (unsigned)limit : LIST_LIMIT,
    };
}

static bool is_in_page(const struct api_call *call, const struct page *page,
                       const struct machine_entry *entry)
{
    if (!api_sees(call, entry->machine.mod ? entry->machine.tenant : entry->tombstone.tenant))
        return false;
    bool deleted = !entry->machine.mod;
    const char *name = deleted ? entry->tombstone.name : entry->machine.name;
    if (deleted && (!page->all || !is_deleted(entry)))
        return false;
    if (page->prefix && strncmp(name, page->prefix, strlen(page->prefix)) != 0)
        return false;
    if (page->state &&
        strcmp(deleted ? "deleted" : machine_state_of(&call->view, entry), page->state) != 0)
        return false;
    return !page->host || (!deleted && machine_occupies_host(&call->view, entry, page->host));
}

// Returns the objects, or appends to `rows`. Sets page->last if there are more machines.
static json_t *list_page(struct api_call *call, struct page *page, struct waits *waits,
                         struct byte_writer *rows)
{
    bool wide = page->rows && strcmp(page->rows, "wide") == 0;
    json_t *list = json_array();
    unsigned count = 0;
    for (size_t i = record_view_machines_after(&call->view, page->after);
         i < call->view.machine_count; i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        if (!is_in_page(call, page, entry))
            continue;
        if (page->limit && count++ == page->limit) {
            page->more = true;
            break;
        }
        page->has_replicas |= entry->machine.replica[0] != 0;
        if (page->rows)
            row_add_machine(rows, waits, entry, wide);
        else
            json_array_append_new(list, entry->machine.mod ? machine_json(waits, entry)
                                                           : deleted_json(entry));
        memcpy(page->last, entry->uuid, sizeof(page->last));
    }
    return list;
}

int api_vm_list(struct api_call *call)
{
    struct waits waits = {.call = call};
    struct page page = api_vm_take_page(call);
    struct byte_writer rows;
    byte_writer_init(&rows);
    call->view.marks_unreadable = true;
    int r = api_read(call);
    // Also sets the page's fields used below.
    json_auto_t *list = r ? NULL : list_page(call, &page, &waits, &rows);
    byte_writer_u8(&rows, 0);
    if (!r && rows.failed)
        r = error_set(&call->err, ENOMEM, "out of memory");
    if (!r)
        call->result = json_pack("{s:O, s:s*, s:s, s:I, s:b, s:s}", "machines", list, "rows",
                                 page.rows ? (const char *)rows.data : NULL, "tenant",
                                 call->caller->tenant, "revision", (json_int_t)call->view.revision,
                                 "more", page.more, "last", page.more ? page.last : "");
    if (page.has_replicas)
        json_object_set_new(call->result, "has_replicas", json_true());
    byte_writer_free(&rows);
    waits_free(&waits);
    return r;
}

// A deleted machine is found only by its UUID, because another machine may have its name.
static const struct machine_entry *find_deleted(struct api_call *call)
{
    const struct machine_entry *entry = record_view_machine(&call->view, api_text(call, "name"));
    return entry && is_deleted(entry) && api_sees(call, entry->tombstone.tenant) ? entry : NULL;
}

// Leaves out cloud-init's user data, which can contain passwords, and the repository of a restored
// machine, which its tenant may not know.
static json_t *readable_config_json(const char *text)
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, text, NULL);
    json_object_del(json_object_get(spec.image, "seed"), "user_data");
    json_object_del(cluster_copy_of(&spec), "location");
    return machine_spec_to_json(&spec);
}

// Returns the last measured size, by ID, of each disk that will grow at the next start.
static json_t *api_vm_list_growing(const struct machine_entry *entry)
{
    auto_spec struct machine_spec now = {0};
    json_t *sizes = json_object();
    machine_spec_parse(&now, entry->machine.config_text, NULL);
    for (unsigned i = 0; i < now.config.disk_count; i++) {
        const struct disk_config *disk = &now.config.disks[i];
        const uint64_t size = usage_size_of(&now.config, entry->owner.usage.disks, disk->path)
                              << 20;
        if (size && size < disk->size)
            json_object_set_new(sizes, DISK_ID(disk->number), json_integer((json_int_t)size));
    }
    return sizes;
}

int api_vm_show(struct api_call *call)
{
    const char *disk = api_text(call, "disk");
    int r = disk ? api_read_machine_and_hosts(call) : api_read_machine(call);
    const struct machine_entry *entry = r ? NULL : api_search_machine(call, api_text(call, "name"));
    // The position in the queue depends on all machines, and a rule may name any host.
    if (entry &&
        (waits_may(&call->view, entry) || entry->machine.replica[0] ||
         (entry->owner.unbounded && entry->owner.disks.protection != DISK_NEVER_PROTECTED) ||
         verdict_of_machine(&call->view, entry).kind == VERDICT_STUCK))
        r = api_read(call);
    entry = r ? NULL : find_deleted(call);
    if (entry) {
        call->result = deleted_json(entry);
        return 0;
    }
    entry = r ? NULL : api_find_machine(call);
    if (!entry)
        return -call->err.code;
    struct waits waits = {.call = call};
    call->result = machine_json(&waits, entry);
    waits_free(&waits);
    if (!call->result)
        return error_set(&call->err, ENOMEM, "out of memory");
    const char *config_text = entry->machine.config_text;
    const char *placement = entry->machine.placement;
    if (config_text)
        json_object_set_new(call->result, "description", readable_config_json(config_text));
    if (placement)
        json_object_set_new(call->result, "placement", json_loads(placement, 0, NULL));
    if (entry->machine.path_policy)
        json_object_set_new(call->result, "origins",
                            json_loads(entry->machine.path_policy, 0, NULL));
    if (entry->machine.next)
        json_object_set_new(call->result, "next", readable_config_json(entry->machine.next));
    if (!owner_is_for_guest(&entry->owner) && entry->owner.last_end == GUEST_POWER_CUT)
        json_object_set_new(call->result, "power_cut", json_true());
    json_auto_t *growing = owner_is_for_guest(&entry->owner) ? NULL : api_vm_list_growing(entry);
    if (json_object_size(growing))
        json_object_set(call->result, "growing_disks", growing);
    json_object_set_new(call->result, "has_run", json_boolean(entry->owner.ran));
    json_object_set_new(call->result, "cards", networks_nics(entry, true));
    json_object_set_new(call->result, "revision", json_integer((json_int_t)entry->machine.mod));
    const struct migration_record *migration = &entry->owner.migration;
    if (migration->stage != MIGRATION_NONE)
        json_object_set_new(call->result, "migration",
                            json_pack("{s:s, s:s, s:s, s:s}", "message",
                                      migration_stage_describe(migration->stage), "stage",
                                      migration_stage_name(migration->stage), "id", migration->id,
                                      "target", migration->target));
    // A stopped machine's logs stay on its last host, so clients need that host's address.
    const struct owner_record *owner = &entry->owner;
    const char *host_name = owner->host[0] ? owner->host : owner->home;
    if (disk && own_disks_may_have_data(entry))
        host_name = api_choose_reader(call, entry, disk);
    if (!host_name)
        return -call->err.code;
    if (!owner_is_for_guest(owner) && host_name[0])
        json_object_set_new(call->result, "last_host", json_string(host_name));
    const struct host_entry *host = record_view_host(&call->view, host_name);
    if (host && host->host.mod)
        json_object_set_new(call->result, "address", json_string(host->host.address));
    json_object_set_new(call->result, "here",
                        json_boolean(strcmp(host_name, call->api->host) == 0));
    if (entry->machine.migrate_to[0])
        json_object_set_new(call->result, "migrate_to", json_string(entry->machine.migrate_to));
    if (entry->machine.host[0])
        json_object_set_new(call->result, "only_host", json_string(entry->machine.host));
    return 0;
}

// ---- changing ----

struct machine_record *api_vm_edit(const struct machine_entry *entry, struct change *change)
{
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    struct machine_record *copy = &change_put(change, RECORD_MACHINE, entry->uuid)->machine;
    *copy = entry->machine;
    return copy;
}

int api_vm_delete(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = api_find_machine(call);
    bool keeps_disks = json_is_true(json_object_get(call->params, "keep_disks"));
    bool all_disks = json_is_true(json_object_get(call->params, "all_disks"));
    if (!entry)
        return -call->err.code;
    if (keeps_disks && all_disks)
        return api_refuse(call, EINVAL, "--keep-disks and --all-disks cannot be used together");
    if (call->caller->tenant[0] && keeps_disks)
        return api_refuse(call, EPERM,
                          "tenants can't keep a deleted machine's disks because they wouldn't "
                          "count toward any limit");
    if (entry->tombstone.mod)
        return 1;
    if (api_replicas_check_deletion(call, entry, keeps_disks))
        return -call->err.code;
    // A tenant's detached disks are always deleted too, because no quota would count them.
    all_disks |= call->caller->tenant[0] != 0;
    change_add_tombstone(change, entry,
                         keeps_disks ? DELETE_NO_DISKS
                         : all_disks ? DELETE_ALL_DISKS
                                     : DELETE_NEXT_DISKS);
    if (backup_restore_note_deletion(call, entry, change))
        return -call->err.code;
    const bool has_disks = all_disks || tombstone_deletes_disk_of(entry, &entry->machine);
    return api_disks_check_deletion(call, entry, has_disks && !keeps_disks);
}

static int refuse_migration(struct api_call *call, const struct machine_entry *entry,
                            const char *to)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    const struct host_entry *target = record_view_host(&call->view, to);
    enum migration_stage stage = owner->migration.stage;
    if (!target || !target->host.mod)
        return api_refuse_host(call, to);
    if (target->status.fenced || target->host.draining)
        return error_set(&call->err, EBUSY, "host '%s' is %s", to,
                         target->status.fenced ? "dead" : "drained");
    const struct host_health health = host_health_of(target);
    if (!health.takes_machines)
        return error_set(&call->err, EBUSY,
                         "host '%s' can't accept machines while it is %s. For details, run: ferry "
                         "cluster status",
                         to, host_condition_name(health.condition));
    if (machine->host[0] && strcmp(machine->host, to) != 0)
        return error_set(
            &call->err, EINVAL,
            "'%s' is pinned to host '%s'. To unpin it, run: ferry vm set %s --any-host",
            machine->name, machine->host, machine->name);
    if (stage != MIGRATION_NONE && stage != MIGRATION_ABORTED)
        return error_set(&call->err, EBUSY, "'%s' is already migrating to '%s'", machine->name,
                         owner->migration.target);
    return 0;
}

// Only a machine that runs migrates live, and only one that is stopped migrates offline.
static int api_vm_refuse_state(struct api_call *call, const struct machine_entry *entry,
                               bool offline)
{
    const struct owner_record *owner = &entry->owner;
    const char *name = entry->machine.name, *from = whereabouts_holder(owner);
    const struct host_entry *holder = record_view_host(&call->view, from);
    bool wanted = entry->machine.desired == DESIRED_RUNNING;
    auto_whereabouts struct whereabouts where = {0};
    bool has_disks = holder && whereabouts_tie_to(&where, &call->view, entry, from);
    if (entry->tombstone.mod)
        return error_set(&call->err, EBUSY, "the machine is being deleted");
    if (owner->offline)
        return error_set(&call->err, EBUSY, "'%s' is already being migrated offline", name);
    if (entry->machine.end.is_requested)
        return error_set(&call->err, EBUSY, "'%s' is restarting. Try again once it's running",
                         name);
    if (!offline && (!wanted || owner->stage != OWNER_STARTED))
        return error_set(&call->err, EBUSY, "'%s' isn't running%s", name,
                         has_disks && !wanted ? ". To migrate its disks, pass --offline" : "");
    if (!offline)
        return 0;
    if (wanted || owner->stage != OWNER_NONE)
        return error_set(
            &call->err, EBUSY,
            "--offline requires machine '%s' to be stopped. Omit the option, or run: ferry stop %s",
            name, name);
    if (!has_disks)
        return error_set(&call->err, EBUSY,
                         "'%s' has no local disks, so there is nothing to migrate", name);
    if (where.lacks_pool)
        return error_set(
            &call->err, EBUSY,
            "host '%s' holds the disks for '%s', but their pool is missing from its ferryd.conf",
            from, name);
    if (holder->status.fenced || owner->restored ||
        own_disks_holder_is_replaced(&call->view, owner))
        return error_set(&call->err, EBUSY, "host '%s' holds the disks for '%s', but %s", from,
                         name,
                         holder->status.fenced ? "that host is dead"
                                               : "the machine must be started once to verify them");
    return 0;
}

// call->view has all records.
static int api_vm_ask_placement(struct api_call *call, const struct machine_entry *entry,
                                const char *to, char chosen[NAME_LIMIT + 1])
{
    // Placement only considers copying a stopped machine's disks if a migration is requested.
    struct machine_entry requested = *entry;
    strcpy(requested.machine.migrate_to, "?");
    struct placement *placement = api_placement(call, &requested);
    struct placement_decision decision = {0};
    struct placement_verdict verdict = {0};
    char summary[RECORD_TEXT_SIZE];
    int r;
    if (!placement)
        r = -ENOMEM;
    else if (to)
        r = placement_explain_host(placement, entry->uuid, to, &verdict);
    else
        r = placement_decide(placement, entry->uuid, &decision);
    const char *target = to ? to : decision.host;
    snprintf(chosen, NAME_LIMIT + 1, "%s", target ? target : "");
    if (r) {
        error_set_errno(&call->err, -r, "cannot evaluate placement");
    } else if (to && verdict.reason != PLACEMENT_FITS) {
        waits_name_machine(&call->view, verdict.text, sizeof(verdict.text));
        r = error_set(&call->err, EBUSY, "cannot migrate '%s' to host '%s': %s",
                      entry->machine.name, to, verdict.text);
    } else if (!to && !decision.host) {
        r = error_set(&call->err, EBUSY, "cannot migrate '%s' because %s", entry->machine.name,
                      placement_summary(&decision, summary, sizeof(summary)));
    }
    return r;
}

// Sets `chosen` to the target: `to`, if placement allows it, or the best host if `to` is NULL.
static int choose_target(struct api_call *call, const struct machine_entry *entry, const char *to,
                         char chosen[NAME_LIMIT + 1])
{
    struct record_view own;
    int r = api_all_begin(call, &own);
    if (!r)
        r = api_vm_ask_placement(call, entry, to, chosen);
    api_all_end(call, &own);
    return r;
}

// The machine is on the requested host already. This withdraws an earlier request.
static int fill_stay(const struct machine_entry *entry, struct change *change)
{
    api_vm_edit(entry, change)->migrate_to[0] = 0;
    return 0;
}

// Every request replaces the options, so that an earlier request's options don't carry over.
static struct machine_record *api_vm_edit_migration(const struct api_call *call,
                                                    const struct machine_entry *entry,
                                                    struct change *change)
{
    struct machine_record *machine = api_vm_edit(entry, change);
    machine->migrate_reason[0] = 0;
    machine->migrate_with = (struct migration_options){
        .downtime_ns = api_number(call, "downtime_ns", 0),
        .bandwidth = api_number(call, "bandwidth", 0),
        .cpu_kept = 1000 - (uint32_t)api_number(call, "throttle_limit", 1000),
        .no_snapshots = json_is_true(json_object_get(call->params, "no_snapshots")),
    };
    return machine;
}

// Records the request. The manager starts the migration, and tries it once.
int api_vm_migrate(struct api_call *call, struct change *change)
{
    char chosen[NAME_LIMIT + 1];
    const char *to = api_text(call, "to");
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry)
        return -call->err.code;
    if (host_is_cluster(entry->owner.host))
        return error_set(&call->err, EBUSY, "'%s' is migrating between this cluster and '%s'",
                         entry->machine.name, entry->owner.host);
    if (to && host_is_cluster(to)) {
        int r = api_outbound_begin(call, entry, to, change);
        if (!r)
            api_vm_edit_migration(call, entry, change);
        return r;
    }
    bool offline = json_is_true(json_object_get(call->params, "offline"));
    const char *from = offline ? migration_source_of(&entry->owner) : entry->owner.host;
    if (to && strcmp(from, to) == 0 && !entry->owner.offline)
        return entry->machine.migrate_to[0] ? fill_stay(entry, change) : 1;
    int r = api_vm_refuse_state(call, entry, offline);
    if (!r && to)
        r = refuse_migration(call, entry, to);
    if (!r)
        r = choose_target(call, entry, to, chosen);
    if (!r && !to)
        r = refuse_migration(call, entry, chosen);
    if (r)
        return r;
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    struct machine_record *machine = api_vm_edit_migration(call, entry, change);
    // A repeated request keeps its position in the queue.
    if (strcmp(machine->migrate_to, chosen) != 0)
        machine->migrate_revision = call->view.revision;
    snprintf(machine->migrate_to, sizeof(machine->migrate_to), "%s", chosen);
    json_decref(call->result);
    call->result = json_pack("{s:s}", "to", chosen);
    auto_whereabouts struct whereabouts where = {0};
    const struct resource *tie = whereabouts_tie_to(&where, &call->view, entry, from);
    if (tie && tie->class == RESOURCE_PINNED) {
        const struct tie_text text = whereabouts_explain(&where, tie);
        json_object_set_new(call->result, "pinned", json_sprintf("%s: %s", text.why, text.fix));
    }
    return 0;
}

// Records the request. The source's agent aborts the migration if the machine hasn't switched yet.
int api_vm_cancel_migration(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry)
        return -call->err.code;
    const struct machine_record *machine = &entry->machine;
    const struct migration_record *migration = &entry->owner.migration;
    if (host_is_cluster(entry->owner.host))
        return api_outbound_take_back(call, entry, change);
    bool migrating = migration_is_under_way(&entry->owner);
    if (!migrating && !machine->migrate_to[0])
        return error_set(&call->err, EBUSY, "'%s' isn't migrating", machine->name);
    if (!machine->migrate_to[0] && strcmp(machine->cancel_migration, migration->id) == 0)
        return 1;
    struct machine_record *after = api_vm_edit(entry, change);
    after->migrate_to[0] = 0;
    if (migrating)
        memcpy(after->cancel_migration, migration->id, sizeof(after->cancel_migration));
    return 0;
}

// ---- explaining placement ----

struct verdicts {
    const struct record_view *view;
    json_t *list;
};

static int add_verdict(void *opaque, const struct placement_verdict *verdict)
{
    const struct verdicts *verdicts = opaque;
    char text[PLACEMENT_REASON_SIZE];
    snprintf(text, sizeof(text), "%s", verdict->text);
    waits_name_machine(verdicts->view, text, sizeof(text));
    json_t *one = json_pack("{s:s, s:s, s:s, s:I}", "host", verdict->host, "reason",
                            placement_reason_name(verdict->reason), "text", text, "score",
                            (json_int_t)verdict->score);
    return one && json_array_append_new(verdicts->list, one) == 0 ? 0 : -ENOMEM;
}

int api_vm_explain(struct api_call *call)
{
    struct placement_decision decision;
    char summary[RECORD_TEXT_SIZE] = "";
    int r = api_read_machine(call); // finds the machine without visiting all machines
    if (!r && call->found[0])
        r = api_read(call);
    const struct machine_entry *entry = r ? NULL : api_find_machine(call);
    if (!entry)
        return -call->err.code;
    struct placement *placement = api_placement(call, NULL);
    json_t *hosts = json_array();
    struct verdicts verdicts = {.view = &call->view, .list = hosts};
    r = placement ? placement_explain(placement, entry->uuid, add_verdict, &verdicts) : -ENOMEM;
    if (!r)
        r = placement_decide(placement, entry->uuid, &decision);
    if (r) {
        json_decref(hosts);
        return error_set_errno(&call->err, -r, "cannot evaluate placement");
    }
    if (!decision.host)
        placement_summary(&decision, summary, sizeof(summary));
    struct waits waits = {.call = call, .placement = placement};
    waits_judge(&waits, entry);
    const char *text = waits.text;
    waits_free(&waits);
    // If the machine's host has reported why the machine doesn't run, show that reason.
    const char *state = machine_state_of(&call->view, entry);
    if (!text[0] && (strcmp(state, "starting") == 0 || strcmp(state, "failed") == 0))
        text = entry->state.reason;
    call->result =
        json_pack("{s:s, s:s, s:s, s:s, s:s, s:o}", "waits", text, "name", entry->machine.name,
                  "host", entry->owner.host, "best", decision.host ? decision.host : "", "why_not",
                  summary, "hosts", hosts);
    return survey_add_protection(call, entry);
}
