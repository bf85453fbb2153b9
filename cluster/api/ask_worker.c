#include "cluster/api/ask_worker.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/json_file.h"
#include "base/process/run_program.h"
#include "cluster/records/path_policy.h"
#include "cluster/worker/worker_program.h"
#include "vmm/config/cluster_description.h"

enum { LIMIT_MS = 60000 };

json_t *api_worker_description(struct api_call *call, const struct machine_entry *entry,
                               const char *text)
{
    const struct host_entry *host = record_view_host(&call->view, call->api->host);
    json_auto_t *facts = host && host->host.facts ? json_loads(host->host.facts, 0, NULL) : NULL;
    auto_description struct cluster_description description = {0};
    if (path_policy_describe(facts, entry->machine.path_policy, text, entry->uuid, &description,
                             &call->err))
        return NULL;
    return machine_config_to_request(&description.config, &call->err);
}

json_t *api_ask_worker(struct api_call *call, const char *task, json_t *request, const char *doing)
{
    char file[40];
    auto_free char *output = NULL;
    auto_close int fd = memfd_create("request", MFD_CLOEXEC);
    int r = fd < 0 || json_file_write(fd, request) != 0
                ? error_set(&call->err, ENOMEM, "out of memory")
                : 0;
    json_decref(request);
    snprintf(file, sizeof(file), "/proc/%d/fd/%d", getpid(), fd);
    const char *const words[] = {PROGRAM_SELF, WORKER_PROGRAM, task, file, NULL};
    if (!r)
        r = run_program_within(words, "ferry", LIMIT_MS, &output, &call->err);
    if (r == -ETIMEDOUT)
        error_set(&call->err, ETIMEDOUT, "%s takes too long", doing);
    if (r)
        return NULL;
    json_auto_t *answer = json_loads(output, 0, NULL);
    json_t *result = json_incref(json_object_get(answer, "result"));
    const char *text = json_string_value(json_object_get(answer, "text"));
    int code = (int)json_integer_value(json_object_get(answer, "code"));
    if (!result)
        error_set(&call->err, code > 0 ? code : EIO, "%s",
                  text ? text : "the worker process sent no answer");
    return result;
}
