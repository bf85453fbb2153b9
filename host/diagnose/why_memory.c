// Findings about memory shortage in the guest or on the host, and about exits to emulated devices.
#include <stdio.h>

#include "base/units.h"
#include "host/diagnose/findings.h"

#define FULL_SWAP    (20.0 * 1024 * 1024) // swap rate in bytes/s that saturates a guest
#define LEAST_SWAP   (64.0 * 1024)
#define FAULT_TIME   0.005    // seconds that a major page fault stops a vCPU
#define EXIT_TIME    0.000005 // the same for an exit to an emulated device
#define LEAST_WEIGHT 0.05

static void check_swap(struct why *why)
{
    const json_t *balloon = json_object_get(why->stats, "balloon");
    const json_t *now = json_object_get(balloon, "statistics");
    const json_t *old = json_object_get(json_object_get(why->old_stats, "balloon"), "statistics");
    double size = why_number(balloon, "size_bytes"), target = why_number(balloon, "target_bytes");
    if (!json_object_get(old, "swapped_in_bytes"))
        return;
    double rate =
        (why_growth(old, now, "swapped_in_bytes") + why_growth(old, now, "swapped_out_bytes")) /
        why->seconds;
    char action[160] = "increase the machine's --memory", speed[32], taken[32];
    if (rate < LEAST_SWAP)
        return;
    units_format_size((uint64_t)rate, speed, sizeof(speed));
    if (target > 0 && target < size) {
        snprintf(action, sizeof(action), "ferry balloon %s %.0fM", why->name, size / (1 << 20));
        why_add(why, "swap", rate / FULL_SWAP, action,
                "The guest is swapping (%s/s) because the balloon is holding %s of its memory.",
                speed, units_format_size((uint64_t)(size - target), taken, sizeof(taken)));
    } else {
        why_add(why, "swap", rate / FULL_SWAP, action,
                "The guest is swapping (%s/s) because it's low on memory.", speed);
    }
}

static void check_host_memory(struct why *why)
{
    double faults = why_growth(why->old_stats, why->stats, "major_faults") / why->seconds;
    if (faults * FAULT_TIME >= LEAST_WEIGHT)
        why_add(why, "host-swap", faults * FAULT_TIME,
                "free up host memory; if you just ran ferry restore, wait for memory to load or "
                "use --preload",
                "The host is paging the machine's memory in from disk (%.0f faults per second).",
                faults);
}

static void check_exits(struct why *why)
{
    const json_t *old = json_object_get(why->old_stats, "vcpus"), *vcpu;
    double exits = 0;
    size_t i;
    json_array_foreach (json_object_get(why->stats, "vcpus"), i, vcpu) {
        const json_t *before = json_object_get(json_array_get(old, i), "exits");
        const json_t *now = json_object_get(vcpu, "exits");
        exits += why_growth(before, now, "io") + why_growth(before, now, "mmio");
    }
    exits /= why->seconds;
    if (exits * EXIT_TIME >= LEAST_WEIGHT)
        why_add(why, "exits", exits * EXIT_TIME,
                "reduce serial console output (boot with 'quiet') and use virtio devices",
                "The guest is accessing slow emulated devices %.0f times per second.", exits);
}

void why_check_memory(struct why *why)
{
    check_swap(why);
    check_host_memory(why);
    check_exits(why);
}
