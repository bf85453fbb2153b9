#include "programs/ferryd/ferryd.h"

#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/files/data_dir.h"
#include "base/files/standard_files.h"
#include "base/ids.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/net/resolve.h"
#include "base/process/fatal_signal.h"
#include "base/sandbox/helper_process.h"
#include "base/tls/tls.h"
#include "cluster/api/api.h"
#include "cluster/api/front/front.h"
#include "cluster/api/streams/stream_program.h"
#include "cluster/images/image_tasks.h"
#include "cluster/member/client_host_file.h"
#include "cluster/member/host_files.h"
#include "cluster/member/member.h"
#include "cluster/records/host_copy.h"
#include "cluster/store/net/connection.h"
#include "cluster/worker/worker_program.h"
#include "programs/ferryd/certificate_watch.h"
#include "programs/ferryd/client_host.h"
#include "programs/ferryd/command_line.h"
#include "programs/ferryd/daemon.h"
#include "programs/ferryd/reload.h"
#include "programs/ferryd/restore.h"
#include "programs/ferryd/supervision.h"
#include "programs/ferryd/waiting.h"
#include "vmm/host_memory.h"

enum { STOP_SIGNALS = 3 };

struct daemon {
    uv_loop_t loop;
    uv_signal_t stop[STOP_SIGNALS];
    struct member *member;
    struct client_host *client_host; // runs instead of `member` on a client host
    struct host_daemon *host;        // NULL with --store-only
    const char *store;               // the address at which `host` reaches the store
    struct store_route route;        // shared by the host lease and the client host's poll
    struct host_daemon_options host_options;
    struct supervision supervision;
    struct reload reload;
    struct certificate_watch certificates;
    bool store_only, insecure, checks; // `checks`: with --check
    char tls[3][PATH_MAX];     // paths of host.pem, host.key and ca.pem in the data directory
    struct files files;        // file operations, as replaced by ferryd_test.wrap
    char name[NAME_LIMIT + 1]; // the name under which this host has joined
    int exit_code;
};

static bool is_unix(const char *address)
{
    return strncmp(address, "unix:", 5) == 0;
}

static bool is_loopback(const char *address)
{
    return strncmp(address, "127.", 4) == 0 || strncmp(address, "localhost:", 10) == 0 ||
           strncmp(address, "[::1]:", 6) == 0;
}

// Whether this condition holds for all addresses at which other hosts and clients connect.
static bool all_are(const struct member_options *o, bool (*condition)(const char *address))
{
    bool all = !o->listen_peer || condition(o->listen_peer) || is_unix(o->listen_peer);
    for (unsigned i = 0; i < o->listen_client_count; i++)
        all = all && (condition(o->listen_client[i]) || is_unix(o->listen_client[i]));
    return all;
}

// Uses the certificates that the cluster has put into the data directory.
static void use_own_tls(struct daemon *daemon, struct member_options *o)
{
    static const char *const names[] = {"host.pem", "host.key", "ca.pem"};
    for (int i = 0; i < 3; i++)
        snprintf(daemon->tls[i], sizeof(daemon->tls[i]), "%s/tls/%s", o->directory, names[i]);
    o->tls_certificate = daemon->tls[0];
    o->tls_key = daemon->tls[1];
    o->tls_ca = daemon->tls[2];
}

// All users of a host reach its loopback addresses, so these need certificates, too. Unix sockets
// are only for ferryd's own user. A cluster at loopback that already exists without
// certificates continues without them.
static int check_security(struct daemon *daemon, struct member_options *o)
{
    bool exists = (member_exists(o->directory) || client_host_file_exists(o->directory)) &&
                  !host_file_exists(o->directory, HOST_LEFT_FILE);
    unsigned given = !!o->tls_certificate + !!o->tls_key + !!o->tls_ca;
    if (given != 0 && given != 3) {
        fprintf(stderr, "ferryd: --tls-cert, --tls-key and --tls-ca must be used together\n");
        return 2;
    }
    if (given || daemon->insecure)
        return 0;
    use_own_tls(daemon, o);
    bool there = exists && access(o->tls_ca, F_OK) == 0;
    if (there || (!exists && !all_are(o, is_unix))) {
        o->own_tls = true;
        return 0;
    }
    o->tls_certificate = o->tls_key = o->tls_ca = NULL;
    if (!all_are(o, is_loopback)) {
        fprintf(stderr, "ferryd: this member was created without certificates, and listening "
                        "without TLS would let anyone write to the store. Pass --tls-cert, "
                        "--tls-key and --tls-ca, or --insecure\n");
        return 2;
    }
    daemon->host_options.unprotected = !all_are(o, is_unix);
    if (daemon->host_options.unprotected)
        log_warning("%s", API_UNPROTECTED);
    return 0;
}

static void stop_member(void *context)
{
    struct daemon *daemon = context;
    if (daemon->member)
        member_stop(daemon->member);
    if (daemon->client_host)
        client_host_stop(daemon->client_host);
    for (int i = 0; i < STOP_SIGNALS; i++)
        if (!uv_is_closing((uv_handle_t *)&daemon->stop[i]))
            uv_close((uv_handle_t *)&daemon->stop[i], NULL);
}

static void stop_daemon(struct daemon *daemon)
{
    certificate_watch_stop(&daemon->certificates);
    // The host's threads use the member, so they exit first.
    if (daemon->host)
        host_daemon_stop(daemon->host, stop_member, daemon);
    else
        stop_member(daemon);
}

static void signalled(uv_signal_t *handle, int number)
{
    struct daemon *daemon = handle->data;
    log_info("received SIG%s, stopping", sigabbrev_np(number));
    service_manager_notify(&daemon->supervision.manager, "STOPPING=1");
    stop_daemon(daemon);
}

static void start_stop_signals(struct daemon *daemon)
{
    static const int numbers[STOP_SIGNALS] = {SIGINT, SIGTERM, SIGQUIT};
    for (int i = 0; i < STOP_SIGNALS; i++) {
        uv_signal_init(&daemon->loop, &daemon->stop[i]);
        daemon->stop[i].data = daemon;
        uv_signal_start(&daemon->stop[i], signalled, numbers[i]);
    }
}

// Runs as a signal handler. The logger isn't safe here, because it takes a lock in the C library to
// format the date.
static void report_ignored(int number)
{
    static const char text[] = "ferryd: ignoring signal (SIGUSR1 and SIGUSR2 are unused, and "
                               "SIGHUP only works after startup)\n";
    int code = errno;
    ssize_t written = write(STDERR_FILENO, text, sizeof(text) - 1);
    (void)written; // if the log can't be written, there is no other place to report it
    errno = code;
}

// By default, each of these signals terminates the process without a message. Log rotation, a
// closing terminal and administrators who expect a reload send them.
static void prepare_signals(void)
{
    static const int ignored[] = {SIGHUP, SIGUSR1, SIGUSR2};
    struct sigaction action = {.sa_handler = report_ignored, .sa_flags = SA_RESTART};
    fatal_signal_install();
    for (size_t i = 0; i < sizeof(ignored) / sizeof(ignored[0]); i++)
        sigaction(ignored[i], &action, NULL);
    signal(SIGPIPE, SIG_IGN);
    signal(SIGXFSZ, SIG_IGN); // writing beyond the limit for file sizes then fails with an error
}

static void member_stopped(void *context, int error)
{
    struct daemon *daemon = context;
    const char *data = daemon->host_options.data;
    struct error err = {0};
    daemon->exit_code = error ? 1 : 0;
    if (daemon->host)
        host_daemon_member_stopped(daemon->host, error);
    // If this host was leaving and its member was removed, record that it has left. The lease's
    // thread, which requested the removal, may have missed the answer.
    if (!error && daemon->host && host_file_exists(data, HOST_LEAVING_FILE) &&
        host_file_write(data, HOST_LEFT_FILE, "", &err))
        log_error("%s", err.message);
    // The member calls this while it is working, so it can't be stopped here.
    uv_stop(&daemon->loop);
}

static void member_copied(void *context, const char *name, const char *address)
{
    struct daemon *daemon = context;
    if (daemon->host)
        host_daemon_report_copy(daemon->host, name, address);
}

static void ferryd_take_disk_state(void *context, bool is_full)
{
    struct daemon *daemon = context;
    if (daemon->host)
        host_daemon_report_disk(daemon->host, is_full);
}

static void ferryd_visit_promises(void *context, uint64_t since, promise_visitor *visit,
                                  void *opaque)
{
    struct daemon *daemon = context;
    if (daemon->host)
        host_daemon_visit_promises(daemon->host, since, visit, opaque);
}

static const char *ferryd_certificate_fault(void *context, const struct tls_subject *subject)
{
    struct daemon *daemon = context;
    if (daemon->client_host)
        return client_host_certificate_fault_later(daemon->client_host, subject);
    return daemon->member ? member_certificate_fault_later(daemon->member, subject) : NULL;
}

static struct connection *dial_host(void *context, const char *address, const char *protocol,
                                    const struct connection_callbacks *callbacks, void *owner)
{
    struct daemon *daemon = context;
    struct connection *connection = NULL;
    if (daemon->client_host)
        connection = client_host_dial_host(daemon->client_host, address, callbacks, owner);
    else if (daemon->member)
        connection = member_dial_host(daemon->member, address, callbacks, owner);
    if (connection) {
        connection_offer(connection, &protocol, 1);
        connection_limit_silence(connection, MEMBER_CLIENT_SILENCE_SECONDS * NSEC_PER_SEC, true);
    }
    return connection;
}

static bool belongs_to_cluster(const struct member_options *o)
{
    return member_exists(o->directory) || client_host_file_exists(o->directory);
}

// Returns the --listen-client at which other hosts arrive, or NULL if there are only Unix sockets.
// Behind NAT, none of them is the advertised address.
static const char *ferryd_find_listener(const struct member_options *o, const char *advertised)
{
    const char *found = NULL;
    for (unsigned i = 0; i < o->listen_client_count; i++) {
        const char *address = o->listen_client[i];
        if (is_unix(address))
            continue;
        if (strcmp(address, advertised) == 0)
            return address;
        if (!found || (is_loopback(found) && !is_loopback(address)))
            found = address;
    }
    return found;
}

// Prepares the parts of this host beside the member. The member listens for them on a separate
// socket.
static int create_host(struct daemon *daemon, struct member_options *options, struct error *err)
{
    struct host_daemon_options *o = &daemon->host_options;
    if (daemon->store_only)
        return 0;
    // The stricter rule for new names doesn't apply to a host that is already in a cluster.
    if (!(belongs_to_cluster(options) ? name_is_valid : name_is_free)(options->name))
        return error_set(err, EINVAL, "invalid host name '%s': expected " NAME_RULE, options->name);
    if (options->listen_client_count == 4)
        return error_set(err, EINVAL, "too many --listen-client addresses (maximum: 3)");
    o->host = options->name;
    o->data = options->directory;
    o->address = options->advertise_client ? options->advertise_client : options->listen_client[0];
    o->listen = ferryd_find_listener(options, o->address);
    o->listeners[0] = options->listen_peer;
    memcpy(o->listeners + 1, options->listen_client, options->listen_client_count * sizeof(char *));
    o->election_max_ns = options->election_max_ns;
    o->certificate = options->tls_certificate;
    o->key = options->tls_key;
    o->ca = options->tls_ca;
    o->own_tls = options->own_tls;
    o->fault = ferryd_certificate_fault;
    o->dial = dial_host;
    o->context = daemon;
    int r = host_daemon_create(&daemon->host, &daemon->loop, o, &daemon->store, err);
    if (r)
        return r;
    options->hosts_only = true;
    options->remote = host_daemon_accept;
    options->remote_context = daemon->host;
    return 0;
}

// The file "witness" in the data directory marks a host that runs no machines.
static int mark_witness(const struct member_options *o, struct error *err)
{
    return o->desired_role == DESIRED_ROLE_WITNESS
               ? host_file_write(o->directory, "witness", "", err)
               : host_file_remove(o->directory, "witness", err);
}

// Creates or joins a cluster.
static int prepare_member(const struct member_options *o, struct error *err)
{
    // Write the marker file first, so that a witness never starts as an ordinary host.
    int r = mark_witness(o, err);
    return r ? r : member_prepare(o, err);
}

static int ferryd_prepare(void *context, bool bootstrap, const json_t *etcd, const char *join,
                          const char *role, struct error *err)
{
    struct member_options options = *(const struct member_options *)context;
    options.bootstrap = bootstrap;
    options.etcd = etcd;
    options.join = join;
    if (role && !desired_role_parse(role, &options.desired_role))
        return error_set(err, EINVAL,
                         "invalid role '%s': expected auto, member, learner, client or witness",
                         role);
    if (bootstrap && !options.listen_peer)
        return error_set(
            err, EINVAL,
            "this host can only be a client unless ferryd is started with --listen-peer");
    if (bootstrap)
        options.desired_role = DESIRED_ROLE_AUTO;
    if (options.desired_role == DESIRED_ROLE_WITNESS && !options.listen_peer)
        return error_set(err, EINVAL, "a witness requires ferryd to be started with --listen-peer");
    return prepare_member(&options, err);
}

static int ferryd_restore(void *context, const json_t *etcd, const char *path, struct error *err)
{
    struct member_options options = *(const struct member_options *)context;
    if (!options.listen_peer)
        return error_set(
            err, EINVAL,
            "this host can only be a client unless ferryd is started with --listen-peer");
    options.desired_role = DESIRED_ROLE_AUTO;
    options.etcd = etcd;
    // Removes the marker file that a failed attempt to join as a witness may have left.
    int r = mark_witness(&options, err);
    return r ? r : restore_cluster(&options, path, err);
}

static void ignore_connection(uv_stream_t *listener, int status)
{
}

// Whether a host's name means a loopback address here, as Debian's installer arranges it for the
// host's own name. Whoever writes "localhost" or a number wants loopback.
static bool ferryd_name_means_loopback(const char *name, char number[INET6_ADDRSTRLEN])
{
    struct resolved found;
    if (strcmp(name, "localhost") == 0 || resolve_host(name, NULL, RESOLVE_NUMERIC, &found) ||
        !resolve_host(name, NULL, 0, &found))
        return false;
    const struct resolved_address *first = &found.addresses[0];
    uv_ip_name(&first->any, number, INET6_ADDRSTRLEN);
    return first->any.sa_family == AF_INET6
               ? IN6_IS_ADDR_LOOPBACK(&first->ipv6.sin6_addr)
               : ntohl(first->ipv4.sin_addr.s_addr) >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET;
}

// Other hosts can't connect to a wildcard address, nor to loopback. Hosts that are already in a
// cluster may continue, because older versions accepted such addresses.
static int ferryd_check_address(const char *option, const char *listens, const char *advertised,
                                struct error *err)
{
    struct host_port endpoint;
    char number[INET6_ADDRSTRLEN];
    if (!listens || strncmp(listens, "unix:", 5) == 0 || !host_port_parse(listens, &endpoint))
        return 0;
    if (ferryd_name_means_loopback(endpoint.host, number))
        return error_set(err, EINVAL,
                         "cannot use --listen-%s %s because '%s' resolves to the loopback address "
                         "%s, which other "
                         "hosts can't reach. Specify this host's IP address, or fix /etc/hosts",
                         option, listens, endpoint.host, number);
    if (advertised || (strcmp(endpoint.host, "0.0.0.0") != 0 && strcmp(endpoint.host, "::") != 0))
        return 0;
    return error_set(err, EINVAL,
                     "--listen-%s %s: other hosts can't connect to this address. Specify one of "
                     "this host's addresses, or add --advertise-%s HOST:PORT",
                     option, listens, option);
}

// Checks whether the addresses are free. ferryd only binds them later, and a failure then would
// leave `ferry cluster init` waiting for a ferryd that has exited.
static int check_ports(struct daemon *daemon, const struct member_options *o, struct error *err)
{
    const char *addresses[3 + sizeof(o->listen_client) / sizeof(o->listen_client[0])];
    unsigned count = 0;
    int r = 0;
    if (daemon->host_options.web)
        addresses[count++] = daemon->host_options.web;
    if (daemon->host_options.metrics)
        addresses[count++] = daemon->host_options.metrics;
    if (o->listen_peer)
        addresses[count++] = o->listen_peer;
    for (unsigned i = 0; i < o->listen_client_count; i++)
        addresses[count++] = o->listen_client[i];
    for (unsigned i = 0; i < count && !r; i++) {
        uv_stream_t *listener;
        r = connection_listen(&daemon->loop, addresses[i], ignore_connection, NULL, &listener, err);
        if (!r)
            connection_unlisten(listener);
        uv_run(&daemon->loop, UV_RUN_NOWAIT); // closes the listener
    }
    return r;
}

// A host keeps the name with which it joined its cluster, because its machines are recorded under
// it. So a new host name in the operating system changes nothing.
static int keep_name(struct daemon *daemon, struct member_options *o, struct error *err)
{
    if (!belongs_to_cluster(o))
        return 0;
    int r = host_name_read(o->directory, daemon->name, err);
    if (r || strcmp(daemon->name, o->name) == 0)
        return r;
    if (!daemon->name[0]) {
        // The name file is missing, so write it. A failure is only logged, because a host with a
        // full disk must be able to start.
        if (host_file_write(o->directory, HOST_NAME_FILE, o->name, err))
            log_warning("%s", err->message);
        return 0;
    }
    log_warning("this host joined the cluster as '%s', so the name '%s' is ignored (to rename it, "
                "see \"Another name\" in docs/reference/cluster.md)",
                daemon->name, o->name);
    o->name = daemon->name;
    return 0;
}

// Makes sure that the host belongs to a cluster. Without --bootstrap or --join, it waits for a
// request on its socket.
static int obtain_member(struct daemon *daemon, struct member_options *o, struct error *err)
{
    struct waiting waiting = {
        .supervision = &daemon->supervision,
        .runtime_dir = daemon->host_options.runtime_dir,
        .election_max_ns = o->election_max_ns,
        .prepare = ferryd_prepare,
        .restore = ferryd_restore,
        .context = o,
    };
    if (belongs_to_cluster(o)) {
        int r = host_copy_check(o->directory, err);
        if (r != -ENOTUNIQ || daemon->store_only)
            return r;
        const struct error refusal = *err;
        waiting.refusal = refusal.message;
        return waiting_run(&waiting, err);
    }
    int r = ferryd_check_address("peer", o->listen_peer, o->advertise_peer, err);
    if (!r)
        r = ferryd_check_address("client", o->listen_client[0], o->advertise_client, err);
    if (r)
        return r;
    if (daemon->store_only || o->bootstrap || o->join) {
        r = prepare_member(o, err);
    } else {
        r = check_ports(daemon, o, err);
        if (!r)
            r = waiting_run(&waiting, err);
    }
    if (!r)
        r = host_file_write(o->directory, HOST_NAME_FILE, o->name, err);
    return r ? r : host_copy_check(o->directory, err);
}

// Starts the member, or the client host.
static int start_member(struct daemon *daemon, struct member_options *options, struct error *err)
{
    bool member = member_exists(options->directory);
    bool client_host = client_host_file_exists(options->directory);
    if (member && client_host)
        return error_set(err, EINVAL,
                         "cannot determine this host's role: '%s' contains both a member log and a "
                         "client host file. Rejoin the cluster with an empty directory",
                         options->directory);
    if (client_host && daemon->store_only)
        return error_set(err, EINVAL,
                         "directory '%s' belongs to a client host and doesn't contain a store",
                         options->directory);
    if (client_host && options->try_peer_count)
        return error_set(err, EINVAL,
                         "--peer cannot be used on a client host, which reads the member addresses "
                         "from '%s/client-host'",
                         options->directory);
    if (client_host)
        return client_host_start(&daemon->client_host, &daemon->loop, options, daemon->store,
                                 &daemon->route, err);
    if (!options->listen_peer)
        return error_set(err, EINVAL, "--listen-peer is required because this host is a member");
    if (daemon->store)
        options->listen_client[options->listen_client_count++] = daemon->store;
    return member_start(&daemon->member, &daemon->loop, options, err);
}

static int check_directory(const char *path, struct error *err)
{
    struct stat there;
    int r = data_dir_create(path);
    if (r)
        return error_set_errno(err, -r, "cannot create directory '%s'", path);
    if (stat(path, &there) == 0 && !S_ISDIR(there.st_mode))
        return error_set(err, ENOTDIR, "the --data path '%s' is not a directory", path);
    if (access(path, R_OK | W_OK | X_OK) < 0)
        return error_set_errno(err, errno, "cannot access directory '%s'", path);
    return 0;
}

static int check_web(const struct daemon *daemon, const struct member_options *member,
                     struct error *err)
{
    const struct host_daemon_options *o = &daemon->host_options;
    const struct front_options web = {
        .address = o->web, .certificate = o->web_certificate, .key = o->web_key};
    if (o->web && daemon->store_only)
        return error_set(err, EINVAL, "--listen-web and --store-only cannot be used together");
    if (!o->web && (o->web_certificate || o->web_key))
        return error_set(err, EINVAL, "--web-certificate and --web-key require --listen-web");
    if (o->web && !o->web_certificate && !member->tls_certificate)
        return error_set(err, EINVAL,
                         "--listen-web requires --web-certificate and --web-key because this host "
                         "has no cluster certificate to use for HTTPS");
    return o->web ? front_check(&web, err) : 0;
}

// Checks what needs no cluster. Otherwise, these errors would only appear at `ferry cluster init`
// or `join`, perhaps days later. A host of a cluster may have machines, so it starts even if the
// web server or the port for metrics can't (optional_services.h).
static int ferryd_check_options(const struct daemon *daemon, const struct member_options *o,
                                struct error *err)
{
    struct tls_credentials *tls = NULL;
    struct host_port endpoint;
    const char *metrics = daemon->host_options.metrics;
    bool runs_anyway = !daemon->checks && !daemon->store_only && belongs_to_cluster(o);
    int r = member_options_check(o, err);
    if (r)
        return r;
    if (metrics && !runs_anyway && !host_port_parse(metrics, &endpoint))
        return error_set(err, EINVAL, "invalid address '%s' for --metrics: expected HOST:PORT",
                         metrics);
    if (!runs_anyway)
        r = check_web(daemon, o, err);
    if (r || !o->tls_ca || o->own_tls)
        return r;
    r = tls_credentials_load(&tls, tls_source(o->tls_certificate), tls_source(o->tls_key),
                             tls_source(o->tls_ca), err);
    tls_credentials_free(tls);
    return r;
}

static int use_certificates(void *context, struct error *err)
{
    struct daemon *daemon = context;
    int r = daemon->client_host ? client_host_reload_tls(daemon->client_host, err)
                                : member_reload_tls(daemon->member, err);
    // The host's record describes its certificate.
    return r || !daemon->host ? r : host_daemon_publish(daemon->host, err);
}

static void watch_certificates(struct daemon *daemon, const struct member_options *o)
{
    if (!o->tls_ca || o->own_tls)
        return;
    daemon->certificates =
        (struct certificate_watch){.files.paths = {o->tls_certificate, o->tls_key, o->tls_ca},
                                   .use = use_certificates,
                                   .context = daemon};
    certificate_watch_start(&daemon->certificates, &daemon->loop);
}

static enum host_kind kind_of(const struct daemon *daemon, const struct member_options *options)
{
    if (daemon->client_host)
        return HOST_CLIENT;
    return host_file_exists(options->directory, "witness") ? HOST_WITNESS : HOST_MEMBER;
}

static int ferryd_serve(struct daemon *daemon, struct member_options *options,
                        const struct ferryd_test *test)
{
    struct error err = {0};
    int r;
    if (test && test->newest_command)
        options->newest_command = test->newest_command;
    if (test && test->wrap) {
        mkdir(options->directory, 0700);
        r = files_posix_open(&daemon->files, options->directory);
        if (r) {
            fprintf(stderr, "ferryd: '%s': %s\n", options->directory, strerror(-r));
            return 1;
        }
        test->wrap(&daemon->files);
        options->files = &daemon->files;
    }
    if (uv_loop_init(&daemon->loop))
        return 1;
    daemon->host_options.route = &daemon->route;
    options->stopped = member_stopped;
    options->copied = member_copied;
    options->disk_state = ferryd_take_disk_state;
    options->promises = ferryd_visit_promises;
    options->context = daemon;
    if (ferryd_check_options(daemon, options, &err) || check_directory(options->directory, &err) ||
        host_left_clear(options->directory, &err) || keep_name(daemon, options, &err) ||
        create_host(daemon, options, &err) || obtain_member(daemon, options, &err) ||
        start_member(daemon, options, &err)) {
        fprintf(stderr, "ferryd: %s\n", err.message);
        host_daemon_free(daemon->host);
        return 1;
    }
    start_stop_signals(daemon);
    watch_certificates(daemon, options);
    if (daemon->host &&
        host_daemon_start(daemon->host, kind_of(daemon, options), daemon->member, &err)) {
        fprintf(stderr, "ferryd: %s\n", err.message);
        daemon->exit_code = 1;
        stop_daemon(daemon);
    }
    supervision_start(&daemon->supervision, &daemon->loop, "this host is in a cluster");
    uv_run(&daemon->loop, UV_RUN_DEFAULT);
    stop_daemon(daemon);
    uv_run(&daemon->loop, UV_RUN_DEFAULT);
    supervision_stop(&daemon->supervision);
    uv_run(&daemon->loop, UV_RUN_DEFAULT);
    member_free(daemon->member);
    client_host_free(daemon->client_host);
    host_daemon_free(daemon->host);
    uv_loop_close(&daemon->loop);
    return daemon->exit_code;
}

// A thousand clients and their machines need more descriptors than the usual soft limit. That limit
// only exists for programs that use select().
static void raise_descriptor_limit(void)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) == 0 && limit.rlim_cur < limit.rlim_max) {
        limit.rlim_cur = limit.rlim_max;
        setrlimit(RLIMIT_NOFILE, &limit);
    }
}

static void reload(void *context)
{
    struct daemon *daemon = context;
    reload_options(&daemon->reload, daemon->host);
    certificate_watch_check(&daemon->certificates);
}

// ferryd --check
static int ferryd_check(struct daemon *daemon, const struct command_line *line)
{
    struct error err = {0};
    daemon->checks = true;
    if (ferryd_check_options(daemon, &line->member, &err)) {
        fprintf(stderr, "ferryd: %s\n", err.message);
        return STATUS_FAILED;
    }
    printf("%s: no errors\n", line->file.path);
    return STATUS_OK;
}

static int ferryd_run_worker(const char *task, const char *file)
{
    static const struct worker_cluster cluster = {image_task_obtain, image_task_report,
                                                  image_task_run_jobs};
    return worker_program_run(task, file, &cluster);
}

int ferryd_run(int argc, char **argv, const struct ferryd_test *test)
{
    helper_main(argc, argv);
    if (argc > 2 && strcmp(argv[1], WORKER_PROGRAM) == 0)
        return ferryd_run_worker(argv[2], argv[3]);
    if (argc == 5 && strcmp(argv[1], STREAM_PROGRAM) == 0)
        return stream_program_run(argv[2], argv[3], argv[4]);
    struct command_line line;
    struct daemon daemon = {.supervision = {.reload = reload, .context = &daemon},
                            .reload = {.argc = argc, .argv = argv, .started = &line}};
    char threads[8];
    log_open(STDERR_FILENO, LOG_LEVEL_INFO);
    snprintf(threads, sizeof(threads), "%d", API_THREADS);
    setenv("UV_THREADPOOL_SIZE", threads, 0); // libuv reads it when it first needs a thread
    service_manager_find(&daemon.supervision.manager);
    prepare_signals();
    raise_descriptor_limit();
    int code = command_line_parse(&line, argc, argv, stderr);
    if (code == OPTIONS_GO) {
        log_open(STDERR_FILENO, (enum log_level)line.log_level);
        if (line.memory_margin) // machines inherit it
            setenv(HOST_MEMORY_MARGIN, line.memory_margin, 1);
        daemon.host_options = line.host;
        daemon.store_only = line.store_only;
        daemon.insecure = line.insecure;
        code = check_security(&daemon, &line.member);
        if (!code)
            code = line.check ? ferryd_check(&daemon, &line)
                              : ferryd_serve(&daemon, &line.member, test);
    }
    reload_free(&daemon.reload);
    command_line_free(&line);
    return standard_output_end("ferryd", code);
}
