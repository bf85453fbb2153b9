#include "vmm/firmware.h"

#include <stddef.h>
#include <string.h>

const char *const firmware_names[] = {
    [FIRMWARE_NONE] = "none", [FIRMWARE_UEFI] = "uefi", [FIRMWARE_BIOS] = "bios", NULL};

enum firmware firmware_find(const char *name)
{
    for (int i = 0; name && firmware_names[i]; i++)
        if (strcmp(name, firmware_names[i]) == 0)
            return (enum firmware)i;
    return FIRMWARE_NONE;
}
