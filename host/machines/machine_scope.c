#include "host/machines/machine_scope.h"

#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/log.h"
#include "base/process/run_program.h"
#include "host/machines/supervisor.h"
#include "vmm/recorded_process.h"
#include "vmm/sched/cpu_cgroup.h"

enum { BUS_TIMEOUT_MS = 5000, CGROUP_SIZE = 512 };
#define USER_SLICE   ":/user.slice/user-"
#define SCOPE_KIND   "machine"
#define SAFE_SESSION "safe-session"

// Reads this process's cgroup path, starting at the user ID: "1000.slice/session-4.scope". Returns
// false if the process isn't in a user's slice.
static bool logout_read_cgroup(char out[CGROUP_SIZE])
{
    char text[4096];
    bounded_read_file(text, sizeof(text), "/proc/self/cgroup");
    const char *line = strstr(text, "0:" USER_SLICE);
    if (!line)
        line = strstr(text, "name=systemd" USER_SLICE);
    const char *path = line ? strstr(line, USER_SLICE) + strlen(USER_SLICE) : "";
    snprintf(out, CGROUP_SIZE, "%.*s", (int)strcspn(path, "\n"), path);
    return *out;
}

// Asks logind whether it terminates this user's processes with their session, by the rules of
// logind.conf(5). Returns 1, 0 or -errno.
static int logout_ask_logind(const char *user)
{
    static const char *const arguments[] = {"busctl",
                                            "get-property",
                                            "org.freedesktop.login1",
                                            "/org/freedesktop/login1",
                                            "org.freedesktop.login1.Manager",
                                            "KillExcludeUsers",
                                            "KillOnlyUsers",
                                            "KillUserProcesses",
                                            NULL};
    char quoted[LOGIN_NAME_MAX + 3];
    auto_free char *answer = NULL;
    struct error ignored = {0};
    int r = run_program_within(arguments, "systemd", BUS_TIMEOUT_MS, &answer, &ignored);
    if (r)
        return r;
    char *all = answer;
    const char *excluded = strsep(&all, "\n"), *only = strsep(&all, "\n");
    if (!all)
        return -EPROTO;
    snprintf(quoted, sizeof(quoted), "\"%s\"", user);
    if (strstr(strchr(excluded, '"') ? excluded : "\"root\"", quoted))
        return 0;
    return (strchr(only, '"') ? strstr(only, quoted) : strstr(all, "true")) != NULL;
}

static bool logout_ends_cgroup(const struct runtime_dir *dir, const char *cgroup, const char *user)
{
    char safe[CGROUP_SIZE];
    // A desktop's application or terminal, or the scope of the machine's previous process.
    if (!strstr(cgroup, ".slice/session-"))
        return strstr(cgroup, "/app-") || strstr(cgroup, "-spawn-") ||
               strstr(cgroup, "/ferry-" SCOPE_KIND "-");
    // Asking logind takes as long as starting a machine, so remember a session that is safe.
    if (runtime_dir_recall(dir, SAFE_SESSION, safe, sizeof(safe)) && strcmp(safe, cgroup) == 0)
        return false;
    int ends = logout_ask_logind(user);
    if (ends == 0)
        runtime_dir_remember(dir, SAFE_SESSION, cgroup);
    return ends > 0;
}

// What a logout does to this process, if it belongs to an ordinary user.
struct logout {
    char user[LOGIN_NAME_MAX];
    bool lingers;
    bool ends_process; // when its own session or application ends
    bool is_in_user_manager;
    bool deletes_runtime_dir;
};

static struct logout logout_examine(const char *runtime_dir)
{
    struct logout logout = {0};
    char cgroup[CGROUP_SIZE], linger[PATH_MAX];
    struct runtime_dir dir;
    const struct passwd *user = getpwuid(geteuid());
    if (!user)
        return logout;
    snprintf(linger, sizeof(linger), "/var/lib/systemd/linger/%s", user->pw_name);
    snprintf(logout.user, sizeof(logout.user), "%s", user->pw_name);
    logout.lingers = access(linger, F_OK) == 0;
    if (!logout_read_cgroup(cgroup))
        return logout;
    // After `su`, the session belongs to another user. The start itself reports a wrong directory.
    const struct passwd *owner = getpwuid((uid_t)strtoul(cgroup, NULL, 10));
    if (!owner || runtime_dir_open(&dir, runtime_dir, NULL) != 0)
        return logout;
    logout.ends_process = logout_ends_cgroup(&dir, cgroup, owner->pw_name);
    logout.is_in_user_manager = strstr(cgroup, "/user@");
    logout.deletes_runtime_dir = strncmp(dir.path, "/run/user/", 10) == 0;
    runtime_dir_close(&dir);
    return logout;
}

int machine_scope_check_logout(const char *runtime_dir, struct error *err)
{
    if (geteuid() == 0 || !systemd_scope_is_enabled())
        return 0;
    const struct logout logout = logout_examine(runtime_dir);
    if (logout.ends_process && !systemd_scope_is_available())
        return error_set(
            err, ESHUTDOWN,
            "systemd will kill the machine when %s logs out because ferry can't detach from the "
            "session. Install dbus-user-session, run `loginctl enable-linger %s`, and log in again",
            logout.user, logout.user);
    const bool ends = logout.ends_process || logout.is_in_user_manager;
    if (logout.lingers || (!ends && !logout.deletes_runtime_dir))
        return 0;
    return error_set(
        err, ESHUTDOWN,
        "systemd will %s when %s logs out. To prevent this, run: loginctl enable-linger %s",
        ends ? "kill the machine" : "delete the machine's runtime directory", logout.user,
        logout.user);
}

static int machine_scope_fail(const struct machine_scope *scope, const struct error *why,
                              struct error *err)
{
    if (scope->is_needed)
        return error_set(err, why->code,
                         "cannot create a systemd scope to keep the machine running after logout: "
                         "%s. To start it anyway, set FERRY_LOGOUT_CHECK=off",
                         why->message);
    log_warning("cannot create a systemd scope for the machine: %s", why->message);
    return 0;
}

int machine_scope_begin(struct machine_scope *scope, const char *runtime_dir,
                        const struct machine_config *config, struct error *err)
{
    struct error why = {0};
    *scope = (struct machine_scope){0};
    if (!systemd_scope_is_available())
        return 0;
    if (geteuid() != 0) {
        const struct logout logout = logout_examine(runtime_dir);
        if (!logout.lingers && !logout.ends_process)
            return 0;
        scope->is_needed = logout.ends_process;
    }
    struct systemd_service service;
    if (systemd_service_find_forking(getpid(), &service) &&
        (service.runs_command || getenv(SUPERVISOR_RESTARTS)))
        return 0;
    const bool uses_cgroups = cpu_cgroup_is_wanted(&config->cpu_time);
    const struct systemd_scope_config request = {
        .kind = SCOPE_KIND,
        .name = *config->name ? config->name : "unnamed",
        .pid = getpid(),
        .delegates_cpu = uses_cgroups,
        .cpu_weight = uses_cgroups ? cpu_cgroup_outer_weight(&config->cpu_time, config->cpus) : 0};
    const int r = systemd_scope_request(&scope->request, &request, &why);
    return r ? machine_scope_fail(scope, &why, err) : 0;
}

int machine_scope_finish(struct machine_scope *scope, struct error *err)
{
    struct error why = {0};
    const int r = systemd_scope_await(&scope->request, &why);
    return r ? machine_scope_fail(scope, &why, err) : 0;
}

int machine_scope_enter(const char *runtime_dir, const struct machine_config *config,
                        struct error *err)
{
    struct machine_scope scope;
    const int r = machine_scope_begin(&scope, runtime_dir, config, err);
    return r ? r : machine_scope_finish(&scope, err);
}

// The service's own commands may restart the machine.
int machine_scope_check_restart(const struct runtime_dir *dir, const char *name, struct error *err)
{
    struct systemd_service service;
    pid_t pid = 0;
    auto_close int process = recorded_process_open(dir, name, &pid);
    if (process < 0 || !systemd_scope_is_available() ||
        !systemd_service_find_forking(pid, &service) || !*service.stop_command ||
        service.runs_command)
        return 0;
    const char *user = service.is_of_user ? "--user " : "";
    return error_set(
        err, EBUSY,
        "cannot restart '%s': the machine is managed by a systemd service, which would stop it "
        "again right away (ExecStop=). Stop the service first, or run: systemctl %srestart %s",
        name, user, service.unit);
}

// systemd doesn't run ExecStop= after a start that has failed.
int machine_scope_check_needless_start(const char *name, struct error *err)
{
    struct systemd_service service;
    char word[NAME_LIMIT + 3];
    snprintf(word, sizeof(word), "\"%s\"", name);
    if (!systemd_scope_is_available() || !systemd_service_find_forking(getpid(), &service) ||
        !service.runs_command || !strstr(service.stop_command, word))
        return 0;
    return error_set(err, EBUSY,
                     "'%s' is already running, and %s would immediately stop it. Stop the machine "
                     "first, or set Type=oneshot and RemainAfterExit=yes in the unit file",
                     name, service.unit);
}

bool machine_scope_is_found(pid_t pid)
{
    char unit[SYSTEMD_UNIT_SIZE];
    return systemd_scope_find(SCOPE_KIND, pid, unit);
}

int machine_scope_update_weight(pid_t pid, const struct cpu_settings *settings, unsigned vcpus,
                                struct error *err)
{
    char unit[SYSTEMD_UNIT_SIZE];
    const unsigned weight = cpu_cgroup_outer_weight(settings, vcpus);
    if (!weight || !systemd_scope_find(SCOPE_KIND, pid, unit))
        return 0;
    const int r = systemd_scope_set_cpu_weight(unit, weight, err);
    return r ? error_prefix(err, "cannot set the CPU weight for %s", unit) : 0;
}
