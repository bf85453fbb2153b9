#include "cluster/api/metrics/measure.h"

#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"

enum { SECTOR = 512 }; // the unit of diskstats, whatever the disk's sectors are

enum { USER, SYSTEM, STEAL, IDLE, MEMORY, DISK_READ, DISK_WRITTEN, RECEIVED, SENT };
const struct series_column measure_host_columns[] = {
    [USER] = {"cpu_user", SERIES_CPU_TIME},
    [SYSTEM] = {"cpu_system", SERIES_CPU_TIME},
    [STEAL] = {"cpu_steal", SERIES_CPU_TIME},
    [IDLE] = {"cpu_idle", SERIES_CPU_TIME},
    [MEMORY] = {"memory_used", SERIES_VALUE},
    [DISK_READ] = {"disk_read", SERIES_COUNTER},
    [DISK_WRITTEN] = {"disk_written", SERIES_COUNTER},
    [RECEIVED] = {"net_received", SERIES_COUNTER},
    [SENT] = {"net_sent", SERIES_COUNTER},
    {NULL, SERIES_VALUE},
};

static void now(struct measurement *measurement)
{
    *measurement = (struct measurement){.time_ns = clock_monotonic_ns(),
                                        .time_ms = clock_realtime_ns() / NSEC_PER_MSEC};
}

static FILE *open_in(const char *directory, const char *name)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/%s", directory, name);
    return fopen(path, "re");
}

static bool measure_exists(const char *directory, const char *kind, const char *name,
                           const char *file)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/%s/%s/%s", directory, kind, name, file);
    return access(path, F_OK) == 0;
}

// ---- the host ----

static void measure_cpu(const char *proc, uint64_t *values)
{
    unsigned long long user, nice, system, idle, iowait, irq, softirq, steal;
    auto_fclose FILE *file = open_in(proc, "stat");
    if (!file)
        return;
    if (fscanf(file, "cpu %llu %llu %llu %llu %llu %llu %llu %llu", &user, &nice, &system, &idle,
               &iowait, &irq, &softirq, &steal) == 8) {
        uint64_t tick = NSEC_PER_SEC / (uint64_t)sysconf(_SC_CLK_TCK);
        values[USER] = (user + nice) * tick;
        values[SYSTEM] = (system + irq + softirq) * tick;
        values[STEAL] = steal * tick;
        values[IDLE] = (idle + iowait) * tick;
    }
}

static uint64_t measure_read_memory(const char *proc, const char *which)
{
    char line[128], name[40];
    unsigned long long kib, found = 0;
    auto_fclose FILE *file = open_in(proc, "meminfo");
    while (file && !found && fgets(line, sizeof(line), file))
        if (sscanf(line, "%39[^:]: %llu", name, &kib) == 2 && strcmp(name, which) == 0)
            found = kib;
    return found * 1024;
}

uint64_t measure_host_memory(const char *proc)
{
    return measure_read_memory(proc, "MemTotal");
}

uint64_t measure_host_available_memory(const char *proc)
{
    return measure_read_memory(proc, "MemAvailable");
}

// Counts only physical disks, so that no transfer is counted twice. Partitions and stacked devices
// such as LVM's have no "device" link in /sys/block.
static void measure_disks(const char *proc, const char *sys, uint64_t *values)
{
    char line[512], name[64];
    unsigned long long read, written;
    auto_fclose FILE *file = open_in(proc, "diskstats");
    while (file && fgets(line, sizeof(line), file))
        if (sscanf(line, "%*u %*u %63s %*u %*u %llu %*u %*u %*u %llu", name, &read, &written) ==
                3 &&
            measure_exists(sys, "block", name, "device")) {
            values[DISK_READ] += read * SECTOR;
            values[DISK_WRITTEN] += written * SECTOR;
        }
}

// Whether the interface's traffic leaves the host, and isn't also counted on another interface.
static bool is_outer(const char *sys, const char *interface)
{
    static const char *const inner[] = {"bridge", "brport", "tun_flags", "bonding"};
    if (measure_exists(sys, "class/net", interface, "device"))
        return true;
    for (size_t i = 0; i < sizeof(inner) / sizeof(inner[0]); i++)
        if (measure_exists(sys, "class/net", interface, inner[i]))
            return false;
    return strcmp(interface, "lo") != 0 && !strchr(interface, '.'); // eth0.5 is a VLAN at eth0
}

static void measure_networks(const char *proc, const char *sys, uint64_t *values)
{
    char line[512], name[64];
    unsigned long long received, sent;
    auto_fclose FILE *file = open_in(proc, "net/dev");
    while (file && fgets(line, sizeof(line), file))
        if (sscanf(line, " %63[^:]: %llu %*u %*u %*u %*u %*u %*u %*u %llu", name, &received,
                   &sent) == 3 &&
            is_outer(sys, name)) {
            values[RECEIVED] += received;
            values[SENT] += sent;
        }
}

void measure_host(const char *proc, const char *sys, struct measurement *measurement)
{
    uint64_t *values = measurement->values;
    now(measurement);
    measure_cpu(proc, values);
    measure_disks(proc, sys, values);
    measure_networks(proc, sys, values);
    uint64_t all = measure_host_memory(proc), available = measure_host_available_memory(proc);
    values[MEMORY] = all > available ? all - available : 0;
}

// ---- a machine ----

enum { CPU, WAITED, RESIDENT, DISK, NET_RECEIVED, NET_SENT };
const struct series_column measure_machine_columns[] = {
    [CPU] = {"cpu", SERIES_CPU_TIME},
    [WAITED] = {"cpu_steal", SERIES_CPU_TIME},
    [RESIDENT] = {"memory_used", SERIES_VALUE},
    [DISK] = {"disk", SERIES_COUNTER},
    [NET_RECEIVED] = {"net_received", SERIES_COUNTER},
    [NET_SENT] = {"net_sent", SERIES_COUNTER},
    {NULL, SERIES_VALUE},
};

void measure_machine(const json_t *stats, struct measurement *measurement)
{
    uint64_t *values = measurement->values;
    const json_t *vcpu, *device, *queue;
    size_t i, q;
    now(measurement);
    json_array_foreach (json_object_get(stats, "vcpus"), i, vcpu) {
        values[CPU] += json_field_number(vcpu, "cpu_ns");
        values[WAITED] +=
            json_field_number(vcpu, "run_delay_ns") + json_field_number(vcpu, "ferry_steal_ns");
    }
    values[RESIDENT] =
        json_field_number(json_object_get(stats, "memory"), "process_resident_bytes");
    json_array_foreach (json_object_get(stats, "devices"), i, device) {
        const char *kind = json_string_value(json_object_get(device, "kind"));
        bool is_disk = kind && strcmp(kind, "virtio-blk") == 0;
        bool is_net = kind && strcmp(kind, "virtio-net") == 0;
        // A network's queues alternate: received, sent (virtio 1.2, 5.1.2).
        json_array_foreach (json_object_get(device, "queues"), q, queue)
            if (is_disk || is_net)
                values[is_disk ? DISK
                       : q % 2 ? NET_SENT
                               : NET_RECEIVED] += json_field_number(queue, "bytes");
    }
}
