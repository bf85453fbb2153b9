// Reads and writes the state of a vCPU as bytes: first the declared fields of struct vcpu_state,
// then the parts whose size depends on the host: the XSAVE area, the MSRs and any nested state.
#include <errno.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "base/state.h"
#include "vmm/cpu/vcpu_state.h"

#define FIELD(kind, member) STATE_FIELD(kind, struct vcpu_state, member)
#define ARRAY(kind, member) STATE_ARRAY(kind, struct vcpu_state, member)

#define SEGMENT(name)                                                                              \
    FIELD(STATE_U64, sregs.name.base), FIELD(STATE_U32, sregs.name.limit),                         \
        FIELD(STATE_U16, sregs.name.selector), FIELD(STATE_U8, sregs.name.type),                   \
        FIELD(STATE_U8, sregs.name.present), FIELD(STATE_U8, sregs.name.dpl),                      \
        FIELD(STATE_U8, sregs.name.db), FIELD(STATE_U8, sregs.name.s),                             \
        FIELD(STATE_U8, sregs.name.l), FIELD(STATE_U8, sregs.name.g),                              \
        FIELD(STATE_U8, sregs.name.avl), FIELD(STATE_U8, sregs.name.unusable)

static const struct state_field fields[] = {
    FIELD(STATE_U64, regs.rax),
    FIELD(STATE_U64, regs.rbx),
    FIELD(STATE_U64, regs.rcx),
    FIELD(STATE_U64, regs.rdx),
    FIELD(STATE_U64, regs.rsi),
    FIELD(STATE_U64, regs.rdi),
    FIELD(STATE_U64, regs.rsp),
    FIELD(STATE_U64, regs.rbp),
    FIELD(STATE_U64, regs.r8),
    FIELD(STATE_U64, regs.r9),
    FIELD(STATE_U64, regs.r10),
    FIELD(STATE_U64, regs.r11),
    FIELD(STATE_U64, regs.r12),
    FIELD(STATE_U64, regs.r13),
    FIELD(STATE_U64, regs.r14),
    FIELD(STATE_U64, regs.r15),
    FIELD(STATE_U64, regs.rip),
    FIELD(STATE_U64, regs.rflags),
    SEGMENT(cs),
    SEGMENT(ds),
    SEGMENT(es),
    SEGMENT(fs),
    SEGMENT(gs),
    SEGMENT(ss),
    SEGMENT(tr),
    SEGMENT(ldt),
    FIELD(STATE_U64, sregs.gdt.base),
    FIELD(STATE_U16, sregs.gdt.limit),
    FIELD(STATE_U64, sregs.idt.base),
    FIELD(STATE_U16, sregs.idt.limit),
    FIELD(STATE_U64, sregs.cr0),
    FIELD(STATE_U64, sregs.cr2),
    FIELD(STATE_U64, sregs.cr3),
    FIELD(STATE_U64, sregs.cr4),
    FIELD(STATE_U64, sregs.cr8),
    FIELD(STATE_U64, sregs.efer),
    FIELD(STATE_U64, sregs.apic_base),
    ARRAY(STATE_U64, sregs.interrupt_bitmap),
    FIELD(STATE_U32, xcrs.nr_xcrs),
    FIELD(STATE_U32, xcrs.flags),
    FIELD(STATE_U32, xcrs.xcrs[0].xcr),
    FIELD(STATE_U64, xcrs.xcrs[0].value),
    ARRAY(STATE_U8, lapic.regs),
    FIELD(STATE_U8, events.exception.injected),
    FIELD(STATE_U8, events.exception.nr),
    FIELD(STATE_U8, events.exception.has_error_code),
    FIELD(STATE_U8, events.exception.pending),
    FIELD(STATE_U32, events.exception.error_code),
    FIELD(STATE_U8, events.interrupt.injected),
    FIELD(STATE_U8, events.interrupt.nr),
    FIELD(STATE_U8, events.interrupt.soft),
    FIELD(STATE_U8, events.interrupt.shadow),
    FIELD(STATE_U8, events.nmi.injected),
    FIELD(STATE_U8, events.nmi.pending),
    FIELD(STATE_U8, events.nmi.masked),
    FIELD(STATE_U32, events.sipi_vector),
    FIELD(STATE_U32, events.flags),
    FIELD(STATE_U8, events.exception_has_payload),
    FIELD(STATE_U64, events.exception_payload),
    ARRAY(STATE_U64, debug.db),
    FIELD(STATE_U64, debug.dr6),
    FIELD(STATE_U64, debug.dr7),
    FIELD(STATE_U64, debug.flags),
    FIELD(STATE_U32, mp.mp_state),
    {.name = "withheld_ns", // the former name of steal time; it is in stored states
     .type = STATE_U64,
     .offset = offsetof(struct vcpu_state, steal_ns),
     .count = 1,
     .since = 1,
     .optional = true},
    {0},
};

static const struct state_section section = {"vcpu", 1, fields};

// Limits for the sizes that a stream may claim. They are far above those of any processor.
enum { XSAVE_LIMIT = 1 << 20, MSRS_LIMIT = 4096, NESTED_LIMIT = 1 << 16 };

// Whether the register has its initial value 0, for memory type ranges and machine check banks.
// Such registers are not saved, because earlier versions cannot set more than 256 registers.
static bool is_initial(const struct kvm_msr_entry *msr)
{
    return msr->data == 0 && ((msr->index >= 0x200 && msr->index <= 0x26f) ||
                              (msr->index >= 0x400 && msr->index <= 0x47f));
}

void vcpu_state_save(const struct vcpu_state *state, size_t xsave_size, struct byte_writer *w)
{
    state_section_save(&section, state, w);
    byte_writer_blob(w, state->xsave, xsave_size);
    uint32_t count = 0;
    for (uint32_t i = 0; i < state->msrs->nmsrs; i++)
        count += !is_initial(&state->msrs->entries[i]);
    byte_writer_u32(w, count);
    for (uint32_t i = 0; i < state->msrs->nmsrs; i++) {
        if (is_initial(&state->msrs->entries[i]))
            continue;
        byte_writer_u32(w, state->msrs->entries[i].index);
        byte_writer_u64(w, state->msrs->entries[i].data);
    }
    if (state->nested)
        byte_writer_blob(w, state->nested, state->nested->size);
}

static int load_xsave(struct vcpu_state *state, size_t xsave_size, struct byte_reader *reader,
                      struct error *err)
{
    size_t length;
    const uint8_t *bytes = byte_reader_blob(reader, XSAVE_LIMIT, &length);
    if (!bytes)
        return error_set(err, EPROTO, "the XSAVE area is truncated");
    // Zeroes at the end of a larger area belong to components that this host doesn't support but
    // the guest never used.
    for (size_t i = xsave_size; i < length; i++)
        if (bytes[i])
            return error_set(err, ENOTSUP,
                             "the XSAVE area is too large for this host (%zu bytes, maximum: %zu)",
                             length, xsave_size);
    state->xsave = calloc(1, xsave_size);
    if (!state->xsave)
        return error_set_errno(err, ENOMEM, "cannot load the XSAVE area");
    memcpy(state->xsave, bytes, length < xsave_size ? length : xsave_size);
    return 0;
}

static int load_msrs(struct vcpu_state *state, struct byte_reader *reader, struct error *err)
{
    uint32_t count = byte_reader_u32(reader);
    if (reader->failed || count > MSRS_LIMIT)
        return error_set(err, EPROTO, "the MSR list is truncated or too long");
    state->msrs = calloc(1, sizeof(*state->msrs) + count * sizeof(state->msrs->entries[0]));
    if (!state->msrs)
        return error_set_errno(err, ENOMEM, "cannot load MSRs");
    state->msrs->nmsrs = count;
    for (uint32_t i = 0; i < count; i++) {
        state->msrs->entries[i].index = byte_reader_u32(reader);
        state->msrs->entries[i].data = byte_reader_u64(reader);
    }
    return reader->failed ? error_set(err, EPROTO, "the MSR list is truncated") : 0;
}

// KVM validates the contents, but reads as many bytes as their header claims.
static int vcpu_state_load_nested(struct vcpu_state *state, struct byte_reader *reader,
                                  struct error *err)
{
    size_t length;
    const uint8_t *bytes = byte_reader_blob(reader, NESTED_LIMIT, &length);
    if (!bytes || length < sizeof(*state->nested))
        return error_set(err, EPROTO, "the nested state is truncated or too long");
    state->nested = malloc(length);
    if (!state->nested)
        return error_set_errno(err, ENOMEM, "cannot load the nested state");
    memcpy(state->nested, bytes, length);
    return state->nested->size == length
               ? 0
               : error_set(err, EPROTO, "the nested state has an invalid size");
}

int vcpu_state_load(struct vcpu_state *state, size_t xsave_size, struct byte_reader *reader,
                    struct error *err)
{
    vcpu_state_free(state);
    int r = state_section_load(&section, state, reader, err);
    if (r == 0 && state->xcrs.nr_xcrs > 1)
        r = error_set(err, EPROTO,
                      "the vCPU has %u extended control registers, but only 1 is supported",
                      state->xcrs.nr_xcrs);
    if (r == 0)
        r = load_xsave(state, xsave_size, reader, err);
    if (r == 0)
        r = load_msrs(state, reader, err);
    if (r == 0 && byte_reader_left(reader))
        r = vcpu_state_load_nested(state, reader, err);
    if (r < 0)
        vcpu_state_free(state);
    return r;
}
