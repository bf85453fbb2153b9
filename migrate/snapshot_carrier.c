#include "migrate/snapshot_carrier.h"

#include <errno.h>
#include <poll.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/text/printable.h"
#include "migrate/protocol.h"

enum { KEEPALIVE_MS = 1000, SILENCE_MS = 30000, FINISH_MS = 10000 };
enum { STALL_HOURS = 2 }; // a helper may read a whole disk between two messages

static int carrier_link_error(int code, struct error *err)
{
    return channel_exchange_error(code, "cannot copy snapshots", err);
}

static int carrier_send(struct snapshot_carrier *carrier, const struct byte_writer *frame,
                        struct error *err)
{
    if (frame && carrier->rate)
        send_rate_take(carrier->rate, frame->length);
    int rc = channel_send_frame(carrier->channel, MIGRATE_SNAPSHOTS, frame);
    carrier->sent_ns = clock_monotonic_ns();
    // The peer may have sent its reason before it closed the connection. That is read next.
    if (rc == -EPIPE || rc == -ECONNRESET)
        return 0;
    return rc < 0 ? carrier_link_error(rc, err) : 0;
}

static int carrier_from_helper(struct snapshot_carrier *carrier, struct byte_writer *frame,
                               struct error *err)
{
    byte_writer_reset(frame);
    uint8_t *bytes = byte_writer_reserve(frame, SNAPSHOT_MESSAGE_LIMIT);
    if (!bytes)
        return error_set(err, ENOMEM, "out of memory");
    ssize_t n = recv(carrier->helper, bytes, SNAPSHOT_MESSAGE_LIMIT, MSG_DONTWAIT);
    // ECONNRESET comes once, before the last messages of a helper that has left some unread.
    if (n < 0 && (errno == EAGAIN || errno == ECONNRESET))
        return 0;
    if (n <= 0)
        return error_set(err, EIO, "the snapshot copy process exited");
    if (bytes[0] == SNAPSHOT_HELPER_ERROR)
        return error_set(err, EIO, "%.*s", (int)n - 1, (const char *)bytes + 1);
    frame->length = (size_t)n;
    carrier->message_ns = clock_monotonic_ns();
    carrier->has_sent_end = bytes[0] == SNAPSHOT_END;
    return carrier_send(carrier, frame, err);
}

static int carrier_refuse_frame(const struct snapshot_carrier *carrier, uint32_t type,
                                const struct byte_writer *frame, struct error *err)
{
    char reason[MIGRATE_TEXT_LIMIT + 4];
    struct byte_reader r;
    byte_reader_init(&r, frame->data, frame->length);
    if ((type != MIGRATE_REFUSE && type != MIGRATE_ABORT) ||
        !byte_reader_string(&r, reason, sizeof(reason)))
        return error_set(err, EPROTO, "%s unexpectedly sent %s during the snapshot transfer",
                         carrier->peer, migrate_frame_name(type));
    printable_make(reason, strlen(reason), false);
    return error_set(err, ECONNREFUSED, "%s aborted the migration: %s", carrier->peer, reason);
}

static int carrier_from_peer(struct snapshot_carrier *carrier, struct byte_writer *frame,
                             struct error *err)
{
    uint32_t type;
    int rc = channel_receive_frame(carrier->channel, SNAPSHOT_MESSAGE_LIMIT, &type, frame);
    if (rc < 0)
        return carrier_link_error(rc, err);
    carrier->received_ns = clock_monotonic_ns();
    if (type != MIGRATE_SNAPSHOTS)
        return carrier_refuse_frame(carrier, type, frame, err);
    if (!frame->length)
        return 0;
    if (frame->data[0] < SNAPSHOT_END)
        return error_set(err, EPROTO, "%s sent a message type reserved for local use",
                         carrier->peer);
    carrier->message_ns = carrier->received_ns;
    carrier->has_received_end = frame->data[0] == SNAPSHOT_END;
    while (send(carrier->helper, frame->data, frame->length, MSG_DONTWAIT | MSG_NOSIGNAL) < 0) {
        if (errno == EPIPE || errno == ECONNRESET) // its last message has the reason
            return 0;
        if (errno != EAGAIN)
            return error_set_errno(err, errno, "cannot copy snapshots");
        if (poll(&(struct pollfd){.fd = carrier->helper, .events = POLLOUT}, 1, SILENCE_MS) == 0)
            return error_set(err, ETIMEDOUT, "the snapshot storage isn't responding");
    }
    return 0;
}

static int carrier_step(struct snapshot_carrier *carrier, struct byte_writer *frame,
                        struct error *err)
{
    // What follows the peer's END belongs to the caller.
    struct pollfd fds[] = {
        {.fd = carrier->has_received_end ? -1 : carrier->channel->fd, .events = POLLIN},
        {.fd = carrier->has_sent_end ? -1 : carrier->helper, .events = POLLIN}};
    bool is_buffered = !carrier->has_received_end && channel_has_input(carrier->channel);
    poll(fds, 2, is_buffered ? 0 : KEEPALIVE_MS);
    if (clock_monotonic_ns() - carrier->message_ns > STALL_HOURS * 3600 * NSEC_PER_SEC)
        return error_set(err, ETIMEDOUT, "the snapshot transfer stalled for %d hours", STALL_HOURS);
    int rc = 0;
    if (is_buffered || fds[0].revents)
        rc = carrier_from_peer(carrier, frame, err);
    else if (clock_monotonic_ns() - carrier->received_ns > SILENCE_MS * NSEC_PER_MSEC)
        rc = carrier_link_error(-ETIMEDOUT, err);
    if (rc == 0 && fds[1].revents)
        rc = carrier_from_helper(carrier, frame, err);
    if (rc == 0 && !carrier->has_sent_end &&
        clock_monotonic_ns() - carrier->sent_ns > KEEPALIVE_MS * NSEC_PER_MSEC)
        rc = carrier_send(carrier, NULL, err);
    return rc;
}

int snapshot_carrier_run(struct snapshot_carrier *carrier, struct error *err)
{
    struct byte_writer frame = {0};
    carrier->received_ns = carrier->message_ns = clock_monotonic_ns();
    int rc =
        carrier_send(carrier, NULL, err); // the source's first frame starts the target's carrier
    while (rc == 0 && !(carrier->has_sent_end && carrier->has_received_end))
        rc = carrier_step(carrier, &frame, err);
    byte_writer_free(&frame);
    return rc;
}

int snapshot_carrier_tell(int helper, enum snapshot_message message)
{
    const ssize_t n = send(helper, &(uint8_t){(uint8_t)message}, 1, MSG_DONTWAIT | MSG_NOSIGNAL);
    return n < 0 && errno != EPIPE && errno != ECONNRESET ? -errno : 0;
}

void snapshot_carrier_finish(int *helper, bool has_migrated)
{
    if (!*helper)
        return;
    snapshot_carrier_tell(*helper,
                          has_migrated ? SNAPSHOT_HELPER_MIGRATED : SNAPSHOT_HELPER_NOT_MIGRATED);
    shutdown(*helper, SHUT_RD); // wakes a helper that waits to send
    poll(&(struct pollfd){.fd = *helper}, 1, FINISH_MS);
    migration_helper_close(helper);
}

void migration_helper_close(int *helper)
{
    if (*helper)
        close(*helper);
    *helper = 0;
}
