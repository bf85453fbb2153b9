// The line on a terminal that shows what a command is doing, and overwrites itself. It is on
// standard error. Without a terminal it shows nothing, and commands print plain lines instead.
#pragma once

#include <stdbool.h>

// Initialize with {0}. Before any other output, the line must be erased or kept.
struct status_line {
    bool is_shown;
};

// Replaces the line's text, and cuts it to the terminal's width. Returns false without a terminal.
bool status_line_show(struct status_line *line, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
// Removes the line, if it is shown.
void status_line_erase(struct status_line *line);
// Leaves the line on the terminal, if it is shown. Other output follows below it.
void status_line_keep(struct status_line *line);
