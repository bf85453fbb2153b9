#include "vmm/machine_forwarding.h"

#include <errno.h>
#include <stdio.h>

#include "base/cleanup.h"
#include "devices/net/net_stream.h"
#include "devices/virtio/virtio_net.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_internal.h"

int machine_forwarding_request(struct machine *m, const struct user_request *request, int fd)
{
    const struct net_config *net = machine_config_find_net(&m->config, request->card);
    char id[MACHINE_ID_SIZE];
    snprintf(id, sizeof(id), "net%u", request->card);
    struct device *card = net && net->kind == NET_USER ? machine_devices_find(m, id) : NULL;
    if (!card)
        return -ENODEV;
    struct net_backend *backend = virtio_net_backend(card);
    if (request->kind != USER_REQUEST_DEPART)
        return net_stream_tell_helper(backend, request, sizeof(*request), fd);
    auto_close int buffered = net_stream_detach(backend);
    return net_stream_tell_helper(backend, request, sizeof(*request), buffered);
}
