#include "programs/ferry/report/run_report.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/whole_file.h"
#include "base/json_fields.h"
#include "base/text/utc.h"
#include "host/machines/machine_client.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/report/conditions.h"

enum {
    REPORT_FORMAT = 1,
    FIRST_INTERVAL_MS = 250,
    SAMPLES_LIMIT = 2048,
    EVENTS_LIMIT = 1024,
    EVENT_SIZE_LIMIT = 4096
};

// ---- counters ----

// Adds the number `from[member]` to a counter. A lying machine can only make the sum wrap.
static void report_count(json_t *counters, const char *counter, const json_t *from,
                         const char *member)
{
    uint64_t sum = json_field_number(counters, counter) + json_field_number(from, member);
    if (json_object_get(from, member))
        json_object_set_new(counters, counter, json_integer((json_int_t)(sum & INT64_MAX)));
}

static void report_count_disk(json_t *counters, const json_t *disk)
{
    static const char *const kinds[] = {"disk_reads", "disk_writes", "disk_flushes"};
    for (size_t i = 0; i < sizeof(kinds) / sizeof(kinds[0]); i++) {
        const json_t *kind =
            json_object_get(json_object_get(disk, "latency"), kinds[i] + strlen("disk_"));
        report_count(counters, kinds[i], kind, "count");
        report_count(counters, "disk_wait_ns", kind, "total_ns");
        report_count(counters, "disk_bytes", kind, "bytes");
        if (strcmp(kinds[i], "disk_reads") == 0)
            report_count(counters, "disk_read_bytes", kind, "bytes");
    }
    report_count(counters, "disk_errors", disk, "errors");
}

// The queues are pairs for receiving and sending. A single one at the end is the control queue.
static void report_count_nic(json_t *counters, const json_t *nic)
{
    const json_t *queues = json_object_get(nic, "queues");
    for (size_t i = 0; i + 1 < json_array_size(queues); i += 2) {
        report_count(counters, "net_received_bytes", json_array_get(queues, i), "bytes");
        report_count(counters, "net_sent_bytes", json_array_get(queues, i + 1), "bytes");
    }
    report_count(counters, "net_drops", json_object_get(nic, "drops"), "received");
    report_count(counters, "net_drops", json_object_get(nic, "drops"), "sent");
}

static json_t *report_difference(uint64_t after, uint64_t before)
{
    return json_integer(after > before ? (json_int_t)(after - before) : 0);
}

// Returns the sums over all vCPUs and devices, minus those of `zero`, as a new object.
static json_t *report_counters(const json_t *stats, const json_t *zero)
{
    const json_t *process = json_object_get(stats, "process"), *each;
    json_t *counters = json_object();
    const char *key;
    size_t i;
    json_array_foreach (json_object_get(stats, "vcpus"), i, each) {
        report_count(counters, "vcpu_ns", each, "cpu_ns");
        report_count(counters, "steal_ns", each, "run_delay_ns");
        report_count(counters, "steal_ns", each, "ferry_steal_ns");
        report_count(counters, "kvm_exits", each, "kvm_exits");
        report_count(counters, "userspace_exits", each, "exits_total");
    }
    if (process)
        json_object_set_new(counters, "ferry_ns",
                            report_difference(json_field_number(process, "cpu_ns"),
                                              json_field_number(counters, "vcpu_ns")));
    report_count(counters, "page_faults", process, "page_faults");
    report_count(counters, "storage_read_bytes", process, "storage_read_bytes");
    report_count(counters, "migrations", process, "migrations");
    json_array_foreach (json_object_get(stats, "devices"), i, each) {
        if (json_object_get(each, "latency"))
            report_count_disk(counters, each);
        else if (json_object_get(each, "drops"))
            report_count_nic(counters, each);
    }
    json_object_foreach (counters, key, each)
        json_object_set_new(
            counters, key,
            report_difference(json_field_number(counters, key), json_field_number(zero, key)));
    return counters;
}

// ---- samples and events ----

// `us` counts microseconds since 1970.
static json_t *report_date(uint64_t us)
{
    char text[40];
    utc_format(us / 1000000, "%Y-%m-%dT%H:%M:%S", text, sizeof(text));
    return json_sprintf("%s.%06uZ", text, (unsigned)(us % 1000000));
}

static double report_elapsed_s(const struct run_report *report)
{
    return (double)(clock_monotonic_ns() - report->begin_ns) / 1e9;
}

void run_report_begin(struct run_report *report, json_t *stats)
{
    report->zero = stats ? report_counters(stats, NULL) : NULL;
    report->begin_ns = clock_monotonic_ns();
    run_report_set(report, "started", report_date(clock_realtime_ns() / NSEC_PER_USEC));
    run_report_add_sample(report, stats);
}

// Counters are cumulative, so dropping each second sample only lowers the resolution.
static void report_thin_samples(struct run_report *report)
{
    for (size_t i = 1; i < json_array_size(report->samples); i++)
        json_array_remove(report->samples, i);
    report->interval_ns *= 2;
}

void run_report_add_sample(struct run_report *report, json_t *stats)
{
    if (!json_is_object(stats))
        return;
    uint64_t now_us = clock_realtime_ns() / NSEC_PER_USEC;
    // The machine may have started, and even stopped, long before the report.
    if (!report->zero && json_object_get(stats, "uptime_ns")) {
        const uint64_t uptime = json_field_number(stats, "uptime_ns");
        now_us = json_field_number(stats, "time_us");
        report->begin_ns = clock_monotonic_ns() - uptime;
        run_report_set(report, "started", report_date(now_us - uptime / NSEC_PER_USEC));
    }
    json_t *sample =
        json_pack("{s:o, s:f}", "time", report_date(now_us), "elapsed_s", report_elapsed_s(report));
    json_object_update_new(sample, report_counters(stats, report->zero));
    json_object_set_new(sample, "host", conditions_of_load());
    if (json_array_size(report->samples) >= SAMPLES_LIMIT)
        report_thin_samples(report);
    json_array_append_new(report->samples, sample);
    json_decref(report->stats);
    report->stats = json_incref(stats);
}

void run_report_add_event(struct run_report *report, const json_t *event)
{
    if (event && json_array_size(report->events) < EVENTS_LIMIT &&
        json_dumpb(event, NULL, 0, JSON_COMPACT) < EVENT_SIZE_LIMIT)
        json_array_append_new(report->events,
                              json_pack("{s:f, s:s, s:O*}", "elapsed_s", report_elapsed_s(report),
                                        "event", json_field_text(event, "event"), "data",
                                        json_object_get(event, "data")));
}

// ---- the file ----

void run_report_set(struct run_report *report, const char *key, json_t *value)
{
    json_object_set_new(report->document, key, value);
}

int run_report_check_path(const char *path, struct error *err)
{
    struct whole_file file;
    struct stat st;
    if (lstat(path, &st) == 0 &&
        S_ISLNK(st.st_mode)) // such as /dev/stdout, which would be replaced
        return error_set(err, EINVAL,
                         "the --report path '%s' is a symbolic link. Specify a regular file", path);
    auto_free char *resolved = strncmp(path, "/proc/", 6) == 0 ? NULL : realpath(path, NULL);
    if (whole_file_check_kind(resolved ? resolved : path, "{", "report", err) ||
        whole_file_open(&file, path, err))
        return error_prefix(err, "invalid --report path");
    whole_file_end(&file, -ECANCELED, err);
    return 0;
}

int run_report_open(struct run_report *report, const char *path,
                    const struct machine_config *config, struct error *err)
{
    *report = (struct run_report){.path = path,
                                  .samples = json_array(),
                                  .events = json_array(),
                                  .interval_ns = FIRST_INTERVAL_MS * NSEC_PER_MSEC};
    int r = run_report_check_path(path, err);
    if (r)
        return r;
    report->document = json_pack(
        "{s:i, s:s, s:o, s:o?, s:o}", "format", REPORT_FORMAT, "version", FERRY_VERSION, "host",
        conditions_of_host(), "machine",
        config ? machine_config_part_to_json(config, CONFIG_ALL & ~CONFIG_OEM_STRINGS) : NULL,
        "digests", config ? conditions_digests(config) : json_object());
    return report->document && report->samples && report->events
               ? 0
               : error_set(err, ENOMEM, "out of memory");
}

int run_report_open_named(struct run_report *report, const char *path, const char *runtime_dir,
                          const char *name, struct error *err)
{
    auto_config struct machine_config config = {0};
    struct control_client *client = NULL;
    struct error ignored = {0};
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    if (machine_client_connect(&dir, name, ACCESS_TIMEOUT_MS, &client, &ignored) == 0)
        r = running_machine_describe(client, runtime_dir, name, &config,
                                     &(struct unknown_devices){0}, &ignored);
    else
        r = saved_machine_read(runtime_dir, name, &config, &ignored);
    control_client_close(client);
    runtime_dir_close(&dir);
    return run_report_open(report, path, r ? NULL : &config, err);
}

json_t *run_report_export(const struct run_report *report)
{
    return json_pack("{s:O, s:O, s:O*, s:I, s:I}", "document", report->document, "samples",
                     report->samples, "zero", report->zero, "interval_ns", report->interval_ns,
                     "elapsed_ns", clock_monotonic_ns() - report->begin_ns);
}

void run_report_import(struct run_report *report, const json_t *untrusted)
{
    enum { SIZE_LIMIT = 32 << 20 }; // as written to the file, where indentation can inflate it
    if (json_array_size(json_object_get(untrusted, "samples")) > SAMPLES_LIMIT ||
        json_dumpb(untrusted, NULL, 0, JSON_INDENT(1) | JSON_ENSURE_ASCII) > SIZE_LIMIT)
        return;
    json_object_update(report->document, json_object_get(untrusted, "document"));
    json_array_extend(report->samples, json_object_get(untrusted, "samples"));
    report->zero = json_incref(json_object_get(untrusted, "zero"));
    report->interval_ns = json_field_number(untrusted, "interval_ns") ?: report->interval_ns;
    report->begin_ns -= json_field_number(untrusted, "elapsed_ns");
}

int run_report_write(struct run_report *report, bool is_complete, struct error *err)
{
    const json_t *last =
        is_complete ? json_array_get(report->samples, json_array_size(report->samples) - 1) : NULL;
    run_report_set(report, "ended",
                   last ? json_incref(json_object_get(last, "time"))
                        : report_date(clock_realtime_ns() / NSEC_PER_USEC));
    run_report_set(report, "elapsed_s",
                   last ? json_incref(json_object_get(last, "elapsed_s"))
                        : json_real(report_elapsed_s(report)));
    run_report_set(report, "complete", json_boolean(last));
    run_report_set(report, "totals", report_counters(report->stats, report->zero));
    run_report_set(report, "events", json_incref(report->events));
    run_report_set(report, "samples", json_incref(report->samples));
    run_report_set(report, "stats", json_incref(report->stats));
    struct whole_file file;
    int r = whole_file_open(&file, report->path, err);
    if (r)
        return error_prefix(err, "--report");
    if (json_dumpf(report->document, file.stream,
                   JSON_INDENT(1) | JSON_ENSURE_ASCII | JSON_SHORT_NUMBERS) != 0 ||
        fputc('\n', file.stream) == EOF)
        r = error_set_errno(err, errno, "cannot write '%s'", report->path);
    return whole_file_end(&file, r, err) ? error_prefix(err, "--report") : 0;
}

void run_report_free(struct run_report *report)
{
    json_decref(report->document);
    json_decref(report->samples);
    json_decref(report->events);
    json_decref(report->zero);
    json_decref(report->stats);
}
