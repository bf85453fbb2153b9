// ferry cluster voter: add, remove, replace
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/text/output.h"

struct voter_options {
    struct common_options common;
    uint64_t timeout;
    bool detach;
};

static const struct option_spec options[] = {
    TIMEOUT_OPTION("timeout", "TIME", struct voter_options, timeout,
                   "Time to wait; the change continues after a timeout (default: 60s)",
                   .excludes = "detach"),
    FLAG_OPTION("detach", struct voter_options, detach, "Return without waiting"),
    OPTIONS_COMMON,
    {0},
};

struct awaited {
    const json_t *add, *remove;
};

// While the leader changes, there may be no answer for a moment.
static int check_voters(void *opaque, const json_t *status, struct error *err)
{
    const struct awaited *awaited = opaque;
    const json_t *member;
    size_t i;
    if (!status)
        return 1;
    json_array_foreach (json_object_get(status, "members"), i, member) {
        const char *name = output_text_of(member, "name"), *role = output_text_of(member, "role");
        bool now = strcmp(role, "voter") == 0 || strcmp(role, "leader") == 0;
        bool leaving = strcmp(role, "leaving") == 0;
        if ((!json_list_has(awaited->add, name) || now) &&
            (!json_list_has(awaited->remove, name) || (!now && !leaving)))
            continue;
        error_set(err, EAGAIN,
                  "the role change for host '%s' hasn't finished yet. It will complete in the "
                  "background once all new voters are online and in sync. To check progress, run: "
                  "ferry cluster status",
                  name);
        return DAEMON_POLL; // the roles are in Raft's configuration
    }
    return 0;
}

static int cluster_voter_await(const struct voter_options *o, const json_t *add,
                               const json_t *remove, struct error *err)
{
    struct awaited awaited = {.add = add, .remove = remove};
    return daemon_await(&o->common, o->timeout, "cluster.status", NULL, check_voters, &awaited,
                        err);
}

static void cluster_print_voters(const json_t *result)
{
    uint64_t voters = output_number_of(result, "voters");
    printf("%" PRIu64 " voter%s\n", voters, voters == 1 ? "" : "s");
}

static int voter(const struct subcommand *command, void *values, struct error *err)
{
    const struct voter_options *o = values;
    char **arguments = o->common.arguments;
    const char *action = arguments[0];
    bool replace = strcmp(action, "replace") == 0, remove = strcmp(action, "remove") == 0;
    if (replace ? !arguments[2] || arguments[3] : !remove && strcmp(action, "add") != 0)
        return options_usage_error(command,
                                   "expected 'add HOST...', 'remove HOST...' or 'replace OLD NEW'");
    if (replace && strcmp(arguments[1], arguments[2]) == 0)
        return options_usage_error(command, "cannot replace '%s' with itself", arguments[1]);
    json_auto_t *added = json_array(), *removed = json_array();
    json_t *result = NULL;
    for (int i = 1; arguments[i]; i++)
        json_array_append_new(remove || (replace && i == 1) ? removed : added,
                              json_string(arguments[i]));
    int r = daemon_call(&o->common, "cluster.voter",
                        json_pack("{s:O, s:O}", "add", added, "remove", removed), &result, err);
    if (!r && !o->detach)
        r = cluster_voter_await(o, added, removed, err);
    if (r)
        json_decref(result);
    else
        output_answer(result, o->common.format, cluster_print_voters);
    return r;
}

const struct subcommand cluster_voter = {
    .name = "cluster voter",
    .arguments = "add HOST... | remove HOST... | replace OLD NEW",
    .summary = "Change the store's voting members",
    .details = "A cluster has 1, 3, 5 or 7 voters, which tolerate 0, 1, 2 or 3 failures "
               "respectively. All other members are learners, which replicate the store but don't "
               "vote. Changes are applied atomically once the new voters have copied the store.\n\n"
               "Joining hosts are promoted automatically when that results in an odd number of "
               "voters (up to seven), unless you removed them with this command.",
    .examples = "# Add two voters\n"
                "ferry cluster voter add host4 host5\n"
                "# Replace a voter\n"
                "ferry cluster voter replace host2 host6\n",
    .options = options,
    OPTION_VALUES(struct voter_options),
    .act = voter,
};
