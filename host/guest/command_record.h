// What a machine keeps of the command of `ferry run`, in its runtime directory. Like the console's
// log, both files become those of the previous run when the machine starts again.
//
//   command.json   {"command": [WORD...], "has_started": BOOL, "dropped_bytes": N,
//                   "moves": OPTIONS, "results": SUFFIX, "has_exited": BOOL, "exit_status": N}
//   command.log    the newest 2 to 4 MiB of the command's output and errors
//
// `ferry run` locks both files until it has stopped the machine or handed the command over. For a
// command that can move, it also holds a shared flock() on the runtime directory, which still
// exists after --rm removes the machine. "results" is false if the previous host has the results.
// "unstored" is true if that host failed to store some of them.
#pragma once

#include <jansson.h>
#include <signal.h>

#include "base/bytes.h"
#include "vmm/runtime_dir.h"

struct command_record { // initially zero
    json_t *document;
    int fd, log;
};

// Returns 0 or -errno with a message. Close the record also after a failure. `moves` is the result
// of run_files_export(), or NULL for a command that stays on this host.
int command_record_create(struct command_record *record, const struct runtime_dir *dir,
                          const char *name, char *const *arguments, const char *moves,
                          struct error *err);
// These three do nothing without a record. A full runtime directory doesn't disturb the command.
void command_record_start(struct command_record *record);
void command_record_add_output(const struct command_record *record, const void *bytes,
                               size_t length);
// `status` is that of `ferry run`. `has_exited`: it is the command's own.
void command_record_end(struct command_record *record, int status, bool has_exited);
void command_record_close(struct command_record *record);
// Copy the record and its log to another host. An error sets `state->failed`.
void command_record_export(const struct command_record *record, struct byte_writer *state);
void command_record_import(struct command_record *record, struct byte_reader *state);

// ---- for other commands ----

// Returns a descriptor of command.json, which stays readable after --rm, or a negative number. The
// following functions accept both.
int command_record_open(const struct runtime_dir *dir, const char *name);
int command_record_open_previous(const struct runtime_dir *dir, const char *name);
// Returns the untrusted document as a new reference, or NULL.
json_t *command_record_read(int fd);
// Whether `ferry run` is still at work.
bool command_record_is_busy(int fd);
// Adds "command" to a machine's summary. If the command finished, it replaces
// "exit_status", and after the command's own exit also "reason". Returns whether it finished.
bool command_record_describe(int fd, json_t *machine);

// What a migration does with the command that this host is recording.
enum command_mobility { COMMAND_NONE, COMMAND_STAYS, COMMAND_STARTING, COMMAND_MOVES };
enum command_mobility command_record_mobility(int fd);
// Waits for a value other than `from`, and returns the current one. Gives up after `timeout_ms`, or
// once `*cancelled` is set; that pointer may be NULL.
enum command_mobility command_record_await_change(int fd, enum command_mobility from,
                                                  unsigned timeout_ms,
                                                  const volatile sig_atomic_t *canceled);
enum { COMMAND_START_MS = 30000, COMMAND_NOTE_MS = 2000, COMMAND_MOVE_MS = 600000 };
#define COMMAND_MOVING_TEXT                                                                        \
    "its command is still being handed over, so keep the source host running"
#define COMMAND_STAYS_TEXT                                                                         \
    "shutting down this host before the machine's command exits will kill the machine. A command " \
    "can't be handed over if it's running in the foreground, if ferry 0.4.0 started it, or if "    \
    "the current or a previous destination runs 0.4.0"
