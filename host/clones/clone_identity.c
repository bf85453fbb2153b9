#include "host/clones/clone_identity.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "host/guest/guest_identity.h"
#include "host/guest/guest_requests.h"
#include "host/machines/login.h"
#include "host/machines/next_start.h"
#include "vmm/helpers/port_forward.h"

int clone_identity_check(const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < config->net_count; i++) {
        const struct net_config *net = &config->nets[i];
        if (net->kind == NET_TAP || net->kind == NET_SOCKET)
            return error_set(
                err, ENOTSUP,
                "net%u is connected to %s '%s', which can't be shared between machines. Use a "
                "named network (ferry net create) or `--net user` instead",
                net->number, net->kind == NET_TAP ? "tap" : "socket", net->interface);
    }
    return 0;
}

// A clone's guest uses the original's addresses at first. The network's filter drops those frames,
// unless the NIC is a router's.
static void clone_identity_renew_nic(struct net_config *net, json_t *notes)
{
    if (!port_forwards_cover(NULL, net->forwards))
        json_array_append_new(
            notes, json_sprintf("clones don't inherit published ports on net%u", net->number));
    if (net->rules.address)
        json_array_append_new(
            notes,
            json_sprintf("clones don't inherit the static IP address on net%u", net->number));
    if (net->rules.is_router)
        json_array_append_new(notes,
                              json_sprintf("clones don't act as routers on net%u", net->number));
    free(net->forwards);
    net->forwards = NULL;
    net->rules.is_router = false;
    machine_config_forget_addresses(net);
}

int clone_identity_renew(struct machine_config *config, const char *name, json_t *notes,
                         struct error *err)
{
    snprintf(config->name, sizeof(config->name), "%s", name);
    config->temporary = false;
    for (unsigned i = 0; i < config->net_count; i++)
        clone_identity_renew_nic(&config->nets[i], notes);
    login_drop_credentials(config);
    if (uuid_generate_random(&config->uuid) != 0)
        return error_set(err, EIO, "cannot generate a random UUID");
    machine_config_choose_macs(config);
    if (!config->vsock.socket)
        return 0;
    json_auto_t *socket = json_sprintf("%s.%s", config->vsock.socket, name);
    json_array_append_new(
        notes, json_sprintf("each clone's vsock socket is %s.NAME", config->vsock.socket));
    return socket ? machine_config_set_text(&config->vsock.socket, json_string_value(socket), err)
                  : error_set(err, ENOMEM, "out of memory");
}

// Removes from a configuration of the original what no clone gets.
static int clone_identity_strip(struct machine_config *stripped, const struct machine_config *from,
                                const char *name, struct error *err)
{
    int r = machine_config_copy(stripped, from, err);
    if (!r)
        r = clone_identity_renew(stripped, name, NULL, err);
    for (unsigned i = 0; i < stripped->net_count; i++)
        machine_config_forget_addresses(&stripped->nets[i]);
    return r;
}

int clone_identity_describe_next(struct machine_config *next, const struct machine_config *clone,
                                 const struct machine_config *original_now,
                                 const struct machine_config *original_next, struct error *err)
{
    auto_config struct machine_config now = {0}, later = {0};
    int r = clone_identity_strip(&now, original_now, clone->name, err);
    if (r)
        return r;
    r = clone_identity_strip(&later, original_next, clone->name, err);
    if (r)
        return r;
    r = next_start_merge_on_host(next, clone, &now, &later, err);
    // A NIC keeps the clone's port for `ferry ssh`, even if its other settings change.
    for (unsigned i = 0; i < next->net_count && !r; i++) {
        const struct net_config *own = machine_config_find_net(clone, next->nets[i].number);
        if (own && own->kind == next->nets[i].kind)
            r = machine_config_set_text(&next->nets[i].forwards, own->forwards, err);
    }
    return r;
}

int clone_identity_await_boot(struct guest_client *guest, void (*note)(const char *text),
                              struct error *err)
{
    enum { QUIET_MS = 2000, LIMIT_MINUTES = 10 };
    struct guest_channel *session;
    int r = guest_watch_boot(guest, &session, err);
    if (r)
        return r;
    session->deadline_ns = clock_monotonic_ns() + NSEC_PER_SEC * 60 * LIMIT_MINUTES;
    session->silence_ms = QUIET_MS;
    r = guest_message_expect(session, GUEST_MESSAGE_DONE, err);
    if (r == -ETIMEDOUT) {
        if (note)
            note("waiting for cloud-init to finish");
        *err = (struct error){0};
        session->silence_ms = -1;
        r = guest_message_expect(session, GUEST_MESSAGE_DONE, err);
    }
    if (r == -ETIMEDOUT)
        return error_set(
            err, ETIMEDOUT,
            "cloud-init didn't finish within %d minutes. Try again later, or use --disks-only",
            LIMIT_MINUTES);
    return guest_client_explain(guest, r, err);
}

int clone_identity_send(struct guest_client *guest, const struct machine_config *config,
                        const struct machine_config *original, const json_t *login,
                        struct error *err)
{
    const struct guest_identity identity = {
        .clone = config,
        .original = original,
        .host_key = json_string_value(json_object_get(login, "host_key")),
        .public_host_key = json_string_value(json_object_get(login, "public_host_key")),
        .login_key = json_string_value(json_object_get(login, "key"))};
    return guest_identity_set(guest, &identity, err);
}

int clone_identity_give(const struct runtime_dir *dir, const char *name,
                        const struct machine_config *config, const struct machine_config *original,
                        const json_t *login, struct error *err)
{
    struct guest_client *guest = NULL;
    int r = config->guest_program ? guest_client_open(&guest, dir, name, err) : 0;
    if (!r && (!guest || !guest_client_state(guest).program_runs))
        r = error_set(err, ENOTCONN, "the guest agent isn't running");
    // The random numbers can't wait.
    if (!r)
        r = guest_reseed(guest, err) ?: clone_identity_await_boot(guest, NULL, err) ?: clone_identity_send(guest, config, original, login, err);
    guest_client_close(guest);
    return r ? error_prefix(err, "cannot set the guest's identity") : 0;
}
