// Finds out whether ring 0 runs natively. Some KVMs run guests without privileges and emulate their
// ring 0. No capability reports that, but the speed shows it: an emulator executes some millions of
// instructions per second, and a CPU far more, even in an emulated host.
#include <fcntl.h>
#include <linux/kvm.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/doctor/doctor.h"

enum {
    MEMORY_SIZE = 0x8000,
    CODE = 0x1000,
    PML4 = 0x2000,
    PDPT = 0x3000,
    PD = 0x4000,
    // The fastest attempt counts, because the host may be busy. Many short ones are more likely to
    // have one without an interruption, also on a host that is itself a guest.
    ATTEMPTS = 25,
    LOOPS = 4000, // two instructions each; takes 3 ms if they are emulated
    DONE_PORT = 0xf4,
};

// Between the speed measured for an emulator (2.5) and for a CPU in an emulated host (above 100).
static const double NATIVE_MIPS = 15;

struct probe {
    int vm_fd, vcpu_fd;
    uint8_t *memory;
    struct kvm_run *run;
    size_t run_size;
};

static void probe_close(struct probe *probe)
{
    if (probe->run)
        munmap(probe->run, probe->run_size);
    cleanup_close(&probe->vcpu_fd);
    cleanup_close(&probe->vm_fd);
    if (probe->memory)
        munmap(probe->memory, MEMORY_SIZE);
}

// KVM refuses 64-bit mode if the vCPU's CPUID doesn't have it.
static int set_cpuid(const struct probe *probe, int kvm_fd, struct error *err)
{
    struct cpuid_table cpuid;
    int r = cpuid_get_supported(kvm_fd, &cpuid, err);
    if (r)
        return r;
    r = cpuid_set(probe->vcpu_fd, &cpuid);
    return r ? error_set_errno(err, -r, "cannot set CPUID for the test vCPU") : 0;
}

static int probe_open(struct probe *probe, int kvm_fd, struct error *err)
{
    *probe = (struct probe){.vm_fd = -1, .vcpu_fd = -1};
    void *memory =
        mmap(NULL, MEMORY_SIZE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED)
        return error_set_errno(err, errno, "cannot allocate memory for a test VM");
    probe->memory = memory;
    probe->vm_fd = ioctl(kvm_fd, KVM_CREATE_VM, 0);
    if (probe->vm_fd < 0)
        return error_set_errno(err, errno, "cannot create a VM (KVM_CREATE_VM)");
    struct kvm_userspace_memory_region region = {.memory_size = MEMORY_SIZE,
                                                 .userspace_addr = (uintptr_t)memory};
    // Old Intel CPUs need this for real mode. Other CPUs ignore it.
    ioctl(probe->vm_fd, KVM_SET_TSS_ADDR, 0xfffbd000UL);
    if (ioctl(probe->vm_fd, KVM_SET_USER_MEMORY_REGION, &region) != 0)
        return error_set_errno(err, errno, "cannot register memory (KVM_SET_USER_MEMORY_REGION)");
    // With a local APIC, KVM enters a guest in another way (APICv, AVIC), which can fail on its
    // own.
    if (ioctl(probe->vm_fd, KVM_CREATE_IRQCHIP, 0) != 0)
        return error_set_errno(err, errno, "cannot create a local APIC (KVM_CREATE_IRQCHIP)");
    probe->vcpu_fd = ioctl(probe->vm_fd, KVM_CREATE_VCPU, 0);
    int size = ioctl(kvm_fd, KVM_GET_VCPU_MMAP_SIZE, 0);
    if (probe->vcpu_fd < 0 || size < 0)
        return error_set_errno(err, errno, "cannot create a vCPU (KVM_CREATE_VCPU)");
    void *run = mmap(NULL, (size_t)size, PROT_READ | PROT_WRITE, MAP_SHARED, probe->vcpu_fd, 0);
    if (run == MAP_FAILED)
        return error_set_errno(err, errno, "cannot map a vCPU");
    probe->run = run;
    probe->run_size = (size_t)size;
    return set_cpuid(probe, kvm_fd, err);
}

static void write_code(uint8_t *memory)
{
    static const uint8_t code[] = {
        0xff, 0xc9,      // 1: dec %ecx
        0x75, 0xfc,      //    jnz 1b
        0xe6, DONE_PORT, //    out %al, $DONE_PORT
        0xeb, 0xf8,      //    jmp 1b
    };
    memcpy(memory + CODE, code, sizeof(code));
    bytes_put_u64(memory + PML4, PDPT | 3);
    bytes_put_u64(memory + PDPT, PD | 3);
    bytes_put_u64(memory + PD, 0x83); // present, writable, 2 MiB
}

static struct kvm_segment segment(uint8_t type, bool code)
{
    return (struct kvm_segment){
        .limit = 0xffffffff,
        .selector = code ? 8 : 16,
        .type = type,
        .present = 1,
        .s = 1,
        .g = 1,
        .l = code,
        .db = !code,
    };
}

// Uses 64-bit mode at CPL 0. Real mode is emulated on some CPUs that run everything else natively.
static int set_registers(const struct probe *probe, unsigned loops)
{
    struct kvm_sregs sregs;
    struct kvm_regs regs = {.rip = CODE, .rcx = loops, .rflags = 2};
    if (ioctl(probe->vcpu_fd, KVM_GET_SREGS, &sregs) != 0)
        return -errno;
    sregs.cs = segment(0xb, true);
    sregs.ds = sregs.es = sregs.fs = sregs.gs = sregs.ss = segment(0x3, false);
    sregs.cr3 = PML4;
    sregs.cr4 = 0x20;       // PAE
    sregs.cr0 = 0x80000011; // PG, ET, PE
    sregs.efer = 0x500;     // LMA, LME
    if (ioctl(probe->vcpu_fd, KVM_SET_SREGS, &sregs) != 0 ||
        ioctl(probe->vcpu_fd, KVM_SET_REGS, &regs) != 0)
        return -errno;
    return 0;
}

// Runs the loop, and lowers *best_ns if this was the fastest run so far.
static int doctor_ring0_run_once(const struct probe *probe, unsigned loops, uint64_t *best_ns,
                                 struct error *err)
{
    int r = set_registers(probe, loops);
    if (r)
        return error_set_errno(err, -r, "cannot set the test vCPU's registers");
    uint64_t start = clock_read_ns(CLOCK_THREAD_CPUTIME_ID);
    while (ioctl(probe->vcpu_fd, KVM_RUN, 0) != 0) {
        if (errno != EINTR && errno != EAGAIN)
            return error_set_errno(err, errno, "cannot run a vCPU (KVM_RUN)");
    }
    const uint64_t ns = clock_read_ns(CLOCK_THREAD_CPUTIME_ID) - start;
    *best_ns = ns < *best_ns ? ns : *best_ns;
    if (probe->run->exit_reason != KVM_EXIT_IO || probe->run->io.port != DONE_PORT)
        return error_set(err, EIO, "the test vCPU stopped unexpectedly (exit reason %u)",
                         probe->run->exit_reason);
    return 0;
}

int doctor_ring0_measure(int kvm_fd, double *mips, struct error *err)
{
    struct probe probe;
    int r = probe_open(&probe, kvm_fd, err);
    // On a nested host, entering and leaving the guest can take longer than the whole loop.
    uint64_t best = UINT64_MAX, overhead = UINT64_MAX;
    if (!r && probe.memory)
        write_code(probe.memory);
    for (int i = 0; i < ATTEMPTS && !r; i++) {
        r = doctor_ring0_run_once(&probe, 1, &overhead, err);
        r = r ?: doctor_ring0_run_once(&probe, LOOPS, &best, err);
    }
    probe_close(&probe);
    if (!r)
        *mips = 2.0 * LOOPS * 1000 / (double)(best > overhead ? best - overhead : 1);
    return r;
}

int doctor_ring0_is_native(int kvm_fd, const struct runtime_dir *dir, bool *native,
                           struct error *err)
{
    static const char *const words[] = {"emulated", "native"};
    char known[16];
    if (dir && runtime_dir_recall(dir, "ring0", known, sizeof(known))) {
        for (int i = 0; i < 2; i++) {
            if (strcmp(known, words[i]) == 0) {
                *native = i;
                return 0;
            }
        }
    }
    double mips;
    int r = doctor_ring0_measure(kvm_fd, &mips, err);
    if (r)
        return error_prefix(err, "KVM test failed");
    *native = mips > NATIVE_MIPS;
    if (dir)
        runtime_dir_remember(dir, "ring0", words[*native]);
    return 0;
}
