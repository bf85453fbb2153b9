#include "vmm/machine_state.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"
#include "devices/pvpanic.h"
#include "vmm/cpu/nested.h"
#include "vmm/machine_agent.h"
#include "vmm/machine_clock.h"
#include "vmm/machine_counters.h"
#include "vmm/machine_guest.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_processor.h"

enum { NAME_SIZE = 32, PART_LIMIT = 64 << 20, FLAG_OPTIONAL = 1 };

static const char console_part[] = "console-log", route_part[] = "console-route",
                  counters_part[] = "counters", pending_part[] = "pending";

// ---- saving ----

// Starts a part. Returns the position after its length field.
static size_t begin_part(struct byte_writer *w, const char *name, uint8_t flags)
{
    byte_writer_string(w, name);
    byte_writer_u8(w, flags);
    byte_writer_u32(w, 0);
    return w->length;
}

static void end_part(struct byte_writer *w, size_t start)
{
    if (!w->failed)
        byte_writer_patch_u32(w, start - 4, (uint32_t)(w->length - start));
}

static int save_vcpus(struct machine *m, struct byte_writer *w, struct error *err)
{
    int r = 0;
    struct vcpu_state state = {0};
    for (unsigned i = 0; i < m->vcpus.count && r == 0; i++) {
        r = vcpu_state_get(&state, &m->kvm, m->vcpus.list[i].fd, err);
        if (r < 0) {
            error_prefix(err, "vCPU %u", i);
            break;
        }
        if (nested_is_in_guest(state.nested))
            log_info("saving vCPU %u inside an inner guest", i);
        state.steal_ns = cpu_time_total(&m->cpu_time, i);
        char name[NAME_SIZE];
        snprintf(name, sizeof(name), "vcpu%u", i);
        size_t start = begin_part(w, name, 0);
        vcpu_state_save(&state, m->kvm.abilities.xsave_size, w);
        end_part(w, start);
    }
    vcpu_state_free(&state);
    return r;
}

int machine_state_save_vcpus(struct machine *m, struct byte_writer *w, struct error *err)
{
    const int r = save_vcpus(m, w, err);
    byte_writer_string(w, "");
    return w->failed ? error_set_errno(err, ENOMEM, "cannot save the vCPUs") : r;
}

int machine_state_save(struct machine *m, struct byte_writer *w, struct error *err)
{
    struct machine_clock clock;
    struct irqchip_state irqchip;
    int r = machine_clock_get(&clock, &m->vcpus, err);
    if (r == 0)
        r = irqchip_state_get(&irqchip, &m->kvm, err);
    if (r < 0)
        return r;
    size_t start = begin_part(w, "clock", 0);
    machine_clock_save(&clock, w);
    end_part(w, start);
    start = begin_part(w, "irqchip", 0);
    irqchip_state_save(&irqchip, w);
    end_part(w, start);
    r = save_vcpus(m, w, err);
    if (r < 0)
        return r;
    for (struct device *d = m->devices; d; d = d->next) {
        if (!d->ops->save)
            continue;
        start = begin_part(w, d->id, 0);
        d->ops->save(d, w);
        end_part(w, start);
    }
    start = begin_part(w, console_part, FLAG_OPTIONAL);
    console_hub_save(m->hub, w);
    end_part(w, start);
    start = begin_part(w, route_part, FLAG_OPTIONAL);
    machine_console_save(m, w);
    end_part(w, start);
    start = begin_part(w, counters_part, FLAG_OPTIONAL);
    machine_counters_save(m, w);
    end_part(w, start);
    start = begin_part(w, pending_part, FLAG_OPTIONAL);
    const enum button_reason press = machine_button_update(m);
    byte_writer_u8(w, press == BUTTON_REBOOT);
    byte_writer_u8(w, m->guest_needs_time || machine_agent_clock_is_wrong(m));
    byte_writer_u8(w, press == BUTTON_HOST_SHUTDOWN ? BUTTON_SOURCE_SHUTDOWN : press);
    byte_writer_u64(w, m->button.left_ns);
    byte_writer_u8(w, (uint8_t)m->panic);
    end_part(w, start);
    byte_writer_string(w, "");
    return w->failed ? error_set_errno(err, ENOMEM, "cannot save the machine state") : 0;
}

// ---- loading ----

enum { DEVICES_LIMIT = 64 }; // the PCI bus has 31 slots, and there are a few platform devices

// Records which parts were loaded, so that duplicates and missing parts are found.
struct progress {
    struct machine *machine;
    struct machine_clock clock;
    struct irqchip_state irqchip;
    struct vcpu_state *vcpus;
    bool have_clock, have_irqchip;
    bool is_migration; // a restored machine counts from zero
    bool have_vcpu[MACHINE_CPUS_LIMIT];
    bool have_device[DEVICES_LIMIT]; // in the order of the machine's list
};

static int load_once(bool *have, const char *name, struct error *err)
{
    if (*have)
        return error_set(err, EPROTO, "duplicate state section '%s'", name);
    *have = true;
    return 0;
}

static int load_vcpu(struct progress *p, const char *name, struct byte_reader *reader,
                     struct error *err)
{
    char expected[NAME_SIZE];
    for (unsigned i = 0; i < p->machine->vcpus.count; i++) {
        snprintf(expected, sizeof(expected), "vcpu%u", i);
        if (strcmp(name, expected) != 0)
            continue;
        int r = load_once(&p->have_vcpu[i], name, err);
        return r < 0 ? r
                     : vcpu_state_load(&p->vcpus[i], p->machine->kvm.abilities.xsave_size, reader,
                                       err);
    }
    return -ENOENT;
}

static int load_device(struct progress *p, const char *name, struct byte_reader *reader,
                       struct error *err)
{
    unsigned index = 0;
    for (struct device *d = p->machine->devices; d && index < DEVICES_LIMIT; d = d->next, index++) {
        if (!d->ops->load || strcmp(d->id, name) != 0)
            continue;
        int r = load_once(&p->have_device[index], name, err);
        if (r < 0)
            return r;
        r = d->ops->load(d, reader, err);
        return r < 0 ? error_prefix(err, "device '%s'", name) : 0;
    }
    return -ENOENT;
}

static void load_pending(struct machine *m, struct byte_reader *reader, bool is_migration)
{
    if (byte_reader_u8(reader))
        machine_button_note(m, BUTTON_REBOOT);
    m->clock_is_wrong = byte_reader_u8(reader) && is_migration;
    // Version 0.4.0 neither writes nor reads the remaining fields.
    const uint8_t reason = byte_reader_u8(reader);
    const uint64_t left_ns = byte_reader_u64(reader);
    m->panic = byte_reader_u8(reader) & PVPANIC_EVENTS;
    if (reader->failed || !is_migration || reason >= BUTTON_HOST_SHUTDOWN)
        return;
    m->button.reason = reason;
    m->button.left_ns = MIN(left_ns, BUTTON_EXPIRY_SECONDS * NSEC_PER_SEC);
}

static int load_part(struct progress *p, const char *name, bool optional,
                     struct byte_reader *reader, struct error *err)
{
    int r;
    if (strcmp(name, "clock") == 0) {
        r = load_once(&p->have_clock, name, err);
        if (r == 0)
            r = machine_clock_load(&p->clock, reader, err);
    } else if (strcmp(name, "irqchip") == 0) {
        r = load_once(&p->have_irqchip, name, err);
        if (r == 0)
            r = irqchip_state_load(&p->irqchip, reader, err);
    } else if (strcmp(name, console_part) == 0) {
        console_hub_load(p->machine->hub, reader);
        return 0;
    } else if (strcmp(name, route_part) == 0) {
        machine_console_load(p->machine, reader);
        return 0;
    } else if (strcmp(name, counters_part) == 0) {
        if (p->is_migration)
            machine_counters_load(p->machine, reader);
        return 0;
    } else if (strcmp(name, pending_part) == 0) {
        load_pending(p->machine, reader, p->is_migration);
        return 0;
    } else {
        r = load_vcpu(p, name, reader, err);
        if (r == -ENOENT)
            r = load_device(p, name, reader, err);
        if (r == -ENOENT) {
            if (optional)
                return 0;
            return error_set(err, ENOTSUP, "unexpected state section '%s' for this machine", name);
        }
    }
    if (r == 0 && byte_reader_left(reader) != 0)
        return error_set(err, EPROTO, "state section '%s' has %zu trailing bytes", name,
                         byte_reader_left(reader));
    return r;
}

struct state_part {
    char name[NAME_SIZE];
    bool optional;
    struct byte_reader contents;
};

// Returns 1, 0 after the last part, or -EPROTO.
static int machine_state_next_part(struct byte_reader *reader, struct state_part *part,
                                   struct error *err)
{
    if (!byte_reader_string(reader, part->name, sizeof(part->name)))
        return error_set(err, EPROTO, "the machine state is truncated");
    if (!part->name[0])
        return 0;
    part->optional = byte_reader_u8(reader) & FLAG_OPTIONAL;
    size_t length;
    const uint8_t *bytes = byte_reader_blob(reader, PART_LIMIT, &length);
    if (reader->failed)
        return error_set(err, EPROTO, "state section '%s' is truncated or too long", part->name);
    byte_reader_init(&part->contents, bytes, length);
    return 1;
}

static int load_parts(struct progress *p, struct byte_reader *reader, struct error *err)
{
    struct state_part part = {0};
    int r = 0;
    while (r >= 0 && (r = machine_state_next_part(reader, &part, err)) > 0)
        r = load_part(p, part.name, part.optional, &part.contents, err);
    return r;
}

int machine_state_read_vcpu(struct byte_reader state, unsigned index, struct vcpu_state *vcpu,
                            struct error *err)
{
    struct state_part part = {0};
    char name[NAME_SIZE];
    int r;
    snprintf(name, sizeof(name), "vcpu%u", index);
    while ((r = machine_state_next_part(&state, &part, err)) > 0)
        if (strcmp(part.name, name) == 0) // any host's XSAVE area is smaller than its part
            return vcpu_state_load(vcpu, byte_reader_left(&part.contents), &part.contents, err)
                       ?: 1;
    return r;
}

static int check_complete(const struct progress *p, struct error *err)
{
    unsigned index = 0;
    for (const struct device *d = p->machine->devices; d; d = d->next, index++)
        if (d->ops->load && (index >= DEVICES_LIMIT || !p->have_device[index]))
            return error_set(err, EPROTO, "missing state section '%s'", d->id);
    for (unsigned i = 0; i < p->machine->vcpus.count; i++)
        if (!p->have_vcpu[i])
            return error_set(err, EPROTO, "missing state section 'vcpu%u'", i);
    if (!p->have_clock || !p->have_irqchip)
        return error_set(err, EPROTO, "missing state section '%s'",
                         p->have_clock ? "irqchip" : "clock");
    return 0;
}

// Loads the state into KVM. Clocks come before vCPUs, because KVM arms a vCPU's TSC-deadline timer
// by the current TSC. Interrupt controllers come after vCPUs: KVM immediately forwards interrupts
// that are pending in the IOAPIC to the local APICs, and loading the vCPUs' state would overwrite
// them.
static int machine_state_put(struct progress *p, const struct machine_gap *gap, struct error *err)
{
    struct machine *m = p->machine;
    int r = machine_clock_put(&p->clock, &m->vcpus, gap, err);
    m->cpuid->tsc_khz = kvm_get_tsc_khz(m->vcpus.list[0].fd);
    for (unsigned i = 0; i < m->vcpus.count && r == 0; i++) {
        // machine_clock_put() has set the TSCs by one rule for all vCPUs.
        vcpu_state_forget_msr(&p->vcpus[i], MSR_IA32_TSC);
        cpu_time_restore(&m->cpu_time, i, p->vcpus[i].steal_ns);
        r = machine_processor_check_state(m, &p->vcpus[i], err);
        if (r < 0)
            return r;
        r = vcpu_state_put(&p->vcpus[i], &m->kvm, m->vcpus.list[i].fd, false, err);
        if (r < 0)
            error_prefix(err, "vCPU %u", i);
    }
    if (r == 0)
        r = irqchip_state_put(&p->irqchip, &m->kvm, err);
    return r;
}

int machine_state_load(struct machine *m, struct byte_reader *reader, const struct machine_gap *gap,
                       struct error *err)
{
    auto_free struct progress *p = calloc(1, sizeof(*p));
    if (p)
        p->vcpus = calloc(m->vcpus.count, sizeof(p->vcpus[0]));
    if (!p || !p->vcpus)
        return error_set_errno(err, ENOMEM, "cannot load the machine state");
    p->machine = m;
    p->is_migration = gap->kind == MACHINE_GAP_MEASURED;
    int r = load_parts(p, reader, err);
    if (r == 0)
        r = check_complete(p, err);
    struct machine_gap chosen = *gap;
    if (gap->kind == MACHINE_GAP_OF_CLONE)
        chosen.kind = machine_guest_is_open(m) ? MACHINE_GAP_NONE : MACHINE_GAP_BY_DATE;
    if (r == 0)
        r = machine_state_put(p, &chosen, err);
    m->clock_is_wrong |= gap->kind == MACHINE_GAP_BY_DATE || gap->kind == MACHINE_GAP_OF_CLONE;
    for (unsigned i = 0; i < m->vcpus.count; i++)
        vcpu_state_free(&p->vcpus[i]);
    free(p->vcpus);
    return r;
}
