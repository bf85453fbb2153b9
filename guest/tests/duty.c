// duty: measures how long one vCPU really executes, by reading the TSC in a tight loop and adding
// up the steps that are too short to contain an exit. Unlike a loop count, the result doesn't
// depend on the CPU's speed. It's reported for periods=N (10) periods of 100 ms that start at the
// Unix time from_ms=N, so several guests can cover exactly the same periods. With sleep_us=N, the
// vCPU sleeps for N us on average after every work_us=M (500) of execution. Otherwise, it also
// reports what it loses in a typical millisecond on the CPU, which is the cost of the host's ticks.
#include "guest/lib/console.h"
#include "guest/lib/cpu.h"
#include "guest/lib/histogram.h"
#include "guest/lib/kvm.h"
#include "guest/lib/options.h"
#include "guest/lib/time.h"
#include "guest/tests/test.h"

enum { LONGEST_STEP_NS = 2000, PERIOD_NS = 100000000, PERIODS_MAX = 1000 };

// All times are in TSC ticks.
struct duty {
    uint64_t work, sleep;
    uint64_t worked; // since the last sleep
    uint64_t last;   // the latest reading
    uint64_t longest_step, millisecond;
    struct histogram late, lost;
};

// Spins until it has executed for `work` or the TSC reaches `end`. Returns the time executed.
static uint64_t duty_work(struct duty *duty, uint64_t work, uint64_t end)
{
    uint64_t ran = 0;
    while (ran < work && duty->last < end) {
        uint64_t now = time_tsc();
        if (now - duty->last <= duty->longest_step)
            ran += now - duty->last;
        duty->last = now;
    }
    return ran;
}

// Spins until the TSC reaches `end`. Returns the time executed.
static uint64_t duty_spin(struct duty *duty, uint64_t end)
{
    uint64_t total = 0;
    while (duty->last < end) {
        uint64_t start = duty->last, ran = duty_work(duty, duty->millisecond, end);
        uint64_t lost = duty->last - start - ran;
        if (lost < duty->millisecond / 10) // otherwise the vCPU was preempted
            histogram_add(&duty->lost, lost);
        total += ran;
    }
    return total;
}

// Sleeps vary in length, or they could fall into step with the host's scheduler.
static void duty_sleep(struct duty *duty)
{
    uint64_t now = time_tsc(), random = now * UINT64_C(0x9e3779b97f4a7c15) >> 16;
    uint64_t wake = now + duty->sleep / 2 + random % duty->sleep;
    while (time_sleep_until(wake) < wake)
        ;
    histogram_add(&duty->late, time_tsc() - wake);
    duty->worked = 0;
}

// Alternates between work and sleep until the TSC reaches `end`. Returns the time executed.
static uint64_t duty_run(struct duty *duty, uint64_t end)
{
    if (!duty->sleep)
        return duty_spin(duty, end);
    uint64_t total = 0;
    while (time_tsc() < end) {
        uint64_t ran = duty_work(duty, duty->work - duty->worked, end);
        total += ran;
        duty->worked += ran;
        if (duty->worked >= duty->work)
            duty_sleep(duty);
    }
    return total;
}

bool test_duty(void)
{
    static struct duty duty;
    static uint64_t ran[PERIODS_MAX];
    duty.work = time_ns_to_tsc(option_number("work_us", 500) * 1000);
    duty.sleep = time_ns_to_tsc(option_number("sleep_us", 0) * 1000);
    duty.longest_step = time_ns_to_tsc(LONGEST_STEP_NS);
    duty.millisecond = time_ns_to_tsc(1000000);
    uint64_t periods = option_number("periods", 10);
    uint64_t from = option_number("from_ms", 0) * 1000000;
    if (periods > PERIODS_MAX || !kvm_clock_start()) {
        console_line("duty needs kvmclock, and supports up to %u periods", PERIODS_MAX);
        return false;
    }
    cpu_start_all(); // enables the local APIC, whose timer ends each sleep
    // Being preempted between the two clocks would shift this guest's periods.
    uint64_t epoch = kvm_clock_epoch_ns(), tolerance = time_ns_to_tsc(100000), start, now;
    do {
        start = time_tsc();
        now = epoch + kvm_clock_ns();
    } while (time_tsc() - start > tolerance);
    if (from > now)
        start += time_ns_to_tsc(from - now);
    duty_run(&duty, start);
    duty.late = (struct histogram){0};
    duty.lost = (struct histogram){0};
    for (uint64_t i = 0; i < periods; i++)
        ran[i] = duty_run(&duty, start + (i + 1) * time_ns_to_tsc(PERIOD_NS));
    for (uint64_t i = 0; i < periods; i++)
        console_line("duty ran_us=%lu", time_tsc_to_ns(ran[i]) / 1000);
    test_summary("on_time=%u ticks_ns_per_ms=%lu late_p50_us=%lu late_p99_us=%lu", from > now,
                 time_tsc_to_ns(histogram_percentile(&duty.lost, 500)),
                 time_tsc_to_ns(histogram_percentile(&duty.late, 500)) / 1000,
                 time_tsc_to_ns(histogram_percentile(&duty.late, 990)) / 1000);
    return true;
}
