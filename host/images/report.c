#include "host/images/report.h"

#include <stdio.h>
#include <string.h>

#include "base/log.h"
#include "base/text/message.h"
#include "base/text/printable.h"

void image_report_note(const struct image_report *report, const char *format, ...)
{
    char text[1100];
    va_list arguments;
    va_start(arguments, format);
    message_vformat(text, sizeof(text), format, arguments);
    va_end(arguments);
    printable_make(text, strlen(text), false);
    if (report->options && report->options->note)
        report->options->note(text, report->options->opaque);
    else
        log_warning("%s", text);
}
