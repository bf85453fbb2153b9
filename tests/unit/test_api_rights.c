// Who may call what, which machines a tenant finds, and what it may write into their records. In a
// real cluster, each method's own checks come first, and hide whether these last ones work.
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/secret_digest.h"
#include "cluster/api/addressing.h"
#include "cluster/api/record_rules.h"
#include "cluster/api/tenant_view.h"
#include "cluster/api/tokens.h"
#include "cluster/member/member.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/scene.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))

#define OWN     "11111111-1111-4111-8111-111111111111"
#define FOREIGN "22222222-2222-4222-8222-222222222222"
#define NOBODYS "33333333-3333-4333-8333-333333333333"

static struct api api = {.host = "a"};
static struct api_caller caller = {.api = &api, .role = API_OPERATOR, .tenant = "acme"};
static struct api_call call = {.api = &api, .caller = &caller};
static struct error err;

// ---- callers ----

START_TEST(each_method_needs_its_role)
{
    json_auto_t *params = json_pack("{s:s}", "host", "b");
    caller.role = (enum api_role)(_i / 4);
    strcpy(caller.tenant, _i & 1 ? "acme" : "");
    api.client_host = _i & 2;
    for (const struct api_method_entry *method = api_methods; method->name; method++) {
        const bool may_call = method->role <= caller.role && (!(_i & 1) || method->for_tenants);
        const bool is_served = !api.client_host || method->client_host == API_ALLOWED;
        ck_assert_msg(api_may_call(&caller, method) == may_call, "%s", method->name);
        ck_assert_msg((api_check_call(&caller, method, params, &err) != -EPERM) ==
                          (may_call && is_served),
                      "%s", method->name);
    }
    const enum trust_level levels[] = {
        [API_ADMIN] = TRUST_ADMIN, [API_LOCAL] = api.client_host ? TRUST_OPERATOR : TRUST_LOCAL};
    ck_assert_int_eq(api_trust_level(&call), levels[caller.role]);
}
END_TEST

START_TEST(a_client_host_changes_only_itself)
{
    json_auto_t *params = json_pack("{s:s}", "host", api.host);
    api.client_host = true;
    caller = (struct api_caller){.api = &api, .role = API_LOCAL};
    for (const struct api_method_entry *method = api_methods; method->name; method++)
        ck_assert_msg(
            (api_check_call(&caller, method, params, &err) != -EPERM) ==
                (method->client_host == API_ALLOWED || method->client_host == API_OWN_HOST),
            "%s", method->name);
}
END_TEST

START_TEST(a_certificate_gives_only_what_its_unit_says)
{
    static const struct {
        const char *unit, *tenant;
        enum api_role role;
    } cases[] = {
        {"", "", API_OPERATOR},
        {MEMBER_UNIT_READ_ONLY, "", API_VIEWER},
        {MEMBER_UNIT_TENANT "acme", "acme", API_OPERATOR},
        {MEMBER_UNIT_READ_ONLY " " MEMBER_UNIT_TENANT "acme", "acme", API_VIEWER},
        {MEMBER_UNIT_TENANT, "-", API_OPERATOR}, // "" would be all tenants
        {MEMBER_UNIT_TENANT "a/b", "-", API_OPERATOR},
    };
    for (int i = 0; i < COUNT(cases); i++) {
        struct tls_subject subject = {.client = true, .name = "alice"};
        strcpy(subject.unit, cases[i].unit);
        caller = api_caller_of(&api, &subject);
        ck_assert_str_eq(caller.tenant, cases[i].tenant);
        ck_assert_int_eq(caller.role, cases[i].role);
        call.method = api_methods;
        ck_assert_int_eq(api_check_caller_is_host(&call), -EPERM);
    }
}
END_TEST

#define TOKEN_ID "0123456789abcdef"
#define SECRET   TOKEN_ID TOKEN_ID TOKEN_ID TOKEN_ID
static struct record stored_token = {.key = {RECORD_TOKEN, TOKEN_ID}};
static bool is_store_down;

__typeof__(record_client_list) __wrap_record_client_list;
int __wrap_record_client_list(struct record_client *records, enum record_kind kind,
                              const char *after, unsigned limit,
                              int (*take)(void *, struct record *, uint64_t), void *context,
                              bool *more, struct error *why)
{
    *more = false;
    if (is_store_down)
        return -EAGAIN;
    return stored_token.value.mod ? take(context, &stored_token, 0) : 0;
}

START_TEST(a_token_counts_while_it_is_whole_and_known_to_be_valid)
{
    enum { EXPIRED, REVOKED, OF_A_HOSTS_USER, OTHER_DIGEST, STORE_DOWN };
    struct token_cache cache;
    char text[] = TOKEN_PREFIX TOKEN_ID "_" SECRET;
    struct token_record *token = &stored_token.value.token;
    *token = (struct token_record){.mod = 1, .role = "viewer", .tenant = "b", .ends = INT64_MAX};
    ck_assert(secret_digest(SECRET, token->digest));
    token_cache_init(&cache, &api.records);
    api.tokens = &cache;
    ck_assert_int_eq(api_token_check(&api, text, true, &caller, &err), 0);
    ck_assert(caller.role == API_VIEWER && strcmp(caller.tenant, "b") == 0 && !caller.is_host);
    for (char *c = text; *c && _i == 0; c++) {
        *c ^= 1;
        ck_assert_int_eq(api_token_check(&api, text, true, &caller, &err), -EPERM);
        *c ^= 1;
    }
    token->ends = _i == EXPIRED ? clock_realtime_ns() / NSEC_PER_SEC - 60 : token->ends;
    token->mod = _i != REVOKED;
    strcpy(token->role, _i == OF_A_HOSTS_USER ? "local" : "viewer");
    token->digest[SECRET_DIGEST_SIZE - 2] ^= _i == OTHER_DIGEST;
    is_store_down = _i == STORE_DOWN;
    // The list gets old. If the computer has just booted, a time before that would be in the
    // future.
    const uint64_t age = is_store_down ? TOKENS_KEPT_NS : 2 * NSEC_PER_SEC;
    if (cache.read_ns > age) {
        cache.read_ns -= age;
        ck_assert_int_eq(api_token_check(&api, text, true, &caller, &err),
                         is_store_down ? -EAGAIN : -EPERM);
    }
    token_cache_free(&cache);
}
END_TEST

static unsigned commits;

__typeof__(api_read) __wrap_api_read;
int __wrap_api_read(struct api_call *of)
{
    return 0;
}

__typeof__(record_client_commit) __wrap_record_client_commit;
enum change_outcome __wrap_record_client_commit(struct record_client *records,
                                                const struct change *made, uint64_t *revision,
                                                struct error *why)
{
    commits++;
    return CHANGE_COMMITTED;
}

static int call_with(api_method *method, const char *params)
{
    json_auto_t *parsed = scene_parse(params);
    call.params = parsed;
    const int r = method(&call);
    json_decrefp(&call.result);
    return r;
}

START_TEST(tokens_give_no_new_rights_and_belong_to_their_tenant)
{
    stored_token.value.token = (struct token_record){
        .mod = 1, .name = "ci", .role = "viewer", .tenant = "b", .ends = INT64_MAX};
    ck_assert_int_eq(call_with(api_cluster_token_create, "{'role': 'admin'}"), -EPERM);
    ck_assert_int_eq(call_with(api_cluster_token_create, "{'role': 'viewer', 'tenant': ''}"),
                     -EPERM);
    ck_assert_int_eq(call_with(api_cluster_token_revoke, "{'id': 'ci'}"), -ENOENT);
    ck_assert_int_eq(call_with(api_cluster_token_revoke, "{'id': '" TOKEN_ID "'}"), -ENOENT);
    strcpy(stored_token.value.token.tenant, "acme");
    ck_assert_int_eq(call_with(api_cluster_token_revoke, "{'id': 'other'}"), -ENOENT);
    ck_assert_uint_eq(commits, 0);
    ck_assert_int_eq(call_with(api_cluster_token_revoke, "{'id': 'ci'}"), 0);
    ck_assert_int_eq(call_with(api_cluster_token_revoke, "{'id': '" TOKEN_ID "'}"), 0);
}
END_TEST

// ---- machines ----

#define CONFIG_TEXT                                                                                \
    "{'name': 'web', 'kernel': '/k', 'append': 'a', 'disks': [{'path': 'p:own'}], 'nets': "        \
    "[{'kind': 'named', "                                                                          \
    "'network': 'lan'}]}"

// Returns a new text: DESCRIPTION with these members.
static char *describe(const char *members)
{
    json_auto_t *config_json = scene_parse(CONFIG_TEXT);
    json_object_update_new(config_json, scene_parse(members));
    return json_dumps(config_json, 0);
}

static void add_machine(const char *uuid, const char *tenant, const char *members)
{
    struct record machine = {record_key_of(RECORD_MACHINE, uuid),
                             {.machine = {.mod = 1,
                                          .name = "web",
                                          .config_text = describe(members),
                                          .path_policy = strdup("{}")}}};
    struct record owner = {record_key_of(RECORD_OWNER, uuid),
                           {.owner = {.mod = 1, .stage = OWNER_STARTED, .ran = true}}};
    strcpy(machine.value.machine.tenant, tenant);
    ck_assert(!record_view_add(&call.view, &machine) && !record_view_add(&call.view, &owner));
}

static void set_up(void)
{
    scene_begin("unused");
    record_view_init(&call.view);
    add_machine(OWN, "acme", "{}");
    add_machine(FOREIGN, "acme2", "{'disks': [{'path': 'p:top', 'base': 'p:base'}]}");
    add_machine(NOBODYS, "", "{}");
}

static void tear_down(void)
{
    record_view_free(&call.view);
}

START_TEST(a_tenant_finds_only_its_own_machines)
{
    static const char *const own[] = {"web", "acme/web", OWN};
    static const char *const others[] = {"acme2/web", "/web", FOREIGN, NOBODYS};
    strcpy(call.found, _i ? FOREIGN : "");
    for (int i = 0; i < COUNT(own); i++)
        ck_assert_str_eq(api_search_machine(&call, own[i])->uuid, OWN);
    for (int i = 0; i < COUNT(others); i++)
        ck_assert_msg(!api_search_machine(&call, others[i]), "%s", others[i]);
    json_auto_t *params = json_pack("{s:s}", "tenant", _i ? "acme2" : "");
    call.params = params;
    ck_assert_ptr_null(api_choose_tenant(&call));
}
END_TEST

static unsigned reservations;

__typeof__(api_reserve) __wrap_api_reserve;
int __wrap_api_reserve(struct api_call *of, const char *uuid, const struct machine_record *after,
                       struct change *change)
{
    reservations++;
    return 0;
}

// The call's view has all machines already.
__typeof__(api_all_begin) __wrap_api_all_begin;
int __wrap_api_all_begin(struct api_call *of, struct record_view *own)
{
    return 0;
}

__typeof__(api_all_end) __wrap_api_all_end;
void __wrap_api_all_end(struct api_call *of, const struct record_view *own)
{
}

__typeof__(addressing_follow) __wrap_addressing_follow;
int __wrap_addressing_follow(struct api_call *of, const struct machine_record *before,
                             struct change_put *put, struct change *change)
{
    return 0;
}

static struct change change;

static struct machine_record *begin_change(const char *uuid)
{
    change_clear(&change);
    struct machine_record *after = &change_put(&change, RECORD_MACHINE, uuid)->machine;
    *after = record_view_machine(&call.view, uuid)->machine;
    return after;
}

#define NIC(members) "{'nets': [{'kind': 'named', " members "}]}"

static const struct {
    bool by_tenant, by_operator;
    const char *members;
} edits[] = {
    {true, true, "{'cpus': 2}"},
    {true, true, "{'balloon': true}"},
    {true, true, NIC("'network': 'lan', 'open': ['tcp:22']")},
    {false, true, NIC("'network': 'lan', 'router': true")},
    {false, true, NIC("'network': 'other'")},
    {false, true, "{'kernel': '/other'}"},
    {false, true, "{'append': 'b'}"},
    {false, true, "{'debug_exit': true}"},
    {false, true, "{'tuning': {'prealloc': true}}"},
    {false, true, "{'disks': [{'path': 'p:top'}]}"},
    {false, true, "{'disks': []}"},
    {false, true, "{'disks': [{'path': 'p:base', 'read_only': true}]}"},
    {false, true, "{'image': {'name': 'other'}}"},
    {false, true, "{'boot': ['disk7']}"},
    {false, false, "{'disks': [{'path': 'p:base'}]}"},
    {false, false, "{'nets': [{'kind': 'user', 'allow': ['host']}]}"},
};

// A running machine has two configurations, and the edit may hide in either one.
START_TEST(each_written_config_is_checked)
{
    enum { IN_NEXT, IN_BOTH, IN_PRESENT, PLACES };
    char *edited = describe(edits[_i / PLACES].members);
    struct machine_record *after = begin_change(OWN);
    after->next = _i % PLACES == IN_PRESENT ? after->config_text : edited;
    after->config_text = _i % PLACES == IN_NEXT ? after->config_text : edited;
    ck_assert_int_eq(record_rules_check(&call, &change) == 0, edits[_i / PLACES].by_tenant);
    ck_assert_uint_eq(reservations, edits[_i / PLACES].by_tenant);
    *caller.tenant = 0;
    if (_i % PLACES != IN_PRESENT)
        ck_assert_int_eq(record_rules_check(&call, &change) == 0, edits[_i / PLACES].by_operator);
    free(edited);
}
END_TEST

START_TEST(an_unchanged_next_config_hides_no_edit)
{
    struct machine_entry *entry = (struct machine_entry *)record_view_machine(&call.view, OWN);
    char *edited = describe("{'kernel': '/other'}");
    entry->machine.next = describe("{}");
    entry->owner.stage = _i ? OWNER_STARTED : OWNER_NONE;
    struct machine_record *after = begin_change(OWN);
    after->config_text = edited;
    ck_assert_int_eq(record_rules_check(&call, &change), -EPERM);
    after->config_text = entry->machine.config_text;
    after->next = NULL;
    ck_assert_int_eq(record_rules_check(&call, &change), 0);
    ck_assert_int_eq(record_rules_origin(&call), ORIGIN_TENANT);
    free(edited);
}
END_TEST

START_TEST(a_machine_stays_with_its_tenant)
{
    begin_change(FOREIGN);
    ck_assert_int_eq(record_rules_check(&call, &change), -EPERM);
    strcpy(begin_change(FOREIGN)->tenant, "acme");
    ck_assert_int_eq(record_rules_check(&call, &change), -EPERM);
    *caller.tenant = 0;
    ck_assert_int_eq(record_rules_check(&call, &change), -EPERM);
}
END_TEST

START_TEST(a_start_needs_quota_and_spares_bases)
{
    begin_change(OWN)->desired = DESIRED_RUNNING;
    ck_assert(record_rules_check(&call, &change) == 0 && reservations == 1);
    add_machine(FOREIGN, "acme2", "{'disks': [{'path': 'p:top', 'base': 'p:own'}]}");
    ck_assert_int_eq(record_rules_check(&call, &change), -EBUSY);
    ck_assert_ptr_nonnull(strstr(call.err.message, "web"));
    tenant_view_error("acme", "vm.set", &call.err);
    ck_assert_ptr_null(strstr(call.err.message, "web")); // another tenant's name
}
END_TEST

START_TEST(a_tenants_texts_are_limited)
{
    static char text[TENANT_TEXT_LIMIT + 2];
    memset(text, ' ', sizeof(text) - 1);
    struct machine_record *after = begin_change(OWN);
    memcpy(text, _i ? after->config_text : "{}", _i ? strlen(after->config_text) : 2);
    *(_i ? &after->next : &after->placement) = text;
    ck_assert_int_eq(record_rules_check(&call, &change), -EFBIG);
    text[TENANT_TEXT_LIMIT] = 0;
    ck_assert_int_eq(record_rules_check(&call, &change), 0);
}
END_TEST

START_TEST(nesting_waits_until_all_hosts_are_upgraded)
{
    struct record host = {record_key_of(RECORD_HOST, "other"),
                          {.host = {.mod = 1,
                                    .facts = strdup("{}"),
                                    .format = _i ? FORMAT_EDITS : FORMAT_EDITS - 1}}};
    ck_assert_int_eq(record_view_add(&call.view, &host), 0);
    char *edited = describe("{'cpu': 'host,+nested'}");
    begin_change(OWN)->next = edited;
    ck_assert_int_eq(record_rules_check(&call, &change), _i ? 0 : -EBUSY);
    free(edited);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("rights in the API");
    TCase *tests = tcase_create("rights");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_loop_test(tests, each_method_needs_its_role, 0, 4 * (API_LOCAL + 1));
    tcase_add_test(tests, a_certificate_gives_only_what_its_unit_says);
    tcase_add_loop_test(tests, a_token_counts_while_it_is_whole_and_known_to_be_valid, 0, 5);
    tcase_add_loop_test(tests, a_tenant_finds_only_its_own_machines, 0, 2);
    tcase_add_loop_test(tests, each_written_config_is_checked, 0, 3 * COUNT(edits));
    tcase_add_test(tests, a_machine_stays_with_its_tenant);
    tcase_add_test(tests, a_start_needs_quota_and_spares_bases);
    tcase_add_loop_test(tests, a_tenants_texts_are_limited, 0, 2);
    tcase_add_test(tests, a_client_host_changes_only_itself);
    tcase_add_test(tests, tokens_give_no_new_rights_and_belong_to_their_tenant);
    tcase_add_loop_test(tests, an_unchanged_next_config_hides_no_edit, 0, 2);
    tcase_add_loop_test(tests, nesting_waits_until_all_hosts_are_upgraded, 0, 2);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
