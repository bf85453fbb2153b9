#include "cluster/api/metrics/sampler.h"

#include <bsd/sys/queue.h>
#include <errno.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/background.h"
#include "base/clock.h"
#include "base/control/control_client.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/wait_ready.h"
#include "cluster/api/metrics/history.h"
#include "cluster/api/metrics/measure.h"
#include "cluster/records/host_directory.h"
#include "vmm/machine_counters.h"

enum {
    INTERVAL_MS = 2000,
    FIRST_MS = 300,       // delay of the second measurement, which gives the first rates
    LINGER_SECONDS = 300, // keep sampling this long after the last query
    WAIT_MS = 3000,       // longest wait for the first sample
    ANSWER_MS = 500,      // timeout for a machine's answer
    SILENT_ROUNDS = 10,   // rounds to skip a machine that didn't answer
    DAY_MS = 24 * 3600 * 1000,
    RECORD_ROUNDS = 30, // rounds between writes to the history during live sampling
};

struct machine {
    LIST_ENTRY(machine) link;
    char uuid[UUID_TEXT_SIZE], name[NAME_LIMIT + 1], state[24];
    struct control_client *client; // only the thread uses this and the next three
    unsigned silent;               // rounds until it is asked again
    bool seen;
    struct measurement recorded; // the last measurement written to the history
    struct series series;
};

struct sampler {
    const struct runtime_dir *dir;
    char history[PATH_MAX]; // the directory of the history files
    pthread_t thread;
    // For the thread only.
    struct measurement recorded; // the host's last measurement written to the history
    bool records;                // this round writes to the history
    bool warned;                 // a failure to write the history was logged
    pthread_mutex_t lock;        // guards all below, except what is for the thread only
    pthread_cond_t changed;
    bool stop;
    uint64_t wanted_ns; // when the last query came; 0: never
    unsigned rounds;    // rounds since live sampling last began
    struct series host;
    LIST_HEAD(, machine) machines; // only the thread changes the list
};

// ---- the history ----

static void sampler_record(struct sampler *sampler, const char *name,
                           const struct series_column *columns, struct measurement *recorded,
                           const struct measurement *now)
{
    struct measurement rates;
    if (recorded->time_ns && !sampler->records)
        return;
    int r = series_rates(columns, recorded, now, &rates)
                ? history_add(sampler->history, name, columns, &rates,
                              (now->time_ns - recorded->time_ns) / NSEC_PER_MSEC)
                : 0;
    *recorded = *now;
    if (r && !sampler->warned)
        log_warning("cannot write to '%s': %s. The weekly graphs will have gaps", sampler->history,
                    strerror(-r));
    sampler->warned |= r != 0;
}

// ---- one machine ----

static int sampler_call(struct machine *machine, const char *method, json_t **result)
{
    struct error err = {0};
    return control_client_call(machine->client, method, NULL, NULL, 0, ANSWER_MS, result, &err);
}

static int sampler_connect_machine(struct sampler *sampler, struct machine *machine)
{
    char path[PATH_MAX];
    struct error err = {0};
    json_auto_t *query = NULL;
    int r = runtime_dir_path(sampler->dir, machine->uuid, "control.sock", path);
    if (!r)
        r = control_client_connect(&machine->client, path, ANSWER_MS, &err);
    if (!r)
        r = sampler_call(machine, "query", &query);
    pthread_mutex_lock(&sampler->lock);
    snprintf(machine->name, sizeof(machine->name), "%s",
             json_field_text(json_object_get(query, "lease"), "name"));
    pthread_mutex_unlock(&sampler->lock);
    return r;
}

static void sampler_disconnect(struct machine *machine)
{
    control_client_close(machine->client);
    machine->client = NULL;
}

static void sample_machine(struct sampler *sampler, struct machine *machine)
{
    struct measurement measurement = {0};
    json_auto_t *stats = NULL;
    if (machine->silent && --machine->silent)
        return;
    int r = machine->client ? 0 : sampler_connect_machine(sampler, machine);
    if (!r)
        r = sampler_call(machine, "stats", &stats);
    if (r) { // the machine hangs, is exiting, or is still starting
        sampler_disconnect(machine);
        machine->silent = r == -ETIMEDOUT ? SILENT_ROUNDS : 0;
        return;
    }
    if (!machine_counters_are_valid(stats))
        return;
    measure_machine(stats, &measurement);
    pthread_mutex_lock(&sampler->lock);
    snprintf(machine->state, sizeof(machine->state), "%s", json_field_text(stats, "state"));
    series_add(&machine->series, &measurement);
    pthread_mutex_unlock(&sampler->lock);
    sampler_record(sampler, machine->uuid, measure_machine_columns, &machine->recorded,
                   &measurement);
}

// ---- the list ----

static struct machine *find_machine(const struct sampler *sampler, const char *uuid)
{
    struct machine *machine;
    LIST_FOREACH (machine, &sampler->machines, link)
        if (strcmp(machine->uuid, uuid) == 0)
            return machine;
    return NULL;
}

static void sampler_forget_machine(struct sampler *sampler, struct machine *machine)
{
    pthread_mutex_lock(&sampler->lock);
    LIST_REMOVE(machine, link);
    pthread_mutex_unlock(&sampler->lock);
    sampler_disconnect(machine);
    free(machine);
}

static int sampler_visit(const char *name, bool alive, void *opaque)
{
    struct sampler *sampler = opaque;
    struct uuid uuid;
    if (!alive || uuid_parse(name, &uuid)) // the cluster's machines have their UUID as name
        return 0;
    struct machine *machine = find_machine(sampler, name);
    if (!machine) {
        machine = calloc(1, sizeof(*machine));
        if (!machine)
            return -ENOMEM;
        snprintf(machine->uuid, sizeof(machine->uuid), "%.36s", name);
        machine->series.columns = measure_machine_columns;
        pthread_mutex_lock(&sampler->lock);
        LIST_INSERT_HEAD(&sampler->machines, machine, link);
        pthread_mutex_unlock(&sampler->lock);
    }
    machine->seen = true;
    return 0;
}

static void sample(struct sampler *sampler)
{
    struct measurement measurement = {0};
    struct machine *machine, *next;
    struct error err = {0};
    measure_host("/proc", "/sys", &measurement);
    // Without clients there is one round for each step of the history.
    bool new_step =
        measurement.time_ms / HISTORY_STEP_MS != sampler->recorded.time_ms / HISTORY_STEP_MS;
    sampler->records = new_step || sampler->rounds % RECORD_ROUNDS == 1;
    if (measurement.time_ms / DAY_MS != sampler->recorded.time_ms / DAY_MS)
        history_remove_old(sampler->history, measurement.time_ms);
    sampler_record(sampler, HOST_HISTORY_FILE, measure_host_columns, &sampler->recorded,
                   &measurement);
    runtime_dir_list(sampler->dir, sampler_visit, sampler, &err);
    LIST_FOREACH_SAFE (machine, &sampler->machines, link, next) {
        if (!machine->seen) {
            sampler_forget_machine(sampler, machine);
            continue;
        }
        machine->seen = false;
        sample_machine(sampler, machine);
    }
    pthread_mutex_lock(&sampler->lock);
    series_add(&sampler->host, &measurement);
    sampler->rounds++;
    pthread_mutex_unlock(&sampler->lock);
}

// ---- the thread ----

static uint64_t in_ms(uint64_t ms)
{
    return clock_monotonic_ns() + ms * NSEC_PER_MSEC;
}

static bool sampler_is_wanted(const struct sampler *sampler)
{
    return sampler->wanted_ns &&
           clock_monotonic_ns() - sampler->wanted_ns < LINGER_SECONDS * NSEC_PER_SEC;
}

// Stops live sampling, because no client is asking. Waits for a client, or for the history's next
// step. Call it with the lock held.
static void sampler_rest(struct sampler *sampler)
{
    struct machine *machine;
    LIST_FOREACH (machine, &sampler->machines, link) {
        sampler_disconnect(machine);
        series_clear(&machine->series);
        machine->silent = 0;
    }
    series_clear(&sampler->host);
    sampler->rounds = 0;
    uint64_t next =
        in_ms(HISTORY_STEP_MS - clock_realtime_ns() / NSEC_PER_MSEC % HISTORY_STEP_MS + FIRST_MS);
    while (!sampler->stop && !sampler_is_wanted(sampler) &&
           wait_condition(&sampler->changed, &sampler->lock, next))
        ;
}

// The caller holds the lock.
static void sampler_pause(struct sampler *sampler)
{
    uint64_t next = in_ms(sampler->rounds == 1 ? FIRST_MS : INTERVAL_MS);
    pthread_cond_broadcast(&sampler->changed);
    while (!sampler->stop && wait_condition(&sampler->changed, &sampler->lock, next))
        ;
}

static void *sampler_run(void *opaque)
{
    struct sampler *sampler = opaque;
    bool stop = false;
    background_begin();
    while (!stop) {
        sample(sampler);
        pthread_mutex_lock(&sampler->lock);
        if (sampler_is_wanted(sampler))
            sampler_pause(sampler);
        else
            sampler_rest(sampler);
        stop = sampler->stop;
        pthread_mutex_unlock(&sampler->lock);
    }
    return NULL;
}

// ---- interface ----

int sampler_create(struct sampler **out, const struct runtime_dir *dir, const char *data,
                   struct error *err)
{
    struct sampler *sampler = calloc(1, sizeof(*sampler));
    if (!sampler)
        return error_set(err, ENOMEM, "out of memory");
    sampler->dir = dir;
    snprintf(sampler->history, sizeof(sampler->history), "%s/" HOST_HISTORY_DIRECTORY, data);
    sampler->host.columns = measure_host_columns;
    pthread_mutex_init(&sampler->lock, NULL);
    pthread_cond_init(&sampler->changed, NULL);
    int r = pthread_create(&sampler->thread, NULL, sampler_run, sampler);
    if (r) {
        free(sampler);
        return error_set_errno(err, r, "cannot start the statistics thread");
    }
    *out = sampler;
    return 0;
}

void sampler_stop(struct sampler *sampler)
{
    if (!sampler)
        return;
    pthread_mutex_lock(&sampler->lock);
    sampler->stop = true;
    pthread_cond_broadcast(&sampler->changed);
    pthread_mutex_unlock(&sampler->lock);
    pthread_join(sampler->thread, NULL);
}

void sampler_free(struct sampler *sampler)
{
    struct machine *machine, *next;
    if (!sampler)
        return;
    LIST_FOREACH_SAFE (machine, &sampler->machines, link, next) {
        sampler_forget_machine(sampler, machine);
    }
    pthread_cond_destroy(&sampler->changed);
    pthread_mutex_destroy(&sampler->lock);
    free(sampler);
}

// Notes the query, and waits for the first rates. Returns with the lock held.
static void await_sample(struct sampler *sampler)
{
    uint64_t end = in_ms(WAIT_MS);
    pthread_mutex_lock(&sampler->lock);
    sampler->wanted_ns = clock_monotonic_ns();
    if (sampler->rounds == 0)
        pthread_cond_broadcast(&sampler->changed);
    while (sampler->rounds < 2 && !sampler->stop &&
           wait_condition(&sampler->changed, &sampler->lock, end))
        ;
}

static json_t *describe_machine(const struct machine *machine)
{
    const struct series *series = &machine->series;
    json_t *object = json_pack("{s:s, s:s, s:s}", "uuid", machine->uuid, "name", machine->name,
                               "state", machine->state);
    unsigned last = (series->first + series->count + SERIES_LENGTH - 1) % SERIES_LENGTH;
    for (unsigned i = 0; series->count && series->columns[i].name; i++)
        json_object_set_new(object, series->columns[i].name,
                            json_integer((json_int_t)series->list[last].values[i]));
    return object;
}

json_t *sampler_host(struct sampler *sampler, uint64_t since_ms)
{
    json_t *machines = json_array();
    const struct machine *machine;
    await_sample(sampler);
    LIST_FOREACH (machine, &sampler->machines, link)
        json_array_append_new(machines, describe_machine(machine));
    json_t *result = json_pack("{s:i, s:I, s:I, s:o, s:o}", "interval_ms", INTERVAL_MS, "cpus",
                               (json_int_t)sysconf(_SC_NPROCESSORS_ONLN), "memory",
                               (json_int_t)measure_host_memory("/proc"), "samples",
                               series_json(&sampler->host, since_ms), "machines", machines);
    pthread_mutex_unlock(&sampler->lock);
    return result;
}

json_t *sampler_machine(struct sampler *sampler, const char *uuid, uint64_t since_ms)
{
    json_t *result = NULL;
    await_sample(sampler);
    const struct machine *machine = find_machine(sampler, uuid);
    if (machine)
        result = json_pack("{s:i, s:o}", "interval_ms", INTERVAL_MS, "samples",
                           series_json(&machine->series, since_ms));
    pthread_mutex_unlock(&sampler->lock);
    return result;
}

json_t *sampler_history(const struct sampler *sampler, const char *uuid, const char *period)
{
    return history_read(sampler->history, uuid ? uuid : HOST_HISTORY_FILE,
                        uuid ? measure_machine_columns : measure_host_columns, period,
                        clock_realtime_ns() / NSEC_PER_MSEC);
}
