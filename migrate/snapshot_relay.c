#include "migrate/snapshot_relay.h"

#include <errno.h>
#include <poll.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/text/printable.h"
#include "migrate/protocol.h"

enum { KEEPALIVE_MS = 1000, SILENCE_MS = 30000, FINISH_MS = 10000 };
enum { STALL_HOURS = 2 }; // a helper may read a whole disk between two messages

static int relay_link_error(int code, struct error *err)
{
    return channel_exchange_error(code, "copying the snapshots", err);
}

static int relay_send(struct snapshot_relay *relay, const struct byte_writer *frame,
                      struct error *err)
{
    if (frame && relay->rate)
        send_rate_take(relay->rate, frame->length);
    int rc = channel_send_frame(relay->channel, MIGRATE_SNAPSHOTS, frame);
    relay->sent_ns = clock_monotonic_ns();
    // The peer may have sent its reason before it closed the connection. That is read next.
    if (rc == -EPIPE || rc == -ECONNRESET)
        return 0;
    return rc < 0 ? relay_link_error(rc, err) : 0;
}

static int relay_from_helper(struct snapshot_relay *relay, struct byte_writer *frame,
                             struct error *err)
{
    byte_writer_reset(frame);
    uint8_t *bytes = byte_writer_reserve(frame, SNAPSHOT_MESSAGE_LIMIT);
    if (!bytes)
        return error_set(err, ENOMEM, "out of memory");
    ssize_t n = recv(relay->helper, bytes, SNAPSHOT_MESSAGE_LIMIT, MSG_DONTWAIT);
    // ECONNRESET comes once, before the last messages of a helper that has left some unread.
    if (n < 0 && (errno == EAGAIN || errno == ECONNRESET))
        return 0;
    if (n <= 0)
        return error_set(err, EIO, "the process that copies the snapshots has ended");
    if (bytes[0] == SNAPSHOT_HELPER_ERROR)
        return error_set(err, EIO, "%.*s", (int)n - 1, (const char *)bytes + 1);
    frame->length = (size_t)n;
    relay->message_ns = clock_monotonic_ns();
    relay->has_sent_end = bytes[0] == SNAPSHOT_END;
    return relay_send(relay, frame, err);
}

static int relay_refuse_frame(const struct snapshot_relay *relay, uint32_t type,
                              const struct byte_writer *frame, struct error *err)
{
    char reason[MIGRATE_TEXT_LIMIT + 4];
    struct byte_reader r;
    byte_reader_init(&r, frame->data, frame->length);
    if ((type != MIGRATE_REFUSE && type != MIGRATE_ABORT) ||
        !byte_reader_string(&r, reason, sizeof(reason)))
        return error_set(err, EPROTO, "%s sent %s in the middle of the snapshots", relay->peer,
                         migrate_frame_name(type));
    printable_make(reason, strlen(reason), false);
    return error_set(err, ECONNREFUSED, "%s gave up: %s", relay->peer, reason);
}

static int relay_from_peer(struct snapshot_relay *relay, struct byte_writer *frame,
                           struct error *err)
{
    uint32_t type;
    int rc = channel_receive_frame(relay->channel, SNAPSHOT_MESSAGE_LIMIT, &type, frame);
    if (rc < 0)
        return relay_link_error(rc, err);
    relay->received_ns = clock_monotonic_ns();
    if (type != MIGRATE_SNAPSHOTS)
        return relay_refuse_frame(relay, type, frame, err);
    if (!frame->length)
        return 0;
    if (frame->data[0] < SNAPSHOT_END)
        return error_set(err, EPROTO, "%s sent a message that only this host may send",
                         relay->peer);
    relay->message_ns = relay->received_ns;
    relay->has_received_end = frame->data[0] == SNAPSHOT_END;
    while (send(relay->helper, frame->data, frame->length, MSG_DONTWAIT | MSG_NOSIGNAL) < 0) {
        if (errno == EPIPE || errno == ECONNRESET) // its last message has the reason
            return 0;
        if (errno != EAGAIN)
            return error_set_errno(err, errno, "copying the snapshots");
        if (poll(&(struct pollfd){.fd = relay->helper, .events = POLLOUT}, 1, SILENCE_MS) == 0)
            return error_set(err, ETIMEDOUT, "the storage of the snapshots doesn't answer");
    }
    return 0;
}

static int relay_step(struct snapshot_relay *relay, struct byte_writer *frame, struct error *err)
{
    // What follows the peer's END belongs to the caller.
    struct pollfd fds[] = {
        {.fd = relay->has_received_end ? -1 : relay->channel->fd, .events = POLLIN},
        {.fd = relay->has_sent_end ? -1 : relay->helper, .events = POLLIN}};
    bool is_buffered = !relay->has_received_end && channel_has_input(relay->channel);
    poll(fds, 2, is_buffered ? 0 : KEEPALIVE_MS);
    if (clock_monotonic_ns() - relay->message_ns > STALL_HOURS * 3600 * NSEC_PER_SEC)
        return error_set(err, ETIMEDOUT, "copying the snapshots has made no progress for %d hours",
                         STALL_HOURS);
    int rc = 0;
    if (is_buffered || fds[0].revents)
        rc = relay_from_peer(relay, frame, err);
    else if (clock_monotonic_ns() - relay->received_ns > SILENCE_MS * NSEC_PER_MSEC)
        rc = relay_link_error(-ETIMEDOUT, err);
    if (rc == 0 && fds[1].revents)
        rc = relay_from_helper(relay, frame, err);
    if (rc == 0 && !relay->has_sent_end &&
        clock_monotonic_ns() - relay->sent_ns > KEEPALIVE_MS * NSEC_PER_MSEC)
        rc = relay_send(relay, NULL, err);
    return rc;
}

int snapshot_relay_run(struct snapshot_relay *relay, struct error *err)
{
    struct byte_writer frame;
    byte_writer_init(&frame);
    relay->received_ns = relay->message_ns = clock_monotonic_ns();
    int rc = relay_send(relay, NULL, err); // the source's first frame starts the target's relay
    while (rc == 0 && !(relay->has_sent_end && relay->has_received_end))
        rc = relay_step(relay, &frame, err);
    byte_writer_free(&frame);
    return rc;
}

void snapshot_relay_tell(int helper, enum snapshot_message message)
{
    send(helper, &(uint8_t){(uint8_t)message}, 1, MSG_DONTWAIT | MSG_NOSIGNAL);
}

void snapshot_relay_finish(int *helper, bool has_migrated)
{
    if (!*helper)
        return;
    snapshot_relay_tell(*helper,
                        has_migrated ? SNAPSHOT_HELPER_MIGRATED : SNAPSHOT_HELPER_NOT_MIGRATED);
    shutdown(*helper, SHUT_RD); // wakes a helper that waits to send
    poll(&(struct pollfd){.fd = *helper}, 1, FINISH_MS);
    snapshot_relay_close(helper);
}

void snapshot_relay_close(int *helper)
{
    if (*helper)
        close(*helper);
    *helper = 0;
}
