#include "host/guest/guest_requests.h"

#include <libgen.h>

#include "base/clock.h"
#include "base/guest_link/file_tree.h"

enum { ANSWER_MS = 60000, COPY_SILENCE_MS = 300000 };

// Starts a session with a request. Frees `body`.
static int request_begin(struct guest_client *client, uint8_t type, struct byte_writer *body,
                         int silence_ms, struct guest_channel **session, struct error *err)
{
    *session = guest_client_begin(client, silence_ms, type != GUEST_MESSAGE_FREEZE, err);
    if (*session)
        return guest_message_send_writer(*session, type, body, err);
    byte_writer_free(body);
    return -err->code;
}

// Receives the result, unless `r` is an error already.
static int request_end(struct guest_client *client, struct guest_channel *session, int r,
                       struct error *err)
{
    if (!r) {
        // The limit is for the whole message, which a guest could send byte by byte.
        // NOLINTNEXTLINE(clang-analyzer-core.NullDereference): without a session, `r` is an error
        const uint64_t earlier = session->deadline_ns;
        const uint64_t end = clock_monotonic_ns() + (uint64_t)session->silence_ms * NSEC_PER_MSEC;
        session->deadline_ns = end < earlier ? end : earlier;
        r = guest_message_expect(session, GUEST_MESSAGE_DONE, err);
        session->deadline_ns = earlier;
    }
    return guest_client_explain(client, r, err);
}

int guest_watch_boot(struct guest_client *client, struct guest_channel **session, struct error *err)
{
    return request_begin(client, GUEST_MESSAGE_AWAIT_BOOT, &(struct byte_writer){0}, -1, session,
                         err);
}

int guest_reseed(struct guest_client *client, struct error *err)
{
    struct guest_channel *session;
    struct byte_writer body = {0};
    uint8_t entropy[GUEST_ENTROPY_SIZE];
    if (random_bytes(entropy, sizeof(entropy)) != 0)
        return error_set(err, EIO, "getrandom() failed");
    byte_writer_u64(&body, clock_realtime_ns());
    byte_writer_bytes(&body, entropy, sizeof(entropy));
    int r = request_begin(client, GUEST_MESSAGE_RESEED, &body, ANSWER_MS, &session, err);
    return request_end(client, session, r, err);
}

int guest_freeze(struct guest_client *client, int timeout_ms, struct guest_channel **session,
                 struct error *err)
{
    int r = request_begin(client, GUEST_MESSAGE_FREEZE, &(struct byte_writer){0}, timeout_ms,
                          session, err);
    return request_end(client, *session, r, err);
}

int guest_thaw(struct guest_client *client, struct guest_channel *session, struct error *err)
{
    return request_end(client, session,
                       guest_message_send(session, GUEST_MESSAGE_DONE, NULL, 0, err), err);
}

// ---- files ----

static int request_begin_files(struct guest_client *client, uint8_t type, const char *user,
                               const char *path, const char *name, struct guest_channel **session,
                               struct error *err)
{
    struct byte_writer body = {0};
    byte_writer_string(&body, user ? user : "root");
    byte_writer_string(&body, path);
    byte_writer_string(&body, name);
    return request_begin(client, type, &body, COPY_SILENCE_MS, session, err);
}

int guest_make_directory(struct guest_client *client, const char *user, const char *path,
                         struct error *err)
{
    struct guest_channel *session;
    char whole[PATH_MAX + 2]; // the guest refuses a truncated path
    snprintf(whole, sizeof(whole), "%s/", path);
    int r =
        request_begin_files(client, GUEST_MESSAGE_MAKE_DIRECTORY, user, whole, "", &session, err);
    return request_end(client, session, r, err);
}

int guest_copy_in(struct guest_client *client, const struct guest_copy *copy, struct error *err)
{
    struct guest_channel *session;
    char source[PATH_MAX];
    snprintf(source, sizeof(source), "%s", copy->host_path);
    int r = request_begin_files(client, GUEST_MESSAGE_PUT, copy->user, copy->guest_path,
                                copy->is_exact ? "" : basename(source), &session, err);
    if (!r)
        r = copy->carry(copy->opaque, session, err);
    if (r == -FILE_TREE_SKIPPED) // the other files must still arrive
        return request_end(client, session, 0, err) ?: r;
    // A program that has stopped reading has usually sent the reason.
    if (session && r == -ECONNRESET)
        r = guest_message_receive(session, err) ?: guest_message_refuse(err);
    return request_end(client, session, r, err);
}

int guest_copy_out(struct guest_client *client, const struct guest_copy *copy, struct error *err)
{
    struct guest_channel *session;
    int r = request_begin_files(client, GUEST_MESSAGE_GET, copy->user, copy->guest_path, "",
                                &session, err);
    return request_end(client, session, r ?: copy->carry(copy->opaque, session, err), err);
}

// ---- commands ----

static void request_write_list(struct byte_writer *body, const char *const *list)
{
    uint32_t count = 0;
    while (list[count])
        count++;
    byte_writer_u32(body, count);
    for (; *list; list++)
        byte_writer_string(body, *list);
}

int guest_command_start(struct guest_client *client, const struct guest_command *command,
                        struct guest_channel **session, struct error *err)
{
    struct byte_writer body = {0};
    byte_writer_string(&body, command->user ? command->user : "root");
    byte_writer_string(&body, command->directory ? command->directory : ".");
    byte_writer_u8(&body, command->has_input);
    byte_writer_u8(&body, command->has_terminal);
    byte_writer_u16(&body, command->rows);
    byte_writer_u16(&body, command->columns);
    request_write_list(&body, command->arguments);
    request_write_list(&body, command->environment);
    byte_writer_u8(&body, command->is_detached);
    byte_writer_u8(&body, command->is_measured);
    for (int i = 0; i < 2 && command->is_measured; i++)
        byte_writer_u32(&body, command->held_bytes[i]);
    byte_writer_u8(&body, command->purpose);
    byte_writer_u8(&body, command->ignores_hangup);
    return request_begin(client, GUEST_MESSAGE_RUN, &body, -1, session, err);
}

int guest_exit_read(struct guest_channel *session, struct guest_exit *end, struct error *err)
{
    struct byte_reader *body = &session->body;
    end->status = byte_reader_u8(body);
    end->elapsed_ns = byte_reader_u64(body);
    end->user_ns = byte_reader_u64(body);
    end->system_ns = byte_reader_u64(body);
    end->max_rss_bytes = byte_reader_u64(body);
    if (byte_reader_left(body)) {
        end->signal = byte_reader_u8(body);
        for (int i = 0; i < 2; i++)
            end->is_cut[i] = byte_reader_u8(body);
        if (!byte_reader_string(body, end->left_running, sizeof(end->left_running)))
            return guest_message_refuse(err);
    }
    return body->failed ? guest_message_refuse(err) : 0;
}
