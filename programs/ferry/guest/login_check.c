#include "programs/ferry/guest/login_check.h"

#include <stdio.h>

#include "host/guest/guest_login.h"
#include "host/machines/login.h"
#include "host/machines/ssh_server.h"

// cloud-init starts ferry-guest long before the SSH server.
enum { PROGRAM_MS = 2000 };

int login_check_in_guest(const struct runtime_dir *dir, const struct machine_config *config,
                         const char *directory, struct error *err)
{
    struct guest_client *client = NULL;
    struct error why = {0};
    char user[LOGIN_USER_SIZE];
    const char *name = config->name;
    if (!config->guest_program || login_read_user(directory, user, &why) != 0)
        return 0;
    int r = guest_client_open(&client, dir, name, &why);
    if (!r && guest_client_await_program(client, PROGRAM_MS, &why) != 0)
        r = error_set(&why, ENOTCONN, "cloud-init hasn't started ferry-guest, or is missing");
    if (!r)
        r = guest_login_check(client, directory, ssh_server_is_reachable(config), &why);
    guest_client_close(client);
    if (r == -EREMOTEIO)
        return error_set(
            err, EACCES,
            "'%s' runs, but %s can't log in: %s (`ferry exec -it %s sh` is a root shell there)",
            name, user, why.message, name);
    if (r)
        fprintf(stderr, "note: the login wasn't checked: %s\n", why.message);
    return 0;
}
