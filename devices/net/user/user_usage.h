// Tracks the host resources that all of a machine's engines use together. There is one engine per
// NIC, and those of earlier runs may still be delivering data. Each engine owns one entry in a file
// that they all map, so neither more NICs nor a restart can multiply a guest's limits.
#pragma once

#define USER_USAGE_FILE "net-usage" // in the machine's runtime directory

enum { USER_USAGE_SIZE = 16 << 10 }; // of the file, which starts out zeroed
enum user_resource { USER_CONNECTIONS, USER_BUFFER_BYTES, USER_RESOURCES };

// Claims an entry in the file until the process exits, and closes `fd`. If the file is unusable,
// the process only counts its own resources.
void user_usage_attach(int fd);
// Publishes this process's amount of a resource, and returns the other engines' total. An entry
// expires after 30 seconds without a call, in case its engine was killed. Makes no system call.
int user_usage_exchange(enum user_resource resource, int amount);
