// What a machine keeps of the command of `ferry run`, in its runtime directory. Like the console's
// log, both files become those of the previous run when the machine starts again.
//
//   command.json   {"command": [WORD...], "has_started": BOOL, "dropped_bytes": N,
//                   "has_exited": BOOL, "exit_status": N}
//   command.log    the newest 2 to 4 MiB of the command's output and errors
//
// `ferry run` locks both files until it has ended the machine, wherever that is by then.
#pragma once

#include <jansson.h>

#include "vmm/runtime_dir.h"

struct command_record { // initially zero
    json_t *document;
    int fd, log;
};

// Returns 0 or -errno with a message. Close the record also after a failure.
int command_record_create(struct command_record *record, const struct runtime_dir *dir,
                          const char *name, char *const *arguments, struct error *err);
// These three do nothing without a record. A full runtime directory doesn't disturb the command.
void command_record_start(struct command_record *record);
void command_record_add_output(const struct command_record *record, const void *bytes,
                               size_t length);
// `status` is that of `ferry run`. `has_exited`: it is the command's own.
void command_record_end(struct command_record *record, int status, bool has_exited);
void command_record_close(struct command_record *record);

// ---- for other commands ----

// Returns a descriptor of command.json, which stays readable after --rm, or a negative number. The
// following functions accept both.
int command_record_open(const struct runtime_dir *dir, const char *name);
int command_record_open_previous(const struct runtime_dir *dir, const char *name);
// Whether `ferry run` is still at work.
bool command_record_is_busy(int fd);
bool command_record_has_started(int fd);
// How much older output command.log no longer has.
uint64_t command_record_dropped_bytes(int fd);
// Adds "command" to the description of a machine. If the command has ended, it replaces
// "exit_status", and after the command's own exit also "reason". Returns whether it has ended.
bool command_record_describe(int fd, json_t *machine);
// Returns the "reason" of such a description for people, such as "exited 3".
enum { COMMAND_REASON_SIZE = 32 };
const char *command_record_explain(const json_t *machine, char text[COMMAND_REASON_SIZE]);
