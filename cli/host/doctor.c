// ferry doctor
#include <stdio.h>

#include "base/text/wrapped_text.h"
#include "cli/access/machine_access.h"
#include "cli/commands.h"
#include "cli/text/output.h"
#include "cli/text/style.h"
#include "vmm/doctor/doctor.h"

enum { TEXT_COLUMN = 28 };

// Elsewhere than on a terminal, a program may search the lines.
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

// Takes ownership of `findings`.
static void doctor_print_json(const struct doctor_summary *summary, json_t *findings)
{
    json_t *ring0 = summary->ring0_known ? json_boolean(summary->ring0_native) : json_null();
    json_t *object = json_pack("{s:b, s:o, s:o}", "kvm_usable", summary->kvm_usable, "ring0_native",
                               ring0, "findings", findings);
    output_json(object);
    json_decref(object);
}

static int doctor(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    struct runtime_dir dir;
    bool have_dir = runtime_dir_open(&dir, common->runtime_dir, err) == 0;
    if (!have_dir)
        command_fail(command, err);
    struct doctor_summary summary;
    if (common->format == OUTPUT_JSON) {
        json_t *list = json_array();
        doctor_examine(have_dir ? &dir : NULL, collect_finding, list, &summary);
        doctor_print_json(&summary, list);
    } else {
        doctor_examine(have_dir ? &dir : NULL, print_finding, NULL, &summary);
    }
    if (have_dir)
        runtime_dir_close(&dir);
    return summary.worst == DOCTOR_BAD || !have_dir ? STATUS_FAILED : STATUS_OK;
}

const struct subcommand command_doctor = {
    .name = "doctor",
    .arguments = "",
    .summary = "checks whether this host can run machines, and what is missing",
    .details = "Exit status: 1 when no machine can run here.",
    .options = options_here,
    .act = doctor,
};
