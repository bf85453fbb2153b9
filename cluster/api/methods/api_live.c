// Methods about running machines and hosts: live statistics, logs, and what `ferry pause`, `why`
// and others do. A machine's host answers, wherever it is.
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/utf8.h"
#include "base/wait_ready.h"
#include "cluster/api/methods.h"
#include "cluster/api/metrics/history.h"
#include "cluster/api/metrics/metrics.h"
#include "cluster/api/metrics/sampler.h"
#include "cluster/api/reach.h"
#include "vmm/control/agent_client.h"
#include "vmm/runtime_dir.h"

enum {
    CALL_MS = 15000,
    OUTPUT_LIMIT = 512 * 1024, // bytes of a log; JSON may need six for each of them
    LOG_LINES = 100,
    WHY_MS = 3000,
    AGENT_MS = 2000,    // a guest may be slow or hostile, or have no agent
    HISTORY_HOSTS = 16, // most hosts that are asked for a machine's history
    HISTORY_MS = 3000,  // after this time no more hosts are asked
};

static const struct machine_entry *live_find_machine(struct api_call *call)
{
    return api_read_machine(call) ? NULL : api_find_machine(call);
}

// Calls a method of the machine's control socket, and returns its result. Takes ownership of
// `params`, which may be NULL.
static int call_machine(struct api_call *call, const char *method, json_t *params)
{
    struct control_client *client = NULL;
    int r = reach_control(call, &client);
    if (r) {
        json_decref(params);
        return r;
    }
    r = control_client_call(client, method, params, NULL, 0, CALL_MS, &call->result, &call->err);
    control_client_close(client);
    return r;
}

int api_vm_forward(struct api_call *call)
{
    json_t *params = json_copy((json_t *)(uintptr_t)call->params);
    json_object_del(params, "name");
    json_object_del(params, "request");
    return call_machine(call, call->method->machine, params);
}

// Changes the running machine first, because it validates the settings. Then stores them in the
// record, so that they survive migrations and restarts.
int api_vm_cpu(struct api_call *call)
{
    const struct machine_entry *entry = live_find_machine(call);
    bool runs = entry && entry->owner.stage == OWNER_STARTED && !entry->owner.offline &&
                !record_view_owner_has_stopped(&call->view, &entry->owner);
    int r = entry ? 0 : -call->err.code;
    if (runs)
        r = call_machine(call, "cpu",
                         json_pack("{s:O}", "cpu_time", json_object_get(call->params, "cpu_time")));
    json_decref(call->result);
    call->result = json_pack("{s:b}", "running", runs);
    if (r || api_set_cpu_time(call) == 0)
        return r;
    return runs ? error_prefix(&call->err,
                               "the CPU time change was applied but won't persist after a restart")
                : -call->err.code;
}

int api_vm_addresses(struct api_call *call)
{
    struct control_client *client = NULL;
    struct agent_client *agent = NULL;
    int r = reach_control(call, &client);
    if (!r)
        r = control_client_call(client, "agent.connect", NULL, NULL, 0, AGENT_MS, NULL, &call->err);
    if (r) {
        control_client_close(client);
        return r;
    }
    // The whole connection leads to the agent now.
    r = agent_client_create(&agent, control_client_release(client), &call->err);
    if (r)
        return r;
    json_t *addresses = agent_client_addresses(agent, AGENT_MS, &call->err);
    agent_client_close(agent);
    if (!addresses) // keep the guest's untrusted answer out of messages
        return api_refuse(call, EBUSY, "the guest agent in '%s' didn't report any addresses",
                          api_find_machine(call)->machine.name);
    call->result = json_pack("{s:o}", "addresses", addresses);
    return 0;
}

// ---- what commands print ----

// Keeps the last OUTPUT_LIMIT bytes, and only whole lines of them.
static void cut_output(char *text, size_t *length)
{
    if (*length <= OUTPUT_LIMIT)
        return;
    const char *from = text + *length - OUTPUT_LIMIT;
    const char *newline = memchr(from, '\n', OUTPUT_LIMIT - 1);
    from = newline ? newline + 1 : from;
    *length -= (size_t)(from - text);
    memmove(text, from, *length);
}

// Reads all that the other end sends, and returns the last OUTPUT_LIMIT bytes. NULL is an error.
static char *read_output(struct api_call *call, int fd, uint64_t timeout_ms, size_t *length)
{
    enum { SPACE = 2 * OUTPUT_LIMIT };
    uint64_t end = clock_monotonic_ns() + timeout_ms * NSEC_PER_MSEC;
    char *text = malloc(SPACE + 1);
    ssize_t n = 1;
    *length = 0;
    while (text && n > 0) {
        if (clock_monotonic_ns() >= end || wait_ready(fd, POLLIN, end)) {
            free(text);
            error_set(&call->err, ETIMEDOUT, "the machine's host isn't responding");
            return NULL;
        }
        if (*length == SPACE)
            cut_output(text, length);
        n = read(fd, text + *length, SPACE - *length);
        *length += n > 0 ? (size_t)n : 0;
        n = n < 0 && errno == EINTR ? 1 : n;
    }
    if (!text) {
        error_set(&call->err, ENOMEM, "out of memory");
        return NULL;
    }
    cut_output(text, length);
    text[*length] = 0;
    return text;
}

// A guest may print any bytes. Those that aren't UTF-8 become question marks.
static json_t *guest_string(char *text, size_t length)
{
    uint32_t character;
    for (size_t at = 0, n; at < length; at += n ? n : 1) {
        n = utf8_decode(text + at, length - at, &character);
        if (!n)
            text[at] = '?';
    }
    return json_stringn(text, length);
}

int api_vm_log(struct api_call *call)
{
    const struct machine_entry *entry = live_find_machine(call);
    bool vmm = json_is_true(json_object_get(call->params, "vmm"));
    bool previous = json_is_true(json_object_get(call->params, "previous"));
    size_t length;
    if (!entry)
        return -call->err.code;
    if (vmm && call->caller->tenant[0])
        return api_refuse(call, EPERM,
                          "tenants can't read this log because it contains host details");
    int fd = reach_logs(call, entry,
                        json_pack("{s:s+, s:I}", "what", previous ? "previous-" : "",
                                  vmm ? "vmm-log" : "log", "tail",
                                  (json_int_t)api_number(call, "tail", LOG_LINES)));
    if (fd < 0)
        return fd;
    auto_free char *text = read_output(call, fd, CALL_MS, &length);
    close(fd);
    if (text)
        call->result = json_pack("{s:o}", "text", guest_string(text, length));
    return text ? 0 : -call->err.code;
}

int api_vm_why(struct api_call *call)
{
    const struct machine_entry *entry = live_find_machine(call);
    uint64_t interval_ns = api_number(call, "interval_ns", WHY_MS * NSEC_PER_MSEC);
    size_t length;
    if (!entry)
        return -call->err.code;
    int fd = reach_machine(
        call, entry,
        json_pack("{s:s, s:I}", "what", "why", "interval_ns", (json_int_t)interval_ns));
    if (fd < 0)
        return fd;
    uint64_t interval_ms = interval_ns / NSEC_PER_MSEC;
    auto_free char *text = read_output(call, fd, CALL_MS + interval_ms, &length);
    close(fd);
    if (!text)
        return -call->err.code;
    call->result = json_loadb(text, length, 0, NULL);
    if (!json_is_object(call->result))
        return error_set(&call->err, EPROTO, "host '%s' returned no result", entry->owner.host);
    // The machine's host only knows it by its UUID.
    json_object_set_new(call->result, "name", json_string(entry->machine.name));
    json_object_del(call->result, "seconds");
    return 0;
}

// ---- live numbers ----

static int no_memory(struct api_call *call)
{
    return call->result ? 0 : error_set(&call->err, ENOMEM, "out of memory");
}

// Calls a method on another host, whose record needn't be in the view yet. Takes ownership of
// `params`.
static int ask_host(struct api_call *call, const char *host, const char *method, json_t *params)
{
    int r = api_read_record(call, RECORD_HOST, host);
    if (r > 0)
        return reach_host(call, host, method, params);
    json_decref(params);
    return r ? r : api_refuse_host(call, host);
}

int api_host_stats(struct api_call *call)
{
    const char *host = api_text(call, "host");
    if (strcmp(host, call->api->host) != 0)
        return ask_host(call, host, "host.stats", json_deep_copy(call->params));
    uint64_t since_ms = api_number(call, "since_ms", 0);
    call->result = sampler_host(call->api->sampler, since_ms);
    if (call->result && !since_ms) // clients that poll already have this value
        json_object_set_new(
            call->result, "certificate_ends",
            json_integer((json_int_t)metrics_certificate_end(call->api->records.certificate)));
    return no_memory(call);
}

int api_vm_stats(struct api_call *call)
{
    const struct machine_entry *entry = live_find_machine(call);
    if (!entry)
        return -call->err.code;
    const char *host = entry->owner.host;
    if (entry->owner.stage != OWNER_STARTED || entry->owner.offline)
        return reach_machine(call, entry, json_object()); // reports that the machine is on no host
    if (strcmp(host, call->api->host) != 0)
        return reach_host(call, host, "vm.stats",
                          json_pack("{s:s, s:I}", "name", entry->uuid, "since_ms",
                                    (json_int_t)api_number(call, "since_ms", 0)));
    call->result =
        sampler_machine(call->api->sampler, entry->uuid, api_number(call, "since_ms", 0));
    if (call->result)
        return 0;
    return error_set(&call->err, EBUSY, "'%s' hasn't started on host '%s' yet", entry->machine.name,
                     host);
}

// ---- the last week ----

int api_host_history(struct api_call *call)
{
    const char *name = api_text(call, "host");
    if (strcmp(name, call->api->host) == 0) {
        call->result = sampler_history(call->api->sampler, NULL, api_text(call, "period"));
        return no_memory(call);
    }
    int r = api_read_hosts(call);
    const struct host_entry *host = r ? NULL : record_view_host(&call->view, name);
    if (!host || !host->host.mod)
        return r ? r : api_refuse_host(call, name);
    if (host->status.fenced)
        return error_refuse(
            &call->err, "wrong-state", EHOSTUNREACH,
            "host '%s' is down, so its history is unavailable. Try again when it's back online",
            name);
    return reach_host(call, name, "host.history", json_deep_copy(call->params));
}

// Adds what another host has measured of a machine. A host that doesn't answer leaves a gap.
static void add_history_of(struct api_call *call, const struct host_entry *host, const char *uuid,
                           json_t *history)
{
    if (!host->host.mod || host->status.fenced || strcmp(host->name, call->api->host) == 0)
        return;
    int r = reach_host(call, host->name, "vm.history",
                       json_pack("{s:s, s:s, s:b}", "name", uuid, "period",
                                 api_text(call, "period"), "here", true));
    if (!r)
        history_merge(history, call->result);
    json_decref(call->result);
    call->result = NULL;
    call->err = (struct error){0};
}

// No record says where a machine has been. So its last host is asked first, and then some others.
static void add_histories(struct api_call *call, const char *last, const char *uuid,
                          json_t *history)
{
    const struct host_entry *first = record_view_host(&call->view, last);
    if (first)
        add_history_of(call, first, uuid, history);
    const uint64_t end = clock_monotonic_ns() + HISTORY_MS * NSEC_PER_MSEC;
    for (size_t i = 0, asked = 0;
         i < call->view.host_count && asked < HISTORY_HOSTS && clock_monotonic_ns() < end; i++) {
        const struct host_entry *host = &call->view.hosts[i];
        if (host == first || !host->host.mod || host->status.fenced)
            continue;
        add_history_of(call, host, uuid, history);
        asked++;
    }
}

int api_vm_history(struct api_call *call)
{
    const bool here = json_is_true(json_object_get(call->params, "here"));
    const struct machine_entry *entry = live_find_machine(call);
    char uuid[UUID_TEXT_SIZE], last[NAME_LIMIT + 1];
    if (!entry)
        return -call->err.code;
    snprintf(uuid, sizeof(uuid), "%s", entry->uuid);
    snprintf(last, sizeof(last), "%s", owner_last_host(&entry->owner));
    int r = here ? 0 : api_read_hosts(call);
    if (r)
        return r;
    json_t *history = sampler_history(call->api->sampler, uuid, api_text(call, "period"));
    if (!here)
        add_histories(call, last, uuid, history);
    call->result = history;
    return no_memory(call);
}

// ---- migrations ----

// The source process of a finished migration has exited. Its last report is stored on the source
// host.
static int read_finished_migration(struct api_call *call, const char *uuid)
{
    json_auto_t *end = runtime_dir_read_exit(call->api->dir, uuid);
    call->result = json_incref(json_object_get(end, "migration"));
    if (call->result)
        return 0;
    return error_refuse(&call->err, "no-migration", ENOENT,
                        "no migration of this machine was started on host '%s'", call->api->host);
}

// Asks the machine. Between migrations, it reports the one that has brought it to its host.
static int ask_for_migration(struct api_call *call, const struct machine_entry *entry)
{
    char host[NAME_LIMIT + 1];
    snprintf(host, sizeof(host), "%s", entry->owner.host);
    const bool is_leaving = entry->machine.migrate_to[0] || migration_is_under_way(&entry->owner);
    int r =
        call_machine(call, call->method->machine, json_pack("{s:b}", "or_incoming", !is_leaving));
    if (!r && json_is_true(json_object_get(call->result, "incoming")))
        json_object_set_new(call->result, "target", json_string(host));
    return r;
}

int api_vm_migration(struct api_call *call)
{
    const char *from = api_text(call, "from");
    const struct machine_entry *entry = live_find_machine(call);
    if (!entry)
        return -call->err.code;
    if (!from)
        return ask_for_migration(call, entry);
    if (strcmp(from, call->api->host) == 0)
        return read_finished_migration(call, entry->uuid);
    return ask_host(call, from, "vm.migration",
                    json_pack("{s:s, s:s}", "name", entry->uuid, "from", from));
}
