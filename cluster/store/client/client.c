// The life cycle and the settings of a client, and the route that clients share.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/store/client/client_internal.h"

#define NEXT_ROUTE_NS (5 * NSEC_PER_SEC) // see store_client_follow_route()

int store_client_set_addresses(struct store_client *client, const char *addresses,
                               struct error *err)
{
    client->count = client->next = 0;
    do {
        size_t length = strcspn(addresses, ",");
        if (length == 0 || length >= MEMBER_ADDRESS_SIZE || client->count == ADDRESSES_MAX)
            return error_set(err, EINVAL,
                             "invalid address list '%s': expected HOST:PORT or unix:PATH",
                             addresses);
        snprintf(client->addresses[client->count++], MEMBER_ADDRESS_SIZE, "%.*s", (int)length,
                 addresses);
        addresses += length + (addresses[length] == ',');
    } while (*addresses);
    return 0;
}

int store_client_create(struct store_client **out, const char *addresses, struct error *err)
{
    struct store_client *client = calloc(1, sizeof(*client));
    if (!client)
        return error_set(err, ENOMEM, "store client: out of memory");
    store_link_init(&client->link);
    client->timeout = 5 * NSEC_PER_SEC;
    int r = store_client_set_addresses(client, addresses, err);
    if (r)
        free(client);
    else
        *out = client;
    return r;
}

void store_client_destroy(struct store_client *client)
{
    if (!client)
        return;
    store_link_close(&client->link);
    for (unsigned i = 0; i < client->kept_count; i++)
        store_link_close(&client->kept[i]);
    tls_credentials_free(client->credentials);
    free(client->tls_name);
    for (int i = 0; i < 3; i++)
        free(client->tls_files[i]);
    free(client);
}

int store_client_set_tls(struct store_client *client, const char *certificate, const char *key,
                         const char *ca, struct error *err)
{
    const char *files[] = {certificate, key, ca};
    if (!store_address_is_local(client->addresses[0]))
        return tls_credentials_load(&client->credentials, tls_source(certificate), tls_source(key),
                                    tls_source(ca), err);
    // Most clients never leave the member of their own host. Loading takes longer than a request.
    for (int i = 0; i < 3; i++) {
        client->tls_files[i] = files[i] ? strdup(files[i]) : NULL;
        if (files[i] && !client->tls_files[i])
            return error_set(err, ENOMEM, "store client: out of memory");
    }
    return 0;
}

int store_client_set_pin(struct store_client *client,
                         const uint8_t fingerprint[TLS_FINGERPRINT_BYTES], struct error *err)
{
    client->pinned = true;
    memcpy(client->pin, fingerprint, sizeof(client->pin));
    return tls_credentials_none(&client->credentials, err);
}

int store_client_set_tls_name(struct store_client *client, const char *name, struct error *err)
{
    free(client->tls_name);
    client->tls_name = strdup(name);
    return client->tls_name ? 0 : error_set(err, ENOMEM, "store client: out of memory");
}

void store_client_set_timeout(struct store_client *client, uint64_t ns)
{
    client->timeout = ns;
}

void store_client_set_sticky(struct store_client *client, bool sticky)
{
    client->sticky = sticky;
}

void store_client_allow_detours(struct store_client *client)
{
    client->allows_detours = true;
}

void store_client_use_patches(struct store_client *client)
{
    client->patches = true;
}

// ---- the route ----

void store_client_follow_route(struct store_client *client, struct store_route *route)
{
    client->route = route;
}

const char *store_client_member(const struct store_client *client)
{
    return client->link.address;
}

void store_route_set(struct store_route *route, const char *address, uint64_t ns)
{
    pthread_mutex_lock(&route->lock);
    snprintf(route->address, sizeof(route->address), "%s", address);
    // A proxy doesn't say where it leads.
    route->until = store_address_is_local(route->address) ? 0 : clock_monotonic_ns() + ns;
    route->lost_at = 0;
    pthread_mutex_unlock(&route->lock);
}

// A leader that was killed may be back immediately. As a follower, it would make handshakes in
// vain.
void store_route_doubt(struct store_route *route, const char *address)
{
    if (!route)
        return;
    pthread_mutex_lock(&route->lock);
    if (!route->lost_at && strcmp(route->address, address) == 0)
        route->lost_at = clock_monotonic_ns();
    pthread_mutex_unlock(&route->lock);
}

int store_route_read(struct store_route *route, char where[MEMBER_ADDRESS_SIZE])
{
    uint64_t now = clock_monotonic_ns();
    int r = -ENOENT;
    pthread_mutex_lock(&route->lock);
    if (now < route->until && (!route->lost_at || now < route->lost_at + NEXT_ROUTE_NS))
        r = route->lost_at ? -EAGAIN : 0;
    memcpy(where, route->address, MEMBER_ADDRESS_SIZE);
    pthread_mutex_unlock(&route->lock);
    return r;
}
