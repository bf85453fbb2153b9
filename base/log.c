#include "base/log.h"

#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/text/message.h"
#include "base/text/printable.h"
#include "base/text/utc.h"

static atomic_int log_fd = STDERR_FILENO;
static atomic_int log_limit = LOG_LEVEL_WARNING;
static atomic_bool log_to_journal;

// JOURNAL_STREAM has the device and inode of the journal's socket (systemd.exec(5)). Programs
// inherit the variable also if their output goes elsewhere.
static bool is_journal(int fd)
{
    const char *stream = getenv("JOURNAL_STREAM");
    unsigned long device, inode;
    struct stat st;
    return stream && sscanf(stream, "%lu:%lu", &device, &inode) == 2 && fstat(fd, &st) == 0 &&
           st.st_dev == device && st.st_ino == inode;
}

void log_open(int fd, enum log_level level)
{
    atomic_store(&log_fd, fd);
    atomic_store(&log_limit, level);
    atomic_store(&log_to_journal, is_journal(fd));
}

// Writes what comes before the text, and returns its length. The journal has its own times, and
// takes the level as a number of syslog(3).
static size_t log_begin_line(char *line, size_t size, enum log_level level)
{
    static const char *const names[] = {"error", "warning", "info", "debug"};
    static const int priorities[] = {3, 4, 6, 7};
    struct timespec now;
    if (atomic_load_explicit(&log_to_journal, memory_order_relaxed))
        return (size_t)snprintf(line, size, "<%d>", priorities[level]);
    clock_gettime(CLOCK_REALTIME, &now);
    size_t used = utc_format((uint64_t)now.tv_sec, "%Y-%m-%dT%H:%M:%S", line, size);
    return used + (size_t)snprintf(line + used, size - used, ".%06ldZ %s ", now.tv_nsec / 1000,
                                   names[level]);
}

bool log_limit_allows(struct log_limit *limit, uint64_t now, bool *last)
{
    if (limit->count == 0 || now - limit->minute_start >= 60 * NSEC_PER_SEC)
        *limit = (struct log_limit){.minute_start = now};
    *last = limit->count + 1 == LOG_LINES_A_MINUTE;
    if (limit->count == LOG_LINES_A_MINUTE)
        return false;
    limit->count++;
    return true;
}

void log_write(enum log_level level, const char *format, ...)
{
    if ((int)level > atomic_load_explicit(&log_limit, memory_order_relaxed))
        return;
    enum { LINE_LIMIT = 1200 };
    char line[2 * LINE_LIMIT]; // smaller than other drafts, because signal handlers log too
    size_t used = log_begin_line(line, sizeof(line), level);
    va_list args;
    va_start(args, format);
    int n = vsnprintf(line + used, sizeof(line) - used - 1, format, args);
    va_end(args);
    if (n < 0)
        return;
    message_fit(line + used, sizeof(line) - used, LINE_LIMIT - used - 1);
    const size_t length = strlen(line + used);
    printable_make(line + used, length, false); // names come from others, who could add lines
    used += length;
    line[used++] = '\n';
    // An error is ignored: a log that cannot be written must not disturb the machine.
    if (write(atomic_load(&log_fd), line, used) < 0)
        return;
}
