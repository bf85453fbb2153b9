// The order of the calls to KVM that docs/internals/kvm.md gives, where no KVM refuses another: a
// wrong one loses state.
#include <check.h>
#include <stdarg.h>
#include <string.h>
#include <sys/ioctl.h>

#include "tests/unit/run_suite.h"
#include "vmm/cpu/vcpu_state.h"
#include "vmm/machine_clock.h"

enum { HOST_KHZ = 2000000, CALLS = 64 };

static unsigned long calls[CALLS];
static int call_count;
static bool refuses_msrs;

int ioctl(int fd, unsigned long request, ...)
{
    va_list arguments;
    va_start(arguments, request);
    void *argument = va_arg(arguments, void *);
    va_end(arguments);
    ck_assert_int_lt(call_count, CALLS);
    calls[call_count++] = request;
    if (request == KVM_GET_TSC_KHZ)
        return HOST_KHZ;
    if (request == KVM_GET_MSRS || request == KVM_SET_MSRS)
        return refuses_msrs ? 0 : (int)((struct kvm_msrs *)argument)->nmsrs;
    return 0;
}

static int place_of(unsigned long request)
{
    for (int i = 0; i < call_count; i++)
        if (calls[i] == request)
            return i;
    ck_abort_msg("call %#lx is missing", request);
}

#define assert_before(first, second) ck_assert_int_lt(place_of(first), place_of(second))

static const struct kvm kvm = {.abilities = {.xsave_size = sizeof(struct kvm_xsave), .xcrs = true}};

START_TEST(test_vcpu_state)
{
    struct vcpu_state state = {0};
    struct error err = {0};
    ck_assert_int_eq(vcpu_state_get(&state, &kvm, 0, &err), 0);
    assert_before(KVM_GET_MP_STATE, KVM_GET_VCPU_EVENTS);
    assert_before(KVM_GET_VCPU_EVENTS, KVM_GET_SREGS);
    assert_before(KVM_GET_VCPU_EVENTS, KVM_GET_DEBUGREGS);
    assert_before(KVM_GET_MP_STATE, KVM_GET_REGS);

    call_count = 0;
    ck_assert_int_eq(vcpu_state_put(&state, &kvm, 0, false, &err), 0);
    assert_before(KVM_SET_REGS, KVM_SET_VCPU_EVENTS);
    assert_before(KVM_SET_SREGS, KVM_SET_LAPIC);
    assert_before(KVM_SET_LAPIC, KVM_SET_VCPU_EVENTS);
    vcpu_state_free(&state);
}
END_TEST

// Without scaling, KVM_SET_TSC_KHZ succeeds as well, but the TSC jumps.
START_TEST(test_frequency)
{
    struct vcpu vcpu = {0};
    struct vcpus vcpus = {.kvm = &kvm, .list = &vcpu, .count = 1};
    struct machine_clock clock = {.vcpu_count = 1, .tsc_khz = HOST_KHZ + HOST_KHZ / 100};
    struct error err = {0};
    ck_assert_int_eq(machine_clock_put(&clock, &vcpus, false, &err), -ENOTSUP);
    for (int i = 0; i < call_count; i++)
        ck_assert_uint_ne(calls[i], KVM_SET_TSC_KHZ);
}
END_TEST

START_TEST(test_refused_msrs)
{
    struct vcpu_state state = {0};
    struct error err = {0};
    ck_assert_int_eq(vcpu_state_get(&state, &kvm, 0, &err), 0);
    refuses_msrs = true;
    state.msrs->nmsrs = 2;
    state.msrs->entries[0] = (struct kvm_msr_entry){.index = 0x480, .data = 1}; // of VMX
    state.msrs->entries[1] = (struct kvm_msr_entry){.index = 0x48, .data = 0};
    ck_assert_int_eq(vcpu_state_put(&state, &kvm, 0, false, &err), 0);
    state.msrs->entries[1].data = 1;
    ck_assert_int_eq(vcpu_state_put(&state, &kvm, 0, false, &err), -ENOTSUP);
    ck_assert_ptr_nonnull(strstr(err.message, "0x48 (SPEC_CTRL)"));
    vcpu_state_free(&state);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("kvm_order");
    TCase *tc = tcase_create("kvm_order");
    tcase_add_test(tc, test_vcpu_state);
    tcase_add_test(tc, test_frequency);
    tcase_add_test(tc, test_refused_msrs);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
