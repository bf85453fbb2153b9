#include "vmm/doctor/doctor.h"

#include <sys/prctl.h>

#include <cpuid.h>
#include <fcntl.h>
#include <linux/io_uring.h>
#include <linux/kvm.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/files/bounded_read.h"
#include "base/files/free_space.h"
#include "base/library.h"
#include "base/optional_features.h"
#include "base/process/run_program.h"
#include "base/process/systemd_scope.h"
#include "base/sandbox/sandbox.h"
#include "base/sandbox/sandbox_namespaces.h"
#include "base/text/message.h"
#include "base/units.h"
#include "vmm/boot/firmware_files.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/cpu/kvm.h"
#include "vmm/cpu/kvm_device.h"
#include "vmm/doctor/doctor_noise.h"
#include "vmm/sched/cpu_cgroup.h"

// The landlock versions that introduced these features.
enum { LANDLOCK_TRUNCATE = 3, LANDLOCK_NETWORK = 4, LANDLOCK_SCOPES = 6 };

struct examination {
    void (*report)(const struct doctor_finding *finding, void *opaque);
    void *opaque;
    const struct runtime_dir *dir;
    struct doctor_summary *summary;
};

const char *doctor_verdict_name(enum doctor_verdict verdict)
{
    static const char *const names[] = {"ok", "note", "warning", "bad"};
    return names[verdict];
}

static void doctor_find(struct examination *e, enum doctor_verdict verdict, const char *subject,
                        const char *consequence, const char *format, ...)
    __attribute__((format(printf, 5, 6)));
static void doctor_find(struct examination *e, enum doctor_verdict verdict, const char *subject,
                        const char *consequence, const char *format, ...)
{
    struct doctor_finding finding = {.verdict = verdict, .subject = subject};
    va_list args;
    va_start(args, format);
    message_vformat(finding.fact, sizeof(finding.fact), format, args);
    va_end(args);
    snprintf(finding.consequence, sizeof(finding.consequence), "%s", consequence);
    if (verdict > e->summary->worst)
        e->summary->worst = verdict;
    e->report(&finding, e->opaque);
}

// ---- CPU and kernel ----

static bool cpu_has_virtualisation(const char **which)
{
    unsigned a, b, c, d;
    if (__get_cpuid(1, &a, &b, &c, &d) && c & (1u << 5)) {
        *which = "VMX";
        return true;
    }
    if (__get_cpuid(0x80000001, &a, &b, &c, &d) && c & (1u << 2)) {
        *which = "SVM";
        return true;
    }
    return false;
}

static void examine_cpu(struct examination *e)
{
    unsigned a, b, c, d;
    const char *which;
    if (cpu_has_virtualisation(&which))
        doctor_find(e, DOCTOR_GOOD, "cpu", "", "the CPU supports %s", which);
    else
        doctor_find(e, DOCTOR_NOTE, "cpu",
                    "standard guests require VMX or SVM. Enable virtualization in the firmware "
                    "settings, or nested virtualization if this host is a VM",
                    "the CPU doesn't support VMX or SVM");
    if (!__get_cpuid(1, &a, &b, &c, &d) || !(c & (1u << 31)))
        return;
    unsigned signature[4] = {0};
    __cpuid(0x40000000, a, signature[0], signature[1], signature[2]);
    doctor_find(e, DOCTOR_NOTE, "hypervisor",
                "the clock stops whenever the hypervisor pauses this host, so a cluster must rely "
                "on disk locks rather than lease deadlines",
                "this host is a VM (hypervisor: '%.12s')", (const char *)signature);
}

// ---- KVM ----

struct ability {
    int number;
    const char *name;
    enum doctor_verdict missing; // how serious it is if it is missing
    const char *consequence;     // what follows if it is missing
};

// Machines run without these. kvm_check() knows those that they need.
static const struct ability abilities[] = {
    {KVM_CAP_TSC_DEADLINE_TIMER, "TSC deadline timer", DOCTOR_NOTE,
     "guests use the slower periodic timer"},
    {KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2, "dirty log with manual protection", DOCTOR_WARNING,
     "large machines stall during migration"},
    {KVM_CAP_STEAL_TIME, "steal time", DOCTOR_NOTE, "guests can't see their steal time"},
    {KVM_CAP_TSC_CONTROL, "TSC scaling", DOCTOR_NOTE,
     "the guest TSC is only preserved between hosts with the same frequency"},
    {KVM_CAP_BINARY_STATS_FD, "binary statistics", DOCTOR_NOTE,
     "`ferry stats` doesn't show second-level page sizes"},
};
enum { ABILITIES = sizeof(abilities) / sizeof(abilities[0]) };

static void examine_abilities(struct examination *e, int kvm_fd)
{
    char present[400] = "";
    for (int i = 0; i < ABILITIES; i++) {
        const struct ability *a = &abilities[i];
        if (ioctl(kvm_fd, KVM_CHECK_EXTENSION, a->number) <= 0) {
            doctor_find(e, a->missing, "kvm ability", a->consequence, "missing: %s", a->name);
            continue;
        }
        size_t used = strlen(present);
        snprintf(present + used, sizeof(present) - used, "%s%s", used ? ", " : "", a->name);
    }
    if (*present)
        doctor_find(e, DOCTOR_GOOD, "kvm abilities", present, "present:");
    int vcpus = ioctl(kvm_fd, KVM_CHECK_EXTENSION, KVM_CAP_MAX_VCPUS);
    int advised = ioctl(kvm_fd, KVM_CHECK_EXTENSION, KVM_CAP_NR_VCPUS);
    doctor_find(e, DOCTOR_GOOD, "kvm limits", "", "up to %d vCPUs per machine (%d recommended)",
                vcpus, advised);
}

static void examine_nesting(struct examination *e, int kvm_fd)
{
    struct cpuid_table supported;
    const char *which;
    char advice[200] = "--nested requires a CPU with VMX or SVM";
    if (cpuid_get_supported(kvm_fd, &supported, NULL) == 0 && cpuid_nesting(&supported)) {
        doctor_find(e, DOCTOR_GOOD, "nesting", "machines with --nested can run their own guests",
                    "KVM allows nested virtualization");
        return;
    }
    if (cpu_has_virtualisation(&which))
        snprintf(advice, sizeof(advice),
                 "to use --nested, add `options kvm_%s nested=1` to /etc/modprobe.d/kvm.conf, then "
                 "reload that module or reboot",
                 strcmp(which, "VMX") == 0 ? "intel" : "amd");
    doctor_find(e, DOCTOR_NOTE, "nesting", advice, "KVM doesn't allow nested virtualization");
}

static void examine_ring0(struct examination *e, int kvm_fd)
{
    struct error err = {0};
    double mips;
    bool native;
    // Measures the speed again for the report. The verdict comes from doctor_ring0_is_native(),
    // because starting a machine uses the same function.
    if (doctor_ring0_measure(kvm_fd, &mips, &err) != 0 ||
        doctor_ring0_is_native(kvm_fd, e->dir, &native, &err) != 0) {
        doctor_find(e, DOCTOR_BAD, "ring 0", "machines can't run", "%s", err.message);
        return;
    }
    e->summary->ring0_known = true;
    e->summary->ring0_native = native;
    if (native)
        doctor_find(e, DOCTOR_GOOD, "ring 0", "stock kernels are supported",
                    "guest ring 0 runs natively");
    else
        doctor_find(e, DOCTOR_WARNING, "ring 0",
                    "this KVM can only run ferry's test guest. For Linux and other standard "
                    "guests, use a host with VMX or SVM",
                    "guest ring 0 is emulated (%.1f million instructions per second)", mips);
}

static void explain_no_kvm(struct examination *e, int code)
{
    const char *which;
    struct stat st;
    if (code == EACCES || code == EPERM)
        doctor_find(e, DOCTOR_BAD, "kvm",
                    "to run machines, join the kvm group (`usermod -aG kvm USER`) and log in again",
                    "you don't have permission to open /dev/kvm");
    else if (code != ENOENT && code != ENODEV && code != ENXIO)
        doctor_find(e, DOCTOR_BAD, "kvm", "machines can't run", "cannot open /dev/kvm: %s",
                    strerror(code));
    else if (!cpu_has_virtualisation(&which)) // loading a module would not help
        doctor_find(e, DOCTOR_BAD, "kvm",
                    "to run machines, enable virtualization in the firmware settings, or nested "
                    "virtualization if this host is a VM",
                    "/dev/kvm is missing, and CPU virtualization is unavailable");
    else if (stat("/sys/module/kvm", &st) == 0)
        doctor_find(e, DOCTOR_BAD, "kvm",
                    "to run machines, load kvm_intel or kvm_amd (check dmesg if that fails)",
                    "the kernel supports KVM, but /dev/kvm is missing");
    else
        doctor_find(e, DOCTOR_BAD, "kvm",
                    "to run machines, load kvm_intel or kvm_amd with modprobe. For a container, "
                    "pass --device /dev/kvm",
                    "the CPU supports %s, but /dev/kvm is missing", which);
}

// Reports how long KVM polls when a vCPU halts, and whether a vCPU that spins in a PAUSE loop
// leaves the guest. ferry never disables such exits (KVM_CAP_X86_DISABLE_EXITS).
static void examine_halts(struct examination *e, int kvm_fd)
{
    static const char *const loops[] = {"/sys/module/kvm_intel/parameters/ple_gap",
                                        "/sys/module/kvm_amd/parameters/pause_filter_count"};
    char polls[40], loop[40] = "";
    bool can_be_told = ioctl(kvm_fd, KVM_CHECK_EXTENSION, KVM_CAP_HALT_POLL) > 0;
    bounded_read_line("/sys/module/kvm/parameters/halt_poll_ns", polls, sizeof(polls));
    if (*polls && strcmp(polls, "0") != 0)
        doctor_find(e, DOCTOR_NOTE, "halts",
                    can_be_told ? "guests wake up faster at the cost of host CPU time; machines "
                                  "that use ferry's own scheduler don't poll"
                                : "guests wake up faster at the cost of host CPU time",
                    "KVM polls for up to %s ns before a halted vCPU sleeps (halt_poll_ns)", polls);
    else
        doctor_find(e, DOCTOR_NOTE, "halts", "", "KVM doesn't poll before a halted vCPU sleeps");
    for (unsigned i = 0; i < 2 && !*loop; i++)
        bounded_read_line(loops[i], loop, sizeof(loop));
    bool exits = *loop && strcmp(loop, "0") != 0;
    doctor_find(e, DOCTOR_NOTE, "spinning",
                exits ? "a spinning vCPU yields to another vCPU in the same machine"
                      : "a spinning vCPU keeps its CPU until its time slice ends",
                exits ? "PAUSE loops trigger a VM exit"
                      : "spinning vCPUs aren't detected (no pause-loop exiting)");
}

static void examine_kvm(struct examination *e)
{
    int kvm_fd = open("/dev/kvm", O_RDWR | O_CLOEXEC);
    if (kvm_fd < 0) {
        explain_no_kvm(e, errno);
        return;
    }
    struct kvm kvm;
    struct error why = {0};
    if (kvm_check(&kvm, kvm_fd, &why)) {
        doctor_find(e, DOCTOR_BAD, "kvm", "machines can't run", "%s", why.message);
    } else {
        e->summary->kvm_usable = true;
        doctor_find(e, DOCTOR_GOOD, "kvm", "", "/dev/kvm is accessible (API version %d)",
                    KVM_API_VERSION);
        examine_abilities(e, kvm_fd);
        examine_halts(e, kvm_fd);
        examine_nesting(e, kvm_fd);
        examine_ring0(e, kvm_fd);
    }
    close(kvm_fd);
}

// ---- the host's services ----

// Reports which backends can share CPU time on this host (docs/internals/scheduling.md).
static void examine_cpu_time(struct examination *e)
{
    struct error two = {0}, one = {0};
    bool has_two = cpu_cgroup_usable(2, &two) == 0, has_one = cpu_cgroup_usable(1, &one) == 0;
    doctor_find(e, DOCTOR_GOOD, "cpu time", "--cpu-backend auto uses the first one listed",
                "available backends: %s%sferry's own scheduler (own)", has_two ? "cgroup2, " : "",
                has_one ? "cgroup1, " : "");
    if (!has_two)
        doctor_find(
            e, DOCTOR_NOTE, "cpu time",
            geteuid() == 0 && systemd_scope_is_available()
                ? "this doesn't affect background machines, which run in their own systemd scopes"
                : "",
            "cgroup2 is unavailable: %s", two.message);
    if (!has_one)
        doctor_find(e, DOCTOR_NOTE, "cpu time", "", "cgroup1 is unavailable: %s", one.message);
    int cookies = prctl(PR_SCHED_CORE, PR_SCHED_CORE_GET, 0, PR_SCHED_CORE_SCOPE_THREAD, 0);
    if (cookies != 0 && errno == EINVAL)
        doctor_find(e, DOCTOR_NOTE, "cpu time", "--cpu-group is unavailable",
                    "the kernel doesn't support core scheduling");
}

static void examine_huge_pages(struct examination *e)
{
    char line[100], pages[40];
    bounded_read_line("/sys/kernel/mm/transparent_hugepage/enabled", line, sizeof(line));
    if (strstr(line, "[always]") || strstr(line, "[madvise]"))
        doctor_find(e, DOCTOR_GOOD, "huge pages", "guest RAM is backed by 2 MiB pages",
                    "transparent huge pages: %s", line);
    else
        doctor_find(e, DOCTOR_NOTE, "huge pages",
                    "guest RAM is backed by 4 KiB pages, which is slower",
                    "transparent huge pages: %s", *line ? line : "none");
    bounded_read_line("/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages", pages,
                      sizeof(pages));
    if (*pages && strcmp(pages, "0") != 0)
        doctor_find(e, DOCTOR_NOTE, "hugetlb", "", "%s huge pages (2 MiB) are reserved", pages);
}

static void examine_cgroups(struct examination *e)
{
    char controllers[200];
    struct stat st;
    bounded_read_line("/sys/fs/cgroup/cgroup.controllers", controllers, sizeof(controllers));
    if (strstr(controllers, "cpu"))
        doctor_find(e, DOCTOR_GOOD, "cgroups", "", "version 2: %s", controllers);
    else if (stat("/sys/fs/cgroup/cpu/cpu.shares", &st) == 0)
        doctor_find(e, DOCTOR_GOOD, "cgroups", "", "version 1, with the cpu controller");
    else
        doctor_find(e, DOCTOR_NOTE, "cgroups",
                    "the kernel can't enforce CPU shares between machines",
                    "no cpu controller is available");
}

static void examine_io_uring(struct examination *e)
{
    struct io_uring_params params = {0};
    int fd = (int)syscall(SYS_io_uring_setup, 4, &params);
    if (fd < 0) {
        doctor_find(e, DOCTOR_WARNING, "io_uring", "required for disks", "not usable: %s",
                    strerror(errno));
        return;
    }
    close(fd);
    doctor_find(e, DOCTOR_GOOD, "io_uring", "", "usable");
}

// Reports which parts of the sandbox this host supports (docs/reference/threat-model.md).
static void examine_sandbox(struct examination *e)
{
    struct sandbox_abilities has;
    struct error why = {0};
    sandbox_find_abilities(&has);
    if (has.filters)
        doctor_find(e, DOCTOR_GOOD, "call filters", "",
                    "each thread is restricted to the system calls it needs");
    else
        doctor_find(e, DOCTOR_WARNING, "call filters", "machines can only run with --sandbox off",
                    "the kernel doesn't support seccomp filters");
    if (sandbox_try_namespaces(&why) == 0)
        doctor_find(e, DOCTOR_GOOD, "namespaces", "",
                    "each machine has its own user, mount and network namespaces");
    else
        doctor_find(e, DOCTOR_NOTE, "namespaces",
                    "isolation from host files and networks relies on the other sandbox layers",
                    "not available: %s", why.message);
    if (!has.landlock)
        doctor_find(e, DOCTOR_WARNING, "landlock",
                    "host files are only protected by their permissions, so run each machine as a "
                    "separate user",
                    "not available");
    else if (has.landlock < LANDLOCK_SCOPES)
        doctor_find(e, DOCTOR_NOTE, "landlock",
                    has.landlock < LANDLOCK_TRUNCATE
                        ? "a machine process could truncate other machines' files"
                        : "a machine process could signal other processes owned by the same user",
                    "version %d: files%s", has.landlock,
                    has.landlock < LANDLOCK_NETWORK ? "" : ", TCP ports");
    else
        doctor_find(e, DOCTOR_GOOD, "landlock", "", "version %d: files, TCP ports, signals",
                    has.landlock);
}

static void examine_tun(struct examination *e)
{
    int fd = open("/dev/net/tun", O_RDWR | O_CLOEXEC);
    if (fd >= 0) {
        close(fd);
        doctor_find(e, DOCTOR_GOOD, "tap", "", "/dev/net/tun is accessible");
    } else
        doctor_find(e, DOCTOR_NOTE, "tap", "--net tap=... doesn't work for this user",
                    "/dev/net/tun: %s", strerror(errno));
}

static void examine_firmware(struct examination *e)
{
    bool uefi = firmware_check_installed(FIRMWARE_UEFI, NULL) == 0,
         bios = firmware_check_installed(FIRMWARE_BIOS, NULL) == 0;
    if (uefi && bios)
        doctor_find(e, DOCTOR_GOOD, "firmware", "", "UEFI and BIOS boot are available");
    if (!uefi)
        doctor_find(e, DOCTOR_NOTE, "firmware", "image-based machines won't start",
                    "UEFI firmware not found (Debian package: ovmf)");
    if (!bios)
        doctor_find(e, DOCTOR_NOTE, "firmware", "BIOS-only disks won't boot",
                    "BIOS firmware not found (Debian package: seabios)");
}

// Programs that machines from images need besides.
static void examine_images(struct examination *e)
{
    static const char *const programs[][2] = {
        {"qemu-img", "qemu-utils"}, {"ssh", "openssh-client"}, {"gpgv", "gpgv"}};
    struct error why = {0};
    bool missing = false;
    for (size_t i = 0; i < sizeof(programs) / sizeof(programs[0]); i++) {
        if (program_check_installed(programs[i][0], programs[i][1], &why) == 0)
            continue;
        missing = true;
        doctor_find(e, DOCTOR_NOTE, "images", "required for image-based machines", "%s",
                    why.message);
    }
    if (library_load(LIBRARY_SLIRP, "", NULL, &why) != 0)
        doctor_find(e, DOCTOR_NOTE, "images", "required for image-based machines", "%s",
                    why.message);
    else if (!missing)
        doctor_find(e, DOCTOR_GOOD, "images", "", "the required image tools are installed");
}

// Libraries that ferry loads when it needs them.
static void examine_screens(struct examination *e)
{
    static const struct {
        enum library library;
        const char *consequence;
    } libraries[] = {{LIBRARY_VNC, "VNC viewers can't connect to machines"},
                     {LIBRARY_PNG, "screenshots are limited to PPM format"}};
    bool missing = optional_feature_is_absent("vnc");
    if (missing)
        doctor_find(e, DOCTOR_NOTE, "screens", libraries[0].consequence,
                    "ferry was built without VNC support");
    for (size_t i = missing ? 1 : 0; i < sizeof(libraries) / sizeof(libraries[0]); i++) {
        struct error why = {0};
        if (library_load(libraries[i].library, "", NULL, &why) == 0)
            continue;
        missing = true;
        doctor_find(e, DOCTOR_NOTE, "screens", libraries[i].consequence, "%s", why.message);
    }
    if (!missing)
        doctor_find(e, DOCTOR_GOOD, "screens", "", "the VNC and PNG libraries are installed");
}

// What disks need that several hosts reach without a file system between them, such as LVM on a
// LUN.
static void examine_shared_disks(struct examination *e)
{
    const bool is_absent = optional_feature_is_absent("sanlock");
    if (is_absent || access("/run/sanlock/sanlock.sock", F_OK) != 0) {
        doctor_find(e, DOCTOR_NOTE, "shared disks",
                    "cluster machines can't write to volumes shared between hosts",
                    is_absent ? "ferry was built without sanlock support"
                              : "sanlock isn't running (Debian: apt-get install sanlock)");
        return;
    }
    if (access("/dev/watchdog", F_OK) == 0 && access("/run/wdmd/wdmd.sock", F_OK) == 0)
        doctor_find(e, DOCTOR_GOOD, "shared disks", "", "sanlock is running with a watchdog");
    else
        doctor_find(
            e, DOCTOR_WARNING, "shared disks",
            "this host won't be reset if it fails to kill a machine that lost its disk",
            "sanlock is running without a watchdog (check /dev/watchdog and the wdmd service)");
}

static void examine_runtime_dir(struct examination *e)
{
    struct free_space space;
    char available[32];
    if (!e->dir)
        doctor_find(e, DOCTOR_BAD, "runtime directory", "machines can't run", "not usable");
    else if (free_space_measure(e->dir->fd, NULL, &space) == 0)
        doctor_find(e, DOCTOR_GOOD, "runtime directory", "", "%s, %s free", e->dir->path,
                    units_format_size(space.available, available, sizeof(available)));
}

void doctor_conclude(void (*report)(const struct doctor_finding *finding, void *opaque),
                     void *opaque, struct doctor_summary *summary)
{
    struct examination *e =
        &(struct examination){.report = report, .opaque = opaque, .summary = summary};
    if (summary->ring0_native && summary->worst != DOCTOR_BAD && summary->has_broken_helper)
        doctor_find(e, DOCTOR_WARNING, "result", "",
                    "some machines can't start on this host; see the warnings above");
    else if (summary->ring0_native && summary->worst != DOCTOR_BAD)
        doctor_find(e, DOCTOR_GOOD, "result", "",
                    "this host can run Linux and other standard guests");
    else if (e->summary->ring0_native)
        doctor_find(e, DOCTOR_BAD, "result", "",
                    "this host can't run standard guests; see the lines marked 'bad'");
    else
        doctor_find(e, DOCTOR_WARNING, "result", "",
                    "this host can't run standard guests. " KVM_DEVICE_ADVICE);
}

void doctor_examine(const struct runtime_dir *dir,
                    void (*report)(const struct doctor_finding *finding, void *opaque),
                    void *opaque, struct doctor_summary *summary)
{
    struct examination e = {.report = report, .opaque = opaque, .dir = dir, .summary = summary};
    *summary = (struct doctor_summary){0};
    examine_cpu(&e);
    examine_kvm(&e);
    examine_cpu_time(&e);
    examine_huge_pages(&e);
    examine_cgroups(&e);
    examine_io_uring(&e);
    examine_sandbox(&e);
    examine_tun(&e);
    examine_firmware(&e);
    examine_images(&e);
    examine_screens(&e);
    examine_shared_disks(&e);
    examine_runtime_dir(&e);
    if (doctor_noise_examine("", report, opaque) == 0)
        doctor_find(&e, DOCTOR_GOOD, "noise", "", "no sources of benchmark noise found");
}
