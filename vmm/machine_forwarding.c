#include "vmm/machine_forwarding.h"

#include <errno.h>
#include <stdio.h>

#include "base/cleanup.h"
#include "devices/net/net_stream.h"
#include "devices/virtio/virtio_net.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_internal.h"

static struct device *machine_forwarding_find_nic(struct machine *m, unsigned number)
{
    char id[MACHINE_ID_SIZE];
    snprintf(id, sizeof(id), "net%u", number);
    return machine_devices_find(m, id);
}

int machine_forwarding_request(struct machine *m, const struct user_request *request, int fd)
{
    const struct net_config *net = machine_config_find_net(&m->config, request->nic);
    struct device *nic =
        net && net->kind == NET_USER ? machine_forwarding_find_nic(m, request->nic) : NULL;
    if (!nic)
        return -ENODEV;
    struct net_backend *backend = virtio_net_backend(nic);
    if (request->kind != USER_REQUEST_DEPART)
        return net_stream_tell_helper(backend, request, sizeof(*request), fd);
    auto_close int buffered = net_stream_detach(backend);
    return net_stream_tell_helper(backend, request, sizeof(*request), buffered);
}

void machine_forwarding_take_frames(struct machine *m, unsigned nic, struct byte_writer *frames,
                                    size_t limit)
{
    struct device *device = machine_forwarding_find_nic(m, nic);
    if (device)
        virtio_net_take_waiting(device, frames, limit);
}

void machine_forwarding_inject_frames(struct machine *m, unsigned nic, struct byte_reader *frames)
{
    struct device *device = machine_forwarding_find_nic(m, nic);
    if (device)
        virtio_net_inject(device, frames);
}
