// The file "client-host" in the data directory of a client host. A client host belongs to the
// cluster but isn't a member, so it has this file instead of a log. It is text with one field per
// line:
//
//   ferry-client-host 1
//   cluster 32 hexadecimal digits
//   id 16 hexadecimal digits
//   member HOST:PORT     a member's address for clients, as last received; several lines
#pragma once

#include "base/error.h"
#include "cluster/store/client/protocol.h"

enum { CLIENT_HOST_MEMBERS = 32 };

struct client_host_file {
    uint8_t cluster[16];
    uint64_t id;
    unsigned count;
    char members[CLIENT_HOST_MEMBERS][MEMBER_ADDRESS_SIZE];
};

bool client_host_file_exists(const char *directory);
// Returns 0, or a negative errno and the message in `err`.
int client_host_file_load(struct client_host_file *file, const char *directory, struct error *err);
// Replaces the file atomically and syncs it.
int client_host_file_save(const struct client_host_file *file, const char *directory,
                          struct error *err);
// Adds a member's address for clients. Omits it if the list is full or if the address can't be
// written in one line.
void client_host_file_add(struct client_host_file *file, const char *address);
