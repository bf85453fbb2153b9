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

// The distribution's interpreter. FERRY_PYTHON names another one.
#define BENCH_PYTHON "/usr/bin/python3"
// Options of `ferry run` that contradict how a benchmark starts and ends its machines.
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
                     "write the option in full, and each of its values as a separate argument");
}

#define BENCH_OPTION(option, value, ...)                                                           \
    KEYED_OPTION(option, value, bench_add_text, option, struct bench_options, request, __VA_ARGS__)

static const struct option_spec bench_options[] = {
    NUMBER_OPTION("runs", "N", struct bench_options, runs,
                  "runs for each combination of parameters (10)", .letter = 'r', .min = 1,
                  .max = 1000),
    BENCH_OPTION("setup", "SCRIPT",
                 "run this shell script once; all machines boot from the disk that it leaves",
                 .letter = 's'),
    NUMBER_OPTION("warmup", "N", struct bench_options, warmup,
                  "run the command N times before the template is made (0)", .letter = 'w',
                  .max = 1000),
    BENCH_OPTION("prepare", "SCRIPT",
                 "run this shell script in the guest before each run, without measuring it. "
                 "Several commands can have one each",
                 .letter = 'p'),
    CALL_OPTION(
        "parameter-list", "NAME VALUES", bench_refuse_form,
        "measure with each of the comma-separated values. NAME is an option of `ferry run` (on or "
        "off for a flag), or replaces {NAME} in the other arguments; can be repeated",
        .letter = 'L'),
    CALL_OPTION("parameter-scan", "NAME MIN MAX", bench_refuse_form,
                "the same for the numbers from MIN to MAX", .letter = 'P'),
    BENCH_OPTION("parameter-step-size", "N", "the step of --parameter-scan (1)", .letter = 'D'),
    BENCH_OPTION("command-name", "NAME", "the name of a command in the tables; can be repeated",
                 .letter = 'n'),
    BENCH_OPTION(
        "baseline", "NAME[=VALUE]",
        "compare each row with the one that differs only in having this value of this parameter "
        "(the first value of the last parameter; one with names before one with numbers)"),
    BENCH_OPTION(
        "keep", "PATH",
        "copy this file or directory of the guest into each run's folder; can be repeated"),
    BENCH_OPTION("metrics", "TOOL",
                 "Read the ready-made metrics for fio, sysbench, iperf3, wrk, pgbench or hyperfine "
                 "from the command's output (repeatable)"),
    BENCH_OPTION("metric", "NAME=FILTER",
                 "read a number from the command's output, with a filter of jq or a /regular "
                 "(expression)/. NAME:lower or NAME:higher says what is better; without that, it "
                 "gets no verdict; can be repeated"),
    BENCH_OPTION(
        "series", "NAME=FILTER",
        "read pairs of seconds and a value in the same way, and plot them; can be repeated"),
    CALL_OPTION("at", "TIME ACTION", bench_refuse_form,
                "so long after the command's start, run a ferry command on the machine, such as "
                "'migrate host2'; can be repeated"),
    FLAG_OPTION("ignore-failure", struct bench_options, ignore_failure,
                "also count runs whose command exits with another status than 0", .letter = 'i'),
    FLAG_OPTION("fail-on-kernel-event", struct bench_options, fail_on_kernel_event,
                "a run fails if the guest's kernel reports a warning, an oops or a lack of memory"),
    FLAG_OPTION(
        "show-output", struct bench_options, show_output,
        "keep the command's output, and print it after each run (kept only for --metrics, --metric "
        "and --series)"),
    BENCH_OPTION(
        "out", "DIR",
        "the directory for the results; an interrupted benchmark continues there (bench-DATE-TIME)",
        .letter = 'o'),
    FLAG_OPTION("overwrite", struct bench_options, overwrite,
                "discard the results that the directory has", .needs = "out"),
    BENCH_OPTION("export-json", "FILE", "also write results.json to this file"),
    BENCH_OPTION("export-csv", "FILE", "also write summary.csv to this file"),
    BENCH_OPTION("export-markdown", "FILE", "write the table to this file"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static const struct option_spec compare_options[] = {
    BENCH_OPTION("fail-if-worse", "PERCENT",
                 "exit with 0 only if the runs rule out that a metric is worse by more than this"),
    BENCH_OPTION("metric", "NAME",
                 "compare only this metric, which may be user_time or system_time. NAME:lower or "
                 "NAME:higher says what is better; can be repeated (all)"),
    BENCH_OPTION("alpha", "PERCENT",
                 "the accepted chance of reporting any difference that doesn't exist (5%)"),
    BENCH_OPTION("export-html", "FILE", "write the comparison with plots to this file"),
    BENCH_OPTION("export-markdown", "FILE", "write the table to this file"),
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
            return error_set(err, EINVAL, "%s needs %s", words[0], option->argument);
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
        return error_set(err, EINVAL, "--%s doesn't apply to the clones in which a benchmark runs",
                         option->name);
    const bool takes_next = option->argument && !value;
    if (takes_next && (!words[1] || strcmp(words[1], "--") == 0))
        return error_set(err, EINVAL, "option %s needs a value", words[0]);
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
            return error_prefix(err, "--%s", options[i]);
        snprintf(key, sizeof(key), "resolved-%s", options[i]);
        if (json_object_set_new(request, key, json_string(resolved)) != 0)
            return error_set(err, EILSEQ, "--%s: the path '%s' isn't UTF-8", options[i], resolved);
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
        return error_set_errno(err, errno, "passing the options on");
    char number[16];
    snprintf(number, sizeof(number), "%d", request);
    execlp(python, python, "-IB", "-Xutf8", program, number, NULL);
    return error_set_errno(err, errno,
                           "starting %s (Debian: apt-get install python3 gnuplot-nox jq)", python);
}

static const struct subcommand bench_compare;

static int bench_main(const struct subcommand *command, int argc, char **argv)
{
    const bool compares = command->options == compare_options;
    if (!compares && argc > 1 && strcmp(argv[1], "compare") == 0)
        return command_execute(&bench_compare, argc - 1, argv + 1);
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
            command, "write one command after two dashes, or each of several in quotes: ferry "
                     "bench IMAGE -- COMMAND, or ferry bench IMAGE 'COMMAND' 'COMMAND'");
    bench_execute(command, &o, &err);
    command_fail(command, &err);
    return BENCH_STATUS_UNABLE;
}

static const struct subcommand bench_compare = {
    .name = "bench compare",
    .arguments = "BEFORE-DIR AFTER-DIR",
    .summary = "tests whether the results of two benchmarks differ",
    .details =
        "The test is the Mann-Whitney U test, with Holm's correction for several metrics and "
        "combinations.\n\n"
        "Exit status with --fail-if-worse: 0: no metric is worse by more than the limit. 1: one "
        "is. 125: the runs can't tell, "
        "which `git bisect run` skips. 255: wrong usage, which stops `git bisect run`.",
    .examples = "ferry bench compare before/ after/ --fail-if-worse 3%\n",
    .options = compare_options,
    .run = bench_main,
};

static const struct option_hint bench_hints[] = {
    {"--cleanup", "each run has a clone of its own, which is removed afterwards"},
    {"--min-runs", "use --runs"},
    {"--max-runs", "use --runs"},
    {"-N", "a command after -- runs without a shell"},
    {"--shell", "a command in quotes runs with sh, and one after -- without a shell"},
    {0},
};

const struct subcommand command_bench = {
    .name = "bench",
    .arguments = "IMAGE [-- COMMAND...] | IMAGE 'SCRIPT'... | compare DIR DIR",
    .summary = "Benchmark a command in fresh clones of a machine",
    .details = "Options of `ferry run` work here too, such as --cpus --memory --kernel --initrd "
               "--append --disk-cache --hugepages --in --env and --timeout.\n"
               "Each run starts from the same memory and disk. The directory gets report.html, "
               "results.json, summary.csv, runs.csv, "
               "and the report of each run. `ferry bench compare --help` explains "
               "how to compare two directories.\n\n"
               "Exit status: 1: a run has failed. 2: wrong usage. 125: the benchmark couldn't be "
               "carried out.",
    .examples = "ferry bench debian -L cpus 1,2,4 --out results/ -- openssl speed sha256\n"
                "ferry bench debian --in data 'gzip -c data' 'xz -c data'\n"
                "ferry bench debian --in load.sh --at 10s 'migrate host2' -- ./load.sh\n"
                "ferry bench compare before/ after/ --fail-if-worse 3%\n",
    .options = bench_options,
    .hints = bench_hints,
    .run = bench_main,
};
