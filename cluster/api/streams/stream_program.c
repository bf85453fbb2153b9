#include "cluster/api/streams/stream_program.h"

#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>

#include "base/json_fields.h"
#include "base/options.h"
#include "cluster/api/streams/control_proxy.h"
#include "host/diagnose/measure.h"
#include "host/machines/machine_log.h"

static uint64_t stream_program_number(const json_t *request, const char *name, uint64_t otherwise)
{
    const json_t *value = json_object_get(request, name);
    return json_is_integer(value) && json_integer_value(value) >= 0
               ? (uint64_t)json_integer_value(value)
               : otherwise;
}

static int stream_program_print(void *opaque, const char *bytes, size_t length)
{
    return fwrite(bytes, 1, length, stdout) == length && fflush(stdout) == 0 ? 0 : -errno;
}

static int stream_program_log(const struct runtime_dir *dir, const char *machine, const char *what,
                              const json_t *request, struct error *err)
{
    const struct machine_log_request log = {
        .vmm = strstr(what, "vmm-") != NULL,
        .previous = strstr(what, "previous-") != NULL,
        .follow = json_is_true(json_object_get(request, "follow")),
        .tail = stream_program_number(request, "tail", UINT64_MAX),
        .print = stream_program_print};
    return machine_log_read(dir, machine, &log, err);
}

static int stream_program_why(const struct runtime_dir *dir, const char *machine,
                              const json_t *request, struct error *err)
{
    json_auto_t *answer = why_examine(
        dir, machine, stream_program_number(request, "interval_ns", WHY_INTERVAL_NS), err);
    if (!answer)
        return -err->code;
    json_dumpf(answer, stdout, JSON_INDENT(2) | JSON_SHORT_NUMBERS);
    return stream_program_print(NULL, "\n", 1);
}

static int stream_program_control(const struct runtime_dir *dir, const char *machine, bool is_disk,
                                  const json_t *request, struct error *err)
{
    const struct control_proxy_caller caller = {
        .read_only = !json_is_false(json_object_get(request, "read_only")),
        .is_tenant = !json_is_false(json_object_get(request, "is_tenant")),
        .name = json_string_value(json_object_get(request, "caller")),
        .peer_address = json_field_text(request, "origin")};
    return is_disk ? control_proxy_serve_disk(dir, machine, &caller, err)
                   : control_proxy_serve_machine(dir, machine, &caller, err);
}

int stream_program_run(const char *what, const char *machine, const char *request_text)
{
    struct runtime_dir dir;
    struct error err = {0};
    json_auto_t *request = json_loads(request_text, 0, NULL);
    prctl(PR_SET_NAME, "ferry-stream");
    if (!request || runtime_dir_open(&dir, json_field_text(request, "runtime_dir"), &err))
        return STATUS_FAILED;
    const bool is_disk = strcmp(what, "disk") == 0;
    int r;
    if (is_disk || strcmp(what, "control") == 0)
        r = stream_program_control(&dir, machine, is_disk, request, &err);
    else if (strcmp(what, "why") == 0)
        r = stream_program_why(&dir, machine, request, &err);
    else
        r = stream_program_log(&dir, machine, what, request, &err);
    runtime_dir_close(&dir);
    return r ? STATUS_FAILED : STATUS_OK;
}
