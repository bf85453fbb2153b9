// network.check and network.probe. All hosts set the network up for a while. In each round, every
// host sends two frames through the network's own tunnel or uplink, and reports what it has heard.
#include <stdio.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "cluster/api/addressing.h"
#include "cluster/api/methods.h"
#include "cluster/api/reach.h"
#include "host/networks/network_cluster.h"

enum {
    SET_UP_MS = 2 * API_NETWORK_CHECK_SECONDS * 1000,
    PATIENCE_MS = 8000,   // WireGuard repeats a lost handshake after five seconds
    HOST_WAIT_MS = 25000, // for a busy host to set up the network
    ROUNDS_LEAST = 2,
    ROUND_PAUSE_US = 300000,
    FAILURES_LIMIT = 1000,
    SENDER_SIZE = UUID_TEXT_SIZE + NAME_LIMIT + 2,
};

static const char *network_check_sender(const char *check, const char *host, char out[SENDER_SIZE])
{
    snprintf(out, SENDER_SIZE, "%s/%s", check, host);
    return out;
}

static int network_check_probe_here(struct api_call *call, const char *check)
{
    char sender[SENDER_SIZE];
    auto_free char *heard = NULL;
    int r = network_cluster_probe(api_text(call, "network"),
                                  network_check_sender(check, call->api->host, sender), &heard,
                                  &call->err);
    if (!r)
        call->result = json_pack("{s:s}", "heard", heard);
    return r;
}

int api_network_probe(struct api_call *call)
{
    return network_check_probe_here(call, api_text(call, "check"));
}

// ---- the check ----

struct network_check {
    char id[UUID_TEXT_SIZE];
    uint64_t begun_ns, mtu;
    uint64_t ready_ms; // the check's age when a host last reported the network as not set up
    unsigned rounds;   // rounds started since then
    json_t *reports;   // by host: the last result of network.probe, or its "error"
};

static uint64_t network_check_age_ms(const struct network_check *check)
{
    return (clock_monotonic_ns() - check->begun_ns) / NSEC_PER_MSEC;
}

static int network_check_fill(struct api_call *call, struct change *change)
{
    const struct network_entry *entry = addressing_find_network(call, api_text(call, "network"));
    if (!entry)
        return -call->err.code;
    change_compare(change, RECORD_NETWORK, entry->name, entry->network.mod);
    struct network_record *network = &change_put(change, RECORD_NETWORK, entry->name)->network;
    *network = entry->network;
    network->check_ms = record_client_time_ms(&call->records) + SET_UP_MS;
    return 0;
}

static json_t *network_check_ask(struct api_call *call, struct network_check *check,
                                 const char *host)
{
    int r = strcmp(host, call->api->host) == 0
                ? network_check_probe_here(call, check->id)
                : reach_host(call, host, "network.probe",
                             json_pack("{s:s, s:s}", "network", api_text(call, "network"), "check",
                                       check->id));
    // A timeout is final: asking that host again would delay each further round.
    json_t *report =
        r ? json_pack("{s:s, s:b}", "error", call->err.message, "final", r == -ETIMEDOUT)
          : call->result;
    if (r && error_is(&call->err, "wrong-state") && network_check_age_ms(check) < HOST_WAIT_MS) {
        check->ready_ms = network_check_age_ms(check);
        check->rounds = 0;
    }
    call->result = NULL;
    call->err = (struct error){0};
    return report;
}

static int network_check_round(struct api_call *call, struct network_check *check)
{
    for (size_t i = 0; i < call->view.host_count; i++) {
        const struct host_entry *host = &call->view.hosts[i];
        if (!host->status.mod || host->status.fenced ||
            json_is_true(json_object_get(json_object_get(check->reports, host->name), "final")))
            continue;
        if (network_check_age_ms(check) > API_NETWORK_CHECK_SECONDS * UINT64_C(1000))
            return error_refuse(&call->err, "failed", ETIMEDOUT,
                                "timed out after %d s waiting for hosts to respond. To check them, "
                                "run: ferry cluster hosts",
                                API_NETWORK_CHECK_SECONDS);
        json_object_set_new(check->reports, host->name, network_check_ask(call, check, host->name));
    }
    return 0;
}

// Adds the hosts whose frames haven't reached `to`.
static void network_check_add_losses(const struct network_check *check, const char *to,
                                     const char *heard, json_t *failures)
{
    char sender[SENDER_SIZE];
    const char *from;
    json_t *report;
    json_object_foreach (check->reports, from, report) {
        network_check_sender(check->id, from, sender);
        if (strcmp(from, to) == 0 || json_object_get(report, "error") ||
            json_array_size(failures) >= FAILURES_LIMIT ||
            network_cluster_has_heard(heard, sender, true))
            continue;
        json_t *reason =
            network_cluster_has_heard(heard, sender, false)
                ? json_sprintf("small frames get through, but %lu-byte frames are dropped. Check "
                               "the MTU between the hosts",
                               check->mtu)
                : json_string(
                      "no frames received. Check the firewalls and switches between the hosts");
        json_array_append_new(
            failures, json_pack("{s:s, s:s, s:o}", "from", from, "host", to, "reason", reason));
    }
}

static json_t *network_check_failures(const struct network_check *check)
{
    json_t *failures = json_array(), *report;
    const char *host;
    json_object_foreach (check->reports, host, report) {
        if (json_object_get(report, "error"))
            json_array_append_new(failures, json_pack("{s:s, s:s}", "host", host, "reason",
                                                      json_field_text(report, "error")));
        else
            network_check_add_losses(check, host, json_field_text(report, "heard"), failures);
    }
    return failures;
}

// Hosts that refuse the network take no part. Returns their number, or an error.
static int network_check_begin(struct api_call *call, struct network_check *check)
{
    json_auto_t *network = NULL;
    const json_t *refusal;
    struct uuid id;
    size_t i;
    if (uuid_generate_random(&id))
        return error_set(&call->err, EIO, "getrandom() failed");
    uuid_format(&id, check->id);
    call->read = api_read_hosts;
    int r = api_change(call, network_check_fill);
    if (!r)
        r = api_step(call, "network.show", json_pack("{s:s}", "network", api_text(call, "network")),
                     &network);
    check->mtu = json_field_number(network, "mtu");
    check->begun_ns = clock_monotonic_ns();
    json_array_foreach (json_object_get(network, "refusals"), i, refusal)
        json_object_set_new(
            check->reports, json_field_text(refusal, "host"),
            json_pack("{s:s, s:b}", "error", json_field_text(refusal, "reason"), "final", true));
    return r ? r : (int)i;
}

int api_network_check(struct api_call *call)
{
    json_auto_t *reports = json_object();
    struct network_check check = {.reports = reports};
    const int refusals = network_check_begin(call, &check);
    if (refusals < 0)
        return refusals;
    for (check.rounds = 1;; check.rounds++) {
        int r = network_check_round(call, &check);
        if (r)
            return r;
        json_auto_t *failures = network_check_failures(&check);
        if (json_array_size(failures) == (size_t)refusals ||
            (check.rounds >= ROUNDS_LEAST &&
             network_check_age_ms(&check) > check.ready_ms + PATIENCE_MS)) {
            call->result = json_pack("{s:i, s:i, s:O}", "hosts", (int)json_object_size(reports),
                                     "mtu", (int)check.mtu, "failures", failures);
            return 0;
        }
        usleep(ROUND_PAUSE_US);
    }
}
