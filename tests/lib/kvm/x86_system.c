// What the processor of x86.c has for kernels: segments, interrupts, control and machine-specific
// registers.
#include "tests/lib/kvm/x86_instruction.h"

// ---- segments, interrupts ----

struct kvm_segment x86_read_segment(struct vcpu *v, uint16_t selector)
{
    struct kvm_segment s = {.selector = selector, .limit = 0xffffffff, .present = 1, .s = 1};
    if (!(v->sregs.cr0 & 1)) { // real mode
        s.base = (uint64_t)selector << 4;
        s.limit = 0xffff;
        s.type = 3;
        return s;
    }
    if (!(selector & ~3)) {
        s.unusable = 1;
        return s;
    }
    uint64_t d = load(v, v->sregs.gdt.base + (selector & ~7u), 8);
    s.base = (d >> 16 & 0xffffff) | (d >> 56 << 24);
    s.limit = (uint32_t)((d & 0xffff) | (d >> 32 & 0xf0000));
    s.type = d >> 40 & 15;
    s.s = d >> 44 & 1;
    s.dpl = d >> 45 & 3;
    s.present = d >> 47 & 1;
    s.avl = d >> 52 & 1;
    s.l = d >> 53 & 1;
    s.db = d >> 54 & 1;
    s.g = d >> 55 & 1;
    if (s.g)
        s.limit = s.limit << 12 | 0xfff;
    return s;
}

bool x86_deliver(struct vcpu *v, uint8_t vector, uint32_t error_code)
{
    const uint32_t with_code = 0x60227d00;
    const struct kvm_sregs *s = &v->sregs;
    uint64_t gate = s->idt.base + 16u * vector;
    struct slot *table = memory_slot(v, gate, 16), *tss = memory_slot(v, s->tr.base, 12);
    if (!(s->efer & 0x400) || 16u * vector + 15 > s->idt.limit || !table || !tss)
        return false;
    uint64_t low = read_host(table->hva + (gate - table->gpa), 8),
             high = read_host(table->hva + (gate - table->gpa) + 8, 8);
    if (!(low >> 47 & 1))
        return false;
    bool from_ring3 = s->cs.selector & 3, has_code = vector < 32 && with_code >> vector & 1;
    uint64_t sp = from_ring3 ? read_host(tss->hva + (s->tr.base - tss->gpa) + 4, 8) : v->gpr[RSP];
    const uint64_t frame[6] = {error_code, v->rip,      s->cs.selector,
                               v->rflags,  v->gpr[RSP], s->ss.selector};
    sp = (sp & ~UINT64_C(15)) - (has_code ? 48 : 40);
    struct slot *stack = memory_slot(v, sp, 48);
    if (!stack || stack->read_only)
        return false;
    memcpy(stack->hva + (sp - stack->gpa), frame + !has_code, has_code ? 48 : 40);
    memory_written(v, stack, sp, 48);
    v->gpr[RSP] = sp;
    v->rip = (low & 0xffff) | (low >> 48 << 16) | (high & 0xffffffff) << 32;
    v->rflags &= ~(uint64_t)(INTERRUPTS | TRAP);
    v->sregs.cs = x86_read_segment(v, low >> 16 & 0xffff);
    if (from_ring3)
        v->sregs.ss = (struct kvm_segment){.unusable = 1};
    return true;
}

void x86_start_at(struct vcpu *v, uint8_t page)
{
    v->sregs.cs.selector = (uint16_t)(page << 8);
    v->sregs.cs.base = (uint64_t)page << 12;
    v->rip = 0;
}

void x86_return_from_interrupt(struct instruction *i)
{
    struct vcpu *v = i->v;
    if (!i->is_64)
        x86_leave(v, STOP_UNKNOWN);
    uint64_t frame[5];
    for (int n = 0; n < 5; n++)
        frame[n] = load(v, v->gpr[RSP] + 8 * (uint64_t)n, 8);
    struct kvm_segment code = x86_read_segment(v, (uint16_t)frame[1]),
                       stack = x86_read_segment(v, (uint16_t)frame[4]);
    v->sregs.cs = code;
    v->sregs.ss = stack;
    v->rflags = (frame[2] & 0x3ffed7) | 2;
    v->gpr[RSP] = frame[3];
    jump(i, frame[0]);
    atomic_store(&v->attention, true); // interrupts may be on again
}

void x86_control_register(struct instruction *i, bool is_write)
{
    need_ring0(i);
    struct kvm_sregs *s = &i->v->sregs;
    fetch_operands(i, 0);
    __u64 *r = i->reg == 0   ? &s->cr0
               : i->reg == 2 ? &s->cr2
               : i->reg == 3 ? &s->cr3
               : i->reg == 4 ? &s->cr4
               : i->reg == 8 ? &s->cr8
                             : NULL;
    if (!r)
        raise_exception(i->v, INVALID_OPCODE);
    if (!is_write) {
        i->v->gpr[i->rm] = *r;
        return;
    }
    uint64_t value = i->v->gpr[i->rm];
    if (i->reg == 4 && s->efer & 0x400 && !(value & 0x20))
        raise_exception(i->v, PROTECTION);
    *r = value;
    if (i->reg == 0)
        s->efer = value >> 31 && s->efer & 0x100 ? s->efer | 0x400 : s->efer & ~UINT64_C(0x400);
}

// 0F 00 and 0F 01: LTR, LGDT, LIDT, INVLPG
void x86_system_tables(struct instruction *i)
{
    need_ring0(i);
    struct vcpu *v = i->v;
    fetch_operands(i, 0);
    if (i->opcode == 0 && i->reg == 3) {
        uint16_t selector = (uint16_t)get_operand(i, 2);
        struct kvm_segment s = x86_read_segment(v, selector);
        if (i->is_64)
            s.base |= load(v, v->sregs.gdt.base + (selector & ~7u) + 8, 4) << 32;
        s.type = 11;
        s.s = 0;
        v->sregs.tr = s;
    } else if (i->opcode == 1 && i->mod != 3 && (i->reg == 2 || i->reg == 3)) {
        struct kvm_dtable table = {.limit = (uint16_t)load(v, i->address, 2),
                                   .base = load(v, i->address + 2, i->is_64 ? 8 : 4)};
        *(i->reg == 2 ? &v->sregs.gdt : &v->sregs.idt) = table;
    } else if (i->opcode != 1 || i->reg != 7) {
        x86_leave(v, STOP_UNKNOWN);
    }
}

void x86_machine_register(struct instruction *i, bool is_write)
{
    need_ring0(i);
    struct vcpu *v = i->v;
    uint64_t value = (v->gpr[RDX] & 0xffffffff) << 32 | (v->gpr[RAX] & 0xffffffff);
    if (is_write ? !msr_set(v, (uint32_t)v->gpr[RCX], value)
                 : !msr_get(v, (uint32_t)v->gpr[RCX], &value))
        raise_exception(v, PROTECTION);
    if (atomic_load(&v->clock_is_old)) // KVM updates the record before the next instruction
        clock_write(v);
    if (!is_write) {
        v->gpr[RAX] = (uint32_t)value;
        v->gpr[RDX] = value >> 32;
    }
}

void x86_identify(struct instruction *i)
{
    uint32_t r[4];
    cpuid_get(i->v, (uint32_t)i->v->gpr[RAX], (uint32_t)i->v->gpr[RCX], r);
    i->v->gpr[RAX] = r[0];
    i->v->gpr[RBX] = r[1];
    i->v->gpr[RCX] = r[2];
    i->v->gpr[RDX] = r[3];
}
