#include "vmm/config/network_name.h"

#include <string.h>

bool network_name_is_valid(const char *name)
{
    // The first four are kinds of --net. The others would give taps the names of bridges.
    static const char *const words[] = {"none", "user", "tap", "socket", "br", "vx"};
    size_t length = strlen(name);
    for (size_t i = 0; i < sizeof(words) / sizeof(words[0]); i++)
        if (strcmp(name, words[i]) == 0)
            return false;
    return length > 0 && length <= NETWORK_NAME_LIMIT && name[0] != '-' &&
           strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789-") == length;
}
