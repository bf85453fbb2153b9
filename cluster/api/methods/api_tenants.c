// cluster.tenants, tenant_set, tenant_remove
#include <stdlib.h>
#include <string.h>

#include "base/text/text_list.h"
#include "cluster/api/api.h"
#include "cluster/api/backups/backups.h"
#include "cluster/api/methods.h"
#include "cluster/api/tokens.h"
#include "cluster/records/quota.h"

// ---- for other methods ----

const char *api_choose_tenant(struct api_call *call)
{
    const char *own = call->caller->tenant, *tenant = api_text(call, "tenant");
    if (!tenant || strcmp(tenant, own) == 0)
        return own;
    if (!own[0])
        return tenant;
    api_refuse(call, EPERM, "your access is limited to tenant '%s'", own);
    return NULL;
}

int api_check_tenant(struct api_call *call, const char *tenant)
{
    if (!record_view_tenant(&call->view, tenant))
        return error_refuse(
            &call->err, "not-found", ENOENT,
            "tenant '%.60s' not found. To create it, use `ferry cluster tenant set`", tenant);
    return 0;
}

// ---- reading ----

static json_t *limits_of(const struct tenant_entry *entry)
{
    json_t *limits = entry->tenant.limits ? json_loads(entry->tenant.limits, 0, NULL) : NULL;
    return limits ? limits : json_object();
}

static json_t *tenant_json(const struct record_view *view, const struct tenant_entry *entry)
{
    json_t *limits = limits_of(entry);
    json_t *use = quota_use(view, entry->name, limits, NULL);
    return json_pack("{s:s, s:o, s:o}", "name", entry->name, "limits", limits, "use", use);
}

int api_cluster_tenants(struct api_call *call)
{
    const char *name = api_text(call, "tenant");
    int r = api_read(call);
    if (r)
        return r;
    json_t *list = json_array();
    for (size_t i = 0; i < call->view.tenant_count; i++) {
        const struct tenant_entry *entry = &call->view.tenants[i];
        if (api_sees(call, entry->name) && (!name || strcmp(name, entry->name) == 0))
            json_array_append_new(list, tenant_json(&call->view, entry));
    }
    call->result = json_pack("{s:o}", "tenants", list);
    if (!name || json_array_size(list))
        return 0;
    return error_refuse(&call->err, "not-found", ENOENT,
                        "tenant '%.60s' not found. To list tenants, run: ferry cluster tenant ls",
                        name);
}

// ---- changing ----

// Members of `changes` replace those of `limits`, and null removes one.
static void api_tenants_merge(json_t *limits, const json_t *changes)
{
    const char *key;
    json_t *value;
    json_object_foreach ((json_t *)(uintptr_t)changes, key, value) {
        json_t *old = json_object_get(limits, key);
        if (json_is_null(value)) {
            json_object_del(limits, key);
        } else if (json_is_object(value)) {
            old = old ? json_incref(old) : json_object();
            api_tenants_merge(old, value);
            json_object_set(limits, key, old);
            if (!json_object_size(old))
                json_object_del(limits, key);
            json_decref(old);
        } else {
            json_object_set(limits, key, value);
        }
    }
}

// Enabling nesting for a machine rewrites the tenant's record, so a concurrent change makes this
// transaction retry.
static int api_tenants_check_no_nesting(struct api_call *call, const char *tenant)
{
    char names[sizeof(call->err.message) / 2] = "";
    for (size_t i = 0; i < call->view.machine_count; i++) {
        const struct machine_record *machine = &call->view.machines[i].machine;
        if (machine->mod && strcmp(machine->tenant, tenant) == 0 && quota_has_nesting(machine))
            text_list_add(names, sizeof(names), ", ", "%s/%s", tenant, machine->name);
    }
    if (!*names)
        return 0;
    return error_set(&call->err, EBUSY,
                     "cannot revoke nested virtualization for tenant '%s' while these machines use "
                     "it: %s. Stop each of them, and then run: ferry set MACHINE "
                     "--remove nested",
                     tenant, names);
}

int api_cluster_tenant_set(struct api_call *call, struct change *change)
{
    const char *name = api_text(call, "tenant");
    const json_t *changes = json_object_get(call->params, "limits");
    if (!name_is_free(name) && !record_view_tenant(&call->view, name))
        return error_set(&call->err, EINVAL, "invalid tenant name '%.60s': expected " NAME_RULE,
                         name);
    if (quota_check_limits(changes, &call->err))
        return -call->err.code;
    const struct tenant_entry *entry = record_view_tenant(&call->view, name);
    json_auto_t *limits = entry ? limits_of(entry) : json_object();
    if (json_is_null(json_object_get(changes, "nested")) &&
        api_tenants_check_no_nesting(call, name))
        return -call->err.code;
    api_tenants_merge(limits, changes);
    free(call->text);
    call->text = json_dumps(limits, JSON_COMPACT | JSON_SORT_KEYS);
    if (!call->text)
        return error_set(&call->err, ENOMEM, "out of memory");
    if (entry && entry->tenant.limits && strcmp(entry->tenant.limits, call->text) == 0)
        return 1;
    change_compare(change, RECORD_TENANT, name, entry ? entry->tenant.mod : 0);
    struct tenant_record *tenant = &change_put(change, RECORD_TENANT, name)->tenant;
    tenant->changes = entry ? entry->tenant.changes + 1 : 1;
    tenant->limits = call->text;
    return 0;
}

static int refuse_removal(struct api_call *call, const char *kind, const char *example)
{
    return error_set(&call->err, EBUSY, "tenant '%s' still has %s, including '%s'",
                     api_text(call, "tenant"), kind, example);
}

static int api_tenants_find_token(void *opaque, struct record *record, uint64_t written_ms)
{
    struct api_call *call = opaque;
    return strcmp(record->value.token.tenant, api_text(call, "tenant")) == 0
               ? refuse_removal(call, "tokens", record->value.token.name)
               : 0;
}

// A removed tenant's tokens and certificates would be valid for a new tenant of the same name.
static int check_access(struct api_call *call)
{
    json_auto_t *answer = api_store_json(call, REQUEST_CLIENTS);
    const json_t *client;
    size_t i;
    int r = answer ? 0 : -call->err.code;
    json_array_foreach (json_object_get(answer, "clients"), i, client) {
        const char *tenant = json_string_value(json_object_get(client, "tenant"));
        if (!r && tenant && strcmp(tenant, api_text(call, "tenant")) == 0 &&
            !json_is_true(json_object_get(client, "revoked")))
            r = refuse_removal(call, "client certificates",
                               json_string_value(json_object_get(client, "name")));
    }
    return r ? r : api_each_token(&call->records, api_tenants_find_token, call, &call->err);
}

// Creating a machine, network or token rewrites the tenant's record. If that happens after these
// checks, the comparison makes the removal fail.
int api_cluster_tenant_remove(struct api_call *call, struct change *change)
{
    const char *name = api_text(call, "tenant");
    const struct tenant_entry *entry = record_view_tenant(&call->view, name);
    int r = api_check_tenant(call, name);
    for (size_t i = 0; i < call->view.machine_count && !r; i++) {
        const struct machine_record *machine = &call->view.machines[i].machine;
        if (machine->mod && strcmp(machine->tenant, name) == 0)
            r = refuse_removal(call, "machines", machine->name);
    }
    for (size_t i = 0; i < call->view.network_count && !r; i++)
        if (strcmp(call->view.networks[i].network.tenant, name) == 0)
            r = refuse_removal(call, "networks", call->view.networks[i].name);
    if (!r)
        r = backup_repositories_check_tenant_removal(call, name);
    if (!r)
        r = check_access(call);
    if (r)
        return r;
    change_compare(change, RECORD_TENANT, name, entry->tenant.mod);
    change_remove(change, RECORD_TENANT, name);
    return 0;
}
