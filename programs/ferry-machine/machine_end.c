#include "programs/ferry-machine/machine_end.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/options.h"
#include "base/text/utc.h"
#include "base/wait_ready.h"
#include "host/machines/start_request.h"
#include "vmm/control/control.h"
#include "vmm/machine_guest.h"

int machine_end_status(const struct machine_end *end)
{
    switch (machine_stop_reason(end->machine)) {
    case MACHINE_STOP_POWER_OFF:
    case MACHINE_STOP_REBOOT:
    case MACHINE_STOP_MIGRATED:
        return STATUS_OK;
    case MACHINE_STOP_EXIT:
        return machine_exit_code(end->machine) & 0xff;
    case MACHINE_STOP_CRASH:
        return STATUS_CRASHED;
    case MACHINE_STOP_NONE:
    case MACHINE_STOP_KILLED:
    case MACHINE_STOP_FAILED:
    case MACHINE_STOP_LEASE_LOST:
        break;
    }
    return start_failure_status(end->config);
}

static json_t *time_text(time_t when)
{
    char text[32];
    utc_format((uint64_t)when, "%Y-%m-%dT%H:%M:%SZ", text, sizeof(text));
    return json_string(text);
}

void machine_end_write(const struct machine_end *end, int status)
{
    struct error err = {0};
    char uuid[UUID_TEXT_SIZE];
    json_auto_t *object = control_exit_status(end->machine);
    json_object_set_new(object, "name", json_string(end->config->name));
    json_object_set_new(object, "uuid", json_string(uuid_format(&end->config->uuid, uuid)));
    json_object_set_new(object, "exit_status", json_integer(status));
    json_object_set_new(object, "started", time_text(end->started));
    json_object_set_new(object, "ended", time_text(time(NULL)));
    json_t *migration = migrate_control_status(end->migrate);
    if (migration)
        json_object_set_new(object, "migration", migration);
    json_t *incoming = migrate_control_incoming_status(end->migrate);
    if (incoming)
        json_object_set_new(object, "incoming_migration", incoming);
    if (incoming && guest_hub_has_owner(machine_guest_hub(end->machine)))
        json_object_set_new(object, "has_owner", json_true());
    if (!object || runtime_machine_write_exit(end->runtime, object, &err) != 0)
        log_error("%s", err.message);
}

void machine_end_write_not_started(const struct runtime_machine *runtime, uint64_t epoch)
{
    struct error err = {0};
    json_auto_t *object =
        json_pack("{s:s, s:I}", "reason", "not-started", "epoch", (json_int_t)epoch);
    if (object && runtime_machine_write_exit(runtime, object, &err) != 0)
        log_error("%s", err.message);
}

// Logs each line as an entry of its own, because the length of an entry is limited.
static void log_report(const char *report)
{
    log_error("the guest crashed:");
    while (*report) {
        int length = (int)strcspn(report, "\n");
        log_error("  %.*s", length, report);
        report += length + (report[length] == '\n');
    }
}

void machine_end_report(const struct machine_end *end)
{
    const char *crash = machine_crash_report(end->machine);
    enum machine_stop_reason reason = machine_stop_reason(end->machine);
    if (crash)
        log_report(crash);
    if (!end->foreground)
        return;
    json_auto_t *migration = migrate_control_status(end->migrate);
    if (crash)
        fprintf(stderr, "ferry run: the guest crashed:\n%s", crash);
    else if (reason == MACHINE_STOP_MIGRATED)
        fprintf(stderr, "note: '%s' migrated to %s\n", end->config->name,
                json_field_text(migration, "target"));
    else if (reason == MACHINE_STOP_KILLED)
        fprintf(stderr, "ferry run: '%s' was killed\n", end->config->name);
    else if (reason == MACHINE_STOP_LEASE_LOST)
        fprintf(stderr, "ferry run: '%s' lost its lease\n", end->config->name);
    else if (reason == MACHINE_STOP_FAILED)
        fprintf(stderr, "ferry run: '%s' failed. For details, run: ferry logs --vmm %s\n",
                end->config->name, end->config->name);
}

bool machine_end_await_observer(int observer)
{
    struct error answer = {0};
    if (wait_ready(observer, POLLIN, clock_monotonic_ns() + 30 * NSEC_PER_SEC) < 0 ||
        read(observer, answer.message, sizeof(answer.message) - 1) <= 0)
        error_set(&answer, EIO, "--report: the report writer exited or isn't responding");
    if (!*answer.message)
        return true;
    log_error("%s", answer.message);
    fprintf(stderr, "ferry run: %s\n", answer.message);
    return false;
}
