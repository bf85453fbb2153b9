// Names the flags that ferry refuses by the options of virsh that set them.
#pragma once

#include <stddef.h>
#include <stdint.h>

// Writes a list such as "--compressed, 0x400000" to `list`. `procedure` is a name without "vir".
void libvirt_flags_format(const char *procedure, uint32_t flags, char *list, size_t size);
