#include "host/guest/command_record.h"

#include <fcntl.h>
#include <string.h>
#include <sys/file.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/file_range.h"
#include "base/files/regular_file.h"
#include "base/retry.h"
#include "vmm/control/console_hub.h"

#define DROPPED_BYTES "dropped_bytes"
enum { LOG_LIMIT = CONSOLE_LOG_LIMIT + (1 << 20) }; // the last write can exceed the usual limit
enum { RECORD_LIMIT = 16 << 20, END_SIZE = 64, POLL_MS = 10 };

// The machine's process can write to this directory, so only a new file is safe.
static int command_record_create_file(const struct runtime_dir *dir, const char *name,
                                      const char *file, int *fd, struct error *err)
{
    char path[PATH_MAX];
    if (runtime_dir_path(dir, name, file, path) != 0)
        return error_set(err, ENAMETOOLONG, "path too long for machine '%s'", name);
    *fd = open(path, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    return *fd < 0 || flock(*fd, LOCK_EX) != 0
               ? error_set_errno(err, errno, "cannot create '%s'", path)
               : 0;
}

// The document only grows, so one write replaces it. Returns 0 or -errno.
static int command_record_write(const struct command_record *record)
{
    auto_free char *text = json_dumps(record->document, JSON_COMPACT);
    if (!text)
        return -ENOMEM;
    // The status must fit even if the file system is full by then.
    fallocate(record->fd, FALLOC_FL_KEEP_SIZE, 0, (off_t)strlen(text) + END_SIZE);
    return file_range_write(record->fd, text, strlen(text), 0);
}

int command_record_create(struct command_record *record, const struct runtime_dir *dir,
                          const char *name, char *const *arguments, const char *moves,
                          struct error *err)
{
    int r = command_record_create_file(dir, name, RUNTIME_COMMAND_LOG, &record->log, err);
    if (!r)
        r = command_record_create_file(dir, name, RUNTIME_COMMAND_RECORD, &record->fd, err);
    if (r)
        return r;
    json_t *words = json_array();
    for (; arguments && *arguments; arguments++)
        json_array_append_new(words, json_string(*arguments) ?: json_string("?"));
    if (moves)
        flock(dir->fd, LOCK_SH);
    record->document = json_pack("{s:o, s:s*}", "command", words, "moves", moves);
    r = command_record_write(record);
    return r ? error_set_errno(err, -r, "cannot record the command in '%s'", dir->path) : 0;
}

void command_record_start(struct command_record *record)
{
    if (json_object_set_new(record->document, "has_started", json_true()) == 0)
        command_record_write(record);
}

// Drops the older half, as the console's log does. Readers of both logs rely on that amount.
static void command_record_trim_log(const struct command_record *record, off_t size)
{
    const int log = record->log;
    const size_t dropped = CONSOLE_LOG_LIMIT / 2, kept = (size_t)size - dropped;
    auto_free char *bytes = malloc(kept);
    const bool has_moved = bytes && file_range_read_all(log, bytes, kept, dropped) == 0 &&
                           file_range_write(log, bytes, kept, 0) == 0;
    if (ftruncate(log, has_moved ? (off_t)kept : 0) != 0)
        return;
    const json_int_t earlier = json_integer_value(json_object_get(record->document, DROPPED_BYTES));
    const json_int_t total = earlier + size - lseek(log, 0, SEEK_END);
    if (json_object_set_new(record->document, DROPPED_BYTES, json_integer(total)) == 0)
        command_record_write(record);
}

void command_record_add_output(const struct command_record *record, const void *bytes,
                               size_t length)
{
    if (!record || !record->document)
        return;
    const off_t size = lseek(record->log, 0, SEEK_CUR);
    if (size >= CONSOLE_LOG_LIMIT)
        command_record_trim_log(record, size);
    file_stream_write(record->log, bytes, length);
}

void command_record_end(struct command_record *record, int status, bool has_exited)
{
    if (json_object_update_new(record->document, json_pack("{s:b, s:i}", "has_exited", has_exited,
                                                           "exit_status", status)) == 0)
        command_record_write(record);
}

void command_record_close(struct command_record *record)
{
    if (record->log > 0) {
        flock(record->log, LOCK_UN); // standard error may be a copy of the descriptor
        close(record->log);
    }
    if (record->fd > 0)
        close(record->fd);
    json_decref(record->document);
    *record = (struct command_record){0};
}

void command_record_export(const struct command_record *record, struct byte_writer *state)
{
    auto_free char *text = json_dumps(record->document, JSON_COMPACT), *log = NULL;
    size_t length = 0;
    bounded_read(record->log, LOG_LIMIT, &log, &length); // a damaged log must not stop the command
    byte_writer_string(state, text ? text : "");
    byte_writer_blob(state, log, log ? length : 0);
}

// The document needs no checks here, because its readers already treat it as untrusted.
void command_record_import(struct command_record *record, struct byte_reader *state)
{
    size_t text_length, log_length;
    const uint8_t *text = byte_reader_blob(state, RECORD_LIMIT, &text_length);
    const uint8_t *log = byte_reader_blob(state, LOG_LIMIT, &log_length);
    if (state->failed)
        return;
    json_object_update_new(record->document, json_loadb((const char *)text, text_length, 0, NULL));
    command_record_add_output(record, log, log_length);
}

// ---- for other commands ----

static int command_record_open_file(const struct runtime_dir *dir, const char *name,
                                    const char *file)
{
    char path[PATH_MAX];
    if (!name_is_valid(name) || runtime_dir_path(dir, name, file, path) != 0)
        return -ENOENT;
    return regular_file_open(AT_FDCWD, path);
}

int command_record_open(const struct runtime_dir *dir, const char *name)
{
    return command_record_open_file(dir, name, RUNTIME_COMMAND_RECORD);
}

int command_record_open_previous(const struct runtime_dir *dir, const char *name)
{
    return command_record_open_file(dir, name, RUNTIME_COMMAND_RECORD RUNTIME_PREVIOUS);
}

bool command_record_is_busy(int fd)
{
    if (fd < 0)
        return false;
    if (flock(fd, LOCK_SH | LOCK_NB) != 0)
        return errno == EWOULDBLOCK;
    flock(fd, LOCK_UN);
    return false;
}

json_t *command_record_read(int fd)
{
    auto_free char *text = NULL;
    size_t length = 0;
    if (fd < 0 || lseek(fd, 0, SEEK_SET) != 0 || bounded_read(fd, RECORD_LIMIT, &text, &length))
        return NULL;
    return json_loadb(text, length, 0, NULL);
}

bool command_record_describe(int fd, json_t *machine)
{
    json_auto_t *document = command_record_read(fd);
    json_t *status = json_object_get(document, "exit_status");
    json_object_set(machine, "command", json_object_get(document, "command"));
    if (!json_is_integer(status))
        return false;
    json_object_set(machine, "exit_status", status);
    if (json_is_true(json_object_get(document, "has_exited")))
        json_object_set_new(machine, "reason", json_string("exited"));
    return true;
}

enum command_mobility command_record_mobility(int fd)
{
    json_auto_t *document = command_record_is_busy(fd) ? command_record_read(fd) : NULL;
    if (!document)
        return COMMAND_NONE;
    if (!json_object_get(document, "moves"))
        return COMMAND_STAYS;
    return json_object_get(document, "has_started") ? COMMAND_MOVES : COMMAND_STARTING;
}

enum command_mobility command_record_await_change(int fd, enum command_mobility from,
                                                  unsigned timeout_ms,
                                                  const volatile sig_atomic_t *canceled)
{
    struct retry retry = retry_begin(timeout_ms, POLL_MS);
    while (command_record_mobility(fd) == from && !(canceled && *canceled) && retry_pause(&retry))
        continue;
    return command_record_mobility(fd);
}
