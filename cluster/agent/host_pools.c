#include "cluster/agent/host_pools.h"

#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/text/text_list.h"
#include "cluster/records/disk_users.h"
#include "cluster/worker/pool_reserve.h"

enum { OUTPUT_LIMIT = 1 << 20 };
#define INTERVAL_NS (60 * NSEC_PER_SEC)
#define RETRY_NS    (10 * NSEC_PER_SEC) // the interval while the status reports a pool
// Longer than the one-minute timeout of the LVM commands (host/pools/pools.c), which gives a more
// specific error.
#define PATIENCE_NS (90 * NSEC_PER_SEC)

// Rounds down to 1 % of the pool's size, because each change of the facts is a write to the store.
static json_int_t rounded(json_int_t free, json_int_t size)
{
    json_int_t step = size / 100;
    return step ? free / step * step : free;
}

static void host_pools_take_line(json_t *space, json_t *old_copies, const char *text)
{
    json_auto_t *line = json_loads(text, 0, NULL);
    const char *name = json_string_value(json_object_get(line, "name"));
    json_object_update(old_copies, json_object_get(line, "old_copies"));
    if (name)
        json_object_set(space, name, line);
}

// Old copies count as free space. Returns whether some have to go, because the pool is nearly full.
static bool host_pools_count_copies(json_t *line, uint64_t old_bytes)
{
    const uint64_t size = json_field_number(line, "size"), free = json_field_number(line, "free");
    if (!json_object_get(line, "free"))
        return false;
    json_object_set_new(line, "free",
                        json_integer(rounded((json_int_t)(free + old_bytes), (json_int_t)size)));
    return old_bytes && free < pool_reserve_of(size);
}

// Reads all lines that the process has written so far.
static void host_pools_take_output(struct host_pools *pools, const json_t *facts)
{
    json_t *space = json_object(), *pool;
    json_auto_t *old_copies = json_object();
    char *text = NULL, *rest, *line;
    bool has_lost_disks = false;
    size_t i;
    if (bounded_read(pools->process.output, OUTPUT_LIMIT, &text, NULL) == 0)
        for (rest = text; (line = strsep(&rest, "\n"));)
            host_pools_take_line(space, old_copies, line);
    free(text);
    json_array_foreach (json_object_get(facts, "pools"), i, pool) {
        const char *name = json_field_text(pool, "name");
        json_t *measured = json_object_get(space, name);
        has_lost_disks |= json_object_get(measured, "lost_disk") != NULL;
        pools->is_short |= host_pools_count_copies(measured, json_field_number(old_copies, name));
        if (!measured)
            json_object_set_new(space, name, json_pack("{s:s}", "error", "it isn't responding"));
    }
    json_decref(pools->space);
    pools->space = space;
    char failed[RECORD_TEXT_SIZE];
    json_auto_t *measured = host_pools_add(pools, facts);
    host_pools_list_failed(measured, failed);
    pools->has_failed = failed[0];
    pools->has_lost_disks = has_lost_disks;
}

void host_pools_poll(struct host_pools *pools, const struct record_view *view, const json_t *facts)
{
    struct error err = {0};
    uint64_t now = clock_boottime_ns();
    if (pools->process.pid) {
        bool exited = waitpid(pools->process.pid, NULL, WNOHANG) == pools->process.pid;
        if (!exited && now - pools->started_at <= PATIENCE_NS)
            return;
        const size_t count = json_array_size(json_object_get(facts, "pools"));
        host_pools_take_output(pools, facts);
        if (exited)
            worker_close(&pools->process);
        else if (pools->has_failed && now - pools->started_at > count * PATIENCE_NS)
            kill(pools->process.pid, SIGKILL); // only a new worker would notice a remount
        return;
    }
    const uint64_t interval = pools->has_failed || pools->has_lost_disks ? RETRY_NS : INTERVAL_NS;
    if (!json_array_size(json_object_get(facts, "pools")) ||
        (pools->started_at && !pools->is_stale && now - pools->started_at < interval))
        return;
    // An estimate is enough, so other users of the old copies needn't be known.
    json_auto_t *request = disk_users_describe(view, pools->host, facts, "");
    json_object_update_new(request,
                           json_pack("{s:s, s:s}", "host", pools->host, "action", "measure"));
    pools->started_at = now;
    pools->is_stale = false;
    if (worker_start(&pools->process, "space", request, &err))
        log_warning("cannot check free space in the pools: %s", err.message);
}

json_t *host_pools_add(const struct host_pools *pools, const json_t *facts)
{
    json_t *whole = facts ? json_deep_copy(facts) : json_object(), *pool;
    size_t i;
    json_array_foreach (json_object_get(whole, "pools"), i, pool) {
        json_object_update(pool, json_object_get(pools->space, json_field_text(pool, "name")));
    }
    return whole;
}

void host_pools_list_failed(const json_t *facts, char names[RECORD_TEXT_SIZE])
{
    const json_t *pool;
    size_t i;
    names[0] = 0;
    json_array_foreach (json_object_get(facts, "pools"), i, pool) {
        const char *name = json_field_text(pool, "name");
        const bool is_full = json_field_number(pool, "size") && !json_field_number(pool, "free");
        if (is_full || json_object_get(pool, "error"))
            text_list_add(names, RECORD_TEXT_SIZE, " ", "%s", name);
    }
}

void host_pools_close(struct host_pools *pools)
{
    if (pools->process.pid) {
        kill(pools->process.pid, SIGKILL);
        waitpid(pools->process.pid, NULL, WNOHANG);
        worker_close(&pools->process);
    }
    json_decref(pools->space);
    *pools = (struct host_pools){0};
}
