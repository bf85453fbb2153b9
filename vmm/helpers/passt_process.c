#include "vmm/helpers/passt_process.h"

#include <errno.h>
#include <fcntl.h>
#include <ifaddrs.h>
#include <net/if.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/process/process_spawn.h"
#include "devices/net/user/user_dns.h"
#include "vmm/helpers/helper.h"

enum { PASST_ARGUMENTS = 40 + 2 * PORT_FORWARDS_LIMIT };

// By default passt gives the guest the host's addresses, which are wrong after a migration.
static const char *const addresses[] = {"--address",     "10.0.2.15",         "--netmask",
                                        "255.255.255.0", "--gateway",         "10.0.2.2",
                                        "--mac-addr",    "52:55:0a:00:02:02", NULL};
static const char *const ipv6_addresses[] = {"--address", "fd66:6572:7279:2::15", "--gateway",
                                             "fe80::2", NULL};
// passt needs an interface. On a host without a default route, the guest can be reached through its
// ports, and has a network when the host has one.
static const char *const without_route[] = {"--interface", "lo", NULL};

static unsigned passt_process_add(char **arguments, const char *const *words)
{
    unsigned count = 0;
    for (; words[count]; count++)
        arguments[count] = (char *)words[count];
    return count;
}

// Adds the DNS servers that the guest learns by DHCP: the relay, and then those of the host, which
// answer by TCP, too.
static unsigned add_servers(char **arguments)
{
    static char servers[USER_DNS_SERVERS][NET_REACH_TEXT];
    unsigned count = 0, found = user_dns_read_servers(RESOLVER_CONFIGURATION, servers);
    arguments[count++] = "--dns";
    arguments[count++] = USER_DNS_IPV4;
    arguments[count++] = "--dns";
    arguments[count++] = USER_DNS_IPV6;
    for (unsigned i = 0; i < found; i++) {
        struct net_reach server = {0};
        struct error err;
        if (net_reach_add(&server, servers[i], &err) != 0 || server.range_count == 0 ||
            !net_reach_allows(&net_reach_default, server.ranges[0].address))
            continue; // only the host reaches it
        arguments[count++] = "--dns";
        arguments[count++] = servers[i];
    }
    return count;
}

static bool passt_process_has_ipv6_route(void)
{
    // Any public address will do: connecting a UDP socket sends nothing.
    const struct sockaddr_in6 anywhere = {
        .sin6_family = AF_INET6, .sin6_port = htons(9), .sin6_addr.s6_addr = {0x20, [15] = 1}};
    auto_close int fd = socket(AF_INET6, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    return fd >= 0 && connect(fd, (const struct sockaddr *)&anywhere, sizeof(anywhere)) == 0;
}

// If passt finds a default route only for IPv6, it silently turns IPv4 off, also for published
// ports. It overlooks routes with several next hops, and those in other tables. With a named
// interface it looks for no route, and IPv6 needs only a link-local address there. passt's sockets
// aren't bound to that interface.
static unsigned passt_process_add_interface(char **arguments)
{
    static char name[IFNAMSIZ];
    struct ifaddrs *all;
    if (!passt_process_has_ipv6_route() || getifaddrs(&all) != 0)
        return 0;
    name[0] = 0;
    for (const struct ifaddrs *one = all; one && !name[0]; one = one->ifa_next) {
        const struct sockaddr_in6 *address = (const struct sockaddr_in6 *)one->ifa_addr;
        if (address && address->sin6_family == AF_INET6 &&
            IN6_IS_ADDR_LINKLOCAL(&address->sin6_addr))
            snprintf(name, sizeof(name), "%s", one->ifa_name);
    }
    freeifaddrs(all);
    return name[0] ? passt_process_add(arguments, (const char *const[]){"--interface", name, NULL})
                   : 0;
}

static pid_t spawn_passt(const char *forwards, bool has_route, int socket, int errors)
{
    char text[PASST_FORWARDS_SIZE];
    // By default, passt leads the gateway's address to the host's loopback address.
    char *arguments[PASST_ARGUMENTS] = {
        "passt", "--foreground", "--quiet", "--no-map-gw", "--fd", "3", "--pid", "/proc/self/fd/2"};
    unsigned count = 8;
    char *rest = text;
    count += add_servers(arguments + count);
    count += passt_process_add(arguments + count, addresses);
    count += passt_process_add(arguments + count, has_route ? ipv6_addresses : without_route);
    if (has_route)
        count += passt_process_add_interface(arguments + count);
    snprintf(text, sizeof(text), "%s", forwards);
    for (char *word; (word = strsep(&rest, ","));) {
        if (strncmp(word, "tcp=", 4) != 0 && strncmp(word, "udp=", 4) != 0)
            continue;
        arguments[count++] = word[0] == 't' ? "-t" : "-u";
        arguments[count++] = word + 4;
    }
    fchmod(errors, 0622); // passt opens it again as another user
    return process_spawn(&(struct process_spawn){.program = "passt",
                                                 .arguments = (const char *const *)arguments,
                                                 .environment = (const char *const *)environ,
                                                 .fds = {-1, -1, errors, socket},
                                                 .fd_count = 4,
                                                 .death_signal = SIGTERM});
}

// Handles one line of passt's output. passt writes its process ID when it has opened its ports. Any
// other line may be the reason for a failure; the last one before passt ends counts.
static void passt_process_take_line(struct passt_process *p)
{
    p->line[p->line_length] = 0;
    if (p->line_length && strspn(p->line, "0123456789") == p->line_length)
        p->ready = true;
    else if (p->line_length && strncmp(p->line, "Failed to send", 14) != 0) // to syslog
        snprintf(p->reason, sizeof(p->reason), "%s", p->line);
    p->line_length = 0;
}

// Reads passt's standard error. Returns false at its end.
static bool passt_process_read_errors(struct passt_process *p)
{
    char text[512];
    ssize_t n;
    while ((n = read(p->errors, text, sizeof(text))) > 0)
        for (ssize_t i = 0; i < n; i++) {
            if (text[i] == '\n')
                passt_process_take_line(p);
            else if (p->line_length < sizeof(p->line) - 1)
                p->line[p->line_length++] = text[i];
        }
    return n < 0 && (errno == EAGAIN || errno == EINTR);
}

// Waits until passt is ready. Returns false if passt or the machine has ended.
static bool wait_until_ready(struct passt_process *p, int control)
{
    uint64_t end = clock_monotonic_ns() + PASST_READY_MS * NSEC_PER_MSEC;
    while (!p->ready) {
        uint64_t now = clock_monotonic_ns();
        if (now >= end)
            return true; // passt may still become ready
        if (!helper_wait(control, p->errors, POLLIN, (int)((end - now) / NSEC_PER_MSEC) + 1) ||
            !passt_process_read_errors(p))
            return p->ready;
    }
    return true;
}

void passt_process_end(struct passt_process *p, int control)
{
    char text[NET_STREAM_TEXT];
    int status = 0;
    if (p->pid <= 0)
        return;
    kill(p->pid, SIGTERM);
    waitpid(p->pid, &status, 0);
    p->pid = 0;
    passt_process_read_errors(p);
    close(p->errors);
    if (WIFSIGNALED(status) && WTERMSIG(status) != SIGTERM)
        snprintf(text, sizeof(text), "passt was ended by signal %d", WTERMSIG(status));
    else if (WIFEXITED(status) && WEXITSTATUS(status) != 0)
        snprintf(text, sizeof(text), "passt has ended: %s",
                 p->reason[0] ? p->reason : "no reason given");
    else
        return;
    helper_report(control, text);
}

static int run_passt(struct passt_process *p, bool has_route, int control)
{
    struct error err = {0};
    int ends[2], errors[2];
    // passt continues without a port that only some of its addresses have.
    if (port_forwards_check_free(p->forwards, &err) != 0) {
        helper_report(control, err.message);
        return -err.code;
    }
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return -errno;
    if (pipe2(errors, O_CLOEXEC | O_NONBLOCK) < 0) {
        int r = -errno;
        close(ends[0]);
        close(ends[1]);
        return r;
    }
    p->ready = false;
    p->reason[0] = 0;
    p->line_length = 0;
    p->pid = spawn_passt(p->forwards, has_route, ends[1], errors[1]);
    close(ends[1]);
    close(errors[1]);
    p->errors = errors[0];
    if (wait_until_ready(p, control))
        return ends[0];
    close(ends[0]);
    if (p->pid < 0)
        close(p->errors);
    return -EIO; // passt_process_end() reports the reason
}

int passt_process_start(struct passt_process *p, int control)
{
    int fd = run_passt(p, true, control);
    // passt exits with the same status for all faults, so only its text tells.
    if (fd != -EIO || !strstr(p->reason, "interface not usable"))
        return fd;
    waitpid(p->pid, NULL, 0);
    close(p->errors);
    p->pid = 0;
    return run_passt(p, false, control);
}
