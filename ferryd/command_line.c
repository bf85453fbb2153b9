#include "ferryd/command_line.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/ids.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/units.h"
#include "cluster/records/facts.h"
#include "cluster/records/origins.h"

// ---- options of the member ----

static int add_client_address(void *values, const char *text, struct error *err)
{
    struct member_options *o = &((struct command_line *)values)->member;
    if (o->listen_client_count == 4)
        return error_set(err, EINVAL, "it can be given four times");
    o->listen_client[o->listen_client_count++] = text;
    return 0;
}

static int add_peer(void *values, const char *text, struct error *err)
{
    struct member_options *o = &((struct command_line *)values)->member;
    if (o->try_peer_count == MEMBER_TRY_PEERS_MAX)
        return error_set(err, EINVAL, "it can be given %d times", MEMBER_TRY_PEERS_MAX);
    o->try_peers[o->try_peer_count++] = text;
    return 0;
}

static int set_role(void *values, const char *text, struct error *err)
{
    struct command_line *line = values;
    if (desired_role_parse(text, &line->member.desired_role))
        return 0;
    return error_set(err, EINVAL, "'%s' is not auto, member, learner, client or witness", text);
}

static int set_certificate_lifetime(void *values, const char *text, struct error *err)
{
    struct member_options *o = &((struct command_line *)values)->member;
    uint64_t lifetime;
    if (units_parse_duration(text, &lifetime) != 0 || lifetime < 10 * NSEC_PER_SEC ||
        lifetime / NSEC_PER_SEC > MEMBER_CLIENT_SECONDS_MAX)
        return error_set(err, EINVAL, "'%s' is not a time from 10s to ten years (87600h)", text);
    o->certificate_seconds = lifetime / NSEC_PER_SEC;
    return 0;
}

static int set_election(void *values, const char *text, struct error *err)
{
    struct member_options *o = &((struct command_line *)values)->member;
    char least[40] = "";
    size_t length = strcspn(text, "-");
    if (length < sizeof(least) && text[length])
        memcpy(least, text, length);
    if (units_parse_duration(least, &o->election_min_ns) != 0 ||
        units_parse_duration(text + length + 1, &o->election_max_ns) != 0)
        return error_set(err, EINVAL, "'%s' is not two times such as 1s-2s", text);
    return 0;
}

// ---- options of the host ----

static json_t *facts_of(void *values)
{
    struct command_line *line = values;
    if (!line->host.facts)
        line->host.facts = json_object();
    return line->host.facts;
}

static int add_label(void *values, const char *text, struct error *err)
{
    return facts_add_label(facts_of(values), text, err);
}

static int command_line_add_net(void *values, const char *text, struct error *err)
{
    return facts_add_net(facts_of(values), text, err);
}

static int add_pool(void *values, const char *text, struct error *err)
{
    return facts_add_pool(facts_of(values), text, err);
}

static int command_line_add_directory(void *values, const char *text, struct error *err)
{
    return origins_add_directory(facts_of(values), text, err);
}

static int set_cpu_ratio(void *values, const char *text, struct error *err)
{
    return facts_set_ratio(facts_of(values), "cpu_ratio", text, err);
}

static int set_memory_ratio(void *values, const char *text, struct error *err)
{
    return facts_set_ratio(facts_of(values), "memory_ratio", text, err);
}

static int command_line_set_cpus(void *values, const char *text, struct error *err)
{
    struct command_line *line = values;
    uint64_t cpus;
    if (units_parse_number(text, 65536, &cpus) != 0 || cpus == 0)
        return error_set(err, EINVAL, "'%s' is not a number from 1 to 65536", text);
    line->host.cpus = (uint32_t)cpus;
    return 0;
}

static int set_migration_ports(void *values, const char *text, struct error *err)
{
    struct command_line *line = values;
    char first[PORT_SIZE] = "";
    size_t length = strcspn(text, "-");
    uint64_t from = 0, to = 0;
    memcpy(first, text, length < sizeof(first) ? length : 0);
    if (strcmp(text, "0") != 0 &&
        (units_parse_number(first, UINT16_MAX, &from) != 0 || !from || !text[length] ||
         units_parse_number(text + length + 1, UINT16_MAX, &to) != 0 || to < from))
        return error_set(err, EINVAL, "'%s' is neither a range such as 7100-7163, nor 0", text);
    line->host.migration_ports = text;
    return 0;
}

static int set_boot_id(void *values, const char *text, struct error *err)
{
    struct command_line *line = values;
    if (!*text || strlen(text) >= UUID_TEXT_SIZE)
        return error_set(err, EINVAL, "'%s' is not a text of 1 to 36 characters", text);
    line->host.boot_id = text;
    return 0;
}

// ---- the table ----

#define CONFIGURATION_FILE "/etc/ferry/ferryd.conf"
#define MIGRATION_PORTS    "7100-7163"
#define AT(field)          .offset = offsetof(struct command_line, field)

#define SEGMENT_LEAST (8 << 20) // a transaction must fit into a segment

static const char *const log_levels[] = {"error", "warning", "info", "debug", NULL};

const struct option_spec command_line_options[] = {
    {.name = "data",
     .kind = OPTION_TEXT,
     AT(member.directory),
     .argument = "DIR",
     .help = "directory of the store's log and snapshots"},
    {.name = "name",
     .kind = OPTION_TEXT,
     AT(member.name),
     .argument = "NAME",
     .help = "name of this host"},
    {.name = "listen-peer",
     .kind = OPTION_TEXT,
     AT(member.listen_peer),
     .argument = "HOST:PORT",
     .help = "address for the other hosts"},
    {.name = "listen-client",
     .repeats = true,
     .kind = OPTION_CALL,
     .call = add_client_address,
     .argument = "HOST:PORT",
     .help = "address for clients, or unix:PATH; can be repeated"},
    {.name = "advertise-peer",
     .kind = OPTION_TEXT,
     AT(member.advertise_peer),
     .argument = "HOST:PORT",
     .help = "address at which other hosts reach this one, if it differs from --listen-peer"},
    {.name = "advertise-client",
     .kind = OPTION_TEXT,
     AT(member.advertise_client),
     .argument = "HOST:PORT",
     .help = "address at which clients reach this host, if it differs from --listen-client"},
    {.name = "peer",
     .repeats = true,
     .kind = OPTION_CALL,
     .call = add_peer,
     .argument = "HOST:PORT",
     .help = "check this address for another host; can be repeated. Needed when all hosts have new "
             "addresses (docs/reference/cluster.md)"},
    {.name = "runtime-dir",
     .kind = OPTION_TEXT,
     AT(host.runtime_dir),
     .argument = "DIR",
     .help = "the directory of this host's running machines (or FERRY_RUNTIME_DIR)"},
    {.name = "log-level",
     .live = true,
     .kind = OPTION_CHOICE,
     AT(log_level),
     .choices = log_levels,
     .argument = "LEVEL",
     .help = "error, warning, info or debug (info)"},
    {.name = "metrics",
     .kind = OPTION_TEXT,
     AT(host.metrics),
     .argument = "HOST:PORT",
     .help = "serve metrics for Prometheus at this address, over plain HTTP"},
    {.name = "listen-web",
     .kind = OPTION_TEXT,
     AT(host.web),
     .argument = "ADDRESS:PORT",
     .help = "serve the API and the web page at this address, over HTTPS"},
    {.name = "web-certificate",
     .kind = OPTION_TEXT,
     AT(host.web_certificate),
     .argument = "FILE",
     .help = "certificate for --listen-web that browsers know, with --web-key (this host's)"},
    {.name = "web-key",
     .kind = OPTION_TEXT,
     AT(host.web_key),
     .argument = "FILE",
     .help = "the certificate's key"},
    {.name = "admins-add-hosts",
     .kind = OPTION_FLAG,
     AT(host.admins_add_hosts),
     .help = "let admins make tokens for new hosts, on the web page and by the API. With such a "
             "token they can take over all hosts"},
    {.name = "config",
     .command_line_only = true,
     .kind = OPTION_TEXT,
     AT(config),
     .argument = "FILE",
     .help = "read more options from this file, in lines NAME = VALUE (" CONFIGURATION_FILE
             ", if it exists)"},
    {.name = "check",
     .command_line_only = true,
     .kind = OPTION_FLAG,
     AT(check),
     .help = "check the options and the file, and end"},
    {.name = "version",
     .command_line_only = true,
     .kind = OPTION_FLAG,
     AT(version),
     .help = "print the version"},

    {.heading = "Joining without a command",
     .name = "bootstrap",
     .kind = OPTION_FLAG,
     AT(member.bootstrap),
     .help = "create a new cluster if DIR is empty"},
    {.name = "join",
     .kind = OPTION_TEXT,
     AT(member.join),
     .argument = "TOKEN@HOST:PORT",
     .help = "join a cluster if DIR is empty (`ferry cluster token` makes tokens)"},
    {.name = "role",
     .kind = OPTION_CALL,
     .call = set_role,
     .argument = "ROLE",
     .help = "member: keeps the store, and can vote. learner: keeps the store, and doesn't vote. "
             "client: keeps no store, and needs no --listen-peer. witness: votes, and runs no "
             "machines. auto: member while there are "
             "fewer than nine, then client (auto)"},
    {.name = "store-only",
     .kind = OPTION_FLAG,
     AT(store_only),
     .help = "keep the store, and run no machines"},

    {.heading = "What machines can use on this host",
     .name = "host-cpus",
     .live = true,
     .kind = OPTION_CALL,
     .call = command_line_set_cpus,
     .argument = "N",
     .help = "CPUs (all)"},
    {.name = "host-memory",
     .live = true,
     .kind = OPTION_SIZE,
     AT(host.memory),
     .argument = "SIZE",
     .help = "memory (three quarters)"},
    {.name = "host-cpu-ratio",
     .live = true,
     .kind = OPTION_CALL,
     .call = set_cpu_ratio,
     .argument = "N",
     .help = "vCPUs per CPU (4)"},
    {.name = "host-memory-ratio",
     .live = true,
     .kind = OPTION_CALL,
     .call = set_memory_ratio,
     .argument = "N",
     .help = "memory of machines per memory of the host (1)"},
    {.name = "host-label",
     .live = true,
     .repeats = true,
     .kind = OPTION_CALL,
     .call = add_label,
     .argument = "LABEL",
     .help = "a label that machines can ask for; can be repeated"},
    {.name = "host-net",
     .live = true,
     .repeats = true,
     .kind = OPTION_CALL,
     .call = command_line_add_net,
     .argument = "NET",
     .help =
         "a network that machines can ask for, besides those of `ferry net ls`; can be repeated"},
    {.name = "host-pool",
     .live = true,
     .repeats = true,
     .kind = OPTION_CALL,
     .call = add_pool,
     .argument = "NAME=/DIR|TYPE:WHERE[,local]",
     .help = "where disks of machines are: a directory, lvm:GROUP, nbd:HOST or rbd:POOL; can be "
             "repeated"},
    {.name = "host-dir",
     .live = true,
     .repeats = true,
     .kind = OPTION_CALL,
     .call = command_line_add_directory,
     .argument = "ROLE=/DIR[,ro]",
     .help = "clients with this role (operator or admin) can use files of this directory for their "
             "machines, or with ro only read them; can be repeated"},
    {.name = "migration-ports",
     .kind = OPTION_CALL,
     .call = set_migration_ports,
     .argument = "FIRST-LAST",
     .help = "ports at which machines arrive from other hosts; 0: any (" MIGRATION_PORTS ")"},
    {.name = "stop-timeout",
     .live = true,
     .kind = OPTION_DURATION,
     AT(host.stop_timeout_ns),
     .argument = "TIME",
     .help = "how long a machine may take to shut down before it is killed (30s)"},
    {.name = "usage-months",
     .kind = OPTION_NUMBER,
     AT(host.usage_months),
     .min = 1,
     .max = 1200,
     .argument = "N",
     .help = "how many months to keep what machines have used (13)"},
    {.name = "drain-at-shutdown",
     .kind = OPTION_DURATION,
     AT(host.drain_at_shutdown_ns),
     .argument = "TIME",
     .help = "how long machines may migrate to other hosts before this one shuts down; the others "
             "are stopped, and start elsewhere (0: all are stopped)"},

    {.heading = "Encryption",
     .name = "tls-cert",
     .kind = OPTION_TEXT,
     AT(member.tls_certificate),
     .argument = "FILE",
     .help = "your own certificate, with --tls-key and --tls-ca. Without them, the cluster makes "
             "its own certificates"},
    {.name = "tls-key",
     .kind = OPTION_TEXT,
     AT(member.tls_key),
     .argument = "FILE",
     .help = "the certificate's key"},
    {.name = "tls-ca",
     .kind = OPTION_TEXT,
     AT(member.tls_ca),
     .argument = "FILE",
     .help = "the certificate of the CA"},
    {.name = "tls-name",
     .kind = OPTION_TEXT,
     AT(member.tls_name),
     .argument = "NAME",
     .help = "name that certificates of other hosts must have (any)"},
    {.name = "certificate-lifetime",
     .kind = OPTION_CALL,
     .call = set_certificate_lifetime,
     .argument = "TIME",
     .help = "lifetime of the certificates that the cluster makes (8760h)"},
    {.name = "insecure",
     .kind = OPTION_FLAG,
     AT(insecure),
     .help = "no certificates: everyone who can connect can read and write everything"},

    {.heading = "Tuning of the store",
     .name = "heartbeat",
     .kind = OPTION_DURATION,
     AT(member.heartbeat_ns),
     .argument = "TIME",
     .help = "time between heartbeats of the leader (100ms)"},
    {.name = "election",
     .kind = OPTION_CALL,
     .call = set_election,
     .argument = "MIN-MAX",
     .help = "how long hosts wait for a heartbeat before they elect another leader (1s-2s)"},
    {.name = "memory",
     .kind = OPTION_SIZE,
     AT(member.memory_limit),
     .min = 1,
     .max = INT64_MAX,
     .argument = "SIZE",
     .help = "limit of the store; beyond it, only deletes are accepted (1G)"},
    {.name = "history",
     .kind = OPTION_NUMBER,
     AT(member.history),
     .min = 0,
     .max = UINT64_MAX / 4,
     .argument = "N",
     .help = "revisions to keep; 0: all, until `ferry store compact` (100000)"},
    {.name = "snapshot-entries",
     .kind = OPTION_NUMBER,
     AT(member.snapshot_entries),
     .min = 1,
     .max = UINT32_MAX,
     .argument = "N",
     .help = "log entries between snapshots, at least (50000)"},
    {.name = "segment",
     .kind = OPTION_SIZE,
     AT(member.segment_bytes),
     .min = SEGMENT_LEAST,
     .max = UINT32_MAX,
     .argument = "SIZE",
     .help = "size of a log file (16M)"},

    {.heading = "For tests",
     .name = "boot-id",
     .kind = OPTION_CALL,
     .call = set_boot_id,
     .argument = "TEXT",
     .help = "use this instead of the kernel's boot id"},
    {.name = "execution-trace",
     .kind = OPTION_TEXT,
     AT(host.trace),
     .argument = "DIR",
     .help = "directory where machines record when they ran (docs/internals/leases.md)"},
    {0},
};

static const struct subcommand ferryd = {
    .name = "ferryd",
    .is_program = true,
    .arguments = "--data DIR --name NAME --listen-peer HOST:PORT --listen-client HOST:PORT",
    .summary = "Runs one host of a cluster: it keeps the cluster's store, and starts machines on "
               "this host.\n"
               "While DIR is empty, it waits for `ferry cluster init` or `ferry cluster join`.",
    .options = command_line_options,
};

static int report_missing(const struct command_line *line, const char *name, const char *value)
{
    if (line->file.path)
        return options_usage_error(&ferryd, "--%s %s is missing, and so is `%s = ...` in '%s'",
                                   name, value, name, line->file.path);
    return options_usage_error(&ferryd, "--%s %s is missing", name, value);
}

static int check_required(const struct command_line *line)
{
    const struct member_options *o = &line->member;
    if (!o->directory)
        return report_missing(line, "data", "DIR");
    if (!o->name)
        return report_missing(line, "name", "NAME");
    if (!o->listen_peer &&
        (line->store_only || o->bootstrap || o->desired_role == DESIRED_ROLE_WITNESS))
        return report_missing(line, "listen-peer", "HOST:PORT");
    if (!o->listen_client_count)
        return report_missing(line, "listen-client", "HOST:PORT|unix:PATH");
    return OPTIONS_GO;
}

static int command_line_read_file(struct command_line *line, FILE *faults)
{
    const char *path = line->config ? line->config : CONFIGURATION_FILE;
    if (!line->config && !line->check && access(path, F_OK) < 0 && errno == ENOENT)
        return 0;
    int r = options_file_read(&line->file, &ferryd, path, faults);
    // Values are checked even if there are wrong lines, so that all errors appear at once.
    int wrong = options_file_apply(&line->file, line->given, line, faults);
    return r ? r : wrong;
}

int command_line_parse(struct command_line *line, int argc, char **argv, FILE *faults)
{
    char **arguments;
    *line = (struct command_line){.host.stop_timeout_ns = 30 * NSEC_PER_SEC,
                                  .host.usage_months = 13,
                                  .host.migration_ports = MIGRATION_PORTS,
                                  .log_level = LOG_LEVEL_INFO};
    member_options_default(&line->member);
    line->member.desired_role = DESIRED_ROLE_ANY;
    int status = options_parse_given(&ferryd, argc, argv, line, &arguments, line->given);
    if (status != OPTIONS_GO)
        return status;
    if (line->version) {
        puts("ferryd " FERRY_VERSION);
        return STATUS_OK;
    }
    if (command_line_read_file(line, faults))
        return STATUS_USAGE;
    // A host's role is left to the cluster by default, because there may be many hosts, but only a
    // few should vote.
    if (line->store_only)
        line->member.desired_role = DESIRED_ROLE_VOTER;
    else if (line->member.bootstrap)
        line->member.desired_role = DESIRED_ROLE_AUTO;
    else if (!line->member.listen_peer && line->member.desired_role != DESIRED_ROLE_WITNESS)
        line->member.desired_role = DESIRED_ROLE_CLIENT;
    return check_required(line);
}

void command_line_free(struct command_line *line)
{
    json_decref(line->host.facts);
    line->host.facts = NULL;
    options_file_free(&line->file);
}
