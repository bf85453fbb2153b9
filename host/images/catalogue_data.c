#include <string.h>

#include "base/file_symbol.h"
#include "host/images/catalogue.h"

FILE_SYMBOL("ferry_image_catalogue", "host/images/catalogue.json");
extern const char ferry_image_catalogue[];

// A sequence of "NAME\0text\0" entries, terminated by an empty name.
#define KEY(name, path) ".asciz \"" name "\"\n.incbin \"" path "\"\n.byte 0\n"
__asm__(".section .rodata\nferry_image_keys:\n"
#include "images/keys.h"
        ".byte 0\n.previous\n");
extern const char ferry_image_keys[];

const char *catalogue_text(size_t *length)
{
    *length = strlen(ferry_image_catalogue);
    return ferry_image_catalogue;
}

const char *catalogue_key(const char *name, size_t *length)
{
    for (const char *key = ferry_image_keys; *key;) {
        const char *text = key + strlen(key) + 1;
        *length = strlen(text);
        if (strcmp(key, name) == 0)
            return text;
        key = text + *length + 1;
    }
    return NULL;
}
