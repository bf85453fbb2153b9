#include "host/machines/ssh_server.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/wait_ready.h"
#include "devices/net/net_mac.h"
#include "host/machines/login.h"
#include "host/machines/run_record.h"
#include "host/networks/network.h"
#include "vmm/helpers/port_forward.h"

enum { SSH_PORT = 22, GREETING_MS = 2000 };

bool ssh_server_is_reachable(const struct machine_config *config)
{
    bool found = login_find_port(config) != 0;
    for (unsigned i = 0; i < config->net_count && !found; i++) {
        json_auto_t *network = NULL;
        if (config->nets[i].kind != NET_NAMED ||
            network_inspect(config->nets[i].interface, &network, NULL) != 0)
            continue;
        found = json_is_true(json_object_get(network, "dhcp"));
    }
    return found;
}

// Finds the address that the user or DHCP has given to a NIC.
static bool find_address(const struct machine_config *config, unsigned index,
                         struct in_addr *address)
{
    json_auto_t *network = NULL;
    uint8_t mac[6];
    char text[NET_MAC_TEXT_SIZE];
    if (network_inspect(config->nets[index].interface, &network, NULL) != 0)
        return false;
    machine_config_net_mac(config, index, mac);
    net_mac_format(mac, text);
    const json_t *machine = json_list_find(json_object_get(network, "machines"), "mac", text);
    const char *key = config->nets[index].rules.address ? "ip" : "address";
    return inet_pton(AF_INET, json_field_text(machine, key), address) == 1;
}

bool ssh_server_find(const void *opaque, struct sockaddr_in *server)
{
    const struct machine_config *config = opaque;
    uint16_t port = login_find_port(config);
    *server = (struct sockaddr_in){.sin_family = AF_INET,
                                   .sin_port = htons(port ? port : SSH_PORT),
                                   .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    bool found = port != 0;
    for (unsigned i = 0; i < config->net_count && !found; i++)
        found = config->nets[i].kind == NET_NAMED && find_address(config, i, &server->sin_addr);
    return found;
}

static int connect_once(const struct sockaddr_in *server, uint64_t end)
{
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return -errno;
    int r = connect(fd, (const struct sockaddr *)server, sizeof(*server));
    if ((r == 0 || errno == EINPROGRESS) && wait_ready(fd, POLLOUT, end) == 0)
        return fd;
    close(fd);
    return -EAGAIN;
}

// Whether the server sends its greeting (RFC 4253, 4.2). A published port accepts connections
// before the guest has a server, and closes them again.
static bool greets(const struct sockaddr_in *server, uint64_t end)
{
    char greeting[4];
    auto_close int fd = connect_once(server, end);
    if (fd < 0)
        return false;
    // Closing resets the connection. After a normal close, the guest would still get it.
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){.l_onoff = 1}, sizeof(struct linger));
    return send(fd, SSH_GREETING, strlen(SSH_GREETING), MSG_NOSIGNAL) > 0 &&
           wait_ready(fd, POLLIN, end) == 0 &&
           recv(fd, greeting, sizeof(greeting), 0) == sizeof(greeting) &&
           memcmp(greeting, SSH_GREETING, sizeof(greeting)) == 0;
}

// Returns a connection for the caller's SSH client, or -EAGAIN if no server answers yet.
static int ssh_server_connect_server(const struct sockaddr_in *server)
{
    uint64_t end = clock_monotonic_ns() + GREETING_MS * NSEC_PER_MSEC;
    int fd = greets(server, end) ? connect_once(server, end) : -EAGAIN;
    if (fd >= 0)
        fcntl(fd, F_SETFL, fcntl(fd, F_GETFL) & ~O_NONBLOCK);
    return fd;
}

// Returns the port that this host has chosen for the machine, or 0 for none.
static uint16_t ssh_server_find_own_port(struct control_client *machine)
{
    json_auto_t *record = run_record_read(machine);
    return (uint16_t)json_field_number(record, "ssh_port");
}

int ssh_server_connect(struct control_client *machine, const struct machine_config *record,
                       struct error *err)
{
    auto_config struct machine_config config = {0};
    struct sockaddr_in server = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    const uint16_t port = ssh_server_find_own_port(machine);
    server.sin_port = htons(port);
    if (port)
        return ssh_server_connect_server(&server);
    int r = machine_config_copy(&config, record, err);
    if (r)
        return r;
    // Only use named networks: a forwarded port in the record may belong to another service here.
    for (unsigned i = config.net_count; i-- > 0;)
        if (config.nets[i].kind != NET_NAMED)
            machine_config_remove_net(&config, i);
    if (!ssh_server_is_reachable(&config))
        return error_set(err, ENETUNREACH,
                         "the machine isn't connected to a user-mode or DHCP network "
                         "(see `ferry net ls`)");
    return ssh_server_find(&config, &server) ? ssh_server_connect_server(&server) : -EAGAIN;
}
