#include "programs/ferryd/daemon.h"

#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "base/files/data_dir.h"
#include "base/files/path_links.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/tls/tls.h"
#include "cluster/agent/agent_driver.h"
#include "cluster/api/api.h"
#include "cluster/api/backups/scheduler.h"
#include "cluster/api/balance/balancer.h"
#include "cluster/api/front/front.h"
#include "cluster/api/metrics/metrics.h"
#include "cluster/api/metrics/sampler.h"
#include "cluster/api/remote.h"
#include "cluster/api/verdicts/verdict_log.h"
#include "cluster/images/image_context.h"
#include "cluster/images/image_driver.h"
#include "cluster/images/image_server.h"
#include "cluster/manager/manager_driver.h"
#include "cluster/manager/record_cleaner.h"
#include "cluster/member/etcd/etcd_file.h"
#include "cluster/member/member.h"
#include "cluster/records/facts.h"
#include "cluster/records/path_policy.h"
#include "cluster/store/client/store_admin.h"
#include "programs/ferryd/optional_services.h"

enum { POLL_SETTINGS_MS = 300 };

struct host_daemon {
    struct host_daemon_options options;
    uv_loop_t *loop;
    char store[LOCAL_SOCKET_PATH_LIMIT + 8];
    char listen[RECORD_ADDRESS_SIZE], advertised[RECORD_ADDRESS_SIZE]; // for incoming migrations
    char identity[UUID_TEXT_SIZE], boot_id[UUID_TEXT_SIZE];
    int lock_fd, identity_fd; // hold the locks on the runtime directory and on the identity
    struct shared_view shared;
    struct placement_cache placement;
    struct host_lease lease;
    struct store_route *route; // NULL unless this is a client host
    struct agent_driver agent;
    struct manager_driver manager;
    struct record_cleaner cleaner;
    struct image_driver *images;
    struct backup_scheduler backups;
    struct balancer balancer;
    struct verdict_log verdict_log;
    struct api api;
    struct remote remote;
    struct control_service streams;
    struct metrics metrics;
    struct front *web, *metrics_port;
    struct optional_services optional;
    uv_timer_t timer; // runs until the cluster is initialized
    uv_work_t work, join;
    void (*stopped)(void *context);
    void *stopped_context;
    bool timer_open, polling, stopping, started;
    struct record settings;
};

// ---- before the member ----

static int take_host_lock(struct host_daemon *daemon, struct error *err)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    const struct runtime_dir *dir = &daemon->agent.local.dir;
    daemon->lock_fd = openat(dir->fd, RUNTIME_DAEMON_LOCK,
                             O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, RUNTIME_SHARED_FILE_MODE);
    if (daemon->lock_fd < 0)
        return error_set_errno(err, errno, "cannot open '%s/" RUNTIME_DAEMON_LOCK "'", dir->path);
    if (fcntl(daemon->lock_fd, F_OFD_SETLK, &lock) != 0)
        return error_set(
            err, EBUSY,
            "'%s' is in use by another ferryd. Stop it, or use a different --runtime-dir",
            dir->path);
    return 0;
}

// Two processes with one identity would both start the host's machines. They may have different
// runtime directories, so the lock there isn't enough.
static int lock_identity(struct host_daemon *daemon, const char *path, struct error *err)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET, .l_len = HEARTBEAT_LOCK_BYTE};
    struct stat file;
    daemon->identity_fd = open(path, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    if (daemon->identity_fd < 0 || fstat(daemon->identity_fd, &file))
        return error_set_errno(err, errno, "cannot open '%s'", path);
    snprintf(daemon->lease.lock_id, sizeof(daemon->lease.lock_id), "%lx:%lx", file.st_dev,
             file.st_ino);
    if (fcntl(daemon->identity_fd, F_OFD_SETLK, &lock) != 0)
        return error_set(err, EBUSY,
                         "data directory '%s' is in use by another ferryd. Stop it, or use a "
                         "different --data directory",
                         daemon->options.data);
    return 0;
}

// Reads the host's identity, or creates it with the data directory. A host that has lost that
// directory gets a new identity.
static int obtain_identity(struct host_daemon *daemon, struct error *err)
{
    char path[PATH_MAX], text[UUID_TEXT_SIZE + 1];
    struct uuid uuid;
    snprintf(path, sizeof(path), "%s/" HOST_IDENTITY_FILE, daemon->options.data);
    int r = bounded_read_line(path, daemon->identity, sizeof(daemon->identity));
    if (r == 0 && uuid_parse(daemon->identity, &uuid) == 0)
        return lock_identity(daemon, path, err);
    if (r != -ENOENT)
        return error_set(err, EINVAL, "'%s' doesn't contain a valid host identity", path);
    if (uuid_generate_random(&uuid))
        return error_set(err, EIO, "getrandom() failed");
    uuid_format(&uuid, daemon->identity);
    snprintf(text, sizeof(text), "%s\n", daemon->identity);
    r = replace_file_in(daemon->options.data, HOST_IDENTITY_FILE, text, 0600);
    return r ? error_set_errno(err, -r, "cannot write '%s'", path)
             : lock_identity(daemon, path, err);
}

// Describes this process's boot and PID namespace (struct owner_record).
static void describe_pid_ns(const char *boot_id, char out[RECORD_PID_NS_SIZE])
{
    char name[32];
    ssize_t n = readlink("/proc/self/ns/pid", name, sizeof(name) - 1); // "pid:[4026531836]"
    name[n > 0 ? n : 0] = 0;
    const char *number = name + strcspn(name, "[");
    snprintf(out, RECORD_PID_NS_SIZE, "%s/%.*s", boot_id,
             (int)strspn(number + (*number == '['), "0123456789"), number + (*number == '['));
}

static uint64_t memory_of_host(void)
{
    uint64_t all = (uint64_t)sysconf(_SC_PHYS_PAGES) * (uint64_t)sysconf(_SC_PAGESIZE);
    return all - all / 4;
}

// Copies the facts that the operator gave, and adds those about the CPU.
static int take_facts(struct host_daemon *daemon, const json_t *given, struct error *err)
{
    json_auto_t *facts = given ? json_deep_copy(given) : json_object();
    int r = facts ? facts_add_cpu(facts, err) : error_set(err, ENOMEM, "out of memory");
    if (r)
        return r;
    // Keep machines from reading the key files. The cluster's own keys need no rule, because their
    // directory is marked as private.
    if (!daemon->options.own_tls)
        path_policy_protect(facts, daemon->options.key);
    path_policy_protect(facts, daemon->options.web_key);
    json_decref(daemon->options.facts);
    daemon->options.facts = json_incref(facts);
    return 0;
}

// Marks ferryd's directories as private, so that clients' machines can't use files in them.
static void mark_own_directories(const struct host_daemon *daemon)
{
    const char *images = getenv("FERRY_IMAGE_DIR");
    char data[PATH_MAX];
    private_directory_mark(daemon->options.data);
    private_directory_mark(daemon->agent.local.dir.path);
    if (images && *images)
        private_directory_mark(images);
    if (data_dir_path("", data, NULL) == 0)
        private_directory_mark(data);
}

// Takes ownership of the JSON object of a pool or an offered directory.
static void *daemon_record_offer(void *opaque)
{
    json_auto_t *offer = opaque;
    const char *path = json_field_text(offer, "path");
    struct error err;
    int r = path_links_record_configured(path);
    if (!r && !json_is_true(json_object_get(offer, "read_only")))
        r = path_links_record_shared(path);
    if (r && error_set_errno(&err, -r, "cannot use '%s' from ferryd.conf", path))
        log_error("%s", err.message);
    return NULL;
}

// Resolves the pools or the offered directories, and records that others can write there. Each gets
// a thread, because storage can hang.
static void daemon_record_offers(const json_t *offers, time_t wait_s)
{
    for (size_t i = 0; i < json_array_size(offers); i++) {
        if (json_object_get(json_array_get(offers, i), "type"))
            continue; // it has volumes instead of files
        json_t *offer = json_deep_copy(json_array_get(offers, i));
        const struct timespec limit = {.tv_sec = time(NULL) + wait_s};
        pthread_t thread;
        if (!offer || pthread_create(&thread, NULL, daemon_record_offer, offer) != 0)
            json_decref(offer);
        else if (pthread_timedjoin_np(thread, NULL, &limit) != 0)
            pthread_detach(thread);
    }
}

static int daemon_set_up(struct host_daemon *daemon, struct error *err)
{
    const struct host_daemon_options *o = &daemon->options;
    const char *boot_id = o->boot_id;
    int r = boot_id ? 0
                    : bounded_read_line("/proc/sys/kernel/random/boot_id", daemon->boot_id,
                                        sizeof(daemon->boot_id));
    if (r)
        return error_set_errno(err, -r, "cannot read the kernel's boot ID");
    if (boot_id)
        snprintf(daemon->boot_id, sizeof(daemon->boot_id), "%s", boot_id);
    r = local_open(&daemon->agent.local, o->runtime_dir, NULL, daemon->boot_id, err);
    daemon->agent.local.trace = o->trace;
    if (!r)
        r = take_host_lock(daemon, err);
    if (r)
        return r;
    mark_own_directories(daemon);
    daemon_record_offers(json_object_get(daemon->options.facts, "pools"), 2);
    daemon_record_offers(json_object_get(daemon->options.facts, "directories"), 2);
    int n = snprintf(daemon->store, sizeof(daemon->store), "unix:%s/.store.sock",
                     daemon->agent.local.dir.path);
    if (n < 0 || (size_t)n >= sizeof(daemon->store))
        return error_set(err, ENAMETOOLONG, "the runtime directory path is too long");
    return 0;
}

int host_daemon_create(struct host_daemon **out, uv_loop_t *loop,
                       const struct host_daemon_options *options, const char **store,
                       struct error *err)
{
    struct host_daemon *daemon = calloc(1, sizeof(*daemon));
    if (!daemon)
        return error_set(err, ENOMEM, "out of memory");
    daemon->options = *options;
    daemon->options.facts = NULL;
    daemon->loop = loop;
    daemon->lock_fd = daemon->identity_fd = -1;
    daemon->agent.local.dir.fd = -1;
    placement_cache_init(&daemon->placement);
    int r = take_facts(daemon, options->facts, err);
    if (!r)
        r = daemon_set_up(daemon, err);
    if (r) {
        host_daemon_free(daemon);
        return r;
    }
    *store = daemon->store;
    *out = daemon;
    return 0;
}

// ---- the threads ----

static struct record_client record_client_of(const struct host_daemon *daemon)
{
    return (struct record_client){
        .local = daemon->store,
        .certificate = daemon->options.certificate,
        .key = daemon->options.key,
        .ca = daemon->options.ca,
        .timeout_ns = 2 * NSEC_PER_SEC,
        .clock_offset = &daemon->shared.clock_offset,
    };
}

// Describes the certificate by which other hosts recognize this host, and refuse it after its
// removal. Certificates of the cluster are renewed for the same id, so the id describes them.
// Others are described by their digest.
static void describe_certificate(const struct host_daemon_options *o, char *text, size_t size)
{
    struct tls_subject own;
    struct error err = {0};
    text[0] = 0;
    if (!o->certificate)
        return;
    if (tls_file_subject(tls_source(o->certificate), &own, &err))
        log_warning("cannot read this host's certificate: %s", err.message);
    else
        tls_subject_describe(&own, o->own_tls, text, size);
}

static void daemon_describe_host(const struct host_daemon *daemon, struct host_record *about)
{
    const struct host_daemon_options *o = &daemon->options;
    describe_certificate(o, about->certificate, sizeof(about->certificate));
    snprintf(about->address, sizeof(about->address), "%s", o->address);
    snprintf(about->version, sizeof(about->version), "%s", FERRY_VERSION);
    optional_services_describe(&daemon->optional, about->problems, sizeof(about->problems));
    about->cpus = o->cpus ? o->cpus : (uint32_t)sysconf(_SC_NPROCESSORS_ONLN);
    about->memory = o->memory ? o->memory : memory_of_host();
    about->facts = json_dumps(o->facts, JSON_COMPACT | JSON_SORT_KEYS);
    about->client = daemon->api.client_host;
    about->format = FORMAT_NEWEST;
}

static int set_agent_options(struct host_daemon *daemon, struct error *err)
{
    struct agent_options *options = calloc(1, sizeof(*options));
    if (!options)
        return error_set(err, ENOMEM, "out of memory");
    options->stop_timeout_ns = daemon->options.stop_timeout_ns;
    options->facts = json_deep_copy(daemon->options.facts); // the agent's thread needs its own copy
    daemon_describe_host(daemon, &options->about);
    agent_driver_set_options(&daemon->agent, options);
    return 0;
}

int host_daemon_publish(struct host_daemon *daemon, struct error *err)
{
    return daemon->started && !daemon->stopping ? set_agent_options(daemon, err) : 0;
}

int host_daemon_update(struct host_daemon *daemon, const struct host_daemon_options *options,
                       struct error *err)
{
    int r = take_facts(daemon, options->facts, err);
    if (r)
        return r;
    daemon_record_offers(json_object_get(daemon->options.facts, "pools"), 0);
    daemon_record_offers(json_object_get(daemon->options.facts, "directories"), 0);
    daemon->options.cpus = options->cpus;
    daemon->options.memory = options->memory;
    daemon->options.stop_timeout_ns = options->stop_timeout_ns;
    return host_daemon_publish(daemon, err);
}

// Writes the URL for migrations to the host part of `address`, which may be NULL.
static void daemon_format_receiver(const struct host_daemon_options *o, const char *address,
                                   const char *ports, char out[RECORD_ADDRESS_SIZE])
{
    struct host_port endpoint;
    if (!address || !host_port_parse(address, &endpoint))
        strcpy(endpoint.host, "127.0.0.1"); // a cluster with one host
    const bool v6 = strchr(endpoint.host, ':') != NULL;
    snprintf(out, RECORD_ADDRESS_SIZE, "%s://%s%s%s:%s", o->ca ? "tls" : "tcp", v6 ? "[" : "",
             endpoint.host, v6 ? "]" : "", ports);
}

// Starts sharing images with other hosts. No machine depends on that, so an error is only logged.
static void daemon_start_images(struct host_daemon *daemon)
{
    const struct record_client records = record_client_of(daemon);
    json_t *cluster =
        image_context_describe(daemon->options.host, daemon->options.address, &records);
    struct error err = {0};
    daemon->agent.local.cluster = cluster;
    if (!cluster)
        return;
    daemon->remote.streams.images =
        image_server_create(image_driver_host_migrates, &daemon->shared);
    if (image_driver_start(&daemon->images, cluster, &records, &daemon->shared, &err))
        log_warning("cannot advertise this host's images to other hosts: %s", err.message);
}

static int daemon_start_threads(struct host_daemon *daemon, struct error *err)
{
    const struct settings_record *settings = &daemon->settings.value.settings;
    int r = settings_check(settings, daemon->options.election_max_ns, err);
    if (r)
        return r;
    daemon->lease.host = daemon->agent.host = daemon->manager.host = daemon->options.host;
    daemon->lease.settings = daemon->agent.settings = daemon->manager.settings = *settings;
    daemon->lease.identity = daemon->identity;
    daemon->lease.boot_id = daemon->manager.boot_id = daemon->boot_id;
    daemon->manager.lock_id = daemon->lease.lock_id;
    daemon->lease.data = daemon->options.data;
    daemon->lease.address = daemon->options.address;
    daemon->lease.listen = daemon->options.listen;
    daemon->lease.runtime_dir = daemon->agent.local.dir.path;
    daemon->manager.heartbeat = &daemon->lease.link;
    describe_pid_ns(daemon->boot_id, daemon->lease.pid_ns);
    daemon->agent.local.name = daemon->options.host;
    daemon->agent.local.host = daemon->identity;
    daemon->agent.records = daemon->manager.records = daemon->cleaner.records =
        record_client_of(daemon);
    daemon->lease.client_host = daemon->api.client_host;
    daemon->lease.route = daemon->agent.records.route = daemon->route;
    daemon->cleaner.manages = &daemon->manager.leads;
    daemon->cleaner.months = (int)daemon->options.usage_months;
    daemon->agent.lease = &daemon->lease;
    daemon->agent.shared = daemon->manager.shared = &daemon->shared;
    daemon->manager.cache = &daemon->placement;
    atomic_store(&daemon->shared.host, daemon->options.host);
    r = set_agent_options(daemon, err);
    if (r)
        return r;
    daemon_format_receiver(&daemon->options, daemon->options.listen,
                           daemon->options.migration_ports, daemon->listen);
    daemon_format_receiver(&daemon->options, daemon->options.address, "", daemon->advertised);
    memcpy(daemon->agent.listeners, daemon->options.listeners, sizeof(daemon->agent.listeners));
    daemon->agent.local.listen = daemon->listen;
    daemon->agent.local.advertised = daemon->advertised;
    daemon->agent.local.ports = daemon->options.migration_ports;
    snprintf(daemon->agent.clusters, sizeof(daemon->agent.clusters), "%s/clusters",
             daemon->options.data);
    daemon->agent.local.certificate = daemon->options.certificate;
    daemon->agent.local.key = daemon->options.key;
    daemon->agent.local.ca = daemon->options.ca;
    r = host_lease_start(&daemon->lease, err);
    if (r)
        return r;
    daemon_start_images(daemon);
    r = agent_driver_start(&daemon->agent, err);
    if (!r && !daemon->api.client_host)
        r = manager_driver_start(&daemon->manager, err);
    if (!r && !daemon->api.client_host)
        r = record_cleaner_start(&daemon->cleaner, err);
    if (!r && !daemon->api.client_host)
        r = backup_scheduler_start(&daemon->backups, &daemon->api, &daemon->manager.leads, err);
    if (!r && !daemon->api.client_host)
        r = verdict_log_start(&daemon->verdict_log, &daemon->api, &daemon->manager.leads, err);
    if (!r)
        r = balancer_start(&daemon->balancer, &daemon->api, &daemon->manager.leads, err);
    return r;
}

void host_daemon_report_disk(struct host_daemon *daemon, bool is_full)
{
    atomic_store(&daemon->lease.disk_full, is_full);
}

void host_daemon_visit_promises(struct host_daemon *daemon, uint64_t since, promise_visitor *visit,
                                void *opaque)
{
    if (daemon->api.lease)
        heartbeat_link_promises(&daemon->lease.link, since, visit, opaque);
    else // unknown, because an earlier ferryd's heartbeat may still be running
        visit(opaque, NULL, clock_boottime_ns(), OWNER_CLAIM_UNKNOWN);
}

void host_daemon_member_stopped(struct host_daemon *daemon, int error)
{
    // A failure of the member's own disk is no reason to stop machines.
    if (error && abs(error) != ENOTUNIQ && !etcd_file_exists(daemon->options.data))
        return;
    atomic_store(&daemon->lease.is_abandoned, true);
    heartbeat_kill(daemon->options.data);
}

// Finds out whether the cluster's data is in etcd. A client host has no file that says so, so it
// asks the member that has just sent the settings. Returns false if that member doesn't answer.
static bool daemon_identify_store(struct host_daemon *daemon, struct error *err)
{
    json_auto_t *status = NULL;
    if (daemon->api.client_host &&
        store_admin_ask(daemon->lease.records.client, REQUEST_STATUS, &status, err) != STORE_OK)
        return false;
    daemon->lease.in_etcd =
        json_object_get(status, "etcd") || etcd_file_exists(daemon->options.data);
    return true;
}

static void read_settings(uv_work_t *work)
{
    struct host_daemon *daemon = work->data;
    struct error err;
    if (!daemon->lease.records.local)
        daemon->lease.records = record_client_of(daemon);
    // The next attempt, and then the lease's thread, continue with this connection.
    record_client_get(&daemon->lease.records, RECORD_SETTINGS, "", &daemon->settings, &err);
    if (daemon->settings.value.mod && !daemon_identify_store(daemon, &err))
        daemon->settings.value.mod = 0; // the next poll tries again
}

static void close_timer(struct host_daemon *daemon)
{
    if (daemon->timer_open)
        uv_close((uv_handle_t *)&daemon->timer, NULL);
    daemon->timer_open = false;
}

static void settings_read(uv_work_t *work, int status)
{
    struct host_daemon *daemon = work->data;
    struct error err = {0};
    daemon->polling = false;
    if (status || daemon->stopping || daemon->started || !daemon->settings.value.mod)
        return;
    daemon->started = true;
    close_timer(daemon);
    if (daemon_start_threads(daemon, &err)) {
        log_error("this host can't participate in the cluster: %s", err.message);
        return;
    }
    daemon->api.lease = &daemon->lease;
}

static void daemon_poll(uv_timer_t *timer)
{
    struct host_daemon *daemon = timer->data;
    daemon->work.data = daemon;
    if (!daemon->polling &&
        uv_queue_work(daemon->loop, &daemon->work, read_settings, settings_read) == 0)
        daemon->polling = true;
}

static const struct control_method stream_methods[] = {{"vm.stream", streams_call}, {NULL, NULL}};
static const char *const stream_features[] = {"stream", NULL};

// ---- parts that no machine depends on ----

static int start_metrics(void *context, struct error *err)
{
    struct host_daemon *daemon = context;
    const char *address = daemon->options.metrics;
    const struct front_options options = {
        .address = address, .only_metrics = true, .metrics = &daemon->metrics};
    return address ? front_start(&daemon->metrics_port, &options, err) : 0;
}

static int start_web(void *context, struct error *err)
{
    struct host_daemon *daemon = context;
    const struct host_daemon_options *o = &daemon->options;
    const struct front_options options = {
        .address = o->web,
        .certificate = o->web_certificate ? o->web_certificate : o->certificate,
        .key = o->web_certificate ? o->web_key : o->key,
        .host_certificate = o->certificate,
        .ca = o->ca,
        .api = &daemon->api,
        .metrics = &daemon->metrics,
    };
    if (!o->web)
        return 0;
    if (!options.certificate)
        return error_set(err, EINVAL,
                         "no certificate is configured (use --web-certificate and --web-key)");
    int r = front_check(&options, err);
    return r ? r : front_start(&daemon->web, &options, err);
}

static const struct optional_service optional_services[] = {
    {"the metrics server", start_metrics}, {"the web server", start_web}, {0}};

static void publish_problems(void *context)
{
    struct error err;
    if (host_daemon_publish(context, &err))
        log_warning("cannot update this host's record: %s", err.message);
}

struct copy_report {
    uv_work_t work;
    struct record_client records;
    char host[NAME_LIMIT + 1], address[RECORD_ADDRESS_SIZE];
};

static void send_copy_report(uv_work_t *work)
{
    struct copy_report *report = work->data;
    struct error err = {0};
    if (record_client_report_copy(&report->records, report->host, report->address, &err))
        log_warning("cannot report a duplicate of host '%s': %s", report->host, err.message);
    record_client_close(&report->records);
}

static void copy_report_sent(uv_work_t *work, int status)
{
    free(work->data);
}

void host_daemon_report_copy(struct host_daemon *daemon, const char *host, const char *address)
{
    struct copy_report *report = calloc(1, sizeof(*report));
    if (!report)
        return;
    report->records = record_client_of(daemon);
    snprintf(report->host, sizeof(report->host), "%s", host);
    snprintf(report->address, sizeof(report->address), "%s", address);
    report->work.data = report;
    if (uv_queue_work(daemon->loop, &report->work, send_copy_report, copy_report_sent))
        free(report);
}

int host_daemon_start(struct host_daemon *daemon, enum host_kind kind, const struct member *member,
                      struct error *err)
{
    char path[PATH_MAX + 16];
    int r = obtain_identity(daemon, err);
    if (r)
        return r;
    daemon->lease.alone = member && member_is_alone(member);
    daemon->lease.member = member ? member_id(member) : 0;
    daemon->api = (struct api){
        .host = daemon->options.host,
        .dir = &daemon->agent.local.dir,
        .data = daemon->options.data,
        .address = daemon->options.address,
        .records = record_client_of(daemon),
        .shared = &daemon->shared,
        .placement = &daemon->placement,
        .election_max_ns = daemon->options.election_max_ns,
        .drain_at_shutdown_ns = daemon->options.drain_at_shutdown_ns,
        .migration_ports = daemon->options.migration_ports,
        .started_at = clock_boottime_ns(),
        .client_host = kind == HOST_CLIENT,
        .admins_add_hosts = daemon->options.admins_add_hosts,
        .unprotected = daemon->options.unprotected,
    };
    r = sampler_create(&daemon->api.sampler, &daemon->agent.local.dir, daemon->options.data, err);
    if (r)
        return r;
    snprintf(path, sizeof(path), "%s/.ferryd.sock", daemon->agent.local.dir.path);
    daemon->remote = (struct remote){
        .api = &daemon->api, .fault = daemon->options.fault, .context = daemon->options.context};
    daemon->remote.streams = (struct streams){.loop = daemon->loop,
                                              .host = daemon->options.host,
                                              .dir = &daemon->agent.local.dir,
                                              .api = &daemon->api,
                                              .dial = daemon->options.dial,
                                              .fault = daemon->options.fault,
                                              .context = daemon->options.context};
    daemon->streams = (struct control_service){
        .methods = stream_methods, .features = stream_features, .opaque = &daemon->remote.streams};
    daemon->api.more = &daemon->streams;
    struct record_client records = daemon->api.records;
    records.without_renewals = kind == HOST_CLIENT; // a client host has no manager
    daemon->route = records.route = kind == HOST_CLIENT ? daemon->options.route : NULL;
    if (kind == HOST_CLIENT)
        atomic_store(&daemon->shared.host, daemon->options.host);
    if (kind != HOST_WITNESS)
        r = shared_view_start(&daemon->shared, &records, err);
    if (!r)
        r = api_start(&daemon->api, daemon->loop, path, err);
    if (!r)
        remote_start(&daemon->remote, daemon->loop);
    daemon->metrics = (struct metrics){.api = &daemon->api,
                                       .agent = &daemon->agent,
                                       .manages = &daemon->manager.leads,
                                       .lock = PTHREAD_MUTEX_INITIALIZER};
    if (r)
        return r;
    daemon->optional = (struct optional_services){
        .services = optional_services, .changed = publish_problems, .context = daemon};
    optional_services_start(&daemon->optional, daemon->loop);
    if (kind == HOST_WITNESS)
        return 0;
    uv_timer_init(daemon->loop, &daemon->timer);
    daemon->timer.data = daemon;
    daemon->timer_open = true;
    uv_timer_start(&daemon->timer, daemon_poll, 0, POLL_SETTINGS_MS);
    return 0;
}

void host_daemon_accept(void *daemon, struct connection *connection,
                        const struct tls_subject *subject, const char *refusal)
{
    remote_accept(&((struct host_daemon *)daemon)->remote, connection, subject, refusal);
}

static void join_threads(uv_work_t *work)
{
    struct host_daemon *daemon = work->data;
    // Wait for clients' requests first. They can take a minute, and need the other threads
    // meanwhile.
    front_stop(daemon->web);
    front_stop(daemon->metrics_port);
    api_await_end(&daemon->api);
    sleeping_thread_stop(&daemon->backups.thread);
    sleeping_thread_stop(&daemon->verdict_log.thread);
    sleeping_thread_stop(&daemon->balancer.thread);
    image_server_destroy(daemon->remote.streams.images);
    // Signals all threads before it waits for the first thread, because each may be in the middle
    // of a request.
    atomic_store(&daemon->cleaner.thread.stop, true);
    atomic_store(&daemon->manager.thread.stop, true);
    atomic_store(&daemon->agent.thread.stop, true);
    atomic_store(&daemon->lease.thread.stop, true);
    atomic_store(&daemon->shared.thread.stop, true);
    image_driver_stop(daemon->images);
    record_cleaner_stop(&daemon->cleaner);
    manager_driver_stop(&daemon->manager);
    agent_driver_stop(&daemon->agent);
    host_lease_stop(&daemon->lease);
    shared_view_stop(&daemon->shared);
    sampler_stop(daemon->api.sampler);
}

static void threads_joined(uv_work_t *work, int status)
{
    struct host_daemon *daemon = work->data;
    daemon->web = daemon->metrics_port = NULL;
    daemon->stopped(daemon->stopped_context);
}

void host_daemon_stop(struct host_daemon *daemon, void (*stopped)(void *context), void *context)
{
    if (daemon->stopping)
        return;
    daemon->stopping = true;
    close_timer(daemon);
    optional_services_stop(&daemon->optional);
    remote_stop(&daemon->remote);
    api_stop(&daemon->api);
    daemon->stopped = stopped;
    daemon->stopped_context = context;
    daemon->join.data = daemon;
    if (uv_queue_work(daemon->loop, &daemon->join, join_threads, threads_joined)) {
        join_threads(&daemon->join);
        threads_joined(&daemon->join, 0);
    }
}

void host_daemon_free(struct host_daemon *daemon)
{
    if (!daemon)
        return;
    record_client_close(&daemon->lease.records); // in case the lease's thread never started
    sampler_free(daemon->api.sampler);
    api_free(&daemon->api);
    placement_cache_free(&daemon->placement);
    if (daemon->agent.local.dir.fd >= 0)
        local_close(&daemon->agent.local);
    cleanup_close(&daemon->lock_fd);
    cleanup_close(&daemon->identity_fd);
    json_decref(daemon->options.facts);
    json_decref(daemon->agent.local.cluster);
    free(daemon->metrics.text);
    free(daemon);
}
