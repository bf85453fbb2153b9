// ferry's named snapshots. To clients they look like libvirt's internal ones.
#include <errno.h>
#include <inttypes.h>
#include <time.h>

#include "base/log.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "host/snapshots/machine_snapshot.h"
#include "host/snapshots/snapshots.h"
#include "programs/libvirt/domains/domain_xml.h"
#include "programs/libvirt/domains/vnc_port.h"
#include "programs/libvirt/procedures.h"

enum {
    CREATE_DISKS_ONLY = 0x10,
    CREATE_QUIESCE = 0x40,
    CREATE_ATOMIC = 0x80,
    CREATE_LIVE = 0x100,
    CREATE_VALIDATE = 0x200
};
enum {
    REVERT_RUNNING = 1,
    REVERT_PAUSED = 2,
    REVERT_FORCE = 4,
    DELETE_CHILDREN = 1,
    DELETE_ONLY_CHILDREN = 4
};
enum {
    LIST_ROOTS = 1,
    LIST_DESCENDANTS = 1,
    LIST_METADATA = 2,
    LIST_LEAVES = 4,
    LIST_NO_LEAVES = 8,
    LIST_NO_METADATA = 0x10,
    LIST_INACTIVE = 0x20,
    LIST_ACTIVE = 0x40,
    LIST_DISKS_ONLY = 0x80,
    LIST_INTERNAL = 0x100,
    LIST_EXTERNAL = 0x200,
    LIST_ALL_FLAGS = 0x7ff,
};
enum { AS_COUNT, AS_NAMES, AS_REFERENCES, XML_SECURE = 1 };

#define HOME_OF(call, domain) SNAPSHOTS_OF((call)->runtime_dir, (domain)->machine)

// Returns the result of snapshot_list(), in which each snapshot also has its "label", which is its
// name for clients, its "description", and the "names" of its disks. The list lives as long as the
// call. NULL is an error.
static const json_t *domain_snapshots_read(struct libvirt_call *call, const struct domain *domain)
{
    json_t *list = domain->saved ? snapshot_list(HOME_OF(call, domain), call->err) : json_array(),
           *snapshot;
    size_t i;
    json_array_foreach (list, i, snapshot) {
        json_t *labels = json_object_get(json_object_get(domain->labels, "snapshots"),
                                         json_field_text(snapshot, "name"));
        json_object_set(snapshot, "label", json_object_get(snapshot, "name"));
        if (json_equal(json_object_get(labels, "created"), json_object_get(snapshot, "created"))) {
            json_object_set(snapshot, "label", json_object_get(labels, "label"));
            json_object_set(snapshot, "description", json_object_get(labels, "description"));
            json_object_set(snapshot, "names", json_object_get(labels, "names"));
        }
    }
    return json_array_append_new(call->values, list) ? NULL : list;
}

// Finds the snapshot that the call names. `list` may be NULL. Returns NULL with a message.
static const json_t *domain_snapshots_find(struct libvirt_call *call, const json_t *list)
{
    const char *label = call->arguments[call->arguments[0].owner ? 0 : 1].text;
    const json_t *snapshot = json_list_find(list, "label", label);
    if (list && !snapshot)
        libvirt_fail(call, LIBVIRT_NO_SNAPSHOT, "no domain snapshot with matching name '%s'",
                     label);
    return snapshot;
}

static const json_t *domain_snapshots_parent(const json_t *list, const json_t *snapshot)
{
    return json_list_find(list, "name", json_field_text(snapshot, "parent"));
}

// Damaged records could form a circle, so the number of `steps` is limited.
static bool domain_snapshots_descends(const json_t *list, const json_t *snapshot,
                                      const json_t *ancestor, size_t steps)
{
    while (snapshot && steps--) {
        snapshot = domain_snapshots_parent(list, snapshot);
        if (snapshot == ancestor)
            return true;
    }
    return false;
}

static int domain_snapshots_reply(struct libvirt_call *call, const struct domain *domain,
                                  const json_t *snapshot)
{
    xdr_put_string(call->reply, json_field_text(snapshot, "label"));
    return domain_reply(call, domain);
}

// ---- reading ----

static bool domain_snapshots_is_selected(const json_t *list, const json_t *snapshot, uint32_t flags)
{
    static const uint32_t groups[] = {
        LIST_METADATA | LIST_NO_METADATA, LIST_LEAVES | LIST_NO_LEAVES,
        LIST_INACTIVE | LIST_ACTIVE | LIST_DISKS_ONLY, LIST_INTERNAL | LIST_EXTERNAL};
    const uint32_t has =
        LIST_METADATA | LIST_INTERNAL |
        (json_list_find(list, "parent", json_field_text(snapshot, "name")) ? LIST_NO_LEAVES
                                                                           : LIST_LEAVES) |
        (json_is_true(json_object_get(snapshot, "memory")) ? LIST_ACTIVE : LIST_INACTIVE);
    for (size_t i = 0; i < sizeof(groups) / sizeof(groups[0]); i++)
        if (flags & groups[i] && !(flags & groups[i] & has))
            return false;
    return true;
}

// Lists the snapshots of a domain, or the children of a snapshot.
static int domain_snapshots_list(struct libvirt_call *call, struct domain *domain)
{
    const bool of_snapshot = call->arguments[0].owner;
    const json_t *list = domain_snapshots_read(call, domain), *snapshot;
    const json_t *top = of_snapshot ? domain_snapshots_find(call, list) : NULL;
    const bool is_deep = of_snapshot ? call->flags & LIST_DESCENDANTS : !(call->flags & LIST_ROOTS);
    const int form = call->procedure->variant;
    struct xdr_list out = xdr_list_begin(call->reply);
    size_t i;
    if (!list || (of_snapshot && !top))
        return -EINVAL;
    json_array_foreach (list, i, snapshot) {
        if (!domain_snapshots_descends(list, snapshot, top, is_deep ? json_array_size(list) : 1) ||
            !domain_snapshots_is_selected(list, snapshot, call->flags) ||
            (form == AS_NAMES && out.count == call->arguments[1].number))
            continue;
        xdr_list_add(&out);
        if (form == AS_NAMES)
            xdr_put_string(call->reply, json_field_text(snapshot, "label"));
        else if (form == AS_REFERENCES)
            domain_snapshots_reply(call, domain, snapshot);
    }
    return form == AS_REFERENCES ? libvirt_reply_u32(call, out.count) : 0;
}

enum { GET_ITSELF, GET_PARENT, GET_IS_CURRENT, GET_EXISTS };

static int domain_snapshots_get(struct libvirt_call *call, struct domain *domain)
{
    const json_t *list = domain_snapshots_read(call, domain),
                 *snapshot = domain_snapshots_find(call, list);
    const int what = call->procedure->variant;
    if (!snapshot)
        return -EINVAL;
    if (what == GET_EXISTS || what == GET_IS_CURRENT)
        return libvirt_reply_u32(call, what == GET_EXISTS ||
                                           json_is_true(json_object_get(snapshot, "present")));
    if (what == GET_PARENT)
        snapshot = domain_snapshots_parent(list, snapshot);
    return snapshot ? domain_snapshots_reply(call, domain, snapshot)
                    : libvirt_fail(call, LIBVIRT_NO_SNAPSHOT, "the snapshot has no parent");
}

static int domain_snapshots_get_current(struct libvirt_call *call, struct domain *domain)
{
    const json_t *list = domain_snapshots_read(call, domain), *snapshot, *current = NULL;
    size_t i;
    if (!list)
        return -EINVAL;
    json_array_foreach (list, i, snapshot)
        if (json_is_true(json_object_get(snapshot, "present")))
            current = snapshot;
    if (call->procedure->variant == GET_EXISTS)
        return libvirt_reply_u32(call, current != NULL);
    return current ? domain_snapshots_reply(call, domain, current)
                   : libvirt_fail(call, LIBVIRT_NO_SNAPSHOT, "the domain has no current snapshot");
}

static int domain_snapshots_get_xml(struct libvirt_call *call, struct domain *domain)
{
    const json_t *list = domain_snapshots_read(call, domain),
                 *snapshot = domain_snapshots_find(call, list);
    auto_config struct machine_config config = {0};
    json_auto_t *record = snapshot
                              ? snapshot_read(HOME_OF(call, domain),
                                              json_field_text(snapshot, "name"), &config, call->err)
                              : NULL;
    auto_domain_config struct domain_config described = {0};
    if (!record || domain_describe(&described, &config,
                                   json_object_get(snapshot, "names") ?: domain->labels, call->err))
        return -EINVAL;
    const json_t *parent = domain_snapshots_parent(list, snapshot);
    const bool has_memory = json_is_true(json_object_get(snapshot, "memory"));
    struct xml_writer xml = {0};
    xml_line(&xml, "<domainsnapshot>\n<name>%s</name>", json_field_text(snapshot, "label"));
    if (*json_field_text(snapshot, "description"))
        xml_line(&xml, "<description>%s</description>", json_field_text(snapshot, "description"));
    xml_line(&xml, "<state>%s</state>",
             !has_memory                                        ? "shutoff"
             : json_is_true(json_object_get(record, "running")) ? "running"
                                                                : "paused");
    if (parent)
        xml_line(&xml, "<parent>\n<name>%s</name>\n</parent>", json_field_text(parent, "label"));
    xml_line(&xml, "<creationTime>%" PRIu64 "</creationTime>",
             json_field_number(snapshot, "created"));
    xml_line(&xml, "<memory snapshot='%s'/>\n<disks>", has_memory ? "internal" : "no");
    for (unsigned i = 0; i < config.disk_count; i++)
        xml_line(&xml, "<disk name='%s' snapshot='%s'/>", described.targets[config.disks[i].number],
                 config.disks[i].read_only ? "no" : "internal");
    xml_line(&xml, "</disks>");
    domain_xml_write(&xml, domain, &described);
    xml_line(&xml, "</domainsnapshot>");
    return xml_reply(call, &xml);
}

// ---- changes ----

// A client that asks for an external snapshot goes on to copy the disk's file, which it believes to
// be at rest.
static int domain_snapshots_check(struct libvirt_call *call, const struct domain *domain,
                                  const struct xml_node *root)
{
    bool is_external = call->flags & CREATE_DISKS_ONLY ||
                       xml_is(root, "memory/@snapshot", "external") ||
                       xml_find(root, "memory/@file");
    if (!xml_is_at(root, "domainsnapshot"))
        return libvirt_fail(call, LIBVIRT_INVALID_XML, "expected a <domainsnapshot> document");
    if (!xml_take_if(root, "memory/@snapshot", "|default|no|internal|external"))
        return libvirt_fail(call, LIBVIRT_INVALID_XML,
                            "<memory snapshot> must be 'internal' or 'no'");
    if (xml_is(root, "memory/@snapshot", "internal") && !domain->running)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                            "cannot take a memory snapshot: the domain isn't running");
    for (const struct xml_node *node = root;
         (node = xml_next(node, "domainsnapshot/disks/disk"));) {
        const struct disk_config *disk = domain_find_disk(call, domain_select_config(domain, false),
                                                          xml_take_text(node, "@name"));
        if (!disk)
            return -EINVAL;
        if (xml_is(node, "@snapshot", "no") && !disk->read_only)
            return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                                "snapshots must include all writable disks");
        is_external |= !xml_take_if(node, "@snapshot", "|no|internal") || xml_find(node, "source");
    }
    return is_external
               ? libvirt_fail(
                     call, LIBVIRT_UNSUPPORTED_XML,
                     "external snapshots aren't supported because the guest always writes to the "
                     "original disk file. For a disk-only snapshot, use --memspec snapshot=no")
               : 0;
}

static int domain_snapshots_take(struct libvirt_call *call, struct domain *domain,
                                 const struct xml_node *root)
{
    char now[24], name[NAME_LIMIT + 1];
    snprintf(now, sizeof(now), "%lld", (long long)time(NULL));
    const char *label = *xml_take_text(root, "name") ? xml_text(root, "name") : now;
    const char *config_text = xml_take_text(root, "description");
    if (xml_check_rest(call, root, NULL))
        return -ENOTSUP;
    domain_derive_name(label, false, name);
    struct machine_freeze freeze = {.choice = call->flags & CREATE_QUIESCE ? FREEZE_ON : FREEZE_OFF,
                                    .runtime_dir = call->runtime_dir,
                                    .machine = domain->machine};
    const struct machine_snapshot request = {.dir = call->dir,
                                             .runtime_dir = call->runtime_dir,
                                             .machine = domain->machine,
                                             .name = name,
                                             .disks_only = xml_is(root, "memory/@snapshot", "no"),
                                             .freeze = &freeze};
    if ((freeze.choice == FREEZE_ON && domain_check_running(call, domain)) ||
        machine_snapshot_take(&request, call->err))
        return -EINVAL;
    const json_t *made = json_list_find(domain_snapshots_read(call, domain), "name", name);
    json_auto_t *labels =
        json_pack("{s:{s:{s:s, s:s, s:O, s:o}}}", "snapshots", name, "label", label, "description",
                  config_text, "created", json_object_get(made, "created"), "names",
                  domain_names_of(domain_select_config(domain, false)));
    json_object_del(json_object_get(domain->labels, "snapshots"), name);
    if (json_object_update_recursive(domain->labels, labels) ||
        domain_save_labels(call, domain, NULL)) {
        snapshot_remove(HOME_OF(call, domain), name, &(struct error){0});
        return -EIO;
    }
    xdr_put_string(call->reply, label);
    return domain_reply(call, domain);
}

static int domain_snapshots_create(struct libvirt_call *call, struct domain *domain)
{
    const char *text = call->arguments[1].text;
    struct xml_node *root;
    int r = xml_tree_parse(text, strlen(text), &root, call->err);
    if (!r)
        r = domain_snapshots_check(call, domain, root) ?: domain_snapshots_take(call, domain, root);
    xml_tree_free(root);
    return r;
}

// The disks get the targets and the drives of that time, too. `note` may be NULL.
static int domain_snapshots_restore_names(struct libvirt_call *call, struct domain *domain,
                                          const json_t *snapshot, const char *note)
{
    json_t *names = json_object_get(snapshot, "names");
    json_object_update(json_object_get(domain->labels, "targets"),
                       json_object_get(names, "targets"));
    json_object_set(domain->labels, "drives", json_object_get(names, "drives"));
    if (note)
        domain_add_message(domain, note);
    return domain_save_labels(call, domain, NULL)
               ? error_prefix(call->err, "the domain was reverted, but its metadata wasn't saved")
               : 0;
}

static int domain_snapshots_restore(struct libvirt_call *call, struct domain *domain)
{
    const json_t *snapshot = domain_snapshots_find(call, domain_snapshots_read(call, domain));
    struct machine_snapshot request = {.dir = call->dir,
                                       .runtime_dir = call->runtime_dir,
                                       .machine = domain->machine,
                                       .name = json_field_text(snapshot, "name"),
                                       .with_hardware = true,
                                       .force = call->flags & REVERT_FORCE,
                                       .stays_paused = call->flags & REVERT_PAUSED,
                                       .will_boot = call->flags & (REVERT_RUNNING | REVERT_PAUSED)};
    const struct start_request start = {.runtime_dir = call->runtime_dir,
                                        .paused = request.stays_paused};
    json_auto_t *notes = json_array();
    if (snapshot && !(call->flags & REVERT_FORCE) &&
        saved_memory_find(call->runtime_dir, domain->machine) == SAVED_MEMORY_OWN_FILE)
        return libvirt_fail(
            call, LIBVIRT_REVERT_RISKY,
            "reverting would discard the domain's saved memory. Pass --force to continue");
    int r = snapshot ? machine_snapshot_restore(&request, notes, call->err) : -EINVAL;
    // The memory needs each read-only disk of its time, and virsh has no option --disks-only.
    const bool lacks_medium = r == -ENOMEDIUM;
    if (lacks_medium && !request.force)
        return libvirt_fail(call, LIBVIRT_REVERT_RISKY,
                            "cannot resume the guest: a CD or read-only disk used by the snapshot "
                            "is missing. Pass --force to revert the disks and boot instead");
    if (lacks_medium) {
        request.disks_only = request.will_boot = true;
        r = machine_snapshot_restore(&request, notes, call->err);
    }
    for (size_t i = 0; i < json_array_size(notes); i++)
        log_info("%s: %s", domain->machine, json_string_value(json_array_get(notes, i)));
    if (r == -EEXIST && !request.force)
        call->code = LIBVIRT_REVERT_RISKY;
    if (r < 0)
        return r;
    if (domain_snapshots_restore_names(call, domain, snapshot,
                                       lacks_medium
                                           ? "the guest was rebooted on revert because a read-only "
                                             "disk used by the snapshot is missing"
                                           : NULL))
        return -EIO;
    if (!request.will_boot)
        return 0;
    if (r == 0 && machine_spawn_saved(domain->machine, &start, call->err) != STATUS_OK) {
        error_prefix(call->err, "the disks were reverted, but the domain failed to start");
        return -EIO;
    }
    return machine_client_call(call->dir, domain->machine,
                               request.stays_paused ? "pause" : "resume", NULL, call->err);
}

static int domain_snapshots_revert(struct libvirt_call *call, struct domain *domain)
{
    int r = domain_snapshots_restore(call, domain);
    if (!r)
        vnc_port_renew(call, domain->machine);
    return r;
}

static int domain_snapshots_delete(struct libvirt_call *call, struct domain *domain)
{
    const json_t *list = domain_snapshots_read(call, domain),
                 *top = domain_snapshots_find(call, list);
    int r = top ? 0 : -EINVAL;
    for (size_t i = json_array_size(list); i-- > 0 && !r;) {
        const json_t *snapshot = json_array_get(list, i);
        if (snapshot == top ? !(call->flags & DELETE_ONLY_CHILDREN)
                            : call->flags && domain_snapshots_descends(list, snapshot, top,
                                                                       json_array_size(list)))
            r = snapshot_discard(HOME_OF(call, domain), json_field_text(snapshot, "name"),
                                 call->err);
    }
    saved_machine_collect_templates(call->runtime_dir);
    return r ? r : snapshot_merge(HOME_OF(call, domain), call->err);
}

#define LIST(form) .on_domain = domain_snapshots_list, .variant = (form), .flags = LIST_ALL_FLAGS
#define GET(what)  .on_domain = domain_snapshots_get, .variant = (what)

const struct libvirt_procedure libvirt_snapshot_procedures[] = {
    {185, "DomainSnapshotCreateXML", "Dsf", .on_domain = domain_snapshots_create, DOMAIN_EDITS,
     .flags = CREATE_DISKS_ONLY | CREATE_QUIESCE | CREATE_ATOMIC | CREATE_LIVE | CREATE_VALIDATE,
     .note = "external snapshots and `--disk-only` aren't supported"},
    {192, "DomainRevertToSnapshot", "Sf", .on_domain = domain_snapshots_revert, DOMAIN_EDITS,
     .flags = REVERT_RUNNING | REVERT_PAUSED | REVERT_FORCE,
     .note = "also restores the hardware configuration, and starts a new process"},
    {193, "DomainSnapshotDelete", "Sf", .on_domain = domain_snapshots_delete, DOMAIN_EDITS,
     .flags = DELETE_CHILDREN | DELETE_ONLY_CHILDREN},
    {274, "DomainListAllSnapshots", "Duf", LIST(AS_REFERENCES)},
    {188, "DomainSnapshotListNames", "Duf", LIST(AS_NAMES)},
    {187, "DomainSnapshotNum", "Df", LIST(AS_COUNT)},
    {275, "DomainSnapshotListAllChildren", "Suf", LIST(AS_REFERENCES)},
    {247, "DomainSnapshotListChildrenNames", "Suf", LIST(AS_NAMES)},
    {246, "DomainSnapshotNumChildren", "Sf", LIST(AS_COUNT)},
    {189, "DomainSnapshotLookupByName", "Dsf", GET(GET_ITSELF)},
    {244, "DomainSnapshotGetParent", "Sf", GET(GET_PARENT)},
    {271, "DomainSnapshotIsCurrent", "Sf", GET(GET_IS_CURRENT)},
    {272, "DomainSnapshotHasMetadata", "Sf", GET(GET_EXISTS)},
    {191, "DomainSnapshotCurrent", "Df", .on_domain = domain_snapshots_get_current},
    {190, "DomainHasCurrentSnapshot", "Df", .on_domain = domain_snapshots_get_current,
     .variant = GET_EXISTS},
    {186, "DomainSnapshotGetXMLDesc", "Sf", .on_domain = domain_snapshots_get_xml,
     .flags = XML_SECURE},
    {0},
};
