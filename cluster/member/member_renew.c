// Renews this host's certificate before it expires, for the same key.
//
// A member that has the CA's key signs its own certificate. Others ask such a member over their
// direct connection, whose certificates prove which members they are. Nothing of this is in the
// store.
//
// Existing connections continue, because a certificate is only checked at the start. Later
// connections use the new certificate. That includes ferryd's other threads, which read the file
// again when it has changed.
//
// Threads: everything runs on the loop's thread, except writing the file, which a thread of the
// pool does.
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "base/tls/certificates.h"
#include "base/tls/tls.h"
#include "cluster/member/host_files.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/member_peers.h"
#include "cluster/member/membership.h"

enum { CHECK_SECONDS = 1, AGAIN_SECONDS = 3 };

struct renewal {
    bool known; // `subject` describes the certificate in use
    struct tls_subject subject;
    char *writing; // the new certificate
    uv_work_t work;
    bool working;
    int failed;
    uint64_t again; // don't request a certificate before this tick
    struct retired_list retired;
};

bool member_renew_create(struct member *member)
{
    member->renewal = calloc(1, sizeof(*member->renewal));
    return member->renewal != NULL;
}

// ---- when to renew ----

static bool member_renew_is_due(struct member *member)
{
    struct error err = {0};
    if (!member->renewal->known) {
        if (tls_file_subject(tls_source(member->options.tls_certificate), &member->renewal->subject,
                             &err)) {
            log_warning("cannot renew this host's certificate: %s", err.message);
            return false;
        }
        member->renewal->known = true;
    }
    const struct tls_subject *own = &member->renewal->subject;
    return certificate_is_due(own->begins, own->ends);
}

// ---- installing the new certificate ----

static void member_renew_work(uv_work_t *request)
{
    struct member *member = request->data;
    struct error err = {0};
    member->renewal->failed = member_write_tls_file(member->options.directory, "host.pem",
                                                    member->renewal->writing, &err);
    if (member->renewal->failed)
        log_warning("cannot renew this host's certificate: %s", err.message);
}

static void member_renew_worked(uv_work_t *request, int status)
{
    struct member *member = request->data;
    struct error err = {0};
    member->renewal->working = false;
    free(member->renewal->writing);
    member->renewal->writing = NULL;
    if (status || member->renewal->failed || member->stopping || member->stopped)
        return;
    member->renewal->known = false;
    if (member_reload_tls(member, &err))
        log_warning("cannot renew this host's certificate: %s", err.message);
    else
        log_info("this host's certificate was renewed");
}

static void member_renew_take(struct member *member, const char *certificate)
{
    const struct member_options *o = &member->options;
    if (member->renewal->working || !certificate)
        return;
    if (!certificate_is_for(o->tls_ca, certificate, o->tls_key)) {
        log_warning("cannot renew this host's certificate: the new one isn't signed by the cluster "
                    "CA or doesn't match the private key");
        return;
    }
    member->renewal->writing = strdup(certificate);
    member->renewal->work.data = member;
    member->renewal->working =
        member->renewal->writing && uv_queue_work(member->loop, &member->renewal->work,
                                                  member_renew_work, member_renew_worked) == 0;
    if (!member->renewal->working) {
        free(member->renewal->writing);
        member->renewal->writing = NULL;
    }
}

// ---- signing ----

// Signs a certificate for the member that the records name under that id.
static char *member_renew_make(struct member *member, uint64_t id, const char *request)
{
    struct member_record record;
    char *certificate = NULL;
    if (member_was_removed(member, id) || !member_find_record(member, id, &record) ||
        member_ca_sign_host(member, &record, request, &certificate) != STORE_OK)
        return NULL;
    return certificate;
}

static void member_renew_ask(struct member *member)
{
    struct error err = {0};
    auto_free char *request = NULL;
    if (certificate_request_for(member->options.tls_key, member->self.name, &request, &err)) {
        log_warning("cannot renew this host's certificate: %s", err.message);
        return;
    }
    auto_free char *certificate = member_renew_make(member, member->id, request);
    struct peer *peer = certificate ? NULL : member_peer_with_ca(member);
    member_renew_take(member, certificate);
    if (peer)
        member_peer_send_text(peer, PROTOCOL_CERTIFICATE_WANTED, request);
}

bool member_renew_take_frame(struct member *member, uint64_t from, struct peer *peer, uint16_t type,
                             const uint8_t *payload, size_t length)
{
    struct byte_reader r;
    size_t size;
    byte_reader_init(&r, payload, length);
    const uint8_t *bytes = byte_reader_blob(&r, 2 * CERTIFICATE_TEXT_MAX, &size);
    if (!bytes)
        return false;
    if (!member->options.own_tls || !peer)
        return true;
    auto_free char *text = strndup((const char *)bytes, size);
    if (text && type == PROTOCOL_CERTIFICATE) {
        member_renew_take(member, text);
    } else if (text && member_peer_may_get(peer, type, member_ticks_of(member, 1))) {
        // Signing occupies the loop for about a millisecond, so each peer can only ask once a
        // second.
        auto_free char *certificate = member_renew_make(member, from, text);
        if (certificate)
            member_peer_send_text(peer, PROTOCOL_CERTIFICATE, certificate);
    }
    return true;
}

int member_reload_tls(struct member *member, struct error *err)
{
    return member_tls_load(&member->options, &member->tls, &member->renewal->retired, err);
}

void member_renew_tick(struct member *member)
{
    if (!member->options.own_tls || member->renewal->working ||
        member->ticks % member_ticks_of(member, CHECK_SECONDS) ||
        member->ticks < member->renewal->again || !member_renew_is_due(member))
        return;
    member->renewal->again = member->ticks + member_ticks_of(member, AGAIN_SECONDS);
    member_renew_ask(member);
}

void member_renew_free(struct renewal *renewal)
{
    if (!renewal)
        return;
    member_tls_free_retired(&renewal->retired);
    free(renewal->writing);
    free(renewal);
}
