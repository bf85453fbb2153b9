#include "base/text/printable.h"

void printable_make(char *text, size_t length, bool lines)
{
    unsigned char *bytes = (unsigned char *)text;
    for (size_t i = 0; i < length; i++) {
        bool kept = lines && (bytes[i] == '\n' || bytes[i] == '\t' || bytes[i] == '\r');
        // In UTF-8, U+0080 to U+009F are 0xc2 and the number itself.
        bool two =
            bytes[i] == 0xc2 && i + 1 < length && bytes[i + 1] >= 0x80 && bytes[i + 1] < 0xa0;
        if (two)
            bytes[i + 1] = '?';
        if (two || bytes[i] == 0x7f || (bytes[i] < ' ' && !kept))
            bytes[i] = '?';
    }
}
