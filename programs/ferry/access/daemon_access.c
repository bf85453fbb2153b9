#include "programs/ferry/access/daemon_access.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/retry.h"
#include "cluster/api/methods.h"
#include "cluster/api/streams/daemon_client.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/text/output.h"

enum { HINT_TIMEOUT_MS = 1000 };
// While daemon_await() waits, it soon moves on from an unresponsive host to the next one.
enum { CALL_TIMEOUT_MAX_MS = 10000, CALL_TIMEOUT_MIN_MS = 1000, POLL_MS = 100 };
enum { REFUSED_POLL_MS = 200, REFUSAL_SECONDS = 10 }; // after ferryd has refused to wait

// An ordinary user's runtime directory differs from root's, so root's ferryd isn't visible in it.
static bool is_roots(const char *runtime_dir)
{
    const char *chosen = getenv("FERRY_RUNTIME_DIR");
    return geteuid() != 0 && !runtime_dir && !(chosen && *chosen) &&
           access(RUNTIME_DIR_OF_ROOT, F_OK) == 0;
}

static int daemon_access_connect_here(const char *runtime_dir, int timeout_ms,
                                      struct control_client **client, struct error *err)
{
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    r = daemon_client_connect(&dir, timeout_ms, client, err);
    if ((r == -ENOENT || r == -ECONNREFUSED) && is_roots(runtime_dir))
        error_set(err, EACCES,
                  "only root can access ferryd on this host. Use sudo, or a client certificate "
                  "(see `ferry cluster client-certificate`)");
    runtime_dir_close(&dir);
    return r;
}

// A refusal is not an error: then the caller polls.
static int daemon_access_await_change(struct control_client *client, struct daemon_repeat *repeat,
                                      int timeout_ms, struct error *err)
{
    json_auto_t *result = NULL;
    int r = control_client_call(client, "event.wait",
                                json_pack("{s:I}", "changed", (json_int_t)repeat->changed), NULL, 0,
                                timeout_ms, &result, err);
    repeat->changed = output_number_of(result, "changed");
    if (r && r != -EREMOTEIO)
        return r;
    if (r)
        repeat->polls_until = clock_monotonic_ns() + REFUSAL_SECONDS * NSEC_PER_SEC;
    *err = (struct error){0};
    return 0;
}

int daemon_call_again(const struct common_options *common, struct daemon_repeat *repeat,
                      int timeout_ms, const char *method, json_t *params, json_t **result,
                      struct error *err)
{
    const uint64_t now = clock_monotonic_ns();
    struct control_client *client = NULL;
    struct cluster_access access = {0};
    bool elsewhere = cluster_access_is_elsewhere(common);
    int r = 0;
    if (now < repeat->next_ns)
        clock_sleep_ns(repeat->next_ns - now);
    if (elsewhere) {
        r = cluster_access_open(&access, common, err);
        access.first = repeat->first;
        if (!r)
            r = cluster_access_control(&access, &client, timeout_ms, err);
    } else {
        r = daemon_access_connect_here(common->runtime_dir, timeout_ms, &client, err);
    }
    if (!r && repeat->awaits_change && now >= repeat->polls_until)
        r = daemon_access_await_change(client, repeat, timeout_ms, err);
    if (r)
        json_decref(params);
    else
        r = control_client_call(client, method, params, NULL, 0, timeout_ms, result, err);
    if (r && client && r != -EREMOTEIO && !elsewhere)
        error_prefix(err, "ferryd");
    control_client_close(client);
    cluster_access_close(&access);
    repeat->first += r && r != -EREMOTEIO;
    repeat->next_ns =
        clock_monotonic_ns() +
        (repeat->awaits_change && now < repeat->polls_until ? REFUSED_POLL_MS : POLL_MS) *
            NSEC_PER_MSEC;
    return r;
}

int daemon_call(const struct common_options *common, const char *method, json_t *params,
                json_t **result, struct error *err)
{
    return daemon_call_for(common, DAEMON_CALL_MS, method, params, result, err);
}

int daemon_call_for(const struct common_options *common, int timeout_ms, const char *method,
                    json_t *params, json_t **result, struct error *err)
{
    return daemon_call_again(common, &(struct daemon_repeat){0}, timeout_ms, method, params, result,
                             err);
}

int daemon_call_patiently(const struct common_options *common, const char *method, json_t *params,
                          json_t **result, struct error *err)
{
    enum { CALL_MS = 600000, LIMIT_MS = 3600000, LONGEST_PAUSE_MS = 20000 };
    json_auto_t *owned = params;
    struct retry retry = retry_begin(LIMIT_MS, POLL_MS);
    retry.longest_pause_ns = LONGEST_PAUSE_MS * NSEC_PER_MSEC;
    for (bool is_first = true;; is_first = false) {
        *err = (struct error){0};
        int r = daemon_call_for(common, CALL_MS, method, json_incref(owned), result, err);
        if (!r || !error_is(err, "busy"))
            return r;
        if (is_first)
            fprintf(stderr, "waiting: %s\n", err->message);
        if (!retry_pause(&retry))
            return r;
    }
}

int daemon_visit_pages(const struct common_options *common, const char *method, json_t *params,
                       void (*take)(void *opaque, json_t *page), void *opaque, struct error *err)
{
    int r = 0;
    for (bool more = true; more;) {
        json_auto_t *page = NULL;
        r = daemon_call(common, method, json_incref(params), &page, err);
        if (r)
            break;
        json_t *last = json_object_get(page, "last"), *announced = json_object_get(page, "more");
        more = announced ? json_is_true(announced) : output_text(last)[0] != 0;
        json_object_set(params, "after", last);
        take(opaque, page);
    }
    json_decref(params);
    return r;
}

struct joined_pages {
    const char *list;
    json_t *all;
};

static void daemon_join_page(void *opaque, json_t *page)
{
    struct joined_pages *pages = opaque;
    if (pages->all)
        json_array_extend(json_object_get(pages->all, pages->list),
                          json_object_get(page, pages->list));
    else
        pages->all = json_incref(page);
}

json_t *daemon_read_pages(const struct common_options *common, const char *method, json_t *params,
                          const char *list, struct error *err)
{
    struct joined_pages pages = {.list = list};
    if (daemon_visit_pages(common, method, params, daemon_join_page, &pages, err) == 0)
        return pages.all;
    json_decref(pages.all);
    return NULL;
}

json_t *daemon_call_briefly(const struct common_options *common, const char *method)
{
    struct error ignored = {0};
    json_t *result = NULL;
    daemon_call_for(common, HINT_TIMEOUT_MS, method, NULL, &result, &ignored);
    return result;
}

// The timeout of one call: the time that is left, but at least enough for an answer.
static int timeout_of(uint64_t left)
{
    uint64_t ms = left / NSEC_PER_MSEC;
    return ms > CALL_TIMEOUT_MAX_MS   ? CALL_TIMEOUT_MAX_MS
           : ms < CALL_TIMEOUT_MIN_MS ? CALL_TIMEOUT_MIN_MS
                                      : (int)ms;
}

// Reports a timeout. The last answer explains more than the error of a later call without an
// answer, so the message starts with it.
static int report_timeout(const struct error *seen, struct error *err)
{
    struct error now = *err;
    if (seen->code && strcmp(seen->message, now.message) != 0)
        return error_set(err, ETIMEDOUT, "%s (then: %s)", seen->message, now.message);
    return error_set(err, ETIMEDOUT, "%s", now.message);
}

int daemon_await(const struct common_options *common, uint64_t timeout_ns, const char *method,
                 json_t *params,
                 int (*check)(void *opaque, const json_t *result, struct error *err), void *opaque,
                 struct error *err)
{
    uint64_t now = clock_monotonic_ns(), wait = timeout_ns ? timeout_ns : 60 * NSEC_PER_SEC;
    uint64_t limit = wait > UINT64_MAX - now ? UINT64_MAX : now + wait;
    struct error seen = {0};
    struct daemon_repeat repeat = {0};
    int r;
    do {
        json_auto_t *result = NULL;
        *err = (struct error){0};
        r = daemon_call_again(common, &repeat, timeout_of(limit - now), method, json_incref(params),
                              &result, err);
        if (r && r != -EREMOTEIO) {
            r = DAEMON_POLL;
        } else {
            r = check(opaque, r ? NULL : result, err);
            seen = *err;
        }
        now = clock_monotonic_ns();
        // Near the limit, ferryd could wait for too long.
        repeat.awaits_change =
            r == 1 && result && now + 2 * API_EVENT_WAIT_MS * NSEC_PER_MSEC < limit;
    } while (r > 0 && now + POLL_MS * NSEC_PER_MSEC < limit);
    json_decref(params);
    return r > 0 ? report_timeout(&seen, err) : r;
}

int daemon_has_machine(const struct common_options *common, const char *name, bool is_hint,
                       struct error *err)
{
    // Answers of a cluster that doesn't have the machine, or isn't set up yet.
    static const char *const negative[] = {"not-found", "invalid-params", "wrong-state"};
    int r = daemon_call_for(common, is_hint ? HINT_TIMEOUT_MS : DAEMON_CALL_MS, "vm.show",
                            json_pack("{s:s}", "name", name), NULL, err);
    for (size_t i = 0; i < sizeof(negative) / sizeof(negative[0]); i++)
        if (r && error_is(err, negative[i]))
            return 0;
    return r ? r : 1;
}

const char *daemon_name_of(const json_t *answer, const json_t *machine, char out[DAEMON_NAME_SIZE])
{
    const char *name = output_text_of(machine, "name"), *tenant = output_text_of(machine, "tenant");
    bool own = strcmp(tenant, output_text_of(answer, "tenant")) == 0;
    snprintf(out, DAEMON_NAME_SIZE, "%s%s%s", own ? "" : tenant, own ? "" : "/", name);
    return out;
}

int daemon_open_stream(const struct common_options *common, const json_t *machine, json_t *question,
                       int *fd, struct error *err)
{
    struct control_client *client = NULL;
    int r = daemon_access_connect_here(common->runtime_dir, DAEMON_CALL_MS, &client, err);
    if (!r)
        r = daemon_client_open_stream(client, output_text_of(machine, "host"),
                                      output_text_of(machine, "address"), question, fd, err);
    control_client_close(client);
    return r;
}
