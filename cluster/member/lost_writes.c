#include "cluster/member/lost_writes.h"

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/log.h"
#include "cluster/member/host_files.h"
#include "cluster/member/member_internal.h"

#define MARKER_FILE "forgotten"

void lost_writes_stop_member(struct member *member, const char *what)
{
    struct error err = {0};
    char text[512];
    snprintf(text, sizeof(text),
             "this member lost %s. Its disk was restored from an older copy or dropped writes",
             what);
    // Without the file, a restarted member would detect the loss again, but it might vote before
    // that.
    if (host_file_write(member->options.directory, MARKER_FILE, text, &err))
        log_error("%s", err.message);
    member_end(member, EUCLEAN,
               "%s. Other members rely on that data, so it isn't safe to continue. Remove this "
               "member with `ferry cluster store members remove %016" PRIx64
               "` (for a host, use `ferry cluster remove`). Then empty '%s' and rejoin as a new "
               "member. If this member was the only voter, restore the cluster from a backup "
               "instead, with `ferry cluster restore`",
               text, member->id, member->options.directory);
}

int lost_writes_check(const char *directory, struct error *err)
{
    char path[PATH_MAX];
    int n = snprintf(path, sizeof(path), "%s/" MARKER_FILE, directory);
    if (n < 0 || (size_t)n >= sizeof(path) || access(path, F_OK) != 0)
        return 0;
    return error_set(
        err, EUCLEAN,
        "cannot start the member in '%s': its disk lost data that other members rely on (see "
        "'%s'). Remove the member with `ferry cluster store members remove` (for a host, use "
        "`ferry cluster remove`). Then empty the directory and rejoin as a new member",
        directory, path);
}

void lost_writes_note_durable(struct lost_writes *lost_writes, uint64_t index)
{
    if (index > lost_writes->all.index)
        lost_writes->all.index = index;
}

// Whether no entry is committed before this voter has it on its disk. With more than two voters,
// the others can commit an entry that even their leader hasn't written yet.
static bool lost_writes_is_in_each_majority(const struct raft_status *own, uint64_t id)
{
    const struct raft_configuration *configuration = own->configuration;
    unsigned voters = 0;
    for (unsigned i = 0; i < configuration->count; i++)
        voters += (configuration->members[i].roles & RAFT_VOTER) != 0;
    return voters <= 2 && !raft_configuration_is_joint(configuration) &&
           own->configuration_index <= own->commit &&
           (raft_configuration_roles(configuration, id) & RAFT_VOTER);
}

static void note_acknowledged(struct lost_writes *lost_writes, const struct member *member,
                              uint64_t id)
{
    struct raft_peer_status status;
    struct raft_status own;
    raft_inspect(member->raft, &own);
    if (raft_inspect_peer(member->raft, id, &status) == 0) // only the leader knows that
        lost_writes_note_durable(lost_writes, MIN(status.match, own.commit));
    else if (lost_writes_is_in_each_majority(&own, id))
        lost_writes_note_durable(lost_writes, own.commit);
}

void lost_writes_note(struct lost_writes *lost_writes, const struct member *member, uint64_t id,
                      const struct raft_message *message)
{
    // The term of a pre-vote is only proposed. The sender hasn't entered it.
    if (message->type == RAFT_MESSAGE_PRE_VOTE_REQUEST ||
        message->type == RAFT_MESSAGE_PRE_VOTE_REPLY)
        return;
    if (message->term > lost_writes->all.term)
        lost_writes->all.term = message->term;
    if (message->type == RAFT_MESSAGE_HEARTBEAT_REPLY ||
        message->type == RAFT_MESSAGE_HEARTBEAT_REQUEST)
        note_acknowledged(lost_writes, member, id);
}

static bool is_new_run(const struct lost_writes *lost_writes, uint64_t run)
{
    for (size_t i = 0; i < sizeof(lost_writes->runs) / sizeof(lost_writes->runs[0]); i++)
        if (lost_writes->runs[i] == run)
            return false;
    return true;
}

bool lost_writes_peer_connected(struct lost_writes *lost_writes, const struct member *member,
                                uint64_t id, uint64_t run, uint8_t frame[LOST_WRITES_FRAME])
{
    if (!run)
        return false;
    // The last messages of an old process may arrive after the first ones of the new process. They
    // must not make the new process count as new again.
    if (is_new_run(lost_writes, run)) {
        memmove(lost_writes->runs + 1, lost_writes->runs,
                sizeof(lost_writes->runs) - sizeof(lost_writes->runs[0]));
        lost_writes->runs[0] = run;
        note_acknowledged(lost_writes, member, id);
        lost_writes->before = lost_writes->all;
    }
    bytes_put_u64(frame, lost_writes->runs[0]);
    bytes_put_u64(frame + 8, lost_writes->before.term);
    bytes_put_u64(frame + 16, lost_writes->before.index);
    return lost_writes->before.term != 0;
}

bool lost_writes_take_frame(struct member *member, uint64_t from, const uint8_t *payload,
                            size_t length)
{
    struct byte_reader r;
    char what[200];
    byte_reader_init(&r, payload, length);
    uint64_t run = byte_reader_u64(&r);
    uint64_t term = byte_reader_u64(&r);
    uint64_t index = byte_reader_u64(&r);
    if (r.failed)
        return false;
    if (run != member->run)
        return true;
    if (index > member->loaded.index)
        snprintf(what, sizeof(what),
                 "entries %" PRIu64 " to %" PRIu64
                 ", which it had acknowledged to member %016" PRIx64,
                 member->loaded.index + 1, index, from);
    else if (term > member->loaded.term)
        snprintf(what, sizeof(what),
                 "its vote and its record of term %" PRIu64 ", which member %016" PRIx64
                 " had already seen",
                 term, from);
    else
        return true;
    lost_writes_stop_member(member, what);
    return true;
}
