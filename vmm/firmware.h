// The kinds of firmware that start machines, and their names.
#pragma once

// What the first vCPU runs first. FIRMWARE_NONE: ferry loads the machine's kernel itself, or the
// choice is still to be made (firmware_choose() in vmm/boot/firmware_files.h).
enum firmware { FIRMWARE_NONE, FIRMWARE_UEFI, FIRMWARE_BIOS };
extern const char *const firmware_names[]; // "none", "uefi", "bios", NULL

// Returns FIRMWARE_NONE for unknown names and for NULL.
enum firmware firmware_find(const char *name);
