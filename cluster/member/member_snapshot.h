// Snapshots of the store. The loop takes them in small steps between its other work. A separate
// thread decodes received ones.
#pragma once

#include "cluster/member/member_internal.h"

enum { SNAPSHOT_PIECE_BYTES = 256 << 10 };

bool member_snapshots_create(struct member *member);
// Counts an applied entry of this length toward the next snapshot.
void member_snapshot_count(struct member *member, size_t length);
void member_snapshot_tick(struct member *member);
void member_snapshot_written(struct member *member, const struct wal_event *event);
// Stops the snapshot that is being taken, if there is one.
void member_snapshot_cancel(struct member *member);
// Replaces the state machine with that of a received snapshot, which ends with `last`. The batch
// waits until a thread has decoded the snapshot.
void member_snapshot_install(struct member *member, struct wal_batch *batch,
                             struct raft_position last);
int member_snapshot_load(const struct wal *wal, struct raft_position last, uint32_t newest,
                         struct state_machine **machine, struct error *err);
