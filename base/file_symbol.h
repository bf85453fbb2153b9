// Embeds files of the source tree in the program. The assembler includes them, so the directory's
// module.mk names them as prerequisites.
#pragma once

// Defines `symbol`, a string with the text of the file. Declare it as extern const char symbol[].
// For binary files, symbol_end is the address after the last byte.
#define FILE_SYMBOL(symbol, path)                                                                  \
    __asm__(".section .rodata\n" symbol ":\n.incbin \"" path "\"\n" symbol                         \
            "_end:\n.byte 0\n.previous\n")
