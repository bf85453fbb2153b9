#include "vmm/firmware.h"

#include <stddef.h>

#include "base/text/name_list.h"

const char *const firmware_names[] = {
    [FIRMWARE_NONE] = "none", [FIRMWARE_UEFI] = "uefi", [FIRMWARE_BIOS] = "bios", NULL};

enum firmware firmware_find(const char *name)
{
    const int index = name_list_find(firmware_names, name);
    return index < 0 ? FIRMWARE_NONE : (enum firmware)index;
}
