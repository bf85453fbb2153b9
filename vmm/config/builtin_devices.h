// The table of built-in devices: the PCI devices of which a machine has at most one. It makes each
// device's constants, its member of struct machine_config, its key in the configuration's JSON, its
// PCI slot, and the call that creates it. CONTRIBUTING.md has the recipe for a new device.
#pragma once

#include <stdbool.h>

// When a configuration has a device's key.
enum builtin_key {
    BUILTIN_KEY_ALWAYS,
    BUILTIN_KEY_IF_ON, // so versions that don't know the device accept all other configurations
};

// SETTING(NAME, position, id, create, key, default, enum builtin_key) is a device that a boolean of
// the configuration switches on. It defines BUILTIN_NAME, CONFIG_NAME, and `bool key` in the
// struct. Tenants and other hosts may set the boolean, so the device must open nothing of the host.
// OTHER(NAME, position, id, create, member) is a device that exists if another member is set.
//
// Devices get their slots, are created and are saved in the order of their positions. The JSON has
// the order of the rows. Positions and defaults never change, because guests and snapshots depend
// on them. So a new device takes the next position, and is off by default.
//
// `create` has the type of virtio_rng_create(), and needs no declaration elsewhere.
// clang-format off
#define BUILTIN_DEVICE_TABLE(SETTING, OTHER)                                                                      \
    SETTING(VIRTIO_CONSOLE, 0, "console0",   machine_console_create, virtio_console, true,  BUILTIN_KEY_ALWAYS)   \
    SETTING(GUEST_AGENT,    3, "agent0",     machine_agent_create,   guest_agent,    false, BUILTIN_KEY_IF_ON)    \
    SETTING(GUEST_PROGRAM,  4, "guest0",     machine_guest_create,   guest_program,  false, BUILTIN_KEY_IF_ON)    \
    SETTING(RNG,            1, "rng0",       virtio_rng_create,      rng,            true,  BUILTIN_KEY_ALWAYS)   \
    SETTING(BALLOON,        2, "balloon0",   machine_balloon_create, balloon,        false, BUILTIN_KEY_ALWAYS)   \
    SETTING(SCREEN,         5, "gpu0",       machine_screen_create,  screen,         false, BUILTIN_KEY_IF_ON)    \
    OTHER(KEYBOARD,         6, "keyboard0",  NULL,                   screen) /* the screen creates these three */ \
    OTHER(TABLET,           7, "tablet0",    NULL,                   screen)                                      \
    OTHER(CLIPBOARD,        8, "clipboard0", NULL,                   screen)                                      \
    OTHER(VSOCK,            9, "vsock0",     machine_vsock_create,   vsock.socket)

#define BUILTIN_SKIP(...)
#define BUILTIN_POSITION(name, position, ...) BUILTIN_##name = (position),
#define BUILTIN_COUNT(name, ...) BUILTIN_ROW_##name,

enum builtin_device { BUILTIN_DEVICE_TABLE(BUILTIN_POSITION, BUILTIN_POSITION) };
enum { BUILTIN_DEVICE_TABLE(BUILTIN_COUNT, BUILTIN_COUNT) BUILTIN_DEVICES };
// clang-format on
