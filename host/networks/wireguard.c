#include "host/networks/wireguard.h"

#include <arpa/inet.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "host/networks/network_links.h"

#define WG_PACKAGE "wireguard-tools"
#define WG(...)    ((const char *const[]){"wg", __VA_ARGS__, NULL})

bool wireguard_key_is_valid(const char *key)
{
    uint8_t bytes[WIREGUARD_KEY_SIZE];
    char again[WIREGUARD_KEY_SIZE];
    size_t length = strlen(key);
    if (length != WIREGUARD_KEY_SIZE - 1)
        return false;
    memcpy(bytes, key, sizeof(bytes));
    if (base64_decode(bytes, &length) != 0 || length != WIREGUARD_KEY_BYTES)
        return false;
    base64_encode(bytes, length, again);
    return strcmp(key, again) == 0;
}

char *wireguard_address(const char *host, char out[INET6_ADDRSTRLEN])
{
    uint8_t address[16] = {0xfe, 0x80};
    net_mac_derive(host, 0, address + 10);
    inet_ntop(AF_INET6, address, out, INET6_ADDRSTRLEN);
    return out;
}

static int wireguard_add_interface(const char *name, struct error *err)
{
    int r = program_check_installed("wg", WG_PACKAGE, err);
    if (r || if_nametoindex(name) || RUN_IP(err, "link", "add", name, "type", "wireguard") == 0)
        return r;
    return error_prefix(err, "cannot create a WireGuard interface");
}

int wireguard_check(struct error *err)
{
    char trial[IFNAMSIZ];
    if (if_nametoindex(WIREGUARD_INTERFACE))
        return 0;
    snprintf(trial, sizeof(trial), "ferry.%x", (unsigned)gettid());
    int r = wireguard_add_interface(trial, err);
    return r ? r : RUN_IP(err, "link", "delete", trial);
}

// Writes "" if the interface has no key.
static int wireguard_read_key(char key[WIREGUARD_KEY_SIZE], struct error *err)
{
    auto_free char *text = NULL;
    int r = run_program_within(WG("show", WIREGUARD_INTERFACE, "public-key"), WG_PACKAGE,
                               NETWORK_PROGRAM_MS, &text, err);
    snprintf(key, WIREGUARD_KEY_SIZE, "%s", r ? "" : text);
    if (!wireguard_key_is_valid(key))
        key[0] = 0;
    return r;
}

static int wireguard_configure(const char *text, struct error *err)
{
    return run_program_with_input(WG("addconf", WIREGUARD_INTERFACE, "/dev/stdin"), WG_PACKAGE,
                                  text, err);
}

static int wireguard_make_key(char key[WIREGUARD_KEY_SIZE], struct error *err)
{
    struct {
        uint8_t bytes[WIREGUARD_KEY_BYTES];
        char key[WIREGUARD_KEY_SIZE], text[128];
    } secret;
    int r = random_bytes(secret.bytes, sizeof(secret.bytes));
    if (r)
        return error_set_errno(err, -r, "cannot generate a WireGuard key");
    base64_encode(secret.bytes, sizeof(secret.bytes), secret.key);
    snprintf(secret.text, sizeof(secret.text), "[Interface]\nPrivateKey=%s\nListenPort=%d\n",
             secret.key, WIREGUARD_PORT);
    r = wireguard_configure(secret.text, err);
    explicit_bzero(&secret, sizeof(secret));
    return r ? r : wireguard_read_key(key, err);
}

int wireguard_up(const char *host, unsigned mtu, char key[WIREGUARD_KEY_SIZE], struct error *err)
{
    char address[INET6_ADDRSTRLEN], prefix[INET6_ADDRSTRLEN + 4], size[12];
    snprintf(prefix, sizeof(prefix), "%s/64", wireguard_address(host, address));
    snprintf(size, sizeof(size), "%u", mtu - WIREGUARD_OVERHEAD);
    int r = wireguard_add_interface(WIREGUARD_INTERFACE, err);
    if (!r)
        r = wireguard_read_key(key, err);
    if (!r && !key[0])
        r = wireguard_make_key(key, err);
    if (!r && RUN_IP(err, "link", "set", WIREGUARD_INTERFACE, "mtu", size, "up"))
        r = error_prefix(err, "cannot start WireGuard on UDP port %d", WIREGUARD_PORT);
    if (!r && network_write_sysctl("ipv6/conf/" WIREGUARD_INTERFACE "/disable_ipv6", "0", err))
        r = error_prefix(err, "tunnels over WireGuard require kernel IPv6 support");
    return r ? r : RUN_IP(err, "address", "replace", prefix, "dev", WIREGUARD_INTERFACE, "nodad");
}

int wireguard_down(struct error *err)
{
    return if_nametoindex(WIREGUARD_INTERFACE) ? RUN_IP(err, "link", "delete", WIREGUARD_INTERFACE)
                                               : 0;
}

static int wireguard_remove_other_peers(const json_t *peers, struct error *err)
{
    auto_free char *keys = NULL;
    int r = run_program_within(WG("show", WIREGUARD_INTERFACE, "peers"), WG_PACKAGE,
                               NETWORK_PROGRAM_MS, &keys, err);
    for (char *rest = keys, *key; !r && (key = strsep(&rest, "\n"));)
        if (*key && !json_list_find(peers, "key", key))
            r = run_program(WG("set", WIREGUARD_INTERFACE, "peer", key, "remove"), WG_PACKAGE, err);
    return r;
}

int wireguard_set_peers(const json_t *peers, struct error *err)
{
    char inner[INET6_ADDRSTRLEN];
    auto_free char *text = NULL;
    const json_t *peer;
    size_t length = 0, i;
    FILE *out = open_memstream(&text, &length);
    json_array_foreach (out ? peers : NULL, i, peer) {
        const char *address = json_field_text(peer, "address");
        const bool is_ipv6 = strchr(address, ':');
        fprintf(out, "[Peer]\nPublicKey=%s\nEndpoint=%s%s%s:%d\nAllowedIPs=%s/128\n",
                json_field_text(peer, "key"), is_ipv6 ? "[" : "", address, is_ipv6 ? "]" : "",
                WIREGUARD_PORT, wireguard_address(json_field_text(peer, "name"), inner));
    }
    if (!out || fclose(out) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = wireguard_remove_other_peers(peers, err);
    return r || !length ? r : wireguard_configure(text, err);
}
