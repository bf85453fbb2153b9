#include "host/guest/machine_freeze.h"

#include "host/guest/guest_requests.h"
#include "host/machines/machine_client.h"

int machine_freeze_begin(struct machine_freeze *freeze, const struct runtime_dir *dir,
                         const char *name, struct error *err)
{
    struct guest_channel *session;
    int r = machine_client_connect_agent(dir, name, true, MACHINE_FREEZE_MS, &freeze->agent, err);
    if (!r) {
        r = agent_client_call(freeze->agent, "guest-fsfreeze-freeze", NULL, MACHINE_FREEZE_MS, NULL,
                              err);
    } else if (r != -ETIMEDOUT) { // otherwise another client of the agent may thaw at any time
        struct error ignored = {0};
        json_auto_t *summary = NULL;
        machine_client_call(dir, name, "query", &summary, &ignored);
        if (guest_program_can_answer(summary)) {
            *err = (struct error){0};
            r = guest_client_open(&freeze->guest, dir, name, err)
                    ?: guest_freeze(freeze->guest, MACHINE_FREEZE_MS, &session, err);
        }
    }
    if (r)
        machine_freeze_end(freeze);
    return r;
}

void machine_freeze_end(struct machine_freeze *freeze)
{
    agent_client_close(freeze->agent);
    guest_client_close(freeze->guest);
    *freeze = (struct machine_freeze){0};
}
