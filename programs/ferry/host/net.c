// ferry net: named networks
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/machines/saved_machine.h"
#include "host/networks/network_check.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/cluster_net.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

enum { VXLAN_LIMIT = (1 << 24) - 1 };

struct net_options {
    struct common_options common;
    struct network network;
    uint64_t vxlan;
    bool no_dhcp;
    // For a cluster's network.
    bool in_cluster, no_encryption;
    const char *tenant, *uplink;
    uint64_t vlan, mtu;
    // For `up` and `rm`: the action for each network, and the network's state afterwards.
    int (*each)(const struct common_options *common, const char *name, struct error *err);
    const char *state;
};

static int net_fail(const struct subcommand *command, const struct error *err)
{
    command_fail(command, err);
    return err->code == EINVAL || error_is(err, "invalid-params") ? STATUS_USAGE : STATUS_FAILED;
}

// Whether a call has failed only because this host has no ferryd, or one without networks.
static bool net_has_no_cluster(const struct common_options *common, const struct error *err)
{
    return !cluster_access_is_elsewhere(common) &&
           ((err->code == ENOENT && !err->answer) || error_is(err, "unknown-method"));
}

// Whether the name surely means a network of this host alone.
static bool net_is_of_host(const struct common_options *common, const char *name)
{
    struct network network;
    return cluster_access_is_none(common) ||
           (network_read(&network, name, NULL) == 0 && !network.cluster.id &&
            !cluster_access_is_chosen(common));
}

// Calls a method for a network of the cluster. Returns 1 if this host's network is meant instead.
static int net_call_cluster(const struct common_options *common, const char *method,
                            const char *name, json_t **result, struct error *err)
{
    struct network network;
    const int unread = network_read(&network, name, NULL);
    if (net_is_of_host(common, name))
        return 1;
    int r = daemon_call(common, method, json_pack("{s:s}", "network", name), result, err);
    return r && unread && net_has_no_cluster(common, err) ? 1 : r;
}

// Returns a new array with what is wrong with a network of this host.
static json_t *net_list_differences(const json_t *all, const char *name)
{
    json_t *differences = json_array(), *difference;
    size_t i;
    json_array_foreach (all, i, difference) {
        if (strcmp(output_text_of(difference, "network"), name) == 0)
            json_array_append(differences, difference);
    }
    return differences;
}

static void net_print_differences(FILE *out, const char *name, const json_t *differences)
{
    const json_t *difference;
    size_t i;
    json_array_foreach (differences, i, difference) {
        fprintf(out, "%snetwork '%s': %s\n", out == stderr ? "warning: " : "", name,
                output_text_of(difference, "text"));
        if (*output_text_of(difference, "action"))
            fprintf(out, "    %s\n", output_text_of(difference, "action"));
    }
}

// After a change, tries whether the network works.
static void net_warn(const char *name)
{
    json_auto_t *differences = json_array();
    network_check(name, NETWORK_LOCK_WAIT, differences, &(struct error){0});
    net_print_differences(stderr, name, differences);
}

static const struct option_spec plain_options[] = {OPTIONS_FORMAT, {0}};

// ---- create ----

static int set_subnet(void *values, const char *text, struct error *err)
{
    return subnet_parse(text, &((struct net_options *)values)->network.subnet, err);
}

static int set_bridge(void *values, const char *text, struct error *err)
{
    struct network *network = &((struct net_options *)values)->network;
    if (!*text || strlen(text) >= sizeof(network->bridge) || strpbrk(text, "/ \t\n\""))
        return error_set(err, EINVAL, "invalid network interface name '%s'", text);
    snprintf(network->bridge, sizeof(network->bridge), "%s", text);
    return 0;
}

static int add_peers(void *values, const char *text, struct error *err)
{
    struct network *network = &((struct net_options *)values)->network;
    while (*text) {
        size_t length = strcspn(text, ",");
        if (!length || length >= NETWORK_PEER_SIZE || *text == '-')
            return error_set(err, EINVAL, "invalid peer '%s': expected a hostname or address",
                             text);
        if (network->peer_count == NETWORK_PEERS_LIMIT)
            return error_set(err, EINVAL, "too many peers (maximum: %d)", NETWORK_PEERS_LIMIT);
        snprintf(network->peers[network->peer_count++], NETWORK_PEER_SIZE, "%.*s", (int)length,
                 text);
        text += length + (text[length] == ',');
    }
    return 0;
}

static const struct option_spec create_options[] = {
    CALL_OPTION("subnet", "A.B.C.D/N", set_subnet, "Address range (default: an unused subnet)"),
    CALL_OPTION("bridge", "NAME", set_bridge,
                "Use an existing bridge without modifying it, and serve DHCP on it if --subnet is "
                "set (default: create a bridge)"),
    FLAG_OPTION("nat", struct net_options, network.nat,
                "Enable NAT so that machines can reach anything this host can"),
    FLAG_OPTION("no-dhcp", struct net_options, no_dhcp, "Disable DHCP and DNS"),
    NUMBER_OPTION(
        "vxlan", "ID", struct net_options, vxlan,
        "Link to networks with the same ID (1 to 16777215) on other hosts, without a cluster",
        .min = 1, .max = VXLAN_LIMIT),
    CALL_OPTION("peers", "HOST[,HOST]...", add_peers,
                "Other hosts to link to with --vxlan (repeatable)"),
    FLAG_OPTION("cluster", struct net_options, in_cluster,
                "Create the network on every host in the cluster"),
    TEXT_OPTION("tenant", "TENANT", struct net_options, tenant,
                "Restrict the network to this tenant's machines and isolate them from the hosts "
                "(requires --cluster)"),
    FLAG_OPTION("no-encryption", struct net_options, no_encryption,
                "Don't use WireGuard for traffic between hosts (requires --cluster)"),
    TEXT_OPTION("uplink", "INTERFACE", struct net_options, uplink,
                "Connect machines to your own network through this interface on each host "
                "(requires --cluster)"),
    NUMBER_OPTION("vlan", "ID", struct net_options, vlan, "VLAN to use on the --uplink interface",
                  .min = 1, .max = 4094),
    NUMBER_OPTION("mtu", "BYTES", struct net_options, mtu,
                  "Guest MTU; requires --cluster (default: the largest that fits, up to 1500)",
                  .min = 576, .max = 9000),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static int net_create_in_cluster(const struct subcommand *command, struct net_options *o,
                                 struct error *err)
{
    const struct network *network = &o->network;
    const char *name = o->common.arguments[0];
    char subnet[SUBNET_TEXT_SIZE];
    if (o->vxlan || network->peer_count || network->bridge[0])
        return options_usage_error(command,
                                   "--vxlan, --peers and --bridge cannot be used with --cluster. "
                                   "Cluster hosts connect automatically or through --uplink");
    o->common.cluster = getenv("FERRY_CLUSTER");
    o->common.certificates = getenv("FERRY_CERTIFICATES");
    json_t *params =
        json_pack("{s:s, s:s*, s:s*, s:s*, s:b, s:b, s:b}", "network", name, "tenant", o->tenant,
                  "uplink", o->uplink, "subnet",
                  network->subnet.prefix ? subnet_format(&network->subnet, subnet) : NULL, "nat",
                  network->nat, "no_dhcp", o->no_dhcp, "no_encryption", o->no_encryption);
    if (o->vlan)
        json_object_set_new(params, "vlan", json_integer((json_int_t)o->vlan));
    if (o->mtu)
        json_object_set_new(params, "mtu", json_integer((json_int_t)o->mtu));
    if (cluster_net_create(&o->common, params, err))
        return net_fail(command, err);
    output_name(name, "up", o->common.format);
    return STATUS_OK;
}

// On a host of a cluster, a network of its own must not stand in for one of the cluster.
static int net_check_beside_cluster(const struct net_options *o, struct error *err)
{
    const char *name = o->common.arguments[0];
    json_auto_t *answer = daemon_call_briefly(&o->common, "network.list");
    if (json_list_find(json_object_get(answer, "networks"), "name", name))
        return error_set(err, EEXIST, "network '%s' already exists in the cluster", name);
    if (answer && o->vxlan)
        fprintf(stderr, "note: consider --cluster instead of --vxlan and --peers. Cluster networks "
                        "are encrypted and don't depend on a single host\n");
    return 0;
}

static int cli_net_create(const struct subcommand *command, void *values, struct error *err)
{
    struct net_options *o = values;
    struct network *network = &o->network;
    const char *name = o->common.arguments[0];
    if (!network_name_is_valid(name))
        return options_usage_error(
            command,
            "invalid network name '%s': use up to %d lowercase letters, digits or hyphens, and "
            "avoid reserved words such as 'user' and 'none'",
            name, NETWORK_NAME_LIMIT);
    if (o->in_cluster)
        return net_create_in_cluster(command, o, err);
    if (o->tenant || o->uplink || o->vlan || o->mtu || o->no_encryption)
        return options_usage_error(
            command, "--tenant, --uplink, --vlan, --mtu and --no-encryption require --cluster");
    if (!o->vxlan != !network->peer_count)
        return options_usage_error(command, "--vxlan and --peers must be used together");
    snprintf(network->name, sizeof(network->name), "%s", name);
    network->vxlan = (uint32_t)o->vxlan;
    network->dhcp = !o->no_dhcp;
    if (net_check_beside_cluster(o, err) != 0 || network_create(network, err) != 0)
        return net_fail(command, err);
    net_warn(network->name);
    output_name(network->name, "up", o->common.format);
    return STATUS_OK;
}

static const struct subcommand net_create = {
    .name = "net create",
    .arguments = "NAME",
    .summary = "Create a network where machines reach each other by name",
    .details = "To connect a machine, pass --net NAME to `ferry run` or `ferry vm create`. With "
               "--vxlan, only one host should serve DHCP, so use --no-dhcp on the others.",
    .examples = "# Create a network with internet access\n"
                "ferry net create lan --nat\n"
                "# Create a network that spans the cluster\n"
                "ferry net create shop --cluster --nat\n",
    .options = create_options,
    OPTION_VALUES(struct net_options),
    .act = cli_net_create,
};

// ---- ls and inspect ----

static int add_to_list(const char *name, void *opaque)
{
    struct error err = {0};
    json_auto_t *object = NULL;
    int r = network_inspect(name, &object, &err);
    // The cluster has listed its own networks, unless it doesn't answer.
    if (!r && !(json_object_get(object, "cluster") && json_list_find(opaque, "name", name)))
        json_array_append(opaque, object);
    if (r && r != -ENOENT) // removed in the meantime
        fprintf(stderr, "ferry net ls: %s\n", err.message);
    return 0;
}

static const struct table_column columns[] = {
    {.title = "NAME"},
    {.title = "STATE"},
    {.title = "BRIDGE"},
    {.title = "SUBNET"},
    {.title = "MACHINES", .right = true},
    {.title = "SCOPE"},
    {.title = "TENANT", .optional = true},
    {0},
};

static void net_add_row(struct table *table, const json_t *network)
{
    const char *subnet = output_text_of(network, "subnet"), *name = output_text_of(network, "name");
    const json_t *refusals = json_object_get(network, "refusals"); // only a cluster reports them
    table_add(table, "%s", name);
    if (json_array_size(refusals))
        table_add(table, "refused by %zu", json_array_size(refusals));
    else if (json_is_false(json_object_get(network, "up")))
        table_add(table, "down");
    else
        table_add(table, network_check_find_fault(json_object_get(network, "differences"))
                             ? "impaired"
                             : "up");
    table_add(table, "%s%s", refusals ? "br-" : "",
              refusals ? name : output_text_of(network, "bridge"));
    table_add(table, "%s", *subnet ? subnet : "-");
    table_add(table, "%zu",
              refusals ? output_number_of(network, "cards")
                       : json_array_size(json_object_get(network, "machines")));
    table_add(table, "%s", refusals || json_object_get(network, "cluster") ? "cluster" : "host");
    table_add(table, "%s", output_text_of(network, "tenant"));
}

static int ls(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    const bool is_elsewhere = cluster_access_is_elsewhere(common);
    json_auto_t *list = json_array(), *answer = NULL;
    struct error why = {0};
    int r = cluster_access_is_none(common)
                ? 0
                : daemon_call(common, "network.list", NULL, &answer, &why);
    json_array_extend(list, json_object_get(answer, "networks"));
    if (!is_elsewhere && network_list(add_to_list, list, err) && !answer)
        return net_fail(command, err);
    json_auto_t *differences = json_array();
    json_t *network;
    size_t i;
    if (!is_elsewhere)
        network_check_all(NULL, differences);
    json_array_foreach (list, i, network)
        json_object_set_new(network, "differences",
                            net_list_differences(differences, output_text_of(network, "name")));
    if (!r || !is_elsewhere)
        output_list(list, values, columns, net_add_row);
    fflush(stdout);
    json_array_foreach (common->format == OUTPUT_JSON ? NULL : list, i, network)
        net_print_differences(stderr, output_text_of(network, "name"),
                              json_object_get(network, "differences"));
    // A ferryd that waits for `ferry cluster init` has no networks.
    if (!r || net_has_no_cluster(common, &why) || error_is(&why, "wrong-state"))
        return STATUS_OK;
    return net_fail(command, &why);
}

static const struct subcommand net_ls = {
    .name = "net ls",
    .arguments = "",
    .summary = "List local and cluster networks",
    .options = options_common,
    .act = ls,
};

static int cli_net_inspect(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    json_t *network = NULL;
    int r = net_call_cluster(common, "network.show", common->arguments[0], &network, err);
    if (r > 0 ? network_inspect(common->arguments[0], &network, err) : r)
        return net_fail(command, err);
    json_auto_t *differences = json_array();
    if (r > 0) {
        network_check_all(NULL, differences);
        json_object_set_new(network, "differences",
                            net_list_differences(differences, common->arguments[0]));
    }
    output_answer(network, common->format, NULL);
    return STATUS_OK;
}

static const struct subcommand net_inspect = {
    .name = "net inspect",
    .arguments = "NAME",
    .summary = "Show a network and its machines",
    .examples = "# Show a network and its machines\n"
                "ferry net inspect lan\n",
    .options = options_common,
    .act = cli_net_inspect,
};

// ---- check ----

static void net_print_check(const json_t *result)
{
    const json_t *differences = json_object_get(result, "differences");
    net_print_differences(stdout, output_text_of(result, "name"), differences);
    if (!network_check_find_fault(differences))
        printf("the network is configured correctly and the host allows guest traffic\n");
}

static int cli_net_check(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    const char *name = common->arguments[0];
    json_auto_t *differences = json_array();
    if (!net_is_of_host(common, name)) {
        const int r = cluster_net_check(common, err);
        if (r >= 0 || !net_has_no_cluster(common, err))
            return r;
    }
    if (network_check(name, NETWORK_LOCK_WAIT, differences, err) < 0)
        return net_fail(command, err);
    output_answer(json_pack("{s:s, s:O}", "name", name, "differences", differences), common->format,
                  net_print_check);
    return network_check_find_fault(differences) ? STATUS_FAILED : STATUS_OK;
}

static const struct subcommand net_check = {
    .name = "net check",
    .arguments = "NAME",
    .summary = "Diagnose a network by simulating guest traffic",
    .details = "In a cluster, every host runs the check and sends a maximum-size frame to every "
               "other host.",
    .examples = "# Diagnose connection problems\n"
                "ferry net check lan\n",
    .options = options_common,
    .act = cli_net_check,
};

// ---- firewall ----

static int cli_net_firewall(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    const char *wanted = common->arguments[0];
    if (wanted && strcmp(wanted, "auto") != 0 && strcmp(wanted, "off") != 0)
        return options_usage_error(command, "invalid mode '%s': expected auto or off", wanted);
    if (wanted && network_allow_firewall_changes(strcmp(wanted, "auto") == 0, err))
        return net_fail(command, err);
    const char *setting = network_may_change_firewall() ? "auto" : "off";
    if (common->format == OUTPUT_JSON)
        output_answer(json_pack("{s:s}", "firewall", setting), common->format, NULL);
    else
        puts(setting);
    return STATUS_OK;
}

static const struct subcommand net_firewall = {
    .name = "net firewall",
    .arguments = "[auto|off]",
    .summary = "Show or set whether ferry opens the host firewall",
    .details =
        "In auto mode, ferry allows traffic on its bridges through ufw, firewalld and Docker's "
        "rules. Setting it to off reverts those changes, and ferry only prints the rules you need.",
    .examples = "# Manage the firewall rules yourself\n"
                "ferry net firewall off\n",
    .options = plain_options,
    .act = cli_net_firewall,
};

// ---- up and rm ----

static int net_bring_up(const struct common_options *common, const char *name, struct error *err)
{
    int r = network_up(name, err);
    if (!r)
        net_warn(name);
    return r;
}

struct net_removal {
    const char *runtime_dir, *name;
};

static int net_warn_of_user(const char *machine, void *opaque)
{
    const struct net_removal *removal = opaque;
    auto_config struct machine_config config = {0};
    saved_machine_read(removal->runtime_dir, machine, &config, NULL);
    for (const struct net_config *net = config.nets; net < config.nets + config.net_count; net++)
        if (net->kind == NET_NAMED && strcmp(net->interface, removal->name) == 0)
            fprintf(stderr,
                    "warning: '%s' can't start here until you recreate '%s' or run: ferry set %s "
                    "--net net%u=NETWORK\n",
                    machine, removal->name, machine, net->number);
    return 0;
}

static int net_remove(const struct common_options *common, const char *name, struct error *err)
{
    int r = net_call_cluster(common, "network.remove", name, NULL, err);
    if (r <= 0)
        return r;
    r = network_remove(name, err);
    if (!r)
        saved_machine_list(common->runtime_dir, net_warn_of_user,
                           &(struct net_removal){common->runtime_dir, name}, &(struct error){0});
    return r;
}

static int net_run_each(const struct subcommand *command, void *values, struct error *err)
{
    const struct net_options *o = values;
    int status = STATUS_OK;
    for (char **name = o->common.arguments; *name; name++) {
        *err = (struct error){0};
        if (o->each(&o->common, *name, err) != 0)
            status = net_fail(command, err);
        else
            output_name(*name, o->state, o->common.format);
    }
    return status;
}

static const struct subcommand net_up = {
    .name = "net up",
    .arguments = "NAME...",
    .summary = "Repair networks and reconnect their machines",
    .details = "`ferry run`, `ferry start` and ferryd do this automatically.",
    .examples = "# Repair a network\n"
                "ferry net up lan\n",
    .options = plain_options,
    OPTION_VALUES(struct net_options, .each = net_bring_up, .state = "up"),
    .act = net_run_each,
};

static const struct subcommand net_rm = {
    .name = "net rm",
    .arguments = "NAME...",
    .summary = "Remove the specified networks, unless they're in use",
    .examples = "# Remove an unused network\n"
                "ferry net rm lan\n",
    .options = options_common,
    OPTION_VALUES(struct net_options, .each = net_remove, .state = "removed"),
    .act = net_run_each,
};

// ---- the group ----

static const struct subcommand *const subcommands[] = {
    &net_create, &net_ls, &net_inspect, &net_up, &net_rm, &net_check, &net_firewall, NULL,
};

const struct subcommand command_net = {
    .name = "net",
    .arguments = "COMMAND ...",
    .summary = "Manage the networks that connect machines",
    .examples = "# Create a NAT network\n"
                "ferry net create lan --nat\n"
                "# Start a machine on it\n"
                "ferry run debian --net lan -d\n",
    .group = subcommands,
};
