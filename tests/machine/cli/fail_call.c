// Preloaded into ferry: one system call of the program itself fails, that of the
// $FERRY_DEBUG_FAIL_SITE-th place in the code that makes one (from 0 on). The file
// $FERRY_DEBUG_FAIL_LOG then gets a line with the call's name. It stays empty when there are fewer
// places.
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <linux/kvm.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

enum { SITES = 1024 };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER; // guards the rest
static uintptr_t sites[SITES];
static unsigned site_count;
static uintptr_t program_start, program_end;
static int log_fd = -1; // opened before the program is in its sandbox

static int find_program(struct dl_phdr_info *info, size_t size, void *opaque)
{
    program_start = info->dlpi_addr;
    for (int i = 0; i < info->dlpi_phnum; i++)
        if (info->dlpi_phdr[i].p_type == PT_LOAD)
            program_end = info->dlpi_addr + info->dlpi_phdr[i].p_vaddr + info->dlpi_phdr[i].p_memsz;
    return 1; // the first one is the program
}

static void say(const char *call, uintptr_t site)
{
    char line[80];
    int length = snprintf(line, sizeof(line), "%s at 0x%lx\n", call, site - program_start);
    if (write(log_fd, line, (size_t)length) != length)
        _exit(99);
}

static void prepare(void)
{
    dl_iterate_phdr(find_program, NULL);
    log_fd = (int)syscall(SYS_openat, AT_FDCWD, getenv("FERRY_DEBUG_FAIL_LOG"),
                          O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
}

// Whether this call is the one; errno is set then.
static bool fails(const char *call, const void *caller, int error)
{
    const char *wanted = getenv("FERRY_DEBUG_FAIL_SITE");
    uintptr_t site = (uintptr_t)caller;
    bool chosen = false;
    pthread_mutex_lock(&lock);
    if (!program_end)
        prepare();
    if (wanted && site >= program_start && site < program_end) {
        unsigned i = 0;
        while (i < site_count && sites[i] != site)
            i++;
        if (i == site_count && i < SITES) {
            sites[site_count++] = site;
            chosen = i == strtoul(wanted, NULL, 10);
        }
    }
    pthread_mutex_unlock(&lock);
    if (chosen) {
        say(call, site);
        errno = error;
    }
    return chosen;
}

// The next library's function: another preloaded one may answer for /dev/kvm.
#define NEXT(name)                                                                                 \
    static __typeof__(name) *next;                                                                 \
    if (!next)                                                                                     \
    *(void **)&next = dlsym(RTLD_NEXT, #name)
#define FAILS(name, error) fails(name, __builtin_return_address(0), error)

int ioctl(int fd, unsigned long request, ...)
{
    NEXT(ioctl);
    va_list arguments;
    va_start(arguments, request);
    void *argument = va_arg(arguments, void *);
    va_end(arguments);
    // A machine whose vCPU can't run has crashed: that isn't part of its start.
    return request != KVM_RUN && FAILS("ioctl", EIO) ? -1 : next(fd, request, argument);
}

int open(const char *path, int flags, ...)
{
    NEXT(open);
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = __OPEN_NEEDS_MODE(flags) ? va_arg(arguments, mode_t) : 0;
    va_end(arguments);
    return FAILS("open", EMFILE) ? -1 : next(path, flags, mode);
}

int openat(int dir, const char *path, int flags, ...)
{
    NEXT(openat);
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = __OPEN_NEEDS_MODE(flags) ? va_arg(arguments, mode_t) : 0;
    va_end(arguments);
    return FAILS("openat", EMFILE) ? -1 : next(dir, path, flags, mode);
}

void *mmap(void *address, size_t length, int protection, int flags, int fd, off_t offset)
{
    NEXT(mmap);
    return FAILS("mmap", ENOMEM) ? MAP_FAILED
                                 : next(address, length, protection, flags, fd, offset);
}

int eventfd(unsigned count, int flags)
{
    NEXT(eventfd);
    return FAILS("eventfd", EMFILE) ? -1 : next(count, flags);
}

int timerfd_create(int clock, int flags)
{
    NEXT(timerfd_create);
    return FAILS("timerfd_create", EMFILE) ? -1 : next(clock, flags);
}

int memfd_create(const char *name, unsigned flags)
{
    NEXT(memfd_create);
    return FAILS("memfd_create", EMFILE) ? -1 : next(name, flags);
}

int socket(int family, int type, int protocol)
{
    NEXT(socket);
    return FAILS("socket", EMFILE) ? -1 : next(family, type, protocol);
}

int dup(int fd)
{
    NEXT(dup);
    return FAILS("dup", EMFILE) ? -1 : next(fd);
}

int timer_create(clockid_t clock, struct sigevent *event, timer_t *timer)
{
    NEXT(timer_create);
    return FAILS("timer_create", EAGAIN) ? -1 : next(clock, event, timer);
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*function)(void *),
                   void *argument)
{
    NEXT(pthread_create);
    return FAILS("pthread_create", EAGAIN) ? EAGAIN : next(thread, attributes, function, argument);
}

void *calloc(size_t count, size_t size)
{
    extern void *__libc_calloc(size_t, size_t); // dlsym() itself calls calloc()
    return FAILS("calloc", ENOMEM) ? NULL : __libc_calloc(count, size);
}
