// Defines, starts, stops and undefines domains.
#include <errno.h>

#include "base/cleanup.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_kill.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "libvirt/domains/definition.h"
#include "libvirt/domains/transient.h"
#include "libvirt/procedures.h"

enum { DEFINE_VALIDATE = 1, START_PAUSED = 1, START_FORCE_BOOT = 8, START_VALIDATE = 16 };
enum { UNDEFINE_KEEP_NVRAM = 8, UNDEFINE_ALL_FLAGS = 0x7f };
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

// Locks the domain that the XML names. A new one has no descriptions.
static int lifecycle_open(struct libvirt_call *call, const struct domain_xml *xml,
                          struct domain *domain)
{
    const char *name = json_field_text(xml->labels, "name");
    const struct uuid *given = &xml->described.config.uuid;
    char machine[NAME_LIMIT + 1], uuid[UUID_TEXT_SIZE];
    if (!*name || strlen(name) >= DOMAIN_NAME_SIZE || strpbrk(name, "/\n"))
        return libvirt_fail(call, LIBVIRT_INVALID_XML,
                            "a domain needs a <name> of less than %d bytes, without '/'",
                            DOMAIN_NAME_SIZE);
    domain_derive_name(name, true, machine);
    int r = domain_open(call, machine, true, domain);
    if (!r &&
        (!xml->has_uuid || !uuid_equal(given, &domain->uuid) || strcmp(name, domain->name) != 0))
        return libvirt_fail(call, LIBVIRT_FAILED, "domain '%s' already exists with uuid %s",
                            domain->name, uuid_format(&domain->uuid, uuid));
    if (!r && domain->running && domain->running->config.temporary)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                            "'%s' was started with --rm, so it can't become persistent", name);
    if (r != -ENOENT)
        return r;
    snprintf(domain->name, sizeof(domain->name), "%s", name);
    domain->labels = json_object();
    domain->uuid = *given;
    if (!xml->has_uuid && uuid_generate_random(&domain->uuid) != 0)
        return error_set(call->err, EIO, "getrandom() failed");
    return domain_each(call, lifecycle_check_unique, domain);
}

static int lifecycle_define(struct libvirt_call *call)
{
    auto_domain_xml struct domain_xml xml = {0};
    auto_domain struct domain domain = {0};
    int r =
        domain_xml_read(call, call->arguments[0].text, &xml) ?: lifecycle_open(call, &xml, &domain);
    auto_domain_config struct domain_config described = {0};
    if (r || definition_merge(call, &domain, &xml, &described))
        return -EINVAL;
    json_object_update(domain.labels, xml.labels);
    transient_set(&domain, false);
    return definition_save(call, &domain, &described) ?: domain_reply(call, &domain);
}

// Starts the saved machine, with `described` for this run only.
static int lifecycle_spawn(struct libvirt_call *call, struct domain *domain,
                           const struct domain_config *described)
{
    const struct start_request request = {.runtime_dir = call->runtime_dir,
                                          .save = true,
                                          .again = true,
                                          .paused = call->flags & START_PAUSED};
    if (domain->running)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "domain is already running");
    int r = machine_config_check(&described->config, call->err)
                ?: definition_provide_networks(call, &described->config);
    if (r)
        return r;
    const int status = described == domain->saved
                           ? machine_spawn_saved(domain->machine, &request, call->err)
                           : machine_spawn(&described->config, &request, call->err);
    if (status != STATUS_OK)
        return -EIO;
    const int process = machine_client_open_process(call->dir, domain->machine, &domain->id);
    cleanup_close(&process);
    return 0;
}

static int lifecycle_start(struct libvirt_call *call, struct domain *domain)
{
    int r = lifecycle_spawn(call, domain, domain->saved);
    return r || !call->procedure->variant ? r : domain_reply(call, domain);
}

static int lifecycle_create(struct libvirt_call *call)
{
    auto_domain_xml struct domain_xml xml = {0};
    auto_domain struct domain domain = {0};
    int r =
        domain_xml_read(call, call->arguments[0].text, &xml) ?: lifecycle_open(call, &xml, &domain);
    auto_domain_config struct domain_config described = {0};
    if (r || definition_merge(call, &domain, &xml, &described))
        return -EINVAL;
    if (domain.saved || domain.running)
        return lifecycle_spawn(call, &domain, &described) ?: domain_reply(call, &domain);
    transient_set(&domain, true);
    json_object_update(domain.labels, xml.labels);
    r = definition_save(call, &domain, &described);
    if (r)
        return r;
    r = lifecycle_spawn(call, &domain, &described);
    if (r)
        saved_machine_remove_whole(call->dir, call->runtime_dir, domain.machine,
                                   &(struct error){0});
    else
        transient_await_end(call, domain.machine);
    return r ? r : domain_reply(call, &domain);
}

static int lifecycle_destroy(struct libvirt_call *call, struct domain *domain)
{
    auto_domain struct domain ended = {0};
    int r = domain->running ? kill_machine(call->dir, domain->machine, call->err)
                            : domain_check_running(call, domain);
    saved_machine_stop_restarts(call->runtime_dir, domain->machine);
    if (!r && !domain->is_persistent)
        domain_open(call, domain->machine, true, &ended); // removes the domain
    return r;
}

static int lifecycle_undefine(struct libvirt_call *call, struct domain *domain)
{
    if (!domain->is_persistent)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "cannot undefine transient domain");
    const char *variables = domain->saved->config.firmware_vars;
    if (call->flags & UNDEFINE_KEEP_NVRAM && definition_has_own_variables(&domain->saved->config) &&
        access(variables, F_OK) == 0)
        return libvirt_fail(
            call, LIBVIRT_WRONG_STATE,
            "'%s' is deleted with the domain: copy the file, and leave out --keep-nvram",
            variables);
    return definition_remove(call, domain, false);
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

const struct libvirt_procedure libvirt_lifecycle_procedures[] = {
    {11, "DomainDefineXML", "s", .run = lifecycle_define, DOMAIN_EDITS},
    {350, "DomainDefineXMLFlags", "sf", .run = lifecycle_define, DOMAIN_EDITS,
     .flags = DEFINE_VALIDATE},
    {10, "DomainCreateXML", "sf", .run = lifecycle_create, DOMAIN_EDITS,
     .flags = START_PAUSED | START_VALIDATE},
    {9, "DomainCreate", "D", .on_domain = lifecycle_start, DOMAIN_EDITS},
    {196, "DomainCreateWithFlags", "Df", .on_domain = lifecycle_start, DOMAIN_EDITS,
     .variant = true, .flags = START_PAUSED | START_FORCE_BOOT},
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
     .note = "refused if ferry has made one of the disks"},
    {231, "DomainUndefineFlags", "Df", .on_domain = lifecycle_undefine, DOMAIN_EDITS,
     .flags = UNDEFINE_ALL_FLAGS,
     .note = "refused while the domain has snapshots. A file that `<nvram>` names always stays"},
    {29, "DomainSetAutostart", "Du", .on_domain = lifecycle_set_autostart, DOMAIN_EDITS,
     .note = "the restart policy `on-boot`"},
    {0},
};
