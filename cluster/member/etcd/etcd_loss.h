// A key in etcd that reports lost changes. The first host that notices a loss writes it. While the
// key exists, no host starts machines or fences other hosts, even if it had seen none of the lost
// changes (docs/internals/leases.md#when-etcd-loses-changes).
#pragma once

#include "base/ids.h"
#include "cluster/member/etcd/etcd_file.h"
#include "cluster/store/state/mvcc.h"

// Writes the loss report, unless it exists or etcd has another cluster. `host` has noticed the
// loss. Blocks until etcd has answered. Returns 0, or a negative errno and the message in `err`.
int etcd_loss_note(const struct etcd_file *file, const char *host, struct error *err);
// Like etcd_loss_note(), but retries until it succeeds.
void etcd_loss_report(const struct etcd_file *file, const char *host);
// Returns whether the loss report exists, and which host wrote it.
bool etcd_loss_find(const struct mvcc *mvcc, char host[NAME_LIMIT + 1]);
