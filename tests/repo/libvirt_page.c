// Prints docs/reference/libvirt.md.

#include "libvirt/procedures.h"

int main(void)
{
    libvirt_procedures_print(stdout);
    return 0;
}
