#include "programs/libvirt/session.h"

#include <errno.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/syscall.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/file_range.h"
#include "base/log.h"
#include "base/process/run_program.h"
#include "base/text/text_list.h"
#include "programs/libvirt/domains/domain.h"
#include "programs/libvirt/domains/events.h"
#include "programs/libvirt/procedures.h"

enum { CONNECT_OPEN = 1, CONNECT_CLOSE = 2, SUPPORTS_FEATURE = 60, AUTH_LIST = 66 };

static void session_send_error(const struct libvirt_call *call, struct libvirt_header header,
                               int out)
{
    log_debug("procedure %u failed: %s", header.procedure, call->err->message);
    char list[LIBVIRT_ERROR_SIZE];
    const size_t count = json_array_size(call->obstacles);
    snprintf(list, sizeof(list), "found %zu problems:", count);
    for (size_t i = 0; i < count; i++)
        text_list_add(list, sizeof(list), "\n  - ", "%s",
                      json_string_value(json_array_get(call->obstacles, i)));
    libvirt_message_send_error(out, header, call->code ?: LIBVIRT_FAILED,
                               count > 1 ? list : call->err->message);
}

static void session_execute(struct libvirt_call *call, struct libvirt_header header, int out)
{
    int r = call->procedure->run ? call->procedure->run(call) : domain_run_procedure(call);
    auto_close int fd = call->reply_fd;
    if (!r && call->reply->failed)
        r = error_set(call->err, ENOMEM, "out of memory");
    if (r)
        session_send_error(call, header, out);
    else
        libvirt_message_send(out, header, call->reply->data, call->reply->length, fd);
}

// ---- slow calls ----

static struct libvirt_job *session_find_free_job(struct libvirt_session *session)
{
    for (unsigned i = 0; i < LIBVIRT_JOBS_LIMIT; i++)
        if (!session->jobs[i].pid)
            return &session->jobs[i];
    return NULL;
}

static void session_finish_job(const struct libvirt_session *session, struct libvirt_job *job)
{
    auto_close int reply = job->reply;
    auto_free char *bytes = NULL;
    size_t length = 0;
    int status = 0;
    if (program_wait(job->pid, &status) || status ||
        bounded_read(reply, LIBVIRT_MESSAGE_LIMIT, &bytes, &length) || !length ||
        file_stream_write(session->client, bytes, length))
        libvirt_message_send_error(session->client, job->header, LIBVIRT_FAILED,
                                   "the worker process exited without returning a result");
    cleanup_close(&job->process);
    job->pid = 0;
}

// The job outlives the connection, so that a client that leaves can't interrupt a change.
static int session_start_job(struct libvirt_call *call, struct libvirt_header header)
{
    struct libvirt_session *session = call->session;
    struct libvirt_job *job = session_find_free_job(session);
    const int reply = memfd_create("reply", MFD_CLOEXEC);
    const pid_t pid = reply < 0 ? -1 : fork();
    if (pid == 0) {
        close(session->client);
        libvirt_streams_close(&session->streams);
        session_execute(call, header, reply);
        _exit(0);
    }
    if (pid < 0) {
        int r = error_set_errno(call->err, errno, "cannot start a worker process");
        cleanup_close(&reply);
        return r;
    }
    *job = (struct libvirt_job){.pid = pid,
                                .process = (int)syscall(SYS_pidfd_open, pid, 0),
                                .reply = reply,
                                .header = header};
    if (job->process < 0)
        session_finish_job(session, job);
    return 0;
}

// ---- messages ----

static int session_admit(struct libvirt_call *call, const struct libvirt_header *header,
                         struct byte_reader *body)
{
    const uint32_t number = header->procedure;
    if (header->service != LIBVIRT_PROGRAM || header->version != LIBVIRT_PROGRAM_VERSION)
        return libvirt_fail(
            call, LIBVIRT_NOT_SUPPORTED,
            "ferry doesn't support libvirt protocol extensions such as the QEMU monitor");
    call->procedure = libvirt_procedure_find(number);
    const char *missing = call->procedure ? NULL : libvirt_procedure_name_missing(number);
    if (missing)
        return libvirt_fail(call, LIBVIRT_NOT_SUPPORTED, "ferry doesn't implement vir%s%s", missing,
                            strstr(missing, "CoreDump") ? ". Use `ferry dump` instead" : "");
    if (!call->procedure)
        return libvirt_fail(call, LIBVIRT_NOT_SUPPORTED,
                            "ferry doesn't implement libvirt procedure %u", number);
    log_debug("%s", call->procedure->name);
    if (!call->session->is_open && number != CONNECT_OPEN && number != CONNECT_CLOSE &&
        number != SUPPORTS_FEATURE && number != AUTH_LIST)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "the connection is not open");
    if (call->session->is_read_only && call->procedure->changes)
        return libvirt_fail(call, LIBVIRT_DENIED, "cannot call vir%s on a read-only connection",
                            call->procedure->name);
    return libvirt_call_decode(call, body);
}

static void session_call(struct libvirt_session *session, struct libvirt_header header,
                         struct byte_reader *body)
{
    struct error err = {0};
    struct byte_writer reply = {0};
    struct libvirt_call call = {.session = session,
                                .streams = &session->streams,
                                .runtime_dir = session->runtime_dir,
                                .dir = &session->dir,
                                .serial = header.serial,
                                .reply = &reply,
                                .reply_fd = -1,
                                .err = &err};
    header.type = LIBVIRT_REPLY;
    header.status = LIBVIRT_OK;
    int r = session_admit(&call, &header, body);
    if (!r && call.procedure->slow)
        r = session_start_job(&call, header);
    else if (!r)
        session_execute(&call, header, session->client);
    if (r)
        session_send_error(&call, header, session->client);
    json_decref(call.values);
    byte_writer_free(&reply);
}

static int session_receive(struct libvirt_session *session, struct byte_writer *buffer)
{
    struct libvirt_header header;
    struct byte_reader body;
    int r = libvirt_message_receive(session->client, buffer, &header, &body);
    if (r)
        return r;
    if (header.type == LIBVIRT_CALL)
        session_call(session, header, &body);
    else if (header.type == LIBVIRT_STREAM || header.type == LIBVIRT_STREAM_HOLE)
        libvirt_streams_receive(&session->streams, &header, &body);
    else if (header.type != LIBVIRT_EVENT)
        return -EPROTO;
    return 0;
}

static int session_poll(struct libvirt_session *session, struct byte_writer *buffer)
{
    enum {
        CLIENT,
        WATCHER,
        JOBS,
        STREAMS = JOBS + LIBVIRT_JOBS_LIMIT,
        COUNT = STREAMS + LIBVIRT_STREAMS_LIMIT
    };
    struct pollfd fds[COUNT] = {
        [CLIENT] = {.fd = session_find_free_job(session) ? session->client : -1, .events = POLLIN},
        [WATCHER] = {.fd = session->watcher, .events = POLLIN}};
    for (unsigned i = 0; i < LIBVIRT_JOBS_LIMIT; i++)
        fds[JOBS + i] = (struct pollfd){.fd = session->jobs[i].pid ? session->jobs[i].process : -1,
                                        .events = POLLIN};
    libvirt_streams_prepare(&session->streams, fds + STREAMS);
    if (poll(fds, COUNT, -1) < 0)
        return errno == EINTR ? 0 : -errno;
    libvirt_streams_serve(&session->streams, fds + STREAMS);
    for (unsigned i = 0; i < LIBVIRT_JOBS_LIMIT; i++)
        if (fds[JOBS + i].revents)
            session_finish_job(session, &session->jobs[i]);
    int r = fds[WATCHER].revents ? libvirt_events_forward(session) : 0;
    return r || !fds[CLIENT].revents ? r : session_receive(session, buffer);
}

void libvirt_session_run(int client, const char *runtime_dir, bool is_read_only)
{
    struct libvirt_session session = {.client = client,
                                      .runtime_dir = runtime_dir,
                                      .is_read_only = is_read_only,
                                      .streams.client = client,
                                      .watcher = -1};
    struct byte_writer buffer = {0};
    int r = 0;
    signal(SIGPIPE, SIG_IGN);
    while (!r)
        r = session_poll(&session, &buffer);
    if (r != -ECONNRESET)
        log_warning("closing client connection: %s", strerror(-r));
    byte_writer_free(&buffer);
}
