#include "programs/ferry/cluster/vm_follow.h"

#include <stdio.h>
#include <string.h>

#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/vm_stream.h"
#include "programs/ferry/text/output.h"

// A machine whose start has always failed has neither a console nor logs.
static int vm_follow_here(const struct common_options *common, const json_t *machine,
                          machine_act_here *here, void *opaque, struct error *err)
{
    const char *name = output_text_of(machine, "name"), *reason = output_text_of(machine, "reason");
    const char *uuid = output_text_of(machine, "uuid");
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, common->runtime_dir, err);
    if (r)
        return r;
    r = runtime_dir_is_alive(&dir, uuid) == -ENOENT
            ? error_refuse(err, "not-found", ESRCH,
                           "machine '%s' hasn't started%s%s. For details, run: ferry vm explain %s",
                           name, reason[0] ? ": " : "", reason, name)
            : here(&dir, uuid, opaque, err);
    runtime_dir_close(&dir);
    return r;
}

static int vm_follow_elsewhere(const struct common_options *common, const json_t *machine,
                               json_t *question,
                               int (*elsewhere)(int fd, void *opaque, struct error *err),
                               void *opaque, struct error *err)
{
    struct vm_stream stream;
    int r = vm_stream_open(&stream, common, machine, json_incref(question), err);
    if (r)
        error_prefix(err, "host '%s'", output_text_of(machine, "host"));
    else
        r = elsewhere(stream.fd, opaque, err);
    vm_stream_close(&stream);
    return r;
}

// A console or a log ends with the machine's process, even if the machine keeps running elsewhere.
static void vm_follow_note_new_host(const struct common_options *common, const char *name,
                                    const json_t *before)
{
    json_auto_t *now = NULL;
    struct error err = {0};
    daemon_call(common, "vm.show", json_pack("{s:s}", "name", name), &now, &err);
    const char *host = output_text_of(now, "host");
    if (*host && strcmp(host, output_text_of(before, "host")) != 0)
        fprintf(stderr,
                "\n"
                "note: '%s' moved to host '%s'. Run the command again to reconnect\n",
                name, host);
}

int vm_follow(const struct common_options *common, const char *name, json_t *question,
              machine_act_here *here, int (*elsewhere)(int fd, void *opaque, struct error *err),
              void *opaque, struct error *err)
{
    json_auto_t *machine = NULL;
    int r = daemon_call(common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    // A machine that has stopped leaves its logs on its last host.
    if (!r && strstr(output_text_of(question, "what"), "log") &&
        output_text_of(machine, "last_host")[0])
        json_object_set(machine, "host", json_object_get(machine, "last_host"));
    bool is_here =
        json_is_true(json_object_get(machine, "here")) && !cluster_access_is_elsewhere(common);
    if (!r && !output_text_of(machine, "host")[0])
        r = error_set(err, ESRCH,
                      "'%s' isn't assigned to a host. For details, run: ferry vm explain %s", name,
                      name);
    else if (!r)
        r = is_here ? vm_follow_here(common, machine, here, opaque, err)
                    : vm_follow_elsewhere(common, machine, question, elsewhere, opaque, err);
    if (error_is(err, "not-found") && strcmp(output_text_of(machine, "state"), "stopped") == 0)
        r = error_set(err, ESRCH,
                      "'%s' has no logs on host '%s', because it hasn't run there since it "
                      "arrived or the host rebooted",
                      name, output_text_of(machine, "host"));
    if (!r && (json_is_true(json_object_get(question, "follow")) ||
               strcmp(output_text_of(question, "what"), "console") == 0))
        vm_follow_note_new_host(common, name, machine);
    json_decref(question);
    return r;
}
