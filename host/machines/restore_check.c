#include "host/machines/restore_check.h"

#include <fcntl.h>
#include <string.h>
#include <sys/ioctl.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "host/machines/machine_files.h"
#include "vmm/cpu/kvm_device.h"

static int restore_check_processor(const struct cpuid_table *cpuid, struct error *err)
{
    auto_free struct cpuid_table *supported = calloc(1, sizeof(*supported));
    auto_close int kvm = kvm_device_open(err);
    if (kvm < 0)
        return kvm;
    if (!supported)
        return error_set(err, ENOMEM, "out of memory");
    bool has_deadline = ioctl(kvm, KVM_CHECK_EXTENSION, KVM_CAP_TSC_DEADLINE_TIMER) > 0;
    int r = cpuid_get_supported(kvm, supported, err);
    return r ? r : cpuid_check(cpuid, supported, has_deadline, err);
}

static int restore_check_socket(const char *path, struct error *err)
{
    const char *name;
    auto_close int dir = path_open_parent(path, &name);
    if (dir < 0 || faccessat(dir, ".", W_OK, 0) != 0)
        return error_set_errno(err, dir < 0 ? -dir : errno, "the directory of the socket '%s'",
                               path);
    return 0;
}

static bool restore_check_uses_tap(const struct machine_config *config, const char *tap)
{
    for (unsigned i = 0; config && i < config->net_count; i++)
        if (config->nets[i].kind == NET_TAP && strcmp(config->nets[i].interface, tap) == 0)
            return true;
    return false;
}

static int restore_check_net(const struct net_config *net, const struct machine_config *running,
                             struct error *err)
{
    int fds[MACHINE_NET_QUEUES_LIMIT];
    struct error why = {0};
    if (net->kind == NET_SOCKET && net->listens)
        return restore_check_socket(net->interface, err);
    if (!net_has_tap(net))
        return 0;
    memset(fds, 0xff, sizeof(fds));
    int r = machine_files_open_net(net, NULL, false, fds, &why);
    for (unsigned i = 0; !r && i < MACHINE_NET_QUEUES_LIMIT && fds[i] >= 0; i++)
        close(fds[i]);
    if (!r || (r == -EBUSY && restore_check_uses_tap(running, net->interface)))
        return 0;
    return error_set(err, -r, "%s", why.message);
}

int restore_check_networks(const struct machine_config *config,
                           const struct machine_config *running, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->net_count && !r; i++)
        r = restore_check_net(&config->nets[i], running, err);
    return r || !config->vsock.socket ? r : restore_check_socket(config->vsock.socket, err);
}

int restore_check_host(const struct machine_config *config, const struct cpuid_table *cpuid,
                       const struct machine_config *running, struct error *err)
{
    struct machine_config diskless = *config;
    diskless.disk_count = 0;
    int r = machine_files_check_host(&diskless, err);
    if (!r)
        r = restore_check_processor(cpuid, err);
    if (!r)
        r = machine_files_check_unmanaged(config, err);
    if (!r && !running)
        r = machine_files_check_macs(config, err);
    return r ? r : restore_check_networks(config, running, err);
}
