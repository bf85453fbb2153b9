#include "host/snapshots/snapshot_qcow2.h"

#include <string.h>

#include "base/json_fields.h"
#include "base/log.h"
#include "base/process/janitor.h"
#include "host/disks/qcow2_contents.h"
#include "host/machines/machine_client.h"

static int snapshot_qcow2_call_machine(const struct snapshot_home *home, const char *method,
                                       json_t **result)
{
    struct runtime_dir dir;
    struct error ignored = {0};
    int r = runtime_dir_open(&dir, home->runtime_dir, &ignored);
    if (r)
        return r;
    r = machine_client_call(&dir, home->machine, method, result, &ignored);
    runtime_dir_close(&dir);
    return r;
}

static int snapshot_qcow2_resume(const void *home)
{
    return snapshot_qcow2_call_machine(home, "resume", NULL);
}

// If the pause fails or someone resumes the guest, qcow2_contents_prepare() detects any writes.
int snapshot_qcow2_prepare(const struct snapshot_home *home, const struct disk_config *disk,
                           const char *copy, uint64_t size, struct error *err)
{
    json_auto_t *summary = NULL;
    if (!home->is_running || snapshot_qcow2_call_machine(home, "query", &summary) != 0 ||
        strcmp(json_field_text(summary, "state"), "running") != 0)
        return qcow2_contents_prepare(disk, copy, size, home->is_running, err);
    int janitor = janitor_start(snapshot_qcow2_resume, home);
    snapshot_qcow2_call_machine(home, "pause", NULL);
    const int r = qcow2_contents_prepare(disk, copy, size, true, err);
    if (snapshot_qcow2_resume(home) != 0)
        log_warning(
            "cannot resume '%s' after copying its disk. If the restore fails, run: ferry resume %s",
            home->machine, home->machine);
    janitor_dismiss(&janitor);
    return r;
}
