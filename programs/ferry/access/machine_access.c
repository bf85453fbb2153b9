#include "programs/ferry/access/machine_access.h"

#include <stdio.h>
#include <string.h>

#include "base/ids.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/text/output.h"

struct search {
    struct runtime_dir dir;
    const char *name;           // in the cluster
    char local[NAME_LIMIT + 1]; // on this host, once it is found
};

static int machine_access_compare_name(const char *local, bool alive, void *opaque)
{
    struct search *search = opaque;
    struct error ignored = {0};
    struct uuid uuid;
    struct control_client *client = NULL;
    json_auto_t *machine = NULL;
    // On its host, a machine of a cluster has its UUID as its name.
    if (alive && uuid_parse(local, &uuid) == 0 &&
        machine_client_connect(&search->dir, local, ACCESS_TIMEOUT_MS, &client, &ignored) == 0 &&
        running_machine_query(client, local, ACCESS_TIMEOUT_MS, &machine, &ignored) == 0 &&
        strcmp(output_text_of(json_object_get(machine, "lease"), "name"), search->name) == 0)
        snprintf(search->local, sizeof(search->local), "%s", local);
    control_client_close(client);
    return 0;
}

// `ferry ps` shows machines of a cluster by their cluster names, even while ferryd doesn't answer.
// Returns 0 if there is none with this name.
static int explain_without_cluster(const struct common_options *common, const char *name,
                                   struct error *err)
{
    struct search search = {.name = name};
    struct error ignored = {0};
    if (runtime_dir_open(&search.dir, common->runtime_dir, &ignored) != 0)
        return 0;
    runtime_dir_list(&search.dir, machine_access_compare_name, &search, &ignored);
    runtime_dir_close(&search.dir);
    return search.local[0]
               ? error_set(
                     err, ENOENT,
                     "cannot look up machine '%s' by name because the cluster isn't responding. A "
                     "machine with this name is running on this host, but it may belong to a "
                     "tenant. If it's the right one, use its UUID instead: %s",
                     name, search.local)
               : 0;
}

static bool machine_access_is_here(const struct common_options *common, const char *name)
{
    struct runtime_dir dir;
    struct error ignored = {0};
    if (!name_is_valid(name)) // TENANT/NAME
        return false;
    bool found = saved_machine_has_directory(common->runtime_dir, name);
    if (!found && runtime_dir_open(&dir, common->runtime_dir, &ignored) == 0) {
        found = runtime_dir_is_alive(&dir, name) != -ENOENT;
        runtime_dir_close(&dir);
    }
    return found;
}

// Asks the cluster about a name. `here`: this host has a machine with that name.
static int machine_access_ask_cluster(const struct subcommand *command,
                                      struct common_options *common, const char *name, bool here,
                                      struct error *err)
{
    struct error silent = {0};
    int r = daemon_has_machine(common, name, here, &silent);
    if (here && r == 1)
        return error_set(err, EEXIST,
                         "machine name '%s' is ambiguous: use `ferry vm %s` for the cluster "
                         "machine, or `--cluster none` for the local one",
                         name, command->name);
    common->in_cluster = r == 1;
    if (r >= 0 || here)
        return 0;
    // A socket that refuses connections was left by a ferryd, so this host is in a cluster.
    const bool has_daemon = silent.answer || silent.code == ETIMEDOUT || r == -ECONNREFUSED;
    r = explain_without_cluster(common, name, err);
    if (r || !(cluster_access_is_elsewhere(common) || has_daemon))
        return r; // without a cluster, there is no such machine
    *err = silent;
    return error_prefix(
        err, "machine '%s' not found on this host, and the cluster isn't responding", name);
}

// Refuses options that don't apply to this kind of machine (local or cluster).
static int machine_access_check_options(const struct subcommand *command,
                                        const struct common_options *common, const char *name,
                                        struct error *err)
{
    const enum option_scope other = common->in_cluster ? OPTION_HERE : OPTION_IN_CLUSTER;
    for (unsigned i = 0; command->options[i].name; i++)
        if (common->given[i] && command->options[i].scope == other)
            return error_set(err, EINVAL, "'%s' is a %s machine, so --%s doesn't apply", name,
                             common->in_cluster ? "cluster" : "local", command->options[i].name);
    return 0;
}

int machine_access_find(const struct subcommand *command, struct common_options *common,
                        const char *name, enum machine_need need, struct error *err)
{
    struct uuid uuid;
    common->in_cluster = command->cluster_only || cluster_access_is_chosen(common);
    bool here = !common->in_cluster && machine_access_is_here(common, name);
    // On its host, a machine of a cluster has its UUID as its name, and needs no ferryd.
    bool asks = !common->in_cluster && !cluster_access_is_none(common) &&
                !(here && uuid_parse(name, &uuid) == 0);
    int r = asks ? machine_access_ask_cluster(command, common, name, here, err) : 0;
    if (r || !(here || common->in_cluster))
        return r;
    r = machine_access_check_options(command, common, name, err);
    return r || !here ? r : machine_location_require(common->runtime_dir, name, need, err);
}

int machine_access_each(const struct subcommand *command, struct common_options *common,
                        char **names, enum machine_need need, machine_act_here *here,
                        machine_act_in_cluster *in_cluster, void *opaque)
{
    struct runtime_dir dir;
    struct error err = {0};
    int status = STATUS_OK;
    if (runtime_dir_open(&dir, common->runtime_dir, &err) != 0)
        return command_fail(command, &err);
    for (char **name = names; *name; name++) {
        err = (struct error){0};
        int r = machine_access_find(command, common, *name, need, &err);
        if (!r)
            r = common->in_cluster ? in_cluster(*name, opaque, &err)
                                   : here(&dir, *name, opaque, &err);
        if (r)
            status = err.code ? command_fail(command, &err) : STATUS_FAILED;
    }
    runtime_dir_close(&dir);
    return status;
}

void machine_access_warn_of_namesake(const struct common_options *common, const char *name)
{
    if (!cluster_access_is_none(common) &&
        daemon_has_machine(common, name, true, &(struct error){0}) == 1)
        fprintf(stderr,
                "warning: the cluster also has a machine named '%s', so commands will need `ferry "
                "vm` or `--cluster none` to tell them apart\n",
                name);
}
