#include "programs/ferry/guest/command_report.h"

#include <signal.h>
#include <string.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "host/machines/machine_client.h"
#include "programs/ferry/guest/stop_signals.h"

int command_report_open(struct command_report *report, const struct command_options *options,
                        const char *runtime_dir, const char *name, char *const *arguments,
                        struct error *err)
{
    if (!options->report)
        return 0;
    int r = run_report_open_named(&report->file, options->report, runtime_dir, name, err);
    if (r)
        return r;
    json_t *words = json_array(), *variables = json_array();
    for (; arguments && *arguments; arguments++)
        json_array_append_new(words, json_string(*arguments) ?: json_null());
    // Reports are sent to others, and values of variables are often secrets.
    for (const char *const *variable = options->environment; *variable; variable++)
        json_array_append_new(variables, json_stringn(*variable, strcspn(*variable, "=")));
    run_report_set(&report->file, "command", words);
    run_report_set(&report->file, "environment", variables);
    run_report_set(&report->file, "workdir", json_string(options->directory));
    json_object_set_new(json_object_get(report->file.document, "digests"), "image",
                        json_string(options->image_digest));
    run_report_begin(&report->file, NULL); // in case the command never starts
    return 0;
}

static bool command_report_sample(struct command_report *report)
{
    json_auto_t *stats = guest_client_stats(report->client, ACCESS_TIMEOUT_MS);
    run_report_add_sample(&report->file, stats);
    return json_is_object(stats);
}

static void *command_report_sampler_main(void *opaque)
{
    struct command_report *report = opaque;
    sigset_t all;
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, NULL); // the main thread reads signals from descriptors
    while (!atomic_load(&report->sampler.stop))
        if (!sleeper_sleep(&report->sampler.sleeper,
                           clock_boottime_ns() + report->file.interval_ns))
            command_report_sample(report);
    return NULL;
}

// An exit status doesn't tell this, because a command can exit with 124, too.
static const char *command_report_outcome(struct guest_client *client, int result,
                                          const struct guest_exit *end, const struct error *err)
{
    if (stop_signals_status())
        return stop_signals_status() == STATUS_TIMEOUT ? "timeout" : "interrupted";
    if (result)
        return command_session_has_crashed(client, err) ? "crash" : "failure";
    return end->signal ? "signal" : "exit";
}

static json_t *command_report_describe_exit(const struct guest_exit *end)
{
    return json_from_fields((const struct json_field[]){
        {"exit_status", json_integer(end->status)},
        {"signal", json_integer(end->signal)},
        {"elapsed_s", json_real((double)end->elapsed_ns / 1e9)},
        {"user_s", json_real((double)end->user_ns / 1e9)},
        {"system_s", json_real((double)end->system_ns / 1e9)},
        {"max_rss_bytes", json_integer((json_int_t)end->max_rss_bytes)},
        {"stdout_is_cut", json_boolean(end->is_cut[0])},
        {"stderr_is_cut", json_boolean(end->is_cut[1])},
        {"left_running", json_string(end->left_running) ?: json_string("?")},
        {0},
    });
}

int command_report_run(struct command_report *report, struct guest_client *client,
                       const struct command_options *options, char *const *arguments,
                       struct guest_exit *end, struct error *err)
{
    if (!report->file.document)
        return command_session_run(client, options, arguments, end, err);
    json_auto_t *first = options->resumed ? NULL : guest_client_stats(client, ACCESS_TIMEOUT_MS);
    if (first)
        run_report_begin(&report->file, first);
    else if (!options->resumed)
        return error_set(err, EIO, "--report: cannot read the machine's counters");
    report->client = client;
    int r = sleeping_thread_start(&report->sampler, command_report_sampler_main, report,
                                  "the --report thread", err);
    if (r)
        return r;
    struct command_options reporting = *options;
    reporting.kernel_events = json_array();
    json_array_extend(reporting.kernel_events,
                      json_object_get(report->file.document, "kernel_events"));
    r = command_session_run(client, &reporting, arguments, end, err);
    run_report_set(&report->file, "kernel_events", reporting.kernel_events);
    sleeping_thread_stop(&report->sampler);
    report->is_complete = command_report_sample(report);
    run_report_set(&report->file, "outcome",
                   json_string(command_report_outcome(client, r, end, err)));
    if (!r)
        run_report_set(&report->file, "guest", command_report_describe_exit(end));
    return r;
}

int command_report_end(struct command_report *report, const struct subcommand *command, int status)
{
    struct error err = {0};
    run_report_set(&report->file, "exit_status", json_integer(status));
    if (report->file.document && run_report_write(&report->file, report->is_complete, &err)) {
        command_fail(command, &err);
        status = STATUS_FERRY_FAILED;
    }
    run_report_free(&report->file);
    report->file = (struct run_report){0};
    return status;
}
