// ferry cluster shutdown: what happens to a host's machines before it shuts down
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cli/access/daemon_access.h"
#include "cli/cluster/cluster.h"
#include "cli/text/output.h"

#define STOP_LIMIT_NS (120 * NSEC_PER_SEC)

// The machines that are still on the host, or on their way to it.
struct rest {
    bool migrate; // ignore machines that can't migrate
};

static int cluster_shutdown_check_rest(void *opaque, const json_t *list, struct error *err)
{
    const struct rest *rest = opaque;
    const json_t *machine;
    unsigned left = 0;
    size_t i;
    if (!list)
        return 1;
    json_array_foreach (json_object_get(list, "machines"), i, machine) {
        bool stuck = json_is_true(json_object_get(machine, "stuck"));
        left += output_text_of(machine, "host")[0] && !(rest->migrate && stuck);
    }
    if (left)
        error_set(err, EAGAIN, "%u machine%s left", left, left == 1 ? " is" : "s are");
    return left != 0;
}

// Drains the host until its next boot, and waits until that is done. With `stop`, its agent shuts
// the machines down, and they start on other hosts.
static int cluster_shutdown_leave(const struct common_options *common, const char *host, bool stop,
                                  uint64_t limit, struct error *err)
{
    struct rest rest = {.migrate = !stop};
    int r = daemon_call(
        common, "cluster.drain",
        json_pack("{s:s, s:b, s:b}", "host", host, "until_boot", true, "stop", stop), NULL, err);
    return r ? r
             : daemon_await(common, limit, "vm.list",
                            json_pack("{s:s, s:i}", "host", host, "limit", 1000),
                            cluster_shutdown_check_rest, &rest, err);
}

static int cluster_shutdown_shut_down(const struct subcommand *command, void *values,
                                      struct error *err)
{
    const struct common_options *common = values;
    json_auto_t *result = NULL;
    int r = daemon_call(common, "cluster.status", NULL, &result, err);
    if (r)
        return r;
    const char *host = output_text_of(result, "host");
    uint64_t drain_ns = output_number_of(result, "drain_at_shutdown_ns");
    if (drain_ns && cluster_shutdown_leave(common, host, false, drain_ns, err))
        fprintf(stderr, "ferry: %s: not all machines have migrated: %s\n", command->name,
                err->message);
    return cluster_shutdown_leave(common, host, true, STOP_LIMIT_NS, err);
}

static const struct option_spec options[] = {OPTIONS_RUNTIME_DIR, {0}};
const struct subcommand cluster_shutdown = {
    .name = "cluster shutdown",
    .arguments = "",
    .summary = "stops this host's machines before a shutdown, so that they start on other hosts",
    .details = "The systemd unit of ferryd runs this command. With `drain-at-shutdown` in "
               "ferryd.conf, machines migrate first,\n"
               "where possible. The host accepts machines again after its next boot, or after\n"
               "`ferry cluster undrain`.",
    .options = options,
    .act = cluster_shutdown_shut_down,
};
