// The connections of a migration's source, and what it sends before the first page.
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/descriptor_message.h"
#include "base/files/file_range.h"
#include "base/log.h"
#include "base/text/message.h"
#include "base/text/phrases.h"
#include "base/text/printable.h"
#include "migrate/description.h"
#include "migrate/source_internal.h"
#include "vmm/machine_migration.h"

// For a connection that the migration can do without, besides a few round trips.
#define ADDED_STREAM_LIMIT (2 * NSEC_PER_SEC)
enum { ADDED_STREAM_ROUND_TRIPS = 4 };

// Describes a failed exchange with the target, with the target's own reason if it sent one.
static int source_exchange_error(struct migration_source *s, int code, const char *what,
                                 struct error *err)
{
    char doing[80];
    int rc = source_interruption(s, err);
    snprintf(doing, sizeof(doing), "%s the destination", what);
    return rc < 0 ? rc : channel_exchange_error(code, doing, err);
}

int source_send(struct migration_source *s, uint32_t type, const struct byte_writer *w,
                struct error *err)
{
    int rc = channel_send_frame(&s->control, type, w);
    return rc < 0 ? source_exchange_error(s, rc, "cannot communicate with", err) : 0;
}

// Reads the reason of a REFUSE, ABORT or NOT_STARTED.
void source_read_reason(const struct byte_writer *frame, char *out, size_t size)
{
    struct byte_reader r;
    byte_reader_init(&r, frame->data, frame->length);
    if (!byte_reader_string(&r, out, size))
        snprintf(out, size, "no reason given");
    printable_make(out, strlen(out), false);
    message_from_peer(out);
}

// Sends a file (machine_image_fd()). Holes in a disk's file are skipped; an empty piece ends it.
static int send_image(struct migration_source *s, unsigned which, int fd, uint64_t size,
                      struct error *err)
{
    const size_t piece = send_rate_piece(&s->snapshot_rate, MIGRATE_IMAGE_CHUNK);
    auto_free uint8_t *buffer = aligned_alloc(4096, MIGRATE_IMAGE_CHUNK); // for direct I/O
    struct byte_writer w = {0};
    int rc = buffer ? 0 : error_set(err, ENOMEM, "out of memory");
    for (uint64_t done = 0, n = 1; rc == 0 && (which < 2 ? done < size : n); done += n) {
        done = which < 2 ? done : file_range_skip_hole(fd, done, size);
        n = size - done < piece ? size - done : piece;
        const ssize_t got = n ? pread(fd, buffer, piece, (off_t)done) : 0;
        if (got < (ssize_t)n) {
            rc = error_set_errno(err, got < 0 ? errno : EIO, "cannot reread the machine's %s",
                                 which < 2 ? "boot files" : "ISO or backing file");
            break;
        }
        byte_writer_reset(&w);
        byte_writer_u8(&w, (uint8_t)which);
        byte_writer_u64(&w, done);
        byte_writer_bytes(&w, buffer, n);
        send_rate_take(&s->snapshot_rate, which < 2 ? 0 : n);
        rc = source_send(s, MIGRATE_IMAGE, &w, err);
    }
    byte_writer_free(&w);
    return rc;
}

static int source_serve_fetch(struct migration_source *s, unsigned which, struct error *err)
{
    enum { NS_PER_BYTE = 50 }; // the target syncs and hashes the file before it responds
    const unsigned bit = which >= 2 && which < 2 + MACHINE_DISKS_LIMIT ? 1u << (which - 2) : 0;
    const bool is_offered = s->arbiter.present && s->offered_disks & ~s->fetched_disks & bit;
    const int fd = is_offered ? machine_image_fd(s->machine, which) : -1;
    const off_t size = lseek(fd, 0, SEEK_END);
    if (size < 0)
        return error_set(err, EPROTO, "the destination is missing a file that can't be copied");
    s->fetched_disks |= bit;
    const struct disk_config *disk = &machine_config(s->machine)->disks[which - 2];
    struct stat st;
    if (fstat(fd, &st) == 0 && st.st_nlink == 0)
        log_warning("migration: '%s' was replaced or deleted; sending the old version, which the "
                    "guest is still using",
                    disk->base ?: disk->path);
    const int rc = send_image(s, which, fd, (uint64_t)size, err);
    channel_set_limit(&s->control, SILENCE_LIMIT + s->snapshot_rate.bytes * NS_PER_BYTE);
    return rc == -EPIPE || rc == -ECONNRESET ? 0 : rc; // the target's reason is read next
}

// Receives the frame `wanted`. Any other frame is an error; a REFUSE contains the target's reason.
int source_expect(struct migration_source *s, uint32_t wanted, struct byte_writer *frame,
                  struct error *err)
{
    uint32_t type;
    int rc;
    // During the rounds and the switch, a PONG says that data still arrives.
    const bool is_copying = s->phase == PHASE_ROUNDS || s->phase == PHASE_FROZEN;
    bool is_fetch;
    do {
        rc = channel_receive_frame(&s->control, MIGRATE_TEXT_LIMIT + 4, &type, frame);
        is_fetch = !rc && type == MIGRATE_FETCH && wanted == MIGRATE_READY && frame->length == 1;
        if (is_fetch && source_serve_fetch(s, frame->data[0], err) < 0)
            return -err->code;
    } while (is_fetch || (rc == 0 && type == MIGRATE_PONG && is_copying));
    if (rc < 0)
        return source_exchange_error(s, rc, "cannot read from", err);
    if (type == wanted)
        return 0;
    char reason[MIGRATE_TEXT_LIMIT];
    if (type == MIGRATE_REFUSE || type == MIGRATE_ABORT || type == MIGRATE_NOT_STARTED) {
        source_read_reason(frame, reason, sizeof(reason));
        return error_set(err, ECONNREFUSED, PHRASE_REJECTED "%s", reason);
    }
    return error_set(err, EPROTO, "the destination sent %s (expected %s)", migrate_frame_name(type),
                     migrate_frame_name(wanted));
}

static int source_connect_secure(struct migration_source *s, struct channel *channel,
                                 uint64_t limit_ns, struct error *err)
{
    const char *name = s->params.tls_name[0] ? s->params.tls_name : NULL;
    channel_set_deadline(channel, limit_ns);
    int rc = channel_secure(channel, s->params.tls, false, name, err);
    if (rc == 0 && s->params.tls_peer[0])
        rc = channel_check_peer(channel, s->params.tls_peer, err);
    channel_set_deadline(channel, 0);
    channel_set_limit(channel, limit_ns);
    return rc < 0 ? error_prefix(err, "cannot connect to '%s'", s->params.target.text) : 0;
}

int source_open(struct migration_source *s, struct channel *channel, enum migrate_role role,
                unsigned index, uint64_t limit_ns, struct error *err)
{
    struct channel fresh;
    bool query = role == MIGRATE_ROLE_QUERY;
    int rc = channel_connect(&fresh, s->params.connector, &s->params.target, limit_ns,
                             query ? NULL : &s->cancelled, err);
    if (rc == -ECANCELED)
        return source_interruption(s, err);
    if (rc == -EPIPE && s->arbiter.present) // the connector is a thread of ferryd
        return error_set(err, EPIPE,
                         "ferryd exited on the source while the migration was starting");
    if (rc < 0)
        return rc;
    pthread_mutex_lock(&s->lock); // a cancel must either find the channel or be noticed here
    *channel = fresh;
    pthread_mutex_unlock(&s->lock);
    if (s->params.tls)
        rc = source_connect_secure(s, channel, limit_ns, err);
    int interrupted = query ? 0 : source_interruption(s, err);
    if (rc < 0 || interrupted < 0)
        return interrupted < 0 ? interrupted : rc;
    struct migrate_hello hello = {
        .major = MIGRATE_VERSION_MAJOR,
        .minor = MIGRATE_VERSION_MINOR,
        .role = (uint8_t)role,
        .index = (uint16_t)index,
    };
    memcpy(hello.id, s->id, sizeof(hello.id));
    snprintf(hello.token, sizeof(hello.token), "%s", s->params.token);
    struct byte_writer w = {0};
    migrate_hello_encode(&hello, &w);
    rc = channel_send_frame(channel, MIGRATE_HELLO, &w);
    byte_writer_free(&w);
    return rc < 0 ? channel_exchange_error(rc, "cannot communicate with the destination", err) : 0;
}

struct description_call {
    struct migration_source *source;
    struct migrate_description *description;
    struct error *err;
    int result;
};

// Main thread. Collects what the target must know about the machine.
static void describe_on_main(void *opaque)
{
    struct description_call *call = opaque;
    struct machine *m = call->source->machine;
    struct migrate_description *d = call->description;
    call->result = machine_config_copy(&d->config, machine_config(m), call->err);
    if (call->result < 0)
        return;
    // An address that is derived from the machine's name must not change with the name.
    for (unsigned i = 0; i < d->config.net_count; i++)
        machine_net_mac(machine_config(m), i, d->config.nets[i].mac);
    machine_disks_set_probes(m, call->source->probes);
    for (unsigned i = 0; i < d->config.disk_count; i++) {
        d->config.disks[i].no_links = false; // the target decides, and older ones don't know it
        d->disks[i] = source_offer_disk(call->source, i);
        call->source->offered_disks |= d->disks[i].size ? 1u << i : 0;
        call->source->next_generations[i] = d->disks[i].has_changes;
    }
    d->cpuid = *machine_cpuid(m);
    guest_memory_get_plugged(machine_memory(m), &d->blocks);
    d->streams = call->source->params.streams;
}

// Returns a new descriptor for the kernel (0) or initrd (1), or -1. In a cluster, this is the file
// that the next boot would use, unless that was deleted. Call it for both files, in this order.
static int open_boot_file(struct migration_source *s, unsigned which, uint64_t *size)
{
    // A cancellation ends the wait, and so does the target's timeout.
    struct pollfd fds[] = {{s->params.boot_files, POLLIN, 0}, {s->control.fd, POLLRDHUP, 0}};
    struct stat st;
    int fd = -1;
    if (s->params.boot_files && TEMP_FAILURE_RETRY(poll(fds, 2, -1)) > 0)
        descriptor_message_receive(s->params.boot_files, &(char){0}, 1, &fd, MSG_DONTWAIT);
    if (fd < 0)
        fd = fcntl(machine_image_fd(s->machine, which), F_DUPFD_CLOEXEC, 0);
    *size = fd >= 0 && fstat(fd, &st) == 0 ? (uint64_t)st.st_size : 0;
    return fd;
}

static int send_description(struct migration_source *s, struct error *err)
{
    auto_free struct migrate_description *d = calloc(1, sizeof(*d));
    struct description_call call = {.source = s, .description = d, .err = err};
    struct byte_writer w = {0};
    if (!d)
        return error_set_errno(err, ENOMEM, "cannot encode the machine configuration");
    loop_call(s->main, describe_on_main, &call);
    int rc = call.result;
    if (rc < 0 && !err->code)
        error_set_errno(err, -rc, "cannot encode the machine configuration");
    auto_close int kernel = open_boot_file(s, 0, &d->image_size[0]);
    auto_close int initrd = open_boot_file(s, 1, &d->image_size[1]);
    d->command = s->params.command;
    d->moves_command = s->params.moves_command;
    d->saved_cpus = s->params.saved_cpus;
    d->saved_memory = s->params.saved_memory;
    if (rc == 0)
        rc = migrate_description_encode(d, &w, err);
    if (rc == 0)
        rc = source_send(s, MIGRATE_DESCRIBE, &w, err);
    for (unsigned i = 0; i < 2 && rc == 0; i++)
        rc = send_image(s, i, i ? initrd : kernel, d->image_size[i], err);
    byte_writer_free(&w);
    machine_config_free(&d->config);
    return rc;
}

// A target that serves other migrations too names a port for each in READY. Otherwise the port that
// the user gave counts, because a router or ssh may map it to the target's.
static int connect_data(struct migration_source *s, const struct byte_writer *ready,
                        struct error *err)
{
    struct byte_reader r;
    byte_reader_init(&r, ready->data, ready->length);
    uint16_t port = byte_reader_u16(&r);
    if (r.failed)
        return error_set(err, EPROTO, "truncated READY frame from the destination");
    const bool has_second_port = !(s->target_features & MIGRATE_FEATURE_ONE_PORT) &&
                                 port != channel_address_port(&s->params.target);
    if (has_second_port)
        channel_address_set_port(&s->params.target, port);
    for (unsigned i = 0; i < s->params.streams; i++) {
        int rc = source_open(s, &s->data[i], MIGRATE_ROLE_DATA, i, SILENCE_LIMIT, err);
        if (rc == -ECANCELED || rc == -EPIPE)
            return rc;
        if (rc < 0 && i > 0)
            return error_prefix(err,
                                "opened only %u of %u data connections (omit --streams if a "
                                "firewall limits connections)",
                                i, s->params.streams);
        if (rc < 0 && has_second_port)
            return error_prefix(
                err,
                "cannot reach data port %u on the destination (it must be open and not remapped)",
                port);
        if (rc < 0)
            return rc;
    }
    return 0;
}

// A Unix socket leads to a relay: an SSH login, or ferryd on the way to another cluster. The rate
// can't be measured there, and the relay has only one connection or a few.
static bool source_is_direct(const struct channel *channel)
{
    return channel_acknowledged_bytes(channel) > 0;
}

bool source_may_add_streams(const struct migration_source *s)
{
    return s->params.adapts_streams && source_is_direct(&s->data[0]);
}

struct channel *source_add_stream(void *source, unsigned index)
{
    struct migration_source *s = source;
    struct channel *channel = &s->data[index];
    const uint64_t limit_ns = ADDED_STREAM_LIMIT + ADDED_STREAM_ROUND_TRIPS * s->round_trip_ns;
    uint32_t type, length;
    if (source_open(s, channel, MIGRATE_ROLE_DATA, index, limit_ns, &(struct error){0}) == 0 &&
        channel_receive_header(channel, &type, &length) == 0 && type == MIGRATE_WELCOME &&
        source_is_direct(channel)) {
        channel_set_limit(channel, SILENCE_LIMIT);
        return channel;
    }
    log_info("migration: cannot open another data connection; continuing with %u", index);
    channel_shutdown(channel);
    return NULL;
}

static int source_send_snapshots(struct migration_source *s, const struct byte_writer *ready,
                                 struct error *err)
{
    struct snapshot_carrier carrier = {.channel = &s->control,
                                       .helper = s->params.snapshots,
                                       .peer = "the destination",
                                       .rate = &s->snapshot_rate};
    if (!carrier.helper || ready->length < 3 || !ready->data[2])
        return 0;
    const int told = snapshot_carrier_tell(carrier.helper, SNAPSHOT_HELPER_BEGIN);
    if (told)
        return error_set_errno(err, -told, "cannot copy snapshots");
    int rc = snapshot_carrier_run(&carrier, err), interrupted = source_interruption(s, err);
    atomic_store(&s->has_sent_snapshots, rc == 0);
    return interrupted ? interrupted : rc;
}

int source_prepare(struct migration_source *s, struct error *err)
{
    struct byte_writer frame = {0};
    source_set_phase(s, PHASE_CONNECTING);
    int rc = source_open(s, &s->control, MIGRATE_ROLE_CONTROL, 0, SILENCE_LIMIT, err);
    if (rc == -ECONNREFUSED && s->arbiter.present)
        rc = error_set(err, ECONNREFUSED,
                       "connection to %s refused. Either the receiver exited or a firewall is "
                       "blocking the port",
                       s->params.target.text);
    else if (rc == -ECONNREFUSED)
        rc = error_set(err, ECONNREFUSED,
                       "nothing is listening on %s. Run `ferry receive` on the destination. It "
                       "accepts only one migration attempt unless you pass --keep",
                       s->params.target.text);
    if (rc == 0) {
        rc = source_expect(s, MIGRATE_WELCOME, &frame, err);
        // In TLS 1.3 the source finishes its handshake before the target has checked the
        // certificate.
        if (s->params.tls && (rc == -EKEYREJECTED || rc == -ECONNRESET || rc == -EPIPE))
            rc = error_set(err, -rc,
                           "the destination closed the TLS connection and may have rejected this "
                           "host's certificate. Check the ferry log on the destination");
    }
    if (rc == 0) {
        // The target has already checked the major version.
        const unsigned minor = frame.length < 4 ? 0 : bytes_get_u16(frame.data + 2);
        source_set_phase(s, PHASE_PREPARING);
        if (minor < MIGRATE_MINOR_OLDEST)
            rc = error_set(
                err, EPROTONOSUPPORT,
                "the destination uses outdated protocol version 1.%u. Upgrade ferry on that host",
                minor);
    }
    if (rc == 0) {
        rc = send_description(s, err);
        // The target may have refused before it read everything. Its reason is more useful than a
        // broken pipe.
        if (rc == 0 || rc == -EPIPE || rc == -ECONNRESET)
            rc = source_expect(s, MIGRATE_READY, &frame, err);
        channel_set_limit(&s->control, SILENCE_LIMIT);
        s->snapshot_rate.bytes = 0; // the result counts only snapshots
    }
    if (rc == 0)
        rc = source_check_disks(s, err);
    s->target_features = rc == 0 && frame.length > 3 ? frame.data[3] : 0;
    if (rc == 0)
        rc = source_check_latency(s, err);
    if (rc == 0)
        rc = source_send_snapshots(s, &frame, err);
    if (rc == 0)
        rc = connect_data(s, &frame, err);
    if (rc == 0) {
        source_networks_link(s);
        rc = source_commands_link(s, err);
    }
    byte_writer_free(&frame);
    return rc;
}
