#include "programs/ferry/guest/guest_access.h"

#include <stdio.h>

#include "base/json_fields.h"
#include "host/machines/running_machine.h"
#include "programs/ferry/guest/stop_signals.h"

static void guest_access_close_link(struct guest_access *access)
{
    if (access->has_link)
        machine_link_close(&access->link);
    access->has_link = false;
}

static int guest_access_dial(void *opaque, struct error *err)
{
    struct guest_access *access = opaque;
    struct machine_link *link = &access->link;
    guest_access_close_link(access);
    int r = machine_link_open(link, access->common, access->machine, err);
    if (r)
        return error_is(err, "not-found") ? -ESRCH : r;
    access->has_link = true;
    memcpy(access->machine, link->uuid, sizeof(link->uuid));
    const int fd = guest_client_dial_proxy(link->client, err);
    link->client = NULL;
    return fd;
}

int guest_access_open(struct guest_access *access, const struct common_options *common,
                      const char *name, struct error *err)
{
    struct runtime_dir dir;
    int r;
    *access = (struct guest_access){.common = common};
    snprintf(access->machine, sizeof(access->machine), "%s", name);
    if (common->in_cluster) {
        r = guest_client_open_dialing(&access->client, guest_access_dial, access, err);
    } else {
        r = runtime_dir_open(&dir, common->runtime_dir, err);
        if (!r) {
            r = guest_client_open(&access->client, &dir, name, err);
            runtime_dir_close(&dir);
        }
    }
    if (r)
        guest_access_close(access);
    else
        guest_client_limit(access->client, stop_signals_fd(), UINT64_MAX);
    return r;
}

int guest_access_confine(const struct common_options *common, unsigned calls, struct error *err)
{
    // After a migration, the client finds the machine anew, by ferryd or the cluster's
    // certificates.
    if (common->in_cluster)
        calls |= GUEST_ACCESS_CALLS;
    int r = refused_calls_enter(calls);
    if (r == -ENOSYS) // such a kernel runs machines only with --sandbox off
        return 0;
    return r ? error_set_errno(err, -r, "cannot install the seccomp filter") : 0;
}

void guest_access_close(struct guest_access *access)
{
    guest_client_close(access->client);
    access->client = NULL;
    guest_access_close_link(access);
}

json_t *guest_access_query(const struct common_options *common, const char *name)
{
    struct error ignored = {0};
    struct machine_link link;
    json_t *summary = NULL;
    if (machine_link_open(&link, common, name, &ignored))
        return NULL;
    machine_link_call(&link, "query", NULL, &summary, &ignored);
    machine_link_close(&link);
    return summary;
}

int guest_access_refuse_paused(const json_t *summary, const char *name, struct error *err)
{
    if (strcmp(json_field_text(summary, "state"), "paused") != 0)
        return 0;
    if (json_field_flag(summary, "guest_panicked"))
        return error_set(
            err, EBUSY,
            "'%s' is paused because its kernel panicked. To see why, run: ferry logs %s", name,
            name);
    return error_set(err, EBUSY, "'%s' is paused. To resume it, run: ferry resume %s", name, name);
}

int guest_access_read_shares(const struct common_options *common, const char *name,
                             struct machine_config *config, struct error *err)
{
    struct machine_link link;
    if (common->in_cluster) // such machines have none
        return 0;
    int r = machine_link_open(&link, common, name, err);
    if (r)
        return r;
    r = running_machine_describe(link.client, common->runtime_dir, name, config,
                                 &(struct unknown_devices){0}, err);
    machine_link_close(&link);
    return r;
}

bool guest_access_is_possible(const struct common_options *common, const char *name)
{
    json_auto_t *summary = guest_access_query(common, name);
    return guest_program_can_answer(summary);
}
