// The subcommands of `ferry cluster` that have files of their own.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"

// Prints the command with which another host joins. `token` is the answer to "cluster.token".
void cluster_print_join(const json_t *token);
// These print the parts of the answer to "cluster.status" about capacity for a failure, and about
// load.
void cluster_print_capacity(const json_t *status);
void cluster_print_balance(const json_t *status);
// Waits briefly until a drained host has handed the store's leadership and its only vote over.
// Prints a warning if the store still needs the host.
void cluster_await_handover(const struct common_options *common, const char *host);

extern const struct subcommand cluster_backup, cluster_init, cluster_restore, cluster_release,
    cluster_join, cluster_voter, cluster_client_certificate, cluster_clients, cluster_client_revoke,
    cluster_declare_dead, cluster_tenant, cluster_token, cluster_shutdown, cluster_stop,
    cluster_start, cluster_audit, cluster_balance, cluster_storage, cluster_adopt_storage;
