// ferry cluster token: for hosts that join, and, with subcommands, for users of the HTTPS API
#include <stdio.h>
#include <time.h>

#include "base/text/utc.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"

struct token_options {
    struct common_options common;
    bool quiet;
};

// ---- create ----

static void cluster_print_token(const json_t *result)
{
    puts(output_text_of(result, "token"));
}

static const struct subcommand token_create = {
    .name = "cluster token create",
    .arguments = "",
    .summary = "Create a token for the HTTPS API and web UI",
    .details = "The token is shown only once, because the cluster stores only its hash. To create "
               "a join token for a host, run `ferry cluster token`.",
    .examples = "# Create an operator token\n"
                "ferry cluster token create --role operator --name alice\n",
    .calls = &(const struct method_command){"cluster.token_create", .print = cluster_print_token},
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
    {.title = "EXPIRES (UTC)"},     {.title = "ID"},   {0}};

static const struct subcommand token_ls = {
    .name = "cluster token ls",
    .arguments = "",
    .summary = "List HTTPS API tokens",
    .calls = &(const struct method_command){.method = "cluster.tokens",
                                            .list = "tokens",
                                            .columns = columns,
                                            .add_row = cluster_token_add_token},
};

static const struct subcommand token_revoke = {
    .name = "cluster token revoke",
    .arguments = "NAME|ID",
    .summary = "Revoke HTTPS API tokens",
    .details = "Specify an ID to revoke one token, or a name to revoke all that match. Revocation "
               "takes effect within seconds and also closes open consoles and event streams.",
    .examples = "# Revoke all tokens named alice\n"
                "ferry cluster token revoke alice\n",
    .calls = &(const struct method_command){.method = "cluster.token_revoke", .done = "revoked"},
};

// ---- for hosts ----

static const struct subcommand *const commands[] = {&token_create, &token_ls, &token_revoke, NULL};

static const struct option_spec join_options[] = {
    FLAG_OPTION("quiet", struct token_options, quiet, "Print only the token", .letter = 'q'),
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
    int r = daemon_call(&o->common, "cluster.token", json_incref(o->common.params), &result, err);
    if (!r)
        output_answer(result, o->common.format,
                      o->quiet ? cluster_print_token : cluster_print_join);
    return r;
}

const struct subcommand cluster_token = {
    .name = "cluster token",
    .arguments = "[create | ls | revoke]",
    .summary = "Create a join token, or manage API and web UI tokens",
    .details = "With no subcommand, prints a single-use join command to run on a new host, where "
               "ferryd must already be running. The token includes the SHA-256 hash of the cluster "
               "CA, so the host can't join the wrong cluster.\n\n"
               "The `create`, `ls` and `revoke` subcommands manage a separate kind of token, which "
               "authenticates users and programs to the HTTPS API and web UI.",
    .examples = "# Print a join command that is valid for 10 minutes\n"
                "ferry cluster token --ttl 10m\n",
    .options = join_options,
    .group = commands,
    OPTION_VALUES(struct token_options),
    .calls = &(const struct method_command){.method = "cluster.token"},
    .act = token,
};
