// One connection to `ferry serve-disks` (devices/block/disk_right.h has the protocol).
//
// Beside each image, NAME.owner has the key of the process that may write, and NAME.epoch the epoch
// of its machine (vmm/disks/disk_epoch.h). Each connection is a process. To serve NBD, it starts
// nbdkit, for one client.
//
// A writer's connection holds the lock on the image, and so does its nbdkit. Each change of
// NAME.owner ends all connections to the disk, and the lock is free once the old nbdkit's last
// write has ended, however it ended. Only then does the new writer's nbdkit start.
#pragma once

#include "base/tls/tls.h"

// Serves a client that has just connected, in a separate process.
void disk_server_connection(int fd, const struct tls_credentials *credentials);
