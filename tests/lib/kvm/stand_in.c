// A stand-in for KVM, to be preloaded (LD_PRELOAD) by tests on hosts that have none: it answers for
// /dev/kvm, and its vCPUs interpret the test guest (x86.c). Everything else of ferry is the real
// thing: devices, migration, sandbox. What it says about its host comes from a recording
// (recording.h).
//
// It lives inside ferry's process and under its system call filters: a vCPU's thread only makes
// calls that those allow, and there is no thread besides ferry's. A stock kernel doesn't run, and
// stops with an internal error of KVM.
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "tests/lib/kvm/machine.h"

enum { DESCRIPTORS = 65536, PAGE = 4096, BUDGET = 20000 };
enum { X2APIC = 0x400 };
#define IOAPIC UINT64_C(0xfec00000)

// What a descriptor stands for. VMs stay until the process ends: few are made, and ferry may close
// a descriptor while a vCPU's thread is still in KVM_RUN.
static struct {
    enum { NOTHING, SYSTEM, VM, VCPU } kind;
    void *object;
} descriptors[DESCRIPTORS];

// Each is a file in memory: something that can be closed, inherited and, for a vCPU, mapped.
static int new_descriptor(int kind, void *object, size_t size)
{
    const char *name = kind == SYSTEM ? "stand-in for /dev/kvm" : "stand-in for KVM";
    int fd = (int)syscall(SYS_memfd_create, name, MFD_CLOEXEC);
    if (fd < 0)
        return -1;
    if (fd >= DESCRIPTORS || ftruncate(fd, (off_t)size) < 0) {
        close(fd);
        errno = EMFILE;
        return -1;
    }
    descriptors[fd].kind = kind;
    descriptors[fd].object = object;
    return fd;
}

// ---- memory ----

struct slot *memory_slot(struct vcpu *v, uint64_t gpa, uint64_t size)
{
    struct slot *last = v->last_slot;
    if (last && gpa - last->gpa < last->size && last->size - (gpa - last->gpa) >= size)
        return last;
    for (unsigned i = 0; i < SLOTS; i++) {
        struct slot *s = &v->vm->slots[i];
        if (gpa - s->gpa < s->size && s->size - (gpa - s->gpa) >= size)
            return v->last_slot = s;
    }
    return NULL;
}

void memory_written(struct vcpu *v, struct slot *slot, uint64_t gpa, uint64_t size)
{
    if (!atomic_load_explicit(&slot->logs, memory_order_relaxed))
        return;
    // Set even where it is set already: the locked instruction is also the barrier that lets
    // whoever clears the bit and then reads the page see what was written before.
    for (uint64_t page = (gpa - slot->gpa) / PAGE; page <= (gpa - slot->gpa + size - 1) / PAGE;
         page++) {
        uint64_t bit = UINT64_C(1) << page % 64;
        if (!(atomic_fetch_or(&slot->dirty[page / 64], bit) & bit) && v->statistics)
            v->statistics->faults++; // KVM protects clean pages against writing
    }
}

static size_t log_words(const struct slot *slot)
{
    return (slot->size / PAGE + 63) / 64;
}

static int set_slot(struct vm *vm, const struct kvm_userspace_memory_region *r)
{
    if (r->slot >= SLOTS || (r->guest_phys_addr | r->memory_size | r->userspace_addr) % PAGE)
        return -EINVAL;
    struct slot *s = &vm->slots[r->slot];
    bool logs = r->flags & KVM_MEM_LOG_DIRTY_PAGES;
    if (s->size != r->memory_size || s->gpa != r->guest_phys_addr) {
        s->size = 0; // vCPUs don't find it meanwhile
        free((void *)s->dirty);
        s->dirty = NULL;
    }
    s->gpa = r->guest_phys_addr;
    s->hva = (uint8_t *)(uintptr_t)r->userspace_addr;
    s->read_only = r->flags & KVM_MEM_READONLY;
    atomic_thread_fence(memory_order_seq_cst); // the size makes it one that vCPUs find
    s->size = r->memory_size;
    if (logs && !s->logs) {
        if (!s->dirty)
            s->dirty = calloc(log_words(s), sizeof(*s->dirty));
        if (!s->dirty)
            return -ENOMEM;
        memset((void *)s->dirty, vm->log_initially_set ? 0xff : 0,
               log_words(s) * sizeof(*s->dirty));
    }
    atomic_store(&s->logs, logs);
    return 0;
}

static int get_log(struct vm *vm, const struct kvm_dirty_log *get)
{
    struct slot *s = get->slot < SLOTS ? &vm->slots[get->slot] : NULL;
    if (!s || !s->logs)
        return -ENOENT;
    uint64_t *to = get->dirty_bitmap;
    for (size_t i = 0; i < log_words(s); i++)
        to[i] = vm->manual_log ? atomic_load(&s->dirty[i]) : atomic_exchange(&s->dirty[i], 0);
    if (s->size / PAGE % 64) // bits beyond the last page mean nothing
        to[log_words(s) - 1] &= (UINT64_C(1) << s->size / PAGE % 64) - 1;
    return 0;
}

static int clear_log(struct vm *vm, const struct kvm_clear_dirty_log *clear)
{
    struct slot *s = clear->slot < SLOTS ? &vm->slots[clear->slot] : NULL;
    if (!s || !s->logs || !vm->manual_log || clear->first_page % 64)
        return -EINVAL;
    const uint64_t *bits = clear->dirty_bitmap;
    for (uint64_t i = 0; i < (clear->num_pages + 63) / 64; i++)
        atomic_fetch_and(&s->dirty[clear->first_page / 64 + i], ~bits[i]);
    return 0;
}

// ---- devices ----

// A doorbell that ferry has an event descriptor for.
static bool ring(struct vm *vm, const struct access *a)
{
    const uint64_t one = 1;
    bool rung = false;
    pthread_mutex_lock(&vm->lock);
    for (unsigned i = 0; i < vm->ioeventfd_count && !rung; i++) {
        const struct kvm_ioeventfd *e = &vm->ioeventfds[i].io;
        rung = vm->ioeventfds[i].fd >= 0 && e->addr == a->address &&
               (!e->len || e->len == a->size) &&
               !(e->flags & KVM_IOEVENTFD_FLAG_PIO) == !a->is_port &&
               (!(e->flags & KVM_IOEVENTFD_FLAG_DATAMATCH) || e->datamatch == a->value);
        if (rung && write(vm->ioeventfds[i].fd, &one, sizeof(one)) < 0)
            break; // full: it rings
    }
    pthread_mutex_unlock(&vm->lock);
    return rung;
}

static void describe_exit(struct kvm_run *run, const struct access *a)
{
    if (a->is_port) {
        run->exit_reason = KVM_EXIT_IO;
        run->io.direction = a->is_write ? KVM_EXIT_IO_OUT : KVM_EXIT_IO_IN;
        run->io.size = a->size;
        run->io.port = (uint16_t)a->address;
        run->io.count = 1;
        run->io.data_offset = PORT_DATA;
        memcpy((uint8_t *)run + PORT_DATA, &a->value, sizeof(a->value));
    } else {
        run->exit_reason = KVM_EXIT_MMIO;
        run->mmio.phys_addr = a->address;
        run->mmio.len = a->size;
        run->mmio.is_write = a->is_write;
        memcpy(run->mmio.data, &a->value, sizeof(run->mmio.data));
    }
}

static void take_answer(struct vcpu *v)
{
    struct access *a = &v->accesses[v->answered++];
    v->pending = false;
    if (a->is_write)
        return;
    a->value = 0;
    memcpy(&a->value, a->is_port ? (const uint8_t *)v->run + PORT_DATA : v->run->mmio.data,
           a->size);
}

uint64_t device_access(struct vcpu *v, struct access access)
{
    uint64_t apic = v->sregs.apic_base & 0xffffff000, at = access.address;
    if (!access.is_port && at - apic < PAGE && !(v->sregs.apic_base & X2APIC)) {
        if (!access.is_write)
            return apic_read(v, (uint32_t)(at - apic));
        apic_write(v, (uint32_t)(at - apic), access.value);
        return 0;
    }
    if (!access.is_port && at - IOAPIC < PAGE) {
        if (!access.is_write)
            return ioapic_read(v->vm, (uint32_t)(at - IOAPIC));
        ioapic_write(v->vm, (uint32_t)(at - IOAPIC), (uint32_t)access.value);
        return 0;
    }
    if (v->used < v->answered)
        return v->accesses[v->used++].value;
    if (access.is_write && ring(v->vm, &access))
        return 0;
    if (v->answered == ACCESSES)
        x86_leave(v, STOP_UNKNOWN);
    v->accesses[v->answered] = access;
    v->pending = true;
    describe_exit(v->run, &access);
    x86_leave(v, STOP_EXIT);
}

// ---- vCPUs ----

void vcpu_reset(struct vcpu *v)
{
    const struct kvm_segment data = {.limit = 0xffff, .type = 3, .present = 1, .s = 1};
    memset(v->gpr, 0, sizeof(v->gpr));
    v->gpr[2] = 0x600;
    v->rip = 0xfff0;
    v->rflags = 2;
    uint64_t apic = 0xfee00000 | 0x800 | (v->index ? 0 : 0x100);
    v->sregs = (struct kvm_sregs){.cs = data,
                                  .ds = data,
                                  .es = data,
                                  .fs = data,
                                  .gs = data,
                                  .ss = data,
                                  .cr0 = 0x60000010,
                                  .apic_base = apic};
    v->sregs.cs.selector = 0xf000;
    v->sregs.cs.base = 0xffff0000;
    v->sregs.cs.type = 11;
    v->sregs.tr = v->sregs.ldt = (struct kvm_segment){.limit = 0xffff, .type = 11, .present = 1};
    v->sregs.ldt.type = 2;
    v->sregs.gdt.limit = v->sregs.idt.limit = 0xffff;
    v->debug = (struct kvm_debugregs){.dr6 = 0xffff0ff0, .dr7 = 0x400};
    v->answered = v->used = 0;
    v->pending = v->inhibited = false;
}

static int create_vcpu(struct vm *vm, uint32_t index)
{
    if (index >= VCPUS || vm->vcpus[index] || index != vm->vcpu_count)
        return errno = index >= VCPUS ? EINVAL : EEXIST, -1;
    struct vcpu *v = aligned_alloc(64, (sizeof(*v) + 63) & ~63u);
    if (!v)
        return -1;
    memset(v, 0, sizeof(*v));
    v->vm = vm;
    v->index = index;
    v->tsc_khz = recording.tsc_khz;
    v->mp_state = index ? KVM_MP_STATE_UNINITIALIZED : KVM_MP_STATE_RUNNABLE;
    // KVM needs no descriptor after this, so the stand-in must not either.
    v->wake = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    v->fd = v->wake < 0 ? -1 : new_descriptor(VCPU, v, RUN_SIZE);
    v->run =
        v->fd < 0 ? MAP_FAILED : mmap(NULL, RUN_SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, v->fd, 0);
    if (v->run == MAP_FAILED) {
        if (v->fd >= 0)
            close(v->fd);
        if (v->wake >= 0)
            close(v->wake);
        free(v);
        return -1;
    }
    v->xsave[0] = 0x7f; // the x87's control word and MXCSR as after a reset
    v->xsave[1] = 0x03;
    v->xsave[24] = 0x80;
    v->xsave[25] = 0x1f;
    v->xsave[512] = 3; // XSTATE_BV: x87 and SSE are in use
    v->xcrs = (struct kvm_xcrs){.nr_xcrs = 1, .xcrs[0].value = 1};
    vcpu_reset(v);
    msrs_reset(v);
    apic_reset(v);
    vm->vcpus[vm->vcpu_count++] = v;
    return v->fd;
}

// A startup IPI came: the vCPU begins.
static void take_startup(struct vcpu *v)
{
    if (v->mp_state != KVM_MP_STATE_SIPI_RECEIVED)
        return;
    uint64_t apic = v->sregs.apic_base;
    vcpu_reset(v);
    v->sregs.apic_base = apic;
    x86_start_at(v, (uint8_t)v->events.sipi_vector);
    v->mp_state = KVM_MP_STATE_RUNNABLE;
}

static int interrupted(struct vcpu *v)
{
    v->run->exit_reason = KVM_EXIT_INTR;
    errno = EINTR;
    return -1;
}

static int shut_down(struct vcpu *v)
{
    v->run->exit_reason = KVM_EXIT_SHUTDOWN;
    return 0;
}

// What stopped the processor: 0 where KVM_RUN returns for it, 1 where the vCPU continues.
static int after_stop(struct vcpu *v)
{
    switch (v->stop) {
    case STOP_EXIT:
        return 0;
    case STOP_HALT:
        v->mp_state = KVM_MP_STATE_HALTED;
        return 1;
    case STOP_SHUTDOWN:
        return shut_down(v);
    case STOP_UNKNOWN:
        v->run->exit_reason = KVM_EXIT_INTERNAL_ERROR;
        v->run->internal.suberror = KVM_INTERNAL_ERROR_EMULATION;
        v->run->internal.ndata = 0;
        return 0;
    default:
        return 1;
    }
}

static int run_vcpu(struct vcpu *v)
{
    v->has_run = true;
    if (v->pending) { // the instruction that was left is completed first, also where the caller
                      // wants out immediately
        take_answer(v);
        x86_run(v, 1);
        if (after_stop(v) == 0)
            return 0;
    }
    if (atomic_load(&v->clock_is_old))
        clock_write(v);
    for (;;) {
        if (__atomic_load_n(&v->run->immediate_exit, __ATOMIC_RELAXED))
            return interrupted(v);
        if (v->mp_state != KVM_MP_STATE_RUNNABLE && !vcpu_sleep(v))
            return interrupted(v);
        take_startup(v);
        atomic_store(&v->attention, false);
        int vector = v->rflags & 0x200 && !v->inhibited ? apic_take(v) : -1;
        if (vector >= 0 && !x86_deliver(v, (uint8_t)vector, 0))
            return shut_down(v);
        x86_run(v, BUDGET);
        if (after_stop(v) == 0)
            return 0;
        if (!atomic_load(&v->attention))
            interrupts_poll(v->vm);
    }
}

// ---- the calls ----

// kvm_regs has RBX, RSI, RDI and RSP, RBP in places of their own.
static void get_registers(const struct vcpu *v, struct kvm_regs *r)
{
    const uint64_t *g = v->gpr;
    *r = (struct kvm_regs){.rax = g[0],
                           .rcx = g[1],
                           .rdx = g[2],
                           .rbx = g[3],
                           .rsp = g[4],
                           .rbp = g[5],
                           .rsi = g[6],
                           .rdi = g[7],
                           .r8 = g[8],
                           .r9 = g[9],
                           .r10 = g[10],
                           .r11 = g[11],
                           .r12 = g[12],
                           .r13 = g[13],
                           .r14 = g[14],
                           .r15 = g[15],
                           .rip = v->rip,
                           .rflags = v->rflags};
}

static void set_registers(struct vcpu *v, const struct kvm_regs *r)
{
    const uint64_t g[16] = {r->rax, r->rcx, r->rdx, r->rbx, r->rsp, r->rbp, r->rsi, r->rdi,
                            r->r8,  r->r9,  r->r10, r->r11, r->r12, r->r13, r->r14, r->r15};
    memcpy(v->gpr, g, sizeof(g));
    v->rip = r->rip;
    v->rflags = r->rflags | 2;
    v->pending = v->inhibited = false; // an exit that had no answer is forgotten
    v->answered = v->used = 0;
}

static int get_msrs(struct vcpu *v, struct kvm_msrs *msrs)
{
    for (uint32_t i = 0; i < msrs->nmsrs; i++) {
        uint64_t value;
        if (!msr_get(v, msrs->entries[i].index, &value))
            return (int)i;
        msrs->entries[i].data = value;
    }
    return (int)msrs->nmsrs;
}

static int set_msrs(struct vcpu *v, const struct kvm_msrs *msrs)
{
    for (uint32_t i = 0; i < msrs->nmsrs; i++)
        if (msr_is_refused(msrs->entries[i].index) ||
            !msr_set(v, msrs->entries[i].index, msrs->entries[i].data))
            return (int)i;
    return (int)msrs->nmsrs;
}

static int tsc_offset(struct vcpu *v, const struct kvm_device_attr *a, bool is_write)
{
    if (a->group != KVM_VCPU_TSC_CTRL || a->attr != KVM_VCPU_TSC_OFFSET)
        return -ENXIO;
    uint64_t *value = (uint64_t *)(uintptr_t)a->addr;
    if (!is_write) {
        *value = v->tsc_offset;
        return 0;
    }
    v->tsc_offset = *value;
    atomic_store(&v->clock_is_old, true);
    return 0;
}

static int extension(long capability)
{
    int answer = 0;
    for (unsigned i = 0; i < recording.capability_count; i++)
        if (recording.capabilities[i].number == capability)
            answer = recording.capabilities[i].answer;
    // These sizes are limited by the stand-in's own tables.
    switch (capability) {
    case KVM_CAP_NR_MEMSLOTS:
        return MIN(answer, SLOTS);
    case KVM_CAP_NR_VCPUS:
    case KVM_CAP_MAX_VCPUS:
        return MIN(answer, VCPUS);
    case KVM_CAP_XSAVE2:
        return MIN(answer, XSAVE_SIZE);
    default:
        return answer;
    }
}

static int set_tsc_khz(struct vcpu *v, uint32_t khz)
{
    if (!extension(KVM_CAP_TSC_CONTROL) || !khz || khz >= INT32_MAX)
        return -EINVAL;
    v->tsc_khz = khz;
    atomic_store(&v->clock_is_old, true);
    return 0;
}

// The order of calls that docs/internals/kvm.md gives is demanded here. KVM itself checks a part of
// it, which differs between versions.
static bool needs_cpuid(unsigned request)
{
    static const unsigned requests[] = {
        (unsigned)KVM_SET_REGS, (unsigned)KVM_SET_SREGS, (unsigned)KVM_SET_XSAVE,
        (unsigned)KVM_SET_XCRS, (unsigned)KVM_SET_LAPIC, (unsigned)KVM_SET_MSRS,
    };
    for (unsigned i = 0; i < sizeof(requests) / sizeof(requests[0]); i++)
        if (request == requests[i])
            return true;
    return false;
}

static int open_statistics(struct vcpu *v)
{
    int fd = new_descriptor(NOTHING, NULL, sizeof(*v->statistics));
    if (fd < 0)
        return -errno;
    struct statistics *s = mmap(NULL, sizeof(*s), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (s == MAP_FAILED) {
        close(fd);
        return -ENOMEM;
    }
    s->header = (struct kvm_stats_header){.name_size = sizeof(s->name),
                                          .num_desc = 1,
                                          .desc_offset = offsetof(struct statistics, description),
                                          .data_offset = offsetof(struct statistics, faults)};
    s->description = (struct kvm_stats_desc){.size = 1};
    memcpy(s->name, "pf_taken", sizeof("pf_taken"));
    v->statistics = s;
    return fd;
}

static int vcpu_call(struct vcpu *v, unsigned request, void *argument)
{
    if (!v->cpuid_count && needs_cpuid(request))
        return -EINVAL;
    switch (request) {
#define STATE(name, type, member)                                                                  \
    case KVM_GET_##name:                                                                           \
        memcpy(argument, &v->member, sizeof(struct type));                                         \
        return 0;                                                                                  \
    case KVM_SET_##name:                                                                           \
        memcpy(&v->member, argument, sizeof(struct type));                                         \
        return 0;
        STATE(SREGS, kvm_sregs, sregs)
        STATE(XCRS, kvm_xcrs, xcrs)
        STATE(VCPU_EVENTS, kvm_vcpu_events, events)
        STATE(DEBUGREGS, kvm_debugregs, debug)
#undef STATE
    case KVM_GET_REGS:
        get_registers(v, argument);
        return 0;
    case KVM_SET_REGS:
        set_registers(v, argument);
        return 0;
    case KVM_GET_XSAVE:
    case KVM_GET_XSAVE2:
        memcpy(argument, v->xsave, XSAVE_SIZE);
        return 0;
    case KVM_SET_XSAVE:
        memcpy(v->xsave, argument, XSAVE_SIZE);
        return 0;
    case KVM_GET_LAPIC:
        interrupts_poll(v->vm); // what devices have raised belongs to it
        memcpy(argument, &v->lapic, sizeof(v->lapic));
        return 0;
    case KVM_SET_LAPIC:
        memcpy(&v->lapic, argument, sizeof(v->lapic));
        apic_restart_timer(v);
        return 0;
    case KVM_GET_MP_STATE:
        take_startup(v);
        ((struct kvm_mp_state *)argument)->mp_state = v->mp_state;
        return 0;
    case KVM_SET_MP_STATE:
        v->mp_state = ((const struct kvm_mp_state *)argument)->mp_state;
        return 0;
    case KVM_GET_MSRS:
        return get_msrs(v, argument);
    case KVM_SET_MSRS:
        return set_msrs(v, argument);
    case KVM_SET_CPUID2: {
        const struct kvm_cpuid2 *table = argument;
        if (table->nent > CPUID_ENTRIES)
            return -E2BIG;
        if (v->has_run)
            return -EINVAL;
        memcpy(v->cpuid, table->entries, table->nent * sizeof(table->entries[0]));
        v->cpuid_count = table->nent;
        return 0;
    }
    case KVM_GET_TSC_KHZ:
        return (int)v->tsc_khz;
    case KVM_SET_TSC_KHZ:
        return set_tsc_khz(v, (uint32_t)(uintptr_t)argument);
    case KVM_GET_DEVICE_ATTR:
    case KVM_SET_DEVICE_ATTR:
        return tsc_offset(v, argument, request == (unsigned)KVM_SET_DEVICE_ATTR);
    case KVM_KVMCLOCK_CTRL:
        return 0;
    case KVM_GET_STATS_FD:
        return open_statistics(v);
    case KVM_TRANSLATE: {
        struct kvm_translation *t = argument;
        t->physical_address = t->linear_address;
        t->valid = t->writeable = 1;
        return 0;
    }
    default:
        return -EINVAL;
    }
}

static int set_event(struct vm *vm, struct event *list, unsigned *count, struct event event,
                     bool remove)
{
    bool is_irq = list == vm->irqfds;
    unsigned at = 0;
    while (at < *count &&
           (remove ? list[at].fd != event.fd ||
                         (is_irq ? list[at].gsi != event.gsi : list[at].io.addr != event.io.addr)
                   : list[at].fd >= 0))
        at++;
    if (at == EVENTS || (remove && at == *count))
        return remove ? -ENOENT : -ENOSPC;
    *count = at == *count ? at + 1 : *count;
    if (remove)
        event.fd = -1;
    list[at] = event;
    return 0;
}

static int set_routes(struct vm *vm, const struct kvm_irq_routing *table)
{
    if (table->nr > ROUTES)
        return -EINVAL;
    memcpy(vm->routes, table->entries, table->nr * sizeof(table->entries[0]));
    vm->route_count = table->nr;
    return 0;
}

static int get_clock(const struct vm *vm, struct kvm_clock_data *data)
{
    struct timespec real;
    clock_gettime(CLOCK_REALTIME, &real);
    uint64_t now = host_ns();
    *data = (struct kvm_clock_data){
        .clock = now + (uint64_t)vm->clock_offset,
        .flags = KVM_CLOCK_TSC_STABLE | KVM_CLOCK_REALTIME | KVM_CLOCK_HOST_TSC,
        .realtime = (uint64_t)real.tv_sec * 1000000000 + (uint64_t)real.tv_nsec,
        .host_tsc = tsc_at(now, recording.tsc_khz)};
    return 0;
}

static int set_clock(struct vm *vm, const struct kvm_clock_data *data)
{
    struct kvm_clock_data now;
    get_clock(vm, &now);
    vm->clock_offset += (int64_t)(data->clock - now.clock);
    if (data->flags & KVM_CLOCK_REALTIME && now.realtime > data->realtime)
        vm->clock_offset += (int64_t)(now.realtime - data->realtime);
    for (unsigned i = 0; i < vm->vcpu_count; i++)
        atomic_store(&vm->vcpus[i]->clock_is_old, true);
    return 0;
}

// With the VM's lock.
static int vm_call_locked(struct vm *vm, unsigned request, void *argument)
{
    switch (request) {
    case KVM_SET_USER_MEMORY_REGION:
        return set_slot(vm, argument);
    case KVM_SET_GSI_ROUTING:
        return set_routes(vm, argument);
    case KVM_IRQFD: {
        const struct kvm_irqfd *e = argument;
        return set_event(vm, vm->irqfds, &vm->irqfd_count,
                         (struct event){.fd = (int)e->fd, .gsi = e->gsi},
                         e->flags & KVM_IRQFD_FLAG_DEASSIGN);
    }
    case KVM_IOEVENTFD: {
        const struct kvm_ioeventfd *e = argument;
        return set_event(vm, vm->ioeventfds, &vm->ioeventfd_count,
                         (struct event){.fd = e->fd, .io = *e},
                         e->flags & KVM_IOEVENTFD_FLAG_DEASSIGN);
    }
    case KVM_GET_IRQCHIP: {
        struct kvm_irqchip *chip = argument;
        if (chip->chip_id > KVM_IRQCHIP_IOAPIC)
            return -EINVAL;
        *chip = vm->chips[chip->chip_id];
        return 0;
    }
    case KVM_SET_IRQCHIP: {
        const struct kvm_irqchip *chip = argument;
        if (chip->chip_id > KVM_IRQCHIP_IOAPIC)
            return -EINVAL;
        vm->chips[chip->chip_id] = *chip;
        return 0;
    }
    case KVM_GET_PIT2:
        memcpy(argument, &vm->pit, sizeof(vm->pit));
        return 0;
    case KVM_SET_PIT2:
        memcpy(&vm->pit, argument, sizeof(vm->pit));
        return 0;
    case KVM_GET_CLOCK:
        return get_clock(vm, argument);
    case KVM_SET_CLOCK:
        return set_clock(vm, argument);
    case KVM_ENABLE_CAP: {
        const struct kvm_enable_cap *cap = argument;
        if (cap->cap == KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2) {
            vm->manual_log = cap->args[0] & KVM_DIRTY_LOG_MANUAL_PROTECT_ENABLE;
            vm->log_initially_set = cap->args[0] & KVM_DIRTY_LOG_INITIALLY_SET;
        }
        return 0;
    }
    case KVM_CREATE_IRQCHIP:
        vm->has_irqchip = !vm->vcpu_count;
        return vm->has_irqchip ? 0 : -EINVAL;
    case KVM_SET_IDENTITY_MAP_ADDR:
    case KVM_SET_TSS_ADDR:
        return vm->vcpu_count ? -EINVAL : 0;
    case KVM_CREATE_PIT2:
    case KVM_REINJECT_CONTROL:
        return vm->has_irqchip ? 0 : -ENOENT;
    default:
        return -EINVAL;
    }
}

static int vm_call(struct vm *vm, unsigned request, void *argument)
{
    switch (request) {
    case KVM_GET_DIRTY_LOG: // these two take no lock: vCPUs need it
        return get_log(vm, argument);
    case KVM_CLEAR_DIRTY_LOG:
        return clear_log(vm, argument);
    case KVM_IRQ_LINE: {
        const struct kvm_irq_level *level = argument;
        interrupt_line(vm, level->irq, level->level);
        return 0;
    }
    case KVM_SIGNAL_MSI: {
        const struct kvm_msi *m = argument;
        interrupt_message(vm, (uint64_t)m->address_hi << 32 | m->address_lo, m->data);
        return 1;
    }
    }
    pthread_mutex_lock(&vm->lock);
    int rc = vm_call_locked(vm, request, argument);
    pthread_mutex_unlock(&vm->lock);
    if (request == KVM_IRQFD)
        interrupts_changed(vm);
    return rc;
}

static int create_vm(void)
{
    struct vm *vm = calloc(1, sizeof(*vm));
    if (!vm)
        return -1;
    pthread_mutex_init(&vm->lock, NULL);
    for (uint32_t i = 0; i < 3; i++)
        vm->chips[i].chip_id = i;
    vm->chips[KVM_IRQCHIP_IOAPIC].chip.ioapic.base_address = IOAPIC;
    for (unsigned pin = 0; pin < IOAPIC_PINS; pin++)
        vm->chips[KVM_IRQCHIP_IOAPIC].chip.ioapic.redirtbl[pin].fields.mask = 1;
    vm->fd = new_descriptor(VM, vm, 0);
    if (vm->fd >= 0)
        return vm->fd;
    free(vm);
    return -1;
}

static int system_call(unsigned request, void *argument)
{
    switch (request) {
    case KVM_GET_API_VERSION:
        return KVM_API_VERSION;
    case KVM_CHECK_EXTENSION:
        return extension((long)argument);
    case KVM_GET_VCPU_MMAP_SIZE:
        return RUN_SIZE;
    case KVM_GET_SUPPORTED_CPUID:
        return cpuid_supported(argument);
    case KVM_GET_MSR_INDEX_LIST:
        return msr_list(argument);
    case KVM_GET_MSR_FEATURE_INDEX_LIST:
        return feature_msr_list(argument);
    case KVM_GET_MSRS:
        return feature_msrs_get(argument);
    default:
        return -EINVAL;
    }
}

static int answer(int rc)
{
    if (rc >= 0)
        return rc;
    errno = -rc;
    return -1;
}

// ---- what is called instead of the C library's ----

#define EXPORTED __attribute__((visibility("default")))

EXPORTED int ioctl(int fd, unsigned long request, ...)
{
    va_list list;
    va_start(list, request);
    void *argument = va_arg(list, void *);
    va_end(list);
    if ((request & 0xff00) != KVMIO << 8 || fd < 0 || fd >= DESCRIPTORS || !descriptors[fd].kind)
        return (int)syscall(SYS_ioctl, fd, request, argument);
    // The thread's system call filter must see the request, as with a real KVM.
    if (request != KVM_RUN)
        syscall(SYS_ioctl, -1, request, NULL);
    void *object = descriptors[fd].object;
    if (request == KVM_CREATE_VM)
        return create_vm();
    if (request == KVM_CREATE_VCPU)
        return create_vcpu(object, (uint32_t)(uintptr_t)argument);
    if (request == KVM_RUN)
        return run_vcpu(object);
    if (request == KVM_CHECK_EXTENSION) // of a VM as well
        return extension((long)argument);
    return answer(descriptors[fd].kind == SYSTEM ? system_call((unsigned)request, argument)
                  : descriptors[fd].kind == VM   ? vm_call(object, (unsigned)request, argument)
                                                 : vcpu_call(object, (unsigned)request, argument));
}

static int open_at(int directory, const char *path, int flags, mode_t mode)
{
    if (path && strcmp(path, "/dev/kvm") == 0)
        return new_descriptor(SYSTEM, NULL, 0);
    return (int)syscall(SYS_openat, directory, path, flags, mode);
}

#define OPEN(name)                                                                                 \
    EXPORTED int name(const char *path, int flags, ...);                                           \
    int name(const char *path, int flags, ...)                                                     \
    {                                                                                              \
        va_list list;                                                                              \
        va_start(list, flags);                                                                     \
        const bool creates = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE;                  \
        mode_t mode = creates ? va_arg(list, mode_t) : 0;                                          \
        va_end(list);                                                                              \
        return open_at(AT_FDCWD, path, flags, mode);                                               \
    }
OPEN(open)
OPEN(open64)

// What the C library's headers call where they check the arguments.
EXPORTED int __open_2(const char *path, int flags);
int __open_2(const char *path, int flags)
{
    return open_at(AT_FDCWD, path, flags, 0);
}

EXPORTED int __open64_2(const char *path, int flags);
int __open64_2(const char *path, int flags)
{
    return open_at(AT_FDCWD, path, flags, 0);
}
