// Records: what the cluster keeps in the store about hosts and machines.
//
// The value of a record is a JSON object with "v", the version of its format. Readers ignore fields
// that they don't know. docs/reference/cluster.md lists all records and their fields.
//
// The step functions of agents and managers (agent.h, manager.h) read records and return changes.
// Only their drivers encode and send them. So the simulator can run the same steps.
//
// Two rules always hold:
//   - The owner record alone says which host may run a machine. Each start and each change of owner
//     is a compare-and-set of this record, with a larger epoch.
//   - The status record of a host changes only when the host registers, with a larger incarnation,
//     or when it is fenced. Renewals and fences exclude each other, because each compares the
//     record that the other one writes.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "base/error.h"
#include "base/ids.h"
#include "cluster/store/state/store.h"
#include "host/disks/disk_record.h"

enum {
    REQUEST_ID_LIMIT = 64,         // characters in the ID that a client gives to a request
    CONFIG_TEXT_LIMIT = 256 << 10, // bytes of a configuration, which each change rewrites
    // The longest name of a record is "TENANT/REQUEST".
    RECORD_NAME_SIZE = NAME_LIMIT + 1 + REQUEST_ID_LIMIT + 1,
    RECORD_TEXT_SIZE = 200,
    RECORD_ADDRESS_SIZE = 280,
    RECORD_FILES_SIZE = 512,
    VERDICT_REASON_SIZE = 900,
    VERDICT_NAME_SIZE = 1200 // a schedule's name has the location of its repository
};

enum record_kind {
    RECORD_SETTINGS,    // a single record: the cluster's settings
    RECORD_MANAGER,     // a single record: the current manager
    RECORD_HOST,        // by host name: its resources
    RECORD_HOST_STATUS, // by host name: its incarnation, and whether it is fenced
    RECORD_RENEWAL,     // by host name: rewritten by each renewal of the host's lease
    RECORD_MACHINE,     // by UUID: its desired state
    RECORD_OWNER,       // by UUID: the host that may run it
    RECORD_STATE,       // by UUID: the last state that was observed, for display only
    RECORD_NAME,        // by tenant and machine name: its UUID
    RECORD_TOMBSTONE,   // by UUID: the machine is deleted, or is being deleted
    RECORD_OPERATION,   // by tenant and request ID: a client's request, and its result
    RECORD_REFUSED,     // by certificate digest: the certificate of a removed host
    RECORD_TENANT,      // by name: what its machines may use together
    RECORD_USAGE,       // by UUID and time: what the machine used during an interval (usage.h)
    RECORD_USAGE_MONTH, // by month and UUID: the sum of intervals
    RECORD_TOKEN,       // by ID: a token for the HTTPS API
    RECORD_AUDIT,       // by time: a change, and who made it
    RECORD_REFUSAL,     // by time: the audit entry of a request that changed nothing
    RECORD_HOST_COPY,   // by host name: another computer has a copy of its disk
    RECORD_IMAGE,       // by digest: an image that hosts can get from each other
    RECORD_IMAGE_COPY,  // by digest and host name: the host has the image, or is getting it
    RECORD_IMAGE_JOB,   // by host name and digest: a job to fetch or remove the image
    RECORD_NETWORK,     // by name: a network of the whole cluster
    RECORD_ADDRESSING,  // a single record, rewritten whenever an address or a subnet is allocated
    RECORD_REPOSITORY,  // by ID: a place for backups (backup_records.h)
    RECORD_SCHEDULE,    // by repository and machine: when to make backups
    RECORD_BACKUP,      // by subject: its last good backup, and its last job
    RECORD_LOAD,        // by host name: its load, while any host is overloaded (loads.h)
    RECORD_OVERLOAD,    // a single record: when a host was last overloaded
    RECORD_ADMISSION,   // a single record, rewritten by each change that takes capacity
    RECORD_VERDICT,     // by object: its last verdict, for events (cluster/api/verdicts/)
    RECORD_KINDS
};

struct record_key {
    enum record_kind kind;
    char name[RECORD_NAME_SIZE]; // "" for kinds with a single record
};

// Each record starts with `mod`, the store's revision of its last change, or 0 if there is no such
// record. It is not part of the stored value.

enum { FAILSAFE_ASK_MS = 500 }; // minimum interval between confirmation requests

// Whether machines continue without the store while their host is confirmed by all hosts that could
// fence it (docs/internals/failsafe.md). Hosts rely on the mode until they learn that it is off.
// NEVER is for clusters of versions without a heartbeat, and becomes ON after their upgrade.
enum failsafe_mode { FAILSAFE_NEVER, FAILSAFE_ON, FAILSAFE_OFF };

// What the cluster does if a host is overloaded (cluster/placement/balance.h).
enum balance_mode { BALANCE_PROPOSE, BALANCE_AUTO, BALANCE_OFF };

struct settings_record {
    uint64_t mod;
    char cluster[UUID_TEXT_SIZE];
    uint32_t generation;            // the high half of all epochs
    uint64_t lease_ns, deadline_ns; // lengths of the host lease and of the machine deadline
    uint64_t renew_ns, stop_ns;     // renewal interval; time allowed for a machine to stop
    uint32_t drift_ppm;             // maximum error of a clock's rate
    // The cluster was restored from a backup. Machines start only when each host of the old cluster
    // has reported, or an operator has declared it dead (restored.h).
    bool held;
    // With `held`: other clusters to which machines may have migrated after the backup, and that
    // haven't been asked yet. The names are separated by spaces.
    char unasked[RECORD_TEXT_SIZE];
    enum failsafe_mode failsafe;
    // The lease times that apply after the second step of a change
    // (cluster/manager/lease_upkeep.h), or 0.
    uint64_t next_lease_ns, next_deadline_ns, next_renew_ns;
    bool keep_spare_capacity; // new starts may not use up the capacity reserved for a failure
    enum balance_mode balance;
    uint64_t balance_after_ns; // see loads_patience_ms(); 0: the default
};

// The epochs of a generation are larger than those of all earlier generations.
static inline uint64_t generation_first_epoch(uint32_t generation)
{
    return (uint64_t)generation << 32;
}

static inline uint32_t generation_of_epoch(uint64_t epoch)
{
    return (uint32_t)(epoch >> 32);
}

// Why the manager delays fences (cluster/manager/brakes.h).
enum brake { BRAKE_NONE, BRAKE_OUTAGE, BRAKE_MANY, BRAKE_MAJORITY };

struct manager_record {
    uint64_t mod;
    char host[NAME_LIMIT + 1];
    char instance[UUID_TEXT_SIZE]; // a random ID, new for each start of ferryd
    uint64_t count;                // grows each time the manager renews this record
    uint64_t time_ms;              // the common time (common_clock.h); 0: not known
    enum brake brake;
    uint32_t brake_ms; // for how much longer no host at all is fenced
    uint32_t overdue;  // hosts whose fence is delayed
};

enum { HEARTBEAT_KEY_SIZE = 64, HOST_LOCK_ID_SIZE = 34 };

struct host_record {
    uint64_t mod;
    char address[RECORD_ADDRESS_SIZE]; // where clients connect
    char version[32];
    uint32_t cpus;
    uint64_t memory; // bytes available for machines
    bool draining;
    // The drain ends when the host registers with a larger incarnation, as after a boot. 0: only
    // operators end it.
    uint64_t drain_incarnation;
    // The revision at which a drain was last requested. Earlier tries of migrations don't count.
    uint64_t drain_revision;
    // How long the drained host keeps forwarding to a machine that has migrated away; 0: the
    // default.
    uint64_t drain_forward_ns;
    // If this equals the host's incarnation, the host is shutting down: its agent stops the
    // remaining machines, and other hosts may start them.
    uint64_t stop_incarnation;
    // It stops with the whole cluster, whose machines then wait for it (cluster/manager/restart.h).
    bool stops_with_cluster;
    // The boot in which `ferry cluster stop` has stopped the host, or "". The stop outlasts a
    // fence, which also starts a new incarnation.
    char stop_boot_id[UUID_TEXT_SIZE];
    bool client;     // a client host, which has no member of the store
    uint32_t format; // the newest format of records that it reads; 0: it runs an older version
    // Identifies the host's certificate, in the form for tls_subject_is(). "" if the cluster uses
    // no certificates, or if the host runs an older version.
    char certificate[80];
    char problems[2 * RECORD_TEXT_SIZE]; // optional services that have failed on the host, or ""
    // Signs of the host's health. Read them with host_health_of(). The manager takes the first four
    // from the renewals, which placement and client hosts don't follow.
    bool unattended, stalled, disk_full; // as in struct renewal_record
    bool silent;                         // no renewal has arrived for the length of a lease
    char failed_pools[RECORD_TEXT_SIZE]; // names of pools that don't work, separated by spaces
    // The HMAC key for confirmation requests to the host's heartbeat: "INCARNATION:RANDOM". "" from
    // older versions.
    char heartbeat_key[HEARTBEAT_KEY_SIZE];
    // Announces that the host has booted, and waits to register. The value is the revision of its
    // status record or of its last renewal, whichever is later. The announcement is valid only
    // until one of these two records changes (host_is_booting()).
    uint64_t booted_after;
    char *facts;   // further input for placement (facts.h): a JSON object; owned, may be NULL
    char *storage; // its proofs of shared storage (storage_proofs.h): the same
};

struct host_status_record {
    uint64_t mod;
    uint64_t incarnation;
    // UUID of the host's data directory. It distinguishes hosts that use the same name.
    char identity[UUID_TEXT_SIZE];
    char boot_id[UUID_TEXT_SIZE];
    // "DEVICE:INODE" of the file that ferryd and the heartbeat lock. Within a boot, that
    // distinguishes the data directory from its copies. "" from older versions.
    char lock_id[HOST_LOCK_ID_SIZE];
    bool fenced;
    bool revoked; // an operator has revoked the lease: renewals fail, and a fence will follow
    // After the fence an operator has confirmed that nothing is still running there, not even
    // machines without a deadline. The host's next registration clears the flag.
    bool declared_dead;
    // The host is known from a backup, and hasn't joined since the cluster was restored. It is also
    // fenced, but may still run machines.
    bool unreported;
    // The identity of the host that had this name before the restore, and whether a held cluster
    // still waits for that host's report. A registration keeps both fields, because a different
    // computer may have taken the name.
    char former[UUID_TEXT_SIZE];
    bool awaited;
    uint64_t since; // revision at which this incarnation registered; 0: the same as `mod`
    // Set if the previous incarnation ended with a reboot instead of a fence: the revision since
    // which the host has been registered without a fence. Otherwise 0.
    uint64_t unfenced_since;
    // The latest time at which machines of the last ended incarnation could have run: its last
    // renewal plus the deadline (CLOCK_REALTIME). 0: none, or unknown.
    uint64_t stopped_ms;
    // The first incarnation of this identity, if another host had the name before. 0: no other host
    // had it, or an older version has written the record.
    uint64_t first;
};

struct renewal_record {
    uint64_t mod;
    uint64_t incarnation;
    uint64_t count;
    uint64_t time_ms; // CLOCK_REALTIME before the renewal was sent; 0 from older versions
    // `time_ms` by the common clock (common_clock.h). 0 if the host's own clock agrees with the
    // common clock, and from older versions.
    uint64_t common_ms;
    uint64_t seen; // revision up to which the host knows which hosts could fence it
    // ferryd's start number (struct registration); 0 from older versions.
    uint64_t start;
    uint64_t settings_mod; // revision of the settings that the host uses; 0 from older versions
    bool unattended;       // ferryd is dead or hangs
    bool stalled;          // ferryd runs, but its agent hangs or can't read the store
    bool disk_full;        // the disk of ferryd's data directory is full
    char unreached[NAME_LIMIT + 1]; // a host whose heartbeat doesn't answer this host, or ""
    uint64_t previous;              // revision of the previous renewal; 0 if its outcome is unknown
    bool confirms; // the host may have confirmed another host during the last lease
};

// Times are on the common clock.
struct load_record {
    uint64_t mod;
    uint64_t time_ms;
    char *report; // see loads_encode(); owned, may be NULL
};

struct overload_record {
    uint64_t mod;
    uint64_t time_ms;
};

enum desired_state { DESIRED_STOPPED, DESIRED_RUNNING };
enum cluster_restart { CLUSTER_RESTART_ALWAYS, CLUSTER_RESTART_ON_FAILURE, CLUSTER_RESTART_NEVER };

// What an operator has chosen for a migration. 0 or a missing field means the default.
struct migration_options {
    uint64_t downtime_ns;
    uint64_t bandwidth; // bytes a second
    uint32_t cpu_kept;  // minimum share of time for throttled vCPUs, in thousandths
    bool no_snapshots;
};

// How the machine's current guest is to stop. A stop only sets the grace period. A restart or a
// restore also sets `is_requested`, while the desired state stays "running". Only the agent that
// has seen the guest's process exit clears such a request, so it survives migrations and failovers.
struct end_request {
    bool is_requested;
    char snapshot[NAME_LIMIT + 1]; // becomes the record's `restore` when the guest stops; or ""
    char host[NAME_LIMIT + 1];     // where the next start was tried; "": the manager chooses a host
    bool has_grace;                // false: the guest gets the stop timeout of its host
    bool has_default_grace;        // another request has asked for that stop timeout
    uint64_t grace_ns;             // from the power button to the power cut; 0 kills immediately
};

// What happens after a snapshot has replaced a machine's disks.
enum restore_mode {
    RESTORE_AND_START,    // the machine starts, with its pending changes
    RESTORE_AND_CONTINUE, // the saved memory needs the current configuration, so the changes wait
    RESTORE_AND_STOP,
};

struct machine_record {
    uint64_t mod;
    char name[NAME_LIMIT + 1];   // unique within the tenant
    char tenant[NAME_LIMIT + 1]; // the owning tenant, or ""; never changes
    enum desired_state desired;
    enum cluster_restart restart;
    // The machine's processes have no deadline. So if its host is lost, the machine starts
    // elsewhere only after an operator has declared it dead. The flag never changes.
    bool no_ha;
    char replica[NAME_LIMIT + 1]; // the requested host of its replica, REPLICA_AUTO, or "" for none
    uint64_t max_loss_ns;         // with `replica`: the most that an automatic failover may lose
    uint32_t cpus;
    uint64_t memory;
    uint64_t desired_version;              // grows with each change of the desired state
    char host[NAME_LIMIT + 1];             // the only host that may run it, or ""
    char migrate_to[NAME_LIMIT + 1];       // target of a requested migration, or ""
    uint64_t migrate_revision;             // revision of that request, which orders the queue
    struct migration_options migrate_with; // options of that request; drains ignore them
    char migrate_reason[RECORD_TEXT_SIZE]; // why balancing has made that request; "": it hasn't
    uint64_t balanced_ms;                  // when balancing made its last request, or 0
    char cancel_migration[UUID_TEXT_SIZE]; // ID of the migration to cancel
    char *config_text;                     // what `ferry run --config` reads; owned, may be NULL
    char *placement;   // constraints on its host (constraints.h); owned, may be NULL
    char *path_policy; // path access policy (path_policy.h); owned, NULL in old records
    char *addresses;   // IP addresses in the cluster's networks (networks.h); owned, may be NULL
    // Changes that take effect at the next start: the configuration (owned) and the sizes. NULL and
    // 0: no change.
    char *next;
    // The snapshot to restore at the next start, or "": a path, or NAME@EPOCH
    // (cluster/worker/cluster_snapshots.h).
    char restore[RECORD_FILES_SIZE];
    bool restore_force; // restore even if a disk has changed since the snapshot
    enum restore_mode restore_mode;
    struct end_request end;
    uint32_t next_cpus;
    uint64_t next_memory;
    // The size to which the running guest has been asked to shrink, or 0. Until it complies, `cpus`
    // and `memory` remain reserved (cluster/agent/resize_step.h).
    uint32_t shrink_cpus;
    uint64_t shrink_memory;
    // The secret shared with the cluster that the machine came from (cross_cluster.h), or "".
    char ticket[UUID_TEXT_SIZE];
    // Former hosts remove their copies of these snapshots when the machine returns.
    char removed_snapshots[REMOVED_SNAPSHOTS_SIZE];
};

enum owner_stage {
    OWNER_NONE,     // no host owns the machine
    OWNER_ASSIGNED, // the host may start it, under a larger epoch
    OWNER_STARTED,  // one process with this epoch may run
};

enum migration_stage {
    MIGRATION_NONE,
    MIGRATION_RESERVED,  // the manager has chosen the target
    MIGRATION_INCOMING,  // the target listens on `address`
    MIGRATION_SWITCHING, // the source may pause the machine at any time
    MIGRATION_DONE, // the target owns the machine; the source keeps its copy until the guest runs
    MIGRATION_ABORTED, // the source still owns the machine
};

enum { RECORD_PID_NS_SIZE = UUID_TEXT_SIZE + 12 };
enum { DRAIN_TRIES_LIMIT = 5 }; // migration attempts per machine before an operator must act

struct migration_record {
    enum migration_stage stage;
    char id[UUID_TEXT_SIZE];
    char target[NAME_LIMIT + 1];
    uint64_t target_incarnation;
    char source[NAME_LIMIT + 1]; // from MIGRATION_DONE on
    uint64_t source_incarnation;
    char address[RECORD_ADDRESS_SIZE];
    char token[80];
    // The number of this attempt within a drain, from 1. 0 if an operator requested the migration.
    uint32_t tries;
    char reason[RECORD_TEXT_SIZE];   // set by migration_abort()
    char pid_ns[RECORD_PID_NS_SIZE]; // the receiver's PID namespace, as in struct owner_record
    bool copies;                     // the target gets copies of disks that only the source has
    bool awaits_source;              // offline migration: the source has no process yet
    char ticket[UUID_TEXT_SIZE];     // the other cluster's ticket (cross_cluster.h), or ""
    // The targets of this drain's earlier tries, separated by spaces.
    char failed_targets[(DRAIN_TRIES_LIMIT - 1) * (NAME_LIMIT + 1)];
};

// Hosts that may still have a process or memory of a machine (pending_cleanup.h).
enum { CLEANUP_HOSTS_LIMIT = 8 };
struct cleanup_host {
    char host[NAME_LIMIT + 1];
    uint64_t incarnation;
};
struct cleanup_hosts {
    unsigned count;
    struct cleanup_host hosts[CLEANUP_HOSTS_LIMIT];
};

enum { DISK_SIZES_SIZE = 200 };

// What a machine uses now, as part of its owner record (usage.h). Times are CLOCK_REALTIME.
struct usage {
    uint64_t since_ms;   // when this interval began; 0: nothing is counted
    uint64_t stopped_ms; // when the machine stopped, after which only disks count; 0: it runs
    uint64_t epoch;
    uint32_t cpus;
    uint64_t memory_mib;
    uint64_t disk_mib;
    char disks[DISK_SIZES_SIZE]; // disk sizes in MiB, in the configuration's order; "": unknown
};

// The host that has the valid copy of a machine's own disks (own_disks.h).
struct disk_holder {
    char host[NAME_LIMIT + 1];     // "": no own disks, or implied (whereabouts_holder())
    char identity[UUID_TEXT_SIZE]; // the host's identity when the machine last ran there
};

// How far a replica can be relied on (replicas.h).
enum replica_state {
    REPLICA_BEHIND,  // it may be incomplete, or any amount behind
    REPLICA_CURRENT, // it's at most `max_loss_ns` behind, unless the machine has `no_ha`
    REPLICA_EXACT,   // the machine is stopped, and the replica has all of its writes
    REPLICA_CHOSEN,  // a user has accepted it, however far behind it is
};

struct replica_record {
    char host[NAME_LIMIT + 1]; // "": the machine has no replica yet
    enum replica_state state;
    bool is_new;          // no replica has data that the disks could overwrite
    uint64_t max_loss_ns; // with REPLICA_CURRENT: the limit that the process enforces
    // With REPLICA_CHOSEN: the machine's desired_version and the holder's incarnation at that time.
    uint64_t chosen_version, holder_incarnation;
    bool was_exact;                // with REPLICA_CHOSEN: it had all of the machine's writes
    char reason[RECORD_TEXT_SIZE]; // with REPLICA_BEHIND: what went wrong; "" if it's only copying
    // The last failover, from which the old holder learns what became of its disks.
    struct replica_failover {
        uint64_t epoch;
        uint64_t time_ms;     // of the state that it started from (the old holder's CLOCK_REALTIME)
        uint64_t exact_epoch; // if the replica had every write: the epoch of the old disks
        char snapshot_host[NAME_LIMIT + 1]; // the old holder, until the machine returns to it
    } failover;
};

// How a machine's last guest stopped. Version 0.3.0 doesn't record that.
enum guest_end { GUEST_END_UNKNOWN, GUEST_SHUT_DOWN, GUEST_POWER_CUT, GUEST_STOPPED_UNASKED };

struct owner_record {
    uint64_t mod;
    enum owner_stage stage;
    char host[NAME_LIMIT + 1]; // "" with OWNER_NONE
    uint64_t incarnation;
    uint64_t epoch;
    // The epoch of a paused process whose guest memory is still current, or 0. Only a process with
    // `kept_epoch` or `epoch` may resume the guest; the memory of any other process is stale.
    uint64_t kept_epoch;
    // The process of this epoch may have no deadline, so that a fence doesn't mean that it has
    // stopped: the machine has `no_ha`, or its deadline is lifted (cluster/agent/deadline.h). Only
    // with OWNER_STARTED.
    bool unbounded;
    bool ran; // it has run before, so its disks have epoch files
    // Disks without epoch files: one bit for each disk added since the last run, in the order of
    // the configuration.
    // Before the first start, it marks the disks that didn't exist when they were named.
    uint32_t new_disks;
    char home[NAME_LIMIT + 1]; // the host that started it last, or ""
    bool stopped_with_cluster; // `ferry cluster stop` has taken it from that host
    enum guest_end last_end;
    bool restore_has_booted; // its last restore has booted the guest, without saved memory
    // The machine is stopped. It has this owner only for an offline migration: its processes are
    // paused from their start, and stop with the migration.
    bool offline;
    struct disk_holder holder;
    struct disk_record disks;
    struct replica_record replica;
    // Migrations have copied its disks, so hosts other than the holder may have stale copies.
    bool copied;
    // This record is from a backup, so the machine may have been on another host since. An operator
    // can name that host. Cleared when the machine runs.
    bool restored;
    // The PID namespace of the machine's process, as "BOOT-ID/NUMBER". "" means the agent's own
    // namespace.
    char pid_ns[RECORD_PID_NS_SIZE];
    // The owner's agent can't see processes in `pid_ns`, and has no evidence that the process has
    // exited. Only set with `unbounded`: an operator has to declare the machine dead.
    bool unseen;
    // The hosts that have given the machine up because its starts failed, separated by spaces.
    // Placement prefers other hosts. The list starts again when the machine has failed twice on one
    // host, which sets `fails_everywhere`. Both fields are cleared when the machine runs or stops.
    char failed_hosts[RECORD_TEXT_SIZE];
    bool fails_everywhere;
    struct cleanup_hosts pending_cleanup;
    struct migration_record migration;
    struct usage usage;
};

struct state_record {
    uint64_t mod;
    char state[24]; // starting, running, hung, stopped, failed, lost, pending
    char host[NAME_LIMIT + 1];
    char reason[RECORD_TEXT_SIZE];
    uint64_t since_ms; // CLOCK_REALTIME
    uint32_t restarts;
    bool is_blocked; // the process waits for what `reason` names, such as a lock or disk space
    // The desired_version with which the agent has stopped the machine after a failure, or 0.
    uint64_t given_up_version;
    bool keeps_deleted_disk; // the guest has stopped, but its process has the only copy of a disk
};

struct tenant_record {
    uint64_t mod;
    uint64_t changes; // grows whenever the tenant uses more of its quota (quota.h)
    char *limits;     // a JSON object (quota.h); owned, may be NULL
};

// Only `check_ms` ever changes.
struct network_record {
    uint64_t mod;
    uint32_t id;                 // also the number of its VXLAN tunnel
    char tenant[NAME_LIMIT + 1]; // the only tenant whose machines may use it, or ""
    char subnet[20];             // "": ferry gives no addresses
    bool nat, encrypted;
    char uplink[16]; // an interface of each host; "": a tunnel connects the hosts
    uint32_t vlan;   // on the uplink; 0: none
    uint32_t mtu;
    // For a connectivity check, all hosts set the network up until this time (CLOCK_REALTIME).
    uint64_t check_ms;
};

// A usage interval that has finished (usage.h).
struct usage_record {
    uint64_t mod;
    char name[NAME_LIMIT + 1]; // of the machine
    char tenant[NAME_LIMIT + 1];
    char host[NAME_LIMIT + 1]; // the host that ran the machine, or ""
    struct usage usage;        // `stopped_ms` is always set
    uint64_t end_ms;
};

// What a machine used in a month, without the intervals that have their own records. The units are
// milliseconds, multiplied by the number of vCPUs or by MiB.
struct usage_month_record {
    uint64_t mod;
    char name[NAME_LIMIT + 1];
    char tenant[NAME_LIMIT + 1];
    uint64_t machine, cpus, memory, disk;
};

struct token_record {
    uint64_t mod;
    char name[NAME_LIMIT + 1];   // a human-readable name
    char role[12];               // viewer, operator, admin
    char tenant[NAME_LIMIT + 1]; // "": all tenants
    char digest[65];             // SHA-256 of the secret, as hexadecimal digits
    uint64_t made, ends;         // creation and expiry, in seconds since 1970
};

// How many entries the audit log keeps. Older entries are removed.
enum { AUDIT_CHANGES_KEPT = 10000, AUDIT_REFUSALS_KEPT = 2000 };

struct audit_record { // RECORD_AUDIT, RECORD_REFUSAL
    uint64_t mod;
    char who[100], peer_address[80]; // the caller, and its address ("" for local users)
    char tenant[NAME_LIMIT + 1];
    char host[NAME_LIMIT + 1]; // the host that handled the request
    char method[40];
    char target[100]; // the object of the request, such as the name of a machine
    char result[12];  // begun, done, failed, refused
    char reason[RECORD_TEXT_SIZE];
    uint64_t begun_ms; // CLOCK_REALTIME
};

struct refused_record {
    uint64_t mod;
    char host[RECORD_NAME_SIZE];
    // The ID of the host's member, or "". A host that leaves needs the certificate until its member
    // is removed.
    char member[17];
};

// A computer that was started with a copy of a host's disk, and was refused.
struct host_copy_record {
    uint64_t mod;
    char address[RECORD_ADDRESS_SIZE];
    uint64_t time_ms; // CLOCK_REALTIME
};

// The sizes of the texts are those of host/images/image_store.h.
struct cluster_image_record {
    uint64_t mod;
    char name[65];      // or ""; if images share a name, the last changed image wins
    char checksum[136]; // as its distribution publishes it, or ""
    char distribution[65], user[33], firmware[12];
    uint64_t size; // bytes, as the guest sees it
    // The SHA-256 of the image's list of pieces (host/images/pieces.h), and the number of pieces.
    // `list` is "" until the image's first host has computed it, and never changes afterwards.
    char list[65];
    uint32_t pieces;
};

enum image_copy_state {
    IMAGE_COPY_PREPARING, // the host downloads the image, or computes its list of pieces
    IMAGE_COPY_RECEIVING,
    IMAGE_COPY_COMPLETE,
};

// One host's copy of an image. Only that host writes the record. The record is only a hint, because
// the host may have lost the image since.
struct image_copy_record {
    uint64_t mod;
    enum image_copy_state state;
    char address[RECORD_ADDRESS_SIZE]; // of the host, for clients
    char name[65];                     // the image's name on that host, or ""
    char dropped[RECORD_TEXT_SIZE];    // hosts that sent corrupt pieces, separated by spaces
};

// The host removes the record when it has finished the job.
struct image_job_record {
    uint64_t mod;
    char reason[RECORD_TEXT_SIZE]; // why it has failed, or ""
    // The image to fetch, like "image" in a configuration; owned. NULL: remove the image.
    char *version;
};

enum { REPOSITORY_ID_SIZE = 17 };

struct repository_record {
    uint64_t mod;
    char location[1024];         // as in struct backup_target
    char tenant[NAME_LIMIT + 1]; // the tenant that may use the repository, or ""
    // A random ID that changes with the secrets. The secrets themselves are never in the store.
    char secrets_id[UUID_TEXT_SIZE];
};

struct schedule_record {
    uint64_t mod;
    uint64_t every_ms, offset_ms; // as in struct backup_times
    char zone[64];                // the same
    char keep[64];                // as for backup_check_keep(); "": all backups are kept
    bool slows_guest;
};

// Times are on the common clock, and are those at which jobs began.
struct backup_record {
    uint64_t mod;
    char job[UUID_TEXT_SIZE]; // the running job, or ""
    // Of the running job, or else of the last one:
    char host[NAME_LIMIT + 1], repository[REPOSITORY_ID_SIZE];
    uint64_t begun_ms;
    char failure[3 * RECORD_TEXT_SIZE]; // of the last job that has finished, or ""
    // For the commands that wait: the jobs that have finished last, as in vm.backup.status. A JSON
    // array; owned, may be NULL.
    char *finished;
    // By repository: a struct backup_history, and the "id" of the last good backup. A JSON object;
    // owned, may be NULL.
    char *histories;
    // Proves that the machine was deleted, and hasn't migrated to another cluster: an epoch of the
    // generation in which that happened, above all epochs of the machine. 0: no proof.
    uint64_t deleted_epoch;
    uint64_t deleted_ms, restores, restored_ms; // with a proof: its time, and the machine's lineage
    char deleted_tenant[NAME_LIMIT + 1];        // with a proof: whose machine it was
};

struct verdict_record {
    uint64_t mod;
    char kind[12]; // host, schedule, machine
    char name[VERDICT_NAME_SIZE];
    char verdict[12]; // as from verdict_name()
    char reason[VERDICT_REASON_SIZE];
};

struct uuid_record { // RECORD_NAME
    uint64_t mod;
    char uuid[UUID_TEXT_SIZE];
};

enum operation_state {
    OPERATION_RUNNING,
    OPERATION_DONE,
    OPERATION_FAILED,
    OPERATION_CANCELLED, // includes operations superseded by a later change
};

// The record is written in the same transaction as the change. So a request that is repeated with
// its ID has no further effect. cluster/manager/operations.h tracks the operation until it ends.
struct operation_record {
    uint64_t mod;
    char uuid[UUID_TEXT_SIZE]; // of its machine, or ""
    char method[32];
    char name[NAME_LIMIT + 1];   // of its machine or host, or ""
    char host[NAME_LIMIT + 1];   // the target of a migration, or ""
    char before[UUID_TEXT_SIZE]; // ID of the last migration before the request, or ""
    uint64_t desired_version;    // the machine's desired_version after the change
    uint32_t machines;           // machines on the host when its drain began
    bool had_guest;              // a guest ran when the operation began
    bool has_cut_power;          // once it has stopped: that guest was killed, and didn't shut down
    enum operation_state state;
    uint64_t begun_ms, finished_ms; // CLOCK_REALTIME
    char reason[RECORD_TEXT_SIZE];  // why it has failed or was canceled
    char *result;                   // of the method: a JSON object; owned, may be NULL
};

struct tombstone_record {
    uint64_t mod;
    // No process of a later epoch ever ran. The value is final once the owner record is deleted.
    uint64_t epoch;
    char name[NAME_LIMIT + 1]; // of the machine, whose RECORD_NAME is deleted with it
    char tenant[NAME_LIMIT + 1];
    // Hosts that still have to confirm the cleanup, once the machine's other records are deleted.
    struct cleanup_hosts pending_cleanup;
    // Why a host was dropped from `pending_cleanup`, or TOMBSTONE_DEPARTED and a cluster, or "".
    char reason[RECORD_TEXT_SIZE];
    // Lists files, one location per line. First come the files that the cluster has created for the
    // machine, unless they are to be kept: the directory of a machine from an image, and "POOL:"
    // for its volumes in a pool. The host that confirms the deletion removes them. Then each
    // writable disk has a line with TOMBSTONE_DISK before its path, so that a disk that is kept can
    // be released for use by another machine.
    char files[RECORD_FILES_SIZE];
    // The keys of the volumes to remove: those that were attached last (struct pool_removal).
    // Detached volumes are kept, and so are copies that have diverged from `disks`. With "",
    // detached volumes and diverged copies are removed, too.
    char volumes[DISK_RECORD_LIMIT * sizeof("1f2e3d4c")];
    struct disk_record disks;
    struct replica_failover failover; // for an old holder that hasn't returned since
};
#define TOMBSTONE_DISK      "disk:"
#define TOMBSTONE_ALL_POOLS "*" // a line that stands for "POOL:" of each pool

union record_value {
    uint64_t mod; // the first field of each record
    struct settings_record settings;
    struct manager_record manager;
    struct host_record host;
    struct host_status_record host_status;
    struct renewal_record renewal;
    struct load_record load;
    struct overload_record overload;
    struct machine_record machine;
    struct owner_record owner;
    struct state_record state;
    struct uuid_record uuid;
    struct tombstone_record tombstone;
    struct refused_record refused;
    struct host_copy_record host_copy;
    struct tenant_record tenant;
    struct network_record network;
    struct operation_record operation;
    struct usage_record usage;
    struct usage_month_record usage_month;
    struct token_record token;
    struct audit_record audit;
    struct cluster_image_record image;
    struct image_copy_record image_copy;
    struct image_job_record image_job;
    struct repository_record repository;
    struct schedule_record schedule;
    struct backup_record backup;
    struct verdict_record verdict;
};

struct record {
    struct record_key key;
    union record_value value;
};

// ---- encoding ----

enum { RECORD_KEY_SIZE = 24 + RECORD_NAME_SIZE };

// Versions of the record format. A record gets a higher version if an older ferryd would do harm by
// ignoring its new fields. That ferryd then refuses the record:
// - Machines without a deadline have version 2. An older manager would take them for stopped when
//   it fences their host.
// - Machines of a tenant have version 3. An older host would forget the tenant with its next change
//   of the record, and show the machine to everybody.
// - Settings with the failsafe mode have version 4. An older manager would fence hosts that rely on
//   confirmations.
// Versions 5 to 7 and 9 marked capabilities that every supported host now has.
enum {
    FORMAT_VERSION = 1,
    FORMAT_UNBOUNDED = 2,
    FORMAT_TENANT = 3,
    FORMAT_FAILSAFE = 4,
    FORMAT_NETWORKS = 8,  // machines with addresses, which an older host would forget
    FORMAT_RESTARTS = 10, // machines with an end request, which an older host would forget
    FORMAT_EDITS = 11,    // capability only: saved link states, growth at boot, live resizing
    FORMAT_REPLICAS = 12, // machines with a replica, which an older host would forget
    FORMAT_NEWEST = FORMAT_REPLICAS
};

#define RECORD_PREFIX "ferry/" // all keys start with it

struct record_key record_key_of(enum record_kind kind, const char *name);
// Writes the name of a tenant's RECORD_NAME or RECORD_OPERATION: "acme/web", or "web" without a
// tenant. Returns `out`.
const char *record_name_of(const char *tenant, const char *name, char out[RECORD_NAME_SIZE]);
// The name by which anyone can refer to a machine record. It lasts until the end of the block.
#define MACHINE_FULL_NAME(record)                                                                  \
    record_name_of((record)->tenant, (record)->name, (char[RECORD_NAME_SIZE]){0})
// Writes the store's key, with a terminating zero.
void record_key_format(const struct record_key *key, char out[RECORD_KEY_SIZE]);
// Returns -EINVAL if the key belongs to no known record.
int record_key_parse(struct store_bytes bytes, struct record_key *key);
// Returns the prefix of all keys of a kind, as "ferry/hosts/" for RECORD_HOST.
const char *record_kind_prefix(enum record_kind kind);

// Returns JSON text, which the caller frees, or NULL if out of memory. `written_ms` is the time
// (CLOCK_REALTIME) for people who read the history; 0: none.
char *record_encode(enum record_kind kind, const union record_value *value, uint64_t written_ms);
// Returns the `written_ms` of a stored value, or 0.
uint64_t record_written_ms(struct store_bytes bytes);
// Fails if the bytes are no JSON object, have a newer format, or are missing a field. The caller
// releases the value with record_free().
int record_decode(enum record_kind kind, struct store_bytes bytes, union record_value *value,
                  struct error *err);
// Frees the strings that a value owns. `value` points to a union record_value, or to the struct for
// `kind`.
void record_free(enum record_kind kind, void *value);
// Replaces the borrowed strings in `value` by copies. Returns 0, or -ENOMEM with all strings set to
// NULL.
int record_copy_texts(enum record_kind kind, void *value);
// Makes a copy that owns its strings. Returns 0 or -ENOMEM.
int record_copy(enum record_kind kind, const union record_value *from, union record_value *to);

// Applies the changes that are pending for the next start. Only for copies that borrow their
// strings, such as those in a change.
void machine_record_advance(struct machine_record *machine);
// Does the same, and marks the disks that the changes add in `owner->new_disks`.
void machine_record_apply_next(struct machine_record *machine, struct owner_record *owner);
// Sets the desired state, and withdraws what was requested for the earlier one.
void machine_record_set_desired(struct machine_record *machine, enum desired_state desired);
// Lets the next start restore the snapshot. `epoch` is the last one in which a guest may have run.
void machine_record_begin_restore(struct machine_record *machine, const char *snapshot,
                                  uint64_t epoch);
// Whether a restore that hasn't finished needs the snapshot.
bool machine_record_needs_snapshot(const struct machine_record *machine, const char *snapshot);
// Whether the machine's guest has to stop, for a stop, a restart or a restore.
static inline bool machine_record_ends_guest(const struct machine_record *machine)
{
    return machine->desired == DESIRED_STOPPED || machine->end.is_requested;
}
// Whether the pending changes include a different number of vCPUs or memory size.
bool machine_record_has_pending_size(const struct machine_record *machine);
// Whether the machine has pending changes, and its next start applies them. They stay pending if
// that start resumes from saved memory. They also stay pending if they change the size and nobody
// requested the start, as after a crash: no capacity is reserved for growth, and the guest may not
// survive a shrink. `has_run` is `ran` in the owner record.
bool machine_record_takes_next(const struct machine_record *machine, bool has_run);
// Returns owner_record.new_disks for the next start: one bit for each disk that the machine hasn't
// run with. `new_disks` is that of the current configuration.
uint32_t machine_record_new_disks(const struct machine_record *machine, uint32_t new_disks);

const char *owner_stage_name(enum owner_stage stage);
const char *migration_stage_name(enum migration_stage stage);
// Says what happens in the stage. Its stored name would mislead: "switching" includes the copy.
const char *migration_stage_describe(enum migration_stage stage);
const char *replica_state_name(enum replica_state state);
const char *desired_state_name(enum desired_state state);
const char *cluster_restart_name(enum cluster_restart policy);
const char *operation_state_name(enum operation_state state);
const char *balance_mode_name(enum balance_mode mode);
int balance_mode_parse(const char *text, enum balance_mode *mode);
int cluster_restart_parse(const char *text, enum cluster_restart *policy);

// Sets the stage and the reason together, so that no reader sees an earlier migration's reason.
void migration_abort(struct migration_record *migration, const char *reason);
// Writes a sentence for users about an aborted migration into the `size` bytes of `text`.
void migration_describe_failure(const struct migration_record *migration, char *text, size_t size);

// ---- changes ----

// A change is a transaction on records: it is carried out if all comparisons hold, or not at all. A
// record that doesn't exist has the revision 0.
enum { CHANGE_COMPARES = 11, CHANGE_PUTS = 11 };

struct change_compare {
    struct record_key key;
    uint64_t mod;
};

struct change_put {
    struct record_key key;
    bool remove;
    union record_value value; // borrows its strings from the caller; `mod` has no meaning here
};

struct change {
    unsigned compare_count, put_count;
    struct change_compare compares[CHANGE_COMPARES];
    struct change_put puts[CHANGE_PUTS];
};

enum change_outcome {
    CHANGE_COMMITTED,
    CHANGE_REFUSED, // a comparison failed, so nothing was done, and nothing will be
    CHANGE_UNKNOWN, // timeout or error: the change may have been committed, or may still be
};

void change_clear(struct change *change);
void change_compare(struct change *change, enum record_kind kind, const char *name, uint64_t mod);
// Returns the new value, all zero, for the caller to fill in.
union record_value *change_put(struct change *change, enum record_kind kind, const char *name);
void change_remove(struct change *change, enum record_kind kind, const char *name);

// ---- rules about hosts ----

// An incarnation is over if it is fenced, or if the host has registered again, which it does only
// after a boot or a fence. Then none of its machines with a deadline is still running.
static inline bool incarnation_is_over(const struct host_status_record *status,
                                       uint64_t incarnation)
{
    return status->incarnation > incarnation ||
           (status->incarnation == incarnation && status->fenced);
}

// The revision at which the host's present incarnation registered.
static inline uint64_t host_status_since(const struct host_status_record *status)
{
    return status->since ? status->since : status->mod;
}

// When the deadline of a host's machines passes if it is no longer renewed (CLOCK_REALTIME). 0:
// not known.
static inline uint64_t renewal_end_ms(const struct renewal_record *last,
                                      const struct settings_record *settings)
{
    uint64_t time_ms = last->common_ms ? last->common_ms : last->time_ms;
    return time_ms ? time_ms + settings->deadline_ns / 1000000 : 0;
}

// Returns the machine's host or, if it has none, its last host, which keeps its logs. "" if the
// machine hasn't run yet.
static inline const char *owner_last_host(const struct owner_record *owner)
{
    return owner->stage == OWNER_STARTED ? owner->host : owner->home;
}

// Whether the machine has an owner that runs its guest, and not just an offline migration.
static inline bool owner_is_for_guest(const struct owner_record *owner)
{
    return owner->stage != OWNER_NONE && !owner->offline;
}

// Whether a migration has begun, and the target doesn't own the machine yet.
static inline bool migration_is_under_way(const struct owner_record *owner)
{
    enum migration_stage stage = owner->migration.stage;
    return stage == MIGRATION_RESERVED || stage == MIGRATION_INCOMING ||
           stage == MIGRATION_SWITCHING;
}

// Whether the name of a host means another cluster, as "paris:" does (cross_cluster.h).
static inline bool host_is_cluster(const char *host)
{
    return host[0] && host[strlen(host) - 1] == ':';
}

// Whether ownership was transferred to another cluster. That cluster then decides whether to keep
// the machine or to give it back.
static inline bool owner_is_transferred(const struct owner_record *owner)
{
    return host_is_cluster(owner->host) && owner->migration.stage == MIGRATION_DONE;
}

// Returns the owner's host or, after a transfer to another cluster, the host that may get the
// machine back.
static inline const char *owner_responsible_host(const struct owner_record *owner)
{
    return owner_is_transferred(owner) ? owner->migration.source : owner->host;
}

// Whether another cluster has offered the machine, and still owns it.
static inline bool owner_is_arriving(const struct owner_record *owner)
{
    return host_is_cluster(owner->host) && owner->migration.stage != MIGRATION_DONE;
}

// Checks that machines stop before their host's lease ends, as docs/reference/cluster.md explains:
// deadline / (1 - drift) + stop time < lease / (1 + drift). The lease must also be at least four
// times the longest election timeout.
int settings_check(const struct settings_record *settings, uint64_t election_max_ns,
                   struct error *err);
// How long a host waits for the answer to a renewal: one to two renewal intervals. A slow answer
// counts, but the deadline is counted from the time before the renewal was sent.
uint64_t settings_renewal_timeout_ns(const struct settings_record *settings);
// The interval for tasks that can't wait for a whole renewal interval: the next attempt after a
// failed renewal, and the manager's sign of life. It is a tenth of the lease, or a second if that
// is longer, but no longer than the renewal interval.
uint64_t settings_pace_ns(const struct settings_record *settings);
// Whether the failsafe mode works with these times (docs/internals/failsafe.md).
int settings_check_failsafe(const struct settings_record *settings, struct error *err);
// Runs both checks above, and stricter ones, for a new cluster. Existing clusters may fail them,
// because earlier versions accepted more settings.
int settings_check_new(const struct settings_record *settings, uint64_t election_max_ns,
                       struct error *err);
// Returns the settings as they will be when a change of the lease times is complete.
struct settings_record settings_after_change(const struct settings_record *settings);
// Checks whether the store is too slow for the lease times, given the number of hosts and the
// duration `answer_ns` of a read. If so, returns true and sets *proposed to longer times, in whole
// seconds.
bool settings_propose(const struct settings_record *settings, size_t hosts, bool in_etcd,
                      uint64_t answer_ns, struct settings_record *proposed);
// Lease 10 s, deadline 8 s, stop time 1 s, drift 0.1 %, a renewal every 2 s.
void settings_default(struct settings_record *settings);
