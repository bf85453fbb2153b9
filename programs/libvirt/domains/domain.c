#include "programs/libvirt/domains/domain.h"

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/files/replace_file.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_location.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "programs/libvirt/domains/definition.h"
#include "programs/libvirt/domains/transient.h"
#include "programs/libvirt/xml_take.h"
#include "vmm/config/machine_size.h"
#include "vmm/config/machine_slots.h"
#include "vmm/machine_lease.h"

#define LABELS_FILE "description.libvirt"

enum { ANSWER_MS = 5000, SETTLE_TRIES = 100, SETTLE_MS = 10, LETTERS = 26 };

void domain_derive_name(const char *name, bool allows_dots, char out[NAME_LIMIT + 1])
{
    enum { KEPT = NAME_LIMIT - 10 };
    char plain[DOMAIN_NAME_SIZE];
    bool is_ascii = true;
    snprintf(plain, sizeof(plain), "%s", name);
    for (unsigned char *c = (unsigned char *)plain; *c; c++) {
        is_ascii &= isascii(*c) != 0;
        *c = isalnum(*c) || *c == '_' || (*c == '.' && allows_dots) ? (unsigned char)tolower(*c)
                                                                    : '-';
    }
    if (is_ascii && name_is_valid(plain) && (!allows_dots || name_is_free(plain)))
        snprintf(out, NAME_LIMIT + 1, "%.*s", NAME_LIMIT, plain);
    else
        snprintf(out, NAME_LIMIT + 1, "%s%.*s-%08x", isalnum((unsigned char)*plain) ? "" : "x",
                 KEPT, plain, crc32c(0, name, strlen(name)));
}

// ---- configurations ----

const struct disk_config *domain_find_target(const struct domain_config *described,
                                             const char *target)
{
    for (unsigned i = 0; described && i < described->config.disk_count; i++)
        if (strcmp(described->targets[described->config.disks[i].number], target) == 0)
            return &described->config.disks[i];
    return NULL;
}

// Gives a disk this target, unless it has one, or another disk has this one.
static void domain_offer_target(struct domain_config *described, const struct disk_config *disk,
                                const char *target)
{
    char *own = described->targets[disk->number];
    if (!*own && *target && strlen(target) < DOMAIN_TARGET_SIZE &&
        !domain_find_target(described, target))
        strcpy(own, target);
}

bool domain_target_comes_before(const char *first, const char *second)
{
    if (strncmp(first, second, 2) != 0)
        return false;
    return strlen(first) == strlen(second) ? strcmp(first, second) < 0
                                           : strlen(first) < strlen(second);
}

// Whether a disk before `disk` has a later target than this one.
static bool domain_target_is_too_early(const struct domain_config *described,
                                       const struct disk_config *disk, const char *target)
{
    for (const struct disk_config *other = described->config.disks; other < disk; other++)
        if (domain_target_comes_before(target, described->targets[other->number]))
            return true;
    return false;
}

// Chooses the first free name after those of the earlier disks: vda, ..., vdz, vdaa. If that search
// fails, because a client has chosen a name such as vdzzz, any free name will do.
static void domain_choose_target(struct domain_config *described, const struct disk_config *disk)
{
    enum { NAMES = LETTERS * (LETTERS + 1) };
    for (unsigned tries = 0; !*described->targets[disk->number]; tries++) {
        const unsigned number = tries % NAMES;
        const char first[] = {(char)(number < LETTERS ? 0 : 'a' + number / LETTERS - 1), 0};
        char target[DOMAIN_TARGET_SIZE];
        snprintf(target, sizeof(target), "vd%s%c", first, 'a' + number % LETTERS);
        if (tries >= NAMES || !domain_target_is_too_early(described, disk, target))
            domain_offer_target(described, disk, target);
    }
}

// Two drives may have the same medium, and so the same UUID.
static bool domain_has_twin(const struct machine_config *config, const struct disk_config *disk)
{
    for (const struct disk_config *other = config->disks;
         other < config->disks + config->disk_count; other++)
        if (other != disk && disk_identity_is_set(&disk->identity) &&
            uuid_equal(&other->identity.uuid, &disk->identity.uuid))
            return true;
    return false;
}

static void domain_copy_drives(struct domain_config *described, json_t *drives)
{
    json_decref(described->drives);
    described->drives = json_object();
    json_object_update(described->drives, drives);
}

int domain_describe(struct domain_config *described, const struct machine_config *config,
                    const json_t *names, struct error *err)
{
    const json_t *targets = json_object_get(names, "targets");
    struct machine_config *own = &described->config;
    char uuid[UUID_TEXT_SIZE];
    memset(described->targets, 0, sizeof(described->targets));
    domain_copy_drives(described, json_object_get(names, "drives"));
    int r = machine_config_copy(own, config, err);
    if (r)
        return r;
    machine_slots_sort_disks(own);
    const struct disk_config *end = own->disks + own->disk_count;
    for (const struct disk_config *disk = own->disks; disk < end; disk++) {
        const char *key = domain_has_twin(own, disk) ? DISK_ID(disk->number)
                                                     : uuid_format(&disk->identity.uuid, uuid);
        domain_offer_target(described, disk, json_field_text(targets, key));
    }
    // The ID counts for a disk that has got a new UUID, as from `ferry disk convert`.
    for (const struct disk_config *disk = own->disks; disk < end; disk++) {
        const char *target = json_field_text(targets, DISK_ID(disk->number));
        if (!domain_target_is_too_early(described, disk, target))
            domain_offer_target(described, disk, target);
    }
    for (const struct disk_config *disk = own->disks; disk < end; disk++)
        domain_choose_target(described, disk);
    if (own->net_count && !machine_config_nic_count(own))
        machine_config_remove_net(own, 0);
    for (unsigned i = 0; i < own->net_count; i++)
        machine_config_net_mac(config, i, own->nets[i].mac);
    return 0;
}

int domain_config_copy(struct domain_config *described, const struct domain_config *from,
                       struct error *err)
{
    memcpy(described->targets, from->targets, sizeof(described->targets));
    domain_copy_drives(described, from->drives);
    return machine_config_copy(&described->config, &from->config, err);
}

unsigned domain_max_cpus(const struct domain *domain, const struct domain_config *described)
{
    return described == domain->running ? machine_config_boot_size(&described->config).max_cpus
                                        : machine_size_max_cpus(&described->config);
}

struct domain_config *domain_select_config(const struct domain *domain, bool wants_saved)
{
    return domain->saved && (wants_saved || !domain->running) ? domain->saved : domain->running;
}

const struct disk_config *domain_find_disk(struct libvirt_call *call,
                                           const struct domain_config *described, const char *name)
{
    const struct disk_config *disk =
        domain_find_target(described, name) ?: machine_config_find_path(&described->config, name);
    if (!disk)
        libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "disk '%s' not found in the domain", name);
    return disk;
}

const struct net_config *domain_find_nic(const struct domain_config *described,
                                         const uint8_t mac[6])
{
    for (unsigned i = 0; described && i < described->config.net_count; i++)
        if (memcmp(described->config.nets[i].mac, mac, 6) == 0)
            return &described->config.nets[i];
    return NULL;
}

const char *domain_nic_target(const struct net_config *nic, char buffer[DEVICE_ID_SIZE])
{
    return nic->kind == NET_TAP ? nic->interface : device_id_format("net", nic->number, buffer);
}

bool domain_has_autostart(const struct domain *domain)
{
    return domain->saved && restart_policy_follows_boot(domain->saved->config.restart);
}

// ---- labels ----

// Up to version 0.4.0, `ferry run` could replace a machine and leave its labels in the directory.
json_t *domain_read_labels(const char *runtime_dir, const char *machine, const struct uuid *uuid)
{
    char path[PATH_MAX], text[UUID_TEXT_SIZE];
    json_auto_t *labels = saved_machine_path(runtime_dir, machine, LABELS_FILE, path, NULL)
                              ? NULL
                              : json_load_file(path, 0, NULL);
    return strcmp(json_field_text(labels, "uuid"), uuid_format(uuid, text)) == 0
               ? json_incref(labels)
               : json_object();
}

json_t *domain_names_of(const struct domain_config *described)
{
    char uuid[UUID_TEXT_SIZE];
    json_t *targets = json_object();
    for (unsigned i = 0; i < described->config.disk_count; i++) {
        const struct disk_config *disk = &described->config.disks[i];
        const char *target = described->targets[disk->number];
        if (disk_identity_is_set(&disk->identity))
            json_object_set_new(targets, uuid_format(&disk->identity.uuid, uuid),
                                json_string(target));
        json_object_set_new(targets, DISK_ID(disk->number), json_string(target));
    }
    return json_pack("{s:o, s:o}", "targets", targets, "drives",
                     json_copy(described->drives) ?: json_object());
}

void domain_adopt_targets(json_t *labels, const json_t *names)
{
    json_object_update_missing_new(labels, json_pack("{s:{}}", "targets"));
    json_object_update_missing(json_object_get(labels, "targets"),
                               json_object_get(names, "targets"));
}

static json_t *domain_identify_process(const struct domain *domain)
{
    char boot[LEASE_BOOT_ID_SIZE] = "";
    machine_lease_boot_id(boot, sizeof(boot));
    return json_sprintf("%s/%d", boot, domain->id);
}

void domain_name_run(const struct domain *domain, json_t *names)
{
    json_object_set_new(names, "process", domain_identify_process(domain));
    json_object_set_new(domain->labels, "run", names);
}

void domain_keep_vnc(const struct domain *domain, json_t *vnc)
{
    json_auto_t *process = domain_identify_process(domain);
    if (!json_equal(process,
                    json_object_get(json_object_get(domain->labels, "open_vnc"), "process")))
        json_object_set_new(domain->labels, "open_vnc",
                            json_pack("{s:O, s:O*}", "process", process, "vnc", vnc));
}

const json_t *domain_running_vnc(const struct domain *domain)
{
    const json_t *kept = json_object_get(domain->labels, "open_vnc");
    json_auto_t *process = kept ? domain_identify_process(domain) : NULL;
    return json_object_get(
        json_equal(process, json_object_get(kept, "process")) ? kept : domain->labels, "vnc");
}

// Returns NULL while the running domain has no other names than the saved one.
static const json_t *domain_find_run(const struct domain *domain)
{
    const json_t *names = json_object_get(domain->labels, "run");
    json_auto_t *process = names ? domain_identify_process(domain) : NULL;
    return json_equal(process, json_object_get(names, "process")) ? names : NULL;
}

int domain_save_labels(struct libvirt_call *call, const struct domain *domain,
                       const struct domain_config *described)
{
    char directory[PATH_MAX], uuid[UUID_TEXT_SIZE];
    json_auto_t *news =
        json_pack("{s:s, s:s}", "uuid", uuid_format(&domain->uuid, uuid), "name", domain->name);
    if (domain->running && !domain_find_run(domain))
        domain_name_run(domain, domain_names_of(domain->running));
    if (described) { // a disk that was detached keeps its target, for the snapshots
        json_object_del(domain->labels, "drives");
        json_auto_t *names = domain_names_of(described);
        json_object_update_recursive(domain->labels, names);
    }
    int r = saved_machine_path(call->runtime_dir, domain->machine, NULL, directory, call->err);
    if (r)
        return r;
    auto_free char *text = json_object_update_recursive(domain->labels, news)
                               ? NULL
                               : json_dumps(domain->labels, JSON_INDENT(2));
    r = text ? replace_file_in(directory, LABELS_FILE, text, 0600) : -ENOMEM;
    return r ? error_set_errno(call->err, -r, "cannot write '%s/" LABELS_FILE "'", directory) : 0;
}

void domain_add_message(const struct domain *domain, const char *text)
{
    json_object_update_missing_new(domain->labels, json_pack("{s:[]}", "messages"));
    xml_note(json_object_get(domain->labels, "messages"), "%s", text);
}

// ---- opening ----

int domain_open_locks(const struct libvirt_call *call)
{
    return openat(call->dir->fd, ".libvirt.lock", O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC,
                  RUNTIME_SHARED_FILE_MODE);
}

// Each name has one byte of a shared file, so that a domain can be locked before it exists. Returns
// a descriptor, or -errno with a message.
static int domain_lock(const struct libvirt_call *call, const char *machine, int command)
{
    struct flock range = {
        .l_type = F_WRLCK, .l_start = crc32c(0, machine, strlen(machine)), .l_len = 1};
    const int fd = domain_open_locks(call);
    if (fd >= 0 && fcntl(fd, command, &range) == 0)
        return fd;
    int r = error_set_errno(call->err, errno, "cannot lock '%s'", machine);
    cleanup_close(&fd);
    return r;
}

// A machine has no control socket for a moment after its start and before its end.
static void domain_connect(const struct libvirt_call *call, struct domain *domain,
                           struct machine_config *running)
{
    struct unknown_devices unknown;
    struct error why = {0};
    for (unsigned tries = 0; runtime_dir_may_run(call->dir, domain->machine); tries++) {
        machine_config_free(running);
        int r =
            machine_client_connect(call->dir, domain->machine, ANSWER_MS, &domain->client, &why);
        if (!r)
            r = running_machine_describe(domain->client, call->runtime_dir, domain->machine,
                                         running, &unknown, &why);
        if (!r)
            r = running_machine_query(domain->client, domain->machine, ANSWER_MS, &domain->summary,
                                      &why);
        if (!r) {
            const char *state = json_field_text(domain->summary, "state");
            domain->state = strcmp(state, "running") == 0 ? DOMAIN_RUNNING : DOMAIN_PAUSED;
            domain->id = (int)json_field_number(domain->summary, "pid");
            if (strcmp(state, "stopped") != 0)
                return;
            json_decrefp(&domain->summary);
        }
        control_client_close(domain->client);
        domain->client = NULL;
        if (r == -ETIMEDOUT || r == -ENODATA || tries == SETTLE_TRIES) {
            const int process =
                machine_client_open_process(call->dir, domain->machine, &domain->id);
            cleanup_close(&process);
            domain->state = DOMAIN_NO_STATE;
            return;
        }
        clock_sleep_ns(SETTLE_MS * NSEC_PER_MSEC);
    }
    domain->state = DOMAIN_SHUT_OFF;
    domain->id = -1;
}

static void domain_choose_name(struct domain *domain)
{
    const char *in_cluster = json_field_text(json_object_get(domain->summary, "lease"), "name");
    const char *label = json_field_text(domain->labels, "name");
    char derived[NAME_LIMIT + 1];
    domain_derive_name(label, true, derived);
    domain->is_in_cluster = *in_cluster || uuid_parse(domain->machine, &(struct uuid){0}) == 0;
    snprintf(domain->name, sizeof(domain->name), "%s",
             name_is_valid(in_cluster)               ? in_cluster
             : strcmp(derived, domain->machine) == 0 ? label
                                                     : domain->machine);
}

// Sets *described to a new configuration, unless that fails.
static int domain_keep(struct domain_config **described, const struct machine_config *config,
                       const json_t *labels, struct error *err)
{
    auto_free struct domain_config *made = calloc(1, sizeof(*made));
    int r =
        made ? domain_describe(made, config, labels, err) : error_set(err, ENOMEM, "out of memory");
    if (r)
        return r;
    *described = made;
    made = NULL;
    return 0;
}

static void domain_drop(struct domain_config **described)
{
    if (*described)
        domain_config_free(*described);
    free(*described);
    *described = NULL;
}

static int domain_read(struct libvirt_call *call, struct domain *domain)
{
    auto_config struct machine_config running = {0}, saved = {0};
    domain_connect(call, domain, &running);
    int r = machine_config_init(&saved)
                ? error_set(call->err, ENOMEM, "out of memory")
                : saved_machine_read(call->runtime_dir, domain->machine, &saved, call->err);
    if (r && !domain->client)
        return r;
    domain->uuid = domain->client ? running.uuid : saved.uuid;
    domain->labels = domain_read_labels(call->runtime_dir, domain->machine, &domain->uuid);
    if (json_object_del(domain->labels, DOMAIN_HIDDEN) == 0 && domain->id < 0 &&
        !migration_record_is_here(saved_migration_read(call->runtime_dir, domain->machine))) {
        json_decrefp(&domain->labels);
        domain->labels = NULL;
        return error_set(call->err, ENOENT, "'%s' was migrated to another host", domain->machine);
    }
    if (domain->id >= 0 && domain_keep(&domain->running, domain->client ? &running : &saved,
                                       domain_find_run(domain) ?: domain->labels, call->err))
        return -ENOMEM;
    // A disk whose target no client has chosen has the same one in both configurations.
    json_auto_t *labels = json_deep_copy(domain->labels);
    json_auto_t *names = domain->running ? domain_names_of(domain->running) : NULL;
    domain_adopt_targets(labels, names);
    if (!r && uuid_equal(&saved.uuid, &domain->uuid) &&
        domain_keep(&domain->saved, &saved, labels, call->err))
        return -ENOMEM;
    domain->is_persistent = domain->saved && !saved.temporary && !transient_is_set(domain->labels);
    domain_choose_name(domain);
    *call->err = (struct error){0};
    return 0;
}

static void domain_forget(struct domain *domain)
{
    control_client_close(domain->client);
    domain->client = NULL;
    domain_drop(&domain->running);
    domain_drop(&domain->saved);
    json_decrefp(&domain->labels);
    json_decrefp(&domain->summary);
}

// Removes a transient domain that has stopped, and returns -ENOENT. A domain whose removal would
// lose data stays, and becomes persistent.
static int domain_reap(struct libvirt_call *call, struct domain *domain)
{
    // The machines of `ferry run --rm` are removed by their supervisors.
    if (!transient_is_set(domain->labels)) {
        domain_forget(domain);
        return -ENOENT;
    }
    auto_close int lock = domain->lock ? -1 : domain_lock(call, domain->machine, F_OFD_SETLK);
    domain_forget(domain);
    // Whoever has the lock is about to start or to remove the domain.
    int r = domain->lock || lock >= 0 ? domain_read(call, domain) : -ENOENT;
    if (r || domain->running || domain->is_persistent)
        return r;
    domain->is_persistent = definition_remove(call, domain, 0) != 0;
    call->code = 0;
    if (domain->is_persistent) {
        transient_set(domain, false);
        domain_save_labels(call, domain, NULL);
        return 0;
    }
    domain_forget(domain);
    return error_set(call->err, ENOENT, "transient domain '%s' is no longer running", domain->name);
}

int domain_open(struct libvirt_call *call, const char *machine, bool lock, struct domain *domain)
{
    domain_close(domain);
    snprintf(domain->machine, sizeof(domain->machine), "%s", machine);
    int r = lock ? domain_lock(call, machine, F_OFD_SETLKW) : 0;
    if (r < 0)
        return r;
    domain->lock = r;
    r = domain_read(call, domain);
    return r || domain->running || domain->is_persistent ? r : domain_reap(call, domain);
}

void domain_close(struct domain *domain)
{
    domain_forget(domain);
    if (domain->lock)
        close(domain->lock);
    *domain = (struct domain){0};
}

static int domain_note_saved(const char *name, void *names)
{
    return json_set_change(names, name, true) ? 0 : -ENOMEM;
}

static int domain_note_run(const char *name, bool alive, void *names)
{
    return domain_note_saved(name, names);
}

json_t *domain_list_machines(struct libvirt_call *call)
{
    json_auto_t *names = json_object();
    return saved_machine_list(call->runtime_dir, domain_note_saved, names, call->err) ||
                   runtime_dir_list(call->dir, domain_note_run, names, call->err)
               ? NULL
               : json_incref(names);
}

int domain_each(struct libvirt_call *call,
                int (*visit)(struct libvirt_call *call, struct domain *domain, void *opaque),
                void *opaque)
{
    json_auto_t *names = domain_list_machines(call);
    const char *name;
    json_t *unused;
    json_object_foreach (names, name, unused) {
        auto_domain struct domain domain = {0};
        // One damaged configuration must not hide the other machines.
        int r = domain_open(call, name, false, &domain) ? 0 : visit(call, &domain, opaque);
        if (r)
            return r;
    }
    return names ? 0 : -EIO;
}

// ---- calls ----

int domain_run_procedure(struct libvirt_call *call)
{
    const struct libvirt_procedure *procedure = call->procedure;
    const struct libvirt_argument *wanted = &call->arguments[0];
    const char *name = wanted->owner ?: wanted->text;
    auto_domain struct domain domain = {0};
    char machine[NAME_LIMIT + 1], uuid[UUID_TEXT_SIZE];
    domain_derive_name(name, true, machine);
    // The process of a cluster's machine has its UUID as its name.
    const bool is_in_cluster = runtime_dir_may_run(call->dir, uuid_format(&wanted->uuid, uuid));
    int r = domain_open(call, is_in_cluster ? uuid : machine, procedure->locks, &domain);
    if (r == -ENOENT || (!r && !uuid_equal(&domain.uuid, &wanted->uuid)))
        return libvirt_fail(call, LIBVIRT_NO_DOMAIN, "no domain with matching uuid '%s' (%s)", uuid,
                            name);
    if (!r && procedure->changes && domain.is_in_cluster)
        return libvirt_fail(
            call, LIBVIRT_DENIED,
            "'%s' is managed by a cluster and is read-only through libvirt. Use `ferry vm` instead",
            domain.name);
    if (!r && procedure->live)
        r = domain_check_running(call, &domain);
    return r ? r : procedure->on_domain(call, &domain);
}

int domain_reply(struct libvirt_call *call, const struct domain *domain)
{
    xdr_put_object(call->reply, domain->name, &domain->uuid);
    return libvirt_reply_u32(call, (uint32_t)domain->id);
}

int domain_check_running(struct libvirt_call *call, const struct domain *domain)
{
    if (!domain->running)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "domain is not running");
    return domain->client
               ? 0
               : error_set(call->err, ETIMEDOUT,
                           "domain '%s' isn't responding. Try again, or destroy the domain",
                           domain->name);
}

int domain_call(struct libvirt_call *call, const struct domain *domain, const char *method,
                json_t *params, json_t **result)
{
    json_auto_t *owned = params;
    int r = domain_check_running(call, domain)
                ?: control_client_call(domain->client, method, json_incref(owned), NULL, 0,
                                       ACCESS_TIMEOUT_MS, result, call->err);
    if (r && error_is(call->err, "wrong-state"))
        call->code = LIBVIRT_WRONG_STATE;
    return r;
}

const struct domain_end *domain_find_end(const struct libvirt_call *call, const char *machine,
                                         const json_t *status)
{
    static const struct domain_end ends[] = {
        {"power-off", 1, 0}, {"reboot", 1, 0},   {"exit", 1, 0}, {"killed", 2, 1},
        {"crash", 3, 2},     {"migrated", 4, 3}, {"", 0, 5},     {NULL, 6, 5},
    };
    const char *reason = json_field_text(status, "reason");
    if (machine_location_read(call->dir, call->runtime_dir, machine).state == LOCATION_MIGRATED)
        reason = "migrated";
    const struct domain_end *end = ends;
    while (end->reason && strcmp(end->reason, reason) != 0)
        end++;
    return end;
}

uint32_t domain_state_reason(const struct libvirt_call *call, const struct domain *domain)
{
    enum { BOOTED = 1, BY_USER = 1, IO_ERROR = 5, SAVED = 5, CRASHED = 10 };
    if (domain->state == DOMAIN_RUNNING)
        return BOOTED;
    if (domain->state == DOMAIN_PAUSED && json_field_flag(domain->summary, "guest_panicked"))
        return CRASHED;
    if (domain->state == DOMAIN_PAUSED)
        return json_object_get(domain->summary, "waits_for") ? IO_ERROR : BY_USER;
    if (!domain->running && saved_memory_find(call->runtime_dir, domain->machine))
        return SAVED;
    json_auto_t *end = domain->running ? NULL : runtime_dir_read_exit(call->dir, domain->machine);
    return domain_find_end(call, domain->machine, end)->of_state;
}
