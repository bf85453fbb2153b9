// Creates a cluster whose data is in etcd.
#pragma once

#include "cluster/member/etcd/etcd_file.h"
#include "cluster/member/member.h"
#include "cluster/store/state/state_machine.h"

// This key has the cluster's ID. It is written last.
struct store_bytes etcd_cluster_key(void);

// Writes all keys of `machine` to the URL and prefix in `etcd`, and then the file "etcd.json" of
// the member with this id. The prefix must be empty. Blocks until etcd has answered.
int etcd_create(const char *directory, const json_t *etcd, const uint8_t cluster[16], uint64_t id,
                const struct state_machine *machine, struct error *err);
// Carries out one transaction. Blocks until etcd has answered. Returns 0, or a negative errno and
// the message in `err`. *succeeded says whether the comparisons were true.
int etcd_run_txn(const struct etcd_file *file, const struct store_txn *txn, bool *succeeded,
                 struct error *err);
