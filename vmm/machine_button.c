#include "vmm/machine_button.h"

#include <sys/param.h>

#include "base/clock.h"
#include "vmm/machine_internal.h"

enum button_reason machine_button_update(struct machine *m)
{
    struct machine_button *button = &m->button;
    const uint64_t now = clock_monotonic_ns();
    if (button->running_since)
        button->left_ns -= MIN(button->left_ns, now - button->running_since);
    button->running_since = m->state == MACHINE_RUNNING ? now : 0;
    return button->left_ns ? button->reason : BUTTON_NONE;
}

void machine_button_note(struct machine *m, enum button_reason reason)
{
    if (reason < machine_button_update(m) && reason != BUTTON_REBOOT)
        return;
    m->button.reason = reason;
    m->button.left_ns = BUTTON_EXPIRY_SECONDS * NSEC_PER_SEC;
}
