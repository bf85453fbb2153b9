#include "cluster/agent/deadline.h"

#include "cluster/records/constraints.h"

bool deadline_machine_is_bound(const struct machine_record *machine, const char *host)
{
    struct constraints constraints;
    bool bound = strcmp(machine->host, host) == 0;
    if (bound || constraints_read(&constraints, machine->tenant, machine->placement, NULL))
        return bound;
    for (unsigned i = 0; i < constraints.rule_count; i++) {
        const struct placement_rule *rule = &constraints.rules[i];
        bound |= rule->scope == PLACEMENT_HOST && rule->strict && !rule->away &&
                 strcmp(rule->value, host) == 0;
    }
    constraints_free(&constraints);
    return bound;
}

enum deadline_action deadline_step(const struct owner_record *owner, const struct local_view *local)
{
    if (!local->ran || !local->can_lift || local->lease_revision > owner->mod)
        return DEADLINE_KEEP;
    bool lifts = local->is_bound;
    if (!owner->unbounded)
        return lifts ? DEADLINE_FORBID_TAKEOVER : DEADLINE_KEEP;
    // A process that has accepted DEADLINE_LIMIT at this revision refuses any older call to lift
    // its deadline that is still in flight.
    bool is_limited = !local->is_lifted && local->lease_revision == owner->mod;
    if (!lifts)
        return is_limited ? DEADLINE_ALLOW_TAKEOVER : DEADLINE_LIMIT;
    // An earlier commit for DEADLINE_ALLOW_TAKEOVER may still be in flight. Rewrite the record
    // before lifting the deadline, so that such a commit is refused.
    if (is_limited)
        return DEADLINE_FORBID_TAKEOVER;
    return local->is_lifted ? DEADLINE_KEEP : DEADLINE_LIFT;
}
