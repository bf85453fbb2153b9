// ferry clone
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/process/run_program.h"
#include "base/text/message.h"
#include "host/clones/clone.h"
#include "host/machines/login.h"
#include "host/machines/machine_scope.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshots.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/cluster/vm_clone.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/kill.h"
#include "programs/ferry/text/output.h"

// Clones mostly wait for storage and for their guests, so several are made at a time.
enum { CLONES_LIMIT = 1000, CLONES_AT_ONCE = 10 };

struct clone_options {
    struct common_options common;
    uint64_t count; // 0: not given
    const char *name;
    bool preload, temporary, disks_only, no_start, use_spare_capacity;
};

static const struct option_spec options[] = {
    NUMBER_OPTION("count", "N", struct clone_options, count,
                  "Number of clones to create (default: 1)", .letter = 'n', .min = 1,
                  .max = CLONES_LIMIT),
    TEXT_OPTION("name", "NAME", struct clone_options, name,
                "Clone name; with --count, clones are named NAME-1, NAME-2 and so on"),
    OPTION_USE_SPARE(struct clone_options, use_spare_capacity),
    FLAG_OPTION("disks-only", struct clone_options, disks_only,
                "Boot from the cloned disks, ignoring memory state", .excludes = "preload"),
    FLAG_OPTION("no-start", struct clone_options, no_start,
                "Leave the clones stopped, so you can use `ferry set` before `ferry start`",
                .implies = "disks-only", .excludes = "preload"),
    FLAG_OPTION(
        "preload", struct clone_options, preload,
        "Copy memory and cache=none disks for each clone before it starts (useful for benchmarks)"),
    FLAG_OPTION("rm", struct clone_options, temporary, "Remove each clone when it stops",
                .excludes = "no-start", .scope = OPTION_HERE),
    OPTION_MEMORY_MARGIN(.needs = "preload", .scope = OPTION_HERE),
    OPTIONS_COMMON,
    {0},
};

// What the process that makes a clone reports through its pipe.
struct clone_outcome {
    struct error err;
    bool owns_name;      // the machine with this name is the clone, or what is left of it
    bool lacks_identity; // the guest still takes itself for the original
};

struct clone_job {
    char name[NAME_LIMIT + 1];
    uint16_t ssh_port;
    pid_t process;
    int pipe;
    struct clone_outcome outcome;
};

struct clone_batch {
    const struct clone_options *options;
    const char *stem; // of the names
    unsigned last_number;
    struct runtime_dir dir;
    struct clone_template from;
    struct clone_job *jobs;
    unsigned begun, finished;
    json_t *notes;
};

// ---- one clone ----

static int clone_reserve_name(struct clone_batch *b, char name[NAME_LIMIT + 1], struct error *err)
{
    const bool is_exact = b->options->name && !b->options->count;
    int r;
    do {
        char suffix[16] = "";
        if (!is_exact)
            snprintf(suffix, sizeof(suffix), "-%u", ++b->last_number);
        stpcpy(mempcpy(name, b->stem, strnlen(b->stem, NAME_LIMIT - strlen(suffix))), suffix);
        *err = (struct error){0};
        r = runtime_dir_may_run(&b->dir, name)
                ? saved_machine_refuse_name(b->from.runtime_dir, name, err)
                : saved_machine_reserve(b->from.runtime_dir, name, err);
    } while (r == -EEXIST && !is_exact);
    return r;
}

// The ports of clones that don't run yet look free.
static bool clone_port_is_chosen(const struct clone_batch *b, uint16_t port)
{
    for (unsigned i = 0; port && i < b->begun; i++)
        if (b->jobs[i].ssh_port == port)
            return true;
    return false;
}

static int clone_describe_job(const struct clone_batch *b, struct clone_job *job,
                              struct new_clone *c, struct error *err)
{
    int r;
    do {
        clone_free(c);
        r = clone_describe(c, job->name, b->begun ? NULL : b->notes, err);
        job->ssh_port = login_find_port(&c->config);
    } while (!r && clone_port_is_chosen(b, job->ssh_port));
    c->is_preloaded = b->options->preload;
    c->config.temporary = b->options->temporary;
    if (c->config.temporary) {
        c->config.restart = RESTART_NO;
        c->config.restart_limit = 0;
    }
    return r;
}

static struct clone_outcome clone_carry_out(const struct clone_options *o, struct new_clone *c)
{
    struct clone_outcome outcome = {0};
    int r = clone_create(c, &outcome.err);
    outcome.owns_name = c->record || (r != -EEXIST && r != -EBUSY);
    if (!r)
        r = o->no_start
                ? migration_record_apply(c->record, MIGRATION_EVENT_CREATED, NULL, &outcome.err)
                : clone_start(c, &outcome.err);
    if (!r && c->from->has_memory) {
        r = clone_introduce(c->from, &c->config, c->login, &outcome.err);
        outcome.lacks_identity = r == -ENOTCONN;
    }
    outcome.err.code = outcome.lacks_identity ? 0 : -r;
    return outcome;
}

// The process has a session of its own. So it completes its clone even if the command is killed,
// and no guest is left running with the original's identity.
static int clone_fork(const struct clone_options *o, struct clone_job *job, struct new_clone *c,
                      struct error *err)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0)
        return error_set_errno(err, errno, "cannot create a pipe");
    job->process = fork();
    if (job->process == 0) {
        sigset_t none;
        setsid();
        sigemptyset(&none);
        sigprocmask(SIG_SETMASK, &none, NULL);
        const struct clone_outcome outcome = clone_carry_out(o, c);
        _exit(write(ends[1], &outcome, sizeof(outcome)) != sizeof(outcome));
    }
    int r = job->process < 0 ? error_set_errno(err, errno, "cannot start a process") : 0;
    job->pipe = ends[0];
    close(ends[1]);
    if (r)
        close(ends[0]);
    return r;
}

static int clone_begin_job(struct clone_batch *b, struct error *err)
{
    struct clone_job *job = &b->jobs[b->begun];
    struct new_clone c = {.from = &b->from};
    int r = clone_reserve_name(b, job->name, err);
    if (r)
        return r;
    r = clone_describe_job(b, job, &c, err) ?: clone_fork(b->options, job, &c, err);
    clone_free(&c);
    if (r)
        saved_machine_remove(b->from.runtime_dir, job->name, NULL);
    else
        b->begun++;
    return r;
}

static int clone_end_job(struct clone_batch *b, struct error *err)
{
    struct clone_job *job = &b->jobs[b->finished++];
    struct clone_outcome *outcome = &job->outcome;
    if (read(job->pipe, outcome, sizeof(*outcome)) != sizeof(*outcome)) {
        outcome->owns_name = true;
        error_set(&outcome->err, EIO, "the cloning process was killed");
    }
    close(job->pipe);
    program_wait(job->process, NULL);
    return outcome->err.code ? error_set(err, outcome->err.code, "cannot create '%s': %s",
                                         job->name, outcome->err.message)
                             : 0;
}

// ---- all clones, or none ----

static void clone_undo(const struct clone_batch *b, const char *name)
{
    struct error err = {0};
    if (runtime_dir_may_run(&b->dir, name))
        kill_machine(&b->dir, name, &err);
    int r = saved_machine_remove_whole(&b->dir, b->from.runtime_dir, name, &err);
    if (r && r != -ENOENT)
        message_print("warning: failed to remove clone '%s': %s\n", name, err.message);
}

static int clone_make_all(struct clone_batch *b, unsigned count, struct error *err)
{
    sigset_t interruptions;
    sigemptyset(&interruptions);
    sigaddset(&interruptions, SIGINT);
    sigaddset(&interruptions, SIGTERM);
    sigprocmask(SIG_BLOCK, &interruptions, NULL);
    int r = 0;
    while (!r && b->finished < count) {
        r = b->begun < count && b->begun - b->finished < CLONES_AT_ONCE ? clone_begin_job(b, err)
                                                                        : clone_end_job(b, err);
        if (!r && sigtimedwait(&interruptions, NULL, &(struct timespec){0}) > 0)
            r = error_set(err, EINTR, "interrupted");
    }
    sigprocmask(SIG_UNBLOCK, &interruptions, NULL);
    while (b->finished < b->begun)
        clone_end_job(b, NULL);
    for (unsigned i = 0; r && i < b->begun; i++)
        if (b->jobs[i].outcome.owns_name)
            clone_undo(b, b->jobs[i].name);
    return r ? error_append(err, "No clones were created") : 0;
}

static void clone_report(const struct clone_batch *b)
{
    bool lacks_identity = false;
    for (unsigned i = 0; i < b->begun; i++) {
        output_name(b->jobs[i].name, b->options->no_start ? "stopped" : "running",
                    b->options->common.format);
        lacks_identity |= b->jobs[i].outcome.lacks_identity;
    }
    for (size_t i = 0; i < json_array_size(b->notes); i++)
        fprintf(stderr, "note: %s\n", output_text(json_array_get(b->notes, i)));
    if (lacks_identity)
        fprintf(
            stderr,
            "warning: ferry-guest isn't running, so the clones have the same addresses, hostname, "
            "keys and entropy pool as the original. Restart the clones, or use --disks-only\n");
}

static int clone_from_template(struct clone_batch *b, struct error *err)
{
    const struct clone_options *o = b->options;
    const unsigned count = o->count ? (unsigned)o->count : 1;
    struct error why = {0};
    auto_free struct clone_job *jobs = b->jobs = calloc(count, sizeof(*jobs));
    json_auto_t *notes = b->notes = json_array();
    if (!jobs || !notes)
        return error_set(err, ENOMEM, "out of memory");
    if (o->preload && !b->from.has_memory)
        return error_set(err, EINVAL,
                         "--preload requires a running machine or a snapshot that includes memory");
    // Once for all clones.
    if (!o->no_start && machine_scope_check_logout(o->common.runtime_dir, &why) != 0)
        fprintf(stderr, "warning: %s\n", why.message);
    int r = clone_make_all(b, count, err);
    if (!r)
        clone_report(b);
    return r;
}

// ---- the command ----

static void clone_note(const char *text)
{
    fprintf(stderr, "%s\n", text);
}

static int clone_here(const struct clone_options *o, const char *machine, const char *snapshot,
                      struct error *err)
{
    // With the memory, a clone also has the data that the guest hasn't written yet.
    struct machine_freeze freeze = {.runtime_dir = o->common.runtime_dir,
                                    .machine = machine,
                                    .choice = o->disks_only ? FREEZE_AUTO : FREEZE_OFF};
    const struct template_request request = {.runtime_dir = o->common.runtime_dir,
                                             .machine = machine,
                                             .snapshot = snapshot,
                                             .disks_only = o->disks_only,
                                             .note = isatty(STDERR_FILENO) ? clone_note : NULL,
                                             .freeze = &freeze};
    struct clone_batch b = {.options = o, .stem = o->name ? o->name : machine};
    if (!name_is_free(machine) || (snapshot && !saved_machine_exists(request.runtime_dir, machine)))
        return error_set(err, ENOENT, "machine '%s' not found. To list machines, run: ferry ps -a",
                         machine);
    if (o->name && !o->count && saved_machine_has_directory(request.runtime_dir, o->name))
        return saved_machine_refuse_name(o->common.runtime_dir, o->name, err);
    int r = runtime_dir_open(&b.dir, request.runtime_dir, err);
    if (r)
        return r;
    r = template_open(&b.from, &request, err) ?: clone_from_template(&b, err);
    template_close(&b.from, r && b.from.is_new);
    runtime_dir_close(&b.dir);
    return r;
}

static int clone_in_cluster(const struct clone_options *o, const char *machine,
                            const char *snapshot, struct error *err)
{
    return vm_clone(&o->common,
                    json_pack("{s:s, s:s*, s:s*, s:o*, s:b, s:b, s:b, s:o*}", "name", machine,
                              "snapshot", snapshot, "new_name", o->name, "count",
                              o->count ? json_integer((json_int_t)o->count) : NULL, "disks_only",
                              o->disks_only, "preload", o->preload, "use_room",
                              o->use_spare_capacity, "start", o->no_start ? json_false() : NULL),
                    err);
}

// "acme/web" is a tenant's machine if the cluster has it, and this host has no machine "acme".
static bool clone_names_tenant(const struct common_options *common, const char *argument)
{
    auto_free char *first = strndup(argument, strcspn(argument, "/"));
    return first && !cluster_access_is_none(common) &&
           !saved_machine_exists(common->runtime_dir, first) &&
           daemon_has_machine(common, argument, false, &(struct error){0}) == 1;
}

static int clone_run(const struct subcommand *command, void *values, struct error *err)
{
    struct clone_options *o = values;
    auto_free char *machine = strdup(o->common.arguments[0]);
    if (!machine)
        return error_set(err, ENOMEM, "out of memory");
    char *snapshot = strrchr(machine, '/');
    if (snapshot && clone_names_tenant(&o->common, machine))
        snapshot = NULL;
    if (snapshot)
        *snapshot++ = 0;
    if (snapshot && !snapshot_name_is_valid(snapshot))
        return options_usage_error(command, "invalid snapshot name '%s'", snapshot);
    if (o->name && !name_is_free(o->name))
        return options_usage_error(command, "invalid machine name '%s': expected " NAME_RULE,
                                   o->name);
    if (machine_access_find(command, &o->common, machine, snapshot ? NEED_NOTHING : NEED_CHANGE,
                            err))
        return -err->code;
    if (o->common.in_cluster)
        return clone_in_cluster(o, machine, snapshot, err);
    return clone_here(o, machine, snapshot, err);
}

static const struct option_hint hints[] = {
    {"--snapshot", "use `ferry clone MACHINE/SNAPSHOT`"},
    {0},
};

const struct subcommand command_clone = {
    .name = "clone",
    .arguments = "MACHINE[/SNAPSHOT]",
    .summary = "Create copies of a machine or a snapshot",
    .details = "Each clone has its own name, addresses, keys and disks, but shares unmodified "
               "memory and disk blocks with the others. By default, clones take the next available "
               "names (MACHINE-1, MACHINE-2 and so on). Clones of a stopped machine boot from "
               "disk. If any clone fails, none are created.\n\n"
               "The machine is first copied to a template. Snapshots keep their template, so "
               "subsequent clones of a snapshot start immediately.",
    .examples = "# Create 20 clones\n"
                "ferry clone web -n 20\n"
                "# Clone the snapshot 'ready'\n"
                "ferry clone web/ready --name t1\n",
    .options = options,
    .hints = hints,
    OPTION_VALUES(struct clone_options),
    .act = clone_run,
};
