// Failure points are named places where a test can cause a failure. failure_points.edits puts them
// into copies of the sources, from which the programs in build/defects are built.
//
// FERRY_FAILURE_POINT=NAME[:ACTION] in a process's environment selects one. When the process
// reaches it, the process kills itself (the default), stops itself (stop), waits a moment (delay),
// closes its connections (cut) or sends invalid bytes (garbage), but only once.
//
// FERRY_FAILURE_POINT=@FILE reads NAME[:ACTION] from a file, for processes that may open files by
// name. The file may be created at any time. The process that reaches the point removes it.
#pragma once

#include <stdbool.h>

struct change;
struct migration_source;
struct migration_target;
struct record_view;

enum failure_action { FAILURE_NONE, FAILURE_CUT, FAILURE_GARBAGE };

// Acts, or returns what the caller must do. Does not return if the process is killed.
enum failure_action failure_point(const char *name);

// ferryd, before and after it commits a change: an agent's, which starts a machine or has the next
// stage of a migration, and a manager's, which fences a host or begins a migration.
void failure_point_agent(const struct record_view *view, const struct change *change, bool starts,
                         bool committed);
void failure_point_manager(const struct change *change, bool committed);

// A migration's source and target. They can also cut their connections or send invalid bytes.
void failure_point_source(struct migration_source *source, const char *name);
void failure_point_target(struct migration_target *target, const char *name);
