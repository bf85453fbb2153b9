#include "programs/libvirt/libvirtd_files.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

const char *libvirtd_path(char out[PATH_MAX], enum libvirtd_directory directory, const char *format,
                          ...)
{
    const char *config = getenv("XDG_CONFIG_HOME"), *below = "";
    char file[PATH_MAX];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(file, sizeof(file), format, arguments);
    va_end(arguments);
    if (geteuid() == 0) {
        config = directory == LIBVIRTD_DEFINITIONS ? "/etc" : "/var/lib";
    } else if (!config || !*config) {
        config = getenv("HOME") ?: "";
        below = "/.config";
    }
    if (snprintf(out, PATH_MAX, "%s%s/libvirt/qemu/%s", config, below, file) >= PATH_MAX)
        *out = 0;
    return out;
}
