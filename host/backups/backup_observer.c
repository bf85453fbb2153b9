#include "host/backups/backup_observer.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/text/printable.h"

void backup_observer_note(const struct backup_observer *observer, const char *format, ...)
{
    char text[1000];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof(text), format, arguments);
    va_end(arguments);
    printable_make(text, strlen(text), false);
    if (observer->note)
        observer->note(observer->opaque, text);
}
