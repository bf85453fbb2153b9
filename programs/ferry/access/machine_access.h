// How subcommands reach machines: those of this host by their control sockets, and others through
// the cluster.
//
// A name means a machine of this host, or one of the cluster that this host or the user belongs to.
// `ferry vm` only means those of the cluster.
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "host/machines/machine_client.h"
#include "host/machines/machine_location.h"
#include "programs/ferry/options.h"

// Finds out where the machine is, and sets common->in_cluster. Fails if this host and the cluster
// both have a machine with that name, or if an option doesn't apply to that kind of machine
// (`common->given`). A local machine's location must also satisfy `need`. An unknown machine
// counts as local.
int machine_access_find(const struct subcommand *command, struct common_options *common,
                        const char *name, enum machine_need need, struct error *err);

// What a subcommand does to a machine of this host, and to one of the cluster. Both return 0, or
// -errno with a message. Without a message, they have printed the error.
typedef int machine_act_here(const struct runtime_dir *dir, const char *name, void *opaque,
                             struct error *err);
typedef int machine_act_in_cluster(const char *name, void *opaque, struct error *err);
// Calls one of the two functions for each machine in `names`, and prints the errors. Returns the
// exit status.
int machine_access_each(const struct subcommand *command, struct common_options *common,
                        char **names, enum machine_need need, machine_act_here *here,
                        machine_act_in_cluster *in_cluster, void *opaque);
// Prints a warning if a local machine's new name is ambiguous, because the cluster uses it too.
void machine_access_warn_of_namesake(const struct common_options *common, const char *name);
