// Reports unexpected exceptions and stops the machine.
#pragma once

#include <stdint.h>

// The stack frame that the stub pushes, lowest address first.
struct exception_frame {
    uint64_t cr2, r15, r14, r13, r12, r11, r10, r9, r8, rbp, rdi, rsi, rdx, rcx, rbx, rax;
    uint64_t vector, error;
    uint64_t rip, cs, rflags, rsp, ss;
};

// Fills the IDT. Each vector leads to its stub. Only the gate can be called from CPL 3.
void exception_table_fill(void);

// The stub calls this function in ring 0.
void exception_report(const struct exception_frame *frame);
