#include "vmm/control/control.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/control_server.h"
#include "base/control/control_subscribers.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/text/hex.h"
#include "base/text/text_list.h"
#include "devices/pvpanic.h"
#include "vmm/control/console_hub.h"
#include "vmm/control/control_agent.h"
#include "vmm/control/control_balloon.h"
#include "vmm/control/control_cpu.h"
#include "vmm/control/control_devices.h"
#include "vmm/control/control_screen.h"
#include "vmm/disks/machine_space.h"
#include "vmm/machine_agent.h"
#include "vmm/machine_counters.h"
#include "vmm/machine_guest.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_lease.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_plugged_memory.h"
#include "vmm/machine_resize.h"

enum { MEMORY_READ_LIMIT = 256 * 1024 };

struct control {
    struct control_server *server;
    struct control_service service;
    struct machine *machine;
    struct control_balloon *balloon;
    struct control_agent *agent;
    struct control_screen *screen;
    struct control_devices *devices;
    bool was_killed;
    bool is_offline;
    unsigned touches;       // see control_count_touch()
    char waits_for[600];    // why the machine does not start yet; "" if it does not wait
    char disk_problem[600]; // as of the last control_check_disks()
};

// ---- a machine's state as JSON ----

json_t *control_exit_status(struct machine *machine)
{
    enum machine_stop_reason reason = machine_stop_reason(machine);
    json_t *status = json_pack("{s:s}", "reason", machine_stop_reason_name(reason));
    if (status && machine_is_managed(machine)) {
        uint64_t stopped = machine_lease_stopped_at(machine);
        json_object_set_new(status, "epoch",
                            json_integer((json_int_t)machine_lease_epoch(machine)));
        json_object_set_new(status, "cluster_name",
                            json_string(machine_lease_machine_name(machine)));
        json_object_set_new(status, "stopped_ns",
                            json_integer((json_int_t)(stopped ? stopped : clock_boottime_ns())));
    }
    if (status && reason == MACHINE_STOP_EXIT)
        json_object_set_new(status, "guest_code", json_integer(machine_exit_code(machine)));
    const enum button_reason press = machine_button_update(machine);
    if (press)
        json_object_set_new(status, "power_button", json_string(button_reason_name(press)));
    const char *report = machine_crash_report(machine);
    if (status && report)
        json_object_set_new(status, "crash_report", json_string(report));
    json_object_set_new(status, "stats", machine_stats(machine));
    return status;
}

// A lost lease is shown with the deadline 0. A machine without a deadline has no such field.
static json_t *lease_summary(const struct machine *machine)
{
    uint64_t deadline = machine_lease_deadline(machine);
    json_t *lease = json_pack("{s:I, s:b}", "epoch", (json_int_t)machine_lease_epoch(machine),
                              "lost", deadline == LEASE_LOST);
    const char *name = machine_lease_machine_name(machine);
    if (lease && name[0])
        json_object_set_new(lease, "name", json_string(name));
    if (lease && deadline != LEASE_LOST && deadline != LEASE_UNBOUNDED)
        json_object_set_new(lease, "deadline_ns", json_integer((json_int_t)deadline));
    uint64_t revision;
    if (lease && machine_lease_can_lift(machine, &revision))
        json_object_set_new(lease, "revision", json_integer((json_int_t)revision));
    const struct loss_limit *limit = machine_lease_loss_limit(machine);
    if (lease && limit->replica[0])
        json_object_update_new(lease, json_pack("{s:s, s:I}", "replica", limit->replica,
                                                "max_loss_ns", (json_int_t)limit->max_loss_ns));
    if (lease && deadline == LEASE_LOST)
        json_object_set_new(lease, "stopped_ns",
                            json_integer((json_int_t)machine_lease_stopped_at(machine)));
    return lease;
}

static json_t *control_list_disk_identities(const struct machine_config *config)
{
    char uuid[UUID_TEXT_SIZE];
    json_t *list = json_array();
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        if (disk_identity_is_set(&disk->identity))
            json_array_append_new(list,
                                  json_pack("{s:i, s:s, s:I}", "number", (int)disk->number, "uuid",
                                            uuid_format(&disk->identity.uuid, uuid), "branch",
                                            (json_int_t)disk_identity_state(&disk->identity)));
    }
    return list;
}

static json_t *machine_summary(const struct control *control)
{
    const struct machine_config *config = machine_config(control->machine);
    char uuid[UUID_TEXT_SIZE];
    uint64_t uptime = machine_counters_uptime_ns(control->machine);
    json_t *summary = json_pack(
        "{s:s, s:s, s:s, s:i, s:i, s:I, s:I, s:s}", "name", config->name, "uuid",
        uuid_format(&config->uuid, uuid), "state",
        machine_state_name(machine_state(control->machine)), "pid", (int)getpid(), "cpus",
        (int)config->cpus, "memory", (json_int_t)machine_plugged_memory_total(control->machine),
        "uptime_ms", (json_int_t)(uptime / NSEC_PER_MSEC), "version", FERRY_VERSION);
    if (summary && machine_is_managed(control->machine)) {
        json_object_set_new(summary, "lease", lease_summary(control->machine));
        json_object_set_new(summary, "has_booted",
                            json_boolean(machine_has_booted(control->machine)));
        json_object_set_new(summary, "disk_identities", control_list_disk_identities(config));
    }
    if (config->boot_size.cpus)
        json_object_set_new(summary, "size", machine_size_status(control->machine));
    json_t *sizes = machine_disk_sizes(control->machine);
    uint64_t bytes = 0;
    for (size_t i = 0; i < json_array_size(sizes); i++)
        bytes += (uint64_t)json_integer_value(json_array_get(sizes, i));
    json_object_set_new(summary, "disk_bytes", json_integer((json_int_t)bytes));
    json_object_set_new(summary, "disk_sizes", sizes);
    if (summary && machine_has_agent_port(control->machine))
        json_object_set_new(summary, "agent",
                            json_boolean(machine_agent_is_open(control->machine)));
    if (summary && config->guest_program) {
        json_object_set_new(summary, "guest_program",
                            json_boolean(machine_guest_is_open(control->machine)));
        json_object_set_new(summary, "touches", json_integer(control->touches));
    }
    const char *waits_for =
        control->waits_for[0] ? control->waits_for : machine_space_reason(control->machine);
    if (summary && waits_for)
        json_object_set_new(summary, "waits_for", json_string(waits_for));
    if (control->disk_problem[0])
        json_object_set_new(summary, "disk_problem", json_string(control->disk_problem));
    const struct console_hub *console = machine_console(control->machine);
    if (console && console_hub_boot_offset(console))
        json_field_set_number(summary, "console_boot_offset", console_hub_boot_offset(console));
    if (machine_panic(control->machine) & PVPANIC_PANICKED)
        json_object_set_new(summary, "guest_panicked", json_true());
    if (summary && machine_guest_has_stopped(control->machine))
        json_object_set_new(summary, "guest_has_ended", json_true());
    if (summary && machine_is_frozen_briefly(control->machine))
        json_object_set_new(summary, "brief_pause", json_true());
    if (summary && machine_is_in_doubt(control->machine))
        json_object_set_new(summary, "in_doubt", json_true());
    if (summary && guest_hub_has_owner(machine_guest_hub(control->machine)))
        json_object_set_new(summary, "has_owner", json_true());
    if (summary && control->is_offline)
        json_object_set_new(summary, "offline", json_true());
    json_auto_t *lost = machine_list_lost(control->machine);
    if (summary && json_array_size(lost))
        json_object_set(summary, "lost", lost);
    return summary;
}

// ---- leases ----

int control_check_epoch(const struct machine *machine, const json_t *params, struct error *err)
{
    const json_t *epoch = json_object_get(params, "epoch");
    bool given = json_is_integer(epoch);
    return machine_lease_check_epoch(machine, given, (uint64_t)json_integer_value(epoch), err);
}

// Reads a time or an epoch: an integer that is not negative.
static int read_count(const json_t *params, const char *key, uint64_t *value, struct error *err)
{
    const json_t *number = json_object_get(params, key);
    if (!json_is_integer(number) || json_integer_value(number) < 0)
        return error_set(err, EINVAL, "\"%s\" must be a whole number", key);
    *value = (uint64_t)json_integer_value(number);
    return 0;
}

int control_read_lease(const json_t *params, struct machine_lease_name *name, uint64_t *deadline_ns,
                       struct error *err)
{
    const char *uuid = json_string_value(json_object_get(params, "uuid"));
    name->boot_id = json_string_value(json_object_get(params, "boot_id"));
    if (!uuid || uuid_parse(uuid, &name->uuid) < 0 || !name->boot_id)
        return error_set(err, EINVAL,
                         "\"uuid\" and \"boot_id\" are required to identify the lease");
    int r = read_count(params, "epoch", &name->epoch, err);
    return r < 0 || !deadline_ns ? r : read_count(params, "deadline_ns", deadline_ns, err);
}

static void answer_lease(struct control *control, struct control_request *request, int result,
                         const struct error *err)
{
    static const struct {
        int code;
        const char *name;
    } codes[] = {{ENOTSUP, "not-managed"},
                 {EXDEV, "wrong-uuid"},
                 {ESTALE, "wrong-epoch"},
                 {EREMCHG, "wrong-boot"},
                 {ETIMEDOUT, "lease-lost"}};
    if (result == 0) {
        control_request_reply(
            request, json_pack("{s:s, s:I, s:I}", "state",
                               machine_state_name(machine_state(control->machine)), "now_ns",
                               (json_int_t)clock_boottime_ns(), "deadline_ns",
                               (json_int_t)(machine_lease_deadline(control->machine) & INT64_MAX)));
        return;
    }
    for (size_t i = 0; i < sizeof(codes) / sizeof(codes[0]); i++) {
        if (codes[i].code == -result) {
            control_request_fail(request, codes[i].name, "%s", err->message);
            return;
        }
    }
    control_request_fail_error(request, err);
}

static void lease_renew_machine(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    struct machine_lease_name name;
    struct error err = {0};
    uint64_t deadline = 0;
    int r = control_read_lease(params, &name, &deadline, &err);
    if (r == 0)
        r = machine_lease_renew(control->machine, &name, deadline, &err);
    if (r == 0 && json_is_true(json_object_get(params, "quiet")))
        control_request_drop(request);
    else
        answer_lease(control, request, r, &err);
}

static void lease_change_machine(struct control *control, struct control_request *request,
                                 const json_t *params, bool lifts)
{
    struct machine_lease_name name;
    struct error err = {0};
    uint64_t deadline = LEASE_UNBOUNDED, revision = 0;
    int r = control_read_lease(params, &name, lifts ? NULL : &deadline, &err);
    if (r == 0)
        r = read_count(params, "revision", &revision, &err);
    struct loss_limit limit = {.max_loss_ns = json_field_number(params, "max_loss_ns"),
                               .confirmed_ns = json_field_number(params, "confirmed_ns")};
    snprintf(limit.replica, sizeof(limit.replica), "%s", json_field_text(params, "replica"));
    if (r == 0)
        r = machine_lease_change(control->machine, &name, revision, deadline, &limit, &err);
    answer_lease(control, request, r, &err);
}

static void lease_lift_machine(void *opaque, struct control_request *request, json_t *params)
{
    lease_change_machine(opaque, request, params, true);
}

static void lease_limit_machine(void *opaque, struct control_request *request, json_t *params)
{
    lease_change_machine(opaque, request, params, false);
}

static void lease_confirm_replica(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    struct machine_lease_name name;
    struct error err = {0};
    int r = control_read_lease(params, &name, NULL, &err);
    if (r == 0)
        r = machine_lease_confirm(control->machine, &name, json_field_text(params, "replica"),
                                  json_field_number(params, "confirmed_ns"), &err);
    answer_lease(control, request, r, &err);
}

static void lease_reinstate_machine(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    struct machine_lease_name name;
    struct error err = {0};
    uint64_t deadline = 0, not_started = 0;
    int r = control_read_lease(params, &name, &deadline, &err);
    if (r == 0 && json_object_get(params, "not_started"))
        r = read_count(params, "not_started", &not_started, &err);
    if (r == 0)
        r = machine_lease_reinstate(control->machine, &name, deadline, not_started, &err);
    answer_lease(control, request, r, &err);
}

// ---- methods ----

static void query(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    control_check_disks(control);
    control_request_reply(request, machine_summary(control));
}

static void control_inspect(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    control_request_reply(request, machine_describe(control->machine));
}

static void stats(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    control_request_reply(request, machine_stats(control->machine));
}

static void answer_state(struct control *control, struct control_request *request, int result,
                         const struct error *err)
{
    if (result)
        control_request_fail_error(request, err);
    else
        control_request_reply(
            request,
            json_pack("{s:s}", "state", machine_state_name(machine_state(control->machine))));
}

static void pause_machine(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    struct error err = {0};
    answer_state(control, request, machine_pause(control->machine, &err), &err);
}

static void resume_machine(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    bool force = json_is_true(json_object_get(params, "force"));
    struct error err = {0};
    int r = force ? control_check_epoch(control->machine, params, &err) : 0;
    if (r == 0 && control->is_offline && !force)
        r = error_set(&err, EBUSY,
                      "cannot resume: the machine is stopped and being migrated offline");
    if (r == 0)
        r = machine_resume(control->machine, force, &err);
    if (r == 0)
        control->is_offline = false;
    answer_state(control, request, r, &err);
}

static void reset_machine(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    struct error err = {0};
    answer_state(control, request, machine_reset(control->machine, &err), &err);
}

static void power_button(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    struct error err = {0};
    const enum button_reason reason = button_reason_parse(json_field_text(params, "reason"));
    int r = machine_power_button(control->machine, reason ? reason : BUTTON_CLIENT, &err);
    answer_state(control, request, r, &err);
}

static void control_reboot(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    struct error err = {0};
    answer_state(control, request, machine_power_button(control->machine, BUTTON_REBOOT, &err),
                 &err);
}

static void control_kill_machine(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    struct error none = {0};
    control->was_killed = true;
    if (json_is_true(json_object_get(params, "keep_deleted_disks")))
        machine_finish(control->machine);
    else
        machine_kill(control->machine);
    answer_state(control, request, 0, &none);
}

bool control_was_killed(const struct control *control)
{
    return control && control->was_killed;
}

// {"socket": {"fd": N}, "scrollback": BYTES}: connects the socket to the console.
static void control_connect_console(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    struct error err = {0};
    json_int_t scrollback = json_integer_value(json_object_get(params, "scrollback"));
    int fd = control_request_take_fd(request, json_object_get(params, "socket"), &err);
    if (fd < 0) {
        control_request_fail_error(request, &err);
        return;
    }
    console_hub_connect(machine_console(control->machine), fd,
                        scrollback > 0 ? (size_t)scrollback : 0);
    control_request_reply(request, json_object());
}

static void cpu(void *opaque, struct control_request *request, json_t *params)
{
    control_cpu(((struct control *)opaque)->machine, request, params);
}

// {"cpus": N, "memory": BYTES} requests a new size. Without either, it only returns the status.
static void control_resize(void *opaque, struct control_request *request, json_t *params)
{
    struct machine *machine = ((struct control *)opaque)->machine;
    const json_t *cpus = json_object_get(params, "cpus"),
                 *memory = json_object_get(params, "memory");
    const json_int_t count = json_integer_value(cpus), bytes = json_integer_value(memory);
    struct error err = {0};
    if ((cpus && count < 1) || (memory && bytes < 1))
        control_request_fail(request, "invalid-params",
                             "\"cpus\" and \"memory\" must be positive integers");
    else if ((cpus || memory) && machine_resize(machine, (uint64_t)count, (uint64_t)bytes, &err))
        control_request_fail_error(request, &err);
    else
        control_request_reply(request, machine_size_status(machine));
}

static json_t *hex_string(const uint8_t *bytes, size_t length)
{
    auto_free char *text = malloc(2 * length + 1);
    if (!text)
        return NULL;
    return json_string(hex_format(bytes, length, text));
}

static void control_memory_read(void *opaque, struct control_request *request, json_t *params)
{
    struct control *control = opaque;
    json_t *gpa = json_object_get(params, "gpa"), *length = json_object_get(params, "length");
    json_int_t address = json_integer_value(gpa), count = json_integer_value(length);
    if (!json_is_integer(gpa) || address < 0 || !json_is_integer(length) || count < 1 ||
        count > MEMORY_READ_LIMIT) {
        control_request_fail(request, "invalid-params",
                             "memory.read requires \"gpa\" (a number) and \"length\" (1 to %d)",
                             MEMORY_READ_LIMIT);
        return;
    }
    uint8_t *bytes = malloc((size_t)count);
    if (!bytes) {
        control_request_fail(request, "no-memory", "out of memory");
        return;
    }
    if (guest_memory_read(machine_memory(control->machine), (uint64_t)address, bytes,
                          (size_t)count) != 0)
        control_request_fail(request, "invalid-params", "the address range is outside guest RAM");
    else
        control_request_reply(request,
                              json_pack("{s:o}", "data", hex_string(bytes, (size_t)count)));
    free(bytes);
}

// Counts the calls that may change the guest. The cache of booted images takes only a machine
// without them. A new method counts unless it is listed here.
static void control_count_touch(void *opaque, const char *method, const json_t *params)
{
    static const char harmless[] =
        "query inspect stats memory.read screenshot pause resume migrate.status device.list";
    static const char harmless_without_params[] = "balloon cpu ports";
    struct control *control = opaque;
    if (!text_list_has(harmless, ' ', method) && strncmp(method, "snapshot", 8) != 0 &&
        (json_object_size(params) || !text_list_has(harmless_without_params, ' ', method)))
        control->touches++;
}

// For clients that reach the guest in another way, such as SSH. The call itself is counted.
static void control_touch(void *opaque, struct control_request *request, json_t *params)
{
    control_request_reply(request, json_object());
}

static const struct control_method machine_methods[] = {
    {"touch", control_touch},
    {"query", query},
    {"inspect", control_inspect},
    {"stats", stats},
    {"pause", pause_machine},
    {"resume", resume_machine},
    {"reset", reset_machine},
    {"power-button", power_button},
    {"reboot", control_reboot},
    {"kill", control_kill_machine},
    {"console.connect", control_connect_console},
    {"cpu", cpu},
    {"resize", control_resize},
    {"memory.read", control_memory_read},
    {"lease.renew", lease_renew_machine},
    {"lease.lift", lease_lift_machine},
    {"lease.limit", lease_limit_machine},
    {"lease.confirm", lease_confirm_replica},
    {"lease.reinstate", lease_reinstate_machine},
    {NULL, NULL},
};

static const char *const machine_features[] = {"events", "descriptors", "memory.read",
                                               "lease",  "console",     "keeps-deleted-disks",
                                               "resize", NULL};

// ---- events ----

void control_device_event(struct control *control, const char *event, const char *id,
                          const char *reason)
{
    control_server_event(control->server, event,
                         json_pack("{s:s, s:s*}", "id", id, "reason", reason));
}

static json_t *guest_crash(const struct machine *machine)
{
    static const char *const actions[] = {[ON_PANIC_CRASH] = "crash",
                                          [ON_PANIC_RESET] = "reset",
                                          [ON_PANIC_PAUSE] = "pause",
                                          [ON_PANIC_IGNORE] = "ignore"};
    unsigned events = machine_panic(machine);
    bool panicked = events & PVPANIC_PANICKED;
    return json_pack("{s:b, s:b, s:s}", "panicked", panicked, "crash_kernel",
                     (events & PVPANIC_CRASH_KERNEL) != 0, "action",
                     panicked ? actions[machine_config(machine)->on_panic] : "ignore");
}

void control_machine_event(struct control *control, enum machine_event event)
{
    static const char *const names[] = {
        [MACHINE_EVENT_RUNNING] = "running",
        [MACHINE_EVENT_PAUSED] = "paused",
        [MACHINE_EVENT_RESUMED] = "resumed",
        [MACHINE_EVENT_RESET] = "reset",
        [MACHINE_EVENT_POWER_BUTTON] = "power-button",
        [MACHINE_EVENT_CRASHED] = "crashed",
        [MACHINE_EVENT_GUEST_CRASHED] = "guest-crashed",
        [MACHINE_EVENT_RESIZE] = "resize",
        [MACHINE_EVENT_STOPPED] = "stopped",
        [MACHINE_EVENT_LEASE_LOST] = "lease-lost",
        [MACHINE_EVENT_REINSTATED] = "reinstated",
    };
    if (event == MACHINE_EVENT_BALLOON) {
        control_balloon_changed(control->balloon);
        return;
    }
    if (event == MACHINE_EVENT_AGENT) {
        control_agent_changed(control->agent);
        return;
    }
    if (event == MACHINE_EVENT_SCREEN) {
        control_screen_changed(control->screen);
        return;
    }
    if (machine_state(control->machine) == MACHINE_RUNNING)
        control_screen_changed(control->screen);
    json_t *data = NULL;
    if (event == MACHINE_EVENT_STOPPED)
        data = control_exit_status(control->machine);
    else if (event == MACHINE_EVENT_GUEST_CRASHED)
        data = guest_crash(control->machine);
    else if (event == MACHINE_EVENT_LEASE_LOST || event == MACHINE_EVENT_REINSTATED)
        data = lease_summary(control->machine);
    else if (event == MACHINE_EVENT_PAUSED && machine_space_reason(control->machine))
        data = json_pack("{s:s}", "reason", machine_space_reason(control->machine));
    else if (event == MACHINE_EVENT_RESIZE)
        data = machine_size_status(control->machine);
    else if (event == MACHINE_EVENT_CRASHED)
        data = json_pack("{s:s?}", "crash_report", machine_crash_report(control->machine));
    control_server_event(control->server, names[event], data);
}

// ---- creation and end ----

int control_create(struct control **out, uv_loop_t *loop, int listen_fd, struct machine *machine,
                   struct error *err)
{
    struct control *control = calloc(1, sizeof(*control));
    if (!control)
        return error_set(err, ENOMEM, "control socket: out of memory");
    control->machine = machine;
    control->service = (struct control_service){.methods = machine_methods,
                                                .observe = control_count_touch,
                                                .features = machine_features,
                                                .opaque = control};
    int r = control_devices_create(&control->devices, loop, control, machine, err);
    if (r == 0)
        r = control_balloon_create(&control->balloon, loop, control, machine, err);
    if (r == 0)
        r = control_agent_create(&control->agent, control, machine, err);
    if (r == 0)
        r = control_screen_create(&control->screen, loop, control, machine, err);
    if (r == 0)
        r = control_server_create(&control->server, loop, listen_fd, &control->service, err);
    if (r)
        control_destroy(control);
    else
        *out = control;
    return r;
}

void control_defer(struct control *control, const char *const *prefixes)
{
    control_server_defer(control->server, prefixes);
}

void control_add_service(struct control *control, struct control_service *service)
{
    service->more = control->service.more;
    control->service.more = service;
}

void control_set_waiting(struct control *control, const char *reason)
{
    snprintf(control->waits_for, sizeof(control->waits_for), "%s", reason ? reason : "");
    if (reason)
        control_event(control, "waiting", json_pack("{s:s}", "reason", reason));
}

void control_check_disks(struct control *control)
{
    char problem[sizeof(control->disk_problem)];
    machine_describe_disk_problems(control->machine, problem, sizeof(problem));
    if (strcmp(problem, control->disk_problem) == 0)
        return;
    strcpy(control->disk_problem, problem);
    if (*problem)
        log_warning("%s", problem);
    control_event(control, "disk-problem", json_pack("{s:s}", "reason", problem));
}

void control_set_offline(struct control *control)
{
    control->is_offline = true;
}

void control_event(struct control *control, const char *event, json_t *data)
{
    control_server_event(control->server, event, data);
}

bool control_has_subscribers(const struct control *control)
{
    return control_server_has_subscribers(control->server);
}

void control_drain(struct control *control, void (*done)(void *opaque), void *opaque)
{
    control_server_drain(control->server, done, opaque);
}

void control_destroy(struct control *control)
{
    if (!control)
        return;
    control_server_destroy(control->server);
    control_screen_destroy(control->screen);
    control_agent_destroy(control->agent);
    control_balloon_destroy(control->balloon);
    control_devices_destroy(control->devices);
    free(control);
}
