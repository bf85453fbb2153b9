#include "host/networks/network_watcher.h"

#include <fcntl.h>
#include <linux/netfilter/nfnetlink.h>
#include <linux/netlink.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/data_dir.h"
#include "base/process/systemd_scope.h"
#include "base/sandbox/helper_process.h"
#include "host/networks/netlink.h"
#include "host/networks/network_dns.h"
#include "host/networks/network_forwarding.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_rules.h"
#include "host/networks/network_state.h"

#define WATCHER_LOCK "networks/.watcher"

enum {
    LOCK_FD = HELPER_FIRST_FD,
    IDENTITY_SIZE = 96,
    RETRY_MS = 2000,      // while a repair is unfinished
    RELAY_END_MS = 100,   // the kernel reports a closed file before it releases locks and ports
    PAUSE_FACTOR = 3,     // a host whose rules change all the time spends a quarter of a CPU here
    PAUSE_LIMIT_MS = 500, // which delays the next repair by this much at most
};

static int watcher_spawn(int lock, int *socket, struct error *err);

static int watcher_open_lock(int flags)
{
    char path[PATH_MAX];
    return data_dir_path(WATCHER_LOCK, path, NULL) ? -1 : open(path, flags | O_CLOEXEC, 0600);
}

static void watcher_dismiss(void)
{
    char path[PATH_MAX];
    if (data_dir_path(WATCHER_LOCK, path, NULL) == 0)
        unlink(path);
}

static bool watcher_is_dismissed(void)
{
    struct stat lock;
    return fstat(LOCK_FD, &lock) == 0 && lock.st_nlink == 0;
}

// ---- repairs ----

struct watcher_round {
    bool (*restore)(const struct network *network, const char *directory);
    int files; // watches each network's DHCP server; -1: doesn't
    unsigned networks_up;
    bool is_unfinished;
};

static int watcher_repair_network(const struct network *network, const char *directory,
                                  void *opaque)
{
    struct watcher_round *round = opaque;
    if (!network_was_brought_up(network, directory))
        return 0;
    round->networks_up++;
    round->is_unfinished |= !round->restore(network, directory);
    if (round->files >= 0 && network->dhcp)
        round->is_unfinished |= !network_dns_watch(directory, round->files);
    return 0;
}

// Returns whether all is done, so that only an event can bring new work. What protects comes first,
// because a foreign firewall may take seconds to answer.
static bool watcher_repair(int files)
{
    struct watcher_round rules = {.restore = network_restore_rules, .files = -1};
    struct watcher_round access = {.restore = network_restore_access, .files = files};
    if (network_visit(watcher_repair_network, &rules) != 0)
        return false;
    // This turns forwarding off if no rules could be restored.
    const int r = network_forwarding_apply(&(struct error){0});
    network_visit(watcher_repair_network, &access);
    if (r || rules.is_unfinished)
        return false;
    network_rules_remove_revived();
    if (!rules.networks_up)
        watcher_dismiss();
    return !access.is_unfinished;
}

// ---- the process ----

// Reports that a ferry-ports has closed its lock file, and that the watcher's own file is deleted.
static int watcher_watch_files(void)
{
    char directory[PATH_MAX];
    const int files = inotify_init1(IN_CLOEXEC | IN_NONBLOCK);
    if (files < 0)
        return -1;
    if (data_dir_path("networks", directory, NULL) == 0 &&
        inotify_add_watch(files, directory, IN_CLOSE_WRITE | IN_DELETE) >= 0)
        return files;
    close(files);
    return -1;
}

// Returns a socket that closes when the new process exits, or -1.
static int watcher_start_standby(void)
{
    char path[32];
    int socket = -1;
    snprintf(path, sizeof(path), "/proc/self/fd/%d", LOCK_FD);
    auto_close int lock = open(path, O_RDWR | O_CLOEXEC); // a dup() would share the lock
    if (lock >= 0)
        watcher_spawn(lock, &socket, &(struct error){0});
    return socket;
}

// Where a descriptor is missing, as when the host has used up its inotify instances, the watcher
// polls instead.
static void watcher_work(void)
{
    const int rules = netlink_subscribe(NETLINK_NETFILTER, NFNLGRP_NFTABLES);
    const int files = watcher_watch_files();
    int standby = -1;
    char events[4096];
    while (!watcher_is_dismissed()) {
        if (standby < 0)
            standby = watcher_start_standby();
        const int lock = network_lock(true, &(struct error){0});
        const uint64_t begin = clock_monotonic_ns();
        netlink_discard_events(rules);
        const bool is_repaired = lock >= 0 && !watcher_is_dismissed() && watcher_repair(files);
        const bool is_done = is_repaired && rules >= 0 && files >= 0 && standby >= 0;
        cleanup_close(&lock);
        const uint64_t pause = (clock_monotonic_ns() - begin) * PAUSE_FACTOR;
        clock_sleep_ns(MIN(pause, PAUSE_LIMIT_MS * NSEC_PER_MSEC));
        struct pollfd fds[] = {{.fd = rules, .events = POLLIN},
                               {.fd = files, .events = POLLIN},
                               {.fd = standby, .events = POLLIN}};
        poll(fds, 3, is_done ? -1 : RETRY_MS);
        if (fds[1].revents && read(files, events, sizeof(events)) > 0 && !watcher_is_dismissed())
            clock_sleep_ns(RELAY_END_MS * NSEC_PER_MSEC);
        if (fds[2].revents)
            descriptor_close(&standby);
    }
}

// The argument is the data directory.
static int watcher_run(void *arguments, struct error *err)
{
    struct flock whole = {.l_type = F_WRLCK};
    signal(SIGTERM, SIG_DFL); // no machine's exit would stop it when the host shuts down
    helper_leave_directory(NULL);
    setenv("FERRY_DATA_DIR", arguments, 1);
    // The programs that the watcher starts must not keep these two.
    fcntl(LOCK_FD, F_SETFD, FD_CLOEXEC);
    fcntl(HELPER_SOCKET, F_SETFD, FD_CLOEXEC);
    // It serves all machines, so it must not exit with the scope of the first.
    systemd_scope_adopt("firewall", "watcher", getpid());
    if (fcntl(LOCK_FD, F_OFD_SETLKW, &whole) != 0)
        return error_set_errno(err, errno, "cannot lock " WATCHER_LOCK);
    watcher_work();
    return 0;
}

HELPER_KIND(watcher_helper, .name = "ferry-firewall", .variables = "PATH FERRY_LOGOUT_CHECK",
            .calls = CALLS_PROGRAMS, .capabilities = HELPER_ALL_CAPABILITIES, .run = watcher_run);

// ---- for those who start it ----

// The text of the lock file. A watcher in another network namespace sees other rules.
static void watcher_write_identity(char out[IDENTITY_SIZE])
{
    struct stat net = {0};
    stat("/proc/self/ns/net", &net);
    snprintf(out, IDENTITY_SIZE, "%s %ju\n", FERRY_VERSION, (uintmax_t)net.st_ino);
}

static int watcher_spawn(int lock, int *socket, struct error *err)
{
    char relative[PATH_MAX], directory[PATH_MAX];
    int r = data_dir_path("", relative, err);
    if (r)
        return r;
    if (!realpath(relative, directory))
        return error_set_errno(err, errno, "cannot resolve '%s'", relative);
    const struct helper_request request = {.kind = &watcher_helper,
                                           .arguments = directory,
                                           .size = strlen(directory),
                                           .fds = {lock},
                                           .fd_count = 1};
    return helper_start(&request, socket, err);
}

bool network_watcher_is_running(void)
{
    char own[IDENTITY_SIZE], found[IDENTITY_SIZE] = "";
    struct flock whole = {.l_type = F_WRLCK};
    auto_close int lock = watcher_open_lock(O_RDONLY);
    if (lock < 0 || read(lock, found, sizeof(found) - 1) < 0)
        return false;
    watcher_write_identity(own);
    return strcmp(own, found) == 0 && fcntl(lock, F_OFD_GETLK, &whole) == 0 &&
           whole.l_type != F_UNLCK;
}

int network_watcher_start(struct error *err)
{
    char identity[IDENTITY_SIZE];
    struct flock whole = {.l_type = F_WRLCK};
    if (network_watcher_is_running())
        return 0;
    watcher_dismiss();
    auto_close int lock = watcher_open_lock(O_RDWR | O_CREAT | O_EXCL), socket = -1;
    if (lock < 0 || fcntl(lock, F_OFD_SETLK, &whole) != 0)
        return error_set_errno(err, errno, "cannot lock '" WATCHER_LOCK "' in the data directory");
    // On a full disk, the helper works all the same, and the next caller replaces it.
    watcher_write_identity(identity);
    (void)!write(lock, identity, strlen(identity));
    return watcher_spawn(lock, &socket, err);
}
