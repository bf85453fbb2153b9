#include "programs/ferryd/command_line.h"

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
#include "cluster/records/path_policy.h"
#include "vmm/host_memory.h"

// ---- options of the member ----

static int add_client_address(void *values, const char *text, struct error *err)
{
    struct member_options *o = &((struct command_line *)values)->member;
    if (o->listen_client_count == 4)
        return error_set(err, EINVAL, "too many addresses (maximum: 4)");
    o->listen_client[o->listen_client_count++] = text;
    return 0;
}

static int add_peer(void *values, const char *text, struct error *err)
{
    struct member_options *o = &((struct command_line *)values)->member;
    if (o->try_peer_count == MEMBER_TRY_PEERS_MAX)
        return error_set(err, EINVAL, "too many peers (maximum: %d)", MEMBER_TRY_PEERS_MAX);
    o->try_peers[o->try_peer_count++] = text;
    return 0;
}

static int set_role(void *values, const char *text, struct error *err)
{
    struct command_line *line = values;
    if (desired_role_parse(text, &line->member.desired_role))
        return 0;
    return error_set(err, EINVAL,
                     "invalid role '%s': expected auto, member, learner, client or witness", text);
}

static int set_certificate_lifetime(void *values, const char *text, struct error *err)
{
    struct member_options *o = &((struct command_line *)values)->member;
    uint64_t lifetime;
    if (units_parse_duration(text, &lifetime) != 0 || lifetime < 10 * NSEC_PER_SEC ||
        lifetime / NSEC_PER_SEC > MEMBER_CLIENT_SECONDS_MAX)
        return error_set(err, EINVAL, "invalid duration '%s': expected 10s to 87600h (ten years)",
                         text);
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
        return error_set(err, EINVAL, "invalid timeout '%s': expected a range such as 1s-2s", text);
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
    return path_policy_add_directory(facts_of(values), text, err);
}

static int command_line_set_margin(void *values, const char *text, struct error *err)
{
    int64_t margin;
    ((struct command_line *)values)->memory_margin = text;
    return host_memory_parse_margin(text, &margin, err);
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
        return error_set(err, EINVAL, "invalid CPU count '%s': expected 1 to 65536", text);
    line->host.cpus = (uint32_t)cpus;
    return 0;
}

static int set_migration_ports(void *values, const char *text, struct error *err)
{
    struct command_line *line = values;
    uint16_t first, last;
    if (strcmp(text, "0") != 0 &&
        !(strchr(text, '-') && host_port_parse_range(text, 0, &first, &last)))
        return error_set(err, EINVAL, "invalid ports '%s': expected 0 or a range such as 7100-7163",
                         text);
    line->host.migration_ports = text;
    return 0;
}

static int set_boot_id(void *values, const char *text, struct error *err)
{
    struct command_line *line = values;
    if (!*text || strlen(text) >= UUID_TEXT_SIZE)
        return error_set(err, EINVAL, "invalid boot ID '%s': expected 1 to 36 characters", text);
    line->host.boot_id = text;
    return 0;
}

// ---- the table ----

#define CONFIGURATION_FILE "/etc/ferry/ferryd.conf"
#define MIGRATION_PORTS    "7100-7163"

#define SEGMENT_LEAST (8 << 20) // a transaction must fit into a segment

static const char *const log_levels[] = {"error", "warning", "info", "debug", NULL};

const struct option_spec command_line_options[] = {
    TEXT_OPTION("data", "DIR", struct command_line, member.directory,
                "Directory for the store's log and snapshots"),
    TEXT_OPTION("name", "NAME", struct command_line, member.name, "Name of this host"),
    TEXT_OPTION("listen-peer", "HOST:PORT", struct command_line, member.listen_peer,
                "Address to listen on for other hosts"),
    CALL_OPTION("listen-client", "HOST:PORT", add_client_address,
                "Address or unix:PATH to listen on for clients (repeatable)", .repeats = true),
    TEXT_OPTION("advertise-peer", "HOST:PORT", struct command_line, member.advertise_peer,
                "Address to advertise to other hosts (default: --listen-peer)"),
    TEXT_OPTION("advertise-client", "HOST:PORT", struct command_line, member.advertise_client,
                "Address to advertise to clients (default: --listen-client)"),
    CALL_OPTION("peer", "HOST:PORT", add_peer,
                "Additional peer address to try, needed if every host's address changed; see "
                "docs/reference/cluster.md (repeatable)",
                .repeats = true),
    TEXT_OPTION("runtime-dir", "DIR", struct command_line, host.runtime_dir,
                "Directory for the state of running machines (env: FERRY_RUNTIME_DIR)"),
    CHOICE_OPTION("log-level", "LEVEL", log_levels, struct command_line, log_level,
                  "Log level: error, warning, info or debug (default: info)", .live = true),
    TEXT_OPTION("metrics", "HOST:PORT", struct command_line, host.metrics,
                "Serve Prometheus metrics on this address over plain HTTP"),
    TEXT_OPTION("listen-web", "ADDRESS:PORT", struct command_line, host.web,
                "Serve the API and web UI on this address over HTTPS"),
    TEXT_OPTION("web-certificate", "FILE", struct command_line, host.web_certificate,
                "Browser-trusted certificate for --listen-web; use with --web-key (default: the "
                "host certificate)"),
    TEXT_OPTION("web-key", "FILE", struct command_line, host.web_key,
                "Private key for --web-certificate"),
    FLAG_OPTION("admins-add-hosts", struct command_line, host.admins_add_hosts,
                "Allow admins to create join tokens in the web UI and API, which lets them take "
                "control of every host"),
    TEXT_OPTION("config", "FILE", struct command_line, config,
                "Configuration file of NAME = VALUE options (default: " CONFIGURATION_FILE
                ", if it exists)",
                .command_line_only = true),
    FLAG_OPTION("check", struct command_line, check,
                "Validate the options and configuration file, then exit",
                .command_line_only = true),
    FLAG_OPTION("version", struct command_line, version, "Print the version",
                .command_line_only = true),

    FLAG_OPTION("bootstrap", struct command_line, member.bootstrap,
                "Create a new cluster if DIR is empty", .heading = "Unattended setup"),
    TEXT_OPTION("join", "TOKEN@HOST:PORT", struct command_line, member.join,
                "Join a cluster if DIR is empty, using a token from `ferry cluster token`",
                .is_secret = true),
    CALL_OPTION(
        "role", "ROLE", set_role,
        "Host role: member (replicates the store and can vote), learner (replicates but doesn't "
        "vote), client (has no replica and doesn't need --listen-peer) or witness (votes but runs "
        "no machines). The default, auto, selects member until there are nine, then client"),
    FLAG_OPTION("store-only", struct command_line, store_only,
                "Run only the store, with no machines"),

    CALL_OPTION("host-cpus", "N", command_line_set_cpus, "Number of CPUs (default: all)",
                .heading = "Host resources for machines", .live = true),
    SIZE_OPTION("host-memory", "SIZE", struct command_line, host.memory,
                "Memory (default: 3/4 of the total)", .live = true),
    CALL_OPTION("ram-margin", "SIZE|off", command_line_set_margin, HOST_MEMORY_MARGIN_HELP),
    CALL_OPTION("host-cpu-ratio", "N", set_cpu_ratio, "Number of vCPUs per CPU (default: 4)",
                .live = true),
    CALL_OPTION("host-memory-ratio", "N", set_memory_ratio, "Memory overcommit ratio (default: 1)",
                .live = true),
    CALL_OPTION("host-label", "LABEL", add_label, "Host label for machine placement (repeatable)",
                .live = true, .repeats = true),
    CALL_OPTION("host-net", "NET", command_line_add_net,
                "Declare an interface or floating address that machines can use (repeatable)",
                .live = true, .repeats = true),
    CALL_OPTION("host-pool", "NAME=/DIR|TYPE:WHERE[,local]", add_pool,
                "Storage pool for machines' files: a directory, lvm:GROUP or rbd:POOL (repeatable)",
                .live = true, .repeats = true),
    CALL_OPTION("host-dir", "ROLE=/DIR[,ro]", command_line_add_directory,
                "Let clients with ROLE (operator or admin) use files in DIR for their machines; "
                "add ro for read-only access (repeatable)",
                .live = true, .repeats = true),
    CALL_OPTION("migration-ports", "FIRST-LAST", set_migration_ports,
                "Ports for incoming migrations, or 0 for any (default: " MIGRATION_PORTS ")"),
    DURATION_OPTION("stop-timeout", "TIME", struct command_line, host.stop_timeout_ns,
                    "Time to wait for a machine to shut down before killing it (default: 30s)",
                    .live = true),
    NUMBER_OPTION("usage-months", "N", struct command_line, host.usage_months,
                  "Months of usage records to keep (default: 13)", .min = 1, .max = 1200),
    DURATION_OPTION(
        "drain-at-shutdown", "TIME", struct command_line, host.drain_at_shutdown_ns,
        "Time allowed for migrations at host shutdown, after which the remaining machines are "
        "stopped and restarted elsewhere (default: 0, which stops them all)"),

    TEXT_OPTION(
        "tls-cert", "FILE", struct command_line, member.tls_certificate,
        "Custom certificate; use with --tls-key and --tls-ca (default: issued by the cluster)",
        .heading = "Encryption"),
    TEXT_OPTION("tls-key", "FILE", struct command_line, member.tls_key,
                "Private key for --tls-cert"),
    TEXT_OPTION("tls-ca", "FILE", struct command_line, member.tls_ca, "CA certificate"),
    TEXT_OPTION("tls-name", "NAME", struct command_line, member.tls_name,
                "Name required in other hosts' certificates (default: any)"),
    CALL_OPTION("certificate-lifetime", "TIME", set_certificate_lifetime,
                "Lifetime of cluster-issued certificates (default: 8760h)"),
    FLAG_OPTION("insecure", struct command_line, insecure,
                "Disable TLS, so anyone who can connect has full read and write access"),

    DURATION_OPTION("heartbeat", "TIME", struct command_line, member.heartbeat_ns,
                    "Leader heartbeat interval (default: 100ms)", .heading = "Store tuning"),
    CALL_OPTION("election", "MIN-MAX", set_election,
                "Time to wait for a heartbeat before electing a new leader (default: 1s-2s)"),
    SIZE_OPTION("memory", "SIZE", struct command_line, member.memory_limit,
                "Store size limit, above which only deletes are accepted (default: 1G)", .min = 1,
                .max = INT64_MAX),
    NUMBER_OPTION(
        "history", "N", struct command_line, member.history,
        "Revisions to keep, or 0 to keep all until `ferry cluster store compact` (default: 100000)",
        .min = 0, .max = UINT64_MAX / 4),
    NUMBER_OPTION("snapshot-entries", "N", struct command_line, member.snapshot_entries,
                  "Minimum number of log entries between snapshots (default: 50000)", .min = 1,
                  .max = UINT32_MAX),
    SIZE_OPTION("segment", "SIZE", struct command_line, member.segment_bytes,
                "Log segment size (default: 16M)", .min = SEGMENT_LEAST, .max = UINT32_MAX),

    CALL_OPTION("boot-id", "TEXT", set_boot_id, "Override the kernel's boot ID",
                .heading = "Testing"),
    TEXT_OPTION("execution-trace", "DIR", struct command_line, host.trace,
                "Directory where machines record when they ran (see docs/internals/leases.md)"),
    {0},
};

static const struct subcommand ferryd = {
    .name = "ferryd",
    .is_program = true,
    .arguments = "--data DIR --name NAME --listen-peer HOST:PORT --listen-client HOST:PORT",
    .summary =
        "Run the cluster daemon, which maintains the store and starts this host's machines.\n"
        "If DIR is empty, ferryd waits for `ferry cluster init` or `ferry cluster join`.",
    .options = command_line_options,
};

static int report_missing(const struct command_line *line, const char *name, const char *value)
{
    if (line->file.path)
        return options_usage_error(
            &ferryd, "--%s %s is required. Pass it on the command line, or set `%s = ...` in '%s'",
            name, value, name, line->file.path);
    return options_usage_error(&ferryd, "--%s %s is required", name, value);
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
    // Values are checked even if there are wrong lines, so that all errors appear together.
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
