#include "cluster/member/member.h"

#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/ids.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/tls/tls.h"
#include "cluster/member/backend.h"
#include "cluster/member/etcd/etcd_file.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/member_peers.h"
#include "cluster/member/membership.h"
#include "cluster/store/wal/wal_names.h"

void member_end(struct member *member, int error, const char *format, ...)
{
    char text[600];
    va_list args;
    if (member->stopped || member->stopping)
        return;
    va_start(args, format);
    vsnprintf(text, sizeof(text), format, args);
    va_end(args);
    if (error)
        log_error("stopping this member: %s", text);
    else
        log_info("%s", text);
    member->stopped = true;
    if (member->options.stopped)
        member->options.stopped(member->options.context, error);
}

uint64_t member_ticks_of(const struct member *member, unsigned seconds)
{
    return seconds * NSEC_PER_SEC / member->tick_ns;
}

void member_log_refusal(struct member *member, const struct connection *connection,
                        const char *whom, const char *reason)
{
    // Refused connections must not fill the log.
    if (member->ticks < member->refusal_logged)
        return;
    log_info("rejected %s from %s: %s", whom, connection_peer_address(connection), reason);
    member->refusal_logged = member->ticks + member_ticks_of(member, 1);
}

const struct mvcc_version *member_stored(const struct member *member, const void *key,
                                         size_t length)
{
    return mvcc_newest(mvcc_find(&member->state_machine->mvcc, (struct store_bytes){key, length}));
}

static int member_check_address(const char *address, struct error *err)
{
    struct host_port endpoint;
    if (!address || (strncmp(address, "unix:", 5) == 0 && address[5]) ||
        host_port_parse(address, &endpoint))
        return 0;
    return error_set(err, EINVAL, "invalid address '%s': expected HOST:PORT or unix:PATH", address);
}

int member_options_check(const struct member_options *o, struct error *err)
{
    if (!name_is_valid(o->name))
        return error_set(err, EINVAL, "invalid name '%s': expected " NAME_RULE, o->name);
    if (o->heartbeat_ns < 10 * NSEC_PER_MSEC || o->election_min_ns < 2 * o->heartbeat_ns ||
        o->election_max_ns < o->election_min_ns || o->election_max_ns > 3600 * NSEC_PER_SEC)
        return error_set(err, EINVAL,
                         "the heartbeat interval must be at least 10ms, and the election timeout "
                         "must be at least twice that");
    if ((!o->listen_peer && o->desired_role != DESIRED_ROLE_CLIENT) || o->listen_client_count == 0)
        return error_set(err, EINVAL,
                         "a peer address (--listen-peer) and a client address are required");
    const char *peer = o->advertise_peer ? o->advertise_peer : o->listen_peer;
    if ((peer && strlen(peer) >= MEMBER_ADDRESS_SIZE) ||
        strlen(o->advertise_client ? o->advertise_client : o->listen_client[0]) >=
            MEMBER_ADDRESS_SIZE)
        return error_set(err, EINVAL, "address too long");
    int r = member_check_address(o->listen_peer, err);
    for (unsigned i = 0; !r && i < o->listen_client_count; i++)
        r = member_check_address(o->listen_client[i], err);
    if (!r)
        r = member_check_address(o->advertise_peer, err);
    for (unsigned i = 0; !r && i < o->try_peer_count; i++)
        r = strlen(o->try_peers[i]) < MEMBER_ADDRESS_SIZE
                ? member_check_address(o->try_peers[i], err)
                : error_set(err, EINVAL, "address too long");
    return r ? r : member_check_address(o->advertise_client, err);
}

void member_fill_record(const struct member_options *o, struct member_record *record)
{
    record->desired_role =
        o->desired_role == DESIRED_ROLE_WITNESS ? DESIRED_ROLE_VOTER : o->desired_role;
    snprintf(record->name, sizeof(record->name), "%s", o->name);
    const char *peer = o->advertise_peer ? o->advertise_peer : o->listen_peer;
    snprintf(record->peer, sizeof(record->peer), "%s", peer ? peer : "");
    snprintf(record->client, sizeof(record->client), "%s",
             o->advertise_client ? o->advertise_client : o->listen_client[0]);
}

uint64_t member_id(const struct member *member)
{
    return member->id;
}

bool member_is_alone(const struct member *member)
{
    struct raft_status status;
    member->backend->inspect(member, &status);
    return status.configuration->count == 1;
}

static int open_files(struct member *member, struct error *err)
{
    if (member->options.files) {
        member->files = *member->options.files;
        return 0;
    }
    if (mkdir(member->options.directory, 0700) < 0 && errno != EEXIST)
        return error_set_errno(err, errno, "cannot create directory '%s'",
                               member->options.directory);
    int r = files_posix_open(&member->files, member->options.directory);
    if (r == -EWOULDBLOCK)
        return error_set(err, EWOULDBLOCK, "directory '%s' is in use by another process",
                         member->options.directory);
    if (r)
        return error_set_errno(err, -r, "cannot open directory '%s'", member->options.directory);
    member->own_files = true;
    return 0;
}

// Creates or joins a cluster if the directory is empty.
static int create_data(struct member *member, struct error *err)
{
    const struct member_options *o = &member->options;
    int r = lost_writes_check(o->directory, err);
    if (r || etcd_file_exists(o->directory))
        return r;
    r = wal_find(&member->files, err);
    if (r != -ENOENT)
        return r;
    if (o->join)
        return member_join(member, err);
    if (o->bootstrap)
        return member_bootstrap(member, err);
    return error_set(err, ENOENT,
                     "directory '%s' has no member data. Create or join a cluster first",
                     o->directory);
}

// While no client asks for anything, several ticks are counted together, because each wake-up costs
// CPU time.
static void member_timer_fired(uv_timer_t *timer)
{
    struct member *member = timer->data;
    unsigned passed = member->ticks_at_once;
    member->ticks_at_once = member_clients_are_idle(member) ? MEMBER_IDLE_TICKS : 1;
    for (; passed && !member->stopped && !member->stopping; passed--) {
        member->ticks++;
        member->backend->tick(member);
        member_clients_tick(member);
        member_renew_tick(member);
    }
    uv_timer_start(timer, member_timer_fired,
                   member->ticks_at_once * member->tick_ns / NSEC_PER_MSEC, 0);
}

static int start_loop(struct member *member, struct error *err)
{
    int code = connection_set_init(&member->connections, member->loop);
    if (!code)
        code = uv_timer_init(member->loop, &member->timer);
    member->timer_open = code == 0;
    if (code)
        return error_set(err, -code, "cannot set up the event loop: %s", uv_strerror(code));
    member->timer.data = member;
    member->connections.peer_name = member->options.tls_name;
    member->ticks_at_once = 1;
    uv_timer_start(&member->timer, member_timer_fired, member->tick_ns / NSEC_PER_MSEC, 0);
    return member->backend->start(member, err);
}

static int start_listening(struct member *member, struct error *err)
{
    const struct member_options *o = &member->options;
    int r = 0;
    for (unsigned i = 0; !r && i < o->listen_client_count; i++)
        r = connection_listen(member->loop, o->listen_client[i], member_client_accept, member,
                              &member->client_listeners[i], err);
    return r;
}

static struct member *member_create(uv_loop_t *loop, const struct member_options *options)
{
    struct member *member = calloc(1, sizeof(*member));
    if (!member)
        return NULL;
    member->options = *options;
    member->backend = &raft_backend;
    member->loop = loop;
    member->tick_ns = options->heartbeat_ns / MEMBER_TICK_DIVIDER;
    // The loop's timer only counts whole milliseconds.
    member->tick_ns = member->tick_ns / NSEC_PER_MSEC * NSEC_PER_MSEC;
    if (member->tick_ns == 0)
        member->tick_ns = NSEC_PER_MSEC;
    byte_writer_init(&member->answer);
    byte_writer_init(&member->frame);
    member->txn = malloc(sizeof(*member->txn));
    if (!member->txn || !member_peers_create(member) || !member_clients_create(member) ||
        !member_reads_create(member) || !member_renew_create(member) ||
        !membership_create(member)) {
        member_free(member);
        return NULL;
    }
    member_fill_record(options, &member->self);
    return member;
}

bool member_exists(const char *directory)
{
    auto_closedir DIR *dir = opendir(directory);
    const struct dirent *entry = NULL;
    bool found = etcd_file_exists(directory);
    while (dir && !found && (entry = readdir(dir)))
        found = wal_file_kind_of(entry->d_name) == WAL_FILE_SEGMENT;
    return found;
}

// From now on, the log holds this member's id. If the log were lost but the file "joining" were
// kept, the host would join again with the same id, but without its earlier votes and entries.
static int forget_joining(const struct member_options *options, struct error *err)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/joining", options->directory);
    if (unlink(path) != 0 && errno != ENOENT)
        return error_set_errno(err, errno, "cannot remove '%s'", path);
    return 0;
}

int member_prepare(const struct member_options *options, struct error *err)
{
    int r = member_options_check(options, err);
    struct member *member = r ? NULL : member_create(NULL, options);
    if (!member)
        return r ? r : error_set(err, ENOMEM, "out of memory");
    r = open_files(member, err);
    if (!r)
        r = create_data(member, err);
    if (!r)
        r = forget_joining(options, err);
    member_free(member);
    return r;
}

// Prepares everything that needs no loop.
static int open_member(struct member *member, struct error *err)
{
    const struct member_options *o = &member->options;
    int r = open_files(member, err);
    if (r)
        return r;
    if (o->tls_ca && tls_credentials_load(&member->tls, tls_source(o->tls_certificate),
                                          tls_source(o->tls_key), tls_source(o->tls_ca), err))
        return -err->code;
    if (member_ca_load(member, err))
        return -err->code;
    r = create_data(member, err);
    if (r)
        return r;
    // The file "joining" may still exist if the process that prepared the directory was killed.
    if (forget_joining(o, err))
        return -err->code;
    if (etcd_file_exists(o->directory))
        member->backend = &etcd_backend;
    return member->backend->open(member, err);
}

int member_start(struct member **out, uv_loop_t *loop, const struct member_options *options,
                 struct error *err)
{
    int r = member_options_check(options, err);
    if (r)
        return r;
    struct member *member = member_create(loop, options);
    if (!member)
        return error_set(err, ENOMEM, "out of memory");
    r = open_member(member, err);
    if (r) {
        member_free(member);
        return r;
    }
    r = start_loop(member, err);
    if (!r)
        r = start_listening(member, err);
    if (r) {
        member_stop(member);
        uv_run(loop, UV_RUN_DEFAULT);
        member_free(member);
        return r;
    }
    *out = member;
    log_info("member %016" PRIx64 " '%s': listening for clients on %s", member->id,
             member->self.name, options->listen_client[0]);
    return 0;
}

void member_stop(struct member *member)
{
    if (member->stopping)
        return;
    member->stopping = true;
    for (unsigned i = 0; i < member->options.listen_client_count; i++)
        connection_unlisten(member->client_listeners[i]);
    member_clients_close(member);
    member_peers_close(member);
    connection_set_close(&member->connections, NULL);
    member->backend->stop(member);
    if (member->timer_open)
        uv_close((uv_handle_t *)&member->timer, NULL);
}

void member_free(struct member *member)
{
    if (!member)
        return;
    member->backend->free(member);
    member_reads_free(member);
    filter_index_clear(&member->filter_index);
    state_machine_destroy(member->state_machine);
    if (member->own_files)
        files_posix_close(&member->files);
    tls_credentials_free(member->tls);
    member_ca_free(member->ca);
    member_renew_free(member->renewal);
    free(member->peers);
    free(member->clients);
    free(member->membership);
    byte_writer_free(&member->answer);
    byte_writer_free(&member->frame);
    free(member->txn);
    free(member);
}
