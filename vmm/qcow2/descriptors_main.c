// The library that is preloaded into qemu-nbd and qemu-img. These programs take files only by name,
// and their user may open none. So opening "/ferry/fd/N" duplicates the descriptor N. The sandbox
// doesn't depend on this library.
#include <errno.h>
#include <linux/fcntl.h>
#include <signal.h>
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

// The server's listener has one connection, and is shut down. qemu-nbd doesn't exit after a client
// that has left before the handshake. It would try to accept another one for ever, and keep the
// disk's locks. Its handler of SIGTERM stops it in order, but the signal is blocked until now.
int accept4(int listener, void *address, void *length, int flags);

int accept4(int listener, void *address, void *length, int flags)
{
    const int fd = (int)syscall(SYS_accept4, listener, address, length, flags);
    if (fd >= 0 || errno != EINVAL)
        return fd;
    sigset_t term;
    sigemptyset(&term);
    sigaddset(&term, SIGTERM);
    if (sigprocmask(SIG_UNBLOCK, &term, NULL) != 0 || raise(SIGTERM) != 0)
        _exit(EXIT_FAILURE);
    errno = EINVAL;
    return -1;
}
