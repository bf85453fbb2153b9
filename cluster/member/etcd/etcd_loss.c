#include "cluster/member/etcd/etcd_loss.h"

#include <stdio.h>
#include <unistd.h>

#include "base/log.h"
#include "base/retry.h"
#include "cluster/member/etcd/etcd_create.h"

static struct store_bytes loss_key(void)
{
    static const char key[] = "\0lost";
    return (struct store_bytes){(const uint8_t *)key, sizeof(key) - 1};
}

int etcd_loss_note(const struct etcd_file *file, const char *host, struct error *err)
{
    const struct store_compare compares[] = {
        {.target = STORE_VERSION, .relation = STORE_EQUAL, .key = loss_key()},
        {.target = STORE_VALUE,
         .relation = STORE_EQUAL,
         .key = etcd_cluster_key(),
         .value = {file->cluster, sizeof(file->cluster)}},
    };
    const struct store_op put = {.kind = STORE_PUT, .key = loss_key(), .value = store_string(host)};
    const struct store_txn txn = {
        .compares = compares, .compare_count = 2, .then = &put, .then_count = 1};
    bool written;
    return etcd_run_txn(file, &txn, &written, err);
}

void etcd_loss_report(const struct etcd_file *file, const char *host)
{
    struct error err = {0};
    struct retry retry = retry_begin(RETRY_FOREVER, 1000);
    for (bool logged = false; etcd_loss_note(file, host, &err); logged = true) {
        if (!logged)
            log_error(
                "cannot notify the other hosts that etcd lost changes (will keep retrying): %s",
                err.message);
        retry_pause(&retry);
    }
}

bool etcd_loss_find(const struct mvcc *mvcc, char host[NAME_LIMIT + 1])
{
    const struct mvcc_version *note = mvcc_newest(mvcc_find(mvcc, loss_key()));
    if (note)
        snprintf(host, NAME_LIMIT + 1, "%.*s", (int)note->length, (const char *)note->value);
    return note != NULL;
}
