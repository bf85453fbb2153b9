#include "host/networks/host_filter.h"

#include <arpa/inet.h>
#include <endian.h>
#include <net/if.h>
#include <string.h>
// These need the types of <net/if.h>.
#include <linux/netfilter/nf_tables.h>
#include <linux/netfilter/nfnetlink.h>
#include <linux/netfilter_ipv4/ip_tables.h>
#include <linux/netlink.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/process/run_program.h"
#include "base/text/text_list.h"
#include "host/networks/netlink.h"

enum { LIST_MS = 30000 };

// ---- nftables ----

struct filter_search {
    const char *whole, *part;
    bool is_found;
};

static bool host_filter_search_rule(const void *head, struct netlink_bytes rule, void *opaque)
{
    struct filter_search *search = opaque;
    search->is_found =
        (!search->whole ||
         memmem(rule.data, rule.size, search->whole, strlen(search->whole) + 1)) &&
        (!search->part || memmem(rule.data, rule.size, search->part, strlen(search->part)));
    return !search->is_found;
}

static void host_filter_visit_rules(const struct filter_chain *chain, netlink_visitor *visit,
                                    void *opaque)
{
    const struct nfgenmsg head = {.nfgen_family = chain->family};
    const struct netlink_query query = {
        .protocol = NETLINK_NETFILTER,
        .type = NFNL_SUBSYS_NFTABLES << 8 | NFT_MSG_GETRULE,
        .head = &head,
        .head_size = sizeof(head),
        .attributes = {{NFTA_RULE_TABLE, chain->table, 0}, {NFTA_RULE_CHAIN, chain->name, 0}}};
    netlink_dump(&query, visit, opaque);
}

bool host_filter_has_rule(const struct filter_chain *chain, const char *whole, const char *part)
{
    struct filter_search search = {whole, part, false};
    host_filter_visit_rules(chain, host_filter_search_rule, &search);
    return search.is_found;
}

// The kernel numbers rules in the order of their creation. The seal's first rule is created last,
// which doesn't happen when nft loads a listing. So no file needs to remember what was written.
void host_filter_write_seal(FILE *out, const struct filter_chain *chain, const char *comment)
{
    const char *family = chain->family == NFPROTO_BRIDGE ? "bridge" : "ip";
    fprintf(out, "add chain %s %s %s\n", family, chain->table, chain->name);
    fprintf(out, "add rule %s %s %s return comment \"%s\"\n", family, chain->table, chain->name,
            comment);
    fprintf(out, "insert rule %s %s %s return\n", family, chain->table, chain->name);
}

struct filter_seal {
    uint64_t handles[2];
    unsigned rule_count;
};

static bool host_filter_read_seal(const void *head, struct netlink_bytes rule, void *opaque)
{
    struct filter_seal *seal = opaque;
    const struct netlink_bytes handle = netlink_find(rule, NFTA_RULE_HANDLE);
    if (seal->rule_count < 2 && handle.size == sizeof(uint64_t))
        memcpy(&seal->handles[seal->rule_count], handle.data, handle.size);
    seal->rule_count++;
    return true;
}

bool host_filter_is_sealed(const struct filter_chain *chain, const char *comment)
{
    struct filter_seal seal = {0};
    host_filter_visit_rules(chain, host_filter_read_seal, &seal);
    return seal.rule_count == 2 && be64toh(seal.handles[0]) > be64toh(seal.handles[1]) &&
           (!comment || host_filter_has_rule(chain, comment, NULL));
}

static bool host_filter_add_chain(const void *head, struct netlink_bytes attributes, void *chains)
{
    const uint8_t family = ((const struct nfgenmsg *)head)->nfgen_family;
    const struct netlink_bytes hook = netlink_find(attributes, NFTA_CHAIN_HOOK);
    const uint32_t number = ntohl(netlink_find_u32(hook, NFTA_HOOK_HOOKNUM));
    if (family != NFPROTO_IPV4 && family != NFPROTO_INET)
        return true;
    json_t *chain = json_pack("{s:s, s:s, s:s}", "family", family == NFPROTO_IPV4 ? "ip" : "inet",
                              "table", netlink_find_text(attributes, NFTA_CHAIN_TABLE), "name",
                              netlink_find_text(attributes, NFTA_CHAIN_NAME));
    if ((number == NF_INET_LOCAL_IN || number == NF_INET_FORWARD) &&
        strcmp(netlink_find_text(attributes, NFTA_CHAIN_TYPE), "filter") == 0) {
        json_object_set_new(chain, "hook",
                            json_string(number == NF_INET_FORWARD ? "forward" : "input"));
        if (ntohl(netlink_find_u32(attributes, NFTA_CHAIN_POLICY)) == NF_DROP)
            json_object_set_new(chain, "drops", json_true());
    }
    json_array_append_new(chains, chain);
    return true;
}

json_t *host_filter_list_chains(void)
{
    const struct nfgenmsg head = {.nfgen_family = NFPROTO_UNSPEC};
    const struct netlink_query query = {.protocol = NETLINK_NETFILTER,
                                        .type = NFNL_SUBSYS_NFTABLES << 8 | NFT_MSG_GETCHAIN,
                                        .head = &head,
                                        .head_size = sizeof(head)};
    json_t *chains = json_array();
    netlink_dump(&query, host_filter_add_chain, chains);
    return chains;
}

// ---- iptables-legacy ----

// The last entry of a built-in chain is its policy.
static bool legacy_filter_drops(const struct ipt_get_entries *table, unsigned offset)
{
    struct ipt_entry entry;
    struct xt_standard_target target;
    if (offset + sizeof(entry) + sizeof(target) > table->size)
        return false;
    memcpy(&target, (const char *)(table + 1) + offset + sizeof(entry), sizeof(target));
    return target.verdict == -NF_DROP - 1;
}

struct legacy_filter host_filter_read_legacy(void)
{
    struct ipt_getinfo info = {.name = "filter"};
    socklen_t size = sizeof(info);
    char names[128];
    // Asking for a table that isn't in use would create it.
    bounded_read_file(names, sizeof(names), "/proc/net/ip_tables_names");
    auto_close int fd =
        text_list_has(names, '\n', "filter") ? socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0) : -1;
    if (fd < 0 || getsockopt(fd, IPPROTO_IP, IPT_SO_GET_INFO, &info, &size) != 0)
        return (struct legacy_filter){0};
    size = (socklen_t)(sizeof(struct ipt_get_entries) + info.size);
    struct ipt_get_entries *table = calloc(1, size);
    if (table)
        *table = (struct ipt_get_entries){.name = "filter", .size = info.size};
    if (!table || getsockopt(fd, IPPROTO_IP, IPT_SO_GET_ENTRIES, table, &size) != 0) {
        free(table);
        return (struct legacy_filter){0};
    }
    return (struct legacy_filter){table, sizeof(*table) + info.size,
                                  legacy_filter_drops(table, info.underflow[NF_INET_LOCAL_IN]),
                                  legacy_filter_drops(table, info.underflow[NF_INET_FORWARD])};
}

bool legacy_filter_has(const struct legacy_filter *filter, const char *whole)
{
    return filter->entries && memmem(filter->entries, filter->size, whole, strlen(whole) + 1);
}

// ---- programs ----

int host_filter_run(const char *const *arguments, const char *package, filter_writer *write,
                    const void *opaque, struct error *err)
{
    auto_free char *text = NULL;
    size_t length = 0;
    FILE *out = open_memstream(&text, &length);
    int r = out ? write(out, opaque, err) : 0;
    if (!out || fclose(out) != 0)
        return error_set(err, ENOMEM, "out of memory");
    return r || !length ? r : run_program_with_input(arguments, package, text, err);
}

int host_filter_try(filter_writer *write, const void *opaque, struct error *err)
{
    return host_filter_run((const char *const[]){"nft", "--check", "-f", "-", NULL}, "nftables",
                           write, opaque, err);
}

int host_filter_commit(filter_writer *write, const void *opaque, struct error *err)
{
    return host_filter_run((const char *const[]){"nft", "-f", "-", NULL}, "nftables", write, opaque,
                           err);
}

int host_filter_list(const char *options, char **text, struct error *err, const char *format, ...)
{
    char command[128];
    va_list values;
    va_start(values, format);
    vsnprintf(command, sizeof(command), format, values);
    va_end(values);
    return run_program_within((const char *const[]){"nft", options, command, NULL}, "nftables",
                              LIST_MS, text, err);
}

bool host_filter_can_name(const char *interface)
{
    return !strpbrk(interface, "\"\\*");
}
