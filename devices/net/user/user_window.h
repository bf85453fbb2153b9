// Limits the bytes that are under way on a link, so that frames wait in its backlog
// (user_backlog.h), and not in the buffers of the kernel, of SSH or of a router.
//
// The sender puts a mark with the time among its frames, and the receiver returns it. The window
// grows while marks return about as fast as ever, and shrinks when they are late.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { USER_WINDOW_MARK_SIZE = 16 };

// All zero for a new link.
struct user_window {
    uint64_t sent, marked, confirmed; // bytes of frames since the link began
    uint64_t growth;                  // beyond the smallest window
    uint64_t fastest_ns;              // round trip of a mark; 0 before the first one
};

bool user_window_is_open(const struct user_window *window);
// Fills `mark` and returns true if enough was sent since the last one.
bool user_window_make_mark(struct user_window *window, uint8_t mark[USER_WINDOW_MARK_SIZE]);
// Takes a mark that the other side has returned, or invented. `has_backlog`: frames wait for the
// window.
void user_window_take_mark(struct user_window *window, const uint8_t mark[USER_WINDOW_MARK_SIZE],
                           bool has_backlog);
