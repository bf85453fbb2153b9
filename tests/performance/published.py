"""What docs/reference/benchmarks.md shows, and under which conditions."""

IDLE_CPUS = 0.25  # a host is idle if other programs use at most this many CPUs
PLACES = {
    "host": "without a guest",
    "kvm": "with KVM",
    "partial-kvm": "with a KVM that emulates the guest's kernel mode",
    "stand-in": "natively, but with an emulated guest CPU",
    "lab": "in the lab, an emulated host where ratios are only indicative",
}
CASES = set()
