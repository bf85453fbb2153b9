#include "programs/ferry/cluster/vm_clone.h"

#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "base/retry.h"
#include "base/text/message.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/text/output.h"

static int vm_clone_create(const struct common_options *common, json_t *params, json_t **result,
                           struct error *err)
{
    struct retry retry = retry_begin(RETRY_FOREVER, 5000); // each call has an entry in the audit
    for (;;) {
        int r = daemon_call_patiently(common, "vm.clone", json_incref(params), result, err);
        if (r || json_object_get(*result, "clones"))
            return r;
        if (!json_object_get(params, "template"))
            fprintf(stderr, "creating the template on the machine's host\n");
        json_object_set(params, "template", json_object_get(*result, "template"));
        json_decref(*result);
        *result = NULL;
        retry_pause(&retry);
    }
}

static const char *vm_clone_name(const struct common_options *common, const json_t *clone,
                                 char out[DAEMON_NAME_SIZE])
{
    return daemon_name_of(cluster_access_is_tenant(common) ? clone : NULL, clone, out);
}

static int vm_clone_undo(const struct common_options *common, const json_t *clones,
                         struct error *err)
{
    const json_t *clone;
    size_t i;
    json_array_foreach (clones, i, clone) {
        struct error why = {0};
        if (daemon_call_patiently(common, "vm.delete",
                                  json_pack("{s:s}", "name", json_field_text(clone, "uuid")), NULL,
                                  &why) &&
            !error_is(&why, "not-found"))
            return error_prefix(err, "cannot clean up '%s' and later clones (%s)",
                                output_text_of(clone, "name"), why.message);
    }
    return error_prefix(err, "no clones were created");
}

// On a single host, an interruption removes the clones. Here it only ends the wait.
static void vm_clone_on_interrupt(int number)
{
    static const char text[] = "\n"
                               "The clones are still starting in the background. List them with "
                               "`ferry vm ls`, or remove them with `ferry vm delete`.\n";
    (void)!write(STDERR_FILENO, text, sizeof(text) - 1);
    signal(number, SIG_DFL);
    raise(number);
}

int vm_clone(const struct common_options *common, json_t *params, struct error *err)
{
    json_auto_t *owned = params, *result = NULL;
    char name[DAEMON_NAME_SIZE];
    struct error why = {0};
    int r = vm_clone_create(common, owned, &result, err);
    if (r)
        return r;
    signal(SIGINT, vm_clone_on_interrupt);
    signal(SIGTERM, vm_clone_on_interrupt);
    const json_t *clones = json_object_get(result, "clones"),
                 *notes = json_object_get(result, "notes");
    const bool starts = !json_is_false(json_object_get(owned, "start"));
    for (size_t i = 0; i < json_array_size(clones) && !r && starts; i++)
        r = vm_await_first_start(common, vm_clone_name(common, json_array_get(clones, i), name),
                                 false, err);
    if (r)
        r = vm_clone_undo(common, clones, err);
    if (daemon_call_patiently(common, "vm.prune_templates",
                              json_pack("{s:O, s:O}", "name", json_object_get(owned, "name"),
                                        "template", json_object_get(result, "template")),
                              NULL, &why))
        message_print(
            "warning: the template will be kept until the machine is cloned again or deleted: %s\n",
            why.message);
    for (size_t i = 0; i < json_array_size(clones) && !r; i++)
        output_name(vm_clone_name(common, json_array_get(clones, i), name),
                    starts ? "running" : "stopped", common->format);
    for (size_t i = 0; i < json_array_size(notes) && !r; i++)
        fprintf(stderr, "note: %s\n", output_text(json_array_get(notes, i)));
    return r;
}
