// Prints docs/reference/libvirt.md.

#include "programs/libvirt/procedures.h"

int main(void)
{
    libvirt_procedures_print(stdout);
    return 0;
}
