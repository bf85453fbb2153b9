#include "programs/ferry/access/machine_link.h"

#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "cluster/api/methods.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/text/output.h"

// A machine can migrate during the lookup, so each attempt asks ferryd again.
enum { TRIES = 25, PAUSE_MS = 200 };

// ---- one connection ----

static int machine_link_open_here(struct machine_link *link, const struct common_options *common,
                                  const char *name, struct error *err)
{
    int r = runtime_dir_open(&link->dir, common->runtime_dir, err);
    if (r)
        return r;
    r = machine_client_connect(&link->dir, name, ACCESS_TIMEOUT_MS, &link->client, err);
    if (r)
        runtime_dir_close(&link->dir);
    return r;
}

// Connects to a machine of the cluster. The connection always goes through the control proxy on its
// host, so that no request bypasses the audit log.
static int open_proxy(struct machine_link *link, const struct common_options *common,
                      const json_t *machine, struct error *err)
{
    link->is_proxied = true;
    link->is_here =
        json_is_true(json_object_get(machine, "here")) && !cluster_access_is_elsewhere(common);
    int r =
        vm_stream_open(&link->stream, common, machine, json_pack("{s:s}", "what", "control"), err);
    if (!r)
        r = control_client_adopt(&link->client, link->stream.fd, ACCESS_TIMEOUT_MS, err);
    if (r)
        vm_stream_close(&link->stream);
    return r ? error_prefix(err, "host '%s'", output_text_of(machine, "host")) : 0;
}

static int open_once(struct machine_link *link, const struct common_options *common,
                     struct error *err)
{
    json_auto_t *machine = NULL;
    int r = daemon_call(common, "vm.show", json_pack("{s:s}", "name", link->name), &machine, err);
    if (r)
        return r;
    snprintf(link->uuid, sizeof(link->uuid), "%s", output_text_of(machine, "uuid"));
    link->of_tenant = output_text_of(machine, "tenant")[0] ? common : NULL;
    link->epoch = output_number_of(machine, "epoch");
    if (!output_text_of(machine, "host")[0])
        r = error_set(err, ESRCH, "'%s' isn't running (current state: %s)", link->name,
                      output_text_of(machine, "state"));
    else
        r = open_proxy(link, common, machine, err);
    return r;
}

bool machine_link_has_moved(const struct machine_link *link, const struct common_options *common)
{
    struct error err = {0};
    json_auto_t *machine = NULL;
    if (!common->in_cluster || !link->uuid[0] ||
        daemon_call(common, "vm.show", json_pack("{s:s}", "name", link->uuid), &machine, &err))
        return false;
    return output_number_of(machine, "epoch") != link->epoch && output_text_of(machine, "host")[0];
}

int machine_link_open(struct machine_link *link, const struct common_options *common,
                      const char *name, struct error *err)
{
    *link = (struct machine_link){.name = name, .stream = {.fd = -1, .inner = -1}};
    if (!common->in_cluster)
        return machine_link_open_here(link, common, name, err);
    int r = open_once(link, common, err);
    for (int i = 0; r && i < TRIES && machine_link_has_moved(link, common); i++) {
        *link = (struct machine_link){.name = name, .stream = {.fd = -1, .inner = -1}};
        clock_sleep_ns(PAUSE_MS * NSEC_PER_MSEC);
        r = open_once(link, common, err);
    }
    return r;
}

void machine_link_close(struct machine_link *link)
{
    control_client_close(link->client);
    if (link->is_proxied)
        vm_stream_close(&link->stream);
    else
        runtime_dir_close(&link->dir);
}

// Returns the name of ferryd's method with which a tenant calls a machine's method, or NULL.
static const char *machine_link_find_tenant_method(const char *method)
{
    for (const struct api_method_entry *entry = api_methods; entry->name; entry++)
        if (entry->for_tenants && entry->verb && entry->machine &&
            strcmp(entry->machine, method) == 0)
            return entry->name;
    return NULL;
}

int machine_link_call(struct machine_link *link, const char *method, json_t *params,
                      json_t **result, struct error *err)
{
    json_auto_t *own = params;
    const int r = control_client_call(link->client, method, json_incref(own), NULL, 0,
                                      ACCESS_TIMEOUT_MS, result, err);
    // The control proxy refuses a tenant what only ferryd can check.
    const char *of_daemon = r && link->of_tenant && error_is(err, "not-allowed")
                                ? machine_link_find_tenant_method(method)
                                : NULL;
    if (!of_daemon)
        return r;
    json_t *named = json_pack("{s:s}", "name", link->uuid);
    json_object_update(named, own);
    *err = (struct error){0};
    return daemon_call(link->of_tenant, of_daemon, named, result, err);
}

// ---- commands ----

static int act_on(const struct common_options *common, const char *name, bool is_one_of_many,
                  int (*act)(struct machine_link *link, void *opaque, struct error *err),
                  void *opaque, struct error *err)
{
    struct machine_link link;
    int r = 0;
    bool again = true;
    for (int i = 0; i < TRIES && again; i++) {
        r = machine_link_open(&link, common, name, err);
        if (r)
            return r;
        r = act(&link, opaque, err);
        machine_link_close(&link);
        again = r == -ECONNRESET && machine_link_has_moved(&link, common);
    }
    return r && is_one_of_many ? error_prefix(err, "machine '%s'", name) : r;
}

int machine_link_each(const struct subcommand *command, struct common_options *common, char **names,
                      enum machine_need need,
                      int (*act)(struct machine_link *link, void *opaque, struct error *err),
                      void *opaque)
{
    int status = STATUS_OK;
    for (char **name = names; *name; name++) {
        struct error err = {0};
        int r = machine_access_find(command, common, *name, need, &err);
        if (r || act_on(common, *name, names[1] != NULL, act, opaque, &err))
            status = command_fail(command, &err);
    }
    return status;
}
