"""What docs/reference/benchmarks.md shows, and under which conditions."""

from collections import namedtuple

IDLE_CPUS = 0.25  # a host is idle if other programs use at most this many CPUs
PLACES = {
    "host": "without a guest",
    "kvm": "with KVM",
    "partial-kvm": "with a KVM that emulates the guest's kernel mode",
    "stand-in": "natively, but with an emulated guest CPU",
    "lab": "in the lab, an emulated host where ratios are only indicative",
}

Baseline = namedtuple("Baseline", "name pattern")  # stands for the best of the subjects that match the pattern
Row = namedtuple("Row", "label case metric better baseline")
Table = namedtuple("Table", "title introduction rows")

QEMU, MICROVM, TCP = Baseline("QEMU", "qemu*"), Baseline("QEMU microvm", "microvm*"), Baseline("bare TCP", "bare TCP")
FIXED = Baseline("best --streams", "ferry --streams *")
PASST, CGROUPS = Baseline("passt", "passt*"), Baseline("cgroups", "cgroup*")


def rows(label, case, metric, better, *baselines):
    return [Row(label, case, metric, better, baseline) for baseline in baselines]


TABLES = [
    Table("Live migration", "ferry uses its default settings, and the link is unlimited unless a speed is given.", [
              *rows("2 GiB without TLS", "migrate-unshaped", "mb_per_s", "higher", QEMU, TCP),
              *rows("400 MiB without TLS", "migrate-small", "mb_per_s", "higher", QEMU, TCP),
              *rows("2 GiB with TLS", "migrate-tls", "mb_per_s", "higher", QEMU, FIXED),
              *rows("1 Gbit/s with TLS", "migrate-1gbit", "mb_per_s", "higher", QEMU, FIXED, TCP),
              *rows("1 Gbit/s, compressible data", "migrate-1gbit-compressible", "mb_per_s", "higher", QEMU, FIXED)]),
    Table("Startup and memory", "Each machine has one vCPU. The memory overhead excludes the guest's RAM.", [
        *rows("Time to first output", "start", "first_byte_ms", "lower", MICROVM),
        *rows("Linux boot time", "linux", "init_ms", "lower", MICROVM),
        *rows("Memory overhead", "memory", "idle_pss_kib", "lower", MICROVM)]),
    Table("Startup under systemd", "ferry puts each background machine in its own systemd scope, which takes extra time.",
          rows("Time for run --detach", "start-systemd", "start_ms", "lower", Baseline("no scope", "no scope"))),
    Table("Disks and NICs", "Disk reads are random, 4 KiB in size, and bypass the host's page cache. The datagrams travel between "
          "two machines on a bridge.", [
              *rows("IOPS at queue depth 32", "blk-direct-read-32", "iops", "higher", QEMU, Baseline("bare disk", "bare disk")),
              *rows("Datagram throughput", "net-bulk-vhost", "mb_per_s", "higher", Baseline("QEMU with vhost", "qemu vhost")),
              *rows("Datagram throughput", "net-bulk", "mb_per_s", "higher", Baseline("QEMU without vhost", "qemu")),
              *rows("Datagrams delivered", "net-bulk", "arrived_percent", "higher", Baseline("QEMU without vhost", "qemu"))]),
    Table("The default network", "A network namespace takes the guest's place, and transfers data over one TCP connection.", [
        *rows("Upload rate", "user-net", "upload", "higher", PASST, TCP),
        *rows("Download rate", "user-net", "download", "higher", PASST),
        *rows("Upload CPU time", "user-net", "upload_cpu", "lower", PASST)]),
    Table("CPU scheduling", "These rows cover ferry's built-in scheduler. Overhead is the share of a CPU's time in which no guest runs.", [
        *rows("Share error with 8 machines", "sched-machines-8", "share_error", "lower", CGROUPS),
        *rows("Overhead with busy guests", "sched-cost", "overhead", "lower", CGROUPS),
        *rows("Overhead with 0.5 ms bursts", "sched-cost-sleepers", "overhead", "lower", CGROUPS),
        *rows("Overhead with 4 ms bursts", "sched-cost-bursts", "overhead", "lower", CGROUPS)]),
]
CASES = {row.case for table in TABLES for row in table.rows}
