#include "host/backups/backup_priority.h"

#include <fcntl.h>
#include <linux/ioprio.h>
#include <sched.h>
#include <stdio.h>
#include <sys/resource.h>
#include <sys/syscall.h>

#include "base/cleanup.h"

enum { BACKUP_NICE = 10 };

void backup_priority_yield(void)
{
    if (sched_getscheduler(0) == SCHED_OTHER)
        sched_setscheduler(0, SCHED_BATCH, &(struct sched_param){0});
    if (IOPRIO_PRIO_CLASS(syscall(SYS_ioprio_get, IOPRIO_WHO_PROCESS, 0)) == IOPRIO_CLASS_NONE)
        syscall(SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0,
                IOPRIO_PRIO_VALUE(IOPRIO_CLASS_BE, IOPRIO_BE_NR - 1));
}

void backup_priority_lower(void)
{
    backup_priority_yield();
    if (getpriority(PRIO_PROCESS, 0) < BACKUP_NICE)
        setpriority(PRIO_PROCESS, 0, BACKUP_NICE);
    // With autogroups, a thread's nice value counts only within its session (sched(7)).
    auto_close int group = open("/proc/self/autogroup", O_WRONLY | O_CLOEXEC);
    if (group >= 0)
        dprintf(group, "%d", BACKUP_NICE);
}
