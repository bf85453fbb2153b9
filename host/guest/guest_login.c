#include "host/guest/guest_login.h"

#include "base/cleanup.h"
#include "host/guest/guest_script.h"
#include "host/images/file_symbol.h"
#include "host/machines/login.h"

FILE_SYMBOL("guest_login_script", "programs/ferry-guest/check_login.sh");
extern const char guest_login_script[];

int guest_login_check(struct guest_client *client, const char *directory, bool has_ssh,
                      struct error *err)
{
    auto_free char *key = NULL, *host_key = NULL;
    if (has_ssh && (login_read_public_key(directory, "ssh_key.pub", &key, err) ||
                    login_read_public_key(directory, "ssh_host_key.pub", &host_key, err)))
        return -err->code;
    const struct guest_variable variables[] = {
        {"LOGIN_KEY", key}, {"PUBLIC_HOST_KEY", host_key}, {0}};
    return guest_run_script(client, guest_login_script, variables, err);
}
