// ferry vm declare-dead, ferry cluster declare-dead: the user confirms that a machine or host is
// gone for good
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "cli/access/daemon_access.h"
#include "cli/cluster/cluster.h"
#include "cli/cluster/vm.h"
#include "cli/text/output.h"

struct declare_options {
    struct common_options common;
    bool yes;
};

static const struct option_spec options[] = {
    FLAG_OPTION("yes", struct declare_options, yes, "don't ask", .letter = 'y'),
    OPTIONS_COMMON,
    {0},
};

// Asks for confirmation. The caller has printed the consequences. Returns 0, or -errno with a
// message.
static int declare_dead_make_sure(const struct declare_options *o, const char *name,
                                  struct error *err)
{
    char line[128] = "";
    if (o->yes)
        return 0;
    if (!isatty(STDIN_FILENO))
        return error_set(err, EPERM,
                         "there is no terminal for the confirmation: say --yes if you are sure");
    fprintf(stderr, "Type '%s' to confirm: ", name);
    if (!fgets(line, sizeof(line), stdin))
        line[0] = 0;
    line[strcspn(line, "\n")] = 0;
    return strcmp(line, name) == 0 ? 0 : error_set(err, ECANCELED, "nothing was declared");
}

// ---- a machine ----

static json_t *seen_machine(const char *name, const json_t *machine)
{
    return json_pack("{s:s, s:s, s:I, s:I}", "name", name, "host", output_text_of(machine, "host"),
                     "incarnation", (json_int_t)output_number_of(machine, "incarnation"), "epoch",
                     (json_int_t)output_number_of(machine, "epoch"));
}

static int declare_machine(const struct subcommand *command, void *values, struct error *err)
{
    const struct declare_options *o = values;
    const char *name = o->common.arguments[0];
    json_auto_t *machine = NULL;
    int r = daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    if (!r && strcmp(output_text_of(machine, "state"), "lost") == 0) {
        fprintf(stderr,
                "'%s' was started on host '%s' (epoch %" PRIu64
                ") without a deadline. If the machine or that host's ferryd is still running, the "
                "machine will run twice, and both copies may write to disks that have no lock.\n",
                name, output_text_of(machine, "host"), output_number_of(machine, "epoch"));
        r = declare_dead_make_sure(o, name, err);
    }
    if (!r)
        r = daemon_call(&o->common, "vm.declare_dead", seen_machine(name, machine), NULL, err);
    if (!r)
        output_name(name, "declared dead", o->common.format);
    return r;
}

const struct subcommand vm_declare_dead = {
    .name = "vm declare-dead",
    .arguments = "NAME",
    .summary =
        "confirms that a machine without a deadline has ended, so that it can start elsewhere",
    .details = "A machine with --no-ha, --host or a local disk keeps running when its host is cut "
               "off. The cluster can't\n"
               "know when the machine has ended: only you can. Check that its host has no power, "
               "or that the machine's process\n"
               "has ended and ferryd doesn't run there. If you are wrong, the machine runs twice. "
               "Then only the locks\n"
               "of its disks protect its data, if the storage has locks. `ferry cluster hosts` "
               "must show the host as\n"
               "dead.",
    .options = options,
    OPTION_VALUES(struct declare_options),
    .act = declare_machine,
};

// ---- a host ----

// Returns the host as `ferry cluster hosts` shows it, or NULL with a message.
static json_t *request_host(const struct declare_options *o, const char *name, struct error *err)
{
    json_auto_t *result = NULL;
    if (daemon_call(&o->common, "cluster.hosts", NULL, &result, err))
        return NULL;
    json_t *found = json_incref(json_list_find(json_object_get(result, "hosts"), "name", name));
    if (!found)
        error_set(err, ENOENT, "there is no host '%s' (`ferry cluster hosts`)", name);
    return found;
}

// Prints the machines that the declaration affects.
static int print_stakes(const struct declare_options *o, const char *name, const char *state,
                        struct error *err)
{
    json_t *result = NULL, *machine;
    size_t i;
    int r = daemon_call(&o->common, "vm.list", json_pack("{s:s, s:i}", "host", name, "limit", 1000),
                        &result, err);
    if (r)
        return r;
    if (strcmp(state, "unreported") == 0)
        fprintf(stderr,
                "Host '%s' hasn't joined since the restore: any machines of the old cluster that "
                "it still runs will run twice.\n",
                name);
    json_array_foreach (json_object_get(result, "machines"), i, machine) {
        if (strcmp(output_text_of(machine, "host"), name) == 0 &&
            json_is_false(json_object_get(machine, "deadline")))
            fprintf(
                stderr,
                "'%s' ran there without a deadline: if it is still running, it will run twice.\n",
                output_text_of(machine, "name"));
    }
    json_decref(result);
    return 0;
}

static int declare_host(const struct subcommand *command, void *values, struct error *err)
{
    const struct declare_options *o = values;
    const char *name = o->common.arguments[0];
    json_auto_t *host = request_host(o, name, err);
    const char *state = output_text_of(host, "state");
    int r = host ? 0 : -err->code;
    if (!r)
        r = print_stakes(o, name, state, err);
    if (!r)
        r = declare_dead_make_sure(o, name, err);
    if (!r)
        r = daemon_call(&o->common, "cluster.declare_dead",
                        json_pack("{s:s, s:I}", "host", name, "incarnation",
                                  (json_int_t)output_number_of(host, "incarnation")),
                        NULL, err);
    if (!r)
        output_name(name, "declared dead", o->common.format);
    return r;
}

const struct subcommand cluster_declare_dead = {
    .name = "cluster declare-dead",
    .arguments = "HOST",
    .summary = "confirms that a host is lost, with all its machines",
    .details = "`ferry cluster hosts` must show the host as dead, or `ferry cluster status` as "
               "silent, or as missing\n"
               "after a restore. Check that the host has no power, or can never reach its disks "
               "again. Then its machines\n"
               "without a deadline can start elsewhere, and a restored cluster no longer waits for "
               "it. If the host\n"
               "comes back after all, it ends the machines that other hosts have taken over.",
    .options = options,
    OPTION_VALUES(struct declare_options),
    .act = declare_host,
};
