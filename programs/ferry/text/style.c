#include "programs/ferry/text/style.h"

#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

bool style_is_on(FILE *stream)
{
    const char *none = getenv("NO_COLOR"), *kind = getenv("TERM");
    return !(none && *none) && !(kind && strcmp(kind, "dumb") == 0) && isatty(fileno(stream));
}

const char *style_begin(enum style style, FILE *stream)
{
    static const char *const codes[] = {
        [STYLE_PLAIN] = "",       [STYLE_GOOD] = "\033[32m", [STYLE_WARNING] = "\033[33m",
        [STYLE_BAD] = "\033[31m", [STYLE_FAINT] = "\033[2m",
    };
    return style != STYLE_PLAIN && style_is_on(stream) ? codes[style] : "";
}

const char *style_end(enum style style, FILE *stream)
{
    return style != STYLE_PLAIN && style_is_on(stream) ? "\033[0m" : "";
}

enum style style_of_state(const char *state)
{
    static const struct {
        const char *state;
        enum style style;
    } styles[] = {
        {"running", STYLE_GOOD},     {"alive", STYLE_GOOD},        {"starting", STYLE_WARNING},
        {"pending", STYLE_WARNING},  {"paused", STYLE_WARNING},    {"drained", STYLE_WARNING},
        {"draining", STYLE_WARNING}, {"unmanaged", STYLE_WARNING}, {"unreported", STYLE_WARNING},
        {"deleting", STYLE_FAINT},   {"deleted", STYLE_FAINT},     {"stopped", STYLE_FAINT},
        {"ended", STYLE_FAINT},      {"failed", STYLE_BAD},        {"lost", STYLE_BAD},
        {"lease-lost", STYLE_BAD},   {"hung", STYLE_BAD},          {"stuck", STYLE_BAD},
        {"dead", STYLE_BAD},         {"silent", STYLE_BAD},        {"unknown", STYLE_BAD},
        {"unresponsive", STYLE_BAD}, {"crashed", STYLE_BAD},
    };
    for (size_t i = 0; i < sizeof(styles) / sizeof(styles[0]); i++) {
        size_t length = strlen(styles[i].state);
        // Details may follow, as in "stopped (crash)".
        if (strncmp(state, styles[i].state, length) == 0 &&
            (!state[length] || state[length] == ' '))
            return strstr(state, "(crash)") || strstr(state, "(died)") ? STYLE_BAD
                                                                       : styles[i].style;
    }
    return STYLE_PLAIN;
}

unsigned style_columns(FILE *stream)
{
    struct winsize size;
    if (!isatty(fileno(stream)))
        return 0;
    return ioctl(fileno(stream), TIOCGWINSZ, &size) == 0 && size.ws_col ? size.ws_col : 80;
}
