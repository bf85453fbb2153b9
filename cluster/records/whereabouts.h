// The one answer to "where can this machine run, and which host has its files?". Every file and NIC
// of a machine is a resource, and whatever the hosts haven't declared pins the machine to its host
// (docs/internals/placement.md, "Where a machine can run").
//
// This code is pure. It never permits a takeover: only the committed deadline and epoch do that.
#pragma once

#include "cluster/records/view.h"
#include "vmm/config/machine_spec.h"

// How a running machine's state reports a file that disappeared. The file's name follows.
#define MISSING_FILE_REASON "it might not restart or fail over, because"

// A purpose is a set of these bits: the kinds of resources that an operation uses.
enum resource_kind {
    RESOURCE_DISK = 1, // a writable disk
    RESOURCE_VARIABLES = 2,
    RESOURCE_ISO = 4, // any read-only disk
    RESOURCE_BASE = 8,
    RESOURCE_KERNEL = 16, // or an initrd
    RESOURCE_FOLDER = 32,
    RESOURCE_SOCKET = 64,                                // of vsock or a NIC
    RESOURCE_NIC = 128,                                  // or the address of a published port
    RESOURCES_DATA = RESOURCE_DISK | RESOURCE_VARIABLES, // copies of these go stale
    RESOURCES_ALL = 255,
};

enum resource_class { RESOURCE_SHARED, RESOURCE_LOCAL, RESOURCE_PINNED };

struct resource {
    enum resource_kind kind;
    enum resource_class class;
    const char *name; // as in the configuration
    int disk;         // the index of the disk that it belongs to, or -1
    const char *pool; // or ""
    // What another host must offer (struct host_offer): a pool or network, and a proof. NULL: none.
    const char *need, *proof;
    bool is_new;     // the machine hasn't used it yet, so it needs no proof
    bool is_outside; // its path is in a shared pool, but a mount or a link leads elsewhere
    bool is_alone;   // it's declared as shared, but pinned because no other host has it
    bool is_fixed;   // it's pinned in a pool that can't be shared or copied, such as local LVM
    bool is_waived;  // an operator vouched for it by binding the machine to another host
};

enum { RESOURCES_LIMIT = 2 * MACHINE_DISKS_LIMIT + MACHINE_NETS_LIMIT + MACHINE_SHARES_LIMIT + 4 };
enum { PROTECTION_LOST = 4 }; // remains in struct disk_record until the machine has no ties

// Initialize with {0}. It owns all of its strings, so it may outlive the view.
struct whereabouts {
    struct resource resources[RESOURCES_LIMIT]; // RESOURCES_DATA come first
    unsigned count;
    char holder[NAME_LIMIT + 1]; // has the local and pinned resources; "": any host may create them
    bool lacks_pool;             // the holder no longer declares the pool of a local or pinned file
    bool is_pending;             // a proof isn't settled yet
    bool lacks_peer;     // no other host has all of the resources that are declared as shared
    bool is_lost;        // it's tied to its host, but used to be protected
    uint32_t protection; // the next value for the field in struct disk_record
    char proofs[DISK_PROOFS_SIZE]; // likewise
    uint32_t hash;                 // the value of `protection` while the machine is protected
    // Another host has the shared disks if it has all proofs of either list: the holder's current
    // ones, or those from the machine's last run. If `present` is empty, no proof is needed.
    json_t *present, *recorded;
    struct machine_spec spec;
    json_t *facts, *directories, *texts; // `facts` are those that determined the classes, or NULL
};

// Classifies the machine's current configuration. The view needs the records of all hosts, although
// usually only two of them are parsed.
void whereabouts_of(struct whereabouts *where, const struct record_view *view,
                    const struct machine_entry *entry);
// Does the same for the configuration of the next start (machine_record_takes_next()).
void whereabouts_of_next(struct whereabouts *where, const struct record_view *view,
                         const struct machine_entry *entry);
// Classifies the configuration `text` only by what the host `name` declares (NULL: the holder).
// That's enough for whereabouts_host_has(), but leaves out whatever depends on other hosts.
// Returns that host, a stand-in if the machine has none yet, or NULL.
const struct host_entry *whereabouts_declared(struct whereabouts *where,
                                              const struct record_view *view,
                                              const struct machine_entry *entry, const char *text,
                                              const char *name);
void whereabouts_free(struct whereabouts *where);
#define auto_whereabouts __attribute__((cleanup(whereabouts_free)))

// Returns the host with the machine's local and pinned resources, or "". It parses nothing.
const char *whereabouts_holder(const struct owner_record *owner);
// Returns the first resource for this purpose that only the holder has, or NULL.
const struct resource *whereabouts_tie(const struct whereabouts *where, unsigned purpose);
// Returns a resource that only `host` has, preferably a writable one, or NULL. It only fills in
// `where` if that host is the holder, so it's cheap for all other machines.
const struct resource *whereabouts_tie_to(struct whereabouts *where, const struct record_view *view,
                                          const struct machine_entry *entry, const char *host);
// Whether a resource's proof is a real one, rather than a placeholder that no host has.
bool whereabouts_is_proof(const char *proof);
// Whether `path` is one of the machine's files of this kind, as either a plain path or POOL:FILE.
bool whereabouts_has_file(const struct record_view *view, const struct machine_entry *entry,
                          enum resource_kind kind, const char *path);
// Whether losing the holder loses a disk that backups include.
bool whereabouts_needs_backup(const struct whereabouts *where);
// Returns one bit for each disk of these kinds and this class.
uint32_t whereabouts_disks(const struct whereabouts *where, unsigned kinds,
                           enum resource_class class);

// Whether a host, dead or alive, has the current resources for this purpose.
bool whereabouts_host_has(const struct whereabouts *where, const struct host_entry *host,
                          unsigned purpose);
// Whether a host has the pools and networks that copies of the local files would need.
bool whereabouts_host_offers(const struct whereabouts *where, const struct host_entry *host);
// Returns a live host with the resources for this purpose: the holder, `preferred`, or any other.
// NULL if there is none.
const struct host_entry *whereabouts_find_host(const struct whereabouts *where,
                                               const struct record_view *view, unsigned purpose,
                                               const char *preferred);

// Why a resource ties its machine, and how to fix that. Both can contain host paths.
struct tie_text {
    char why[RECORD_TEXT_SIZE], fix[VERDICT_REASON_SIZE];
};
struct tie_text whereabouts_explain(const struct whereabouts *where, const struct resource *tie);

// What a host has, as arrays of words. Each pool is listed as "NAME" and as "NAME=DIRECTORY".
struct host_offer {
    json_t *facts, *pools, *nets, *proofs;
};
struct host_offer whereabouts_offer(const struct host_entry *host, bool with_failing_pools);
void whereabouts_free_offer(struct host_offer *offer);

// Returns the innermost pool in a host's facts that contains "POOL:FILE" or a plain path, or NULL.
const json_t *whereabouts_pool_of(const json_t *facts, const char *path);
// Whether that pool exists and isn't shared.
bool whereabouts_is_local(const json_t *facts, const char *path);
