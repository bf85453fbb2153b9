// The web server: the cluster's API over HTTPS, and the files of the web page.
// docs/reference/cluster-api.md has the rules for clients.
//
// This directory's code runs in the front process, which has no privileges, files or keys. It
// passes each request to ferryd (cluster/api/front/), which trusts none of the checks here: they
// only share the server among its clients, and give early answers. docs/internals/front.md has the
// design.
//
// Threads: one thread of libmicrohttpd transfers all data, so that thousands of clients can stay
// connected. A few workers wait for ferryd's answers. A watchdog enforces the timeouts. Anyone can
// keep the first thread busy, so it has a lower priority than ferryd.
#pragma once

#include "base/sandbox/helper_process.h"
#include "cluster/api/web/protocol.h"

// Starts the front process with a listening socket, which stays the caller's. With `only_metrics`
// it serves only GET /metrics, over plain HTTP and to everyone. Returns as helper_child_start().
//
// The caller sends web_channel_count() channels to child->socket, and then a byte whenever there
// are new events. The process sends the lines of its log there, and stops at the end of its input.
int web_process_start(int listener, bool only_metrics, struct helper_child *child,
                      struct error *err);

static inline unsigned web_channel_count(bool only_metrics)
{
    return only_metrics ? 1 : FRONT_CHANNELS;
}
