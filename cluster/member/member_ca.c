// Keeps the key of the cluster's CA, which is only on the disks of voters, in DIR/tls/ca.key.
//
// This key signs host certificates. If it were in the store, every learner, snapshot and backup
// would contain it. Encrypting it there for each voter wouldn't help: the voter's own key is in a
// file beside it, and any key that a voter ever had would still decrypt old copies. So the key
// never goes through the log. Members send it to each other directly, over a connection whose
// certificates prove which members they are.
//
// - A future voter gets the key from the leader. It only becomes a voter after it has reported that
//   the key is on its disk (membership.c). So all voters have the key, and removing voters one by
//   one can't lose it.
// - A voter that has lost the key asks another voter for it.
// - A member that is no longer a voter removes the key after a while.
//
// With etcd, the key is stored with the other data. Anyone who can read that data can also write
// it, and so already controls the machines.
//
// Threads: everything runs on the loop's thread, except writing and removing the file, which a
// thread of the pool does.
#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/log.h"
#include "base/tls/certificates.h"
#include "cluster/member/host_files.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/member_peers.h"

enum { AGAIN_MS = 500, NO_VOTER_SECONDS = 10 };

struct ca {
    char *key; // NULL: this member doesn't have the key
    // The key that is being written. If it is NULL while `working`, the file is being removed.
    char *writing;
    uv_work_t work;
    bool working;
    int failed;
    uint64_t no_voter_since; // the tick in which this member was last known to be a voter
};

static bool is_voter(struct member *member, uint64_t id)
{
    struct raft_status status;
    raft_inspect(member->raft, &status);
    return raft_configuration_roles(status.configuration, id) & (RAFT_VOTER | RAFT_VOTER_OLD);
}

static uint64_t again_ticks(const struct member *member)
{
    return AGAIN_MS * NSEC_PER_MSEC / member->tick_ns;
}

static void report_held(struct member *member)
{
    uint8_t held = member_ca_held(member);
    member_peers_send_frame(member, 0, PROTOCOL_CA_HELD, &held, sizeof(held));
}

static void forget_text(char **text)
{
    if (*text)
        explicit_bzero(*text, strlen(*text));
    free(*text);
    *text = NULL;
}

// ---- the file ----

static void member_ca_work(uv_work_t *request)
{
    struct member *member = request->data;
    struct error err = {0};
    char path[PATH_MAX];
    if (member->ca->writing) {
        member->ca->failed =
            member_write_tls_file(member->options.directory, "ca.key", member->ca->writing, &err);
    } else {
        snprintf(path, sizeof(path), "%s/tls/ca.key", member->options.directory);
        member->ca->failed = unlink(path) != 0 && errno != ENOENT ? -errno : 0;
        if (member->ca->failed)
            error_set_errno(&err, errno, "cannot remove '%s'", path);
    }
    if (member->ca->failed)
        log_warning("cannot update the CA key file: %s", err.message);
}

static void member_ca_worked(uv_work_t *request, int status)
{
    struct member *member = request->data;
    bool wrote = member->ca->writing != NULL;
    member->ca->working = false;
    if (status || member->ca->failed) {
        forget_text(&member->ca->writing); // the next message with the key starts another attempt
        return;
    }
    forget_text(&member->ca->key);
    member->ca->key = member->ca->writing;
    member->ca->writing = NULL;
    member->ca->no_voter_since = member->ticks;
    if (!member->stopping && !member->stopped)
        report_held(member);
    log_info("the CA key is %s this host's disk", wrote ? "on" : "no longer on");
}

static void start_work(struct member *member)
{
    member->ca->work.data = member;
    member->ca->working =
        uv_queue_work(member->loop, &member->ca->work, member_ca_work, member_ca_worked) == 0;
    if (!member->ca->working)
        forget_text(&member->ca->writing);
}

// Takes a key that another member has sent, if it is the CA's.
static void member_ca_take_key(struct member *member, const void *bytes, size_t length)
{
    if (member->ca->working || member->stopping || member->stopped)
        return;
    char *text = strndup(bytes, length);
    if (text && certificate_key_is_of(member->options.tls_ca, text)) {
        member->ca->writing = text;
        start_work(member);
        return;
    }
    if (text)
        log_warning("received an incorrect CA key from another member");
    forget_text(&text);
}

int member_ca_load(struct member *member, struct error *err)
{
    char path[PATH_MAX], text[CERTIFICATE_TEXT_MAX];
    member->ca = calloc(1, sizeof(*member->ca));
    if (!member->ca)
        return error_set(err, ENOMEM, "out of memory");
    if (!member->options.own_tls)
        return 0;
    snprintf(path, sizeof(path), "%s/tls/ca.key", member->options.directory);
    ssize_t n = bounded_read_file(text, sizeof(text), "%s", path);
    if (n < 0)
        return n == -ENOENT ? 0 : error_set_errno(err, (int)-n, "cannot open '%s'", path);
    if (certificate_key_is_of(member->options.tls_ca, text))
        member->ca->key = strdup(text);
    else
        log_warning("key '%s' doesn't match the CA in %s; requesting the key from another voter",
                    path, member->options.tls_ca);
    explicit_bzero(text, sizeof(text));
    return 0;
}

void member_ca_free(struct ca *ca)
{
    if (!ca)
        return;
    forget_text(&ca->key);
    forget_text(&ca->writing);
    free(ca);
}

// ---- using the key ----

// Loads the CA with its key. Returns false if this member doesn't have the key.
static bool load_pair(struct member *member, struct certificate_pair *ca)
{
    const struct mvcc_version *version =
        member_stored(member, MEMBER_CA_CERTIFICATE_KEY, sizeof(MEMBER_CA_CERTIFICATE_KEY) - 1);
    const struct mvcc_version *in_etcd =
        member_stored(member, MEMBER_CA_KEY_KEY, sizeof(MEMBER_CA_KEY_KEY) - 1);
    *ca = (struct certificate_pair){0};
    if (!version)
        return false;
    ca->certificate = strndup((const char *)version->value, version->length);
    if (member->ca->key)
        ca->key = strdup(member->ca->key);
    else if (in_etcd)
        ca->key = strndup((const char *)in_etcd->value, in_etcd->length);
    if (ca->certificate && ca->key)
        return true;
    certificate_pair_free(ca);
    return false;
}

// NOLINTBEGIN(clang-analyzer-core.StackAddressEscape): no caller reads `subject->id` afterwards
enum store_status member_ca_sign(struct member *member, const char *request, uint64_t id,
                                 struct certificate_subject *subject, char **certificate)
{
    struct certificate_pair ca;
    struct error err = {0};
    char digits[17];
    if (!load_pair(member, &ca))
        return STORE_NO_CA;
    snprintf(digits, sizeof(digits), "%016" PRIx64, id);
    subject->id = digits;
    int r = certificate_sign(&ca, request, subject, certificate, &err);
    certificate_pair_free(&ca);
    if (!r)
        return STORE_OK;
    log_info("cannot issue a certificate for %s '%s': %s", subject->client ? "client" : "host",
             subject->name, err.message);
    return err.code == EBADMSG ? STORE_INVALID : STORE_BUSY;
}
// NOLINTEND(clang-analyzer-core.StackAddressEscape)

enum store_status member_ca_sign_host(struct member *member, const struct member_record *record,
                                      const char *request, char **certificate)
{
    struct certificate_subject subject = {
        .name = record->name,
        .unit = record->desired_role == DESIRED_ROLE_CLIENT ? MEMBER_UNIT_CLIENT_HOST : NULL,
        .seconds = member->options.certificate_seconds};
    return member_ca_sign(member, request, record->id, &subject, certificate);
}

bool member_ca_held(const struct member *member)
{
    return member->ca->key != NULL;
}

// ---- sending the key ----

static void send_key(struct member *member, struct peer *peer)
{
    if (member->ca->key && member_peer_may_get(peer, PROTOCOL_CA_KEY, again_ticks(member)))
        member_peer_send_text(peer, PROTOCOL_CA_KEY, member->ca->key);
}

bool member_ca_is_with(struct member *member, struct peer *peer)
{
    if (!member->options.own_tls)
        return true;
    if (!peer)
        return false;
    if (member_peer_abilities(peer) & PEER_HOLDS_CA)
        return true;
    send_key(member, peer);
    return false;
}

bool member_ca_take_frame(struct member *member, uint64_t from, struct peer *peer, uint16_t type,
                          const uint8_t *payload, size_t length)
{
    struct byte_reader r;
    size_t size;
    byte_reader_init(&r, payload, length);
    if (!member->options.own_tls)
        return true;
    if (type == PROTOCOL_CA_HELD) {
        uint8_t held = byte_reader_u8(&r);
        if (peer && !r.failed)
            member_peer_set_holds_ca(peer, held);
        return !r.failed;
    }
    if (type == PROTOCOL_CA_WANTED) {
        if (peer && is_voter(member, from))
            send_key(member, peer);
        return true;
    }
    const uint8_t *key = byte_reader_blob(&r, CERTIFICATE_TEXT_MAX, &size);
    if (!key)
        return false;
    if (member->ca->key)
        report_held(member); // the peer has missed the earlier report
    else
        member_ca_take_key(member, key, size);
    return true;
}

// ---- keeping the key ----

void member_ca_tick(struct member *member)
{
    if (!member->options.own_tls || member->ca->working ||
        member->ticks % (again_ticks(member) + 1))
        return;
    bool voter = is_voter(member, member->id);
    if (voter)
        member->ca->no_voter_since = member->ticks;
    if (voter && !member->ca->key)
        member_peers_send_frame(member, PEER_HOLDS_CA, PROTOCOL_CA_WANTED, NULL, 0);
    else if (member->ca->key &&
             member->ticks - member->ca->no_voter_since > member_ticks_of(member, NO_VOTER_SECONDS))
        start_work(member); // without a key to write, this removes the file
}
