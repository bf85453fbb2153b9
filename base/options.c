#include "base/options.h"

#include <assert.h>
#include <getopt.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/named_file.h"
#include "base/text/message.h"
#include "base/text/text_list.h"
#include "base/text/wrapped_text.h"
#include "base/units.h"

// getopt codes below LETTER_BASE are letters. The others are rows of the table.
enum { ARGUMENT = 1, HELP_ALL = 2, LETTER_BASE = 256 };

// What users write before the name of a subcommand.
static const char *ferry(const struct subcommand *command)
{
    return command->is_program ? "" : "ferry ";
}

static const struct option_spec help_option = {
    .name = "help", .letter = 'h', .kind = OPTION_FLAG, .help = "Show this help"};

// ---- help ----

enum { HELP_COLUMN = 30 }; // where the descriptions of options start

static bool (*cluster_probe)(const struct subcommand *command);

void options_set_cluster_probe(bool (*probe)(const struct subcommand *command))
{
    cluster_probe = probe;
}

bool options_is_help(const char *argument, bool *all)
{
    *all = strcmp(argument, "--help-all") == 0;
    return *all || strcmp(argument, "--help") == 0 || strcmp(argument, "-h") == 0;
}

// `ferry vm` is only for machines of a cluster.
bool options_has(const struct subcommand *command, const struct option_spec *option)
{
    return !command->cluster_only || option->scope != OPTION_HERE;
}

static const struct option_spec *options_find_name(const struct subcommand *command,
                                                   const char *name)
{
    for (const struct option_spec *o = command->options; o->name; o++) {
        if (strcmp(o->name, name) == 0)
            return o;
    }
    return NULL;
}

static void print_option(const struct subcommand *command, const struct option_spec *option)
{
    char left[200], help[1000];
    if (!option->help || !options_has(command, option))
        return;
    if (option->heading)
        printf("\n%s:\n", option->heading);
    int used = option->letter ? snprintf(left, sizeof(left), "  -%c, ", option->letter)
                              : snprintf(left, sizeof(left), "      ");
    snprintf(left + used, sizeof(left) - (size_t)used, "--%s%s%s", option->name,
             option->argument ? " " : "", option->argument ? option->argument : "");
    snprintf(help, sizeof(help), "%s", option->help);
    if (option->separator)
        text_list_add(help, sizeof(help), "; ", "repeatable");
    if (option->needs)
        text_list_add(help, sizeof(help), "; ", "requires --%s", option->needs);
    const struct option_spec *excluded =
        option->excludes ? options_find_name(command, option->excludes) : NULL;
    if (option->excludes && (!excluded || excluded->help)) // users don't know of hidden options
        text_list_add(help, sizeof(help), "; ", "conflicts with --%s", option->excludes);
    if (option->implies)
        text_list_add(help, sizeof(help), "; ", "implies --%s", option->implies);
    wrapped_text_row(stdout, left, HELP_COLUMN, help);
}

// The section of the help that lists an option.
static enum option_scope options_section(const struct subcommand *command,
                                         const struct option_spec *option)
{
    if (command->cluster_only)
        return OPTION_ANYWHERE;
    return option->scope == OPTION_CHOOSES_CLUSTER ? OPTION_IN_CLUSTER : option->scope;
}

static void options_print_section(const struct subcommand *command, enum option_scope section,
                                  const char *heading)
{
    for (const struct option_spec *o = command->options; o->name; o++) {
        if (!o->help || options_section(command, o) != section)
            continue;
        if (heading)
            printf("\n%s:\n", heading);
        heading = NULL;
        print_option(command, o);
    }
}

static void options_print_indented(const char *lines)
{
    for (const char *end; (end = strchr(lines, '\n')); lines = end + 1)
        printf("  %.*s\n", (int)(end - lines), lines);
}

void options_print_examples(const char *lines)
{
    printf("\nExamples:\n");
    options_print_indented(lines);
}

static void options_print_groups(const struct subcommand *command)
{
    bool is_printed[OPTIONS_LIMIT] = {0};
    for (const struct option_group *group = command->groups; group->heading; group++) {
        char names[400];
        snprintf(names, sizeof(names), "%s", group->options);
        printf("%s:\n", group->heading);
        for (char *rest = names, *name; (name = strsep(&rest, " "));) {
            const struct option_spec *option = options_find_name(command, name);
            if (!option) // commands with different options can share their groups
                continue;
            print_option(command, option);
            is_printed[option - command->options] = true;
        }
        printf("\n");
    }
    printf("Other options:\n");
    for (const struct option_spec *o = command->options; o->name; o++)
        if (!is_printed[o - command->options])
            print_option(command, o);
    print_option(command, &help_option);
}

// Returns whether it omitted cluster options.
static bool options_print_table(const struct subcommand *command, bool all)
{
    bool omits = false;
    for (const struct option_spec *o = command->options; o->name; o++)
        omits |= o->help && options_section(command, o) == OPTION_IN_CLUSTER;
    omits = omits && !all && cluster_probe && !cluster_probe(command);

    const struct option_spec *o = command->options;
    for (; o->name && !o->heading; o++)
        if (options_section(command, o) == OPTION_ANYWHERE)
            print_option(command, o);
    if (omits)
        options_print_section(command, OPTION_HERE, NULL);
    print_option(command, &help_option);
    for (; o->name; o++)
        if (options_section(command, o) == OPTION_ANYWHERE)
            print_option(command, o);
    if (!omits) {
        options_print_section(command, OPTION_HERE, "Standalone options");
        options_print_section(command, OPTION_IN_CLUSTER, "Cluster options");
    }
    return omits;
}

// Commands can share a list, because rows for options that a command doesn't have are skipped.
static void options_print_short(const struct subcommand *command)
{
    struct option_spec rows[OPTIONS_LIMIT + 1] = {0}, *row = rows;
    for (const struct short_help *entry = command->short_help; entry->option; entry++) {
        const struct option_spec *option = options_find_name(command, entry->option);
        if (!option || !option->help)
            continue;
        *row++ = (struct option_spec){.name = option->name,
                                      .letter = option->letter,
                                      .argument = entry->argument ?: option->argument,
                                      .help = entry->help ?: option->help,
                                      .scope = option->scope};
    }
    struct subcommand shortened = *command;
    shortened.options = rows;
    options_print_table(&shortened, false);
}

void options_print_help(const struct subcommand *command, bool all)
{
    const bool is_short = command->short_help && !all;
    bool has_more = is_short;
    const char *before = command->options_first || command->takes_command ? " [OPTION]..." : "";
    char usage[300];
    snprintf(usage, sizeof(usage), "Usage: %s%s%s%s%s%s", ferry(command), command->name, before,
             *command->arguments ? " " : "", command->arguments, *before ? "" : " [OPTION]...");
    wrapped_text_paragraphs(usage);
    wrapped_text_paragraphs(command->summary);
    printf("\n");
    if (is_short)
        options_print_short(command);
    else if (command->groups)
        options_print_groups(command);
    else
        has_more = options_print_table(command, all);
    if (has_more)
        printf("\nTo see all options, run `%s%s --help-all`.\n", ferry(command), command->name);
    if (command->details && !is_short) {
        printf("\n");
        wrapped_text_paragraphs(command->details);
    }
    // A command that `ferry vm` shares with single hosts has examples for single hosts.
    if (!command->examples || (command->cluster_only && !strstr(command->examples, "ferry vm ")))
        return;
    options_print_examples(command->examples);
    if (all && command->more_examples)
        options_print_indented(command->more_examples);
}

// ---- values ----

static int set_choice(int *value, const struct option_spec *option, const char *text,
                      struct error *err)
{
    char known[200] = "";
    for (int i = 0; option->choices[i]; i++) {
        if (strcmp(option->choices[i], text) == 0) {
            *value = i;
            return 0;
        }
        text_list_add(known, sizeof(known), ", ", "%s", option->choices[i]);
    }
    return error_set(err, EINVAL, "invalid value '%s': expected one of %s", text, known);
}

static int options_check_limits(const struct option_spec *option, uint64_t value, const char *text,
                                struct error *err)
{
    char min[32], max[32];
    if (value >= option->min && (!option->max || value <= option->max))
        return 0;
    if (option->kind == OPTION_DURATION)
        return error_set(err, EINVAL, "duration '%s' is too %s", text,
                         value < option->min ? "short" : "long");
    if (option->kind != OPTION_NUMBER)
        return error_set(err, EINVAL, "size '%s' is out of range (%s to %s)", text,
                         units_format_size(option->min, min, sizeof(min)),
                         units_format_size(option->max, max, sizeof(max)));
    return error_set(err, EINVAL, "value '%s' is out of range (%llu to %llu)", text,
                     (unsigned long long)option->min, (unsigned long long)option->max);
}

int options_set(void *values, const struct option_spec *option, const char *text, struct error *err)
{
    void *value = (char *)values + option->offset;
    switch (option->kind) {
    case OPTION_FLAG:
        *(bool *)value = true;
        return 0;
    case OPTION_TEXT:
        *(const char **)value = text;
        return 0;
    case OPTION_SIZE:
    case OPTION_MEMORY:
        if ((option->kind == OPTION_SIZE ? units_parse_size : units_parse_memory)(text, value) != 0)
            return error_set(err, EINVAL, "invalid size '%s' (examples: 512M, 4G)", text);
        return options_check_limits(option, *(uint64_t *)value, text, err);
    case OPTION_TIMEOUT:
        if (units_parse_number(text, INT64_MAX / NSEC_PER_SEC, value) == 0) {
            *(uint64_t *)value *= NSEC_PER_SEC;
            return 0;
        }
        // fall through
    case OPTION_DURATION:
        if (units_parse_duration(text, value) != 0)
            return error_set(err, EINVAL, "invalid duration '%s' (examples: 500ms, 10s, 2m, 7d)",
                             text);
        return options_check_limits(option, *(uint64_t *)value, text, err);
    case OPTION_NUMBER:
        if (units_parse_number(text, UINT64_MAX, value) != 0)
            return error_set(err, EINVAL, "invalid number '%s'", text);
        return options_check_limits(option, *(uint64_t *)value, text, err);
    case OPTION_CHOICE:
        return set_choice(value, option, text, err);
    case OPTION_CALL:
        break;
    }
    return option->key ? option->call_with_key(value, option->key, text, err)
                       : option->call(value, text, err);
}

// ---- parsing ----

struct getopt_tables {
    struct option longs[OPTIONS_LIMIT + 3];
    char shorts[2 * OPTIONS_LIMIT + 5];
};

static void build_tables(const struct subcommand *command, struct getopt_tables *tables)
{
    int count = 0;
    char *s = tables->shorts;
    if (command->options_first)
        *s++ = '+';
    else if (command->takes_command)
        *s++ = '-'; // makes getopt return each argument, with the code ARGUMENT
    *s++ = ':';     // makes getopt distinguish a missing value from an unknown option
    for (const struct option_spec *o = command->options; o->name; o++) {
        assert(count < OPTIONS_LIMIT);
        tables->longs[count] = (struct option){
            o->name, o->argument ? required_argument : no_argument, NULL, LETTER_BASE + count};
        count++;
        if (o->letter) {
            *s++ = o->letter;
            if (o->argument)
                *s++ = ':';
        }
    }
    tables->longs[count++] = (struct option){"help", no_argument, NULL, 'h'};
    tables->longs[count++] = (struct option){"help-all", no_argument, NULL, HELP_ALL};
    tables->longs[count] = (struct option){0};
    *s++ = 'h';
    *s = 0;
}

static const struct option_spec *find_option(const struct subcommand *command, int code)
{
    if (code >= LETTER_BASE)
        return &command->options[code - LETTER_BASE];
    for (const struct option_spec *o = command->options; o->name; o++) {
        if (o->letter == code)
            return o;
    }
    return NULL;
}

int options_usage_error(const struct subcommand *command, const char *format, ...)
{
    char text[MESSAGE_DRAFT_SIZE];
    va_list args;
    va_start(args, format);
    message_vformat(text, sizeof(text), format, args);
    va_end(args);
    fprintf(stderr, "%s%s: %s", ferry(command), command->name, text);
    // A message that suggests a command or has a second sentence already says what to do.
    if (!strstr(text, ". ") && !strstr(text, "`ferry ") && !strstr(text, ": ferry "))
        fprintf(stderr, " (see `%s%s --help`)", ferry(command), command->name);
    fputc('\n', stderr);
    return STATUS_USAGE;
}

static int count_options_with(const struct subcommand *command, const char *prefix, size_t length)
{
    int matches = 0;
    for (const struct option_spec *o = command->options; o->name; o++)
        matches += strncmp(o->name, prefix, length) == 0;
    return matches;
}

static bool options_hint_applies(const struct subcommand *command, const char *hint)
{
    char name[32];
    if (sscanf(hint, "use --%31[a-z-]", name) != 1)
        return true;
    const struct option_spec *option = options_find_name(command, name);
    return option && options_has(command, option);
}

// Returns what to do instead of an option that only similar tools have, or NULL.
static const char *find_hint(const struct subcommand *command, const char *option, size_t length)
{
    const struct option_hint *const tables[] = {command->hints, command->more_hints};
    for (int i = 0; i < 2; i++)
        for (const struct option_hint *h = tables[i]; h && h->option; h++)
            if (strlen(h->option) == length && strncmp(h->option, option, length) == 0)
                return options_hint_applies(command, h->hint) ? h->hint : NULL;
    return NULL;
}

static int options_report_unknown(const struct subcommand *command, const char *option)
{
    const size_t length = strcspn(option, "=");
    const char *hint = find_hint(command, option, length) ?: find_hint(command, "*", 1);
    return options_usage_error(command, "unknown option %.*s%s%s", (int)length, option,
                               hint ? ": " : "", hint ?: "");
}

// Whether `name`, which followed a single dash, is a word rather than a series of short options.
static bool options_is_word(const struct subcommand *command, const char *name)
{
    if (name[strspn(name, "abcdefghijklmnopqrstuvwxyz-")])
        return false;
    for (; *name; name++) {
        const struct option_spec *option = find_option(command, *name);
        if (!option)
            return true;
        // People paste QEMU options into the commands that boot kernels, where -no-reboot must not
        // become `-n o-reboot`. Only the customary -uroot, -nuser and -nnone are unambiguous.
        if (option->argument)
            return name[1] && options_find_name(command, "kernel") &&
                   !text_list_has("root user none", ' ', name + 1);
    }
    return false;
}

// Rejects the next option in `argv` if getopt would mistake it for a different one, as it would
// Docker's --init for --initrd. Returns OPTIONS_GO or STATUS_USAGE.
static int options_reject_misread(const struct subcommand *command, char **argv)
{
    while (*argv && **argv != '-' && !command->options_first && !command->takes_command)
        argv++;
    const char *word = *argv;
    if (!word || *word != '-' || strlen(word) <= 2)
        return OPTIONS_GO;
    if (word[1] == '-') {
        char name[64];
        snprintf(name, sizeof(name), "%.*s", (int)strcspn(word, "="), word);
        if (find_hint(command, name, strlen(name)) && !options_find_name(command, name + 2))
            return options_report_unknown(command, word);
    } else if (options_find_name(command, word + 1)) {
        return options_usage_error(command, "unknown option %s; did you mean -%s?", word, word);
    } else if (options_is_word(command, word + 1)) {
        return options_report_unknown(command, word);
    }
    return OPTIONS_GO;
}

// Puts the option's name into the sentence if possible: "invalid size '3x' for --memory".
static int options_reject(const struct subcommand *command, const char *name, const char *why)
{
    int end = 0;
    (void)sscanf(why, "invalid %*[^':]'%*[^']'%n", &end);
    return end ? options_usage_error(command, "%.*s for --%s%s", end, why, name, why + end)
               : options_usage_error(command, "--%s: %s", name, why);
}

// Prints the error that getopt found in argv[optind - 1], or in the letter optopt.
static int complain(const struct subcommand *command, char **argv, int code)
{
    const char *word = argv[optind - 1];
    bool is_long = strncmp(word, "--", 2) == 0;
    char letter[3] = {'-', (char)optopt, 0};
    const char *shown = is_long ? word : letter;
    int length = (int)strcspn(shown, "=");
    if (code == ':')
        return options_usage_error(command, "option %s requires a value", shown);
    if (is_long && optopt >= LETTER_BASE)
        return options_usage_error(command, "option %.*s takes no value", length, shown);
    // getopt reports unknown and ambiguous options alike.
    if (is_long && count_options_with(command, word + 2, (size_t)length - 2) > 1)
        return options_usage_error(command, "option %.*s is ambiguous. Use the full option name",
                                   length, shown);
    return options_report_unknown(command, shown);
}

// Words in brackets may be missing, "..." repeats one, and options aren't arguments. The arguments
// of a group are its commands.
void options_count_arguments(const struct subcommand *command, unsigned *least, unsigned *most)
{
    unsigned needed = 0, all = 0, brackets = 0;
    const char *word = command->arguments;
    *least = *most = 0;
    if (command->group || command->is_program)
        return;
    for (*least = UINT32_MAX;; word++) {
        size_t length = strcspn(word, " "), end = length;
        bool next_form = !brackets && strncmp(word, "| ", 2) == 0;
        for (size_t i = 0; i < length; i++)
            brackets += (word[i] == '[') - (word[i] == ']');
        while (end && word[end - 1] == '.')
            end--;
        if (end && *word != '-' && !next_form) {
            all++;
            needed += !brackets && word[end - 1] != ']';
        }
        if (memmem(word, length, "...", 3))
            all = UINT32_MAX / 2;
        word += length;
        if (next_form || !*word) {
            *least = needed < *least ? needed : *least;
            *most = all > *most ? all : *most;
            needed = all = 0;
        }
        if (!*word)
            return;
    }
}

bool options_is_given(const struct subcommand *command, const bool *given, const char *name)
{
    const struct option_spec *option = options_find_name(command, name);
    return option && given[option - command->options];
}

int options_check_form(const struct subcommand *command, const bool *given, const char *form,
                       const char *used)
{
    char list[400], word[64];
    snprintf(list, sizeof(list), " %s ", used);
    for (const struct option_spec *o = command->options; o->name; o++) {
        snprintf(word, sizeof(word), " %s ", o->name);
        if (given[o - command->options] && !strstr(list, word))
            return options_usage_error(command, "--%s has no effect %s", o->name, form);
    }
    return OPTIONS_GO;
}

// Enforces `needs`, `excludes` and `implies` of an option that is given.
static int options_check_relations(const struct subcommand *command,
                                   const struct option_spec *option, void *values,
                                   const bool *given)
{
    const struct option_spec *needed =
        option->needs ? options_find_name(command, option->needs) : NULL;
    const struct option_spec *implied =
        option->implies ? options_find_name(command, option->implies) : NULL;
    if (needed && !given[needed - command->options] &&
        !(needed->environment && getenv(needed->environment)))
        return options_usage_error(command, "--%s requires --%s", option->name, needed->name);
    if (option->excludes && options_is_given(command, given, option->excludes))
        return options_usage_error(command, "--%s and --%s cannot be used together", option->name,
                                   option->excludes);
    if (implied)
        options_set(values, implied, "", NULL);
    return OPTIONS_GO;
}

int options_parse(const struct subcommand *command, int argc, char **argv, void *values,
                  char ***arguments)
{
    bool given[OPTIONS_LIMIT];
    return options_parse_given(command, argc, argv, values, arguments, given);
}

// Values that can't point into the process's own arguments. They last as long as the process.
static struct kept_text {
    struct kept_text *next;
    char text[];
} *kept_texts;

char *options_keep(const char *a, const char *b, const char *c)
{
    const size_t size = strlen(a) + strlen(b) + strlen(c) + 1;
    struct kept_text *kept = malloc(sizeof(*kept) + size);
    if (!kept)
        return NULL;
    snprintf(kept->text, size, "%s%s%s", a, b, c);
    kept->next = kept_texts;
    kept_texts = kept;
    return kept->text;
}

// Every local user can read a process's arguments, so this replaces *word with a private copy and
// overwrites the original from `secret` on. Returns false if out of memory.
static bool options_hide(char **word, char *secret)
{
    for (const struct kept_text *kept = kept_texts; kept; kept = kept->next)
        if (kept->text == *word) // the same arguments are being parsed again
            return true;
    *word = options_keep(*word, "", "");
    memset(secret, '*', strlen(secret));
    return *word != NULL;
}

int options_read_secret(void *value, const char *path, struct error *err)
{
    enum { SECRET_FILE_LIMIT = 4096 };
    auto_free char *text = NULL;
    const int r = named_file_read(path, SECRET_FILE_LIMIT, &text, NULL, err);
    if (r)
        return r;
    text[strcspn(text, "\r\n")] = 0;
    if (!*text)
        return error_set(err, EINVAL, "the first line of '%s' is empty", path);
    const char **secret = value;
    *secret = options_keep(text, "", "");
    return *secret ? 0 : error_set(err, ENOMEM, "out of memory");
}

// Returns the value that getopt just found in *word, or NULL if out of memory. For a list, the
// value is appended to `earlier`, the previous result for this option.
static const char *options_take_value(const struct option_spec *option, char **word,
                                      const char *earlier)
{
    if (option->is_secret) {
        const ptrdiff_t offset = optarg - *word;
        char *secret = strchr(option->argument, '=') ? strchrnul(optarg, '=') : optarg;
        if (*secret == '=') // keeps "NAME=" visible
            secret++;
        return options_hide(word, secret) ? *word + offset : NULL;
    }
    if (earlier && option->separator)
        return options_keep(earlier, option->separator, optarg);
    return optarg ?: "";
}

// Afterwards the arguments start at argv[optind].
static int options_read(const struct subcommand *command, int argc, char **argv, void *values,
                        bool given[OPTIONS_LIMIT])
{
    const char *word;
    struct getopt_tables tables = {0};
    char *first = NULL; // the first argument, with `takes_command`
    const char *texts[OPTIONS_LIMIT] = {0};
    build_tables(command, &tables);
    // With this variable, getopt would take the options after an argument for more arguments.
    if (!command->options_first && !command->takes_command)
        unsetenv("POSIXLY_CORRECT");
    opterr = 0;
    optind = 0; // makes glibc's getopt start again
    for (;;) {
        word = argv[optind ? optind : 1];
        if (options_reject_misread(command, argv + (optind ? optind : 1)) != OPTIONS_GO)
            return STATUS_USAGE;
        const int code = getopt_long(argc, argv, tables.shorts, tables.longs, NULL);
        if (code == ARGUMENT && !first) {
            first = optarg;
            continue;
        }
        if (code == ARGUMENT)
            optind--;
        if (code == ARGUMENT || code == -1)
            break;
        // With docker's `-h NAME`, the help would exit with 0 although the command hasn't run.
        if (code == 'h' && command->takes_command && strcmp(word, "-h") == 0 && optind < argc &&
            *argv[optind] != '-')
            return options_usage_error(command,
                                       "-h takes no value. To set the hostname, use --name");
        if (code == 'h' || code == HELP_ALL) {
            options_print_help(command, code == HELP_ALL);
            return STATUS_OK;
        }
        if (code == ':' || code == '?')
            return complain(command, argv, code);
        const struct option_spec *option = find_option(command, code);
        if (!options_has(command, option))
            return options_usage_error(command, "--%s isn't supported for cluster machines",
                                       option->name);
        struct error err = {0};
        const ptrdiff_t row = option - command->options;
        given[row] = true;
        texts[row] = options_take_value(option, &argv[optind - 1], texts[row]);
        if (!texts[row])
            return options_usage_error(command, "--%s: out of memory", option->name);
        if (options_set(values, option, texts[row], &err) != 0)
            return options_reject(command, option->name, err.message);
    }
    // In `ferry run debian -- $EMPTY`, the machine must not start without its command.
    if (first && optind == argc && word && strcmp(word, "--") == 0)
        return options_usage_error(command, "missing command after --");
    if (first)
        argv[--optind] = first;
    return OPTIONS_GO;
}

int options_parse_given(const struct subcommand *command, int argc, char **argv, void *values,
                        char ***arguments, bool given[OPTIONS_LIMIT])
{
    memset(given, 0, OPTIONS_LIMIT * sizeof(*given));
    const int status = options_read(command, argc, argv, values, given);
    if (status != OPTIONS_GO)
        return status;
    for (const struct option_spec *o = command->options; o->name; o++) {
        const char **value = (const char **)((char *)values + o->offset);
        if (o->environment && !*value)
            *value = getenv(o->environment);
        if (given[o - command->options] &&
            options_check_relations(command, o, values, given) != OPTIONS_GO)
            return STATUS_USAGE;
    }
    unsigned count = (unsigned)(argc - optind), least, most;
    options_count_arguments(command, &least, &most);
    if (count < least)
        return options_usage_error(command, "missing argument. Usage: %s%s %s", ferry(command),
                                   command->name, command->arguments);
    if (count > most)
        return options_usage_error(command, "unexpected argument '%s'", argv[optind + (int)most]);
    *arguments = argv + optind;
    for (unsigned i = command->first_secret; i && i <= count; i++) {
        char **word = *arguments + i - 1;
        if (!options_hide(word, *word))
            return options_usage_error(command, "out of memory");
    }
    return OPTIONS_GO;
}
