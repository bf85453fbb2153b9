// The counts and sets of machines that a shared view keeps up to date, so that readers needn't go
// through all machines. Both are made when a reader first asks for them (shared_view.h).
//
// Only the view's own thread calls these functions, with the view's lock held for writing.
#pragma once

#include "cluster/records/shared_view.h"

// Takes a record's machines out of the counts and sets before a change (`sign` -1), and adds them
// afterwards (1).
void shared_view_count(struct shared_view *shared, const struct record_key *key, int sign);
// Forgets the sets. The next reader makes them again.
void shared_view_drop_sets(struct shared_view *shared);
