#include "programs/ferryd/restore.h"

#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/ids.h"
#include "base/tls/certificates.h"
#include "cluster/member/host_files.h"
#include "cluster/records/restored.h"
#include "cluster/store/state/backup.h"
#include "cluster/store/state/state_machine.h"

struct restoring {
    const struct member_options *options;
    uint64_t member; // id of the new cluster's member
    struct state_machine *machine;
    union record_value settings; // the new cluster's settings
    bool was_held;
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
    auto_free char *text = record_encode(key->kind, value, 0);
    if (!text)
        return -ENOMEM;
    struct store_op op = {
        .kind = STORE_PUT, .key = store_string(name), .value = store_string(text)};
    return restore_apply(machine, &op);
}

// Returns a generation that is larger than all earlier ones, even if the same backup is restored
// twice. It is the time in seconds, as long as clocks don't go back.
static uint32_t next_generation(uint32_t old)
{
    uint64_t now = clock_realtime_ns() / NSEC_PER_SEC;
    return now > old && now <= UINT32_MAX ? (uint32_t)now : old + 1;
}

// Reads a record of the backup. Returns -ENOENT without a message if there is none.
static int restore_get(const struct restoring *restoring, enum record_kind kind, const char *name,
                       union record_value *value)
{
    struct record_key key = record_key_of(kind, name);
    char text[RECORD_KEY_SIZE];
    record_key_format(&key, text);
    const struct mvcc_version *version =
        mvcc_newest(mvcc_find(&restoring->machine->mvcc, store_string(text)));
    memset(value, 0, sizeof(*value));
    return version ? record_decode(kind, mvcc_value(version), value, restoring->err) : -ENOENT;
}

static int restore_read_settings(struct restoring *restoring)
{
    struct settings_record *settings = &restoring->settings.settings;
    int r = restore_get(restoring, RECORD_SETTINGS, "", &restoring->settings);
    if (r == -ENOENT)
        return error_set(restoring->err, ENOENT,
                         "the backup doesn't contain an initialized cluster");
    restoring->was_held = settings->held;
    settings->generation = next_generation(settings->generation);
    settings->held = true;
    return r;
}

static void free_owner(struct restoring *restoring, union record_value *value)
{
    union record_value host; // a damaged record makes the restore fail later
    restore_get(restoring, RECORD_HOST_STATUS, value->owner.host, &host);
    restored_edit_owner(&value->owner, &host.host_status, restoring->settings.settings.generation,
                        clock_realtime_ns() / NSEC_PER_MSEC);
}

static void note_old_host(struct restoring *restoring, union record_value *value)
{
    restored_edit_host(&value->host_status, restoring->was_held);
}

static void note_other_clusters(struct restoring *restoring, union record_value *value)
{
    json_auto_t *facts = value->host.facts ? json_loads(value->host.facts, 0, NULL) : NULL;
    const json_t *name;
    size_t i;
    json_array_foreach (json_object_get(facts, "clusters"), i, name) {
        if (json_is_string(name) && name_is_valid(json_string_value(name)))
            restored_set_unasked(&restoring->settings.settings, json_string_value(name), true);
    }
}

static int change_all(struct restoring *restoring, struct state_machine *machine,
                      enum record_kind kind,
                      void (*edit)(struct restoring *restoring, union record_value *value))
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
        record_free(kind, &value);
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
    // Tokens are deleted too, because some may have been revoked since the backup.
    static const enum record_kind forgotten[] = {RECORD_HOST, RECORD_RENEWAL, RECORD_MANAGER,
                                                 RECORD_TOKEN, RECORD_LOAD};
    struct restoring *restoring = context;
    const struct record_key settings = record_key_of(RECORD_SETTINGS, "");
    restoring->machine = machine;
    int r = restore_read_settings(restoring);
    if (!r)
        r = change_all(restoring, machine, RECORD_HOST, note_other_clusters);
    if (!r)
        r = restore_put(machine, &settings, &restoring->settings);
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
    auto_free uint8_t *bytes = backup_read(path, &snapshot, &length, err);
    if (!bytes)
        return -err->code;
    member_fill_record(options, &self);
    int r = member_new_id(&self.id, err);
    restoring.member = self.id;
    if (!r)
        r = member_restore(options->directory, options->etcd, &self, snapshot, length,
                           restore_change, &restoring, err);
    return r;
}
