#include "cluster/member/etcd/etcd_rights.h"

#include <stdio.h>

#include "cluster/records/known_hosts.h"
#include "cluster/records/view.h"

static const struct mvcc_version *newest_of(const struct mvcc *mvcc, struct store_bytes key)
{
    return mvcc_newest(mvcc_find(mvcc, key));
}

// Whether writing this owner record starts or resumes a machine.
static bool starts_machine(const struct mvcc *mvcc, const struct store_op *op)
{
    const struct mvcc_version *before = newest_of(mvcc, op->key);
    union record_value old = {0}, new;
    if (record_decode(RECORD_OWNER, op->value, &new, NULL) ||
        (before && record_decode(RECORD_OWNER, mvcc_value(before), &old, NULL)))
        return true; // from a newer ferry: assume that it starts the machine
    if (host_is_cluster(old.owner.host))
        return true; // the change decides which of two clusters owns the machine
    return owner_change_starts_guest(&old.owner, &new.owner);
}

static bool is_fence(const struct store_op *op)
{
    union record_value value;
    return record_decode(RECORD_HOST_STATUS, op->value, &value, NULL) || value.host_status.fenced;
}

struct etcd_rights etcd_rights_of(const struct mvcc *mvcc, const struct store_txn *txn)
{
    struct etcd_rights rights = {0};
    struct record_key key;
    for (size_t i = 0; i < txn->then_count; i++) {
        const struct store_op *op = &txn->then[i];
        if (op->kind != STORE_PUT || record_key_parse(op->key, &key))
            continue;
        if (key.kind == RECORD_OWNER || key.kind == RECORD_HOST_STATUS ||
            key.kind == RECORD_SETTINGS)
            rights.lasts = true;
        if (key.kind == RECORD_OWNER && starts_machine(mvcc, op))
            rights.takes = rights.starts = true;
        if (key.kind == RECORD_HOST_STATUS && is_fence(op))
            rights.takes = true;
    }
    return rights;
}

static unsigned count_hosts(const struct mvcc *mvcc)
{
    struct store_bytes prefix = store_string(record_kind_prefix(RECORD_HOST_STATUS));
    struct mvcc_key *key = NULL;
    unsigned count = 0;
    while ((key = mvcc_next(mvcc, prefix, key)))
        count += mvcc_newest(key) != NULL;
    return count;
}

// Returns a record without its strings. `mod` is 0 if it is missing or can't be decoded.
static union record_value etcd_rights_read(const struct mvcc *mvcc, enum record_kind kind,
                                           const char *name)
{
    const struct record_key parsed = record_key_of(kind, name);
    union record_value value;
    char key[RECORD_KEY_SIZE];
    record_key_format(&parsed, key);
    const struct mvcc_version *version = newest_of(mvcc, store_string(key));
    if (!version || record_decode(kind, mvcc_value(version), &value, NULL)) {
        memset(&value, 0, sizeof(value));
        return value;
    }
    record_free(kind, &value);
    value.mod = version->mod;
    return value;
}

uint64_t etcd_rights_delay(const struct mvcc *mvcc)
{
    if (count_hosts(mvcc) < 2)
        return 0; // no other host has seen anything
    return etcd_rights_read(mvcc, RECORD_SETTINGS, "").settings.lease_ns;
}

static struct host_entry etcd_rights_read_host(const struct mvcc *mvcc, const char *name)
{
    struct host_entry host = {.host = etcd_rights_read(mvcc, RECORD_HOST, name).host,
                              .status =
                                  etcd_rights_read(mvcc, RECORD_HOST_STATUS, name).host_status,
                              .renewal = etcd_rights_read(mvcc, RECORD_RENEWAL, name).renewal};
    snprintf(host.name, sizeof(host.name), "%.*s", NAME_LIMIT, name);
    return host;
}

bool etcd_rights_member_is_known(const struct mvcc *mvcc, const char *name, uint64_t *checked_mod)
{
    const struct store_bytes prefix = store_string(record_kind_prefix(RECORD_HOST_STATUS));
    const struct host_entry member = etcd_rights_read_host(mvcc, name);
    if (member.status.mod && member.status.mod == *checked_mod)
        return true;
    const struct settings_record settings = etcd_rights_read(mvcc, RECORD_SETTINGS, "").settings;
    for (struct mvcc_key *key = NULL; (key = mvcc_next(mvcc, prefix, key));) {
        struct record_key parsed;
        if (record_key_parse(key->key, &parsed))
            continue;
        const struct host_entry host = etcd_rights_read_host(mvcc, parsed.name);
        if (host_delays_starts(&host, &member, &settings))
            return false;
    }
    *checked_mod = member.status.mod;
    return true;
}

static bool etcd_rights_event_is_claimed(const struct mvcc_event *event, struct owner_claim claim)
{
    const struct mvcc_version *version = mvcc_at(event->key, event->revision);
    union record_value value;
    struct record_key key;
    if (!version || record_key_parse(event->key->key, &key) || key.kind != RECORD_OWNER)
        return false;
    // A record that can't be decoded is from a newer ferry, which is no sign of a loss.
    return record_decode(RECORD_OWNER, mvcc_value(version), &value, NULL) ||
           owner_claim_of(key.name, value.owner.epoch, event->revision).digest == claim.digest;
}

void etcd_claims_take(void *opaque, const char *host, uint64_t at, struct owner_claim claim)
{
    struct etcd_claims *claims = opaque;
    const struct mvcc *mvcc = claims->mvcc;
    if (claim.revision <= mvcc->compacted || (!host && claims->was_alone))
        return;
    for (size_t i = mvcc_event_find(mvcc, claim.revision);
         i < mvcc->event_count && mvcc_event_at(mvcc, i)->revision == claim.revision; i++)
        if (etcd_rights_event_is_claimed(mvcc_event_at(mvcc, i), claim))
            return;
    claims->is_in_doubt = true;
    if (host && claim.revision <= mvcc->revision) // else the copy may only be behind
        snprintf(claims->lost, sizeof(claims->lost), "%s", host);
}
