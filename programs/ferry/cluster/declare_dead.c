// ferry vm declare-dead, ferry cluster declare-dead and release: the user confirms that a machine
// or host is permanently lost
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
    FLAG_OPTION("yes", struct declare_options, yes, "Don't ask for confirmation", .letter = 'y'),
    OPTIONS_COMMON,
    {0},
};

int vm_confirm(bool yes, const char *name, struct error *err)
{
    char line[128] = "";
    if (yes)
        return 0;
    if (!isatty(STDIN_FILENO))
        return error_set(err, EPERM,
                         "cannot ask for confirmation without a terminal. Pass --yes to continue");
    fprintf(stderr, "Type '%s' to confirm: ", name);
    if (!fgets(line, sizeof(line), stdin))
        line[0] = 0;
    line[strcspn(line, "\n")] = 0;
    return strcmp(line, name) == 0 ? 0 : error_set(err, ECANCELED, "aborted; no changes were made");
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
                ") without a deadline. If the machine or that host's ferryd is still running, you "
                "will end up with two instances, and both may write to any unlocked disks.\n",
                name, output_text_of(machine, "host"), output_number_of(machine, "epoch"));
        r = vm_confirm(o->yes, name, err);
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
    .details = "A machine that uses --no-ha, --host or a local disk keeps running when its host is "
               "cut off, so the cluster relies on you to confirm that it has stopped. The host "
               "must be listed as dead in `ferry cluster hosts`.\n\n"
               "First make sure that the host is powered off, or that neither ferryd nor the "
               "machine's process is running on it. Otherwise, the machine will run on two hosts, "
               "with only disk locks (if the storage supports them) to protect its data.",
    .examples = "# Confirm that web has stopped, after powering off its host\n"
                "ferry vm declare-dead web\n",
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
        error_set(err, ENOENT, "host '%s' not found. To list hosts, run: ferry cluster hosts",
                  name);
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
            fprintf(stderr,
                    "'%s' was on that host without a deadline. If it's still running, you will end "
                    "up with two instances.\n",
                    name);
        else if (!stakes->is_fenced)
            fprintf(stderr,
                    "'%s' was on that host, and its deadline may have been extended. If it's still "
                    "running, you will end up with two instances.\n",
                    name);
    }
}

// Prints the machines that may still run.
static int declare_dead_print_stakes(const struct common_options *common, struct stakes stakes,
                                     struct error *err)
{
    if (!stakes.host) // the backup doesn't say what was started or migrated after it
        fprintf(stderr, "The following machines, and any created since the backup, may still be "
                        "running there. If so, you will end up with duplicate instances:\n");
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
        fprintf(stderr, "Host '%s' hasn't rejoined since the restore.\n", name);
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
        r = vm_confirm(o->yes, name, err);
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
    .summary = "Confirm that a host and all its machines are down",
    .details = "First make sure that the host is powered off or permanently cut off from its "
               "disks. It must be listed as dead in `ferry cluster hosts`, or in `ferry cluster "
               "status` as silent or missing after a restore.\n\n"
               "Machines with no lease deadline can then start elsewhere, and a restored cluster "
               "stops waiting for the host. If the host does reconnect, it stops any machines that "
               "other hosts took over.",
    .examples = "# Confirm that a powered-off host is lost\n"
                "ferry cluster declare-dead host3\n",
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
        fprintf(stderr, "Not seen since the restore: %s.\n",
                hosts[0] ? hosts : "hosts or clusters not listed in the backup");
        r = declare_dead_print_stakes(&o->common, (struct stakes){0}, err);
        if (!r && isatty(STDIN_FILENO))
            r = vm_confirm(o->yes, "release", err);
    }
    return r ? r : daemon_call(&o->common, "cluster.release", NULL, NULL, err);
}

static const struct option_spec release_options[] = {
    FLAG_OPTION("yes", struct declare_options, yes, "Don't ask for confirmation", .letter = 'y'),
    OPTIONS_RUNTIME_DIR,
    {0},
};

const struct subcommand cluster_release = {
    .name = "cluster release",
    .arguments = "",
    .summary = "Allow machines to start after a cluster restore",
    .details = "This confirms that the old cluster is no longer running any machines, so use it "
               "only when every old host is powered off, permanently lost or part of the new "
               "cluster. The command lists the hosts that haven't joined and the machines they "
               "might still be running, then asks for confirmation if run in a terminal.",
    .examples = "# Let machines start once all old hosts are off or have rejoined\n"
                "ferry cluster release\n",
    .options = release_options,
    OPTION_VALUES(struct declare_options),
    .act = declare_dead_release,
};
