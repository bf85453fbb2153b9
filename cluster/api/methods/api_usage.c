// usage.show: what the machines have used in a month (cluster/records/usage.h)
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "cluster/api/methods.h"
#include "cluster/records/usage.h"

enum { ROWS_LIMIT = 1000 }; // rows per answer, which must fit into one line

struct row {
    char uuid[UUID_TEXT_SIZE];
    struct usage_month_record sum;
};

// The machines that follow the UUID `after`, up to `last` if there are `more`. The rows come from
// owner records, monthly sums and finished intervals, all as of the view's revision. Deleted
// machines have only the last two.
struct page {
    struct api_call *call;
    int month;
    const char *tenant; // NULL: all
    const char *after;
    unsigned limit;
    char last[UUID_TEXT_SIZE]; // must be a machine of `tenant`, because the caller sees it
    bool more;
    struct row *rows;
    size_t count, capacity;
};

static int api_usage_add_row(struct page *page, const char *uuid, const char *name,
                             const char *tenant, const struct usage_month_record *sum,
                             struct error *err)
{
    if ((!sum->machine && !sum->disk) || (page->tenant && strcmp(page->tenant, tenant) != 0))
        return 0;
    if (array_reserve(page->rows, page->count, page->capacity))
        return error_set(err, ENOMEM, "out of memory");
    struct row *row = &page->rows[page->count++];
    row->sum = *sum;
    snprintf(row->uuid, sizeof(row->uuid), "%.36s", uuid);
    snprintf(row->sum.name, sizeof(row->sum.name), "%s", name);
    snprintf(row->sum.tenant, sizeof(row->sum.tenant), "%s", tenant);
    return 0;
}

static int add_sum(void *opaque, const struct record *record, struct error *err)
{
    struct page *page = opaque;
    const struct usage_month_record *sum = &record->value.usage_month;
    const char *uuid = record->key.name + USAGE_MONTH_SIZE; // after the month and a dot
    int r = api_usage_add_row(page, uuid, sum->name, sum->tenant, sum, err);
    if (r || page->count < page->limit)
        return r;
    page->more = true;
    snprintf(page->last, sizeof(page->last), "%.36s", uuid);
    return 1;
}

static int api_usage_add_interval(void *opaque, const struct record *record, struct error *err)
{
    struct page *page = opaque;
    const struct usage_record *interval = &record->value.usage;
    struct usage_month_record sum = {0};
    usage_sum_add(&sum, &interval->usage, interval->end_ms, page->month);
    return api_usage_add_row(page, record->key.name, interval->name, interval->tenant, &sum, err);
}

// In record names, '.' follows the UUID. '/' is the next character, so "UUID/" sorts just after all
// of that UUID's records.
static int read_sums(struct page *page)
{
    struct api_call *call = page->call;
    char month[USAGE_MONTH_SIZE], from[RECORD_NAME_SIZE], to[RECORD_NAME_SIZE];
    usage_month_format(page->month, month);
    snprintf(from, sizeof(from), "%s.%s%s", month, page->after, page->after[0] ? "/" : "");
    snprintf(to, sizeof(to), "%s%s%s/", month, page->more ? "." : "", page->more ? page->last : "");
    return record_client_visit(&call->records, RECORD_USAGE_MONTH, from, to, call->view.revision,
                               add_sum, page, &call->err);
}

static int read_intervals(struct page *page)
{
    struct api_call *call = page->call;
    char from[RECORD_NAME_SIZE], to[RECORD_NAME_SIZE];
    snprintf(from, sizeof(from), "%s%s", page->after, page->after[0] ? "/" : "");
    snprintf(to, sizeof(to), "%s%s", page->more ? page->last : "", page->more ? "/" : "");
    return record_client_visit(&call->records, RECORD_USAGE, from, to, call->view.revision,
                               api_usage_add_interval, page, &call->err);
}

// Reads one page of machine records. For a single tenant it reads all of them, because they are
// sorted by UUID and not by tenant.
static int read_machines(struct page *page)
{
    struct api_call *call = page->call;
    return page->tenant ? api_read(call)
                        : record_client_read_page(&call->records, page->after, page->limit,
                                                  &call->view, page->last, &page->more, &call->err);
}

// Adds the intervals that haven't finished.
static int add_present(struct page *page, uint64_t now)
{
    const struct record_view *view = &page->call->view;
    int r = 0;
    for (size_t i = 0; i < view->machine_count && !r; i++) {
        const struct machine_entry *entry = &view->machines[i];
        struct usage usage = usage_now(view, &entry->owner);
        struct usage_month_record sum = {0};
        if (!usage.since_ms || strcmp(entry->uuid, page->after) <= 0 ||
            (page->more && strcmp(entry->uuid, page->last) > 0))
            continue;
        usage_sum_add(&sum, &usage, now, page->month);
        r = api_usage_add_row(page, entry->uuid, entry->machine.name, entry->machine.tenant, &sum,
                              &page->call->err);
    }
    return r;
}

static int compare_rows(const void *a, const void *b)
{
    return strcmp(((const struct row *)a)->uuid, ((const struct row *)b)->uuid);
}

// Returns hours, rounded to a millionth. `amount` is in milliseconds, times `unit`.
static json_t *hours(uint64_t amount, uint64_t unit)
{
    uint64_t whole = amount / (3600000 * unit), rest = amount % (3600000 * unit);
    uint64_t millionths = whole * 1000000 + rest * 10 / (36 * unit);
    return json_real((double)millionths / 1e6);
}

static json_t *row_json(const struct row *row)
{
    const struct usage_month_record *sum = &row->sum;
    return json_pack("{s:s, s:s, s:s, s:o, s:o, s:o, s:o}", "name", sum->name, "uuid", row->uuid,
                     "tenant", sum->tenant, "machine_hours", hours(sum->machine, 1), "vcpu_hours",
                     hours(sum->cpus, 1), "memory_gib_hours", hours(sum->memory, 1024),
                     "disk_gib_hours", hours(sum->disk, 1024));
}

// Lists the first rows, and sets page->last if there are more.
static json_t *list_rows(struct page *page)
{
    json_t *list = json_array();
    if (page->count)
        qsort(page->rows, page->count, sizeof(*page->rows), compare_rows);
    for (size_t i = 0; i < page->count; i++) {
        struct row row = page->rows[i];
        if (json_array_size(list) == page->limit) {
            page->more = true;
            memcpy(page->last, page->rows[i - 1].uuid, sizeof(page->last));
            break;
        }
        for (; i + 1 < page->count && strcmp(page->rows[i + 1].uuid, row.uuid) == 0; i++)
            usage_sum_merge(&row.sum, &page->rows[i + 1].sum);
        json_array_append_new(list, row_json(&row));
    }
    return list;
}

static int api_usage_take_page(struct api_call *call, struct page *page, uint64_t now)
{
    const char *month = api_text(call, "month"), *after = api_text(call, "after");
    page->call = call;
    page->month = usage_month_at(now);
    page->after = after ? after : "";
    page->limit = (unsigned)api_number(call, "limit", ROWS_LIMIT);
    page->tenant = call->caller->tenant[0] ? call->caller->tenant : api_text(call, "tenant");
    if (month && usage_month_parse(month, &page->month))
        return api_refuse(call, EINVAL, "invalid month '%s': expected YYYY-MM, such as 2026-11",
                          month);
    return 0;
}

int api_usage_show(struct api_call *call)
{
    struct page page = {0};
    char month[USAGE_MONTH_SIZE];
    uint64_t now = record_client_time_ms(&call->records);
    int r = api_usage_take_page(call, &page, now);
    if (!r)
        r = read_machines(&page);
    if (!r)
        r = read_sums(&page);
    if (!r)
        r = read_intervals(&page);
    if (!r)
        r = add_present(&page, now);
    if (!r) {
        uint64_t end = usage_month_begin(page.month + 1);
        json_t *machines = list_rows(&page);
        usage_month_format(page.month, month);
        call->result = json_pack("{s:s, s:I, s:o, s:b, s:s}", "month", month, "until_ms",
                                 (json_int_t)(now < end ? now : end), "machines", machines, "more",
                                 page.more, "last", page.more ? page.last : "");
    }
    free(page.rows);
    return r;
}
