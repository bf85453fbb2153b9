#include "programs/ferry-guest/children.h"

#include <ctype.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/retry.h"

enum { KILL_POLL_MS = 20 };

// Returns the name of a living child of `parent`, which points into `line`. NULL for other
// processes.
static const char *living_child_name(pid_t parent, const char *pid, char *line, int size)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "/proc/%s/stat", pid);
    auto_fclose FILE *file = fopen(path, "re");
    if (!file || !fgets(line, size, file))
        return NULL;
    // The line starts with "PID (NAME) STATE PARENT", and the name may have parentheses.
    char *begin = strchr(line, '('), *end = strrchr(line, ')');
    if (!begin || !end || strlen(end) < sizeof(") S 1") || end[2] == 'Z' ||
        strtol(end + 4, NULL, 10) != parent)
        return NULL;
    *end = 0;
    return begin + 1;
}

void list_living_children(char names[GUEST_LEFT_RUNNING_SIZE])
{
    pid_t exited;
    *names = 0;
    while ((exited = waitpid(-1, NULL, WNOHANG)) > 0)
        continue;
    if (exited < 0)
        return;
    auto_free char **entries = directory_names(AT_FDCWD, "/proc");
    for (char **entry = entries; entry && *entry; entry++) {
        char line[128];
        const char *name =
            isdigit(**entry) ? living_child_name(getpid(), *entry, line, sizeof(line)) : NULL;
        const size_t used = strlen(names);
        if (name)
            snprintf(names + used, GUEST_LEFT_RUNNING_SIZE - used, "%s%s", used ? ", " : "", name);
    }
    if (!*names) // the guest has no /proc, or the last child has just exited
        snprintf(names, GUEST_LEFT_RUNNING_SIZE, "names unknown");
}

// Returns whether a child was still alive. When it exits, its own children go to `parent`.
static bool kill_children(pid_t parent)
{
    bool has_killed = false;
    auto_free char **entries = directory_names(AT_FDCWD, "/proc");
    for (char **entry = entries; entry && *entry; entry++) {
        char line[128];
        const pid_t pid = (pid_t)strtol(*entry, NULL, 10);
        if (pid > 0 && living_child_name(parent, *entry, line, sizeof(line)))
            has_killed |= kill(pid, SIGKILL) == 0;
    }
    return has_killed;
}

void kill_descendants(pid_t parent)
{
    struct retry retry = retry_begin(RETRY_FOREVER, KILL_POLL_MS);
    // A child that exits during a scan can hand over a process that the scan has passed.
    while (kill_children(parent) || kill_children(parent))
        retry_pause(&retry);
}
