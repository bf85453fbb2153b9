#include "base/file_symbol.h"
#include "host/images/seed.h"

FILE_SYMBOL("ferry_guest_program", "guest/ferry-guest");
FILE_SYMBOL("ferry_guest_start", "programs/ferry-guest/start.sh");
extern const char ferry_guest_program[], ferry_guest_program_end[], ferry_guest_start[];

const void *seed_program(size_t *length)
{
    *length = (uintptr_t)ferry_guest_program_end - (uintptr_t)ferry_guest_program;
    return ferry_guest_program;
}

const char *seed_program_script(void)
{
    return ferry_guest_start;
}
