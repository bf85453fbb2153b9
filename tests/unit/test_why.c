// What slows a machine down, from two measurements of its host.
#include <check.h>
#include <string.h>

#include "host/diagnose/why.h"
#include "tests/unit/run_suite.h"

// Ten seconds lie between the measurements, on a host with two CPUs. Both begin the same way.
#define SECOND "e9"
#define HOST(busy, steal)                                                                          \
    "\"host\": {\"cpus\": 2, \"busy_ns\": " busy SECOND ", \"steal_ns\": " steal SECOND "}, "
#define VCPU(used, waited, weight)                                                                 \
    "{\"cpu_ns\": " used SECOND ", \"run_delay_ns\": " waited SECOND                               \
    ", \"ferry_steal_ns\": 0, \"weight\": " weight "}"
#define RUNS(vcpus) "\"state\": \"running\", \"vcpus\": [" vcpus "]"
#define DISK(id, count, ms)                                                                        \
    "{\"id\": \"" id "\", \"kind\": \"virtio-blk\", \"latency\": {\"reads\": {\"count\": " count   \
    ", \"total_ns\": " ms "e6}}}"

static const struct {
    const char *what, *before, *after; // "host" and "machines"
    const char *findings;              // kinds, in their order
    const char *text, *action;         // parts of the first one
} cases[] = {
    {"idle", "", HOST("1", "0") "\"machines\": {\"web\": {" RUNS(VCPU("0", "0", "100")) "}}",
     "idle", "No bottlenecks found. The guest is idle.", ""},
    {"at work", "", HOST("6", "0") "\"machines\": {\"web\": {" RUNS(VCPU("5", "0", "100")) "}}",
     "nothing", "using 50% of one CPU", ""},
    {"one CPU that is busy", "",
     HOST("11", "0") "\"machines\": {\"web\": {" RUNS(VCPU("10", "0", "100")) "}}", "cpu-busy",
     "saturating its only vCPU", "--cpus"},
    {"one of two CPUs", "",
     HOST("11", "0") "\"machines\": {\"web\": {" RUNS(
         VCPU("10", "0", "100") ", " VCPU("0", "0", "100")) "}}",
     "cpu-one", "one of its 2 vCPUs", "across more vCPUs"},
    {"a neighbour with more weight", "",
     HOST("20", "0") "\"machines\": {\"web\": {" RUNS(VCPU("6", "4", "100")) "}, \"build\": {" RUNS(
         VCPU("9", "0", "400")) "}}",
     "cpu-wait", "40% of its runnable time waiting for a CPU because 'build' has 4 times",
     "ferry set web --cpu-weight 400"},
    {"a neighbour with the same weight", "",
     HOST("20", "0") "\"machines\": {\"web\": {" RUNS(
         VCPU("5", "5", "100")) "}, \"u\": {"
                                "\"title\": \"db\", " RUNS(VCPU("9", "0", "100")) "}}",
     "cpu-wait", "because 'db' is competing for the same CPUs", "ferry set web --cpu-weight 200"},
    {"other programs", "",
     HOST("20", "0") "\"machines\": {\"web\": {" RUNS(VCPU("5", "5", "100")) "}, \"db\": {" RUNS(
         VCPU("1", "0", "400")) "}}",
     "cpu-wait", "because other host processes", "top"},
    {"a host that is a slow virtual machine", "",
     HOST("10", "8") "\"machines\": {\"web\": {" RUNS(VCPU("5", "5", "100")) "}}", "cpu-wait",
     "40% CPU steal time", "another host"},
    {"the own cap", "",
     HOST("6", "0") "\"machines\": {\"web\": {\"cpu\": {\"cap\": 500}, " RUNS(
         VCPU("5", "5", "100")) "}}",
     "cpu-cap", "its 50% CPU cap", "ferry set web --cpu-cap none"},
    {"a cap that isn't reached", "",
     HOST("20", "0") "\"machines\": {\"web\": {\"cpu\": {\"cap\": 900}, " RUNS(
         VCPU("5", "5", "100")) "}}",
     "cpu-wait", "other host processes", ""},
    {"a migration", "",
     HOST("20", "0") "\"machines\": {\"web\": {\"cpu\": {\"throttled\": 800}, " RUNS(
         VCPU("2", "8", "100")) "}}",
     "migration", "by 80%", "ferry migrate web --cancel"},
    {"paused", "", "\"machines\": {\"web\": {\"state\": \"paused\"}}", "state", "state: paused",
     "ferry resume web"},
    {"gone", "", "\"machines\": {}", "state", "state: gone", ""},
    {"a slow disk", "\"devices\": [" DISK("disk0", "0", "0") "]",
     HOST("1", "0") "\"machines\": {\"web\": {" RUNS(VCPU("0", "0", "100")) ", \"devices\": [" DISK(
         "disk0", "100", "3800") "]}}",
     "disk", "latency on disk0 is 38 ms.", "iostat"},
    {"a disk that is slower than another",
     "\"devices\": [" DISK("disk0", "0", "0") ", " DISK("disk1", "0", "0") "]",
     HOST("1", "0") "\"machines\": {\"web\": {" RUNS(VCPU("0", "0", "100")) ", \"devices\": [" DISK(
         "disk0", "100", "3800") ", " DISK("disk1", "100", "100") "]}}",
     "disk", "disk0 is 38 ms, compared with 1 ms for other disks", "faster"},
    {"a disk that is always busy", "\"devices\": [" DISK("disk0", "0", "0") "]",
     HOST("1", "0") "\"machines\": {\"web\": {" RUNS(VCPU("0", "0", "100")) ", \"devices\": [" DISK(
         "disk0", "20000", "8000") "]}}",
     "disk", "I/O-bound on disk0, where latency averages 0.40 ms", "iostat"},
    {"storage that doesn't answer",
     "\"devices\": [{\"id\": \"disk0\", \"kind\": \"virtio-blk\", \"waiting\": 1}]",
     HOST("1", "0") "\"machines\": {\"web\": {" RUNS(
         VCPU("0", "0", "100")) ", \"devices\": [{\"id\": \"disk0\", \"kind\": \"virtio-blk\", "
                                "\"waiting\": 1}]}}",
     "disk-stalled", "I/O on disk0 is stalled", "mount"},
    {"a disk's own limit", "\"devices\": [" DISK("disk0", "0", "0") "]",
     HOST("1", "0") "\"machines\": {\"web\": {" RUNS(
         VCPU("0", "0", "100")) ", \"devices\": [{\"id\": \"disk0\", \"kind\": \"virtio-blk\", "
                                "\"throttled\": 90, \"queues\": [{\"requests\": 100}]}]}}",
     "limit", "disk0 is throttled by its rate limit", "ferry set web --disk disk0,bps=0,iops=0"},
    {"a lost folder", "",
     HOST("1", "0") "\"machines\": {\"web\": {" RUNS(
         VCPU("0", "0", "100")) ", \"devices\": [{\"id\": \"share0\", \"kind\": \"virtio-fs\", "
                                "\"connected\": false, \"reason\": \"virtiofsd has ended\"}]}}",
     "lost", "shared folder 'share0' disconnected: virtiofsd has ended.", "ferry restart web"},
    {"a disk without its server", "",
     HOST("1", "0") "\"machines\": {\"web\": {" RUNS(
         VCPU("0", "0", "100")) ", \"devices\": [{\"id\": \"disk0\", \"kind\": \"virtio-blk\", "
                                "\"connected\": false, \"reason\": \"no route\"}]}}",
     "lost", "disk 'disk0' disconnected: no route.", "start the storage server"},
    {"a guest that swaps", "\"balloon\": {\"statistics\": {\"swapped_in_bytes\": 0}}",
     HOST("1", "0") "\"machines\": {\"web\": {" RUNS(
         VCPU("0", "0", "100")) ", \"balloon\": {\"size_bytes\": 2147483648, \"target_bytes\": "
                                "1073741824, \"statistics\": {\"swapped_in_bytes\": 104857600}}}}",
     "swap", "swapping (10 MiB/s) because the balloon is holding 1 GiB", "ferry balloon web 2048M"},
    {"several reasons, the worst first",
     "\"devices\": [" DISK("disk0", "0", "0") "], \"major_faults\": 0",
     HOST("20", "0") "\"machines\": {\"web\": {" RUNS(
         VCPU("9", "1", "100")) ", \"major_faults\": 600, \"devices\": [" DISK("disk0", "100",
                                                                               "6000") "]}}",
     "cpu-busy disk host-swap cpu-wait", "saturating its only vCPU", ""},
};

static json_t *parse(const char *text)
{
    json_error_t why;
    json_t *value = json_loads(text, 0, &why);
    ck_assert_msg(value != NULL, "%s: %s", why.text, text);
    return value;
}

// The first measurement has the same machines with all counters at 0, and what `extra` says of web.
static json_t *begin(const json_t *after, const char *extra)
{
    char text[1000];
    snprintf(text, sizeof(text), "{\"state\": \"running\"%s%s}", *extra ? ", " : "", extra);
    json_t *before = parse("{\"time_ns\": 1, \"machines\": {}}");
    json_t *machines = json_object_get(before, "machines"), *stats;
    const char *name;
    json_object_foreach (json_object_get(after, "machines"), name, stats)
        json_object_set_new(machines, name, parse(strcmp(name, "web") == 0 ? text : "{}"));
    return before;
}

START_TEST(explains)
{
    char text[4000], kinds[200] = "";
    snprintf(text, sizeof(text), "{\"time_ns\": 10000000001, %s}", cases[_i].after);
    json_t *after = parse(text), *before = begin(after, cases[_i].before);
    json_t *findings = why_analyse("web", before, after), *finding;
    size_t i;
    json_array_foreach (findings, i, finding) {
        strcat(kinds, i ? " " : "");
        strcat(kinds, json_string_value(json_object_get(finding, "kind")));
    }
    const json_t *first = json_array_get(findings, 0);
    const char *sentence = json_string_value(json_object_get(first, "text"));
    const char *action = json_string_value(json_object_get(first, "action"));
    ck_assert_msg(strcmp(kinds, cases[_i].findings) == 0, "%s: %s", cases[_i].what, kinds);
    ck_assert_msg(strstr(sentence, cases[_i].text) != NULL, "%s: %s", cases[_i].what, sentence);
    ck_assert_msg(strstr(action, cases[_i].action) != NULL, "%s: %s", cases[_i].what, action);
    json_decref(findings);
    json_decref(before);
    json_decref(after);
}
END_TEST

// Measurements come from other hosts and versions.
START_TEST(survives_nonsense)
{
    static const char *const texts[] = {
        "{}", "{\"time_ns\": \"x\", \"machines\": 3}",
        "{\"time_ns\": -5, \"machines\": {\"web\": {\"state\": \"running\", \"vcpus\": 1}}}",
        "{\"time_ns\": 9e300, \"host\": [], \"machines\": {\"web\": {\"state\": \"running\", "
        "\"vcpus\": [null, {\"cpu_ns\": 1e308, \"affinity\": 7}], \"devices\": [{\"kind\": "
        "\"virtio-blk\"}, {\"kind\": \"virtio-net\", \"drops\": 1}], \"balloon\": []}}}"};
    for (int i = 0; i < 4; i++)
        for (int j = 0; j < 4; j++) {
            json_t *before = parse(texts[i]), *after = parse(texts[j]);
            json_t *findings = why_analyse("web", before, after);
            ck_assert_uint_gt(json_array_size(findings), 0);
            json_decref(findings);
            json_decref(before);
            json_decref(after);
        }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("why");
    TCase *tests = tcase_create("why");
    tcase_add_loop_test(tests, explains, 0, sizeof(cases) / sizeof(cases[0]));
    tcase_add_test(tests, survives_nonsense);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
