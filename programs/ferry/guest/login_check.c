#include "programs/ferry/guest/login_check.h"

#include "base/clock.h"
#include "base/file_symbol.h"
#include "base/text/message.h"
#include "base/text/printable.h"
#include "host/guest/guest_script.h"
#include "host/machines/login.h"
#include "host/machines/ssh_server.h"
#include "programs/ferry/guest/guest_access.h"
#include "programs/ferry/guest/guest_boot.h"
#include "programs/ferry/guest/ssh_args.h"

FILE_SYMBOL("login_check_script", "programs/ferry-guest/ssh_status.sh");
extern const char login_check_script[];
// Its exit statuses.
enum { SCRIPT_BOOTING = 3, SCRIPT_BOOTED = 4, SCRIPT_FAULT = 5, SCRIPT_NO_SERVER = 6 };

enum {
    PROGRAM_MS = 2000, // cloud-init starts ferry-guest long before the SSH server
    ASK_INTERVAL_S = 2,
    ASK_LIMIT_S = 20,
};

// Calls one of the script's functions. The status is 0 if the guest couldn't be asked.
static struct guest_script_result login_check_ask(const struct login_check *check,
                                                  const char *question, const char *argument)
{
    const struct guest_variable variables[] = {{"QUESTION", question}, {"ARGUMENT", argument}, {0}};
    struct guest_script_result result = {0};
    struct guest_access access;
    struct error ignored = {0};
    if (!guest_access_is_possible(check->common, check->name) ||
        guest_access_open(&access, check->common, check->name, &ignored) != 0)
        return result;
    guest_client_limit(access.client, -1, clock_monotonic_ns() + ASK_LIMIT_S * NSEC_PER_SEC);
    guest_script_query(access.client, login_check_script, variables, &result, &ignored);
    printable_make(result.output, strlen(result.output), false);
    guest_access_close(&access);
    return result;
}

int login_check_poll_server(struct login_check *check, struct error *err)
{
    check->asked_ns = check->asked_ns ?: clock_monotonic_ns();
    if (clock_monotonic_ns() - check->asked_ns < ASK_INTERVAL_S * NSEC_PER_SEC)
        return 0;
    const struct guest_script_result result = login_check_ask(check, "check_server", NULL);
    if (result.status == SCRIPT_NO_SERVER)
        return error_set(err, ENOPKG,
                         "'%s' has no SSH server. For a shell, run: ferry exec -it %s sh",
                         check->name, check->name);
    // A single report isn't enough, because sshd may be restarting, or port 22 may be redirected.
    if (result.status == SCRIPT_FAULT && check->was_missing)
        return error_set(err, ECONNREFUSED, "cannot log in to '%s': %.250s", check->name,
                         result.output);
    check->was_missing = result.status == SCRIPT_FAULT;
    check->asked_ns = clock_monotonic_ns();
    return result.status == SCRIPT_BOOTED;
}

static bool login_check_find_server(const void *opaque, struct sockaddr_in *server)
{
    const struct login_check *check = opaque;
    return ssh_server_find(check->config, server);
}

// Ends the wait once the guest has booted, because a moved or firewalled server never responds.
static int login_check_step(void *check, const struct start_phases *phases, struct error *err)
{
    const int r = login_check_poll_server(check, err);
    return r > 0 ? login_check_find_server(check, &(struct sockaddr_in){0}) : r;
}

static int login_check_await_greeting(struct login_check check, enum start_phase first,
                                      struct error *err)
{
    if (!ssh_server_is_reachable(check.config))
        return start_phases_show(check.dir, check.name, first, NULL, NULL, NULL, err);
    return start_phases_show(check.dir, check.name, first, login_check_find_server,
                             login_check_step, &check, err);
}

// Unlike a network connection, ferry-guest's port can only lead to this guest.
static int login_check_read_host_key(const struct login_check *check, bool has_booted,
                                     struct error *err)
{
    char uuid[UUID_TEXT_SIZE];
    if (login_host_key_is_pinned(check->directory))
        return 0;
    const struct guest_script_result key =
        login_check_ask(check, "print_host_key", uuid_format(&check->config->uuid, uuid));
    if ((key.status != SCRIPT_BOOTING && key.status != SCRIPT_BOOTED) || !*key.output)
        return 0;
    const int r = login_set_host_key(check->config, check->directory, key.output,
                                     has_booted || key.status == SCRIPT_BOOTED, err);
    return r == -EBUSY ? 0 : r; // a concurrent login is storing the same key
}

int login_check_await_server(const struct login_check *check, struct error *err)
{
    const int r = login_check_await_greeting(*check, START_FIRMWARE, err);
    return r ? r : login_check_read_host_key(check, false, err);
}

// Returns -EACCES if the login fails.
static int login_check_try(const struct login_check *check, const char *user, struct error *err)
{
    auto_ssh_args struct ssh_args args = {0};
    int r = ssh_args_find(&args, check->config, check->directory, user, true, err);
    if (!r)
        r = ssh_args_try(&args, err);
    if (r != -ENOEXEC)
        return r;
    if (!strstr(err->message, "Password change required"))
        return -EACCES;
    fprintf(stderr,
            "note: the password for %s has expired. Log in with `ferry ssh %s` to change it before "
            "running commands over SSH. To prevent this, add `chpasswd: {expire: false}` to the "
            "user data\n",
            user, check->name);
    return 0;
}

// Returns -ENOTCONN if ferry-guest isn't running, or -ESHUTDOWN if the user data powered the guest
// off.
static int login_check_await_boot(const struct runtime_dir *dir, const char *name,
                                  struct error *err)
{
    struct guest_client *client = NULL;
    int r = guest_client_open(&client, dir, name, err);
    if (r || guest_client_await_program(client, PROGRAM_MS, err) != 0)
        r = error_set(err, ENOTCONN, "cloud-init is missing or didn't start ferry-guest");
    else
        r = guest_boot_await(client, dir, name, START_CLOUD_INIT, err);
    if (r && client && strcmp(guest_client_state(client).reason, "power-off") == 0)
        r = error_set(err, ESHUTDOWN, "the guest powered off");
    guest_client_close(client);
    return r;
}

static int login_check_explain(const struct login_check *check, const char *user,
                               const char *ssh_message, struct error *err)
{
    const struct guest_script_result guest = login_check_ask(check, "explain_failure", ssh_message);
    const char *advice = "check the account and the guest's sshd and firewall settings";
    if (guest.status == SCRIPT_FAULT)
        advice = guest.output;
    return error_set(
        err, EACCES,
        "cannot log in to '%s' as %s: \"%s\": %.250s. For a root shell, run: ferry exec -it %s sh",
        check->name, user, ssh_message, advice, check->name);
}

int login_check_in_guest(const struct login_check *check, enum start_phase first,
                         bool has_user_data, struct error *err)
{
    struct error why = {0}, attempt = {0};
    char user[LOGIN_USER_SIZE];
    const char *name = check->name;
    int r = login_check_await_greeting(*check, first, &why);
    const bool has_ssh = r != -ENOPKG && ssh_server_is_reachable(check->config);
    if (r == -ENOPKG)
        message_print("note: %s\n", why.message);
    else if (r && r != -ECONNREFUSED) // cloud-init's errors may explain a missing server
        return error_set(err, -r, "%s", why.message);
    if (!check->config->guest_program || login_read_user(check->directory, user, &why) != 0)
        return 0;
    // Without user data and shared folders, a good login needn't wait for the rest of cloud-init.
    if (!has_user_data && !check->config->share_count &&
        (!has_ssh || login_check_try(check, user, &why) == 0))
        return 0;
    r = login_check_await_boot(check->dir, name, &why);
    // Only a rejection counts here, because the guest may just be rebooting.
    if (r == -ENOTCONN && has_user_data && has_ssh &&
        login_check_try(check, user, &attempt) == -EACCES &&
        (strstr(attempt.message, "Host key") || strstr(attempt.message, "Permission denied")))
        return error_set(err, EACCES,
                         "cannot log in to '%s' as %s: ssh reported \"%s\", because the guest "
                         "didn't apply ferry's settings. The image needs cloud-init, and the user "
                         "data must not disable `vendor_data`",
                         name, user, attempt.message);
    if (!r && has_ssh) // the guest may have rebooted
        r = login_check_await_greeting(*check, START_CLOUD_INIT, &why);
    if (!r && has_ssh)
        r = login_check_read_host_key(check, true, &why) ?: login_check_try(check, user, &why);
    if (r == -ENOTCONN || r == -ESHUTDOWN || r == -ENOENT) {
        message_print("note: skipped the login check: %s\n", why.message);
        return 0;
    }
    if (r == -EACCES)
        return login_check_explain(check, user, why.message, err);
    if (r == -ECONNREFUSED || r == -EREMOTEIO)
        return error_set(err, -r, "%s. For a root shell, run: ferry exec -it %s sh", why.message,
                         name);
    return r ? error_set(err, -r, "%s", why.message) : 0;
}
