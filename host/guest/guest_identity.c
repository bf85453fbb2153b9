#include "host/guest/guest_identity.h"

#include <sys/param.h>

#include "base/clock.h"
#include "base/text/hex.h"
#include "devices/net/net_mac.h"
#include "host/guest/guest_requests.h"
#include "host/images/file_symbol.h"
#include "host/images/seed.h"

// The host sends the script, so that guests with an older program get its corrections.
FILE_SYMBOL("ferry_guest_identity", "guest/program/identity.sh");
extern const char ferry_guest_identity[];

#define SCRIPT_LIMIT_NS (300 * NSEC_PER_SEC)
enum { CARDS_SIZE = 2 * NET_MAC_TEXT_SIZE * MACHINE_NETS_LIMIT + 1 };

static void identity_list_cards(const struct guest_identity *identity, char cards[CARDS_SIZE])
{
    *cards = 0;
    for (unsigned i = 0; i < MIN(identity->clone->net_count, identity->original->net_count); i++) {
        char old[NET_MAC_TEXT_SIZE], new[NET_MAC_TEXT_SIZE];
        uint8_t mac[6];
        machine_config_net_mac(identity->original, i, mac);
        net_mac_format(mac, old);
        machine_config_net_mac(identity->clone, i, mac);
        net_mac_format(mac, new);
        if (identity->clone->nets[i].kind != NET_NONE && strcmp(old, new) != 0)
            cards += sprintf(cards, "%s=%s ", old, new);
    }
}

static int identity_await_script(struct guest_channel *session, struct error *err)
{
    const uint64_t deadline = clock_monotonic_ns() + SCRIPT_LIMIT_NS;
    struct guest_exit end;
    char output[300] = "";
    int r;
    session->deadline_ns = MIN(session->deadline_ns, deadline);
    while (!(r = guest_message_receive(session, err)) && session->type != GUEST_MESSAGE_EXIT) {
        const size_t used = strlen(output);
        snprintf(output + used, sizeof(output) - used, "%.*s", (int)session->body.length,
                 session->body.data);
    }
    if (!r)
        r = guest_exit_read(session, &end, err);
    if (r || !end.status)
        return r;
    for (char *newline; (newline = strchr(output, '\n'));)
        *newline = newline[1] ? ' ' : 0;
    return error_set(err, EREMOTEIO, "in the guest: %s (status %d)", output, end.status);
}

int guest_identity_set(struct guest_client *client, const struct guest_identity *identity,
                       struct error *err)
{
    const struct uuid *uuid = &identity->clone->uuid;
    char name[NAME_LIMIT + 1], text[UUID_TEXT_SIZE], id[UUID_TEXT_SIZE], cards[CARDS_SIZE];
    seed_make_host_name(identity->clone->name, name, sizeof(name));
    identity_list_cards(identity, cards);
    // Other users of the guest could read arguments, but not variables.
    const char *const variables[][2] = {
        {"NAME", name},
        {"UUID", uuid_format(uuid, text)},
        {"MACHINE_ID", hex_format(uuid->bytes, sizeof(uuid->bytes), id)},
        {"CARDS", cards},
        {"HOST_KEY", identity->host_key},
        {"PUBLIC_HOST_KEY", identity->public_host_key},
        {"LOGIN_KEY", identity->login_key}};
    enum { COUNT = sizeof(variables) / sizeof(variables[0]), VARIABLE_SIZE = 2048 };
    char lines[COUNT][VARIABLE_SIZE];
    const char *environment[COUNT + 1] = {0};
    for (size_t i = 0; i < COUNT; i++) {
        environment[i] = lines[i];
        if (snprintf(lines[i], VARIABLE_SIZE, "%s=%s", variables[i][0], variables[i][1] ?: "") >=
            VARIABLE_SIZE)
            return error_set(err, E2BIG, "an SSH key of the clone is too long");
    }
    const struct guest_command command = {
        .arguments = (const char *const[]){"sh", "-c", ferry_guest_identity, NULL},
        .environment = environment};
    struct guest_channel *session;
    int r = guest_reseed(client, err);
    if (r)
        return r;
    r = guest_command_start(client, &command, &session, err);
    return guest_client_explain(client, r ?: identity_await_script(session, err), err);
}
