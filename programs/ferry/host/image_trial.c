// ferry image check: tries whether the catalog's images can be downloaded, and whether they boot
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/utsname.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/text/printable.h"
#include "host/images/catalogue.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/host/image.h"
#include "programs/ferry/text/image_progress.h"
#include "programs/ferry/text/output.h"

enum { PROBLEM_LIMIT = 2000, WORDS_LIMIT = 64 };

struct trial_options {
    struct common_options common;
    const char *directory;
    bool boot;
    char **run_options; // the words after "--"
};

struct trial {
    const struct trial_options *options;
    struct image_store store;
    json_t *result; // of the current image: {name, verified_by, steps, problems}
    bool has_failed;
};

static const char *const trial_steps[] = {"addresses", "download",   "boot",
                                          "login",     "cloud-init", "command"};
enum trial_step { STEP_ADDRESSES, STEP_DOWNLOAD, STEP_BOOT, STEP_LOGIN, STEP_READY, STEP_COMMAND };

static void trial_announce(const struct trial *trial, enum trial_step step)
{
    fprintf(stderr, "%s: %s\n", output_text_of(trial->result, "name"), trial_steps[step]);
}

// Records the end of a step. `problem` is NULL after a success. Returns whether it has succeeded.
static bool trial_record(struct trial *trial, enum trial_step step, const char *problem)
{
    json_object_set_new(json_object_get(trial->result, "steps"), trial_steps[step],
                        json_string(problem ? "failed" : "ok"));
    if (!problem)
        return true;
    trial->has_failed = true;
    json_object_set_new(json_object_get(trial->result, "problems"), trial_steps[step],
                        json_string(problem) ?: json_string("the message isn't valid UTF-8"));
    return false;
}

// ---- the publisher's files ----

static bool trial_check_addresses(struct trial *trial, const char *name)
{
    struct error err = {0};
    trial_announce(trial, STEP_ADDRESSES);
    const int r = image_store_check_published(&trial->store, name, &err);
    return trial_record(trial, STEP_ADDRESSES, r ? err.message : NULL);
}

static bool trial_download(struct trial *trial, const char *name)
{
    struct error err = {0};
    struct image image;
    struct image_progress_display display;
    const struct image_pull_options options = {
        .progress = image_progress_show, .note = image_progress_note, .opaque = &display};
    image_progress_begin(&display);
    const int r = image_store_pull(&trial->store, name, &options, &image, &err);
    image_progress_end(&display);
    if (!r)
        image_release(&image);
    return trial_record(trial, STEP_DOWNLOAD, r ? err.message : NULL);
}

// ---- a machine ----

// The steps are the very commands that a user would type. Each needs a process of its own, because
// commands set signal handlers, and `ferry ssh` becomes ssh.
static void trial_become_command(const struct subcommand *command, const char **words, int output)
{
    int count = 0;
    while (words[count])
        count++;
    signal(SIGINT, SIG_DFL);
    // If the key is refused, ssh must not ask for a password.
    setenv("SSH_ASKPASS", "false", 1);
    setenv("SSH_ASKPASS_REQUIRE", "force", 1);
    if (!freopen("/dev/null", "r", stdin) || dup2(output, STDOUT_FILENO) < 0 ||
        dup2(output, STDERR_FILENO) < 0)
        _exit(STATUS_FAILED);
    const int status = command_execute(command, count, (char **)(uintptr_t)words);
    fflush(NULL);
    _exit(status);
}

// Runs a command. If it fails, returns false with the end of its output in `problem`.
static bool trial_execute(struct trial *trial, const struct subcommand *command, const char **words,
                          char problem[PROBLEM_LIMIT])
{
    int status = 0;
    auto_close int output = memfd_create("output", MFD_CLOEXEC);
    fflush(NULL);
    const pid_t child = output < 0 ? -1 : fork();
    if (child == 0)
        trial_become_command(command, words, output);
    if (child < 0 || waitpid(child, &status, 0) < 0) {
        snprintf(problem, PROBLEM_LIMIT, "cannot start a process: %s", strerror(errno));
        return false;
    }
    const off_t size = lseek(output, 0, SEEK_END), most = PROBLEM_LIMIT - 1;
    ssize_t length = pread(output, problem, (size_t)most, size > most ? size - most : 0);
    while (length > 0 && strchr("\r\n", problem[length - 1]))
        length--;
    if (length > 0)
        problem[length] = 0;
    else
        snprintf(problem, PROBLEM_LIMIT, "`ferry %s` failed with no error message", command->name);
    return status == 0;
}

static volatile sig_atomic_t trial_interrupted;

static void trial_on_interrupt(int number)
{
    trial_interrupted = 1;
}

static bool trial_try(struct trial *trial, enum trial_step step, const struct subcommand *command,
                      const char **words)
{
    char problem[PROBLEM_LIMIT];
    if (trial_interrupted)
        return false;
    trial_announce(trial, step);
    const bool is_good = trial_execute(trial, command, words, problem);
    return trial_record(trial, step, is_good ? NULL : problem);
}

static void trial_boot(struct trial *trial, const char *image)
{
    char name[32], ignored[PROBLEM_LIMIT];
    snprintf(name, sizeof(name), "image-check-%d", (int)getpid());
    // With the timeout, the machine also goes away if this process is killed.
    const char *run[WORDS_LIMIT] = {"run", "--timeout", "30m"};
    size_t count = 3;
    for (char **word = trial->options->run_options; *word; word++)
        run[count++] = *word;
    memcpy(run + count, (const char *[]){"--name", name, "--rm", "--detach", image},
           5 * sizeof(*run));
    // Ctrl-C terminates the step's process, and this one removes the machine.
    void (*before)(int) = signal(SIGINT, trial_on_interrupt);
    if (trial_try(trial, STEP_BOOT, &command_run, run)) {
        trial_try(trial, STEP_LOGIN, &command_ssh, (const char *[]){"ssh", name, "true", NULL});
        trial_try(trial, STEP_READY, &command_wait,
                  (const char *[]){"wait", "--ready", name, NULL});
        trial_try(trial, STEP_COMMAND, &command_exec,
                  (const char *[]){"exec", name, "--", "uname", NULL});
    }
    trial_execute(trial, &command_kill, (const char *[]){"kill", name, NULL}, ignored);
    signal(SIGINT, before);
}

// ---- all images ----

static const char *trial_describe_protection(const struct published_image *image)
{
    if (*image->image_signature)
        return "signed image";
    if (*image->checksum)
        return "catalogue";
    return image->is_signed ? "signed checksum" : "checksum";
}

// Returns the results to fill in, or NULL with a message if the catalog doesn't have a name.
static json_t *trial_list_images(char *const *names, struct error *err)
{
    auto_catalogue struct catalogue catalogue = {0};
    struct published_image image;
    const char *name;
    json_t *entry;
    size_t i;
    if (catalogue_load(&catalogue, err) != 0)
        return NULL;
    json_auto_t *wanted = json_array(), *results = json_array();
    for (i = 0; names[i]; i++)
        json_array_append_new(wanted, json_string(names[i]) ?: json_string("?"));
    json_object_foreach (names[0] ? NULL : catalogue.images, name, entry)
        json_array_append_new(wanted, json_string(name));
    int r = 0;
    for (i = 0; i < json_array_size(wanted) && !r; i++) {
        r = catalogue_find(&catalogue, json_string_value(json_array_get(wanted, i)), &image, err);
        if (!r)
            json_array_append_new(results, json_pack("{s:s, s:s, s:s, s:{}, s:{}}", "name",
                                                     image.name, "url", image.url, "verified_by",
                                                     trial_describe_protection(&image), "steps",
                                                     "problems"));
    }
    return r ? NULL : json_incref(results);
}

static void trial_print_problems(const json_t *result)
{
    const char *step;
    json_t *problem;
    json_object_foreach (json_object_get(result, "problems"), step, problem) {
        auto_free char *text = strdup(json_string_value(problem));
        printf("\n%s, %s:\n", output_text_of(result, "name"), step);
        for (char *rest = text, *line; (line = strsep(&rest, "\n"));) {
            printable_make(line, strlen(line), false);
            printf("  %s\n", line);
        }
    }
}

static void trial_print(const json_t *report)
{
    static const struct table_column columns[] = {{.title = "NAME"},
                                                  {.title = "VERIFIED BY"},
                                                  {.title = "URLS"},
                                                  {.title = "DOWNLOAD", .optional = true},
                                                  {.title = "BOOT", .optional = true},
                                                  {.title = "LOGIN", .optional = true},
                                                  {.title = "CLOUD-INIT", .optional = true},
                                                  {.title = "COMMAND", .optional = true},
                                                  {0}};
    const json_t *images = json_object_get(report, "images"), *result;
    size_t i;
    struct table *table = table_create(columns, false);
    printf("ferry %s on Linux %s, %s\n", FERRY_VERSION, json_field_text(report, "linux"),
           json_field_text(report, "date"));
    json_array_foreach (images, i, result) {
        table_add(table, "%s", json_field_text(result, "name"));
        table_add(table, "%s", json_field_text(result, "verified_by"));
        for (int step = STEP_ADDRESSES; step <= STEP_COMMAND; step++)
            table_add(table, "%s",
                      json_field_text(json_object_get(result, "steps"), trial_steps[step]));
    }
    table_print(table);
    json_array_foreach (images, i, result)
        trial_print_problems(result);
}

static void trial_report(json_t *results, int format)
{
    struct utsname host = {0};
    struct tm today;
    char date[16];
    uname(&host);
    strftime(date, sizeof(date), "%Y-%m-%d", gmtime_r(&(time_t){time(NULL)}, &today));
    output_answer(json_pack("{s:s, s:s, s:s, s:O}", "ferry", FERRY_VERSION, "linux", host.release,
                            "date", date, "images", results),
                  format, trial_print);
}

static int trial_run(const struct trial_options *o, char *const *names, struct error *err)
{
    struct trial trial = {.options = o};
    json_auto_t *results = trial_list_images(names, err);
    if (!results || image_store_open(&trial.store, o->directory, err) != 0)
        return command_fail(&image_trial, err);
    setenv("FERRY_IMAGE_DIR", trial.store.path, 1); // for `ferry run`
    for (size_t i = 0; i < json_array_size(results) && !trial_interrupted; i++) {
        trial.result = json_array_get(results, i);
        const char *name = json_field_text(trial.result, "name");
        if (trial_check_addresses(&trial, name) && o->boot && trial_download(&trial, name))
            trial_boot(&trial, name);
    }
    image_store_close(&trial.store);
    trial_report(results, o->common.format);
    return trial.has_failed || trial_interrupted ? STATUS_FAILED : STATUS_OK;
}

static int trial_main(const struct subcommand *command, int argc, char **argv)
{
    struct trial_options o = {.run_options = argv + argc};
    struct error err = {0};
    char **names;
    int own = 1;
    while (own < argc && strcmp(argv[own], "--") != 0)
        own++;
    if (own < argc)
        o.run_options = argv + own + 1;
    argv[own] = NULL;
    const int status = options_parse(command, own, argv, &o, &names);
    if (status != OPTIONS_GO)
        return status;
    if (*o.run_options && !o.boot)
        return options_usage_error(command, "arguments after '--' can only be used with --boot");
    if (argc - own > WORDS_LIMIT - 10)
        return options_usage_error(command, "too many options after --");
    return trial_run(&o, names, &err);
}

static const struct option_spec trial_options[] = {
    FLAG_OPTION("boot", struct trial_options, boot,
                "Also download and boot each image, then log in and run a command"),
    TEXT_OPTION("image-dir", "DIR", struct trial_options, directory,
                "Local image directory (env: FERRY_IMAGE_DIR)"),
    OPTIONS_FORMAT,
    {0},
};

const struct subcommand image_trial = {
    .name = "image check",
    .arguments = "[NAME...] [-- RUN-OPTION...]",
    .summary = "Test whether catalog images download and boot",
    .details = "Checks the named images, or all of them by default, by verifying their checksum "
               "signatures and reading just the start of each. With --boot, the test machines are "
               "removed afterward but the images are kept. Options after -- are passed to `ferry "
               "run`. Exits with status 1 if any step fails.",
    .examples = "# Check that all images are available\n"
                "ferry image check\n"
                "# Download and boot an image\n"
                "ferry image check alpine --boot\n"
                "# Boot with custom options\n"
                "ferry image check debian --boot -- --firmware bios --user admin\n",
    .options = trial_options,
    .run = trial_main,
};
