#include "base/files/standard_files.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/options.h"

void standard_files_occupy(void)
{
    for (int fd = 0; fd <= STDERR_FILENO; fd++) {
        // Opens standard output and error for reading, so that writing to them fails, as it does
        // with a closed descriptor. Only standard input differs: it is empty.
        if (fcntl(fd, F_GETFD) < 0 && errno == EBADF)
            (void)!open("/dev/null", O_RDONLY);
    }
}

int standard_output_end(const char *program, int status)
{
    errno = 0;
    if (fflush(stdout) == 0 && !ferror(stdout))
        return status;
    // If errno is 0, an earlier write failed, and its reason is no longer known.
    fprintf(stderr, "%s: the output can't be written: %s\n", program,
            errno ? strerror(errno) : "the disk is full, or the pipe was closed");
    return status == STATUS_OK ? STATUS_FAILED : status;
}
