// ferry doctor
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/text/wrapped_text.h"
#include "host/diagnose/host_facts.h"
#include "host/diagnose/self_test.h"
#include "host/machines/machine_client.h"
#include "host/machines/running_machine.h"
#include "host/networks/network_check.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/style.h"
#include "vmm/doctor/doctor.h"

enum { TEXT_COLUMN = 28 };

struct doctor_options {
    struct common_options common;
    bool self_test, record_kvm;
};

static const struct option_spec options[] = {
    FLAG_OPTION(
        "self-test", struct doctor_options, self_test,
        "Run test machines and print a report with no personal data (takes under a minute)"),
    FLAG_OPTION("record-kvm", struct doctor_options, record_kvm,
                "Print KVM's responses so that ferry's tests can simulate this host",
                .excludes = "self-test"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

// If the output isn't a terminal, a program may be searching the lines.
static void print_text(const char *text)
{
    if (style_columns(stdout))
        wrapped_text_print(stdout, text, TEXT_COLUMN);
    else
        printf("%s\n", text);
}

static void print_finding(const struct doctor_finding *finding, void *opaque)
{
    enum style style = finding->verdict == DOCTOR_BAD       ? STYLE_BAD
                       : finding->verdict == DOCTOR_WARNING ? STYLE_WARNING
                       : finding->verdict == DOCTOR_GOOD    ? STYLE_GOOD
                                                            : STYLE_PLAIN;
    printf("%s%-8s%s %-18s ", style_begin(style, stdout), doctor_verdict_name(finding->verdict),
           style_end(style, stdout), finding->subject);
    print_text(finding->fact);
    if (*finding->consequence) {
        printf("%*s", TEXT_COLUMN, "");
        print_text(finding->consequence);
    }
}

static void collect_finding(const struct doctor_finding *finding, void *opaque)
{
    json_array_append_new(opaque, json_pack("{s:s, s:s, s:s, s:s}", "verdict",
                                            doctor_verdict_name(finding->verdict), "subject",
                                            finding->subject, "fact", finding->fact, "consequence",
                                            finding->consequence));
}

// Reports what is wrong with the named networks. `findings` is a list for JSON, or NULL to print
// text.
static void doctor_examine_networks(json_t *findings)
{
    json_auto_t *differences = json_array();
    const json_t *difference;
    size_t i;
    network_check_all(NULL, differences);
    json_array_foreach (differences, i, difference) {
        const char *action = output_text_of(difference, "action");
        struct doctor_finding finding = {
            .verdict =
                json_is_true(json_object_get(difference, "fault")) ? DOCTOR_WARNING : DOCTOR_NOTE,
            .subject = "network"};
        snprintf(finding.fact, sizeof(finding.fact), "'%s': %s",
                 output_text_of(difference, "network"), output_text_of(difference, "text"));
        if (strlen(action) < sizeof(finding.consequence))
            strcpy(finding.consequence, action);
        else
            snprintf(finding.consequence, sizeof(finding.consequence),
                     "run `ferry net ls` to see how to fix this");
        (findings ? collect_finding : print_finding)(&finding, findings);
    }
}

static void doctor_find_helper(void *findings, const char *step, enum self_test_outcome outcome,
                               const char *text)
{
    static const enum doctor_verdict verdicts[] = {[SELF_TEST_PASSED] = DOCTOR_GOOD,
                                                   [SELF_TEST_SKIPPED] = DOCTOR_NOTE,
                                                   [SELF_TEST_FAILED] = DOCTOR_WARNING};
    struct doctor_finding finding = {.verdict = verdicts[outcome], .subject = step};
    snprintf(finding.fact, sizeof(finding.fact), "%.*s", (int)sizeof(finding.fact) - 1, text);
    if (outcome == SELF_TEST_FAILED)
        snprintf(finding.consequence, sizeof(finding.consequence),
                 "a test machine using this feature failed");
    (findings ? collect_finding : print_finding)(&finding, findings);
}

// A helper can be installed and still not work, for example under AppArmor. So machines try them.
static void doctor_try_helpers(json_t *findings, struct doctor_summary *summary)
{
    struct error err = {0};
    const int r = self_test_run(SELF_TEST_HELPERS, doctor_find_helper, findings, &err);
    if (r < 0)
        doctor_find_helper(findings, "helpers", SELF_TEST_SKIPPED, err.message);
    summary->has_broken_helper = r > 0;
}

struct doctor_machines {
    const struct runtime_dir *dir;
    json_t *findings;
};

static int doctor_examine_machine(const char *name, bool alive, void *opaque)
{
    enum { ANSWER_MS = 2000 };
    const struct doctor_machines *machines = opaque;
    struct doctor_finding finding = {.verdict = DOCTOR_WARNING, .subject = "upgrade"};
    struct control_client *client;
    struct error ignored = {0};
    json_auto_t *summary = NULL;
    if (!alive || machine_client_connect(machines->dir, name, ANSWER_MS, &client, &ignored) != 0)
        return 0;
    const int r = running_machine_query(client, name, ANSWER_MS, &summary, &ignored);
    control_client_close(client);
    if (r || !running_machine_is_outdated(summary))
        return 0;
    const char *in_cluster = output_text_of(json_object_get(summary, "lease"), "name");
    snprintf(finding.fact, sizeof(finding.fact),
             "'%.64s' is still running an old binary (version %.20s)",
             *in_cluster ? in_cluster : name, output_text_of(summary, "version"));
    snprintf(finding.consequence, sizeof(finding.consequence),
             "restart or migrate the machine to pick up the installed version");
    (machines->findings ? collect_finding : print_finding)(&finding, machines->findings);
    return 0;
}

// `dir` is NULL if it can't be used.
static void doctor_examine_host(const struct runtime_dir *dir, json_t *findings,
                                struct doctor_summary *summary)
{
    doctor_examine(dir, findings ? collect_finding : print_finding, findings, summary);
    if (summary->ring0_known)
        doctor_try_helpers(findings, summary);
    doctor_examine_networks(findings);
    if (dir)
        runtime_dir_list(dir, doctor_examine_machine,
                         &(struct doctor_machines){.dir = dir, .findings = findings},
                         &(struct error){0});
    doctor_conclude(findings ? collect_finding : print_finding, findings, summary);
}

// Takes ownership of `findings`.
static void doctor_print_json(const struct doctor_summary *summary, json_t *findings)
{
    json_t *ring0 = summary->ring0_known ? json_boolean(summary->ring0_native) : json_null();
    json_auto_t *object = json_pack("{s:b, s:o, s:o}", "kvm_usable", summary->kvm_usable,
                                    "ring0_native", ring0, "findings", findings);
    output_json(object);
}

// ---- the report of --self-test: `findings` is a list for JSON, or NULL to print text ----

// Only paths can hold personal data, such as a user's name. Device paths are kept.
static void doctor_report(json_t *findings, enum doctor_verdict verdict, const char *subject,
                          const char *text)
{
    struct doctor_finding finding = {.verdict = verdict, .subject = subject};
    char *out = finding.fact, before = ' ';
    while (*text && out < finding.fact + sizeof(finding.fact) - sizeof("PATH")) {
        if (*text == '/' && strchr(" '(=", before) && strncmp(text, "/dev/", 5) != 0) {
            out = stpcpy(out, "PATH");
            text += strcspn(text, before == '\'' ? "'" : " ");
        } else {
            *out++ = before = *text++;
        }
    }
    (findings ? collect_finding : print_finding)(&finding, findings);
}

static void doctor_report_fact(void *findings, const char *key, const char *title,
                               const char *value)
{
    doctor_report(findings, DOCTOR_NOTE, title, value);
}

static void doctor_report_system(json_t *findings)
{
    doctor_report(findings, DOCTOR_NOTE, "ferry",
                  geteuid() ? FERRY_VERSION ", as a non-root user" : FERRY_VERSION ", as root");
    host_facts_list(doctor_report_fact, findings);
}

static void doctor_report_unusual(const struct doctor_finding *finding, void *findings)
{
    if (finding->verdict != DOCTOR_GOOD)
        doctor_report(findings, finding->verdict, finding->subject, finding->fact);
}

static void doctor_report_step(void *findings, const char *step, enum self_test_outcome outcome,
                               const char *text)
{
    static const enum doctor_verdict verdicts[] = {[SELF_TEST_PASSED] = DOCTOR_GOOD,
                                                   [SELF_TEST_SKIPPED] = DOCTOR_NOTE,
                                                   [SELF_TEST_FAILED] = DOCTOR_BAD};
    doctor_report(findings, verdicts[outcome], step, text);
}

// Returns whether all steps have passed.
static bool doctor_self_test(const struct runtime_dir *dir, json_t *findings,
                             struct doctor_summary *summary)
{
    struct error err = {0};
    doctor_report_system(findings);
    doctor_examine(dir, doctor_report_unusual, findings, summary);
    doctor_conclude(doctor_report_unusual, findings, summary);
    int r = self_test_run(SELF_TEST_ALL, doctor_report_step, findings, &err);
    doctor_report_step(findings, "self-test", r ? SELF_TEST_FAILED : SELF_TEST_PASSED,
                       r < 0 ? err.message
                       : r   ? "failed"
                             : "passed");
    return r == 0;
}

// ---- the command ----

static int doctor(const struct subcommand *command, void *values, struct error *err)
{
    const struct doctor_options *o = values;
    const struct common_options *common = &o->common;
    if (o->record_kvm)
        return doctor_record_kvm(stdout, err);
    struct runtime_dir dir;
    bool have_dir = runtime_dir_open(&dir, common->runtime_dir, err) == 0;
    if (!have_dir)
        command_fail(command, err);
    struct doctor_summary summary;
    json_t *list = common->format == OUTPUT_JSON ? json_array() : NULL;
    bool passed = true;
    if (o->self_test)
        passed = doctor_self_test(have_dir ? &dir : NULL, list, &summary);
    else
        doctor_examine_host(have_dir ? &dir : NULL, list, &summary);
    if (list)
        doctor_print_json(&summary, list);
    if (have_dir)
        runtime_dir_close(&dir);
    return summary.worst == DOCTOR_BAD || !have_dir || !passed ? STATUS_FAILED : STATUS_OK;
}

const struct subcommand command_doctor = {
    .name = "doctor",
    .arguments = "",
    .summary = "Check whether this host is ready to run machines",
    .details = "Exits with status 1 if this host can't run machines or the self-test fails.",
    .examples = "# Check the host by running test machines\nferry doctor --self-test\n",
    .options = options,
    OPTION_VALUES(struct doctor_options),
    .act = doctor,
};
