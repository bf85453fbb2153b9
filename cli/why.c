// ferry why: measures a machine and its neighbours, and says what slows it down.
#include "base/why/why.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/control/control_server.h"
#include "base/files/bounded_read.h"
#include "cli/cluster/vm_follow.h"
#include "cli/command.h"
#include "cli/commands.h"
#include "cli/text/output.h"
#include "cli/text/style.h"

// A machine that doesn't answer in this time is left out, unless it is the one in question.
enum { ANSWER_MS = 2000 };

struct why_options {
    struct common_options common;
    uint64_t interval_ns;
};

static const struct option_spec options[] = {
    {.name = "interval",
     .kind = OPTION_DURATION,
     .offset = offsetof(struct why_options, interval_ns),
     .argument = "TIME",
     .help = "how long to measure (3s)"},
    OPTIONS_COMMON,
    {0},
};

// ---- measurements ----

// Returns how often the process had to wait for a page from a disk (proc(5), majflt).
static json_int_t major_faults(pid_t pid)
{
    char path[40], line[512];
    unsigned long faults = 0;
    snprintf(path, sizeof(path), "/proc/%d/stat", (int)pid);
    FILE *file = fopen(path, "re");
    const char *rest = file && fgets(line, sizeof(line), file) ? strrchr(line, ')') : NULL;
    if (!rest || sscanf(rest, ") %*c %*d %*d %*d %*d %*d %*u %*u %*u %lu", &faults) != 1)
        faults = 0;
    if (file)
        fclose(file);
    return (json_int_t)faults;
}

static json_t *measure_host(void)
{
    enum { USER, NICE, SYSTEM, IDLE, IOWAIT, IRQ, SOFTIRQ, STEAL, FIELDS };
    unsigned long long ticks[FIELDS] = {0};
    FILE *file = fopen("/proc/stat", "re");
    if (!file || fscanf(file, "cpu %llu %llu %llu %llu %llu %llu %llu %llu", &ticks[USER],
                        &ticks[NICE], &ticks[SYSTEM], &ticks[IDLE], &ticks[IOWAIT], &ticks[IRQ],
                        &ticks[SOFTIRQ], &ticks[STEAL]) != FIELDS)
        ticks[USER] = 0;
    if (file)
        fclose(file);
    json_int_t tick = (json_int_t)NSEC_PER_SEC / sysconf(_SC_CLK_TCK);
    json_int_t busy =
        (json_int_t)(ticks[USER] + ticks[NICE] + ticks[SYSTEM] + ticks[IRQ] + ticks[SOFTIRQ]);
    return json_pack("{s:I, s:I, s:I}", "cpus", (json_int_t)sysconf(_SC_NPROCESSORS_ONLN),
                     "busy_ns", busy * tick, "steal_ns", (json_int_t)ticks[STEAL] * tick);
}

static int measure_machine(const struct runtime_dir *dir, const char *name, json_t *machines,
                           struct error *err)
{
    struct control_client *client;
    json_t *stats = NULL, *balloon = NULL, *query = NULL;
    int r = machine_access_connect(dir, name, ANSWER_MS, &client, err);
    if (r)
        return r;
    r = control_client_call(client, "stats", NULL, NULL, 0, ANSWER_MS, &stats, err);
    // The guest sends new statistics when it is asked for them.
    if (!r && json_object_get(stats, "balloon") &&
        control_client_call(client, "balloon", NULL, NULL, 0, ANSWER_MS, &balloon, err) == 0)
        json_object_set_new(stats, "balloon", balloon);
    if (!r && control_client_call(client, "query", NULL, NULL, 0, ANSWER_MS, &query, err) == 0)
        json_object_set(stats, "title", json_object_get(json_object_get(query, "lease"), "name"));
    if (!r) {
        json_object_set_new(stats, "major_faults",
                            json_integer(major_faults(control_client_peer_pid(client))));
        json_object_set_new(machines, name, stats);
    }
    json_decref(query);
    control_client_close(client);
    return r;
}

struct visit {
    const struct runtime_dir *dir;
    const char *name; // of the machine in question, which is measured already
    json_t *machines;
};

static int why_visit_machine(const char *name, bool alive, void *opaque)
{
    const struct visit *visit = opaque;
    struct error ignored = {0};
    if (alive && strcmp(name, visit->name) != 0)
        measure_machine(visit->dir, name, visit->machines, &ignored);
    return 0;
}

static json_t *why_measure(const struct runtime_dir *dir, const char *name, struct error *err)
{
    struct visit visit = {dir, name, json_object()};
    json_t *measurement = json_pack("{s:I, s:o, s:o}", "time_ns", (json_int_t)clock_monotonic_ns(),
                                    "host", measure_host(), "machines", visit.machines);
    if (measure_machine(dir, name, visit.machines, err) == 0 &&
        runtime_dir_list(dir, why_visit_machine, &visit, err) == 0)
        return measurement;
    json_decref(measurement);
    return NULL;
}

static void pause_for(uint64_t ns)
{
    struct timespec rest = {.tv_sec = (time_t)(ns / NSEC_PER_SEC),
                            .tv_nsec = (long)(ns % NSEC_PER_SEC)};
    bool terminal = isatty(STDERR_FILENO);
    if (terminal)
        fprintf(stderr, "measuring for %.1f s", (double)ns / 1e9);
    nanosleep(&rest, NULL);
    if (terminal)
        fprintf(stderr, "\r\033[K");
}

// Returns the answer as a new object, or NULL with a message.
static json_t *why_examine(const struct runtime_dir *dir, const char *name, uint64_t interval_ns,
                           struct error *err)
{
    json_t *answer = NULL, *after = NULL, *before = why_measure(dir, name, err);
    if (before) {
        pause_for(interval_ns);
        after = why_measure(dir, name, err);
    }
    if (after)
        answer = json_pack("{s:s, s:f, s:o}", "name", name, "seconds", (double)interval_ns / 1e9,
                           "findings", why_analyse(name, before, after));
    json_decref(before);
    json_decref(after);
    return answer;
}

// ---- the command ----

static void print_answer(const json_t *answer)
{
    const json_t *finding;
    size_t i;
    json_array_foreach(json_object_get(answer, "findings"), i, finding)
    {
        double weight = json_number_value(json_object_get(finding, "weight"));
        enum style style = weight >= 0.3 ? STYLE_BAD : weight > 0 ? STYLE_WARNING : STYLE_GOOD;
        const char *action = output_text_of(finding, "action");
        printf("%s%s%s\n", style_begin(style, stdout), output_text_of(finding, "text"),
               style_end(style, stdout));
        if (action[0])
            printf("    %s\n", action);
    }
}

static int why_finish(const struct why_options *o, json_t *answer, const struct error *err)
{
    if (!answer)
        return -err->code;
    if (o->common.format == OUTPUT_JSON)
        output_json(answer);
    else
        print_answer(answer);
    json_decref(answer);
    return 0;
}

static int why_here(const struct runtime_dir *dir, const char *name, void *opaque,
                    struct error *err)
{
    const struct why_options *o = opaque;
    return why_finish(o, why_examine(dir, name, o->interval_ns, err), err);
}

// The machine's host runs this command, and ferryd passes on what it prints.
static int why_elsewhere(int fd, void *opaque, struct error *err)
{
    char *text = NULL;
    size_t length = 0;
    json_t *answer = bounded_read(fd, CONTROL_LINE_LIMIT, &text, &length) == 0
                         ? json_loadb(text, length, 0, NULL)
                         : NULL;
    free(text);
    close(fd);
    if (!json_is_object(answer)) {
        json_decref(answer);
        return error_set(err, EPROTO, "the machine's host has sent no result");
    }
    return why_finish(opaque, answer, err);
}

static int why_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct why_options *o = opaque;
    return vm_follow(
        &o->common, name,
        json_pack("{s:s, s:I}", "what", "why", "interval_ns", (json_int_t)o->interval_ns), why_here,
        why_elsewhere, opaque, err);
}

const struct subcommand command_why = {
    .name = "why",
    .arguments = "NAME",
    .summary = "says what slows a machine down, and what to do about it",
    .details =
        "It compares the machine with the others on its host. The most important reason comes "
        "first.",
    .options = options,
    OPTION_VALUES(struct why_options, .interval_ns = 3 * NSEC_PER_SEC),
    .machines = &(const struct machine_command){.here = why_here, .in_cluster = why_in_cluster},
};
