// Prints what this host's KVM answers, in the format of docs/internals/testing.md#recorded-hosts.
// The tests' stand-in for KVM can then play this host.
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/utsname.h>

#include "base/cleanup.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/cpu/kvm_device.h"
#include "vmm/cpu/msr.h"
#include "vmm/doctor/doctor.h"
#include "vmm/layout.h"

enum { CAPABILITIES = 512, MSRS_LIMIT = 1024 };

static void doctor_record_capabilities(FILE *out, int kvm_fd)
{
    fputs("# cap NUMBER ANSWER; capabilities that answer 0 are left out\n", out);
    for (int capability = 0; capability < CAPABILITIES; capability++) {
        int answer = ioctl(kvm_fd, KVM_CHECK_EXTENSION, capability);
        if (answer > 0)
            fprintf(out, "cap %d %d\n", capability, answer);
    }
}

static void doctor_record_cpuid(FILE *out, const struct cpuid_table *table)
{
    fputs("# cpuid LEAF SUBLEAF FLAGS EAX EBX ECX EDX\n", out);
    for (uint32_t i = 0; i < table->count; i++) {
        const struct kvm_cpuid_entry2 *e = &table->entries[i];
        fprintf(out, "cpuid 0x%08x 0x%08x 0x%08x 0x%08x 0x%08x 0x%08x 0x%08x\n", e->function,
                e->index, e->flags, e->eax, e->ebx, e->ecx, e->edx);
    }
}

// Returns a list that the caller frees, or NULL with a message.
static struct kvm_msr_list *doctor_record_list_msrs(int kvm_fd, unsigned long request,
                                                    struct error *err)
{
    struct kvm_msr_list *list = calloc(1, sizeof(*list) + MSRS_LIMIT * sizeof(list->indices[0]));
    if (list) {
        list->nmsrs = MSRS_LIMIT;
        if (ioctl(kvm_fd, request, list) == 0)
            return list;
    }
    error_set_errno(err, errno, "cannot get the MSR list from KVM");
    free(list);
    return NULL;
}

static int doctor_record_msrs(FILE *out, int kvm_fd, int vcpu_fd, struct error *err)
{
    auto_free struct kvm_msr_list *of_vcpu =
        doctor_record_list_msrs(kvm_fd, KVM_GET_MSR_INDEX_LIST, err);
    auto_free struct kvm_msr_list *of_host =
        of_vcpu ? doctor_record_list_msrs(kvm_fd, KVM_GET_MSR_FEATURE_INDEX_LIST, err) : NULL;
    if (!of_host)
        return -err->code;
    uint64_t value;
    fputs("# msr INDEX; a refused-msr is listed, but a new vCPU can't read it and write it back\n",
          out);
    for (uint32_t i = 0; i < of_vcpu->nmsrs; i++) {
        uint32_t index = of_vcpu->indices[i];
        bool works = msr_read(vcpu_fd, index, &value) == 0 && msr_write(vcpu_fd, index, value) == 0;
        fprintf(out, "%s 0x%x\n", works ? "msr" : "refused-msr", index);
    }
    fputs("# feature-msr INDEX VALUE\n", out);
    for (uint32_t i = 0; i < of_host->nmsrs; i++)
        if (msr_read(kvm_fd, of_host->indices[i], &value) == 0)
            fprintf(out, "feature-msr 0x%x 0x%" PRIx64 "\n", of_host->indices[i], value);
    return 0;
}

// `kvm` has a VM.
static int doctor_record_answers(FILE *out, const struct kvm *kvm, struct error *err)
{
    struct cpuid_table cpuid;
    struct utsname system = {0};
    bool native;
    if (doctor_ring0_is_native(kvm->fd, NULL, &native, err) ||
        cpuid_get_supported(kvm->fd, &cpuid, err) || kvm_create_chips(kvm, err))
        return -err->code;
    auto_close int vcpu_fd = kvm_vm_ioctl(kvm, KVM_CREATE_VCPU, NULL);
    int r = vcpu_fd < 0 ? vcpu_fd : cpuid_set(vcpu_fd, &cpuid);
    if (r)
        return error_set_errno(err, -r, "cannot create a test vCPU");
    uname(&system);
    fprintf(out, "# The KVM of Linux %s, recorded by ferry %s.\n", system.release, FERRY_VERSION);
    fprintf(out, "ring0 %s\n", native ? "native" : "emulated");
    fprintf(out, "tsc-khz %u\n", kvm_get_tsc_khz(vcpu_fd));
    doctor_record_capabilities(out, kvm->fd);
    doctor_record_cpuid(out, &cpuid);
    return doctor_record_msrs(out, kvm->fd, vcpu_fd, err);
}

int doctor_record_kvm(FILE *out, struct error *err)
{
    struct kvm kvm;
    auto_close int kvm_fd = kvm_device_open(err);
    if (kvm_fd < 0)
        return kvm_fd;
    if (kvm_check(&kvm, kvm_fd, err) || kvm_create_vm(&kvm, LAYOUT_KVM_IDENTITY, err))
        return -err->code;
    int r = doctor_record_answers(out, &kvm, err);
    kvm_close(&kvm);
    return r;
}
