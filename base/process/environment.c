#include "base/process/environment.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

bool environment_lists(const char *patterns, const char *variable)
{
    const size_t name = strcspn(variable, "=");
    while (patterns && *patterns) {
        const size_t length = strcspn(patterns, " ");
        const bool is_prefix = length && patterns[length - 1] == '*';
        if (is_prefix ? strncmp(patterns, variable, length - 1) == 0
                      : length == name && strncmp(patterns, variable, length) == 0)
            return true;
        patterns += length + strspn(patterns + length, " ");
    }
    return false;
}

char **environment_select(const char *patterns)
{
    size_t all = 0, count = 0;
    while (environ[all])
        all++;
    char **selected = calloc(all + 1, sizeof(*selected));
    for (size_t i = 0; selected && i < all; i++)
        if (environment_lists(patterns, environ[i]))
            selected[count++] = environ[i];
    return selected;
}
