// ferry cluster client-certificate, clients, client-revoke: who may use the cluster from outside
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/files/whole_file.h"
#include "base/json_fields.h"
#include "base/text/utc.h"
#include "host/machines/host_path.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"

struct client_options {
    struct common_options common;
    const char *out;
};

// ---- client-certificate ----

static const struct option_spec make_options[] = {
    TEXT_OPTION("out", "DIR", struct client_options, out, "Directory to create (default: NAME)",
                .letter = 'o'),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static int cluster_clients_write_file(const char *directory, const char *name, const char *text,
                                      struct error *err)
{
    char path[PATH_MAX];
    struct whole_file file;
    int n = snprintf(path, sizeof(path), "%s/%s", directory, name);
    if (n < 0 || (size_t)n >= sizeof(path))
        return error_set(err, ENAMETOOLONG, "path '%s' is too long", directory);
    int r = whole_file_open(&file, path, err);
    if (r)
        return r;
    if (fputs(text, file.stream) < 0)
        r = error_set_errno(err, errno, "cannot write '%s'", path);
    return whole_file_end(&file, r, err);
}

static int write_addresses(const char *directory, const json_t *addresses, struct error *err)
{
    char text[4096] = "";
    size_t i, used = 0;
    const json_t *one;
    json_array_foreach (addresses, i, one) {
        const char *address = json_string_value(one);
        if (address && used + strlen(address) + 2 < sizeof(text))
            used += (size_t)snprintf(text + used, sizeof(text) - used, "%s\n", address);
    }
    return cluster_clients_write_file(directory, "addresses", text, err);
}

static int cluster_clients_write_directory(const char *directory, const json_t *result,
                                           struct error *err)
{
    static const struct {
        const char *name, *member;
    } files[] = {{"ca.pem", "ca"}, {"cert.pem", "certificate"}, {"key.pem", "key"}};
    int r = write_addresses(directory, json_object_get(result, "addresses"), err);
    for (size_t i = 0; !r && i < sizeof(files) / sizeof(files[0]); i++) {
        r = cluster_clients_write_file(directory, files[i].name,
                                       json_field_text(result, files[i].member), err);
    }
    return r;
}

static int cluster_clients_make(const struct subcommand *command, void *values, struct error *err)
{
    const struct client_options *o = values;
    const char *directory = o->out ? o->out : o->common.arguments[0];
    json_auto_t *result = NULL;
    char resolved[PATH_MAX];
    if (host_path_resolve(directory, NULL, resolved, err) != 0)
        return -err->code;
    // Create the directory first, because a certificate that can't be stored would be useless.
    if (mkdir(directory, 0700) != 0)
        return error_set_errno(err, errno, "cannot create directory '%s'", directory);
    int r = daemon_call(&o->common, "cluster.client_certificate", json_incref(o->common.params),
                        &result, err);
    if (!r)
        r = cluster_clients_write_directory(directory, result, err);
    if (r)
        rmdir(directory); // fails if the directory isn't empty
    else
        output_name(directory, "made", o->common.format);
    return r;
}

const struct subcommand cluster_client_certificate = {
    .name = "cluster client-certificate",
    .arguments = "NAME",
    .summary = "Create a certificate for remote access to the cluster",
    .details = "Creates a directory containing a key, a certificate, the cluster CA and the host "
               "addresses. Pass it with --cluster DIR or FERRY_CLUSTER=DIR to use `ferry vm` and "
               "`ferry cluster` from anywhere. The certificate can't be used as a host "
               "certificate. To revoke it, run `ferry cluster client-revoke NAME`.",
    .examples = "# Give alice read-only access\n"
                "ferry cluster client-certificate alice --read-only\n",
    .options = make_options,
    OPTION_VALUES(struct client_options),
    .calls = &(const struct method_command){.method = "cluster.client_certificate"},
    .act = cluster_clients_make,
};

// ---- clients ----

static void add_client(struct table *table, const json_t *client)
{
    char ends[32];
    time_t when = (time_t)output_number_of(client, "ends");
    utc_format((uint64_t)when, "%Y-%m-%d %H:%M", ends, sizeof(ends));
    const char *state = json_field_flag(client, "revoked") ? "revoked"
                        : when < time(NULL)                ? "expired"
                                                           : "good";
    table_add(table, "%s", output_text_of(client, "name"));
    table_add(table, "%s", output_text_of(client, "tenant"));
    table_add(table, "%s", state);
    table_add(table, "%s", json_field_flag(client, "read_only") ? "read-only" : "all");
    table_add(table, "%s", ends);
    table_add(table, "%s", output_text_of(client, "id"));
}

static const struct table_column columns[] = {{.title = "NAME"},
                                              {.title = "TENANT", .optional = true},
                                              {.title = "STATE"},
                                              {.title = "ACCESS"},
                                              {.title = "EXPIRES (UTC)"},
                                              {.title = "ID"},
                                              {0}};

const struct subcommand cluster_clients = {
    .name = "cluster clients",
    .arguments = "",
    .summary = "List client certificates",
    .calls = &(const struct method_command){.method = "cluster.clients",
                                            .list = "clients",
                                            .columns = columns,
                                            .add_row = add_client},
};

// ---- client-revoke ----

const struct subcommand cluster_client_revoke = {
    .name = "cluster client-revoke",
    .arguments = "NAME|ID",
    .summary = "Revoke a client's certificates",
    .details = "Specify an ID to revoke one certificate, or a name to revoke all that match. Hosts "
               "reject revoked certificates and close any connections using them.",
    .examples = "# Revoke all of alice's certificates\n"
                "ferry cluster client-revoke alice\n",
    .calls = &(const struct method_command){.method = "cluster.client_revoke", .done = "revoked"},
};
