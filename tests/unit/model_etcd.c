#include "tests/unit/model_etcd.h"

#include <check.h>
#include <jansson.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/text/base64.h"
#include "cluster/store/etcd/etcd.h"
#include "cluster/store/etcd/etcd_txn.h"

#define PREFIX "/f/"

// ---- the history ----

static size_t decode_key(const json_t *object, const char *name, uint8_t out[MODEL_KEY])
{
    size_t length = json_string_length(json_object_get(object, name));
    ck_assert_uint_lt(length, MODEL_KEY);
    if (length)
        memcpy(out, json_string_value(json_object_get(object, name)), length);
    ck_assert_int_eq(base64_decode(out, &length), 0);
    return length;
}

static int compare_keys(const uint8_t *a, size_t a_length, const uint8_t *b, size_t b_length)
{
    int order = memcmp(a, b, a_length < b_length ? a_length : b_length);
    return order ? order : (a_length > b_length) - (a_length < b_length);
}

// Returns the last version of a key, or NULL if it has none at this revision.
static const struct model_event *find_at(const struct model_etcd *model, const uint8_t *key,
                                         size_t length, uint64_t revision)
{
    for (unsigned i = model->count; i-- > 0;) {
        const struct model_event *event = &model->events[i];
        if (event->mod <= revision && compare_keys(event->key, event->length, key, length) == 0)
            return event->gone ? NULL : event;
    }
    return NULL;
}

static void add(struct model_etcd *model, const uint8_t *key, size_t length, const char *value)
{
    const struct model_event *before = find_at(model, key, length, model->revision);
    ck_assert_uint_lt(model->count, MODEL_EVENTS);
    struct model_event *event = &model->events[model->count];
    *event = (struct model_event){.mod = model->revision,
                                  .create = before ? before->create : model->revision,
                                  .version = before ? before->version + 1 : 1,
                                  .length = length,
                                  .gone = !value};
    memcpy(event->key, key, length);
    snprintf(event->value, sizeof(event->value), "%s", value ? value : "");
    model->count++;
}

static json_t *number(uint64_t value)
{
    return json_sprintf("%lu", value);
}

static json_t *describe(const struct model_event *event)
{
    char key[2 * MODEL_KEY];
    base64_encode(event->key, event->length, key);
    return json_pack("{s:s, s:s, s:o, s:o, s:o}", "key", key, "value", event->value,
                     "create_revision", number(event->create), "mod_revision", number(event->mod),
                     "version", number(event->version));
}

static json_t *header(const struct model_etcd *model)
{
    return json_pack("{s:o}", "revision", number(model->revision));
}

// ---- requests ----

static int by_key(const void *a, const void *b)
{
    const struct model_event *x = *(const struct model_event *const *)a;
    const struct model_event *y = *(const struct model_event *const *)b;
    return compare_keys(x->key, x->length, y->key, y->length);
}

static json_t *range(const struct model_etcd *model, const json_t *request)
{
    const struct model_event *found[MODEL_EVENTS];
    uint8_t from[MODEL_KEY], to[MODEL_KEY];
    size_t from_length = decode_key(request, "key", from), count = 0;
    size_t to_length = decode_key(request, "range_end", to);
    uint64_t revision = etcd_number(request, "revision");
    if (!revision)
        revision = model->answers_old ? model->answers_old : model->revision;
    for (unsigned i = 0; i < model->count; i++) {
        const struct model_event *event = &model->events[i];
        int order = compare_keys(event->key, event->length, from, from_length);
        bool inside = to_length
                          ? order >= 0 && compare_keys(event->key, event->length, to, to_length) < 0
                          : order == 0;
        if (inside && find_at(model, event->key, event->length, revision) == event)
            found[count++] = event;
    }
    qsort(found, count, sizeof(found[0]), by_key);
    json_t *list = json_array();
    for (size_t i = 0; i < count; i++)
        json_array_append_new(list, describe(found[i]));
    return json_pack("{s:o, s:o, s:o}", "header", header(model), "kvs", list, "count",
                     number(count));
}

static bool holds(const struct model_etcd *model, const json_t *compare)
{
    uint8_t key[MODEL_KEY];
    size_t length = decode_key(compare, "key", key);
    const struct model_event *event = find_at(model, key, length, model->revision);
    const char *target = json_string_value(json_object_get(compare, "target"));
    ck_assert_str_eq(json_string_value(json_object_get(compare, "result")), "EQUAL");
    if (strcmp(target, "MOD") == 0)
        return (event ? event->mod : 0) == etcd_number(compare, "mod_revision");
    if (strcmp(target, "VALUE") == 0)
        return event &&
               strcmp(event->value, json_string_value(json_object_get(compare, "value"))) == 0;
    ck_assert_str_eq(target, "VERSION");
    return (event ? event->version : 0) == etcd_number(compare, "version");
}

static json_t *carry_out(struct model_etcd *model, const json_t *request)
{
    const json_t *list = json_object_get(request, "compare"), *one;
    json_t *responses = json_array();
    bool succeeded = true, writes = false;
    size_t i;
    json_array_foreach (list, i, one)
        succeeded = succeeded && holds(model, one);
    list = json_object_get(request, succeeded ? "success" : "failure");
    json_array_foreach (list, i, one)
        writes = writes || !json_object_get(one, "request_range");
    model->revision += writes;
    model->transactions++;
    json_array_foreach (list, i, one) {
        const json_t *put = json_object_get(one, "request_put");
        const json_t *removal = json_object_get(one, "request_delete_range");
        uint8_t key[MODEL_KEY];
        if (put) {
            size_t length = decode_key(put, "key", key);
            add(model, key, length, json_string_value(json_object_get(put, "value")));
            json_array_append_new(responses, json_pack("{s:{}}", "response_put"));
        } else if (removal) {
            size_t length = decode_key(removal, "key", key);
            bool there = find_at(model, key, length, model->revision);
            if (there)
                add(model, key, length, NULL);
            json_array_append_new(
                responses, json_pack("{s:{s:i}}", "response_delete_range", "deleted", (int)there));
        } else {
            json_array_append_new(responses,
                                  json_pack("{s:o}", "response_range",
                                            range(model, json_object_get(one, "request_range"))));
        }
    }
    json_t *answer = json_pack("{s:o, s:b, s:o}", "header", header(model), "succeeded", succeeded,
                               "responses", responses);
    if (model->claims)
        json_object_set_new(answer, "header",
                            json_pack("{s:o}", "revision", number(model->claims)));
    model->claims = 0;
    return answer;
}

static json_t *events_since(const struct model_etcd *model, uint64_t first)
{
    json_t *list = json_array();
    for (unsigned i = 0; i < model->count; i++)
        if (model->events[i].mod >= first)
            json_array_append_new(list, json_pack("{s:s, s:o}", "type",
                                                  model->events[i].gone ? "DELETE" : "PUT", "kv",
                                                  describe(&model->events[i])));
    return list;
}

// Sends changes until the test or the client ends the watch.
static void follow(struct model_etcd *model, int fd, uint64_t next)
{
    char byte;
    fake_etcd_stream(fd, true, "{\"result\": {\"created\": true}}\n");
    pthread_mutex_lock(&model->lock);
    unsigned run = model->watch_run;
    while (!model->closing && model->watch_run == run &&
           recv(fd, &byte, 1, MSG_PEEK | MSG_DONTWAIT) != 0) {
        if (next <= model->revision && !model->watches_hang) {
            json_t *line = json_pack("{s:{s:o}}", "result", "events", events_since(model, next));
            char *text = json_dumps(line, JSON_COMPACT);
            next = model->revision + 1;
            fake_etcd_stream(fd, false, text);
            fake_etcd_stream(fd, false, "\n");
            free(text);
            json_decref(line);
        }
        pthread_mutex_unlock(&model->lock);
        usleep(500);
        pthread_mutex_lock(&model->lock);
    }
    pthread_mutex_unlock(&model->lock);
}

static bool take(unsigned *left)
{
    return *left ? (*left)--, true : false;
}

static bool answer(void *context, int fd, const char *text)
{
    struct model_etcd *model = context;
    json_t *request = json_loads(strstr(text, "\r\n\r\n"), 0, NULL), *result = NULL;
    unsigned delay = 0;
    bool lost = false;
    if (strstr(text, "/v3/watch")) {
        follow(model, fd,
               etcd_number(json_object_get(request, "create_request"), "start_revision"));
        json_decref(request);
        return false;
    }
    pthread_mutex_lock(&model->lock);
    if (strstr(text, "/v3/kv/range")) {
        result = range(model, request);
        delay = model->delay_ranges;
        model->delayed_ranges += delay > 0;
    } else if (strstr(text, "/v3/kv/txn") && !(lost = take(&model->lose_requests))) {
        result = carry_out(model, request);
        lost = take(&model->lose_answers);
    }
    pthread_mutex_unlock(&model->lock);
    usleep(delay * 1000);
    char *body = json_dumps(result, JSON_COMPACT);
    if (!lost)
        fake_etcd_send(fd, "200 OK", body ? body : "{}");
    free(body);
    json_decref(result);
    json_decref(request);
    return !lost;
}

// ---- for tests ----

void model_etcd_start(struct model_etcd *model)
{
    signal(SIGPIPE, SIG_IGN);
    pthread_mutex_init(&model->lock, NULL);
    model->revision = 1;
    model->fake.answer = answer;
    model->fake.context = model;
    fake_etcd_start(&model->fake);
}

void model_etcd_stop(struct model_etcd *model)
{
    MODEL_SET(model, model->closing = true);
    fake_etcd_stop(&model->fake);
}

void model_etcd_put(struct model_etcd *model, const char *key, const char *value)
{
    const struct store_bytes change = etcd_change_key();
    uint8_t name[MODEL_KEY] = PREFIX;
    char text[MODEL_VALUE], tag[32];
    const uint64_t number_of_change = 1000 + model->revision;
    base64_encode((const uint8_t *)value, strlen(value), text);
    base64_encode((const uint8_t *)&number_of_change, sizeof(number_of_change), tag);
    pthread_mutex_lock(&model->lock);
    model->revision++;
    strcpy((char *)name + strlen(PREFIX), key);
    add(model, name, strlen(PREFIX) + strlen(key), text);
    memcpy(name + strlen(PREFIX), change.data, change.length);
    add(model, name, strlen(PREFIX) + change.length, tag);
    pthread_mutex_unlock(&model->lock);
}

void model_etcd_go_back(struct model_etcd *model, uint64_t revision)
{
    pthread_mutex_lock(&model->lock);
    while (model->count && model->events[model->count - 1].mod > revision)
        model->count--;
    model->revision = revision;
    model->watch_run++;
    pthread_mutex_unlock(&model->lock);
}
