// The cluster's manager fences unresponsive hosts, assigns machines to hosts, and starts
// migrations. It is a pure step function from a view of the store to changes.
//
// One manager acts at a time. The manager record names it, and each of its changes compares that
// record. So a manager that was replaced can't change anything. The owner records themselves are
// the reservations of a host's resources, so a view shows everything that is reserved.
//
// A cluster that was restored from a backup is held at first. Machines start only after L (the
// lease time) has passed, and when nothing is missing (cluster/records/restored.h).
//
// Two rules always hold:
//   - The manager fences a host only after its own clock has advanced by L both since it saw the
//     host's last renewal, and since its own host last confirmed that host. The change compares
//     that renewal. What an earlier manager saw doesn't count, nor does an outage of the store that
//     this manager has noticed.
//   - While a host isn't fenced, only its own agent takes machines from it. The manager changes an
//     owner record only if the machine has no owner, or if the owner's incarnation is over and its
//     process had a deadline, or if an operator has declared the host dead.
#pragma once

#include "cluster/manager/brakes.h"
#include "cluster/manager/lease_upkeep.h"
#include "cluster/manager/migration_queue.h"
#include "cluster/manager/restart.h"
#include "cluster/placement/placement.h"
#include "cluster/records/view.h"

enum {
    MANAGER_CHANGES = 256,      // most changes in one step
    MANAGER_RETRY_SECONDS = 10, // before a drain tries an aborted migration again
    MANAGER_SILENCE = 3,        // missing signs of life after which a manager is replaced
};

struct manager_watch {
    char host[NAME_LIMIT + 1];
    uint64_t status_mod, renewal_mod;
    // When the host's silence began, on this manager's CLOCK_BOOTTIME: no earlier than when the
    // manager saw these revisions change. Never decreases. 0: never seen.
    uint64_t observed_at;
    // When the renewals stopped. This ignores confirmations, so it is only for the host's health.
    uint64_t renewed_at;
    bool is_one_of_many; // see brakes_is_one_of_many()
};

struct manager {
    const char *boot_id, *lock_id; // identify the manager's ferryd; NULL: don't check them
    struct manager_watch *watches;
    size_t count, capacity;
    struct brakes brakes;
    uint64_t seen_at;  // time of the first view with `revision`; 0: no view yet
    uint64_t revision; // the store revision of the last view
    uint64_t held_at;  // time of the first view of a cluster that is held; 0: none
    uint64_t manager_mod, manager_seen_at;
    uint64_t drain_tried_at; // when an aborted migration was last tried again
    struct lease_upkeep upkeep;
    struct restart restart;
    // Chooses the host for a machine, or the target if it runs on a host already. The incarnation
    // of the chosen host isn't over. Returns false, with a reason, if no host fits. The view
    // includes what this step has placed so far.
    bool (*place)(void *opaque, const struct record_view *view, const struct machine_entry *machine,
                  char host[NAME_LIMIT + 1], char reason[RECORD_TEXT_SIZE]);
    // Chooses a host for the machine's replica in the same way, but reserves nothing. May be NULL.
    bool (*place_replica)(void *opaque, const struct record_view *view,
                          const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                          char reason[RECORD_TEXT_SIZE]);
    // Whether a machine still fits on the host that an operator has chosen. NULL: always.
    bool (*fits)(void *opaque, const struct record_view *view, const struct machine_entry *machine,
                 const char *host);
    // Returns migrations that bring groups together, as placement_gather() does. May be NULL.
    unsigned (*gather)(void *opaque, const struct record_view *view,
                       struct placement_request *requests, unsigned limit);
    // A faster replacement for machines_unsettled() that doesn't visit all machines. May be NULL.
    const struct machine_entry **(*select)(void *opaque);
    void *opaque;
    // State of the current step.
    const struct machine_entry **unsettled;
    struct migration_queue queue;
};

struct manager_changes {
    unsigned count;
    struct change changes[MANAGER_CHANGES];
    // During a step the view shows the new owners. These are the old records, to be put back.
    struct {
        struct machine_entry *entry;
        struct owner_record before;
    } shown[MANAGER_CHANGES];
    unsigned shown_count;
};

void manager_init(struct manager *manager,
                  bool (*place)(void *opaque, const struct record_view *view,
                                const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                                char reason[RECORD_TEXT_SIZE]),
                  void *opaque);
void manager_free(struct manager *manager);

// Must be called for each view, also by daemons that aren't the manager. `now` is read after the
// view. Returns 0, or -ENOMEM, after which all hosts are observed from the beginning.
int manager_observe(struct manager *manager, const struct record_view *view, uint64_t now);

// This host's heartbeat has confirmed another host (NULL: any host) at `now`, and so has promised
// not to fence that host for the length of a lease (docs/internals/failsafe.md). The caller passes
// all such promises after manager_observe(), and before a step.
void manager_confirm(struct manager *manager, const char *host, uint64_t now);

// Returns true if *change should be committed, to become the manager or to stay the manager. This
// only keeps the number of managers near one. The cluster is safe with two managers, and without
// any. In failsafe mode, a host leaves the role to other hosts if only they may fence an
// unresponsive host. It takes the role immediately from a host that shuts down.
bool manager_lead(struct manager *manager, const struct record_view *view, const char *host,
                  const char *instance, uint64_t now, struct change *change);

// Fills in up to MANAGER_CHANGES changes, which may be committed in any order. The next step needs
// a view that was read after their outcomes. The step modifies the view temporarily, and restores
// it.
void manager_step(struct manager *manager, struct record_view *view, uint64_t now,
                  const char *(*new_id)(void *opaque), void *id_opaque,
                  struct manager_changes *changes);
// Does only that part of a step which visits no machines: it fences unresponsive hosts, follows the
// hosts' health (cluster/records/host_health.h), and does what lease_upkeep.h describes.
void manager_step_hosts(struct manager *manager, const struct record_view *view, uint64_t now,
                        struct manager_changes *changes);
