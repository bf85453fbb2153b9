// The library that is preloaded into qemu-nbd and qemu-img. These programs take files only by name,
// and their user may open none. So opening "/ferry/fd/N" duplicates the descriptor N. The sandbox
// doesn't depend on this library.
#include <linux/fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int open64(const char *path, int flags, unsigned mode);
int open(const char *path, int flags, unsigned mode) __attribute__((alias("open64")));

int open64(const char *path, int flags, unsigned mode)
{
    static const char prefix[] = "/ferry/fd/";
    if (strncmp(path, prefix, strlen(prefix)) != 0)
        return (int)syscall(SYS_openat, AT_FDCWD, path, flags, mode);
    return (int)syscall(SYS_fcntl, atoi(path + strlen(prefix)), F_DUPFD_CLOEXEC, 0);
}
