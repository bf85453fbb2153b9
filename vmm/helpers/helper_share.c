// The helper of a shared folder: it prepares the folder, starts virtiofsd there, and reports why
// virtiofsd exited.
//
// virtiofsd gets a mount namespace in which the folder has a fixed place, and is read-only if the
// guest must not write. virtiofsd then makes the folder its root directory, so symbolic links
// cannot lead out of it.
//
// As root, virtiofsd acts as the users of the guest. For any other user there is a user namespace,
// in which virtiofsd has root's capabilities, but only this user exists. So it can do nothing that
// the user could not do. The user has the ID there that a distribution gives to its first user, so
// the folder's files belong to whoever logs in to the guest.
#include <errno.h>
#include <fcntl.h>
#include <linux/audit.h>
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/mount.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/control/descriptor_message.h"
#include "base/files/confined_path.h"
#include "base/process/memory_limit.h"
#include "base/process/process_spawn.h"
#include "base/sandbox/helper_process.h"
#include "base/sandbox/sandbox_namespaces.h"
#include "devices/virtio/fs_server.h"
#include "vmm/helpers/helper.h"

// From <sys/mount.h>, which older C libraries cannot include together with <linux/mount.h>.
int mount(const char *source, const char *target, const char *type, unsigned long flags,
          const void *data);

// Every host has /tmp. In virtiofsd's namespace it is an empty file system.
#define PLACE  "/tmp"
#define FOLDER PLACE "/folder"
#define SOCKET PLACE "/socket"
// Requests that virtiofsd handles at the same time, so that small ones overtake large ones.
#define THREADS "--thread-pool-size=4"

// A guest must not make device files: programs of the host could open them.
#define NO_DEVICES "-mknod"

enum { START_MS = 10000, ARGUMENTS = 12 };

// There are two programs with the same purpose and different options.
static const char *const standalone_arguments[ARGUMENTS] = {
    "--shared-dir=" FOLDER, "--announce-submounts",  "--log-level=warn",
    "--rlimit-nofile=0",    "--modcaps=" NO_DEVICES, THREADS};
static const char *const qemu_arguments[ARGUMENTS] = {"-f",
                                                      "-o",
                                                      "source=" FOLDER,
                                                      "-o",
                                                      "announce_submounts",
                                                      "-o",
                                                      "log_level=warn",
                                                      "-o",
                                                      "modcaps=" NO_DEVICES,
                                                      "--rlimit-nofile=0",
                                                      THREADS};

static const struct server {
    const char *path;
    const char *const *arguments;
} servers[] = {
    {"/usr/libexec/virtiofsd", standalone_arguments}, // Debian 13, Ubuntu 24.04, Fedora
    {"/usr/lib/virtiofsd", standalone_arguments},     // Arch
    {"/usr/lib/qemu/virtiofsd", qemu_arguments},      // Debian 12, Ubuntu 22.04
};

struct share {
    unsigned server; // in servers[]
    bool read_only;
};

// ---- virtiofsd's surroundings ----

// Keeps all capabilities of the user namespace when virtiofsd is executed.
static int keep_capabilities(void)
{
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct data[2];
    if (syscall(SYS_capget, &header, data) < 0)
        return -errno;
    for (int i = 0; i < 2; i++)
        data[i].inheritable = data[i].permitted;
    if (syscall(SYS_capset, &header, data) < 0)
        return -errno;
    for (int i = 0; i <= CAP_LAST_CAP; i++)
        if (data[i / 32].permitted >> i % 32 & 1 &&
            prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, i, 0, 0) < 0)
            return -errno;
    return 0;
}

// virtiofsd gives up its supplementary groups and exits if it can't. A user namespace of an
// ordinary user doesn't allow that, so the call does nothing here. The groups are the user's own.
static int ignore_setgroups(void)
{
    static const struct sock_filter code[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, arch)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, AUDIT_ARCH_X86_64, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_setgroups, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    const struct sock_fprog program = {sizeof(code) / sizeof(code[0]), (struct sock_filter *)code};
    return prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) < 0 ? -errno : 0;
}

static int become_root_of_namespace(struct error *err)
{
    int r = sandbox_enter_user_namespace(HELPER_SHARE_USER, err);
    if (r)
        return error_prefix(err, "cannot create a user namespace for virtiofsd");
    r = keep_capabilities();
    if (!r)
        r = ignore_setgroups();
    if (r)
        error_set_errno(err, -r, "virtiofsd requires a user namespace with capabilities");
    return r;
}

// Mounts the current directory at FOLDER, in a mount namespace of its own. Entering the namespace
// changes the current directory to its copy there, but not open descriptors.
static int mount_folder(bool read_only)
{
    const struct mount_attr apart = {.propagation = MS_PRIVATE};
    const struct mount_attr attributes = {.attr_set = MOUNT_ATTR_NODEV |
                                                      (read_only ? MOUNT_ATTR_RDONLY : 0)};
    const unsigned clone = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | AT_RECURSIVE;
    if (unshare(CLONE_NEWNS) < 0 ||
        syscall(SYS_mount_setattr, AT_FDCWD, "/", AT_RECURSIVE, &apart, sizeof(apart)) < 0)
        return -errno;
    int tree = (int)syscall(SYS_open_tree, AT_FDCWD, ".", clone);
    if (tree < 0 ||
        syscall(SYS_mount_setattr, tree, "", AT_EMPTY_PATH | AT_RECURSIVE, &attributes,
                sizeof(attributes)) < 0 ||
        mount("ferry", PLACE, "tmpfs", MS_NOSUID | MS_NODEV | MS_NOEXEC,
              "mode=700,size=64k,nr_inodes=16") < 0 ||
        mkdir(FOLDER, 0700) < 0 ||
        syscall(SYS_move_mount, tree, "", AT_FDCWD, FOLDER, MOVE_MOUNT_F_EMPTY_PATH) < 0 ||
        chdir("/") < 0)
        return -errno;
    close(tree);
    return 0;
}

// virtiofsd accepts one connection. This one is there before virtiofsd starts, at a place that no
// other process sees.
static int make_connection(int *listener, int *connection)
{
    const struct sockaddr_un address = {.sun_family = AF_UNIX, .sun_path = SOCKET};
    *listener = socket(AF_UNIX, SOCK_STREAM, 0);
    *connection = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (*listener < 0 || *connection < 0 ||
        bind(*listener, (const struct sockaddr *)&address, sizeof(address)) < 0 ||
        listen(*listener, 1) < 0 ||
        connect(*connection, (const struct sockaddr *)&address, sizeof(address)) < 0)
        return -errno;
    return 0;
}

static int helper_share_prepare(const struct share *share, int *listener, int *connection,
                                struct error *err)
{
    if (fchdir(HELPER_FIRST_FD) < 0)
        return error_set_errno(err, errno, "cannot open the directory");
    close(HELPER_FIRST_FD);
    int r = geteuid() ? become_root_of_namespace(err) : 0;
    if (r)
        return r;
    r = mount_folder(share->read_only);
    if (r)
        return error_set_errno(err, -r, "cannot mount the directory for virtiofsd");
    r = make_connection(listener, connection);
    return r ? error_set_errno(err, -r, "cannot connect to virtiofsd") : 0;
}

// ---- virtiofsd ----

static pid_t helper_share_spawn(const struct server *server, int listener, int errors)
{
    const char *arguments[ARGUMENTS + 3] = {"virtiofsd", "--fd=3"};
    for (int i = 0; i < ARGUMENTS && server->arguments[i]; i++)
        arguments[2 + i] = server->arguments[i];
    // Each file that the guest knows is open in virtiofsd.
    struct rlimit files;
    if (getrlimit(RLIMIT_NOFILE, &files) == 0) {
        files.rlim_cur = files.rlim_max;
        setrlimit(RLIMIT_NOFILE, &files);
    }
    return process_spawn(&(struct process_spawn){.program = server->path,
                                                 .arguments = arguments,
                                                 .environment = (const char *const *)environ,
                                                 .fds = {-1, -1, errors, listener},
                                                 .fd_count = 4,
                                                 .death_signal = SIGKILL,
                                                 .blocks_stop_signals = true,
                                                 .memory_limit = MEMORY_LIMIT_USUAL});
}

// Keeps the last line that virtiofsd writes, until it exits. Returns false if the machine stops
// first.
static bool read_last_line(int control, int errors, char *line, size_t size)
{
    char text[512];
    size_t length = 0;
    struct pollfd fds[] = {{.fd = control, .events = POLLRDHUP}, {.fd = errors, .events = POLLIN}};
    *line = 0;
    for (;;) {
        if (poll(fds, 2, -1) < 0 && errno != EINTR)
            return false;
        if (fds[0].revents)
            return false;
        ssize_t n = read(errors, text, sizeof(text));
        if (n == 0 || (n < 0 && errno != EAGAIN && errno != EINTR))
            return true;
        for (ssize_t i = 0; i < n; i++) {
            if (text[i] == '\n')
                length = 0;
            else if (length < size - 1) {
                line[length++] = text[i];
                line[length] = 0;
            }
        }
    }
}

static void report_end(int control, int status, const char *last_line)
{
    char text[FS_SERVER_REASON];
    if (WIFSIGNALED(status))
        snprintf(text, sizeof(text), "virtiofsd was killed by signal %d", WTERMSIG(status));
    else
        snprintf(text, sizeof(text),
                 "virtiofsd exited (use `ferry restart` to restore the share)%s%s",
                 *last_line ? ": " : "", last_line);
    helper_send(control, text, strlen(text), -1);
}

static int helper_share_serve(void *arguments, struct error *err)
{
    const struct share *share = arguments;
    const int control = HELPER_SOCKET;
    char last_line[FS_SERVER_REASON - 70]; // report_end() writes more before it
    int listener = -1, connection = -1, errors[2], status = 0;
    int r = helper_share_prepare(share, &listener, &connection, err);
    if (r)
        return r;
    helper_leave_directory(NULL);
    if (pipe2(errors, O_CLOEXEC | O_NONBLOCK) < 0)
        return error_set_errno(err, errno, "cannot start virtiofsd");
    pid_t child = helper_share_spawn(&servers[share->server], listener, errors[1]);
    if (child < 0)
        return error_set_errno(err, -child, "cannot start virtiofsd");
    close(listener);
    close(errors[1]);
    helper_send(control, "c", 1, connection);
    close(connection);
    bool exited = read_last_line(control, errors[0], last_line, sizeof(last_line));
    // virtiofsd buffers nothing. The work is done by its child, which is in its process group.
    if (!exited) {
        kill(child, SIGKILL);
        kill(-child, SIGKILL);
    }
    waitpid(child, &status, 0);
    if (exited)
        report_end(control, status, last_line);
    return 0;
}

HELPER_KIND(share_helper, .name = "ferry-share", .calls = CALLS_PROGRAMS,
            .capabilities = HELPER_ALL_CAPABILITIES, .run = helper_share_serve);

// ---- the machine's side ----

static const struct server *find_server(void)
{
    for (size_t i = 0; i < sizeof(servers) / sizeof(servers[0]); i++)
        if (access(servers[i].path, X_OK) == 0)
            return &servers[i];
    return NULL;
}

int helper_share_check(struct error *err)
{
    return find_server() ? 0
                         : error_set(err, ENOENT,
                                     "shared folders require virtiofsd, which isn't installed "
                                     "(Debian 13: apt-get install virtiofsd; Debian 12: apt-get "
                                     "install --no-install-recommends qemu-system-common)");
}

// Receives the helper's first message: the connection, or the reason why there is none.
static int receive_connection(int socket, int *connection, struct error *err)
{
    char text[sizeof(err->message)];
    struct pollfd there = {.fd = socket, .events = POLLIN};
    if (poll(&there, 1, START_MS) <= 0)
        return error_set(err, ETIMEDOUT, "timed out waiting for virtiofsd to start");
    ssize_t n =
        descriptor_message_receive(socket, text, sizeof(text) - 1, connection, MSG_DONTWAIT);
    if (*connection >= 0)
        return 0;
    text[n > 0 ? n : 0] = 0;
    return error_set(err, EIO, "%s", n > 0 ? text : "the helper process exited");
}

int helper_share_start(const char *path, bool read_only, int *connection, int *socket,
                       struct error *err)
{
    const struct server *server = find_server();
    if (!server)
        return helper_share_check(err);
    int folder = path_open(path, O_PATH | O_DIRECTORY | O_CLOEXEC, 0);
    if (folder < 0)
        return error_set_errno(err, errno, "cannot share '%s'", path);
    const struct share share = {.server = (unsigned)(server - servers), .read_only = read_only};
    const struct helper_request request = {.kind = &share_helper,
                                           .arguments = &share,
                                           .size = sizeof(share),
                                           .fds = {folder},
                                           .fd_count = 1};
    int r = helper_start(&request, socket, err);
    close(folder);
    if (r)
        return r;
    r = receive_connection(*socket, connection, err);
    if (r) {
        close(*socket);
        *socket = -1;
    }
    return r;
}
