// Lists, finds and describes domains.
#include <errno.h>

#include "host/machines/saved_memory.h"
#include "host/snapshots/snapshots.h"
#include "programs/libvirt/domains/domain_xml.h"
#include "programs/libvirt/domains/vnc_port.h"
#include "programs/libvirt/procedures.h"
#include "programs/libvirt/session.h"
#include "vmm/boot/firmware_files.h"

// The flags of ConnectListAllDomains. A domain must match one flag of each group that has any.
enum {
    LIST_ACTIVE = 1,
    LIST_INACTIVE = 2,
    LIST_PERSISTENT = 4,
    LIST_RUNNING = 0x10,
    LIST_PAUSED = 0x20,
    LIST_SHUT_OFF = 0x40,
    LIST_OTHER = 0x80,
    LIST_STATES = 0xf0,
    LIST_MANAGED_SAVE = 0x100,
    LIST_AUTOSTART = 0x400,
    LIST_SNAPSHOTS = 0x1000,
    LIST_CHECKPOINTS = 0x4000,
    LIST_ALL_FLAGS = 0xffff,
};
enum { XML_SECURE = 1, XML_INACTIVE = 2, XML_ALL_FLAGS = 0xf, VCPUS_MAXIMUM = 4 };

// The next higher flag means the opposite of `flag`.
static bool lookup_fits(uint32_t flags, uint32_t flag, bool has_property)
{
    return !(flags & (flag | flag << 1)) || flags & (has_property ? flag : flag << 1);
}

bool domain_is_selected(struct libvirt_call *call, const struct domain *domain, uint32_t flags)
{
    static const uint32_t states[] = {[DOMAIN_NO_STATE] = LIST_OTHER,
                                      [DOMAIN_RUNNING] = LIST_RUNNING,
                                      [DOMAIN_PAUSED] = LIST_PAUSED,
                                      [DOMAIN_SHUT_OFF] = LIST_SHUT_OFF};
    json_auto_t *snapshots =
        flags & (LIST_SNAPSHOTS | LIST_SNAPSHOTS << 1)
            ? snapshot_list_names(SNAPSHOTS_OF(call->runtime_dir, domain->machine), call->err)
            : NULL;
    const bool has_managed_save =
        flags & (LIST_MANAGED_SAVE | LIST_MANAGED_SAVE << 1) &&
        saved_memory_find(call->runtime_dir, domain->machine) == SAVED_MEMORY_OWN_FILE;
    return (!(flags & LIST_STATES) || flags & states[domain->state]) &&
           lookup_fits(flags, LIST_ACTIVE, domain->running) &&
           lookup_fits(flags, LIST_PERSISTENT, domain->is_persistent) &&
           lookup_fits(flags, LIST_AUTOSTART, domain_has_autostart(domain)) &&
           lookup_fits(flags, LIST_SNAPSHOTS, json_array_size(snapshots)) &&
           lookup_fits(flags, LIST_MANAGED_SAVE, has_managed_save) &&
           lookup_fits(flags, LIST_CHECKPOINTS, false);
}

static int lookup_add_reference(struct libvirt_call *call, struct domain *domain, void *list)
{
    if (!domain_is_selected(call, domain, call->flags))
        return 0;
    xdr_list_add(list);
    return domain_reply(call, domain);
}

static int lookup_list_all(struct libvirt_call *call)
{
    struct xdr_list list = xdr_list_begin(call->reply);
    return domain_each(call, lookup_add_reference, &list) ?: libvirt_reply_u32(call, list.count);
}

// The older procedures list the IDs of active domains, and the names of the others. Those without
// an argument only count.
static int lookup_add_brief(struct libvirt_call *call, struct domain *domain, void *opaque)
{
    struct xdr_list *list = opaque;
    const bool only_counts = !*call->procedure->signature;
    if (!domain_is_selected(call, domain, (uint32_t)call->procedure->variant) ||
        (!only_counts && list->count == call->arguments[0].number))
        return 0;
    xdr_list_add(list);
    if (only_counts)
        return 0;
    return domain->running ? libvirt_reply_u32(call, (uint32_t)domain->id)
                           : libvirt_reply_text(call, domain->name);
}

static int lookup_list_briefly(struct libvirt_call *call)
{
    struct xdr_list list = xdr_list_begin(call->reply);
    return domain_each(call, lookup_add_brief, &list);
}

static int lookup_match(struct libvirt_call *call, struct domain *domain, void *opaque)
{
    const struct libvirt_argument *wanted = &call->arguments[0];
    bool matches;
    if (wanted->text)
        matches = strcmp(wanted->text, domain->name) == 0;
    else if (*call->procedure->signature == 'U')
        matches = uuid_equal(&wanted->uuid, &domain->uuid);
    else
        matches = domain->running && wanted->number == (uint64_t)domain->id;
    if (matches)
        domain_reply(call, domain);
    return matches;
}

static int lookup_search(struct libvirt_call *call)
{
    const struct libvirt_argument *wanted = &call->arguments[0];
    char uuid[UUID_TEXT_SIZE];
    int r = domain_each(call, lookup_match, NULL);
    if (r)
        return r < 0 ? r : 0;
    if (wanted->text)
        return libvirt_fail(call, LIBVIRT_NO_DOMAIN, "no domain with matching name '%s'",
                            wanted->text);
    if (*call->procedure->signature == 'U')
        return libvirt_fail(call, LIBVIRT_NO_DOMAIN, "no domain with matching uuid '%s'",
                            uuid_format(&wanted->uuid, uuid));
    return libvirt_fail(call, LIBVIRT_NO_DOMAIN, "no domain with matching id %d",
                        (int)wanted->number);
}

// Only the machines of a cluster need a search.
static int lookup_by_name(struct libvirt_call *call)
{
    auto_domain struct domain domain = {0};
    char machine[NAME_LIMIT + 1];
    domain_derive_name(call->arguments[0].text, true, machine);
    int r = domain_open(call, machine, false, &domain);
    return r == -ENOENT || (!r && !lookup_match(call, &domain, NULL)) ? lookup_search(call) : r;
}

// ---- properties ----

static int lookup_get_xml(struct libvirt_call *call, struct domain *domain)
{
    struct domain_config *described =
        domain_select_config(domain, call->flags & XML_INACTIVE && domain->is_persistent);
    struct xml_writer xml = {0};
    struct machine_config *config = &described->config;
    domain->shows_password = call->flags & XML_SECURE;
    if (domain->shows_password && call->session->is_read_only)
        return libvirt_fail(call, LIBVIRT_DENIED,
                            "cannot read passwords on a read-only connection");
    if (described == domain->running)
        domain->vnc_port = vnc_port_provide(call, domain);
    firmware_choose(config); // XML can't say that ferry chooses the firmware by the disks
    for (struct disk_config *disk = config->disks; disk < config->disks + config->disk_count;
         disk++) {
        described->last_formats[disk->number] = storage_trim_backing(disk);
        if (!inventory_needs_base(disk->path, disk->base))
            machine_config_set_text(&disk->base, NULL, NULL);
    }
    domain_xml_write(&xml, domain, described);
    return xml_reply(call, &xml);
}

static int lookup_get_state(struct libvirt_call *call, struct domain *domain)
{
    xdr_put_u32(call->reply, domain->state);
    return libvirt_reply_u32(call, domain_state_reason(call, domain));
}

static int lookup_get_os(struct libvirt_call *call, struct domain *domain)
{
    return libvirt_reply_text(call, "hvm");
}

static int lookup_get_memory(struct libvirt_call *call, struct domain *domain)
{
    return libvirt_reply_u64(call, domain_select_config(domain, false)->config.memory >> 10);
}

static int lookup_get_cpus(struct libvirt_call *call, struct domain *domain)
{
    if (call->flags & DOMAIN_LIVE && !domain->running)
        return domain_check_running(call, domain);
    const struct domain_config *described =
        domain_select_config(domain, call->flags & DOMAIN_CONFIG);
    const bool wants_maximum = (call->flags | (uint32_t)call->procedure->variant) & VCPUS_MAXIMUM;
    return libvirt_reply_u32(call, wants_maximum ? domain_max_cpus(domain, described)
                                                 : described->config.cpus);
}

static int lookup_get_messages(struct libvirt_call *call, struct domain *domain)
{
    enum { MESSAGES_LIMIT = 2048 }; // of the protocol
    const json_t *messages = json_object_get(domain->labels, "messages");
    struct xdr_list list = xdr_list_begin(call->reply);
    for (size_t i = 0; i < json_array_size(messages) && i < MESSAGES_LIMIT; i++) {
        xdr_list_add(&list);
        xdr_put_string(call->reply, json_string_value(json_array_get(messages, i)) ?: "");
    }
    return 0;
}

static int lookup_has_property(struct libvirt_call *call, struct domain *domain)
{
    return libvirt_reply_u32(call,
                             domain_is_selected(call, domain, (uint32_t)call->procedure->variant));
}

#define PROPERTY(flag) .on_domain = lookup_has_property, .variant = (flag)

const struct libvirt_procedure libvirt_lookup_procedures[] = {
    {273, "ConnectListAllDomains", "uf", .run = lookup_list_all, .flags = LIST_ALL_FLAGS},
    {37, "ConnectListDomains", "u", .run = lookup_list_briefly, .variant = LIST_ACTIVE},
    {51, "ConnectNumOfDomains", "", .run = lookup_list_briefly, .variant = LIST_ACTIVE},
    {21, "ConnectListDefinedDomains", "u", .run = lookup_list_briefly, .variant = LIST_INACTIVE},
    {25, "ConnectNumOfDefinedDomains", "", .run = lookup_list_briefly, .variant = LIST_INACTIVE},
    {23, "DomainLookupByName", "s", .run = lookup_by_name},
    {24, "DomainLookupByUUID", "U", .run = lookup_search},
    {22, "DomainLookupByID", "u", .run = lookup_search, .note = "the ID is the machine's PID"},
    {14, "DomainGetXMLDesc", "Df", .on_domain = lookup_get_xml, .flags = XML_ALL_FLAGS},
    {212, "DomainGetState", "Df", .on_domain = lookup_get_state},
    {19, "DomainGetOSType", "D", .on_domain = lookup_get_os},
    {17, "DomainGetMaxMemory", "D", .on_domain = lookup_get_memory},
    {18, "DomainGetMaxVcpus", "D", .on_domain = lookup_get_cpus, .variant = VCPUS_MAXIMUM},
    {200, "DomainGetVcpusFlags", "Df", .on_domain = lookup_get_cpus,
     .flags = DOMAIN_LIVE | DOMAIN_CONFIG | VCPUS_MAXIMUM},
    {150, "DomainIsActive", "D", PROPERTY(LIST_ACTIVE)},
    {151, "DomainIsPersistent", "D", PROPERTY(LIST_PERSISTENT)},
    {15, "DomainGetAutostart", "D", PROPERTY(LIST_AUTOSTART)},
    {183, "DomainHasManagedSaveImage", "Df", PROPERTY(LIST_MANAGED_SAVE)},
    {426, "DomainGetMessages", "Df", .on_domain = lookup_get_messages, .flags = 3,
     .note = "lists differences from the last XML submitted"},
    {0},
};
