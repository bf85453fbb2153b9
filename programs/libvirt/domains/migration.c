// `virsh migrate`. The client calls Begin on the source, Prepare on the target, Perform on the
// source, Finish on the target and Confirm on the source, and passes a cookie from each to the
// next. The cookies carry what `ferry migrate` exchanges through SSH
// (docs/internals/migration.md).
#include <errno.h>
#include <sys/mman.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_range.h"
#include "base/files/json_file.h"
#include "base/log.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "base/text/text_list.h"
#include "devices/net/net_mac.h"
#include "host/guest/command_record.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "host/outgoing/migration_request.h"
#include "host/outgoing/migration_start.h"
#include "migrate/channel.h"
#include "migrate/source.h"
#include "programs/libvirt/domains/definition.h"
#include "programs/libvirt/domains/transient.h"
#include "programs/libvirt/domains/vnc_port.h"
#include "programs/libvirt/procedures.h"
#include "programs/libvirt/session.h"

enum {
    MOVE_LIVE = 1,
    MOVE_PERSISTENT = 8,
    MOVE_UNDEFINE_SOURCE = 0x10,
    MOVE_PAUSED = 0x20,
    MOVE_COPY_DISKS = 0xc0,
    MOVE_UNSAFE = 0x200,
    MOVE_ABORT_ON_ERROR = 0x1000,
    MOVE_AUTO_CONVERGE = 0x2000,
    MOVE_TLS = 0x10000,
    MOVE_PARALLEL = 0x20000,
    MOVE_ALL_FLAGS = MOVE_LIVE | MOVE_PERSISTENT | MOVE_UNDEFINE_SOURCE | MOVE_PAUSED |
                     MOVE_COPY_DISKS | MOVE_UNSAFE | MOVE_ABORT_ON_ERROR | MOVE_AUTO_CONVERGE |
                     MOVE_TLS | MOVE_PARALLEL,
};
enum { DOWNTIME_LIMIT_MS = 300, THROTTLE_LIMIT = 990, END_MS = 60000, HOST_SIZE = 256 };

#define PORTS "49152-49215" // those that firewalls open for libvirt

// One side of a migration, from Begin to Confirm, or from Prepare to Finish.
struct libvirt_migration {
    struct libvirt_migration *next;
    char machine[NAME_LIMIT + 1];
    struct migration_request request;
    struct machine_config no_changes;
    struct migration_keys keys;
    int receiver; // the target's receiver waits while this socket is open; 0: none
    json_t *labels;
    json_t *live_devices;  // those not in the source's saved definition, each with its "id"
    json_t *planned_disks; // of the target's plan
    bool is_transient;
};

static struct libvirt_migration **transfer_find(const struct libvirt_call *call,
                                                const char *machine)
{
    struct libvirt_migration **link = &call->session->migrations;
    while (*link && strcmp((*link)->machine, machine) != 0)
        link = &(*link)->next;
    return link;
}

static void transfer_forget(const struct libvirt_call *call, const char *machine)
{
    struct libvirt_migration **link = transfer_find(call, machine), *migration = *link;
    if (!migration)
        return;
    *link = migration->next;
    migration_request_free(&migration->request);
    machine_config_free(&migration->no_changes);
    migration_keys_close(&migration->keys);
    if (migration->receiver)
        close(migration->receiver);
    json_decref(migration->labels);
    json_decref(migration->live_devices);
    json_decref(migration->planned_disks);
    free(migration);
}

// Returns NULL with a message.
static struct libvirt_migration *transfer_add(const struct libvirt_call *call, const char *machine)
{
    transfer_forget(call, machine);
    struct libvirt_migration *migration = calloc(1, sizeof(*migration));
    if (!migration || machine_config_init(&migration->no_changes) != 0) {
        free(migration);
        error_set(call->err, ENOMEM, "out of memory");
        return NULL;
    }
    snprintf(migration->machine, sizeof(migration->machine), "%s", machine);
    *transfer_find(call, machine) = migration;
    return migration;
}

static int transfer_put_cookie(struct libvirt_call *call, const json_t *cookie)
{
    auto_free char *text = json_dumps(cookie, JSON_COMPACT);
    if (!text)
        return error_set(call->err, ENOMEM, "out of memory");
    xdr_put_bytes(call->reply, text, strlen(text) + 1);
    return 0;
}

static int transfer_check_obstacles(struct libvirt_call *call, const json_t *obstacles,
                                    const char *side)
{
    char text[sizeof(call->err->message)] = "";
    for (size_t i = 0; i < json_array_size(obstacles); i++)
        text_list_add(text, sizeof(text), "; ", "%s",
                      json_string_value(json_array_get(obstacles, i)) ?: "?");
    return *text ? libvirt_fail(call, LIBVIRT_FAILED, "on the %s: %s", side, text) : 0;
}

// Splits tcp://HOST[:PORT]. Returns the port, which may be "", or NULL with a message.
static const char *transfer_split_uri(struct libvirt_call *call, const char *uri,
                                      char host[HOST_SIZE])
{
    if (strncmp(uri, "tcp:", 4) != 0) {
        libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "invalid URI '%s': expected tcp://HOST[:PORT]",
                     uri);
        return NULL;
    }
    snprintf(host, HOST_SIZE, "%s", uri + 4 + strspn(uri + 4, "/"));
    *strchrnul(host, '/') = 0;
    char *colon = strchr(strchr(host, ']') ?: host, ':');
    if (colon)
        *colon = 0;
    return colon ? colon + 1 : "";
}

// ---- the source ----

// Whether XML has asked for a change that waits for the next start.
static bool transfer_disk_was_edited(const struct domain *domain, const struct disk_config *now,
                                     const struct disk_config *later)
{
    return now->read_only != later->read_only || now->is_qcow2 != later->is_qcow2 ||
           now->cache != later->cache || strcmp(now->serial, later->serial) != 0 ||
           (later->sector_size && later->sector_size != (now->sector_size ?: 512)) ||
           (!later->read_only && strcmp(domain->running->targets[now->number],
                                        domain->saved->targets[later->number]) != 0);
}

static bool transfer_nic_was_edited(const struct net_config *now, const struct net_config *later)
{
    return now->kind != later->kind || strcmp(now->interface ?: "", later->interface ?: "") != 0 ||
           now->rules.is_router != later->rules.is_router ||
           (later->rules.address && later->rules.address != now->rules.address);
}

static int transfer_refuse_edit(struct libvirt_call *call, const char *what)
{
    return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                        "refusing to migrate because that would discard a pending change to %s. "
                        "Restart the domain to apply the change, or undo it",
                        what);
}

// The target saves the devices as they arrive, and libvirt's protocol has no place for a warning.
static int transfer_check_saved_devices(struct libvirt_call *call, const struct domain *domain)
{
    const struct machine_config *running = &domain->running->config,
                                *saved = &domain->saved->config;
    for (const struct disk_config *disk = saved->disks; disk < saved->disks + saved->disk_count;
         disk++) {
        const struct disk_config *now = machine_config_find_disk(running, disk->number);
        if (!now || strcmp(now->path, disk->path) != 0)
            now = machine_config_find_path(running, disk->path);
        if (!now && !disk->read_only)
            return libvirt_fail(
                call, LIBVIRT_WRONG_STATE,
                "refusing to migrate because that would drop disk '%s', which is only in the saved "
                "definition. Attach it with --live, or detach it with --config",
                disk->path);
        if (now && transfer_disk_was_edited(domain, now, disk))
            return transfer_refuse_edit(call, domain->saved->targets[disk->number]);
    }
    for (const struct net_config *nic = saved->nets; nic < saved->nets + saved->net_count; nic++) {
        const struct net_config *now = domain_find_nic(domain->running, nic->mac);
        char mac[NET_MAC_TEXT_SIZE];
        net_mac_format(nic->mac, mac);
        if (!now)
            return libvirt_fail(
                call, LIBVIRT_WRONG_STATE,
                "refusing to migrate because that would drop NIC %s, which is only in the saved "
                "definition. Restart the domain, or detach the NIC with --config",
                mac);
        if (transfer_nic_was_edited(now, nic))
            return transfer_refuse_edit(call, mac);
    }
    if (saved->share_count > running->share_count)
        return transfer_refuse_edit(call, "<filesystem>");
    // A kernel that has come with a migration has no path.
    const bool has_new_kernel = saved->kernel && running->kernel &&
                                strcmp(saved->kernel, running->kernel) != 0 &&
                                access(running->kernel, F_OK) == 0;
    return saved->firmware != running->firmware || has_new_kernel
               ? transfer_refuse_edit(call, "<os>")
               : 0;
}

static json_t *transfer_list_live_devices(const struct domain *domain)
{
    const struct machine_config *running = &domain->running->config;
    json_t *ids = json_array();
    for (unsigned i = 0; domain->is_persistent && i < running->disk_count; i++)
        if (!machine_config_find_path(&domain->saved->config, running->disks[i].path))
            json_array_append_new(ids, json_pack("{s:s}", "id", DISK_ID(running->disks[i].number)));
    for (unsigned i = 0; domain->is_persistent && i < running->net_count; i++)
        if (!domain_find_nic(domain->saved, running->nets[i].mac))
            json_array_append_new(ids, json_pack("{s:s}", "id", NET_ID(running->nets[i].number)));
    return ids;
}

static int transfer_begin(struct libvirt_call *call, struct domain *domain)
{
    const char *key;
    json_t *value;
    json_object_foreach (call->arguments[1].list, key, value)
        if (!text_list_has(
                "migrate_uri destination_name bandwidth listen_address parallel.connections", ' ',
                key))
            return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT,
                                "unsupported migration parameter '%s'", key);
    if (domain->is_persistent && transfer_check_saved_devices(call, domain))
        return -EINVAL;
    struct libvirt_migration *migration = transfer_add(call, domain->machine);
    if (!migration)
        return -ENOMEM;
    struct migration_request *request = &migration->request;
    *request = (struct migration_request){.runtime_dir = call->runtime_dir,
                                          .name = migration->machine,
                                          .client = domain->client,
                                          .changes = &migration->no_changes,
                                          .disks = MIGRATE_DISKS_AUTO};
    int r = migration_request_build(request, call->err)
                ?: transfer_check_obstacles(call, request->obstacles, "source");
    json_auto_t *details = r ? NULL : migration_keys_create(&migration->keys, call->err);
    if (!details) {
        transfer_forget(call, domain->machine);
        return -EINVAL;
    }
    json_object_update(details, request->details);
    domain_name_run(domain, domain_names_of(domain->running));
    json_auto_t *cookie =
        json_pack("{s:O, s:s, s:O, s:b, s:o}", "request", details, "name", domain->name, "labels",
                  domain->labels, "transient", !domain->is_persistent, "live_devices",
                  transfer_list_live_devices(domain));
    struct xml_writer xml = {0};
    r = transfer_put_cookie(call, cookie);
    if (r)
        return r;
    domain_xml_write(&xml, domain, domain->running);
    return xml_reply(call, &xml);
}

static int transfer_start(struct libvirt_call *call, const struct domain *domain,
                          const struct libvirt_migration *migration, const char *host,
                          const char *port)
{
    const json_t *given = call->arguments[2].list;
    const struct tls_files files = migration_keys_files(&migration->keys);
    struct channel_address address;
    char to[2 * HOST_SIZE + 8];
    snprintf(to, sizeof(to), "tls://%s:%s", host, port);
    if (channel_address_parse(to, false, &address, call->err))
        return error_prefix(
            call->err,
            "cannot resolve the destination (specify it with --migrateuri tcp://ADDRESS)");
    channel_address_format(&address, to, sizeof(to));
    auto_close int command = command_record_open(call->dir, domain->machine);
    const struct migration_start start = {.runtime_dir = call->runtime_dir,
                                          .name = domain->machine,
                                          .through = to,
                                          .tls = &files,
                                          .command = command};
    const uint64_t streams = json_field_number(given, "parallel.connections");
    const bool throttles = call->flags & MOVE_AUTO_CONVERGE || !(call->flags & MOVE_LIVE);
    json_t *params = json_from_fields((struct json_field[]){
        {"to", json_string(to)},
        {"host", json_string(host)},
        {"bandwidth",
         json_integer((json_int_t)MIN(json_field_number(given, "bandwidth"), UINT32_MAX) << 20)},
        {"downtime_limit_ns", json_integer(DOWNTIME_LIMIT_MS * NSEC_PER_MSEC)},
        {"throttle_limit", json_integer(throttles ? THROTTLE_LIMIT : 0)},
        {0}});
    if (streams)
        json_object_set_new(params, "streams", json_integer((json_int_t)streams));
    return params ? migration_start_call(domain->client, &start, params, call->err)
                  : error_set(call->err, ENOMEM, "out of memory");
}

static int transfer_await(struct libvirt_call *call, const struct domain *domain, bool *is_moving)
{
    auto_close int command = command_record_open(call->dir, domain->machine);
    for (;;) {
        json_auto_t *event = NULL;
        if (control_client_next_event(domain->client, -1, &event, call->err))
            return error_prefix(call->err, "the machine stopped during the migration");
        const json_t *status = json_object_get(event, "data");
        if (strcmp(json_field_text(event, "event"), "migration") != 0)
            continue;
        if (strcmp(json_field_text(status, "phase"), "completed") != 0)
            return error_set(call->err, EIO, "%s", json_field_text(status, "error"));
        machine_client_await_end(call->dir, domain->machine, END_MS);
        *is_moving = json_is_true(json_object_get(status, "moves_command")) &&
                     command_record_await_change(command, COMMAND_MOVES, COMMAND_MOVE_MS, NULL);
        return 0;
    }
}

static int transfer_remove_source(struct libvirt_call *call, const struct domain *before)
{
    auto_domain struct domain domain = {0};
    if (before->is_persistent && !(call->flags & MOVE_UNDEFINE_SOURCE))
        return 0;
    int r = domain_open(call, before->machine, true, &domain);
    if (!r && domain.running)
        return error_set(call->err, EBUSY, "the machine's process is still running");
    return r == -ENOENT ? 0 : r ?: definition_remove(call, &domain, REMOVE_MIGRATED);
}

static int transfer_perform(struct libvirt_call *call, struct domain *domain)
{
    struct libvirt_migration *migration = *transfer_find(call, domain->machine);
    json_auto_t *cookie = json_loads(call->arguments[3].text, 0, NULL);
    char host[HOST_SIZE];
    if (!migration || !migration->request.details || !cookie)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                            "no ferry-to-ferry migration is in progress on this connection");
    const char *port =
        transfer_split_uri(call, json_field_text(call->arguments[2].list, "migrate_uri"), host);
    if (!port)
        return -EINVAL;
    migration->request.client = domain->client;
    // Planning adds an obstacle if the machine has changed since Begin.
    json_decref(migration_request_plan(&migration->request,
                                       &(struct migration_answer){.host = host, .answer = cookie}));
    bool is_moving = false;
    if (transfer_check_obstacles(call, migration->request.obstacles, "source") ||
        domain_call(call, domain, "events.subscribe", NULL, NULL) ||
        transfer_start(call, domain, migration, host, port) ||
        transfer_await(call, domain, &is_moving))
        return -EIO;
    // An error of this call would tell the target that the migration has failed, and clients ignore
    // errors of Confirm. So Finish reports a domain that stays.
    const bool stays = transfer_remove_source(call, domain) && call->flags & MOVE_UNDEFINE_SOURCE;
    json_auto_t *outcome = json_pack("{s:b, s:o*}", "moving", is_moving, "stays",
                                     stays ? json_string(call->err->message) : NULL);
    return transfer_put_cookie(call, outcome);
}

// The two machines have agreed on the outcome themselves, so the client's opinion doesn't count.
static int transfer_confirm(struct libvirt_call *call)
{
    char machine[NAME_LIMIT + 1];
    domain_derive_name(call->arguments[0].text, true, machine);
    transfer_forget(call, machine);
    return 0;
}

static int transfer_get_progress(struct libvirt_call *call, struct domain *domain)
{
    enum { JOB_NONE, JOB_UNBOUNDED = 2 };
    json_auto_t *status = NULL;
    if (domain_call(call, domain, "migrate.status", NULL, &status) ||
        json_object_get(status, "error"))
        json_decrefp(&status);
    const uint64_t sent = json_field_number(status, "bytes"),
                   left = json_field_number(status, "remaining_bytes");
    // The elapsed and the remaining time; then the total, processed and remaining bytes of all
    // data. The same for memory and for files is unknown.
    const uint64_t numbers[11] = {json_field_number(status, "elapsed_ms"), 0, sent + left, sent,
                                  left};
    xdr_put_u32(call->reply, status ? JOB_UNBOUNDED : JOB_NONE);
    for (size_t i = 0; i < sizeof(numbers) / sizeof(numbers[0]); i++)
        xdr_put_u64(call->reply, numbers[i]);
    return 0;
}

static int transfer_cancel(struct libvirt_call *call, struct domain *domain)
{
    return domain_call(call, domain, "migrate.cancel", NULL, NULL);
}

// ---- the target ----

// Does what `ferry receive --stdio` does, but the source has no login here.
static void transfer_become_receiver(const char *runtime_dir, const char *machine,
                                     const char *address)
{
    struct error err = {0};
    struct grants grants;
    const struct receiver receiver = {
        .listen = address,
        .stdio = true,
        .is_for_peer = true,
        .allow_images = true,
        .request = {
            .runtime_dir = runtime_dir, .command = "receive", .name = machine, .grants = &grants}};
    if (grants_init(&grants) == 0)
        machine_spawn_receiver(&receiver, &err);
    fprintf(stderr, "%s\n", err.message);
    _exit(STATUS_FAILED);
}

// Returns the receiver's answer, or NULL with a message.
static json_t *transfer_start_receiver(struct libvirt_call *call,
                                       struct libvirt_migration *migration, const json_t *request,
                                       const char *address)
{
    const struct timeval limit = {.tv_sec = END_MS / 1000};
    auto_close int errors = memfd_create("errors", MFD_CLOEXEC);
    char reason[400] = "";
    int ends[2];
    if (errors < 0 || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0) {
        error_set_errno(call->err, errno, "cannot start the receiver");
        return NULL;
    }
    if (process_fork(&(struct process_spawn){.fds = {ends[1], ends[1], errors}, .fd_count = 3}) ==
        0)
        transfer_become_receiver(call->runtime_dir, migration->machine, address);
    close(ends[1]);
    migration->receiver = ends[0];
    setsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof(limit));
    json_t *answer = json_file_write(ends[0], request) || file_stream_write(ends[0], "\n", 1)
                         ? NULL
                         : json_file_read(ends[0], JSON_DISABLE_EOF_CHECK, NULL);
    if (!answer) {
        program_read_reason(errors, reason, sizeof(reason));
        error_set(call->err, EIO, "the destination can't receive the machine: %s",
                  *reason ? reason : "the receiver isn't responding");
    }
    return answer;
}

// After --dname, a domain could otherwise arrive beside its own old definition.
static int transfer_check_twin(struct libvirt_call *call, struct domain *other, void *opaque)
{
    const struct domain *arriving = opaque;
    if (!uuid_equal(&other->uuid, &arriving->uuid) ||
        strcmp(other->machine, arriving->machine) == 0)
        return 0;
    return libvirt_fail(
        call, LIBVIRT_FAILED,
        "domain '%s' on the destination has the same UUID. Pass that name with --dname",
        other->name);
}

static int transfer_admit(struct libvirt_call *call, const char *machine, const json_t *request)
{
    auto_offer struct machine_offer offer = {0};
    struct net_config nic;
    int r =
        machine_offer_read(&offer, json_object_get(request, "description"), ORIGIN_PEER, call->err);
    if (r)
        return error_prefix(call->err, "invalid configuration from the source");
    struct domain arriving = {.uuid = offer.uuid};
    snprintf(arriving.machine, sizeof(arriving.machine), "%s", machine);
    r = domain_each(call, transfer_check_twin, &arriving);
    for (unsigned i = 0; i < offer.hardware.nic_count && !r; i++)
        if (machine_offer_plain_nic(&offer, i, &nic))
            r = definition_provide_network(call, &nic);
    return r;
}

static int transfer_listen(struct libvirt_call *call, struct libvirt_migration *migration,
                           const json_t *request)
{
    const char *uri = json_field_text(call->arguments[0].list, "migrate_uri");
    const char *interface = json_field_text(call->arguments[0].list, "listen_address");
    char host[HOST_SIZE] = "", address[2 * HOST_SIZE];
    gethostname(host, sizeof(host) - 1);
    const char *port = *uri ? transfer_split_uri(call, uri, host) : "";
    if (!port || transfer_admit(call, migration->machine, request))
        return -EINVAL;
    snprintf(address, sizeof(address),
             strchr(interface, ':') && *interface != '[' ? "tls://[%s]:%s" : "tls://%s:%s",
             *interface ? interface : "*", *port ? port : PORTS);
    json_auto_t *answer = transfer_start_receiver(call, migration, request, address);
    if (!answer ||
        transfer_check_obstacles(
            call, json_object_get(json_object_get(answer, "plan"), "obstacles"), "destination") ||
        transfer_put_cookie(call, answer))
        return -EIO;
    migration->planned_disks =
        json_incref(json_object_get(json_object_get(answer, "plan"), "disks"));
    // libvirt's protocol has no place for warnings.
    const json_t *notes = json_object_get(json_object_get(answer, "plan"), "notes");
    for (size_t i = 0; i < json_array_size(notes); i++)
        log_warning("%s: %s", migration->machine,
                    json_string_value(json_array_get(notes, i)) ?: "?");
    snprintf(address, sizeof(address), "tcp://%s%s", host,
             strrchr(json_field_text(answer, "to"), ':') ?: "");
    xdr_put_optional(call->reply, address);
    return 0;
}

static bool transfer_is_defined(struct libvirt_call *call, const char *machine)
{
    auto_domain struct domain domain = {0};
    const bool is_defined = domain_open(call, machine, false, &domain) == 0 && domain.saved;
    *call->err = (struct error){0};
    return is_defined;
}

static int transfer_prepare(struct libvirt_call *call)
{
    json_auto_t *cookie = json_loads(call->arguments[1].text, 0, NULL);
    const char *name =
        json_string_value(json_object_get(call->arguments[0].list, "destination_name"))
            ?: json_field_text(cookie, "name");
    char machine[NAME_LIMIT + 1];
    if (!json_is_object(json_object_get(cookie, "labels")))
        return libvirt_fail(call, LIBVIRT_NOT_SUPPORTED,
                            "live migration is only supported between ferry hosts. Shut down the "
                            "domain and define it on the destination");
    if (!*name || strlen(name) >= DOMAIN_NAME_SIZE)
        return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "the new name is empty or too long");
    domain_derive_name(name, true, machine);
    struct libvirt_migration *migration = transfer_add(call, machine);
    if (!migration)
        return -ENOMEM;
    migration->labels = json_incref(json_object_get(cookie, "labels"));
    migration->live_devices = json_incref(json_object_get(cookie, "live_devices"));
    migration->is_transient = json_is_true(json_object_get(cookie, "transient")) &&
                              !(call->flags & MOVE_PERSISTENT) &&
                              !transfer_is_defined(call, machine);
    int r = transfer_listen(call, migration, json_object_get(cookie, "request"));
    if (r)
        transfer_forget(call, machine);
    return r;
}

// The receiver has saved all devices that have arrived. This does what `virsh detach-disk --config`
// does for those that were only attached with --live. A writable disk that was copied stays,
// because its file on the source is out of date until the disk returns with the domain.
static int transfer_unsave_devices(struct libvirt_call *call,
                                   const struct libvirt_migration *migration)
{
    auto_domain struct domain domain = {0};
    auto_domain_config struct domain_config next = {0};
    if (!json_array_size(migration->live_devices))
        return 0;
    int r = domain_open(call, migration->machine, false, &domain); // the caller has the lock
    if (r || !domain.saved)
        return r;
    r = domain_config_copy(&next, domain.saved, call->err);
    for (unsigned i = 0; i < domain.saved->config.disk_count && !r; i++) {
        const struct disk_config *disk = &domain.saved->config.disks[i];
        const char *id = DISK_ID(disk->number);
        const char *action =
            json_field_text(json_list_find(migration->planned_disks, "id", id), "action");
        if (json_list_find(migration->live_devices, "id", id) &&
            (disk->read_only || strcmp(action, "use") == 0))
            r = machine_config_remove_device(&next.config, id, call->err);
    }
    for (unsigned i = 0; i < domain.saved->config.net_count && !r; i++) {
        const char *id = NET_ID(domain.saved->config.nets[i].number);
        if (json_list_find(migration->live_devices, "id", id))
            r = machine_config_remove_device(&next.config, id, call->err);
    }
    return r ? r : definition_save(call, &domain, &next);
}

static int transfer_adopt(struct libvirt_call *call, const struct libvirt_migration *migration,
                          const char *name)
{
    auto_domain struct domain domain = {0};
    int r = domain_open(call, migration->machine, true, &domain);
    if (!r && call->flags & MOVE_PAUSED)
        r = domain_call(call, &domain, "pause", NULL, NULL);
    if (!r && domain.saved) {
        snprintf(domain.name, sizeof(domain.name), "%s", name);
        vnc_port_admit_labels(migration->labels);
        json_object_update(domain.labels, migration->labels);
        // A machine that was started without libvirt may have only its saved names.
        json_t *names = json_object_get(migration->labels, "run") ?: migration->labels;
        domain_name_run(&domain,
                        json_pack("{s:O*, s:O*}", "targets", json_object_get(names, "targets"),
                                  "drives", json_object_get(names, "drives")));
        domain_adopt_targets(domain.labels, names);
        transient_set(&domain, migration->is_transient && domain.is_persistent);
        r = domain_save_labels(call, &domain, NULL) ?: transfer_unsave_devices(call, migration);
    }
    if (!r && transient_is_set(domain.labels))
        transient_await_end(call, domain.machine);
    if (r)
        return error_prefix(call->err,
                            "the domain migrated, but its setup on the destination is incomplete");
    vnc_port_provide(call, &domain);
    json_auto_t *outcome = json_loads(call->arguments[1].text, 0, NULL);
    if (json_is_true(json_object_get(outcome, "moving")))
        return error_set(call->err, EBUSY, "the domain migrated, but " COMMAND_MOVING_TEXT);
    if (json_object_get(outcome, "stays"))
        return error_set(call->err, EBUSY,
                         "the domain migrated, but is still defined on the source: %s",
                         json_field_text(outcome, "stays"));
    domain_reply(call, &domain);
    return libvirt_reply_u32(call, 0); // an empty cookie
}

static int transfer_finish(struct libvirt_call *call)
{
    const char *name = json_field_text(call->arguments[0].list, "destination_name");
    const bool has_failed = call->arguments[3].number;
    char machine[NAME_LIMIT + 1];
    domain_derive_name(name, true, machine);
    const struct libvirt_migration *migration = *transfer_find(call, machine);
    int r = migration && !has_failed
                ? transfer_adopt(call, migration, name)
                : libvirt_fail(call, LIBVIRT_FAILED, "migration of '%s' didn't complete", name);
    transfer_forget(call, machine);
    return r;
}

#define STEP .changes = true, .flags = MOVE_ALL_FLAGS

const struct libvirt_procedure libvirt_migration_procedures[] = {
    {302, "DomainMigrateBegin3Params", "DPf", .on_domain = transfer_begin, STEP, .live = true,
     .note = "peer-to-peer, tunneled, offline and post-copy modes aren't supported"},
    {303, "DomainMigratePrepare3Params", "Pcf", .run = transfer_prepare, STEP,
     .note = "listens on a port in the range " PORTS},
    {305, "DomainMigratePerform3Params", "DoPcf", .on_domain = transfer_perform, STEP, .live = true,
     .slow = true,
     .note = "always live and over TLS; copies any disks the destination can't access"},
    {306, "DomainMigrateFinish3Params", "Pcfu", .run = transfer_finish, STEP,
     .note = "a persistent domain remains persistent"},
    {307, "DomainMigrateConfirm3Params", "DPcfu", .run = transfer_confirm, STEP},
    {163, "DomainGetJobInfo", "D", .on_domain = transfer_get_progress, .live = true,
     .note = "migration jobs only"},
    {164, "DomainAbortJob", "D", .on_domain = transfer_cancel, .changes = true},
    {0},
};
