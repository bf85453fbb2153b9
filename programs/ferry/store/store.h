// Shared by the files of `ferry cluster store`.
#pragma once

#include <jansson.h>

#include "base/clock.h"
#include "cluster/store/client/store_admin.h"
#include "programs/ferry/options.h"

struct store_options {
    struct common_options common;
    const char *addresses, *certificate, *key, *ca, *tls_name;
    uint64_t timeout;
    bool prefix, stale, keys_only, count_only;
    uint64_t limit, revision, lease, ttl;
    const char *end;
    // for `restore` and `check`
    const char *data, *name, *peer, *client;
    // What the command does with the connection. Returns the exit status, or -errno with a message.
    int (*use)(const struct subcommand *command, struct store_options *o,
               struct store_client *client, struct error *err);
};
#define STORE_COMMAND(function, ...)                                                               \
    OPTION_VALUES(struct store_options, .use = (function), __VA_ARGS__), .act = store_use

#define STORE_OPTIONS                                                                              \
    TEXT_OPTION("store", "ADDRESS,...", struct store_options, addresses,                           \
                "Member addresses, as HOST:PORT or unix:PATH (env: FERRY_STORE)",                  \
                .environment = "FERRY_STORE"),                                                     \
        TIMEOUT_OPTION("timeout", "TIME", struct store_options, timeout,                           \
                       "How long to retry (default: 5s)"),                                         \
        TEXT_OPTION("tls-cert", "FILE", struct store_options, certificate,                         \
                    "Client certificate; use with --tls-key and --tls-ca"),                        \
        TEXT_OPTION("tls-key", "FILE", struct store_options, key, "Private key for --tls-cert"),   \
        TEXT_OPTION("tls-ca", "FILE", struct store_options, ca,                                    \
                    "CA certificate for verifying the member"),                                    \
        TEXT_OPTION("tls-name", "NAME", struct store_options, tls_name,                            \
                    "Name required in the member's certificate (default: any)",                    \
                    .needs = "tls-ca"),                                                            \
        OPTIONS_FORMAT, {0}

#define STORE_OPTION_PREFIX                                                                        \
    FLAG_OPTION("prefix", struct store_options, prefix, "Select all keys starting with KEY",       \
                .letter = 'p', .excludes = "end")
#define STORE_OPTION_END                                                                           \
    TEXT_OPTION("end", "KEY", struct store_options, end,                                           \
                "Select all keys from the KEY argument up to, but not including, this one")

extern const struct option_spec store_plain_options[];
extern const struct subcommand store_get, store_put, store_del, store_txn_command, store_compact,
    store_watch, store_lease, store_status, store_members, store_move_leader, store_snapshot,
    store_restore_command, store_check;

// Connects, and calls o->use().
int store_use(const struct subcommand *command, void *values, struct error *err);
// Converts a TTL to the store's seconds, rounded up.
static inline uint64_t store_seconds(uint64_t ns)
{
    return ns / NSEC_PER_SEC + (ns % NSEC_PER_SEC > 0);
}
// Like store_admin_error(), for a request that names a revision.
int store_fail_status(enum store_status status, uint64_t oldest, struct error *err);

// Makes an operation on the range that KEY and the options describe. `end` is a buffer of
// STORE_KEY_MAX bytes.
struct store_op store_span_op(enum store_op_kind kind, const struct store_options *o,
                              const char *key, uint8_t *end);
json_t *store_json_key_value(const struct store_key_value *kv);
// Prints the bytes as they are if they are printable, otherwise escaped.
void store_print_bytes(struct store_bytes bytes);
