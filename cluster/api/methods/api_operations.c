// Operations: records of the changes that clients have requested, and operation.list, show, cancel
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/text/message.h"
#include "cluster/api/tenant_view.h"
#include "cluster/manager/operations.h"

enum { LIST_LIMIT = 1000, TRIES = 5 };

// Returns an operation's record name. Each tenant has its own namespace of IDs, so that it can't
// learn or guess the IDs of others.
static const char *key_of(const struct api_call *call, const char *id, char out[RECORD_NAME_SIZE])
{
    record_name_of(call->caller->tenant, id, out);
    return out;
}

// ---- writing ----

// Methods with `operation` always get an ID. Other changes only have an ID if the client gave one.
int api_operation_begin(struct api_call *call)
{
    const char *request = api_text(call, "request");
    struct uuid uuid;
    if (request && strchr(request, '/'))
        return api_refuse(call, EINVAL, "\"request\" must not contain a slash");
    if (request) {
        snprintf(call->id, sizeof(call->id), "%s", request);
    } else if (call->method->operation) {
        if (uuid_generate_random(&uuid))
            return error_set(&call->err, EIO, "getrandom() failed");
        uuid_format(&uuid, call->id);
    }
    return 0;
}

void api_operation_end(struct api_call *call)
{
    call->recorded = true;
    if (!call->method->operation)
        return;
    if (!call->result)
        call->result = json_object();
    json_object_set_new(call->result, "operation", json_string(call->id));
}

// Whether the stored operation has the same method and the same machine or host as this call.
static bool api_operations_is_same(const struct api_call *call,
                                   const struct operation_record *operation)
{
    const char *name = api_text(call, "name");
    const char *slash = name ? strchr(name, '/') : NULL; // as in "tenant/name"
    if (!name)
        name = api_text(call, "host");
    else if (slash)
        name = slash + 1;
    return strcmp(operation->method, call->method->name) == 0 &&
           (!name || strcmp(name, operation->name) == 0 || strcmp(name, operation->uuid) == 0);
}

// Viewers can read operations, and a text for vm.type may be a password. So the record only has the
// length of the text that is left. A repeated request brings the text along again.
static char *api_operation_encode_result(const json_t *result)
{
    json_auto_t *stored = json_deep_copy(result);
    const json_t *rest = json_object_get(stored, "rest");
    if (json_is_string(rest))
        json_object_set_new(stored, "rest", json_integer((json_int_t)json_string_length(rest)));
    return json_dumps(stored, JSON_COMPACT);
}

static json_t *api_operation_decode_result(const struct api_call *call, const char *stored)
{
    json_t *result = stored ? json_loads(stored, 0, NULL) : NULL;
    const char *text = json_field_text(call->params, "text");
    const size_t length = strlen(text), left = json_field_number(result, "rest");
    if (!json_is_integer(json_object_get(result, "rest")))
        return result;
    // With another text than the first time, this could be cut within a character.
    json_t *rest = json_string(text + length - MIN(left, length));
    json_object_set_new(result, "rest", rest ? rest : json_string(""));
    return result;
}

int api_operation_find(struct api_call *call)
{
    struct record record;
    char key[RECORD_NAME_SIZE];
    if (!call->id[0])
        return 0;
    int r = record_client_get(&call->records, RECORD_OPERATION, key_of(call, call->id, key),
                              &record, &call->err);
    const struct operation_record *operation = &record.value.operation;
    if (r || !operation->mod)
        return r;
    if (!api_operations_is_same(call, operation)) {
        r = error_refuse(
            &call->err, "exists", EEXIST,
            "request ID '%s' was already used for a different request (%s on '%s'). Use a new ID",
            call->id, operation->method, operation->name);
    } else if (operation->reason[0] && !call->method->operation && !call->resize) {
        // This is a retry of a resize that failed, was interrupted or is still waiting.
        r = error_refuse(&call->err, "unconfirmed", EIO, "%s", operation->reason);
    } else {
        json_decref(call->result);
        call->result = api_operation_decode_result(call, operation->result);
        api_operation_end(call);
        r = 1;
    }
    record_free(RECORD_OPERATION, &record.value);
    return r;
}

void api_operation_note(struct api_call *call, const struct machine_entry *entry)
{
    struct operation_record *operation = &call->operation;
    memcpy(operation->uuid, entry->uuid, sizeof(operation->uuid));
    memcpy(operation->name, entry->machine.name, sizeof(operation->name));
    memcpy(operation->before, entry->owner.migration.id, sizeof(operation->before));
    operation->desired_version = entry->machine.desired_version;
}

// Adds the change's effect on the machine to the operation's record.
static void read_change(struct operation_record *operation, const struct change *change)
{
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        if (put->key.kind != RECORD_MACHINE || put->remove)
            continue;
        if (!operation->host[0])
            memcpy(operation->host, put->value.machine.migrate_to, sizeof(operation->host));
        operation->desired_version = put->value.machine.desired_version;
    }
}

int api_operation_add(struct api_call *call, struct change *change)
{
    struct operation_record *operation = &call->operation;
    const char *host = api_text(call, "host"), *to = json_field_text(call->result, "to");
    char key[RECORD_NAME_SIZE];
    if (!call->id[0])
        return 0;
    free(operation->result);
    operation->result = call->result ? api_operation_encode_result(call->result) : NULL;
    if (call->result && !operation->result)
        return error_set(&call->err, ENOMEM, "out of memory");
    snprintf(operation->method, sizeof(operation->method), "%s", call->method->name);
    snprintf(operation->host, sizeof(operation->host), "%s", to);
    if (!operation->uuid[0] && host) {
        snprintf(operation->name, sizeof(operation->name), "%s", host);
        const struct host_entry *entry = record_view_host(&call->view, host);
        struct host_sums *sums = entry ? api_host_sums(&call->view) : NULL;
        operation->machines = sums ? (uint32_t)sums[entry - call->view.hosts].machines : 0;
        free(sums);
    }
    read_change(operation, change);
    operation->begun_ms = clock_realtime_ns() / NSEC_PER_MSEC;
    operation->state = call->method->operation || call->resize ? OPERATION_RUNNING : OPERATION_DONE;
    operation->finished_ms = operation->state == OPERATION_RUNNING ? 0 : operation->begun_ms;
    change_compare(change, RECORD_OPERATION, key_of(call, call->id, key), 0);
    change_put(change, RECORD_OPERATION, key)->operation = *operation;
    return 0;
}

void api_operation_update(struct api_call *call)
{
    struct change change;
    char key[RECORD_NAME_SIZE];
    uint64_t revision;
    if (!call->id[0])
        return;
    free(call->operation.result);
    call->operation.result = api_operation_encode_result(call->result);
    call->operation.state = call->err.code ? OPERATION_FAILED : OPERATION_DONE;
    call->operation.finished_ms = clock_realtime_ns() / NSEC_PER_MSEC;
    message_format(call->operation.reason, sizeof(call->operation.reason), "%s", call->err.message);
    change_clear(&change);
    change_put(&change, RECORD_OPERATION, key_of(call, call->id, key))->operation = call->operation;
    record_client_commit(&call->records, &change, &revision, &(struct error){0});
}

static int read_nothing(struct api_call *call)
{
    return 0;
}

static int fill_nothing(struct api_call *call, struct change *change)
{
    return 1;
}

int api_operation_record(struct api_call *call)
{
    if (!call->id[0] || call->recorded)
        return 0;
    call->read = read_nothing;
    return api_change(call, fill_nothing);
}

// ---- reading ----

static json_t *operation_json(const struct api_call *call, const struct record *record,
                              const struct operation_status *status)
{
    const char *slash = call->caller->tenant[0] ? strchr(record->key.name, '/') : NULL;
    const struct operation_record *operation = &record->value.operation;
    json_t *object = json_from_fields((struct json_field[]){
        {"id", json_string(slash ? slash + 1 : record->key.name)},
        {"method", json_string(operation->method)},
        {"name", json_string(operation->name)},
        {"uuid", json_string(operation->uuid)},
        {"state", json_string(operation_state_name(status->state))},
        {"message", json_string(status->text)},
        {"begun_ms", json_integer((json_int_t)operation->begun_ms)},
        {"ended_ms", json_integer((json_int_t)operation->finished_ms)},
        {NULL, NULL},
    });
    if (object && status->percent >= 0)
        json_object_set_new(object, "percent", json_integer(status->percent));
    if (object && status->has_cut_power)
        json_object_set_new(object, "power_cut", json_true());
    if (object && operation->result)
        json_object_set_new(object, "result", json_loads(operation->result, 0, NULL));
    const struct api_method_entry *method = api_find_method(operation->method);
    if (call->caller->tenant[0]) // a stored result has the fields of the method that returned it
        tenant_view_filter(json_object_get(object, "result"), method ? method->for_tenants : "");
    return object;
}

// Computes an operation's status. If the operation has finished, the result is stored, so that no
// later answer contradicts it. Returns 1 if the record has changed meanwhile.
static int api_operations_check(struct api_call *call, struct record *record,
                                struct operation_status *status)
{
    *status = operation_check(&call->view, &record->value.operation);
    if (record->value.operation.state != OPERATION_RUNNING || status->state == OPERATION_RUNNING)
        return 0;
    switch (operation_end(&call->records, record, status, &call->err)) {
    case CHANGE_COMMITTED:
        record->value.operation.finished_ms = clock_realtime_ns() / NSEC_PER_MSEC;
        return 0;
    case CHANGE_REFUSED:
        return 1;
    default:
        return -EAGAIN;
    }
}

// Returns 1 if it should be tried again.
static int try_to_read(struct api_call *call, const char *key, struct record *record,
                       struct operation_status *status)
{
    int r = record_client_get(&call->records, RECORD_OPERATION, key, record, &call->err);
    const struct operation_record *operation = &record->value.operation;
    if (!r && !operation->mod)
        return error_refuse(&call->err, "not-found", ENOENT,
                            "operation '%s' not found (operations are kept for %d hours)",
                            api_text(call, "id"), OPERATIONS_KEPT_HOURS);
    if (!r && operation->state == OPERATION_RUNNING)
        r = operation->uuid[0] ? record_client_read_machine(&call->records, operation->uuid,
                                                            &call->view, &call->err)
                               : api_read(call);
    if (!r)
        r = api_operations_check(call, record, status);
    if (r)
        record_free(RECORD_OPERATION, &record->value);
    return r;
}

// Reads the operation of the parameter `id`. The caller frees the record.
static int read_operation(struct api_call *call, struct record *record,
                          struct operation_status *status)
{
    char key[RECORD_NAME_SIZE];
    int r = 1;
    key_of(call, api_text(call, "id"), key);
    for (int tries = 0; tries < TRIES && r > 0; tries++)
        r = try_to_read(call, key, record, status);
    return r > 0 ? error_set(&call->err, EAGAIN,
                             "the operation changed repeatedly while being read. Try again")
                 : r;
}

int api_operation_show(struct api_call *call)
{
    struct record record = {0};
    struct operation_status status = {0};
    int r = read_operation(call, &record, &status);
    if (r)
        return r;
    call->result = operation_json(call, &record, &status);
    record_free(RECORD_OPERATION, &record.value);
    return call->result ? 0 : error_set(&call->err, ENOMEM, "out of memory");
}

struct list {
    const char *prefix; // the key prefix of the caller's tenant
    struct record *records;
    size_t count;
    bool over; // the remaining records belong to other tenants
};

static int api_operations_take(void *context, struct record *record, uint64_t written_ms)
{
    struct list *list = context;
    list->over = list->over || strncmp(record->key.name, list->prefix, strlen(list->prefix)) != 0;
    if (list->over) {
        record_free(RECORD_OPERATION, &record->value);
        return 0;
    }
    list->records[list->count++] = *record;
    return 0;
}

int api_operation_list(struct api_call *call)
{
    const char *after = api_text(call, "after"), *state = api_text(call, "state");
    unsigned limit = (unsigned)api_number(call, "limit", LIST_LIMIT);
    char prefix[RECORD_NAME_SIZE], from[RECORD_NAME_SIZE];
    struct list list = {.prefix = key_of(call, "", prefix),
                        .records = malloc(limit * sizeof(*list.records))};
    bool more = false;
    json_t *operations = json_array();
    int r = list.records ? record_client_list(&call->records, RECORD_OPERATION,
                                              key_of(call, after ? after : "", from), limit,
                                              api_operations_take, &list, &more, &call->err)
                         : error_set(&call->err, ENOMEM, "out of memory");
    more = more && !list.over;
    if (!r)
        r = api_read(call);
    for (size_t i = 0; i < list.count; i++) {
        struct record *record = &list.records[i];
        struct operation_status status;
        if (!r && api_operations_check(call, record, &status) < 0)
            r = -call->err.code;
        if (!r && (!state || strcmp(state, operation_state_name(status.state)) == 0))
            json_array_append_new(operations, operation_json(call, record, &status));
        record_free(RECORD_OPERATION, &record->value);
    }
    call->result =
        json_pack("{s:o, s:b, s:s}", "operations", operations, "more", more, "last",
                  more && list.count ? list.records[list.count - 1].key.name + strlen(prefix) : "");
    free(list.records);
    return r;
}

// ---- canceling ----

// Returns the method that cancels this method, or NULL.
static const char *opposite_of(const char *method)
{
    static const char *const opposites[][2] = {
        {"vm.migrate", "vm.cancel_migration"},
        {"cluster.drain", "cluster.undrain"},
        {"vm.start", "vm.stop"},
        {"vm.create", "vm.stop"},
    };
    for (size_t i = 0; i < sizeof(opposites) / sizeof(opposites[0]); i++)
        if (strcmp(opposites[i][0], method) == 0)
            return opposites[i][1];
    return NULL;
}

// Calls the canceling method through api_run(), so that its usual checks apply.
static int call_opposite(struct api_call *call, const struct operation_record *operation)
{
    json_auto_t *result = NULL;
    json_auto_t *params = operation->uuid[0] ? json_pack("{s:s}", "name", operation->uuid)
                                             : json_pack("{s:s}", "host", operation->name);
    return api_run(call->caller, opposite_of(operation->method), params, &result, &call->err);
}

int api_operation_cancel(struct api_call *call)
{
    struct record record = {0};
    struct operation_status status = {0};
    int r = read_operation(call, &record, &status);
    if (r)
        return r;
    const struct operation_record *operation = &record.value.operation;
    if (status.state != OPERATION_RUNNING)
        r = api_refuse(call, EBUSY, "cannot cancel the operation: its state is already '%s'",
                       operation_state_name(status.state));
    else if (opposite_of(operation->method))
        r = call_opposite(call, operation);
    else
        r = api_refuse(call, EBUSY, "%s operations can't be canceled", operation->method);
    record_free(RECORD_OPERATION, &record.value);
    return r;
}
