#include "vmm/runtime_dir.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/local_socket.h"
#include "base/files/bounded_read.h"
#include "base/files/file_range.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "base/process/fatal_signal.h"
#include "base/retry.h"
#include "base/text/printable.h"
#include "devices/net/user/user_usage.h"
#include "vmm/machine_button.h"
#include "vmm/recorded_process.h"

// A machine under an attacker's control can write what it likes to exit.json.
enum { LIST_LOCK_WAIT_SECONDS = 10, EXIT_SIZE = 4096, EXIT_LIMIT = 256 * 1024 };

// ---- the directory ----

static bool lock_is_held(int fd);

static int runtime_dir_visit_alive(const char *name, bool alive, void *opaque)
{
    return alive;
}

// Whether a machine or ferryd runs with this runtime directory.
static bool runtime_dir_is_in_use(const char *path)
{
    auto_close int fd = open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0)
        return false;
    auto_close int daemon = regular_file_open(fd, RUNTIME_DAEMON_LOCK);
    const struct runtime_dir dir = {.fd = fd};
    return (daemon >= 0 && lock_is_held(daemon)) ||
           runtime_dir_list(&dir, runtime_dir_visit_alive, NULL, NULL) > 0;
}

// logind deletes $XDG_RUNTIME_DIR at the user's logout, so that directory is the second choice. It
// serves while machines run there, and if another user has taken the
// name in /tmp or /tmp is closed to this user.
static int runtime_dir_path_of_user(char *out, size_t size)
{
    char session[PATH_MAX];
    struct stat st;
    const char *xdg = getenv("XDG_RUNTIME_DIR");
    int n = snprintf(out, size, "/tmp/ferry-%u", (unsigned)geteuid());
    if (!xdg || *xdg != '/' || snprintf(session, sizeof(session), "%s/ferry", xdg) >= PATH_MAX)
        return n;
    bool unusable = lstat(out, &st) == 0 ? st.st_uid != geteuid() : access("/tmp", W_OK) != 0;
    return unusable || runtime_dir_is_in_use(session) ? snprintf(out, size, "%s", session) : n;
}

static int runtime_dir_default_path(char *out, size_t size)
{
    const char *environment = getenv("FERRY_RUNTIME_DIR");
    int n;
    if (environment && *environment)
        n = snprintf(out, size, "%s", environment);
    else if (geteuid() == 0)
        n = snprintf(out, size, RUNTIME_DIR_OF_ROOT);
    else
        n = runtime_dir_path_of_user(out, size);
    return n < 0 || (size_t)n >= size ? -ENAMETOOLONG : 0;
}

// The directory must belong to this user, and no other user may write to it. Otherwise another user
// could replace the sockets of a machine. In /tmp, any user can create the directory first.
static int runtime_dir_check_owner(int fd, const char *path, struct error *err)
{
    struct stat st;
    if (fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "cannot access runtime directory '%s'", path);
    if (st.st_uid != geteuid())
        return error_set(err, EPERM,
                         "runtime directory '%s' is owned by user %u. Choose another with "
                         "--runtime-dir or FERRY_RUNTIME_DIR",
                         path, (unsigned)st.st_uid);
    if (st.st_mode & 022)
        return error_set(err, EPERM,
                         "runtime directory '%s' is writable by other users. Set its mode to 0700, "
                         "or choose another with --runtime-dir",
                         path);
    return 0;
}

int runtime_dir_open(struct runtime_dir *dir, const char *path, struct error *err)
{
    char wanted[PATH_MAX];
    int n = path ? snprintf(wanted, sizeof(wanted), "%s", path) : 0;
    if (n < 0 || n >= PATH_MAX || (!path && runtime_dir_default_path(wanted, sizeof(wanted)) != 0))
        return error_set(err, ENAMETOOLONG, "the runtime directory path is too long");
    if (!*wanted)
        return error_set(err, EINVAL, "the runtime directory path is empty");
    if (mkdir(wanted, 0700) != 0 && errno != EEXIST)
        return error_set_errno(err, errno, "cannot create runtime directory '%s'", wanted);
    int fd = open(wanted, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0 && (errno == ELOOP || errno == ENOTDIR))
        return error_set(err, ENOTDIR,
                         "runtime directory '%s' is a symbolic link or not a directory", wanted);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open runtime directory '%s'", wanted);
    int r = runtime_dir_check_owner(fd, wanted, err);
    // The path is absolute, because a machine may change its working directory.
    if (!r && !realpath(wanted, dir->path))
        r = error_set_errno(err, errno, "cannot access runtime directory '%s'", wanted);
    if (r) {
        close(fd);
        return r;
    }
    dir->fd = fd;
    return 0;
}

void runtime_dir_close(struct runtime_dir *dir)
{
    descriptor_close(&dir->fd);
}

// The name is older than the term "run queue". It must stay: machines of versions before and after
// an update share CPUs only if they use the same file.
#define RUN_QUEUE_FILE ".cpu-board"

int runtime_dir_open_run_queue(const struct runtime_dir *dir, struct error *err)
{
    int fd = openat(dir->fd, RUN_QUEUE_FILE, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC,
                    RUNTIME_SHARED_FILE_MODE);
    struct stat st;
    if (fd < 0 && errno == ELOOP)
        return error_set(err, ELOOP,
                         "scheduler state file '%s/" RUN_QUEUE_FILE
                         "' is a symbolic link. Remove it so that ferry can recreate it",
                         dir->path);
    if (fd < 0)
        return error_set_errno(
            err, errno, "cannot open scheduler state file '%s/" RUN_QUEUE_FILE "'", dir->path);
    // Checked here and not by the machine, which may run as another user.
    if (fstat(fd, &st) != 0 || st.st_uid != geteuid()) {
        close(fd);
        return error_set(err, EPERM,
                         "scheduler state file '%s/" RUN_QUEUE_FILE
                         "' is owned by another user. Remove it so that ferry can recreate it",
                         dir->path);
    }
    return fd;
}

// ---- locks ----

static int lock_try(int fd)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    return fcntl(fd, F_OFD_SETLK, &lock) == 0 ? 0 : -errno;
}

// An error counts as locked, because a live machine must not be taken for dead.
static bool lock_is_held(int fd)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    return fcntl(fd, F_OFD_GETLK, &lock) != 0 || lock.l_type != F_UNLCK;
}

// A machine locks its whole file, and leaves out this byte while it is arriving.
enum { ARRIVED_BYTE = 1 };

static bool lock_is_of_receiver(int fd)
{
    struct flock lock = {.l_type = F_WRLCK, .l_start = ARRIVED_BYTE, .l_len = 1};
    return lock_is_held(fd) && fcntl(fd, F_OFD_GETLK, &lock) == 0 && lock.l_type == F_UNLCK;
}

// Locks the list of machines. Returns a descriptor, and closing it unlocks the list. Returns -errno
// on failure. Waits for a while, because processes hold the lock only for moments, unless they were
// stopped.
static int list_lock(const struct runtime_dir *dir, struct error *err)
{
    int fd = openat(dir->fd, ".lock", O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC,
                    RUNTIME_SHARED_FILE_MODE);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open '%s/.lock'", dir->path);
    struct retry retry = retry_begin(LIST_LOCK_WAIT_SECONDS * 1000ull, 2);
    int r;
    while ((r = lock_try(fd)) == -EAGAIN && retry_pause(&retry))
        continue;
    if (!r)
        return fd;
    close(fd);
    return error_set_errno(err, -r, "cannot lock '%s/.lock'%s", dir->path,
                           r == -EAGAIN ? " (held by a ferry process that may be suspended)" : "");
}

// ---- a machine's directory ----

#define START_ERROR "start-error"
#define SET_ASIDE   ".aside" // a file of the run before the previous one, until a start has succeeded

// All files that ferry creates in a machine's directory, and the same with RUNTIME_PREVIOUS. ferry
// removes no other files, and keeps the directory if there are any.
static const char *const machine_files[] = {
    // A start and the exit of the machine's process remove these.
    "control.sock", "console.sock", "lease.sock", "ssh-answer", START_ERROR,
    // A start keeps these as the files of the previous run. The last two belong to a command.
    "exit.json", "console.log", "console.earlier", "log", "stop-request", RUNTIME_COMMAND_RECORD,
    RUNTIME_COMMAND_LOG,
    // A start leaves these in place. The last two are locks.
    "exit.json.new", USER_USAGE_FILE, "restart", "lock"};
enum {
    MACHINE_FILES = sizeof(machine_files) / sizeof(machine_files[0]),
    RUN_FILES_BEGIN = 5,
    RUN_FILES_END = MACHINE_FILES - 4,
    COMMAND_FILES_BEGIN = RUN_FILES_END - 2,
    FILE_NAME_SIZE = 32,
};

static int open_machine_dir(const struct runtime_dir *dir, const char *name)
{
    if (!name_is_valid(name))
        return -ENOENT;
    int fd = openat(dir->fd, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

static const char *runtime_dir_previous_name(int file, char out[FILE_NAME_SIZE])
{
    snprintf(out, FILE_NAME_SIZE, "%s" RUNTIME_PREVIOUS, machine_files[file]);
    return out;
}

static const char *runtime_dir_aside_name(int file, char out[FILE_NAME_SIZE])
{
    snprintf(out, FILE_NAME_SIZE, "%s" SET_ASIDE, machine_files[file]);
    return out;
}

static void runtime_dir_remove_aside(int machine_fd)
{
    char aside[FILE_NAME_SIZE];
    for (int i = RUN_FILES_BEGIN; i < RUN_FILES_END; i++)
        unlinkat(machine_fd, runtime_dir_aside_name(i, aside), 0);
}

static void runtime_dir_remove_files(int machine_fd, int count)
{
    char previous[FILE_NAME_SIZE];
    runtime_dir_remove_aside(machine_fd);
    for (int i = RUN_FILES_BEGIN; count == MACHINE_FILES && i < RUN_FILES_END; i++)
        unlinkat(machine_fd, runtime_dir_previous_name(i, previous), 0);
    for (int i = 0; i < count; i++)
        unlinkat(machine_fd, machine_files[i], 0);
}

// Renames a file. Afterwards `from` no longer exists, and `to` is either that file or missing. So
// the files of two runs never mix.
static void runtime_dir_replace_file(int machine_fd, const char *from, const char *to)
{
    if (renameat(machine_fd, from, machine_fd, to) == 0)
        return;
    unlinkat(machine_fd, from, 0);
    unlinkat(machine_fd, to, 0);
}

// Makes the files before `end` those of the previous run. Returns false if there was no run.
static bool runtime_dir_keep_run(int machine_fd, int end)
{
    char previous[FILE_NAME_SIZE], aside[FILE_NAME_SIZE];
    bool has_run = false;
    for (int i = RUN_FILES_BEGIN; i < end && !has_run; i++)
        has_run = faccessat(machine_fd, machine_files[i], F_OK, AT_SYMLINK_NOFOLLOW) == 0;
    for (int i = RUN_FILES_BEGIN; i < end && has_run; i++) {
        runtime_dir_previous_name(i, previous);
        renameat(machine_fd, previous, machine_fd, runtime_dir_aside_name(i, aside));
        runtime_dir_replace_file(machine_fd, machine_files[i], previous);
    }
    return has_run;
}

// Removes a machine's empty directory, and then its run record. Returns 0, or -1 with errno.
static int runtime_dir_remove_machine(const struct runtime_dir *dir, const char *name)
{
    char record[sizeof(RUNTIME_RUN_RECORD) + NAME_LIMIT];
    if (unlinkat(dir->fd, name, AT_REMOVEDIR) != 0 && errno != ENOENT)
        return -1;
    snprintf(record, sizeof(record), RUNTIME_RUN_RECORD "%.*s", NAME_LIMIT, name);
    unlinkat(dir->fd, record, 0);
    return 0;
}

// Reserves disk space for exit.json. A machine must be able to record its exit while the disk is
// full. Otherwise its process would seem to have died, and it would be started again.
static void set_exit_aside(int machine_fd)
{
    int fd = openat(machine_fd, "exit.json.new",
                    O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (fd < 0)
        return; // writing when the machine stops may still succeed
    (void)!fallocate(fd, 0, 0, EXIT_SIZE);
    close(fd);
}

// Whether the machine has migrated away, and `ferry run` still records its command here.
static bool runtime_dir_follows_command(const struct runtime_dir *dir, const char *name,
                                        int machine_fd)
{
    auto_close int record = regular_file_open(machine_fd, RUNTIME_COMMAND_RECORD);
    if (record < 0 || flock(record, LOCK_SH | LOCK_NB) == 0)
        return false;
    json_auto_t *end = runtime_dir_read_exit(dir, name);
    return strcmp(json_field_text(json_object_get(end, "migration"), "phase"), "completed") == 0;
}

// Claims the name. The caller holds the list's lock.
static int claim_locked(const struct runtime_dir *dir, const char *name,
                        struct runtime_machine *machine, struct error *err)
{
    bool made = mkdirat(dir->fd, name, 0700) == 0;
    if (!made && errno != EEXIST)
        return error_set_errno(err, errno, "cannot create '%s/%s'", dir->path, name);
    int fd = open_machine_dir(dir, name);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot open '%s/%s'", dir->path, name);
    int lock_fd = openat(fd, "lock", O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    int r = lock_fd < 0 ? -errno : lock_try(lock_fd);
    if (r) {
        if (lock_fd >= 0)
            close(lock_fd);
        close(fd);
        if (made) // for example if the disk is full
            runtime_dir_remove_machine(dir, name);
        if (r == -EAGAIN)
            return error_set(err, EEXIST,
                             "a machine named '%s' is already running. Choose another name, or "
                             "stop and remove that machine first",
                             name);
        return error_set_errno(err, -r, "cannot lock '%s/%s/lock'", dir->path, name);
    }
    // The last run may have had a user of its own. This one may be the caller's, without the
    // capability to write to another user's directory.
    (void)!fchown(fd, geteuid(), getegid());
    (void)!fchown(lock_fd, geteuid(), getegid());
    const bool keeps_command = runtime_dir_follows_command(dir, name, fd);
    const int end = keeps_command ? COMMAND_FILES_BEGIN : RUN_FILES_END;
    runtime_dir_remove_files(fd, RUN_FILES_BEGIN);
    unlinkat(fd, "exit.json.new", 0);
    machine->kept_files_end = !made && runtime_dir_keep_run(fd, end) ? end : 0;
    set_exit_aside(fd);
    flock(fd, LOCK_SH | LOCK_NB); // systemd-tmpfiles deletes no old files in a locked directory
    machine->fd = fd;
    machine->lock_fd = lock_fd;
    snprintf(machine->name, sizeof(machine->name), "%s", name);
    return 0;
}

// Generates an unused name for a machine without one.
static int generate_name(const struct runtime_dir *dir, char *name, size_t size)
{
    static const char letters[] = "abcdefghijkmnpqrstuvwxyz23456789"; // 32 distinct ones
    for (int attempt = 0; attempt < 100; attempt++) {
        uint8_t random[6];
        int r = random_bytes(random, sizeof(random));
        if (r)
            return r;
        int used = snprintf(name, size, "vm-");
        for (size_t i = 0; i < sizeof(random); i++)
            name[used++] = letters[random[i] % 32];
        name[used] = 0;
        if (faccessat(dir->fd, name, F_OK, AT_SYMLINK_NOFOLLOW) != 0 && errno == ENOENT)
            return 0;
    }
    return -EEXIST;
}

static int check_socket_path(const struct runtime_dir *dir, const char *name, struct error *err)
{
    size_t length = strlen(dir->path) + 1 + strlen(name) + strlen("/control.sock");
    if (length < LOCAL_SOCKET_PATH_LIMIT)
        return 0;
    return error_set(err, ENAMETOOLONG,
                     "socket path '%s/%s/control.sock' is too long (%zu bytes, maximum: %d). Use a "
                     "shorter runtime directory or machine name",
                     dir->path, name, length, LOCAL_SOCKET_PATH_LIMIT - 1);
}

// Refuses a machine that only looks dead. An honest process exits just after it has freed its lock.
static int runtime_dir_check_hidden(const struct runtime_dir *dir, const char *name,
                                    struct error *err)
{
    enum { END_MS = 5000 };
    pid_t pid;
    auto_close int process = recorded_process_open(dir, name, &pid);
    if (process < 0 || runtime_dir_is_alive(dir, name) == 1 ||
        !recorded_process_outlasts(process, END_MS))
        return 0;
    return error_set(err, EBUSY,
                     "machine '%s' is still running (process %d) but no longer holds its lock "
                     "file. Kill it first: ferry kill %s",
                     name, (int)pid, name);
}

int runtime_machine_claim(const struct runtime_dir *dir, const char *name,
                          struct runtime_machine *machine, struct error *err)
{
    char generated[NAME_LIMIT + 1];
    if (*name && !name_is_valid(name))
        return error_set(err, EINVAL, "invalid machine name '%s': expected " NAME_RULE, name);
    if (runtime_dir_check_hidden(dir, name, err) != 0)
        return -EBUSY;
    int lock = list_lock(dir, err);
    if (lock < 0)
        return lock;
    int r = 0;
    if (!*name) {
        r = generate_name(dir, generated, sizeof(generated));
        if (r)
            error_set_errno(err, -r, "cannot generate a machine name");
        name = generated;
    }
    if (!r)
        r = check_socket_path(dir, name, err);
    if (!r)
        r = claim_locked(dir, name, machine, err);
    if (!r && runtime_dir_path(dir, name, NULL, machine->path) != 0) {
        close(machine->fd);
        close(machine->lock_fd);
        r = error_set(err, ENAMETOOLONG, "path too long for machine '%s'", name);
    }
    close(lock);
    return r;
}

void runtime_machine_set_arriving(const struct runtime_machine *machine, bool is_arriving)
{
    struct flock lock = {
        .l_type = is_arriving ? F_UNLCK : F_WRLCK, .l_start = ARRIVED_BYTE, .l_len = 1};
    // A wrong mark only changes how soon another migration to this name is refused.
    (void)fcntl(machine->lock_fd, F_OFD_SETLK, &lock);
}

int runtime_machine_open(const struct runtime_machine *machine, const char *file, int flags,
                         struct error *err)
{
    int fd = openat(machine->fd, file, flags | O_NOFOLLOW | O_CLOEXEC, 0600);
    return fd >= 0 ? fd : error_set_errno(err, errno, "cannot open '%s/%s'", machine->path, file);
}

int runtime_machine_give(const struct runtime_machine *machine, uid_t user, struct error *err)
{
    int r = fchown(machine->fd, user, user);
    for (int i = 0; i < MACHINE_FILES && r == 0; i++)
        if (fchownat(machine->fd, machine_files[i], user, user, AT_SYMLINK_NOFOLLOW) != 0 &&
            errno != ENOENT)
            r = -1;
    return r ? error_set_errno(err, errno, "cannot change the owner of '%s' to user %u",
                               machine->path, (unsigned)user)
             : 0;
}

char *runtime_machine_path(const struct runtime_machine *machine, const char *file, char *out)
{
    // runtime_machine_claim() has checked that the longest path fits.
    int n = snprintf(out, PATH_MAX, "%s/%s", machine->path, file);
    if (n < 0 || n >= PATH_MAX)
        *out = 0;
    return out;
}

// Replaces the whole contents of the file.
static int overwrite_json(int fd, const json_t *value)
{
    char *text = json_dumps(value, JSON_INDENT(2));
    if (!text)
        return -ENOMEM;
    size_t length = strlen(text);
    text[length++] = '\n'; // replaces the terminating zero
    int r = file_range_write(fd, text, length, 0);
    if (!r && ftruncate(fd, (off_t)length) != 0)
        r = -errno;
    free(text);
    return r;
}

int runtime_machine_write_exit(const struct runtime_machine *machine, const json_t *status,
                               struct error *err)
{
    int fd = runtime_machine_open(machine, "exit.json.new", O_WRONLY | O_CREAT, err);
    if (fd < 0)
        return fd;
    int r = overwrite_json(fd, status);
    if (r) {
        // Without the crash report and the counters, the text fits into the reserved space. The log
        // also has the report, if there was space for it.
        json_auto_t *shorter = json_copy((json_t *)status);
        json_object_del(shorter, "crash_report");
        json_object_del(shorter, "stats");
        r = shorter ? overwrite_json(fd, shorter) : r;
    }
    if (close(fd) != 0 && !r)
        r = -errno;
    if (!r && renameat(machine->fd, "exit.json.new", machine->fd, "exit.json") != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot write '%s/exit.json'", machine->path) : 0;
}

int runtime_machine_withdraw_exit(const struct runtime_machine *machine, struct error *err)
{
    // The file's space is reserved again.
    if ((renameat(machine->fd, "exit.json", machine->fd, "exit.json.new") != 0 &&
         errno != ENOENT) ||
        fsync(machine->fd) != 0)
        return error_set_errno(err, errno, "cannot remove '%s/exit.json'", machine->path);
    return 0;
}

void runtime_machine_release(const struct runtime_dir *dir, struct runtime_machine *machine,
                             bool forget)
{
    if (machine->fd < 0)
        return;
    int lock = forget && dir->fd >= 0 ? list_lock(dir, NULL) : -1;
    // The lock file is removed last, because the name is free from then on. If the runtime
    // directory is closed, an empty directory remains.
    runtime_dir_remove_files(machine->fd, forget ? MACHINE_FILES : RUN_FILES_BEGIN);
    if (lock >= 0) {
        runtime_dir_remove_machine(dir, machine->name);
        close(lock);
    }
    close(machine->fd);
    close(machine->lock_fd);
    machine->fd = machine->lock_fd = -1;
}

void runtime_machine_keep_claim(const struct runtime_machine *machine)
{
    if (machine->kept_files_end)
        runtime_dir_remove_aside(machine->fd);
}

void runtime_machine_undo_claim(const struct runtime_dir *dir, struct runtime_machine *machine)
{
    char previous[FILE_NAME_SIZE], aside[FILE_NAME_SIZE];
    if (machine->fd < 0)
        return;
    for (int i = RUN_FILES_BEGIN; i < machine->kept_files_end; i++) {
        runtime_dir_previous_name(i, previous);
        runtime_dir_replace_file(machine->fd, previous, machine_files[i]);
        renameat(machine->fd, runtime_dir_aside_name(i, aside), machine->fd, previous);
    }
    unlinkat(machine->fd, "exit.json.new", 0);
    runtime_machine_release(dir, machine, !machine->kept_files_end);
}

// ---- access to machines from outside ----

// Returns the descriptor of the lock file, without locking it. Returns -ENOENT if there is no such
// machine.
static int open_lock(const struct runtime_dir *dir, const char *name)
{
    int fd = open_machine_dir(dir, name);
    if (fd < 0)
        return fd == -ENOTDIR || fd == -ELOOP ? -ENOENT : fd;
    int lock_fd = openat(fd, "lock", O_RDWR | O_NOFOLLOW | O_CLOEXEC);
    int r = lock_fd < 0 ? -errno : lock_fd;
    close(fd);
    return r;
}

int runtime_dir_await_receiver(const struct runtime_dir *dir, const char *name, struct error *err)
{
    enum { LIMIT_MS = 10000, POLL_MS = 10 };
    struct retry retry = retry_begin(LIMIT_MS, POLL_MS);
    auto_close int lock_fd = open_lock(dir, name);
    while (lock_fd >= 0 && lock_is_of_receiver(lock_fd)) {
        if (!retry_pause(&retry))
            return error_set(err, EBUSY,
                             "a machine named '%s' is already migrating to this host. Wait for "
                             "that migration to finish, or cancel it on the source",
                             name);
    }
    return 0;
}

// Takes the list's lock, because a start in progress also has an empty directory for a moment.
bool runtime_dir_remove_empty(const struct runtime_dir *dir, const char *name)
{
    int lock = list_lock(dir, NULL);
    if (lock < 0)
        return false;
    // A process that has removed its lock must keep its record, which leads to the process.
    pid_t pid;
    auto_close int process = recorded_process_open(dir, name, &pid);
    auto_close int own_lock = open_lock(dir, name);
    bool gone = process >= 0 ? own_lock == -ENOENT : runtime_dir_remove_machine(dir, name) == 0;
    close(lock);
    return gone;
}

int runtime_dir_is_alive(const struct runtime_dir *dir, const char *name)
{
    auto_close int lock_fd = open_lock(dir, name);
    if (lock_fd == -ENOENT) {
        int fd = open_machine_dir(dir, name);
        if (fd < 0)
            return fd == -ENOTDIR || fd == -ELOOP ? -ENOENT : fd;
        close(fd);
        if (runtime_dir_remove_empty(dir, name))
            return -ENOENT;
        // The directory is not empty. Open the lock again, because a start may have created it just
        // now.
        lock_fd = open_lock(dir, name);
        if (lock_fd == -ENOENT)
            return 0;
    }
    if (lock_fd < 0)
        return lock_fd;
    return lock_is_held(lock_fd);
}

bool runtime_dir_may_run(const struct runtime_dir *dir, const char *name)
{
    const int alive = runtime_dir_is_alive(dir, name);
    return alive != 0 && alive != -ENOENT;
}

static int is_candidate(const struct dirent *entry)
{
    return name_is_valid(entry->d_name);
}

int runtime_dir_list(const struct runtime_dir *dir,
                     int (*visit)(const char *name, bool alive, void *opaque), void *opaque,
                     struct error *err)
{
    struct dirent **entries;
    int count = scandirat(dir->fd, ".", &entries, is_candidate, alphasort), r = 0;
    if (count < 0)
        return error_set_errno(err, errno, "cannot read '%s'", dir->path);
    for (int i = 0; i < count; i++) {
        int alive = r ? -ENOENT : runtime_dir_is_alive(dir, entries[i]->d_name);
        if (alive != -ENOENT) // otherwise it is no machine, or was removed in the meantime
            r = visit(entries[i]->d_name, alive != 0, opaque);
        free(entries[i]);
    }
    free(entries);
    return r;
}

int runtime_dir_path(const struct runtime_dir *dir, const char *name, const char *file, char *out)
{
    int n =
        snprintf(out, PATH_MAX, "%s/%s%s%s", dir->path, name, file ? "/" : "", file ? file : "");
    return n < 0 || n >= PATH_MAX ? -ENAMETOOLONG : 0;
}

int runtime_dir_open_exit(const struct runtime_dir *dir, const char *name)
{
    auto_close int machine = open_machine_dir(dir, name);
    return machine < 0 ? machine : regular_file_open(machine, "exit.json.new");
}

json_t *runtime_dir_read_open_exit(int fd)
{
    char *text = NULL;
    size_t length = 0;
    if (fd >= 0)
        bounded_read(fd, EXIT_LIMIT, &text, &length);
    json_t *status = text ? json_loadb(text, length, 0, NULL) : NULL;
    free(text);
    if (json_is_object(status))
        return status;
    json_decref(status);
    return NULL;
}

json_t *runtime_dir_read_json(const struct runtime_dir *dir, const char *name, const char *file)
{
    auto_close int machine = open_machine_dir(dir, name);
    auto_close int fd = machine < 0 ? machine : regular_file_open(machine, file);
    return runtime_dir_read_open_exit(fd);
}

void runtime_dir_note_start_error(const struct runtime_dir *dir, const char *name,
                                  const char *message)
{
    if (!name_is_valid(name) || runtime_dir_is_alive(dir, name) == 1)
        return;
    // Others remove empty directories.
    __attribute__((unused)) auto_close int lock = list_lock(dir, NULL);
    mkdirat(dir->fd, name, 0700);
    auto_close int machine = open_machine_dir(dir, name);
    if (machine < 0)
        return;
    unlinkat(machine, START_ERROR, 0);
    auto_close int fd = openat(machine, START_ERROR, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd >= 0)
        (void)!write(fd, message, strlen(message));
}

bool runtime_dir_read_start_error(const struct runtime_dir *dir, const char *name, char *out,
                                  size_t size)
{
    auto_close int machine = open_machine_dir(dir, name);
    auto_close int fd = machine < 0 ? -1 : regular_file_open(machine, START_ERROR);
    const ssize_t length = fd < 0 ? 0 : read(fd, out, size - 1);
    if (length <= 0)
        return false;
    out[length] = 0;
    printable_make(out, (size_t)length, false); // the machine's process can write here
    return true;
}

json_t *runtime_dir_read_exit(const struct runtime_dir *dir, const char *name)
{
    return runtime_dir_read_json(dir, name, "exit.json");
}

void runtime_dir_note_stop_request(const struct runtime_dir *dir, const char *name)
{
    auto_close int machine = open_machine_dir(dir, name);
    if (machine < 0)
        return;
    // The machine can write to its directory, so no file that exists is opened.
    int fd = openat(machine, "stop-request", O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd >= 0)
        close(fd);
    else
        utimensat(machine, "stop-request", NULL, AT_SYMLINK_NOFOLLOW);
}

bool runtime_dir_has_stopped_on_request(const struct runtime_dir *dir, const char *name)
{
    struct stat request, end;
    auto_close int machine = open_machine_dir(dir, name);
    return machine >= 0 && fstatat(machine, "stop-request", &request, AT_SYMLINK_NOFOLLOW) == 0 &&
           fstatat(machine, "exit.json", &end, AT_SYMLINK_NOFOLLOW) == 0 &&
           difftime(end.st_mtime, request.st_mtime) <= BUTTON_EXPIRY_SECONDS;
}

bool runtime_dir_has_stop_request(const struct runtime_dir *dir, const char *name)
{
    auto_close int machine = open_machine_dir(dir, name);
    return faccessat(machine, "stop-request", F_OK, AT_SYMLINK_NOFOLLOW) == 0;
}

// Returns whether the log exists. `request` is the name of the same run's stop request.
static bool runtime_dir_find_death(const struct runtime_dir *dir, const char *name, const char *log,
                                   const char *request, char *out)
{
    char end[8192];
    const char *word = NULL;
    auto_close int fd = open_machine_dir(dir, name);
    auto_close int log_fd = fd < 0 ? -1 : regular_file_open(fd, log);
    off_t length = log_fd < 0 ? 0 : lseek(log_fd, 0, SEEK_END);
    off_t from = length > (off_t)sizeof(end) - 1 ? length - (off_t)sizeof(end) + 1 : 0;
    ssize_t n = log_fd < 0 ? 0 : pread(log_fd, end, sizeof(end) - 1, from);
    end[n > 0 ? n : 0] = 0;
    for (char *found = end; (found = strstr(found, FATAL_SIGNAL_PREFIX)); word = found)
        found += strlen(FATAL_SIGNAL_PREFIX);
    if (word)
        snprintf(out, RUNTIME_DEATH_SIZE, "died: %.*s", (int)strcspn(word, "\n"), word);
    else if (faccessat(fd, request, F_OK, AT_SYMLINK_NOFOLLOW) == 0)
        snprintf(out, RUNTIME_DEATH_SIZE,
                 "died after it was asked to stop, so ferry probably killed it. To rule out an OOM "
                 "kill, run: dmesg");
    else
        snprintf(out, RUNTIME_DEATH_SIZE,
                 "died unexpectedly. It may have been killed, or the host may have crashed. To "
                 "check for an OOM kill, run: dmesg");
    return log_fd >= 0;
}

void runtime_dir_read_death(const struct runtime_dir *dir, const char *name, char *out)
{
    runtime_dir_find_death(dir, name, "log", "stop-request", out);
}

json_t *runtime_dir_read_previous_end(const struct runtime_dir *dir, const char *name)
{
    char death[RUNTIME_DEATH_SIZE];
    json_t *end = runtime_dir_read_json(dir, name, "exit.json" RUNTIME_PREVIOUS);
    if (end || !runtime_dir_find_death(dir, name, "log" RUNTIME_PREVIOUS,
                                       "stop-request" RUNTIME_PREVIOUS, death))
        return end;
    return json_pack("{s:s, s:o*}", "reason", "died", "death", json_string(death));
}

int runtime_dir_rename(const struct runtime_dir *dir, const char *from, const char *to,
                       struct error *err)
{
    auto_close int lock = list_lock(dir, err);
    if (lock < 0)
        return lock;
    auto_close int fd = openat(dir->fd, from, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    auto_close int lock_fd = open_lock(dir, from);
    if (lock_fd >= 0 && lock_is_held(lock_fd))
        return error_set(err, EBUSY, "another command is starting or removing '%s'", from);
    const int code = renameat(dir->fd, from, dir->fd, to) == 0 ? 0 : errno;
    if (code == ENOTEMPTY || code == EEXIST)
        runtime_dir_remove_files(fd, MACHINE_FILES);
    else if (code && code != ENOENT)
        return error_set_errno(err, code, "cannot rename '%s/%s'", dir->path, from);
    runtime_dir_remove_machine(dir, from);
    return 0;
}

int runtime_dir_remove(const struct runtime_dir *dir, const char *name, struct error *err)
{
    if (runtime_dir_check_hidden(dir, name, err) != 0)
        return -EBUSY;
    int lock = list_lock(dir, err);
    if (lock < 0)
        return lock;
    int r = 0, fd = open_machine_dir(dir, name), lock_fd = open_lock(dir, name);
    if (fd < 0 || (lock_fd < 0 && lock_fd != -ENOENT))
        r = error_set(err, ENOENT, "machine '%s' not found", name);
    else if (lock_fd >= 0 && lock_is_held(lock_fd))
        r = error_set(err, EBUSY, "'%s' is running. Stop it first: ferry stop %s", name, name);
    if (!r) {
        runtime_dir_remove_files(fd, MACHINE_FILES);
        if (runtime_dir_remove_machine(dir, name) != 0)
            r = error_set_errno(err, errno, "cannot remove '%s/%s'", dir->path, name);
    }
    if (lock_fd >= 0)
        close(lock_fd);
    if (fd >= 0)
        close(fd);
    close(lock);
    return r;
}
