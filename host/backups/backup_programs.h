// The other programs that work on a repository. rclone offers SFTP, S3 and other storage by the
// REST protocol. restic creates repositories, and removes backups. Secrets are never in their
// arguments, and both are confined (base/sandbox/confined_spawn.h).
//
// Functions return 0, or -errno with a message.
#pragma once

#include <sys/types.h>

#include "host/backups/backup_target.h"
#include "host/backups/restic/storage.h"

// The way to a target's storage.
struct backup_route {
    const struct backup_target *target;
    struct restic_server server; // its URL is "" for a directory
    pid_t rclone;                // 0: none
    int rclone_log;
    uint64_t restic_memory; // in bytes: what restic may take besides its fixed amount
};
#define auto_route __attribute__((cleanup(backup_route_close)))

// Starts rclone if the target needs it; it exits with the calling thread. Close the route even
// after a failure.
int backup_route_open(struct backup_route *route, const struct backup_target *target,
                      struct error *err);
void backup_route_close(struct backup_route *route);
// Adds the location to the message of a failure, and what rclone has reported. Returns -err->code.
int backup_route_explain(const struct backup_route *route, struct error *err);
// Runs restic. `arguments` start with "restic", and end with NULL. Returns -EBUSY if the repository
// is locked, and -ENOMEM if restic has reached its limit of memory.
int backup_route_run_restic(const struct backup_route *route, const char *const *arguments,
                            struct error *err);
// Creates the repository, and its directory or bucket.
int backup_route_create_repository(const struct backup_route *route, struct error *err);
