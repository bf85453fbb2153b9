#include "vmm/helpers/port_forward.h"

#include <arpa/inet.h>
#include <ctype.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/text/text_list.h"

// Parses PORT[-PORT] and advances *text. Returns false if the text is no valid port or range.
static bool port_forward_read_range(const char **text, uint16_t *first, uint16_t *last)
{
    unsigned long numbers[2] = {0};
    for (int i = 0; i < 2; i++) {
        char *end;
        if (!isdigit((unsigned char)**text))
            return false;
        numbers[i] = strtoul(*text, &end, 10);
        *text = end;
        if (numbers[i] < 1 || numbers[i] > UINT16_MAX)
            return false;
        if (i == 0 && *end != '-') {
            numbers[1] = numbers[0];
            break;
        }
        if (i == 0)
            ++*text;
    }
    *first = (uint16_t)numbers[0];
    *last = (uint16_t)numbers[1];
    return *first <= *last;
}

int port_forward_parse(const char *text, struct port_forward *forward, struct error *err)
{
    *forward = (struct port_forward){0};
    const char *at = text, *slash = strchr(text, '/');
    if (slash) {
        size_t length = strcspn(text, "%/");
        if (!length)
            return error_set(err, EINVAL, "'%s': the address is missing", text);
        if ((size_t)(slash - text) >= sizeof(forward->address))
            return error_set(err, EINVAL, "'%s': the address is too long", text);
        memcpy(forward->address, text, length);
        struct in6_addr address;
        if (inet_pton(AF_INET, forward->address, &address) != 1 &&
            inet_pton(AF_INET6, forward->address, &address) != 1)
            return error_set(err, EINVAL, "'%s': '%s' is not an IP address", text,
                             forward->address);
        at = slash + 1;
    }
    if (strcmp(at, "all") == 0 || strcmp(at, "auto") == 0 || strcmp(at, "none") == 0)
        return 0;
    bool excludes = *at == '~';
    uint16_t first, last, guest_first = 0, guest_last;
    at += excludes;
    bool fits = port_forward_read_range(&at, &first, &last);
    if (fits && *at == ':' && !excludes) {
        at++;
        fits = port_forward_read_range(&at, &guest_first, &guest_last) &&
               guest_last - guest_first == last - first;
    }
    if (!fits || *at)
        return error_set(err, EINVAL,
                         "'%s' is not a valid port to forward: HOSTPORT[:GUESTPORT], each from 1 "
                         "to 65535, or two ranges of the same length",
                         text);
    if (!excludes) {
        forward->first = first;
        forward->last = last;
        forward->guest_first = guest_first ? guest_first : first;
    }
    return 0;
}

// Returns 0 or the errno of bind(). A link-local address lacks its interface here, and isn't tried.
static int port_forward_try_bind(const char *host, uint16_t port, bool tcp)
{
    struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_port = htons(port)};
    struct sockaddr_in6 v6 = {.sin6_family = AF_INET6, .sin6_port = htons(port)};
    const bool is_v6 = inet_pton(AF_INET6, host, &v6.sin6_addr) == 1;
    const int on = 1;
    auto_close int fd =
        socket(is_v6 ? AF_INET6 : AF_INET, (tcp ? SOCK_STREAM : SOCK_DGRAM) | SOCK_CLOEXEC, 0);
    if (fd < 0 || IN6_IS_ADDR_LINKLOCAL(&v6.sin6_addr))
        return 0;
    if (is_v6)
        setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &on, sizeof(on));
    else
        inet_pton(AF_INET, host, &v4.sin_addr);
    if (tcp) // connections that have ended do not block the port
        setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
    int r = is_v6 ? bind(fd, (struct sockaddr *)&v6, sizeof(v6))
                  : bind(fd, (struct sockaddr *)&v4, sizeof(v4));
    return r < 0 ? errno : 0;
}

int port_forward_check_free(const struct port_forward *forward, bool tcp, struct error *err)
{
    for (unsigned port = forward->first; port && port <= forward->last; port++)
        if (port_forward_try_bind(forward->address, (uint16_t)port, tcp) == EADDRINUSE)
            return error_set(err, EADDRINUSE, "%s port %u of this host is already in use",
                             tcp ? "TCP" : "UDP", port);
    return 0;
}

int port_forward_check_allowed(const struct port_forward *forward, bool tcp, struct error *err)
{
    int code = port_forward_try_bind(forward->address, forward->first, tcp);
    if (code == EADDRNOTAVAIL)
        return error_set(err, code, "port %u is published at %s, which is no address of this host",
                         forward->first, forward->address);
    return code == EACCES ? error_set(err, code, "only root may publish port %u", forward->first)
                          : 0;
}

int port_forwards_check_free(const char *forwards, struct error *err)
{
    while (forwards && *forwards) {
        char spec[PORT_FORWARD_SIZE + 4];
        size_t length = strcspn(forwards, ",");
        struct port_forward forward;
        if (length < sizeof(spec)) {
            memcpy(spec, forwards, length);
            spec[length] = 0;
            bool tcp = strncmp(spec, "tcp=", 4) == 0;
            int r = length > 4 ? port_forward_parse(spec + 4, &forward, err) : 0;
            if (!r && length > 4)
                r = port_forward_check_free(&forward, tcp, err);
            if (r)
                return r;
        }
        forwards += length + (forwards[length] == ',');
    }
    return 0;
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
