// The order of the calls to KVM that docs/internals/kvm.md gives, where no KVM refuses another: a
// wrong one loses state.
#include <check.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>

#include "tests/unit/run_suite.h"
#include "vmm/cpu/vcpu_state.h"
#include "vmm/machine_clock.h"

enum { HOST_KHZ = 2000000, CALLS = 128 };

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

START_TEST(test_nested_state)
{
    struct kvm nesting = kvm;
    struct vcpu_state state = {0};
    struct error err = {0};
    nesting.nested_size = 4096;
    ck_assert_int_eq(vcpu_state_get(&state, &nesting, 0, &err), 0);
    ck_assert_int_eq(vcpu_state_put(&state, &nesting, 0, false, &err), 0);
    assert_before(KVM_SET_SREGS, KVM_SET_NESTED_STATE);
    assert_before(KVM_SET_MSRS, KVM_SET_NESTED_STATE);
    assert_before(KVM_SET_NESTED_STATE, KVM_SET_VCPU_EVENTS);
    call_count = 0;
    ck_assert_int_eq(vcpu_state_put(&state, &nesting, 0, true, &err), 0);
    assert_before(KVM_SET_NESTED_STATE, KVM_SET_REGS);

    refuses_msrs = true;
    state.msrs->nmsrs = 1;
    state.msrs->entries[0] = (struct kvm_msr_entry){.index = 0xc0010117, .data = 4096};
    ck_assert_int_eq(vcpu_state_put(&state, &nesting, 0, false, &err), -ENOTSUP);
    refuses_msrs = false;

    struct byte_writer w;
    struct byte_reader reader;
    byte_writer_init(&w);
    vcpu_state_save(&state, kvm.abilities.xsave_size, &w);
    byte_reader_init(&reader, w.data, w.length);
    ck_assert_int_eq(vcpu_state_load(&state, kvm.abilities.xsave_size, &reader, &err), 0);
    ck_assert_uint_eq(state.nested->size, 4096);
    w.data[w.length - 4096 + offsetof(struct kvm_nested_state, size)]++;
    byte_reader_init(&reader, w.data, w.length);
    ck_assert_int_eq(vcpu_state_load(&state, kvm.abilities.xsave_size, &reader, &err), -EPROTO);
    byte_writer_free(&w);
}
END_TEST

START_TEST(test_forged_nesting_never_reaches_kvm)
{
    enum { SVME = 1 << 12 };
    struct vcpu_state state = {0};
    struct error err = {0};
    ck_assert_int_eq(vcpu_state_get(&state, &kvm, 0, &err), 0);
    call_count = 0;
    state.sregs.efer = SVME;
    ck_assert_int_eq(vcpu_state_put(&state, &kvm, 0, false, &err), -EPROTO);
    state.sregs.efer = 0;
    state.msrs->entries[0] = (struct kvm_msr_entry){.index = MSR_EFER, .data = SVME};
    ck_assert_int_eq(vcpu_state_put(&state, &kvm, 0, false, &err), -EPROTO);
    state.msrs->nmsrs = 0;
    state.nested = calloc(1, sizeof(*state.nested));
    ck_assert_int_eq(vcpu_state_put(&state, &kvm, 0, false, &err), -EPROTO);
    ck_assert_int_eq(call_count, 0);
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
    tcase_add_test(tc, test_nested_state);
    tcase_add_test(tc, test_forged_nesting_never_reaches_kvm);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
