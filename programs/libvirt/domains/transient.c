#include "programs/libvirt/domains/transient.h"

#include <sys/prctl.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/process/process_spawn.h"
#include "base/wait_ready.h"
#include "host/machines/machine_client.h"

void transient_set(const struct domain *domain, bool is_transient)
{
    json_object_set(domain->labels, "transient", json_boolean(is_transient));
}

bool transient_is_set(const json_t *labels)
{
    return json_is_true(json_object_get(labels, "transient"));
}

// domain_open() does the removal. A domain that was reverted to a snapshot has a new process.
static void transient_follow(struct libvirt_call *call, const char *machine)
{
    for (;;) {
        auto_domain struct domain domain = {0};
        auto_close int process = machine_client_open_process(call->dir, machine, NULL);
        if (process >= 0)
            wait_ready(process, POLLIN, UINT64_MAX);
        clock_sleep_ns(NSEC_PER_SEC); // commands such as `ferry stop` still read how it stopped
        if (domain_open(call, machine, true, &domain) || !domain.running || domain.is_persistent)
            return;
    }
}

void transient_await_end(const struct libvirt_call *call, const char *machine)
{
    struct runtime_dir dir;
    struct error err = {0};
    struct libvirt_call own = {.runtime_dir = call->runtime_dir, .dir = &dir, .err = &err};
    if (process_fork(&(struct process_spawn){.fds = {-1, -1, -1}, .fd_count = 3}) != 0)
        return;
    prctl(PR_SET_NAME, "ferry-transient");
    if (runtime_dir_open(&dir, call->runtime_dir, &err) == 0)
        transient_follow(&own, machine);
    _exit(0);
}
