// Preloaded into ferry: a process that asks for the holes of a file is refused, as by NFS 4.2 after
// the process has given up its rights.
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>

off_t lseek(int fd, off_t offset, int whence)
{
    if (whence != SEEK_DATA && whence != SEEK_HOLE)
        return syscall(SYS_lseek, fd, offset, whence);
    errno = EACCES;
    return -1;
}
