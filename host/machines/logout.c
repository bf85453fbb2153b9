#include "host/machines/logout.h"

#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/process/run_program.h"
#include "vmm/runtime_dir.h"

enum { BUS_TIMEOUT_MS = 5000, CGROUP_SIZE = 512 };
#define USER_SLICE   ":/user.slice/user-"
#define OWN_SCOPE    "ferry-machine-"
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

// Asks logind whether it ends this user's processes with their session, by the rules of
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
    if (!strstr(cgroup, ".slice/session-")) // a desktop's application or terminal
        return strstr(cgroup, "/app-") || strstr(cgroup, "-spawn-");
    // Asking logind takes as long as starting a machine, so remember a session that is safe.
    if (runtime_dir_recall(dir, SAFE_SESSION, safe, sizeof(safe)) && strcmp(safe, cgroup) == 0)
        return false;
    int ends = logout_ask_logind(user);
    if (ends == 0)
        runtime_dir_remember(dir, SAFE_SESSION, cgroup);
    return ends > 0;
}

// Does what `systemd-run --scope` does, and updates `cgroup`. Root (under sudo, for example) gets a
// system scope, outside the user's slice. Returns 0 or -errno with a message.
static int logout_enter_scope(char cgroup[CGROUP_SIZE], struct error *err)
{
    char unit[80], pid[16];
    auto_free char *job = NULL;
    snprintf(pid, sizeof(pid), "%d", (int)getpid());
    snprintf(unit, sizeof(unit), OWN_SCOPE "%s-%ju.scope", pid, (uintmax_t)clock_monotonic_ns());
    // clang-format off
    const char *const arguments[] = {
        "busctl", geteuid() == 0 ? "--system" : "--user", "call",
        "org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager",
        "StartTransientUnit", "ssa(sv)a(sa(sv))", unit, "fail",
        "2", "PIDs", "au", "1", pid, "CollectMode", "s", "inactive-or-failed", "0", NULL};
    // clang-format on
    int r = run_program_within(arguments, "systemd", BUS_TIMEOUT_MS, &job, err);
    for (int ms = 0; !r && logout_read_cgroup(cgroup) && !strstr(cgroup, unit); ms++) {
        if (ms == BUS_TIMEOUT_MS)
            return error_set(err, ETIMEDOUT, "systemd hasn't started the scope");
        clock_sleep_ns(NSEC_PER_MSEC);
    }
    return r;
}

static int logout_protect_in(const struct runtime_dir *dir, char cgroup[CGROUP_SIZE],
                             const char *user, struct error *err)
{
    char linger[PATH_MAX];
    struct error why = {0};
    if (logout_ends_cgroup(dir, cgroup, user) && logout_enter_scope(cgroup, &why) != 0)
        return error_set(
            err, ESHUTDOWN,
            "systemd will end the machine when %s logs out, because ferry can't leave the session: "
            "install dbus-user-session, run `loginctl enable-linger %s`, and log in again (%s)",
            user, user, why.message);
    snprintf(linger, sizeof(linger), "/var/lib/systemd/linger/%s", user);
    bool ends = strstr(cgroup, "/user@"), is_deleted = strncmp(dir->path, "/run/user/", 10) == 0;
    if ((!ends && !is_deleted) || access(linger, F_OK) == 0)
        return 0;
    return error_set(
        err, ESHUTDOWN,
        "systemd will %s when %s logs out: prevent that with `loginctl enable-linger %s`",
        ends ? "end the machine" : "delete the machine's runtime directory", user, user);
}

int logout_protect(const char *runtime_dir, struct error *err)
{
    char cgroup[CGROUP_SIZE];
    struct runtime_dir dir;
    const char *check = getenv(LOGOUT_CHECK_VARIABLE);
    if ((check && strcmp(check, "off") == 0) || !logout_read_cgroup(cgroup))
        return 0;
    const struct passwd *user = getpwuid((uid_t)strtoul(cgroup, NULL, 10));
    if (!user || runtime_dir_open(&dir, runtime_dir, NULL) != 0)
        return 0; // the start itself reports a wrong directory
    int r = logout_protect_in(&dir, cgroup, user->pw_name, err);
    runtime_dir_close(&dir);
    return r;
}
