// Shows the progress of a download: one line that changes on a terminal, plain lines elsewhere.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "host/images/image_store.h"
#include "programs/ferry/text/status_line.h"

struct image_progress_display {
    bool terminal;
    bool quiet;
    enum image_step step;
    bool begun;          // the step has printed a line
    uint64_t begin;      // when it began (ns, monotonic)
    unsigned next_tenth; // of the step, for plain lines
    struct status_line line;
};

// Prepares the display on standard error. Then pass image_progress_show() and the display to
// image_store_pull(), and call image_progress_end() afterwards.
void image_progress_begin(struct image_progress_display *display);
void image_progress_show(const struct image_progress *progress, void *display);
// Erases the line on the terminal, so that other output can follow.
void image_progress_end(struct image_progress_display *display);
// For the member `note` of struct image_pull_options. Also prints if the display is quiet.
void image_progress_note(const char *text, void *display);
