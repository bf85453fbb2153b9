#include "programs/ferry/cluster/vm_ssh.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/files/data_dir.h"
#include "base/net/byte_pump.h"
#include "base/retry.h"
#include "host/images/seed.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/access/machine_link.h"
#include "programs/ferry/guest/login_check.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_spec.h"

// ---- options of ssh ----

// ssh gives the ProxyCommand to a shell. The command's parameters are passed in the environment, so
// that nothing needs quotes, and nothing that a host has answered is read as a command.
static int set_environment(const struct common_options *common, const char *uuid, struct error *err)
{
    char program[PATH_MAX] = "";
    const struct {
        const char *name, *value;
    } variables[] = {{"FERRY_PROGRAM", program},
                     {"FERRY_MACHINE", uuid},
                     {"FERRY_RUNTIME_DIR", common->runtime_dir},
                     {"FERRY_CLUSTER", common->cluster},
                     {"FERRY_CERTIFICATES", common->certificates}};
    if (readlink("/proc/self/exe", program, sizeof(program) - 1) < 0)
        return error_set_errno(err, errno, "cannot locate the ferry executable");
    // --runtime-dir overrides FERRY_CLUSTER.
    if (!cluster_access_is_elsewhere(common))
        unsetenv("FERRY_CLUSTER");
    for (size_t i = 0; i < sizeof(variables) / sizeof(variables[0]); i++)
        if (variables[i].value && setenv(variables[i].name, variables[i].value, 1) != 0)
            return error_set(err, ENOMEM, "out of memory");
    return 0;
}

// The first login stores the machine's key under its UUID, so that a new machine may reuse an old
// machine's name.
static int add_host_key(struct ssh_args *args, const char *uuid, struct error *err)
{
    char directory[PATH_MAX];
    int r = data_dir_path("ssh", directory, err);
    if (r)
        return r;
    r = data_dir_create(directory);
    if (r)
        return error_set_errno(err, -r, "cannot create '%s'", directory);
    r = ssh_args_add(args, err, "-oUserKnownHostsFile=\"%s/cluster_known_hosts\"", directory);
    if (!r)
        r = ssh_args_add(args, err, "-oStrictHostKeyChecking=accept-new");
    return r ? r : ssh_args_add(args, err, "-oHostKeyAlias=%s", uuid);
}

int vm_ssh_find_args(const struct common_options *common, const char *name, const char *user,
                     struct ssh_args *args, struct error *err)
{
    json_auto_t *machine = NULL;
    int r = daemon_call(common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    if (r)
        return r;
    const char *uuid = output_text_of(machine, "uuid");
    const json_t *image = machine_spec_image_in(json_object_get(machine, "description"));
    bool chosen = user != NULL;
    if (!user)
        user = json_string_value(json_object_get(json_object_get(image, "seed"), "user"));
    struct uuid parsed;
    // Validate the UUID and the user, because they become options of ssh, and names in its files.
    if (uuid_parse(uuid, &parsed) || (user && !chosen && !seed_user_is_valid(user)))
        r = error_set(
            err, EPROTO,
            "the host returned an invalid UUID or user name for '%s' and may be compromised", name);
    else if (!output_text_of(machine, "host")[0])
        r = error_set(err, ESRCH, "'%s' isn't running. To start it, run: ferry vm start %s", name,
                      name);
    if (!r)
        r = set_environment(common, uuid, err);
    if (!r)
        r = ssh_args_add(args, err,
                         "-oProxyCommand=\"$FERRY_PROGRAM\" vm ssh --stdio \"$FERRY_MACHINE\"");
    if (!r)
        r = add_host_key(args, uuid, err);
    if (!r)
        r = ssh_args_add(args, err, "-oForwardAgent=no");
    if (!r && user)
        r = ssh_args_add(args, err, "-oUser=%s", user);
    return r;
}

// ---- the connection ----

enum { PAUSE_MS = 500, LISTENING_MS = 15000 };

// Returns a socket, or -EAGAIN if the server doesn't answer yet.
static int vm_ssh_connect_server(struct machine_link *link, struct error *err)
{
    json_auto_t *result = NULL;
    int r = machine_link_call(link, "ssh.connect", NULL, &result, err);
    if (!r && !json_is_true(json_object_get(result, "connected")))
        r = -EAGAIN;
    if (r)
        return r;
    int fd = control_client_release(link->client);
    link->client = NULL;
    return write(fd, "\n", 1) == 1 ? fd : -ECONNRESET; // the control proxy waits for this
}

int vm_ssh_join(const struct common_options *common, const char *name, struct error *err)
{
    struct machine_link link;
    struct login_check check = {.common = common, .name = name};
    int fd = -EAGAIN;
    struct retry retry = retry_begin(RETRY_FOREVER, PAUSE_MS);
    for (bool waits = false;; waits = true) {
        int r = machine_link_open(&link, common, name, err);
        if (r)
            return r;
        fd = vm_ssh_connect_server(&link, err);
        if (fd == -EAGAIN && !waits)
            fprintf(stderr,
                    "note: waiting for the machine's SSH server on port 22 (Ctrl-C to cancel)\n");
        if (fd >= 0) {
            byte_pump_stdio(fd);
            close(fd);
        }
        machine_link_close(&link);
        if (fd != -EAGAIN)
            break;
        r = login_check_poll_server(&check, err);
        if (r < 0)
            return r;
        if (r && retry.deadline_ns == RETRY_FOREVER) // the guest has booted, and its server listens
            retry = retry_begin(LISTENING_MS, PAUSE_MS);
        if (!retry_pause(&retry))
            return error_set(
                err, ETIMEDOUT,
                "cannot connect to '%s': its SSH server is running but doesn't respond. "
                "Allow port 22 in the guest's firewall, or use `ferry exec` instead",
                name);
    }
    return fd < 0 ? fd : 0;
}
