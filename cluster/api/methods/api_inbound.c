// arrival.offer, show, commit, withdraw: the methods for inbound migrations from another cluster
// (cluster/records/cross_cluster.h). That cluster is untrusted. It only gets a machine of one
// tenant, and this cluster chooses the host and all names of files.
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/net/host_port.h"
#include "base/tls/tls_stream.h"
#include "base/units.h"
#include "cluster/api/methods.h"
#include "cluster/manager/placer.h"
#include "cluster/records/constraints.h"
#include "cluster/records/cross_cluster.h"
#include "cluster/records/quota.h"
#include "cluster/records/tombstones.h"
#include "vmm/config/machine_offer.h"

#define DISK_LIMIT (UINT64_C(1) << 50) // so that the sum of all sizes can't overflow

// ---- the agreement ----

// Writes the calling cluster's name in the form that owner records use for it, "berlin:". Returns
// false unless the caller has a tenant's client certificate.
static bool inbound_name_caller(const struct api_call *call, char from[NAME_LIMIT + 1])
{
    char name[NAME_LIMIT + 1];
    return call->caller->tenant[0] && sscanf(call->caller->name, "client '%40[^']", name) == 1 &&
           snprintf(from, NAME_LIMIT + 1, "%s:", name) <= NAME_LIMIT;
}

// Whether the caller's tenant accepts machines from the caller (--accept-from). The view must have
// that tenant.
static bool inbound_is_agreed(const struct api_call *call)
{
    char from[NAME_LIMIT + 1], name[NAME_LIMIT + 1];
    auto_free char *client = quota_text(&call->view, call->caller->tenant, QUOTA_ACCEPT_FROM);
    return client && inbound_name_caller(call, from) && cross_cluster_name(from, name) &&
           strcmp(client, name) == 0;
}

// Whether the caller has offered this machine, and still owns it.
static bool inbound_is_of_caller(const struct api_call *call, const struct machine_entry *entry)
{
    char from[NAME_LIMIT + 1];
    return entry && entry->machine.mod && owner_is_arriving(&entry->owner) &&
           inbound_name_caller(call, from) && strcmp(entry->owner.host, from) == 0 &&
           strcmp(entry->machine.tenant, call->caller->tenant) == 0;
}

// ---- the configuration ----

static int inbound_refuse(struct api_call *call, const char *what)
{
    return api_refuse(call, EPERM, "machines migrating from another cluster can't have %s", what);
}

// The files are named like those of a machine from an image, so that deleting the machine removes
// them.
static int inbound_take_disks(struct api_call *call, const struct machine_offer *offer,
                              const char *directory, struct machine_config *config)
{
    unsigned writable = 0, read_only = 0;
    char path[PATH_MAX];
    for (unsigned i = 0; i < offer->hardware.disk_count; i++) {
        struct disk_config disk = {.path = path};
        guest_disk_apply(&offer->hardware.disks[i], &disk);
        if (disk.read_only) {
            snprintf(path, sizeof(path), "%s/seed.iso", directory);
            read_only++;
        } else {
            snprintf(path, sizeof(path), "%s/disk%.0u", directory, writable++);
            disk.size = offer->disks[i].size;
        }
        if (!disk.read_only && (!disk.size || disk.size > DISK_LIMIT))
            return inbound_refuse(call, "a disk of unknown size");
        if (machine_config_append_disk(config, &disk, disk.number, &call->err))
            return -call->err.code;
    }
    if (read_only > 1)
        return inbound_refuse(call, "more than one read-only disk");
    const bool has_vars = offer->firmware_vars.unchecked;
    if ((read_only || has_vars) && !writable)
        return inbound_refuse(call, "files without a writable disk");
    snprintf(path, sizeof(path), "%s/uefi-variables", directory);
    return machine_config_set_text(&config->firmware_vars, has_vars ? path : NULL, &call->err);
}

// The tenant's limits decide which networks the guest can reach.
static int inbound_take_nets(struct api_call *call, const struct machine_offer *offer,
                             struct machine_config *config)
{
    for (unsigned i = 0; i < offer->hardware.nic_count; i++) {
        struct net_config net = {.kind = NET_USER};
        if (offer->nics[i].kind != NET_USER)
            return inbound_refuse(call, "networks other than `user`");
        if (offer->nics[i].forwards.unchecked)
            return inbound_refuse(call, "published ports");
        guest_nic_apply(&offer->hardware.nics[i], &net);
        if (machine_config_append_net(config, &net, net.number, &call->err))
            return -call->err.code;
    }
    return offer->hardware.has_net_none ? machine_config_add_net(config, "none", &call->err) : 0;
}

// Takes the offered kernel or initrd. Only its base name is used, within the directory of
// the tenant's --accept-kernels.
static int inbound_take_image(struct api_call *call, struct claim claimed, char **own)
{
    const char *path = claimed.unchecked;
    if (!path)
        return 0;
    auto_free char *directory = quota_text(&call->view, call->caller->tenant, QUOTA_ACCEPT_KERNELS);
    const char *file = path + strlen(path);
    while (file > path && (isalnum((unsigned char)file[-1]) || strchr("+_.-", file[-1])))
        file--;
    if (!directory)
        return inbound_refuse(call, "a kernel unless --accept-kernels is set for the tenant");
    if (!isalnum((unsigned char)*file) || (file > path && !strchr("/:", file[-1])))
        return inbound_refuse(call, "special characters in their kernel or initrd file names");
    if (asprintf(own, "%s/%s", directory, file) >= 0)
        return 0;
    *own = NULL;
    return error_set(&call->err, ENOMEM, "out of memory");
}

// Builds a new configuration from only those fields that concern the guest.
static int inbound_describe(struct api_call *call, struct machine_record *machine)
{
    auto_offer struct machine_offer offer = {0};
    auto_spec struct machine_spec spec = {0};
    struct machine_config *config = &spec.config;
    auto_free char *pool = quota_text(&call->view, machine->tenant, QUOTA_ACCEPT_POOL);
    char directory[2 * NAME_LIMIT + 16];
    uint32_t number;
    if (api_blame_caller(call,
                         machine_offer_read(&offer, json_object_get(call->params, "description"),
                                            ORIGIN_PEER, &call->err)) ||
        machine_spec_read(&spec, NULL, &call->err))
        return -call->err.code;
    if (offer.hardware.vsock_cid || offer.has_shares)
        return inbound_refuse(call, "vsock or shared folders");
    if (!pool && offer.hardware.disk_count)
        return inbound_refuse(call, "disks unless --accept-pool is set for the tenant");
    if (random_bytes(&number, sizeof(number)))
        return error_set(&call->err, EIO, "getrandom() failed");
    snprintf(directory, sizeof(directory), "%s:%s-%08x", pool ? pool : "", machine->name, number);
    config->lineage = offer.lineage;
    spec.given = offer.hardware.given | CONFIG_CPUS | CONFIG_MEMORY | CONFIG_DEVICES;
    if (guest_hardware_apply(&offer.hardware, CONFIG_GUEST_SETTINGS, config, &call->err) ||
        inbound_take_disks(call, &offer, directory, config) ||
        inbound_take_nets(call, &offer, config) ||
        inbound_take_image(call, offer.kernel, &config->kernel) ||
        inbound_take_image(call, offer.initrd, &config->initrd) ||
        constraints_check(NULL, config, &call->err))
        return -call->err.code;
    if (config->debug_exit)
        return inbound_refuse(call, "--debug-exit enabled");
    machine->cpus = config->cpus;
    machine->memory = config->memory;
    free(machine->config_text);
    free(machine->path_policy);
    machine->path_policy = NULL;
    machine->config_text = machine_spec_to_text(&spec);
    machine->path_policy = path_policy_update(NULL, machine, TRUST_OPERATOR);
    return machine->config_text && machine->path_policy
               ? api_check_texts(call, machine)
               : error_set(&call->err, ENOMEM, "out of memory");
}

// ---- arrival.offer ----

// Adds the machine to the view, and lets placement choose its host. Placement's reasons aren't
// reported, because they would reveal details of the hosts.
static int inbound_choose_host(struct api_call *call, const char *uuid, char host[NAME_LIMIT + 1])
{
    struct change waiting;
    struct placement_decision decision = {0};
    change_clear(&waiting);
    change_put(&waiting, RECORD_MACHINE, uuid)->machine = *call->changed;
    change_put(&waiting, RECORD_OWNER, uuid);
    struct placement *placement = record_view_apply(&call->view, &waiting, call->view.revision)
                                      ? NULL
                                      : placer_create(&call->view);
    if (placement && placement_decide(placement, uuid, &decision) == 0 && decision.host)
        snprintf(host, NAME_LIMIT + 1, "%s", decision.host);
    else
        host[0] = 0;
    placement_destroy(placement);
    return host[0]
               ? 0
               : api_refuse(
                     call, EBUSY,
                     "no host in the destination cluster has enough CPUs, memory and pool space");
}

// Handles an offer for a UUID that this cluster already has records of.
static int inbound_fill_repetition(struct api_call *call, const struct machine_entry *entry,
                                   struct change *change)
{
    bool is_own = inbound_is_of_caller(call, entry);
    if (entry->tombstone.mod || owner_is_transferred(&entry->owner))
        return error_refuse(&call->err, "busy", EBUSY,
                            "the destination cluster is still cleaning up an earlier copy of the "
                            "machine. Try again later");
    if (!is_own)
        return error_refuse(
            &call->err, "exists", EEXIST,
            "a machine with the same UUID already exists in the destination cluster");
    if (strcmp(entry->owner.migration.id, api_text(call, "migration")) != 0) {
        if (!inbound_is_replaced(entry, call->changed->migrate_revision))
            return error_refuse(
                &call->err, "exists", EEXIST,
                "the destination cluster has a newer migration offer for this machine. To remove "
                "that offer, run `ferry vm delete` on that cluster");
        change_add_tombstone(change, entry, DELETE_PRESENT_DISKS);
        return 0;
    }
    call->result = json_pack("{s:s}", "ticket", entry->machine.ticket);
    return 1;
}

// Backups are found by their machine's UUID. With that of another tenant's deleted machine, the
// offered one would take over those backups.
static int inbound_check_deleted(struct api_call *call, const char *uuid, struct change *change)
{
    struct record record;
    const struct backup_record *backup = &record.value.backup;
    int r = record_client_get(&call->records, RECORD_BACKUP, uuid, &record, &call->err);
    if (r)
        return r;
    change_compare(change, RECORD_BACKUP, uuid, backup->mod);
    if (backup->deleted_epoch && strcmp(backup->deleted_tenant, call->caller->tenant) != 0)
        r = error_refuse(
            &call->err, "exists", EEXIST,
            "the destination cluster still has backups of a deleted machine with the same UUID. "
            "Clone the machine to give it a new UUID, then migrate the clone");
    record_free(RECORD_BACKUP, &record.value);
    return r;
}

static int inbound_fill_offer(struct api_call *call, struct change *change)
{
    struct machine_record *machine = call->changed;
    const char *uuid = api_text(call, "uuid");
    const struct machine_entry *entry = record_view_machine(&call->view, uuid);
    char name[RECORD_NAME_SIZE], from[NAME_LIMIT + 1], host[NAME_LIMIT + 1];
    json_decref(call->result);
    call->result = NULL;
    if (!inbound_is_agreed(call) || !inbound_name_caller(call, from))
        return api_refuse(call, EPERM,
                          "the destination cluster doesn't accept machines from %s. To allow this, "
                          "use `ferry cluster tenant set --accept-from` on that cluster",
                          call->caller->name[0] ? call->caller->name : "a local user");
    if (entry)
        return inbound_fill_repetition(call, entry, change);
    if (api_search_machine(call, machine->name))
        return error_refuse(&call->err, "exists", EEXIST,
                            "machine '%s' already exists in the destination cluster",
                            machine->name);
    if (inbound_check_deleted(call, uuid, change) || inbound_describe(call, machine) ||
        api_reserve(call, uuid, machine, change) || inbound_choose_host(call, uuid, host))
        return -call->err.code;
    record_name_of(machine->tenant, machine->name, name);
    change_compare(change, RECORD_NAME, name, 0);
    snprintf(change_put(change, RECORD_NAME, name)->uuid.uuid, UUID_TEXT_SIZE, "%s", uuid);
    change_put(change, RECORD_MACHINE, uuid)->machine = *machine;
    const struct inbound_offer offer = {from, api_text(call, "migration"),
                                        api_number(call, "epoch", 0), host};
    inbound_begin(&call->view, uuid, &offer, change);
    call->result = json_pack("{s:s}", "ticket", machine->ticket);
    return 0;
}

static bool inbound_is_uuid(const char *text)
{
    char again[UUID_TEXT_SIZE];
    struct uuid uuid;
    return uuid_parse(text, &uuid) == 0 && strcmp(uuid_format(&uuid, again), text) == 0;
}

int api_inbound_offer(struct api_call *call)
{
    struct machine_record machine = {.desired = DESIRED_RUNNING,
                                     .migrate_revision = api_number(call, "order", 0)};
    struct uuid ticket;
    if (!name_is_free(api_text(call, "name")) || !inbound_is_uuid(api_text(call, "uuid")) ||
        !inbound_is_uuid(api_text(call, "migration")))
        return api_refuse(call, EINVAL, "invalid name, UUID or migration ID");
    if (uuid_generate_random(&ticket))
        return error_set(&call->err, EIO, "getrandom() failed");
    uuid_format(&ticket, machine.ticket);
    snprintf(machine.name, sizeof(machine.name), "%s", api_text(call, "name"));
    memcpy(machine.tenant, call->caller->tenant, sizeof(machine.tenant));
    cluster_restart_parse(api_text(call, "restart"), &machine.restart);
    call->changed = &machine;
    int r = api_change(call, inbound_fill_offer);
    free(machine.config_text);
    free(machine.path_policy);
    if (!r && !call->result)
        return error_refuse(&call->err, "busy", EBUSY,
                            "a previous migration offer is still being removed");
    return r;
}

// ---- the other methods ----

static const struct machine_entry *inbound_find(struct api_call *call)
{
    const struct machine_entry *entry = api_find_machine(call);
    if (inbound_has_ticket(entry, api_text(call, "ticket")))
        return entry;
    error_refuse(&call->err, "not-found", ENOENT, "no matching incoming migration was found");
    return NULL;
}

int api_inbound_show(struct api_call *call)
{
    const struct machine_entry *entry = api_read_machine(call) ? NULL : inbound_find(call);
    if (!entry)
        return -call->err.code;
    const struct migration_record *migration = &entry->owner.migration;
    const struct host_entry *host = record_view_host(&call->view, migration->target);
    if (!owner_is_arriving(&entry->owner) || !migration_is_under_way(&entry->owner) || !host)
        return error_set(&call->err, EBUSY, "the destination host can't receive the machine: %s",
                         migration->reason[0] ? migration->reason : "the migration was aborted");
    if (migration->stage == MIGRATION_INCOMING)
        call->result =
            json_pack("{s:s, s:s}", "address", host->host.address, "token", migration->token);
    return 0;
}

// Reads only the machine and its tenant, because the guest is paused until the decision is made.
static int inbound_read_decision(struct api_call *call)
{
    struct record tenant;
    int r = api_read_machine(call);
    if (r || !call->caller->tenant[0])
        return r;
    r = record_client_get(&call->records, RECORD_TENANT, call->caller->tenant, &tenant, &call->err);
    if (!r && tenant.value.mod && record_view_add(&call->view, &tenant))
        return error_set(&call->err, ENOMEM, "out of memory");
    return r;
}

static int inbound_fill_decision(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = inbound_find(call);
    if (!entry)
        return -call->err.code;
    enum cross_cluster_decision decision = inbound_decide(
        &call->view, entry, api_text(call, "ticket"), inbound_is_agreed(call), change);
    if (decision == DECISION_UNKNOWN)
        return error_refuse(
            &call->err, "not-found", ENOENT,
            "the outcome is unknown because the cluster was restored from a backup");
    const struct owner_record *owner =
        change->put_count ? &change->puts[0].value.owner : &entry->owner;
    json_decref(call->result);
    call->result = json_pack("{s:s, s:s}", "owner", cross_cluster_decision_name(decision), "reason",
                             decision == DECISION_TO_SOURCE ? owner->migration.reason : "");
    return change->put_count ? 0 : 1;
}

int api_inbound_commit(struct api_call *call)
{
    call->read = inbound_read_decision;
    return api_change(call, inbound_fill_decision);
}

// A withdrawal needs no agreement, so that offers can be cleaned up after an agreement ended.
int api_inbound_withdraw(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry)
        return -call->err.code;
    if (!inbound_is_of_caller(call, entry) ||
        strcmp(entry->owner.migration.id, api_text(call, "migration")) != 0)
        return api_refuse(call, EPERM, "'%s' is not part of this migration", entry->machine.name);
    if (entry->tombstone.mod)
        return 1;
    change_add_tombstone(change, entry, DELETE_PRESENT_DISKS);
    return 0;
}

const char *api_inbound_port(const char *address, const char *ports)
{
    const char *colon = strrchr(address, ':');
    uint16_t first, last;
    uint64_t port;
    if (!colon || units_parse_number(colon + 1, UINT16_MAX, &port) != 0)
        return NULL;
    if (host_port_parse_range(ports, 0, &first, &last) && (port < first || port > last))
        return NULL;
    return colon + 1;
}

int api_inbound_connect(const struct api *api, struct record_client *records, const char *uuid,
                        const char *ticket)
{
    struct record_view view;
    struct tls_stream plain = {.fd = -1};
    struct error err;
    record_view_init(&view);
    int r = record_client_read_owner(records, uuid, &view, &err);
    const struct machine_entry *entry = r ? NULL : record_view_machine(&view, uuid);
    const struct migration_record *migration =
        inbound_has_ticket(entry, ticket) ? &entry->owner.migration : NULL;
    const char *port =
        migration ? api_inbound_port(migration->address, api->migration_ports) : NULL;
    // The ticket is only valid for the inbound migration, not for later migrations within this
    // cluster.
    if (port && strcmp(migration->target, api->host) == 0 &&
        migration->stage != MIGRATION_ABORTED &&
        (host_is_cluster(entry->owner.host) || host_is_cluster(migration->source)))
        r = tls_stream_connect(&plain, "127.0.0.1", port, clock_monotonic_ns() + NSEC_PER_SEC,
                               NULL);
    else
        r = -ENOENT;
    record_view_free(&view);
    return r ? r : plain.fd;
}
