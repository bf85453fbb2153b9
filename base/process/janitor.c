#include "base/process/janitor.h"

#include <errno.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/process/process_spawn.h"
#include "base/retry.h"

enum { LIMIT_MS = 30000, PAUSE_MS = 50 };

static bool is_enabled;

void janitor_enable(void)
{
    is_enabled = true;
}

static _Noreturn void janitor_run(int (*clean)(const void *opaque), const void *opaque)
{
    char dismissal;
    prctl(PR_SET_NAME, "ferry-janitor");
    const bool has_died = read(STDIN_FILENO, &dismissal, 1) == 0;
    // The command's children may hold its locks for a moment longer.
    struct retry retry = retry_begin(LIMIT_MS, PAUSE_MS);
    while (has_died && clean(opaque) == -EBUSY && retry_pause(&retry))
        continue;
    _exit(0);
}

int janitor_start(int (*clean)(const void *opaque), const void *opaque)
{
    int ends[2];
    if (!is_enabled || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
        return 0;
    // Keeping stderr open makes a caller that captures the output wait for the cleanup, too.
    const struct process_spawn spawn = {.fds = {ends[1], -1, STDERR_FILENO},
                                        .fd_count = 3,
                                        .blocks_stop_signals = true,
                                        .allocates = true};
    if (process_fork(&spawn) == 0) // if this fails, `ferry prune` still finds the files
        janitor_run(clean, opaque);
    close(ends[1]);
    return ends[0];
}

void janitor_dismiss(int *janitor)
{
    if (!*janitor)
        return;
    send(*janitor, "", 1, MSG_NOSIGNAL);
    close(*janitor);
    *janitor = 0;
}
