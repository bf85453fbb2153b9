// Events of domains, whoever has caused them. A connection that asks for events gets a second
// process, the watcher, which observes ferry's directories and the running machines.
#pragma once

#include "programs/libvirt/domains/domain.h"
#include "programs/libvirt/session.h"

// libvirt's IDs of events.
enum {
    DOMAIN_EVENT_LIFECYCLE,
    DOMAIN_EVENT_REBOOT,
    DOMAIN_EVENT_BALLOON = 13,
    DOMAIN_EVENT_DEVICE_REMOVED = 15,
    DOMAIN_EVENT_DEVICE_ADDED = 19,
};

// A message of the watcher.
struct domain_event {
    char name[DOMAIN_NAME_SIZE];
    struct uuid uuid;
    int id;
    uint32_t kind;
    uint32_t change, detail; // of the life cycle
    uint64_t memory;         // KiB, of the balloon
    char device[NAME_LIMIT + 1];
};

// Runs the watcher until it fails. Its first message on `socket` is a struct error, which says
// whether it is ready.
void domain_watcher_run(int socket, const char *runtime_dir);
// Sends the watcher's next event to the client. Returns 0, or -errno if the watcher has exited.
int libvirt_events_forward(struct libvirt_session *session);
