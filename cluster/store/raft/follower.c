// The follower's side of AppendEntries (paper, Figure 2; sections 5.3 and 5.4).
#include <assert.h>
#include <errno.h>
#include <string.h>

#include "cluster/store/raft/raft_internal.h"

void raft_commit_to(struct raft *raft, uint64_t index)
{
    struct raft_log *log = &raft->log;

    assert(index <= log->last);
    if (index > log->commit)
        log->commit = index;
}

static void reply_success(struct raft *raft, uint64_t leader, uint64_t match)
{
    struct raft_message reply = raft_message_new(raft, RAFT_MESSAGE_APPEND_REPLY, leader);
    uint64_t number = raft_number_of_entry(raft, match);

    reply.append_reply.success = true;
    reply.append_reply.match = match;
    raft_send_after(raft, number, &reply);
}

// APP2. The hint is the last entry here that the leader's log can also contain. Entries with a
// higher term than the leader's entry at that place cannot be in it (section 5.3, "if desired, the
// protocol can be optimized"). The leader then searches its own log in the same way. So the search
// takes at most one round trip for each term.
static void reply_refusal(struct raft *raft, uint64_t leader, struct raft_position previous)
{
    struct raft_message reply = raft_message_new(raft, RAFT_MESSAGE_APPEND_REPLY, leader);

    raft->counters.appends_refused++;
    reply.append_reply.success = false;
    reply.append_reply.rejected = previous.index;
    reply.append_reply.hint = raft_log_find(&raft->log, previous);
    raft_send_after(raft, raft_number_of_hard_state(raft), &reply);
}

// Copies the data of all entries for the log, or fails without a copy.
static int follower_copy_data(struct raft *raft, const struct raft_entry *entries, size_t count,
                              uint8_t **copies)
{
    for (size_t i = 0; i < count; i++) {
        copies[i] = NULL;
        if (entries[i].length == 0)
            continue;
        copies[i] = raft_allocate(&raft->allocator, NULL, entries[i].length);
        if (!copies[i]) {
            while (i-- > 0)
                raft_allocate(&raft->allocator, copies[i], 0);
            return -ENOMEM;
        }
        memcpy(copies[i], entries[i].data, entries[i].length);
    }
    return 0;
}

static void follower_truncate_from(struct raft *raft, uint64_t from)
{
    size_t configurations = raft->log.configuration_count;

    raft->counters.truncations++;
    raft_log_truncate(&raft->log, from);
    raft->counters.configurations_undone += configurations - raft->log.configuration_count;
    raft_configuration_refresh(raft); // CONF1
}

// APP4: appends entries that start at most one after the last entry, and replaces conflicting ones
// (APP3).
static int append_entries(struct raft *raft, const struct raft_entry *entries, size_t count)
{
    uint8_t *copies[RAFT_MESSAGE_ENTRIES_MAX];
    size_t configurations = 0;
    struct raft_log *log = &raft->log;
    int r;

    // Terms never fall along a log. raft_create() would refuse a log that breaks this.
    if (entries[0].term < raft_log_term_at(log, entries[0].index - 1))
        return RAFT_ERROR_MALFORMED;
    for (size_t i = 0; i < count; i++)
        configurations += entries[i].type == RAFT_ENTRY_CONFIGURATION;
    r = raft_log_reserve(log, count, configurations);
    if (!r)
        r = follower_copy_data(raft, entries, count, copies);
    if (r)
        return r;
    if (entries[0].index <= log->last)
        follower_truncate_from(raft, entries[0].index);
    for (size_t i = 0; i < count; i++) {
        struct raft_entry entry = entries[i];

        entry.data = copies[i];
        raft_log_append(log, &entry);
    }
    if (configurations > 0)
        raft_configuration_refresh(raft); // CONF1
    return 0;
}

static bool unwritten_is_full(const struct raft *raft, const struct raft_entry *entries,
                              size_t count)
{
    uint64_t bytes = raft->log.unwritten_bytes;

    if (raft->log.unwritten_count == 0)
        return false;
    for (size_t i = 0; i < count; i++)
        bytes += entries[i].length + RAFT_ENTRY_COST;
    return bytes > raft->options.unwritten_bytes_max;
}

int raft_step_append_request(struct raft *raft, const struct raft_message *message)
{
    const struct raft_append_request *request = &message->append_request;
    const struct raft_entry *entries = request->entries;
    struct raft_position previous = request->previous;
    size_t count = request->entry_count;
    uint64_t covered = previous.index + count;
    struct raft_log *log = &raft->log;

    // Every later leader's log contains the entries that are committed here (Leader Completeness).
    // A request that starts before them is late, or the leader does not know how far this log
    // reaches.
    if (previous.index < log->commit) {
        uint64_t known = log->commit - previous.index;

        if (count <= known) {
            reply_success(raft, message->from, log->commit);
            return 0;
        }
        entries += known;
        count -= (size_t)known;
        previous = (struct raft_position){log->commit, raft_log_term_at(log, log->commit)};
    }
    bool matches =
        previous.index <= log->last && raft_log_term_at(log, previous.index) == previous.term;
    if (!matches) {
        reply_refusal(raft, message->from, previous);
        return 0;
    }
    // APP3: keeps entries that are already here, and those after them, because this request may be
    // old.
    while (count > 0 && raft_log_term_at(log, entries->index) == entries->term &&
           entries->index <= log->last) {
        entries++;
        count--;
    }
    if (count > 0) {
        if (unwritten_is_full(raft, entries, count)) {
            raft->counters.messages_dropped++;
            return 0;
        }
        int r = append_entries(raft, entries, count);
        if (r)
            return r;
    }
    // APP5: entries that this request did not cover may differ from the leader's.
    uint64_t commit = request->commit < covered ? request->commit : covered;
    raft_commit_to(raft, commit);
    reply_success(raft, message->from, covered);
    return 0;
}

int raft_step_heartbeat_request(struct raft *raft, const struct raft_message *message)
{
    struct raft_message reply = raft_message_new(raft, RAFT_MESSAGE_HEARTBEAT_REPLY, message->from);
    uint64_t commit = message->heartbeat_request.commit;

    // APP7. The leader counts only what this server acknowledged in the current term, and since
    // then none of that can have been replaced. The message is not a late one either: messages of
    // earlier terms do not get here.
    if (commit > raft->log.last)
        return raft_storage_failed(raft, RAFT_ERROR_FORGOTTEN);
    raft_commit_to(raft, commit); // APP6
    reply.heartbeat_reply.round = message->heartbeat_request.round;
    // This reply does not wait for entries to be durable: a slow disk does not mean that the server
    // is dead.
    raft_send_after(raft, raft_number_of_hard_state(raft), &reply);
    return 0;
}
