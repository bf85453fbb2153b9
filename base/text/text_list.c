#include "base/text/text_list.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

void text_list_add(char *list, size_t size, const char *separator, const char *format, ...)
{
    size_t used = strlen(list);
    va_list args;
    snprintf(list + used, size - used, "%s", used ? separator : "");
    used += strlen(list + used);
    va_start(args, format);
    vsnprintf(list + used, size - used, format, args);
    va_end(args);
}

bool text_list_has(const char *list, char separator, const char *item)
{
    while (list && *list) {
        size_t length = (size_t)(strchrnul(list, separator) - list);
        if (length == strlen(item) && memcmp(list, item, length) == 0)
            return true;
        list += length + (list[length] != 0);
    }
    return false;
}
