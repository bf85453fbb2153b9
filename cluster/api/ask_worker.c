#include "cluster/api/ask_worker.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/process/run_program.h"
#include "cluster/records/path_policy.h"
#include "cluster/worker/worker_start.h"
#include "vmm/config/machine_spec.h"

enum { LIMIT_MS = 60000, OUTPUT_LIMIT = 64 << 20 };

json_t *api_worker_config_json(struct api_call *call, const struct machine_entry *entry,
                               const char *text, const struct whereabouts *files)
{
    const struct host_entry *host = record_view_host(&call->view, call->api->host);
    json_auto_t *facts = host && host->host.facts ? json_loads(host->host.facts, 0, NULL) : NULL;
    if (!json_object_get(facts, "pools"))
        json_object_set_new(facts, "pools", json_array());
    for (unsigned i = 0; files && i < files->count; i++)
        if (!files->resources[i].kind) // a real pool of this name comes first
            json_array_append_new(
                json_object_get(facts, "pools"),
                json_pack("{s:s, s:s}", "name", files->resources[i].pool, "path", "/nonexistent"));
    auto_spec struct machine_spec spec = {0};
    if (path_policy_describe(facts, entry->machine.path_policy, text, entry->uuid, &spec,
                             &call->err))
        return NULL;
    return machine_config_to_request(&spec.config, &call->err);
}

// Waits for the worker to exit, and returns its standard output, which the caller frees.
static int ask_worker_collect(const struct worker_process *worker, const char *doing, char **output,
                              struct error *err)
{
    char reason[300];
    int status;
    int r = program_wait_within(worker->pid, LIMIT_MS, &status);
    if (r == -ETIMEDOUT)
        return error_set(err, ETIMEDOUT, "%s: the worker timed out", doing);
    if (r)
        return error_set_errno(err, -r, "%s", doing);
    if (status) {
        program_read_reason(worker->errors, reason, sizeof(reason));
        return error_set(err, EIO, "%s: %s", doing, reason[0] ? reason : "the worker was killed");
    }
    r = bounded_read(worker->output, OUTPUT_LIMIT, output, NULL);
    return r ? error_set_errno(err, -r, "%s: failed to read the worker's response", doing) : 0;
}

json_t *api_ask_worker(struct api_call *call, const char *task, json_t *request, const char *doing)
{
    struct worker_process worker;
    auto_free char *output = NULL;
    int r = worker_start(&worker, task, request, &call->err);
    json_decref(request);
    if (!r)
        r = ask_worker_collect(&worker, doing, &output, &call->err);
    worker_close(&worker);
    if (r)
        return NULL;
    json_auto_t *answer = json_loads(output, 0, NULL);
    json_t *result = json_incref(json_object_get(answer, "result"));
    const char *text = json_string_value(json_object_get(answer, "text"));
    int code = (int)json_integer_value(json_object_get(answer, "code"));
    if (!result)
        error_set(&call->err, code > 0 ? code : EIO, "%s",
                  text ? text : "no response from the worker process");
    api_blame_caller(call, json_is_true(json_object_get(answer, "refused")) ? -code : 0);
    return result;
}
