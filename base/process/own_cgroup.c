#include "base/process/own_cgroup.h"

#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/text/text_list.h"

// Finds the mount point of a hierarchy in /proc/self/mountinfo, by its type and, for version 1, by
// the controller among its options.
static bool own_cgroup_find_mount(int version, const char *controller, char *out, size_t size)
{
    auto_fclose FILE *mounts = fopen("/proc/self/mountinfo", "re");
    char line[4096];
    bool found = false;
    while (mounts && !found && fgets(line, sizeof(line), mounts)) {
        char point[1024], type[64], options[1024];
        const char *rest = strstr(line, " - ");
        if (!rest || sscanf(line, "%*s %*s %*s %*s %1023s", point) != 1 ||
            sscanf(rest, " - %63s %*s %1023s", type, options) != 2)
            continue;
        if (version == 2)
            found = strcmp(type, "cgroup2") == 0;
        else if (strcmp(type, "cgroup") == 0)
            found = text_list_has(options, ',', controller);
        if (found)
            snprintf(out, size, "%s", point);
    }
    return found;
}

// Finds this process's group in /proc/self/cgroup: "0::/path" or "3:cpu,cpuacct:/path".
static bool own_cgroup_find_name(int version, const char *controller, char *out, size_t size)
{
    auto_fclose FILE *groups = fopen("/proc/self/cgroup", "re");
    char line[4096];
    bool found = false;
    while (groups && !found && fgets(line, sizeof(line), groups)) {
        line[strcspn(line, "\n")] = 0;
        char *names = strchr(line, ':'), *path = names ? strchr(names + 1, ':') : NULL;
        if (!path)
            continue;
        *path++ = 0;
        names++;
        found = version == 2 ? *names == 0 : text_list_has(names, ',', controller);
        if (found)
            snprintf(out, size, "%s", strcmp(path, "/") == 0 ? "" : path);
    }
    return found;
}

bool own_cgroup_find(int version, const char *controller, char path[PATH_MAX], size_t *mount_length)
{
    char mount[1024], own[2048];
    if (!own_cgroup_find_mount(version, controller, mount, sizeof(mount)) ||
        !own_cgroup_find_name(version, controller, own, sizeof(own)))
        return false;
    *mount_length = strlen(mount);
    snprintf(path, PATH_MAX, "%s%s", mount, own);
    return true;
}
