// The stand-in's interrupt controllers: a local APIC for each vCPU (SDM volume 3, chapter 11) and
// the IOAPIC, as far as guests of tests use them; no PIC and no PIT. Registers are kept in KVM's
// own structures, so that they are saved and restored as they are.
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <unistd.h>

#include "tests/lib/kvm/machine.h"

enum {
    REGISTER_ID = 0x20,
    REGISTER_VERSION = 0x30,
    REGISTER_TASK_PRIORITY = 0x80,
    REGISTER_EOI = 0xb0,
    REGISTER_SPURIOUS = 0xf0,
    REGISTER_IN_SERVICE = 0x100,
    REGISTER_REQUESTED = 0x200,
    REGISTER_COMMAND = 0x300,
    REGISTER_COMMAND_HIGH = 0x310,
    REGISTER_TIMER = 0x320,
    REGISTER_LINT0 = 0x350,
    REGISTER_ERROR = 0x370,
    REGISTER_INITIAL_COUNT = 0x380,
    REGISTER_CURRENT_COUNT = 0x390,
    REGISTER_DIVIDE = 0x3e0,
    REGISTER_SELF = 0x3f0,

    MASKED = 0x10000,
    TIMER_MODE = 0x60000,
    TIMER_PERIODIC = 0x20000,
    TIMER_DEADLINE = 0x40000,
};
enum { DELIVER_FIXED, DELIVER_LOWEST, DELIVER_INIT = 5, DELIVER_STARTUP };
enum { BROADCAST = 0xff };
#define X2APIC_ENABLED 0x400

static uint32_t *reg(struct vcpu *v, uint32_t offset)
{
    return (uint32_t *)(void *)(v->lapic.regs + offset);
}

static int highest(struct vcpu *v, uint32_t first)
{
    for (int word = 7; word >= 0; word--) {
        uint32_t bits = *reg(v, first + 16 * (uint32_t)word);
        if (bits)
            return 32 * word + 31 - __builtin_clz(bits);
    }
    return -1;
}

static void set_vector(struct vcpu *v, uint32_t first, unsigned vector, bool on)
{
    uint32_t *word = reg(v, first + vector / 32 * 16), bit = 1u << vector % 32;
    *word = on ? *word | bit : *word & ~bit;
}

// ---- with the VM's lock held ----

// Its thread checks what changed.
static void call(struct vcpu *v)
{
    const uint64_t one = 1;
    atomic_store(&v->attention, true);
    if (v->mp_state != KVM_MP_STATE_RUNNABLE && write(v->wake, &one, sizeof(one)) < 0)
        return; // it is full: the vCPU wakes up anyway
}

static void accept_vector(struct vcpu *v, uint8_t vector)
{
    set_vector(v, REGISTER_REQUESTED, vector, true);
    call(v);
}

static void accept_any(struct vcpu *v, unsigned mode, uint8_t vector)
{
    if (mode == DELIVER_FIXED || mode == DELIVER_LOWEST) {
        accept_vector(v, vector);
    } else if (mode == DELIVER_INIT) {
        v->mp_state = KVM_MP_STATE_INIT_RECEIVED;
        call(v);
    } else if (mode == DELIVER_STARTUP && v->mp_state == KVM_MP_STATE_INIT_RECEIVED) {
        v->events.sipi_vector = vector;
        v->mp_state = KVM_MP_STATE_SIPI_RECEIVED;
        atomic_store(&v->attention, true);
        const uint64_t one = 1;
        if (write(v->wake, &one, sizeof(one)) < 0)
            return;
    }
}

static void send(struct vm *vm, uint32_t to, bool logical, unsigned mode, uint8_t vector)
{
    for (unsigned i = 0; i < vm->vcpu_count; i++)
        if (logical ? i < 8 && to >> i & 1 : to == i || to == BROADCAST || to == UINT32_MAX)
            accept_any(vm->vcpus[i], mode, vector);
}

static void pin_deliver(struct vm *vm, unsigned pin)
{
    struct kvm_ioapic_state *io = &vm->chips[KVM_IRQCHIP_IOAPIC].chip.ioapic;
    if (io->redirtbl[pin].fields.mask ||
        (io->redirtbl[pin].fields.trig_mode && io->redirtbl[pin].fields.remote_irr))
        return;
    if (io->redirtbl[pin].fields.trig_mode)
        io->redirtbl[pin].fields.remote_irr = 1;
    send(vm, io->redirtbl[pin].fields.dest_id, io->redirtbl[pin].fields.dest_mode,
         io->redirtbl[pin].fields.delivery_mode, io->redirtbl[pin].fields.vector);
}

static void pin_set(struct vm *vm, unsigned pin, bool level)
{
    struct kvm_ioapic_state *io = &vm->chips[KVM_IRQCHIP_IOAPIC].chip.ioapic;
    bool was = io->irr >> pin & 1;
    io->irr = level ? io->irr | 1u << pin : io->irr & ~(1u << pin);
    if (level && (!was || io->redirtbl[pin].fields.trig_mode))
        pin_deliver(vm, pin);
}

static void message(struct vm *vm, uint64_t address, uint32_t data)
{
    uint32_t to = (address >> 12 & 0xff) | (uint32_t)(address >> 32 & 0xffffff00);
    send(vm, to, address & 4, data >> 8 & 7, (uint8_t)data);
}

static void line(struct vm *vm, uint32_t gsi, bool level)
{
    for (unsigned i = 0; i < vm->route_count; i++) {
        const struct kvm_irq_routing_entry *r = &vm->routes[i];
        if (r->gsi != gsi)
            continue;
        if (r->type == KVM_IRQ_ROUTING_MSI && level)
            message(vm, (uint64_t)r->u.msi.address_hi << 32 | r->u.msi.address_lo, r->u.msi.data);
        else if (r->type == KVM_IRQ_ROUTING_IRQCHIP && r->u.irqchip.irqchip == KVM_IRQCHIP_IOAPIC &&
                 r->u.irqchip.pin < IOAPIC_PINS)
            pin_set(vm, r->u.irqchip.pin, level);
    }
}

static void end_of_interrupt(struct vcpu *v)
{
    int vector = highest(v, REGISTER_IN_SERVICE);
    if (vector < 0)
        return;
    set_vector(v, REGISTER_IN_SERVICE, (unsigned)vector, false);
    atomic_store(&v->attention, true); // one of lower priority may wait
    struct kvm_ioapic_state *io = &v->vm->chips[KVM_IRQCHIP_IOAPIC].chip.ioapic;
    for (unsigned pin = 0; pin < IOAPIC_PINS; pin++) {
        if (!io->redirtbl[pin].fields.remote_irr || io->redirtbl[pin].fields.vector != vector)
            continue;
        io->redirtbl[pin].fields.remote_irr = 0;
        if (io->irr >> pin & 1)
            pin_deliver(v->vm, pin);
    }
}

// ---- the timer ----

static uint64_t tick_ns(struct vcpu *v)
{
    uint32_t divide = *reg(v, REGISTER_DIVIDE), power = (divide & 3) | (divide & 8) >> 1;
    return UINT64_C(1) << ((power + 1) & 7);
}

static uint64_t deadline_ns(const struct vcpu *v)
{
    int64_t cycles = (int64_t)(v->deadline - v->tsc_offset);
    return cycles <= 0 ? 0 : (uint64_t)(((__int128)cycles * 1000000 + v->tsc_khz - 1) / v->tsc_khz);
}

// When it fires, on the host's clock; UINT64_MAX: it doesn't.
static uint64_t timer_end(struct vcpu *v)
{
    if ((*reg(v, REGISTER_TIMER) & TIMER_MODE) == TIMER_DEADLINE)
        return v->deadline ? deadline_ns(v) : UINT64_MAX;
    uint32_t count = *reg(v, REGISTER_INITIAL_COUNT);
    return count && v->timer_start ? v->timer_start + count * tick_ns(v) : UINT64_MAX;
}

static void timer_check(struct vcpu *v, uint64_t now)
{
    uint64_t end = timer_end(v);
    uint32_t setting = *reg(v, REGISTER_TIMER);
    if (end == UINT64_MAX || (int64_t)(now - end) < 0)
        return;
    v->deadline = 0;
    v->timer_start = (setting & TIMER_MODE) == TIMER_PERIODIC ? now : 0;
    if (!(setting & MASKED))
        accept_vector(v, (uint8_t)setting);
}

static uint32_t current_count(struct vcpu *v)
{
    uint64_t end = timer_end(v), now = host_ns();
    return end == UINT64_MAX || end <= now ? 0 : (uint32_t)((end - now) / tick_ns(v));
}

// ---- registers ----

void apic_reset(struct vcpu *v)
{
    memset(&v->lapic, 0, sizeof(v->lapic));
    *reg(v, REGISTER_ID) = v->index << 24;
    *reg(v, REGISTER_VERSION) = 0x50014;
    *reg(v, REGISTER_SPURIOUS) = 0xff;
    for (uint32_t offset = REGISTER_TIMER; offset <= REGISTER_ERROR; offset += 16)
        *reg(v, offset) = MASKED;
    v->deadline = v->timer_start = 0;
}

void apic_restart_timer(struct vcpu *v)
{
    pthread_mutex_lock(&v->vm->lock);
    v->timer_start = *reg(v, REGISTER_INITIAL_COUNT) ? host_ns() : 0;
    pthread_mutex_unlock(&v->vm->lock);
}

uint32_t apic_read(struct vcpu *v, uint32_t offset)
{
    pthread_mutex_lock(&v->vm->lock);
    uint32_t value = offset >= KVM_APIC_REG_SIZE ? 0 : *reg(v, offset & ~15u);
    if (offset == REGISTER_ID && v->sregs.apic_base & X2APIC_ENABLED)
        value = v->index;
    else if (offset == REGISTER_CURRENT_COUNT)
        value = current_count(v);
    pthread_mutex_unlock(&v->vm->lock);
    return value;
}

static void command(struct vcpu *v, uint64_t value)
{
    enum { TO_DESTINATION, TO_SELF, TO_ALL, TO_OTHERS };
    bool x2apic = v->sregs.apic_base & X2APIC_ENABLED;
    uint32_t to = x2apic ? (uint32_t)(value >> 32) : *reg(v, REGISTER_COMMAND_HIGH) >> 24;
    unsigned mode = value >> 8 & 7, whom = value >> 18 & 3;
    *reg(v, REGISTER_COMMAND) = (uint32_t)value & ~0x1000u; // delivered immediately
    if (x2apic)
        *reg(v, REGISTER_COMMAND_HIGH) = (uint32_t)(value >> 32);
    if (whom == TO_DESTINATION) {
        send(v->vm, to, value & 0x800, mode, (uint8_t)value);
        return;
    }
    for (unsigned i = 0; i < v->vm->vcpu_count; i++)
        if (whom == TO_ALL || (i == v->index) == (whom == TO_SELF))
            accept_any(v->vm->vcpus[i], mode, (uint8_t)value);
}

void apic_write(struct vcpu *v, uint32_t offset, uint64_t value)
{
    offset &= ~15u;
    if (offset >= KVM_APIC_REG_SIZE)
        return;
    pthread_mutex_lock(&v->vm->lock);
    switch (offset) {
    case REGISTER_EOI:
        end_of_interrupt(v);
        break;
    case REGISTER_COMMAND:
        command(v, value);
        break;
    case REGISTER_SELF:
        accept_vector(v, (uint8_t)value);
        break;
    case REGISTER_ID:
    case REGISTER_VERSION:
    case REGISTER_CURRENT_COUNT:
        break;
    case REGISTER_INITIAL_COUNT:
        v->timer_start = host_ns();
        *reg(v, offset) = (uint32_t)value;
        break;
    case REGISTER_TIMER:
        if ((*reg(v, offset) ^ value) & TIMER_MODE)
            v->deadline = v->timer_start = 0;
        *reg(v, offset) = (uint32_t)value;
        break;
    default:
        *reg(v, offset) = (uint32_t)value;
        atomic_store(&v->attention, true); // the task priority may let one in
    }
    pthread_mutex_unlock(&v->vm->lock);
}

void apic_set_deadline(struct vcpu *v, uint64_t deadline)
{
    pthread_mutex_lock(&v->vm->lock);
    if ((*reg(v, REGISTER_TIMER) & TIMER_MODE) == TIMER_DEADLINE)
        v->deadline = deadline;
    pthread_mutex_unlock(&v->vm->lock);
}

uint64_t apic_deadline(struct vcpu *v)
{
    pthread_mutex_lock(&v->vm->lock);
    uint64_t deadline = v->deadline;
    pthread_mutex_unlock(&v->vm->lock);
    return deadline;
}

// With the lock held: the vector that comes next, or -1.
static int requested(struct vcpu *v)
{
    int vector = highest(v, REGISTER_REQUESTED), served = highest(v, REGISTER_IN_SERVICE);
    int priority = (int)(*reg(v, REGISTER_TASK_PRIORITY) >> 4 & 15);
    return vector >> 4 > priority && vector >> 4 > served >> 4 ? vector : -1;
}

int apic_take(struct vcpu *v)
{
    pthread_mutex_lock(&v->vm->lock);
    int vector = requested(v);
    if (vector >= 0) {
        set_vector(v, REGISTER_REQUESTED, (unsigned)vector, false);
        set_vector(v, REGISTER_IN_SERVICE, (unsigned)vector, true);
    }
    pthread_mutex_unlock(&v->vm->lock);
    return vector;
}

uint32_t ioapic_read(struct vm *vm, uint32_t offset)
{
    pthread_mutex_lock(&vm->lock);
    const struct kvm_ioapic_state *io = &vm->chips[KVM_IRQCHIP_IOAPIC].chip.ioapic;
    uint32_t index = io->ioregsel, value = 0;
    if (offset == 0)
        value = index;
    else if (index == 0)
        value = io->id << 24;
    else if (index == 1)
        value = (IOAPIC_PINS - 1) << 16 | 0x11;
    else if (index >= 16 && index < 16 + 2 * IOAPIC_PINS)
        value = (uint32_t)(io->redirtbl[(index - 16) / 2].bits >> 32 * (index & 1));
    pthread_mutex_unlock(&vm->lock);
    return value;
}

void ioapic_write(struct vm *vm, uint32_t offset, uint32_t value)
{
    pthread_mutex_lock(&vm->lock);
    struct kvm_ioapic_state *io = &vm->chips[KVM_IRQCHIP_IOAPIC].chip.ioapic;
    uint32_t index = io->ioregsel;
    if (offset == 0) {
        io->ioregsel = value & 0xff;
    } else if (index >= 16 && index < 16 + 2 * IOAPIC_PINS) {
        unsigned pin = (index - 16) / 2, shift = 32 * (index & 1);
        __u64 *entry = &io->redirtbl[pin].bits;
        const uint64_t read_only = 0x5000; // delivery status, remote IRR
        uint64_t written = (*entry & ~(UINT64_C(0xffffffff) << shift)) | (uint64_t)value << shift;
        *entry = (written & ~read_only) | (*entry & read_only);
        if (io->redirtbl[pin].fields.trig_mode && io->irr >> pin & 1)
            pin_deliver(vm, pin);
    }
    pthread_mutex_unlock(&vm->lock);
}

void interrupt_line(struct vm *vm, uint32_t gsi, bool level)
{
    pthread_mutex_lock(&vm->lock);
    line(vm, gsi, level);
    pthread_mutex_unlock(&vm->lock);
}

void interrupt_message(struct vm *vm, uint64_t address, uint32_t data)
{
    pthread_mutex_lock(&vm->lock);
    message(vm, address, data);
    pthread_mutex_unlock(&vm->lock);
}

// ---- event descriptors, sleep ----

static unsigned list_descriptors(const struct vm *vm, struct pollfd *list)
{
    unsigned count = 0;
    for (unsigned i = 0; i < vm->irqfd_count; i++)
        if (vm->irqfds[i].fd >= 0)
            list[count++] = (struct pollfd){.fd = vm->irqfds[i].fd, .events = POLLIN};
    return count;
}

// With the lock held. Descriptors are few, so each is read: one that has nothing returns an error.
static void poll_all(struct vm *vm)
{
    uint64_t count, now = host_ns();
    struct pollfd ready[EVENTS];
    unsigned listed = list_descriptors(vm, ready);
    if (listed && poll(ready, listed, 0) > 0)
        for (unsigned i = 0; i < vm->irqfd_count; i++)
            if (vm->irqfds[i].fd >= 0 &&
                read(vm->irqfds[i].fd, &count, sizeof(count)) == sizeof(count)) {
                line(vm, vm->irqfds[i].gsi, true);
                line(vm, vm->irqfds[i].gsi, false);
            }
    for (unsigned i = 0; i < vm->vcpu_count; i++)
        timer_check(vm->vcpus[i], now);
}

void interrupts_poll(struct vm *vm)
{
    pthread_mutex_lock(&vm->lock);
    poll_all(vm);
    pthread_mutex_unlock(&vm->lock);
}

void interrupts_changed(struct vm *vm)
{
    pthread_mutex_lock(&vm->lock);
    for (unsigned i = 0; i < vm->vcpu_count; i++)
        call(vm->vcpus[i]);
    pthread_mutex_unlock(&vm->lock);
}

// With the lock held: something to do for a vCPU that halted, or that was never started.
static bool is_called(struct vcpu *v)
{
    if (v->mp_state == KVM_MP_STATE_HALTED && v->rflags & 0x200 && requested(v) >= 0)
        v->mp_state = KVM_MP_STATE_RUNNABLE;
    return v->mp_state == KVM_MP_STATE_RUNNABLE || v->mp_state == KVM_MP_STATE_SIPI_RECEIVED;
}

// Signals are blocked during the check, and let in by ppoll() itself: one that comes in between
// isn't missed.
bool vcpu_sleep(struct vcpu *v)
{
    struct vm *vm = v->vm;
    struct pollfd list[EVENTS + 1];
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    bool called = false, signalled = false;
    while (!called && !signalled) {
        uint64_t count;
        pthread_mutex_lock(&vm->lock);
        poll_all(vm);
        called = is_called(v);
        unsigned listed = list_descriptors(vm, list);
        uint64_t end = timer_end(v), now = host_ns();
        pthread_mutex_unlock(&vm->lock);
        list[listed++] = (struct pollfd){.fd = v->wake, .events = POLLIN};
        uint64_t left = end > now ? end - now : 0;
        struct timespec limit = {.tv_sec = (time_t)(left / 1000000000),
                                 .tv_nsec = (long)(left % 1000000000)};
        signalled = __atomic_load_n(&v->run->immediate_exit, __ATOMIC_RELAXED);
        if (called || signalled)
            break;
        if (ppoll(list, listed, end == UINT64_MAX ? NULL : &limit, &before) < 0)
            signalled = errno == EINTR;
        if (read(v->wake, &count, sizeof(count)) < 0)
            continue; // it was something else
    }
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return called;
}
