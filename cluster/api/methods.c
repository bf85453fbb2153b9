#include "cluster/api/methods.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/text/text_list.h"
#include "base/text/utc.h"
#include "base/tls/tls.h"
#include "cluster/agent/host_lease.h"
#include "cluster/api/audit.h"
#include "cluster/api/tenant_budget.h"
#include "cluster/api/tenant_view.h"

// Logs changes that are requested from elsewhere.
static void log_request(const struct api_caller *caller, const char *method, const json_t *params)
{
    const char *name = json_string_value(json_object_get(params, "name"));
    if (!name)
        name = json_string_value(json_object_get(params, "host"));
    if (caller->name[0])
        log_info("%s at %s: %s%s%s", caller->name, caller->peer_address, method, name ? " " : "",
                 name ? name : "");
}

static int refuse_on_client_host(const struct api *api, const struct api_method_entry *method,
                                 const json_t *params, struct error *err)
{
    const char *host = json_string_value(json_object_get(params, "host"));
    bool other = host && strcmp(host, api->host) != 0;
    if (!api->client_host || method->client_host == API_ALLOWED ||
        (method->client_host == API_OWN_HOST && !other))
        return 0;
    // On a member, the same command would make that member leave.
    if (strcmp(method->name, "cluster.leave") == 0)
        return error_set(err, EPERM,
                         "'%s' is a client host and can't remove itself. Drain it, stop its "
                         "ferryd, then run this on a member host: ferry cluster remove %s",
                         api->host, api->host);
    return error_set(err, EPERM,
                     "'%s' is a client host and can't manage the cluster. Run this command on a "
                     "member host (see `ferry cluster hosts`)%s",
                     api->host,
                     method->role == API_LOCAL ? "" : " or connect to one with --cluster");
}

static int api_check_rights(const struct api_caller *caller, const struct api_method_entry *method,
                            struct error *err)
{
    if (method->role > caller->role) {
        log_info("%s at %s: %s: permission denied", caller->name, caller->peer_address,
                 method->name);
        return error_refuse(err, "not-allowed", EPERM,
                            "%s is not allowed to call %s. Use credentials with the required "
                            "permissions, or run the command on a cluster host",
                            caller->name, method->name);
    }
    if (caller->tenant[0] && !method->for_tenants)
        return error_refuse(err, "not-allowed", EPERM,
                            "%s of tenant '%s' is not allowed to perform this operation (%s)",
                            caller->name, caller->tenant, method->name);
    return 0;
}

int api_check_call(const struct api_caller *caller, const struct api_method_entry *method,
                   const json_t *params, struct error *err)
{
    int r = api_check_rights(caller, method, err);
    if (!r)
        r = refuse_on_client_host(caller->api, method, params, err);
    return r ? r : api_check_params(method, params, err);
}

// Other hosts refuse a certificate that has expired, which looks like a fault of the network.
// Returns whether it has added that to the error.
static bool api_explain_certificate(struct api_call *call)
{
    const char *path = call->api->records.certificate;
    const struct error why = call->err;
    struct tls_subject own;
    char date[16];
    if (!path || tls_file_subject(tls_source(path), &own, &(struct error){0}) ||
        own.ends >= (int64_t)(clock_realtime_ns() / NSEC_PER_SEC))
        return false;
    utc_format((uint64_t)own.ends, "%F", date, sizeof(date));
    error_set(&call->err, why.code,
              "%s. Other hosts are rejecting this host's certificate, which expired on %s. If the "
              "system clock is correct, remove the host from the cluster and add it again (see "
              "\"Renewal\" in docs/reference/cluster.md)",
              why.message, date);
    return true;
}

// The store didn't answer, or has no leader. Adds to the error what this host's own member knows
// about the reason.
static void explain_silence(struct api_call *call)
{
    struct error why = call->err;
    if (why.answer || (why.code != EAGAIN && why.code != ETIMEDOUT) ||
        api_explain_certificate(call))
        return;
    json_auto_t *status = call->api->client_host ? NULL : api_store_status(call);
    bool silent = !status || json_is_null(json_object_get(status, "leader"));
    const char *fault = json_string_value(json_object_get(status, "fault"));
    call->err = why;
    if (silent && fault)
        error_set(&call->err, why.code, "cannot use etcd: %s", fault);
    char names[500] = "";
    const json_t *name;
    size_t i;
    json_array_foreach (json_object_get(status, "silent_voters"), i, name)
        text_list_add(names, sizeof(names), ", ", "%s", json_string_value(name));
    silent = silent && !fault;
    if (!silent)
        return;
    error_set(&call->err, why.code,
              "%s, and %s%s. No changes are possible until quorum is restored (see \"the store has "
              "no majority\" in docs/reference/cluster.md)",
              why.message,
              call->api->client_host ? "this host can't reach any member that has a leader"
              : names[0]             ? "this host can't reach "
                                     : "either this host is isolated or most voters are down",
              names);
}

// Adds a note to a store error that machines keep running in failsafe mode.
static void explain_confirmations(struct api_call *call)
{
    struct host_lease *lease = call->api->lease;
    struct error why = call->err;
    if ((why.code == EAGAIN || why.code == ETIMEDOUT) && lease && host_lease_is_confirmed(lease))
        error_set(&call->err, why.code,
                  "%s. This host is in failsafe mode and will keep its machines running as long as "
                  "all other hosts remain reachable",
                  why.message);
}

enum { BUDGET_NAME_SIZE = NAME_LIMIT + 32 };

// Some methods have a budget of their own, which the tenant's other changes can't use up: a stolen
// token must not prevent its revocation, and a guest is paused until its inbound migration is
// committed.
static const char *api_call_budget(const struct api_call *call, char name[BUDGET_NAME_SIZE])
{
    const char *tenant = call->caller->tenant;
    if (!tenant[0] || (call->method->call != api_cluster_token_revoke &&
                       call->method->call != api_inbound_commit))
        return tenant;
    snprintf(name, BUDGET_NAME_SIZE, "%s (%.24s)", tenant, call->method->name);
    return name;
}

// The last step before a call may change something: checks the tenant's budget, and writes the
// audit entry if the method has several steps.
static int api_call_admit(struct api_call *call)
{
    char name[BUDGET_NAME_SIZE];
    if (api_method_changes(call->method) &&
        tenant_budget_check(call->api->budgets, api_call_budget(call, name), clock_monotonic_ns(),
                            &call->err))
        return -call->err.code;
    return api_audit_first(call);
}

// Each call that the audit lists as a change counts for the tenant's budget.
static void api_call_account(struct api_call *call, int r)
{
    char name[BUDGET_NAME_SIZE];
    if (call->audit_id[0] && (!r || call->audit_written))
        tenant_budget_charge(call->api->budgets, api_call_budget(call, name), 1, 0);
    api_audit_end(call, r);
}

// Calls the method, unless an earlier call with the same ID has made the change.
static int api_call_once(struct api_call *call)
{
    int r = api_operation_begin(call);
    if (!r && api_text(call, "request"))
        r = api_operation_find(call);
    if (r > 0)
        call->audit_id[0] = 0; // the earlier call has an audit entry
    if (r)
        return r > 0 ? 0 : r;
    r = api_call_admit(call);
    call->read = call->method->read;
    if (!r)
        r = call->method->call ? call->method->call(call) : api_change(call, call->method->change);
    return r ? r : api_operation_record(call);
}

// If `refused` is set, *err has the reason, and only the audit entry is written.
static int call_method(const struct api_caller *caller, const struct api_method_entry *method,
                       const json_t *params, int refused, json_t **result, struct error *err)
{
    struct api_call call;
    api_call_open(&call, caller->api, 5 * NSEC_PER_SEC);
    call.caller = caller;
    call.method = method;
    call.params = params;
    call.err = *err;
    api_audit_begin(&call);
    int r = refused ? refused : api_call_once(&call);
    if (r && !refused) {
        explain_silence(&call);
        explain_confirmations(&call);
    }
    api_call_account(&call, r);
    if (r && !refused)
        tenant_view_error(caller->tenant, method->name, &call.err);
    if (caller->tenant[0])
        tenant_view_filter(call.result, method->for_tenants);
    if (r) {
        json_decref(call.result);
    } else {
        *result = call.result ? call.result : json_object();
    }
    *err = call.err;
    api_call_close(&call);
    return r;
}

int api_run_stream(const struct api_caller *caller, const char *method, const char *machine,
                   api_method *open, struct error *err)
{
    struct api_call call;
    json_auto_t *params = json_pack("{s:s}", "name", machine);
    if (!params)
        return error_set(err, EINVAL, "the machine name is not valid UTF-8");
    api_call_open(&call, caller->api, 5 * NSEC_PER_SEC);
    call.caller = caller;
    call.method = api_find_method(method);
    call.params = params;
    api_audit_begin(&call);
    int r = api_check_rights(caller, call.method, &call.err);
    if (!r)
        r = api_read_machine(&call) || !api_find_machine(&call) ? -call.err.code
                                                                : api_call_admit(&call);
    if (!r && open)
        r = open(&call);
    api_call_account(&call, r < 0 ? r : 0);
    tenant_view_error(caller->tenant, method, &call.err);
    *err = call.err;
    api_call_close(&call);
    return r;
}

int api_step(struct api_call *call, const char *method, json_t *params, json_t **result)
{
    struct api_call step;
    api_call_open(&step, call->api, call->records.timeout_ns);
    step.caller = call->caller;
    step.method = api_find_method(method);
    step.params = params;
    int r = params ? step.method->call(&step) : error_set(&step.err, ENOMEM, "out of memory");
    // If the step has resolved the machine's name, the call's audit entry uses that name.
    if (step.audit.target[0])
        memcpy(call->audit.target, step.audit.target, sizeof(call->audit.target));
    *result = step.result;
    call->err = r ? step.err : (struct error){0};
    api_call_close(&step);
    json_decref(params);
    return r;
}

int api_run(const struct api_caller *caller, const char *name, const json_t *params,
            json_t **result, struct error *err)
{
    const struct api_method_entry *method = api_find_method(name);
    *result = NULL;
    *err = (struct error){0};
    if (!method || !api_method_is_here(method))
        return error_refuse(err, "unknown-method", ENOSYS, "unknown method '%s'", name);
    int r = api_check_call(caller, method, params, err);
    if (!r && api_method_changes(method))
        log_request(caller, name, params);
    if (!r || api_method_changes(method))
        r = call_method(caller, method, params, r, result, err);
    return r;
}
