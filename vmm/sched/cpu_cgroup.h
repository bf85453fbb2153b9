// Controls CPU time by control groups, where the host lets this user create them: one group for the
// machine, and in it one for each vCPU's thread. Version 2 uses cpu.weight, cpu.max and
// cpuset.cpus; version 1 uses cpu.shares, cpu.cfs_quota_us and cpuset.cpus.
//
// The groups are created below the group of this process and named after it. A machine that creates
// groups also removes those of processes that were killed. Slices are set by sched_setattr(), which
// kernels before 6.12 ignore.
//
// Threads: one at a time.
#pragma once

#include <sys/types.h>

#include "base/error.h"
#include "vmm/sched/cpu_settings.h"

struct cpu_cgroup;

// Whether groups of that version (1 or 2) can be created here: 0, or -ENOTSUP with the reason.
int cpu_cgroup_usable(int version, struct error *err);
int cpu_cgroup_create(struct cpu_cgroup **cgroup, int version, unsigned vcpus, struct error *err);
// Removes the groups. The vCPU threads must have exited. NULL is allowed.
void cpu_cgroup_destroy(struct cpu_cgroup *cgroup);
// For the sandbox: the directories of the machine's groups, and those that contain them. The
// descriptors stay owned by `cgroup`. Returns how many of each there are.
unsigned cpu_cgroup_directories(const struct cpu_cgroup *cgroup, int parents[2], int dirs[2]);
// Makes `user` the owner of the machine's groups. The kernel lets that user move only its own
// threads between them, whereas root could move any process of the host there, and freeze or kill
// it. Returns 0, or -errno with a message. `cgroup` may be NULL.
int cpu_cgroup_give(const struct cpu_cgroup *cgroup, uid_t user, struct error *err);
// Moves the threads into their groups, if they are not there yet, and writes the settings.
int cpu_cgroup_apply(struct cpu_cgroup *cgroup, const struct cpu_settings *settings,
                     const pid_t *tids, unsigned count, struct error *err);

// For tests: directories that replace those from /proc.
struct cpu_cgroup_mounts {
    char cpu[4096];    // the directory of this process's own group
    char cpuset[4096]; // "" for none
};
int cpu_cgroup_create_at(struct cpu_cgroup **cgroup, int version, unsigned vcpus,
                         const struct cpu_cgroup_mounts *parents, struct error *err);

// Whether a machine with these settings uses control groups where it can.
bool cpu_cgroup_is_wanted(const struct cpu_settings *settings);
// The cpu.weight for a group that contains only this machine, such as its systemd scope: the sum
// of its vCPUs' weights. Returns 0 if the settings have no weight.
unsigned cpu_cgroup_outer_weight(const struct cpu_settings *settings, unsigned vcpus);
