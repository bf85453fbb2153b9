#include "programs/ferry/cluster/vm_snapshots.h"

#include <fcntl.h>
#include <string.h>

#include "base/json_fields.h"
#include "cluster/api/streams/snapshot_stream.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/vm_stream.h"
#include "programs/ferry/text/output.h"

// Returns the result of vm.snapshot.list, or NULL with a message if it lacks `member`.
static json_t *vm_snapshots_read(const struct common_options *common, const char *machine,
                                 const char *member, struct error *err)
{
    json_auto_t *result = NULL;
    daemon_call(common, "vm.snapshot.list", json_pack("{s:s}", "name", machine), &result, err);
    if (json_object_get(result, member))
        return json_incref(result);
    if (!err->code)
        error_set(err, EPROTO, "invalid cluster response: missing snapshot list");
    return NULL;
}

static void vm_snapshots_mention_old_host(const json_t *result, const char *machine)
{
    const char *host = output_text_of(result, "old_host");
    if (*host)
        fprintf(stderr,
                "note: snapshots aren't replicated, so any from before the failover were left on "
                "host '%s'. If it still has them, run: ferry migrate %s %s\n",
                host, machine, host);
}

json_t *vm_snapshots_list(const struct common_options *common, const char *machine,
                          struct error *err)
{
    json_auto_t *result = vm_snapshots_read(common, machine, "snapshots", err);
    if (common->format != OUTPUT_JSON)
        vm_snapshots_mention_old_host(result, machine);
    return json_incref(json_object_get(result, "snapshots"));
}

json_t *vm_snapshots_list_names(const struct common_options *common, const char *machine,
                                struct error *err)
{
    json_auto_t *result = vm_snapshots_read(common, machine, "names", err);
    return json_incref(json_object_get(result, "names"));
}

static int vm_snapshots_is_done(void *opaque, const json_t *result, struct error *err)
{
    if (!result)
        return error_prefix(err, "the machine's host may still be working on the snapshot");
    if (output_text_of(result, "busy")[0])
        return DAEMON_POLL; // only the machine's host knows that
    const char *failure = output_text_of(result, "failure");
    return failure[0] ? error_set(err, EIO, "%s", failure) : 0;
}

static int vm_snapshots_await(const struct common_options *common, const char *machine,
                              const json_t *begun, struct error *err)
{
    if (json_is_true(json_object_get(begun, "done")))
        return 0;
    return daemon_await(common, DAEMON_WAIT_FOR_EVER, "vm.snapshot.list",
                        json_pack("{s:s}", "name", machine), vm_snapshots_is_done, NULL, err);
}

int vm_snapshots_change(const struct common_options *common, const char *method,
                        const char *machine, const char *name, json_t *more, struct error *err)
{
    json_auto_t *result = NULL;
    json_t *params = json_pack("{s:s, s:s}", "name", machine, "snapshot", name);
    if (more)
        json_object_update_new(params, more);
    int r = daemon_call(common, method, params, &result, err);
    return r ? r : vm_snapshots_await(common, machine, result, err);
}

int vm_snapshots_check(const struct common_options *common, const char *machine, const char *name,
                       struct error *err)
{
    json_auto_t *result = vm_snapshots_read(common, machine, "names", err);
    if (!result)
        return -err->code;
    if (json_list_has(json_object_get(result, "names"), name))
        return 0;
    vm_snapshots_mention_old_host(result, machine);
    return error_set(
        err, ENOENT,
        "'%s' has no snapshot named '%s'. To list snapshots, run: ferry snapshot ls %s", machine,
        name, machine);
}

int vm_snapshots_verify(const struct common_options *common, const char *machine, const char *name,
                        struct error *err)
{
    json_auto_t *result = NULL;
    json_t *params = json_pack("{s:s, s:s}", "name", machine, "snapshot", name);
    int r = daemon_call(common, "vm.snapshot.verify", params, &result, err);
    if (!r)
        r = vm_snapshots_await(common, machine, result, err);
    return r ? r : json_is_true(json_object_get(result, "checksums"));
}

// ---- ferry disk export ----

enum { HELLO_MS = 15000, CHECK_MS = 24 * 3600 * 1000 }; // the host first reads a whole snapshot

int vm_snapshots_receive_disk(void *opaque, int raw, struct error *err)
{
    const struct vm_disk_source *source = opaque;
    const struct common_options *common = source->common;
    const char *machine = source->machine, *snapshot = source->snapshot, *id = source->id;
    struct control_client *client = NULL;
    struct vm_stream stream;
    json_auto_t *shown = NULL;
    json_t *params = json_pack("{s:s, s:s}", "name", machine, "disk", snapshot ? "snapshots" : id);
    int r = daemon_call(common, "vm.show", params, &shown, err);
    if (r && error_is(err, "invalid-params")) // version 0.4.0 only exports from the last host
        r = daemon_call(common, "vm.show", json_pack("{s:s}", "name", machine), &shown, err);
    if (r)
        return r;
    json_object_set(shown, "host", json_object_get(shown, "last_host")); // only if it has no host
    if (!output_text_of(shown, "host")[0])
        return error_set(err, ENOENT,
                         "'%s' has never been started, so its disks aren't on any host yet",
                         machine);
    r = vm_stream_open(&stream, common, shown, json_pack("{s:s}", "what", "disk"), err);
    if (!r)
        r = control_client_adopt(&client, stream.fd, HELLO_MS, err);
    if (!r)
        r = control_client_call(client, "disk.export",
                                json_pack("{s:s, s:s*}", "id", id, "snapshot", snapshot), NULL, 0,
                                CHECK_MS, NULL, err);
    if (!r)
        r = snapshot_stream_receive(client, raw, err);
    control_client_close(client);
    vm_stream_close(&stream);
    return r;
}
