// The counters and sizes of domains, from the method "stats" of their machines.
#include <errno.h>
#include <sched.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "devices/net/net_mac.h"
#include "host/machines/machine_client.h"
#include "programs/libvirt/domains/domain.h"
#include "programs/libvirt/procedures.h"
#include "vmm/qcow2/qcow2_chain.h"

enum {
    GROUP_STATE = 1,
    GROUP_CPU = 2,
    GROUP_BALLOON = 4,
    GROUP_VCPUS = 8,
    GROUP_NICS = 16,
    GROUP_DISKS = 32
};
enum { FILTER_FLAGS = 0xff, NO_WAIT = 1 << 29, WITH_BACKING = 1 << 30, STRINGS_ARE_OKAY = 4 };
enum { VCPU_RUNNING = 1, PREFIX_SIZE = 32, NIC_COUNTERS = 8 };

// Returns a new object, or NULL if the machine doesn't run or answer. All numbers read as 0 then.
static json_t *statistics_read(const struct domain *domain)
{
    json_t *stats = NULL;
    if (domain->client)
        control_client_call(domain->client, "stats", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &stats,
                            &(struct error){0});
    return stats;
}

static const json_t *statistics_of_device(const json_t *stats, const char *id)
{
    return json_list_find(json_object_get(stats, "devices"), "id", id);
}

// ---- CPUs and memory ----

static unsigned statistics_count_cpus(const struct domain *domain)
{
    return domain_select_config(domain, false)->config.cpus;
}

static uint64_t statistics_vcpu_time(const json_t *stats, unsigned index)
{
    return json_field_number(json_array_get(json_object_get(stats, "vcpus"), index), "cpu_ns");
}

// As in libvirt, this covers the whole process, so it doesn't drop when a vCPU is removed.
static uint64_t statistics_cpu_time(const json_t *stats)
{
    return json_field_number(json_object_get(stats, "process"), "cpu_ns");
}

static uint64_t statistics_memory(const struct domain *domain, const json_t *stats)
{
    const uint64_t all = domain_select_config(domain, false)->config.memory;
    const uint64_t current = json_field_number(json_object_get(stats, "balloon"), "current_bytes");
    const uint64_t plugged = json_field_number(json_object_get(stats, "memory"), "size_bytes");
    return MIN(current ?: plugged ?: all, all);
}

uint64_t domain_current_memory(const struct domain *domain)
{
    json_auto_t *stats = statistics_read(domain);
    return statistics_memory(domain, stats);
}

static int statistics_get_info(struct libvirt_call *call, struct domain *domain)
{
    json_auto_t *stats = statistics_read(domain);
    xdr_put_u32(call->reply, domain->state);
    xdr_put_u64(call->reply, statistics_memory(domain, NULL) >> 10);
    xdr_put_u64(call->reply, statistics_memory(domain, stats) >> 10);
    xdr_put_u32(call->reply, statistics_count_cpus(domain));
    return libvirt_reply_u64(call, statistics_cpu_time(stats));
}

static int statistics_get_vcpus(struct libvirt_call *call, struct domain *domain)
{
    const unsigned count = (unsigned)MIN(statistics_count_cpus(domain), call->arguments[1].number);
    const size_t map_size = call->arguments[2].number;
    uint8_t maps[MACHINE_CPUS_LIMIT * sizeof(cpu_set_t)];
    json_auto_t *stats = statistics_read(domain);
    cpu_set_t allowed = {0};
    if (map_size > sizeof(allowed))
        return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "the CPU map is too large");
    sched_getaffinity(domain->id, sizeof(allowed), &allowed);
    xdr_put_u32(call->reply, count);
    for (unsigned i = 0; i < count; i++) {
        xdr_put_u32(call->reply, i);
        xdr_put_u32(call->reply, VCPU_RUNNING);
        xdr_put_u64(call->reply, statistics_vcpu_time(stats, i));
        xdr_put_u32(call->reply, (uint32_t)-2); // the host's CPU is unknown
        memcpy(maps + i * map_size, &allowed, map_size);
    }
    xdr_put_bytes(call->reply, maps, count * map_size);
    return 0;
}

// By libvirt's tags. Sizes are in KiB.
static const struct {
    const char *name, *key;
} memory_counters[] = {
    {"swap_in", "swapped_in_bytes"},
    {"swap_out", "swapped_out_bytes"},
    {"major_fault", "major_faults"},
    {"minor_fault", "minor_faults"},
    {"unused", "free_bytes"},
    {"available", "total_bytes"},
    {"current", NULL},
    {"rss", "process_resident_bytes"},
    {"usable", "available_bytes"},
    {0},
};

static bool statistics_find_memory(const struct domain *domain, const json_t *stats, unsigned tag,
                                   uint64_t *value)
{
    const char *key = memory_counters[tag].key;
    const json_t *source = json_object_get(stats, "memory");
    if (!key) {
        *value = statistics_memory(domain, stats) >> 10;
        return true;
    }
    if (!json_object_get(source, key))
        source = json_object_get(json_object_get(stats, "balloon"), "statistics");
    *value = json_field_number(source, key) >> (strstr(key, "_bytes") ? 10 : 0);
    return json_object_get(source, key) != NULL;
}

static int statistics_get_memory(struct libvirt_call *call, struct domain *domain)
{
    if (domain->running->config.balloon)
        domain_call(call, domain, "balloon", NULL, NULL); // asks the guest for new numbers
    json_auto_t *stats = statistics_read(domain);
    struct xdr_list list = xdr_list_begin(call->reply);
    uint64_t value;
    for (unsigned tag = 0; memory_counters[tag].name && list.count < call->arguments[1].number;
         tag++) {
        if (!statistics_find_memory(domain, stats, tag, &value))
            continue;
        xdr_list_add(&list);
        xdr_put_u32(call->reply, tag);
        xdr_put_u64(call->reply, value);
    }
    return 0;
}

// ---- disks ----

static const struct {
    const char *name, *bulk_name, *kind, *key;
} disk_counters[] = {
    {"rd_operations", "rd.reqs", "reads", "count"},
    {"rd_bytes", "rd.bytes", "reads", "bytes"},
    {"wr_operations", "wr.reqs", "writes", "count"},
    {"wr_bytes", "wr.bytes", "writes", "bytes"},
    {"flush_operations", "fl.reqs", "flushes", "count"},
    {"rd_total_times", "rd.times", "reads", "total_ns"},
    {"wr_total_times", "wr.times", "writes", "total_ns"},
    {"flush_total_times", "fl.times", "flushes", "total_ns"},
};
enum { DISK_COUNTERS = sizeof(disk_counters) / sizeof(disk_counters[0]), OLD_DISK_COUNTERS = 4 };

static const json_t *statistics_of_disk(const json_t *stats, const struct disk_config *disk)
{
    return disk ? statistics_of_device(stats, DISK_ID(disk->number)) : NULL;
}

// Without `disk`, returns the sum of all disks.
static uint64_t statistics_count_disk(const json_t *stats, const struct disk_config *disk,
                                      unsigned counter)
{
    const json_t *wanted = statistics_of_disk(stats, disk), *device;
    uint64_t sum = 0;
    size_t i;
    json_array_foreach (json_object_get(stats, "devices"), i, device)
        if (!disk || device == wanted)
            sum += json_field_number(
                json_object_get(json_object_get(device, "latency"), disk_counters[counter].kind),
                disk_counters[counter].key);
    return sum;
}

static int statistics_get_disk(struct libvirt_call *call, struct domain *domain)
{
    const char *name = call->arguments[1].text;
    const struct disk_config *disk = *name ? domain_find_disk(call, domain->running, name) : NULL;
    json_auto_t *stats = statistics_read(domain);
    if (*name && !disk)
        return -EINVAL;
    if (!call->procedure->variant) {
        for (unsigned i = 0; i < OLD_DISK_COUNTERS; i++)
            xdr_put_u64(call->reply, statistics_count_disk(stats, disk, i));
        return libvirt_reply_u64(call,
                                 json_field_number(statistics_of_disk(stats, disk), "errors"));
    }
    struct xdr_list list = xdr_list_begin(call->reply);
    for (unsigned i = 0; i < MIN(DISK_COUNTERS, call->arguments[2].number); i++)
        xdr_list_add_number(&list, "", disk_counters[i].name, XDR_LLONG,
                            statistics_count_disk(stats, disk, i));
    return libvirt_reply_u32(call, DISK_COUNTERS);
}

struct disk_sizes {
    uint64_t allocation, capacity, physical;
};

static int statistics_measure_disk(const struct domain *domain, const struct disk_config *disk,
                                   struct disk_sizes *sizes, struct error *err)
{
    const char *path = disk->path;
    json_auto_t *devices = NULL;
    struct stat st = {0};
    if (domain->client)
        control_client_call(domain->client, "device.list", NULL, NULL, 0, ACCESS_TIMEOUT_MS,
                            &devices, err);
    uint64_t seen = json_field_number(statistics_of_disk(devices, disk), "size_bytes");
    struct qcow2_header header;
    char backing[PATH_MAX];
    if (!seen && disk->is_qcow2 && qcow2_chain_peek(path, &header, backing, err) == 0)
        seen = header.size;
    *sizes = (struct disk_sizes){seen, seen, seen};
    if (stat(path, &st) != 0 && !seen)
        return error_set_errno(err, errno, "cannot access '%s'", path);
    if (S_ISREG(st.st_mode))
        *sizes = (struct disk_sizes){(uint64_t)st.st_blocks * S_BLKSIZE,
                                     seen ?: (uint64_t)st.st_size, (uint64_t)st.st_size};
    else if (!seen)
        return error_set(err, ENODATA,
                         "the size of '%s' is only available while the domain is running", path);
    return 0;
}

static int statistics_get_sizes(struct libvirt_call *call, struct domain *domain)
{
    const struct disk_config *disk =
        domain_find_disk(call, domain_select_config(domain, false), call->arguments[1].text);
    struct disk_sizes sizes;
    if (!disk || statistics_measure_disk(domain, disk, &sizes, call->err))
        return -EINVAL;
    xdr_put_u64(call->reply, sizes.allocation);
    xdr_put_u64(call->reply, sizes.capacity);
    return libvirt_reply_u64(call, sizes.physical);
}

// ---- NICs ----

static const char *const nic_counters[NIC_COUNTERS] = {"rx.bytes", "rx.pkts", "rx.errs", "rx.drop",
                                                       "tx.bytes", "tx.pkts", "tx.errs", "tx.drop"};

// The queues alternate between receiving and sending. A last odd one is for control.
static uint64_t statistics_count_nic(const json_t *stats, const struct net_config *nic,
                                     unsigned counter)
{
    enum { BYTES, PACKETS, ERRORS, DROPS, KINDS };
    const json_t *device = statistics_of_device(stats, NET_ID(nic->number)),
                 *queues = json_object_get(device, "queues");
    const unsigned sends = counter / KINDS, kind = counter % KINDS;
    uint64_t sum = 0;
    if (kind == DROPS)
        return json_field_number(json_object_get(device, "drops"), sends ? "sent" : "received");
    for (size_t pair = 0; kind != ERRORS && pair < json_array_size(queues) / 2; pair++)
        sum += json_field_number(json_array_get(queues, 2 * pair + sends),
                                 kind == BYTES ? "bytes" : "requests");
    return sum;
}

static int statistics_get_nic(struct libvirt_call *call, struct domain *domain)
{
    const char *name = call->arguments[1].text;
    json_auto_t *stats = statistics_read(domain);
    for (unsigned i = 0; i < domain->running->config.net_count; i++) {
        const struct net_config *nic = &domain->running->config.nets[i];
        char id[DEVICE_ID_SIZE], mac[NET_MAC_TEXT_SIZE];
        if (strcmp(name, domain_nic_target(nic, id)) != 0 &&
            strcasecmp(name, net_mac_format(nic->mac, mac)) != 0)
            continue;
        for (unsigned k = 0; k < NIC_COUNTERS; k++)
            xdr_put_u64(call->reply, statistics_count_nic(stats, nic, k));
        return 0;
    }
    return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "interface '%s' not found in the domain",
                        name);
}

// ---- all together ----

static void statistics_add_memory(struct xdr_list *list, const struct domain *domain,
                                  const json_t *stats)
{
    uint64_t value;
    for (unsigned tag = 0; memory_counters[tag].name; tag++)
        if (statistics_find_memory(domain, stats, tag, &value))
            xdr_list_add_number(list, "balloon.", memory_counters[tag].name, XDR_ULLONG, value);
    xdr_list_add_number(list, "balloon.", "maximum", XDR_ULLONG,
                        statistics_memory(domain, NULL) >> 10);
}

static void statistics_add_vcpus(struct xdr_list *list, const struct domain *domain,
                                 const json_t *stats)
{
    const unsigned count = statistics_count_cpus(domain);
    char prefix[PREFIX_SIZE];
    xdr_list_add_number(list, "vcpu.", "current", XDR_UINT, count);
    xdr_list_add_number(list, "vcpu.", "maximum", XDR_UINT,
                        domain_max_cpus(domain, domain_select_config(domain, false)));
    for (unsigned i = 0; stats && i < count; i++) {
        snprintf(prefix, sizeof(prefix), "vcpu.%u.", i);
        xdr_list_add_number(list, prefix, "state", XDR_INT, VCPU_RUNNING);
        xdr_list_add_number(list, prefix, "time", XDR_ULLONG, statistics_vcpu_time(stats, i));
    }
}

static void statistics_add_nics(struct xdr_list *list, const struct machine_config *config,
                                const json_t *stats)
{
    char prefix[PREFIX_SIZE], id[DEVICE_ID_SIZE];
    xdr_list_add_number(list, "net.", "count", XDR_UINT, config->net_count);
    for (size_t i = 0; i < config->net_count; i++) {
        const struct net_config *nic = &config->nets[i];
        snprintf(prefix, sizeof(prefix), "net.%zu.", i);
        xdr_list_add_text(list, prefix, "name", domain_nic_target(nic, id));
        for (unsigned k = 0; k < NIC_COUNTERS; k++)
            xdr_list_add_number(list, prefix, nic_counters[k], XDR_ULLONG,
                                statistics_count_nic(stats, nic, k));
    }
}

static void statistics_add_disks(struct xdr_list *list, const struct domain *domain,
                                 const json_t *stats)
{
    const struct domain_config *described = domain_select_config(domain, false);
    char prefix[PREFIX_SIZE];
    struct disk_sizes sizes;
    xdr_list_add_number(list, "block.", "count", XDR_UINT, described->config.disk_count);
    for (size_t i = 0; i < described->config.disk_count; i++) {
        const struct disk_config *disk = &described->config.disks[i];
        snprintf(prefix, sizeof(prefix), "block.%zu.", i);
        xdr_list_add_text(list, prefix, "name", described->targets[disk->number]);
        xdr_list_add_text(list, prefix, "path", disk->path);
        for (unsigned k = 0; stats && k < DISK_COUNTERS; k++)
            xdr_list_add_number(list, prefix, disk_counters[k].bulk_name, XDR_ULLONG,
                                statistics_count_disk(stats, disk, k));
        if (statistics_measure_disk(domain, disk, &sizes, &(struct error){0}))
            continue;
        xdr_list_add_number(list, prefix, "allocation", XDR_ULLONG, sizes.allocation);
        xdr_list_add_number(list, prefix, "capacity", XDR_ULLONG, sizes.capacity);
        xdr_list_add_number(list, prefix, "physical", XDR_ULLONG, sizes.physical);
    }
}

static int statistics_add_domain(struct libvirt_call *call, struct domain *domain, void *records)
{
    const json_t *wanted = call->arguments[0].list;
    const uint64_t groups = call->arguments[1].number ?: UINT32_MAX;
    char uuid[UUID_TEXT_SIZE];
    if (!domain_is_selected(call, domain, call->flags & FILTER_FLAGS) ||
        (json_array_size(wanted) && !json_list_has(wanted, uuid_format(&domain->uuid, uuid))))
        return 0;
    json_auto_t *stats = statistics_read(domain);
    xdr_list_add(records);
    domain_reply(call, domain);
    struct xdr_list list = xdr_list_begin(call->reply);
    if (groups & GROUP_STATE) {
        xdr_list_add_number(&list, "state.", "state", XDR_INT, domain->state);
        xdr_list_add_number(&list, "state.", "reason", XDR_INT, domain_state_reason(call, domain));
    }
    if (groups & GROUP_CPU && stats)
        xdr_list_add_number(&list, "cpu.", "time", XDR_ULLONG, statistics_cpu_time(stats));
    if (groups & GROUP_BALLOON)
        statistics_add_memory(&list, domain, stats);
    if (groups & GROUP_VCPUS)
        statistics_add_vcpus(&list, domain, stats);
    if (groups & GROUP_NICS && stats)
        statistics_add_nics(&list, &domain->running->config, stats);
    if (groups & GROUP_DISKS)
        statistics_add_disks(&list, domain, stats);
    return 0;
}

static int statistics_get_all(struct libvirt_call *call)
{
    struct xdr_list records = xdr_list_begin(call->reply);
    return domain_each(call, statistics_add_domain, &records);
}

const struct libvirt_procedure libvirt_statistics_procedures[] = {
    {16, "DomainGetInfo", "D", .on_domain = statistics_get_info,
     .note = "CPU time covers the whole process"},
    {20, "DomainGetVcpus", "Duu", .on_domain = statistics_get_vcpus, .live = true,
     .note = "reports the process's CPU affinity"},
    {159, "DomainMemoryStats", "Duf", .on_domain = statistics_get_memory, .live = true,
     .slow = true},
    {64, "DomainBlockStats", "Ds", .on_domain = statistics_get_disk, .live = true},
    {243, "DomainBlockStatsFlags", "Dsuf", .on_domain = statistics_get_disk, .live = true,
     .variant = true, .flags = STRINGS_ARE_OKAY},
    {194, "DomainGetBlockInfo", "Dsf", .on_domain = statistics_get_sizes},
    {65, "DomainInterfaceStats", "Ds", .on_domain = statistics_get_nic, .live = true},
    {344, "ConnectGetAllDomainStats", "Luf", .run = statistics_get_all,
     .flags = FILTER_FLAGS | NO_WAIT | WITH_BACKING,
     .note = "state, CPU, balloon, vCPUs, interfaces and disks"},
    {0},
};
