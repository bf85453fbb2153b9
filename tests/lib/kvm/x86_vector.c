// The instructions of SSE2 that the test guest is compiled to.
#include <emmintrin.h>

#include "tests/lib/kvm/x86_instruction.h"

enum { XSAVE_XMM = 160 };

static __m128i get_xmm(const struct vcpu *v, unsigned number)
{
    return _mm_load_si128((const __m128i *)(v->xsave + XSAVE_XMM + 16 * number));
}

static void set_xmm(struct vcpu *v, unsigned number, __m128i value)
{
    _mm_store_si128((__m128i *)(v->xsave + XSAVE_XMM + 16 * number), value);
}

static __m128i get_vector(struct instruction *i)
{
    if (i->mod == 3)
        return get_xmm(i->v, i->rm);
    uint64_t low = load(i->v, i->address, 8);
    return _mm_set_epi64x((long long)load(i->v, i->address + 8, 8), (long long)low);
}

static __m128i shift_bytes(__m128i a, unsigned count, bool left)
{
    uint8_t from[48] = {0};
    count = count > 16 ? 16 : count;
    _mm_storeu_si128((__m128i *)(from + 16), a);
    return _mm_loadu_si128((const __m128i *)(from + 16 + (left ? -(int)count : (int)count)));
}

static void vector_shift(struct instruction *i)
{
    fetch_operands(i, 1);
    unsigned count = (unsigned)fetch(i, 1);
    __m128i a = get_xmm(i->v, i->rm), by = _mm_cvtsi32_si128((int)count);
    switch ((i->opcode & 3) * 8 + (i->reg & 7)) {
    case 8 + 2:
        a = _mm_srl_epi16(a, by);
        break;
    case 8 + 4:
        a = _mm_sra_epi16(a, by);
        break;
    case 8 + 6:
        a = _mm_sll_epi16(a, by);
        break;
    case 16 + 2:
        a = _mm_srl_epi32(a, by);
        break;
    case 16 + 4:
        a = _mm_sra_epi32(a, by);
        break;
    case 16 + 6:
        a = _mm_sll_epi32(a, by);
        break;
    case 24 + 2:
        a = _mm_srl_epi64(a, by);
        break;
    case 24 + 3:
        a = shift_bytes(a, count, false);
        break;
    case 24 + 6:
        a = _mm_sll_epi64(a, by);
        break;
    case 24 + 7:
        a = shift_bytes(a, count, true);
        break;
    default:
        x86_leave(i->v, STOP_UNKNOWN);
    }
    set_xmm(i->v, i->rm, a);
}

// 70 PSHUFD and C6 SHUFPS: four words of 32 bits, chosen by an immediate.
static void shuffle(struct instruction *i)
{
    fetch_operands(i, 1);
    uint8_t order = (uint8_t)i->code[i->length];
    uint32_t a[4], b[4], result[4];
    _mm_storeu_si128((__m128i *)b, get_vector(i));
    _mm_storeu_si128((__m128i *)a, i->opcode == 0x70 ? _mm_loadu_si128((const __m128i *)b)
                                                     : get_xmm(i->v, i->reg));
    i->length++;
    for (int n = 0; n < 4; n++)
        result[n] = (n < 2 ? a : b)[order >> 2 * n & 3];
    set_xmm(i->v, i->reg, _mm_loadu_si128((const __m128i *)result));
}

static void vector_move(struct instruction *i, bool is_store)
{
    fetch_operands(i, 0);
    if (!is_store) {
        set_xmm(i->v, i->reg, get_vector(i));
        return;
    }
    __m128i a = get_xmm(i->v, i->reg);
    if (i->mod == 3) {
        set_xmm(i->v, i->rm, a);
        return;
    }
    store(i->v, i->address, 8, (uint64_t)_mm_cvtsi128_si64(a));
    store(i->v, i->address + 8, 8, (uint64_t)_mm_cvtsi128_si64(_mm_srli_si128(a, 8)));
}

// MOVD and MOVQ between vectors, registers and memory; MOVLPS, MOVHPS, MOVHLPS, MOVLHPS.
static void part_move(struct instruction *i)
{
    struct vcpu *v = i->v;
    unsigned size = i->rex & 8 ? 8 : 4;
    fetch_operands(i, 0);
    __m128i a = get_xmm(v, i->reg);
    uint64_t low = (uint64_t)_mm_cvtsi128_si64(a),
             high = (uint64_t)_mm_cvtsi128_si64(_mm_srli_si128(a, 8));
    bool from_vector = i->mod == 3;
    uint64_t other = 0, other_high = 0;
    if (from_vector) {
        __m128i b = get_xmm(v, i->rm);
        other = (uint64_t)_mm_cvtsi128_si64(b);
        other_high = (uint64_t)_mm_cvtsi128_si64(_mm_srli_si128(b, 8));
    }
    switch (i->opcode) {
    case 0x6e:
        low = get_operand(i, size), high = 0;
        break;
    case 0x7e:
        if (i->prefix_f3) {
            low = from_vector ? other : load(v, i->address, 8), high = 0;
            break;
        }
        set_operand(i, size, low);
        return;
    case 0xd6:
        if (from_vector)
            set_xmm(v, i->rm, _mm_set_epi64x(0, (long long)low));
        else
            store(v, i->address, 8, low);
        return;
    case 0x12:
        low = from_vector ? other_high : load(v, i->address, 8);
        break;
    case 0x16:
        high = from_vector ? other : load(v, i->address, 8);
        break;
    default: // 13, 17
        store(v, i->address, 8, i->opcode == 0x13 ? low : high);
        return;
    }
    set_xmm(v, i->reg, _mm_set_epi64x((long long)high, (long long)low));
}

static void vector_calculate(struct instruction *i)
{
    fetch_operands(i, 0);
    __m128i b = get_vector(i), a = get_xmm(i->v, i->reg), r;
    switch (i->opcode) {
#define VECTOR(code, function)                                                                     \
    case code:                                                                                     \
        r = function(a, b);                                                                        \
        break;
        VECTOR(0x54, _mm_and_si128)
        VECTOR(0x55, _mm_andnot_si128)
        VECTOR(0x56, _mm_or_si128)
        VECTOR(0x57, _mm_xor_si128)
        VECTOR(0x60, _mm_unpacklo_epi8)
        VECTOR(0x61, _mm_unpacklo_epi16)
        VECTOR(0x62, _mm_unpacklo_epi32)
        VECTOR(0x63, _mm_packs_epi16)
        VECTOR(0x67, _mm_packus_epi16)
        VECTOR(0x68, _mm_unpackhi_epi8)
        VECTOR(0x69, _mm_unpackhi_epi16)
        VECTOR(0x6a, _mm_unpackhi_epi32)
        VECTOR(0x6b, _mm_packs_epi32)
        VECTOR(0x6c, _mm_unpacklo_epi64)
        VECTOR(0x6d, _mm_unpackhi_epi64)
        VECTOR(0x74, _mm_cmpeq_epi8)
        VECTOR(0x75, _mm_cmpeq_epi16)
        VECTOR(0x76, _mm_cmpeq_epi32)
        VECTOR(0xd4, _mm_add_epi64)
        VECTOR(0xd5, _mm_mullo_epi16)
        VECTOR(0xdb, _mm_and_si128)
        VECTOR(0xdf, _mm_andnot_si128)
        VECTOR(0xeb, _mm_or_si128)
        VECTOR(0xef, _mm_xor_si128)
        VECTOR(0xf4, _mm_mul_epu32)
        VECTOR(0xf6, _mm_sad_epu8)
        VECTOR(0xf8, _mm_sub_epi8)
        VECTOR(0xf9, _mm_sub_epi16)
        VECTOR(0xfa, _mm_sub_epi32)
        VECTOR(0xfb, _mm_sub_epi64)
        VECTOR(0xfc, _mm_add_epi8)
        VECTOR(0xfd, _mm_add_epi16)
        VECTOR(0xfe, _mm_add_epi32)
#undef VECTOR
    default:
        x86_leave(i->v, STOP_UNKNOWN);
    }
    set_xmm(i->v, i->reg, r);
}

void x86_vector(struct instruction *i)
{
    switch (i->opcode) {
    case 0x10: // MOVUPS
    case 0x28: // MOVAPS
    case 0x6f: // MOVDQA, MOVDQU
        vector_move(i, false);
        break;
    case 0x11:
    case 0x29:
    case 0x2b: // MOVNTPS
    case 0x7f:
    case 0xe7: // MOVNTDQ
        vector_move(i, true);
        break;
    case 0x12:
    case 0x13:
    case 0x16:
    case 0x17:
    case 0x6e:
    case 0x7e:
    case 0xd6:
        part_move(i);
        break;
    case 0x70:
    case 0xc6:
        shuffle(i);
        break;
    case 0x71:
    case 0x72:
    case 0x73:
        vector_shift(i);
        break;
    default:
        vector_calculate(i);
    }
}
