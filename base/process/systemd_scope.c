#include "base/process/systemd_scope.h"

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/process/run_program.h"
#include "base/retry.h"

enum { TIMEOUT_MS = 25000, ORDERED_MS = 500, ARGUMENTS_LIMIT = 128, BUS_SIZE = 64 };
#define SYSTEM_BUS "/run/dbus/system_bus_socket"

// The command line of busctl.
struct systemd_call {
    char text[2048]; // the words, with spaces between
    const char *arguments[ARGUMENTS_LIMIT];
};

// The environment doesn't count, because it names another user's bus after `su`, and none in cron.
static const char *systemd_bus_path(char path[BUS_SIZE])
{
    if (geteuid() == 0)
        return SYSTEM_BUS;
    snprintf(path, BUS_SIZE, "/run/user/%u/bus", (unsigned)geteuid());
    return path;
}

__attribute__((format(printf, 2, 3))) static void systemd_call_add(struct systemd_call *call,
                                                                   const char *format, ...)
{
    const size_t used = strlen(call->text);
    va_list values;
    va_start(values, format);
    vsnprintf(call->text + used, sizeof(call->text) - used, format, values);
    va_end(values);
}

static void systemd_call_begin(struct systemd_call *call, const char *method)
{
    char bus[BUS_SIZE];
    *call = (struct systemd_call){0};
    systemd_call_add(call,
                     "busctl --address=unix:path=%s -- call org.freedesktop.systemd1 "
                     "/org/freedesktop/systemd1 org.freedesktop.systemd1.Manager %s",
                     systemd_bus_path(bus), method);
}

static const char *const *systemd_call_split(struct systemd_call *call)
{
    char *rest = call->text;
    for (unsigned i = 0; rest; i++) {
        assert(i + 1 < ARGUMENTS_LIMIT);
        call->arguments[i] = strsep(&rest, " ");
    }
    return call->arguments;
}

bool systemd_scope_is_enabled(void)
{
    const char *check = getenv("FERRY_LOGOUT_CHECK");
    if (check && strcmp(check, "off") == 0)
        return false;
    return access("/run/systemd/system", F_OK) == 0;
}

bool systemd_scope_is_available(void)
{
    char bus[BUS_SIZE], init[32];
    if (!systemd_scope_is_enabled() || access(systemd_bus_path(bus), W_OK) != 0)
        return false;
    // In another PID namespace, systemd would take our process ID for that of a stranger. With
    // hidepid=, other users can't see process 1.
    return bounded_read_file(init, sizeof(init), "/proc/1/comm") < 0 ||
           strcmp(init, "systemd\n") == 0;
}

// Returns false if the process is in no service.
static bool systemd_service_read_name(pid_t pid, struct systemd_service *service)
{
    char groups[4096];
    char *end = NULL;
    bounded_read_file(groups, sizeof(groups), "/proc/%d/cgroup", (int)pid);
    for (char *at = groups; (at = strstr(at, ".service\n")); at++) // the last line is systemd's
        end = at + strlen(".service");
    if (!end)
        return false;
    *end = 0;
    snprintf(service->unit, sizeof(service->unit), "%s", basename(groups));
    service->is_of_user = strstr(groups, "/user@");
    return true;
}

bool systemd_service_find_forking(pid_t pid, struct systemd_service *service)
{
    static const char forking[] = "s \"forking\"\nb false\nu ";
    char bus[BUS_SIZE];
    struct systemd_call call = {0};
    auto_free char *answer = NULL;
    if (!systemd_service_read_name(pid, service))
        return false;
    systemd_call_add(&call,
                     "busctl --address=unix:path=%s get-property org.freedesktop.systemd1 "
                     "/org/freedesktop/systemd1/unit/",
                     service->is_of_user ? systemd_bus_path(bus) : SYSTEM_BUS);
    for (const char *c = service->unit; *c; c++) // escaped, as in any object path
        systemd_call_add(&call, "_%02x", (unsigned char)*c);
    systemd_call_add(&call,
                     " org.freedesktop.systemd1.Service Type RemainAfterExit ControlPID ExecStop");
    if (run_program_within(systemd_call_split(&call), "systemd", TIMEOUT_MS, &answer,
                           &(struct error){0}) != 0 ||
        strncmp(answer, forking, strlen(forking)) != 0)
        return false;
    service->runs_command = answer[strlen(forking)] != '0';
    snprintf(service->stop_command, sizeof(service->stop_command), "%s",
             strchr(answer + strlen(forking), '"') ?: "");
    return true;
}

// systemd stops a scope with SIGKILL immediately if it can't send SIGTERM to all that is there. A
// user's manager may not signal KVM's kernel thread, and systemd 252 can't list threaded control
// groups. So this service stops before the scope: it sends the signal, and waits.
static void systemd_call_add_stopper(struct systemd_call *call, const char *stopper,
                                     const struct systemd_scope *scope, bool is_system)
{
    const char *manager = is_system ? "--system" : "--user";
    systemd_call_add(call, " %s %d Type s oneshot RemainAfterExit b true", stopper, 8 + is_system);
    systemd_call_add(call, " CollectMode s inactive-or-failed StandardOutput s null");
    systemd_call_add(call, " IgnoreOnIsolate b true"); // as the scope does by default
    systemd_call_add(call, " BindsTo as 1 %s After as 1 %s", scope->unit, scope->unit);
    if (is_system)
        systemd_call_add(call, " Before as 1 ferry-machines.service");
    // The scope stays active until it is empty. Tabs keep the script one word of the call. It
    // has no semicolons, because systemd 252 garbles those when it reloads its units.
    systemd_call_add(call,
                     " ExecStop a(sasb) 1 sh 3 sh -c systemctl\t%s\tkill\t%s\n"
                     "while\tsystemctl\t%s\tis-active\t%s\ndo\tsleep\t0.2\ndone true",
                     manager, scope->unit, manager, scope->unit);
}

int systemd_scope_request(struct systemd_scope *scope, const struct systemd_scope_config *config,
                          struct error *err)
{
    const bool is_system = geteuid() == 0;
    const bool has_stopper = !config->stops_at_once && (!is_system || config->delegates_cpu);
    char stopper[SYSTEMD_UNIT_SIZE];
    struct systemd_call call;
    snprintf(stopper, sizeof(stopper), "ferry-stop-%s-%d.service", config->name, (int)config->pid);
    *scope = (struct systemd_scope){.pid = config->pid};
    snprintf(scope->unit, sizeof(scope->unit), "ferry-%s-%s-%d.scope", config->kind, config->name,
             (int)config->pid);
    systemd_call_begin(&call, "StartTransientUnit ssa(sv)a(sa(sv))");
    systemd_call_add(&call, " %s fail %d", scope->unit,
                     4 + has_stopper + config->stops_at_once + (config->cpu_weight ? 1 : 0) +
                         (is_system ? 3 : 0));
    systemd_call_add(&call, " PIDs au 1 %d CollectMode s inactive-or-failed TasksMax t %ju",
                     (int)config->pid, (uintmax_t)UINT64_MAX);
    // systemd also doesn't stop a delegated scope when one of its processes runs out of memory.
    systemd_call_add(&call, " DelegateControllers as %s",
                     config->delegates_cpu ? "2 cpu cpuset" : "0");
    if (config->stops_at_once)
        systemd_call_add(&call, " TimeoutStopUSec t 2000000");
    if (config->cpu_weight)
        systemd_call_add(&call, " CPUWeight t %u", config->cpu_weight);
    if (is_system)
        systemd_call_add(&call, " Slice s machine.slice Before as 1 ferry-machines.service"
                                " After as 3 network.target local-fs.target remote-fs.target");
    if (has_stopper)
        systemd_call_add(&call, " Wants as 1 %s", stopper);
    systemd_call_add(&call, " %d", has_stopper); // the number of further units
    if (has_stopper)
        systemd_call_add_stopper(&call, stopper, scope, is_system);
    scope->errors = memfd_create("errors", MFD_CLOEXEC);
    if (scope->errors < 0)
        return error_set_errno(err, errno, "cannot start busctl");
    const int r = program_start(systemd_call_split(&call), -1, -1, scope->errors, &scope->busctl);
    if (!r)
        return 0;
    scope->busctl = 0;
    close(scope->errors);
    return error_set_errno(err, -r, "cannot start busctl");
}

static bool systemd_scope_has_process(const struct systemd_scope *scope)
{
    char groups[4096];
    bounded_read_file(groups, sizeof(groups), "/proc/%d/cgroup", (int)scope->pid);
    return strstr(groups, scope->unit);
}

static bool systemd_scope_await_process(const struct systemd_scope *scope, uint64_t limit_ms)
{
    struct retry retry = retry_begin(limit_ms, 1);
    while (!systemd_scope_has_process(scope))
        if (!retry_pause(&retry))
            return false;
    return true;
}

// The scope's After= dependencies are meant for the shutdown, but they also delay its start while
// one of them is pending, as remote-fs.target is if a file server is down at boot. A second job in
// this mode merges with the queued one, which then runs immediately.
static void systemd_scope_skip_ordering(const struct systemd_scope *scope)
{
    struct systemd_call call;
    auto_free char *answer = NULL;
    systemd_call_begin(&call, "StartUnit ss");
    systemd_call_add(&call, " %s ignore-dependencies", scope->unit);
    run_program_within(systemd_call_split(&call), "systemd", TIMEOUT_MS, &answer,
                       &(struct error){0});
}

int systemd_scope_await(struct systemd_scope *scope, struct error *err)
{
    char reason[300];
    int status = 0;
    if (!scope->busctl)
        return 0;
    auto_close int errors = scope->errors;
    const int r = program_wait_within(scope->busctl, TIMEOUT_MS, &status);
    scope->busctl = 0;
    if (r)
        return error_set_errno(err, -r, "cannot create a systemd scope");
    if (status) {
        program_read_reason(errors, reason, sizeof(reason));
        return error_set(err, EIO, "cannot create a systemd scope: %s", reason);
    }
    // systemd has only queued a job so far.
    if (systemd_scope_await_process(scope, ORDERED_MS))
        return 0;
    systemd_scope_skip_ordering(scope);
    if (systemd_scope_await_process(scope, TIMEOUT_MS))
        return 0;
    return error_set(err, ETIMEDOUT, "timed out waiting for systemd to start %s", scope->unit);
}

void systemd_scope_adopt(const char *kind, const char *name, pid_t pid)
{
    const struct systemd_scope_config config = {
        .kind = kind, .name = name, .pid = pid, .stops_at_once = true};
    struct systemd_scope scope;
    struct error ignored = {0};
    if (geteuid() == 0 && systemd_scope_is_available() &&
        systemd_scope_request(&scope, &config, &ignored) == 0)
        systemd_scope_await(&scope, &ignored);
}

bool systemd_scope_find(const char *kind, pid_t pid, char unit[SYSTEMD_UNIT_SIZE])
{
    char groups[4096], prefix[SYSTEMD_UNIT_SIZE];
    bounded_read_file(groups, sizeof(groups), "/proc/%d/cgroup", (int)pid);
    snprintf(prefix, sizeof(prefix), ".slice/ferry-%s-", kind);
    const char *found = strstr(groups, prefix);
    if (!found)
        return false;
    found += strlen(".slice/");
    snprintf(unit, SYSTEMD_UNIT_SIZE, "%.*s", (int)strcspn(found, "/\n "), found);
    return true;
}

int systemd_scope_set_cpu_weight(const char *unit, unsigned weight, struct error *err)
{
    struct systemd_call call;
    auto_free char *answer = NULL;
    systemd_call_begin(&call, "SetUnitProperties sba(sv)");
    systemd_call_add(&call, " %s true 1 CPUWeight t %u", unit, weight);
    return run_program_within(systemd_call_split(&call), "systemd", TIMEOUT_MS, &answer, err);
}
