// cluster.backup
#include <stdio.h>
#include <stdlib.h>

#include "base/cleanup.h"
#include "base/text/base64.h"
#include "cluster/api/methods.h"
#include "cluster/store/client/store_backup.h"

enum { BACKUP_LIMIT = 16 << 20 }; // bytes; several copies of the answer are held in memory

int api_cluster_backup(struct api_call *call)
{
    int r = api_read_hosts(call);
    if (r)
        return r;
    auto_free uint8_t *bytes = malloc(BACKUP_LIMIT);
    FILE *file = bytes ? fmemopen(bytes, BACKUP_LIMIT, "w") : NULL;
    if (!file)
        return error_set(&call->err, ENOMEM, "out of memory");
    r = store_backup_write(call->api->records.local, call->view.revision, file, "backup",
                           &call->err);
    bool is_full = fflush(file) || ferror(file) || ftell(file) >= BACKUP_LIMIT;
    size_t length = (size_t)ftell(file);
    fclose(file);
    if (is_full)
        return error_set(
            &call->err, EFBIG,
            "the backup exceeds %d MiB. Run this on a host instead: ferry cluster backup FILE",
            BACKUP_LIMIT >> 20);
    if (r)
        return r;
    auto_free char *text = malloc(BASE64_SIZE(length) + 1);
    if (text) {
        base64_encode(bytes, length, text);
        call->result = json_pack("{s:s}", "backup", text);
    }
    return call->result ? 0 : error_set(&call->err, ENOMEM, "out of memory");
}
