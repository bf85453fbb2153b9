// What the methods of method_table.h take and return.
#pragma once

#include "cluster/api/methods.h"

// Members that a table entry omits are zero.
#pragma GCC diagnostic ignored "-Wmissing-field-initializers"

// Lists of fields, in which `optional` is the fourth member. A macro can't have parentheses around
// them.
// NOLINTBEGIN(bugprone-macro-parentheses)
#define FIELDS(...)                                                                                \
    (const struct api_field[])                                                                     \
    {                                                                                              \
        __VA_ARGS__, {0}                                                                           \
    }
// NOLINTEND(bugprone-macro-parentheses)
#define PARAMS(...) .params = FIELDS(__VA_ARGS__)
#ifdef API_CLIENT // ferry, which only calls the methods
#define METHOD(function)       NULL, NULL, NULL, NULL
#define CHANGE(function, read) NULL, NULL, NULL, NULL
#define WAIT(function)         NULL, NULL, NULL, NULL
#define RESULT(...)            .result = NULL
#else
#define METHOD(function)       function, NULL, NULL, NULL
#define CHANGE(function, read) NULL, function, read, NULL
#define WAIT(function)         NULL, NULL, NULL, function
#define RESULT(...)            .result = FIELDS(__VA_ARGS__)
#endif
#define PROXIED(method, who, text, ...)                                                            \
    {"vm." method, METHOD(NULL), who, .machine = (method), .summary = (text), ##__VA_ARGS__}

enum { OPTIONAL = true };

// Parts of `for_tenants` that several methods share.
#define TENANT_MACHINE                                                                             \
    "name tenant uuid desired state host epoch reason? waits? leaves verdict verdict_reason? "     \
    "holder stuck incarnation since_ms cpus memory restart deadline ha restarts "                  \
    "keeps_deleted_disk "                                                                          \
    "queue_position? pending_cleanup replica* "
#define TENANT_EVENTS                                                                              \
    "events more event time revision uuid name tenant desired cpus memory migrate_to stage host "  \
    "epoch "                                                                                       \
    "migration target state reason? hosts verdict replica_ms max_loss_ns exact "
#define TENANT_NETWORK "name tenant subnet nat encrypted uplink vlan mtu hosts? refusals? awaited? "
#define TENANT_NIC     "name uuid id network mac ip router open host "
#define TENANT_OPERATION                                                                           \
    "id method name uuid state message? percent power_cut begun_ms ended_ms result* "
#define TENANT_SAMPLES                                                                             \
    "interval_ms samples time_ms cpu cpu_steal memory_used disk net_received net_sent "

// ---- fields that several methods have ----

#define MACHINE                                                                                    \
    {"name", API_STRING, "the machine's name or UUID", .min = 1, .max = RECORD_NAME_SIZE - 1}
#define HOST {"host", API_STRING, "the host's name", .min = 1, .max = NAME_LIMIT}
#define REVISION                                                                                   \
    {"revision", API_INTEGER,                                                                      \
     "the revision from `vm.show`; the call fails with `changed` if it is outdated", OPTIONAL}
#define USE_SPARE                                                                                  \
    {"use_room", API_BOOLEAN,                                                                      \
     "proceed even if this uses reserved failover capacity; not available to tenants", OPTIONAL}
#define STOP_TIMEOUT                                                                               \
    {"timeout_ns", API_INTEGER,                                                                    \
     "how long the guest may take to shut down; 0 kills it (the host's `stop-timeout`)", OPTIONAL, \
     .max = INT64_C(86400000000000)}
#define LACKS_FAILOVER                                                                             \
    {"lacks_failover", API_BOOLEAN,                                                                \
     "the change allows failover to other hosts, but the machine's host didn't confirm it in "     \
     "time",                                                                                       \
     OPTIONAL}
#define UNTRIED {"untried", API_STRING, "what the trial start couldn't check, or \"\"", OPTIONAL}
#define REFILL                                                                                     \
    {                                                                                              \
        "refill",                                                                                  \
        API_STRING,                                                                                \
        "also migrate machines to this host, until it is as full as the others",                   \
        OPTIONAL,                                                                                  \
        .min = 1,                                                                                  \
        .max = NAME_LIMIT}
#define BALANCE_PLAN                                                                               \
    {"mode", API_STRING, "the cluster's `balance` setting", .values = "off|propose|auto"},         \
        {"overloaded", API_OBJECTS, "up to 16 overloaded hosts", .fields = overload_fields},       \
        {"moves", API_OBJECTS, "", .fields = move_fields},                                         \
        {"refill_obstacle", API_STRING,                                                            \
         "why no machines can migrate to the `refill` host, or \"\""}
#define TENANT {"tenant", API_STRING, "the tenant's name", .min = 1, .max = NAME_LIMIT}
// A field of the result of methods with `operation`.
#define OPERATION                                                                                  \
    {"operation", API_STRING, "the ID of an [operation](#operationshow) that tracks the change"}
#define OPERATION_ID {"id", API_STRING, "the operation's ID", .min = 1, .max = RECORD_NAME_SIZE - 1}
#define SEEN_INCARNATION                                                                           \
    {"incarnation", API_INTEGER, "the host's incarnation, as shown to the operator"}

#define DEVICE {"id", API_STRING, "the device's ID, such as `disk1`", .min = 1, .max = 10}

#define STATES                                                                                     \
    "pending|starting|running|paused|hung|lease-lost|failed|stopped|unknown|lost|deleting|"        \
    "deleted|unreadable"

#define VERDICTS "fine|in-progress|stuck|unknown"
#define VERDICT_FIELDS(...)                                                                        \
    {"verdict", API_STRING, "its [verdict](cluster.md#verdicts)", .values = VERDICTS,              \
     __VA_ARGS__},                                                                                 \
    {                                                                                              \
        "verdict_reason", API_STRING, "why it isn't fine, or \"\"", __VA_ARGS__                    \
    }

#define REPLICA_PARAMS                                                                             \
    {"replica",                                                                                    \
     API_STRING,                                                                                   \
     "where to [replicate the local disks](../guide/replication.md): a host, `auto` or `off`",     \
     OPTIONAL,                                                                                     \
     .min = 1,                                                                                     \
     .max = NAME_LIMIT},                                                                           \
    {                                                                                              \
        "max_loss_ns", API_INTEGER,                                                                \
            "the maximum time span of writes that an automatic failover may lose (30 s)",          \
            OPTIONAL, .min = 1, .max = 24 * 3600 * (int64_t)NSEC_PER_SEC                           \
    }
#define REPLICA_FIELDS                                                                             \
    {"setting", API_STRING, "`auto`, or the requested host"},                                      \
        {"max_loss_ns", API_INTEGER,                                                               \
         "the maximum time span of writes that an automatic failover may lose"},                   \
        {"host", API_STRING, "the host that keeps the replica, or \"\""},                          \
        {"state", API_STRING,                                                                      \
         "`behind`: may be incomplete or outdated; `current`: within the maximum loss; "           \
         "`exact`: the stopped machine is fully replicated; "                                      \
         "`chosen`: a user has requested a start from it. Values",                                 \
         .values = "behind|current|exact|chosen"},                                                 \
        {"failover_ms", API_INTEGER,                                                               \
         "the time of the data that the last failover started from, in ms since 1970; 0: none"}
static const struct api_field recorded_replica_fields[] = {REPLICA_FIELDS, {0}};
static const struct api_field replica_fields[] = {
    {"name", API_STRING, "the machine's name"},
    {"tenant", API_STRING, "the machine's tenant, or \"\""},
    {"uuid", API_STRING, "the machine's UUID"},
    REPLICA_FIELDS,
    {"holder", API_STRING, "the host that has the machine's own disks"},
    {"catching_up", API_BOOLEAN, "whether the replica is behind, and nothing blocks its updates"},
    {"summary", API_STRING, "the host and lag, as `ferry vm ls` shows them"},
    {"lag_ms", API_INTEGER, "the age of the replica's data", OPTIONAL},
    {"percent", API_INTEGER, "progress while whole disks are copied or compared", OPTIONAL},
    {"sent_bytes", API_INTEGER, "bytes sent since replication last restarted", OPTIONAL},
    {"paused_ns", API_INTEGER, "the guest's longest pause for an update since then", OPTIONAL},
    {0},
};

// Fields that deleted machines have, too.
#define MACHINE_BASICS                                                                             \
    {"name", API_STRING, "its name"}, {"tenant", API_STRING, "the tenant that owns it, or \"\""},  \
        {"uuid", API_STRING, "its UUID"},                                                          \
        {"desired", API_STRING, "the desired state", .values = "running|stopped|deleted"},         \
        {"state", API_STRING, "the current state", .values = STATES},                              \
        {"host", API_STRING, "its host, or \"\""},                                                 \
        {"epoch", API_INTEGER, "the epoch in its owner record"},                                   \
        {"reason", API_STRING, "why it is in this state, or \"\""},                                \
        {"waits", API_STRING, "what it is waiting for, or \"\""},                                  \
        {"holder", API_STRING, "the host that has the machine's local disks, or \"\"", OPTIONAL},  \
        {"leaves", API_STRING,                                                                     \
         "the host from which the stopped machine's disks must be migrated, or \"\"", OPTIONAL},   \
        VERDICT_FIELDS(),                                                                          \
        {"stuck", API_BOOLEAN, "the condition in `waits` requires operator action"}
#define MACHINE_DETAILS                                                                            \
    {"incarnation", API_INTEGER, "its host's incarnation", OPTIONAL},                              \
        {"since_ms", API_INTEGER, "when a host reported this state, in ms since 1970; 0: never",   \
         OPTIONAL},                                                                                \
        {"cpus", API_INTEGER, "number of vCPUs", OPTIONAL},                                        \
        {"memory", API_INTEGER, "bytes", OPTIONAL},                                                \
        {"restart", API_STRING, "the restart policy", OPTIONAL,                                    \
         .values = "always|on-failure|never"},                                                     \
        {"deadline", API_BOOLEAN,                                                                  \
         "the machine is paused when its host is cut off, so that another host can take over",     \
         OPTIONAL},                                                                                \
        {"ha", API_BOOLEAN, "the machine starts elsewhere when its host is lost", OPTIONAL},       \
        {"replica", API_OBJECT, "only for a replicated machine", OPTIONAL,                         \
         .fields = recorded_replica_fields},                                                       \
        {"restarts", API_INTEGER, "number of restarts after failures", OPTIONAL},                  \
        {"keeps_deleted_disk", API_BOOLEAN,                                                        \
         "the guest has stopped, but the machine's process holds the only copy of a disk",         \
         OPTIONAL},                                                                                \
        {"queue_position", API_INTEGER, "position in the migration queue, from 1; 0: not queued",  \
         OPTIONAL},                                                                                \
    {                                                                                              \
        "pending_cleanup", API_STRINGS, "hosts that haven't cleaned up a deleted machine",         \
            OPTIONAL                                                                               \
    }

static const struct api_field machine_fields[] = {MACHINE_BASICS, MACHINE_DETAILS, {0}};

static const struct api_field migration_fields[] = {
    {"message", API_STRING, "a human-readable status", OPTIONAL},
    {"stage", API_STRING, "`switching` covers the entire transfer",
     .values = "reserved|incoming|switching|done|aborted"},
    {"id", API_STRING, ""},
    {"target", API_STRING, "the destination host"},
    {0},
};

static const struct api_field host_fields[] = {
    {"name", API_STRING, "its name"},
    {"state", API_STRING, "",
     .values = "alive|drained|unmanaged|silent|dead|unreported|unknown|unreadable"},
    {"health", API_STRING, "", OPTIONAL,
     .values = "healthy|degraded|unmanaged|silent|dead|unknown"},
    VERDICT_FIELDS(.optional = true),
    {"problem", API_STRING, "why the host is degraded, unmanaged or silent, or \"\"", OPTIONAL},
    {"role", API_STRING,
     "role in the store: leader, voter, learner, leaving, joining, client, witness or \"\"",
     OPTIONAL},
    {"incarnation", API_INTEGER, "increases each time the host registers again", OPTIONAL},
    {"cpus", API_INTEGER, "CPUs available for machines", OPTIONAL},
    {"cpus_used", API_INTEGER, "used by the host's machines", OPTIONAL},
    {"memory", API_INTEGER, "bytes available for machines", OPTIONAL},
    {"memory_used", API_INTEGER, "used by the host's machines", OPTIONAL},
    {"memory_reserved", API_INTEGER, "reserved for incoming migrations", OPTIONAL},
    {"machines", API_INTEGER, "number of machines on the host", OPTIONAL},
    {"version", API_STRING, "ferryd's version", OPTIONAL},
    {"address", API_STRING, "the address for clients", OPTIONAL},
    {"labels", API_STRINGS, "", OPTIONAL},
    {"nets", API_STRINGS, "", OPTIONAL},
    {"pools", API_OBJECTS,
     "`name`, `path`, `shared`, `type`, `closed` (to clients), `size`, `free`, `error`", OPTIONAL},
    {"directories", API_OBJECTS, "directories that clients may use: `role`, `path`, `read_only`",
     OPTIONAL},
    {"cpu_level", API_INTEGER, "the x86-64 psABI level", OPTIONAL},
    {"cpu_id", API_STRING, "identical for CPUs of the same model", OPTIONAL},
    {"cpu_ratio", API_INTEGER, "overcommit in thousandths", OPTIONAL},
    {"memory_ratio", API_INTEGER, "overcommit in thousandths", OPTIONAL},
    {0},
};

static const struct api_field storage_fields[] = {
    {"storage", API_STRING, "`POOL:`, `POOL:DIRECTORY` or a path"},
    {"host", API_STRING, ""},
    {"state", API_STRING, "", .values = "shared|unshared|local|pending|missing|unmarked"},
    {"directory", API_STRING, "its path on the host"},
    {"marker", API_STRING, "the ID of the marker that the host has accepted, or \"\""},
    {"proof", API_STRING, "identical on hosts that share the storage, or \"\""},
    {"problem", API_STRING, "why the state is `missing`, or \"\""},
    {0},
};

static const struct api_field settings_fields[] = {
    {"cluster", API_STRING, "its ID"},
    {"generation", API_INTEGER, "increases with each restore"},
    {"held", API_BOOLEAN, "machines are prevented from starting after a restore"},
    {"lease_ns", API_INTEGER, "length of a host lease"},
    {"deadline_ns", API_INTEGER, "length of a machine deadline"},
    {"renew_ns", API_INTEGER, "time between lease renewals"},
    {"stop_ns", API_INTEGER, "time allowed for a machine to stop"},
    {"drift_ppm", API_INTEGER, "maximum clock drift between hosts"},
    {"next_lease_ns", API_INTEGER,
     "the new lease duration while a timing change is in progress; otherwise 0"},
    {"next_deadline_ns", API_INTEGER, "the new deadline, likewise"},
    {"next_renew_ns", API_INTEGER, "the new renewal interval, likewise"},
    {"failsafe", API_BOOLEAN, "machines can keep running while the store is unavailable"},
    {"keep_room", API_BOOLEAN, "machine starts may not use reserved failover capacity"},
    {"balance", API_STRING, "what to do when a host is overloaded", .values = "off|propose|auto"},
    {"balance_after_ns", API_INTEGER,
     "how long a host must be overloaded before a machine is migrated"},
    {0},
};

static const struct api_field stranded_fields[] = {
    {"name", API_STRING, "the machine's name, including its tenant"},
    {"bound", API_BOOLEAN, "adding capacity wouldn't help"},
    {"reason", API_STRING, ""},
    {0},
};

static const struct api_field capacity_fields[] = {
    {"host", API_STRING, "the host whose failure was simulated"},
    {"machines", API_INTEGER, "number of machines that would have to restart"},
    {"unplaced", API_INTEGER, "how many of them wouldn't fit on another host"},
    {"bound", API_INTEGER, "how many others can't fail over automatically"},
    {"is_needed", API_BOOLEAN, "the host is needed for quorum, so no machine could start anywhere",
     OPTIONAL},
    {"stranded", API_OBJECTS, "up to 20 of each kind", .fields = stranded_fields},
    {0},
};

static const struct api_field overload_fields[] = {
    {"host", API_STRING, ""},
    {"symptom", API_STRING, "how the overload affects guests"},
    {"obstacle", API_STRING, "why no machine can migrate off the host, or \"\""},
    {0},
};

static const struct api_field move_fields[] = {
    {"name", API_STRING, "the machine's name, including its tenant"},
    {"uuid", API_STRING, ""},
    {"from", API_STRING, "the source host"},
    {"to", API_STRING, "the destination"},
    {"disk_bytes", API_INTEGER, "size of the local disks that are copied"},
    {"reason", API_STRING, ""},
    {0},
};

static const struct api_field balance_fields[] = {BALANCE_PLAN, {0}};

static const struct api_field member_fields[] = {
    {"id", API_STRING, ""},
    {"name", API_STRING, "its host's name"},
    {"role", API_STRING, "", .values = "leader|voter|learner|leaving|joining"},
    {"desired_role", API_STRING, "the role that an operator has requested, or \"auto\"", OPTIONAL},
    {"peer", API_STRING, "its address for members"},
    {"client", API_STRING, "its address for clients"},
    {"match", API_INTEGER, "the last log entry that the member has stored", .nullable = true},
    {"alive", API_BOOLEAN, "the leader can reach the member", OPTIONAL},
    {"problems", API_STRINGS, "such as a full disk", OPTIONAL},
    {"hands_over", API_BOOLEAN,
     "its host is drained, and another member is about to take its place", OPTIONAL},
    {"warning", API_STRING, "its host is drained but is needed for quorum", OPTIONAL},
    {0},
};

static const struct api_field client_fields[] = {
    {"name", API_STRING, ""},
    {"tenant", API_STRING, "the tenant to which access is limited; \"\": none"},
    {"id", API_STRING, ""},
    {"read_only", API_BOOLEAN, ""},
    {"revoked", API_BOOLEAN, ""},
    {"made", API_INTEGER, "seconds since 1970"},
    {"ends", API_INTEGER, "seconds since 1970"},
    {0},
};

#define MIGRATION_ID {"migration", API_STRING, "its ID", .min = 1, .max = UUID_TEXT_SIZE - 1}
#define TICKET       {"ticket", API_STRING, "from `arrival.offer`", .min = 1, .max = UUID_TEXT_SIZE - 1}

static const struct api_field limit_fields[] = {
    {"machines", API_INTEGER, "number", OPTIONAL, .nullable = true},
    {"cpus", API_INTEGER, "vCPUs of running machines", OPTIONAL, .nullable = true},
    {"memory", API_INTEGER, "memory of running machines, in bytes", OPTIONAL, .nullable = true},
    {"disk", API_INTEGER, "bytes", OPTIONAL, .nullable = true},
    {"labels", API_OBJECT, "number of running machines, for each label", OPTIONAL,
     .nullable = true},
    {"networks", API_STRING,
     "networks that the tenant's machines can reach with `--net user`, such as "
     "`internet,10.1.0.0/16`; applies from their next start",
     OPTIONAL, .nullable = true},
    {"nested", API_STRING, "`allow` lets the tenant's machines use nested virtualization", OPTIONAL,
     .nullable = true},
    {"accept_from", API_STRING, "the tenant's client that may offer machines from another cluster",
     OPTIONAL, .nullable = true},
    {"accept_pool", API_STRING, "the pool for the disks of those machines", OPTIONAL,
     .nullable = true},
    {"accept_kernels", API_STRING,
     "the directory with the kernels of those machines, if they boot without firmware", OPTIONAL,
     .nullable = true},
    {0},
};

static const struct api_field tenant_fields[] = {
    {"name", API_STRING, ""},
    {"limits", API_OBJECT,
     "combined limits for all of the tenant's machines; a missing field means no limit",
     .fields = limit_fields},
    {"use", API_OBJECT, "what the tenant's machines use", .fields = limit_fields},
    {0},
};

#define NETWORK {"network", API_STRING, "the network's name", .min = 1, .max = NAME_LIMIT}

static const struct api_field nic_fields[] = {
    {"name", API_STRING, "the machine's name"},
    {"uuid", API_STRING, "the machine's UUID"},
    {"id", API_STRING, "the NIC's ID, such as `net0`"},
    {"network", API_STRING, ""},
    {"mac", API_STRING, ""},
    {"ip", API_STRING, "its IPv4 address", OPTIONAL},
    {"router", API_BOOLEAN, "the NIC may use any address and act as a DHCP server", OPTIONAL},
    {"open", API_STRINGS, "the only ports that accept incoming traffic", OPTIONAL},
    {"host", API_STRING, "the machine's host, or \"\"; only in `network.show`", OPTIONAL},
    {0},
};

static const struct api_field network_failure_fields[] = {
    {"host", API_STRING, ""},
    {"from", API_STRING, "the host whose frames don't reach `host`", OPTIONAL},
    {"reason", API_STRING, ""},
    {0},
};

#define NETWORK_BASICS                                                                             \
    {"name", API_STRING, ""}, {"tenant", API_STRING, "or \"\""},                                   \
        {"subnet", API_STRING, "\"\" if ferry doesn't assign addresses"},                          \
        {"nat", API_BOOLEAN, ""}, {"encrypted", API_BOOLEAN, ""},                                  \
        {"uplink", API_STRING, "\"\" for a tunnel"}, {"vlan", API_INTEGER, "or 0"},                \
        {"mtu", API_INTEGER, "the guest MTU"},                                                     \
        {"hosts", API_INTEGER,                                                                     \
         "number of hosts that accept the network; host details are hidden from tenants"},         \
        {"refusals", API_OBJECTS, "hosts that can't set up the network",                           \
         .fields = network_failure_fields},                                                        \
        {"awaited", API_STRINGS, "hosts that haven't checked the network yet"}

static const struct api_field usage_fields[] = {
    {"name", API_STRING, ""},
    {"uuid", API_STRING, ""},
    {"tenant", API_STRING, "or \"\""},
    {"machine_hours", API_NUMBER, "hours that the machine ran"},
    {"vcpu_hours", API_NUMBER, "running hours multiplied by vCPUs"},
    {"memory_gib_hours", API_NUMBER, "running hours multiplied by GiB of memory"},
    {"disk_gib_hours", API_NUMBER,
     "hours multiplied by GiB of disks, including the time while stopped"},
    {0},
};

#define TOKEN_BASICS                                                                               \
    {"id", API_STRING, ""}, {"name", API_STRING, "a human-readable name"},                         \
        {"role", API_STRING, "", .values = "viewer|operator|admin"},                               \
        {"tenant", API_STRING, "the tenant to which access is limited; \"\": none"},               \
        {"ends", API_INTEGER, "seconds since 1970"}
static const struct api_field token_fields[] = {
    TOKEN_BASICS, {"made", API_INTEGER, "seconds since 1970"}, {0}};

static const struct api_field audit_fields[] = {
    {"id", API_STRING, "the entry's ID, which starts with the time"},
    {"time_ms", API_INTEGER, "since 1970, according to the clock on `host`"},
    {"who", API_STRING, "a client, token or host, or `local user`"},
    {"origin", API_STRING, "the caller's address, or \"\""},
    {"tenant", API_STRING, "the tenant that owns it, or \"\""},
    {"host", API_STRING, "the host that handled the request"},
    {"method", API_STRING, ""},
    {"target", API_STRING, "the machine, host, tenant or token"},
    {"result", API_STRING, "`begun`: ferryd exited before recording the result",
     .values = "begun|done|failed|refused"},
    {"reason", API_STRING, "why the request failed or was denied, or \"\""},
    {0},
};

static const struct api_field verdict_fields[] = {
    {"host", API_STRING, "its name"},
    {"reason", API_STRING, "one of the [placement reasons](../internals/placement.md)"},
    {"text", API_STRING, "the reason as a sentence"},
    {"score", API_INTEGER, "the host with the highest score is chosen"},
    {0},
};

static const struct api_field image_fields[] = {
    {"name", API_STRING, "such as `debian:12`"},
    {"title", API_STRING, "or \"\""},
    {"published", API_BOOLEAN, "hosts download it when they need it"},
    {"stored", API_INTEGER, "bytes stored on the responding host; 0: not stored there"},
    {0},
};

#define IMAGE                                                                                      \
    {"name", API_STRING, "the image's name, or at least 8 digits of its digest", .min = 1,         \
     .max = 80}

static const struct api_field image_fault_fields[] = {
    {"host", API_STRING, ""},
    {"kind", API_STRING, "", .values = "failed|dropped"},
    {"text", API_STRING, "why the host's image job failed, or which hosts sent it corrupt pieces"},
    {0},
};

static const struct api_field image_copy_fields[] = {
    {"name", API_STRING, "or \"\""},
    {"digest", API_STRING,
     "the image's digest; until its first download has finished, 64 digits of its checksum"},
    {"checksum_id", API_STRING, "the first 64 digits of its published checksum, or \"\""},
    {"size", API_INTEGER, "bytes, as the guest sees it"},
    {"pieces", API_INTEGER, "number of 256 KiB pieces, not counting all-zero pieces"},
    {"revision", API_INTEGER, "revision of the image's record"},
    {"version", API_OBJECT, "how a machine's configuration refers to the image"},
    {"holders", API_STRINGS, "hosts that have the complete image"},
    {"pending", API_STRINGS, "hosts that are fetching or removing the image"},
    {"faults", API_OBJECTS, "", .fields = image_fault_fields},
    {0},
};

static const struct api_field image_source_fields[] = {
    {"host", API_STRING, "the sender"},
    {"state", API_STRING,
     "`choked`: the sender is serving other hosts. `dropped`: it sent a corrupt piece",
     .values = "idle|sending|choked|failed|dropped"},
    {"bytes", API_INTEGER, "bytes received from this sender"},
    {0},
};

static const struct api_field image_peer_fields[] = {
    {"host", API_STRING, ""},
    {"role", API_STRING, "whether the host has all pieces, is receiving them, or hasn't started",
     .values = "seed|leecher|waiting"},
    {"pieces", API_INTEGER, "number of pieces that the host has"},
    {"resumed", API_INTEGER, "number of pieces kept from an earlier attempt"},
    {"duration_ms", API_INTEGER, "time spent receiving; 0: nothing was received"},
    {"sources", API_OBJECTS, "", .fields = image_source_fields},
    {"error", API_STRING, "why the host didn't respond, or \"\""},
    {0},
};

static const struct api_field copy_fields[] = {
    {"host", API_STRING, "its name"},
    {"address", API_STRING, "the other computer's address"},
    {"time_ms", API_INTEGER, "since 1970"},
    {0},
};

static const struct api_field event_fields[] = {
    {"event", API_STRING, "[what happened](cluster-api.md#methods)",
     .values = "desired|owner|state|delete|gone|cleanup|cleaned-up|host-joined|host-changed|host-"
               "alive|host-dead|declared-dead|host-removed|host-copied|verdict"},
    {"time", API_STRING, "UTC, according to the host that made the change; or \"\""},
    {"revision", API_INTEGER, "the store revision"},
    {"uuid", API_STRING, "the machine's UUID, or \"\""},
    {"name", API_STRING, "the machine's name, or \"\""},
    {"tenant", API_STRING, "the machine's tenant, if it has one", OPTIONAL},
    {"desired", API_STRING, "", OPTIONAL},
    {"cpus", API_INTEGER, "", OPTIONAL},
    {"memory", API_INTEGER, "", OPTIONAL},
    {"migrate_to", API_STRING, "", OPTIONAL},
    {"stage", API_STRING, "", OPTIONAL},
    {"host", API_STRING, "", OPTIONAL},
    {"epoch", API_INTEGER, "", OPTIONAL},
    {"migration", API_STRING, "", OPTIONAL},
    {"target", API_STRING, "", OPTIONAL},
    {"state", API_STRING, "", OPTIONAL},
    {"reason", API_STRING, "", OPTIONAL},
    {"hosts", API_STRINGS, "", OPTIONAL},
    {"verdict", API_STRING, "", OPTIONAL, .values = VERDICTS},
    {"schedule", API_STRING, "", OPTIONAL},
    {"draining", API_BOOLEAN, "", OPTIONAL},
    {"incarnation", API_INTEGER, "", OPTIONAL},
    {0},
};

#define OPERATION_FIELDS                                                                           \
    {"id", API_STRING, ""}, {"method", API_STRING, "the method that started the operation"},       \
        {"name", API_STRING, "name of the machine or host, or \"\""},                              \
        {"uuid", API_STRING, "the machine's UUID, or \"\""},                                       \
        {"state", API_STRING,                                                                      \
         "`cancelled` includes operations that a later change has superseded",                     \
         .values = OPERATION_STATES},                                                              \
        {"message", API_STRING, "what the operation is doing, or what went wrong"},                \
        {"percent", API_INTEGER, "progress, if known", OPTIONAL},                                  \
        {"power_cut", API_BOOLEAN, "the guest was killed instead of shutting down cleanly",        \
         OPTIONAL},                                                                                \
        {"begun_ms", API_INTEGER, "since 1970"}, {"ended_ms", API_INTEGER, "since 1970, or 0"},    \
    {                                                                                              \
        "result", API_OBJECT, "the method's result", OPTIONAL                                      \
    }
#define OPERATION_STATES "running|done|failed|cancelled"

static const struct api_field operation_fields[] = {OPERATION_FIELDS, {0}};

// ---- live numbers ----

#define SINCE_MS                                                                                   \
    {"since_ms", API_INTEGER, "only samples after this time in ms since 1970", OPTIONAL}
#define INTERVAL {"interval_ms", API_INTEGER, "time between samples"}

#define PERIOD                                                                                     \
    {"period", API_STRING, "one sample every 5 minutes for a day, or every 30 minutes for a week", \
     .values = "day|week"}

// Each list has one value for each entry of "time_ms".
static const struct api_field host_samples[] = {
    {"time_ms", API_INTEGERS, "since 1970"},
    {"cpu_user", API_INTEGERS, "thousandths of a CPU, summed over all CPUs"},
    {"cpu_system", API_INTEGERS, "in the same unit"},
    {"cpu_steal", API_INTEGERS, "in the same unit: time taken by the host's own hypervisor"},
    {"cpu_idle", API_INTEGERS, "in the same unit"},
    {"memory_used", API_INTEGERS, "bytes"},
    {"disk_read", API_INTEGERS, "bytes per second"},
    {"disk_written", API_INTEGERS, "bytes per second"},
    {"net_received", API_INTEGERS, "bytes per second"},
    {"net_sent", API_INTEGERS, "bytes per second"},
    {0},
};
static const struct api_field machine_samples[] = {
    {"time_ms", API_INTEGERS, "since 1970"},
    {"cpu", API_INTEGERS, "thousandths of a CPU, summed over all vCPUs"},
    {"cpu_steal", API_INTEGERS, "in the same unit: time that runnable vCPUs waited for a CPU"},
    {"memory_used", API_INTEGERS, "bytes of host memory that the machine uses"},
    {"disk", API_INTEGERS, "bytes per second"},
    {"net_received", API_INTEGERS, "bytes per second"},
    {"net_sent", API_INTEGERS, "bytes per second"},
    {0},
};

static const struct api_field machine_now[] = {
    {"uuid", API_STRING, ""},
    {"name", API_STRING, ""},
    {"state", API_STRING, "as reported by the machine's process"},
    {"cpu", API_INTEGER, "the last sample, as in the fields below", OPTIONAL},
    {"cpu_steal", API_INTEGER, "", OPTIONAL},
    {"memory_used", API_INTEGER, "", OPTIONAL},
    {"disk", API_INTEGER, "", OPTIONAL},
    {"net_received", API_INTEGER, "", OPTIONAL},
    {"net_sent", API_INTEGER, "", OPTIONAL},
    {0},
};
#define SNAPSHOT                                                                                   \
    {"snapshot", API_STRING, "the snapshot's name, without a dot", .min = 1, .max = NAME_LIMIT}
#define SNAPSHOTS_HERE                                                                             \
    {"here", API_BOOLEAN, "don't forward the call to another host (false)", OPTIONAL}
#define SNAPSHOTS_DONE                                                                             \
    {"done", API_BOOLEAN,                                                                          \
     "false: still in progress; poll `busy` and `failure` of `vm.snapshot.list`"}
static const struct api_field disk_file_fields[] = {
    {"name", API_STRING, "such as `web/disk0`, or its path if no machine has the disk"},
    {"machine", API_STRING, "the machine that has or last had the disk, or \"\""},
    {"uuid", API_STRING, "the disk's UUID, or \"\""},
    {"branch", API_INTEGER, "the branch of [the disk's history](../internals/inventory.md)"},
    {"epoch", API_INTEGER, "the epoch in which the disk was last used; 0: unknown"},
    {"state", API_STRING, "", .values = "current|detached|old|diverged|incomplete|replica|unknown"},
    {"path", API_STRING, "the path as written in machine configurations"},
    {"base", API_STRING, "the base image of an overlay, or \"\""},
    {"local", API_BOOLEAN, "the file isn't on shared storage"},
    {"made_by", API_STRING, "", .values = "ferry|user"},
    {"read_only", API_BOOLEAN, ""},
    {"missing", API_BOOLEAN, "the file doesn't exist"},
    {"size_bytes", API_INTEGER, "0 if the disk isn't a file"},
    {"stored_bytes", API_INTEGER, "disk space used"},
    {"used_by", API_STRINGS, "the machines that need the file"},
    {"snapshots", API_STRINGS,
     "the snapshots' names, if this is a directory of snapshots that a machine has left behind",
     OPTIONAL},
    {"moved_to", API_STRING, "for a copy: the host that has the current disk, or \"\""},
    {"problem", API_STRING, "what is wrong, or \"\""},
    {0},
};

static const struct api_field snapshot_fields[] = {
    {"name", API_STRING, ""},
    {"created", API_INTEGER, "seconds since 1970"},
    {"created_ns", API_INTEGER, "the creation time in nanoseconds"},
    {"bytes", API_INTEGER, "disk space used"},
    {"memory", API_BOOLEAN, "the snapshot includes the memory"},
    {"parent", API_STRING, "the snapshot on which this snapshot's disks are based, or \"\""},
    {"present", API_BOOLEAN, "the machine's current disks are based on this snapshot"},
    {0},
};
static const struct api_field finding_fields[] = {
    {"kind", API_STRING, "a machine-readable name of the cause"},
    {"weight", API_NUMBER, "how much it slows the machine down: from 0 (not at all) to 1"},
    {"text", API_STRING, "a sentence"},
    {"action", API_STRING, "what to do, or \"\""},
    {0},
};

static const struct api_field etcd_fields[] = {
    {"endpoints", API_STRINGS, "http://HOST:PORT or https://HOST:PORT"},
    {"prefix", API_STRING, "prefix of all keys; ends with /", .min = 1, .max = 255},
    {"user", API_STRING, "", OPTIONAL},
    {"password", API_STRING, "", OPTIONAL},
    {"ca", API_STRING, "the CA certificate, in PEM format", OPTIONAL},
    {"certificate", API_STRING, "the client certificate, in PEM format", OPTIONAL},
    {"key", API_STRING, "the client key, in PEM format", OPTIONAL},
    {0},
};

#define ETCD                                                                                       \
    {"etcd", API_OBJECT, "the etcd that stores the cluster's data (none: the hosts store it)",     \
     OPTIONAL, .fields = etcd_fields}

// ---- backups and clones ----

#define LOCATION                                                                                   \
    {"location", API_STRING, "a repository from `backup.repositories`", .min = 1, .max = 1023}
#define KEEP                                                                                       \
    {"keep",   API_STRING, "which backups of a machine to keep, such as `7d,4w,12m` (all)",        \
     OPTIONAL, .min = 1,   .max = 63}
#define ZONE                                                                                       \
    {"zone", API_STRING, "the time zone for day boundaries, such as `Europe/Berlin` (UTC)",        \
     OPTIONAL, .max = 63}
#define SLOW_GUEST                                                                                 \
    {"slow_guest", API_BOOLEAN, "slow down a guest that writes too fast, instead of failing",      \
     OPTIONAL}
#define ONE_OR_ALL                                                                                 \
    {"name",   API_STRING, "a machine's name or UUID (all machines)",                              \
     OPTIONAL, .min = 1,   .max = RECORD_NAME_SIZE - 1}
#define TEMPLATE(help) {"template", API_STRING, help, OPTIONAL, .min = 1, .max = UUID_TEXT_SIZE - 1}
#define NOTES          {"notes", API_STRINGS, "settings that weren't copied from the original"}
