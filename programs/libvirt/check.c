#include "programs/libvirt/check.h"

#include <fcntl.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/directory_names.h"
#include "programs/libvirt/domains/variables.h"
#include "programs/libvirt/libvirtd_files.h"
#include "programs/libvirt/networks/networks.h"
#include "vmm/cpu/cpu_model.h"

enum { FILE_LIMIT = 1 << 20 };

// Adds the call's error to `refused` if `result` is one. Returns `result`.
static int check_note(struct libvirt_call *call, json_t *refused, int result)
{
    if (result)
        xml_note(refused, "%s", call->err->message);
    return result;
}

// ---- domains ----

// QEMU may be using the files, so nothing is locked.
static int check_disk(struct libvirt_call *call, const struct disk_config *disk)
{
    auto_chain struct qcow2_chain chain = {0};
    struct disk_config for_reading = *disk;
    for_reading.read_only = true;
    if (*disk->path == '/' && access(disk->path, disk->read_only ? R_OK : R_OK | W_OK) != 0)
        return error_set(call->err, errno, "cannot open disk '%s': %m. Check its <source> element",
                         disk->path);
    return disk->is_qcow2 ? qcow2_chain_open(&chain, &for_reading, false, call->err) : 0;
}

static void check_disks(struct libvirt_call *call, struct domain_xml *xml)
{
    const struct machine_config *config = &xml->described.config;
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        auto_config struct machine_config one = {0};
        int r = machine_config_append_disk(&one, disk, disk->number, call->err)
                    ?: storage_resolve_disks(call, &one, xml->sources, json_object_get(xml->labels, "messages"))
                    ?: storage_complete_disks(call, &one, 0) ?: check_disk(call, &one.disks[0]);
        check_note(call, xml->refused, r);
    }
}

static void check_nics(struct libvirt_call *call, struct domain_xml *xml, json_t *missing_bridges)
{
    const struct machine_config *config = &xml->described.config;
    for (const struct net_config *nic = config->nets; nic < config->nets + config->net_count;
         nic++) {
        char name[NETWORK_NAME_LIMIT + 1];
        struct network network;
        if (nic->kind != NET_NAMED || virtual_network_is_default(nic->interface))
            continue;
        if (xml->is_bridge[nic->number])
            check_note(call, missing_bridges,
                       virtual_network_of_bridge(nic->interface, NULL, call->err));
        else if (network_read(&network, network_xml_derive_name(nic->interface, name), NULL))
            domain_xml_add_message(xml, "network '%s' must be defined in ferry first",
                                   nic->interface);
    }
}

// What libvirtd keeps beside the XML.
static void check_state(struct libvirt_call *call, struct domain_xml *xml, const char *name)
{
    char path[PATH_MAX];
    auto_free char **snapshots =
        directory_names(AT_FDCWD, libvirtd_path(path, LIBVIRTD_STATE, "snapshot/%s", name));
    if (snapshots && *snapshots)
        domain_xml_add_message(xml, "existing libvirt snapshots remain in the disk files, but "
                                    "ferry can't list or revert to them");
    if (access(libvirtd_path(path, LIBVIRTD_DEFINITIONS, "autostart/%s.xml", name), F_OK) == 0)
        domain_xml_add_message(
            xml, "the domain is set to autostart in libvirtd. Disable autostart first");
    if (access(libvirtd_path(path, LIBVIRTD_STATE, "save/%s.save", name), F_OK) == 0)
        xml_note(xml->refused, "the domain has a QEMU managed save image, which ferry can't read. "
                               "Start the domain with libvirtd, then shut it down");
}

// Adds the obstacles that depend on this host to xml->refused.
static void check_host(struct libvirt_call *call, struct domain_xml *xml, json_t *missing_bridges)
{
    struct machine_config *config = &xml->described.config;
    struct cpu_model model;
    struct domain domain = {.uuid = config->uuid};
    snprintf(domain.name, sizeof(domain.name), "%s", json_field_text(xml->labels, "name"));
    domain_derive_name(domain.name, true, domain.machine);
    check_note(call, xml->refused, cpu_model_parse(config->cpu_model, &model, call->err));
    check_note(call, xml->refused, variables_choose(call, &domain, xml, config));
    check_disks(call, xml);
    check_nics(call, xml, missing_bridges);
}

int libvirt_reject_domain(struct libvirt_call *call, const char *text)
{
    auto_domain_xml struct domain_xml xml = {0};
    struct libvirt_call check = {.runtime_dir = call->runtime_dir, .err = &(struct error){0}};
    domain_xml_read(&check, text, &xml);
    if (json_array_append(call->values, xml.refused) == 0) { // fails if the XML is malformed
        call->obstacles = xml.refused;
        xml_note(xml.refused, "%s", call->err->message);
        check_host(&check, &xml, xml.refused);
    }
    return -EINVAL;
}

static void check_domain(struct libvirt_call *call, const char *text, json_t *report)
{
    auto_domain_xml struct domain_xml xml = {0};
    const int r = domain_xml_read(call, text, &xml);
    if (!json_array_size(xml.refused) && check_note(call, json_object_get(report, "refused"), r))
        return;
    check_host(call, &xml, json_object_get(xml.labels, "messages"));
    check_state(call, &xml, json_field_text(report, "name"));
    json_array_extend(json_object_get(report, "refused"), xml.refused);
    json_array_extend(json_object_get(report, "changed"), json_object_get(xml.labels, "messages"));
    json_array_extend(json_object_get(report, "dropped"), xml.dropped);
}

// ---- files ----

// Without a range, libvirt only gives out the reserved addresses.
static void check_dhcp_range(const struct subnet *subnet, json_t *report)
{
    json_auto_t *range = network_xml_complete_range(NULL, subnet);
    json_array_append_new(
        json_object_get(report, "changed"),
        json_sprintf(
            "the DHCP range is %s to %s. Reserve any static addresses in that range with <host>",
            json_field_text(range, "start"), json_field_text(range, "end")));
}

static void check_network(struct libvirt_call *call, const struct xml_node *root, json_t *report)
{
    json_auto_t *reserved = json_array();
    struct network network;
    const struct xml_notes notes = {.dropped = json_object_get(report, "dropped"),
                                    .changed = json_object_get(report, "changed"),
                                    .refused = json_object_get(report, "refused")};
    const int r = network_xml_read(call, root, &network, reserved, &notes);
    check_note(call, notes.refused, r);
    if (!r && network.dhcp && !xml_find(root, "ip/dhcp/range"))
        check_dhcp_range(&network.subnet, report);
}

static int check_file(struct libvirt_call *call, const char *path, json_t *reports)
{
    auto_close int fd = open(path, O_RDONLY | O_CLOEXEC);
    auto_object_xml struct xml_node *root = NULL;
    auto_free char *text = NULL;
    int r = fd < 0 ? -errno : bounded_read(fd, FILE_LIMIT, &text, NULL);
    if (r)
        return error_set_errno(call->err, -r, "cannot read '%s'", path);
    const char *document = text + strspn(text, " \t\r\n");
    if (xml_tree_parse(document, strlen(document), &root, call->err))
        return error_prefix(call->err, "%s", path);
    const bool is_network = xml_is_at(root, "network");
    json_t *report = json_pack("{s:s, s:s, s:s, s:[], s:[], s:[]}", "file", path, "kind",
                               is_network ? "network" : "domain", "name", xml_text(root, "name"),
                               "refused", "changed", "dropped");
    if (json_array_append_new(reports, report) != 0)
        return error_set(call->err, EINVAL, "path '%s' isn't valid UTF-8", path);
    if (is_network)
        check_network(call, root, report);
    else
        check_domain(call, document, report);
    return 0;
}

static int check_path(struct libvirt_call *call, const char *path, json_t *reports)
{
    auto_free char **names = directory_names(AT_FDCWD, path);
    int r = names ? 0 : check_file(call, path, reports);
    for (char **name = names; name && *name && !r; name++) {
        char file[2 * PATH_MAX];
        snprintf(file, sizeof(file), "%s/%s", path, *name);
        if (strcmp(strrchr(*name, '.') ?: "", ".xml") == 0)
            r = check_file(call, file, reports);
    }
    return r;
}

json_t *libvirt_check(const char *runtime_dir, char *const *paths, struct error *err)
{
    struct libvirt_call call = {.runtime_dir = runtime_dir, .err = err};
    json_auto_t *reports = json_array();
    char domains[PATH_MAX], networks[PATH_MAX];
    int r = 0;
    libvirtd_path(networks, LIBVIRTD_DEFINITIONS, "networks");
    snprintf(domains, sizeof(domains), "%.*s", (int)(basename(networks) - networks) - 1, networks);
    if (!*paths && check_path(&call, domains, reports))
        r = error_prefix(
            err, "cannot check libvirtd's definitions (the default if no files are specified)");
    if (!*paths && !r && access(networks, F_OK) == 0)
        r = check_path(&call, networks, reports);
    for (; *paths && !r; paths++)
        r = check_path(&call, *paths, reports);
    if (r)
        return NULL;
    *err = (struct error){0};
    return json_incref(reports);
}
