// What the kernel alone takes for some of ferry's work (docs/reference/all-figures.md). Each part
// makes the necessary system calls, and does nothing else.
#include <fcntl.h>
#include <linux/kvm.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"

enum { ROUNDS = 15, LINE = 160, MIB = 1 << 20, GUEST_BYTES = 128 * MIB, COPY_BYTES = 400 * MIB };

static long floor_must(long result, const char *what)
{
    if (result < 0) {
        perror(what);
        exit(1);
    }
    return result;
}

static double floor_cpu_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &now);
    return (double)now.tv_sec * 1e3 + (double)now.tv_nsec / 1e6;
}

static void *floor_memory(size_t bytes)
{
    void *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    floor_must(memory == MAP_FAILED ? -1 : 0, "mmap");
    madvise(memory, bytes, MADV_HUGEPAGE);
    return memory;
}

// An idle machine of a cluster: it wakes for a line, sets two timers, and answers.
static void floor_renewals(void)
{
    char line[LINE] = "";
    int ends[2], timers[] = {timerfd_create(CLOCK_BOOTTIME, 0), timerfd_create(CLOCK_BOOTTIME, 0)};
    floor_must(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), "socketpair");
    if (floor_must(fork(), "fork") == 0) {
        for (int i = 0; i <= ROUNDS; i++) {
            send(ends[0], line, sizeof(line), 0);
            sleep(1);
        }
        _exit(0);
    }
    double began = 0;
    for (int i = 0; i <= ROUNDS; i++) {
        recv(ends[1], line, sizeof(line), MSG_WAITALL);
        for (int k = 0; k < 2; k++)
            timerfd_settime(timers[k], 0, &(struct itimerspec){.it_value.tv_sec = 8}, NULL);
        send(ends[1], line, sizeof(line), 0);
        began = i ? began : floor_cpu_ms();
    }
    printf("a renewal each second: %.3f ms of CPU time\n", (floor_cpu_ms() - began) / ROUNDS);
    wait(NULL);
}

// Makes a VM and closes it. The first figure is for a memory slot just after the interrupt
// controllers. The second one is for closing, when nothing of the creation is still pending.
static void floor_time_vm(bool has_pit, double *slot_ms, double *close_ms)
{
    void *memory = floor_memory(GUEST_BYTES);
    const struct kvm_userspace_memory_region slot = {.memory_size = GUEST_BYTES,
                                                     .userspace_addr = (uintptr_t)memory};
    int kvm = (int)floor_must(open("/dev/kvm", O_RDWR), "/dev/kvm");
    int vm = (int)floor_must(ioctl(kvm, KVM_CREATE_VM, 0), "KVM_CREATE_VM");
    floor_must(ioctl(vm, KVM_CREATE_IRQCHIP, 0), "KVM_CREATE_IRQCHIP");
    if (has_pit)
        floor_must(ioctl(vm, KVM_CREATE_PIT2, &(struct kvm_pit_config){0}), "KVM_CREATE_PIT2");
    uint64_t began = clock_monotonic_ns();
    floor_must(ioctl(vm, KVM_SET_USER_MEMORY_REGION, &slot), "KVM_SET_USER_MEMORY_REGION");
    *slot_ms = (double)(clock_monotonic_ns() - began) / 1e6;
    usleep(50000);
    began = clock_monotonic_ns();
    close(vm);
    *close_ms = (double)(clock_monotonic_ns() - began) / 1e6;
    close(kvm);
    munmap(memory, GUEST_BYTES);
}

static int floor_compare(const void *one, const void *other)
{
    return (*(const double *)one > *(const double *)other) -
           (*(const double *)one < *(const double *)other);
}

// What ferry avoids or shortens (docs/internals/kvm.md, "Grace periods").
static void floor_empty_vm(bool has_pit)
{
    double slot_ms[ROUNDS], close_ms[ROUNDS];
    if (access("/dev/kvm", R_OK | W_OK) != 0)
        return;
    for (int i = 0; i < ROUNDS; i++)
        floor_time_vm(has_pit, &slot_ms[i], &close_ms[i]);
    qsort(slot_ms, ROUNDS, sizeof(*slot_ms), floor_compare);
    qsort(close_ms, ROUNDS, sizeof(*close_ms), floor_compare);
    printf("a VM %s a PIT: %.1f ms for a slot after the interrupt controllers, %.1f ms to close\n",
           has_pit ? "with" : "without", slot_ms[ROUNDS / 2], close_ms[ROUNDS / 2]);
}

// A migration without TLS: memory goes through TCP into memory that is new.
static void floor_copy(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof(address);
    int listener = socket(AF_INET, SOCK_STREAM, 0), out = socket(AF_INET, SOCK_STREAM, 0);
    floor_must(bind(listener, (struct sockaddr *)&address, size), "bind");
    floor_must(listen(listener, 1), "listen");
    getsockname(listener, (struct sockaddr *)&address, &size);
    floor_must(connect(out, (struct sockaddr *)&address, size), "connect");
    int in = accept(listener, NULL, NULL);
    bool sends = floor_must(fork(), "fork") == 0;
    char *memory = floor_memory(COPY_BYTES);
    memset(memory, 1, COPY_BYTES); // as the benchmark does: the host's first use is slow
    if (!sends) {
        munmap(memory, COPY_BYTES);
        memory = floor_memory(COPY_BYTES);
    }
    double began = floor_cpu_ms();
    for (size_t at = 0; at < COPY_BYTES; at += MIB)
        floor_must(sends ? send(out, memory + at, MIB, 0) : recv(in, memory + at, MIB, MSG_WAITALL),
                   "copying");
    printf("TCP, %s: %.0f MB for each second of CPU time\n", sends ? "sending" : "receiving",
           COPY_BYTES / 1e3 / (floor_cpu_ms() - began));
    if (sends)
        _exit(0);
    wait(NULL);
}

int main(void)
{
    setlinebuf(stdout);
    floor_renewals();
    floor_empty_vm(false);
    floor_empty_vm(true);
    floor_copy();
    return 0;
}
