// The table of ferryd's methods: the checks of parameters, and the routes of HTTP.
#include <stdlib.h>
#include <string.h>

#include "base/text/phrases.h"
#include "cluster/api/tenant_view.h"
#include "tests/unit/run_suite.h"

START_TEST(test_parameters)
{
    static const struct {
        const char *method, *params, *error; // error NULL: they are accepted
    } cases[] = {
        {"vm.list", "{}", NULL},
        {"vm.list", "{\"limit\": 0}", "\"limit\" must be at least 1"},
        {"vm.list", "{\"limit\": \"1\"}", "\"limit\" must be an integer"},
        {"vm.list", "{\"all\": 1}", "\"all\" must be true or false"},
        {"vm.list", "{\"sate\": \"running\"}",
         "vm.list: unknown parameter \"sate\" (valid parameters: all"},
        {"cluster.status", "{\"a\": 1}",
         "unknown parameter \"a\" (this method takes no parameters)"},
        {"vm.start", "{}", "missing required parameter \"name\""},
        {"vm.start", "{\"name\": \"\"}", "\"name\" must be 1 to"},
        {"vm.start", "{\"name\": null}", "\"name\" must be a string"},
        {"vm.create", "{\"name\": \"a\", \"description\": []}", "must be an object"},
        {"vm.create", "{\"name\": \"a\", \"description\": {}, \"restart\": \"al\"}",
         "\"restart\" must be one of always|on-failure|never"},
        {"vm.create", "{\"name\": \"a\", \"description\": {}, \"restart\": \"never\"}", NULL},
        {"vm.create", "{\"name\": \"a\", \"description\": {}, \"restart\": \"on-failure|never\"}",
         "must be one of"},
        {"cluster.token_create", "{\"role\": \"viewer|operator|admin\"}", "must be one of"},
        {"cluster.voter", "{\"add\": [\"a\", 1]}", "\"add\" must be a list of strings"},
        {"cluster.voter", "{\"add\": [\"a\"], \"remove\": []}", NULL},
        {"vm.migrate", "{\"name\": \"a\", \"downtime_ns\": 1}",
         "\"downtime_ns\" must be between 1ms and 1m"},
        {"vm.migrate", "{\"name\": \"a\", \"bandwidth\": 1}",
         "\"bandwidth\" must be between 64 KiB and 1 TiB"},
        {"vm.events", "{\"since\": -1}", "\"since\" must be at least 0"},
        {"vm.events", "{\"since\": 0}", NULL},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct error err = {0};
        json_t *params = json_loads(cases[i].params, 0, NULL);
        int r = api_check_params(api_find_method(cases[i].method), params, &err);
        ck_assert_msg(r == (cases[i].error ? -EINVAL : 0), "%s %s: %s", cases[i].method,
                      cases[i].params, err.message);
        if (r)
            ck_assert_msg(strstr(err.message, cases[i].error), "%s", err.message);
        json_decref(params);
    }
}
END_TEST

START_TEST(test_routes)
{
    static const struct {
        const char *verb, *path, *method, *params; // without a method `params` is what is allowed
    } cases[] = {
        {"GET", "/v1/machines", "vm.list", "{}"},
        {"GET", "/v1/machines/web", "vm.show", "{\"name\":\"web\"}"},
        {"DELETE", "/v1/machines/web", "vm.delete", "{\"name\":\"web\"}"},
        {"POST", "/v1/machines/w/start", "vm.start", "{\"name\":\"w\"}"},
        {"POST", "/v1/hosts/h1/drain", "cluster.drain", "{\"host\":\"h1\"}"},
        {"POST", "/v1/machines/web", NULL, "GET, DELETE, PATCH"},
        {"GET", "/v1/machines/", NULL, ""},
        {"GET", "/v1/machines/web/", NULL, ""},
        {"GET", "/v1/machines/web/start/more", NULL, ""},
        {"GET", "/v1/machine", NULL, ""},
        {"GET", "/v1/machines/\xff", NULL, ""},
        {"GET", "", NULL, ""},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char allowed[API_ALLOWED_SIZE];
        json_t *params = json_object();
        const struct api_method_entry *method =
            api_find_route(cases[i].verb, cases[i].path, params, allowed);
        char *text = json_dumps(params, JSON_COMPACT);
        if (cases[i].method) {
            ck_assert_ptr_nonnull(method);
            ck_assert_str_eq(method->name, cases[i].method);
            ck_assert_str_eq(text, cases[i].params);
        } else {
            ck_assert_ptr_null(method);
            ck_assert_str_eq(allowed, cases[i].params);
            ck_assert_str_eq(text, "{}");
        }
        free(text);
        json_decref(params);
    }
}
END_TEST

START_TEST(test_paths)
{
    static const struct {
        const char *pattern, *path, *part; // NULL: no match
    } cases[] = {
        {"/v1/hosts", "/v1/hosts", ""},
        {"/v1/hosts", "/v1/hosts/", NULL},
        {"/v1/hosts", "/v1/host", NULL},
        {"/v1/machines/{name}", "/v1/machines/web", "web"},
        {"/v1/machines/{name}", "/v1/machines/", NULL},
        {"/v1/machines/{name}", "/v1/machines/web/start", NULL},
        {"/v1/machines/{name}/start", "/v1/machines/web/start", "web"},
        {"/v1/machines/{name}/start", "/v1/machines//start", NULL},
        {"/v1/machines/{name}/start", "/v1/machines/web/stop", NULL},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const char *part;
        size_t length;
        bool matches = api_match_path(cases[i].pattern, cases[i].path, &part, &length);
        ck_assert_msg(matches == (cases[i].part != NULL), "'%s'", cases[i].path);
        if (matches) {
            ck_assert_uint_eq(length, strlen(cases[i].part));
            ck_assert_mem_eq(part, cases[i].part, length);
        }
    }
}
END_TEST

START_TEST(test_texts)
{
    static const struct {
        const char *method, *name, *text, *params; // params NULL: it is refused
    } cases[] = {
        {"vm.list", "limit", "20", "{\"limit\":20}"},
        {"vm.list", "limit", "", NULL},
        {"vm.list", "limit", " 2", NULL},
        {"vm.list", "limit", "2x", NULL},
        {"vm.list", "limit", "99999999999999999999", NULL},
        {"vm.list", "all", "true", "{\"all\":true}"},
        {"vm.list", "all", "yes", NULL},
        {"vm.list", "host", "h1", "{\"host\":\"h1\"}"},
        {"vm.list", "host", "\xff", NULL},
        {"vm.list", "nothing", "h1", NULL},
        {"cluster.voter", "add", "h1", "{\"add\":[\"h1\"]}"},
        {"vm.set", "now", "{\"cpus\":2}", "{\"now\":{\"cpus\":2}}"},
        {"vm.set", "now", "{", NULL},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct error err = {0};
        json_t *params = json_object();
        int r = api_add_text(api_find_method(cases[i].method), cases[i].name, cases[i].text, params,
                             &err);
        char *text = json_dumps(params, JSON_COMPACT);
        ck_assert_int_eq(r, cases[i].params ? 0 : -EINVAL);
        ck_assert_str_eq(text, cases[i].params ? cases[i].params : "{}");
        free(text);
        json_decref(params);
    }
}
END_TEST

static bool has_field(const struct api_field *field, const char *name, size_t length)
{
    for (; field && field->name; field++)
        if (strlen(field->name) == length && strncmp(field->name, name, length) == 0)
            return true;
    return false;
}

// Each name and each route is there once, and the parameters in paths exist.
START_TEST(test_table)
{
    for (const struct api_method_entry *method = api_methods; method->name; method++) {
        ck_assert_ptr_eq(api_find_method(method->name), method);
        ck_assert_ptr_nonnull(method->summary);
        ck_assert(!method->path == !method->verb);
        for (const struct api_method_entry *other = method + 1; method->path && other->name;
             other++)
            ck_assert(!other->path || strcmp(other->verb, method->verb) != 0 ||
                      strcmp(other->path, method->path) != 0);
        for (const char *at = method->path; at && (at = strchr(at, '{')); at++)
            ck_assert_msg(has_field(method->params, at + 1, strcspn(at + 1, "}")), "%s",
                          method->path);
    }
}
END_TEST

// A tenant may be hostile to others. So each method that it may use is listed here. Such a
// method shows and changes only the tenant's own, and nothing that its neighbours notice.
START_TEST(test_methods_for_tenants)
{
    static const char *const allowed[] = {
        "cluster.hosts",
        "vm.list",
        "vm.show",
        "vm.create",
        "image.list",
        "vm.start",
        "vm.restart",
        "vm.clone",
        "vm.prune_templates",
        "vm.backup.create",
        "vm.backup.status",
        "backup.list",
        "backup.restore",
        "backup.schedules",
        "backup.schedule_set",
        "backup.schedule_remove",
        "backup.repositories",
        "vm.stop",
        "vm.delete",
        "vm.set",
        "vm.explain",
        "replica.list",
        "vm.replica",
        "vm.device.list",
        "vm.hello",
        "vm.events.subscribe",
        "vm.check_restart",
        "vm.events",
        "event.list",
        "arrival.offer",
        "arrival.show",
        "arrival.commit",
        "arrival.withdraw",
        "cluster.tenants",
        "cluster.tokens",
        "cluster.token_create",
        "cluster.token_revoke",
        "operation.list",
        "operation.show",
        "operation.cancel",
        "usage.show",
        "vm.stats",
        "vm.history",
        "vm.addresses",
        "vm.log",
        "vm.migration",
        "vm.ports",
        "network.list",
        "network.show",
        "vm.pause",
        "vm.resume",
        "vm.reset",
        "vm.balloon",
        "vm.type",
        "vm.console.connect",
        "vm.screen.connect",
        "cluster.audit",
    };
    for (const struct api_method_entry *method = api_methods; method->name; method++) {
        bool found = false;
        for (size_t i = 0; i < sizeof(allowed) / sizeof(allowed[0]); i++)
            found = found || strcmp(allowed[i], method->name) == 0;
        ck_assert_msg(found == (method->for_tenants != NULL), "%s", method->name);
    }
}
END_TEST

// Fields that usually hold a host's own text, and one that a later version might add.
START_TEST(test_no_method_shows_host_texts_to_tenants)
{
    static const char *const keys[] = {"reason",  "verdict_reason", "waits", "error",
                                       "failure", "problem",        "path",  "untried",
                                       "why_not", "added_later"};
    for (const struct api_method_entry *method = api_methods; method->name; method++) {
        json_auto_t *fields = json_object();
        for (size_t i = 0; i < sizeof(keys) / sizeof(keys[0]); i++)
            json_object_set_new(fields, keys[i], json_string("crash canary"));
        json_auto_t *result = json_deep_copy(fields);
        json_object_set_new(result, "machines", json_pack("[o]", json_deep_copy(fields)));
        json_object_set(result, "data", fields);
        tenant_view_filter(result, method->for_tenants);
        char *text = json_dumps(result, 0);
        ck_assert_msg(!strstr(text, "canary"), "%s: %s", method->name, text);
        free(text);

        struct error errors[] = {{EINVAL, "canary", NULL},
                                 {EDQUOT, "canary", NULL},
                                 {EBUSY, "canary", "no-room"},
                                 {EREMOTEIO, "canary", "not-found"}};
        for (size_t i = 0; i < sizeof(errors) / sizeof(errors[0]); i++) {
            tenant_view_error("", method->name, &errors[i]);
            ck_assert_str_eq(errors[i].message, "canary");
            tenant_view_error("acme", method->name, &errors[i]);
            ck_assert_ptr_null(strstr(errors[i].message, "canary"));
        }
    }
    ck_assert_str_eq(tenant_view_text("crash", "failed"), "crash");
}
END_TEST

START_TEST(test_tenants_get_the_same_summary_from_both_versions)
{
    static const char *const cases[][2] = {
        {PHRASE_DISK_TOO_SMALL ": canary", "--disk-size: the image 'canary'"},
        {PHRASE_NO_HOST ": 1 is " PHRASE_MISSING_POOL, "no host fits: 1 lacks a pool"},
        {PHRASE_GIVEN_UP ": canary", "it has failed, and isn't started again: canary"},
        {PHRASE_SUPERSEDED ": canary", "after another request, canary"},
        {"canary: failed to " PHRASE_FREEZE, "freezing the file systems: canary"},
        {"canary " PHRASE_OMITTED, "canary is left out, because canary"},
        {"canary, so " PHRASE_BACKUPS_INCOMPLETE, "canary, and earlier backups may lack them"},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const char *summary = tenant_view_text(cases[i][0], "fine");
        ck_assert_msg(summary[0] && !strstr(summary, "canary"), "%s", cases[i][0]);
        ck_assert_str_eq(tenant_view_text(cases[i][1], "fine"), summary);
    }
    ck_assert_str_eq(tenant_view_text(PHRASE_STARTING, "fine"), PHRASE_STARTING);
    ck_assert_str_eq(tenant_view_text(PHRASE_STARTING ": canary", "fine"), "");
}
END_TEST

START_TEST(test_only_problems_refer_tenants_to_the_operator)
{
    static const char ask[] = "ask a cluster operator for details";
    static const struct {
        const char *event, *state, *verdict, *key, *expected;
    } cases[] = {
        {NULL, "starting", "in-progress", "reason", ""},
        {NULL, "done", NULL, "message", ""},
        {"desired", NULL, NULL, "reason", ""},
        {"verdict", NULL, "in-progress", "reason", ""},
        {NULL, "pending", "stuck", "reason", ask},
        {NULL, "failed", "in-progress", "reason", ask},
        {NULL, "failed", NULL, "message", ask},
        {NULL, NULL, "fine", "failure", ask},
        {NULL, NULL, NULL, "reason", ask},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        json_auto_t *result =
            json_pack("{s:s*, s:s*, s:s*, s:s}", "event", cases[i].event, "state", cases[i].state,
                      "verdict", cases[i].verdict, cases[i].key, "canary");
        tenant_view_filter(result, "event state verdict reason? message? failure?");
        ck_assert_str_eq(json_string_value(json_object_get(result, cases[i].key)),
                         cases[i].expected);
    }

    json_auto_t *job = json_pack("{s:[s, s]}", "notes", "reading all of disk0, because canary",
                                 "canary is left out, because canary");
    tenant_view_filter(job, api_find_method("vm.backup.status")->for_tenants);
    const char *note;
    ck_assert_int_eq(json_unpack(job, "{s:[s!]}", "notes", &note), 0);
    ck_assert(strstr(note, "isn't in the backup") && !strstr(note, "canary"));
}
END_TEST

START_TEST(test_other_clusters_reach_only_ports_for_migrations)
{
    static const char *const refused[] = {"tcp://127.0.0.1:22",    "tcp://127.0.0.1:7099",
                                          "tcp://127.0.0.1:7164",  "tcp://127.0.0.1:ssh",
                                          "tcp://127.0.0.1:72636", ""};
    ck_assert_str_eq(api_inbound_port("tcp://127.0.0.1:7100", "7100-7163"), "7100");
    ck_assert_str_eq(api_inbound_port("tcp://127.0.0.1:7163", "7100-7163"), "7163");
    ck_assert_str_eq(api_inbound_port("tcp://127.0.0.1:40000", "0"), "40000");
    for (size_t i = 0; i < sizeof(refused) / sizeof(refused[0]); i++)
        ck_assert_msg(!api_inbound_port(refused[i], "7100-7163"), "%s", refused[i]);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("API methods");
    TCase *tcase = tcase_create("API methods");
    tcase_add_test(tcase, test_parameters);
    tcase_add_test(tcase, test_routes);
    tcase_add_test(tcase, test_paths);
    tcase_add_test(tcase, test_texts);
    tcase_add_test(tcase, test_table);
    tcase_add_test(tcase, test_methods_for_tenants);
    tcase_add_test(tcase, test_no_method_shows_host_texts_to_tenants);
    tcase_add_test(tcase, test_tenants_get_the_same_summary_from_both_versions);
    tcase_add_test(tcase, test_only_problems_refer_tenants_to_the_operator);
    tcase_add_test(tcase, test_other_clusters_reach_only_ports_for_migrations);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
