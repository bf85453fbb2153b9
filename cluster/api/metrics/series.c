#include "cluster/api/metrics/series.h"

#include "base/clock.h"

static uint64_t rate(enum series_kind kind, uint64_t before, uint64_t now, uint64_t ns)
{
    if (kind == SERIES_VALUE)
        return now;
    // A counter that was reset says nothing about this interval.
    double growth = now > before ? (double)(now - before) : 0;
    double scale = kind == SERIES_CPU_TIME ? 1000 : (double)NSEC_PER_SEC;
    return (uint64_t)(growth * scale / (double)ns + 0.5);
}

bool series_rates(const struct series_column *columns, const struct measurement *before,
                  const struct measurement *now, struct measurement *rates)
{
    if (!before->time_ns || now->time_ns <= before->time_ns)
        return false;
    *rates = *now;
    for (unsigned i = 0; columns[i].name; i++)
        rates->values[i] = rate(columns[i].kind, before->values[i], now->values[i],
                                now->time_ns - before->time_ns);
    return true;
}

void series_add(struct series *series, const struct measurement *measurement)
{
    struct measurement *to = &series->list[(series->first + series->count) % SERIES_LENGTH];
    bool added = series_rates(series->columns, &series->last, measurement, to);
    series->last = *measurement;
    if (added && series->count < SERIES_LENGTH)
        series->count++;
    else if (added)
        series->first = (series->first + 1) % SERIES_LENGTH;
}

void series_clear(struct series *series)
{
    series->last = (struct measurement){0};
    series->first = series->count = 0;
}

json_t *series_json(const struct series *series, uint64_t since_ms)
{
    json_t *object = json_object(), *times = json_array();
    json_t *columns[SERIES_COLUMNS];
    int failed = json_object_set_new(object, "time_ms", times);
    for (unsigned c = 0; series->columns[c].name; c++) {
        columns[c] = json_array();
        failed |= json_object_set_new(object, series->columns[c].name, columns[c]);
    }
    for (unsigned i = 0; i < series->count && !failed; i++) {
        const struct measurement *one = &series->list[(series->first + i) % SERIES_LENGTH];
        if (one->time_ms <= since_ms)
            continue;
        failed |= json_array_append_new(times, json_integer((json_int_t)one->time_ms));
        for (unsigned c = 0; series->columns[c].name; c++)
            failed |= json_array_append_new(columns[c], json_integer((json_int_t)one->values[c]));
    }
    if (!failed)
        return object;
    json_decref(object);
    return NULL;
}
