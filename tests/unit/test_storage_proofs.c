// What a host has to show before a machine starts there. The machine ran on host "a" last, and is
// to start on "b". Each row changes one fact of a start that is allowed.
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "cluster/records/storage_proofs.h"
#include "tests/unit/run_suite.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))

#define STORAGE(members)                                                                           \
    "{\"directories\": {\"srv:\": {\"directory\": \"/srv\", \"marker\": \"m\", \"stamp\": "        \
    "\"1 2 3\", " members "}}}"
#define PROOF(name) "\"proof\": \"" name "\""

static char facts[] = "{\"pools\": [{\"name\": \"srv\", \"path\": \"/srv\", \"shared\": true}]}";
static char config_text[] = "{\"kernel\": \"/boot/k\", \"disks\": [{\"path\": \"/srv/disk\"}]}";

#define PROVED    "1 2 3" // the start compares the marker with the stamp that has the proof
#define REFUSED   ""      // no marker has this stamp
#define NOT_ASKED NULL

static const struct {
    const char *stamp;
    const char *a, *b, *recorded, *bound_to;
    bool is_a_dead, is_incoming;
} starts[] = {
    {.stamp = PROVED, STORAGE(PROOF("p")), STORAGE(PROOF("p"))},
    {.stamp = REFUSED, STORAGE(PROOF("p")), STORAGE(PROOF("q"))},
    {.stamp = REFUSED, STORAGE(PROOF("p")), STORAGE(PROOF("p") ", \"error\": \"unmounted\"")},
    {.stamp = PROVED, STORAGE(PROOF("p")), STORAGE(PROOF("q") ", \"inherits\": [\"p\"]")},
    // The last host has got a new proof since the machine ran there.
    {.stamp = PROVED, STORAGE(PROOF("q")), STORAGE(PROOF("p")), .recorded = "p"},
    {.stamp = PROVED, STORAGE(PROOF("q")), STORAGE(PROOF("q")), .recorded = "p"},
    {.stamp = REFUSED,
     STORAGE(PROOF("q") ", \"pending\": true"),
     STORAGE(PROOF("q")),
     .recorded = "p"},
    {.stamp = REFUSED, NULL, STORAGE(PROOF("q")), .recorded = "p"},
    {.stamp = REFUSED, NULL, STORAGE(PROOF("p")), .recorded = "p q"},
    // Only an operator overrules a proof: the last host is dead, and the machine is bound to "b".
    {.stamp = REFUSED, STORAGE(PROOF("p")), STORAGE(PROOF("q")), .is_a_dead = true},
    {.stamp = REFUSED, STORAGE(PROOF("p")), STORAGE(PROOF("q")), .bound_to = "b"},
    {.stamp = NOT_ASKED,
     STORAGE(PROOF("p")),
     STORAGE(PROOF("q")),
     .bound_to = "b",
     .is_a_dead = true},
    {.stamp = NOT_ASKED, STORAGE(PROOF("p")), STORAGE(PROOF("q")), .is_incoming = true},
};

START_TEST(another_host_needs_the_proof_of_the_last_one)
{
    auto_free char *a = starts[_i].a ? strdup(starts[_i].a) : NULL, *b = strdup(starts[_i].b);
    struct host_entry hosts[] = {
        {"a", .host = {.mod = 1, .facts = facts, .storage = a},
         .status = {.mod = 1, .declared_dead = starts[_i].is_a_dead}},
        {"b", .host = {.mod = 1, .facts = facts, .storage = b}, .status = {.mod = 1}},
    };
    const struct record_view view = {.hosts = hosts, .host_count = COUNT(hosts)};
    struct machine_entry entry = {.machine.config_text = config_text,
                                  .owner = {.ran = true, .disks.last_host = "a"}};
    strcpy(entry.owner.disks.proofs, starts[_i].recorded ?: "");
    strcpy(entry.machine.host, starts[_i].bound_to ?: "");
    json_auto_t *list = storage_expect(&view, &entry, "b", config_text, 0, starts[_i].is_incoming);
    const json_t *stamp = json_object_get(json_array_get(list, 0), "stamp");
    ck_assert_pstr_eq(json_string_value(stamp), starts[_i].stamp);
}
END_TEST

// The first run starts the machine with its disk, and the second one makes that disk.
START_TEST(the_last_host_needs_its_marker)
{
    char storage[] = STORAGE(PROOF("p"));
    struct host_entry host = {"a", .host = {.mod = 1, .facts = facts, .storage = storage},
                              .status = {.mod = 1}};
    const struct record_view view = {.hosts = &host, .host_count = 1};
    const struct machine_entry entry = {.machine.config_text = config_text,
                                        .owner = {.ran = !_i, .disks.last_host = "a"}};
    json_auto_t *list = storage_expect(&view, &entry, "a", config_text, (uint32_t)_i, false);
    ck_assert_str_eq(json_field_text(json_array_get(list, 0), "marker"), "m");
    ck_assert_ptr_null(json_object_get(json_array_get(list, 0), "stamp"));
}
END_TEST

// Host "a" has joined anew since the machine ran there with the proof "p".
static const struct {
    const char *stamp;
    const char *a, *b;
    bool is_b_dead;
} returns[] = {
    {.stamp = NOT_ASKED, STORAGE(PROOF("p")), STORAGE(PROOF("p"))},
    {.stamp = REFUSED, STORAGE(PROOF("q")), STORAGE(PROOF("p"))},
    {.stamp = NOT_ASKED, STORAGE(PROOF("q")), STORAGE(PROOF("p")), .is_b_dead = true},
    {.stamp = NOT_ASKED, STORAGE(PROOF("q")), STORAGE(PROOF("q"))},
    {.stamp = NOT_ASKED, STORAGE(PROOF("q") ", \"inherits\": []"), STORAGE(PROOF("p"))},
};

START_TEST(the_name_of_the_last_host_is_no_proof)
{
    auto_free char *a = strdup(returns[_i].a), *b = strdup(returns[_i].b);
    struct host_entry hosts[] = {
        {"a", .host = {.mod = 1, .facts = facts, .storage = a}, .status = {.mod = 1}},
        {"b", .host = {.mod = 1, .facts = facts, .storage = b},
         .status = {.mod = 1, .fenced = returns[_i].is_b_dead}},
    };
    const struct record_view view = {.hosts = hosts, .host_count = COUNT(hosts)};
    const struct machine_entry entry = {
        .machine.config_text = config_text,
        .owner = {.ran = true, .disks = {.last_host = "a", .proofs = "p"}}};
    json_auto_t *list = storage_expect(&view, &entry, "a", config_text, 0, false);
    const json_t *stamp = json_object_get(json_array_get(list, 0), "stamp");
    ck_assert_pstr_eq(json_string_value(stamp), returns[_i].stamp);
}
END_TEST

START_TEST(a_local_pool_proves_nothing)
{
    char storage[] = STORAGE(PROOF("p") ", \"local\": true");
    json_auto_t *proofs =
        storage_proofs_of_host(&(struct host_entry){.host.storage = storage}, true);
    ck_assert_uint_eq(json_array_size(proofs), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("storage proofs");
    TCase *tests = tcase_create("storage proofs");
    tcase_add_loop_test(tests, another_host_needs_the_proof_of_the_last_one, 0, COUNT(starts));
    tcase_add_loop_test(tests, the_last_host_needs_its_marker, 0, 2);
    tcase_add_loop_test(tests, the_name_of_the_last_host_is_no_proof, 0, COUNT(returns));
    tcase_add_test(tests, a_local_pool_proves_nothing);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
