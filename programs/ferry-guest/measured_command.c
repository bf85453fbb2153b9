#include "programs/ferry-guest/measured_command.h"

#include <ctype.h>
#include <fcntl.h>
#include <limits.h>
#include <sys/param.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"

ssize_t held_output_read(struct held_output *held, int fd)
{
    const size_t at = held->total % held->size;
    const ssize_t n = read(fd, held->ring + at, held->size - at);
    held->total += n > 0 ? (size_t)n : 0;
    return n;
}

int held_output_send(const struct held_output *held, struct guest_channel *channel, uint8_t type,
                     struct error *err)
{
    int r = 0;
    for (uint64_t next = held->total - MIN(held->total, held->size); next < held->total && !r;) {
        const size_t at = next % held->size;
        const size_t length = MIN(MIN(held->total - next, held->size - at), GUEST_CHUNK_SIZE);
        r = guest_message_send(channel, type, held->ring + at, length, err);
        next += length;
    }
    return r;
}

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
