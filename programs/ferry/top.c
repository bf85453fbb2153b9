// ferry top: shows the CPU time that machines and vCPUs use, live.
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "base/array.h"
#include "base/clock.h"
#include "base/process/terminal.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/style.h"
#include "vmm/machine_counters.h"

enum sort_key { SORT_CPU, SORT_NAME, SORT_STEAL, SORT_EXITS };
static const char *const sort_names[] = {"cpu", "name", "steal", "exits", NULL};

struct top_options {
    struct common_options common;
    bool once;
    int sort; // enum sort_key
    uint64_t interval_ns;
};

static const struct option_spec options[] = {
    FLAG_OPTION("once", struct top_options, once, "Print one sample and exit"),
    CHOICE_OPTION("sort", "cpu|name|steal|exits", sort_names, struct top_options, sort,
                  "Column to sort by (default: cpu)"),
    DURATION_OPTION("interval", "TIME", struct top_options, interval_ns,
                    "Time between samples (default: 1s)"),
    OPTIONS_WIDE,
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

// A machine (vcpu -1) or one of its vCPUs. The fields hold counters first, and after top_compare()
// rates over the interval.
struct row {
    char id[NAME_LIMIT + 1]; // the name on this host, which is unique
    char name[2 * NAME_LIMIT + 2], state[16], backend[16];
    int vcpu;
    uint64_t cpu_ns, steal_ns, exits;
    unsigned share; // fair share, in thousandths of a CPU
    uint64_t wake_p99_us;
    double cpu, steal, exits_a_second; // in per cent of a CPU
};

struct sample {
    struct row *rows;
    size_t count, capacity;
    uint64_t at;
};

// ---- samples ----

static struct row *top_add_row(struct sample *sample)
{
    if (array_reserve(sample->rows, sample->count, sample->capacity))
        return NULL;
    struct row *row = &sample->rows[sample->count++];
    *row = (struct row){.vcpu = -1};
    return row;
}

static void top_copy_text(char *to, size_t size, const json_t *value)
{
    snprintf(to, size, "%s", output_text(value));
}

static int top_add_machine(struct sample *sample, const char *name, const char *title,
                           const json_t *stats)
{
    struct row sum = {.vcpu = -1};
    size_t at = sample->count, i;
    const json_t *vcpu;
    if (!top_add_row(sample))
        return -ENOMEM;
    snprintf(sum.id, sizeof(sum.id), "%s", name);
    snprintf(sum.name, sizeof(sum.name), "%s", title);
    top_copy_text(sum.state, sizeof(sum.state), json_object_get(stats, "state"));
    top_copy_text(sum.backend, sizeof(sum.backend),
                  json_object_get(json_object_get(stats, "cpu"), "backend"));
    json_array_foreach (json_object_get(stats, "vcpus"), i, vcpu) {
        struct row *row = top_add_row(sample);
        if (!row)
            return -ENOMEM;
        *row = sum;
        row->vcpu = (int)i;
        row->cpu_ns = output_number_of(vcpu, "cpu_ns");
        row->steal_ns =
            output_number_of(vcpu, "run_delay_ns") + output_number_of(vcpu, "ferry_steal_ns");
        row->exits = output_number_of(vcpu, "exits_total");
        row->share = (unsigned)output_number_of(vcpu, "share");
        row->wake_p99_us = output_number_of(vcpu, "wake_p99_us");
    }
    for (size_t n = at + 1; n < sample->count; n++) {
        const struct row *row = &sample->rows[n];
        sum.cpu_ns += row->cpu_ns;
        sum.steal_ns += row->steal_ns;
        sum.exits += row->exits;
        sum.share += row->share;
        if (row->wake_p99_us > sum.wake_p99_us)
            sum.wake_p99_us = row->wake_p99_us;
    }
    sample->rows[at] = sum;
    return 0;
}

struct visit {
    const struct runtime_dir *dir;
    struct sample *sample;
};

static int top_visit_machine(const char *name, bool alive, void *opaque)
{
    const struct visit *visit = opaque;
    struct error err = {0};
    json_auto_t *stats = NULL;
    // A machine that starts, stops or hangs isn't part of this sample.
    if (!alive || machine_client_call(visit->dir, name, "stats", &stats, &err) != 0 ||
        !machine_counters_are_valid(stats))
        return 0;
    // A machine of a cluster has its UUID as its name here. People know its name in the cluster.
    json_auto_t *summary = NULL;
    if (uuid_parse(name, &(struct uuid){0}) == 0)
        machine_client_call(visit->dir, name, "query", &summary, &err);
    const char *title = output_text_of(json_object_get(summary, "lease"), "name");
    return top_add_machine(visit->sample, name, title[0] ? title : name, stats);
}

static int take_sample(const struct runtime_dir *dir, struct sample *sample, struct error *err)
{
    struct visit visit = {dir, sample};
    sample->count = 0;
    sample->at = clock_monotonic_ns();
    return runtime_dir_list(dir, top_visit_machine, &visit, err);
}

// Computes rates from two samples. A machine that is new in the second sample has no rates yet.
static void top_compare(struct sample *now, const struct sample *before)
{
    double seconds = (double)(now->at - before->at) / 1e9;
    for (size_t i = 0; i < now->count; i++) {
        struct row *row = &now->rows[i];
        for (size_t j = 0; j < before->count; j++) {
            const struct row *old = &before->rows[j];
            if (old->vcpu != row->vcpu || strcmp(old->id, row->id) != 0 ||
                row->cpu_ns < old->cpu_ns || row->steal_ns < old->steal_ns ||
                row->exits < old->exits)
                continue;
            row->cpu = (double)(row->cpu_ns - old->cpu_ns) / 1e7 / seconds;
            row->steal = (double)(row->steal_ns - old->steal_ns) / 1e7 / seconds;
            row->exits_a_second = (double)(row->exits - old->exits) / seconds;
        }
    }
}

// ---- order ----

static double sort_value(const struct row *row, int key)
{
    if (key == SORT_CPU)
        return row->cpu;
    return key == SORT_STEAL ? row->steal : row->exits_a_second;
}

// Sorts machines by the key. Each is followed by its vCPUs.
static int top_compare_machines(const void *a, const void *b, void *key)
{
    const struct row *x = *(const struct row *const *)a, *y = *(const struct row *const *)b;
    double difference =
        *(int *)key == SORT_NAME ? 0 : sort_value(y, *(int *)key) - sort_value(x, *(int *)key);
    if (difference > 0)
        return 1;
    return difference < 0 ? -1 : strcmp(x->name, y->name);
}

// ---- printing ----

// The size of the table. A longer line would wrap and push other lines off the screen.
struct page {
    unsigned lines, columns;
    const char *end; // line ending
    bool wide;
};

static void top_print_row(const struct row *row, const struct page *page)
{
    char name[sizeof(row->name)], share[16] = "-", wait[24] = "-", line[200];
    if (row->vcpu >= 0)
        snprintf(name, sizeof(name), "  vcpu%d", row->vcpu);
    else
        snprintf(name, sizeof(name), "%s", row->name);
    if (row->share)
        snprintf(share, sizeof(share), "%.1f", row->share / 10.0);
    if (row->wake_p99_us)
        snprintf(wait, sizeof(wait), "%llu", (unsigned long long)row->wake_p99_us);
    int used = snprintf(line, sizeof(line), "%-24s %-8s %7.1f %7s %7.1f %9.0f %9s", name,
                        row->vcpu < 0 ? row->state : "", row->cpu, share, row->steal,
                        row->exits_a_second, wait);
    if (page->wide)
        snprintf(line + used, sizeof(line) - (size_t)used, " %s",
                 row->vcpu < 0 ? row->backend : "");
    printf("%.*s%s", (int)page->columns, line, page->end);
}

static void top_print_table(const struct sample *sample, int sort, bool with_vcpus,
                            const struct page *page)
{
    const struct row **machines = calloc(sample->count + 1, sizeof(machines[0]));
    size_t count = 0;
    char head[160];
    snprintf(head, sizeof(head), "%-24s %-8s %7s %7s %7s %9s %9s%s", "NAME", "STATE", "CPU%",
             "SHARE%", "STEAL%", "EXITS/S", "WAKE(us)", page->wide ? " BACKEND" : "");
    printf("%.*s%s", (int)page->columns, head, page->end);
    for (size_t i = 0; machines && i < sample->count; i++)
        if (sample->rows[i].vcpu < 0)
            machines[count++] = &sample->rows[i];
    if (count)
        qsort_r(machines, count, sizeof(machines[0]), top_compare_machines, &sort);
    unsigned printed = 1;
    for (size_t i = 0; i < count && printed < page->lines; i++) {
        const struct row *row = machines[i];
        do {
            top_print_row(row++, page);
            printed++;
        } while (with_vcpus && printed < page->lines && row < sample->rows + sample->count &&
                 row->vcpu >= 0);
    }
    free(machines);
    fflush(stdout);
}

static void top_print_json(const struct sample *sample)
{
    json_auto_t *list = json_array();
    for (size_t i = 0; i < sample->count; i++) {
        const struct row *row = &sample->rows[i];
        json_t *object =
            json_pack("{s:s, s:s, s:s, s:f, s:f, s:f, s:f, s:I}", "name", row->name, "state",
                      row->state, "backend", row->backend, "cpu_percent", row->cpu, "share_percent",
                      row->share / 10.0, "steal_percent", row->steal, "exits_per_second",
                      row->exits_a_second, "wake_p99_us", (json_int_t)row->wake_p99_us);
        if (row->vcpu >= 0)
            json_object_set_new(object, "vcpu", json_integer(row->vcpu));
        json_array_append_new(list, object);
    }
    output_json(list);
}

// ---- live ----

// The terminal's size without its last line, where the cursor stays.
static struct page screen(void)
{
    struct winsize size;
    struct page page = {.lines = 23, .columns = 80, .end = "\r\n"};
    if (ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_row && size.ws_col)
        page = (struct page){size.ws_row > 1 ? size.ws_row - 1u : 1, size.ws_col, "\r\n", false};
    return page;
}

// Waits for a key or for the time of the next sample. Returns false to end.
static bool serve_keys(struct top_options *o, bool *with_vcpus)
{
    struct pollfd keys = {.fd = STDIN_FILENO, .events = POLLIN};
    uint64_t until = clock_monotonic_ns() + o->interval_ns, now;
    char key;
    while ((now = clock_monotonic_ns()) < until) {
        if (poll(&keys, 1, clock_poll_ms(until - now)) <= 0)
            continue;
        if (read(STDIN_FILENO, &key, 1) != 1 || key == 'q' || key == 3 || key == 4)
            return false;
        if (key == 'v')
            *with_vcpus = !*with_vcpus;
        else if (strchr("cnse", key) && key)
            o->sort = (int)(strchr("cnse", key) - "cnse");
        else
            continue;
        return true;
    }
    return true;
}

static int run_live(const struct runtime_dir *dir, struct top_options *o, struct error *err)
{
    struct sample samples[2] = {0};
    bool with_vcpus = true;
    unsigned turn = 0;
    int r = terminal_make_raw(STDIN_FILENO);
    if (r < 0)
        return error_set_errno(err, -r, "cannot set up the terminal");
    terminal_restore_on_end_signals();
    r = take_sample(dir, &samples[1], err);
    for (; !r; turn ^= 1) {
        struct sample *now = &samples[turn];
        r = take_sample(dir, now, err);
        if (r)
            break;
        top_compare(now, &samples[turn ^ 1]);
        struct page page = screen();
        page.wide = o->common.wide;
        printf("\033[H\033[J");
        top_print_table(now, o->sort, with_vcpus, &page);
        if (!serve_keys(o, &with_vcpus))
            break;
    }
    terminal_restore();
    free(samples[0].rows);
    free(samples[1].rows);
    return r;
}

static int top_run_once(const struct runtime_dir *dir, const struct top_options *o,
                        struct error *err)
{
    struct sample before = {0}, now = {0};
    int r = take_sample(dir, &before, err);
    clock_sleep_ns(o->interval_ns);
    if (!r)
        r = take_sample(dir, &now, err);
    if (!r) {
        unsigned columns = o->common.wide ? 0 : style_columns(stdout);
        top_compare(&now, &before);
        if (o->common.format == OUTPUT_JSON)
            top_print_json(&now);
        else
            top_print_table(
                &now, o->sort, true,
                &(struct page){UINT32_MAX, columns ? columns : INT16_MAX, "\n", o->common.wide});
    }
    free(before.rows);
    free(now.rows);
    return r;
}

static int top(const struct subcommand *command, void *values, struct error *err)
{
    struct top_options *o = values;
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, o->common.runtime_dir, err);
    if (r)
        return r;
    bool live = !o->once && o->common.format == OUTPUT_TEXT && isatty(STDOUT_FILENO) &&
                terminal_is_ours(STDIN_FILENO);
    r = live ? run_live(&dir, o, err) : top_run_once(&dir, o, err);
    runtime_dir_close(&dir);
    return r;
}

const struct subcommand command_top = {
    .name = "top",
    .arguments = "",
    .summary = "Show live CPU usage by machine and vCPU",
    .details = "WAKE(us) is the 99th percentile of vCPU wake-up latency, in microseconds.\n\n"
               "Press c, n, s or e to sort by CPU, name, steal time or exits. Press v to hide "
               "vCPUs and q to quit.",
    .examples = "# Print current CPU usage\nferry top --once\n",
    .options = options,
    OPTION_VALUES(struct top_options, .interval_ns = NSEC_PER_SEC),
    .act = top,
};
