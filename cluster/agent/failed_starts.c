#include "cluster/agent/failed_starts.h"

#include <stdio.h>

#include "base/text/text_list.h"
#include "cluster/records/host_health.h"
#include "cluster/records/whereabouts.h"

// With the agent's backoff, these starts take 1.5 s and a minute.
enum { STARTS_AT_FIRST = 3, STARTS_LATER = 8 };

static bool failed_starts_have_other_host(const struct agent_self *self,
                                          const struct record_view *view)
{
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        if (strcmp(host->name, self->host) != 0 && host_health_of(host).takes_machines)
            return true;
    }
    return false;
}

// Whether the host has come back, or has joined, since this host's turn began.
static bool failed_starts_host_is_new(const struct host_entry *host,
                                      const struct agent_machine *machine)
{
    return machine->turn_since && host_status_since(&host->status) > machine->turn_since &&
           host_health_of(host).takes_machines;
}

static bool failed_starts_have_new_host(const struct record_view *view,
                                        const struct agent_machine *machine)
{
    for (size_t i = 0; i < view->host_count; i++)
        if (failed_starts_host_is_new(&view->hosts[i], machine))
            return true;
    return false;
}

// Whether the list of hosts that have failed must start again: it has this host, or is full.
static bool failed_starts_end_round(const struct agent_self *self, const struct owner_record *owner)
{
    return text_list_has(owner->failed_hosts, ' ', self->host) ||
           strlen(owner->failed_hosts) + 1 + strlen(self->host) >= sizeof(owner->failed_hosts);
}

bool failed_starts_are_enough(const struct agent_self *self, const struct record_view *view,
                              const struct machine_entry *entry, const struct local_view *local,
                              const struct agent_machine *machine)
{
    const struct owner_record *owner = &entry->owner;
    // An operator may have bound the machine to another host after it was assigned to this one.
    const bool is_bound =
        strcmp(entry->machine.host, self->host) == 0 ||
        (local->has_own_disks && owner->ran && strcmp(whereabouts_holder(owner), self->host) == 0);
    const bool is_later = owner->fails_everywhere || failed_starts_end_round(self, owner);
    // The backoff grows with all failures here, also those of an earlier turn. So these count, too,
    // or a machine that has come straight back would stay for many minutes.
    const bool is_turn_over = (machine->failed_starts && machine->failures >= STARTS_LATER) ||
                              failed_starts_have_new_host(view, machine);
    const bool is_enough = is_later ? is_turn_over : machine->failed_starts >= STARTS_AT_FIRST;
    return local->process == LOCAL_NONE && !owner->offline && !is_bound && is_enough &&
           failed_starts_have_other_host(self, view);
}

// All hosts have had their turn, except the new ones. So only these are left for placement.
static void failed_starts_list_old_hosts(const struct record_view *view,
                                         const struct agent_machine *machine,
                                         char list[RECORD_TEXT_SIZE])
{
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        if (host_health_of(host).takes_machines && !failed_starts_host_is_new(host, machine) &&
            !text_list_has(list, ' ', host->name) &&
            strlen(list) + 1 + strlen(host->name) < RECORD_TEXT_SIZE)
            text_list_add(list, RECORD_TEXT_SIZE, " ", "%s", host->name);
    }
}

void failed_starts_record(const struct agent_self *self, const struct record_view *view,
                          const struct machine_entry *entry, const struct agent_machine *machine,
                          struct owner_record *released)
{
    const bool ends_round = failed_starts_end_round(self, &entry->owner);
    released->fails_everywhere = entry->owner.fails_everywhere || ends_round;
    const bool has_new_host =
        released->fails_everywhere && failed_starts_have_new_host(view, machine);
    if (!ends_round && !has_new_host)
        memcpy(released->failed_hosts, entry->owner.failed_hosts, sizeof(released->failed_hosts));
    text_list_add(released->failed_hosts, sizeof(released->failed_hosts), " ", "%s", self->host);
    if (has_new_host)
        failed_starts_list_old_hosts(view, machine, released->failed_hosts);
}
