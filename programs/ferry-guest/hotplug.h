// Brings hot-plugged CPUs and memory online by running online.sh in a child process.
#pragma once

// Handles whatever was plugged in before the agent started, for example during a reboot. Returns a
// socket that's readable when the kernel reports a device event, or -1.
int hotplug_watch(void);
// Handles the events that are waiting on that socket, without blocking.
void hotplug_serve(int events);
// Replaces this process with online.sh, for which `resource` is $RESOURCE.
_Noreturn void hotplug_exec_script(const char *resource);
