#include "host/machines/forwarding.h"

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/control/local_socket.h"
#include "base/files/directory_names.h"
#include "base/json_fields.h"
#include "base/wait_ready.h"
#include "vmm/helpers/helper_user_net.h"

enum { ANSWER_SECONDS = 5 };

// Returns the connection, or -1 if `file` isn't the socket of a helper.
static int forwarding_send(const char *directory, const char *file,
                           struct forwarding_request request, int passed)
{
    char path[PATH_MAX];
    if (strncmp(file, FORWARDING_SOCKET_PREFIX, strlen(FORWARDING_SOCKET_PREFIX)) != 0)
        return -1;
    snprintf(path, sizeof(path), "%s/%s", directory, file);
    int fd = local_socket_connect_now(path);
    if (fd == -ECONNREFUSED) // the helper was killed
        unlink(path);
    if (fd < 0)
        return -1;
    const size_t size = offsetof(struct forwarding_request, name) + strlen(request.name);
    descriptor_message_send(fd, &request, size, &passed, passed >= 0, 0);
    return fd;
}

// Returns the helper's answer as a new object, or NULL.
static json_t *forwarding_call(const char *directory, const char *file,
                               enum forwarding_request_kind kind, const char *name, int passed)
{
    struct forwarding_request request = {.kind = kind};
    strcpy(request.name, name);
    const uint64_t deadline = clock_monotonic_ns() + ANSWER_SECONDS * NSEC_PER_SEC;
    auto_close int fd = forwarding_send(directory, file, request, passed);
    if (fd < 0 || wait_ready(fd, POLLRDHUP, deadline) != 0)
        return NULL;
    return json_loadfd(fd, 0, NULL);
}

// Lists all helpers that have taken part in a migration, also those of machines that are here.
static json_t *forwarding_list_all(const char *directory, const char *name)
{
    auto_free char **files = directory_names(AT_FDCWD, directory);
    json_t *list = json_array();
    for (size_t i = 0; files && files[i]; i++) {
        json_auto_t *nic = forwarding_call(directory, files[i], FORWARDING_DESCRIBE, "", -1);
        if (!nic || (name && strcmp(json_field_text(nic, "name"), name) != 0))
            continue;
        json_object_set_new(nic, "socket", json_string(files[i]));
        json_array_append(list, nic);
    }
    return list;
}

static bool forwarding_is_away(const json_t *nic)
{
    return json_is_true(json_object_get(nic, "is_away"));
}

static json_t *forwarding_select(const char *directory, const char *name, bool is_away)
{
    json_t *list = forwarding_list_all(directory, name);
    for (size_t i = json_array_size(list); i-- > 0;)
        if (forwarding_is_away(json_array_get(list, i)) != is_away)
            json_array_remove(list, i);
    return list;
}

json_t *forwarding_list(const char *directory, const char *name)
{
    return forwarding_select(directory, name, true);
}

static bool forwarding_ask(const char *directory, const json_t *nic,
                           enum forwarding_request_kind kind)
{
    json_auto_t *answer = forwarding_call(directory, json_field_text(nic, "socket"), kind, "", -1);
    return answer;
}

int forwarding_end(const char *directory, const char *name, bool keeps_others, struct error *err)
{
    json_auto_t *list = forwarding_list(directory, name);
    const json_t *nic;
    size_t i;
    json_array_foreach (list, i, nic)
        if (!forwarding_ask(directory, nic, keeps_others ? FORWARDING_RELEASE : FORWARDING_END) &&
            forwarding_ask(directory, nic, FORWARDING_DESCRIBE))
            return error_set(
                err, EBUSY,
                "'%s' is migrating back to this host. Forwarding will stop automatically", name);
    return 0;
}

void forwarding_release_ports(const char *directory, const char *name, const char *forwards)
{
    json_auto_t *list = forwards && *forwards ? forwarding_list(directory, NULL) : NULL;
    for (size_t i = 0; i < json_array_size(list); i++) {
        const json_t *nic = json_array_get(list, i);
        if (*json_field_text(nic, "cluster_name") &&
            strcmp(json_field_text(nic, "name"), name) != 0 && json_field_flag(nic, "has_ports") &&
            port_forwards_overlap(forwards, json_field_text(nic, "forwards")))
            forwarding_ask(directory, nic, FORWARDING_RELEASE);
    }
}

void forwarding_limit(const char *directory, uint64_t limit_ns)
{
    auto_free char **files = directory_names(AT_FDCWD, directory);
    for (size_t i = 0; files && files[i]; i++) {
        int fd = forwarding_send(directory, files[i],
                                 (struct forwarding_request){FORWARDING_LIMIT, limit_ns, ""}, -1);
        cleanup_close(&fd);
    }
}

// ---- on the machine's present host ----

unsigned forwarding_count_former_hosts(const char *directory, const char *name)
{
    json_auto_t *list = forwarding_select(directory, name, false);
    uint64_t most = 0;
    for (size_t i = 0; i < json_array_size(list); i++)
        most = MAX(most, json_field_number(json_array_get(list, i), "former_hosts"));
    return (unsigned)most;
}

void forwarding_dismiss(const char *directory, const char *name)
{
    json_auto_t *list = forwarding_select(directory, name, false);
    for (size_t i = 0; i < json_array_size(list); i++)
        forwarding_ask(directory, json_array_get(list, i), FORWARDING_END);
}

// ---- a machine returns or restarts ----

static bool forwarding_has(const json_t *nic, const char *member, const char *text)
{
    return strcmp(json_field_text(nic, member), text ? text : "") == 0;
}

static json_t *forwarding_list_own(const char *directory, const struct machine_config *config)
{
    char uuid[UUID_TEXT_SIZE];
    json_t *list = forwarding_list_all(directory, NULL);
    uuid_format(&config->uuid, uuid);
    for (size_t i = json_array_size(list); i-- > 0;) {
        json_t *nic = json_array_get(list, i);
        // Outside a cluster, the machine may have been renamed while it was away.
        const bool may_rename = forwarding_is_away(nic) && name_is_free(config->name) &&
                                name_is_free(json_field_text(nic, "name"));
        if (!forwarding_has(nic, "uuid", uuid) ||
            !(may_rename || forwarding_has(nic, "name", config->name)))
            json_array_remove(list, i);
    }
    return list;
}

// Whether the machine's NIC has the same rule and the same published ports as before.
static bool forwarding_is_unchanged(const json_t *nic, const struct machine_config *config)
{
    const char *forwards = json_field_text(nic, "forwards");
    const struct net_config *net =
        machine_config_find_net(config, (unsigned)json_field_number(nic, "card"));
    return net && net->kind == NET_USER && forwarding_has(nic, "allow", net->allow) &&
           port_forwards_cover(forwards, net->forwards) &&
           port_forwards_cover(net->forwards, forwards);
}

uint16_t forwarding_login_port(const char *directory, const struct machine_config *config)
{
    json_auto_t *list = forwarding_list_own(directory, config);
    const json_t *nic;
    size_t i;
    json_array_foreach (list, i, nic) {
        uint16_t port = (uint16_t)json_field_number(nic, "login_port");
        if (port && forwarding_is_unchanged(nic, config))
            return port;
    }
    return 0;
}

static bool forwarding_has_ports(const json_t *nic, const struct port_forward *wanted, bool tcp)
{
    auto_free char *entries = strdup(json_field_text(nic, "forwards"));
    struct port_forward held;
    if (!json_is_true(json_object_get(nic, "has_ports")))
        return false;
    for (char *rest = entries, *entry; (entry = strsep(&rest, ","));)
        if (strncmp(entry, tcp ? "tcp=" : "udp=", 4) == 0 &&
            port_forward_parse(entry + 4, &held, NULL) == 0 && held.first <= wanted->first &&
            wanted->last <= held.last)
            return true;
    return false;
}

bool forwarding_holds(const char *directory, const struct machine_config *config,
                      const struct port_forward *wanted, bool tcp)
{
    json_auto_t *list = forwarding_list_own(directory, config);
    const json_t *nic;
    size_t i;
    json_array_foreach (list, i, nic)
        if (forwarding_has_ports(nic, wanted, tcp))
            return true;
    return false;
}

// Whether the forwarding has a port that `net` publishes. The port for logins doesn't count.
static bool forwarding_blocks(const json_t *nic, const struct net_config *net)
{
    auto_free char *entries = net->forwards ? strdup(net->forwards) : NULL;
    struct port_forward wanted;
    for (char *rest = entries, *entry; (entry = strsep(&rest, ",")) && *entry;)
        if (!port_is_for_login(port_forwards_find_ssh(entry)) &&
            port_forward_parse(entry + 4, &wanted, NULL) == 0 &&
            forwarding_has_ports(nic, &wanted, *entry == 't'))
            return true;
    return false;
}

bool forwarding_must_end(const char *directory, const struct machine_config *config)
{
    json_auto_t *list = forwarding_list_own(directory, config);
    const json_t *nic;
    size_t i;
    json_array_foreach (list, i, nic)
        for (unsigned n = 0; n < config->net_count; n++)
            if (forwarding_is_away(nic) && !forwarding_is_unchanged(nic, config) &&
                forwarding_blocks(nic, &config->nets[n]))
                return true;
    return false;
}

static bool forwarding_fits(const json_t *nic, const struct machine_config *config,
                            const struct net_config *net)
{
    return net && json_field_number(nic, "card") == net->number &&
           forwarding_is_unchanged(nic, config) &&
           port_forwards_find_ssh(json_field_text(nic, "forwards")) ==
               port_forwards_find_ssh(net->forwards);
}

static int forwarding_attach(const char *directory, const json_t *nic, const char *name)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, ends) != 0)
        return -1;
    json_auto_t *answer =
        forwarding_call(directory, json_field_text(nic, "socket"), FORWARDING_TAKE_BACK,
                        forwarding_has(nic, "name", name) ? "" : name, ends[1]);
    close(ends[1]);
    if (!answer)
        close(ends[0]);
    return answer ? ends[0] : -1;
}

int forwarding_take_back(const char *machine_path, const struct machine_config *config,
                         const struct net_config *net, bool may_return)
{
    char copy[PATH_MAX];
    snprintf(copy, sizeof(copy), "%s", machine_path);
    const char *directory = dirname(copy);
    json_auto_t *list = forwarding_list_own(directory, config);
    const json_t *nic;
    size_t i;
    json_array_foreach (list, i, nic)
        if (forwarding_fits(nic, config, net) && (may_return || !forwarding_is_away(nic)))
            return forwarding_attach(directory, nic, config->name);
    json_array_foreach (list, i, nic) {
        const unsigned number = (unsigned)json_field_number(nic, "card");
        const bool fits = forwarding_fits(nic, config, machine_config_find_net(config, number));
        const bool is_in_the_way = forwarding_is_away(nic) && (!fits || !may_return) &&
                                   port_forwards_check_free(net->forwards, NULL) != 0;
        if (is_in_the_way || (!forwarding_is_away(nic) && !fits))
            forwarding_ask(directory, nic, FORWARDING_END);
    }
    return -1;
}
