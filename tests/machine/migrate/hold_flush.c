// Preloaded into ferry: the first byte of the file $FERRY_DEBUG_FLUSHES says what happens to the
// flushes of the write-back. 'h' holds them, 'f' lets them fail, and anything else lets them pass.
#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile char *order;

__attribute__((constructor)) static void map_order(void)
{
    const int fd = open(getenv("FERRY_DEBUG_FLUSHES"), O_RDONLY | O_CLOEXEC);
    order = mmap(NULL, 1, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
}

int fdatasync(int fd)
{
    const bool is_of_main = gettid() == getpid();
    while (!is_of_main && *order == 'h')
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    if (is_of_main || *order != 'f')
        return (int)syscall(SYS_fdatasync, fd);
    errno = EIO;
    return -1;
}
