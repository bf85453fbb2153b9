// ferry vm prepare: with this command, ferryd 0.1 makes the disks of new machines. Later versions
// do it themselves (host/make/worker_program.h).

#include "cli/cluster/vm.h"
#include "host/make/cluster_disk.h"
#include "host/pools/volumes.h"

struct prepare_options {
    struct common_options common;
    const char *undo;
    bool space;
};

static const struct option_spec options[] = {
    TEXT_OPTION(
        "undo", "UUID", struct prepare_options, undo,
        "remove what was made for this machine: FILE has the \"directory\" and the \"pools\""),
    FLAG_OPTION("space", struct prepare_options, space,
                "print the free space of the \"pools\" in FILE"),
    {0},
};

static int prepare(const struct subcommand *command, void *values, struct error *err)
{
    const struct prepare_options *o = values;
    const char *file = o->common.arguments[0];
    json_error_t why;
    json_auto_t *object = json_load_file(file, JSON_REJECT_DUPLICATES, &why);
    int r = 0;
    if (!object)
        return error_set(err, EINVAL, "%s: %s", file, why.text);
    if (o->undo)
        json_object_set_new(object, "uuid", json_string(o->undo));
    if (o->space)
        volumes_print_space(object);
    else
        r = o->undo ? cluster_disk_remove(object, err) : cluster_disk_make(object, NULL, err);
    return r;
}

const struct subcommand vm_prepare = {
    .name = "vm prepare",
    .arguments = "FILE",
    .summary = "makes the disks of a new machine: only ferryd 0.1 runs it",
    .details = "FILE is the machine's description. Each line of the output says what is happening.",
    .options = options,
    OPTION_VALUES(struct prepare_options),
    .act = prepare,
};
