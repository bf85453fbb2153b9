// processor: prints CPUID, which includes the XSAVE layout, XCR0, and each MSR that can be read.
#include "guest/lib/console.h"
#include "guest/lib/privileged.h"
#include "guest/tests/test.h"

static uint32_t processor_subleaves(uint32_t leaf)
{
    static const uint32_t indexed[] = {4,    7,    0xb,  0xf,  0x10, 0x12, 0x14,
                                       0x17, 0x18, 0x1d, 0x1e, 0x1f, 0x24, 0x8000001d};
    for (unsigned i = 0; i < sizeof(indexed) / sizeof(indexed[0]); i++)
        if (leaf == indexed[i])
            return 5;
    return leaf == 0xd ? 64 : 1;
}

static void processor_print_leaves(uint32_t first)
{
    uint32_t last = cpuid_read(first, 0).eax;
    for (uint32_t leaf = first; leaf <= last && leaf < first + 0x100; leaf++) {
        for (uint32_t subleaf = 0; subleaf < processor_subleaves(leaf); subleaf++) {
            struct cpuid_registers r = cpuid_read(leaf, subleaf);
            if (r.eax || r.ebx || r.ecx || r.edx)
                console_line("cpuid %x %x %x %x %x %x", leaf, subleaf, r.eax, r.ebx, r.ecx, r.edx);
        }
    }
}

// Neighbors with the same value share a line, because the serial port is slow.
static void processor_print_msrs(uint32_t first, uint32_t last)
{
    for (uint32_t index = first; index <= last; index++) {
        uint64_t value, next;
        uint32_t start = index;
        if (!msr_try_read(index, &value))
            continue;
        while (index < last && msr_try_read(index + 1, &next) && next == value)
            index++;
        console_line("msr %x %x %lx", start, index, value);
    }
}

bool test_processor(void)
{
    processor_print_leaves(0);
    processor_print_leaves(0x40000000);
    processor_print_leaves(0x80000000);
    if (cpuid_read(1, 0).ecx & 1 << 26)
        console_line("xcr0 %lx", xcr0_read());
    processor_print_msrs(0, 0xdff);
    processor_print_msrs(0x4b564d00, 0x4b564d0f);
    processor_print_msrs(0xc0000000, 0xc00003ff);
    processor_print_msrs(0xc0010000, 0xc00102ff);
    processor_print_msrs(0xc0011000, 0xc00110ff);
    return true;
}
