// The note in etcd that it has lost changes. The first host that notices a loss writes it. As long
// as it is there, no host starts machines or fences others, also those that had seen none of the
// lost changes (docs/internals/leases.md#when-etcd-loses-changes).
#pragma once

#include "base/ids.h"
#include "cluster/member/etcd/etcd_file.h"
#include "store/state/mvcc.h"

// Writes the note, unless there is one or etcd has another cluster. `host` has noticed the loss.
// Blocks until etcd has answered. Returns 0, or a negative errno and the message in `err`.
int etcd_loss_note(const struct etcd_file *file, const char *host, struct error *err);
// Does the same, and blocks until it has succeeded.
void etcd_loss_report(const struct etcd_file *file, const char *host);
// Returns whether the note is there, and the host in it.
bool etcd_loss_find(const struct mvcc *mvcc, char host[NAME_LIMIT + 1]);
