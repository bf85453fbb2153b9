#include "base/options_file.h"

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/text/word_distance.h"

enum { FILE_SIZE_LIMIT = 1 << 20 };

static int options_file_report(const struct options_file *file, unsigned number, FILE *faults,
                               const char *format, ...) __attribute__((format(printf, 4, 5)));

static int options_file_report(const struct options_file *file, unsigned number, FILE *faults,
                               const char *format, ...)
{
    va_list args;
    fprintf(faults, "%s: %s, line %u: ", file->command->name, file->path, number);
    va_start(args, format);
    vfprintf(faults, format, args);
    va_end(args);
    fputc('\n', faults);
    return -EINVAL;
}

// ---- names ----

static int report_unknown(const struct options_file *file, const char *name, unsigned number,
                          FILE *faults)
{
    enum { SIMILAR = 3 };
    const char *nearest = NULL;
    unsigned least = SIMILAR + 1;
    const char *bare = name + strspn(name, "-");
    for (const struct option_spec *o = file->command->options; o->name; o++) {
        unsigned d = o->command_line_only ? least : word_distance(bare, o->name);
        if (d < least) {
            least = d;
            nearest = o->name;
        }
    }
    if (nearest)
        return options_file_report(file, number, faults, "unknown option '%s'; did you mean '%s'?",
                                   name, nearest);
    return options_file_report(file, number, faults, "unknown option '%s' (see `%s --help`)", name,
                               file->command->name);
}

static const struct option_spec *options_file_find_option(const struct options_file *file,
                                                          const char *name)
{
    const struct option_spec *o = file->command->options;
    while (o->name && strcmp(o->name, name) != 0)
        o++;
    return o->name ? o : NULL;
}

// ---- lines ----

// Removes blanks at both ends.
static char *trim(char *text)
{
    text += strspn(text, " \t\r\f\v");
    size_t length = strlen(text);
    while (length && isspace((unsigned char)text[length - 1]))
        length--;
    text[length] = 0;
    return text;
}

static void remove_comment(char *line)
{
    for (char *at = line; (at = strchr(at, '#')); at++) {
        if (at == line || isspace((unsigned char)at[-1])) {
            *at = 0;
            return;
        }
    }
}

static int options_file_read_line(struct options_file *file, char *line, unsigned number,
                                  FILE *faults)
{
    remove_comment(line);
    char *name = trim(line), *equals = strchr(name, '=');
    if (!*name)
        return 0;
    if (!equals)
        return options_file_report(file, number, faults,
                                   "missing value for '%s': expected NAME = VALUE", name);
    *equals = 0;
    char *value = trim(equals + 1);
    name = trim(name);
    const struct option_spec *option = options_file_find_option(file, name);
    if (!option)
        return report_unknown(file, name, number, faults);
    if (option->command_line_only)
        return options_file_report(
            file, number, faults, "'%s' is only valid on the command line. Remove this line", name);
    if (!*value)
        return options_file_report(file, number, faults,
                                   "missing value for '%s'. Add one or remove this line", name);
    if (strchr("\"'", value[0]))
        return options_file_report(file, number, faults, "the value for '%s' must not be quoted",
                                   name);
    for (unsigned i = 0; i < file->count && !option->repeats; i++)
        if (file->lines[i].option == option)
            return options_file_report(file, number, faults,
                                       "duplicate option '%s' (already set on line %u)", name,
                                       file->lines[i].number);
    file->lines[file->count++] =
        (struct options_line){.option = option, .value = value, .number = number};
    return 0;
}

// ---- files ----

static int options_file_read_text(struct options_file *file, FILE *faults)
{
    auto_close int fd = open(file->path, O_RDONLY | O_CLOEXEC);
    size_t length;
    int r = fd < 0 ? -errno : bounded_read(fd, FILE_SIZE_LIMIT, &file->text, &length);
    if (r) {
        fprintf(faults, "%s: cannot read configuration file '%s': %s\n", file->command->name,
                file->path, strerror(-r));
        return r;
    }
    if (strlen(file->text) == length)
        return 0;
    fprintf(faults, "%s: configuration file '%s' is not a text file\n", file->command->name,
            file->path);
    return -EINVAL;
}

int options_file_read(struct options_file *file, const struct subcommand *command, const char *path,
                      FILE *faults)
{
    *file = (struct options_file){.command = command, .path = strdup(path)};
    int r = file->path ? options_file_read_text(file, faults) : -ENOMEM;
    if (r)
        return r;
    unsigned lines = 1, number = 0;
    for (const char *at = file->text; (at = strchr(at, '\n')); at++)
        lines++;
    file->lines = calloc(lines, sizeof(*file->lines));
    if (!file->lines)
        return -ENOMEM;
    char *rest = file->text, *line;
    while ((line = strsep(&rest, "\n")))
        if (options_file_read_line(file, line, ++number, faults))
            r = -EINVAL;
    return r;
}

static int set_flag(bool *value, const char *text, struct error *err)
{
    *value = strcmp(text, "yes") == 0;
    return *value || strcmp(text, "no") == 0
               ? 0
               : error_set(err, EINVAL, "invalid value '%s': expected yes or no", text);
}

int options_file_apply(const struct options_file *file, const bool given[OPTIONS_LIMIT],
                       void *values, FILE *faults)
{
    int r = 0;
    for (unsigned i = 0; i < file->count; i++) {
        const struct options_line *line = &file->lines[i];
        const struct option_spec *option = line->option;
        struct error err = {0};
        if (given[option - file->command->options])
            continue;
        if (option->kind == OPTION_FLAG)
            set_flag((bool *)((char *)values + option->offset), line->value, &err);
        else
            options_set(values, option, line->value, &err);
        if (err.code)
            r = options_file_report(file, line->number, faults, "%s", err.message);
    }
    return r;
}

// Returns the next value of the option from *at on, or NULL.
static const char *next_value(const struct options_file *file, const struct option_spec *option,
                              unsigned *at)
{
    while (*at < file->count) {
        const struct options_line *line = &file->lines[(*at)++];
        if (line->option == option)
            return line->value;
    }
    return NULL;
}

bool options_file_differs(const struct options_file *a, const struct options_file *b,
                          const struct option_spec *option)
{
    unsigned i = 0, j = 0;
    for (;;) {
        const char *before = next_value(a, option, &i), *now = next_value(b, option, &j);
        if (!before || !now)
            return before != now;
        if (strcmp(before, now) != 0)
            return true;
    }
}

void options_file_free(struct options_file *file)
{
    free(file->path);
    free(file->text);
    free(file->lines);
    *file = (struct options_file){.count = 0};
}
