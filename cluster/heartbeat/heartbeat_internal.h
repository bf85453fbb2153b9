// The state of the heartbeat. It has two threads: the renewer waits for the store (renewer.c), and
// the main thread serves ferryd and the other hosts (heartbeat.c).
#pragma once

#include "base/sleeper.h"
#include "cluster/heartbeat/confirmations.h"
#include "cluster/heartbeat/deadlines.h"
#include "cluster/records/record_client.h"

enum { HEARTBEAT_TLS_FILES = HEARTBEAT_CERTIFICATE - HEARTBEAT_CA + 1 };

struct heartbeat {
    int listener, identity, page_fd;
    struct heartbeat_page *page;
    struct sleeper sleeper; // of the main thread
    struct sleeping_thread renewer;

    // Guards the fields below. A thread releases it whenever it waits.
    pthread_mutex_t lock;
    int link;              // to ferryd, or -1
    uint64_t unread_since; // since when ferryd has left reports unread, or 0
    struct heartbeat_report state;
    uint64_t term;     // grows when a grant replaces `state.renewal`
    uint64_t renew_at; // time of the next renewal attempt; 0: immediately
    uint64_t ask_at;   // when to ask the other hosts for confirmations next
    uint64_t read_at;  // with `rests`: when the store last answered
    uint64_t verified; // the store is known to have the owner records up to this revision
    uint64_t claimed;  // the last confirmations were for the owner records up to this revision
    bool has_machines; // as ferryd has last reported, or true before its first report
    bool is_empty;     // the host has no machines, or all have stopped while ferryd was away
    bool rests;        // there is no ferryd and no machine, so let the lease expire
    bool ends;
    struct deadlines deadlines;
    struct confirmations confirmations;
    struct heartbeat_view *next_view; // the renewer applies it, because DNS lookups may block
    char members[HEARTBEAT_ADDRESSES_SIZE];
    int tls[HEARTBEAT_TLS_FILES]; // memory files, or -1
    bool has_new_tls;

    // Only for the renewer.
    struct record_client records;
    char tls_paths[HEARTBEAT_TLS_FILES][32];
    bool has_connected;      // the renewer has connected ahead of its first grant
    uint64_t left_proxy_for; // the last deadline for which an unresponsive proxy was abandoned
};

// The caller of these three functions holds the lock.
bool heartbeat_has_unread_reports(const struct heartbeat *heartbeat);
void heartbeat_send_report(struct heartbeat *heartbeat);
// Sends the current deadline to the machines.
void heartbeat_forward(struct heartbeat *heartbeat);

void *renewer_main(void *opaque);
