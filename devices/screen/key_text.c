#include "devices/screen/key_text.h"

#include <ctype.h>
#include <errno.h>
#include <string.h>

static const struct {
    const char *name;
    unsigned key;
} key_names[] = {
    {"Enter", KEY_ENTER},
    {"Tab", KEY_TAB},
    {"Esc", KEY_ESC},
    {"Space", KEY_SPACE},
    {"Backspace", KEY_BACKSPACE},
    {"Delete", KEY_DELETE},
    {"Del", KEY_DELETE},
    {"Insert", KEY_INSERT},
    {"Home", KEY_HOME},
    {"End", KEY_END},
    {"PageUp", KEY_PAGEUP},
    {"PageDown", KEY_PAGEDOWN},
    {"Up", KEY_UP},
    {"Down", KEY_DOWN},
    {"Left", KEY_LEFT},
    {"Right", KEY_RIGHT},
    {"Ctrl", KEY_LEFTCTRL},
    {"Alt", KEY_LEFTALT},
    {"AltGr", KEY_RIGHTALT},
    {"Shift", KEY_LEFTSHIFT},
    {"Super", KEY_LEFTMETA},
    {"Menu", KEY_COMPOSE},
    {"CapsLock", KEY_CAPSLOCK},
    {"SysRq", KEY_SYSRQ},
    {"F1", KEY_F1},
    {"F2", KEY_F2},
    {"F3", KEY_F3},
    {"F4", KEY_F4},
    {"F5", KEY_F5},
    {"F6", KEY_F6},
    {"F7", KEY_F7},
    {"F8", KEY_F8},
    {"F9", KEY_F9},
    {"F10", KEY_F10},
    {"F11", KEY_F11},
    {"F12", KEY_F12},
};

// Returns 0 if no key has the name.
static unsigned key_text_find(const char *name, size_t length)
{
    bool shift;
    if (length == 1) {
        unsigned key = keys_from_character((uint32_t)tolower((unsigned char)*name), &shift);
        return shift ? 0 : key;
    }
    for (size_t i = 0; i < sizeof(key_names) / sizeof(key_names[0]); i++)
        if (strlen(key_names[i].name) == length && !strncasecmp(key_names[i].name, name, length))
            return key_names[i].key;
    return 0;
}

static void key_text_press(struct key_stroke *stroke, unsigned key)
{
    stroke->events[stroke->count++] = (struct key_event){(uint16_t)key, KEY_PRESSED};
}

// The messages don't repeat the text. It may be a password, and errors are in the audit.
static int key_text_braces(const char *text, struct key_stroke *stroke, struct error *err)
{
    const char *at = text;
    do {
        size_t length = strcspn(++at, "+}");
        unsigned key = key_text_find(at, length);
        at += length;
        if (!*at)
            return error_set(err, EINVAL, "unmatched '{'. Use '{{' for a literal brace");
        if (!key)
            return error_set(err, EINVAL, "unknown key name in braces (see `ferry type --help`)");
        if (stroke->count == KEY_STROKE_KEYS)
            return error_set(err, EINVAL, "too many keys in one combination (maximum: %d)",
                             KEY_STROKE_KEYS);
        key_text_press(stroke, key);
    } while (*at == '+');
    return (int)(at + 1 - text);
}

static int key_text_character(const char *text, struct key_stroke *stroke, struct error *err)
{
    bool shift;
    unsigned key = keys_from_character((unsigned char)*text, &shift);
    if (!key)
        return error_set(err, EINVAL, "not available in the US keyboard layout");
    if (shift)
        key_text_press(stroke, KEY_LEFTSHIFT);
    key_text_press(stroke, key);
    return *text == '{' ? 2 : 1;
}

int key_text_next(const char *text, struct key_stroke *stroke, struct error *err)
{
    stroke->count = 0;
    int length = text[0] == '{' && text[1] != '{' ? key_text_braces(text, stroke, err)
                                                  : key_text_character(text, stroke, err);
    for (unsigned i = stroke->count; i-- > 0;)
        stroke->events[stroke->count++] = (struct key_event){stroke->events[i].key, KEY_RELEASED};
    return length;
}

int key_text_check(const char *text, struct error *err)
{
    struct key_stroke stroke;
    for (const char *at = text; *at;) {
        int length = key_text_next(at, &stroke, err);
        if (length < 0)
            return error_prefix(err, "cannot type character %zu", (size_t)(at - text) + 1);
        at += length;
    }
    return 0;
}
