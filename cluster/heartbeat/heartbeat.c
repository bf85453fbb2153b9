#include "cluster/heartbeat/heartbeat.h"

#include <linux/capability.h>
#include <linux/sockios.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/files/bounded_read.h"
#include "base/process/run_program.h"
#include "base/sandbox/refused_calls.h"
#include "base/sandbox/sandbox.h"
#include "cluster/heartbeat/heartbeat_internal.h"

enum { INPUT_LIMIT = 64 << 20 };

bool heartbeat_has_unread_reports(const struct heartbeat *heartbeat)
{
    int unread = 0;
    return ioctl(heartbeat->link, SIOCOUTQ, &unread) == 0 && unread;
}

// A report that doesn't fit into the socket is dropped. The next one has the whole state again.
void heartbeat_send_report(struct heartbeat *heartbeat)
{
    if (heartbeat->link < 0)
        return;
    // Check for unread reports before sending. With back-to-back renewals, the renewer would
    // otherwise always find the latest report unread, and conclude that ferryd hangs.
    if (!heartbeat_has_unread_reports(heartbeat))
        heartbeat->unread_since = 0;
    send(heartbeat->link, &heartbeat->state, sizeof(heartbeat->state), MSG_DONTWAIT | MSG_NOSIGNAL);
}

void heartbeat_forward(struct heartbeat *heartbeat)
{
    struct heartbeat_report *state = &heartbeat->state;
    const uint64_t verified = state->setup.in_etcd ? heartbeat->verified : UINT64_MAX;
    if (!state->renewal.over)
        state->misses_socket =
            !deadlines_send(&heartbeat->deadlines, state->setup.boot_id, state->renewal.deadline,
                            state->renewal.is_confirmed ? heartbeat->claimed : verified);
}

static void heartbeat_renew_now(struct heartbeat *heartbeat)
{
    heartbeat->renew_at = 0;
    sleeper_wake(&heartbeat->renewer.sleeper);
}

// ---- inputs ----

static void heartbeat_take_setup(struct heartbeat *heartbeat, const struct heartbeat_setup *setup)
{
    int *answering = &heartbeat->confirmations.answering;
    if (*answering >= 0) // the address may have changed
        close(*answering);
    *answering = -1;
    heartbeat->state.setup = *setup;
}

static void heartbeat_take_tls(struct heartbeat *heartbeat, enum heartbeat_input kind, int fd)
{
    int *file = &heartbeat->tls[kind - HEARTBEAT_CA];
    // Keep the descriptor number, because the renewer may be about to open the file through it.
    *file = *file < 0 ? dup(fd) : dup2(fd, *file);
    heartbeat->has_new_tls = heartbeat->tls[HEARTBEAT_TLS_FILES - 1] >= 0;
}

static void heartbeat_take_targets(struct heartbeat *heartbeat,
                                   const struct heartbeat_targets *input)
{
    heartbeat->has_machines = input->has_machines;
    heartbeat->is_empty = !input->has_machines;
    if (deadlines_set_targets(&heartbeat->deadlines, input->targets, input->count)) {
        heartbeat->ends = true; // ferryd starts another heartbeat
        return;
    }
    // A machine that the agent has just found may reach its deadline before the next renewal.
    heartbeat_forward(heartbeat);
    const struct lease_target *newest = deadlines_newest(&heartbeat->deadlines);
    if (newest)
        confirmations_claim(&heartbeat->confirmations, newest);
    if (heartbeat->state.setup.in_etcd && newest && newest->owner_mod > heartbeat->verified)
        heartbeat_renew_now(heartbeat);
}

// Takes ownership of the view.
static void heartbeat_take_view(struct heartbeat *heartbeat, struct heartbeat_view *view)
{
    const struct renewal *renewal = &heartbeat->state.renewal;
    // After a change of the members, the lease must be renewed before a new member may fence this
    // host, and before confirmations count again.
    const bool has_news =
        view->times.settings_mod > renewal->times.settings_mod || view->members_mod > renewal->seen;
    free(heartbeat->next_view);
    heartbeat->next_view = view;
    if (has_news)
        heartbeat->renew_at = 0;
    sleeper_wake(&heartbeat->renewer.sleeper);
}

static void heartbeat_take_grant(struct heartbeat *heartbeat, const struct heartbeat_grant *grant)
{
    heartbeat->state.grant = grant->number;
    heartbeat->state.trouble[0] = 0;
    heartbeat->state.next_by = clock_boottime_ns() + 2 * grant->renewal.times.timeout_ns;
    if (renewal_take_grant(&heartbeat->state.renewal, &grant->renewal)) {
        heartbeat->term++;
        // The view may have newer lease times, which an earlier heartbeat may have acknowledged.
        if (heartbeat->confirmations.view)
            renewal_take_times(&heartbeat->state.renewal, &heartbeat->confirmations.view->times);
    }
    heartbeat_renew_now(heartbeat);
    heartbeat_send_report(heartbeat);
}

static void heartbeat_take_input(struct heartbeat *heartbeat, enum heartbeat_input kind, int fd)
{
    char *bytes = NULL;
    if (fd < 0 || bounded_read(fd, INPUT_LIMIT, &bytes, NULL)) {
        heartbeat->ends = true;
        return;
    }
    void *input = bytes;
    switch (kind) {
    case HEARTBEAT_SETUP:
        heartbeat_take_setup(heartbeat, input);
        break;
    case HEARTBEAT_CA:
    case HEARTBEAT_KEY:
    case HEARTBEAT_CERTIFICATE:
        heartbeat_take_tls(heartbeat, kind, fd);
        break;
    case HEARTBEAT_MEMBERS:
        snprintf(heartbeat->members, sizeof(heartbeat->members), "%s", bytes);
        break;
    case HEARTBEAT_TARGETS:
        heartbeat_take_targets(heartbeat, input);
        break;
    case HEARTBEAT_VIEW:
        heartbeat_take_view(heartbeat, input);
        return;
    case HEARTBEAT_GRANT:
        heartbeat_take_grant(heartbeat, input);
        break;
    default:
        break;
    }
    free(bytes);
}

// ---- ferryd ----

static void heartbeat_greet(struct heartbeat *heartbeat, int link)
{
    if (sleeper_add(&heartbeat->sleeper, link) ||
        descriptor_message_send(link, &heartbeat->state, sizeof(heartbeat->state),
                                &heartbeat->page_fd, 1, MSG_DONTWAIT) < 0) {
        close(link);
        return;
    }
    if (heartbeat->link >= 0)
        close(heartbeat->link);
    heartbeat->link = link;
    heartbeat->unread_since = 0;
}

static void heartbeat_serve_ferryd(struct heartbeat *heartbeat)
{
    while (heartbeat->link >= 0 && !heartbeat->ends) {
        auto_close int fd = -1;
        uint8_t kind;
        ssize_t n = descriptor_message_receive(heartbeat->link, &kind, 1, &fd, MSG_DONTWAIT);
        if (n == -EAGAIN)
            break;
        if (n > 0) {
            heartbeat_take_input(heartbeat, kind, fd);
        } else if (n != -ECONNRESET) { // after ECONNRESET, ferryd's last inputs can still be read
            descriptor_close(&heartbeat->link);
            heartbeat_renew_now(heartbeat);
        }
    }
    for (int link;
         heartbeat->listener >= 0 && (link = local_socket_accept(heartbeat->listener)) >= 0;)
        heartbeat_greet(heartbeat, link);
}

// Neither the store nor another host has responded for two lease periods, as when all hosts have
// shut down. So no fence may ever come, and no host depends on this host's confirmations.
static bool heartbeat_is_isolated(const struct heartbeat *heartbeat)
{
    const struct renewal *renewal = &heartbeat->state.renewal;
    const uint64_t answered_at = MAX(renewal->renewed, heartbeat->read_at);
    return clock_boottime_ns() >
           MAX(answered_at, heartbeat->confirmations.promised_at) + 2 * renewal->times.lease_ns;
}

static bool heartbeat_is_needed(const struct heartbeat *heartbeat)
{
    const struct renewal *renewal = &heartbeat->state.renewal;
    const struct heartbeat_view *view = heartbeat->confirmations.view;
    struct stat identity;
    if (heartbeat->ends || heartbeat->link >= 0)
        return !heartbeat->ends;
    if (heartbeat->listener < 0 || !renewal->incarnation || renewal->over)
        return false;
    // A host whose data directory was emptied no longer belongs to its cluster.
    if (fstat(heartbeat->identity, &identity) == 0 && !identity.st_nlink)
        return false;
    return !heartbeat->is_empty || (!heartbeat->state.setup.client_host && view && view->count &&
                                    !heartbeat_is_isolated(heartbeat));
}

// ---- other hosts ----

// Another program may hold the port for a while, so binding is retried.
static void heartbeat_listen(struct heartbeat *heartbeat)
{
    struct confirmations *confirmations = &heartbeat->confirmations;
    const union heartbeat_address *address = &heartbeat->state.setup.listen;
    if (confirmations->answering >= 0 || address->any.sa_family == AF_UNSPEC)
        return;
    int r = confirmations_listen(confirmations, address);
    if (!r)
        r = sleeper_add(&heartbeat->sleeper, confirmations->answering);
    heartbeat->state.listen_error = -r;
}

// Returns the time for the next call.
static uint64_t heartbeat_serve_hosts(struct heartbeat *heartbeat)
{
    struct confirmations *confirmations = &heartbeat->confirmations;
    struct renewal *renewal = &heartbeat->state.renewal;
    const uint64_t renew_ns = renewal->times.renew_ns, pause = FAILSAFE_ASK_MS * NSEC_PER_MSEC;
    heartbeat_listen(heartbeat);
    if (confirmations_receive(confirmations, renewal->host))
        sleeper_wake(&heartbeat->sleeper);
    // The clock is read after the answers. Otherwise, if this thread was stopped in between, it
    // could take confirmations that came after the deadline.
    uint64_t now = clock_boottime_ns();
    const bool is_idle = heartbeat->rests || (heartbeat->is_empty && heartbeat->link < 0);
    if (is_idle || !failsafe_covers(&confirmations->failsafe, renewal) ||
        !renewal_needs_confirmation(renewal, now, renew_ns)) {
        const uint64_t overdue_at = renewal_overdue_at(renewal, renew_ns);
        return now <= overdue_at ? overdue_at + 1 : now + pause;
    }
    if (renewal_confirmed(renewal, failsafe_since(&confirmations->failsafe, now), now)) {
        heartbeat->claimed = confirmations->claim.revision;
        heartbeat_forward(heartbeat);
        heartbeat_send_report(heartbeat);
    }
    if (now >= heartbeat->ask_at) {
        confirmations_ask(confirmations, renewal->host);
        heartbeat->ask_at = now + (renew_ns / 4 > pause ? renew_ns / 4 : pause);
    }
    return heartbeat->ask_at;
}

// ---- life ----

static int heartbeat_serve(struct heartbeat *heartbeat, int link)
{
    struct error err;
    int r = heartbeat->listener < 0 ? 0 : sleeper_add(&heartbeat->sleeper, heartbeat->listener);
    heartbeat_greet(heartbeat, link);
    if (!r)
        r = sleeping_thread_start(&heartbeat->renewer, renewer_main, heartbeat,
                                  "the lease renewal thread", &err);
    for (bool is_needed = !r; is_needed;) {
        pthread_mutex_lock(&heartbeat->lock);
        heartbeat_serve_ferryd(heartbeat);
        const uint64_t until = heartbeat_serve_hosts(heartbeat);
        is_needed = heartbeat_is_needed(heartbeat);
        pthread_mutex_unlock(&heartbeat->lock);
        if (is_needed)
            sleeper_sleep(&heartbeat->sleeper, until);
    }
    if (heartbeat->listener >= 0) // the next ferryd must not wait for a greeting
        shutdown(heartbeat->listener, SHUT_RDWR);
    sleeping_thread_stop(&heartbeat->renewer);
    deadlines_close(&heartbeat->deadlines);
    free(heartbeat->next_view);
    for (int i = 0; i < HEARTBEAT_TLS_FILES; i++)
        if (heartbeat->tls[i] >= 0)
            close(heartbeat->tls[i]);
    if (heartbeat->link >= 0)
        close(heartbeat->link);
    return r;
}

int heartbeat_confine(void)
{
    const uint64_t kept = UINT64_C(1) << CAP_DAC_OVERRIDE | UINT64_C(1) << CAP_NET_BIND_SERVICE |
                          UINT64_C(1) << CAP_IPC_LOCK;
    unsigned calls = CALLS_READ_FILES | CALLS_SOCKETS;
    int r = sandbox_drop_capabilities(kept, NULL);
    if (!r)
        r = refused_calls_enter(calls);
    return r == -ENOSYS ? 0 : r; // such a kernel runs machines only with --sandbox off
}

int heartbeat_run(int link, int listener, int identity)
{
    auto_close int page_fd = memfd_create("heartbeat", MFD_CLOEXEC);
    struct heartbeat_page *page = MAP_FAILED;
    struct stat program;
    struct error err;
    if (page_fd >= 0 && ftruncate(page_fd, sizeof(*page)) == 0)
        page = mmap(NULL, sizeof(*page), PROT_READ | PROT_WRITE, MAP_SHARED, page_fd, 0);
    if (page == MAP_FAILED) {
        close(link);
        return -ENOMEM;
    }
    struct heartbeat heartbeat = {
        .listener = listener,
        .identity = identity,
        .page_fd = page_fd,
        .page = page,
        .lock = PTHREAD_MUTEX_INITIALIZER,
        .link = -1,
        .has_machines = true,
        .state = {.version = HEARTBEAT_VERSION,
                  .program = stat(PROGRAM_SELF, &program) ? 0 : program.st_ino},
        .tls = {-1, -1, -1},
        .records = {.patches = true, .allows_detours = true, .clock_offset = &page->clock_offset},
    };
    int r = confirmations_open(&heartbeat.confirmations, page);
    if (!r)
        r = sleeper_open(&heartbeat.sleeper, &err);
    if (r) {
        close(link);
    } else {
        r = heartbeat_serve(&heartbeat, link);
        sleeper_close(&heartbeat.sleeper);
    }
    confirmations_close(&heartbeat.confirmations);
    munmap(page, sizeof(*page));
    return r;
}
