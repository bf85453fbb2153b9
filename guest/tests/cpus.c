// cpus: follows vCPU hotplug (devices/cpu_hotplug.h), and compares the clocks of all vCPUs after
// each change. Console input: `k` keeps the vCPUs that the host asks for, `r` releases them again,
// and `x` tries to start a vCPU that isn't present.
#include "guest/drivers/serial.h"
#include "guest/lib/console.h"
#include "guest/lib/cpu.h"
#include "guest/lib/kvm.h"
#include "guest/lib/ports.h"
#include "guest/lib/time.h"
#include "guest/tests/test.h"

enum { PORT_PRESENT = 0x660, PORT_INSERTED, PORT_REMOVAL, PORT_GPE = 0x620, GPE_CPUS = 1 << 3 };

struct clocks {
    uint64_t tsc, ns;
};

static void cpus_read_clocks(void *clocks)
{
    *(struct clocks *)clocks =
        (struct clocks){time_tsc_ordered(), kvm_clock_start() ? kvm_clock_ns() : 0};
}

// Each vCPU's clocks must lie between two readings on vCPU 0.
static bool cpus_report(void)
{
    static struct clocks seen[CPU_MAX], before, after;
    cpus_read_clocks(&before);
    bool agree = before.ns >= after.ns;
    cpu_run(cpu_count(), cpus_read_clocks, seen, sizeof(seen[0]));
    cpus_read_clocks(&after);
    for (unsigned i = 0; i < cpu_count(); i++)
        agree &= seen[i].tsc >= before.tsc && seen[i].tsc <= after.tsc && seen[i].ns >= before.ns &&
                 seen[i].ns <= after.ns;
    console_line("cpus online=%u clocks=%s", cpu_count(), agree ? "agree" : "differ");
    return agree;
}

static bool cpus_serve_event(void)
{
    for (uint8_t added; (added = port_read8(PORT_INSERTED));)
        if (added == cpu_count() && !cpu_start(added))
            return false;
    for (uint8_t wanted; (wanted = port_read8(PORT_REMOVAL));) {
        cpu_forget_last();
        port_write8(PORT_PRESENT, wanted);
    }
    return cpus_report();
}

bool test_cpus(void)
{
    console_line("cpus boot=%u", cpu_start_all());
    bool passes = cpus_report(), keeps = false;
    while (passes) {
        char key;
        if (serial_read(&key, 1)) {
            keeps = key == 'k';
            passes = key != 'x' || !cpu_start(cpu_count());
            console_line("cpus key=%c %s", key, passes ? "done" : "failed");
        }
        if (!keeps && port_read8(PORT_GPE) & GPE_CPUS)
            passes &= cpus_serve_event();
        time_sleep_ns(20000000);
    }
    return false;
}
