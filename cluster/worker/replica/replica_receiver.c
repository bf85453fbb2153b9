#include "cluster/worker/replica/replica_receiver.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_range.h"
#include "base/json_fields.h"
#include "base/net/pending_clients.h"
#include "base/retry.h"
#include "base/wait_ready.h"
#include "cluster/worker/replica/replica_files.h"
#include "cluster/worker/replica/replica_job.h"
#include "migrate/channel.h"
#include "migrate/disk_fingerprint.h"

enum {
    RECEIVERS_LIMIT = 1024,
    PENDING_LIMIT = 256, // receivers whose senders haven't authenticated
    HELLO_SECONDS = 10,
    JOB_CHECK_SECONDS = 10,
    BIND_PAUSE_MS = 1000,
    BLOCKS_IN_FRAME = REPLICA_PAYLOAD_LIMIT / DIRTY_BLOCK_SIZE,
};

struct replica_listener {
    int fd;
    const json_t *job;
    unsigned receivers;
    struct pending_client *pending; // shared memory, in which each receiver frees its own slot
    pid_t pids[PENDING_LIMIT];      // the last receiver that had each slot
};

struct replica_receiver {
    struct pending_client *slot;
    struct replica_link link;
    struct replica_job job;
    struct replica_files replica;
    uint8_t key[MIGRATE_COMPARE_KEY_SIZE];
};

static json_t *replica_receiver_parse(const struct replica_receiver *receiver,
                                      const struct replica_frame *frame)
{
    return json_loadb((const char *)receiver->link.payload, replica_frame_payload(frame), 0, NULL);
}

// Authenticates the sender, and opens its replica.
static int replica_receiver_admit(struct replica_receiver *receiver, const json_t *listener,
                                  struct error *err)
{
    struct replica_link *link = &receiver->link;
    struct replica_frame frame;
    struct uuid machine;
    char name[UUID_TEXT_SIZE];
    if (replica_link_receive(link, &frame, clock_monotonic_ns() + HELLO_SECONDS * NSEC_PER_SEC,
                             err))
        return -err->code;
    json_auto_t *hello =
        frame.type == REPLICA_HELLO ? replica_receiver_parse(receiver, &frame) : NULL;
    if (json_field_number(hello, "version") != REPLICA_VERSION ||
        uuid_parse(json_field_text(hello, "machine"), &machine) != 0)
        return error_set(err, EPROTO, "unsupported replication protocol (expected version %d)",
                         REPLICA_VERSION);
    replica_job_open(&receiver->job, json_field_text(listener, "runtime_dir"),
                     uuid_format(&machine, name), REPLICA_RECEIVER);
    const json_t *job = receiver->job.request;
    if (replica_link_check_peer(link, job, err))
        return -err->code;
    if (!json_equal(json_object_get(job, "epoch"), json_object_get(hello, "epoch")) ||
        !json_equal(json_object_get(job, "contents"), json_object_get(hello, "contents")) ||
        !replica_job_claim(&receiver->job, true))
        return error_set(err, EAGAIN, "ferryd isn't ready to receive this replica yet");
    receiver->slot->since_ns = 0;
    if (replica_files_open(&receiver->replica, job, err))
        return -err->code;
    replica_link_queue_json(link, REPLICA_REPLY, json_object());
    return 0;
}

static int replica_receiver_compare(struct replica_receiver *receiver,
                                    const struct replica_frame *frame, struct error *err)
{
    uint8_t fingerprints[BLOCKS_IN_FRAME][MIGRATE_FINGERPRINT_SIZE],
        *blocks = receiver->link.payload;
    if (frame->file >= MACHINE_DISKS_LIMIT || frame->length > REPLICA_PAYLOAD_LIMIT)
        return error_set(err, EPROTO, "the sender's request is invalid");
    const uint64_t count = howmany(frame->length, DIRTY_BLOCK_SIZE);
    const ssize_t n = file_range_read(receiver->replica.files[frame->file].fd, blocks,
                                      frame->length, frame->offset);
    if (n < 0)
        return error_set_errno(err, (int)-n, "cannot read the replica");
    memset(blocks + n, 0, count * DIRTY_BLOCK_SIZE - (size_t)n);
    for (uint64_t i = 0; i < count; i++)
        disk_fingerprint(receiver->key, blocks + i * DIRTY_BLOCK_SIZE, fingerprints[i]);
    replica_link_queue(&receiver->link,
                       (struct replica_frame){.type = REPLICA_FINGERPRINTS,
                                              .length = count * MIGRATE_FINGERPRINT_SIZE},
                       fingerprints);
    return 0;
}

static int replica_receiver_answer(struct replica_receiver *receiver,
                                   const struct replica_frame *frame, struct error *err)
{
    json_auto_t *request = replica_receiver_parse(receiver, frame), *reply = NULL;
    if (!replica_job_is_current(&receiver->job))
        return error_set(err, ECANCELED, "this replication job was canceled");
    if (frame->type == REPLICA_BEGIN
            ? replica_files_begin(&receiver->replica, request, &reply, err)
            : replica_files_commit(&receiver->replica, request, &reply, err))
        return -err->code;
    replica_link_queue_json(&receiver->link, REPLICA_REPLY, json_incref(reply));
    if (frame->type == REPLICA_BEGIN)
        return 0;
    const int r = replica_link_flush(&receiver->link, err); // the log already makes the update safe
    return replica_files_apply(&receiver->replica, err) ?: r;
}

static int replica_receiver_handle(struct replica_receiver *receiver,
                                   const struct replica_frame *frame, struct error *err)
{
    switch (frame->type) {
    case REPLICA_BEGIN:
    case REPLICA_COMMIT:
        return replica_receiver_answer(receiver, frame, err);
    case REPLICA_DATA:
    case REPLICA_ZERO:
        return replica_files_write(&receiver->replica, frame, receiver->link.payload, err);
    case REPLICA_KEY:
        memcpy(receiver->key, receiver->link.payload, sizeof(receiver->key));
        return 0;
    case REPLICA_COMPARE:
        return replica_receiver_compare(receiver, frame, err);
    case REPLICA_UNCHANGED:
        replica_files_note_time(&receiver->replica, frame->offset);
        return 0;
    default:
        return error_set(err, EPROTO, "the sender's request is invalid");
    }
}

static void replica_receiver_serve(int fd, const json_t *listener, struct pending_client *slot)
{
    static struct replica_receiver receiver;
    struct replica_link *link = &receiver.link;
    struct replica_frame frame;
    struct error err = {0};
    link->stream.fd = fd;
    receiver.slot = slot;
    if (replica_link_secure(link, listener, true, &err))
        return;
    const bool is_admitted = replica_receiver_admit(&receiver, listener, &err) == 0;
    while (is_admitted && replica_link_receive(link, &frame, UINT64_MAX, &err) == 0 &&
           replica_receiver_handle(&receiver, &frame, &err) == 0)
        continue;
    if (is_admitted) // frees the space of an unfinished update
        replica_files_apply(&receiver.replica, &(struct error){0});
    replica_link_queue_json(link, REPLICA_REPLY, json_pack("{s:s}", "error", err.message));
    // Closing a socket with unread data would discard the error before the sender sees it.
    const uint64_t deadline_ns = clock_monotonic_ns() + HELLO_SECONDS * NSEC_PER_SEC;
    while (replica_link_receive(link, &frame, deadline_ns, &err) == 0 &&
           clock_monotonic_ns() < deadline_ns)
        continue;
}

static void replica_listener_accept(struct replica_listener *listener)
{
    struct sockaddr_storage address = {0};
    auto_close int fd = accept4(listener->fd, (struct sockaddr *)&address,
                                &(socklen_t){sizeof(address)}, SOCK_CLOEXEC | SOCK_NONBLOCK);
    if (fd < 0)
        return;
    const unsigned i = pending_clients_choose_slot(listener->pending, PENDING_LIMIT);
    if (listener->pending[i].since_ns)
        kill(listener->pids[i], SIGKILL);
    listener->pending[i] = pending_client_from((struct sockaddr *)&address);
    listener->pids[i] = fork();
    if (listener->pids[i] == 0) {
        close(listener->fd);
        replica_receiver_serve(fd, listener->job, &listener->pending[i]);
        _exit(0);
    }
    if (listener->pids[i] < 0)
        listener->pending[i].since_ns = 0;
    else
        listener->receivers++;
}

// Blocks while the number of receivers is at its limit.
static void replica_listener_reap(struct replica_listener *listener)
{
    pid_t pid;
    while ((pid = waitpid(-1, NULL, listener->receivers < RECEIVERS_LIMIT ? WNOHANG : 0)) > 0) {
        listener->receivers--;
        for (unsigned i = 0; i < PENDING_LIMIT; i++)
            if (listener->pids[i] == pid)
                listener->pending[i].since_ns = 0;
    }
}

// Waits for a free port, because if this process exited, the agent would keep starting new ones.
// Returns the socket, or -errno with a message once the job is canceled.
static int replica_receiver_bind(const struct replica_job *job, struct channel_address *address,
                                 struct error *err)
{
    struct retry retry = retry_begin(RETRY_FOREVER, BIND_PAUSE_MS);
    for (;; retry_pause(&retry)) {
        const int fd =
            channel_address_parse(json_field_text(job->request, "listen"), true, address, err)
                ?: channel_listen(address, err);
        if (fd >= 0 || !replica_job_is_current(job))
            return fd;
        replica_job_report(job, json_pack("{s:s}", "problem", err->message));
    }
}

int replica_receiver_listen(json_t *request, struct error *err)
{
    struct replica_job job;
    struct channel_address address;
    prctl(PR_SET_NAME, "ferry-replica");
    signal(SIGPIPE, SIG_IGN);
    if (replica_job_open(&job, json_field_text(request, "runtime_dir"), REPLICA_LISTENER, "") ||
        !replica_job_claim(&job, false))
        return 0;
    auto_close int fd = replica_receiver_bind(&job, &address, err);
    if (fd < 0)
        return fd;
    struct replica_listener listener = {.fd = fd, .job = job.request};
    listener.pending = mmap(NULL, PENDING_LIMIT * sizeof(*listener.pending), PROT_READ | PROT_WRITE,
                            MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (listener.pending == MAP_FAILED)
        return error_set_errno(err, errno, "cannot listen for replicas");
    fcntl(fd, F_SETFL, O_NONBLOCK);
    replica_job_report(&job, json_pack("{s:i}", "port", channel_address_port(&address)));
    while (replica_job_is_current(&job)) {
        replica_listener_reap(&listener);
        if (wait_ready(fd, POLLIN, clock_monotonic_ns() + JOB_CHECK_SECONDS * NSEC_PER_SEC) == 0)
            replica_listener_accept(&listener);
    }
    return 0;
}
