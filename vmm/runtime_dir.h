// The runtime directory contains the files of all machines of one user on this host.
//
//   DIR/.lock            held for moments, while machines are added or removed
//   DIR/.cpu-board       the shared run queue of all machines with the CPU backend "own"
//   DIR/.run-NAME        what the host has given to the process (host/machines/run_record.h)
//   DIR/NAME/lock        locked by the machine's process while it lives
//   DIR/NAME/control.sock, console.sock, log, console.log
//   DIR/NAME/command.json, command.log
//                        of the machine's command (host/guest/command_record.h)
//   DIR/NAME/lease.sock  only for a cluster's machine (vmm/control/lease_listener.h)
//   DIR/NAME/ssh-answer  changed when the machine's SSH server has answered ferry
//   DIR/NAME/restart     locked by a process that will start the machine again
//                        (host/machines/supervisor.h)
//   DIR/NAME/exit.json   how the last run ended; missing if a signal terminated the process
//   DIR/NAME/*.previous  the logs and the end of the run before
//
// All locks are OFD locks. The kernel releases them when the process exits, in whatever way, and
// they can be checked without taking them. Only NAME/lock shows whether a machine is alive: if no
// process holds it, the machine is dead, whatever other files exist. NAME/lock is taken and NAME is
// removed only under DIR/.lock. So a directory is never removed while a process has just locked it.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>
#include <sys/types.h>

#include "base/error.h"
#include "base/ids.h"

#define RUNTIME_DIR_OF_ROOT    "/run/ferry"
#define RUNTIME_RUN_RECORD     ".run-"
#define RUNTIME_DAEMON_LOCK    ".ferryd.lock"
#define RUNTIME_COMMAND_RECORD "command.json"
#define RUNTIME_COMMAND_LOG    "command.log"
#define RUNTIME_PREVIOUS       ".previous"
// For files in DIR itself. The sticky bit keeps systemd-tmpfiles from deleting them when they are
// old.
#define RUNTIME_SHARED_FILE_MODE 01600

struct runtime_dir {
    int fd;
    char path[PATH_MAX];
};

// Opens `path`. If `path` is NULL, uses the first of these that applies: $FERRY_RUNTIME_DIR,
// /run/ferry for root, /tmp/ferry-UID (docs/guide/hosts.md has the exceptions). Creates the
// directory if it does not exist. Refuses a directory that belongs to another user, or to which
// other users may write. Returns 0 or -errno with a message.
int runtime_dir_open(struct runtime_dir *dir, const char *path, struct error *err);
void runtime_dir_close(struct runtime_dir *dir);
// Opens the run queue that machines share (vmm/sched/run_queue.h), and creates it if it does not
// exist. Returns a descriptor, or -errno with a message.
int runtime_dir_open_run_queue(const struct runtime_dir *dir, struct error *err);

// The directory of one machine, held by the machine's process.
struct runtime_machine {
    int fd;             // the directory
    int lock_fd;        // locked; the name is free when this is closed or the process exits
    int kept_files_end; // for runtime_machine_undo_claim()
    char name[NAME_LIMIT + 1];
    char path[PATH_MAX];
};

// Creates the directory for `name` and locks it. The files that a dead machine with this name
// left become those of the previous run. An empty name is replaced by a new one: "vm-" and six
// letters or digits. Returns 0, -EEXIST if a machine with this name is running, or another -errno;
// with a message.
int runtime_machine_claim(const struct runtime_dir *dir, const char *name,
                          struct runtime_machine *machine, struct error *err);
// Marks the machine as one that a migration is still bringing, or takes the mark away.
void runtime_machine_set_arriving(const struct runtime_machine *machine, bool is_arriving);
// Opens a file of the machine. New files have mode 0600. Returns the descriptor, or -errno with a
// message.
int runtime_machine_open(const struct runtime_machine *machine, const char *file, int flags,
                         struct error *err);
// Makes `user` the owner of the directory and its files. The machine's process will run as that
// user.
int runtime_machine_give(const struct runtime_machine *machine, uid_t user, struct error *err);
// Writes the path of a file or socket of the machine to `out`, which has PATH_MAX bytes. Returns
// `out`.
char *runtime_machine_path(const struct runtime_machine *machine, const char *file, char *out);
// Writes exit.json atomically: readers see all of it or none. If the disk is full, leaves out
// "crash_report" and "stats", and uses the space that runtime_machine_claim() has reserved.
int runtime_machine_write_exit(const struct runtime_machine *machine, const json_t *status,
                               struct error *err);
// Removes an exit.json that was written in advance, durably. Returns 0 or -errno with a message.
int runtime_machine_withdraw_exit(const struct runtime_machine *machine, struct error *err);
// Removes the sockets and frees the name. The other files remain for `ferry logs` and `ferry ps
// -a`. With `forget`, removes all files. If `dir` was closed, because the machine is in its
// sandbox, an empty directory remains, and the next command that finds it removes it.
void runtime_machine_release(const struct runtime_dir *dir, struct runtime_machine *machine,
                             bool forget);
// After a start has succeeded: removes the files that only runtime_machine_undo_claim() needs.
void runtime_machine_keep_claim(const struct runtime_machine *machine);
// Frees the name after a start or a removal that has failed. The files of the last two runs get
// their names back. If there was no run, removes all files.
void runtime_machine_undo_claim(const struct runtime_dir *dir, struct runtime_machine *machine);

// ---- access to machines from outside ----

// Whether the machine's process is alive: 1 or 0. Returns -ENOENT if there is no such machine, or
// another -errno if the answer is unknown (no free descriptors, for example).
int runtime_dir_is_alive(const struct runtime_dir *dir, const char *name);
// Whether the process is alive, or that is unknown. An error is no proof that a machine has
// stopped.
bool runtime_dir_may_run(const struct runtime_dir *dir, const char *name);
// The receiver of a canceled or failed migration needs a moment to exit, and holds the name until
// then. Waits some seconds while a machine of this name is arriving. Returns 0, or -EBUSY with a
// message if it still is.
int runtime_dir_await_receiver(const struct runtime_dir *dir, const char *name, struct error *err);
// Calls visit() for each machine in the order of their names, including dead ones, until it returns
// non-zero. Returns 0, the result of visit(), or -errno with a message.
int runtime_dir_list(const struct runtime_dir *dir,
                     int (*visit)(const char *name, bool alive, void *opaque), void *opaque,
                     struct error *err);
// Writes the path of a machine's file to `out`, which has PATH_MAX bytes. Returns 0 or
// -ENAMETOOLONG.
int runtime_dir_path(const struct runtime_dir *dir, const char *name, const char *file, char *out);
// Returns the contents of exit.json as a new object, or NULL if it does not exist or cannot be
// read.
json_t *runtime_dir_read_exit(const struct runtime_dir *dir, const char *name);
// Returns another JSON file from the machine's directory, or NULL. Its contents are untrusted.
json_t *runtime_dir_read_json(const struct runtime_dir *dir, const char *name, const char *file);
// Opens the file that will become the exit.json of a running machine, so that it can be read even
// if the machine is then removed or started again. Returns a descriptor or -errno.
int runtime_dir_open_exit(const struct runtime_dir *dir, const char *name);
// Like runtime_dir_read_exit(), after the machine stops. `fd` may be negative, and stays open.
json_t *runtime_dir_read_open_exit(int fd);
// Notes why a start that no user has waited for has failed, unless the machine runs. The note lasts
// until the next start.
void runtime_dir_note_start_error(const struct runtime_dir *dir, const char *name,
                                  const char *message);
// Reads that note into `out`, which has `size` bytes. Returns false if there is none.
bool runtime_dir_read_start_error(const struct runtime_dir *dir, const char *name, char *out,
                                  size_t size);
// Notes that the cluster is about to press the machine's power button, or that ferry is sending it
// SIGKILL or has stopped it for the host's shutdown. The note lasts until the next start.
void runtime_dir_note_stop_request(const struct runtime_dir *dir, const char *name);
bool runtime_dir_has_stop_request(const struct runtime_dir *dir, const char *name);
// Whether the machine stopped within five minutes of such a note.
bool runtime_dir_has_stopped_on_request(const struct runtime_dir *dir, const char *name);
// Describes how a machine without exit.json died, in `out` of RUNTIME_DEATH_SIZE bytes: "died: "
// with the fatal signal that its log contains (base/process/fatal_signal.h), or the likely reasons
// if the log contains none.
enum { RUNTIME_DEATH_SIZE = 400 };
void runtime_dir_read_death(const struct runtime_dir *dir, const char *name, char *out);
// Returns how the previous run ended as a new object: its exit.json, or else {"reason": "died",
// "death": TEXT}. Returns NULL if there was no such run.
json_t *runtime_dir_read_previous_end(const struct runtime_dir *dir, const char *name);
// Renames a stopped machine's directory, if there is one. Either name may be a hidden one. If `to`
// already has files, deletes those of `from` instead. Returns 0 or -errno with a message.
int runtime_dir_rename(const struct runtime_dir *dir, const char *from, const char *to,
                       struct error *err);
// Removes a dead machine. Returns 0, -ENOENT, or -EBUSY if it is running; with a message.
int runtime_dir_remove(const struct runtime_dir *dir, const char *name, struct error *err);
// Removes a machine's directory if it is empty. A start that failed in its sandbox, or was killed
// before it created its lock, leaves one. Returns true if there is no such machine.
bool runtime_dir_remove_empty(const struct runtime_dir *dir, const char *name);

// Caches facts about this host that are slow to determine. They are valid until the host reboots.
// runtime_dir_recall() fills `value`, which has `size` bytes, and returns false if the fact is
// unknown.
bool runtime_dir_recall(const struct runtime_dir *dir, const char *fact, char *value, size_t size);
void runtime_dir_remember(const struct runtime_dir *dir, const char *fact, const char *value);
