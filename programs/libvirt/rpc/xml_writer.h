// Writes XML documents line by line, indented by two spaces for each level. Failures are sticky.
#pragma once

#include "programs/libvirt/rpc/call.h"

// Initialize with {0}.
struct xml_writer {
    struct byte_writer text;
    unsigned depth;
};

// Adds one line, or several that newlines separate. A line that only has a start tag indents the
// following lines, until a line starts with an end tag. The format knows %s, whose text is escaped,
// and integers (d, u, o, x) with a width and "l" or "ll".
void xml_line(struct xml_writer *xml, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
// Adds a line that is XML already.
void xml_verbatim(struct xml_writer *xml, const char *text, size_t length);
// Ends the writer. Returns the document, which the caller frees, or NULL without memory.
char *xml_finish(struct xml_writer *xml);
// Ends the writer, and adds the document to the reply. Returns 0, or -ENOMEM with a message.
int xml_reply(struct libvirt_call *call, struct xml_writer *xml);
