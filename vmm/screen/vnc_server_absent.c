// Replaces vnc_server.c in a build without libvncserver's headers.
#include "base/optional_features.h"
#include "vmm/screen/vnc_server.h"

int vnc_server_start(int stream, const char *name, struct error *err)
{
    return optional_feature_refuse("vnc", "viewing the screen", "libvncserver-dev", err);
}
