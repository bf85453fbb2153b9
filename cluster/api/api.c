#include "cluster/api/api.h"

#include <assert.h>
#include <bsd/sys/queue.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/json_fields.h"
#include "cluster/api/audit.h"
#include "cluster/api/events/change_waiters.h"
#include "cluster/api/methods.h"
#include "cluster/api/record_rules.h"
#include "cluster/api/slow_result.h"
#include "cluster/api/tenant_budget.h"
#include "cluster/api/tokens.h"
#include "cluster/manager/placement_cache.h"
#include "cluster/manager/placer.h"
#include "cluster/records/quota.h"
#include "cluster/records/shared_view.h"
#include "cluster/records/usage.h"
#include "cluster/store/client/store_admin.h"

enum { TRIES = 50 };

// One request of the socket.
struct job {
    TAILQ_ENTRY(job) link;
    uv_work_t work;
    struct api_caller caller; // a copy, because the connection may end first
    struct control_request *request;
    const char *method;
    bool is_slow, is_change;
    json_t *params, *result;
    struct error err;
};

TAILQ_HEAD(job_list, job);

// The requests of the socket. Only the loop's thread uses the lists.
struct api_jobs {
    struct job_list waiting, limited; // limited jobs (is_limited()): waiting, and started
    struct change_waiters waiters;
    pthread_mutex_t lock;    // guards `running`
    pthread_cond_t finished; // signaled when a job ends
    unsigned running;        // started jobs whose method hasn't returned
    _Atomic bool is_stopping;
};

static void api_jobs_count(struct api_jobs *jobs, int change)
{
    pthread_mutex_lock(&jobs->lock);
    jobs->running += (unsigned)change;
    pthread_cond_signal(&jobs->finished);
    pthread_mutex_unlock(&jobs->lock);
}

// ---- helpers for the methods ----

void api_call_open(struct api_call *call, const struct api *api, uint64_t timeout_ns)
{
    *call = (struct api_call){.api = api, .records = api->records};
    call->records.timeout_ns = timeout_ns;
    record_view_init(&call->view);
}

// Releases the shared view, if the call holds it, and the view's placement.
static void release_view(struct api_call *call)
{
    placement_destroy(call->placement);
    call->placement = NULL;
    if (call->holds_cache)
        pthread_mutex_unlock(&call->api->placement->lock);
    call->holds_cache = false;
    if (!call->shares)
        return;
    call->shares = false;
    shared_view_end(call->api->shared);
    record_view_init(&call->view);
}

void api_call_close(struct api_call *call)
{
    release_view(call);
    record_client_close(&call->records);
    record_view_free(&call->view);
    free(call->text);
    free(call->addresses);
    record_free(RECORD_OPERATION, &call->operation);
}

const char *api_text(const struct api_call *call, const char *name)
{
    return json_string_value(json_object_get(call->params, name));
}

uint64_t api_number(const struct api_call *call, const char *name, uint64_t fallback)
{
    const json_t *value = json_object_get(call->params, name);
    return value ? (uint64_t)json_integer_value(value) : fallback;
}

static json_t *ask_json(struct store_client *client, enum protocol_request kind, struct error *err)
{
    json_t *object = NULL;
    enum store_status status = store_admin_ask(client, kind, &object, err);
    if (status != STORE_OK)
        error_set(err, EAGAIN, "cluster store: %s", store_status_text(status));
    return object;
}

json_t *api_store_json(struct api_call *call, enum protocol_request kind)
{
    struct record none;
    // This also connects to the store, if that hasn't happened yet.
    if (record_client_get(&call->records, RECORD_MANAGER, "", &none, &call->err))
        return NULL;
    return ask_json(call->records.client, kind, &call->err);
}

// Uses a connection of its own, because the record client's connection may go to the leader.
json_t *api_store_status(struct api_call *call)
{
    struct store_client *client = NULL;
    if (store_client_create(&client, call->api->records.local, &call->err))
        return NULL;
    store_client_set_sticky(client, true);
    store_client_set_timeout(client, 2 * NSEC_PER_SEC);
    json_t *object = ask_json(client, REQUEST_STATUS, &call->err);
    store_client_destroy(client);
    return object;
}

// Completes a read with the result `r`. Fails if the cluster isn't initialized.
static int check_read(struct api_call *call, int r)
{
    if (r)
        return r;
    if (call->view.settings.mod)
        return 0;
    return error_set(&call->err, EBUSY,
                     "the cluster is not initialized. To set it up, run: ferry cluster init");
}

// Which machines a call copies, so that the shared view can change while it uses them.
struct api_selection {
    const char *tenant; // NULL: all
    const char *uuid;   // if set, only this machine; "": none
};

static int api_copy_view(struct api_call *call, const struct record_view *all,
                         const struct api_selection *which)
{
    record_view_clear(&call->view);
    int r = record_view_copy_hosts(&call->view, all, NULL);
    if (which->uuid) {
        const struct machine_entry *entry = record_view_machine(all, which->uuid);
        r = r || !entry ? r : record_view_copy_machine(&call->view, entry);
    } else if (which->tenant) {
        auto_free const struct machine_entry **machines =
            shared_view_machines_of(call->api->shared, which->tenant);
        r = machines ? r : -ENOMEM;
        for (size_t i = 0; !r && machines[i]; i++)
            r = record_view_copy_machine(&call->view, machines[i]);
    } else {
        for (size_t i = 0; !r && i < all->machine_count; i++)
            r = record_view_copy_machine(&call->view, &all->machines[i]);
    }
    return r ? error_set(&call->err, ENOMEM, "out of memory") : 0;
}

// Without a selection, the call shares the view.
static int api_read_view(struct api_call *call, const struct api_selection *which)
{
    struct record_view all;
    record_view_init(&all);
    release_view(call);
    int r = call->records.stale
                ? -EBUSY
                : shared_view_begin(call->api->shared, &call->records, &all, &call->err);
    if (r == -EBUSY) // this host's view is behind
        return check_read(call, record_client_read(&call->records, &call->view, &call->err));
    if (r)
        return r;
    if (which) {
        r = api_copy_view(call, &all, which);
        shared_view_end(call->api->shared);
    } else {
        record_view_free(&call->view);
        call->view = all;
        call->shares = true;
    }
    return check_read(call, r);
}

static int api_read_selection(struct api_call *call, struct api_selection which)
{
    const struct api_method_entry *method = call->method;
    bool shares = method && !api_method_changes(method) && !method->slow;
    return api_read_view(call, shares ? NULL : &which);
}

int api_read_machines_of(struct api_call *call, const char *tenant)
{
    return api_read_selection(call, (struct api_selection){.tenant = tenant});
}

int api_read(struct api_call *call)
{
    return api_read_machines_of(call, NULL);
}

int api_read_hosts(struct api_call *call)
{
    return api_read_selection(call, (struct api_selection){.uuid = ""});
}

int api_read_machine_and_hosts(struct api_call *call)
{
    int r = api_read_machine(call);
    return r ? r : api_read_selection(call, (struct api_selection){.uuid = call->found});
}

int api_all_begin(struct api_call *call, struct record_view *own)
{
    assert(!call->shares);
    *own = call->view;
    record_view_init(&call->view);
    return api_read_view(call, NULL);
}

void api_all_end(struct api_call *call, const struct record_view *own)
{
    release_view(call);
    record_view_free(&call->view);
    call->view = *own;
}

struct placement *api_placement(struct api_call *call, const struct machine_entry *tried)
{
    if (!call->shares) {
        placement_destroy(call->placement);
        call->placement = placer_create(&call->view);
        if (call->placement && tried && !placer_set_machine(call->placement, &call->view, tried))
            return NULL;
        return call->placement;
    }
    if (!call->holds_cache)
        pthread_mutex_lock(&call->api->placement->lock);
    call->holds_cache = true;
    return placement_cache_get(call->api->placement, call->api->shared, tried);
}

struct placement *api_take_placement(struct api_call *call, const struct machine_entry *tried)
{
    const struct placement *placement = api_placement(call, tried);
    struct placement *copy = placement ? placement_copy(placement) : NULL;
    release_view(call);
    return copy;
}

int api_read_record(struct api_call *call, enum record_kind kind, const char *name)
{
    struct record record;
    int r = record_client_get(&call->records, kind, name, &record, &call->err);
    if (r || !record.value.mod)
        return r;
    return record_view_add(&call->view, &record) ? error_set(&call->err, ENOMEM, "out of memory")
                                                 : 1;
}

int api_read_machine(struct api_call *call)
{
    release_view(call);
    const char *name = api_text(call, "name");
    char full[RECORD_NAME_SIZE];
    struct uuid uuid;
    api_full_name(call, name ? name : "", full);
    bool is_uuid = name && uuid_parse(name, &uuid) == 0;
    int r =
        record_client_read_machine(&call->records, is_uuid ? name : full, &call->view, &call->err);
    // Older versions allowed names that look like UUIDs.
    if (!r && is_uuid && !call->view.machine_count)
        r = record_client_read_machine(&call->records, full, &call->view, &call->err);
    strcpy(call->found, !r && call->view.machine_count ? call->view.machines[0].uuid : "");
    return check_read(call, r);
}

int api_read_tenant(struct api_call *call)
{
    int r = api_read_machine(call);
    const struct machine_entry *entry = r ? NULL : api_search_machine(call, api_text(call, "name"));
    char tenant[NAME_LIMIT + 1];
    snprintf(tenant, sizeof(tenant), "%s", entry ? entry->machine.tenant : "");
    return tenant[0] ? api_read_machines_of(call, tenant) : r;
}

// Other hosts don't trust the users of a client host.
enum trust_level api_trust_level(const struct api_call *call)
{
    enum api_role role = call->caller->role;
    return role == API_LOCAL && !call->api->client_host ? TRUST_LOCAL
           : role == API_ADMIN                          ? TRUST_ADMIN
                                                        : TRUST_OPERATOR;
}

int api_check_texts(struct api_call *call, const struct machine_record *machine)
{
    const char *texts[] = {machine->config_text, machine->next, machine->placement,
                           machine->path_policy};
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++)
        if (texts[i] && strlen(texts[i]) > CONFIG_TEXT_LIMIT)
            return error_refuse(&call->err, "too-large", EFBIG,
                                "machine configuration is too large (maximum: %d KiB)",
                                CONFIG_TEXT_LIMIT >> 10);
    int r = path_policy_check_reach(machine, &call->err);
    if (r)
        call->err.answer = "not-allowed";
    return r;
}

int api_reserve(struct api_call *call, const char *uuid, const struct machine_record *after,
                struct change *change)
{
    return quota_reserve(&call->view, uuid, after, change, &call->err);
}

int api_check_caller_is_host(struct api_call *call)
{
    return call->caller->is_host || call->caller->role == API_LOCAL
               ? 0
               : error_set(&call->err, EPERM, "only cluster hosts can call %s", call->method->name);
}

int api_check_format(struct api_call *call, uint32_t format, const char *feature)
{
    const struct host_entry *host = record_view_outdated_host(&call->view, format);
    if (!host)
        return 0;
    return error_set(&call->err, EBUSY,
                     "host '%s' is running ferry %s, which doesn't support %s. Upgrade that host "
                     "first (one release at a time)",
                     host->name, host->host.version, feature);
}

int api_blame_caller(struct api_call *call, int r)
{
    if (r)
        call->err.answer = control_error_code(&call->err);
    return r;
}

int api_refuse_host(struct api_call *call, const char *name)
{
    return error_refuse(
        &call->err, "not-found", ENOENT,
        "host '%s' not found (witnesses don't count). To list hosts, run: ferry cluster hosts",
        name);
}

int api_check_revision(struct api_call *call, const struct machine_entry *entry)
{
    if (!entry || api_number(call, "revision", entry->machine.mod) == entry->machine.mod)
        return 0;
    return error_refuse(&call->err, "changed", EAGAIN,
                        "'%s' was modified by another request. Try again", entry->machine.name);
}

int api_change(struct api_call *call, int (*fill)(struct api_call *call, struct change *change))
{
    for (int i = 0; i < TRIES; i++) {
        struct change change;
        uint64_t revision;
        int r = i > 0 ? api_operation_find(call) : 0;
        if (r)
            return r > 0 ? 0 : r;
        r = call->read ? call->read(call) : api_read(call);
        change_clear(&change);
        if (!r)
            r = fill(call, &change);
        if (!r)
            r = api_check_revision(call, record_view_machine(&call->view, call->operation.uuid));
        if (!r)
            r = record_rules_check(call, &change);
        if (r > 0)
            change_clear(&change);
        if (r < 0 || (r > 0 && !call->id[0]))
            return r > 0 ? 0 : r;
        r = api_operation_add(call, &change);
        if (r)
            return r;
        api_audit_add(call, &change);
        call->view.time_ms = record_client_time_ms(&call->records);
        usage_follow(&call->view, &change, call->usage);
        enum change_outcome outcome =
            record_client_commit(&call->records, &change, &revision, &call->err);
        if (outcome != CHANGE_REFUSED)
            tenant_budget_charge(call->api->budgets, call->caller->tenant, 0,
                                 record_rules_size(&change));
        if (outcome == CHANGE_COMMITTED) {
            call->audit_written = true;
            api_operation_end(call);
            return 0;
        }
        // Retry. A refusal means that a compared record has changed. If the outcome is unknown, the
        // next read shows whether the change was committed.
        if (outcome == CHANGE_UNKNOWN && i + 1 == TRIES)
            return -EAGAIN;
    }
    return error_set(&call->err, EAGAIN, "too many conflicts with concurrent requests. Try again");
}

// ---- requests of the socket ----

static void work(uv_work_t *request)
{
    struct job *job = request->data;
    api_run(&job->caller, job->method, job->params, &job->result, &job->err);
    api_jobs_count(job->caller.api->jobs, -1);
}

static void answer(uv_work_t *request, int status);

static void free_job(struct job *job)
{
    json_decref(job->params);
    free(job);
}

static bool is_remote(const struct job *job)
{
    return job->caller.role != API_LOCAL;
}

// A tenant counts as one caller, however many certificates it has.
static bool is_same_caller(const struct api_caller *a, const struct api_caller *b)
{
    return strcmp(a->tenant, b->tenant) == 0 && (a->tenant[0] || strcmp(a->name, b->name) == 0);
}

// Whether the request may have to wait for a thread. Quick local requests never do, because slow
// methods run programs that send such requests, and would deadlock.
static bool is_limited(const struct job *job)
{
    return is_remote(job) || job->is_slow;
}

// A slow change can wait a minute for a guest, so it must not take the threads of queries.
static bool is_same_queue(const struct job *a, const struct job *b)
{
    return is_remote(a) == is_remote(b) && a->is_slow == b->is_slow &&
           (!a->is_slow || a->is_change == b->is_change);
}

// One remote caller gets half of a queue's threads.
static bool may_begin(const struct api_jobs *jobs, const struct job *job)
{
    const struct job *other;
    unsigned count = 0, own = 0;
    if (!is_limited(job))
        return true;
    TAILQ_FOREACH (other, &jobs->limited, link) {
        count += is_same_queue(other, job);
        own += is_same_queue(other, job) && is_same_caller(&other->caller, &job->caller);
    }
    return count < API_QUEUE_THREADS && (!is_remote(job) || own < API_QUEUE_THREADS / 2);
}

static void begin_job(struct job *job)
{
    struct api_jobs *jobs = job->caller.api->jobs;
    api_jobs_count(jobs, 1);
    if (is_limited(job))
        TAILQ_INSERT_TAIL(&jobs->limited, job, link);
    if (uv_queue_work(job->caller.api->loop, &job->work, work, answer) == 0)
        return;
    api_jobs_count(jobs, -1);
    if (is_limited(job))
        TAILQ_REMOVE(&jobs->limited, job, link);
    control_request_fail(job->request, "failed", "cannot start a thread to handle the request");
    free_job(job);
}

static void answer(uv_work_t *request, int status)
{
    struct job *job = request->data;
    struct api_jobs *jobs = job->caller.api->jobs;
    if (is_limited(job))
        TAILQ_REMOVE(&jobs->limited, job, link);
    if (job->err.code)
        control_request_fail_error(job->request, &job->err);
    else
        control_request_reply(job->request, job->result);
    free_job(job);
    TAILQ_FOREACH (job, &jobs->waiting, link)
        if (may_begin(jobs, job))
            break;
    if (job) {
        TAILQ_REMOVE(&jobs->waiting, job, link);
        begin_job(job);
    }
}

void api_event_wait(const struct api *api, struct control_request *request, const json_t *params)
{
    change_waiters_add(&api->jobs->waiters, request, json_field_number(params, "changed"));
}

static bool api_dispatch(void *opaque, const char *name, struct control_request *request,
                         json_t *params)
{
    const struct api_caller *caller = opaque;
    const struct api_method_entry *method = api_find_method(name);
    if (method && method->wait) {
        struct error err = {0};
        if (api_check_call(caller, method, params, &err))
            control_request_fail_error(request, &err);
        else
            method->wait(caller->api, request, params);
        return true;
    }
    if (!method || !api_method_is_here(method))
        return false;
    struct job *job = malloc(sizeof(*job));
    if (!job) {
        control_request_fail(request, "no-memory", "out of memory");
        return true;
    }
    *job = (struct job){
        .work.data = job,
        .caller = *caller,
        .request = request,
        .method = method->name,
        .is_slow = method->slow,
        .is_change = api_method_changes(method),
        // This is a copy, because Jansson's reference counts aren't thread-safe.
        .params = json_deep_copy(params),
    };
    struct api_jobs *jobs = caller->api->jobs;
    if (may_begin(jobs, job))
        begin_job(job);
    else
        TAILQ_INSERT_TAIL(&jobs->waiting, job, link);
    return true;
}

static const char *const features[] = {"cluster", NULL};

void api_service(struct api_caller *caller, struct control_service *service)
{
    *service =
        (struct control_service){.dispatch = api_dispatch, .features = features, .opaque = caller};
}

int api_start(struct api *api, uv_loop_t *loop, const char *path, struct error *err)
{
    api->loop = loop;
    snprintf(api->socket, sizeof(api->socket), "%s", path);
    api->here = (struct api_caller){.api = api, .role = API_LOCAL};
    api_service(&api->here, &api->service);
    api->service.more = api->more;
    api->tokens = calloc(1, sizeof(*api->tokens));
    api->audit = calloc(1, sizeof(*api->audit));
    api->jobs = calloc(1, sizeof(*api->jobs));
    api->budgets = calloc(1, sizeof(*api->budgets));
    api->surveys = slow_result_create();
    api->schedule_verdicts = slow_result_create();
    if (!api->surveys || !api->schedule_verdicts || !api->budgets || !api->tokens || !api->audit ||
        !api->jobs)
        return error_set(err, ENOMEM, "out of memory");
    TAILQ_INIT(&api->jobs->waiting);
    TAILQ_INIT(&api->jobs->limited);
    pthread_mutex_init(&api->jobs->lock, NULL);
    pthread_cond_init(&api->jobs->finished, NULL);
    token_cache_init(api->tokens, &api->records);
    audit_init(api->audit);
    tenant_budgets_init(api->budgets);
    // A client host has a filtered view, and a witness has no view.
    if (!api->client_host && api->shared->thread.running &&
        change_waiters_start(&api->jobs->waiters, loop, api->shared, err))
        return -err->code;
    int fd = local_socket_listen(path, err);
    return fd < 0 ? fd : control_server_create(&api->server, loop, fd, &api->service, err);
}

void api_stop(struct api *api)
{
    struct job *job;
    control_server_destroy(api->server);
    api->server = NULL;
    if (!api->jobs)
        return;
    api->jobs->is_stopping = true;
    change_waiters_stop(&api->jobs->waiters);
    while ((job = TAILQ_FIRST(&api->jobs->waiting))) {
        TAILQ_REMOVE(&api->jobs->waiting, job, link);
        control_request_fail(job->request, "busy", "ferryd is shutting down. Try another host");
        free_job(job);
    }
}

bool api_is_stopping(const struct api *api)
{
    return api->jobs->is_stopping;
}

void api_await_end(const struct api *api)
{
    struct api_jobs *jobs = api->jobs;
    if (!jobs)
        return;
    jobs->is_stopping = true;
    pthread_mutex_lock(&jobs->lock);
    while (jobs->running)
        pthread_cond_wait(&jobs->finished, &jobs->lock);
    pthread_mutex_unlock(&jobs->lock);
}

void api_free(struct api *api)
{
    if (api->tokens)
        token_cache_free(api->tokens);
    if (api->budgets)
        tenant_budgets_free(api->budgets);
    free(api->budgets);
    api->budgets = NULL;
    slow_result_destroy(api->surveys);
    slow_result_destroy(api->schedule_verdicts);
    api->surveys = api->schedule_verdicts = NULL;
    free(api->tokens);
    free(api->audit);
    free(api->jobs);
    api->jobs = NULL;
    api->tokens = NULL;
    api->audit = NULL;
}
