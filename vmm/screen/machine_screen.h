// The screen of a machine, with its keyboard and pointer. Main thread only.
//
// Each has a device for firmware and one for operating systems. The screen shows the plain
// framebuffer, or the text mode of a BIOS, until the guest's driver uses the graphics card. Keys go
// to the PS/2 keyboard until a driver uses the virtio keyboard.
//
// All functions need a machine whose configuration has a screen.
#pragma once

#include "devices/screen/keys.h"
#include "devices/screen/ramfb.h"
#include "devices/screen/vga_text.h"
#include "vmm/machine.h"

// What the screen shows at one moment. Its rows can be read later, too.
struct machine_picture {
    struct picture_size size;
    // The graphics card reports changes by MACHINE_EVENT_SCREEN. The others don't.
    bool from_card, is_text;
    struct vga_text text;
    struct ramfb ramfb; // without a size if the guest shows nothing
};

void machine_screen_picture(struct machine *machine, struct machine_picture *picture);
// Copies picture->size.width pixels.
void machine_screen_read_row(struct machine *machine, const struct machine_picture *picture,
                             uint32_t y, uint32_t *row);
// Asks for one MACHINE_EVENT_SCREEN after the next change.
void machine_screen_watch(struct machine *machine);
// Asks for one MACHINE_EVENT_SCREEN now.
void machine_screen_notify(struct machine *machine);
// Returns the port of spice-vdagent, which reports by MACHINE_EVENT_SCREEN, too. NULL while the
// guest doesn't run, and also for a machine without a screen.
struct device *machine_screen_clipboard_port(struct machine *machine);
// Asks the guest for another size.
void machine_screen_resize(struct machine *machine, struct picture_size size);

// These send all or nothing. They return 0, -ENODEV if the guest doesn't run or doesn't use the
// device, or -EAGAIN if it has to read earlier input first.
int machine_screen_send_keys(struct machine *machine, const struct key_event *events,
                             unsigned count);
int machine_screen_send_pointer(struct machine *machine, uint16_t x, uint16_t y, unsigned buttons);
// Releases all keys that aren't in `keep`, and the buttons. Does nothing unless the guest runs.
// Returns false if the machine is frozen or the guest has unread input: call again later.
bool machine_screen_release(struct machine *machine, const struct key_set *keep, bool keep_buttons);
// Whether the guest has read all keys from the keyboard that it uses.
bool machine_screen_keys_are_taken(struct machine *machine);
// A BIOS takes keys immediately, and keeps only 15 for programs. Returns a mark that changes when
// it stores one, and 0 if none waits there.
unsigned machine_screen_bios_keys(struct machine *machine);
