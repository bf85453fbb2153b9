// ferry net: named networks
#include <stdio.h>
#include <string.h>

#include "cli/command.h"
#include "cli/commands.h"
#include "cli/text/output.h"
#include "host/networks/network.h"

enum { VXLAN_LIMIT = (1 << 24) - 1 };

struct net_options {
    struct common_options common;
    struct network network;
    uint64_t vxlan;
    bool no_dhcp;
    // For `up` and `rm`: what they do with each network, and in which state it is then.
    int (*each)(const char *name, struct error *err);
    const char *state;
};

static int net_fail(const struct subcommand *command, const struct error *err)
{
    return command_fail(command, err) && err->code == EINVAL ? STATUS_USAGE : STATUS_FAILED;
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
        return error_set(err, EINVAL, "'%s' is not the name of a network interface", text);
    snprintf(network->bridge, sizeof(network->bridge), "%s", text);
    return 0;
}

static int add_peers(void *values, const char *text, struct error *err)
{
    struct network *network = &((struct net_options *)values)->network;
    while (*text) {
        size_t length = strcspn(text, ",");
        if (!length || length >= NETWORK_PEER_SIZE || *text == '-')
            return error_set(err, EINVAL, "'%s': each peer is the name or the address of a host",
                             text);
        if (network->peer_count == NETWORK_PEERS_LIMIT)
            return error_set(err, EINVAL, "more than %d peers", NETWORK_PEERS_LIMIT);
        snprintf(network->peers[network->peer_count++], NETWORK_PEER_SIZE, "%.*s", (int)length,
                 text);
        text += length + (text[length] == ',');
    }
    return 0;
}

static const struct option_spec create_options[] = {
    CALL_OPTION("subnet", "A.B.C.D/N", set_subnet,
                "the addresses of the network (a free 10.87.x.0/24)"),
    CALL_OPTION("bridge", "NAME", set_bridge,
                "connect machines to this existing bridge, which stays as it is; with --subnet, "
                "also serve DHCP there (a new bridge)"),
    FLAG_OPTION("nat", struct net_options, network.nat, "machines reach what this host reaches"),
    FLAG_OPTION("no-dhcp", struct net_options, no_dhcp, "no DHCP and no DNS"),
    NUMBER_OPTION(
        "vxlan", "ID", struct net_options, vxlan,
        "connect the network with those of other hosts that have the same ID, 1 to 16777215",
        .min = 1, .max = VXLAN_LIMIT),
    CALL_OPTION("peers", "HOST[,HOST]...", add_peers,
                "with --vxlan: the other hosts; can be repeated"),
    OPTIONS_FORMAT,
    {0},
};

static int cli_net_create(const struct subcommand *command, void *values, struct error *err)
{
    struct net_options *o = values;
    struct network *network = &o->network;
    const char *name = o->common.arguments[0];
    if (!network_name_is_valid(name))
        return options_usage_error(command,
                                   "'%s' can't be the name of a network: use up to %d lower-case "
                                   "letters, digits and hyphens, and no word that --net knows",
                                   name, NETWORK_NAME_LIMIT);
    if (!o->vxlan != !network->peer_count)
        return options_usage_error(command, "--vxlan and --peers belong together");
    snprintf(network->name, sizeof(network->name), "%s", name);
    network->vxlan = (uint32_t)o->vxlan;
    network->dhcp = !o->no_dhcp;
    if (network_create(network, err) != 0)
        return net_fail(command, err);
    output_name(network->name, "up", o->common.format);
    return STATUS_OK;
}

static const struct subcommand net_create = {
    .name = "net create",
    .arguments = "NAME",
    .summary = "makes a network, where machines reach each other by name",
    .details = "Machines join it with `ferry run --net NAME`. Only one of the hosts that --vxlan "
               "connects\n"
               "serves DHCP: use --no-dhcp on the others.",
    .options = create_options,
    OPTION_VALUES(struct net_options),
    .act = cli_net_create,
};

// ---- ls and inspect ----

static int add_to_list(const char *name, void *opaque)
{
    struct error err = {0};
    json_t *object;
    if (network_inspect(name, &object, &err) == 0)
        json_array_append_new(opaque, object);
    else if (err.code != ENOENT) // removed in the meantime
        fprintf(stderr, "ferry: net ls: %s\n", err.message);
    return 0;
}

static const struct table_column columns[] = {
    {.title = "NAME"},
    {.title = "STATE"},
    {.title = "BRIDGE"},
    {.title = "SUBNET"},
    {.title = "MACHINES", .right = true},
    {0},
};

static void net_add_row(struct table *table, const json_t *network)
{
    const char *subnet = output_text_of(network, "subnet");
    table_add(table, "%s", output_text_of(network, "name"));
    table_add(table, "%s", json_is_true(json_object_get(network, "up")) ? "up" : "down");
    table_add(table, "%s", output_text_of(network, "bridge"));
    table_add(table, "%s", *subnet ? subnet : "-");
    table_add(table, "%zu", json_array_size(json_object_get(network, "machines")));
}

static int ls(const struct subcommand *command, void *values, struct error *err)
{
    json_auto_t *list = json_array();
    if (network_list(add_to_list, list, err))
        return net_fail(command, err);
    output_list(list, values, columns, net_add_row);
    return STATUS_OK;
}

static const struct subcommand net_ls = {
    .name = "net ls",
    .arguments = "",
    .summary = "lists the networks",
    .options = plain_options,
    .act = ls,
};

static int cli_net_inspect(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    json_t *network;
    if (network_inspect(common->arguments[0], &network, err) != 0)
        return net_fail(command, err);
    output_answer(network, common->format, NULL);
    return STATUS_OK;
}

static const struct subcommand net_inspect = {
    .name = "net inspect",
    .arguments = "NAME",
    .summary = "shows a network and its machines",
    .options = plain_options,
    .act = cli_net_inspect,
};

// ---- up and rm ----

static int net_run_each(const struct subcommand *command, void *values, struct error *err)
{
    const struct net_options *o = values;
    int status = STATUS_OK;
    for (char **name = o->common.arguments; *name; name++) {
        *err = (struct error){0};
        if (o->each(*name, err) != 0)
            status = net_fail(command, err);
        else
            output_name(*name, o->state, o->common.format);
    }
    return status;
}

static const struct subcommand net_up = {
    .name = "net up",
    .arguments = "NAME...",
    .summary = "makes a network's interfaces and rules again, after a reboot or a reset firewall",
    .details = "`ferry run` and `ferry start` do this by themselves if the bridge is missing.",
    .options = plain_options,
    OPTION_VALUES(struct net_options, .each = network_up, .state = "up"),
    .act = net_run_each,
};

static const struct subcommand net_rm = {
    .name = "net rm",
    .arguments = "NAME...",
    .summary = "removes networks that no running machine uses",
    .options = plain_options,
    OPTION_VALUES(struct net_options, .each = network_remove, .state = "removed"),
    .act = net_run_each,
};

// ---- the group ----

static const struct subcommand *const subcommands[] = {
    &net_create, &net_ls, &net_inspect, &net_up, &net_rm, NULL,
};

const struct subcommand command_net = {
    .name = "net",
    .arguments = "COMMAND ...",
    .summary = "networks on which machines reach each other by name",
    .examples = "ferry net create lan --nat\n"
                "ferry run debian --net lan -d\n",
    .group = subcommands,
};
