// Translates the store's transactions and results to etcd's JSON and back. Keys in etcd are those
// of the store behind a prefix.
#pragma once

#include <jansson.h>

#include "cluster/store/state/store.h"

// Each transaction that writes also writes this key, and the others read it. So its last change is
// the last revision of the whole prefix, although etcd's revisions also count the changes of
// others. Its value is a random number, the tag. If etcd is restored from a backup, other changes
// get the same revisions again, but other tags.
#define ETCD_CHANGE_KEY "\0change"

struct store_bytes etcd_change_key(void);

// Encodes a key, or the first key after a range, in base64. NULL without memory.
json_t *etcd_encode_bytes(const char *prefix, struct store_bytes bytes);
json_t *etcd_prefix_end(const char *prefix);
// Returns the request for "kv/range" that reads the last change. NULL without memory.
json_t *etcd_change_request(const char *prefix);

// Returns NULL without memory. The transaction has passed store_txn_check(). `tag` is a new random
// number.
json_t *etcd_txn_request(const char *prefix, const struct store_txn *txn, uint64_t tag);
// Decodes one key and value. Its bytes point into `buffer`, which must be freed. Returns -EBADMSG
// if the key isn't one of the store's.
int etcd_key_value(const char *prefix, const json_t *object, struct store_key_value *kv,
                   uint8_t **buffer);
// Encodes the answer for the client that sent `txn`, as the store itself does. Returns -EBADMSG if
// it doesn't fit.
int etcd_txn_answer(const char *prefix, const struct store_txn *txn, const json_t *answer,
                    struct byte_writer *w);
