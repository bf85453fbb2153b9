#include "ferryd/restore.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/ids.h"
#include "cluster/member/host_files.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/pending_cleanup.h"
#include "store/net/certificates.h"
#include "store/state/backup.h"
#include "store/state/state_machine.h"

struct restoring {
    const struct member_options *options;
    uint64_t member; // id of the new cluster's member
    uint32_t generation;
    struct error *err;
};

static int restore_apply(struct state_machine *machine, const struct store_op *op)
{
    struct store_txn txn = {.then = op, .then_count = 1};
    return state_machine_edit(machine, &txn);
}

static int restore_put(struct state_machine *machine, const struct record_key *key,
                       const union record_value *value)
{
    char name[RECORD_KEY_SIZE];
    record_key_format(key, name);
    char *text = record_encode(key->kind, value, 0);
    if (!text)
        return -ENOMEM;
    struct store_op op = {
        .kind = STORE_PUT, .key = store_string(name), .value = store_string(text)};
    int r = restore_apply(machine, &op);
    free(text);
    return r;
}

// Returns a generation that is larger than all earlier ones, even if the same backup is restored
// twice. It is the time in seconds, as long as clocks don't go back.
static uint32_t next_generation(uint32_t old)
{
    uint64_t now = clock_realtime_ns() / NSEC_PER_SEC;
    return now > old && now <= UINT32_MAX ? (uint32_t)now : old + 1;
}

static int change_settings(struct restoring *restoring, struct state_machine *machine)
{
    struct record_key key = record_key_of(RECORD_SETTINGS, "");
    union record_value value;
    char name[RECORD_KEY_SIZE];
    record_key_format(&key, name);
    const struct mvcc_version *version = mvcc_newest(mvcc_find(&machine->mvcc, store_string(name)));
    if (!version)
        return error_set(restoring->err, ENOENT, "the backup is of no cluster that was set up");
    int r = record_decode(RECORD_SETTINGS, mvcc_value(version), &value, restoring->err);
    if (r)
        return r;
    restoring->generation = next_generation(value.settings.generation);
    value.settings.generation = restoring->generation;
    value.settings.held = true;
    return restore_put(machine, &key, &value);
}

// Removes the owner of a machine. The new epoch is larger than any that may be on a host's disk.
// Saved memory isn't used any more, because it may be outdated.
static void free_owner(const struct restoring *restoring, union record_value *value)
{
    const struct record_view none = {0}; // all its hosts are lost
    // Another cluster may run the machine, so it still owns it (cluster/records/handover.h).
    if (host_is_cluster(value->owner.host)) {
        value->owner.epoch = generation_first_epoch(restoring->generation);
        value->owner.restored = true;
        return;
    }
    union record_value after = {0};
    after.owner.epoch = generation_first_epoch(restoring->generation);
    after.owner.ran = value->owner.ran;
    after.owner.new_disks = value->owner.new_disks;
    after.owner.holder = value->owner.holder;
    after.owner.disks = own_disks_restore_record(&value->owner.disks);
    after.owner.copied = value->owner.copied;
    after.owner.restored = true;
    // Only there are the disks that it has in a host's own pool.
    const struct owner_record *old = &value->owner;
    memcpy(after.owner.home, old->stage == OWNER_STARTED ? old->host : old->home,
           sizeof(after.owner.home));
    // The machine ran on after the backup. How long isn't known, so its use ends now.
    after.owner.usage = value->owner.usage;
    if (after.owner.usage.since_ms && !after.owner.usage.stopped_ms)
        after.owner.usage.stopped_ms = clock_realtime_ns() / NSEC_PER_MSEC;
    cleanup_hosts_add_owner(&none, &after.owner.pending_cleanup, &value->owner);
    *value = after;
}

// Marks an old host as unreported. It must then join again or be declared dead.
static void note_old_host(const struct restoring *restoring, union record_value *value)
{
    value->host_status.fenced = value->host_status.unreported = true;
    value->host_status.declared_dead = false;
}

static int change_all(const struct restoring *restoring, struct state_machine *machine,
                      enum record_kind kind,
                      void (*edit)(const struct restoring *restoring, union record_value *value))
{
    struct store_bytes prefix = store_string(record_kind_prefix(kind));
    struct mvcc_key *key = NULL;
    while ((key = mvcc_next(&machine->mvcc, prefix, key))) {
        struct record_key name;
        union record_value value;
        if (record_key_parse(key->key, &name))
            continue;
        int r = record_decode(kind, mvcc_value(mvcc_newest(key)), &value, restoring->err);
        if (r)
            return r;
        edit(restoring, &value);
        r = restore_put(machine, &name, &value);
        if (r)
            return r;
    }
    return 0;
}

static int restore_forget(struct state_machine *machine, enum record_kind kind)
{
    uint8_t end[RECORD_KEY_SIZE];
    const char *prefix = record_kind_prefix(kind);
    struct store_op op = {.kind = STORE_DELETE, .key = store_string(prefix), .span = STORE_UNTIL};
    op.end = (struct store_bytes){end, store_prefix_end(op.key, end)};
    return restore_apply(machine, &op);
}

static int put_own(struct state_machine *machine, const char *key, size_t length, const char *text)
{
    struct store_op op = {.kind = text ? STORE_PUT : STORE_DELETE,
                          .key = {(const uint8_t *)key, length}};
    if (text)
        op.value = store_string(text);
    return restore_apply(machine, &op);
}

// Creates a new CA. No backup contains the old CA's key, and certificates of the old cluster's
// hosts and clients must not be valid in the new one.
static int make_tls(const struct restoring *restoring, struct state_machine *machine)
{
    struct certificate_pair ca = {0};
    struct uuid name;
    char text[UUID_TEXT_SIZE];
    int r = uuid_generate_random(&name);
    if (!r)
        r = certificate_make_ca(uuid_format(&name, text), &ca, restoring->err);
    if (!r)
        r = put_own(machine, MEMBER_CA_CERTIFICATE_KEY, sizeof(MEMBER_CA_CERTIFICATE_KEY) - 1,
                    ca.certificate);
    if (!r && restoring->options->etcd)
        r = put_own(machine, MEMBER_CA_KEY_KEY, sizeof(MEMBER_CA_KEY_KEY) - 1, ca.key);
    if (!r)
        r = member_make_tls(restoring->options, &ca, restoring->member, restoring->err);
    certificate_pair_free(&ca);
    return r;
}

static int restore_change(void *context, struct state_machine *machine)
{
    // The backup may have tokens that were revoked since.
    static const enum record_kind forgotten[] = {RECORD_HOST, RECORD_RENEWAL, RECORD_MANAGER,
                                                 RECORD_TOKEN};
    struct restoring *restoring = context;
    int r = change_settings(restoring, machine);
    if (r)
        return r;
    r = change_all(restoring, machine, RECORD_OWNER, free_owner);
    if (r)
        return r;
    r = change_all(restoring, machine, RECORD_HOST_STATUS, note_old_host);
    for (size_t i = 0; !r && i < sizeof(forgotten) / sizeof(forgotten[0]); i++)
        r = restore_forget(machine, forgotten[i]);
    if (r)
        return r;
    // Backups of older versions contain the CA's key.
    r = put_own(machine, MEMBER_CA_KEY_KEY, sizeof(MEMBER_CA_KEY_KEY) - 1, NULL);
    if (r)
        return r;
    return restoring->options->own_tls ? make_tls(restoring, machine)
                                       : put_own(machine, MEMBER_CA_CERTIFICATE_KEY,
                                                 sizeof(MEMBER_CA_CERTIFICATE_KEY) - 1, NULL);
}

int restore_cluster(const struct member_options *options, const char *path, struct error *err)
{
    struct restoring restoring = {.options = options, .err = err};
    struct member_record self = {.desired_role = options->desired_role};
    const uint8_t *snapshot;
    size_t length;
    uint8_t *bytes = backup_read(path, &snapshot, &length, err);
    if (!bytes)
        return -err->code;
    member_fill_record(options, &self);
    int r = member_new_id(&self.id, err);
    restoring.member = self.id;
    if (!r)
        r = member_restore(options->directory, options->etcd, &self, snapshot, length,
                           restore_change, &restoring, err);
    free(bytes);
    return r;
}
