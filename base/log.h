// The logger writes one line "TIME LEVEL text" for each call, to one descriptor. If that is
// systemd's journal, the line is "<PRIORITY>text".
//
// Each line is a single write(2), so lines of several threads never mix, and no lock is needed. The
// descriptor and the level are the only state. main() sets them before it starts a thread.
#pragma once

#include <stdbool.h>
#include <stdint.h>

enum log_level { LOG_LEVEL_ERROR, LOG_LEVEL_WARNING, LOG_LEVEL_INFO, LOG_LEVEL_DEBUG };

// Sends lines up to `level` to `fd`. The caller still owns the descriptor.
void log_open(int fd, enum log_level level);

void log_write(enum log_level level, const char *format, ...) __attribute__((format(printf, 2, 3)));

// Limits messages that a guest or a peer can cause repeatedly to LOG_LINES_A_MINUTE lines per
// minute. Use one zeroed struct for each subject, on one thread at a time.
enum { LOG_LINES_A_MINUTE = 10 };
struct log_limit {
    uint64_t minute_start; // ns, monotonic
    unsigned count;
};
// Whether another line may be written at `now` (ns, monotonic), and counts it. *last returns
// whether it is the last line of this minute. The line should mention that.
bool log_limit_allows(struct log_limit *limit, uint64_t now, bool *last);
#define LOG_LIMIT_NOTE(last) ((last) ? " (suppressing repeats for a minute)" : "")

#define log_error(...)   log_write(LOG_LEVEL_ERROR, __VA_ARGS__)
#define log_warning(...) log_write(LOG_LEVEL_WARNING, __VA_ARGS__)
#define log_info(...)    log_write(LOG_LEVEL_INFO, __VA_ARGS__)
#define log_debug(...)   log_write(LOG_LEVEL_DEBUG, __VA_ARGS__)
