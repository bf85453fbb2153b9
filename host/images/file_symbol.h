// Makes files of the source tree part of the program. The assembler includes them, so
// host/images/module.mk names them as prerequisites.
#pragma once

// Defines `symbol`, a string with the text of the file. Declare it as extern const char symbol[].
#define FILE_SYMBOL(symbol, path)                                                                  \
    __asm__(".section .rodata\n" symbol ":\n.incbin \"" path "\"\n.byte 0\n.previous\n")
