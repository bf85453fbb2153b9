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
        return error_set(err, code,
                         "/dev/kvm isn't available on this host (run `ferry doctor` to find out "
                         "why). " KVM_DEVICE_ADVICE);
    case EACCES:
    case EPERM:
        return error_set(err, code,
                         "cannot open /dev/kvm: permission denied. Join the kvm group (`usermod "
                         "-aG kvm USER`) and log in again. " KVM_DEVICE_ADVICE);
    default:
        return error_set(err, code, "cannot open /dev/kvm: %s. " KVM_DEVICE_ADVICE, strerror(code));
    }
}
