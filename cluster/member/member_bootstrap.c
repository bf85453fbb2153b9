// Prepares a member's directory before the member starts: creates a cluster or joins one.
//
// With `own_tls`, the cluster makes its certificates. The first member creates the CA, whose key
// only voters have (member_ca.c). A joining host gets a certificate for a key that never leaves the
// host. The certificates are in the directory's "tls". They are written before the log, so a
// directory with a log always has them.
#include <errno.h>
#include <fcntl.h>
#include <gnutls/crypto.h>
#include <gnutls/gnutls.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/ids.h"
#include "base/secret_digest.h"
#include "base/text/hex.h"
#include "base/tls/certificates.h"
#include "cluster/member/backend.h"
#include "cluster/member/client_host_file.h"
#include "cluster/member/etcd/etcd_create.h"
#include "cluster/member/etcd/etcd_file.h"
#include "cluster/member/host_files.h"
#include "cluster/store/client/store_admin.h"

enum { JOIN_TIMEOUT_SECONDS = 5, ETCD_LOCATION_MAX = 1 << 20 };

// ---- the first log ----

static int put_ca(struct mvcc *mvcc, const struct certificate_pair *ca, bool with_key)
{
    const struct store_bytes certificate = {(const uint8_t *)MEMBER_CA_CERTIFICATE_KEY,
                                            sizeof(MEMBER_CA_CERTIFICATE_KEY) - 1};
    const struct store_bytes key = {(const uint8_t *)MEMBER_CA_KEY_KEY,
                                    sizeof(MEMBER_CA_KEY_KEY) - 1};
    int r = mvcc_put(mvcc, 2, 1, certificate, store_string(ca->certificate), 0, NULL);
    return r || !with_key ? r : mvcc_put(mvcc, 2, 2, key, store_string(ca->key), 0, NULL);
}

// Creates the state with which a member starts. A joining member starts empty, at index 0. The
// first member starts with its own record, at index 1. So a joining member must get a snapshot
// first, and can't mistake its own empty state for the cluster's. With etcd, the state includes the
// CA's key (member_ca.c).
static int create_first_machine(const struct member_record *self, const struct certificate_pair *ca,
                                bool in_etcd, struct state_machine **out)
{
    struct state_machine *machine;
    uint8_t key[MEMBER_KEY_SIZE];
    struct byte_writer value = {0};
    int r = state_machine_create(&machine);
    if (r)
        return r;
    if (self->id) {
        member_key(key, self->id);
        member_record_encode(&value, self);
        r = mvcc_put(&machine->mvcc, 2, 0, (struct store_bytes){key, sizeof(key)},
                     (struct store_bytes){value.data, value.length}, 0, NULL);
        if (!r && ca)
            r = put_ca(&machine->mvcc, ca, in_etcd);
        machine->mvcc.revision = 2;
        machine->applied = 1;
    }
    byte_writer_free(&value);
    if (r)
        state_machine_destroy(machine);
    else
        *out = machine;
    return r;
}

// Writes the first data of a member: to etcd if `etcd` is given, otherwise to a log.
static int create_first_data(const struct member *member, const json_t *etcd,
                             const struct wal_identity *identity, const struct raft_snapshot *first,
                             const struct member_record *founder, const struct certificate_pair *ca,
                             struct error *err)
{
    struct state_machine *machine;
    struct wal_options options;
    wal_options_default(&options, &member->files);
    options.segment_bytes = member->options.segment_bytes;
    int r = create_first_machine(founder, ca, etcd != NULL, &machine);
    if (r)
        return error_set_errno(err, -r, "cannot create the store's initial keys");
    r = etcd ? etcd_create(member->options.directory, etcd, identity->cluster, identity->member,
                           machine, err)
             : raft_backend_create(&options, identity, first, machine, err);
    state_machine_destroy(machine);
    return r;
}

// ---- bootstrapping ----

int member_bootstrap(struct member *member, struct error *err)
{
    struct wal_identity identity;
    struct certificate_pair ca = {0};
    struct uuid cluster;
    int r = member_new_id(&identity.member, err);
    if (!r && uuid_generate_random(&cluster))
        r = error_set(err, EIO, "getrandom() failed");
    if (r)
        return r;
    memcpy(identity.cluster, cluster.bytes, sizeof(identity.cluster));
    struct raft_snapshot first = {
        .last = {1, 1},
        .configuration = {.count = 1, .members = {{identity.member, RAFT_VOTER}}},
    };
    member->self.id = identity.member;
    if (member->options.own_tls) {
        char text[UUID_TEXT_SIZE];
        r = certificate_make_ca(uuid_format(&cluster, text), &ca, err);
        if (!r)
            r = member_make_tls(&member->options, &ca, identity.member, err);
    }
    if (!r)
        r = create_first_data(member, member->options.etcd, &identity, &first, &member->self,
                              member->options.own_tls ? &ca : NULL, err);
    certificate_pair_free(&ca);
    return r;
}

// ---- joining ----

// The file "joining" in the directory holds the new member's id and the digest of its token. If the
// process is killed before the answer arrives, it asks again as the same member. With another token
// or directory, it becomes another member.
static int obtain_id(struct member *member, const char *secret, struct error *err)
{
    char line[128], digest[SECRET_DIGEST_SIZE], text[160];
    if (!secret_digest(secret, digest))
        return error_set(err, EIO, "cannot compute a SHA-256 digest");
    bool same =
        bounded_read_file(line, sizeof(line), "%s/joining", member->options.directory) > 17 &&
        strncmp(line + 17, digest, sizeof(digest) - 1) == 0;
    member->self.id = same ? hex_parse_id(line) : 0;
    if (member->self.id)
        return 0;
    int r = member_new_id(&member->self.id, err);
    if (r)
        return r;
    snprintf(text, sizeof(text), "%016" PRIx64 " %s\n", member->self.id, digest);
    return host_file_write(member->options.directory, "joining", text, err);
}

static int bootstrap_open_client(struct member *member, const char *address, const uint8_t *pin,
                                 struct store_client **client, struct error *err)
{
    const struct member_options *o = &member->options;
    int r = store_client_create(client, address, err);
    if (r)
        return r;
    store_client_set_timeout(*client, JOIN_TIMEOUT_SECONDS * NSEC_PER_SEC);
    if (pin)
        r = store_client_set_pin(*client, pin, err);
    else if (o->tls_ca)
        r = store_client_set_tls(*client, o->tls_certificate, o->tls_key, o->tls_ca, err);
    if (!r && o->tls_name)
        r = store_client_set_tls_name(*client, o->tls_name, err);
    if (r)
        store_client_destroy(*client);
    return r;
}

// Reads the list of members. A host that has joined but isn't in the list is a client host.
static int take_members(struct member *member, struct byte_reader *answer,
                        struct client_host_file *file, struct error *err)
{
    struct member_record other;
    byte_reader_bytes(answer, file->cluster, sizeof(file->cluster));
    unsigned count = byte_reader_u16(answer);
    file->id = member->self.id;
    member->is_client_host = true;
    for (unsigned i = 0; i < count; i++) {
        if (!member_record_read(answer, &other))
            return error_set(err, EBADMSG, "malformed response");
        client_host_file_add(file, other.client);
        if (other.id == member->self.id)
            member->is_client_host = false;
    }
    return answer->failed ? error_set(err, EBADMSG, "malformed response") : 0;
}

// Reads the issued certificate and the CA's certificate.
static int bootstrap_take_certificate(struct member *member, struct byte_reader *answer,
                                      const char *key, struct error *err)
{
    size_t own_length = 0, ca_length = 0;
    const uint8_t *own = byte_reader_blob(answer, 2 * CERTIFICATE_TEXT_MAX, &own_length);
    const uint8_t *ca = byte_reader_blob(answer, CERTIFICATE_TEXT_MAX, &ca_length);
    if (!own || !ca)
        return error_set(err, EBADMSG, "malformed response");
    auto_free char *own_text = strndup((const char *)own, own_length);
    auto_free char *ca_text = strndup((const char *)ca, ca_length);
    return own_text && ca_text
               ? member_write_host_tls(member->options.directory, ca_text, own_text, key, err)
               : error_set(err, ENOMEM, "out of memory");
}

// If the cluster uses etcd, the answer also has etcd's location.
static int take_etcd(struct member *member, struct byte_reader *answer,
                     const struct client_host_file *cluster, struct error *err)
{
    size_t length = 0;
    if (member->is_client_host || !byte_reader_left(answer))
        return 0;
    const uint8_t *text = byte_reader_blob(answer, ETCD_LOCATION_MAX, &length);
    json_auto_t *location = text ? json_loadb((const char *)text, length, 0, NULL) : NULL;
    if (!location)
        return error_set(err, EBADMSG, "malformed response");
    struct etcd_file file;
    int r = etcd_file_take(&file, location, member->options.directory, err);
    memcpy(file.cluster, cluster->cluster, sizeof(file.cluster));
    file.id = member->self.id;
    if (!r)
        r = etcd_file_save(&file, member->options.directory, err);
    etcd_file_free(&file);
    return r;
}

static enum store_status bootstrap_send_request(struct member *member, struct store_client *client,
                                                const char *secret, const char *csr,
                                                struct byte_reader *answer, struct error *err)
{
    struct byte_writer body = {0};
    byte_writer_string(&body, secret);
    if (csr)
        byte_writer_string(&body, csr);
    member_record_encode(&body, &member->self);
    return store_client_send(client, csr ? REQUEST_ENROL : REQUEST_JOIN, &body, answer, err);
}

static int ask_to_join(struct member *member, const char *secret, const char *address,
                       const uint8_t *pin, struct client_host_file *file, struct error *err)
{
    struct store_client *client;
    struct certificate_pair request = {0};
    struct byte_reader answer;
    enum store_status status = STORE_BUSY;
    int r = bootstrap_open_client(member, address, pin, &client, err);
    if (r)
        return r;
    if (pin)
        r = certificate_make_request(member->self.name, &request, err);
    if (!r)
        status = bootstrap_send_request(member, client, secret, request.certificate, &answer, err);
    if (!r && status == STORE_DENIED)
        r = error_set(err, EACCES,
                      "the token is invalid, expired or already used. To create a new one, run "
                      "`ferry cluster token` on a cluster host");
    else if (!r && status == STORE_UNKNOWN)
        r = error_set(err, EAGAIN,
                      "no response from %s. Try again with the same token, which is still valid "
                      "for this host",
                      address);
    else if (!r && status == STORE_MEMBERS_ENOUGH)
        r = error_set(err, EBUSY, "%s. To join as a client host, pass --role client",
                      store_status_text(status));
    else if (!r && status == STORE_INVALID && member->self.desired_role == DESIRED_ROLE_CLIENT)
        r = error_set(err, EPROTONOSUPPORT,
                      "%s at %s: the cluster's version of ferry may not support client hosts",
                      store_status_text(status), address);
    else if (!r && status != STORE_OK && status != STORE_NO_LEADER)
        r = error_set(err, EAGAIN, "%s rejected the request: %s", address,
                      store_status_text(status));
    else if (!r && status != STORE_OK)
        r = err->code ? -err->code
                      : error_set(err, EAGAIN, "%s at %s", store_status_text(status), address);
    if (!r) {
        byte_reader_u8(&answer);
        byte_reader_u64(&answer);
        r = take_members(member, &answer, file, err);
    }
    if (!r && pin)
        r = bootstrap_take_certificate(member, &answer, request.key, err);
    if (!r)
        r = take_etcd(member, &answer, file, err);
    certificate_pair_free(&request);
    store_client_destroy(client);
    return r;
}

int member_join(struct member *member, struct error *err)
{
    const struct member_options *o = &member->options;
    const char *at = strchr(o->join, '@');
    struct wal_identity identity;
    uint8_t pin[TLS_FINGERPRINT_BYTES];
    char secret[STORE_SECRET_SIZE];
    if (!at && strchr(o->join, ':'))
        return error_set(
            err, EINVAL,
            "missing token in '%s'. To print the full join command, run: ferry cluster token",
            o->join);
    if (!at)
        return error_set(err, EINVAL, "missing address or token in '%s': expected TOKEN@HOST:PORT",
                         o->join);
    if (!strchr(at, ':'))
        return error_set(err, EINVAL, "missing port in '%s': expected TOKEN@HOST:PORT", at + 1);
    size_t length = (size_t)(at - o->join);
    int r = o->own_tls ? store_token_split(o->join, length, secret, pin, err)
                       : store_token_parse(o->join, length, o->tls_ca, secret, err);
    if (!r)
        r = obtain_id(member, secret, err);
    if (r)
        return r;
    identity.member = member->self.id;
    struct client_host_file file = {.count = 0};
    r = ask_to_join(member, secret, at + 1, o->own_tls ? pin : NULL, &file, err);
    if (r)
        return r;
    if (member->is_client_host)
        return client_host_file_save(&file, o->directory, err);
    if (etcd_file_exists(o->directory))
        return 0;
    memcpy(identity.cluster, file.cluster, sizeof(identity.cluster));
    // This member knows no peers yet. The leader connects to it, because the request to join
    // contains its address.
    struct raft_snapshot first = {.last = {0, 0}};
    struct member_record none = {.id = 0};
    return create_first_data(member, NULL, &identity, &first, &none, NULL, err);
}
