#include "vmm/control/migration_sockets.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/net/host_port.h"
#include "base/net/resolve.h"
#include "base/sandbox/helper_process.h"

// Parses "tcp://10.0.0.1:77", "tls://[fd00::1]:77", the path of a Unix socket, or "@NAME" for an
// abstract one.
static int parse_target(const char *to, struct sockaddr_storage *target, struct error *err)
{
    const char *scheme = strstr(to, "://");
    struct resolved found;
    struct host_port endpoint;
    memset(target, 0, sizeof(*target));
    if (to[0] == '/' || to[0] == '@') {
        struct sockaddr_un *local = (struct sockaddr_un *)target;
        if (strlen(to) >= sizeof(local->sun_path))
            return error_set(err, ENAMETOOLONG, "'%s'", to);
        local->sun_family = AF_UNIX;
        strcpy(local->sun_path, to);
        if (to[0] == '@')
            local->sun_path[0] = 0;
        return 0;
    }
    if (!host_port_parse(scheme ? scheme + 3 : to, &endpoint) ||
        !resolve_host(endpoint.host, endpoint.port, RESOLVE_NUMERIC, &found))
        return error_set(err, EINVAL, "invalid address '%s': expected an IP address and port", to);
    memcpy(target, &found.addresses[0], found.addresses[0].length);
    return 0;
}

static int migration_sockets_add_file(const struct tls_source *file, int *fds, unsigned *count,
                                      struct error *err)
{
    int fd = open(file->name, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open '%s'", file->name);
    fds[(*count)++] = fd;
    return 0;
}

int migration_tls_add(json_t *params, const struct tls_files *files, tls_signer_start *start,
                      int *fds, unsigned *count, struct error *err)
{
    int first = (int)*count;
    int r = migration_sockets_add_file(&files->certificate, fds, count, err);
    if (r == 0) {
        r = start(files, TLS_SIGNER_CLIENT, &fds[*count], err);
        *count += r == 0;
    }
    if (r == 0)
        r = migration_sockets_add_file(&files->ca, fds, count, err);
    if (r < 0)
        return r;
    json_t *tls = json_pack("{s:{s:i}, s:{s:i}, s:{s:i}}", "certificate", "fd", first, "signer",
                            "fd", first + 1, "ca", "fd", first + 2);
    return json_object_set_new(params, "tls", tls) < 0 ? error_set_errno(err, ENOMEM, "TLS") : 0;
}

static int migration_connector_run(void *target, struct error *err)
{
    connector_serve(HELPER_SOCKET, target);
    return 0;
}

HELPER_KIND(connector_helper, .name = "ferry-connect", .calls = CALLS_SOCKETS,
            .run = migration_connector_run);

int migration_connector_start_process(const struct connector_target *target, int *socket,
                                      struct error *err)
{
    const struct helper_request request = {
        .kind = &connector_helper, .arguments = target, .size = sizeof(*target)};
    return helper_start(&request, socket, err);
}

int migration_sockets_add(json_t *params, const char *to, const char *fallback,
                          connector_start *start, int *fds, unsigned *count, struct error *err)
{
    struct connector_target target = {0};
    int r = parse_target(to, &target.address, err);
    if (r == 0 && fallback)
        r = parse_target(fallback, &target.fallback, err);
    if (r < 0)
        return r;
    r = start(&target, &fds[*count], err);
    if (r < 0)
        return r;
    migration_helper_add(params, "connector", fds[*count], fds, count);
    return 0;
}

void migration_helper_add(json_t *params, const char *key, int helper, int *fds, unsigned *count)
{
    json_object_set_new(params, key, json_pack("{s:i}", "fd", (int)*count));
    fds[(*count)++] = helper;
}
