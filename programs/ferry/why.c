// ferry why: measures a machine and its neighbors, and says what slows it down.
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/control/control_server.h"
#include "base/files/bounded_read.h"
#include "cluster/records/verdict.h"
#include "host/diagnose/measure.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/vm_follow.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/status_line.h"
#include "programs/ferry/text/style.h"

struct why_options {
    struct common_options common;
    uint64_t interval_ns;
    json_t *verdict; // a finding with the cluster's view of the machine, or NULL
};

static const struct option_spec options[] = {
    DURATION_OPTION("interval", "TIME", struct why_options, interval_ns,
                    "Sampling period (default: 3s)"),
    OPTIONS_COMMON,
    {0},
};

static void print_answer(const json_t *answer)
{
    const json_t *finding;
    size_t i;
    json_array_foreach (json_object_get(answer, "findings"), i, finding) {
        double weight = json_number_value(json_object_get(finding, "weight"));
        enum style style = STYLE_GOOD;
        if (weight >= 0.3)
            style = STYLE_BAD;
        else if (weight > 0)
            style = STYLE_WARNING;
        const char *action = output_text_of(finding, "action");
        printf("%s%s%s\n", style_begin(style, stdout), output_text_of(finding, "text"),
               style_end(style, stdout));
        if (action[0])
            printf("    %s\n", action);
    }
}

static int why_finish(const struct why_options *o, json_t *answer, const struct error *err)
{
    if (!answer)
        return -err->code;
    json_array_insert(json_object_get(answer, "findings"), 0, o->verdict);
    output_answer(answer, o->common.format, print_answer);
    return 0;
}

static int why_here(const struct runtime_dir *dir, const char *name, void *opaque,
                    struct error *err)
{
    const struct why_options *o = opaque;
    struct status_line line = {0};
    status_line_show(&line, "measuring for %.1f s", (double)o->interval_ns / 1e9);
    json_t *answer = why_examine(dir, name, o->interval_ns, err);
    status_line_erase(&line);
    return why_finish(o, answer, err);
}

// The machine's host examines it, and sends the answer.
static int why_elsewhere(int fd, void *opaque, struct error *err)
{
    char *text = NULL;
    size_t length = 0;
    json_auto_t *answer = bounded_read(fd, CONTROL_LINE_LIMIT, &text, &length) == 0
                              ? json_loadb(text, length, 0, NULL)
                              : NULL;
    free(text);
    close(fd);
    if (!json_is_object(answer))
        return error_set(err, EPROTO, "no result received from the machine's host");
    return why_finish(opaque, json_incref(answer), err);
}

// Returns a new finding if `ferry cluster status` warns about the machine, and otherwise NULL.
static json_t *why_describe_verdict(const struct why_options *o, const char *name)
{
    json_auto_t *machine = NULL;
    daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine,
                &(struct error){0});
    if (!verdict_is_bad(verdict_parse(output_text_of(machine, "verdict"))))
        return NULL;
    return json_pack(
        "{s:o, s:s, s:f}", "text",
        json_sprintf("'%s' needs attention: %s", name, output_text_of(machine, "verdict_reason")),
        "action", "", "weight", 1.0);
}

static int why_in_cluster(const char *name, void *opaque, struct error *err)
{
    struct why_options *o = opaque;
    json_auto_t *status = NULL;
    // An error is no obstacle: older versions don't have the method, and the next call reports the
    // rest.
    daemon_call(&o->common, "vm.backup.status", json_pack("{s:s}", "name", name), &status,
                &(struct error){0});
    json_t *loss = json_object_get(status, "loss");
    if (json_object_set_new(loss, "weight", json_real(1)) == 0)
        return why_finish(o, json_pack("{s:s, s:[O]}", "name", name, "findings", loss), err);
    json_auto_t *verdict = o->verdict = why_describe_verdict(o, name);
    const int r =
        vm_follow(&o->common, name,
                  json_pack("{s:s, s:I}", "what", "why", "interval_ns", (json_int_t)o->interval_ns),
                  why_here, why_elsewhere, opaque, err);
    // A machine that is stuck may have no process to measure.
    return r && verdict ? why_finish(o, json_pack("{s:s, s:[]}", "name", name, "findings"), err)
                        : r;
}

const struct subcommand command_why = {
    .name = "why",
    .arguments = "NAME",
    .summary = "Explain why a machine is slow, and how to fix it",
    .details =
        "ferry compares the machine with others on the same host and lists the most significant "
        "cause first. If the machine was restarted, the last line shows why it stopped. If a "
        "cluster machine is stuck, the reason comes first, and if its disks are on a lost host, "
        "ferry shows how to recover it.",
    .examples = "# Find out what is slowing web down\nferry why web\n",
    .options = options,
    OPTION_VALUES(struct why_options, .interval_ns = WHY_INTERVAL_NS),
    .machines = &(const struct machine_command){.need = NEED_NOTHING,
                                                .here = why_here,
                                                .in_cluster = why_in_cluster},
};
