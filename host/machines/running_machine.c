#include "host/machines/running_machine.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "host/machines/machine_client.h"
#include "host/machines/run_record.h"
#include "host/machines/saved_machine.h"
#include "vmm/config/machine_size.h"

int running_machine_ask(struct control_client *machine, struct machine_offer *offer,
                        struct error *err)
{
    json_auto_t *answer = NULL;
    *offer = (struct machine_offer){0};
    int r = control_client_call(machine, "inspect", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &answer, err);
    if (!r && machine_offer_read(offer, answer, ORIGIN_PROCESS, err) != 0)
        return error_prefix(err, "the machine reported an invalid configuration");
    return r;
}

bool running_machine_is_outdated(const json_t *summary)
{
    static const char deleted[] = " (deleted)";
    char link[40], program[PATH_MAX];
    if (strcmp(json_field_text(summary, "version"), FERRY_VERSION) != 0)
        return true;
    snprintf(link, sizeof(link), "/proc/%d/exe", (int)json_field_number(summary, "pid"));
    const ssize_t length = readlink(link, program, sizeof(program));
    const ssize_t suffix = (ssize_t)strlen(deleted);
    return length > suffix && memcmp(program + length - suffix, deleted, strlen(deleted)) == 0;
}

int running_machine_query(struct control_client *machine, const char *name, int timeout_ms,
                          json_t **summary, struct error *err)
{
    json_auto_t *answer = NULL, *record = run_record_read(machine);
    int r = control_client_call(machine, "query", NULL, NULL, 0, timeout_ms, &answer, err);
    if (r)
        return r;
    if (json_object_set_new(answer, "name", json_string(name)) != 0 ||
        json_object_set_new(answer, "pid", json_integer(control_client_peer_pid(machine))) != 0)
        return error_set(err, EPROTO, "machine '%s' didn't report its state", name);
    json_object_set(answer, "pid",
                    json_object_get(record, "pid")); // in the machine's PID namespace
    json_t *lease = json_object_get(answer, "lease");
    auto_config struct machine_config config = {0};
    char uuid[UUID_TEXT_SIZE];
    if (record && run_record_describe(record, &config, &(struct error){0}) == 0)
        json_object_set_new(answer, "uuid", json_string(uuid_format(&config.uuid, uuid)));
    if (*json_field_text(record, "cluster_name"))
        json_object_set(lease, "name", json_object_get(record, "cluster_name"));
    else if (record || name_is_free(name))
        json_object_del(lease, "name");
    *summary = json_incref(answer);
    return 0;
}

// ---- devices ----

// Whether the process has the file open. Paths with symbolic links, such as those in /proc, are
// rejected, because they could lead to another file later.
static bool running_machine_has_open(pid_t process, const char *path, bool for_writing)
{
    char directory[32];
    struct stat wanted, st;
    auto_free char *real = realpath(path, NULL);
    if (!real || strcmp(real, path) != 0 || stat(path, &wanted) != 0 ||
        !(S_ISREG(wanted.st_mode) || S_ISBLK(wanted.st_mode)))
        return false;
    snprintf(directory, sizeof(directory), "/proc/%d/fd", (int)process);
    auto_close int dir = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    auto_free char **names = dir < 0 ? NULL : directory_names(dir, ".");
    const mode_t needed = S_IRUSR | (for_writing ? S_IWUSR : 0);
    for (char **name = names; name && *name; name++)
        if (fstatat(dir, *name, &st, 0) == 0 && st.st_dev == wanted.st_dev &&
            st.st_ino == wanted.st_ino && fstatat(dir, *name, &st, AT_SYMLINK_NOFOLLOW) == 0 &&
            (st.st_mode & needed) == needed)
            return true;
    return false;
}

// Other clients of the control socket plug in disks without a record. Such a disk
// is accepted if the process has its files open. `disk` then borrows the claimed paths.
static bool running_machine_prove_disk(const struct machine_config *record, pid_t process,
                                       const struct guest_disk *seen,
                                       const struct offered_disk *claimed, struct disk_config *disk)
{
    char *path = claimed->path.unchecked, *base = claimed->base.unchecked;
    if (!running_machine_has_open(process, path, !seen->read_only) ||
        (base && !running_machine_has_open(process, base, false)))
        return false;
    *disk = (struct disk_config){
        .path = path, .base = base, .read_only = seen->read_only, .is_raw = true};
    // Ignore a claimed UUID that belongs to a recorded disk, or a restore would overwrite that
    // disk.
    if (!machine_config_find_identity(record, &claimed->identity))
        disk->identity = claimed->identity;
    return true;
}

// Returns the recorded disk with the claimed path, or NULL. A read-only file can be
// attached twice, so prefer the disk with the same number.
static const struct disk_config *running_machine_find_disk(const struct machine_config *record,
                                                           const struct guest_disk *seen,
                                                           const struct offered_disk *claimed)
{
    int found = -1;
    for (unsigned i = 0; i < record->disk_count; i++) {
        const struct disk_config *disk = &record->disks[i];
        if (disk->read_only == seen->read_only &&
            strcmp(disk->path, claimed->path.unchecked) == 0 &&
            (found < 0 || disk->number == seen->number))
            found = (int)i;
    }
    return found < 0 ? NULL : &record->disks[found];
}

static void running_machine_note_unknown(struct error *unknown, const char *name, const char *kind,
                                         unsigned number)
{
    if (unknown->code)
        return;
    error_set(unknown, EPERM,
              "the saved configuration for '%s' doesn't match device %s%u in the running machine. "
              "Remove the device and add it again with `ferry set`",
              name, kind, number);
}

static int running_machine_add_disks(struct machine_config *config,
                                     const struct machine_config *record,
                                     const struct machine_offer *offer, pid_t process,
                                     struct error *unknown, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < offer->hardware.disk_count && !r; i++) {
        const struct guest_disk *seen = &offer->hardware.disks[i];
        const struct disk_config *recorded =
            running_machine_find_disk(record, seen, &offer->disks[i]);
        struct disk_config disk;
        if (recorded) {
            disk = *recorded;
        } else if (!running_machine_prove_disk(record, process, seen, &offer->disks[i], &disk)) {
            running_machine_note_unknown(unknown, record->name, "disk", seen->number);
            continue;
        }
        disk.slot = seen->slot ?: disk.slot;
        disk.sector_size = seen->sector_size ?: disk.sector_size;
        r = machine_config_append_disk(config, &disk, seen->number, err);
    }
    return r;
}

// Adds unrecorded NICs to `record` from the user's `options`. The machine's process isn't trusted
// to say what a NIC is connected to.
static int running_machine_complete_nics(struct machine_config *record,
                                         const struct machine_config *options,
                                         const struct guest_hardware *hardware,
                                         struct error *unknown, struct error *err)
{
    char missing[MACHINE_NETS_LIMIT * 24] = "";
    for (unsigned i = 0; i < hardware->nic_count; i++) {
        const struct guest_nic *seen = &hardware->nics[i];
        const struct net_config *given = machine_config_find_net(options, seen->number);
        if (machine_config_find_net(record, seen->number))
            continue;
        if (!given) {
            text_list_add(missing, sizeof(missing), " ", "--net net%u=KIND", seen->number);
            continue;
        }
        int r = machine_config_append_net(record, given, given->number, err);
        if (r)
            return r;
        struct net_config *net = &record->nets[record->net_count - 1];
        memcpy(net->mac, seen->mac, sizeof(net->mac));
        net->queues = seen->queues;
    }
    if (*missing)
        error_set(unknown, EPERM,
                  "ferry can't tell which network '%s' uses. Choose one on the destination with %s",
                  record->name, missing);
    return 0;
}

static int running_machine_add_nics(struct machine_config *config,
                                    const struct machine_config *record,
                                    const struct guest_hardware *hardware, struct error *unknown,
                                    struct error *err)
{
    int r = hardware->has_net_none ? machine_config_add_net(config, "none", err) : 0;
    for (unsigned i = 0; i < hardware->nic_count && !r; i++) {
        const struct guest_nic *seen = &hardware->nics[i];
        const struct net_config *net = machine_config_find_net(record, seen->number);
        if (!net) {
            running_machine_note_unknown(unknown, record->name, "net", seen->number);
            continue;
        }
        struct net_config nic = *net;
        nic.slot = seen->slot;
        r = machine_config_append_net(config, &nic, nic.number, err);
    }
    return r;
}

// ---- the configuration ----

// Only the process knows a resizable machine's size, because a guest releases vCPUs and memory at
// its own pace. Its claim is accepted within the limits that the user set.
static bool running_machine_admits_size(const struct machine_config *record,
                                        const struct guest_hardware *seen)
{
    struct machine_config started = *record; // shares its strings
    machine_size_choose(&started, MACHINE_CPUS_LIMIT);
    const struct boot_size limits = started.boot_size, *claimed = &seen->boot_size;
    const struct boot_size *arrived = &record->boot_size; // with a migration or saved memory
    return MAX(seen->cpus, claimed->max_cpus) <= MAX(limits.max_cpus, arrived->max_cpus) &&
           MAX(seen->memory, claimed->max_memory) <= MAX(limits.max_memory, arrived->max_memory);
}

// Takes the settings from `record`, with three exceptions that the process reports: the size, and
// the boot order, which changes when a disk is removed. The third applies if `is_saved`: the
// guest's hardware settings, which may have been changed in the saved configuration for the next
// start.
static int running_machine_add_settings(struct machine_config *config,
                                        const struct machine_config *record, bool is_saved,
                                        const struct guest_hardware *hardware, struct error *err)
{
    config_members live = CONFIG_BOOT;
    if (running_machine_admits_size(record, hardware))
        live |= CONFIG_CPUS | CONFIG_MEMORY | CONFIG_BOOT_SIZE;
    int r = machine_config_take(config, record, CONFIG_ALL & ~CONFIG_DEVICES, err);
    return r ? r
             : guest_hardware_apply(hardware, is_saved ? CONFIG_GUEST_SETTINGS : live, config, err);
}

int running_machine_describe(struct control_client *machine, const char *runtime_dir,
                             const char *name, struct machine_config *config,
                             struct unknown_devices *unknown, struct error *err)
{
    return running_machine_describe_with(machine, runtime_dir, name, NULL, config, unknown, err);
}

int running_machine_describe_with(struct control_client *machine, const char *runtime_dir,
                                  const char *name, const struct machine_config *options,
                                  struct machine_config *config, struct unknown_devices *unknown,
                                  struct error *err)
{
    auto_config struct machine_config record = {0};
    auto_offer struct machine_offer offer = {0};
    *unknown = (struct unknown_devices){0};
    if (machine_config_init(config) != 0 || machine_config_init(&record) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = running_machine_ask(machine, &offer, err);
    if (r)
        return error_prefix(err, "cannot inspect '%s'", name);
    json_auto_t *run = run_record_read(machine);
    if (!run && !saved_machine_exists(runtime_dir, name))
        return error_set(err, ENODATA,
                         "this host has no record of which files and networks '%s' uses", name);
    r = run ? run_record_describe(run, &record, err)
            : saved_machine_read(runtime_dir, name, &record, err);
    if (!r)
        r = running_machine_add_settings(config, &record, !run, &offer.hardware, err);
    if (!r)
        r = running_machine_add_disks(config, &record, &offer, control_client_peer_pid(machine),
                                      &unknown->disk, err);
    if (!r && options)
        r = running_machine_complete_nics(&record, options, &offer.hardware, &unknown->nic, err);
    return r ? r : running_machine_add_nics(config, &record, &offer.hardware, &unknown->nic, err);
}
