// Placement constraints: what a machine requires of its host. They are in the `placement` of the
// machine's record, a JSON object, and follow from its CPU model. Files and NICs: whereabouts.h.
//
//   labels        the machine's own labels, which the rules of other machines can name
//   host_labels, pools, nets   what the host must have
//   rules         list of {"with" or "away": "machine:NAME|label:L|host:H|host-label:L",
//                 "strict": true, "weight": 1}
//   priority      machines with a higher one are placed and started first; default: 0
//   balance       false: balancing never migrates the machine
#pragma once

#include "cluster/placement/placement.h"
#include "cluster/records/facts.h"
#include "vmm/config/machine_spec.h"
#include "vmm/cpu/cpu_model.h"

enum { PRIORITY_LIMIT = 1000 }; // and as far below 0

// Validates the constraints that a client has sent. `placement` and `config` may be NULL.
int constraints_check(const json_t *placement, const struct machine_config *config,
                      struct error *err);
// Whether the rules raise the machine's priority or exclude it from balancing, which tenants can't.
bool constraints_need_operator(const json_t *placement);

// Returns the priority in the text of a machine's `placement`, which may be NULL. That is quick if
// it has none.
int32_t constraints_priority(const char *placement);

// Parsed constraints, as input for placement. The struct owns everything in it.
struct constraints {
    json_t *placement;
    json_t *own_words;
    struct word_list labels, host_labels;
    struct placement_rule rules[PLACEMENT_RULES_LIMIT];
    unsigned rule_count;
    struct placement_processor processor; // what the CPU model needs
    // The guest sees the CPU of its host, so it can only go to hosts with the same CPU.
    bool host_cpu;
};

// Reads the texts of a machine's record, which may be NULL, and ignores what it doesn't know. Each
// tenant has machine labels of its own: "db" becomes "acme/db". So the rules of a tenant neither
// affect other tenants' machines nor reveal where they run. Returns 0 or -ENOMEM.
int constraints_read(struct constraints *constraints, const char *tenant, const char *placement,
                     const char *cpu_model);
void constraints_free(struct constraints *constraints);
// The best CPU model of a host with these facts, which may be NULL; "host" if it reports none.
struct cpu_model constraints_host_model(const json_t *facts);
// What the processor of a host with these facts offers to guests.
struct placement_processor constraints_host_processor(const json_t *facts);
