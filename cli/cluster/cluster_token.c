// ferry cluster token: for hosts that join, and, with subcommands, for users of the HTTPS API
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/text/utc.h"
#include "cli/access/daemon_access.h"
#include "cli/cluster/cluster.h"
#include "cli/command.h"
#include "cli/text/output.h"

struct token_options {
    struct common_options common;
    uint64_t ttl;
    bool quiet;
    int role;
    const char *tenant, *name;
};

// ---- create ----

enum { ROLE_NONE };
static const char *const roles[] = {"", "viewer", "operator", "admin", NULL};

static const struct option_spec create_options[] = {
    {.name = "role",
     .kind = OPTION_CHOICE,
     .offset = offsetof(struct token_options, role),
     .argument = "viewer|operator|admin",
     .help = "a viewer reads, an operator also changes machines and hosts, and an admin also "
             "gives access",
     .choices = roles},
    {.name = "tenant",
     .kind = OPTION_TEXT,
     .offset = offsetof(struct token_options, tenant),
     .argument = "TENANT",
     .help = "it sees only this tenant's machines"},
    {.name = "ttl",
     .kind = OPTION_DURATION,
     .offset = offsetof(struct token_options, ttl),
     .argument = "TIME",
     .help = "how long it is valid (90d)"},
    {.name = "name",
     .kind = OPTION_TEXT,
     .offset = offsetof(struct token_options, name),
     .argument = "NAME",
     .help = "whom or what the token is for, as the audit shows it"},
    OPTIONS_COMMON,
    {0},
};
static void cluster_print_token(const json_t *result)
{
    puts(output_text_of(result, "token"));
}

static int cluster_token_create(const struct subcommand *command, void *values, struct error *err)
{
    const struct token_options *o = values;
    json_t *result = NULL;
    if (o->role == ROLE_NONE)
        return options_usage_error(command,
                                   "say what it may do: --role viewer, operator or admin (`ferry "
                                   "cluster token` makes one for a host that joins)");
    json_t *params = json_pack("{s:s, s:s*, s:s*}", "role", roles[o->role], "tenant", o->tenant,
                               "name", o->name);
    if (o->ttl)
        json_object_set_new(params, "ttl_ns", json_integer((json_int_t)o->ttl));
    int r = daemon_call(&o->common, "cluster.token_create", params, &result, err);
    if (!r)
        output_answer(result, o->common.format, cluster_print_token);
    return r;
}

static const struct subcommand token_create = {
    .name = "cluster token create",
    .arguments = "",
    .summary = "makes a token for the HTTPS API and the web page",
    .details = "The token is shown only once, because the cluster keeps just a digest of it.",
    .options = create_options,
    OPTION_VALUES(struct token_options),
    .act = cluster_token_create,
};

// ---- ls, revoke ----

static void cluster_token_add_token(struct table *table, const json_t *token)
{
    uint64_t ends = output_number_of(token, "ends");
    char text[32];
    utc_format(ends, "%Y-%m-%d %H:%M", text, sizeof(text));
    table_add(table, "%s", output_text_of(token, "name"));
    table_add(table, "%s", output_text_of(token, "role"));
    table_add(table, "%s", output_text_of(token, "tenant"));
    table_add(table, "%s%s", text, (time_t)ends < time(NULL) ? " (expired)" : "");
    table_add(table, "%s", output_text_of(token, "id"));
}

static const struct table_column columns[] = {
    {.title = "NAME", .least = 12}, {.title = "ROLE"}, {.title = "TENANT", .optional = true},
    {.title = "UNTIL (UTC)"},       {.title = "ID"},   {0}};

static const struct subcommand token_ls = {
    .name = "cluster token ls",
    .arguments = "",
    .summary = "lists the tokens for the HTTPS API",
    .options = options_common,
    .calls = &(const struct method_command){.method = "cluster.tokens",
                                            .list = "tokens",
                                            .columns = columns,
                                            .add_row = cluster_token_add_token},
};

static const struct subcommand token_revoke = {
    .name = "cluster token revoke",
    .arguments = "NAME|ID",
    .summary = "revokes tokens for the HTTPS API",
    .details =
        "Revokes all tokens with this name, or the one with this ID. They stop working within "
        "seconds. Open\nconsoles and event streams end, too.",
    .options = options_common,
    .calls = &(const struct method_command){.method = "cluster.token_revoke", .done = "revoked"},
};

// ---- for hosts ----

static const struct subcommand *const commands[] = {&token_create, &token_ls, &token_revoke, NULL};

static const struct option_spec join_options[] = {
    {.name = "ttl",
     .kind = OPTION_DURATION,
     .offset = offsetof(struct token_options, ttl),
     .argument = "TIME",
     .help = "how long it can be used (1h)"},
    {.name = "quiet",
     .letter = 'q',
     .kind = OPTION_FLAG,
     .offset = offsetof(struct token_options, quiet),
     .help = "print only the token"},
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

void cluster_print_join(const json_t *token)
{
    const char *address = output_text_of(token, "address");
    printf("ferry cluster join %s@%s\n", output_text_of(token, "token"),
           address[0] ? address : "HOST:PORT");
}

static int token(const struct subcommand *command, void *values, struct error *err)
{
    const struct token_options *o = values;
    json_t *result = NULL;
    if (!o->ttl)
        return options_usage_error(command, "--ttl 0: no host could join with such a token");
    int r = daemon_call(&o->common, "cluster.token",
                        json_pack("{s:I}", "ttl_ns", (json_int_t)o->ttl), &result, err);
    if (!r)
        output_answer(result, o->common.format,
                      o->quiet ? cluster_print_token : cluster_print_join);
    return r;
}

const struct subcommand cluster_token = {
    .name = "cluster token",
    .arguments = "[create | ls | revoke]",
    .summary = "makes a token: for a host that joins, or for the web page and the API",
    .details = "Without a subcommand, this prints the command with which one host can join. Run it "
               "on that host,\nwhose ferryd must be running. The token has the SHA-256 of the "
               "cluster's CA, so the\nhost can't join another cluster by mistake.\n\n"
               "`ferry cluster token create`, `ls` and `revoke` are for other tokens: those with "
               "which people and\nprograms use the HTTPS API and the web page.",
    .options = join_options,
    .group = commands,
    OPTION_VALUES(struct token_options, .ttl = 3600 * NSEC_PER_SEC),
    .act = token,
};
