// What the machines of those who have no rights on a host may use of it.
#include <check.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/records/path_policy.h"
#include "cluster/records/records.h"
#include "tests/unit/run_suite.h"
#include "vmm/config/machine_spec.h"

static json_t *make_facts(void)
{
    struct error err = {0};
    json_t *facts =
        json_loads("{\"pools\": [{\"name\": \"disks\", \"path\": \"/srv/disks\", \"shared\": true},"
                   "{\"name\": \"san\", \"type\": \"lvm\", \"path\": \"/dev/vg0\"},"
                   "{\"name\": \"far\", \"type\": \"nbd\", \"path\": \"nbd://10.0.0.1\"}]}",
                   0, NULL);
    ck_assert_int_eq(path_policy_add_directory(facts, "operator=/srv/iso/,ro", &err), 0);
    ck_assert_int_eq(path_policy_add_directory(facts, "operator=/srv/vm", &err), 0);
    ck_assert_int_eq(path_policy_add_directory(facts, "admin=/srv", &err), 0);
    ck_assert_int_ne(path_policy_add_directory(facts, "local=/srv", &err), 0);
    ck_assert_int_ne(path_policy_add_directory(facts, "operator=srv", &err), 0);
    ck_assert_int_ne(path_policy_add_directory(facts, "=/srv", &err), 0);
    ck_assert_int_ne(path_policy_add_directory(facts, "/srv", &err), 0);
    return facts;
}

static const struct {
    const char *member, *who;
    // The path that is opened, or NULL if the host refuses it. A bar instead of a slash ends the
    // directory to which the path is confined.
    const char *expected;
} cases[] = {
    {"\"kernel\": \"/boot/vmlinuz\"", "local", "/boot/vmlinuz"},
    {"\"kernel\": \"/boot/vmlinuz\"", "operator", NULL},
    {"\"kernel\": \"tls/ca.key\"", "operator", NULL},
    {"\"kernel\": \"/srv/iso/linux\"", "operator", "/srv/iso|linux"},
    {"\"kernel\": \"/srv/iso/../../etc/shadow\"", "operator", NULL},
    {"\"kernel\": \"/srv/iso/a/../../x\"", "operator", NULL},
    {"\"kernel\": \"/srv/iso/a../..b\"", "operator", "/srv/iso|a../..b"},
    {"\"kernel\": \"/srv/isolated/linux\"", "operator", NULL},
    {"\"kernel\": \"/srv/isolated/linux\"", "admin", "/srv|isolated/linux"},
    {"\"initrd\": \"/var/lib/ferry/cluster/tls/ca.key\"", "operator", NULL},
    {"\"firmware_vars\": \"/srv/iso/vars\"", "operator", NULL},
    {"\"firmware_vars\": \"/srv/vm/vars\"", "operator", "/srv/vm|vars"},
    {"\"disks\": [{\"path\": \"/srv/iso/a\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"/srv/iso/a\", \"read_only\": true}]", "operator", "/srv/iso|a"},
    {"\"disks\": [{\"path\": \"/srv/vm/a\"}]", "operator", "/srv/vm|a"},
    {"\"disks\": [{\"path\": \"/srv/vm/a\", \"base\": \"/etc/shadow\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"/dev/sda\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"disks:web\"}]", "operator", "/srv/disks|web"},
    {"\"disks\": [{\"path\": \"disks:web\"}]", "local", "/srv/disks/web"},
    {"\"disks\": [{\"path\": \"disks:../web\"}]", "local", NULL},
    {"\"disks\": [{\"path\": \"disks:../web\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"disks:.ferry-private\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"disks:.ferry-storage\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"/srv/vm/.ferry-private/a\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"disks:a\", \"format\": \"qcow2\", \"backing\": [\"/etc/shadow\"]}]",
     "operator", NULL},
    {"\"disks\": [{\"path\": \"san:web\"}]", "operator", "/dev/vg0/web"},
    {"\"disks\": [{\"path\": \"far:web\"}]", "operator", "nbd://10.0.0.1/web"},
    {"\"disks\": [{\"path\": \"far:web?socket=/run/x\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"nbd://10.0.0.1/web\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"nbd://10.0.0.1/web\"}]", "local", "nbd://10.0.0.1/web"},
    {"\"disks\": [{\"path\": \"rbd:pool/image\"}]", "admin", NULL},
    {"\"nets\": [{\"kind\": \"tap\", \"interface\": \"eth0\"}]", "admin", NULL},
    {"\"nets\": [{\"kind\": \"tap\", \"interface\": \"eth0\"}]", "local", "eth0"},
    {"\"nets\": [{\"kind\": \"socket\", \"path\": \"/srv/vm/s\"}]", "operator", NULL},
    {"\"nets\": [{\"kind\": \"named\", \"network\": \"lan\"}]", "operator", ""},
    {"\"nets\": [{\"kind\": \"user\", \"allow\": [\"10.0.0.0/8\"]}]", "operator", "10.0.0.0/8"},
    {"\"nets\": [{\"kind\": \"user\", \"allow\": [\"private\", \"host\"]}]", "operator", NULL},
    {"\"nets\": [{\"kind\": \"user\", \"allow\": [\"169.254.169.254\"]}]", "operator", NULL},
    {"\"nets\": [{\"kind\": \"user\", \"allow\": [\"fd00:ec2::254\"]}]", "operator", NULL},
    {"\"nets\": [{\"kind\": \"user\", \"allow\": [\"fd00:ec2::254\"]}]", "admin", "fd00"},
    {"\"nets\": [{\"kind\": \"macvtap\", \"interface\": \"eth0\"}]", "admin", NULL},
    {"\"shares\": [{\"path\": \"/srv/iso/folder\"}]", "operator", NULL},
    {"\"disks\": [{\"path\": \"san:web-1.raw\"}]", "operator", "/dev/vg0/web-1.raw"},
    {"\"vsock\": {\"cid\": 3, \"socket\": \"/srv/vm/s\"}", "admin", NULL},
};

static enum trust_level trust_level_called(const char *who)
{
    return strcmp(who, "local") == 0   ? TRUST_LOCAL
           : strcmp(who, "admin") == 0 ? TRUST_ADMIN
                                       : TRUST_OPERATOR;
}

START_TEST(hosts_offer)
{
    char text[300];
    struct error err = {0};
    json_t *facts = make_facts();
    snprintf(text, sizeof(text), "{%s}", cases[_i].member);
    struct machine_record machine = {.config_text = text};
    char *path_policy = path_policy_update(NULL, &machine, trust_level_called(cases[_i].who));
    auto_spec struct machine_spec spec = {0};
    ck_assert_msg(machine_spec_parse(&spec, text, &err) == 0, "%s", err.message);
    int r = path_policy_resolve_spec(facts, path_policy, &spec, &err);
    ck_assert_msg((r == 0) == (cases[_i].expected != NULL), "%s: %s", text, err.message);
    char *resolved = machine_spec_to_text(&spec);
    char path[100];
    snprintf(path, sizeof(path), "%s", cases[_i].expected ? cases[_i].expected : "");
    char *bar = strchr(path, '|');
    if (bar)
        *bar = '/';
    ck_assert_msg(strstr(resolved, path) != NULL, "%s: %s", text, resolved);
    ck_assert_int_eq(json_integer_value(json_object_get(spec.config.path_rules, path)),
                     bar ? bar - path : 0);
    free(resolved);
    free(path_policy);
    json_decref(facts);
}
END_TEST

// Root's links count on each host, but not where others can write, or where ferry has made the
// files.
START_TEST(only_plain_paths_of_root_keep_their_links)
{
    auto_spec struct machine_spec spec = {0};
    json_auto_t *facts = make_facts();
    const char *text = "{\"image\": {}, \"kernel\": \"/opt/linux\", \"disks\": ["
                       "{\"path\": \"/mnt/web-1/disk\"}, {\"path\": \"disks:a\"}, "
                       "{\"path\": \"/srv/disks/b\"}]}";
    ck_assert(!machine_spec_parse(&spec, text, NULL) &&
              !path_policy_resolve_spec(facts, NULL, &spec, NULL));
    json_auto_t *expected = json_pack("{s:i, s:i}", "/opt/linux", 0, "/mnt/", 0);
    ck_assert(json_equal(spec.config.path_rules, expected));
}
END_TEST

// Returns whether the record may read the file as if a user of the host had named it.
static bool is_local(const struct machine_record *machine, const char *path)
{
    char out[PATH_MAX];
    struct error err = {0};
    return path_policy_resolve(NULL, machine->path_policy, path, out, NULL, &err) == 0;
}

static struct machine_record change(const struct machine_record *before, const char *config_text,
                                    enum trust_level caller)
{
    struct machine_record after = {.config_text = (char *)(uintptr_t)config_text};
    after.path_policy = path_policy_update(before, &after, caller);
    ck_assert_ptr_nonnull(after.path_policy);
    return after;
}

START_TEST(changes_raise_nothing)
{
    struct machine_record made = change(NULL, "{\"kernel\": \"/a\"}", TRUST_LOCAL);
    struct machine_record more =
        change(&made, "{\"kernel\": \"/a\", \"initrd\": \"/b\"}", TRUST_OPERATOR);
    ck_assert(is_local(&more, "/a"));
    ck_assert(!is_local(&more, "/b"));
    // Root changes something else.
    struct machine_record later =
        change(&more, "{\"kernel\": \"/a\", \"initrd\": \"/b\", \"append\": \"x\"}", TRUST_LOCAL);
    ck_assert(is_local(&later, "/a"));
    ck_assert(!is_local(&later, "/b"));
    // Who could only read a file, can't write to it.
    struct machine_record reads =
        change(NULL, "{\"disks\": [{\"path\": \"/a\", \"read_only\": true}]}", TRUST_LOCAL);
    struct machine_record writes =
        change(&reads, "{\"disks\": [{\"path\": \"/a\"}]}", TRUST_OPERATOR);
    ck_assert_ptr_null(strstr(writes.path_policy, "write"));
    // An old record keeps what it has.
    struct machine_record old = {.config_text = (char *)"{\"kernel\": \"/a\"}"};
    struct machine_record now =
        change(&old, "{\"kernel\": \"/a\", \"initrd\": \"/b\"}", TRUST_OPERATOR);
    ck_assert(is_local(&old, "/a"));
    ck_assert(is_local(&now, "/a"));
    ck_assert(!is_local(&now, "/b"));
    char *const texts[] = {made.path_policy,  more.path_policy,   later.path_policy,
                           reads.path_policy, writes.path_policy, now.path_policy};
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++)
        free(texts[i]);
}
END_TEST

#define IMAGE_WITH(disks) "{\"image\": {}, \"disks\": [" disks "]}"
#define WRITABLE(path)    "{\"path\": \"" path "\"}"
#define READ_ONLY(path)   "{\"path\": \"" path "\", \"read_only\": true}"

// Without the first disk, the operator's file is the seed, which needs write access.
START_TEST(a_new_use_of_a_file_raises_nothing)
{
#define OTHERS WRITABLE("/b/disk") "," READ_ONLY("/b/seed.iso")
    struct machine_record made =
        change(NULL, IMAGE_WITH(WRITABLE("/a") "," OTHERS), TRUST_OPERATOR);
    struct machine_record later = change(&made, IMAGE_WITH(OTHERS), TRUST_LOCAL);
    ck_assert(!is_local(&later, "/b/seed.iso"));
    free(made.path_policy);
    free(later.path_policy);
}
END_TEST

#define OVERLAY(base) "{\"disks\": [{\"path\": \"disks:top\", \"base\": \"" base "\"}]}"

static json_t *list_rules(const struct machine_record *machine)
{
    auto_spec struct machine_spec spec = {0};
    json_auto_t *facts = make_facts();
    ck_assert(!machine_spec_parse(&spec, "{}", NULL) &&
              !path_policy_resolve_spec(facts, machine->path_policy, &spec, NULL));
    return json_incref(spec.config.path_rules) ?: json_object();
}

START_TEST(only_former_bases_that_an_operator_could_read_get_a_rule)
{
    const char *const texts[] = {OVERLAY("/etc/shadow"),
                                 OVERLAY("disks:named"),
                                 OVERLAY("/srv/disks/absolute"),
                                 OVERLAY("disks:../secret"),
                                 "{}",
                                 "{}"};
    struct machine_record machine = change(NULL, "{}", TRUST_LOCAL);
    for (unsigned i = 0; i < 6; i++) {
        const struct machine_record next = change(&machine, texts[i], TRUST_LOCAL);
        free(machine.path_policy);
        machine = next;
    }
    const int length = (int)strlen("/srv/disks");
    json_auto_t *rules = list_rules(&machine);
    json_auto_t *expected = json_pack("{s:i, s:i}", "base /srv/disks/named", length,
                                      "base /srv/disks/absolute", length);
    ck_assert(json_equal(rules, expected));
    free(machine.path_policy);
}
END_TEST

START_TEST(the_oldest_former_bases_are_forgotten)
{
    char texts[70][100];
    struct machine_record machine = change(NULL, "{}", TRUST_LOCAL);
    for (unsigned i = 0; i < 70; i++) {
        snprintf(texts[i], sizeof(texts[i]), OVERLAY("disks:%u"), i);
        const struct machine_record next = change(&machine, texts[i], TRUST_LOCAL);
        free(machine.path_policy);
        machine = next;
    }
    json_auto_t *rules = list_rules(&machine);
    ck_assert_uint_eq(json_object_size(rules), 64);
    ck_assert(json_object_get(rules, "base /srv/disks/68") &&
              json_object_get(rules, "base /srv/disks/5"));
    free(machine.path_policy);
}
END_TEST

START_TEST(root_makes_a_disk_of_an_operator_writable)
{
    struct machine_record made = change(NULL, "{\"disks\": [" READ_ONLY("/a") "]}", TRUST_OPERATOR);
    struct machine_record later = change(&made, "{\"disks\": [" WRITABLE("/a") "]}", TRUST_LOCAL);
    ck_assert_int_eq(path_policy_level_of_disk(later.path_policy, "/a"), TRUST_LOCAL);
    free(made.path_policy);
    free(later.path_policy);
}
END_TEST

START_TEST(only_the_seed_is_a_read_only_disk_with_write_access)
{
    struct machine_record made = change(
        NULL, IMAGE_WITH(WRITABLE("/a/disk") "," READ_ONLY("/a/seed.iso") "," READ_ONLY("/cd")),
        TRUST_LOCAL);
    ck_assert_int_eq(path_policy_level_of_disk(made.path_policy, "/a/seed.iso"), TRUST_LOCAL);
    ck_assert_int_eq(path_policy_level_of_disk(made.path_policy, "/cd"), TRUST_OPERATOR);
    free(made.path_policy);
}
END_TEST

START_TEST(client_hosts_raise_nothing)
{
    char kernel[] = "{\"kernel\": \"/a\"}", none[] = "{}", local[] = "{\"read /a\": \"local\"}";
    const struct machine_record plain = {.config_text = none, .path_policy = none};
    const struct machine_record approved = {.config_text = kernel, .path_policy = local};
    const struct machine_record theirs = {.config_text = kernel, .path_policy = none};
    const struct machine_record old = {.config_text = kernel};
    ck_assert(path_policy_is_kept(NULL, &theirs));
    ck_assert(!path_policy_is_kept(NULL, &approved));
    ck_assert(!path_policy_is_kept(NULL, &old));
    ck_assert(!path_policy_is_kept(&plain, &approved));
    ck_assert(!path_policy_is_kept(&plain, &old));
    ck_assert(!path_policy_is_kept(&theirs, &old));
    ck_assert(path_policy_is_kept(&old, &old));
    ck_assert(path_policy_is_kept(&old, &approved));
    ck_assert(path_policy_is_kept(&approved, &theirs));
}
END_TEST

// Another host, of a newer version, may understand the configuration.
START_TEST(an_unreadable_config_hides_no_path)
{
    char hidden[] = "{\"kernel\": 1, \"newer\": \"/a\"}", none[] = "{}";
    char local[] = "{\"read /a\": \"local\"}";
    const struct machine_record plain = {.config_text = none, .path_policy = none};
    struct machine_record after = {
        .config_text = _i ? none : hidden, .next = _i ? hidden : NULL, .path_policy = local};
    ck_assert(!path_policy_is_kept(&plain, &after) && !path_policy_is_kept(NULL, &after));
    ck_assert(path_policy_is_kept(&after, &after));
    after.path_policy = none;
    ck_assert(path_policy_is_kept(&plain, &after));
}
END_TEST

START_TEST(each_raised_path_is_noticed)
{
    char both[] = "{\"kernel\": \"/a\", \"initrd\": \"/b\"}", none[] = "{}";
    char levels[][32] = {"{\"read /a\": \"admin\"}", "{\"read /b\": \"admin\"}",
                         "{\"read /snapshot\": \"admin\"}"};
    const struct machine_record before = {.config_text = both, .path_policy = none};
    const struct machine_record after = {
        .config_text = both, .path_policy = levels[_i], .restore = "/snapshot"};
    ck_assert(!path_policy_is_kept(&before, &after));
}
END_TEST

START_TEST(a_migration_creates_no_file_in_a_read_only_directory)
{
    json_auto_t *facts = make_facts();
    ck_assert(!path_policy_may_create(facts, "{}", "/srv/iso/a"));
    ck_assert(path_policy_may_create(facts, "{}", "/srv/vm/a"));
    ck_assert(path_policy_may_create(facts, "{\"read /srv/iso/a\": \"admin\"}", "/srv/iso/a"));
    ck_assert(path_policy_may_create(facts, "{\"read /a\": \"local\"}", "/a"));
}
END_TEST

// A disk that counts as local needs no lock that other hosts see.
START_TEST(only_a_pool_that_is_not_shared_is_local)
{
    auto_spec struct machine_spec spec = {0};
    json_auto_t *facts = make_facts();
    const char *text =
        "{\"disks\": [{\"path\": \"disks:a\"}, {\"path\": \"/srv/b\"}, {\"path\": \"san:c\"}]}";
    ck_assert(!machine_spec_parse(&spec, text, NULL) &&
              !path_policy_resolve_spec(facts, NULL, &spec, NULL));
    for (unsigned i = 0; i < 3; i++)
        ck_assert_int_eq(spec.config.disks[i].is_local, i == 2);
}
END_TEST

START_TEST(only_an_administrator_widens_the_reach)
{
    char wide[] = "{\"nets\": [{\"kind\": \"user\", \"allow\": [\"host\"]}]}", none[] = "{}";
    char allowed[] = "{\"reach host\": \"admin\"}";
    struct machine_record machine = {
        .config_text = _i ? none : wide, .next = _i ? wide : NULL, .path_policy = none};
    ck_assert_int_eq(path_policy_check_reach(&machine, &(struct error){0}), -EPERM);
    machine.path_policy = allowed;
    ck_assert_int_eq(path_policy_check_reach(&machine, &(struct error){0}), 0);
    auto_spec struct machine_spec spec = {0};
    ck_assert(!machine_spec_parse(&spec, wide, NULL) &&
              !path_policy_limit_networks(&spec.config, "internet", NULL));
    ck_assert_str_eq(spec.config.nets[0].allow, "internet"); // a tenant's limit wins
}
END_TEST

START_TEST(keys_are_not_offered)
{
    struct error err = {0};
    json_t *facts = json_object();
    ck_assert_int_eq(path_policy_add_directory(facts, "operator=/etc", &err), 0);
    ck_assert_int_eq(path_policy_add_directory(facts, "operator=/usr", &err), 0);
    path_policy_protect(facts, NULL);
    ck_assert_uint_eq(json_array_size(json_object_get(facts, "directories")), 2);
    path_policy_protect(facts, "/usr/../etc/passwd"); // as if that was a key
    ck_assert_uint_eq(json_array_size(json_object_get(facts, "directories")), 1);
    json_decref(facts);
    char out[PATH_MAX];
    facts = json_loads("{\"pools\": [{\"name\": \"a\", \"path\": \"/etc\"}, {\"name\": \"b\", "
                       "\"path\": \"/usr\"}]}",
                       0, NULL);
    path_policy_protect(facts, "/etc/passwd");
    ck_assert_int_eq(path_policy_resolve(facts, "{}", "a:passwd", out, NULL, &err), -EPERM);
    ck_assert_int_eq(path_policy_resolve(facts, "{}", "b:disk", out, NULL, &err), 0);
    ck_assert_int_eq(
        path_policy_resolve(facts, "{\"read a:disk\": \"local\"}", "a:disk", out, NULL, &err), 0);
    json_decref(facts);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("path policy");
    TCase *tc = tcase_create("path policy");
    tcase_add_loop_test(tc, hosts_offer, 0, sizeof(cases) / sizeof(cases[0]));
    tcase_add_test(tc, only_plain_paths_of_root_keep_their_links);
    tcase_add_test(tc, changes_raise_nothing);
    tcase_add_test(tc, a_new_use_of_a_file_raises_nothing);
    tcase_add_test(tc, only_former_bases_that_an_operator_could_read_get_a_rule);
    tcase_add_test(tc, the_oldest_former_bases_are_forgotten);
    tcase_add_test(tc, root_makes_a_disk_of_an_operator_writable);
    tcase_add_test(tc, only_the_seed_is_a_read_only_disk_with_write_access);
    tcase_add_test(tc, client_hosts_raise_nothing);
    tcase_add_test(tc, keys_are_not_offered);
    tcase_add_loop_test(tc, an_unreadable_config_hides_no_path, 0, 2);
    tcase_add_loop_test(tc, each_raised_path_is_noticed, 0, 3);
    tcase_add_test(tc, a_migration_creates_no_file_in_a_read_only_directory);
    tcase_add_test(tc, only_a_pool_that_is_not_shared_is_local);
    tcase_add_loop_test(tc, only_an_administrator_widens_the_reach, 0, 2);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
