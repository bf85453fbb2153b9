#include "host/guest/live_resize.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/file_symbol.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/units.h"
#include "host/guest/guest_script.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_scope.h"
#include "host/machines/run_record.h"
#include "host/machines/running_machine.h"
#include "vmm/config/machine_size.h"
#include "vmm/host_memory.h"
#include "vmm/sched/cpu_cgroup.h"

FILE_SYMBOL("live_resize_script", "programs/ferry-guest/online.sh");
extern const char live_resize_script[];

enum { FIRST_PAUSE_MS = 2, LONGEST_PAUSE_MS = 100, STATISTICS_MS = 5000 };
enum { ONLINE_PAUSE_MS = 50, SHORTEST_AGENT_MS = 1000 };

// Replaces *status, which may be NULL, with the result of a method that takes no parameters.
static int live_resize_ask(struct control_client *machine, const char *method, json_t **status,
                           struct error *err)
{
    json_decref(*status);
    *status = NULL;
    return control_client_call(machine, method, NULL, NULL, 0, ACCESS_TIMEOUT_MS, status, err);
}

static uint64_t live_resize_actual(const json_t *status, const char *resource)
{
    return json_field_number(json_object_get(status, resource), "actual");
}

// Returns how many bytes the balloon holds.
static uint64_t live_resize_ballooned(const json_t *balloon)
{
    return json_field_number(balloon, "size_bytes") - json_field_number(balloon, "current_bytes");
}

// Returns how many bytes the balloon will hold once all earlier requests have finished.
static uint64_t live_resize_balloon_goal(const json_t *balloon)
{
    return json_field_number(balloon, "queued_bytes")
               ?: json_field_number(balloon, "size_bytes") -
                      json_field_number(balloon, "target_bytes");
}

// ---- planning ----

void live_resize_defer(struct size_change *change, const char *why)
{
    error_set(&change->deferred, EBUSY, "%s", why);
    change->target = 0;
}

static void live_resize_defer_fixed(struct size_change *change, const char *name)
{
    error_set(&change->deferred, ENOTSUP,
              "the machine was started with a fixed size. To enable live resizing from its next "
              "start, use `ferry set %s --resizable`",
              name);
}

static void live_resize_plan_cpus(struct size_change *cpus, const char *name,
                                  const struct boot_size *boot, const json_t *status)
{
    if (!boot->cpus && cpus->wanted != cpus->previous)
        live_resize_defer_fixed(cpus, name);
    else if (boot->cpus && cpus->wanted > boot->max_cpus)
        error_set(&cpus->deferred, ERANGE,
                  "the machine was started with a maximum of %u CPU%s, which --max-cpus can raise",
                  boot->max_cpus, boot->max_cpus == 1 ? "" : "s");
    else if (cpus->wanted > cpus->previous &&
             !json_field_flag(json_object_get(status, "cpus"), "driver"))
        error_set(
            &cpus->deferred, ENODEV,
            "the guest hasn't loaded its ACPI driver. If it's still booting, try again later");
    else if (boot->cpus)
        cpus->target = cpus->wanted;
}

static void live_resize_plan_memory(struct live_resize *resize, const struct guest_hardware *now,
                                    const json_t *status, const json_t *balloon)
{
    struct size_change *memory = &resize->memory;
    const bool has_region = now->boot_size.max_memory > now->boot_size.memory;
    const uint64_t base = has_region ? now->boot_size.memory : now->memory;
    const uint64_t target = base + roundup(MAX(memory->wanted, base) - base, MEMORY_BLOCK_SIZE);
    char size[32];
    if (target > base && !now->boot_size.cpus)
        live_resize_defer_fixed(memory, resize->name);
    else if (target > base && target > now->boot_size.max_memory)
        error_set(&memory->deferred, ERANGE,
                  "the machine was started with a maximum of %s, which --max-memory can raise%s",
                  units_format_size(now->boot_size.max_memory, size, sizeof(size)),
                  has_region ? "" : " unless the machine uses --prealloc or --hugepages");
    else if (target > now->memory && !json_field_flag(json_object_get(status, "memory"), "driver"))
        error_set(
            &memory->deferred, ENODEV,
            "the guest hasn't loaded a virtio-mem driver. If it's still booting, try again later");
    else if (has_region)
        memory->target = target;
    resize->needs_balloon = memory->wanted < base;
    if (memory->target && !resize->needs_balloon)
        memory->wanted = memory->target;
    if (resize->needs_balloon && !json_field_flag(balloon, "driver"))
        error_set(&memory->deferred, ENODEV,
                  "the guest has no balloon driver, so it can't shrink below its boot size of %s",
                  units_format_size(base, size, sizeof(size)));
}

// Whether the change takes more memory from the guest than earlier requests already do. Repeating
// or relaxing an unfinished request can't make things worse.
static bool live_resize_takes_more(const struct size_change *memory, const json_t *balloon)
{
    if (memory->wanted >= memory->previous)
        return false;
    return (memory->target && memory->target < memory->requested) ||
           memory->wanted + live_resize_balloon_goal(balloon) < memory->requested;
}

// Replaces *balloon until it has statistics that the guest sent after `since_ns`. Returns whether
// they arrived in time, or -errno with a message.
static int live_resize_await_statistics(struct control_client *machine, json_t **balloon,
                                        uint64_t since_ns, struct error *err)
{
    struct retry retry = retry_begin(STATISTICS_MS, LONGEST_PAUSE_MS);
    while (!*balloon ||
           json_field_number(*balloon, "statistics_age_ns") > clock_monotonic_ns() - since_ns) {
        if (*balloon && !retry_pause(&retry))
            return false;
        if (live_resize_ask(machine, "balloon", balloon, err))
            return -err->code;
    }
    return true;
}

uint64_t live_resize_read_guest_memory(struct control_client *machine)
{
    json_auto_t *balloon = NULL;
    const int is_fresh =
        live_resize_await_statistics(machine, &balloon, clock_monotonic_ns(), &(struct error){0});
    return is_fresh > 0 ? json_field_number(json_object_get(balloon, "statistics"), "total_bytes")
                        : 0;
}

// Linux gives up memory even if it then has to kill processes, so a mistyped size could crash it.
// Defers such a change, based on statistics that the guest has sent since `since_ns`. Replaces
// *balloon while waiting for them.
static int live_resize_check_available(struct live_resize *resize, struct control_client *machine,
                                       json_t **balloon, uint64_t since_ns, struct error *err)
{
    struct size_change *memory = &resize->memory;
    const int is_fresh = live_resize_await_statistics(machine, balloon, since_ns, err);
    if (!is_fresh)
        live_resize_defer(memory, "the guest didn't report its available memory in time");
    if (is_fresh <= 0)
        return is_fresh;
    const json_t *statistics = json_object_get(*balloon, "statistics");
    const uint64_t available = json_field_number(statistics, "available_bytes");
    // An unfinished shrink may have made progress since `memory->previous` was read.
    const uint64_t current = json_field_number(*balloon, "current_bytes");
    // Without an agent, the blocks that would be unplugged may be offline. The guest's total omits
    // those, but also what its kernel reserved at boot, which can be most of the boot size.
    const uint64_t total = json_field_number(statistics, "total_bytes");
    const uint64_t most = MAX(memory->target, total + memory->boot);
    const uint64_t online = resize->has_agent || !total || !memory->target
                                ? current
                                : MIN(current, most - (most - memory->target) % MEMORY_BLOCK_SIZE);
    // Unplugging memory also frees the kernel's metadata for it.
    const uint64_t metadata =
        memory->target && memory->target < current ? (current - memory->target) / 64 : 0;
    char size[32];
    if (!json_object_get(statistics, "available_bytes") ||
        memory->wanted + available + metadata >= online)
        return 0;
    memory->target = 0;
    error_set(&memory->deferred, ENOSPC,
              "the guest only has %s available, so it could run out of memory. Try a smaller step",
              units_format_size(available, size, sizeof(size)));
    return 0;
}

void live_resize_withdraw(struct size_change *change)
{
    const bool is_on_the_way = change->requested >= MIN(change->previous, change->wanted) &&
                               change->requested <= MAX(change->previous, change->wanted);
    // A rebooting guest seems to be growing until it has plugged its memory again.
    if (change->wanted && !change->target && !is_on_the_way)
        change->target = change->requested =
            MAX(change->previous, MIN(change->wanted, change->requested));
}

static void live_resize_observe(struct size_change *change, const json_t *status, uint64_t size)
{
    change->boot = json_field_number(status, "boot") ?: size;
    change->previous = json_field_number(status, "actual") ?: size;
    change->requested = json_field_number(status, "requested") ?: size;
}

static void live_resize_defer_paused(struct size_change *change)
{
    if (!change->wanted || (change->wanted == change->previous && !change->ballooned) ||
        (change->deferred.code && !change->target))
        return;
    change->target = 0;
    error_set(&change->deferred, EAGAIN, "the machine is paused");
}

int live_resize_plan(struct live_resize *resize, struct control_client *machine, struct error *err)
{
    auto_offer struct machine_offer offer = {0};
    const struct guest_hardware *now = &offer.hardware;
    json_auto_t *summary = NULL, *status = NULL, *balloon = NULL;
    const uint64_t start_ns = clock_monotonic_ns();
    if (running_machine_ask(machine, &offer, err) ||
        live_resize_ask(machine, "query", &summary, err) ||
        (now->boot_size.cpus && live_resize_ask(machine, "resize", &status, err)))
        return -err->code;
    resize->has_agent = guest_program_can_answer(summary);
    resize->has_balloon = now->balloon && resize->memory.wanted;
    if (resize->has_balloon && live_resize_ask(machine, "balloon", &balloon, err))
        return -err->code;
    live_resize_observe(&resize->cpus, json_object_get(status, "cpus"), now->cpus);
    live_resize_observe(&resize->memory, json_object_get(status, "memory"), now->memory);
    resize->memory.ballooned = live_resize_ballooned(balloon);
    if (resize->cpus.wanted)
        live_resize_plan_cpus(&resize->cpus, resize->name, &now->boot_size, status);
    if (resize->memory.wanted)
        live_resize_plan_memory(resize, now, status, balloon);
    resize->is_paused = strcmp(json_field_text(summary, "state"), "paused") == 0;
    if (resize->is_paused) {
        live_resize_defer_paused(&resize->cpus);
        live_resize_defer_paused(&resize->memory);
    } else if (balloon && live_resize_takes_more(&resize->memory, balloon) &&
               live_resize_check_available(resize, machine, &balloon, start_ns, err)) {
        return -err->code;
    }
    live_resize_withdraw(&resize->cpus);
    live_resize_withdraw(&resize->memory);
    return 0;
}

// ---- the guest agent ----

// Returns a connection to the agent once it's running, or NULL. All waits on that connection share
// one limit, which is `deadline_ns` unless that leaves too little time for a single attempt.
static struct guest_client *live_resize_open_agent(const struct live_resize *resize,
                                                   uint64_t deadline_ns)
{
    struct control_client *proxy;
    struct guest_client *agent;
    struct error ignored = {0};
    if (resize->dir ? guest_client_open(&agent, resize->dir, resize->name, &ignored)
                    : resize->connect(resize->opaque, &proxy) ||
                          guest_client_open_proxied(&agent, proxy, &ignored))
        return NULL;
    const uint64_t now = clock_monotonic_ns();
    const uint64_t limit = MAX(deadline_ns, now + SHORTEST_AGENT_MS * NSEC_PER_MSEC);
    const int wait_ms = MIN(clock_poll_ms(limit - now), ACCESS_TIMEOUT_MS);
    guest_client_limit(agent, -1, limit);
    if (guest_client_await_program(agent, wait_ms, &ignored) == 0)
        return agent;
    guest_client_close(agent);
    return NULL;
}

// Brings "cpus" or "memory" online in the guest, and retries until `deadline_ns` while part of
// `size` is missing. The host sends the script because 0.4.0's agent doesn't run it automatically.
// Returns how much is missing, or -1 if the guest didn't report that.
static int64_t live_resize_bring_online(struct live_resize *resize, const char *resource,
                                        uint64_t size, uint64_t deadline_ns)
{
    struct guest_client *agent =
        resize->has_agent ? live_resize_open_agent(resize, deadline_ns) : NULL;
    resize->has_agent = agent;
    if (!agent)
        return -1;
    char text[24];
    snprintf(text, sizeof(text), "%" PRIu64, size);
    const struct guest_variable variables[] = {{"RESOURCE", resource}, {"SIZE", text}, {0}};
    struct retry retry = {.deadline_ns = deadline_ns, .pause_ns = ONLINE_PAUSE_MS * NSEC_PER_MSEC};
    struct guest_script_result result;
    int64_t missing = -1;
    while (!guest_script_query(agent, live_resize_script, variables, &result, &(struct error){0}) &&
           !result.status) {
        const uint64_t claimed = strtoull(result.output, NULL, 10);
        missing = (int64_t)MIN(claimed, size);
        if (!missing || !retry_pause(&retry))
            break;
    }
    guest_client_close(agent);
    return missing;
}

void live_resize_begin(struct live_resize *resize)
{
    resize->retry = retry_begin(resize->timeout_ns / NSEC_PER_MSEC, FIRST_PAUSE_MS);
    resize->retry.longest_pause_ns = LONGEST_PAUSE_MS * NSEC_PER_MSEC;
    const uint64_t share_ns = MIN(resize->timeout_ns / 2, ACCESS_TIMEOUT_MS * NSEC_PER_MSEC);
    if (resize->memory.target > resize->memory.previous)
        live_resize_bring_online(resize, "memory", 0, clock_monotonic_ns() + share_ns);
}

// ---- the request ----

int live_resize_request(struct control_client *machine, uint64_t cpus, uint64_t memory,
                        int timeout_ms, struct error *err)
{
    if (!cpus && !memory)
        return 0;
    auto_config struct machine_config config = {0};
    json_auto_t *record = run_record_read(machine), *status = NULL;
    if ((record && run_record_describe(record, &config, err)) ||
        control_client_call(machine, "resize", NULL, NULL, 0, timeout_ms, &status, err))
        return -err->code;
    const uint64_t plugged = live_resize_actual(status, "memory");
    // Lowering an unfinished request must work even if the host is short of memory.
    const uint64_t requested = json_field_number(json_object_get(status, "memory"), "requested");
    if (memory > plugged && memory >= requested &&
        host_memory_check(&config.tuning, memory - plugged, "the machine needs another", err))
        return -err->code;
    json_t *params = json_pack("{s:o*, s:o*}", "cpus", cpus ? json_integer((json_int_t)cpus) : NULL,
                               "memory", memory ? json_integer((json_int_t)memory) : NULL);
    const int r = control_client_call(machine, "resize", params, NULL, 0, timeout_ms, NULL, err);
    if (!r)
        run_record_note_size(machine, cpus, memory);
    if (r || !cpus || !cpu_cgroup_is_wanted(&config.cpu_time))
        return r;
    // Weights are per vCPU. A guest gains nothing by keeping a vCPU that it was asked to release.
    struct error why = {0};
    if (machine_scope_update_weight(control_client_peer_pid(machine), &config.cpu_time,
                                    (unsigned)MIN(cpus, MACHINE_CPUS_LIMIT), &why))
        log_warning("the machine's CPU weight wasn't adjusted to its new size: %s", why.message);
    return 0;
}

// ---- waiting for the guest ----

// Returns how many bytes the balloon should hold.
static uint64_t live_resize_choose_balloon(const struct live_resize *resize, const json_t *balloon)
{
    const struct size_change *memory = &resize->memory;
    const uint64_t needed = resize->needs_balloon ? memory->boot - memory->wanted : 0;
    const uint64_t asked = live_resize_balloon_goal(balloon);
    // Growth returns the balloon's memory even if the rest is deferred, except in a paused machine.
    if (!memory->deferred.code || (memory->wanted >= memory->previous && !resize->is_paused))
        return needed;
    // Any other deferred change only stops an inflation that would go beyond the wanted size.
    return MIN(json_field_number(balloon, "size_bytes"), memory->requested) < memory->wanted + asked
               ? MIN(asked, live_resize_ballooned(balloon))
               : asked;
}

// Sets the balloon's target, and stores how much it should hold in *bytes.
static int live_resize_set_balloon(const struct live_resize *resize, struct control_client *machine,
                                   uint64_t *bytes, struct error *err)
{
    json_auto_t *balloon = NULL;
    if (live_resize_ask(machine, "balloon", &balloon, err))
        return -err->code;
    *bytes = live_resize_choose_balloon(resize, balloon);
    if (*bytes == live_resize_balloon_goal(balloon))
        return 0;
    // 0.4.0 only understands "size", which is equivalent because its memory is fixed.
    const uint64_t size = json_field_number(balloon, "size_bytes") - *bytes;
    json_t *params =
        json_pack("{s:I, s:I}", "reclaim", (json_int_t)*bytes, "size", (json_int_t)size);
    return control_client_call(machine, "balloon", params, NULL, 0, ACCESS_TIMEOUT_MS, NULL, err);
}

int live_resize_fail_replaced(const struct live_resize *resize, struct error *err)
{
    return error_set(err, ECANCELED,
                     "another request changed the size of '%s' before this one finished. To check "
                     "the result, run: ferry info %s",
                     resize->name, resize->name);
}

// Polls, because the connection belongs to the caller, who may not want events on it.
static int live_resize_await(const struct live_resize *resize, struct control_client *machine,
                             const struct size_change *change, uint64_t *actual, struct error *err)
{
    json_auto_t *status = NULL, *balloon = NULL;
    struct retry retry = resize->retry;
    const char *resource = change == &resize->memory ? "memory" : "cpus";
    bool is_requested = !resize->is_unsent || !change->target, is_waiting;
    uint64_t ballooned = 0;
    *actual = change->previous;
    do {
        if (change->target) {
            if (live_resize_ask(machine, "resize", &status, err))
                return -err->code;
            *actual = live_resize_actual(status, resource);
            if (json_field_number(json_object_get(status, resource), "requested") == change->target)
                is_requested = true;
            else if (is_requested)
                return live_resize_fail_replaced(resize, err);
        }
        // A deferred change waits for unplugging, but not for growth.
        is_waiting = change->target && *actual > change->target;
        // A new size empties the balloon, so the request has to arrive first.
        if (change == &resize->memory && resize->has_balloon && is_requested) {
            if ((!balloon && live_resize_set_balloon(resize, machine, &ballooned, err)) ||
                live_resize_ask(machine, "balloon", &balloon, err))
                return -err->code;
            if (live_resize_balloon_goal(balloon) != ballooned)
                return live_resize_fail_replaced(resize, err);
            *actual = json_field_number(balloon, "current_bytes");
        }
        is_waiting |= !change->deferred.code && change->wanted && *actual != change->wanted;
    } while (is_waiting && retry_pause(&retry));
    return 0;
}

// Returns the outcome for one resource, of which the machine has provided `actual`. Whatever the
// guest agent can't bring online in time doesn't count.
static json_t *live_resize_confirm(struct live_resize *resize, const struct size_change *change,
                                   uint64_t actual)
{
    if (!change->wanted)
        return NULL;
    const char *resource = change == &resize->memory ? "memory" : "cpus";
    // Repeating the current size brings online what an older agent missed after a reboot.
    const bool asks = !change->deferred.code && MIN(actual, change->wanted) >= change->previous;
    const int64_t missing =
        asks ? live_resize_bring_online(resize, resource, actual, resize->retry.deadline_ns) : 0;
    if (missing > 0)
        actual -= (uint64_t)missing;
    return json_pack("{s:I, s:I, s:I, s:b, s:s*, s:o*}", "wanted", (json_int_t)change->wanted,
                     "previous", (json_int_t)(change->previous - change->ballooned), "actual",
                     (json_int_t)actual, "reached", actual == change->wanted, "deferred",
                     change->deferred.code ? change->deferred.message : NULL, "unconfirmed",
                     missing < 0 && actual > MIN(change->boot, change->previous) ? json_true()
                                                                                 : NULL);
}

int live_resize_finish(struct live_resize *resize, struct control_client *machine, json_t **outcome,
                       struct error *err)
{
    uint64_t cpus = 0, memory = 0;
    // The guest gets half of the timeout even if its agent, or a cluster's, was slow to respond.
    resize->retry.deadline_ns =
        MAX(resize->retry.deadline_ns, clock_monotonic_ns() + resize->timeout_ns / 2);
    if (live_resize_await(resize, machine, &resize->memory, &memory, err) ||
        live_resize_await(resize, machine, &resize->cpus, &cpus, err))
        return -err->code;
    json_t *memory_outcome = live_resize_confirm(resize, &resize->memory, memory);
    json_set_change(memory_outcome, "ballooned", resize->needs_balloon);
    *outcome = json_pack("{s:o*, s:o*}", "cpus", live_resize_confirm(resize, &resize->cpus, cpus),
                         "memory", memory_outcome);
    return *outcome ? 0 : error_set(err, ENOMEM, "out of memory");
}
