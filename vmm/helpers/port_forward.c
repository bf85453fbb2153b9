#include "vmm/helpers/port_forward.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/net/host_port.h"
#include "base/text/text_list.h"

int port_forward_parse(const char *text, struct port_forward *forward, struct error *err)
{
    *forward = (struct port_forward){0};
    const char *at = text, *slash = strchr(text, '/');
    if (slash) {
        size_t length = strcspn(text, "%/");
        if (!length)
            return error_set(err, EINVAL, "missing address in '%s'", text);
        if ((size_t)(slash - text) >= sizeof(forward->address))
            return error_set(err, EINVAL, "the address in '%s' is too long", text);
        memcpy(forward->address, text, length);
        struct in6_addr address;
        if (inet_pton(AF_INET, forward->address, &address) != 1 &&
            inet_pton(AF_INET6, forward->address, &address) != 1)
            return error_set(err, EINVAL, "invalid port mapping '%s': '%s' is not an IP address",
                             text, forward->address);
        if (text[length] == '%')
            snprintf(forward->interface, sizeof(forward->interface), "%.*s",
                     (int)(slash - text - length - 1), text + length + 1);
        at = slash + 1;
    }
    if (strcmp(at, "all") == 0 || strcmp(at, "auto") == 0 || strcmp(at, "none") == 0)
        return 0;
    bool excludes = *at == '~';
    uint16_t first, last, guest_first = 0, guest_last;
    const char *colon = strchr(at, ':');
    bool fits = host_port_parse_range(at + excludes, ':', &first, &last);
    if (fits && colon)
        fits = !excludes && host_port_parse_range(colon + 1, 0, &guest_first, &guest_last) &&
               guest_last - guest_first == last - first;
    if (!fits)
        return error_set(
            err, EINVAL,
            "invalid port mapping '%s': expected [ADDRESS/]HOSTPORT[:GUESTPORT]. Ports must be "
            "between 1 and 65535. Host and guest ranges (LOW-HIGH) must be the same size",
            text);
    if (!excludes) {
        forward->first = first;
        forward->last = last;
        forward->guest_first = guest_first ? guest_first : first;
    }
    return 0;
}

// Returns a bound socket, or -errno. `host` is an IP address; "" is 0.0.0.0.
static int port_forward_bind(const char *host, const char *interface, uint16_t port, bool tcp)
{
    struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_port = htons(port)};
    struct sockaddr_in6 v6 = {.sin6_family = AF_INET6, .sin6_port = htons(port)};
    const bool is_v6 = inet_pton(AF_INET6, host, &v6.sin6_addr) == 1;
    const int on = 1, type = (tcp ? SOCK_STREAM : SOCK_DGRAM) | SOCK_CLOEXEC | SOCK_NONBLOCK;
    const int fd = socket(is_v6 ? AF_INET6 : AF_INET, type, 0);
    if (fd < 0)
        return -errno;
    if (is_v6)
        setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &on, sizeof(on));
    else
        inet_pton(AF_INET, host, &v4.sin_addr);
    if (tcp) // connections that have closed do not block the port
        setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
    else // answers must come from the address that was asked
        setsockopt(fd, is_v6 ? IPPROTO_IPV6 : IPPROTO_IP, is_v6 ? IPV6_RECVPKTINFO : IP_PKTINFO,
                   &on, sizeof(on));
    int r = *interface ? setsockopt(fd, SOL_SOCKET, SO_BINDTODEVICE, interface,
                                    (socklen_t)strlen(interface))
                       : 0;
    if (r == 0)
        r = is_v6 ? bind(fd, (struct sockaddr *)&v6, sizeof(v6))
                  : bind(fd, (struct sockaddr *)&v4, sizeof(v4));
    if (r == 0)
        return fd;
    r = -errno;
    close(fd);
    return r;
}

// Returns 0 or the errno of bind().
static int port_forward_try_bind(const struct port_forward *forward, uint16_t port, bool tcp)
{
    auto_close int fd = port_forward_bind(forward->address, forward->interface, port, tcp);
    return fd < 0 ? -fd : 0;
}

static int port_forward_explain(const struct port_forward *forward, unsigned port, bool tcp,
                                int code, struct error *err)
{
    const char *protocol = tcp ? "TCP" : "UDP";
    if (code == EADDRINUSE)
        return error_set(err, code, "%s port %u is already in use on the host (see `ferry ps`)",
                         protocol, port);
    if (code == EADDRNOTAVAIL)
        return error_set(err, code, "cannot publish port %u: %s isn't assigned to this host", port,
                         forward->address);
    if (code == EMFILE)
        return error_set(err, code,
                         "too many published ports (limit reached at %s port %u). To double the "
                         "limit, start each port mapping with an address, such as 0.0.0.0/",
                         protocol, port);
    if (code == EACCES)
        return error_set(err, code, "publishing port %u requires root privileges", port);
    return error_set_errno(err, code, "cannot publish %s port %u", protocol, port);
}

// Opens one port at one address. Returns 0 or -errno.
static int port_forward_open_at(const struct port_forward *forward, const char *host, uint16_t port,
                                bool tcp, port_forward_taker *take, void *opaque)
{
    auto_close int fd = port_forward_bind(host, forward->interface, port, tcp);
    if (fd < 0)
        return fd;
    if (tcp && listen(fd, SOMAXCONN) != 0)
        return -errno;
    return take(opaque, fd, tcp, (uint16_t)(forward->guest_first + port - forward->first));
}

static int port_forward_open(const struct port_forward *forward, bool tcp, port_forward_taker *take,
                             void *opaque, struct error *err)
{
    for (unsigned port = forward->first; port <= forward->last; port++) {
        int r = port_forward_open_at(forward, forward->address, (uint16_t)port, tcp, take, opaque);
        if (!r && !*forward->address) {
            r = port_forward_open_at(forward, "::", (uint16_t)port, tcp, take, opaque);
            if (r == -EAFNOSUPPORT || r == -EADDRNOTAVAIL) // the host has no IPv6
                r = 0;
        }
        if (r)
            return port_forward_explain(forward, port, tcp, -r, err);
    }
    return 0;
}

int port_forwards_open(const char *forwards, port_forward_taker *take, void *opaque,
                       struct error *err)
{
    auto_free char *entries = strdup(forwards);
    if (!entries)
        return error_set_errno(err, ENOMEM, "cannot publish ports");
    for (char *rest = entries, *entry; (entry = strsep(&rest, ","));) {
        struct port_forward forward;
        if (strlen(entry) <= 4 || strcmp(entry + 4, "none") == 0)
            continue;
        int r = port_forward_parse(entry + 4, &forward, err);
        if (r)
            return r;
        if (!forward.first)
            return error_set(err, EINVAL,
                             "invalid port mapping '%s': expected a port number or range", entry);
        r = port_forward_open(&forward, *entry == 't', take, opaque, err);
        if (r)
            return r;
    }
    return 0;
}

int port_forward_check_free(const struct port_forward *forward, bool tcp, struct error *err)
{
    for (unsigned port = forward->first; port && port <= forward->last; port++)
        if (port_forward_try_bind(forward, (uint16_t)port, tcp) == EADDRINUSE)
            return port_forward_explain(forward, port, tcp, EADDRINUSE, err);
    return 0;
}

int port_forward_check_allowed(const struct port_forward *forward, bool tcp, struct error *err)
{
    const int code = port_forward_try_bind(forward, forward->first, tcp);
    if (code != EADDRNOTAVAIL && code != EACCES && code != ENODEV)
        return 0;
    return port_forward_explain(forward, forward->first, tcp, code, err);
}

int port_forwards_check_free(const char *forwards, struct error *err)
{
    struct port_forward forward;
    int r = 0;
    for (const char *at = forwards; !r && at && *at; at = port_forwards_next_entry(at))
        if (port_forwards_read_entry(at, &forward))
            r = port_forward_check_free(&forward, *at == 't', err);
    return r;
}

uint16_t port_forwards_find_ssh(const char *forwards)
{
    unsigned short port;
    int length = 0;
    for (const char *at = forwards; at; at = strchr(at, ',')) {
        at += *at == ',';
        if (sscanf(at, LOGIN_FORWARD "%n", &port, &length) == 1 && length &&
            (!at[length] || at[length] == ','))
            return port;
        length = 0;
    }
    return 0;
}

bool port_forwards_cover(const char *given, const char *wanted)
{
    auto_free char *entries = strdup(wanted ? wanted : "");
    for (char *rest = entries, *entry; (entry = strsep(&rest, ","));)
        if (*entry && !port_is_for_login(port_forwards_find_ssh(entry)) &&
            !text_list_has(given, ',', entry))
            return false;
    return entries != NULL;
}

// ---- the mark of open ports ----

// The mark is a lock on one byte of the runtime directory, because `--rm` removes the machine's own
// directory immediately. The byte's offset is a hash (FNV-1a) of the machine's name.
static struct flock port_forwards_describe_mark(const char *name, short type)
{
    uint64_t hash = 0xcbf29ce484222325;
    for (; *name; name++)
        hash = (hash ^ (uint8_t)*name) * 0x100000001b3;
    return (struct flock){.l_type = type, .l_start = (off_t)(hash >> 2), .l_len = 1};
}

void port_forwards_mark(int *mark, const char *machine_path, bool are_open)
{
    char directory[PATH_MAX];
    const char *slash = strrchr(machine_path, '/');
    if (!are_open) {
        cleanup_close(mark);
        *mark = -1;
    } else if (*mark < 0 && slash) {
        struct flock lock = port_forwards_describe_mark(slash + 1, F_RDLCK);
        snprintf(directory, sizeof(directory), "%.*s/", (int)(slash - machine_path), machine_path);
        *mark = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
        if (*mark >= 0)
            fcntl(*mark, F_OFD_SETLK, &lock);
    }
}

bool port_forwards_are_marked(int runtime_dir, const char *name)
{
    struct flock lock = port_forwards_describe_mark(name, F_WRLCK);
    return fcntl(runtime_dir, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
}

// ---- ports that collide ----

bool port_forward_address_covers(const char *outer, const char *inner)
{
    const char *all = strchr(inner, ':') ? "::" : "0.0.0.0";
    return !*outer || strcmp(outer, inner) == 0 || strcmp(outer, all) == 0;
}

bool port_forward_overlaps(const struct port_forward *a, const struct port_forward *b)
{
    return a->first <= b->last && b->first <= a->last &&
           (port_forward_address_covers(a->address, b->address) ||
            port_forward_address_covers(b->address, a->address)) &&
           (!*a->interface || !*b->interface || strcmp(a->interface, b->interface) == 0);
}

bool port_forwards_read_entry(const char *entry, struct port_forward *forward)
{
    char spec[PORT_FORWARD_SIZE];
    entry += strnlen(entry, strlen("tcp="));
    snprintf(spec, sizeof(spec), "%.*s", (int)strcspn(entry, ","), entry);
    if (port_forward_parse(spec, forward, &(struct error){0}) != 0)
        return false;
    return forward->first != 0;
}

const char *port_forwards_next_entry(const char *entry)
{
    const char *comma = strchr(entry, ',');
    return comma ? comma + 1 : NULL;
}

// Returns the first port of the host that both entries have, or 0.
static unsigned port_forwards_find_common(const char *entry, const char *other)
{
    struct port_forward a, b;
    if (*entry != *other || !port_forwards_read_entry(entry, &a) ||
        !port_forwards_read_entry(other, &b) || !port_forward_overlaps(&a, &b))
        return 0;
    return a.first > b.first ? a.first : b.first;
}

bool port_forwards_overlap(const char *forwards, const char *others)
{
    for (const char *entry = forwards; entry; entry = port_forwards_next_entry(entry))
        for (const char *other = others; other; other = port_forwards_next_entry(other))
            if (port_forwards_find_common(entry, other))
                return true;
    return false;
}

int port_forwards_check_distinct(const char *forwards, struct error *err)
{
    for (const char *entry = forwards; entry; entry = port_forwards_next_entry(entry)) {
        for (const char *other = port_forwards_next_entry(entry); other;
             other = port_forwards_next_entry(other)) {
            const unsigned port = port_forwards_find_common(entry, other);
            if (port)
                return error_set(err, EINVAL,
                                 "host port %u would be published twice, by %.*s and %.*s. Use a "
                                 "different host port for one of these mappings",
                                 port, (int)strcspn(entry, ","), entry, (int)strcspn(other, ","),
                                 other);
        }
    }
    return 0;
}
