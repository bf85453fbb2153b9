// A thread with an event loop, for device I/O.
//
// Ownership: the thread owns its loop. Watches are added, removed and called on that thread only.
// Other threads use io_thread_call(), which runs a function on the thread and returns when it has
// finished. That also quiesces a device: when the call returns, no callback is running on the
// thread.
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct io_thread;
struct io_watch;

// Starts the thread. `name` is what ps shows (at most 15 bytes). Returns 0 or -errno.
int io_thread_start(struct io_thread **thread, const char *name);
// Stops the loop and joins the thread. All watches must have been removed before. NULL is allowed.
void io_thread_stop(struct io_thread *thread);

// Runs function(opaque) on the thread and waits for it to exit. On the thread itself this is a
// plain call. The caller must not hold a lock that a callback of the thread takes.
void io_thread_call(struct io_thread *thread, void (*function)(void *opaque), void *opaque);

// A request was served, and the guest may send the next one soon. The thread polls for it if that
// helps (poll_policy.h). Call it on the thread only.
void io_thread_expect_request(struct io_thread *thread);

// Calls function(opaque) while `fd` is readable (level-triggered). The callback itself must read an
// eventfd to reset it. Returns 0 or -errno. Call it on the thread only.
int io_thread_watch(struct io_thread *thread, int fd, void (*function)(void *opaque), void *opaque,
                    struct io_watch **watch);
// Stop and restart the callbacks without removing the watch. This is for a descriptor that is
// readable while the device cannot handle the data. Call them on the thread only.
void io_watch_pause(struct io_watch *watch);
void io_watch_resume(struct io_watch *watch);
// Chooses whether the callback runs when the descriptor is readable, writable, or neither. The
// callback finds out which by trying. Call it on the thread only.
void io_watch_want(struct io_watch *watch, bool readable, bool writable);
// Removes the watch. Its callback does not run afterwards. NULL is allowed. Call it on the thread
// only.
void io_thread_unwatch(struct io_watch *watch);
