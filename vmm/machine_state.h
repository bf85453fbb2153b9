// Saves and loads the complete state of a halted machine, except its RAM. The state is a sequence
// of parts:
//
//   part: string name, u8 flags (1 = optional), blob contents; ended by a part with an empty name
//
// The parts are "clock", "irqchip", "vcpu0"..., then one for each device, named by its ID. Loading
// fails with a message that names the part if a part is missing, or if the machine does not know a
// part that is not optional.
#pragma once

#include <stdbool.h>

#include "base/bytes.h"
#include "base/error.h"
#include "vmm/machine.h"

// The machine must be halted.
int machine_state_save(struct machine *machine, struct byte_writer *writer, struct error *err);
// Saves only the vCPUs, which must be parked. No machine can be loaded from the result.
int machine_state_save_vcpus(struct machine *machine, struct byte_writer *writer,
                             struct error *err);
struct vcpu_state;
// Reads one vCPU from a state that may be hostile, as vcpu_state_load() does. Returns 1, 0 if the
// state has no such vCPU, or -errno with a message.
int machine_state_read_vcpu(struct byte_reader state, unsigned index, struct vcpu_state *vcpu,
                            struct error *err);
struct machine_gap;
// Loads the state into a machine with the same configuration that has not run yet. machine_clock.h
// describes `gap`. The source may be hostile. After a failure, the machine must not be started.
int machine_state_load(struct machine *machine, struct byte_reader *reader,
                       const struct machine_gap *gap, struct error *err);
