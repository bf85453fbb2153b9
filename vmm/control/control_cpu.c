#include "vmm/control/control_cpu.h"

#include <errno.h>
#include <unistd.h>

#include "vmm/cpu/cpu_control.h"
#include "vmm/machine_migration.h"

// The request contains the open run queue, because a sandboxed machine cannot open files by name.
static int take_run_queue(struct control_request *request, const json_t *params, int *fd,
                          struct error *err)
{
    const json_t *run_queue = json_object_get(params, "run_queue");
    *fd = -1;
    if (!run_queue)
        return 0;
    int r = control_request_take_fd(request, run_queue, err);
    if (r < 0)
        return r;
    *fd = r;
    return 0;
}

// Refuses changes during a migration or snapshot. The configuration was already sent to the target
// or saved, so a later change would be confirmed and then lost.
static int may_change(const struct machine *machine, struct error *err)
{
    if (machine_is_held(machine))
        return error_set(err, EBUSY,
                         "cannot change CPU settings while a migration or snapshot is in progress. "
                         "Try again when it finishes");
    if (machine_is_in_doubt(machine))
        return error_set(
            err, EBUSY,
            "cannot change CPU settings: the machine may be running on the migration destination");
    return 0;
}

static int control_cpu_change(struct machine *machine, struct control_request *request,
                              const json_t *params, struct error *err)
{
    struct cpu_settings settings = machine_config(machine)->cpu_time;
    struct cpu_prepared prepared = {.backend = CPU_BACKEND_OWN, .run_queue_fd = -1};
    int r = may_change(machine, err);
    if (r < 0)
        return r;
    r = cpu_settings_from_json(&settings, json_object_get(params, "cpu_time"), err);
    if (r == 0)
        r = take_run_queue(request, params, &prepared.run_queue_fd, err);
    // A machine without settings gets the backend 'own'.
    return r < 0 ? r : machine_set_cpu_time(machine, &settings, &prepared, err);
}

void control_cpu(struct machine *machine, struct control_request *request, json_t *params)
{
    struct error err = {0};
    if (json_object_get(params, "cpu_time") &&
        control_cpu_change(machine, request, params, &err) < 0)
        control_request_fail_error(request, &err);
    else
        control_request_reply(request, cpu_settings_to_json(&machine_config(machine)->cpu_time));
}
