// Examines what this host offers to machines, and what follows from that.
#pragma once

#include <stdbool.h>
#include <stdio.h>

#include "base/error.h"
#include "vmm/runtime_dir.h"

enum doctor_verdict {
    DOCTOR_GOOD,    // as it should be
    DOCTOR_NOTE,    // for information: something is slower or not available
    DOCTOR_WARNING, // a common feature does not work
    DOCTOR_BAD,     // no machine can run
};

struct doctor_finding {
    enum doctor_verdict verdict;
    const char *subject;   // a short static key: "kvm", "ring 0", "huge pages"
    char fact[400];        // what was found
    char consequence[240]; // what follows from it
};

// The results that other parts of ferry use.
struct doctor_summary {
    enum doctor_verdict worst;
    bool kvm_usable;
    bool ring0_known, ring0_native;
    bool has_broken_helper; // the caller tries them
};

// Examines the host and calls report() for each finding, in a fixed order. With `dir` NULL, no
// result is cached.
void doctor_examine(const struct runtime_dir *dir,
                    void (*report)(const struct doctor_finding *finding, void *opaque),
                    void *opaque, struct doctor_summary *summary);
// Reports the last line, for those who read only that.
void doctor_conclude(void (*report)(const struct doctor_finding *finding, void *opaque),
                     void *opaque, struct doctor_summary *summary);
const char *doctor_verdict_name(enum doctor_verdict verdict);

// Finds out whether guest code at CPL 0 runs on the CPU, or in KVM's emulator. Measures the speed
// of a short loop in a temporary VM. `dir` caches the result until the next boot (may be NULL).
// Returns 0 or -errno with a message.
int doctor_ring0_is_native(int kvm_fd, const struct runtime_dir *dir, bool *native,
                           struct error *err);
// Measures the speed of ring 0 in a temporary VM, in millions of instructions per second.
int doctor_ring0_measure(int kvm_fd, double *mips, struct error *err);

// Prints the answers of /dev/kvm as a recorded host: capabilities, CPUID leaves and MSRs. They
// contain no personal data. Returns 0 or -errno with a message.
int doctor_record_kvm(FILE *out, struct error *err);
