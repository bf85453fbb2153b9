// ferry bench: reads the options, and passes them as JSON to the program in programs/ferry-bench/
#include <errno.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/path_links.h"
#include "base/json_fields.h"
#include "base/process/own_program.h"
#include "base/process/run_program.h"
#include "base/text/text_list.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_config.h"

// The distribution's interpreter. FERRY_PYTHON names another one.
#define BENCH_PYTHON "/usr/bin/python3"
// Options of `ferry run` that contradict how a benchmark starts and stops its machines.
#define BENCH_REFUSED_OPTIONS                                                                      \
    "name detach no-wait rm restart report no-cache tty interactive lease debug-exit out format "  \
    "runtime-dir config share publish setup env-file"

enum {
    BENCH_STATUS_UNABLE = 125, // `git bisect run` skips such a commit
    COMPARE_STATUS_USAGE =
        255, // `git bisect run` stops. After STATUS_USAGE, it would blame the commit
};

struct bench_options {
    struct common_options common;
    json_t *request; // has a list of values for each option that was given
    uint64_t runs, warmup;
    bool ignore_failure, fail_on_kernel_event, show_output, overwrite;
};

// Takes ownership of `value`.
static int bench_append(json_t *request, const char *key, json_t *value, struct error *err)
{
    if (!json_object_get(request, key))
        json_object_set_new(request, key, json_array());
    return json_array_append_new(json_object_get(request, key), value)
               ? error_set(err, EINVAL, "an argument isn't valid UTF-8")
               : 0;
}

static int bench_add_text(void *request, const char *key, const char *text, struct error *err)
{
    return bench_append(*(json_t **)request, key, json_string(text), err);
}

// bench_take_option() has taken each correct use of an option with several values.
static int bench_refuse_form(void *values, const char *text, struct error *err)
{
    return error_set(err, EINVAL,
                     "use the full option name and pass each value as a separate argument");
}

#define BENCH_OPTION(option, value, ...)                                                           \
    KEYED_OPTION(option, value, bench_add_text, option, struct bench_options, request, __VA_ARGS__)

static const struct option_spec bench_options[] = {
    NUMBER_OPTION("runs", "N", struct bench_options, runs,
                  "Runs per parameter combination (default: 10)", .letter = 'r', .min = 1,
                  .max = 1000),
    BENCH_OPTION("setup", "SCRIPT",
                 "Shell script to run once; all machines boot from the resulting disk",
                 .letter = 's'),
    NUMBER_OPTION("warmup", "N", struct bench_options, warmup,
                  "Number of warmup runs before creating the template (default: 0)", .letter = 'w',
                  .max = 1000),
    BENCH_OPTION(
        "prepare", "SCRIPT",
        "Untimed shell script to run in the guest before each run (repeatable, once per command)",
        .letter = 'p'),
    CALL_OPTION("parameter-list", "NAME VALUES", bench_refuse_form,
                "Benchmark each of a parameter's comma-separated values (repeatable)",
                .letter = 'L'),
    CALL_OPTION("parameter-scan", "NAME MIN MAX", bench_refuse_form,
                "Benchmark each value from MIN to MAX", .letter = 'P'),
    BENCH_OPTION("parameter-step-size", "N", "Step size for --parameter-scan (default: 1)",
                 .letter = 'D'),
    BENCH_OPTION("command-name", "NAME", "Label for a command in the tables (repeatable)",
                 .letter = 'n'),
    BENCH_OPTION("baseline", "NAME[=VALUE]", "Parameter value to compare against (see below)"),
    BENCH_OPTION("keep", "PATH",
                 "Copy a guest file or directory into each run's results directory (repeatable)"),
    BENCH_OPTION("metrics", "TOOL",
                 "Extract predefined metrics from fio, sysbench, iperf3, wrk, pgbench or hyperfine "
                 "output (repeatable)"),
    BENCH_OPTION("metric", "NAME=FILTER", "Extract a number from the output (repeatable)"),
    BENCH_OPTION("series", "NAME=FILTER",
                 "Extract (seconds, value) pairs from the output and plot them (repeatable)"),
    CALL_OPTION("at", "TIME ACTION", bench_refuse_form,
                "Run a ferry command, such as 'migrate host2', on the machine at TIME into each "
                "run (repeatable)"),
    FLAG_OPTION("ignore-failure", struct bench_options, ignore_failure,
                "Include runs that exit with a non-zero status", .letter = 'i'),
    FLAG_OPTION(
        "fail-on-kernel-event", struct bench_options, fail_on_kernel_event,
        "Fail a run if the guest kernel reports a warning, an oops or an out-of-memory error"),
    FLAG_OPTION("show-output", struct bench_options, show_output,
                "Save the command's output and print it after each run (default: saved only with "
                "--metrics, --metric or --series)"),
    BENCH_OPTION(
        "out", "DIR",
        "Results directory; reuse it to resume an interrupted benchmark (default: bench-DATE-TIME)",
        .letter = 'o'),
    FLAG_OPTION("overwrite", struct bench_options, overwrite, "Discard any existing results",
                .needs = "out"),
    BENCH_OPTION("export-json", "FILE", "Write a copy of results.json to FILE"),
    BENCH_OPTION("export-csv", "FILE", "Write a copy of summary.csv to FILE"),
    BENCH_OPTION("export-markdown", "FILE", "Write the results table to FILE"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static const struct option_spec compare_options[] = {
    BENCH_OPTION(
        "fail-if-worse", "PERCENT",
        "Fail unless the results rule out a regression of more than PERCENT in any metric"),
    BENCH_OPTION("metric", "NAME", "Metric to compare (repeatable; default: all)"),
    BENCH_OPTION("alpha", "PERCENT",
                 "Significance level: the acceptable risk of any false positive (default: 5%)"),
    BENCH_OPTION("export-html", "FILE", "Write the comparison and its plots to FILE"),
    BENCH_OPTION("export-markdown", "FILE", "Write the results table to FILE"),
    OPTIONS_FORMAT,
    {0},
};

// ---- what getopt can't parse: options with several values, and those of `ferry run` ----

// *value gets the value that is part of the word, as in "--cpus=2" and "-c2", or NULL.
static const struct option_spec *bench_find_option(const struct option_spec *table,
                                                   const char *word, const char **value)
{
    const size_t length = strcspn(word, "=");
    for (const struct option_spec *o = table; word[0] == '-' && word[1] && o->name; o++) {
        if (word[1] == o->letter)
            *value = word[2] ? word + 2 : NULL;
        else if (word[1] == '-' && strlen(o->name) == length - 2 &&
                 strncmp(o->name, word + 2, length - 2) == 0)
            *value = word[length] ? word + length + 1 : NULL;
        else
            continue;
        return o;
    }
    return NULL;
}

static int bench_take_values(json_t *request, const struct option_spec *option, char **words,
                             struct error *err)
{
    json_auto_t *values = json_array();
    int count = 1;
    uint64_t ns;
    for (const char *name = option->argument; name; name = strchr(name + 1, ' '), count++)
        if (!words[count] || strcmp(words[count], "--") == 0 ||
            json_array_append_new(values, json_string(words[count])))
            return error_set(err, EINVAL, "%s requires %s", words[0], option->argument);
    if (strcmp(option->name, "at") == 0) {
        if (options_set(&ns, &(struct option_spec){.kind = OPTION_TIMEOUT}, words[1], err))
            return error_prefix(err, "--at");
        json_array_set_new(values, 0, json_real((double)ns / 1e9));
    }
    return bench_append(request, option->name, json_incref(values), err) ?: count;
}

// Returns how many words it has put into the request, or -EINVAL with a message.
static int bench_take_option(json_t *request, char **words, struct error *err)
{
    const char *value = NULL;
    const struct option_spec *option = bench_find_option(bench_options, words[0], &value);
    if (option)
        return option->call == bench_refuse_form && !value
                   ? bench_take_values(request, option, words, err)
                   : 0;
    option = bench_find_option(command_run.options, words[0], &value);
    if (!option)
        return 0;
    if (text_list_has(BENCH_REFUSED_OPTIONS, ' ', option->name))
        return error_set(err, EINVAL, "--%s isn't supported for benchmarks, which run in clones",
                         option->name);
    const bool takes_next = option->argument && !value;
    if (takes_next && (!words[1] || strcmp(words[1], "--") == 0))
        return error_set(err, EINVAL, "option %s requires a value", words[0]);
    json_t *pair = json_pack("[s, s]", option->name, takes_next ? words[1] : value ?: "on");
    return bench_append(request, "options", pair, err) ?: 1 + takes_next;
}

// Moves such options, and the command after "--", from argv into the request. Returns the new argc,
// or -EINVAL with a message.
static int bench_take_words(json_t *request, char **argv, struct error *err)
{
    char **word = argv + 1;
    int kept = 1;
    while (*word && strcmp(*word, "--") != 0) {
        const char *value = NULL;
        const struct option_spec *own = bench_find_option(bench_options, *word, &value);
        int taken = bench_take_option(request, word, err);
        if (taken < 0)
            return taken;
        word += taken;
        if (!taken)
            argv[kept++] = *word++;
        if (!taken && own && own->argument && !value && *word)
            argv[kept++] = *word++;
    }
    while (*word && *++word)
        if (bench_append(request, "command", json_string(*word), err))
            return -EINVAL;
    argv[kept] = NULL;
    return kept;
}

// ---- the program ----

// Says for each option that can be a parameter whether it has a value.
static json_t *bench_list_run_options(void)
{
    json_t *options = json_object();
    for (const struct option_spec *o = command_run.options; o->name; o++)
        if (!text_list_has(BENCH_REFUSED_OPTIONS, ' ', o->name))
            json_object_set_new(options, o->name, json_boolean(o->argument));
    return options;
}

// Adds "resolved-OPTION" for each output. Python follows no link, because a guest may have made it.
static int bench_resolve_outputs(json_t *request, struct error *err)
{
    static const char *const options[] = {"out", "export-json", "export-csv", "export-markdown",
                                          "export-html"};
    char resolved[PATH_MAX], key[32];
    for (size_t i = 0; i < sizeof(options) / sizeof(options[0]); i++) {
        const json_t *paths = json_object_get(request, options[i]);
        const char *path = json_string_value(json_array_get(paths, json_array_size(paths) - 1));
        if (!path || !*path)
            continue;
        if (path_links_resolve(path, resolved, NULL, err) != 0)
            return error_prefix(err, "invalid --%s", options[i]);
        snprintf(key, sizeof(key), "resolved-%s", options[i]);
        if (json_object_set_new(request, key, json_string(resolved)) != 0)
            return error_set(err, EILSEQ, "--%s: path '%s' isn't valid UTF-8", options[i],
                             resolved);
    }
    return 0;
}

static int bench_usage_status(const struct subcommand *command)
{
    return command->options == compare_options ? COMPARE_STATUS_USAGE : STATUS_USAGE;
}

// Returns only after a failure, with a message.
static int bench_execute(const struct subcommand *command, const struct bench_options *o,
                         struct error *err)
{
    const char *python = getenv("FERRY_PYTHON") ?: BENCH_PYTHON;
    auto_free char *ferry = realpath(PROGRAM_SELF, NULL);
    char program[PATH_MAX];
    int r = bench_resolve_outputs(o->request, err)
                ?: own_program_find("ferry-bench", "runs benchmarks", program, err);
    for (char **argument = o->common.arguments; *argument && !r; argument++)
        r = bench_append(o->request, "arguments", json_string(*argument), err);
    if (r)
        return r;
    json_t *values = json_from_fields(
        (struct json_field[]){{"subcommand", json_string(command->name)},
                              {"ferry", json_string(ferry)},
                              {"usage-status", json_integer(bench_usage_status(command))},
                              {"run-options", bench_list_run_options()},
                              {"format", json_string(output_format_names[o->common.format])},
                              {"runs", json_integer((json_int_t)o->runs)},
                              {"warmup", json_integer((json_int_t)o->warmup)},
                              {"ignore-failure", json_boolean(o->ignore_failure)},
                              {"fail-on-kernel-event", json_boolean(o->fail_on_kernel_event)},
                              {"show-output", json_boolean(o->show_output)},
                              {"overwrite", json_boolean(o->overwrite)},
                              {0}});
    if (json_object_update_new(o->request, values) ||
        (o->common.runtime_dir && setenv("FERRY_RUNTIME_DIR", o->common.runtime_dir, 1)))
        return error_set(err, ENOMEM, "out of memory");
    // Not as an argument, because all users could read the values of --env there.
    auto_close int request = memfd_create("request", 0);
    if (request < 0 || json_dumpfd(o->request, request, JSON_COMPACT) != 0)
        return error_set_errno(err, errno, "cannot pass options to ferry-bench");
    char number[16];
    snprintf(number, sizeof(number), "%d", request);
    execlp(python, python, "-IB", "-Xutf8", program, number, NULL);
    return error_set_errno(
        err, errno, "cannot run %s (Debian: apt-get install python3 gnuplot-nox jq)", python);
}

// ferry-bench runs `ferry bench --parse-disk VALUE` for each --disk, once it has expanded the
// parameters. Prints the disk's JSON configuration.
static int bench_parse_disk(const struct subcommand *command, const char *text)
{
    auto_config struct machine_config config = {0};
    struct error err = {0};
    if (machine_config_add_disk(&config, text, &err) != 0)
        return command_fail(command, &err);
    json_auto_t *disk = disk_config_to_json(&config.disks[0]);
    output_json(disk);
    return STATUS_OK;
}

static const struct subcommand bench_compare;

static int bench_main(const struct subcommand *command, int argc, char **argv)
{
    const bool compares = command->options == compare_options;
    if (!compares && argc > 1 && strcmp(argv[1], "compare") == 0)
        return command_execute(&bench_compare, argc - 1, argv + 1);
    if (argc == 3 && strcmp(argv[1], "--parse-disk") == 0)
        return bench_parse_disk(command, argv[2]);
    json_auto_t *request = json_object();
    struct bench_options o = {.request = request, .runs = 10};
    struct error err = {0};
    for (int i = 0; i < argc; i++)
        bench_append(request, "line", json_string(argv[i]), &err);
    if (!compares)
        argc = bench_take_words(request, argv, &err);
    const int status = err.code ? options_usage_error(command, "%s", err.message)
                                : options_parse(command, argc, argv, &o, &o.common.arguments);
    if (status != OPTIONS_GO)
        return status == STATUS_USAGE ? bench_usage_status(command) : status;
    // NOLINTNEXTLINE(clang-analyzer-core.NullDereference): a usage error is never OPTIONS_GO
    const bool has_scripts = o.common.arguments[1],
               has_command = json_object_get(request, "command");
    if (!compares && has_scripts == has_command)
        return options_usage_error(
            command, "expected one command after '--', or several quoted commands: ferry bench "
                     "IMAGE -- COMMAND, or ferry bench IMAGE 'COMMAND' 'COMMAND'");
    bench_execute(command, &o, &err);
    command_fail(command, &err);
    return BENCH_STATUS_UNABLE;
}

static const struct subcommand bench_compare = {
    .name = "bench compare",
    .arguments = "BEFORE-DIR AFTER-DIR",
    .summary = "Compare the results of two benchmarks",
    .details = "Uses the Mann-Whitney U test, with Holm's correction for multiple metrics and "
               "combinations. --metric also accepts user_time and system_time, and NAME:lower or "
               "NAME:higher specifies which direction is better.\n\n"
               "Exit status with --fail-if-worse:\n"
               "  0    No metric regressed beyond the limit\n"
               "  1    A metric regressed beyond the limit\n"
               "  125  Inconclusive (`git bisect run` skips the commit)\n"
               "  255  Usage error (`git bisect run` aborts)",
    .examples = "# Check for regressions of more than 3%\n"
                "ferry bench compare before/ after/ --fail-if-worse 3%\n",
    .options = compare_options,
    .run = bench_main,
};

static const struct option_hint bench_hints[] = {
    {"--cleanup", "each run uses a fresh clone, which is removed automatically"},
    {"--min-runs", "use --runs"},
    {"--max-runs", "use --runs"},
    {"-N", "to run a command without a shell, put it after --"},
    {"--shell", "quoted commands run in sh, and commands after -- run without a shell"},
    {0},
};

const struct subcommand command_bench = {
    .name = "bench",
    .arguments = "IMAGE [-- COMMAND...] | IMAGE 'SCRIPT'... | compare DIR DIR",
    .summary = "Benchmark a command in fresh clones of a machine",
    .details =
        "Every run starts from the same memory and disk state. You can also pass `ferry run` "
        "options, such as --cpus, --memory, --kernel, --initrd, --append, --disk-cache, "
        "--hugepages, --in, --env and --timeout.\n\n"
        "A parameter either sets the `ferry run` option of the same name (use on and off for "
        "flags) or replaces {NAME} in the other arguments. Each row is compared against the "
        "baseline with all other parameters held constant. The default baseline is the first value "
        "of the last non-numeric parameter, or of the last parameter if all are numeric.\n\n"
        "FILTER is a jq filter or a /regular (expression)/. A --metric only receives a verdict if "
        "you specify which direction is better, with NAME:lower or NAME:higher.\n\n"
        "The results directory contains report.html, results.json, summary.csv, runs.csv and a "
        "report for each run. To compare two directories, see `ferry bench compare --help`.\n\n"
        "Exit status:\n"
        "  1    A run failed\n"
        "  2    Usage error\n"
        "  125  The benchmark couldn't be run",
    .examples = "# Compare two commands\n"
                "ferry bench debian --in data 'gzip -c data' 'xz -c data'\n"
                "# Benchmark with 1, 2 and 4 vCPUs\n"
                "ferry bench debian -L cpus 1,2,4 --out results/ -- openssl speed sha256\n"
                "# Migrate 10 seconds into each run\n"
                "ferry bench debian --in load.sh --at 10s 'migrate host2' -- ./load.sh\n"
                "# Check for regressions of more than 3%\n"
                "ferry bench compare before/ after/ --fail-if-worse 3%\n",
    .options = bench_options,
    .hints = bench_hints,
    .run = bench_main,
};
