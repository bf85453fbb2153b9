#include "base/net/host_port.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#include "base/units.h"

bool host_port_parse_part(const char *text, size_t length, bool port_is_optional,
                          struct host_port *out)
{
    const char *end = text + length, *host = text, *host_end;
    *out = (struct host_port){.host = ""};
    if (length > 0 && text[0] == '[') {
        host++;
        host_end = memchr(text, ']', length);
        if (!host_end || !memchr(host, ':', (size_t)(host_end - host)))
            return false;
        text = host_end + 1;
    } else {
        host_end = memchr(text, ':', length);
        text = host_end = host_end ? host_end : end;
    }
    if (host == host_end || host_end - host >= HOST_SIZE)
        return false;
    memcpy(out->host, host, (size_t)(host_end - host));
    if (text == end)
        return port_is_optional;
    // getaddrinfo() also accepts larger port numbers, but takes them modulo 65536.
    uint64_t number;
    size_t digits = (size_t)(end - text - 1);
    if (*text != ':' || digits == 0 || digits >= PORT_SIZE)
        return false;
    memcpy(out->port, text + 1, digits);
    return strspn(out->port, "0123456789") == digits &&
           units_parse_number(out->port, UINT16_MAX, &number) == 0;
}

bool host_port_parse(const char *text, struct host_port *out)
{
    return host_port_parse_part(text, strlen(text), false, out);
}

bool host_port_parse_range(const char *text, char delimiter, uint16_t *first, uint16_t *last)
{
    char *end;
    unsigned long from = strtoul(text, &end, 10), to = from;
    if (*end == '-' && isdigit((unsigned char)end[1]))
        to = strtoul(end + 1, &end, 10);
    *first = (uint16_t)from;
    *last = (uint16_t)to;
    return isdigit((unsigned char)*text) && (!*end || *end == delimiter) && from >= 1 &&
           from <= to && to <= UINT16_MAX;
}
