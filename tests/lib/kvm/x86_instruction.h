// Operands, flags and arithmetic of the processor that x86.c interprets. Inline, as each
// instruction needs some of them.
#pragma once

#include <string.h>

#include "tests/lib/kvm/machine.h"

enum { RAX, RCX, RDX, RBX, RSP, RBP, RSI, RDI };
enum {
    CARRY = 1,
    PARITY = 4,
    ZERO = 0x40,
    SIGN = 0x80,
    TRAP = 0x100,
    INTERRUPTS = 0x200,
    DIRECTION = 0x400,
    OVERFLOW = 0x800
};
enum { STATUS = 0x8d5, NO_EXCEPTION_CODE = 0 };
enum { DIVIDE_ERROR = 0, BREAKPOINT = 3, INVALID_OPCODE = 6, PROTECTION = 13 };

struct instruction {
    struct vcpu *v;
    const uint8_t *code;
    unsigned length, size; // size: of the operands
    uint8_t rex, mod, reg, rm, opcode;
    bool prefix66, prefix_f2, prefix_f3, lock, is_64, address_32, address_16;
    uint64_t base, address; // of the operand in memory
    const struct kvm_segment *segment;
};

static inline void raise_exception(struct vcpu *v, uint8_t vector) __attribute__((noreturn));
static inline void raise_exception(struct vcpu *v, uint8_t vector)
{
    v->exception = vector;
    v->error_code = NO_EXCEPTION_CODE;
    x86_leave(v, STOP_EXCEPTION);
}
// ---- memory ----

static inline uint64_t read_host(const void *at, unsigned size)
{
    switch (size) { // one access each: other vCPUs and devices write meanwhile
    case 1:
        return *(const volatile uint8_t *)at;
    case 2:
        return *(const volatile uint16_t __attribute__((aligned(1))) *)at;
    case 4:
        return *(const volatile uint32_t __attribute__((aligned(1))) *)at;
    default:
        return *(const volatile uint64_t __attribute__((aligned(1))) *)at;
    }
}

static inline void write_host(void *at, unsigned size, uint64_t value)
{
    switch (size) {
    case 1:
        *(volatile uint8_t *)at = (uint8_t)value;
        break;
    case 2:
        *(volatile uint16_t __attribute__((aligned(1))) *)at = (uint16_t)value;
        break;
    case 4:
        *(volatile uint32_t __attribute__((aligned(1))) *)at = (uint32_t)value;
        break;
    default:
        *(volatile uint64_t __attribute__((aligned(1))) *)at = value;
    }
}

static inline uint64_t load(struct vcpu *v, uint64_t address, unsigned size)
{
    const struct slot *slot = memory_slot(v, address, size);
    if (slot)
        return read_host(slot->hva + (address - slot->gpa), size);
    return device_access(v, (struct access){.address = address, .size = (uint8_t)size});
}

static inline void store(struct vcpu *v, uint64_t address, unsigned size, uint64_t value)
{
    struct slot *slot = memory_slot(v, address, size);
    if (slot && !slot->read_only) {
        write_host(slot->hva + (address - slot->gpa), size, value);
        memory_written(v, slot, address, size);
        return;
    }
    device_access(v,
                  (struct access){
                      .address = address, .size = (uint8_t)size, .value = value, .is_write = true});
}

// ---- arithmetic ----

// Needs -mno-red-zone: it pushes.
#define BINARY(name, suffix, type)                                                                 \
    {                                                                                              \
        type r = (type)a;                                                                          \
        __asm__("btq $0, %1\n\t" name suffix " %2, %0\n\tpushfq\n\tpopq %1"                        \
                : "+q"(r), "+r"(f)                                                                 \
                : "q"((type)b)                                                                     \
                : "cc", "memory");                                                                 \
        result = r;                                                                                \
        break;                                                                                     \
    }
#define BINARY_SIZES(number, name)                                                                 \
    case number * 16 + 1:                                                                          \
        BINARY(name, "b", uint8_t)                                                                 \
    case number * 16 + 2:                                                                          \
        BINARY(name, "w", uint16_t)                                                                \
    case number * 16 + 4:                                                                          \
        BINARY(name, "l", uint32_t)                                                                \
    case number * 16 + 8:                                                                          \
        BINARY(name, "q", uint64_t)

enum { ADD, OR, ADC, SBB, AND, SUB, XOR, COMPARE };

static inline uint64_t calculate(unsigned operation, unsigned size, uint64_t a, uint64_t b,
                                 uint64_t *flags)
{
    uint64_t f = *flags, result = a;
    switch (operation * 16 + size) {
        BINARY_SIZES(ADD, "add")
        BINARY_SIZES(OR, "or")
        BINARY_SIZES(ADC, "adc")
        BINARY_SIZES(SBB, "sbb")
        BINARY_SIZES(AND, "and")
        BINARY_SIZES(SUB, "sub")
        BINARY_SIZES(XOR, "xor")
        BINARY_SIZES(COMPARE, "cmp")
    }
    *flags = (*flags & ~(uint64_t)STATUS) | (f & STATUS);
    return result;
}

#define SHIFT(name, suffix, type)                                                                  \
    {                                                                                              \
        type r = (type)a;                                                                          \
        __asm__("btq $0, %1\n\t" name suffix " %%cl, %0\n\tpushfq\n\tpopq %1"                      \
                : "+q"(r), "+r"(f)                                                                 \
                : "c"(count)                                                                       \
                : "cc", "memory");                                                                 \
        result = r;                                                                                \
        break;                                                                                     \
    }
#define SHIFT_SIZES(number, name)                                                                  \
    case number * 16 + 1:                                                                          \
        SHIFT(name, "b", uint8_t)                                                                  \
    case number * 16 + 2:                                                                          \
        SHIFT(name, "w", uint16_t)                                                                 \
    case number * 16 + 4:                                                                          \
        SHIFT(name, "l", uint32_t)                                                                 \
    case number * 16 + 8:                                                                          \
        SHIFT(name, "q", uint64_t)

static inline uint64_t shift(unsigned operation, unsigned size, uint64_t a, uint8_t count,
                             uint64_t *flags)
{
    enum { SHIFTS = 4 }; // the first four rotate, and change carry and overflow only
    uint64_t f = *flags, result = a, changed = operation < SHIFTS ? CARRY | OVERFLOW : STATUS;
    count &= size == 8 ? 63 : 31;
    if (!count)
        return a;
    switch (operation * 16 + size) {
        SHIFT_SIZES(0, "rol")
        SHIFT_SIZES(1, "ror")
        SHIFT_SIZES(2, "rcl")
        SHIFT_SIZES(3, "rcr")
        SHIFT_SIZES(4, "shl")
        SHIFT_SIZES(5, "shr")
        SHIFT_SIZES(6, "shl")
        SHIFT_SIZES(7, "sar")
    }
    *flags = (*flags & ~changed) | (f & changed);
    return result;
}

static inline bool condition(unsigned code, uint64_t flags)
{
    bool sign_differs = !(flags & SIGN) != !(flags & OVERFLOW), is;
    switch (code >> 1) {
    case 0:
        is = flags & OVERFLOW;
        break;
    case 1:
        is = flags & CARRY;
        break;
    case 2:
        is = flags & ZERO;
        break;
    case 3:
        is = flags & (CARRY | ZERO);
        break;
    case 4:
        is = flags & SIGN;
        break;
    case 5:
        is = flags & PARITY;
        break;
    case 6:
        is = sign_differs;
        break;
    default:
        is = (flags & ZERO) || sign_differs;
    }
    return is != (code & 1);
}

static inline uint64_t extend(uint64_t value, unsigned size)
{
    return size == 1   ? (uint64_t)(int8_t)value
           : size == 2 ? (uint64_t)(int16_t)value
           : size == 4 ? (uint64_t)(int32_t)value
                       : value;
}

static inline uint64_t cut(uint64_t value, unsigned size)
{
    return size == 8 ? value : value & ((UINT64_C(1) << 8 * size) - 1);
}

// ---- operands ----

static inline uint64_t fetch(struct instruction *i, unsigned size)
{
    uint64_t value = 0;
    memcpy(&value, i->code + i->length, size);
    i->length += size;
    return value;
}

static inline uint64_t fetch_signed(struct instruction *i, unsigned size)
{
    return extend(fetch(i, size), size);
}

// An immediate operand: never longer than four bytes, and extended.
static inline uint64_t fetch_immediate(struct instruction *i, unsigned size)
{
    return cut(fetch_signed(i, size == 8 ? 4 : size), size);
}

// Registers of a byte: 4 to 7 are AH to BH where there is no REX prefix.
static inline uint64_t get_register(const struct instruction *i, unsigned number, unsigned size)
{
    if (size == 1 && !i->rex && number >= 4 && number < 8)
        return i->v->gpr[number - 4] >> 8 & 0xff;
    return cut(i->v->gpr[number], size);
}

static inline void set_register(const struct instruction *i, unsigned number, unsigned size,
                                uint64_t value)
{
    uint64_t *r = &i->v->gpr[number];
    if (size == 1 && !i->rex && number >= 4 && number < 8) {
        r = &i->v->gpr[number - 4];
        *r = (*r & ~UINT64_C(0xff00)) | (value & 0xff) << 8;
    } else if (size < 4) {
        uint64_t mask = (UINT64_C(1) << 8 * size) - 1;
        *r = (*r & ~mask) | (value & mask);
    } else {
        *r = cut(value, size);
    }
}

static inline uint64_t indexed_address(struct instruction *i, unsigned rm)
{
    const uint64_t *gpr = i->v->gpr;
    if (rm != 4)
        return gpr[rm | (i->rex & 1) << 3];
    uint8_t sib = (uint8_t)fetch(i, 1);
    unsigned index = (sib >> 3 & 7) | (i->rex & 2) << 2, base = sib & 7;
    uint64_t address = index == 4 ? 0 : gpr[index] << (sib >> 6);
    if (base == 5 && i->mod == 0)
        return address + fetch_signed(i, 4);
    return address + gpr[base | (i->rex & 1) << 3];
}

static inline uint64_t address_of_16_bits(struct instruction *i, unsigned rm)
{
    static const uint8_t bases[8][2] = {{RBX, RSI}, {RBX, RDI}, {RBP, RSI}, {RBP, RDI},
                                        {RSI, RSI}, {RDI, RDI}, {RBP, RBP}, {RBX, RBX}};
    if (i->mod == 0 && rm == 6)
        return fetch(i, 2);
    const uint64_t *gpr = i->v->gpr;
    uint64_t address = gpr[bases[rm][0]] + (bases[rm][0] != bases[rm][1] ? gpr[bases[rm][1]] : 0);
    address += i->mod ? fetch_signed(i, i->mod == 1 ? 1 : 2) : 0;
    return address & 0xffff;
}

// ModRM and what follows it; `immediate` bytes come behind the displacement, from whose end RIP
// counts.
static inline void fetch_operands(struct instruction *i, unsigned immediate)
{
    uint8_t modrm = (uint8_t)fetch(i, 1);
    unsigned rm = modrm & 7;
    i->mod = modrm >> 6;
    i->reg = (modrm >> 3 & 7) | (i->rex & 4) << 1;
    i->rm = (uint8_t)(rm | (i->rex & 1) << 3);
    if (i->mod == 3)
        return;
    if (i->address_16) {
        i->address = i->base + address_of_16_bits(i, rm);
        return;
    }
    if (i->mod == 0 && rm == 5) {
        i->address = fetch_signed(i, 4);
        if (i->is_64)
            i->address += i->v->rip + i->length + immediate;
    } else {
        i->address = indexed_address(i, rm);
        if (i->mod)
            i->address += fetch_signed(i, i->mod == 1 ? 1 : 4);
    }
    if (!i->is_64 || i->address_32)
        i->address = (uint32_t)i->address;
    i->address += i->base;
}

static inline uint64_t get_operand(struct instruction *i, unsigned size)
{
    return i->mod == 3 ? get_register(i, i->rm, size) : load(i->v, i->address, size);
}

static inline void set_operand(struct instruction *i, unsigned size, uint64_t value)
{
    if (i->mod == 3)
        set_register(i, i->rm, size, value);
    else
        store(i->v, i->address, size, value);
}

// Writes back what was calculated from `old`. False where another vCPU wrote meanwhile and the
// instruction, one with LOCK, must be done again.
static inline bool replace_operand(struct instruction *i, unsigned size, uint64_t old,
                                   uint64_t value)
{
    struct slot *slot = i->mod == 3 || !i->lock ? NULL : memory_slot(i->v, i->address, size);
    if (!slot || slot->read_only) {
        set_operand(i, size, value);
        return true;
    }
    void *at = slot->hva + (i->address - slot->gpa);
    uint8_t old1 = (uint8_t)old;
    uint16_t old2 = (uint16_t)old;
    uint32_t old4 = (uint32_t)old;
    bool done = size == 1 ? __atomic_compare_exchange_n((uint8_t *)at, &old1, (uint8_t)value, false,
                                                        __ATOMIC_SEQ_CST, __ATOMIC_SEQ_CST)
                : size == 2 ? __atomic_compare_exchange_n((uint16_t *)at, &old2, (uint16_t)value,
                                                          false, __ATOMIC_SEQ_CST, __ATOMIC_SEQ_CST)
                : size == 4 ? __atomic_compare_exchange_n((uint32_t *)at, &old4, (uint32_t)value,
                                                          false, __ATOMIC_SEQ_CST, __ATOMIC_SEQ_CST)
                            : __atomic_compare_exchange_n((uint64_t *)at, &old, value, false,
                                                          __ATOMIC_SEQ_CST, __ATOMIC_SEQ_CST);
    if (done)
        memory_written(i->v, slot, i->address, size);
    return done;
}

static inline unsigned stack_size(const struct instruction *i)
{
    return i->prefix66 ? 2 : i->is_64 ? 8 : 4;
}

static inline void push(struct instruction *i, uint64_t value)
{
    unsigned size = stack_size(i);
    store(i->v, i->v->gpr[RSP] - size, size, value);
    i->v->gpr[RSP] -= size;
}

static inline uint64_t pop(struct instruction *i)
{
    unsigned size = stack_size(i);
    uint64_t value = load(i->v, i->v->gpr[RSP], size);
    i->v->gpr[RSP] += size;
    return value;
}

static inline void jump(struct instruction *i, uint64_t to)
{
    i->v->rip = i->is_64 ? to : (uint32_t)to;
    i->length = 0;
}

static inline void set_flag(struct vcpu *v, uint64_t flag, bool on)
{
    v->rflags = on ? v->rflags | flag : v->rflags & ~flag;
}

static inline void need_ring0(const struct instruction *i)
{
    if (i->v->sregs.cs.selector & 3 && i->v->sregs.cr0 & 1)
        raise_exception(i->v, PROTECTION);
}

// ---- x86_system.c ----

struct kvm_segment x86_read_segment(struct vcpu *v, uint16_t selector);
void x86_return_from_interrupt(struct instruction *i);
void x86_control_register(struct instruction *i, bool is_write);
void x86_system_tables(struct instruction *i); // LTR, LGDT, LIDT, INVLPG
void x86_machine_register(struct instruction *i, bool is_write);
void x86_identify(struct instruction *i);

// ---- x86_vector.c ----

void x86_vector(struct instruction *i);
