#include "programs/ferryd/reload.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/log.h"
#include "base/text/text_list.h"

static void log_lines(char *text)
{
    char *line;
    while ((line = strsep(&text, "\n")))
        if (*line)
            log_error("%s", line);
}

// Returns the new options, or NULL after it has logged what is wrong with them.
static struct command_line *read_again(const struct reload *reload)
{
    struct command_line *line = malloc(sizeof(*line));
    char *text = NULL;
    size_t size;
    FILE *faults = line ? open_memstream(&text, &size) : NULL;
    const bool is_parsed = faults != NULL;
    int status = is_parsed ? command_line_parse(line, reload->argc, reload->argv, faults) : 0;
    if (is_parsed)
        fclose(faults);
    if (status != OPTIONS_GO) {
        if (text)
            log_lines(text);
        if (is_parsed)
            command_line_free(line);
        free(line);
        line = NULL;
    }
    free(text);
    return line;
}

// Lists the changed options: either those that apply immediately, or those that need a restart.
static const char *list_changes(const struct command_line *before, const struct command_line *now,
                                bool live, char *out, size_t size)
{
    out[0] = 0;
    for (const struct option_spec *o = command_line_options; o->name; o++)
        if (o->live == live && !now->given[o - command_line_options] &&
            options_file_differs(&before->file, &now->file, o))
            text_list_add(out, size, ", ", "%s", o->name);
    return out;
}

void reload_options(struct reload *reload, struct host_daemon *host)
{
    char names[400];
    struct error err = {0};
    const struct command_line *last = reload->last ? reload->last : reload->started;
    struct command_line *line = read_again(reload);
    if (!line || (host && host_daemon_update(host, &line->host, &err))) {
        log_error("reload failed, keeping the current configuration%s%s", err.code ? ": " : "",
                  err.message);
        if (line)
            command_line_free(line);
        free(line);
        return;
    }
    log_open(STDERR_FILENO, (enum log_level)line->log_level);
    list_changes(last, line, true, names, sizeof(names));
    log_info("configuration reloaded: %s%s", *names ? "changed " : "nothing changed", names);
    if (*list_changes(reload->started, line, false, names, sizeof(names)))
        log_warning("restart ferryd to apply changes to %s (machines will keep running)", names);
    reload_free(reload);
    reload->last = line;
}

void reload_free(struct reload *reload)
{
    if (reload->last)
        command_line_free(reload->last);
    free(reload->last);
    reload->last = NULL;
}
