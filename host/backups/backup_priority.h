// Lets guests come before backups. Threads that are created later inherit the settings.
#pragma once

// The calling thread preempts no guest when it wakes up, and its I/O comes last. A policy that the
// user has chosen stays.
void backup_priority_yield(void);
// The same, with a tenth of the usual share of a busy CPU. Only for a process that has a session of
// its own. The idle classes would let busy guests prevent all backups.
void backup_priority_lower(void);
