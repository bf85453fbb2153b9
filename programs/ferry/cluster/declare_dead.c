// ferry vm declare-dead, ferry cluster declare-dead and release: the user confirms that a machine
// or host is gone for good
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/text/output.h"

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
    .summary = "Confirm that a machine on a lost host has stopped",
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

// Which machines may still run where the cluster can't see them.
struct stakes {
    const char *host; // NULL: any machine, because hosts from before a restore are missing
    bool is_fenced;   // the deadlines of the host's machines have passed
};

static void declare_dead_print_page(void *opaque, json_t *page)
{
    const struct stakes *stakes = opaque;
    const json_t *machine;
    char name[DAEMON_NAME_SIZE];
    size_t i;
    json_array_foreach (json_object_get(page, "machines"), i, machine) {
        daemon_name_of(page, machine, name);
        if (!stakes->host)
            fprintf(stderr, "  %s\n", name);
        else if (strcmp(output_text_of(machine, "host"), stakes->host) != 0)
            continue;
        else if (json_is_false(json_object_get(machine, "deadline")))
            fprintf(
                stderr,
                "'%s' ran there without a deadline: if it is still running, it will run twice.\n",
                name);
        else if (!stakes->is_fenced)
            fprintf(stderr,
                    "'%s' ran there, and its deadline may have been extended: if it is still "
                    "running, it will run twice.\n",
                    name);
    }
}

// Prints the machines that may still run.
static int declare_dead_print_stakes(const struct common_options *common, struct stakes stakes,
                                     struct error *err)
{
    if (!stakes.host) // the backup doesn't say what was started or migrated after it
        fprintf(stderr, "These machines may still run there, and so may machines that were created "
                        "after the backup. Those that do will run twice:\n");
    return daemon_visit_pages(common, "vm.list",
                              json_pack("{s:s*, s:i}", "host", stakes.host, "limit", 1000),
                              declare_dead_print_page, &stakes, err);
}

static int declare_dead_print_host(const struct declare_options *o, const json_t *host,
                                   struct error *err)
{
    const char *name = output_text_of(host, "name"), *state = output_text_of(host, "state");
    json_auto_t *status = NULL;
    struct stakes stakes = {.host = name, .is_fenced = strcmp(state, "dead") == 0};
    int r = daemon_call(&o->common, "cluster.status", NULL, &status, err);
    if (r)
        return r;
    if (strcmp(state, "unreported") == 0 ||
        json_list_has(json_object_get(status, "unreported"), name)) {
        fprintf(stderr, "Host '%s' hasn't joined since the restore.\n", name);
        stakes.host = NULL;
    }
    return declare_dead_print_stakes(&o->common, stakes, err);
}

static int declare_host(const struct subcommand *command, void *values, struct error *err)
{
    const struct declare_options *o = values;
    const char *name = o->common.arguments[0];
    json_auto_t *host = request_host(o, name, err);
    int r = host ? 0 : -err->code;
    if (!r)
        r = declare_dead_print_host(o, host, err);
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

// ---- the hosts from before a restore ----

static int declare_dead_release(const struct subcommand *command, void *values, struct error *err)
{
    const struct declare_options *o = values;
    const json_t *name;
    json_auto_t *status = NULL;
    char hosts[256] = "";
    size_t i;
    int r = daemon_call(&o->common, "cluster.status", NULL, &status, err);
    json_array_foreach (json_object_get(status, "unreported"), i, name)
        text_list_add(hosts, sizeof(hosts), ", ", "%s", output_text(name));
    if (!r && json_is_true(json_object_get(json_object_get(status, "settings"), "held"))) {
        fprintf(stderr, "Not heard from since the restore: %s.\n",
                hosts[0] ? hosts : "hosts or clusters that the backup doesn't name");
        r = declare_dead_print_stakes(&o->common, (struct stakes){0}, err);
        if (!r && isatty(STDIN_FILENO))
            r = declare_dead_make_sure(o, "release", err);
    }
    return r ? r : daemon_call(&o->common, "cluster.release", NULL, NULL, err);
}

static const struct option_spec release_options[] = {
    FLAG_OPTION("yes", struct declare_options, yes, "don't ask", .letter = 'y'),
    OPTIONS_RUNTIME_DIR,
    {0},
};

const struct subcommand cluster_release = {
    .name = "cluster release",
    .arguments = "",
    .summary = "after a restore: confirms that no host of the old cluster runs machines",
    .details = "Machines can then start. Use this command only when every host of the old cluster "
               "is powered off, has\n"
               "joined the new cluster, or is permanently lost. It lists the hosts that haven't "
               "joined, and the machines that\n"
               "may still run there. On a terminal, it asks for a confirmation.",
    .options = release_options,
    OPTION_VALUES(struct declare_options),
    .act = declare_dead_release,
};
