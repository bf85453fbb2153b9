#include "host/backups/backup_observer.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/text/printable.h"

void backup_observer_note(const struct backup_observer *observer, const char *format, ...)
{
    auto_free char *text = NULL;
    va_list arguments;
    va_start(arguments, format);
    if (vasprintf(&text, format, arguments) < 0)
        text = NULL;
    va_end(arguments);
    if (!text)
        return;
    printable_make(text, strlen(text), false);
    if (observer->note)
        observer->note(observer->opaque, text);
}
