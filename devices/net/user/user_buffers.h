// Limits the kernel memory in the engine's TCP sockets, with one budget for the whole machine.
// "Socket buffers" in docs/reference/devices/net.md explains the design and lists the bounds.
#pragma once

#include <stdbool.h>
#include <stdint.h>

enum user_direction { USER_SEND, USER_RECEIVE, USER_DIRECTIONS };

// Start and stop limiting a socket, which the caller still owns. Add it only after connect().
void user_buffers_add(int fd);
void user_buffers_remove(int fd);
// Records `bytes` sent or received, and may resize the buffer. Returns false if the budget ran out.
bool user_buffers_count(int fd, enum user_direction direction, unsigned bytes);
// Shrinks idle buffers if memory is scarce. Call this only if another buffer may need the memory,
// because a peer can still fill the window that it was offered, and would then have to retransmit.
void user_buffers_reclaim(uint64_t now_ms);
// Charges a closed connection only for its queued data and the `unwritten` bytes still to come.
void user_buffers_finish(int fd, int unwritten);
