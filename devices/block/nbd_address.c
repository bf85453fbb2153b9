// Addresses of NBD servers.
#include <errno.h>
#include <string.h>

#include "devices/block/block_nbd.h"
#include "devices/block/rbd_address.h"

bool block_nbd_is_address(const char *path)
{
    return strncmp(path, "nbd://", 6) == 0 || strncmp(path, "nbd+unix://", 11) == 0 ||
           strncmp(path, "nbds://", 7) == 0 || rbd_address_is(path);
}

static bool nbd_address_copy(char *to, size_t size, const char *from, size_t length)
{
    if (length >= size)
        return false;
    memcpy(to, from, length);
    to[length] = 0;
    return true;
}

static bool parse_unix(const char *rest, struct block_nbd_endpoint *endpoint)
{
    const char *query = strstr(rest, "?socket=");
    if (*rest != '/' || !query || query[8] != '/')
        return false;
    return nbd_address_copy(endpoint->export_name, sizeof(endpoint->export_name), rest + 1,
                            (size_t)(query - rest - 1)) &&
           nbd_address_copy(endpoint->path, sizeof(endpoint->path), query + 8, strlen(query + 8));
}

static bool parse_tcp(const char *rest, struct block_nbd_endpoint *endpoint)
{
    size_t length = strcspn(rest, "/");
    const char *name = rest[length] == '/' ? rest + length + 1 : "";
    if (!host_port_parse_part(rest, length, true, &endpoint->server))
        return false;
    if (!*endpoint->server.port)
        strcpy(endpoint->server.port, "10809");
    return nbd_address_copy(endpoint->export_name, sizeof(endpoint->export_name), name,
                            strlen(name));
}

// Parses what follows '?' in an address with TLS: "tls-certificates=DIR" or "tls-psk-file=FILE".
static bool parse_tls_file(const char *query, struct block_nbd_endpoint *endpoint)
{
    static const char directory[] = "tls-certificates=", file[] = "tls-psk-file=";
    bool is_directory = strncmp(query, directory, sizeof(directory) - 1) == 0;
    if (!is_directory && strncmp(query, file, sizeof(file) - 1) != 0)
        return false;
    const char *path = strchr(query, '=') + 1;
    char *to = is_directory ? endpoint->certificates : endpoint->psk_file;
    return *path == '/' && nbd_address_copy(to, sizeof(endpoint->psk_file), path, strlen(path));
}

static bool parse_tls(const char *rest, struct block_nbd_endpoint *endpoint)
{
    char address[700];
    size_t length = strcspn(rest, "?"), user = strcspn(rest, "@/?");
    endpoint->tls = true;
    if (rest[length] && !parse_tls_file(rest + length + 1, endpoint))
        return false;
    if (rest[user] == '@') {
        if (!*endpoint->psk_file ||
            !nbd_address_copy(endpoint->user, sizeof(endpoint->user), rest, user))
            return false;
        rest += user + 1;
        length -= user + 1;
    }
    return nbd_address_copy(address, sizeof(address), rest, length) && parse_tcp(address, endpoint);
}

int block_nbd_parse(const char *address, struct block_nbd_endpoint *endpoint, struct error *err)
{
    struct rbd_address image;
    *endpoint = (struct block_nbd_endpoint){.path = ""};
    if (rbd_address_is(address))
        return rbd_address_parse(address, &image, err);
    bool tls = strncmp(address, "nbds://", 7) == 0;
    bool fits = tls                                  ? parse_tls(address + 7, endpoint)
                : strncmp(address, "nbd://", 6) == 0 ? parse_tcp(address + 6, endpoint)
                                                     : parse_unix(address + 11, endpoint);
    if (fits && !strchr(endpoint->export_name, '%') && !strchr(endpoint->export_name, '?'))
        return 0;
    return tls ? error_set(err, EINVAL,
                           "invalid NBD TLS address '%s': expected "
                           "nbds://HOST[:PORT][/EXPORT]?tls-certificates=/DIRECTORY or "
                           "nbds://USER@HOST...?tls-psk-file=/FILE",
                           address)
               : error_set(err, EINVAL,
                           "invalid NBD address '%s': expected nbd://HOST[:PORT][/EXPORT] or "
                           "nbd+unix:///[EXPORT]?socket=/PATH",
                           address);
}
