#include "vmm/cpu/kvm_device.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>

int kvm_device_open(struct error *err)
{
    int fd = open("/dev/kvm", O_RDWR | O_CLOEXEC);
    if (fd >= 0)
        return fd;
    const int code = errno;
    switch (code) {
    case ENOENT:
    case ENODEV:
    case ENXIO:
        return error_set(
            err, code,
            "/dev/kvm: this host offers no KVM (`ferry doctor` says why). " KVM_DEVICE_ADVICE);
    case EACCES:
    case EPERM:
        return error_set(err, code,
                         "/dev/kvm: permission denied (join the group kvm: `usermod -aG kvm USER`, "
                         "then log in again). " KVM_DEVICE_ADVICE);
    default:
        return error_set(err, code, "opening /dev/kvm: %s. " KVM_DEVICE_ADVICE, strerror(code));
    }
}
