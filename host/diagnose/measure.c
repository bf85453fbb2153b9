#include "host/diagnose/measure.h"

#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/json_fields.h"
#include "host/diagnose/why.h"
#include "host/machines/machine_client.h"
#include "host/machines/run_record.h"
#include "host/machines/running_disks.h"
#include "host/machines/running_machine.h"
#include "host/networks/host_links.h"
#include "host/networks/network_check.h"

// A machine that doesn't answer in this time is left out, unless it is the machine being examined.
enum { ANSWER_MS = 2000 };

// Returns how often the process had to wait for a page from a disk (proc(5), majflt).
static json_int_t major_faults(pid_t pid)
{
    char line[512];
    unsigned long faults = 0;
    bounded_read_file(line, sizeof(line), "/proc/%d/stat", (int)pid);
    const char *rest = strrchr(line, ')');
    if (!rest || sscanf(rest, ") %*c %*d %*d %*d %*d %*d %*u %*u %*u %lu", &faults) != 1)
        faults = 0;
    return (json_int_t)faults;
}

static json_t *why_measure_host(void)
{
    enum { USER, NICE, SYSTEM, IDLE, IOWAIT, IRQ, SOFTIRQ, STEAL, FIELDS };
    unsigned long long ticks[FIELDS] = {0};
    char line[256];
    bounded_read_file(line, sizeof(line), "/proc/stat");
    if (sscanf(line, "cpu %llu %llu %llu %llu %llu %llu %llu %llu", &ticks[USER], &ticks[NICE],
               &ticks[SYSTEM], &ticks[IDLE], &ticks[IOWAIT], &ticks[IRQ], &ticks[SOFTIRQ],
               &ticks[STEAL]) != FIELDS)
        ticks[USER] = 0;
    json_int_t tick = (json_int_t)NSEC_PER_SEC / sysconf(_SC_CLK_TCK);
    json_int_t busy =
        (json_int_t)(ticks[USER] + ticks[NICE] + ticks[SYSTEM] + ticks[IRQ] + ticks[SOFTIRQ]);
    return json_pack("{s:I, s:I, s:I}", "cpus", (json_int_t)sysconf(_SC_NPROCESSORS_ONLN),
                     "busy_ns", busy * tick, "steal_ns", (json_int_t)ticks[STEAL] * tick);
}

static int why_measure_machine(const struct runtime_dir *dir, const char *name, json_t *machines,
                               struct error *err)
{
    struct control_client *client;
    json_t *stats = NULL, *balloon = NULL, *query = NULL;
    int r = machine_client_connect(dir, name, ANSWER_MS, &client, err);
    if (r)
        return r;
    r = control_client_call(client, "stats", NULL, NULL, 0, ANSWER_MS, &stats, err);
    // The guest sends new statistics when it is asked for them.
    if (!r && json_object_get(stats, "balloon") &&
        control_client_call(client, "balloon", NULL, NULL, 0, ANSWER_MS, &balloon, err) == 0)
        json_object_set_new(stats, "balloon", balloon);
    json_object_del(stats, "title");
    if (!r && running_machine_query(client, name, ANSWER_MS, &query, err) == 0)
        json_object_set(stats, "title", json_object_get(json_object_get(query, "lease"), "name"));
    if (!r) {
        json_object_set_new(stats, "major_faults",
                            json_integer(major_faults(control_client_peer_pid(client))));
        json_object_del(stats, "deleted_disks");
        json_object_set_new(stats, "deleted_disks", running_disks_list_deleted(client));
        json_object_set_new(machines, name, stats);
    }
    json_decref(query);
    control_client_close(client);
    return r;
}

struct visit {
    const struct runtime_dir *dir;
    const char *name; // the machine being examined, which is already measured
    json_t *machines;
};

static int why_visit_machine(const char *name, bool alive, void *opaque)
{
    const struct visit *visit = opaque;
    struct error ignored = {0};
    if (alive && strcmp(name, visit->name) != 0)
        why_measure_machine(visit->dir, name, visit->machines, &ignored);
    return 0;
}

static json_t *why_measure(const struct runtime_dir *dir, const char *name, bool is_alone,
                           struct error *err)
{
    struct visit visit = {dir, name, json_object()};
    json_t *measurement = json_pack("{s:I, s:o, s:o}", "time_ns", (json_int_t)clock_monotonic_ns(),
                                    "host", why_measure_host(), "machines", visit.machines);
    if (why_measure_machine(dir, name, visit.machines, err) == 0 &&
        (is_alone || runtime_dir_list(dir, why_visit_machine, &visit, err) == 0))
        return measurement;
    json_decref(measurement);
    return NULL;
}

// Adds how the previous run ended. That doesn't slow the machine down, so it comes last.
static void why_add_previous_run(const struct runtime_dir *dir, const char *name,
                                 const json_t *measurement, json_t *findings)
{
    json_auto_t *end = runtime_dir_read_previous_end(dir, name);
    if (!end)
        return;
    const json_t *stats = json_object_get(json_object_get(measurement, "machines"), name);
    const char *title = json_field_text(stats, "title"), *time = json_field_text(end, "ended");
    const char *death = json_field_text(end, "death");
    json_t *text = *death ? json_sprintf("On the previous run, the machine's process %s.", death)
                          : json_sprintf("The previous run ended%s%s: %s.", *time ? " at " : "",
                                         time, json_field_text(end, "reason"));
    json_t *action =
        json_sprintf("ferry logs --previous %s (add --vmm for the VMM log)", *title ? title : name);
    json_array_append_new(findings, json_pack("{s:s, s:f, s:o, s:o}", "kind", "previous-run",
                                              "weight", 0.0, "text", text, "action", action));
}

// Adds a finding, as in network_check.h, for each macvtap whose parent interface has no link.
static void why_check_macvtaps(const struct runtime_dir *dir, const char *name, json_t *differences)
{
    auto_config struct machine_config running = {0};
    run_record_describe_running(dir, name, &running);
    for (const struct net_config *nic = running.nets; nic < running.nets + running.net_count;
         nic++) {
        auto_host_links struct host_links host = {0};
        if (nic->kind != NET_MACVTAP || host_links_read(&host, &(struct error){0}))
            continue;
        const struct host_link *link = host_links_find(&host, nic->interface);
        if (!link || link->has_carrier)
            continue;
        json_array_append_new(
            differences, json_pack("{s:o, s:s, s:o, s:b}", "network",
                                   json_sprintf("macvtap=%s", link->name), "text",
                                   link->is_up ? "the host's interface has no carrier"
                                               : "the host's interface is down",
                                   "action",
                                   link->is_up ? json_string("check the cable and the switch port")
                                               : json_sprintf("ip link set %s up", link->name),
                                   "fault", true));
    }
}

json_t *why_examine(const struct runtime_dir *dir, const char *name, uint64_t interval_ns,
                    struct error *err)
{
    const bool is_glance = interval_ns <= WHY_GLANCE_NS;
    json_auto_t *after = NULL, *before = why_measure(dir, name, is_glance, err);
    json_t *answer = NULL;
    if (before) {
        clock_sleep_ns(interval_ns);
        after = why_measure(dir, name, is_glance, err);
    }
    if (after && !is_glance) {
        json_t *differences = json_array();
        network_check_all(name, differences);
        why_check_macvtaps(dir, name, differences);
        json_object_set_new(json_object_get(json_object_get(after, "machines"), name), "networks",
                            differences);
    }
    if (after)
        answer = json_pack("{s:s, s:f, s:o}", "name", name, "seconds", (double)interval_ns / 1e9,
                           "findings", why_analyse(name, before, after));
    if (answer)
        why_add_previous_run(dir, name, after, json_object_get(answer, "findings"));
    return answer;
}
