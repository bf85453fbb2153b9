#include "vmm/cpu/cpu_host.h"

#include <fcntl.h>
#include <sys/ioctl.h>

#include "base/cleanup.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/layout.h"

// Before Linux 5.19, only a vCPU reports the frequency.
static int cpu_host_read_tsc_khz(struct kvm *kvm, uint32_t *tsc_khz, struct error *err)
{
    int r = kvm_create_vm(kvm, LAYOUT_KVM_IDENTITY, err);
    if (r)
        return r;
    int vcpu_fd = kvm_vm_ioctl(kvm, KVM_CREATE_VCPU, NULL);
    if (vcpu_fd >= 0) {
        *tsc_khz = kvm_get_tsc_khz(vcpu_fd);
        close(vcpu_fd);
    }
    kvm_close(kvm);
    return vcpu_fd < 0 ? error_set_errno(err, -vcpu_fd, "creating a trial vCPU") : 0;
}

int cpu_host_examine(struct cpu_host *host, struct error *err)
{
    struct cpuid_table supported;
    struct kvm kvm;
    auto_close int fd = open("/dev/kvm", O_RDWR | O_CLOEXEC);
    if (fd < 0)
        return error_set_errno(err, errno, "opening /dev/kvm (see `ferry doctor`)");
    int r = kvm_check(&kvm, fd, err);
    if (!r)
        r = cpuid_get_supported(fd, &supported, err);
    if (r)
        return r;
    host->features = cpuid_offered_features(&supported, kvm.abilities.tsc_deadline);
    cpuid_best_model(&supported, &host->model);
    return kvm.abilities.tsc_control ? 0 : cpu_host_read_tsc_khz(&kvm, &host->model.tsc_khz, err);
}
