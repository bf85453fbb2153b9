#include "cluster/heartbeat/heartbeat_link.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/process/own_program.h"
#include "base/process/run_program.h"
#include "base/retry.h"
#include "cluster/heartbeat/heartbeat.h"

enum { GREETING_MS = 2000, START_MS = 20000, END_MS = 3000, END_POLL_MS = 5 };
enum { LINK_TYPE = SOCK_SEQPACKET | SOCK_NONBLOCK | SOCK_CLOEXEC };

void heartbeat_link_init(struct heartbeat_link *link, const char *data, const char *runtime_dir)
{
    *link = (struct heartbeat_link){.data = data,
                                    .runtime_dir = runtime_dir,
                                    .fd = -1,
                                    .lock = PTHREAD_MUTEX_INITIALIZER,
                                    .promised_all = UINT64_MAX};
}

uint64_t heartbeat_link_sent(struct heartbeat_link *link)
{
    const uint64_t sent = link->page ? atomic_load(&link->page->sent) : 0;
    if (sent > link->sent)
        link->sent = sent;
    return link->sent;
}

static void heartbeat_link_replace_page(struct heartbeat_link *link, struct heartbeat_page *page,
                                        uint64_t promised_all)
{
    heartbeat_link_sent(link);
    pthread_mutex_lock(&link->lock);
    if (link->page)
        munmap(link->page, sizeof(*page));
    link->page = page;
    link->promised_all = promised_all;
    for (int i = 0; i < HEARTBEAT_INPUTS; i++)
        link->inputs[i].is_sent = i == HEARTBEAT_GRANT; // a grant is for one heartbeat only
    pthread_mutex_unlock(&link->lock);
}

// ---- the end ----

static void heartbeat_link_close(struct heartbeat_link *link)
{
    if (link->fd < 0)
        return;
    descriptor_close(&link->fd);
    if (!link->runtime_dir)
        pthread_join(link->thread, NULL);
}

void heartbeat_link_free(struct heartbeat_link *link)
{
    heartbeat_link_close(link);
    heartbeat_link_replace_page(link, NULL, UINT64_MAX);
    for (int i = 0; i < HEARTBEAT_INPUTS; i++)
        free(link->inputs[i].bytes);
}

bool heartbeat_kill(const char *data)
{
    struct flock lock = {.l_type = F_WRLCK, .l_start = HEARTBEAT_LOCK_BYTE, .l_len = 1};
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/" HOST_IDENTITY_FILE, data);
    auto_close int identity = open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    if (identity < 0 || fcntl(identity, F_GETLK, &lock))
        return errno != ENOENT;
    // l_pid is 0 if the lock's holder is in another PID namespace, where it can't be killed.
    if (lock.l_type != F_UNLCK && lock.l_pid > 0)
        kill(lock.l_pid, SIGKILL);
    return lock.l_type != F_UNLCK;
}

bool heartbeat_link_end(struct heartbeat_link *link)
{
    bool runs = link->runtime_dir != NULL;
    if (link->fd >= 0)
        send(link->fd, "", 1, MSG_DONTWAIT | MSG_NOSIGNAL);
    heartbeat_link_close(link);
    if (link->child) {
        kill(link->child, SIGKILL);
        program_wait_within(link->child, END_MS, &(int){0});
        link->child = 0;
    }
    struct retry retry = retry_begin(END_MS, END_POLL_MS);
    while (runs && (runs = heartbeat_kill(link->data)) && retry_pause(&retry))
        continue;
    if (runs || link->page || link->promised_all == UINT64_MAX)
        heartbeat_link_replace_page(link, NULL, runs ? UINT64_MAX : clock_boottime_ns());
    link->is_outdated = false;
    return !runs;
}

// ---- the start ----

static bool heartbeat_link_await_greeting(struct heartbeat_link *link, int limit_ms)
{
    struct pollfd readable = {.fd = link->fd, .events = POLLIN};
    struct heartbeat_report report;
    auto_close int fd = -1;
    if (TEMP_FAILURE_RETRY(poll(&readable, 1, limit_ms)) != 1 ||
        descriptor_message_receive(link->fd, &report, sizeof(report), &fd, MSG_TRUNC) !=
            (ssize_t)sizeof(report) ||
        report.version != HEARTBEAT_VERSION)
        return false;
    void *page = mmap(NULL, sizeof(*link->page), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (page == MAP_FAILED)
        return false;
    link->report = report;
    heartbeat_link_replace_page(link, page, clock_boottime_ns());
    return true;
}

// A heartbeat from another PID namespace gives deadlines to machines that this ferryd can't see.
// The agent restarts those machines after their last deadline, so that heartbeat must exit first.
static bool heartbeat_link_adopt(struct heartbeat_link *link, const struct sockaddr_un *address,
                                 const struct heartbeat_setup *setup)
{
    const struct heartbeat_setup *found = &link->report.setup;
    char program[PATH_MAX];
    struct stat file;
    link->fd = socket(AF_UNIX, LINK_TYPE, 0);
    if (link->fd < 0 || connect(link->fd, (const struct sockaddr *)address, sizeof(*address)) ||
        !heartbeat_link_await_greeting(link, GREETING_MS))
        return false;
    link->is_outdated = own_program_find(HEARTBEAT_PROGRAM, "", program, NULL) == 0 &&
                        stat(program, &file) == 0 && file.st_ino != link->report.program;
    return strcmp(found->identity, setup->identity) == 0 &&
           strcmp(found->pid_ns, setup->pid_ns) == 0 && strcmp(found->lock_id, setup->lock_id) == 0;
}

static int heartbeat_link_start_process(struct heartbeat_link *link,
                                        const struct sockaddr_un *address, int other_end,
                                        struct error *err)
{
    char program[PATH_MAX];
    int r = own_program_find(HEARTBEAT_PROGRAM, "renews this host's lease", program, err);
    if (r)
        return r;
    auto_close int listener = socket(AF_UNIX, LINK_TYPE, 0);
    unlink(address->sun_path);
    // If the socket file can't be created, as in a full runtime directory, let the kernel choose an
    // abstract address (autobind). The next ferryd then can't connect, and replaces the heartbeat.
    if (listener < 0 || fchmod(listener, 0600) ||
        (bind(listener, (const struct sockaddr *)address, sizeof(*address)) &&
         bind(listener, (const struct sockaddr *)address, sizeof(sa_family_t))) ||
        listen(listener, LOCAL_SOCKET_BACKLOG))
        return error_set_errno(err, errno, "cannot listen on '%s'", address->sun_path);
    const char *const arguments[] = {program, link->data, link->runtime_dir, NULL};
    r = program_start(arguments, other_end, listener, -1, &link->child);
    return r ? error_set_errno(err, -r, "cannot start '%s'", program) : 0;
}

static void *heartbeat_link_thread_main(void *link)
{
    heartbeat_run((int)(intptr_t)link, -1, -1);
    return NULL;
}

static int heartbeat_link_start(struct heartbeat_link *link, const struct sockaddr_un *address,
                                struct error *err)
{
    int ends[2], r = 0;
    if (socketpair(AF_UNIX, LINK_TYPE, 0, ends))
        return error_set_errno(err, errno, "cannot create the heartbeat socket");
    if (link->runtime_dir)
        r = heartbeat_link_start_process(link, address, ends[1], err);
    else if (pthread_create(&link->thread, NULL, heartbeat_link_thread_main,
                            (void *)(intptr_t)ends[1]))
        r = error_set(err, EAGAIN, "cannot start the heartbeat thread");
    if (r || link->runtime_dir)
        close(ends[1]);
    if (r)
        close(ends[0]);
    else
        link->fd = ends[0];
    return r;
}

int heartbeat_link_open(struct heartbeat_link *link, const struct heartbeat_setup *setup,
                        struct error *err)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (heartbeat_link_set(link, HEARTBEAT_SETUP, setup, sizeof(*setup), 0) < 0)
        return error_set(err, ENOMEM, "out of memory");
    if (link->runtime_dir) {
        if (snprintf(address.sun_path, sizeof(address.sun_path), "%s/" HEARTBEAT_SOCKET,
                     link->runtime_dir) >= (int)sizeof(address.sun_path))
            return error_set(err, ENAMETOOLONG, "the runtime directory path is too long");
        if (heartbeat_link_adopt(link, &address, setup))
            return 0;
    }
    if (!heartbeat_link_end(link))
        return error_set(err, EBUSY,
                         "cannot stop this host's previous " HEARTBEAT_PROGRAM
                         " process, which may be running in another container. Stop it manually");
    int r = heartbeat_link_start(link, &address, err);
    if (r || heartbeat_link_await_greeting(link, START_MS))
        return r;
    heartbeat_link_end(link);
    return error_set(err, EPROTO,
                     HEARTBEAT_PROGRAM " failed to start or doesn't match ferryd's version. If you "
                                       "upgraded ferry, restart ferryd");
}

// ---- messages ----

static bool heartbeat_link_send(const struct heartbeat_link *link, uint8_t kind)
{
    const struct heartbeat_bytes *input = &link->inputs[kind];
    auto_close int fd = memfd_create("heartbeat-input", MFD_CLOEXEC);
    return fd >= 0 && pwrite(fd, input->bytes, input->size, 0) == (ssize_t)input->size &&
           descriptor_message_send(link->fd, &kind, 1, &fd, 1, MSG_DONTWAIT) == 1;
}

int heartbeat_link_exchange(struct heartbeat_link *link)
{
    bool sends = true; // after a failure, stop sending, to preserve the order of inputs
    int reports = 0;
    ssize_t n;
    pthread_mutex_lock(&link->lock);
    for (int kind = 0; kind < HEARTBEAT_INPUTS && sends; kind++)
        if (link->inputs[kind].bytes && !link->inputs[kind].is_sent)
            sends = link->inputs[kind].is_sent = heartbeat_link_send(link, (uint8_t)kind);
    pthread_mutex_unlock(&link->lock);
    while ((n = recv(link->fd, &link->report, sizeof(link->report), MSG_DONTWAIT)) > 0)
        reports++;
    return n < 0 && errno == EAGAIN ? reports : -EPIPE;
}

int heartbeat_link_set(struct heartbeat_link *link, enum heartbeat_input kind, const void *bytes,
                       size_t size, size_t ignored)
{
    struct heartbeat_bytes *input = &link->inputs[kind];
    char *copy = malloc(size + 1);
    if (!copy)
        return -ENOMEM;
    memcpy(copy, bytes, size);
    pthread_mutex_lock(&link->lock);
    const bool is_sent =
        input->is_sent && input->bytes && input->size == size &&
        memcmp((char *)input->bytes + ignored, copy + ignored, size - ignored) == 0;
    free(input->bytes);
    *input = (struct heartbeat_bytes){copy, size, is_sent};
    pthread_mutex_unlock(&link->lock);
    return !is_sent;
}

bool heartbeat_link_has(struct heartbeat_link *link, enum heartbeat_input kind)
{
    pthread_mutex_lock(&link->lock);
    const bool has = link->inputs[kind].bytes != NULL;
    pthread_mutex_unlock(&link->lock);
    return has;
}

static struct owner_claim heartbeat_link_read_claim(const struct heartbeat_promise *promise)
{
    struct owner_claim claim = {.revision = atomic_load(&promise->claim_revision)};
    claim.digest = atomic_load(&promise->claim_digest);
    return claim.revision == atomic_load(&promise->claim_revision) ? claim : OWNER_CLAIM_UNKNOWN;
}

void heartbeat_link_promises(struct heartbeat_link *link, uint64_t since, promise_visitor *take,
                             void *opaque)
{
    pthread_mutex_lock(&link->lock);
    if (link->promised_all > since)
        take(opaque, NULL,
             link->promised_all == UINT64_MAX ? clock_boottime_ns() : link->promised_all,
             OWNER_CLAIM_UNKNOWN);
    const unsigned count = link->page ? atomic_load(&link->page->promise_count) : 0;
    for (unsigned i = 0; i < count; i++) {
        const uint64_t at = atomic_load(&link->page->promises[i].at);
        if (at > since)
            take(opaque, link->page->promises[i].host, at,
                 heartbeat_link_read_claim(&link->page->promises[i]));
    }
    pthread_mutex_unlock(&link->lock);
}
