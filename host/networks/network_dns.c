#include "host/networks/network_dns.h"

#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/data_dir.h"
#include "base/json_fields.h"
#include "base/process/environment.h"
#include "base/process/memory_limit.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "base/process/systemd_scope.h"
#include "base/units.h"
#include "devices/net/net_tap.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"

enum { ARGUMENTS_LIMIT = 32, END_MS = 5000 };

#define BY_MAC "--dhcp-ignore-clid"

// ---- the process ----

// Returns what follows `begin` in the first argument that starts so, or NULL. Each argument in
// `line` ends with a zero byte.
static const char *find_argument(const char *line, ssize_t length, const char *begin)
{
    for (const char *argument = line; argument < line + length; argument += strlen(argument) + 1)
        if (strncmp(argument, begin, strlen(begin)) == 0)
            return argument + strlen(begin);
    return NULL;
}

// Whether the process was started with this PID file, and with the argument `wanted` unless that is
// NULL. This rules out an unrelated process that has reused the PID. The process may have another
// path to the same file, such as through a symbolic link.
static bool is_server(pid_t pid, const char *pid_file, const char *wanted)
{
    char line[16384];
    struct stat own, named;
    ssize_t length = bounded_read_file(line, sizeof(line), "/proc/%d/cmdline", (int)pid);
    const char *path = length > 0 ? find_argument(line, length, "--pid-file=") : NULL;
    return path && (!wanted || find_argument(line, length, wanted)) && stat(pid_file, &own) == 0 &&
           stat(path, &named) == 0 && own.st_dev == named.st_dev && own.st_ino == named.st_ino;
}

// Returns the process ID in the server's PID file, or 0.
static pid_t network_dns_read_pid(const char *directory)
{
    char text[16];
    uint64_t pid;
    bounded_read_file(text, sizeof(text), "%s/dnsmasq.pid", directory);
    text[strcspn(text, "\n")] = 0;
    return units_parse_number(text, INT_MAX, &pid) == 0 ? (pid_t)pid : 0;
}

// Returns a pidfd of the server, or -1 if it doesn't run with this argument (NULL: with any).
static int find_process(const char *directory, const char *wanted)
{
    char pid_file[PATH_MAX + 32];
    snprintf(pid_file, sizeof(pid_file), "%s/dnsmasq.pid", directory);
    const pid_t pid = network_dns_read_pid(directory);
    if (!pid)
        return -1;
    int process = (int)syscall(SYS_pidfd_open, pid, 0);
    if (process < 0 || is_server(pid, pid_file, wanted))
        return process;
    close(process);
    return -1;
}

bool network_dns_is_running(const char *directory)
{
    auto_close int process = find_process(directory, NULL);
    return process >= 0;
}

static ino_t network_namespace_of(pid_t pid)
{
    char path[64];
    struct stat st;
    snprintf(path, sizeof(path), "/proc/%d/ns/net", (int)pid);
    return stat(path, &st) == 0 ? st.st_ino : 0;
}

bool network_dns_is_out_of_reach(const char *directory)
{
    const ino_t host = network_namespace_of(1), own = network_namespace_of(getpid());
    return host && own && own != host && network_dns_is_running(directory) &&
           network_namespace_of(network_dns_read_pid(directory)) == host;
}

// dnsmasq keeps its lease file open for writing.
bool network_dns_watch(const char *directory, int inotify)
{
    char path[PATH_MAX + 8];
    snprintf(path, sizeof(path), "%s/leases", directory);
    return inotify_add_watch(inotify, path, IN_CLOSE_WRITE) >= 0 &&
           network_dns_is_running(directory);
}

static int send_signal(int process, int number, struct error *err)
{
    if (syscall(SYS_pidfd_send_signal, process, number, NULL, 0) == 0 || errno == ESRCH)
        return 0;
    return error_set_errno(err, errno, "cannot send SIG%s to dnsmasq", sigabbrev_np(number));
}

bool network_dns_is_current(const char *directory)
{
    auto_close int process = find_process(directory, BY_MAC);
    return process >= 0;
}

int network_dns_stop(const char *directory, struct error *err)
{
    auto_close int process = find_process(directory, NULL);
    if (process < 0)
        return 0;
    struct pollfd end = {.fd = process, .events = POLLIN};
    int r = send_signal(process, SIGTERM, err);
    if (!r && poll(&end, 1, END_MS) == 0) {
        r = send_signal(process, SIGKILL, err);
        poll(&end, 1, END_MS);
    }
    return r;
}

// ---- its files ----

// dnsmasq's user must be able to read the files with the names. ferry may loosen the permissions of
// its own directories for that, but not those of others.
static int let_others_pass(const char *directory, struct error *err)
{
    char path[PATH_MAX + 1], own[PATH_MAX];
    struct stat st;
    int r = data_dir_path("", own, err);
    if (r)
        return r;
    size_t own_length = strlen(own) - 1; // without the slash at its end
    snprintf(path, sizeof(path), "%s/", directory);
    for (char *slash = strchr(path + 1, '/'); slash; slash = strchr(slash + 1, '/')) {
        *slash = 0;
        bool is_own = (size_t)(slash - path) >= own_length;
        if (stat(path, &st) != 0)
            return error_set_errno(err, errno, "cannot access '%s'", path);
        if (!(st.st_mode & S_IXOTH) && (!is_own || chmod(path, st.st_mode | S_IXOTH) != 0))
            return error_set(err, EACCES,
                             "the dnsmasq user can't access '%s'. To fix this, run: chmod o+x '%s'",
                             directory, path);
        *slash = '/';
    }
    return 0;
}

// Writes a file with a line for each object of a list.
static int network_dns_write_list(const struct network *network, const char *directory,
                                  const char *name, const json_t *list,
                                  void (*write_line)(FILE *out, const struct network *network,
                                                     const json_t *object),
                                  struct error *err)
{
    auto_free char *text = NULL;
    size_t length;
    FILE *out = open_memstream(&text, &length);
    for (size_t i = 0; out && i < json_array_size(list); i++)
        write_line(out, network, json_array_get(list, i));
    return network_write_file(directory, name, out && fclose(out) == 0 ? text : NULL, err);
}

static void network_dns_write_address(FILE *out, const struct network *network, const json_t *nic)
{
    fprintf(out, "%s,%s\n", json_field_text(nic, "mac"), json_field_text(nic, "ip"));
}

static void network_dns_write_name(FILE *out, const struct network *network, const json_t *nic)
{
    char host[NAME_LIMIT + 1];
    network_write_host_name(json_field_text(nic, "name"), host);
    fprintf(out, "%s %s.%s.internal %s\n", json_field_text(nic, "ip"), host, network->name, host);
}

int network_dns_write_nics(const struct network *network, const char *directory, const json_t *nics,
                           struct error *err)
{
    int r = network_dns_write_list(network, directory, "addresses", nics, network_dns_write_address,
                                   err);
    return r ? r
             : network_dns_write_list(network, directory, "names", nics, network_dns_write_name,
                                      err);
}

// A line is: time, MAC address, address, name, id.
json_t *network_dns_leases(const char *directory)
{
    char path[PATH_MAX + 8], line[1200], mac[NET_MAC_TEXT_SIZE], address[SUBNET_ADDRESS_SIZE];
    json_t *leases = json_array();
    snprintf(path, sizeof(path), "%s/leases", directory);
    auto_fclose FILE *file = fopen(path, "re");
    while (file && fgets(line, sizeof(line), file)) {
        char host[64] = "*";
        if (sscanf(line, "%*s %17s %15s %63s", mac, address, host) >= 2)
            json_array_append_new(leases,
                                  json_pack("{s:s, s:s, s:s, s:I, s:s*}", "mac", mac, "ip", address,
                                            "line", line, "expires", (json_int_t)atoll(line),
                                            "host", *host == '*' ? NULL : host));
    }
    return leases;
}

static void network_dns_write_lease(FILE *out, const struct network *network, const json_t *lease)
{
    fputs(json_field_text(lease, "line"), out);
}

// Returns whether a lease was removed from the list.
static bool network_dns_drop_conflicts(json_t *leases, const json_t *nics)
{
    const size_t count = json_array_size(leases);
    for (size_t i = count; i-- > 0;) {
        const json_t *lease = json_array_get(leases, i);
        const json_t *nic = json_list_find(nics, "ip", json_field_text(lease, "ip"));
        if (nic && strcmp(json_field_text(nic, "mac"), json_field_text(lease, "mac")) != 0)
            json_array_remove(leases, i);
    }
    return json_array_size(leases) != count;
}

int network_dns_reload(const struct network *network, const char *directory, const json_t *nics,
                       struct error *err)
{
    auto_close int process = find_process(directory, NULL);
    json_auto_t *leases = network_dns_leases(directory);
    if (process < 0)
        return 0;
    if (!network_dns_drop_conflicts(leases, nics))
        return send_signal(process, SIGHUP, err);
    // dnsmasq never gives a leased address to another NIC, and reads its lease file only at
    // startup. So stop it, remove the conflicting leases, and start it again.
    int r = network_dns_stop(directory, err);
    json_auto_t *last = network_dns_leases(directory);
    network_dns_drop_conflicts(last, nics);
    if (!r)
        r = network_dns_write_list(network, directory, "leases", last, network_dns_write_lease,
                                   err);
    int started = network_dns_start(network, directory, r ? NULL : err);
    return r ? r : started;
}

// ---- the start ----

struct arguments {
    char *list[ARGUMENTS_LIMIT]; // ends with NULL
    unsigned count;
    bool failed;
};

__attribute__((format(printf, 2, 3))) static void add(struct arguments *arguments,
                                                      const char *format, ...)
{
    va_list values;
    va_start(values, format);
    if (arguments->count + 1 == ARGUMENTS_LIMIT ||
        vasprintf(&arguments->list[arguments->count], format, values) < 0)
        arguments->failed = true;
    else
        arguments->count++;
    va_end(values);
}

// The addresses outside DHCP's range are free for machines with fixed addresses.
static void add_dhcp(struct arguments *arguments, const struct network *network, uint32_t router,
                     const char *directory)
{
    const struct subnet *subnet = &network->subnet;
    uint32_t first_address, last_address;
    char first[SUBNET_ADDRESS_SIZE], last[SUBNET_ADDRESS_SIZE], mask[SUBNET_ADDRESS_SIZE];
    char own[SUBNET_ADDRESS_SIZE];
    network_find_range(network, &first_address, &last_address);
    subnet_format_address(first_address, first);
    subnet_format_address(last_address, last);
    subnet_format_address(subnet_mask(subnet), mask);
    if (network->cluster.id) {
        add(arguments, "--dhcp-range=%s,static,%s,1h", first, mask);
        add(arguments, "--dhcp-hostsfile=%s/addresses", directory);
        add(arguments, "--addn-hosts=%s/names", directory);
    } else {
        add(arguments, "--dhcp-range=%s,%s,%s,1h", first, last, mask);
        add(arguments, "--dhcp-hostsfile=%s/hosts", directory);
        add(arguments, "--dhcp-hostsdir=%s/cluster", directory);
    }
    add(arguments, "--dhcp-leasefile=%s/leases", directory);
    add(arguments, "--dhcp-authoritative");
    // Guests often derive their client ID from /etc/machine-id, which copies of a disk share. Then
    // they would get the same address.
    add(arguments, BY_MAC);
    add(arguments, "--no-ping"); // the ping would delay each new machine by three seconds
    add(arguments, "--dhcp-option=option:mtu,%u", net_tap_mtu(network->bridge));
    subnet_format_address(router, own);
    add(arguments, "--dhcp-option=option:dns-server,%s", own);
    // A network without outside access must not become the machine's default route.
    add(arguments, "--dhcp-option=option:router%s%s", network->nat ? "," : "",
        network->nat ? own : "");
    // With VXLAN, this host doesn't know the names of machines on other hosts, so guests may supply
    // their own names. They can't take the name of a machine that this host knows.
    if (!network->vxlan)
        add(arguments, "--dhcp-ignore-names");
}

// dnsmasq parses what guests send, so it gets none of the caller's secrets. Its first process exits
// when the server runs.
static int network_dns_spawn(const char *const *arguments, struct error *err)
{
    char program[PATH_MAX], reason[300];
    int status = 0;
    if (!program_find(arguments[0], program))
        return program_check_installed(arguments[0], "dnsmasq-base", err);
    auto_free char **environment = environment_select("PATH TZ FERRY_RUNTIME_DIR FERRY_DEBUG_*");
    auto_close int errors = memfd_create("errors", MFD_CLOEXEC);
    const pid_t child =
        process_spawn(&(struct process_spawn){.program = program,
                                              .arguments = arguments,
                                              .environment = (const char *const *)environment,
                                              .fds = {-1, -1, errors},
                                              .fd_count = 3,
                                              .stays_child = true,
                                              .memory_limit = MEMORY_LIMIT_USUAL});
    const int r = child < 0 ? child : program_wait(child, &status);
    if (r)
        return error_set_errno(err, -r, "cannot start dnsmasq");
    if (!status)
        return 0;
    program_read_reason(errors, reason, sizeof(reason));
    return error_set(err, EIO, "dnsmasq failed: \"%s\"", *reason ? reason : "unknown error");
}

static int networks_network_dns_start(const struct network *network, uint32_t router,
                                      const char *directory, struct error *err)
{
    struct arguments arguments = {0};
    add(&arguments, "dnsmasq");
    add(&arguments, "--conf-file=/dev/null");
    add(&arguments, "--pid-file=%s/dnsmasq.pid", directory);
    add(&arguments, "--interface=%s", network->bridge);
    add(&arguments, "--except-interface=lo");
    add(&arguments, "--bind-dynamic");
    add(&arguments, "--port=%d", NETWORK_DNS_PORT); // a NAT rule redirects port 53 here
    add(&arguments, "--no-hosts");
    add(&arguments, "--domain-needed");
    add(&arguments, "--domain=%s.internal", network->name);
    add(&arguments, "--local=/%s.internal/", network->name);
    if (!network->nat)
        add(&arguments, "--no-resolv");
    add_dhcp(&arguments, network, router, directory);
    int r = arguments.failed ? error_set(err, ENOMEM, "out of memory")
                             : network_dns_spawn((const char *const *)arguments.list, err);
    while (arguments.count)
        free(arguments.list[--arguments.count]);
    return r;
}

int network_dns_try(struct error *err)
{
    return run_program((const char *const[]){"dnsmasq", "--test", "--conf-file=/dev/null", NULL},
                       "dnsmasq-base", err);
}

int network_dns_start(const struct network *network, const char *directory, struct error *err)
{
    char hosts[PATH_MAX];
    uint32_t router;
    if (snprintf(hosts, sizeof(hosts), "%s/hosts", directory) >= PATH_MAX)
        return error_set(err, ENAMETOOLONG, "path '%s' is too long", directory);
    int r = network_dns_stop(directory, err);
    if (!r)
        r = let_others_pass(hosts, err);
    if (!r)
        r = network_find_router(network, &router, err);
    if (!r)
        r = networks_network_dns_start(network, router, directory, err);
    // dnsmasq serves all machines of the network, so it must not exit with the scope of the first.
    const pid_t server = r ? 0 : network_dns_read_pid(directory);
    if (server)
        systemd_scope_adopt("dns", network->name, server);
    return r;
}
