// The heartbeat renews the host's lease, passes the deadlines to the machines, and exchanges the
// confirmations of the failsafe mode. It is a process of its own, so that machines don't depend on
// ferryd (docs/internals/heartbeat.md).
//
// It must never wait for a disk. So ferryd reads all files for it, and logs what it reports.
#pragma once

// Serves until the heartbeat is no longer needed. `link` is the connection to ferryd, which this
// function closes. Later processes of ferryd connect to `listener`, and `identity` is the open
// HOST_IDENTITY_FILE. If both are -1, the heartbeat exits with `link`. Returns 0 or -errno.
int heartbeat_run(int link, int listener, int identity);
// Enters a system call filter, because other hosts' datagrams and the store's answers may be
// hostile. Root's process keeps only the capabilities to reach the sockets of machines, to listen
// on a low port, and to lock memory. Returns 0 or -errno.
int heartbeat_confine(void);
