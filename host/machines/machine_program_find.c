// This is a file of its own, so that callers don't link the machine's code.
#include "host/machines/machine_program.h"

#include "base/process/own_program.h"

int machine_program_find(char path[PATH_MAX], struct error *err)
{
    return own_program_find(MACHINE_PROGRAM, "runs machines", path, err);
}
