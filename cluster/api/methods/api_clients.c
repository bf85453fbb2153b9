// cluster.client_certificate, cluster.clients, cluster.client_revoke: who may use the cluster from
// elsewhere

#include "base/clock.h"
#include "base/ids.h"
#include "base/tls/certificates.h"
#include "cluster/api/methods.h"

enum { SECONDS_OF_A_YEAR = 365 * 24 * 3600 };

static int api_clients_failed(struct api_call *call, enum store_status status)
{
    if (status == STORE_UNKNOWN && call->err.code)
        return -call->err.code;
    if (status == STORE_NO_CA)
        return error_set(&call->err, ENOTSUP,
                         "this cluster can't issue certificates because it was created with "
                         "--tls-cert or without TLS. If you used --tls-cert, have that CA issue a "
                         "certificate for client authentication only");
    return error_set(&call->err, EAGAIN, "cluster store: %s", store_status_text(status));
}

// Connects to the store, if that hasn't happened yet.
static int open_store(struct api_call *call)
{
    struct record none;
    return record_client_get(&call->records, RECORD_MANAGER, "", &none, &call->err);
}

static int api_clients_check_name(struct api_call *call, const char *name)
{
    return name_is_free(name) ? 0
                              : error_set(&call->err, EINVAL,
                                          "invalid client name '%s': expected " NAME_RULE, name);
}

// Returns the addresses of all hosts that aren't dead, for the new client.
static json_t *addresses_of(const struct record_view *view)
{
    json_t *list = json_array();
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        if (host->host.mod && !host->status.fenced)
            json_array_append_new(list, json_string(host->host.address));
    }
    return list;
}

static json_t *take_blob(struct byte_reader *answer)
{
    size_t length;
    const uint8_t *bytes = byte_reader_blob(answer, 2 * CERTIFICATE_TEXT_MAX, &length);
    return bytes ? json_stringn((const char *)bytes, length) : NULL;
}

static int ask_for_certificate(struct api_call *call, const char *name, uint64_t seconds,
                               const struct certificate_pair *request)
{
    const char *tenant = api_text(call, "tenant");
    struct byte_writer body;
    struct byte_reader answer;
    byte_writer_init(&body);
    byte_writer_string(&body, name);
    byte_writer_u8(&body, json_is_true(json_object_get(call->params, "read_only")));
    byte_writer_u64(&body, seconds);
    byte_writer_string(&body, request->certificate);
    if (tenant)
        byte_writer_string(&body, tenant);
    enum store_status status =
        store_client_send(call->records.client, REQUEST_CLIENT_SIGN, &body, &answer, &call->err);
    if (status != STORE_OK)
        return api_clients_failed(call, status);
    byte_reader_u8(&answer);
    byte_reader_u64(&answer);
    json_auto_t *own = take_blob(&answer), *ca = take_blob(&answer);
    if (own && ca)
        call->result = json_pack("{s:O, s:O, s:s, s:o}", "certificate", own, "ca", ca, "key",
                                 request->key, "addresses", addresses_of(&call->view));
    return call->result
               ? 0
               : error_set(&call->err, EBADMSG, "malformed response from the cluster store");
}

// The key is created here, and only goes to the caller over the local socket.
int api_cluster_client_certificate(struct api_call *call)
{
    struct certificate_pair request;
    uint64_t ttl = api_number(call, "ttl_ns", SECONDS_OF_A_YEAR * NSEC_PER_SEC);
    const char *name = api_text(call, "name"), *tenant = api_text(call, "tenant");
    int r = api_clients_check_name(call, name);
    if (!r)
        r = api_read(call);
    if (!r && tenant)
        r = api_check_tenant(call, tenant);
    if (!r)
        r = certificate_make_request(name, &request, &call->err);
    if (r)
        return r;
    r = ask_for_certificate(call, name, ttl / NSEC_PER_SEC, &request);
    certificate_pair_free(&request);
    return r;
}

int api_cluster_clients(struct api_call *call)
{
    call->result = api_store_json(call, REQUEST_CLIENTS);
    return call->result ? 0 : -call->err.code;
}

int api_cluster_client_revoke(struct api_call *call)
{
    struct byte_writer body;
    struct byte_reader answer;
    const char *name = api_text(call, "name"); // or an ID
    int r = open_store(call);
    if (r)
        return r;
    byte_writer_init(&body);
    byte_writer_string(&body, name);
    enum store_status status =
        store_client_send(call->records.client, REQUEST_CLIENT_REVOKE, &body, &answer, &call->err);
    if (status == STORE_MEMBER_NOT_FOUND)
        return error_refuse(
            &call->err, "not-found", ENOENT,
            "client certificate '%s' not found. To list names and IDs, run: ferry cluster clients",
            name);
    if (status == STORE_TOO_LARGE)
        return error_set(&call->err, E2BIG,
                         "too many certificates are named '%s', so none were revoked. Revoke them "
                         "by ID instead (see `ferry cluster clients`)",
                         name);
    return status == STORE_OK ? 0 : api_clients_failed(call, status);
}
