// Defines, starts, saves, stops, renames and undefines domains.
#include <errno.h>

#include "base/cleanup.h"
#include "host/backups/disk_rescue.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_kill.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "host/rename/machine_rename.h"
#include "host/snapshots/snapshots.h"
#include "migrate/snapshot/snapshot.h"
#include "programs/libvirt/check.h"
#include "programs/libvirt/domains/definition.h"
#include "programs/libvirt/domains/transient.h"
#include "programs/libvirt/domains/variables.h"
#include "programs/libvirt/domains/vnc_port.h"
#include "programs/libvirt/procedures.h"

enum { DEFINE_VALIDATE = 1 };
enum { START_PAUSED = 1, START_BYPASS_CACHE = 4, START_FORCE_BOOT = 8, START_VALIDATE = 16 };
enum { SAVE_RUNNING = 2, SAVE_PAUSED = 4, SAVE_ALL_FLAGS = 7 };
enum {
    UNDEFINE_MANAGED_SAVE = 1,
    UNDEFINE_SNAPSHOTS = 2,
    UNDEFINE_NVRAM = 4,
    UNDEFINE_ALL_FLAGS = 0x7f
};
enum { DESTROY_GRACEFUL = 1, BY_POWER_BUTTON = 1 };

static int lifecycle_check_unique(struct libvirt_call *call, struct domain *other, void *opaque)
{
    const struct domain *domain = opaque;
    char uuid[UUID_TEXT_SIZE];
    if (!uuid_equal(&other->uuid, &domain->uuid) && strcmp(other->name, domain->name) != 0)
        return 0;
    return libvirt_fail(call, LIBVIRT_FAILED, "domain '%s' is already defined with uuid %s",
                        other->name, uuid_format(&other->uuid, uuid));
}

static int lifecycle_check_name(struct libvirt_call *call, const char *name)
{
    if (!*name || strlen(name) >= DOMAIN_NAME_SIZE || strpbrk(name, "/\n"))
        return libvirt_fail(
            call, LIBVIRT_INVALID_XML,
            "the domain <name> is required, must be under %d bytes and can't contain '/'",
            DOMAIN_NAME_SIZE);
    return 0;
}

// Locks the domain that the XML names. A new one has no descriptions.
static int lifecycle_open(struct libvirt_call *call, const struct domain_xml *xml,
                          struct domain *domain)
{
    const char *name = json_field_text(xml->labels, "name");
    const struct uuid *given = &xml->described.config.uuid;
    char machine[NAME_LIMIT + 1], uuid[UUID_TEXT_SIZE];
    if (lifecycle_check_name(call, name))
        return -EINVAL;
    domain_derive_name(name, true, machine);
    int r = domain_open(call, machine, true, domain);
    if (!r &&
        (!xml->has_uuid || !uuid_equal(given, &domain->uuid) || strcmp(name, domain->name) != 0))
        return libvirt_fail(call, LIBVIRT_FAILED, "domain '%s' already exists with uuid %s",
                            domain->name, uuid_format(&domain->uuid, uuid));
    if (!r && domain->running && domain->running->config.temporary)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                            "'%s' was started with --rm, so it can't be made persistent", name);
    if (r != -ENOENT)
        return r;
    snprintf(domain->name, sizeof(domain->name), "%s", name);
    domain->labels = json_object();
    domain->uuid = *given;
    if (!xml->has_uuid && uuid_generate_random(&domain->uuid) != 0)
        return error_set(call->err, EIO, "getrandom() failed");
    return domain_each(call, lifecycle_check_unique, domain);
}

// Reads the call's XML, opens its domain and merges the two. The error lists every obstacle.
static int lifecycle_read(struct libvirt_call *call, struct domain_xml *xml, struct domain *domain,
                          struct domain_config *described)
{
    const char *text = call->arguments[0].text;
    if (domain_xml_read(call, text, xml) == 0) {
        const int r = lifecycle_open(call, xml, domain);
        if (r || definition_merge(call, domain, xml, described) == 0)
            return r;
    } else if (call->obstacles && *json_field_text(xml->labels, "name")) {
        struct libvirt_call trial = *call;
        trial.err = &(struct error){0};
        if (lifecycle_open(&trial, xml, domain) != 0)
            *call->err = *trial.err;
    }
    return libvirt_reject_domain(call, text);
}

static int lifecycle_define(struct libvirt_call *call)
{
    auto_domain_xml struct domain_xml xml = {0};
    auto_domain struct domain domain = {0};
    auto_domain_config struct domain_config described = {0};
    int r = lifecycle_read(call, &xml, &domain, &described);
    if (r)
        return r;
    if (domain.running && vnc_port_find(call, &domain))
        domain_keep_vnc(&domain, json_object_get(domain.labels, "vnc"));
    json_object_update(domain.labels, xml.labels);
    transient_set(&domain, false);
    return definition_save(call, &domain, &described) ?: domain_reply(call, &domain);
}

// Starts the saved machine, with `described` and `labels` for this run only. With `memory`, the
// guest continues instead, with the hardware that it had.
static int lifecycle_spawn(struct libvirt_call *call, struct domain *domain,
                           const struct domain_config *described, const json_t *labels,
                           const struct saved_memory *memory)
{
    auto_close int listener = -1;
    const struct start_request request = {.runtime_dir = call->runtime_dir,
                                          .save = true,
                                          .again = true,
                                          .paused = call->flags & START_PAUSED};
    if (domain->running)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "domain is already running");
    int r = machine_config_check(&described->config, call->err)
                ?: definition_provide_networks(call, &described->config)
                ?: vnc_port_listen(call, labels, &listener);
    if (r)
        return r;
    if (memory)
        r = saved_memory_continue(memory, call->err);
    else if (described == domain->saved)
        r = machine_spawn_saved(domain->machine, &request, call->err);
    else
        r = machine_spawn(&described->config, &request, call->err);
    if (r)
        return -EIO;
    vnc_port_serve(call, domain->machine, labels, listener);
    const int process = machine_client_open_process(call->dir, domain->machine, &domain->id);
    cleanup_close(&process);
    if (!memory && (described == domain->saved || !domain->saved))
        return 0;
    if (!memory && listener >= 0)
        domain_keep_vnc(domain, json_object_get(labels, "vnc"));
    domain_name_run(domain, memory ? json_copy(json_object_get(domain->labels, "run"))
                                   : domain_names_of(described));
    return domain_save_labels(call, domain, NULL)
               ? error_prefix(call->err, "the domain started, but its metadata wasn't saved")
               : 0;
}

static struct saved_memory lifecycle_memory_of(const struct libvirt_call *call,
                                               const struct domain *domain, const char *path)
{
    return (struct saved_memory){.dir = call->dir,
                                 .runtime_dir = call->runtime_dir,
                                 .machine = domain->machine,
                                 .path = path};
}

static bool lifecycle_has_managed_save(const struct libvirt_call *call, const struct domain *domain)
{
    return saved_memory_find(call->runtime_dir, domain->machine) == SAVED_MEMORY_OWN_FILE;
}

static int lifecycle_remove_managed_save(struct libvirt_call *call, struct domain *domain)
{
    return lifecycle_has_managed_save(call, domain)
               ? saved_memory_discard(call->runtime_dir, domain->machine, call->err)
               : 0;
}

static int lifecycle_start(struct libvirt_call *call, struct domain *domain)
{
    struct saved_memory memory = lifecycle_memory_of(call, domain, NULL);
    memory.stays_paused = call->flags & START_PAUSED;
    int r = call->flags & START_FORCE_BOOT ? lifecycle_remove_managed_save(call, domain) : 0;
    if (!r)
        r = lifecycle_spawn(call, domain, domain->saved, domain->labels,
                            lifecycle_has_managed_save(call, domain) ? &memory : NULL);
    return r || !call->procedure->variant ? r : domain_reply(call, domain);
}

static int lifecycle_create(struct libvirt_call *call)
{
    auto_domain_xml struct domain_xml xml = {0};
    auto_domain struct domain domain = {0};
    auto_domain_config struct domain_config described = {0};
    int r = lifecycle_read(call, &xml, &domain, &described);
    if (r)
        return r;
    if (domain.saved || domain.running)
        return lifecycle_spawn(call, &domain, &described, xml.labels, NULL)
                   ?: domain_reply(call, &domain);
    transient_set(&domain, true);
    json_object_update(domain.labels, xml.labels);
    r = definition_save(call, &domain, &described);
    if (r)
        return r;
    r = lifecycle_spawn(call, &domain, &described, xml.labels, NULL);
    if (r)
        saved_machine_remove_whole(call->dir, call->runtime_dir, domain.machine,
                                   &(struct error){0});
    else
        transient_await_end(call, domain.machine);
    return r ? r : domain_reply(call, &domain);
}

// Clients can't be asked whether data may be lost, so a deleted disk is saved, as by `ferry stop`.
static int lifecycle_destroy(struct libvirt_call *call, struct domain *domain)
{
    auto_domain struct domain stopped = {0};
    json_auto_t *rescued = json_array();
    int r = domain->running
                ? disk_rescue_all(call->dir, call->runtime_dir, domain->machine, rescued, call->err)
                : 0;
    if (r)
        return r;
    r = domain->running ? kill_machine(call->dir, domain->machine, call->err)
                        : domain_check_running(call, domain);
    saved_machine_stop_restarts(call->runtime_dir, domain->machine);
    if (r || (domain->is_persistent && !json_array_size(rescued)) ||
        domain_open(call, domain->machine, true, &stopped)) // removes a transient domain
        return r;
    for (size_t i = 0; i < json_array_size(rescued); i++)
        domain_add_message(&stopped, json_string_value(json_array_get(rescued, i)));
    domain_save_labels(call, &stopped, NULL);
    return 0;
}

// ---- saved memory ----

// `file` is the argument with the path. The next one may be another XML for the domain.
static int lifecycle_check_file(struct libvirt_call *call, const struct libvirt_argument *file)
{
    if (file->text && *file->text != '/')
        return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "the file path must be absolute");
    return file[1].text
               ? libvirt_fail(
                     call, LIBVIRT_NOT_SUPPORTED,
                     "--xml isn't supported because the guest must resume with the same hardware")
               : 0;
}

// virt-install deletes the ISO image of --cloud-init while the guest runs.
static int lifecycle_check_media(struct libvirt_call *call, const struct domain_config *running)
{
    for (unsigned i = 0; i < running->config.disk_count; i++) {
        const struct disk_config *disk = &running->config.disks[i];
        if (disk->read_only && *disk->path == '/' && access(disk->path, F_OK) != 0)
            return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                                "cannot save the domain because '%s' no longer exists, so the "
                                "guest couldn't resume. Eject or detach %s first",
                                disk->path, running->targets[disk->number]);
    }
    return 0;
}

static int lifecycle_save(struct libvirt_call *call, struct domain *domain)
{
    struct saved_memory memory = lifecycle_memory_of(call, domain, call->arguments[1].text);
    memory.runs = call->flags & SAVE_RUNNING;
    memory.stays_paused = call->flags & SAVE_PAUSED;
    if (!memory.path && !domain->is_persistent)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "the domain is transient: define it first");
    char path[PATH_MAX];
    int r = lifecycle_check_file(call, &call->arguments[1])
                ?: lifecycle_check_media(call, domain->running);
    if (!r && domain->saved) // the names of this run, for the next one
        r = domain_save_labels(call, domain, NULL);
    if (!r && memory.path) {
        r = host_path_resolve_output(memory.path, call->runtime_dir, domain->machine, path,
                                     call->err);
        memory.path = path;
    }
    return r ? r : saved_memory_write(&memory, call->err);
}

// Gives the domain `opaque` the name of the machine that has its UUID.
static int lifecycle_match_uuid(struct libvirt_call *call, struct domain *other, void *opaque)
{
    struct domain *wanted = opaque;
    if (!uuid_equal(&other->uuid, &wanted->uuid) || other->is_in_cluster)
        return 0;
    strcpy(wanted->machine, other->machine);
    return 1;
}

static int lifecycle_restore(struct libvirt_call *call)
{
    char path[PATH_MAX];
    auto_domain struct domain domain = {0};
    struct snapshot_file *file;
    if (lifecycle_check_file(call, &call->arguments[0]) ||
        host_path_resolve(call->arguments[0].text, NULL, path, call->err) ||
        snapshot_open(&file, path, call->err))
        return -EINVAL;
    struct domain wanted = {.uuid = snapshot_offer(file)->uuid};
    snapshot_close(file);
    int r = domain_each(call, lifecycle_match_uuid, &wanted);
    if (r == 0)
        return libvirt_fail(call, LIBVIRT_NO_DOMAIN,
                            "the domain saved in '%s' isn't defined on this host. Use `ferry "
                            "restore --file` and specify its disks",
                            path);
    if (r < 0 || domain_open(call, wanted.machine, true, &domain))
        return -EIO;
    struct saved_memory memory = lifecycle_memory_of(call, &domain, path);
    memory.runs = call->flags & SAVE_RUNNING;
    memory.stays_paused = call->flags & SAVE_PAUSED;
    return lifecycle_spawn(call, &domain, domain.saved, domain.labels, &memory);
}

// ---- definitions ----

// libvirt only forgets the snapshots, whose data stays in the qcow2 files. ferry keeps that data
// with the machine, so it can't do the same.
static int lifecycle_check_no_snapshots(struct libvirt_call *call, const struct domain *domain)
{
    json_auto_t *names =
        snapshot_list_names(SNAPSHOTS_OF(call->runtime_dir, domain->machine), call->err);
    if (!names)
        return -EIO;
    return json_array_size(names)
               ? libvirt_fail(call, LIBVIRT_WRONG_STATE,
                              "cannot remove snapshot metadata without deleting the snapshots. If "
                              "you no longer need them, run `virsh snapshot-delete` first")
               : 0;
}

static int lifecycle_undefine(struct libvirt_call *call, struct domain *domain)
{
    unsigned allowed = 0;
    if (!domain->is_persistent)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "cannot undefine transient domain");
    if (call->flags & UNDEFINE_SNAPSHOTS && lifecycle_check_no_snapshots(call, domain))
        return -EINVAL;
    if (call->flags & UNDEFINE_MANAGED_SAVE || !lifecycle_has_managed_save(call, domain))
        allowed |= REMOVE_MEMORY;
    json_object_set(domain->labels, DOMAIN_KEEPS_VARIABLES,
                    json_boolean(!(call->flags & UNDEFINE_NVRAM)));
    int r = definition_remove(call, domain, allowed);
    if (!r && call->flags & UNDEFINE_NVRAM)
        variables_forget(call, &domain->uuid);
    return r;
}

static int lifecycle_rename(struct libvirt_call *call, struct domain *domain)
{
    const char *name = call->arguments[1].text ?: "";
    auto_domain struct domain renamed = {0};
    char machine[NAME_LIMIT + 1];
    if (lifecycle_check_name(call, name))
        return -EINVAL;
    if (domain->running)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "cannot rename active domain");
    domain_derive_name(name, true, machine);
    if (strcmp(machine, domain->machine) == 0) {
        snprintf(domain->name, sizeof(domain->name), "%s", name);
        return domain_save_labels(call, domain, NULL) ?: libvirt_reply_u32(call, 0);
    }
    // Waiting for the lock of a domain that exists could deadlock with the opposite call.
    int r = saved_machine_exists(call->runtime_dir, machine)
                ? 0
                : domain_open(call, machine, true, &renamed);
    if (r != -ENOENT)
        return r ?: libvirt_fail(call, LIBVIRT_WRONG_STATE, "name '%s' is already in use", name);
    snprintf(renamed.name, sizeof(renamed.name), "%s", name);
    renamed.uuid = domain->uuid;
    renamed.labels = json_deep_copy(domain->labels);
    r = machine_rename(call->dir, call->runtime_dir, domain->machine, machine, call->err);
    if (r)
        return r;
    return domain_save_labels(call, &renamed, NULL) ?: libvirt_reply_u32(call, 0);
}

static int lifecycle_set_autostart(struct libvirt_call *call, struct domain *domain)
{
    const bool wanted = call->arguments[1].number;
    if (wanted == domain_has_autostart(domain))
        return 0;
    return definition_change(
        call, domain, &(struct machine_config){.restart = wanted ? RESTART_ON_BOOT : RESTART_NO},
        CONFIG_RESTART);
}

enum { PAUSE, RESUME, RESET, REBOOT, SHUTDOWN };

static int lifecycle_forward(struct libvirt_call *call, struct domain *domain)
{
    static const char *const methods[] = {[PAUSE] = "pause",
                                          [RESUME] = "resume",
                                          [RESET] = "reset",
                                          [REBOOT] = "reboot",
                                          [SHUTDOWN] = "power-button"};
    return domain_call(call, domain, methods[call->procedure->variant], NULL, NULL);
}

#define FORWARD(method) .on_domain = lifecycle_forward, .variant = (method), .changes = true
#define SAVE            .on_domain = lifecycle_save, DOMAIN_EDITS, .live = true, .flags = SAVE_ALL_FLAGS

const struct libvirt_procedure libvirt_lifecycle_procedures[] = {
    {11, "DomainDefineXML", "s", .run = lifecycle_define, DOMAIN_EDITS},
    {350, "DomainDefineXMLFlags", "sf", .run = lifecycle_define, DOMAIN_EDITS,
     .flags = DEFINE_VALIDATE},
    {10, "DomainCreateXML", "sf", .run = lifecycle_create, DOMAIN_EDITS,
     .flags = START_PAUSED | START_VALIDATE},
    {9, "DomainCreate", "D", .on_domain = lifecycle_start, DOMAIN_EDITS},
    {196, "DomainCreateWithFlags", "Df", .on_domain = lifecycle_start, DOMAIN_EDITS,
     .variant = true, .flags = START_PAUSED | START_BYPASS_CACHE | START_FORCE_BOOT},
    {34, "DomainSuspend", "D", FORWARD(PAUSE)},
    {28, "DomainResume", "D", FORWARD(RESUME)},
    {245, "DomainReset", "Df", FORWARD(RESET)},
    {27, "DomainReboot", "Df", FORWARD(REBOOT), .flags = BY_POWER_BUTTON},
    {33, "DomainShutdown", "D", FORWARD(SHUTDOWN)},
    {258, "DomainShutdownFlags", "Df", FORWARD(SHUTDOWN), .flags = BY_POWER_BUTTON},
    {12, "DomainDestroy", "D", .on_domain = lifecycle_destroy, .changes = true, .slow = true},
    {234, "DomainDestroyFlags", "Df", .on_domain = lifecycle_destroy, .changes = true, .slow = true,
     .flags = DESTROY_GRACEFUL},
    {35, "DomainUndefine", "D", .on_domain = lifecycle_undefine, DOMAIN_EDITS,
     .note = "fails if any disk was created by ferry"},
    {231, "DomainUndefineFlags", "Df", .on_domain = lifecycle_undefine, DOMAIN_EDITS,
     .flags = UNDEFINE_ALL_FLAGS,
     .note = "never deletes snapshots or the file specified in `<nvram>`"},
    {358, "DomainRename", "Dof", .on_domain = lifecycle_rename, DOMAIN_EDITS},
    {182, "DomainManagedSave", "Df", SAVE, .note = "`ferry start` also resumes the guest"},
    {184, "DomainManagedSaveRemove", "Df", .on_domain = lifecycle_remove_managed_save,
     DOMAIN_EDITS},
    {55, "DomainSave", "Ds", .on_domain = lifecycle_save, DOMAIN_EDITS, .live = true,
     .note = "a transient domain remains defined"},
    {232, "DomainSaveFlags", "Dsof", SAVE},
    {54, "DomainRestore", "s", .run = lifecycle_restore, DOMAIN_EDITS,
     .note = "only the latest save file can be restored, and only until the domain is started or "
             "its disks change"},
    {233, "DomainRestoreFlags", "sof", .run = lifecycle_restore, DOMAIN_EDITS,
     .flags = SAVE_ALL_FLAGS},
    {29, "DomainSetAutostart", "Du", .on_domain = lifecycle_set_autostart, DOMAIN_EDITS,
     .note = "maps to the `on-boot` restart policy"},
    {0},
};
