// Arrays of names that end with NULL, such as the names of an enum's values.
#pragma once

#include <errno.h>
#include <string.h>

// Returns the index of `name`, or -EINVAL if it's NULL or isn't in the list.
static inline int name_list_find(const char *const *names, const char *name)
{
    for (int i = 0; name && names[i]; i++)
        if (strcmp(names[i], name) == 0)
            return i;
    return -EINVAL;
}
