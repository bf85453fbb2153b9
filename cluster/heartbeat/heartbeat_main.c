// ferry-heartbeat DATA-DIRECTORY RUNTIME-DIRECTORY. ferryd starts it, with their connection as
// standard input and the listening socket as standard output. The exit status is an errno.
#include <fcntl.h>
#include <limits.h>
#include <malloc.h>
#include <signal.h>
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "cluster/heartbeat/heartbeat.h"
#include "cluster/heartbeat/messages.h"

// Protects the heartbeat from the OOM killer and from paging. Both need privileges, and are
// optional.
static void heartbeat_protect_memory(void)
{
    auto_close int score = open("/proc/self/oom_score_adj", O_WRONLY | O_CLOEXEC);
    mallopt(M_ARENA_MAX, 1);
    if (score >= 0 && write(score, "-1000", 5) == 5)
        mlockall(MCL_CURRENT | MCL_FUTURE | MCL_ONFAULT);
}

int main(int argc, char **argv)
{
    struct flock lock = {.l_type = F_WRLCK, .l_start = HEARTBEAT_LOCK_BYTE, .l_len = 1};
    char path[PATH_MAX];
    if (argc != 3) {
        fprintf(stderr, HEARTBEAT_PROGRAM ": this program can only be started by ferryd\n");
        return EINVAL;
    }
    setsid(); // signals from ferryd's terminal aren't for this process
    signal(SIGPIPE, SIG_IGN);
    signal(SIGHUP, SIG_IGN);
    closefrom(STDERR_FILENO + 1);
    snprintf(path, sizeof(path), "%s/" HOST_IDENTITY_FILE, argv[1]);
    auto_close int identity = open(path, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    // Unlike an OFD lock, a POSIX record lock tells ferryd which process holds it.
    if (identity < 0 || fcntl(identity, F_SETLK, &lock))
        return errno;
    heartbeat_protect_memory();
    int r = heartbeat_confine();
    return r ? -r : -heartbeat_run(STDIN_FILENO, STDOUT_FILENO, identity);
}
