#include "host/networks/network_firewall.h"

#include <netinet/in.h>
#include <string.h>
#include <sys/stat.h>
// This needs the types of <netinet/in.h>.
#include <linux/netfilter.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "host/networks/host_filter.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"

enum { COMMENT_SIZE = 48, CHAINS_LIMIT = 3 };

// ---- which firewalls the host has ----

// Docker and ufw keep their rules in the table "filter" of iptables. Both leave foreign rules in
// these chains alone, even when they restart or reload.
static const struct iptables_user {
    const char *name;
    const char *own_chain;            // shows that the firewall is in use
    const char *chains[CHAINS_LIMIT]; // for ferry's rules: forwarding, input and output
} iptables_users[] = {
    {"Docker", "DOCKER-USER", {"DOCKER-USER"}},
    {"ufw", "ufw-before-forward", {"FORWARD", "INPUT", "OUTPUT"}},
};
enum { DOCKER, UFW, IPTABLES_USERS };

static const struct filter_chain firewalld_table = {NFPROTO_INET, "firewalld", NULL};
#define FIREWALLD_ZONE "trusted"

struct firewalls {
    json_t *chains; // from host_filter_list_chains()
    struct legacy_filter legacy;
    bool may_change;
};

#define auto_firewalls __attribute__((cleanup(firewalls_free)))

static struct firewalls firewalls_read(void)
{
    return (struct firewalls){host_filter_list_chains(), host_filter_read_legacy(),
                              network_may_change_firewall()};
}

static void firewalls_free(struct firewalls *all)
{
    json_decref(all->chains);
    free(all->legacy.entries);
}

static bool firewall_chain_is_of_iptables(const json_t *chain)
{
    return strcmp(json_field_text(chain, "family"), "ip") == 0 &&
           strcmp(json_field_text(chain, "table"), "filter") == 0;
}

static bool firewalls_have_chain(const struct firewalls *all, const char *name)
{
    const json_t *chain;
    size_t i;
    json_array_foreach (all->chains, i, chain) {
        if (firewall_chain_is_of_iptables(chain) &&
            strcmp(json_field_text(chain, "name"), name) == 0)
            return true;
    }
    return false;
}

// Docker often starts long after the boot, at its first command. It keeps the rules that its chain
// has by then.
static bool firewall_expects_docker(void)
{
    struct stat own, first;
    return program_check_installed("dockerd", "", NULL) == 0 &&
           program_check_installed("iptables", "", NULL) == 0 &&
           stat("/proc/self/ns/net", &own) == 0 && stat("/proc/1/ns/net", &first) == 0 &&
           own.st_ino == first.st_ino;
}

static bool firewalls_have(const struct firewalls *all, const struct iptables_user *user)
{
    return firewalls_have_chain(all, user->own_chain) ||
           legacy_filter_has(&all->legacy, user->own_chain) ||
           (user == &iptables_users[DOCKER] && firewall_expects_docker());
}

static const char *firewall_comment(const struct network *network, const struct iptables_user *user,
                                    char out[COMMENT_SIZE])
{
    snprintf(out, COMMENT_SIZE, "ferry_%s_for_%s", network->name, user->name);
    return out;
}

static bool firewalls_are_open(const struct firewalls *all, const struct network *network,
                               const struct iptables_user *user)
{
    char comment[COMMENT_SIZE];
    firewall_comment(network, user, comment);
    return legacy_filter_has(&all->legacy, comment) ||
           host_filter_has_rule(&(struct filter_chain){NFPROTO_IPV4, "filter", user->chains[0]},
                                comment, NULL);
}

// Docker's chain comes first, so an opening there would bypass the administrator's rules of ufw. If
// the two share a table, the opening for ufw serves both.
static bool firewalls_ufw_serves_docker(const struct firewalls *all)
{
    const char *docker = iptables_users[DOCKER].own_chain, *ufw = iptables_users[UFW].own_chain;
    if (firewalls_have_chain(all, ufw))
        return !legacy_filter_has(&all->legacy, docker);
    return legacy_filter_has(&all->legacy, ufw) && !firewalls_have_chain(all, docker);
}

static bool firewalls_lack_opening(const struct firewalls *all, const struct network *network,
                                   const struct iptables_user *user)
{
    if (user == &iptables_users[DOCKER] && firewalls_ufw_serves_docker(all))
        return false;
    return all->may_change && firewalls_have(all, user) && !firewalls_are_open(all, network, user);
}

// A zone also decides what a LAN behind a bridge reaches. So ferry chooses one only for its own
// bridges, and only if the administrator hasn't.
static bool firewalld_lacks_opening(const struct firewalls *all, const struct network *network)
{
    return all->may_change && network->own_bridge &&
           json_list_find(all->chains, "table", firewalld_table.table) &&
           !host_filter_has_rule(&firewalld_table, network->bridge, NULL);
}

static bool firewalld_trusts_now(const struct network *network)
{
    return network->own_bridge &&
           host_filter_has_rule(&firewalld_table, network->bridge, "_" FIREWALLD_ZONE);
}

// This also holds while firewalld is stopped.
static bool firewalld_trusts_permanently(const struct network *network)
{
    char zone[16384], quoted[IFNAMSIZ + 2];
    bounded_read_file(zone, sizeof(zone), "/etc/firewalld/zones/" FIREWALLD_ZONE ".xml");
    snprintf(quoted, sizeof(quoted), "\"%s\"", network->bridge);
    return network->own_bridge && strstr(zone, quoted);
}

struct network_shields network_firewall_find_shields(const struct network *network)
{
    auto_firewalls struct firewalls all = firewalls_read();
    if (!all.may_change)
        return (struct network_shields){0};
    const bool is_trusted = firewalld_lacks_opening(&all, network) ||
                            firewalld_trusts_now(network) || firewalld_trusts_permanently(network);
    return (struct network_shields){.host = is_trusted,
                                    .containers = is_trusted ||
                                                  firewalls_have(&all, &iptables_users[DOCKER]) ||
                                                  firewalls_have(&all, &iptables_users[UFW])};
}

// ---- the rules of an opening ----

struct opening_rule {
    bool has_in, has_out; // the packet comes from the bridge, or goes there
    const char *protocol, *side;
    unsigned port;
};

enum { FOR_FORWARD, FOR_INPUT, FOR_OUTPUT, OPENING_RULES_LIMIT = 3 };

// Returns the number of the rules. Frames within a bridge pass the forwarding chains, too, if
// br_netfilter is loaded.
static size_t firewall_list_rules(const struct network *network, int purpose,
                                  struct opening_rule rules[OPENING_RULES_LIMIT])
{
    if (purpose == FOR_FORWARD) {
        const bool routes = network_may_route(network);
        rules[0] = (struct opening_rule){.has_in = true, .has_out = !routes};
        rules[1] = (struct opening_rule){.has_out = true};
        return routes ? 2 : 1;
    }
    if (purpose == FOR_OUTPUT) {
        rules[0] = (struct opening_rule){false, true, "udp", "sport", NETWORK_DHCP_PORT};
        return network->dhcp ? 1 : 0;
    }
    rules[0] = (struct opening_rule){true, false, "udp", "dport", NETWORK_DHCP_PORT};
    rules[1] = (struct opening_rule){true, false, "udp", "dport", NETWORK_DNS_PORT};
    rules[2] = (struct opening_rule){true, false, "tcp", "dport", NETWORK_DNS_PORT};
    return network->dhcp ? 3 : 0;
}

static void firewall_write_for_nft(FILE *out, const char *bridge, const struct opening_rule *rule)
{
    if (rule->has_in)
        fprintf(out, " iifname \"%s\"", bridge);
    if (rule->has_out)
        fprintf(out, " oifname \"%s\"", bridge);
    if (rule->protocol)
        fprintf(out, " %s %s %u", rule->protocol, rule->side, rule->port);
    fputs(" accept", out);
}

static void firewall_write_for_iptables(FILE *out, const char *bridge,
                                        const struct opening_rule *rule)
{
    if (rule->has_in)
        fprintf(out, " -i %s", bridge);
    if (rule->has_out)
        fprintf(out, " -o %s", bridge);
    if (rule->protocol)
        fprintf(out, " -p %s --%s %u", rule->protocol, rule->side, rule->port);
    fputs(" -j ACCEPT", out);
}

// ---- Docker and ufw ----

struct firewall_change {
    const struct network *network;
    const struct iptables_user *user;
    const char *iptables; // the program: one of its variants
    bool opens;           // otherwise the old rules are only removed
};

static int firewall_change_iptables_chain(FILE *out, const struct firewall_change *change,
                                          int purpose, struct error *err)
{
    const char *chain = change->user->chains[purpose];
    struct opening_rule rules[OPENING_RULES_LIMIT];
    char comment[COMMENT_SIZE];
    auto_free char *lines = NULL;
    unsigned kept = 0, position = 1;
    firewall_comment(change->network, change->user, comment);
    int r = run_program_within((const char *const[]){change->iptables, "-w", "-S", chain, NULL},
                               "iptables", NETWORK_PROGRAM_MS, &lines, err);
    for (char *rest = lines, *line; (line = strsep(&rest, "\n"));) {
        if (strncmp(line, "-A ", 3) != 0)
            continue;
        if (strstr(line, comment))
            fprintf(out, "-D %s\n", line + 3);
        else
            kept++;
        // The administrator's own rules are below these chains, and keep the first word.
        if (strstr(line, "-j ufw-before-"))
            position = kept + 1;
    }
    const size_t count = change->opens ? firewall_list_rules(change->network, purpose, rules) : 0;
    for (size_t i = 0; i < count; i++) {
        fprintf(out, "-I %s %u -m comment --comment %s", chain, position, comment);
        firewall_write_for_iptables(out, change->network->bridge, &rules[i]);
        fputc('\n', out);
    }
    return r;
}

static int firewall_change_iptables(FILE *out, const void *opaque, struct error *err)
{
    const struct firewall_change *change = opaque;
    int r = 0;
    fputs("*filter\n", out);
    for (int i = 0; i < CHAINS_LIMIT && change->user->chains[i] && !r; i++)
        r = firewall_change_iptables_chain(out, change, i, err);
    fputs("COMMIT\n", out);
    return r;
}

static int firewall_change_nft_chain(FILE *out, const struct firewall_change *change, int purpose,
                                     struct error *err)
{
    const char *chain = change->user->chains[purpose];
    struct opening_rule rules[OPENING_RULES_LIMIT];
    char comment[COMMENT_SIZE];
    auto_free char *lines = NULL;
    firewall_comment(change->network, change->user, comment);
    int r = host_filter_list("--handle", &lines, err, "list chain ip filter %s", chain);
    for (char *rest = lines, *line; (line = strsep(&rest, "\n"));) {
        const char *handle = strstr(line, "# handle ");
        if (handle && strstr(line, comment))
            fprintf(out, "delete rule ip filter %s %s\n", chain, handle + 2);
    }
    const size_t count = change->opens ? firewall_list_rules(change->network, purpose, rules) : 0;
    for (size_t i = 0; i < count; i++) {
        fprintf(out, "insert rule ip filter %s", chain);
        firewall_write_for_nft(out, change->network->bridge, &rules[i]);
        fprintf(out, " comment \"%s\"\n", comment);
    }
    return r;
}

static int firewall_change_nft(FILE *out, const void *opaque, struct error *err)
{
    const struct firewall_change *change = opaque;
    int r = 0;
    for (int i = 0; i < CHAINS_LIMIT && change->user->chains[i] && !r; i++)
        r = firewall_change_nft_chain(out, change, i, err);
    return r;
}

static int firewall_run_iptables(struct firewall_change *change, const char *program,
                                 struct error *err)
{
    char restore[32];
    snprintf(restore, sizeof(restore), "%s-restore", program);
    change->iptables = program;
    return host_filter_run((const char *const[]){restore, "-w", "--noflush", NULL}, "iptables",
                           firewall_change_iptables, change, err);
}

// iptables refuses a table with rules that it can't read. So nft writes there only if iptables is
// missing, or refuses the table already.
static int firewall_change_rules(const struct firewalls *all, struct firewall_change *change,
                                 struct error *err)
{
    const char *own_chain = change->user->own_chain;
    if (firewalls_have_chain(all, own_chain))
        return firewall_run_iptables(change, "iptables-nft", NULL) == 0
                   ? 0
                   : host_filter_commit(firewall_change_nft, change, err);
    if (legacy_filter_has(&all->legacy, own_chain) &&
        program_check_installed("iptables-legacy", "", NULL) == 0)
        return firewall_run_iptables(change, "iptables-legacy", err);
    if (change->opens) // fails if the chain exists
        run_program((const char *const[]){"iptables", "-w", "-N", own_chain, NULL}, "", NULL);
    return firewall_run_iptables(change, "iptables", err);
}

// ---- firewalld ----

// `scope` is "--permanent", or any harmless option for the current state.
static int firewalld_change_zone(const char *program, const char *scope, const char *verb,
                                 const struct network *network, struct error *err)
{
    char option[IFNAMSIZ + 32];
    auto_free char *output = NULL;
    snprintf(option, sizeof(option), "--%s-interface=%s", verb, network->bridge);
    return run_program_within(
        (const char *const[]){program, "--zone=" FIREWALLD_ZONE, option, scope, NULL}, "firewalld",
        NETWORK_PROGRAM_MS, &output, err);
}

// A reload forgets what isn't permanent.
static int firewalld_open(const struct network *network, struct error *err)
{
    int r = firewalld_change_zone("firewall-cmd", "--permanent", "add", network, err);
    return r ? r : firewalld_change_zone("firewall-cmd", NULL, "add", network, err);
}

static int firewalld_close(const struct network *network, struct error *err)
{
    int r = firewalld_trusts_now(network)
                ? firewalld_change_zone("firewall-cmd", NULL, "remove", network, err)
                : 0;
    if (r || !firewalld_trusts_permanently(network) ||
        firewalld_change_zone("firewall-cmd", "--permanent", "remove", network, NULL) == 0)
        return r;
    return firewalld_change_zone("firewall-offline-cmd", NULL, "remove", network, err);
}

int network_firewall_open(const struct network *network, struct error *err)
{
    auto_firewalls struct firewalls all = firewalls_read();
    const char *failed = NULL;
    for (const struct iptables_user *user = iptables_users; user < iptables_users + IPTABLES_USERS;
         user++) {
        struct firewall_change change = {.network = network, .user = user, .opens = true};
        if (firewalls_lack_opening(&all, network, user) &&
            firewall_change_rules(&all, &change, err))
            failed = user->name;
    }
    struct firewall_change bypass = {.network = network, .user = &iptables_users[DOCKER]};
    if (!failed && firewalls_ufw_serves_docker(&all) &&
        firewalls_are_open(&all, network, bypass.user) && firewall_change_rules(&all, &bypass, err))
        failed = bypass.user->name;
    if (firewalld_lacks_opening(&all, network) && firewalld_open(network, err))
        failed = "firewalld";
    return failed ? error_prefix(err,
                                 "cannot add %s firewall rules (to manage them yourself, run "
                                 "`ferry net firewall off`)",
                                 failed)
                  : 0;
}

int network_firewall_close(const struct network *network, struct error *err)
{
    auto_firewalls struct firewalls all = firewalls_read();
    for (const struct iptables_user *user = iptables_users; user < iptables_users + IPTABLES_USERS;
         user++) {
        struct firewall_change change = {.network = network, .user = user};
        if (firewalls_are_open(&all, network, user) && firewall_change_rules(&all, &change, err))
            return error_prefix(err, "cannot remove %s firewall rules", user->name);
    }
    // With the setting off, the zone is the administrator's choice.
    return all.may_change && firewalld_close(network, err)
               ? error_prefix(err, "cannot remove the bridge from its firewalld zone")
               : 0;
}

// ---- other firewalls ----

// Returns the foreign chains at a hook, also that of iptables-legacy, which has no "family".
static json_t *firewalls_list_foreign(const struct firewalls *all, const char *hook)
{
    const bool is_forward = strcmp(hook, "forward") == 0;
    json_t *foreign = json_array(), *chain;
    size_t i;
    json_array_foreach (all->chains, i, chain) {
        const char *table = json_field_text(chain, "table");
        const bool is_own = strcmp(table, "ferry") == 0 || strncmp(table, "ferry-", 6) == 0;
        if (!is_own && strcmp(json_field_text(chain, "hook"), hook) == 0)
            json_array_append(foreign, chain);
    }
    if (all->legacy.entries) {
        const bool drops = is_forward ? all->legacy.drops_forward : all->legacy.drops_input;
        json_array_append_new(foreign, json_pack("{s:s, s:s, s:o*}", "name",
                                                 is_forward ? "FORWARD" : "INPUT", "hook", hook,
                                                 "drops", drops ? json_true() : NULL));
    }
    return foreign;
}

// Whether a rule names the bridge, or all bridges by "br-*". Then the chain allows for it.
static bool firewall_chain_knows(const struct firewalls *all, const json_t *chain,
                                 const struct network *network)
{
    const char *family = json_field_text(chain, "family");
    const char *prefix = strncmp(network->bridge, "br-", 3) == 0 ? "br-" : network->bridge;
    const struct filter_chain rules = {strcmp(family, "ip") == 0 ? NFPROTO_IPV4 : NFPROTO_INET,
                                       json_field_text(chain, "table"),
                                       json_field_text(chain, "name")};
    const bool is_forward = strcmp(json_field_text(chain, "hook"), "forward") == 0;
    if (!*family)
        return legacy_filter_has(&all->legacy, network->bridge);
    if (strcmp(rules.table, firewalld_table.table) == 0)
        return firewalld_lacks_opening(all, network) ||
               host_filter_has_rule(&firewalld_table, network->bridge, NULL);
    if (firewall_chain_is_of_iptables(chain) && is_forward &&
        host_filter_has_rule(&(struct filter_chain){NFPROTO_IPV4, "filter", "DOCKER-USER"},
                             network->bridge, NULL))
        return true;
    return host_filter_has_rule(&rules, network->bridge, NULL) ||
           host_filter_has_rule(&rules, prefix, NULL);
}

// Whether ferry opens the chain itself.
static bool firewall_chain_is_served(const struct firewalls *all, const json_t *chain)
{
    const bool is_forward = strcmp(json_field_text(chain, "hook"), "forward") == 0;
    if (!all->may_change ||
        (json_object_get(chain, "family") && !firewall_chain_is_of_iptables(chain)))
        return false;
    return firewalls_have(all, &iptables_users[UFW]) ||
           (is_forward && firewalls_have(all, &iptables_users[DOCKER]));
}

static const char *firewall_name_chain(const json_t *chain, char *out, size_t size)
{
    if (json_object_get(chain, "family"))
        snprintf(out, size, "chain '%s %s %s'", json_field_text(chain, "family"),
                 json_field_text(chain, "table"), json_field_text(chain, "name"));
    else
        snprintf(out, size, "iptables-legacy chain %s", json_field_text(chain, "name"));
    return out;
}

// Returns the commands that open a foreign chain, in one line that the caller frees, or NULL.
static char *firewall_list_commands(const struct network *network, const json_t *chain)
{
    const bool is_legacy = !json_object_get(chain, "family");
    const bool is_forward = strcmp(json_field_text(chain, "hook"), "forward") == 0;
    struct opening_rule rules[OPENING_RULES_LIMIT];
    size_t length,
        count = firewall_list_rules(network, is_forward ? FOR_FORWARD : FOR_INPUT, rules);
    char *text = NULL;
    FILE *out = open_memstream(&text, &length);
    if (!out)
        return NULL;
    if (strcmp(json_field_text(chain, "table"), firewalld_table.table) == 0) {
        fprintf(
            out,
            "firewall-cmd --zone=ZONE --change-interface=%s (pick a zone that allows this traffic)",
            network->bridge);
        count = 0;
    }
    for (size_t i = 0; i < count; i++) {
        fputs(i ? "; " : "", out);
        if (is_legacy || (firewall_chain_is_of_iptables(chain) &&
                          program_check_installed("iptables-nft", "", NULL) == 0)) {
            fprintf(out, "iptables%s -I %s", is_legacy ? "-legacy" : "-nft",
                    json_field_text(chain, "name"));
            firewall_write_for_iptables(out, network->bridge, &rules[i]);
        } else {
            fprintf(out, "nft 'insert rule %s %s %s", json_field_text(chain, "family"),
                    json_field_text(chain, "table"), json_field_text(chain, "name"));
            firewall_write_for_nft(out, network->bridge, &rules[i]);
            fputc('\'', out);
        }
    }
    fclose(out);
    return text;
}

static void firewall_report_foreign(const struct firewalls *all, const struct network *network,
                                    const char *hook, json_t *differences)
{
    json_auto_t *foreign = firewalls_list_foreign(all, hook);
    const json_t *chain;
    char name[200];
    size_t i;
    json_array_foreach (foreign, i, chain) {
        // firewalld has the policy "accept", and rejects in its last rule.
        const bool drops = json_object_get(chain, "drops") ||
                           (strcmp(json_field_text(chain, "table"), firewalld_table.table) == 0 &&
                            strncmp(json_field_text(chain, "name"), "filter_", 7) == 0);
        if (!drops || firewall_chain_is_served(all, chain) ||
            firewall_chain_knows(all, chain, network))
            continue;
        auto_free char *commands = firewall_list_commands(network, chain);
        network_report(differences, NETWORK_GUESS, commands ? commands : "",
                       "the host firewall may be dropping guest %s in %s",
                       strcmp(hook, "input") == 0 ? "DHCP and DNS requests" : "packets",
                       firewall_name_chain(chain, name, sizeof(name)));
    }
}

bool network_firewall_compare(const struct network *network, json_t *differences)
{
    auto_firewalls struct firewalls all = firewalls_read();
    char closed[40] = "";
    // firewalld drops all new connections while it reloads. That needs no repair, and no refusal.
    if (json_list_find(all.chains, "table", "firewalld_policy_drop"))
        return false;
    for (size_t i = 0; i < IPTABLES_USERS; i++)
        if (firewalls_lack_opening(&all, network, &iptables_users[i]))
            text_list_add(closed, sizeof(closed), " and ", "%s", iptables_users[i].name);
    if (firewalld_lacks_opening(&all, network))
        text_list_add(closed, sizeof(closed), " and ", "firewalld");
    if (*closed)
        network_report_repair(differences, network, "traffic is blocked by %s firewall rules",
                              closed);
    if (differences && (network->nat || host_read_sysctl("bridge/bridge-nf-call-iptables")))
        firewall_report_foreign(&all, network, "forward", differences);
    if (differences && network->dhcp)
        firewall_report_foreign(&all, network, "input", differences);
    return *closed;
}

bool network_firewall_name_suspects(const struct network *network, const char *hook, char *out,
                                    size_t size)
{
    auto_firewalls struct firewalls all = firewalls_read();
    json_auto_t *foreign = firewalls_list_foreign(&all, hook);
    const json_t *chain, *likeliest = json_array_get(foreign, 0);
    char name[200];
    size_t i;
    *out = 0;
    json_array_foreach (foreign, i, chain) {
        text_list_add(out, size, " or ", "%s", firewall_name_chain(chain, name, sizeof(name)));
        if (json_object_get(chain, "drops") && !firewall_chain_is_served(&all, chain))
            likeliest = chain;
    }
    auto_free char *commands = likeliest ? firewall_list_commands(network, likeliest) : NULL;
    if (commands)
        text_list_add(out, size, ": ", "%s", commands);
    return likeliest;
}
