#include "base/files/standard_files.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/options.h"

// Some callers pass a pipe that doesn't block, so output would fail whenever the pipe is full. The
// caller may share that flag, so the pipe is opened again.
static void standard_files_make_blocking(int fd)
{
    struct stat st;
    char path[32];
    if (fstat(fd, &st) != 0 || !S_ISFIFO(st.st_mode))
        return;
    snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
    auto_close int own = open(path, O_WRONLY | O_NONBLOCK | O_CLOEXEC);
    if (own >= 0 && fcntl(own, F_SETFL, 0) == 0)
        dup2(own, fd);
}

void standard_files_occupy(void)
{
    for (int fd = 0; fd <= STDERR_FILENO; fd++) {
        // Opens standard output and error for reading, so that writing to them fails, as it does
        // with a closed descriptor. Only standard input differs: it is empty.
        const int flags = fcntl(fd, F_GETFL);
        if (flags < 0)
            (void)!open("/dev/null", O_RDONLY);
        else if ((flags & (O_ACCMODE | O_NONBLOCK)) == (O_WRONLY | O_NONBLOCK))
            standard_files_make_blocking(fd);
    }
}

int standard_output_end(const char *program, int status)
{
    errno = 0;
    if (fflush(stdout) == 0 && !ferror(stdout))
        return status;
    // If errno is 0, an earlier write failed, and its reason is no longer known.
    fprintf(stderr, "%s: cannot write output: %s\n", program,
            errno ? strerror(errno) : "disk full or broken pipe");
    return status == STATUS_OK ? STATUS_FAILED : status;
}
