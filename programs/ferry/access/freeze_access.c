#include "programs/ferry/access/freeze_access.h"

// `freeze` is the first member of a struct freeze_access in all of these functions.

static int freeze_access_connect_agent(struct machine_freeze *freeze, bool thaw, struct error *err)
{
    struct freeze_access *access = (struct freeze_access *)freeze;
    int r = agent_link_open(&access->agent, access->common, freeze->machine, thaw, err);
    freeze->agent = access->agent.client;
    return r;
}

static int freeze_access_connect_program(struct machine_freeze *freeze, struct error *err)
{
    struct freeze_access *access = (struct freeze_access *)freeze;
    int r = guest_access_open(&access->guest, access->common, freeze->machine, err);
    freeze->guest = access->guest.client;
    return r;
}

static bool freeze_access_program_can_answer(const struct machine_freeze *freeze)
{
    const struct freeze_access *access = (const struct freeze_access *)freeze;
    return guest_access_is_possible(access->common, freeze->machine);
}

static void freeze_access_disconnect(struct machine_freeze *freeze)
{
    struct freeze_access *access = (struct freeze_access *)freeze;
    agent_link_close(&access->agent);
    guest_access_close(&access->guest);
}

static const struct freeze_route cluster_route = {
    .connect_agent = freeze_access_connect_agent,
    .connect_program = freeze_access_connect_program,
    .program_can_answer = freeze_access_program_can_answer,
    .disconnect = freeze_access_disconnect,
};

void freeze_access_init(struct freeze_access *access, const struct common_options *common,
                        const char *machine, enum freeze_choice choice)
{
    *access =
        (struct freeze_access){.freeze = {.choice = choice,
                                          .runtime_dir = common->runtime_dir,
                                          .machine = machine,
                                          .route = common->in_cluster ? &cluster_route : NULL},
                               .common = common};
}
