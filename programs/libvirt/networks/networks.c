#include "programs/libvirt/networks/networks.h"

#include <string.h>
#include <time.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/log.h"
#include "host/machines/peer_request.h"
#include "programs/libvirt/libvirtd_files.h"
#include "programs/libvirt/procedures.h"

enum { UPDATE_MODIFY = 1, UPDATE_DELETE, UPDATE_ADD_LAST, UPDATE_ADD_FIRST, SECTION_DHCP_HOST = 4 };

#define DEFAULT_BRIDGE "virbr0"

static const struct object_kind network_kind = {"network", LIBVIRT_NO_NETWORK};
static const struct network default_network = {
    .name = "default",
    .bridge = DEFAULT_BRIDGE,
    .own_bridge = true,
    .subnet = {.address = 192u << 24 | 168 << 16 | 122 << 8, .prefix = 24},
    .dhcp = true,
    .nat = true};

// ---- networks as objects (programs/libvirt/objects.h) ----

// An object is the network's notes, plus "active", and ferry's name as "own_name". A network that
// ferry's commands have made has no notes, and its name decides its UUID.
static json_t *virtual_network_describe(const char *name)
{
    char text[UUID_TEXT_SIZE];
    struct uuid uuid;
    uint32_t sum = 0;
    for (size_t at = 0; at < sizeof(uuid); at += sizeof(sum)) {
        sum = crc32c(sum, name, strlen(name));
        memcpy(uuid.bytes + at, &sum, sizeof(sum));
    }
    json_t *object =
        json_pack("{s:s, s:s, s:s, s:b, s:b, s:[]}", "name", name, "own_name", name, "uuid",
                  uuid_format(&uuid, text), "persistent", true, "autostart", true, "reserved");
    json_object_update_new(object, network_read_notes(name));
    return object;
}

json_t *virtual_network_name(const char *own_name)
{
    json_auto_t *object = virtual_network_describe(own_name);
    return json_string(json_field_text(object, "name"));
}

static int virtual_network_add(const char *name, void *all)
{
    json_auto_t *state = NULL;
    json_t *object = virtual_network_describe(name);
    network_inspect(name, &state, &(struct error){0});
    json_object_set(object, "active", json_boolean(json_field_flag(state, "up")));
    json_array_append_new(all, object);
    return 0;
}

// Returns a new array, or NULL with a message. A user without the right to networks has none.
static json_t *virtual_network_list(struct libvirt_call *call, bool with_default)
{
    json_auto_t *all = json_array();
    int r = network_list(virtual_network_add, all, call->err);
    if (!r && with_default && !json_list_find(all, "name", default_network.name))
        virtual_network_add(default_network.name, all);
    return r && r != -EPERM ? NULL : json_incref(all);
}

// Gives the network `opaque` the name of the network that has its bridge.
static int virtual_network_match_bridge(const char *name, void *opaque)
{
    struct network *wanted = opaque, network;
    if (network_read(&network, name, &(struct error){0}) != 0 ||
        strcmp(network.bridge, wanted->bridge) != 0)
        return 0;
    strcpy(wanted->name, network.name);
    return 1;
}

static bool virtual_network_has_bridge(const char *bridge)
{
    struct network wanted = {0};
    snprintf(wanted.bridge, sizeof(wanted.bridge), "%s", bridge);
    return network_list(virtual_network_match_bridge, &wanted, &(struct error){0}) > 0;
}

// If libvirtd runs the network that clients call `name`, `network` joins its bridge instead of
// making one. Returns whether it does.
static bool virtual_network_join_libvirtd(const char *name, struct network *network)
{
    char path[PATH_MAX];
    struct network present;
    const bool is_default =
        strcmp(name, default_network.name) == 0 && strcmp(network->bridge, DEFAULT_BRIDGE) == 0;
    const bool has_joined = network_read(&present, network->name, &(struct error){0}) == 0 &&
                            !present.own_bridge && strcmp(present.bridge, network->bridge) == 0;
    libvirtd_path(path, LIBVIRTD_DEFINITIONS, "networks/%s.xml", name);
    if (!network->own_bridge || !if_nametoindex(network->bridge) ||
        (!is_default && access(path, F_OK) != 0) ||
        (!has_joined && virtual_network_has_bridge(network->bridge)))
        return false;
    network->own_bridge = network->dhcp = network->nat = false;
    network->subnet = (struct subnet){0};
    return true;
}

// Returns the settings that `default` would get now.
static struct network virtual_network_plan_default(void)
{
    struct network network = default_network;
    if (virtual_network_has_bridge(DEFAULT_BRIDGE))
        snprintf(network.bridge, sizeof(network.bridge), "br-%s", default_network.name);
    virtual_network_join_libvirtd(default_network.name, &network);
    return network;
}

static int virtual_network_read(struct libvirt_call *call, const json_t *object,
                                struct network *network)
{
    const char *name = json_field_text(object, "own_name");
    int r = network_read(network, name, call->err);
    if (r != -ENOENT || strcmp(name, default_network.name) != 0)
        return r;
    *network = virtual_network_plan_default();
    return 0;
}

static int virtual_network_save(struct libvirt_call *call, json_t *object)
{
    json_auto_t *notes = json_copy(object);
    json_object_del(notes, "active");
    json_object_del(notes, "own_name");
    return network_write_notes(json_field_text(object, "own_name"), notes, call->err);
}

static int virtual_network_mark(const char *name, struct error *err)
{
    json_auto_t *notes = json_pack("{s:b}", NETWORK_NOTE_OF_LIBVIRT, true);
    return network_write_notes(name, notes, err);
}

int virtual_network_provide_default(struct error *err)
{
    struct network network;
    if (network_read(&network, default_network.name, &(struct error){0}) == 0)
        return 0;
    network = virtual_network_plan_default();
    int r = network_define(&network, false, err);
    if (r == -EADDRINUSE) { // this host may be a guest of libvirt itself
        network.subnet = (struct subnet){0};
        r = network_define(&network, false, err);
    }
    if (r == -EEXIST && network_read(&network, default_network.name, &(struct error){0}) == 0)
        return 0; // another client was faster
    return r ? r : virtual_network_mark(network.name, err);
}

bool virtual_network_is_default(const char *name)
{
    return strcmp(name, default_network.name) == 0 || strcmp(name, DEFAULT_BRIDGE) == 0;
}

bool virtual_network_is_libvirts(const char *own_name)
{
    struct network network;
    return network_read(&network, own_name, &(struct error){0}) == -ENOENT ||
           peer_request_is_libvirts_network(own_name);
}

int virtual_network_of_bridge(const char *bridge, char own_name[NETWORK_NAME_LIMIT + 1],
                              struct error *err)
{
    struct network network = {0};
    const bool is_default = strcmp(bridge, DEFAULT_BRIDGE) == 0;
    const bool fits = snprintf(network.bridge, sizeof(network.bridge), "%s", bridge) < IFNAMSIZ;
    int r = fits ? network_list(virtual_network_match_bridge, &network, err) : 0;
    if (!own_name && (r || is_default || if_nametoindex(bridge)))
        return 0;
    if (r == 0 && is_default)
        r = virtual_network_provide_default(err)
                ?: network_list(virtual_network_match_bridge, &network, err);
    if (!own_name || (r == 0 && !if_nametoindex(bridge)))
        return error_set(err, ENODEV, "bridge '%.40s' not found on this host. Create it first",
                         bridge);
    if (r == 0) {
        network_xml_derive_name(bridge, network.name);
        r = network_create(&network, err) ?: virtual_network_mark(network.name, err);
    }
    if (r < 0)
        return error_prefix(
            err, "cannot create a network for bridge '%s' (ferry net create NAME --bridge)",
            bridge);
    strcpy(own_name, network.name);
    return 0;
}

// ---- procedures on one network ----

static int virtual_network_dump(struct libvirt_call *call, json_t *object)
{
    struct network network;
    return virtual_network_read(call, object, &network)
               ?: network_xml_reply(call, object, &network);
}

static int virtual_network_get_bridge(struct libvirt_call *call, json_t *object)
{
    struct network network;
    return virtual_network_read(call, object, &network) ?: libvirt_reply_text(call, network.bridge);
}

static int virtual_network_get_leases(struct libvirt_call *call, json_t *object)
{
    const char *wanted = call->arguments[1].text;
    struct network network;
    int r = virtual_network_read(call, object, &network);
    if (r)
        return r;
    json_auto_t *leases = network_list_leases(network.name);
    struct xdr_list list = xdr_list_begin(call->reply);
    uint32_t count = 0;
    const json_t *lease;
    size_t i;
    json_array_foreach (leases, i, lease) {
        if (json_field_number(lease, "expires") < (uint64_t)time(NULL) ||
            (wanted && strcasecmp(wanted, json_field_text(lease, "mac")) != 0))
            continue;
        count++;
        if (!call->arguments[2].number)
            continue;
        xdr_list_add(&list);
        xdr_put_string(call->reply, network.bridge);
        xdr_put_u64(call->reply, json_field_number(lease, "expires"));
        xdr_put_u32(call->reply, 0); // IPv4
        xdr_put_optional(call->reply, json_field_text(lease, "mac"));
        xdr_put_optional(call->reply, NULL); // the IAID of DHCPv6
        xdr_put_string(call->reply, json_field_text(lease, "ip"));
        xdr_put_u32(call->reply, network.subnet.prefix);
        xdr_put_optional(call->reply, json_string_value(json_object_get(lease, "host")));
        xdr_put_optional(call->reply, NULL); // the client ID, which ferry's DHCP server ignores
    }
    return libvirt_reply_u32(call, count);
}

static int virtual_network_start(struct libvirt_call *call, json_t *object)
{
    return object_check_active(call, &network_kind, object, false)
               ?: network_up(json_field_text(object, "own_name"), call->err);
}

static int virtual_network_stop(struct libvirt_call *call, json_t *object)
{
    int (*stop)(const char *, struct error *) =
        json_field_flag(object, "persistent") ? network_down : network_remove;
    return object_check_active(call, &network_kind, object, true)
               ?: stop(json_field_text(object, "own_name"), call->err);
}

static int virtual_network_undefine(struct libvirt_call *call, json_t *object)
{
    if (!json_field_flag(object, "active"))
        return network_remove(json_field_text(object, "own_name"), call->err);
    json_object_set(object, "persistent", json_false());
    json_object_set(object, "autostart", json_false());
    return virtual_network_save(call, object);
}

static int virtual_network_set_autostart(struct libvirt_call *call, json_t *object)
{
    if (!json_field_flag(object, "persistent"))
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "the network is transient: define it first");
    json_object_set(object, "autostart", json_boolean(call->arguments[1].number));
    return virtual_network_save(call, object);
}

// Removes the reserved address that has the first of these attributes which `host` has.
static int virtual_network_release(struct libvirt_call *call, json_t *reserved,
                                   const struct xml_node *host)
{
    const struct xml_node *key = xml_find(host, "@mac") ?: xml_find(host, "@ip") ?: xml_find(host, "@name");
    for (size_t i = 0; key && i < json_array_size(reserved); i++)
        if (strcasecmp(json_field_text(json_array_get(reserved, i), key->name + 1), key->text) == 0)
            return json_array_remove(reserved, i);
    return libvirt_fail(call, LIBVIRT_WRONG_STATE, "no matching <host> entry in the network");
}

static int virtual_network_update(struct libvirt_call *call, json_t *object)
{
    // Clients send the command and the section in either order, depending on their version.
    const uint64_t first = call->arguments[1].number, second = call->arguments[2].number;
    const uint64_t command = first == SECTION_DHCP_HOST    ? second
                             : second == SECTION_DHCP_HOST ? first
                                                           : 0;
    const char *text = call->arguments[4].text;
    json_t *reserved = json_object_get(object, "reserved");
    auto_object_xml struct xml_node *host = NULL;
    struct network network;
    int r = virtual_network_read(call, object, &network)
                ?: xml_tree_parse(text, strlen(text), &host, call->err);
    if (r)
        return r;
    if (!command || command > UPDATE_ADD_FIRST || !xml_is_at(host, "host"))
        return libvirt_fail(call, LIBVIRT_NOT_SUPPORTED,
                            "only the ip-dhcp-host section can be updated");
    if (command == UPDATE_MODIFY || command == UPDATE_DELETE)
        r = virtual_network_release(call, reserved, host);
    if (!r && command != UPDATE_DELETE)
        r = network_xml_read_host(call, host, &network, reserved)
                ?: xml_check_rest(call, host, NULL);
    return r ?: virtual_network_save(call, object);
}

static int virtual_network_check_own(struct libvirt_call *call, const char *name)
{
    struct network network;
    return network_read(&network, name, NULL) == 0 && network.cluster.id
               ? libvirt_fail(call, LIBVIRT_DENIED,
                              "network '%s' is managed by the cluster. Use `ferry net` instead",
                              name)
               : 0;
}

static int virtual_network_run(struct libvirt_call *call)
{
    auto_close int lock = call->procedure->changes ? objects_lock(call) : -1;
    if (call->procedure->changes && lock < 0)
        return lock;
    json_auto_t *all = virtual_network_list(call, true);
    json_t *object = all ? objects_find_argument(call, &network_kind, all) : NULL;
    const char *name = json_field_text(object, "own_name");
    if (!object || (call->procedure->changes && virtual_network_check_own(call, name)))
        return -call->err->code;
    if (call->procedure->changes && strcmp(name, default_network.name) == 0) {
        if (virtual_network_provide_default(call->err))
            return -call->err->code;
        json_object_update_missing_new(object, network_read_notes(name));
    }
    return call->procedure->on_object(call, object);
}

// ---- procedures on all networks ----

// Starts a defined network from its XML. A network has one description, so the XML must fit that.
static int virtual_network_start_defined(struct libvirt_call *call, json_t *object,
                                         const struct network *wanted, const json_t *reserved,
                                         json_t *range)
{
    struct network saved;
    int r = virtual_network_read(call, object, &saved);
    if (r)
        return r;
    const bool bridge_fits = !*wanted->bridge || strcmp(wanted->bridge, saved.bridge) == 0;
    const bool subnet_fits =
        !wanted->subnet.prefix || (wanted->subnet.prefix == saved.subnet.prefix &&
                                   wanted->subnet.address == saved.subnet.address);
    json_auto_t *saved_range =
        network_xml_complete_range(json_object_get(object, "range"), &saved.subnet);
    const bool range_fits = !range || json_equal(range, saved_range);
    if (!range_fits || !bridge_fits || !subnet_fits || wanted->own_bridge != saved.own_bridge ||
        wanted->nat != saved.nat || wanted->dhcp != saved.dhcp ||
        !json_equal(reserved, json_object_get(object, "reserved")))
        return libvirt_fail(
            call, LIBVIRT_WRONG_STATE,
            "network '%s' is already defined with different settings. Use net-define and net-start",
            json_field_text(object, "name"));
    return virtual_network_start(call, object) ?: object_reply(call, object);
}

// The variant says whether the network is started instead of defined.
static int virtual_network_define(struct libvirt_call *call)
{
    const bool starts = call->procedure->variant;
    auto_object_xml struct xml_node *root = object_parse(call, call->arguments[0].text, "network");
    auto_close int lock = root ? objects_lock(call) : -1;
    json_auto_t *all = lock >= 0 ? virtual_network_list(call, false) : NULL;
    json_auto_t *object = all ? objects_define(call, &network_kind, all, root) : NULL;
    json_auto_t *reserved = json_array(), *dropped = json_array(), *changed = json_array();
    const struct xml_notes notes = {.dropped = dropped, .changed = changed};
    const bool exists = json_object_get(object, "own_name");
    struct network network;
    if (!object || network_xml_read(call, root, &network, reserved, &notes) ||
        virtual_network_check_own(call, network.name))
        return -call->err->code;
    network.dhcp |= network.nat && !network.subnet.prefix; // ferry chooses a subnet then
    if (virtual_network_join_libvirtd(xml_text(root, "name"), &network)) {
        log_info(
            "network %s: using libvirtd's bridge %s, along with its DHCP server and firewall rules",
            network.name, network.bridge);
        json_array_clear(reserved);
    }
    json_auto_t *range = network.dhcp ? network_xml_get_range(root) : NULL;
    if (exists && starts)
        return virtual_network_start_defined(call, object, &network, reserved, range);
    int r = network_define(&network, exists, call->err);
    if (r)
        return r;
    json_object_update_new(object, json_pack("{s:s, s:O, s:b, s:b}", "own_name", network.name,
                                             "reserved", reserved, "persistent", !starts,
                                             "autostart", json_field_flag(object, "autostart")));
    if (range)
        json_object_set(object, "range", range);
    else
        json_object_del(object, "range");
    if (!exists)
        json_object_set(object, NETWORK_NOTE_OF_LIBVIRT, json_true());
    for (size_t i = 0; i < json_array_size(dropped); i++)
        log_info("network %s: dropped: %s", network.name,
                 json_string_value(json_array_get(dropped, i)));
    for (size_t i = 0; i < json_array_size(changed); i++)
        log_warning("network %s: %s", network.name, json_string_value(json_array_get(changed, i)));
    r = virtual_network_save(call, object);
    if (!r && starts)
        r = network_up(network.name, call->err);
    if (r && !exists)
        network_remove(network.name, &(struct error){0});
    return r ?: object_reply(call, object);
}

static int virtual_network_query(struct libvirt_call *call)
{
    json_auto_t *all = virtual_network_list(call, true);
    return all ? objects_answer(call, &network_kind, all) : -call->err->code;
}

#define NETWORK_QUERY(query)    .run = virtual_network_query, .variant = (query)
#define NETWORK_READS(function) .run = virtual_network_run, .on_object = (function)
#define NETWORK_EDITS(function) NETWORK_READS(function), .changes = true, .slow = true
#define NETWORK_DEFINES         .run = virtual_network_define, .changes = true, .slow = true

const struct libvirt_procedure libvirt_network_procedures[] = {
    {283, "ConnectListAllNetworks", "uf", NETWORK_QUERY(OBJECTS_LIST), .flags = OBJECTS_LIST_FLAGS,
     .note = "`default` is always listed"},
    {52, "ConnectNumOfNetworks", "", NETWORK_QUERY(OBJECTS_COUNT_ACTIVE)},
    {38, "ConnectListNetworks", "u", NETWORK_QUERY(OBJECTS_NAME_ACTIVE)},
    {50, "ConnectNumOfDefinedNetworks", "", NETWORK_QUERY(OBJECTS_COUNT_INACTIVE)},
    {36, "ConnectListDefinedNetworks", "u", NETWORK_QUERY(OBJECTS_NAME_INACTIVE)},
    {46, "NetworkLookupByName", "s", NETWORK_QUERY(OBJECT_BY_NAME)},
    {47, "NetworkLookupByUUID", "U", NETWORK_QUERY(OBJECT_BY_UUID)},
    {152, "NetworkIsActive", "N", NETWORK_QUERY(OBJECT_IS_ACTIVE)},
    {153, "NetworkIsPersistent", "N", NETWORK_QUERY(OBJECT_IS_PERSISTENT)},
    {44, "NetworkGetAutostart", "N", NETWORK_QUERY(OBJECT_HAS_AUTOSTART)},
    {43, "NetworkGetXMLDesc", "Nf", NETWORK_READS(virtual_network_dump), .flags = 1},
    {45, "NetworkGetBridgeName", "N", NETWORK_READS(virtual_network_get_bridge)},
    {341, "NetworkGetDHCPLeases", "Nouf", NETWORK_READS(virtual_network_get_leases)},
    {41, "NetworkDefineXML", "s", NETWORK_DEFINES,
     .note = "at most one DHCP range; if libvirtd is already running the network, ferry joins it"},
    {432, "NetworkDefineXMLFlags", "sf", NETWORK_DEFINES, .flags = 1},
    {40, "NetworkCreateXML", "s", NETWORK_DEFINES, .variant = true},
    {39, "NetworkCreate", "N", NETWORK_EDITS(virtual_network_start)},
    {48, "NetworkSetAutostart", "Nu", NETWORK_EDITS(virtual_network_set_autostart),
     .note = "stored but has no effect: networks start on demand"},
    {291, "NetworkUpdate", "Nuuusf", NETWORK_EDITS(virtual_network_update), .flags = 3,
     .note = "only ip-dhcp-host; always saved, and applied at the domain's next start"},
    {42, "NetworkDestroy", "N", NETWORK_EDITS(virtual_network_stop),
     .note = "fails while a machine is connected"},
    {49, "NetworkUndefine", "N", NETWORK_EDITS(virtual_network_undefine)},
    {0},
};
