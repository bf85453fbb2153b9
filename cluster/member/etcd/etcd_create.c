#include "cluster/member/etcd/etcd_create.h"

#include <errno.h>
#include <string.h>

#include "base/clock.h"
#include "base/ids.h"
#include "cluster/member/etcd/etcd_file.h"
#include "cluster/store/etcd/etcd_txn.h"

enum { KEYS_AT_ONCE = 100, BYTES_AT_ONCE = 256 << 10 };
#define WRITE_NS (10 * NSEC_PER_SEC)

struct store_bytes etcd_cluster_key(void)
{
    static const char key[] = "\0cluster";
    return (struct store_bytes){(const uint8_t *)key, sizeof(key) - 1};
}

// A call whose result is awaited on a loop of its own.
struct awaited {
    struct etcd *etcd;
    json_t *answer;
    struct error *err;
};

static void etcd_create_take_answer(void *context, const struct etcd_result *result)
{
    struct awaited *awaited = context;
    if (result->outcome == ETCD_DONE)
        awaited->answer = json_deep_copy(result->answer);
    else
        error_set(awaited->err, EAGAIN, "cannot use etcd: %s", result->message);
    etcd_close(awaited->etcd);
}

int etcd_run_txn(const struct etcd_file *file, const struct store_txn *txn, bool *succeeded,
                 struct error *err)
{
    struct awaited awaited = {.err = err};
    uv_loop_t loop;
    uint64_t tag;
    *err = (struct error){0};
    if (random_bytes(&tag, sizeof(tag)))
        return error_set(err, EIO, "getrandom() failed");
    int r = uv_loop_init(&loop);
    if (r)
        return error_set(err, -r, "cannot set up the event loop: %s", uv_strerror(r));
    r = etcd_open(&awaited.etcd, &loop, &file->options, err);
    if (!r && etcd_call(awaited.etcd, "kv/txn", etcd_txn_request(file->prefix, txn, tag), WRITE_NS,
                        etcd_create_take_answer, &awaited)) {
        r = error_set(err, ENOMEM, "out of memory");
        etcd_close(awaited.etcd);
    }
    uv_run(&loop, UV_RUN_DEFAULT);
    etcd_free(awaited.etcd);
    uv_loop_close(&loop);
    *succeeded = json_is_true(json_object_get(awaited.answer, "succeeded"));
    json_decref(awaited.answer);
    return r ? r : -err->code;
}

static int refuse_prefix(const struct etcd_file *file, struct error *err)
{
    return error_set(err, EEXIST,
                     "etcd prefix '%s' already contains data. Choose another prefix, or join the "
                     "existing cluster (run `ferry cluster token` on one of its hosts). If no "
                     "cluster uses the data, you can delete it: etcdctl del --prefix %s",
                     file->prefix, file->prefix);
}

static int etcd_create_write_all(const struct etcd_file *file, const struct state_machine *machine,
                                 struct error *err)
{
    struct store_op ops[KEYS_AT_ONCE + 1];
    // Fails if the prefix is in use. Only the first transaction checks this, because every
    // transaction writes the change key.
    const struct store_compare none = {
        .target = STORE_VERSION, .relation = STORE_EQUAL, .key = etcd_change_key()};
    struct mvcc_key *key =
        mvcc_lower_bound(&machine->mvcc, (struct store_bytes){(const uint8_t *)"", 0});
    bool first = true, last = false, succeeded;
    int r = 0;
    while (!r && !last) {
        size_t count = 0, bytes = 0;
        for (; key && count < KEYS_AT_ONCE && bytes < BYTES_AT_ONCE; key = mvcc_following(key)) {
            const struct mvcc_version *version = mvcc_newest(key);
            if (!version)
                continue;
            ops[count++] =
                (struct store_op){.kind = STORE_PUT, .key = key->key, .value = mvcc_value(version)};
            bytes += key->key.length + version->length;
        }
        last = !key;
        if (last)
            ops[count++] = (struct store_op){.kind = STORE_PUT,
                                             .key = etcd_cluster_key(),
                                             .value = {file->cluster, sizeof(file->cluster)}};
        const struct store_txn txn = {
            .compares = &none, .compare_count = first, .then = ops, .then_count = count};
        r = etcd_run_txn(file, &txn, &succeeded, err);
        if (!r && !succeeded)
            r = refuse_prefix(file, err);
        first = false;
    }
    return r;
}

int etcd_create(const char *directory, const json_t *etcd, const uint8_t cluster[16], uint64_t id,
                const struct state_machine *machine, struct error *err)
{
    struct etcd_file file;
    int r = etcd_file_take(&file, etcd, directory, err);
    memcpy(file.cluster, cluster, sizeof(file.cluster));
    file.id = id;
    if (!r)
        r = etcd_create_write_all(&file, machine, err);
    if (!r)
        r = etcd_file_save(&file, directory, err);
    etcd_file_free(&file);
    return r;
}
