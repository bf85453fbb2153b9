// ferry cluster store status, members, move-leader, snapshot, restore, check
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/files/whole_file.h"
#include "base/ids.h"
#include "cluster/member/member.h"
#include "cluster/store/state/backup.h"
#include "cluster/store/wal/wal.h"
#include "host/machines/host_path.h"
#include "programs/ferry/store/store.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/table.h"

static int status_main(const struct subcommand *command, struct store_options *o,
                       struct store_client *client, struct error *err)
{
    json_t *status = NULL;
    store_client_set_sticky(client, true);
    int r = store_admin_error(store_admin_ask(client, REQUEST_STATUS, &status, err), err);
    if (!r)
        output_answer(status, o->common.format, NULL);
    return r;
}

const struct subcommand store_status = {
    .name = "cluster store status",
    .arguments = "",
    .summary = "Show a member's status",
    .examples = "# Show a member's status\n"
                "ferry cluster store status --store 127.0.0.1:7001\n",
    .options = store_plain_options,
    STORE_COMMAND(status_main),
};

// ---- Members ----

static const struct table_column member_columns[] = {
    {.title = "ID"},
    {.title = "NAME"},
    {.title = "ROLE"},
    {.title = "PEERS"},
    {.title = "CLIENTS"},
    {.title = "LOG INDEX", .right = true},
    {0},
};

static void store_admin_add_member(struct table *table, const json_t *member)
{
    static const char *const texts[] = {"id", "name", "role", "peer", "client"};
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++)
        table_add(table, "%s", output_text_of(member, texts[i]));
    table_add(table, "%" PRIu64, output_number_of(member, "match"));
}

static int list_members(const struct store_options *o, struct store_client *client,
                        struct error *err)
{
    json_auto_t *answer = NULL;
    int r = store_admin_error(store_admin_ask(client, REQUEST_MEMBERS, &answer, err), err);
    if (!r)
        output_list(json_object_get(answer, "members"), &o->common, member_columns,
                    store_admin_add_member);
    return r;
}

static int make_token(const struct store_options *o, struct store_client *client, struct error *err)
{
    char token[STORE_TOKEN_SIZE];
    enum store_status status = store_admin_token(client, store_seconds(o->ttl), o->ca, token, err);
    if (status != STORE_OK)
        return store_admin_error(status, err);
    if (o->common.format == OUTPUT_JSON)
        output_answer(json_pack("{s:s}", "token", token), OUTPUT_JSON, NULL);
    else
        printf("%s\n", token);
    return STATUS_OK;
}

// Finds a member by id or name, as `ferry cluster store members` shows them. Returns 0 if there is
// none, or more than one.
static uint64_t find_member(const struct store_members *list, const char *what)
{
    uint64_t found = 0;
    for (unsigned i = 0; i < list->count; i++) {
        char id[17];
        snprintf(id, sizeof(id), "%016" PRIx64, list->members[i].id);
        if (strcmp(id, what) == 0)
            return list->members[i].id;
        if (strcmp(list->members[i].name, what) == 0) {
            if (found)
                return 0;
            found = list->members[i].id;
        }
    }
    return found;
}

static int find_members(struct store_client *client, char **names, unsigned count, uint64_t *ids,
                        struct error *err)
{
    struct store_members list;
    enum store_status status = store_admin_members(client, &list, err);
    if (status != STORE_OK)
        return store_admin_error(status, err);
    for (unsigned i = 0; i < count; i++) {
        ids[i] = find_member(&list, names[i]);
        if (!ids[i])
            return error_set(err, ENOENT,
                             "unknown or ambiguous member name '%s'. Specify the member ID instead",
                             names[i]);
    }
    return STATUS_OK;
}

static int remove_members(struct store_client *client, char **names, struct error *err)
{
    uint64_t ids[STORE_MEMBERS_MAX];
    unsigned count = 0;
    while (count < STORE_MEMBERS_MAX && names[count])
        count++;
    int r = find_members(client, names, count, ids, err);
    if (r || store_admin_remove(client, ids, count, err) == STORE_OK)
        return r;
    return error_prefix(err, "cannot remove '%s'%s", names[0],
                        count > 1 ? " and the other specified members" : "");
}

static int members_main(const struct subcommand *command, struct store_options *o,
                        struct store_client *client, struct error *err)
{
    char **arguments = o->common.arguments;
    if (options_is_given(command, o->common.given, "ttl") &&
        (!arguments[0] || strcmp(arguments[0], "token") != 0))
        return options_usage_error(command, "--ttl can only be used with 'token'");
    if (!arguments[0] || strcmp(arguments[0], "list") == 0)
        return list_members(o, client, err);
    if (strcmp(arguments[0], "token") == 0)
        return make_token(o, client, err);
    if (strcmp(arguments[0], "remove") == 0 && arguments[1])
        return remove_members(client, arguments + 1, err);
    options_print_help(command, false);
    return STATUS_USAGE;
}

static const struct option_spec members_options[] = {
    DURATION_OPTION("ttl", "TIME", struct store_options, ttl, "Token lifetime (default: 1h)"),
    STORE_OPTIONS,
};

const struct subcommand store_members = {
    .name = "cluster store members",
    .arguments = "[list | token | remove MEMBER...]",
    .summary = "List or remove members, or create a join token",
    .details = "Each token lets one member join with `ferryd --join TOKEN@HOST:PORT` and become a "
               "voter once it catches up. Removing multiple members is atomic.",
    .examples = "# List the members\n"
                "ferry cluster store members list\n",
    .options = members_options,
    STORE_COMMAND(members_main, .ttl = 3600 * NSEC_PER_SEC),
};

static int move_leader(const struct subcommand *command, struct store_options *o,
                       struct store_client *client, struct error *err)
{
    uint64_t id = 0;
    int r = find_members(client, o->common.arguments, 1, &id, err);
    return r ? r : store_admin_error(store_admin_move_leader(client, id, err), err);
}

const struct subcommand store_move_leader = {
    .name = "cluster store move-leader",
    .arguments = "MEMBER",
    .summary = "Transfer leadership to a member",
    .examples = "# Make host2 the leader\n"
                "ferry cluster store move-leader host2\n",
    .options = store_plain_options,
    STORE_COMMAND(move_leader),
};

// ---- Snapshots ----

static int store_admin_write_piece(void *context, const void *bytes, size_t length)
{
    return fwrite(bytes, 1, length, context) == length ? 0 : -errno;
}

static int snapshot_main(const struct subcommand *command, struct store_options *o,
                         struct store_client *client, struct error *err)
{
    struct whole_file file;
    store_client_set_sticky(client, true);
    char path[PATH_MAX];
    int r = host_path_resolve_output(o->common.arguments[0], NULL, "", path, err)
                ?: whole_file_open(&file, path, err);
    if (!r) {
        r = store_admin_snapshot(client, store_admin_write_piece, file.stream, err);
        if (r && !err->code)
            error_set_errno(err, -r, "cannot write '%s'", file.partial);
        r = whole_file_end(&file, r, err);
    }
    return r;
}

const struct subcommand store_snapshot = {
    .name = "cluster store snapshot",
    .arguments = "FILE",
    .summary = "Save all of a member's keys to a file",
    .examples = "# Save all keys\n"
                "ferry cluster store snapshot store.snap\n",
    .options = store_plain_options,
    STORE_COMMAND(snapshot_main),
};

static int restore_main(const struct subcommand *command, void *values, struct error *err)
{
    const struct store_options *o = values;
    struct member_record self = {0};
    size_t length;
    if (!o->data || !o->name || !o->peer || !o->client || !name_is_valid(o->name)) {
        options_print_help(command, false);
        return STATUS_USAGE;
    }
    snprintf(self.name, sizeof(self.name), "%s", o->name);
    snprintf(self.peer, sizeof(self.peer), "%s", o->peer);
    snprintf(self.client, sizeof(self.client), "%s", o->client);
    if (member_new_id(&self.id, err))
        return -err->code;
    uint8_t *bytes = backup_read_file("snapshot", o->common.arguments[0], &length, err);
    if (bytes)
        member_restore(o->data, NULL, &self, bytes, length, NULL, NULL, err);
    free(bytes);
    return -err->code;
}

static const struct option_spec restore_options[] = {
    TEXT_OPTION("data", "DIR", struct store_options, data, "Data directory for the new member"),
    TEXT_OPTION("name", "NAME", struct store_options, name, "Name of the new member"),
    TEXT_OPTION("peer", "HOST:PORT", struct store_options, peer, "Peer address of the new member"),
    TEXT_OPTION("client", "ADDRESS", struct store_options, client,
                "Client address of the new member"),
    {0},
};

const struct subcommand store_restore_command = {
    .name = "cluster store restore",
    .arguments = "FILE",
    .summary = "Create a single-member cluster from a snapshot",
    .details = "Restores keys but not membership, so other members must join the new one. Revision "
               "numbers continue above all earlier ones, which are treated as compacted so that "
               "watching clients reload their keys.",
    .examples = "# Restore into a new directory, as member 'a'\n"
                "ferry cluster store restore store.snap --data ./store --name a \\\n"
                "  --peer 10.0.0.1:7000 --client 10.0.0.1:7001\n",
    .options = restore_options,
    OPTION_VALUES(struct store_options),
    .act = restore_main,
};

// ---- Checking a directory ----

static int check_log(const struct files *files, struct error *err, json_t **report)
{
    struct wal_options options;
    struct wal_status status;
    struct raft_stored stored;
    struct wal_snapshot_reader *reader;
    uint8_t buffer[65536];
    size_t got = 1;
    struct wal *wal;
    wal_options_default(&options, files);
    options.read_only = true;
    int r = wal_open(&wal, &options, err);
    if (r)
        return r;
    wal_storage(wal)->load(wal_storage(wal)->context, &stored);
    wal_inspect(wal, &status);
    r = wal_snapshot_load(wal, stored.snapshot.last, &reader, err);
    for (uint64_t at = 0; !r && got; at += got) {
        r = wal_snapshot_read(reader, at, buffer, sizeof(buffer), &got);
        if (r)
            error_set_errno(err, -r,
                            "snapshot 'snap-%016" PRIx64 "-%016" PRIx64
                            "' is corrupt near data offset %" PRIu64 "",
                            stored.snapshot.last.index, stored.snapshot.last.term, at);
    }
    if (!r) {
        *report = json_pack("{s:o, s:I, s:I, s:I, s:I, s:I, s:I, s:I}", "member",
                            json_sprintf("%016" PRIx64, wal_identity(wal)->member), "term",
                            (json_int_t)stored.hard_state.term, "snapshot",
                            (json_int_t)stored.snapshot.last.index, "log_first",
                            (json_int_t)stored.before.index + 1, "log_last",
                            (json_int_t)stored.last_index, "segments",
                            (json_int_t)(status.last_segment - status.first_segment + 1),
                            "torn_tail_bytes", (json_int_t)status.cut_bytes, "members",
                            (json_int_t)stored.snapshot.configuration.count);
        wal_snapshot_reader_free(reader);
    }
    wal_close(wal);
    return r;
}

static int check_main(const struct subcommand *command, void *values, struct error *err)
{
    const struct store_options *o = values;
    const char *directory = o->common.arguments[0];
    struct files files;
    json_t *report = NULL;
    int r = files_posix_open(&files, directory);
    if (r == -EWOULDBLOCK)
        return error_set(err, -r, "'%s' is in use by ferryd. Stop the daemon first", directory);
    if (r)
        return error_set_errno(err, -r, "cannot open '%s'", directory);
    r = check_log(&files, err, &report);
    files_posix_close(&files);
    if (!r)
        output_answer(report, o->common.format, NULL);
    return r;
}

static const struct option_spec check_options[] = {OPTIONS_FORMAT, {0}};

const struct subcommand store_check = {
    .name = "cluster store check",
    .arguments = "DIR",
    .summary = "Check a stopped member's data directory",
    .examples = "# Check a stopped member's directory\n"
                "ferry cluster store check ./store\n",
    .options = check_options,
    OPTION_VALUES(struct store_options),
    .act = check_main,
};
