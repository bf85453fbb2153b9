#include "host/guest/machine_freeze.h"

#include <stdio.h>
#include <string.h>

#include "base/text/message.h"
#include "base/text/phrases.h"
#include "host/guest/guest_requests.h"
#include "host/machines/machine_client.h"

enum {
    FREEZE_MS = 20000, // the guest writes its caches to its disks meanwhile
    STATUS_MS = 10000,
};

const char *const freeze_choice_names[] = {"auto", "on", "off", NULL};

// ---- the route to a machine of this host ----

static int freeze_local_connect_agent(struct machine_freeze *freeze, bool thaw, struct error *err)
{
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, freeze->runtime_dir, err);
    if (r)
        return r;
    r = machine_client_connect_agent(&dir, freeze->machine, thaw, FREEZE_MS, &freeze->agent, err);
    runtime_dir_close(&dir);
    return r;
}

static int freeze_local_connect_program(struct machine_freeze *freeze, struct error *err)
{
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, freeze->runtime_dir, err);
    if (r)
        return r;
    r = guest_client_open(&freeze->guest, &dir, freeze->machine, err);
    runtime_dir_close(&dir);
    return r;
}

static bool freeze_local_program_can_answer(const struct machine_freeze *freeze)
{
    struct runtime_dir dir;
    struct error ignored = {0};
    json_auto_t *summary = NULL;
    if (runtime_dir_open(&dir, freeze->runtime_dir, &ignored) != 0)
        return false;
    machine_client_call(&dir, freeze->machine, "query", &summary, &ignored);
    runtime_dir_close(&dir);
    return guest_program_can_answer(summary);
}

static void freeze_local_disconnect(struct machine_freeze *freeze)
{
    agent_client_close(freeze->agent);
    guest_client_close(freeze->guest);
}

static const struct freeze_route local_route = {
    .connect_agent = freeze_local_connect_agent,
    .connect_program = freeze_local_connect_program,
    .program_can_answer = freeze_local_program_can_answer,
    .disconnect = freeze_local_disconnect,
};

// ---- freezing and thawing ----

static const struct freeze_route *machine_freeze_route(const struct machine_freeze *freeze)
{
    return freeze->route ? freeze->route : &local_route;
}

static void machine_freeze_disconnect(struct machine_freeze *freeze)
{
    machine_freeze_route(freeze)->disconnect(freeze);
    freeze->agent = NULL;
    freeze->guest = NULL;
    freeze->session = NULL;
}

static int machine_freeze_try(struct machine_freeze *freeze, struct error *err)
{
    const struct freeze_route *route = machine_freeze_route(freeze);
    int r = route->connect_agent(freeze, true, err);
    if (!r)
        return agent_client_call(freeze->agent, "guest-fsfreeze-freeze", NULL, FREEZE_MS, NULL,
                                 err);
    // After a timeout, another client has the agent, and may thaw at any time.
    if (r == -ETIMEDOUT || !route->program_can_answer(freeze))
        return r;
    *err = (struct error){0};
    r = route->connect_program(freeze, err);
    return r ? r : guest_freeze(freeze->guest, FREEZE_MS, &freeze->session, err);
}

int machine_freeze_begin(struct machine_freeze *freeze, struct error *err)
{
    struct error why = {0};
    if (!freeze || freeze->choice == FREEZE_OFF || machine_freeze_try(freeze, &why) == 0)
        return 0;
    machine_freeze_disconnect(freeze);
    if (freeze->choice != FREEZE_ON)
        return 0;
    *err = why;
    return error_prefix(err, "cannot " PHRASE_FREEZE);
}

static void machine_freeze_end_program(struct machine_freeze *freeze)
{
    struct error err = {0};
    // A paused guest thaws when it continues.
    if (machine_freeze_route(freeze)->program_can_answer(freeze) &&
        guest_thaw(freeze->guest, freeze->session, &err) != 0)
        message_print("warning: cannot thaw the guest's file systems: %s\n", err.message);
    machine_freeze_disconnect(freeze);
}

// The machine thaws the file systems when the connection ends, before it serves the next one.
static void machine_freeze_end_agent(struct machine_freeze *freeze)
{
    struct error err = {0};
    json_auto_t *status = NULL;
    machine_freeze_disconnect(freeze);
    int r = machine_freeze_route(freeze)->connect_agent(freeze, false, &err);
    if (!r)
        r = agent_client_call(freeze->agent, "guest-fsfreeze-status", NULL, STATUS_MS, &status,
                              &err);
    machine_freeze_disconnect(freeze);
    const char *text = json_string_value(status);
    if (!text || strcmp(text, "thawed") != 0)
        fprintf(stderr,
                "warning: the guest's file systems may still be frozen%s%s. If the guest hangs, "
                "run: ferry reset %s\n",
                r ? ": " : "", r ? err.message : "", freeze->machine);
}

void machine_freeze_end(struct machine_freeze *freeze)
{
    if (freeze && freeze->guest)
        machine_freeze_end_program(freeze);
    else if (freeze && freeze->agent)
        machine_freeze_end_agent(freeze);
}
