#include "programs/ferry-guest/children.h"

#include <ctype.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"

// Returns the name of a living child of this process, which points into `line`. NULL for other
// processes.
static const char *living_child_name(const char *pid, char *line, int size)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "/proc/%s/stat", pid);
    auto_fclose FILE *file = fopen(path, "re");
    if (!file || !fgets(line, size, file))
        return NULL;
    // The line begins with "PID (NAME) STATE PARENT", and the name may have parentheses.
    char *begin = strchr(line, '('), *end = strrchr(line, ')');
    if (!begin || !end || strlen(end) < sizeof(") S 1") || end[2] == 'Z' ||
        strtol(end + 4, NULL, 10) != getpid())
        return NULL;
    *end = 0;
    return begin + 1;
}

void list_living_children(char names[GUEST_LEFT_RUNNING_SIZE])
{
    pid_t ended;
    *names = 0;
    while ((ended = waitpid(-1, NULL, WNOHANG)) > 0)
        continue;
    if (ended < 0)
        return;
    auto_free char **entries = directory_names(AT_FDCWD, "/proc");
    for (char **entry = entries; entry && *entry; entry++) {
        char line[128];
        const char *name = isdigit(**entry) ? living_child_name(*entry, line, sizeof(line)) : NULL;
        const size_t used = strlen(names);
        if (name)
            snprintf(names + used, GUEST_LEFT_RUNNING_SIZE - used, "%s%s", used ? ", " : "", name);
    }
    if (!*names) // the guest has no /proc, or the last child has just ended
        snprintf(names, GUEST_LEFT_RUNNING_SIZE, "names unknown");
}

// Returns whether a child has ended. Its children then belong to this process.
static bool kill_children(void)
{
    bool has_killed = false;
    auto_free char **entries = directory_names(AT_FDCWD, "/proc");
    for (char **entry = entries; entry && *entry; entry++) {
        char line[128];
        const pid_t pid = (pid_t)strtol(*entry, NULL, 10);
        if (pid > 0 && living_child_name(*entry, line, sizeof(line)) && kill(pid, SIGKILL) == 0)
            has_killed |= waitpid(pid, NULL, 0) == pid;
    }
    return has_killed;
}

void kill_descendants(void)
{
    while (kill_children())
        continue;
}
