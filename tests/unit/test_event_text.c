// Events of a cluster as sentences: one life of a machine, in the order in which a cluster reports
// it.
#include <check.h>
#include <string.h>

#include "programs/ferry/text/event_text.h"
#include "tests/unit/run_suite.h"

static const struct {
    const char *event, *sentence; // NULL: none
} life[] = {
    {"{'event': 'host-joined', 'host': 'h1', 'uuid': ''}", "host h1 joined the cluster"},
    {"{'event': 'host-changed', 'host': 'h1', 'uuid': ''}", "host h1 is accepting machines"},
    {"{'event': 'host-changed', 'host': 'h2', 'uuid': ''}", "host h2 is accepting machines"},
    {"{'event': 'host-changed', 'host': 'h1', 'uuid': ''}", NULL},
    {"{'event': 'host-changed', 'host': 'h1', 'uuid': '', 'draining': true}",
     "host h1 is draining"},
    {"{'event': 'host-changed', 'host': 'h1', 'uuid': ''}", "host h1 is accepting machines"},
    {"{'event': 'desired', 'desired': 'running', 'migrate_to': ''}", "web is scheduled to run"},
    {"{'event': 'owner', 'stage': 'none', 'host': '', 'migration': ''}", NULL},
    {"{'event': 'owner', 'stage': 'assigned', 'host': 'h1', 'migration': ''}", NULL},
    {"{'event': 'state', 'state': 'starting', 'host': 'h1', 'reason': ''}",
     "web is starting on h1"},
    {"{'event': 'state', 'state': 'running', 'host': 'h1', 'reason': ''}", "web is running on h1"},
    {"{'event': 'desired', 'desired': 'running', 'migrate_to': 'h2'}",
     "web is scheduled to migrate to h2"},
    {"{'event': 'owner', 'host': 'h1', 'migration': 'reserved', 'target': 'h2'}",
     "web is migrating to h2"},
    {"{'event': 'desired', 'desired': 'running', 'migrate_to': ''}", NULL},
    {"{'event': 'owner', 'host': 'h1', 'migration': 'switching', 'target': 'h2'}", NULL},
    {"{'event': 'owner', 'host': 'h2', 'migration': 'done', 'target': 'h2'}", "web migrated to h2"},
    {"{'event': 'state', 'state': 'running', 'host': 'h2', 'reason': 'it swaps'}",
     "web is running on h2: it swaps"},
    {"{'event': 'host-copied', 'host': 'h2', 'address': '10.0.0.4', 'uuid': ''}",
     "rejected a duplicate of host h2: 10.0.0.4 is running from a copy of its disk"},
    {"{'event': 'host-dead', 'host': 'h2', 'uuid': ''}",
     "host h2 was lost: it stopped renewing its lease"},
    {"{'event': 'desired', 'desired': 'stopped', 'migrate_to': ''}", "web is scheduled to stop"},
    {"{'event': 'state', 'state': 'starting', 'host': 'h1', 'reason': ''}", NULL},
    {"{'event': 'state', 'state': 'stopped', 'host': '', 'reason': 'killed'}",
     "web stopped: killed"},
    {"{'event': 'delete'}", "web is being deleted"},
    {"{'event': 'gone', 'revision': 9}", "web was deleted"},
    {"{'event': 'cleaned-up', 'revision': 9}", NULL},
    {"{'event': 'cleanup', 'hosts': ['h2', 'h3'], 'reason': ''}",
     "web was deleted; cleanup is pending on h2, h3"},
    {"{'event': 'cleaned-up', 'revision': 10}", "web was cleaned up on all hosts"},
};

START_TEST(tells_a_life)
{
    static const char uuid[] = "429087a4-9175-416d-bb7a-d1762ace84ff";
    struct event_text text;
    char sentence[EVENT_TEXT_SIZE], line[200];
    event_text_init(&text);
    event_text_set_name(&text, uuid, "web");
    for (size_t i = 0; i < sizeof(life) / sizeof(life[0]); i++) {
        snprintf(line, sizeof(line), "%s", life[i].event);
        for (char *c = line; (c = strchr(c, '\''));)
            *c = '"';
        json_t *event = json_loads(line, 0, NULL);
        ck_assert_ptr_nonnull(event);
        if (!json_object_get(event, "uuid"))
            json_object_set_new(event, "uuid", json_string(uuid));
        bool has_text = event_text_write(&text, event, sentence);
        ck_assert_msg(has_text == (life[i].sentence != NULL), "%s", line);
        if (has_text)
            ck_assert_str_eq(sentence, life[i].sentence);
        json_decref(event);
    }
    event_text_free(&text);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("event text");
    TCase *tests = tcase_create("event text");
    tcase_add_test(tests, tells_a_life);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
