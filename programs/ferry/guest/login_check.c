#include "programs/ferry/guest/login_check.h"

#include "base/clock.h"
#include "base/text/printable.h"
#include "host/guest/guest_script.h"
#include "host/images/file_symbol.h"
#include "host/machines/login.h"
#include "host/machines/machine_client.h"
#include "host/machines/ssh_server.h"
#include "programs/ferry/guest/guest_boot.h"
#include "programs/ferry/guest/ssh_way.h"

FILE_SYMBOL("login_check_script", "programs/ferry-guest/ssh_status.sh");
extern const char login_check_script[];
enum { SCRIPT_BOOTING = 3, SCRIPT_LISTENING = 4, SCRIPT_NO_SERVER = 5 }; // its exit statuses

enum {
    PROGRAM_MS = 2000, // cloud-init starts ferry-guest long before the SSH server
    ASK_INTERVAL_S = 3,
    ASK_LIMIT_S = 20,
};

struct login_wait {
    const struct runtime_dir *dir;
    const struct machine_config *config;
    uint64_t asked_ns;
    struct guest_script_result server; // the status is 0 if the guest couldn't be asked
};

static void login_check_ask_guest(struct login_wait *wait)
{
    char uuid[UUID_TEXT_SIZE];
    const struct guest_variable variables[] = {{"UUID", uuid_format(&wait->config->uuid, uuid)},
                                               {0}};
    json_auto_t *summary = NULL;
    struct guest_client *client = NULL;
    struct error ignored = {0};
    if (machine_client_call(wait->dir, wait->config->name, "query", &summary, &ignored) == 0 &&
        guest_program_can_answer(summary) &&
        guest_client_open(&client, wait->dir, wait->config->name, &ignored) == 0) {
        guest_client_limit(client, -1, clock_monotonic_ns() + ASK_LIMIT_S * NSEC_PER_SEC);
        guest_script_query(client, login_check_script, variables, &wait->server, &ignored);
        printable_make(wait->server.output, strlen(wait->server.output), false);
    }
    guest_client_close(client);
    wait->asked_ns = clock_monotonic_ns();
}

static bool login_check_find_server(const void *opaque, struct sockaddr_in *server)
{
    const struct login_wait *wait = opaque;
    return ssh_server_find(wait->config, server);
}

// Ends the wait once the guest has booted, because a moved or firewalled server never responds.
static int login_check_step(void *opaque, const struct start_phases *phases, struct error *err)
{
    struct login_wait *wait = opaque;
    if (clock_monotonic_ns() - wait->asked_ns > ASK_INTERVAL_S * NSEC_PER_SEC)
        login_check_ask_guest(wait);
    if (wait->server.status == SCRIPT_LISTENING)
        return ssh_server_find(wait->config, &(struct sockaddr_in){0});
    return wait->server.status == SCRIPT_NO_SERVER;
}

int login_check_await_server(const struct runtime_dir *dir, const struct machine_config *config,
                             const char *directory, enum start_phase first, struct error *err)
{
    struct login_wait wait = {.dir = dir, .config = config, .asked_ns = clock_monotonic_ns()};
    if (!ssh_server_is_reachable(config))
        return start_phases_show(dir, config->name, first, NULL, NULL, NULL, err);
    int r = start_phases_show(dir, config->name, first, login_check_find_server, login_check_step,
                              &wait, err);
    if (r)
        return r;
    if (wait.server.status != SCRIPT_NO_SERVER)
        login_check_ask_guest(&wait);
    const int status = wait.server.status;
    if (status == SCRIPT_NO_SERVER)
        return error_set(err, ECONNREFUSED, "cannot log in to '%s': %.250s", config->name,
                         wait.server.output);
    // Unlike a network connection, ferry-guest's port can only lead to this guest.
    if ((status == SCRIPT_BOOTING || status == SCRIPT_LISTENING) && *wait.server.output)
        return login_set_host_key(config, directory, wait.server.output, err);
    return 0;
}

// Returns -EACCES if the guest rejects the login.
static int login_check_try(const struct machine_config *config, const char *directory,
                           const char *user, struct error *err)
{
    auto_way struct ssh_way way = {0};
    int r = ssh_way_find(&way, config, directory, user, err);
    if (!r)
        r = ssh_way_try(&way, err);
    if (r != -ENOEXEC)
        return r;
    if (!strstr(err->message, "Password change required"))
        return -EACCES;
    fprintf(stderr,
            "note: %s's password has expired, so run `ferry ssh %s` and change it before you run "
            "commands over SSH. To avoid this, add `chpasswd: {expire: false}` to the user data\n",
            user, config->name);
    return 0;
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
                         const char *directory, enum start_phase first, bool has_user_data,
                         struct error *err)
{
    struct error why = {0}, attempt = {0};
    char user[LOGIN_USER_SIZE];
    const char *name = config->name;
    const bool has_ssh = ssh_server_is_reachable(config);
    int r = login_check_await_server(dir, config, directory, first, &why);
    if (r && r != -ECONNREFUSED) // cloud-init's errors may explain a missing server
        return error_set(err, -r, "%s", why.message);
    if (!config->guest_program || login_read_user(directory, user, &why) != 0)
        return 0;
    // Without user data and shared folders, a good login needn't wait for the rest of cloud-init.
    if (!has_user_data && !config->share_count &&
        (!has_ssh || login_check_try(config, directory, user, &why) == 0))
        return 0;
    r = login_check_await_boot(dir, name, &why);
    if (r == -ENOTCONN && has_user_data && has_ssh &&
        login_check_try(config, directory, user, &attempt) != 0 &&
        strstr(attempt.message, "Host key verification"))
        return error_set(
            err, EACCES,
            "cannot log in to '%s': the guest ignored ferry's account and host key. The image "
            "needs cloud-init, and the user data must not disable `vendor_data`",
            name);
    if (!r && has_ssh) // the guest may have rebooted
        r = login_check_await_server(dir, config, directory, START_CLOUD_INIT, &why);
    if (!r && has_ssh)
        r = login_check_try(config, directory, user, &why);
    if (r == -ENOTCONN || r == -ENOENT) {
        fprintf(stderr, "note: the login wasn't checked: %s\n", why.message);
        return 0;
    }
    if (r == -EACCES)
        return error_set(err, EACCES,
                         "cannot log in to '%s' as %s: \"%s\". If the guest only admits certain "
                         "accounts, recreate the machine with --user NAME. To check its sshd and "
                         "firewall settings, run: ferry exec -it %s sh",
                         name, user, why.message, name);
    if (r == -ECONNREFUSED || r == -EREMOTEIO)
        return error_set(err, -r, "%s (`ferry exec -it %s sh` is a root shell there)", why.message,
                         name);
    return r ? error_set(err, -r, "%s", why.message) : 0;
}
