#include "cluster/agent/resize_step.h"

#include <sys/param.h>

#include "base/clock.h"
#include "cluster/records/usage.h"
#include "vmm/config/machine_spec.h"

// A guest unplugs its memory block by block, and each release also writes a usage record.
#define PARTIAL_RELEASE_NS (5 * NSEC_PER_SEC)

void resize_set_target(struct machine_record *machine, uint32_t cpus, uint64_t memory)
{
    machine->cpus = MAX(machine->cpus, cpus);
    machine->memory = MAX(machine->memory, memory);
    machine->shrink_cpus = cpus < machine->cpus ? cpus : 0;
    machine->shrink_memory = memory < machine->memory ? memory : 0;
}

// Rewriting the owner record also invalidates any earlier release whose outcome is unknown.
static void resize_begin_change(const struct machine_entry *entry, struct change *change)
{
    change_clear(change);
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    change_put(change, RECORD_OWNER, entry->uuid)->owner = entry->owner;
}

// Stores the size of `after` in its current configuration, without affecting the next start.
// Returns the new text, which `after` borrows, or NULL on failure.
static char *resize_update_config(const struct machine_record *before, struct machine_record *after)
{
    auto_spec struct machine_spec spec = {0};
    if (machine_spec_parse(&spec, before->config_text, NULL) == -ENOMEM)
        return NULL;
    spec.config.cpus = after->cpus;
    spec.config.memory = after->memory;
    char *text = machine_spec_to_text(&spec);
    after->config_text = text;
    if (!before->next) {
        after->next = before->config_text;
        after->next_cpus = before->cpus;
        after->next_memory = before->memory;
    }
    if (text && machine_spec_texts_agree(text, after->next) && !after->shrink_cpus &&
        !after->shrink_memory)
        machine_record_advance(after);
    return text;
}

enum resize_action resize_step(const struct record_view *view, const struct machine_entry *entry,
                               const struct process_size *size, struct resize_state *state,
                               uint64_t now, struct change *change, char **text)
{
    const struct machine_record *before = &entry->machine;
    // A migration's target and a restore both rely on the size that they found in the record.
    if (!size->requested_cpus || !size->requested_memory || migration_is_under_way(&entry->owner) ||
        machine_record_ends_guest(before))
        return RESIZE_WAIT;
    const bool is_requested = size->requested_cpus == resize_target_cpus(before) &&
                              size->requested_memory == resize_target_memory(before);
    if (!is_requested && state->rejected != before->mod) {
        resize_begin_change(entry, change);
        return state->confirmed == before->mod ? RESIZE_REQUEST : RESIZE_CONFIRM;
    }
    // The record follows the process from here on, so a rejected size waits for the next start.
    // Because the process isn't trusted, its report never raises the reservation.
    struct machine_record after = *before;
    after.cpus = MIN(before->cpus, size->actual_cpus);
    after.memory = MIN(before->memory, size->actual_memory);
    resize_set_target(&after, MIN(before->cpus, size->requested_cpus),
                      MIN(before->memory, size->requested_memory));
    const bool is_smaller = after.cpus < before->cpus || after.memory < before->memory;
    if (after.shrink_cpus == before->shrink_cpus && after.shrink_memory == before->shrink_memory &&
        (!is_smaller || (is_requested && now < state->not_before)))
        return RESIZE_WAIT;
    *text = resize_update_config(before, &after);
    if (!*text)
        return RESIZE_WAIT;
    state->confirmed = 0;
    state->not_before = now + PARTIAL_RELEASE_NS;
    resize_begin_change(entry, change);
    change_put(change, RECORD_MACHINE, entry->uuid)->machine = after;
    usage_follow(view, change, NULL);
    return RESIZE_RELEASE;
}
