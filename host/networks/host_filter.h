// Reads this host's packet filter, whoever has written it, without starting a program. Changes the
// filter through the program nft.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

#include "base/error.h"

// A chain of nftables. iptables has its chains there, too, unless it is the "legacy" variant.
struct filter_chain {
    uint8_t family; // NFPROTO_IPV4, NFPROTO_INET or NFPROTO_BRIDGE
    const char *table;
    const char *name; // NULL: all chains of the table
};

// Whether a rule of the chain has these texts, as an interface, a comment or a chain to which it
// jumps. `whole` is a whole name, and `part` a part of one. Each may be NULL.
bool host_filter_has_rule(const struct filter_chain *chain, const char *whole, const char *part);
// A seal is a chain's only two rules, which show that ferry has written the table itself. A table
// from a saved rule set may be outdated, and has a broken seal. The first function writes the nft
// commands for an empty chain. The second one accepts any comment for NULL.
void host_filter_write_seal(FILE *out, const struct filter_chain *chain, const char *comment);
bool host_filter_is_sealed(const struct filter_chain *chain, const char *comment);
// Returns a new array with the chains that see IPv4 packets: "family" ("ip" or "inet"), "table" and
// "name". Base chains for input and forwarding also have "hook" (that word), and "drops" if that is
// their policy.
json_t *host_filter_list_chains(void);

// The table "filter" of iptables-legacy.
struct legacy_filter {
    void *entries; // NULL if the table isn't in use; the caller frees it
    size_t size;
    bool drops_input, drops_forward; // the policies
};
struct legacy_filter host_filter_read_legacy(void);
// Whether the table has this name of a chain, name of an interface, or comment.
bool legacy_filter_has(const struct legacy_filter *filter, const char *whole);

// Lets write() fill a script, and runs `arguments` with that input, unless it is empty. Returns 0,
// or -errno with a message.
typedef int filter_writer(FILE *out, const void *opaque, struct error *err);
int host_filter_run(const char *const *arguments, const char *package, filter_writer *write,
                    const void *opaque, struct error *err);
// The same for nft, which applies all of the script or nothing.
int host_filter_commit(filter_writer *write, const void *opaque, struct error *err);
// The same, but the kernel discards the changes when it has accepted them.
int host_filter_try(filter_writer *write, const void *opaque, struct error *err);
// Returns the output of an nft command in *text, which the caller frees.
int host_filter_list(const char *options, char **text, struct error *err, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
// Whether the name of an interface can stand between quotes in a rule.
bool host_filter_can_name(const char *interface);
