#include "host/networks/macvtap.h"

#include <fcntl.h>
#include <linux/mount.h>
#include <net/if_arp.h>
#include <sched.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>

#include "base/cleanup.h"
#include "base/retry.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"

#define MACVTAP_NAME "macvtap0"
enum { BUSY_MS = 5000, BUSY_PAUSE_MS = 20 };

int macvtap_check(const char *interface, struct error *err)
{
    auto_host_links struct host_links host;
    int r = host_links_read(&host, err);
    if (r)
        return r;
    const struct host_link *link = host_links_find(&host, interface);
    const struct host_link *master = link ? host_links_find_index(&host, link->master) : NULL;
    if (!link)
        return error_set(err, ENODEV,
                         "macvtap: interface '%s' not found. To list interfaces, run: ip link",
                         interface);
    if (network_check_right(NULL))
        return error_set(
            err, EPERM,
            "macvtap requires root. Use sudo, or --net user for unprivileged networking");
    if (master && strcmp(master->kind, "vrf") != 0)
        return error_set(err, EBUSY, "macvtap: '%s' is a member of '%s'. Use macvtap=%s instead",
                         interface, master->name, master->name);
    if (!link->is_up)
        return error_set(err, ENETDOWN,
                         "macvtap: '%s' is down. To bring it up, run: ip link set %s up", interface,
                         interface);
    return 0;
}

// Returns the root of a new mount that only this descriptor leads to, or -1 with errno.
static int macvtap_mount(const char *type)
{
    auto_close int context = (int)syscall(SYS_fsopen, type, FSOPEN_CLOEXEC);
    if (context < 0 || syscall(SYS_fsconfig, context, FSCONFIG_CMD_CREATE, NULL, NULL, 0) != 0)
        return -1;
    return (int)syscall(SYS_fsmount, context, FSMOUNT_CLOEXEC, 0);
}

// The names in /dev are ambiguous, because each namespace numbers its own interfaces. So this asks
// the namespace's sysfs for the device's number, and makes a private node. Returns its directory.
static int macvtap_make_node(struct error *err)
{
    char path[64], text[32] = "";
    unsigned major, minor;
    snprintf(path, sizeof(path), "class/macvtap/tap%u/dev", if_nametoindex(MACVTAP_NAME));
    auto_close int sysfs = macvtap_mount("sysfs");
    auto_close int file = sysfs < 0 ? -1 : openat(sysfs, path, O_RDONLY | O_CLOEXEC);
    if (file < 0 || read(file, text, sizeof(text) - 1) < 0)
        return error_set_errno(err, errno, "cannot read /sys/%s", path);
    if (sscanf(text, "%u:%u", &major, &minor) != 2)
        return error_set(err, EIO, "no device number in /sys/%s", path);
    const int directory = macvtap_mount("tmpfs");
    if (directory >= 0 && mknodat(directory, "tap", S_IFCHR | 0600, makedev(major, minor)) == 0)
        return directory;
    const int r = error_set_errno(err, errno, "cannot create the device node");
    cleanup_close(&directory);
    return r;
}

// Runs within the macvtap's namespace. Each descriptor keeps the namespace of its opener alive.
static int macvtap_open_queues(unsigned queues, int *fds, struct error *err)
{
    // Without an IPv6 address, the interface sends nothing in the guest's name. The guest's own
    // multicast addresses are unknown here.
    int r = RUN_IP(err, "link", "set", MACVTAP_NAME, "allmulticast", "on");
    RUN_IP(NULL, "link", "set", MACVTAP_NAME, "addrgenmode", "none"); // fails without IPv6
    if (!r)
        r = RUN_IP(err, "link", "set", MACVTAP_NAME, "up");
    auto_close int directory = r ? r : macvtap_make_node(err);
    if (directory < 0)
        return directory;
    for (unsigned i = 0; i < queues; i++) {
        fds[i] = openat(directory, "tap", O_RDWR | O_NONBLOCK | O_CLOEXEC);
        if (fds[i] >= 0)
            continue;
        r = error_set_errno(err, errno, "cannot open the device");
        while (i-- > 0)
            descriptor_close(&fds[i]);
        break;
    }
    return r;
}

// Only the calling thread changes its namespace, and only for a moment.
static int macvtap_make(const char *interface, int host, unsigned queues, int *fds,
                        struct error *err)
{
    char path[64];
    if (unshare(CLONE_NEWNET) != 0)
        return error_set_errno(err, errno, "cannot create a network namespace");
    auto_close int own = open("/proc/thread-self/ns/net", O_RDONLY | O_CLOEXEC);
    if (own < 0 || setns(host, CLONE_NEWNET) != 0)
        return error_set_errno(err, errno, "cannot leave the network namespace");
    snprintf(path, sizeof(path), "/proc/%d/fd/%d", (int)getpid(), own);
    int r = RUN_IP(err, "link", "add", "link", interface, "name", MACVTAP_NAME, "netns", path,
                   "type", "macvtap", "mode", "bridge");
    if (!r && setns(own, CLONE_NEWNET) != 0)
        return error_set_errno(err, errno, "cannot enter the network namespace");
    return r ? r : macvtap_open_queues(queues, fds, err);
}

int macvtap_open(const char *interface, unsigned queues, int *fds, struct error *err)
{
    int r = macvtap_check(interface, err);
    if (r)
        return r;
    auto_close int host = open("/proc/thread-self/ns/net", O_RDONLY | O_CLOEXEC);
    // This first call shows that the thread will be allowed to return.
    if (host < 0 || setns(host, CLONE_NEWNET) != 0)
        return error_set_errno(err, errno, "macvtap on '%s' requires root (CAP_SYS_ADMIN)",
                               interface);
    r = macvtap_make(interface, host, queues, fds, err);
    if (setns(host, CLONE_NEWNET) != 0)
        abort(); // all that this thread does next would miss the host's network
    return r ? error_prefix(err, "cannot set up macvtap on '%s'", interface) : 0;
}

int macvtap_set_address(const char *interface, int fd, const uint8_t mac[6], struct error *err)
{
    struct ifreq request = {.ifr_hwaddr.sa_family = ARPHRD_ETHER};
    char text[NET_MAC_TEXT_SIZE];
    memcpy(request.ifr_hwaddr.sa_data, mac, 6);
    // The kernel removes the macvtap of the machine's last process a moment after its end.
    struct retry retry = retry_begin(BUSY_MS, BUSY_PAUSE_MS);
    do {
        if (ioctl(fd, SIOCSIFHWADDR, &request) == 0)
            return 0;
        if (errno != EADDRINUSE && errno != EBUSY)
            return error_set_errno(err, errno, "cannot set the MAC address for macvtap on '%s'",
                                   interface);
    } while (retry_pause(&retry));
    return error_set(err, EADDRINUSE,
                     "macvtap on '%s': MAC address %s is in use by another machine. Stop that "
                     "machine, or use a different address",
                     interface, net_mac_format(mac, text));
}
