#include "programs/ferry/guest/login_check.h"

#include <arpa/inet.h>
#include <sys/mman.h>

#include "base/cleanup.h"
#include "base/process/run_program.h"
#include "host/machines/login.h"
#include "host/machines/ssh_server.h"
#include "programs/ferry/guest/guest_boot.h"

enum {
    PROGRAM_MS = 2000, // cloud-init starts ferry-guest long before the SSH server
    LOGIN_MS = 120000,
};

// Returns 0, -EACCES with the last line of ssh as the message, or another -errno with a message if
// there was no attempt.
static int login_check_try(const struct machine_config *config, const char *directory,
                           struct error *err)
{
    char file[PATH_MAX + 16], address[INET_ADDRSTRLEN], host_name[40], port[24];
    char alias[NAME_LIMIT + 8], reason[300];
    struct sockaddr_in server;
    pid_t ssh;
    int status = 0, r = program_check_installed("ssh", "openssh-client", err);
    if (r)
        return r;
    if (!ssh_server_find(config, &server))
        return error_set(err, EACCES, "the guest hasn't requested an address by DHCP");
    inet_ntop(AF_INET, &server.sin_addr, address, sizeof(address));
    snprintf(file, sizeof(file), "-F%s/ssh_config", directory);
    snprintf(host_name, sizeof(host_name), "-oHostName=%s", address);
    snprintf(port, sizeof(port), "-oPort=%u", ntohs(server.sin_port));
    snprintf(alias, sizeof(alias), "%s.ferry", config->name);
    const char *const arguments[] = {"ssh", file,  host_name, port, "-oBatchMode=yes",
                                     "--",  alias, "exit",    NULL};
    // A shell such as nologin explains itself on standard output.
    auto_close int output = memfd_create("ssh", MFD_CLOEXEC);
    r = program_start(arguments, -1, output, output, &ssh);
    if (r)
        return error_set_errno(err, -r, "starting ssh");
    if (program_wait_within(ssh, LOGIN_MS, &status) != 0)
        return error_set(err, EACCES, "the SSH server doesn't finish the login");
    if (status == 0)
        return 0;
    program_read_reason(output, reason, sizeof(reason));
    return error_set(err, EACCES, "%s", *reason ? reason : "the user's shell has failed");
}

// Returns -ENOTCONN if ferry-guest doesn't run, or if the user data has powered the guest off.
static int login_check_await_boot(const struct runtime_dir *dir, const char *name,
                                  struct error *err)
{
    struct guest_client *client = NULL;
    int r = guest_client_open(&client, dir, name, err);
    if (r || guest_client_await_program(client, PROGRAM_MS, err) != 0)
        r = error_set(err, ENOTCONN, "cloud-init hasn't started ferry-guest, or is missing");
    else
        r = guest_boot_await(client, dir, name, START_CLOUD_INIT, err);
    if (r && client && strcmp(guest_client_state(client).reason, "power-off") == 0)
        r = error_set(err, ENOTCONN, "the guest has powered off");
    guest_client_close(client);
    return r;
}

int login_check_in_guest(const struct runtime_dir *dir, const struct machine_config *config,
                         const char *directory, bool has_user_data, struct error *err)
{
    struct error why = {0};
    char user[LOGIN_USER_SIZE];
    const char *name = config->name;
    const bool has_ssh = ssh_server_is_reachable(config);
    if (!config->guest_program || login_read_user(directory, user, &why) != 0)
        return 0;
    // Without user data and shared folders, a good login needn't wait for the rest of cloud-init.
    if (!has_user_data && !config->share_count &&
        (!has_ssh || login_check_try(config, directory, &why) == 0))
        return 0;
    int r = login_check_await_boot(dir, name, &why);
    if (!r && has_ssh) // the guest may have rebooted
        r = start_phases_show(dir, name, START_CLOUD_INIT, ssh_server_find, config, &why);
    if (!r && has_ssh)
        r = login_check_try(config, directory, &why);
    if (r == -ENOTCONN || r == -ENOENT) {
        fprintf(stderr, "note: the login wasn't checked: %s\n", why.message);
        return 0;
    }
    if (r == -EACCES)
        error_prefix(&why, "'%s' runs, but %s can't log in", name, user);
    if (r == -EACCES || r == -EREMOTEIO)
        return error_set(err, -r, "%s (`ferry exec -it %s sh` is a root shell there)", why.message,
                         name);
    return r ? error_set(err, -r, "%s", why.message) : 0;
}
