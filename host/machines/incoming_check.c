#include "host/machines/incoming_check.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "base/json_fields.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "host/machines/forwarding.h"
#include "host/machines/login.h"
#include "host/machines/machine_files.h"
#include "host/machines/next_start.h"
#include "host/machines/saved_machine.h"
#include "host/machines/trial_nics.h"
#include "host/machines/tuning.h"
#include "host/networks/network_check.h"
#include "vmm/boot/firmware_files.h"
#include "vmm/config/nic_changes.h"
#include "vmm/cpu/cpu_host.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/helpers/port_forward.h"
#include "vmm/host_memory.h"

struct preview {
    struct start_request *request;
    struct migrate_description description;
    struct machine_config source;  // the machine as the source has recorded it
    bool runs_here;                // the source's process uses this host's ports
    bool will_migrate;             // this is no dry run
    const json_t *addressing;      // of each NIC on the source, or NULL
    const json_t *mtus;            // likewise
    char old_copy[NAME_LIMIT + 1]; // its name, or empty
    json_t *obstacles, *notes;
    struct machine_trial trial; // for the NICs; it points to the next two
    struct machine_config renamed, predecessor;
};

void incoming_check_append(json_t *list, const struct error *err)
{
    json_t *text = json_string(err->message); // fails if a path isn't UTF-8
    json_array_append_new(list, text ? text : json_string(strerror(err->code)));
}

json_t *incoming_check_network_stack(void)
{
    char boot[UUID_TEXT_SIZE];
    struct stat st;
    bounded_read_file(boot, sizeof(boot), "/proc/sys/kernel/random/boot_id");
    return stat("/proc/self/ns/net", &st) == 0
               ? json_sprintf("%s %llu", boot, (unsigned long long)st.st_ino)
               : NULL;
}

// The machine ID isn't enough, because cloned computers often share it.
json_t *incoming_check_host_id(const char *runtime_dir)
{
    char id[UUID_TEXT_SIZE], boot[UUID_TEXT_SIZE], root[PATH_MAX];
    struct stat st;
    bounded_read_file(id, sizeof(id), "/etc/machine-id");
    bounded_read_file(boot, sizeof(boot), "/proc/sys/kernel/random/boot_id");
    if (saved_machine_root(runtime_dir, root, NULL) != 0 || stat(root, &st) != 0)
        return NULL;
    return json_sprintf("%.8s %s %ju %ju", id, boot, (uintmax_t)st.st_dev, (uintmax_t)st.st_ino);
}

// ---- networks ----

int incoming_check_ports(const char *runtime_dir, const struct machine_config *config,
                         struct error *err)
{
    const struct machine_trial trial = {.runtime_dir = runtime_dir, .config = config};
    for (unsigned i = 0; i < config->net_count; i++)
        if (trial_try_ports(&trial, &config->nets[i], NULL, err) != 0)
            return error_prefix(err, "net%u", config->nets[i].number);
    return 0;
}

// Describes the machine as it will be called here, and what its source holds until it arrives. An
// arriving machine waits for the ports of a source on this host, but not for its taps and sockets.
static int preview_begin_trial(struct preview *p, struct error *err)
{
    const struct start_request *request = p->request;
    int r = machine_config_copy(&p->renamed, &p->source, err);
    if (!r)
        r = machine_config_copy(&p->predecessor, &p->source, err);
    if (!r)
        r = machine_config_reset(&p->predecessor, CONFIG_VSOCK, err);
    if (r)
        return r;
    if (request->name)
        machine_config_rename(&p->renamed, request->name);
    for (unsigned i = 0; i < p->predecessor.net_count; i++) {
        struct net_config *net = &p->predecessor.nets[i];
        if (net->kind == NET_TAP || net->kind == NET_SOCKET)
            net->kind = NET_NONE;
    }
    p->trial = (struct machine_trial){.runtime_dir = request->runtime_dir,
                                      .config = &p->renamed,
                                      .predecessor = &p->predecessor,
                                      .predecessor_is_elsewhere = !p->runs_here};
    return 0;
}

// Opens the NIC with this index as a trial start does, connected as `net` says.
static int preview_open_nic(const struct preview *p, unsigned index, const struct net_config *net,
                            struct error *err)
{
    const struct net_config *nic = &p->source.nets[index];
    struct net_config tried = *net; // borrows the strings
    struct machine_trial trial = p->trial;
    struct network network;
    struct net_facts facts;
    int fds[MACHINE_NET_QUEUES_LIMIT];
    if (net->kind == NET_NAMED && network_read(&network, net->interface, NULL) == 0 &&
        network.cluster.id)
        return error_set(err, EPERM, "network '%s' is reserved for cluster machines",
                         net->interface);
    if (net->kind == NET_MACVTAP && p->runs_here && nic->kind == NET_MACVTAP &&
        strcmp(nic->interface, net->interface) == 0)
        return error_set(err, EADDRINUSE, "two macvtap devices on '%s' can't share a MAC address",
                         net->interface);
    if (p->request->incoming_files.login)
        trial.login_port = login_find_port(&p->request->grants->devices);
    tried.queues = nic->queues;
    if (p->request->offline)
        tried.forwards = NULL;
    const int r = trial_open_nic(&trial, index, &tried, fds, &facts, err);
    if (!r)
        trial_close_nic(fds);
    return r;
}

static void preview_open_nics(const struct preview *p)
{
    const struct machine_config *granted = &p->request->grants->devices;
    struct error why = {0}, err;
    for (unsigned i = 0; i < p->source.net_count; i++) {
        const struct net_config *net = machine_config_find_net(granted, p->source.nets[i].number);
        if (net && net->kind == NET_SOCKET && !net->listens && access(net->interface, F_OK) != 0)
            json_array_append_new(
                p->notes,
                json_sprintf(
                    "net%u will be disconnected until a process listens on '%s' on the destination",
                    net->number, net->interface));
        if (!net || preview_open_nic(p, i, net, &why) == 0)
            continue;
        const char *network = why.code == EADDRINUSE ? net->interface : "NETWORK";
        const char *kind = net->kind == NET_NAMED ? network : "user";
        error_set(&err, why.code, "net%u: %s (or override this NIC with --net net%u=%s%s)",
                  net->number, why.message, net->number, net->forwards ? kind : "KIND",
                  net->forwards ? ",tcp=PORT:GUESTPORT" : "");
        incoming_check_append(p->obstacles, &err);
    }
    if (granted->vsock.socket && trial_try_socket(&p->trial, granted->vsock.socket, &why) != 0) {
        error_set(&err, why.code,
                  "vsock: %s (to change the socket, use --vsock cid=%u,socket=PATH)", why.message,
                  granted->vsock.cid);
        incoming_check_append(p->obstacles, &err);
    }
}

// ---- disks ----

// Checks that this host can open a disk that isn't copied, and that it is the source's file.
static int preview_check_shared_disk(const struct preview *p, unsigned index, struct error *err)
{
    const struct disk_config *chosen = &p->description.config.disks[index];
    const struct disk_config *granted =
        machine_config_find_disk(&p->request->grants->devices, chosen->number);
    const struct migrate_disk *offered = &p->description.disks[index];
    struct disk_config disk = granted ? *granted : *chosen;
    struct block_files files;
    disk.read_only = chosen->read_only;
    if (block_nbd_is_address(disk.path) || (!*disk.path && offered->size))
        return 0; // a copy without a path has been reported already
    if (!*disk.path)
        return error_set(err, EXDEV,
                         "'%s' may not be on shared storage. Copy it with --disks copy, or specify "
                         "its destination path with --disk disk%u=PATH",
                         p->source.disks[index].path, disk.number);
    int r = machine_files_open_disk(&disk, false, &files, err);
    if (r)
        return r;
    // Read-only disks and block devices are checked later, when the migration compares contents.
    if (offered->probe && !disk.read_only &&
        !block_image_has_probe(files.fds[BLOCK_IN_IMAGE], false, offered->probe))
        r = error_set(err, EXDEV,
                      "'%s' isn't the same file as the source disk, or its file system doesn't "
                      "share locks between hosts. Copy the disk instead",
                      disk.path);
    block_files_close(&files);
    return r;
}

static int preview_check_directory(struct preview *p, struct error *err)
{
    const char *directory = p->request->incoming_files.directory;
    struct stat st;
    if (directory && (stat(directory, &st) != 0 || !S_ISDIR(st.st_mode)))
        return error_set(err, ENOTDIR, "--new-disks directory '%s' not found", directory);
    return 0;
}

static int preview_check_disks(struct preview *p, struct error *err)
{
    struct incoming_files *incoming_files = &p->request->incoming_files;
    incoming_files->obstacles = p->obstacles;
    int r = incoming_files_choose(incoming_files, p->request->grants, &p->description,
                                  p->request->runtime_dir, err);
    for (unsigned i = 0; i < p->source.disk_count; i++) {
        const struct disk_config *disk = &p->description.config.disks[i];
        struct error why = {0};
        if (incoming_files->directory && *disk->path &&
            strncmp(disk->path, incoming_files->directory, strlen(incoming_files->directory)) != 0)
            json_array_append_new(p->notes,
                                  json_sprintf("ignoring --new-disks for disk%u, which already "
                                               "exists on the destination as '%s'",
                                               disk->number, disk->path));
        if (incoming_files->new_disks & 1u << i || preview_check_shared_disk(p, i, &why) == 0)
            continue;
        error_prefix(&why, "disk%u", disk->number);
        incoming_check_append(p->obstacles, &why);
    }
    return r;
}

// ---- the machine ----

int incoming_check_return(const char *name, int migration, struct error *err)
{
    if (migration == SAVED_MIGRATED || migration == SAVED_ARRIVING)
        return 0;
    if (migration == SAVED_IN_DOUBT)
        return error_set(
            err, EEXIST,
            "the destination still has a copy of '%s' from an earlier migration whose outcome is "
            "in doubt. If you no longer need that copy's data, remove it from the destination",
            name);
    return error_set(
        err, EEXIST,
        "the machine already exists on this host as '%s', and that copy may contain newer "
        "or different data. If you don't need the copy, remove it and try again",
        name);
}

int incoming_check_refuse_name(const char *runtime_dir, const char *name, const char *remedy,
                               struct error *err)
{
    const bool is_old = saved_migration_read(runtime_dir, name) == SAVED_MIGRATED;
    return error_set(
        err, EEXIST, "machine '%s' already exists on the destination%s. Remove that machine, or %s",
        name, is_old ? " (left behind when a different machine migrated away)" : "", remedy);
}

int incoming_check_find_copy(const struct runtime_dir *dir, const char *runtime_dir,
                             const struct machine_config *config, char name[NAME_LIMIT + 1],
                             struct error *err)
{
    char each[NAME_LIMIT + 1] = "";
    auto_config struct machine_config old = {0};
    struct error why = {0};
    int r = 0;
    *name = 0;
    while (!r && saved_machine_find_copy(runtime_dir, &config->uuid, each, &old, &why) > 0) {
        strcpy(each, old.name);
        const enum saved_migration migration = saved_migration_read(runtime_dir, each);
        r = incoming_check_return(each, migration, err);
        if (migration_record_is_here(migration) && runtime_dir_may_run(dir, each))
            error_set(
                err, EEXIST,
                "the machine is already running on the destination as '%s'. Either the source and "
                "destination are the same host, or there's a second copy that may be newer",
                each);
        if (!*name || strcmp(each, config->name) == 0) // version 0.4.0 kept a copy for each name
            strcpy(name, old.name);
    }
    if (why.code && why.code != ENOENT) // a user without a data directory has no machines
        return error_set(err, why.code, "cannot list machines on the destination: %s", why.message);
    return r;
}

static int preview_check_name(struct preview *p, struct error *err)
{
    const char *runtime_dir = p->request->runtime_dir, *name = p->description.config.name;
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    r = runtime_dir_await_receiver(&dir, name, err);
    const bool runs = runtime_dir_may_run(&dir, name);
    if (!r)
        r = incoming_check_find_copy(&dir, runtime_dir, &p->description.config, p->old_copy, err);
    runtime_dir_close(&dir);
    // If the same machine was here before, ignore `runs`: its old process may still be exiting.
    if (r || strcmp(p->old_copy, name) == 0)
        return r;
    strcpy(p->request->incoming_files.former_name, p->old_copy);
    if (runs || saved_machine_has_directory(runtime_dir, name))
        return incoming_check_refuse_name(runtime_dir, name, "choose another --name", err);
    return 0;
}

static int preview_check_memory(struct preview *p, struct error *err)
{
    int r = migrate_ram_check(&p->description, err);
    if (r || p->source.tuning.prealloc) // the check of the tuning then asks for all RAM
        return r;
    return host_memory_check(&p->source.tuning, p->description.used_memory, "the guest is using",
                             err);
}

static int preview_check_processor(struct preview *p, struct error *err)
{
    if (cpu_model_is_nested(p->source.cpu_model))
        json_array_append_new(p->notes, json_string("the machine uses nested virtualization, which "
                                                    "exposes more of the destination's kernel"));
    return cpu_host_check(&p->description.cpuid, p->source.cpu_model, err);
}

static void preview_note_forwarding(const struct preview *p)
{
    struct runtime_dir dir;
    if (p->request->offline || runtime_dir_open(&dir, p->request->runtime_dir, &(struct error){0}))
        return;
    if (forwarding_must_end(dir.path, &p->description.config))
        json_array_append_new(
            p->notes,
            json_string(
                "the machine is returning with different ports or rules, so connections still "
                "forwarded by the destination will drop even if the migration fails"));
    runtime_dir_close(&dir);
}

enum { ADDRESSING_TEXT_SIZE = 80 };

static const char *preview_format_addressing(const struct net_addressing *addressing,
                                             char out[ADDRESSING_TEXT_SIZE])
{
    char address[SUBNET_TEXT_SIZE], gateway[SUBNET_ADDRESS_SIZE];
    struct subnet subnet = {.prefix = addressing->prefix};
    if (!net_addressing_has_subnet(addressing))
        return "an unmanaged address";
    subnet.address =
        addressing->address ? addressing->address : addressing->gateway & subnet_mask(&subnet);
    snprintf(out, ADDRESSING_TEXT_SIZE, "%s%s (%s%s)", addressing->address ? "" : "an address in ",
             subnet_format(&subnet, address), addressing->has_route ? "gateway " : "no gateway",
             addressing->has_route ? subnet_format_address(addressing->gateway, gateway) : "");
    return out;
}

// The machine's process makes the same comparison when it arrives (vmm/machine_renewal.c).
static void preview_note_addresses(const struct preview *p)
{
    const struct machine_config *config = &p->description.config;
    char texts[2][ADDRESSING_TEXT_SIZE];
    for (unsigned i = 0; i < config->net_count && !p->request->offline; i++) {
        const struct net_addressing former =
            nic_addressing_from_json(json_array_get(p->addressing, i));
        const struct net_addressing present =
            machine_files_find_addressing(&p->source, i, &config->nets[i]);
        if (net_addressing_has_changed(&former, &present))
            json_array_append_new(
                p->notes,
                json_sprintf(
                    "net%u will change from %s to %s, so its connections will drop. The link will "
                    "go down for a few seconds to trigger a DHCP renewal. If the guest uses a "
                    "static address or ignores link changes, update its address manually",
                    config->nets[i].number, preview_format_addressing(&former, texts[0]),
                    preview_format_addressing(&present, texts[1])));
        else if (config->nets[i].kind == NET_NAMED &&
                 network_name_is_private(config->nets[i].interface))
            json_array_append_new(
                p->notes,
                json_sprintf(
                    "network '%s' on the destination isn't connected to other hosts, so "
                    "open connections on net%u will hang. To keep them, use a network with --vxlan",
                    config->nets[i].interface, config->nets[i].number));
    }
}

// Writes the ports that `net` publishes in `source` but not here, and returns whether there are
// any.
static bool incoming_lacks_ports(const struct net_config *net, const struct machine_config *source,
                                 char ports[NET_FORWARDS_SIZE])
{
    const struct net_config *former = machine_config_find_net(source, net->number);
    net_forwards_without_login(former ? former->forwards : NULL, ports);
    return *ports && !net->forwards;
}

// Whether none of the machine's NICs publishes any of these ports.
static bool incoming_ports_are_free(const struct machine_config *config, const char *ports)
{
    for (unsigned i = 0; i < config->net_count; i++)
        if (port_forwards_overlap(ports, config->nets[i].forwards))
            return false;
    return true;
}

int incoming_keep_ports(struct machine_config *granted, const struct machine_config *source,
                        struct error *err)
{
    char ports[NET_FORWARDS_SIZE];
    int r = 0;
    for (unsigned i = 0; i < granted->net_count && !r; i++) {
        struct net_config *net = &granted->nets[i];
        if (incoming_lacks_ports(net, source, ports) && machine_files_can_publish(net) &&
            incoming_ports_are_free(granted, ports))
            r = machine_config_set_text(&net->forwards, ports, err);
    }
    return r;
}

// Compares the running or the saved configuration with its counterpart on the source. A loss that
// affects both is only noted once.
static void preview_note_lost_ports(const struct preview *p, const struct machine_config *config,
                                    const struct machine_config *source)
{
    char ports[NET_FORWARDS_SIZE];
    for (unsigned i = 0; i < config->net_count; i++) {
        if (!incoming_lacks_ports(&config->nets[i], source, ports))
            continue;
        json_auto_t *note = json_sprintf(
            "net%u will lose its published ports (%s) because %s", config->nets[i].number, ports,
            machine_files_can_publish(&config->nets[i])
                ? "--net assigns one of its current ports to another NIC"
                : "its new network can't publish any");
        if (!json_list_has(p->notes, json_string_value(note)))
            json_array_append(p->notes, note);
    }
}

// A guest's driver reads the MTU only once, and nothing tells the guest of frames that don't fit.
static void preview_note_mtus(const struct preview *p)
{
    const struct machine_config *config = &p->description.config;
    for (unsigned i = 0; i < config->net_count && !p->request->offline; i++) {
        const json_int_t former = json_integer_value(json_array_get(p->mtus, i));
        const unsigned present = machine_files_find_mtu(&config->nets[i]);
        if (present && former > present)
            json_array_append_new(
                p->notes,
                json_sprintf(
                    "the MTU on net%u will drop from %lld to %u, so larger frames will be lost and "
                    "connections may hang. Lower the guest's MTU or restart the machine",
                    config->nets[i].number, (long long)former, present));
    }
}

// Sends packets the way of the guest's. Before a real migration, the network is first set up as the
// machine's arrival would do it.
static int preview_try_network(const struct preview *p, const struct net_config *net,
                               struct error *err)
{
    json_auto_t *differences = json_array();
    char text[sizeof(err->message)];
    if (p->request->offline)
        return 0;
    int r = p->will_migrate ? network_repair(net->interface, err) : 0;
    if (!r)
        r = network_check(net->interface, NETWORK_LOCK_WAIT, differences, err);
    if (r == NETWORK_DOWN && !p->will_migrate) {
        json_array_append_new(
            p->notes, json_sprintf("network '%s' is down on the destination, so its connectivity "
                                   "and MTU weren't checked. The migration will bring it up, or "
                                   "you can run `ferry net up %s` on that host",
                                   net->interface, net->interface));
        return 0;
    }
    if (r < 0)
        return error_prefix(err, "network '%s'", net->interface);
    if (r)
        return error_set(
            err, ENETDOWN, "network '%s': %s", net->interface,
            network_check_format(network_check_find_fault(differences), text, sizeof(text)));
    for (size_t i = 0; i < json_array_size(differences); i++)
        json_array_append_new(
            p->notes,
            json_sprintf("network '%s' on the destination: %s", net->interface,
                         network_check_format(json_array_get(differences, i), text, sizeof(text))));
    return 0;
}

static int preview_check_tuning(struct preview *p, struct error *err)
{
    return tuning_check_host(&p->source, NULL, err);
}

static void preview_note_failing_start(const struct preview *p, const char *id, struct error *why)
{
    error_prefix(
        why, "the next start on the destination will fail because of the pending change to %s", id);
    incoming_check_append(p->notes, why);
}

// Pending changes don't prevent the migration, but would keep the machine down after a reboot.
static void preview_try_pending(const struct preview *p, const struct machine_config *next)
{
    struct error why = {0};
    if (p->request->next_start)
        preview_note_lost_ports(p, next, p->request->next_start);
    if (trial_check_distinct(next, &why) != 0)
        preview_note_failing_start(p, "its NICs", &why);
    for (unsigned i = 0; i < machine_config_nic_count(next); i++) {
        const struct net_config *later = &next->nets[i];
        const struct net_config *now =
            machine_config_find_net(&p->description.config, later->number);
        struct machine_trial trial = p->trial;
        struct net_facts facts;
        int fds[MACHINE_NET_QUEUES_LIMIT];
        if (now && net_config_same_connection(now, later))
            continue;
        trial.config = next;
        trial.login_port = login_find_port(next);
        const int r = trial_open_nic(&trial, i, later, fds, &facts, &why);
        if (!r)
            trial_close_nic(fds);
        else if (r < 0)
            preview_note_failing_start(p, NET_ID(later->number), &why);
    }
    for (unsigned i = 0; i < next->share_count; i++) {
        auto_close int folder =
            path_open(next->shares[i].path, O_PATH | O_DIRECTORY | O_CLOEXEC, 0);
        if (folder >= 0)
            continue;
        error_set_errno(&why, errno, "cannot share '%s'", next->shares[i].path);
        preview_note_failing_start(p, "its shared folders", &why);
    }
}

// Completes the configuration as the receiver will.
static int preview_complete(struct preview *p, struct error *err)
{
    const struct start_request *request = p->request;
    struct machine_config *config = &p->description.config;
    auto_config struct machine_config next = {0};
    if (config->firmware && firmware_check_installed(config->firmware, err) != 0) {
        error_prefix(err, "the machine will fail to restart on the destination");
        incoming_check_append(p->notes, err);
    }
    int r = grants_apply(request->grants, &p->description.offer, &p->source, config, "the machine",
                         "migrate", err);
    if (!r)
        r = trial_check_distinct(config, err);
    if (r)
        return r;
    // Only now does a NIC on another network have the address that it keeps.
    for (unsigned i = 0; i < config->net_count; i++) {
        const struct net_config *net = &config->nets[i];
        if (net->kind == NET_NAMED &&
            (preview_open_nic(p, i, net, err) || preview_try_network(p, net, err)))
            return error_prefix(err, "net%u", net->number);
    }
    preview_note_forwarding(p);
    preview_note_addresses(p);
    preview_note_lost_ports(p, config, &p->source);
    preview_note_mtus(p);
    r = next_start_merge(&next, config, request->requested, request->next_start, err);
    if (!r)
        preview_try_pending(p, &next);
    return r;
}

static int preview_run(struct preview *p, const json_t *config_json, const json_t *preview,
                       struct error *err)
{
    static int (*const checks[])(struct preview *, struct error *) = {
        preview_check_name,      preview_check_memory,    preview_check_tuning,
        preview_check_processor, preview_check_directory, preview_check_disks};
    struct machine_config *config = &p->description.config;
    json_auto_t *host = incoming_check_host_id(p->request->runtime_dir);
    if (json_equal(host, json_object_get(preview, "host")))
        return error_set(err, EINVAL, "the source and destination are the same host");
    if (machine_config_copy(&p->source, p->request->requested, err) ||
        migrate_description_preview(&p->description, config_json, preview, err))
        return error_prefix(err, "invalid configuration from `ferry migrate`");
    memcpy(config->name, p->source.name, sizeof(config->name));
    if (p->request->name)
        machine_config_rename(config, p->request->name);
    grants_take_settings(&p->source, config);
    for (size_t i = 0; i < sizeof(checks) / sizeof(checks[0]); i++)
        if (checks[i](p, err) != 0)
            incoming_check_append(p->obstacles, err);
    if (preview_begin_trial(p, err) != 0)
        return -err->code;
    preview_open_nics(p);
    return json_array_size(p->obstacles) ? 0 : preview_complete(p, err);
}

// ---- the plan ----

static void preview_add_storage(const struct preview *p, json_t *plan)
{
    uint64_t bytes = p->description.used_memory;
    json_t *disks = json_array();
    for (unsigned i = 0; i < p->description.config.disk_count; i++) {
        const struct disk_config *disk = &p->description.config.disks[i];
        const enum incoming_way way = p->request->incoming_files.disks.ways[i];
        const char *action = way == INCOMING_NONE  ? "use"
                             : way == INCOMING_NEW ? "copy"
                                                   : "replace";
        json_array_append_new(disks, json_pack("{s:o, s:s, s:s, s:I}", "id",
                                               json_string(DISK_ID(disk->number)), "action", action,
                                               "path", disk->path, "data_bytes",
                                               (json_int_t)p->description.disks[i].data));
        bytes += way == INCOMING_NONE ? 0 : p->description.disks[i].data;
    }
    json_object_update_new(plan, json_pack("{s:o, s:s, s:I, s:I}", "disks", disks, "old_copy",
                                           p->old_copy, "bytes", (json_int_t)bytes, "space_left",
                                           (json_int_t)p->request->incoming_files.space_left));
}

json_t *incoming_check_preview(struct start_request *request, const json_t *config_json,
                               const json_t *preview)
{
    json_auto_t *stack = incoming_check_network_stack();
    struct error err = {0};
    struct preview p = {.request = request,
                        .runs_here = !request->offline &&
                                     json_equal(stack, json_object_get(preview, "network_stack")),
                        .will_migrate = json_is_true(json_object_get(preview, "will_migrate")),
                        .addressing = json_object_get(preview, "addressing"),
                        .mtus = json_object_get(preview, "mtus"),
                        .obstacles = json_array(),
                        .notes = json_array()};
    if (preview_run(&p, config_json, preview, &err) != 0)
        incoming_check_append(p.obstacles, &err);
    json_t *plan = json_pack("{s:o, s:o}", "obstacles", p.obstacles, "notes", p.notes);
    if (plan && !json_array_size(p.obstacles)) {
        preview_add_storage(&p, plan);
        json_object_update_new(
            plan, machine_config_part_to_json(&p.description.config, CONFIG_NETS | CONFIG_VSOCK));
    }
    migrate_description_free(&p.description);
    machine_config_free(&p.source);
    machine_config_free(&p.renamed);
    machine_config_free(&p.predecessor);
    return plan;
}
