// The wire format of a snapshot that is sent between hosts. Only the parts of the file that aren't
// holes are sent: each as its offset and length (u64, little-endian) and its bytes. The last part
// has the length 0, and its offset is the size of the file.
#pragma once

#include <stdio.h>

#include "base/control/control_client.h"
#include "devices/block/block_reader.h"

// Returns 0, or -errno if the file can't be read or sent completely.
int snapshot_stream_send(int fd, FILE *out);
// The same for a disk, as its guest sees it.
int snapshot_stream_send_disk(struct block_reader *disk, FILE *out);
// Reads what follows the answer to "snapshot" into an empty file. Returns 0, or -errno with a
// message.
int snapshot_stream_receive(struct control_client *client, int fd, struct error *err);
