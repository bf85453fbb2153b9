#include "programs/ferry/text/output.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "base/text/printable.h"

const char *const output_format_names[] = {"text", "json", NULL};

// JSON escapes control characters only up to U+001F. A terminal also interprets higher control
// characters.
static size_t escapes(void)
{
    return isatty(STDOUT_FILENO) ? JSON_ENSURE_ASCII : 0;
}

void output_json(const json_t *value)
{
    json_dumpf(value, stdout, JSON_INDENT(2) | JSON_SHORT_NUMBERS | escapes());
    putchar('\n');
    fflush(stdout);
}

void output_list(const json_t *list, const struct common_options *common,
                 const struct table_column *columns,
                 void (*add_row)(struct table *table, const json_t *row))
{
    const json_t *row;
    size_t i;
    if (common->format == OUTPUT_JSON) {
        json_auto_t *none = json_array();
        output_json(list ? list : none);
        return;
    }
    struct table *table = table_create(columns, common->wide);
    json_array_foreach (list, i, row)
        add_row(table, row);
    table_print(table);
}

void output_json_line(const json_t *value)
{
    json_dumpf(value, stdout, JSON_COMPACT | JSON_ENCODE_ANY | JSON_SHORT_NUMBERS | escapes());
    putchar('\n');
    fflush(stdout);
}

static void print_leaf(char *path, const json_t *value)
{
    printable_make(path, strlen(path), false);
    if (json_is_string(value)) {
        printf("%-40s %s\n", path, output_text(value));
        return;
    }
    char *text = json_dumps(value, JSON_ENCODE_ANY | JSON_COMPACT | JSON_ENSURE_ASCII);
    printf("%-40s %s\n", path, text ? text : "?");
    free(text);
}

// `path` is a buffer of `size` bytes, of which `used` are in use.
static void print_flat(char *path, size_t used, size_t size, json_t *value)
{
    if (json_is_object(value)) {
        const char *key;
        json_t *member;
        json_object_foreach (value, key, member) {
            snprintf(path + used, size - used, "%s%s", used ? "." : "", key);
            print_flat(path, strlen(path), size, member);
        }
    } else if (json_is_array(value)) {
        size_t i;
        json_t *element;
        json_array_foreach (value, i, element) {
            snprintf(path + used, size - used, "[%zu]", i);
            print_flat(path, strlen(path), size, element);
        }
    } else {
        path[used] = 0;
        print_leaf(path, value);
    }
}

void output_flat(const json_t *value)
{
    char path[256] = "";
    print_flat(path, 0, sizeof(path), (json_t *)value);
    fflush(stdout);
}

void output_answer(json_t *answer, int format, void (*print)(const json_t *answer))
{
    if (format == OUTPUT_JSON)
        output_json(answer);
    else if (print)
        print(answer);
    else
        output_flat(answer);
    json_decref(answer);
}

const char *output_text(const json_t *value)
{
    char *text = (char *)(uintptr_t)json_string_value(value);
    if (text) // in place: the length stays the same
        printable_make(text, json_string_length(value), false);
    return text ? text : "";
}

const char *output_text_of(const json_t *object, const char *key)
{
    return output_text(json_object_get(object, key));
}

uint64_t output_number_of(const json_t *object, const char *key)
{
    return (uint64_t)json_integer_value(json_object_get(object, key));
}

static void print_state(const char *name, const char *state)
{
    json_auto_t *object = json_pack("{s:s, s:s}", "name", name, "state", state);
    output_json_line(object);
}

void output_name(const char *name, const char *state, int format)
{
    if (format == OUTPUT_JSON) {
        print_state(name, state);
        return;
    }
    puts(name);
    fflush(stdout);
}

void output_running(void *format, const char *name)
{
    output_name(name, "running", *(const int *)format);
}

void output_stopped(const char *name, const char *how, int format)
{
    if (format == OUTPUT_JSON) {
        print_state(name, how);
    } else {
        printf("%s: %s\n", name, how);
        fflush(stdout);
    }
}

void output_add_first(struct table *table, const json_t *names)
{
    const char *first = output_text(json_array_get(names, 0));
    if (json_array_size(names) > 1)
        table_add(table, "%s and %zu more", first, json_array_size(names) - 1);
    else
        table_add(table, "%s", first);
}

const char *output_reason_of(const json_t *machine, char text[OUTPUT_REASON_SIZE])
{
    const char *reason = output_text_of(machine, "reason");
    if (strcmp(reason, "exited") != 0)
        return reason;
    snprintf(text, OUTPUT_REASON_SIZE, "exited %u",
             (unsigned)output_number_of(machine, "exit_status"));
    return text;
}
