// Prints JSON: over several lines, on one line, or as text.
#pragma once

#include <jansson.h>
#include <stdint.h>

#include "programs/ferry/options.h"
#include "programs/ferry/text/table.h"

// Prints an object over several lines, or on one line.
void output_json(const json_t *value);
void output_json_line(const json_t *value);
// Prints a list as the options say: as JSON, or as a table. add_row() adds the cells of an element.
void output_list(const json_t *list, const struct common_options *common,
                 const struct table_column *columns,
                 void (*add_row)(struct table *table, const json_t *row));
// Adds a cell for a list of names: "web-1 and 19 more".
void output_add_first(struct table *table, const json_t *names);
// Prints one value per line, such as "vcpus[0].exits.io  17".
void output_flat(const json_t *value);
// Prints an answer with --format json as it is, or with print() (NULL: output_flat()). Frees it.
void output_answer(json_t *answer, int format, void (*print)(const json_t *answer));
// Returns a string of an answer for display, or "" if it isn't a string. Replaces control
// characters in it, because a host, a guest or a machine may have chosen the text. So every text
// that is printed comes from here, from a table or from a struct error.
const char *output_text(const json_t *value);
// Return members of an answer for printing, and "" or 0 if they are missing.
const char *output_text_of(const json_t *object, const char *key);
uint64_t output_number_of(const json_t *object, const char *key);
// Prints the machine that a command acted on: only its name, or an object with its state.
void output_name(const char *name, const char *state, int format);
// The same for a machine that has just started (host/machines/start_request.h). `format` points to
// an int.
void output_running(void *format, const char *name);
// Reports that a machine has stopped: "NAME: how", or an object with both.
void output_stopped(const char *name, const char *how, int format);
// Returns why a machine stopped, in readable form, such as "exited 3".
enum { OUTPUT_REASON_SIZE = 32 };
const char *output_reason_of(const json_t *machine, char text[OUTPUT_REASON_SIZE]);
