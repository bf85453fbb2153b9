#include "programs/ferry-guest/hotplug.h"

#include <errno.h>
#include <linux/netlink.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/file_symbol.h"

FILE_SYMBOL("hotplug_script", "programs/ferry-guest/online.sh");
extern const char hotplug_script[];

// Paths in sysfs. Once the script has seen the driver, the kernel brings new memory online itself.
#define MEMORY_DRIVER "/bus/virtio/drivers/virtio_mem"
#define CPU_DEVICES   "/devices/system/cpu/cpu"

void hotplug_exec_script(const char *resource)
{
    setenv("RESOURCE", resource, 1);
    execl("/bin/sh", "sh", "-c", hotplug_script, NULL);
    _exit(1);
}

static void hotplug_run_script(const char *resource)
{
    if (fork() == 0)
        hotplug_exec_script(resource);
}

static void hotplug_catch_up(void)
{
    if (access("/sys" MEMORY_DRIVER, F_OK) == 0)
        hotplug_run_script("memory");
    if (access("/sys" CPU_DEVICES "1/firmware_node/eject", F_OK) == 0)
        hotplug_run_script("cpus");
}

int hotplug_watch(void)
{
    const struct sockaddr_nl kernel = {.nl_family = AF_NETLINK, .nl_groups = 1};
    int events = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC, NETLINK_KOBJECT_UEVENT);
    if (events >= 0 && bind(events, (const struct sockaddr *)&kernel, sizeof(kernel)) != 0) {
        close(events);
        events = -1;
    }
    hotplug_catch_up();
    return events;
}

void hotplug_serve(int events)
{
    char event[64]; // starts with "ACTION@PATH"; the rest is discarded
    bool has_new_cpu = false;
    ssize_t length;
    while ((length = recv(events, event, sizeof(event) - 1, MSG_DONTWAIT)) > 0) {
        event[length] = 0;
        has_new_cpu |= strncmp(event, "add@" CPU_DEVICES, strlen("add@" CPU_DEVICES)) == 0;
        if (strcmp(event, "add@" MEMORY_DRIVER) == 0)
            hotplug_run_script("memory");
    }
    if (length < 0 && errno == ENOBUFS) // events were lost
        hotplug_catch_up();
    if (has_new_cpu)
        hotplug_run_script("cpus");
}
