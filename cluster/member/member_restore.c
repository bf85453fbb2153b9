// Creates a new cluster from a snapshot: the same keys, but other members.
#include <errno.h>
#include <sys/stat.h>

#include "base/clock.h"
#include "base/ids.h"
#include "cluster/member/backend.h"
#include "cluster/member/etcd/etcd_create.h"

enum { PRUNE_AT_ONCE = 1 << 16 };

static int decode_machine(const void *bytes, size_t length, struct state_machine **machine,
                          struct error *err)
{
    struct store_restore *restore;
    int r = store_restore_begin(&restore);
    if (!r) {
        r = store_restore_feed(restore, bytes, length);
        int finished = store_restore_finish(restore, machine);
        if (r && !finished)
            state_machine_destroy(*machine);
        else if (!r)
            r = finished;
    }
    if (r == -EPROTONOSUPPORT)
        return error_set(err, EPROTONOSUPPORT, "the snapshot is from a different version of ferry");
    if (r)
        return error_set_errno(err, -r, "cannot read the snapshot");
    return 0;
}

// Starts a new range of revisions. Changes that were committed after the snapshot are lost, but
// clients may have seen their revisions. A client that watched up to such a revision must neither
// miss new changes nor mistake them for old ones. So the new revisions are larger than all that can
// have existed, even after an earlier restore of the same snapshot. They follow the clock, with a
// million for each second, but are at least 1,000,000,000 above the old ones. All earlier revisions
// are compacted.
static void begin_revisions_anew(struct state_machine *machine)
{
    struct mvcc *mvcc = &machine->mvcc;
    uint64_t by_clock = clock_realtime_ns() / NSEC_PER_USEC;
    uint64_t least = mvcc->revision + 1000 * 1000 * 1000;
    mvcc->revision = by_clock > least ? by_clock : least;
    mvcc->compacted = mvcc->revision;
    while (!mvcc_prune(mvcc, PRUNE_AT_ONCE))
        ;
}

// Replaces the old members and their tokens by the new member, in one revision.
static int replace_members(struct state_machine *machine, const struct member_record *self,
                           bool keep_ca)
{
    static const uint8_t first[1] = {0}, after[1] = {1};
    static const uint8_t ca_first[4] = {0, 'c', 'a', '/'}, ca_after[4] = {0, 'c', 'a', '/' + 1};
    struct store_bytes gap = keep_ca ? (struct store_bytes){ca_first, sizeof(ca_first)}
                                     : (struct store_bytes){ca_after, sizeof(ca_after)};
    struct byte_writer value = {0};
    uint8_t key[MEMBER_KEY_SIZE];
    member_key(key, self->id);
    member_record_encode(&value, self);
    struct store_op ops[3] = {
        {.kind = STORE_DELETE, .key = {first, 1}, .span = STORE_UNTIL, .end = gap},
        {.kind = STORE_DELETE,
         .key = {ca_after, sizeof(ca_after)},
         .span = STORE_UNTIL,
         .end = {after, 1}},
        {.kind = STORE_PUT, .key = {key, sizeof(key)}, .value = {value.data, value.length}},
    };
    struct store_txn txn = {.then = ops, .then_count = 3};
    int r = value.failed ? -ENOMEM : state_machine_edit(machine, &txn);
    byte_writer_free(&value);
    return r;
}

static int write_log(const char *directory, struct state_machine *machine,
                     const struct wal_identity *identity, struct error *err)
{
    struct wal_options options;
    struct files files;
    int r = files_posix_open(&files, directory);
    if (r)
        return r;
    wal_options_default(&options, &files);
    // Terms start again. That is safe because this cluster has another id.
    struct raft_snapshot snapshot = {
        .last = {machine->applied, 1},
        .configuration = {.count = 1, .members = {{identity->member, RAFT_VOTER}}},
    };
    r = raft_backend_create(&options, identity, &snapshot, machine, err);
    files_posix_close(&files);
    return r;
}

// Edits the decoded state for the new cluster.
static int member_restore_prepare(struct state_machine *machine, const struct member_record *self,
                                  int (*change)(void *context, struct state_machine *machine),
                                  void *context)
{
    begin_revisions_anew(machine);
    int r = change ? change(context, machine) : 0;
    return r ? r : replace_members(machine, self, change != NULL);
}

int member_restore(const char *directory, const json_t *etcd, const struct member_record *self,
                   const void *bytes, size_t length,
                   int (*change)(void *context, struct state_machine *machine), void *context,
                   struct error *err)
{
    struct state_machine *machine = NULL;
    struct wal_identity identity = {.member = self->id};
    int r = decode_machine(bytes, length, &machine, err);
    if (r)
        return r;
    r = mkdir(directory, 0700) < 0 && errno != EEXIST ? -errno : 0;
    if (!r)
        r = member_restore_prepare(machine, self, change, context);
    if (!r)
        r = random_bytes(identity.cluster, sizeof(identity.cluster));
    if (!r && etcd)
        r = etcd_create(directory, etcd, identity.cluster, identity.member, machine, err);
    else if (!r)
        r = write_log(directory, machine, &identity, err);
    if (r && !err->code)
        error_set_errno(err, -r, "cannot create directory '%s' from the snapshot", directory);
    state_machine_destroy(machine);
    return r;
}
