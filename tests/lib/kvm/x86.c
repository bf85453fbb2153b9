// The stand-in's processor: it interprets what the test guest (guest/) and small kernels of tests
// consist of, which is integer instructions and some of SSE2's. Arithmetic is done by the host's
// own instructions, so that results and flags are right. Memory is mapped as it is: page tables
// aren't used.
//
// An instruction changes registers last. Where it reads or writes a device it is left (x86_leave)
// and, once the exit was answered, executed again, with the answer present.
#include "tests/lib/kvm/x86_instruction.h"

enum { STRING_STEPS = 65536 }; // of one instruction before signals are checked

void x86_leave(struct vcpu *v, enum stop why)
{
    v->stop = why;
    longjmp(v->escape, 1);
}

// ---- instructions ----

// F6 and F7: TEST, NOT, NEG, MUL, IMUL, DIV, IDIV
static void group3(struct instruction *i, unsigned size)
{
    struct vcpu *v = i->v;
    unsigned operation = i->code[i->length] >> 3 & 7;
    fetch_operands(i, operation < 2 ? (size == 8 ? 4 : size) : 0);
    uint64_t value = get_operand(i, size), flags = v->rflags;
    uint64_t low = get_register(i, RAX, size), high = size == 1 ? 0 : get_register(i, RDX, size);
    unsigned bits = 8 * size;
    if (operation < 2) {
        calculate(AND, size, value, fetch_immediate(i, size), &v->rflags);
        return;
    }
    if (operation == 2) {
        set_operand(i, size, ~value);
        return;
    }
    if (operation == 3) {
        uint64_t result = calculate(SUB, size, 0, value, &flags);
        set_operand(i, size, result);
        v->rflags = flags;
        return;
    }
    unsigned __int128 result;
    if (operation < 6) {
        bool is_signed = operation == 5;
        result = is_signed ? (unsigned __int128)((__int128)(int64_t)extend(low, size) *
                                                 (int64_t)extend(value, size))
                           : (unsigned __int128)low * value;
        high = cut((uint64_t)(result >> bits), size);
        low = cut((uint64_t)result, size);
        bool over = high != (is_signed ? cut(low >> (bits - 1) ? ~UINT64_C(0) : 0, size) : 0);
        set_flag(v, CARRY | OVERFLOW, over);
        if (size == 1) {
            set_register(i, RAX, 2, low | high << 8);
            return;
        }
    } else {
        unsigned __int128 dividend = size == 1 ? (unsigned __int128)get_register(i, RAX, 2)
                                               : (unsigned __int128)high << bits | low;
        if (value == 0)
            raise_exception(v, DIVIDE_ERROR);
        if (operation == 6) {
            if (dividend / value >> bits)
                raise_exception(v, DIVIDE_ERROR);
            high = (uint64_t)(dividend % value);
            low = (uint64_t)(dividend / value);
        } else {
            unsigned spare = 128 - 2 * bits;
            __int128 d = (__int128)(dividend << spare) >> spare, by = (int64_t)extend(value, size);
            high = cut((uint64_t)(d % by), size);
            low = cut((uint64_t)(d / by), size);
        }
        if (size == 1) {
            set_register(i, RAX, 2, low | high << 8);
            return;
        }
    }
    set_register(i, RAX, size, low);
    set_register(i, RDX, size, high);
}

// FE and FF: INC, DEC, CALL, JMP, PUSH
static void group5(struct instruction *i, unsigned size)
{
    struct vcpu *v = i->v;
    fetch_operands(i, 0);
    unsigned operation = i->reg & 7;
    if (operation < 2) {
        uint64_t value, flags, result;
        do {
            value = get_operand(i, size);
            flags = v->rflags;
            result = calculate(operation ? SUB : ADD, size, value, 1, &flags);
        } while (!replace_operand(i, size, value, result));
        v->rflags = (flags & ~(uint64_t)CARRY) | (v->rflags & CARRY);
        return;
    }
    if (size == 1 || (operation & 1) || operation > 6) // the far ones too
        raise_exception(v, INVALID_OPCODE);
    uint64_t value = get_operand(i, stack_size(i));
    if (operation != 4)
        push(i, operation == 2 ? v->rip + i->length : value);
    if (operation != 6)
        jump(i, value);
}

static void strings(struct instruction *i, unsigned size, bool copies)
{
    struct vcpu *v = i->v;
    bool repeats = i->prefix_f2 || i->prefix_f3;
    uint64_t step = v->rflags & DIRECTION ? -(uint64_t)size : size;
    for (unsigned steps = 0; !repeats || v->gpr[RCX]; steps++) {
        if (steps == STRING_STEPS) {
            i->length = 0; // continues with what is left
            return;
        }
        store(v, v->gpr[RDI], size, copies ? load(v, v->gpr[RSI], size) : v->gpr[RAX]);
        v->gpr[RDI] += step;
        v->gpr[RSI] += copies ? step : 0;
        v->answered = v->used = 0;
        if (!repeats)
            return;
        v->gpr[RCX]--;
    }
}

static void port(struct instruction *i, unsigned size, uint16_t number, bool is_write)
{
    struct access access = {.address = number,
                            .size = (uint8_t)size,
                            .is_port = true,
                            .is_write = is_write,
                            .value = get_register(i, RAX, size)};
    uint64_t value = device_access(i->v, access);
    if (!is_write)
        set_register(i, RAX, size, value);
}

static void test_bit(struct instruction *i, unsigned operation, uint64_t bit)
{
    uint64_t value, result, mask = UINT64_C(1) << (bit & (8 * i->size - 1));
    do {
        value = get_operand(i, i->size);
        result = operation == 1   ? value | mask
                 : operation == 2 ? value & ~mask
                 : operation == 3 ? value ^ mask
                                  : value;
    } while (operation && !replace_operand(i, i->size, value, result));
    set_flag(i->v, CARRY, value & mask);
}

static void scan_bits(struct instruction *i, bool reverse)
{
    fetch_operands(i, 0);
    uint64_t value = get_operand(i, i->size), result = 8 * i->size;
    if (value)
        result =
            reverse ? 63u - (unsigned)__builtin_clzll(value) : (unsigned)__builtin_ctzll(value);
    if (i->prefix_f3) { // TZCNT, LZCNT
        result = reverse ? (value ? 8 * i->size - 1 - result : result) : result;
        set_flag(i->v, CARRY, !value);
        set_flag(i->v, ZERO, !result);
    } else {
        set_flag(i->v, ZERO, !value);
        if (!value)
            return;
    }
    set_register(i, i->reg, i->size, result);
}

static void double_shift(struct instruction *i, bool right, bool by_cl)
{
    fetch_operands(i, !by_cl);
    unsigned count = (by_cl ? (unsigned)i->v->gpr[RCX] : (unsigned)fetch(i, 1)) &
                     (i->size == 8 ? 63 : 31),
             bits = 8 * i->size;
    uint64_t value = get_operand(i, i->size), other = get_register(i, i->reg, i->size),
             flags = i->v->rflags;
    if (!count || count >= bits)
        return;
    uint64_t result = cut(right ? value >> count | other << (bits - count)
                                : value << count | other >> (bits - count),
                          i->size);
    bool carry = right ? value >> (count - 1) & 1 : value >> (bits - count) & 1;
    calculate(OR, i->size, result, 0, &flags);
    set_operand(i, i->size, result);
    i->v->rflags = flags;
    set_flag(i->v, CARRY, carry);
}

// ---- the two tables of opcodes ----

// Behind 0F.
static void second_table(struct instruction *i)
{
    struct vcpu *v = i->v;
    unsigned size = i->size;
    i->opcode = (uint8_t)fetch(i, 1);
    switch (i->opcode) {
    case 0x00:
    case 0x01:
        x86_system_tables(i);
        break;
    case 0x0b: // UD2
        raise_exception(v, INVALID_OPCODE);
    case 0x08: // INVD, WBINVD
    case 0x09:
        break;
    case 0x0d: // PREFETCH
    case 0x18:
    case 0x19:
    case 0x1a:
    case 0x1b:
    case 0x1c:
    case 0x1d:
    case 0x1e: // ENDBR
    case 0x1f:
        fetch_operands(i, 0);
        break;
    case 0xae: // LFENCE, MFENCE, SFENCE, CLFLUSH
        fetch_operands(i, 0);
        if (i->mod != 3 && i->reg != 7)
            x86_leave(v, STOP_UNKNOWN);
        atomic_thread_fence(
            memory_order_seq_cst); // the guest's stores aren't the compiler's to move either
        break;
    case 0x20:
    case 0x22:
        x86_control_register(i, i->opcode == 0x22);
        break;
    case 0x30:
    case 0x32:
        x86_machine_register(i, i->opcode == 0x30);
        break;
    case 0x31: { // RDTSC
        uint64_t tsc = guest_tsc(v);
        v->gpr[RAX] = (uint32_t)tsc;
        v->gpr[RDX] = tsc >> 32;
        break;
    }
    case 0x40 ... 0x4f: { // CMOV
        fetch_operands(i, 0);
        uint64_t value = get_operand(i, size);
        if (condition(i->opcode & 15, v->rflags))
            set_register(i, i->reg, size, value);
        else if (size == 4)
            v->gpr[i->reg] = (uint32_t)v->gpr[i->reg];
        break;
    }
    case 0x80 ... 0x8f: {
        uint64_t by = fetch_signed(i, i->is_64 || size != 2 ? 4 : 2);
        if (condition(i->opcode & 15, v->rflags))
            jump(i, v->rip + i->length + by);
        break;
    }
    case 0x90 ... 0x9f: // SET
        fetch_operands(i, 0);
        set_operand(i, 1, condition(i->opcode & 15, v->rflags));
        break;
    case 0xa2:
        x86_identify(i);
        break;
    case 0xa3: // BT, BTS, BTR, BTC with a register
    case 0xab:
    case 0xb3:
    case 0xbb: {
        fetch_operands(i, 0);
        uint64_t bit = get_register(i, i->reg, size);
        if (i->mod != 3) // the register reaches beyond the operand
            i->address += (uint64_t)((int64_t)extend(bit, size) >> (size == 8   ? 6
                                                                    : size == 4 ? 5
                                                                                : 4)) *
                          size;
        test_bit(i, i->opcode >> 3 & 3, bit);
        break;
    }
    case 0xba: {
        fetch_operands(i, 1);
        uint64_t bit = fetch(i, 1);
        test_bit(i, i->reg & 3, bit);
        break;
    }
    case 0xa4:
    case 0xa5:
    case 0xac:
    case 0xad:
        double_shift(i, i->opcode & 8, i->opcode & 1);
        break;
    case 0xaf: { // IMUL
        fetch_operands(i, 0);
        __int128 result = (__int128)(int64_t)extend(get_operand(i, size), size) *
                          (int64_t)extend(get_register(i, i->reg, size), size);
        set_register(i, i->reg, size, (uint64_t)result);
        set_flag(v, CARRY | OVERFLOW, result != (int64_t)extend(cut((uint64_t)result, size), size));
        break;
    }
    case 0xb0: // CMPXCHG
    case 0xb1: {
        unsigned width = i->opcode & 1 ? size : 1;
        fetch_operands(i, 0);
        uint64_t flags, value, wanted = get_register(i, RAX, width);
        do {
            flags = v->rflags;
            value = get_operand(i, width);
            calculate(COMPARE, width, wanted, value, &flags);
        } while (value == wanted &&
                 !replace_operand(i, width, value, get_register(i, i->reg, width)));
        if (value != wanted)
            set_register(i, RAX, width, value);
        v->rflags = flags;
        break;
    }
    case 0xb6: // MOVZX, MOVSX
    case 0xb7:
    case 0xbe:
    case 0xbf: {
        unsigned width = i->opcode & 1 ? 2 : 1;
        fetch_operands(i, 0);
        uint64_t value = get_operand(i, width);
        set_register(i, i->reg, size, i->opcode & 8 ? extend(value, width) : value);
        break;
    }
    case 0xbc:
    case 0xbd:
        scan_bits(i, i->opcode & 1);
        break;
    case 0xc0: // XADD
    case 0xc1: {
        unsigned width = i->opcode & 1 ? size : 1;
        fetch_operands(i, 0);
        uint64_t value, result, flags;
        do {
            flags = v->rflags;
            value = get_operand(i, width);
            result = calculate(ADD, width, value, get_register(i, i->reg, width), &flags);
        } while (!replace_operand(i, width, value, result));
        set_register(i, i->reg, width, value);
        v->rflags = flags;
        break;
    }
    case 0xc8 ... 0xcf: { // BSWAP
        unsigned number = (i->opcode & 7) | (i->rex & 1) << 3;
        v->gpr[number] = size == 8 ? __builtin_bswap64(v->gpr[number])
                                   : __builtin_bswap32((uint32_t)v->gpr[number]);
        break;
    }
    default:
        x86_vector(i);
    }
}

// 00 to 3F: eight operations in six forms each.
static void arithmetic(struct instruction *i)
{
    struct vcpu *v = i->v;
    unsigned operation = i->opcode >> 3, form = i->opcode & 7, size = form & 1 ? i->size : 1;
    uint64_t flags = v->rflags, result;
    if (form >= 4) { // accumulator and immediate
        result = calculate(operation, size, get_register(i, RAX, size), fetch_immediate(i, size),
                           &flags);
        if (operation != COMPARE)
            set_register(i, RAX, size, result);
    } else if (form >= 2) {
        fetch_operands(i, 0);
        result =
            calculate(operation, size, get_register(i, i->reg, size), get_operand(i, size), &flags);
        if (operation != COMPARE)
            set_register(i, i->reg, size, result);
    } else {
        fetch_operands(i, 0);
        uint64_t value;
        do {
            flags = v->rflags;
            value = get_operand(i, size);
            result = calculate(operation, size, value, get_register(i, i->reg, size), &flags);
        } while (operation != COMPARE && !replace_operand(i, size, value, result));
    }
    v->rflags = flags;
}

static void arithmetic_immediate(struct instruction *i)
{
    unsigned size = i->opcode & 1 ? i->size : 1,
             width = i->opcode == 0x81 ? (size == 8 ? 4 : size) : 1;
    fetch_operands(i, width);
    uint64_t other = cut(fetch_signed(i, width), size), value, result, flags;
    unsigned operation = i->reg & 7;
    do {
        flags = i->v->rflags;
        value = get_operand(i, size);
        result = calculate(operation, size, value, other, &flags);
    } while (operation != COMPARE && !replace_operand(i, size, value, result));
    i->v->rflags = flags;
}

static void shift_instruction(struct instruction *i)
{
    unsigned size = i->opcode & 1 ? i->size : 1;
    bool immediate = i->opcode < 0xd0;
    fetch_operands(i, immediate);
    uint8_t count = immediate ? (uint8_t)fetch(i, 1) : i->opcode & 2 ? (uint8_t)i->v->gpr[RCX] : 1;
    uint64_t flags = i->v->rflags,
             result = shift(i->reg & 7, size, get_operand(i, size), count, &flags);
    set_operand(i, size, result);
    i->v->rflags = flags;
}

static void set_interrupts(struct instruction *i, bool on)
{
    need_ring0(i);
    i->v->inhibited = on && !(i->v->rflags & INTERRUPTS);
    set_flag(i->v, INTERRUPTS, on);
    atomic_store(&i->v->attention, true);
}

static void set_segment(struct instruction *i)
{
    struct kvm_sregs *s = &i->v->sregs;
    struct kvm_segment *const segments[8] = {&s->es, NULL, &s->ss, &s->ds, &s->fs, &s->gs};
    fetch_operands(i, 0);
    struct kvm_segment *to = segments[i->reg & 7];
    if (!to)
        raise_exception(i->v, INVALID_OPCODE);
    *to = x86_read_segment(i->v, (uint16_t)get_operand(i, 2));
}

static void far_jump(struct instruction *i)
{
    uint64_t to = fetch(i, i->size);
    i->v->sregs.cs = x86_read_segment(i->v, (uint16_t)fetch(i, 2));
    jump(i, to);
}

static void exchange(struct instruction *i, unsigned size)
{
    fetch_operands(i, 0);
    i->lock = true; // always, with memory
    uint64_t value, mine = get_register(i, i->reg, size);
    do {
        value = get_operand(i, size);
    } while (!replace_operand(i, size, value, mine));
    set_register(i, i->reg, size, value);
}

static void first_table(struct instruction *i)
{
    struct vcpu *v = i->v;
    unsigned size = i->opcode & 1 ? i->size : 1; // what most of them mean by their last bit
    switch (i->opcode) {
    case 0x0f:
        second_table(i);
        break;
    case 0x40 ... 0x4f: { // INC and DEC: prefixes in 64-bit mode
        unsigned number = i->opcode & 7;
        uint64_t flags = v->rflags;
        set_register(i, number, i->size,
                     calculate(i->opcode & 8 ? SUB : ADD, i->size, get_register(i, number, i->size),
                               1, &flags));
        v->rflags = (flags & ~(uint64_t)CARRY) | (v->rflags & CARRY);
        break;
    }
    case 0x50 ... 0x57:
        push(i, v->gpr[(i->opcode & 7) | (i->rex & 1) << 3]);
        break;
    case 0x58 ... 0x5f: {
        unsigned width = stack_size(i);
        uint64_t value = pop(i);
        set_register(i, (i->opcode & 7) | (i->rex & 1) << 3, width, value);
        break;
    }
    case 0x63: { // MOVSXD
        fetch_operands(i, 0);
        set_register(i, i->reg, i->size, extend(get_operand(i, 4), 4));
        break;
    }
    case 0x68:
        push(i, fetch_signed(i, i->prefix66 ? 2 : 4));
        break;
    case 0x6a:
        push(i, fetch_signed(i, 1));
        break;
    case 0x69: // IMUL with an immediate
    case 0x6b: {
        unsigned width = i->opcode == 0x6b ? 1 : i->size == 8 ? 4 : i->size;
        fetch_operands(i, width);
        int64_t value = (int64_t)extend(get_operand(i, i->size), i->size);
        __int128 result = (__int128)value * (int64_t)fetch_signed(i, width);
        set_register(i, i->reg, i->size, (uint64_t)result);
        set_flag(v, CARRY | OVERFLOW,
                 result != (int64_t)extend(cut((uint64_t)result, i->size), i->size));
        break;
    }
    case 0x70 ... 0x7f: {
        uint64_t by = fetch_signed(i, 1);
        if (condition(i->opcode & 15, v->rflags))
            jump(i, v->rip + i->length + by);
        break;
    }
    case 0x80:
    case 0x81:
    case 0x83:
        arithmetic_immediate(i);
        break;
    case 0x84: // TEST
    case 0x85:
        fetch_operands(i, 0);
        calculate(AND, size, get_operand(i, size), get_register(i, i->reg, size), &v->rflags);
        break;
    case 0x86:
    case 0x87:
        exchange(i, size);
        break;
    case 0x88: // MOV
    case 0x89:
        fetch_operands(i, 0);
        set_operand(i, size, get_register(i, i->reg, size));
        break;
    case 0x8a:
    case 0x8b:
        fetch_operands(i, 0);
        set_register(i, i->reg, size, get_operand(i, size));
        break;
    case 0x8d: // LEA
        i->base = 0;
        fetch_operands(i, 0);
        set_register(i, i->reg, i->size, i->address);
        break;
    case 0x8e:
        set_segment(i);
        break;
    case 0x8f: {
        uint64_t value = pop(i);
        fetch_operands(i, 0);
        set_operand(i, stack_size(i), value);
        break;
    }
    case 0x90: // NOP, PAUSE
        break;
    case 0x91 ... 0x97: {
        unsigned number = (i->opcode & 7) | (i->rex & 1) << 3;
        uint64_t value = get_register(i, number, i->size);
        set_register(i, number, i->size, get_register(i, RAX, i->size));
        set_register(i, RAX, i->size, value);
        break;
    }
    case 0x98: // CBW, CWDE, CDQE
        set_register(i, RAX, i->size, extend(get_register(i, RAX, i->size / 2), i->size / 2));
        break;
    case 0x99: // CWD, CDQ, CQO
        set_register(i, RDX, i->size,
                     extend(get_register(i, RAX, i->size), i->size) >> 63 ? ~UINT64_C(0) : 0);
        break;
    case 0x9c:
        push(i, v->rflags);
        break;
    case 0x9d:
        v->rflags =
            (pop(i) & 0x240dd5) | 2 | (v->rflags & (v->sregs.cs.selector & 3 ? INTERRUPTS : 0));
        atomic_store(&v->attention, true);
        break;
    case 0xa0: // MOV with an address
    case 0xa1:
        set_register(i, RAX, size, load(v, fetch(i, i->is_64 ? 8 : 4) + i->base, size));
        break;
    case 0xa2:
    case 0xa3:
        store(v, fetch(i, i->is_64 ? 8 : 4) + i->base, size, get_register(i, RAX, size));
        break;
    case 0xa4:
    case 0xa5:
        strings(i, size, true);
        break;
    case 0xaa:
    case 0xab:
        strings(i, size, false);
        break;
    case 0xa8:
    case 0xa9:
        calculate(AND, size, get_register(i, RAX, size), fetch_immediate(i, size), &v->rflags);
        break;
    case 0xb0 ... 0xb7:
        set_register(i, (i->opcode & 7) | (i->rex & 1) << 3, 1, fetch(i, 1));
        break;
    case 0xb8 ... 0xbf:
        set_register(i, (i->opcode & 7) | (i->rex & 1) << 3, i->size, fetch(i, i->size));
        break;
    case 0xc0:
    case 0xc1:
    case 0xd0 ... 0xd3:
        shift_instruction(i);
        break;
    case 0xc2: // RET
    case 0xc3: {
        uint64_t more = i->opcode == 0xc2 ? fetch(i, 2) : 0, to = pop(i);
        v->gpr[RSP] += more;
        jump(i, to);
        break;
    }
    case 0xc6:
    case 0xc7:
        fetch_operands(i, size == 8 ? 4 : size);
        set_operand(i, size, fetch_immediate(i, size));
        break;
    case 0xc9: { // LEAVE
        uint64_t frame = v->gpr[RBP], value = load(v, frame, stack_size(i));
        v->gpr[RSP] = frame + stack_size(i);
        set_register(i, RBP, stack_size(i), value);
        break;
    }
    case 0xcc: // INT3: what follows it is where it returns to
        v->rip += i->length;
        raise_exception(v, BREAKPOINT);
    case 0xcf:
        x86_return_from_interrupt(i);
        break;
    case 0xe4 ... 0xe7:
        port(i, i->opcode & 1 ? (i->size == 2 ? 2 : 4) : 1, (uint16_t)fetch(i, 1), i->opcode & 2);
        break;
    case 0xec ... 0xef:
        port(i, i->opcode & 1 ? (i->size == 2 ? 2 : 4) : 1, (uint16_t)v->gpr[RDX], i->opcode & 2);
        break;
    case 0xe8: { // CALL
        uint64_t by = fetch_signed(i, 4), next = v->rip + i->length;
        push(i, next);
        jump(i, next + by);
        break;
    }
    case 0xe9:
    case 0xeb: {
        uint64_t by = fetch_signed(i, i->opcode == 0xeb ? 1 : i->is_64 || i->size != 2 ? 4 : 2);
        jump(i, v->rip + i->length + by);
        break;
    }
    case 0xea:
        far_jump(i);
        break;
    case 0xf4:
        need_ring0(i);
        v->rip += i->length;
        x86_leave(v, STOP_HALT);
    case 0xf6:
    case 0xf7:
        group3(i, size);
        break;
    case 0xf8: // CLC, STC
    case 0xf9:
        set_flag(v, CARRY, i->opcode & 1);
        break;
    case 0xfa: // CLI, STI
    case 0xfb:
        set_interrupts(i, i->opcode & 1);
        break;
    case 0xfc: // CLD, STD
    case 0xfd:
        set_flag(v, DIRECTION, i->opcode & 1);
        break;
    case 0xfe:
    case 0xff:
        group5(i, size);
        break;
    default:
        x86_leave(v, STOP_UNKNOWN);
    }
}

// ---- one after another ----

// What comes before the opcode. In 64-bit mode only FS and GS have a base.
static void fetch_prefixes(struct instruction *i)
{
    const struct kvm_sregs *s = &i->v->sregs;
    for (;;) {
        uint8_t byte = i->code[i->length++];
        switch (byte) {
        case 0x66:
            i->prefix66 = true;
            continue;
        case 0x67:
            i->address_32 = !i->address_32;
            continue;
        case 0xf0:
            i->lock = true;
            continue;
        case 0xf2:
            i->prefix_f2 = true;
            continue;
        case 0xf3:
            i->prefix_f3 = true;
            continue;
        case 0x26:
        case 0x2e:
        case 0x36:
        case 0x3e:
            continue;
        case 0x64:
            i->base = s->fs.base;
            continue;
        case 0x65:
            i->base = s->gs.base;
            continue;
        default:
            if (i->is_64 && byte >> 4 == 4) { // REX: the last before the opcode
                i->rex = byte;
                byte = i->code[i->length++];
            }
            i->opcode = byte;
            return;
        }
    }
}

static void step(struct vcpu *v)
{
    enum { LONGEST = 15 };
    uint8_t last_bytes[LONGEST + 9] = {0};
    const struct kvm_sregs *s = &v->sregs;
    struct instruction i = {.v = v, .is_64 = s->cs.l && s->efer & 0x400};
    uint64_t at = v->rip + (i.is_64 ? 0 : s->cs.base);
    struct slot *slot = memory_slot(v, at, 1);
    if (!slot) // KVM can't fetch from a device either
        x86_leave(v, STOP_UNKNOWN);
    i.code = slot->hva + (at - slot->gpa);
    uint64_t left = slot->gpa + slot->size - at;
    if (left < sizeof(last_bytes)) {
        memcpy(last_bytes, i.code, left);
        i.code = last_bytes;
    }
    bool is_16 = !i.is_64 && !s->cs.db;
    i.base = i.is_64 ? 0 : s->ds.base;
    fetch_prefixes(&i);
    i.address_16 = is_16 && !i.address_32;
    i.size = i.rex & 8 ? 8 : i.prefix66 != is_16 ? 2 : 4;
    if (i.opcode < 0x40 && (i.opcode & 7) < 6)
        arithmetic(&i);
    else
        first_table(&i);
    v->rip += i.length;
}

// KVM's emulator takes this long for an instruction. ferry finds that by the thread's CPU time.
static void emulate_slowly(void)
{
    enum { INSTRUCTION_NS = 400 };
    uint64_t end = host_ns() + INSTRUCTION_NS;
    while (host_ns() < end)
        continue;
}

// ferry times the loop `dec %ecx; jnz` to find out whether ring 0 runs natively. On a slow
// computer, the interpreter is too near the speed of KVM's emulator. So it skips to that loop's
// last turn.
static void skip_delay_loop(struct vcpu *v)
{
    static const uint8_t loop[] = {0xff, 0xc9, 0x75, 0xfc};
    const struct slot *slot = memory_slot(v, v->rip, sizeof(loop));
    if (v->sregs.cs.l && slot && memcmp(slot->hva + (v->rip - slot->gpa), loop, sizeof(loop)) == 0)
        v->gpr[RCX] = 1;
}

void x86_run(struct vcpu *v, unsigned budget)
{
    v->stop = STOP_NONE;
    if (!recording.emulates_ring0)
        skip_delay_loop(v);
    if (setjmp(v->escape)) {
        if (v->stop != STOP_EXCEPTION)
            return;
        v->stop = STOP_NONE;
        v->answered = v->used = 0;
        if (!x86_deliver(v, v->exception, v->error_code))
            v->stop = STOP_SHUTDOWN;
        return;
    }
    for (unsigned n = 0; n < budget; n++) {
        if (recording.emulates_ring0 && !(v->sregs.cs.selector & 3))
            emulate_slowly();
        v->used = 0;
        step(v);
        v->answered = 0;
        if (v->inhibited) { // the instruction behind STI is still done
            v->inhibited = false;
            continue;
        }
        if (atomic_load_explicit(&v->attention, memory_order_relaxed) ||
            __atomic_load_n(&v->run->immediate_exit, __ATOMIC_RELAXED))
            return;
    }
}
