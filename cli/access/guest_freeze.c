#include "cli/access/guest_freeze.h"

#include <stdio.h>
#include <string.h>

#include "host/guest/machine_freeze.h"

const char *const freeze_choice_names[] = {"auto", "on", "off", NULL};

static int guest_freeze_by_program(struct guest_freeze *freeze, struct error *err)
{
    *err = (struct error){0};
    int r = guest_access_open(&freeze->guest, freeze->common, freeze->machine, err);
    if (!r)
        r = guest_freeze(freeze->guest.client, MACHINE_FREEZE_MS, &freeze->session, err);
    if (r)
        guest_access_close(&freeze->guest);
    return r;
}

int guest_freeze_begin(struct guest_freeze *freeze, struct error *err)
{
    struct error ignored = {0};
    struct error *why = freeze->choice == FREEZE_ON ? err : &ignored;
    if (freeze->choice == FREEZE_OFF)
        return 0;
    int r = agent_link_open(&freeze->agent, freeze->common, freeze->machine, true, why);
    if (r == 0)
        r = agent_client_call(freeze->agent.client, "guest-fsfreeze-freeze", NULL,
                              MACHINE_FREEZE_MS, NULL, why);
    else if (r != -ETIMEDOUT && guest_access_is_possible(freeze->common, freeze->machine))
        r = guest_freeze_by_program(freeze, why);
    if (r == 0)
        return 0;
    agent_link_close(&freeze->agent);
    return freeze->choice == FREEZE_ON ? error_prefix(err, "freezing the file systems") : 0;
}

// Closing the connection makes the machine thaw the file systems.
void guest_freeze_end(struct guest_freeze *freeze)
{
    struct error err = {0};
    json_auto_t *status = NULL;
    // A paused guest thaws when it continues.
    if (freeze->guest.client && guest_access_is_possible(freeze->common, freeze->machine) &&
        guest_thaw(freeze->guest.client, freeze->session, &err) != 0)
        fprintf(stderr, "warning: thawing the guest's file systems: %s\n", err.message);
    guest_access_close(&freeze->guest);
    if (!freeze->agent.client)
        return;
    agent_link_close(&freeze->agent);
    int r = agent_link_call(freeze->common, freeze->machine, "guest-fsfreeze-status", NULL,
                            AGENT_ANSWER_MS, &status, &err);
    const char *text = json_string_value(status);
    if (r || !text || strcmp(text, "thawed") != 0)
        fprintf(stderr,
                "warning: the guest's file systems may still be frozen%s%s (try `ferry reset "
                "%s` if it hangs)\n",
                r ? ": " : "", r ? err.message : "", freeze->machine);
}
