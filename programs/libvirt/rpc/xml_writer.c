#include "programs/libvirt/rpc/xml_writer.h"

#include <errno.h>
#include <stdarg.h>

#include "base/cleanup.h"
#include "base/utf8.h"

static void xml_put(struct xml_writer *xml, const char *text)
{
    byte_writer_bytes(&xml->text, text, strlen(text));
}

static void xml_indent(struct xml_writer *xml)
{
    for (unsigned i = 0; i < xml->depth; i++)
        xml_put(xml, "  ");
}

// XML can't express most control characters, nor invalid UTF-8.
static void xml_put_escaped(struct xml_writer *xml, const char *text)
{
    static const char special[] = "<>&'\"\n\r\t";
    static const char *const entities[] = {"&lt;",   "&gt;",  "&amp;", "&apos;",
                                           "&quot;", "&#10;", "&#13;", "&#9;"};
    for (const char *end = strchr(text, 0); text < end;) {
        uint32_t character = 0;
        const size_t length = utf8_decode(text, (size_t)(end - text), &character);
        const char *found = strchr(special, *text);
        if (found)
            xml_put(xml, entities[found - special]);
        else if (!length || character < ' ' || character == 0xfffe || character == 0xffff)
            xml_put(xml, "?");
        else
            byte_writer_bytes(&xml->text, text, length);
        text += length ? length : 1;
    }
}

// Writes the conversion that starts at `format`, and returns its length.
static size_t xml_put_value(struct xml_writer *xml, const char *format, va_list *arguments)
{
    const size_t length = strcspn(format, "sduox") + 1;
    char conversion[16], number[32] = "";
    snprintf(conversion, sizeof(conversion), "%.*s", (int)length, format);
    if (format[length - 1] == 's')
        xml_put_escaped(xml, va_arg(*arguments, const char *));
    else if (strchr(conversion, 'l'))
        snprintf(number, sizeof(number), conversion, va_arg(*arguments, uint64_t));
    else
        snprintf(number, sizeof(number), conversion, va_arg(*arguments, unsigned));
    xml_put(xml, number);
    return length;
}

void xml_line(struct xml_writer *xml, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    while (*format) {
        const char *end = strchrnul(format, '\n');
        const bool opens = end[-2] != '/' && !memmem(format, (size_t)(end - format), "</", 2);
        xml->depth -= format[1] == '/';
        xml_indent(xml);
        while (format < end)
            if (*format == '%')
                format += xml_put_value(xml, format, &arguments);
            else
                byte_writer_u8(&xml->text, (uint8_t)*format++);
        xml_put(xml, "\n");
        xml->depth += opens;
        format += *format == '\n';
    }
    va_end(arguments);
}

void xml_verbatim(struct xml_writer *xml, const char *text, size_t length)
{
    xml_indent(xml);
    byte_writer_bytes(&xml->text, text, length);
    xml_put(xml, "\n");
}

char *xml_finish(struct xml_writer *xml)
{
    byte_writer_u8(&xml->text, 0);
    if (!xml->text.failed)
        return (char *)xml->text.data;
    byte_writer_free(&xml->text);
    return NULL;
}

int xml_reply(struct libvirt_call *call, struct xml_writer *xml)
{
    auto_free char *text = xml_finish(xml);
    return text ? libvirt_reply_text(call, text) : error_set(call->err, ENOMEM, "out of memory");
}
