#include "host/outgoing/migration_request.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "base/text/message.h"
#include "base/units.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "host/backups/backup_schedules.h"
#include "host/guest/command_record.h"
#include "host/machines/image_name.h"
#include "host/machines/incoming_check.h"
#include "host/machines/login.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_files.h"
#include "host/machines/next_start.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshot_transfer.h"
#include "migrate/source.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/qcow2/qcow2_chain.h"

enum { SECTOR_SIZE = 512 };

// Adds an obstacle or a note.
__attribute__((format(printf, 2, 3))) static void request_report(json_t *list, const char *format,
                                                                 ...)
{
    struct error finding = {.code = EINVAL};
    va_list arguments;
    va_start(arguments, format);
    message_vformat(finding.message, sizeof(finding.message), format, arguments);
    va_end(arguments);
    incoming_check_append(list, &finding);
}

// ---- this host's records ----

static int request_describe_stopped(struct migration_request *q, struct error *err)
{
    int r = snapshot_restore_recover(SNAPSHOTS_OF(q->runtime_dir, q->name), err);
    return r ? r : saved_machine_read(q->runtime_dir, q->name, &q->config, err);
}

int migration_request_describe(struct migration_request *q, struct error *err)
{
    int r = q->client ? running_machine_describe_with(q->client, q->runtime_dir, q->name,
                                                      q->changes, &q->config, &q->unknown, err)
                      : request_describe_stopped(q, err);
    if (r)
        return r == -ENODATA ? 0 : r;
    if (q->config.temporary || !saved_machine_read_same(q->runtime_dir, &q->config, &q->saved))
        return 0;
    // `ferry set --restart` takes effect in the machine's next process, which is the one on the
    // target.
    q->config.restart = q->saved.restart;
    q->config.restart_limit = q->saved.restart_limit;
    next_start_list_changes(&q->config, &q->saved, q->pending, sizeof(q->pending));
    return 0;
}

// ---- obstacles on this host ----

// Whether the machine's process reports this value for a member of a device.
static bool request_device_has(const struct migration_request *q, const char *id, const char *key,
                               bool value)
{
    json_auto_t *answer = NULL;
    control_client_call(q->client, "device.list", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &answer,
                        &(struct error){0});
    const json_t *device = json_list_find(json_object_get(answer, "devices"), "id", id);
    return json_object_get(device, key) == json_boolean(value);
}

static void request_check_nic(const struct migration_request *q, const struct net_config *net)
{
    const struct net_config *nic = machine_config_find_net(&q->config, net->number);
    if (net->kind == NET_NONE)
        request_report(q->obstacles,
                       "--net can't remove a NIC. Instead, run: ferry set %s --remove net%u",
                       q->name, net->number);
    else if (!nic)
        request_report(q->obstacles, "invalid --net: the machine has no NIC named net%u",
                       net->number);
    else if (nic->queues > 1 && !net_has_tap(net))
        request_report(q->obstacles,
                       "--net: net%u uses multiqueue, which requires a tap device or named network",
                       net->number);
    // If the process doesn't respond, assume that the NIC needs a tap.
    else if (!net_has_tap(net) && q->client && net_has_tap(nic) &&
             !request_device_has(q, NET_ID(nic->number), "needs_tap", false))
        request_report(
            q->obstacles,
            "the offload or MTU features on net%u require a tap, macvtap or named network on the "
            "destination. Choose one with --net, or stop the machine and pass --offline",
            net->number);
    else if ((net->queues > 1 && net->queues != nic->queues) ||
             (!bytes_are_zero(net->mac, sizeof(net->mac)) &&
              memcmp(net->mac, nic->mac, sizeof(net->mac)) != 0))
        request_report(q->obstacles, "--net can't change the MAC address or queue count of net%u",
                       net->number);
}

static void request_check_options(const struct migration_request *q)
{
    const struct machine_config *changes = q->changes;
    for (unsigned i = 0; i < changes->net_count; i++)
        request_check_nic(q, &changes->nets[i]);
    for (unsigned i = 0; i < changes->disk_count; i++)
        if (!machine_config_find_disk(&q->config, changes->disks[i].number))
            request_report(q->obstacles, "invalid --disk: the machine has no disk%u",
                           changes->disks[i].number);
    if (changes->vsock.socket && changes->vsock.cid != q->config.vsock.cid)
        request_report(q->obstacles,
                       "cannot use --vsock: the machine has no vsock device with cid=%u",
                       changes->vsock.cid);
}

static void request_check_machine(const struct migration_request *q)
{
    struct error why = {0};
    if (q->unknown.disk.code)
        incoming_check_append(q->obstacles, &q->unknown.disk);
    if (q->unknown.nic.code)
        incoming_check_append(q->obstacles, &q->unknown.nic);
    if (machine_config_check_no_shares(&q->config, "cannot migrate the machine", &why) != 0)
        incoming_check_append(q->obstacles, &why);
}

// Returns one bit for each disk whose removal the guest hasn't confirmed yet.
static unsigned request_review_next_start(const struct migration_request *q)
{
    unsigned removed = 0;
    const struct machine_config *now = &q->config, *later = &q->saved;
    for (unsigned i = 0; i < later->disk_count; i++)
        if (!machine_config_find_path(now, later->disks[i].path))
            request_report(q->notes,
                           "unplugged disk '%s' will remain on this host and won't be reattached "
                           "at the next start",
                           later->disks[i].path);
    for (unsigned i = 0; q->client && *later->name && i < now->disk_count; i++) {
        const char *id = DISK_ID(now->disks[i].number);
        if (machine_config_find_path(later, now->disks[i].path))
            continue;
        if (request_device_has(q, id, "removing", true))
            removed |= 1u << i;
        else
            request_report(q->notes,
                           "hotplugged device %s will become permanent on the destination", id);
    }
    if ((later->firmware || later->kernel) && later->firmware != now->firmware)
        request_report(q->notes, "the pending firmware change won't be migrated. Reapply it on the "
                                 "destination with `ferry set`");
    // A kernel that has come with a migration has no path.
    if (later->kernel && now->kernel && access(now->kernel, F_OK) == 0 &&
        machine_config_differences(now, later) & (CONFIG_KERNEL | CONFIG_INITRD))
        request_report(q->notes, "the pending kernel or initrd change won't be migrated. Reapply "
                                 "it on the destination with `ferry set`");
    return removed;
}

void migration_request_note_remains(const struct migration_request *q)
{
    json_auto_t *schedules = NULL;
    auto_inventory struct inventory inventory = {0};
    backup_schedules_read(q->runtime_dir, &schedules, &(struct error){0});
    for (size_t i = 0; *q->saved.name && i < json_array_size(schedules); i++)
        if (backup_schedule_covers(schedules, json_array_get(schedules, i), q->name))
            request_report(q->notes,
                           "the backup schedule for '%s' won't be migrated. To check that the "
                           "destination has one, use `ferry backup schedule ls`",
                           json_field_text(json_array_get(schedules, i), "location"));
    saved_machine_inventory(q->runtime_dir, q->name, 0, &inventory, NULL);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, q->name);
    for (size_t i = 0; machine && i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        if (disk->state == DISK_STATE_DETACHED && !disk->is_missing &&
            !machine_config_find_path(&q->config, disk->path))
            request_report(q->notes, "detached disk '%s' will remain on this host", disk->path);
    }
    json_auto_t *result = json_object();
    if (!q->client && command_record_describe(q->command, result))
        request_report(q->notes,
                       "the machine's command exited with status %u, and its output will remain on "
                       "this host. To view it, run: ferry logs --previous %s",
                       (unsigned)json_field_number(result, "exit_status"), q->name);
}

// ---- the preview ----

// Returns the bytes of a file that aren't holes, or 0. `path` may be NULL.
static uint64_t request_measure_data(const char *path)
{
    auto_close int fd = path ? regular_file_open(AT_FDCWD, path) : -1;
    return fd < 0 ? 0 : file_range_count_data(fd);
}

static bool request_mark_file(struct migration_request *q, const char *path,
                              const struct block_file_config *how, uint64_t probe)
{
    int fd = block_image_open(path, how, &(struct error){0});
    if (fd >= 0)
        q->marked[q->marked_count++] = fd;
    return fd >= 0 && block_image_set_probe(fd, how->read_only, probe) == 0;
}

// Returns the probe lock by which the target can recognize a file that both hosts reach, or 0.
static uint64_t request_mark_disk(struct migration_request *q, const struct disk_config *disk)
{
    struct block_file_config how = {.read_only = disk->read_only};
    uint64_t probe;
    if (random_bytes(&probe, sizeof(probe)) || !request_mark_file(q, disk->path, &how, probe))
        return 0;
    how.read_only = true;
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && disk->backing[i]; i++)
        request_mark_file(q, disk->backing[i], &how, probe);
    return probe;
}

// Predicts what the machine's process will offer (source_offer_disk()). The sizes are lower bounds,
// so that the preview refuses no machine that would fit.
static struct migrate_disk request_preview_disk(struct migration_request *q,
                                                const struct disk_config *disk)
{
    struct migrate_disk offer = {0};
    struct stat st = {.st_mode = S_IFREG};
    struct qcow2_header header;
    char backing[PATH_MAX];
    if (block_nbd_is_address(disk->path))
        return offer;
    // A running machine can send a file that has lost its name.
    if (stat(disk->path, &st) != 0)
        request_report(q->client ? q->notes : q->obstacles, "cannot access disk%u at '%s': %s",
                       disk->number, disk->path, strerror(errno));
    if (disk->is_qcow2 && qcow2_chain_peek(disk->path, &header, backing, &(struct error){0}) == 0)
        st.st_size = (off_t)header.size;
    if (S_ISREG(st.st_mode) && q->disks != MIGRATE_DISKS_COPY)
        offer.probe = request_mark_disk(q, disk);
    if (q->disks == MIGRATE_DISKS_COPY || (q->disks == MIGRATE_DISKS_AUTO && S_ISREG(st.st_mode))) {
        const uint64_t own = request_measure_data(disk->path),
                       base = request_measure_data(disk->base);
        offer.size = MAX((uint64_t)st.st_size / SECTOR_SIZE, 1) * SECTOR_SIZE;
        offer.data = MIN(MAX(own, base), offer.size);
    }
    return offer;
}

// Returns a new list with the addresses of each NIC. A guest that doesn't run has none.
static json_t *request_list_addressing(const struct migration_request *q)
{
    json_t *list = json_array();
    for (unsigned i = 0; q->client && i < q->config.net_count; i++) {
        const struct net_addressing addressing =
            machine_files_find_addressing(&q->config, i, &q->config.nets[i]);
        json_array_append_new(list, nic_addressing_to_json(&addressing));
    }
    return list;
}

static json_t *request_list_mtus(const struct migration_request *q)
{
    json_t *list = json_array();
    for (unsigned i = 0; i < q->config.net_count; i++)
        json_array_append_new(list, json_integer(machine_files_find_mtu(&q->config.nets[i])));
    return list;
}

static json_t *request_make_preview(struct migration_request *q)
{
    json_auto_t *processor = NULL, *memory = NULL;
    struct error ignored = {0}; // the migration itself compares the processors, too
    json_t *disks = json_array();
    for (unsigned i = 0; i < q->config.disk_count; i++) {
        const struct disk_config *disk = &q->config.disks[i];
        const struct migrate_disk offer = request_preview_disk(q, disk);
        json_array_append_new(disks, migrate_disk_to_json(&offer, &disk->identity));
        if (q->dry_run && !offer.size && !offer.probe)
            request_report(q->notes,
                           "a dry run can't verify that disk%u is shared with the destination",
                           disk->number);
    }
    if (q->client)
        control_client_call(q->client, "migrate.processor", NULL, NULL, 0, ACCESS_TIMEOUT_MS,
                            &processor, &ignored);
    if (q->client)
        control_client_call(q->client, "migrate.memory", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &memory,
                            &ignored);
    if (q->dry_run && processor && !memory)
        request_report(q->notes, "a dry run can't verify that the destination has enough memory");
    if (q->dry_run && !processor)
        request_report(q->notes, "a dry run can't verify CPU compatibility");
    return json_pack("{s:b, s:o, s:o, s:o, s:o*, s:O*, s:O*, s:O*, s:o*}", "will_migrate",
                     !q->dry_run, "disks", disks, "addressing", request_list_addressing(q), "mtus",
                     request_list_mtus(q), "network_stack", incoming_check_network_stack(), "cpuid",
                     json_object_get(processor, "cpuid"), "processor",
                     json_object_get(processor, "processor"), "used_memory",
                     json_object_get(memory, "used_bytes"), "host",
                     incoming_check_host_id(q->runtime_dir));
}

// ---- the request ----

// The target recognizes other shared files by their probes. A block device needs --disk, because
// the same path often means another device there.
static bool request_keeps_path(const struct migration_request *q, const struct disk_config *disk)
{
    return block_nbd_is_address(disk->path) ||
           (q->disks == MIGRATE_DISKS_SHARED && (disk->base || disk->read_only));
}

// What the machine may use on the target: the same as here, unless an option says otherwise.
static json_t *request_list_devices(const struct migration_request *q)
{
    const struct machine_config *config = &q->config;
    auto_config struct machine_config devices = {0};
    struct error ignored = {0};
    int r = machine_config_copy(&devices, q->changes, &ignored);
    if (!r && !devices.vsock.socket)
        r = machine_config_take(&devices, config, CONFIG_VSOCK, &ignored);
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        const struct disk_config *disk = &config->disks[i];
        if (request_keeps_path(q, disk) && !machine_config_find_disk(&devices, disk->number))
            r = machine_config_append_disk(&devices, disk, disk->number, &ignored);
    }
    for (unsigned i = 0; i < machine_config_nic_count(config) && !r; i++) {
        const struct net_config *nic = &config->nets[i];
        struct net_config *given = machine_config_find_net(&devices, nic->number);
        // An option that only changes a NIC's ports must not let the guest reach more than before.
        if (given && given->kind == NET_USER && !given->allow)
            r = machine_config_set_text(&given->allow, nic->allow, &ignored);
        // The options are obstacles if they leave no place for the NIC.
        if (!given)
            machine_config_append_net(&devices, nic, nic->number, &ignored);
    }
    return r ? NULL : machine_config_part_to_json(&devices, CONFIG_DEVICES | CONFIG_VSOCK);
}

// Returns NULL for a configuration that the machine doesn't have.
static json_t *request_to_json(const struct machine_config *config)
{
    return *config->name ? machine_config_to_json(config) : NULL;
}

int migration_request_build(struct migration_request *q, struct error *err)
{
    char directory[PATH_MAX], image[IMAGE_DIGEST_SIZE], image_name[IMAGE_NAME_SIZE];
    int r = saved_machine_path(q->runtime_dir, q->name, NULL, directory, err);
    if (!r)
        r = migration_request_describe(q, err);
    if (r)
        return r;
    q->obstacles = json_array();
    q->notes = json_array();
    request_check_machine(q);
    migration_request_note_remains(q);
    if (*q->config.name)
        request_check_options(q);
    q->details = json_pack("{s:o*, s:o*, s:o, s:s*}", "description", request_to_json(&q->config),
                           "next_start", request_to_json(&q->saved), "devices",
                           request_list_devices(q), "new_disks", q->new_disks);
    json_object_set_new(q->details, "removed_disks", json_integer(request_review_next_start(q)));
    if (*image_name_find_digest(q->runtime_dir, &q->config, image))
        json_object_set_new(q->details, "image", json_string(image));
    if (*image_name_find(q->runtime_dir, &q->config, image_name))
        json_object_set_new(q->details, "image_name", json_string(image_name));
    if (saved_migration_read(q->runtime_dir, q->name) == SAVED_CREATED)
        json_object_set_new(q->details, "never_started", json_true());
    json_object_set_new(q->details, "login", login_export(directory));
    json_object_set_new(q->details, "removed_snapshots",
                        snapshot_transfer_list_removed(SNAPSHOTS_OF(q->runtime_dir, q->name)));
    if (*q->config.name)
        json_object_set_new(q->details, "preview", request_make_preview(q));
    return q->details ? 0 : error_set(err, EILSEQ, "a destination path isn't valid UTF-8");
}

// ---- the plan ----

// A login can take minutes, and the machine only refuses changes once its migration has begun.
static bool request_is_outdated(const struct migration_request *q)
{
    auto_migration_request struct migration_request now = {
        .runtime_dir = q->runtime_dir, .name = q->name, .client = q->client, .changes = q->changes};
    if (migration_request_describe(&now, &(struct error){0}) != 0)
        return true;
    return (*q->config.name && machine_config_differences(&now.config, &q->config)) ||
           (*q->saved.name && machine_config_differences(&now.saved, &q->saved));
}

// 0.4.0 exits at the first unknown key, before it reports its version or a plan.
bool migration_request_explain_refusal(const struct migration_request *q, const struct error *err)
{
    static const char *const keys[] = {"resizable", "max_cpus", "max_memory", "boot_size", NULL};
    char message[80];
    for (const char *const *key = keys; *key; key++) {
        snprintf(message, sizeof(message), "'%s' is not a key that is known here", *key);
        if (!strstr(err->message, message))
            continue;
        request_report(
            q->obstacles,
            "the machine is resizable, which ferry 0.4.0 on the destination doesn't support. "
            "Upgrade the destination, or run `ferry set %s --fixed-size` and restart the machine",
            q->name);
        return true;
    }
    return false;
}

static void request_check_answer(const struct migration_request *q, const json_t *answer)
{
    if (json_field_number(answer, "version") < 1)
        request_report(q->obstacles, "ferry on the destination is too old. Upgrade it first");
    else if (json_field_number(answer, "version") < 2 &&
             (cpu_model_is_nested(q->config.cpu_model) || cpu_model_is_nested(q->saved.cpu_model)))
        request_report(q->obstacles,
                       "the machine uses nested virtualization, which ferry 0.4.0 on the "
                       "destination doesn't support. Upgrade the destination, or run `ferry set %s "
                       "--remove nested` and restart the machine",
                       q->name);
    else if (q->dry_run && !json_object_get(answer, "plan"))
        request_report(q->obstacles, "this host has no record of the machine's files and networks, "
                                     "so a dry run can't check them");
    if (request_is_outdated(q))
        request_report(q->obstacles,
                       "the machine was reconfigured or stopped as the migration began. Try again");
}

// Returns a new list of the snapshots that will be sent, and notes those that stay behind.
static json_t *request_list_snapshots(const struct migration_request *q, const json_t *theirs)
{
    const struct snapshot_home *home = SNAPSHOTS_OF(q->runtime_dir, q->name);
    json_auto_t *all = snapshot_list(home, NULL), *known = json_array();
    json_t *sent = json_array(), *each;
    size_t i;
    json_array_foreach (json_object_get(theirs, "snapshots"), i, each)
        json_array_append(known, json_object_get(each, "created_ns"));
    json_array_foreach (all, i, each) {
        if (q->no_snapshots || snapshot_transfer_is_stale(home, each))
            request_report(q->notes, "snapshot '%s' will remain on this host",
                           json_field_text(each, "name"));
        else if (!json_list_has_value(known, json_object_get(each, "created_ns")))
            json_array_append(sent, each);
    }
    return sent;
}

// Returns the bytes of the snapshots and boot files, and adds an obstacle unless they fit.
// Measuring snapshots exactly is slow, so it's only done if the estimate is too large.
static uint64_t request_check_space(const struct migration_request *q, const json_t *theirs,
                                    const json_t *snapshots, json_t *obstacles)
{
    const uint64_t boot =
        request_measure_data(q->config.kernel) + request_measure_data(q->config.initrd);
    const uint64_t left = json_field_number(theirs, "space_left");
    uint64_t bytes = boot;
    char sizes[2][32];
    for (size_t i = 0; i < json_array_size(snapshots); i++)
        bytes += json_field_number(json_array_get(snapshots, i), "bytes");
    for (unsigned i = 0; json_array_size(snapshots) && i < q->config.disk_count; i++)
        bytes += request_measure_data(q->config.disks[i].base);
    if (bytes <= left || !json_object_get(theirs, "space_left"))
        return bytes;
    bytes = boot + snapshot_send_measure(SNAPSHOTS_OF(q->runtime_dir, q->name), snapshots);
    if (bytes > left)
        request_report(obstacles,
                       "not enough space for the snapshots and boot files (%s needed, %s available "
                       "once the disks are copied). Free up space, or pass --no-snapshots",
                       units_format_size(bytes, sizes[0], sizeof(sizes[0])),
                       units_format_size(left, sizes[1], sizeof(sizes[1])));
    return bytes;
}

json_t *migration_request_plan(const struct migration_request *q,
                               const struct migration_answer *target)
{
    static const char *const devices[] = {"disks", "nets", "vsock", NULL};
    const json_t *theirs = json_object_get(target->answer, "plan");
    json_auto_t *snapshots = request_list_snapshots(q, theirs);
    json_array_extend(q->notes, json_object_get(theirs, "notes"));
    json_t *obstacles = json_array();
    json_array_extend(obstacles, json_object_get(theirs, "obstacles"));
    const uint64_t bytes =
        request_check_space(q, theirs, snapshots, obstacles) + json_field_number(theirs, "bytes");
    if (target->answer)
        request_check_answer(q, target->answer);
    json_t *plan = json_from_fields((struct json_field[]){
        {"name", json_string(q->name)},
        {"target", json_string(target->host)},
        {"new_name", json_string(target->new_name ? target->new_name : q->name)},
        {"through_ssh", json_boolean(target->through_ssh)},
        {"memory", json_integer(q->client ? (json_int_t)q->config.memory : 0)},
        {"snapshots", json_integer((json_int_t)json_array_size(snapshots))},
        {"total_bytes", json_integer((json_int_t)bytes)},
        {"next_start", json_string(q->pending)},
        {"notes", json_incref(q->notes)},
        {"source_obstacles", json_incref(q->obstacles)},
        {"target_obstacles", obstacles},
        {0}});
    for (const char *const *key = devices; *key; key++)
        json_object_set(plan, *key, json_object_get(theirs, *key));
    return plan;
}

void migration_request_free(struct migration_request *q)
{
    while (q->marked_count)
        close(q->marked[--q->marked_count]);
    machine_config_free(&q->config);
    machine_config_free(&q->saved);
    json_decref(q->details);
    json_decref(q->obstacles);
    json_decref(q->notes);
}
