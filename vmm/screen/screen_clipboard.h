// The clipboard that a guest shares with the viewers of its screen, through spice-vdagent
// (devices/screen/vdagent.h). Main thread only.
//
// It takes memory only while an agent has the port open. Then that is 256 KiB at most.
#pragma once

#include <uv.h>

#include "devices/screen/vdagent.h"
#include "vmm/machine.h"

// The owner sets the first four members, and the others to zero. It initializes and closes `pause`.
struct screen_clipboard {
    struct machine *machine;
    void (*copied)(void *opaque); // the guest has copied a text
    void *opaque;
    uv_timer_t pause;
    struct vdagent *agent;
};

// Call it on MACHINE_EVENT_SCREEN, and when the machine runs again.
void screen_clipboard_serve(struct screen_clipboard *clipboard);
// Does nothing while no agent runs.
void screen_clipboard_offer(struct screen_clipboard *clipboard, const char *text, size_t length);
// Returns the guest's last text, or NULL. It is valid until the loop runs.
const struct clipboard_text *screen_clipboard_text(const struct screen_clipboard *clipboard);
// Forgets the agent and both texts.
void screen_clipboard_clear(struct screen_clipboard *clipboard);
