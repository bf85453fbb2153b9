#include "programs/ferryd/client_host_poll.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/tls/certificates.h"
#include "cluster/member/host_files.h"

enum { LIST_MAX = 1 << 20 };

#define TIMEOUT_NS     (2 * NSEC_PER_SEC)
#define RENEW_AGAIN_NS (3 * NSEC_PER_SEC)

void client_host_lists_free(struct client_host_lists *lists)
{
    free(lists->gone.ids);
    free(lists->revoked.ids);
    free(lists->refused);
    *lists = (struct client_host_lists){.sum = 0};
}

void client_host_poll_free(struct client_host_poll *poll)
{
    store_client_destroy(poll->client);
    poll->client = NULL;
    client_host_lists_free(&poll->lists);
}

static int host_poll_open_client(struct client_host_poll *poll)
{
    const struct member_options *o = poll->options;
    char list[sizeof(poll->addresses)];
    size_t length = 0;
    for (unsigned i = 0; i < poll->file.count && i < 16; i++) {
        const char *address = poll->file.members[i];
        if (length + strlen(address) + 2 < sizeof(list))
            length += (size_t)snprintf(list + length, sizeof(list) - length, "%s%s", i ? "," : "",
                                       address);
    }
    if (poll->client && strcmp(list, poll->addresses) == 0)
        return 0;
    memcpy(poll->addresses, list, sizeof(list));
    if (poll->client && store_client_set_addresses(poll->client, list, &poll->err) == 0)
        return 0;
    store_client_destroy(poll->client);
    poll->client = NULL;
    int r = store_client_create(&poll->client, list, &poll->err);
    if (!r && o->tls_ca)
        r = store_client_set_tls(poll->client, o->tls_certificate, o->tls_key, o->tls_ca,
                                 &poll->err);
    if (!r && o->tls_name)
        r = store_client_set_tls_name(poll->client, o->tls_name, &poll->err);
    if (r) {
        store_client_destroy(poll->client);
        poll->client = NULL;
        return r;
    }
    store_client_set_timeout(poll->client, TIMEOUT_NS);
    store_client_follow_route(poll->client, poll->route);
    return 0;
}

// ---- the lists ----

static bool take_ids(struct byte_reader *r, struct id_list *list)
{
    uint32_t count = byte_reader_u32(r);
    if (r->failed || count > LIST_MAX || count > byte_reader_left(r) / sizeof(uint64_t))
        return false;
    list->ids = calloc(count + 1, sizeof(uint64_t));
    for (uint32_t i = 0; list->ids && i < count; i++)
        list->ids[list->count++] = byte_reader_u64(r);
    return list->ids != NULL;
}

static bool take_digests(struct byte_reader *r, struct client_host_lists *lists)
{
    uint32_t count = byte_reader_u32(r);
    if (r->failed || count > LIST_MAX || count > byte_reader_left(r) / sizeof(uint32_t))
        return false;
    lists->refused = calloc(count + 1, sizeof(*lists->refused));
    for (; lists->refused && lists->refused_count < count; lists->refused_count++)
        if (!byte_reader_string(r, lists->refused[lists->refused_count], TLS_NAME_SIZE))
            return false;
    return lists->refused != NULL;
}

static bool host_poll_take_answer(struct client_host_poll *poll, struct byte_reader *r)
{
    uint8_t cluster[sizeof(poll->file.cluster)];
    byte_reader_u8(r);
    byte_reader_u64(r);
    byte_reader_bytes(r, cluster, sizeof(cluster));
    uint32_t sum = byte_reader_u32(r);
    if (r->failed)
        return false;
    poll->other_cluster = memcmp(cluster, poll->file.cluster, sizeof(cluster)) != 0;
    if (poll->other_cluster || !byte_reader_left(r))
        return true; // the lists haven't changed
    struct client_host_file file = {.id = poll->file.id};
    memcpy(file.cluster, cluster, sizeof(cluster));
    unsigned count = byte_reader_u16(r);
    for (unsigned i = 0; i < count; i++) {
        char address[MEMBER_ADDRESS_SIZE];
        if (!byte_reader_string(r, address, sizeof(address)))
            return false;
        client_host_file_add(&file, address);
    }
    if (!file.count || !take_ids(r, &poll->lists.gone) || !take_ids(r, &poll->lists.revoked) ||
        !take_digests(r, &poll->lists))
        return false;
    poll->lists.sum = sum;
    poll->has_lists = true;
    // NOLINTNEXTLINE(bugprone-suspicious-memory-comparison): at worst, it is saved again
    if (memcmp(&file, &poll->file, sizeof(file)) != 0 &&
        client_host_file_save(&file, poll->options->directory, &poll->err))
        log_warning("cannot save the member addresses: %s", poll->err.message);
    poll->file = file;
    return true;
}

static void host_poll_ask(struct client_host_poll *poll)
{
    struct byte_writer body = {0};
    struct byte_reader answer;
    byte_writer_u64(&body, poll->file.id);
    byte_writer_u32(&body, poll->known);
    poll->status = store_client_send(poll->client, REQUEST_ACCESS, &body, &answer, &poll->err);
    if (poll->status == STORE_OK && !host_poll_take_answer(poll, &answer)) {
        client_host_lists_free(&poll->lists);
        poll->has_lists = false;
        error_set(&poll->err, EBADMSG, "malformed response");
        poll->status = STORE_UNKNOWN;
    }
    // The next poll tries another member, because this one may have no leader for a long time.
    if (poll->status != STORE_OK)
        store_client_leave(poll->client);
}

// ---- the certificate ----

// Whether the certificate has to be renewed within this many seconds.
static bool host_poll_is_due(const struct member_options *o, int64_t seconds)
{
    struct tls_subject own;
    struct error err;
    return o->own_tls && !tls_file_subject(tls_source(o->tls_certificate), &own, &err) &&
           (certificate_is_due(own.begins, own.ends) ||
            certificate_is_due(own.begins - seconds, own.ends - seconds));
}

static int request_certificate(struct client_host_poll *poll, char **certificate, struct error *err)
{
    const struct member_options *o = poll->options;
    struct byte_writer body = {0};
    struct byte_reader answer;
    char *csr = NULL;
    size_t length;
    int r = certificate_request_for(o->tls_key, o->name, &csr, err);
    if (r)
        return r;
    byte_writer_string(&body, csr);
    free(csr);
    enum store_status status =
        store_client_send(poll->client, REQUEST_HOST_RENEW, &body, &answer, err);
    if (status != STORE_OK)
        return error_set(err, EAGAIN, "%s", store_status_text(status));
    byte_reader_u8(&answer);
    byte_reader_u64(&answer);
    const uint8_t *bytes = byte_reader_blob(&answer, 2 * CERTIFICATE_TEXT_MAX, &length);
    *certificate = bytes ? strndup((const char *)bytes, length) : NULL;
    if (*certificate && certificate_is_for(o->tls_ca, *certificate, o->tls_key))
        return 0;
    free(*certificate);
    *certificate = NULL;
    return error_set(
        err, EBADMSG,
        "the new certificate isn't signed by the cluster CA or doesn't match the private key");
}

static void host_poll_renew(struct client_host_poll *poll)
{
    uint64_t now = clock_monotonic_ns();
    struct error err = {0};
    char *certificate = NULL;
    if (now < poll->renew_again)
        return;
    poll->renew_again = now + RENEW_AGAIN_NS;
    int r = request_certificate(poll, &certificate, &err);
    if (!r)
        r = member_write_tls_file(poll->options->directory, "host.pem", certificate, &err);
    free(certificate);
    if (r) {
        log_warning("cannot renew this host's certificate: %s", err.message);
        return;
    }
    poll->renewed = true;
    store_client_destroy(poll->client); // its connection uses the old certificate
    poll->client = NULL;
}

void client_host_poll(struct client_host_poll *poll)
{
    poll->err = (struct error){0};
    poll->status = STORE_UNKNOWN;
    poll->other_cluster = poll->has_lists = poll->renewed = poll->awaits = false;
    client_host_lists_free(&poll->lists);
    if (host_poll_open_client(poll))
        return;
    host_poll_ask(poll);
    if (poll->status != STORE_OK || poll->other_cluster)
        return;
    poll->awaits = !host_poll_is_due(poll->options, 2 * CLIENT_HOST_IDLE_SECONDS);
    if (poll->awaits)
        store_client_await_access(poll->client, poll->has_lists ? poll->lists.sum : poll->known);
    else if (host_poll_is_due(poll->options, 0))
        host_poll_renew(poll);
}
