#include "programs/ferry/cluster/cluster_net.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/api/methods.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"

#define VERDICTS_NS (30 * NSEC_PER_SEC)

// ---- create ----

static int cluster_net_has_verdicts(void *opaque, const json_t *network, struct error *err)
{
    json_t **last = opaque;
    if (!network)
        return 1;
    json_decref(*last);
    *last = json_deep_copy(network);
    return json_array_size(json_object_get(network, "awaited")) ? 1 : 0;
}

int cluster_net_create(const struct common_options *common, json_t *params, struct error *err)
{
    const char *name = common->arguments[0];
    json_auto_t *network = NULL;
    const json_t *one;
    size_t i;
    int r = daemon_call(common, "network.create", params, NULL, err);
    if (r)
        return r;
    daemon_await(common, VERDICTS_NS, "network.show", json_pack("{s:s}", "network", name),
                 cluster_net_has_verdicts, &network, &(struct error){0});
    json_array_foreach (json_object_get(network, "awaited"), i, one)
        fprintf(stderr, "note: host '%s' hasn't responded yet\n", output_text(one));
    json_array_foreach (json_object_get(network, "refusals"), i, one)
        fprintf(stderr,
                "warning: host '%s' rejected the network and won't run machines that use it: %s\n",
                output_text_of(one, "host"), output_text_of(one, "reason"));
    if (network && !output_number_of(network, "hosts"))
        return error_set(err, ENETDOWN,
                         "the network was created, but no host could set it up. Fix the reported "
                         "problems, or remove the network: ferry net rm %s",
                         name);
    return 0;
}

void cluster_net_warn_of_nat(const struct common_options *common, const json_t *machine)
{
    const json_t *nic;
    size_t i;
    json_array_foreach (json_object_get(machine, "cards"), i, nic) {
        const char *name = output_text_of(nic, "network");
        json_auto_t *network = NULL;
        daemon_call(common, "network.show", json_pack("{s:s}", "network", name), &network,
                    &(struct error){0});
        if (json_is_true(json_object_get(network, "nat")))
            fprintf(stderr,
                    "warning: %s: migrating will drop outbound NAT connections on network '%s'; "
                    "internal connections aren't affected\n",
                    output_text_of(machine, "name"), name);
    }
}

// ---- check ----

static void cluster_net_print_check(const json_t *result)
{
    const json_t *failure;
    size_t i;
    json_array_foreach (json_object_get(result, "failures"), i, failure) {
        const char *from = output_text_of(failure, "from");
        printf("%s%s%s: %s\n", from, *from ? " to " : "", output_text_of(failure, "host"),
               output_text_of(failure, "reason"));
    }
    if (!i)
        printf("%lu-byte frames can be sent between all live hosts (%lu)\n",
               output_number_of(result, "mtu"), output_number_of(result, "hosts"));
}

int cluster_net_check(const struct common_options *common, struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_call_for(common, 2 * API_NETWORK_CHECK_SECONDS * 1000, "network.check",
                            json_pack("{s:s}", "network", common->arguments[0]), &result, err);
    if (r)
        return r;
    output_answer(json_incref(result), common->format, cluster_net_print_check);
    return json_array_size(json_object_get(result, "failures")) ? STATUS_FAILED : STATUS_OK;
}
