// The records of the cluster, for all parts of this ferryd: the agent, the manager and the API.
//
// One thread keeps one view up to date by a watch at this host's own member. It reads everything
// again only if the watch fails. That happens if its member has lost the leader, or if a compaction
// overtook the watch.
//
// A client host uses a filtered watch (cluster/member/watch_filter.h). It switches to all records
// while shared_view_begin() is in use on that host, or if the member refuses the filter. Only
// shared_view_begin_filtered() can return a filtered view. During a switch, the old view is kept up
// to date until the new view has caught up.
//
// shared_view_begin() returns what a linearizable read would have returned. For this it reads the
// store's present revision, linearizably, and waits until the view has reached it. Reads of etcd
// may go back to an earlier revision after a pause, but the view never does.
#pragma once

#include <jansson.h>
#include <pthread.h>
#include <stdatomic.h>

#include "base/sleeper.h"
#include "cluster/records/common_clock.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/record_client.h"

// Kinds of threads that are woken when records change. Renewals wake none of them.
enum shared_view_follower {
    FOLLOWS_HOST,       // changes that this host's agent has to know
    FOLLOWS_ALL,        // changes of all hosts and machines
    FOLLOWS_IMAGE_JOBS, // this host's image jobs
    FOLLOWS_RECORDS,    // changes of all records, except that of the manager
    FOLLOWS_VERDICTS,   // the same, for another thread
    FOLLOWS_BACKUPS,    // changes of repositories, schedules and backup jobs
    SHARED_VIEW_FOLLOWERS,
};

enum { SHARED_VIEW_RECENT = 256 }; // changes that shared_view_changed_machine() knows

struct shared_view {
    // Set before the start.
    struct record_client records;
    // This host's name, or NULL while it isn't known. A client host sets it before the start.
    const char *_Atomic host;

    struct sleeping_thread thread;
    atomic_long clock_error, clock_offset; // error_ms and offset_ms of `clock`
    // A machine migrates or replicates from or to this host, so changes of client hosts concern its
    // agent, too. The agent sets this while it reads the view.
    atomic_bool migrates;
    atomic_ulong changed_at; // the revision of the last change for FOLLOWS_RECORDS
    atomic_ulong all_until;  // all records are needed until this time (CLOCK_BOOTTIME)

    pthread_rwlock_t lock; // guards the fields below; readers hold it while they use the view
    struct record_view view;
    bool is_filtered;
    json_t *absent;                // set of machines in the filter that may have no records
    struct record_view migrations; // with a filter: owner records of migrating machines
    uint64_t changes;              // counts changes of hosts, machines and settings
    char recent[SHARED_VIEW_RECENT][UUID_TEXT_SIZE]; // a ring: see shared_view_changed_machine()
    uint64_t rereads;                                // how often everything was read
    // Called for each operation record that is written, because views don't hold operations. When
    // `rereads` grows, some operations may have been missed.
    void (*operation)(void *context, const struct record *record);
    void *context;

    // The following fields change with the view. A reader of the view must also hold `progress` to
    // use them.
    struct machine_counts counts;
    bool has_counts; // false: the next reader has to count all machines
    // An index: sets of machines' UUIDs by key. "HOST": see shared_view_machines_naming().
    // "HOST/disks": the machines with that whereabouts_holder(). "/TENANT": the tenant's machines.
    // "/": the unsettled machines. If `sets` is NULL, the next use rebuilds it.
    json_t *sets;

    pthread_mutex_t progress; // guards the fields below
    pthread_cond_t progressed;
    uint64_t through;    // the view has all changes up to this revision; 0: it isn't up to date
    uint64_t wanted;     // another thread waits for this revision; 0: none
    uint32_t generation; // of the store
    bool has_all;        // the view is unfiltered
    json_t *machines;    // UUIDs that the filter must include, or NULL
    const struct sleeper *followers[SHARED_VIEW_FOLLOWERS];

    // Used only by the thread itself.
    struct store_client *watch; // NULL: the watch has closed
    unsigned resumes;           // how many more times the watch may be resumed
    bool filter_refused;        // the watched member has refused the filter
    uint32_t client_hosts;      // number of client hosts at the last filtered read
    unsigned failures;          // consecutive failures of a full read
    uint64_t asked;             // the revision of the last progress request
    uint64_t silent_since;      // time of the last progress request or event (CLOCK_BOOTTIME)
    struct common_clock clock;
    uint64_t changes_here;   // counts the changes that concern this host's agent
    uint64_t backup_changes; // counts the changes for FOLLOWS_BACKUPS
    atomic_ulong image_jobs; // grows when this host may have new image jobs; other threads read it
    struct successor *successor; // NULL: no other view is being prepared
    uint64_t successor_after;    // earliest start of the next successor (CLOCK_BOOTTIME)
};

int shared_view_start(struct shared_view *shared, const struct record_client *records,
                      struct error *err);
// No thread may still be using the view.
void shared_view_stop(struct shared_view *shared);

// Sets the thread to wake for one kind of changes. NULL: none.
void shared_view_set_follower(struct shared_view *shared, enum shared_view_follower which,
                              const struct sleeper *sleeper);
// Sets the callback for operations. NULL: they are dropped.
void shared_view_report_operations(struct shared_view *shared,
                                   void (*operation)(void *context, const struct record *record),
                                   void *context);

// Lets *view refer to the records until shared_view_end(). No thread changes them meanwhile. *view
// must be the caller's last view, or empty: the result is never older than that view, or than the
// changes that the caller has committed since. `records` reads the store's revision. Returns 0,
// -EAGAIN if the store doesn't answer, or -EBUSY if the view is behind. After an error don't call
// shared_view_end().
int shared_view_begin(struct shared_view *shared, struct record_client *records,
                      struct record_view *view, struct error *err);
// Like shared_view_begin(), with exclusive access. So the caller may change the records
// temporarily.
int shared_view_begin_alone(struct shared_view *shared, struct record_client *records,
                            struct record_view *view, struct error *err);
// Like shared_view_begin(), but the view may be filtered. Then `is_filtered` is set, and a host or
// machine that is missing from the view may still exist.
int shared_view_begin_filtered(struct shared_view *shared, struct record_client *records,
                               struct record_view *view, struct error *err);
// Whether the view has all records of this machine, or shows that it has none. Call it before
// shared_view_end().
bool shared_view_knows(const struct shared_view *shared, const char *uuid);
// Returns the counts of the view's machines. The caller releases `doubtful`, and may read it
// until shared_view_end().
struct machine_counts shared_view_counts(struct shared_view *shared);
// Returns the machines of a tenant, as record_view_select() does. Call it before shared_view_end().
const struct machine_entry **shared_view_machines_of(struct shared_view *shared,
                                                     const char *tenant);
// Like shared_view_machines_of(), for the machines whose records name a host: as owner, as source
// or target of a migration, or for a pending cleanup.
const struct machine_entry **shared_view_machines_naming(struct shared_view *shared,
                                                         const char *host);
// Like shared_view_machines_of(), for the machines with machine_is_unsettled().
const struct machine_entry **shared_view_unsettled(struct shared_view *shared);
// Returns the UUID of the machine whose record was replaced by change `number`, as counted by
// `changes`. Returns NULL if that change added or removed a machine, didn't concern a machine, or
// is no longer in `recent`. Call it before shared_view_end().
const char *shared_view_changed_machine(const struct shared_view *shared, uint64_t number);
// Asks for these machines to be added to the filter, even if none of their records names this host.
// Takes ownership of the array of UUIDs, which replaces the previous array.
void shared_view_follow_machines(struct shared_view *shared, json_t *uuids);
// Asks for an unfiltered view for the next few minutes.
void shared_view_follow_all(struct shared_view *shared);
void shared_view_end(struct shared_view *shared);
