#include "vmm/config/network_name.h"

#include <string.h>

#include "base/text/text_list.h"

bool network_name_is_valid(const char *name)
{
    // The first four are kinds of --net. The others would give taps the names of bridges.
    if (text_list_has("none user tap socket br vx", ' ', name))
        return false;
    size_t length = strlen(name);
    return length > 0 && length <= NETWORK_NAME_LIMIT && name[0] != '-' &&
           strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789-") == length;
}
