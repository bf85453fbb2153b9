#include "cluster/store/client/cluster_directory.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/net/host_port.h"
#include "base/text/utc.h"
#include "cluster/store/client/protocol.h"

enum { TIMEOUT_EACH_MS = 5000 };

int cluster_access_add_address(struct cluster_access *access, const char *text, size_t length,
                               struct error *err)
{
    struct host_port endpoint;
    if (strncmp(text, "tls://", 6) == 0 && length >= 6) {
        text += 6;
        length -= 6;
    }
    if (access->count == CLUSTER_ADDRESSES_MAX)
        return 0; // more addresses than this aren't needed to find a host that answers
    char *one = access->addresses[access->count];
    if (length >= CLUSTER_ADDRESS_SIZE)
        return error_set(err, EINVAL, "address '%.*s' is too long", 60, text);
    memcpy(one, text, length);
    one[length] = 0;
    if (!host_port_parse(one, &endpoint))
        return error_set(err, EINVAL, "invalid address '%s': expected HOST:PORT", one);
    access->count++;
    return 0;
}

static int cluster_access_read_addresses(struct cluster_access *access, struct error *err)
{
    char path[PATH_MAX + 16], line[CLUSTER_ADDRESS_SIZE];
    int r = 0;
    snprintf(path, sizeof(path), "%s/addresses", access->directory);
    FILE *file = fopen(path, "re");
    if (!file)
        return error_set_errno(err, errno, "cannot open '%s/addresses'", access->directory);
    while (!r && fgets(line, sizeof(line), file)) {
        size_t length = strcspn(line, " \t\r\n");
        if (length && line[0] != '#')
            r = cluster_access_add_address(access, line, length, err);
    }
    fclose(file);
    if (!r && !access->count)
        r = error_set(err, EINVAL, "no addresses found in '%s'", path);
    return r;
}

int cluster_access_load(struct cluster_access *access, struct error *err)
{
    char paths[3][PATH_MAX + 16];
    static const char *const names[] = {"cert.pem", "key.pem", "ca.pem"};
    int r = access->count ? 0 : cluster_access_read_addresses(access, err);
    for (int i = 0; i < 3; i++)
        snprintf(paths[i], sizeof(paths[i]), "%s/%s", access->directory, names[i]);
    return r ? r
             : tls_credentials_load(&access->credentials, tls_source(paths[0]),
                                    tls_source(paths[1]), tls_source(paths[2]), err);
}

void cluster_access_close(struct cluster_access *access)
{
    tls_credentials_free(access->credentials);
    access->credentials = NULL;
}

// ---- connecting ----

// The other side doesn't report why it refuses a certificate. Adds what can be checked on this
// side.
static void cluster_access_explain(const struct cluster_access *access, struct error *err)
{
    char path[PATH_MAX + 16], when[32];
    struct tls_subject subject;
    struct error ignored;
    snprintf(path, sizeof(path), "%s/cert.pem", access->directory);
    if (tls_file_subject(tls_source(path), &subject, &ignored) || subject.ends < 0)
        return;
    if (time(NULL) <= (time_t)subject.ends)
        return;
    utc_format((uint64_t)subject.ends, "%Y-%m-%d %H:%M UTC", when, sizeof(when));
    error_set(err, err->code,
              "certificate '%.200s' expired on %s. To issue a new one, use `ferry cluster "
              "client-certificate` on a cluster host",
              path, when);
}

int cluster_access_dial(struct cluster_access *access, const char *address, const char *protocol,
                        int timeout_ms, struct tls_stream **stream, struct error *err)
{
    struct host_port endpoint;
    uint64_t end = clock_monotonic_ns() + (uint64_t)timeout_ms * NSEC_PER_MSEC;
    if (!host_port_parse(address, &endpoint))
        return error_set(err, EINVAL, "invalid address '%s': expected HOST:PORT", address);
    int r = tls_stream_dial(stream, endpoint.host, endpoint.port, access->credentials, protocol,
                            end, err);
    if (r == -EPROTO)
        cluster_access_explain(access, err);
    return r;
}

int cluster_access_control_at(struct cluster_access *access, const char *address,
                              struct control_client **client, int timeout_ms, struct error *err)
{
    struct tls_stream *stream = NULL;
    int r = cluster_access_dial(access, address, PROTOCOL_CONTROL, timeout_ms, &stream, err);
    if (r)
        return r;
    r = control_client_begin(client, stream, timeout_ms, err);
    if (r)
        error_prefix(err, "cannot connect to %s", address);
    if (r == -EPROTO)
        cluster_access_explain(access, err);
    return r;
}

int cluster_access_control(struct cluster_access *access, struct control_client **client,
                           int timeout_ms, struct error *err)
{
    int each = access->count > 1 && timeout_ms > TIMEOUT_EACH_MS ? TIMEOUT_EACH_MS : timeout_ms;
    struct error first = {0};
    for (unsigned i = 0; i < access->count; i++) {
        struct error now = {0};
        const char *address = access->addresses[(access->first + i) % access->count];
        int r = cluster_access_control_at(access, address, client, each, &now);
        if (!r)
            return 0;
        // Keep a refusal: it explains more than the error of a host that is off.
        if (!first.code || r == -EACCES || r == -EPROTO)
            first = now;
    }
    *err = first;
    return -first.code;
}
