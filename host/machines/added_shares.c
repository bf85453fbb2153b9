#include "host/machines/added_shares.h"

#include <string.h>
#include <unistd.h>

#include "base/process/own_program.h"
#include "base/process/process_spawn.h"

bool added_shares_need_mounting(const struct machine_config *config)
{
    for (unsigned i = 0; i < config->share_count && config->guest_program; i++)
        if (strncmp(config->shares[i].tag, ADDED_SHARE_PREFIX, strlen(ADDED_SHARE_PREFIX)) == 0)
            return true;
    return false;
}

int added_shares_mount_later(const char *runtime_dir, const char *name, struct error *err)
{
    char program[PATH_MAX];
    if (own_program_find("ferry", "mounts shared folders", program, err) != 0)
        return -err->code;
    const char *const arguments[] = {program, MOUNT_PROGRAM, runtime_dir ?: "", name, NULL};
    const pid_t r =
        process_spawn(&(struct process_spawn){.program = program,
                                              .arguments = arguments,
                                              .environment = (const char *const *)environ,
                                              .fds = {-1, -1, -1},
                                              .fd_count = 3});
    return r < 0 ? error_set_errno(err, -r, "cannot start %s", program) : 0;
}
