#include "programs/ferry/text/complete.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "cluster/api/methods.h"
#include "programs/ferry/options/method_options.h"
#include "programs/ferryd/command_line.h"

enum { PATIENCE_SECONDS = 5, TEXT_SIZE = 160 };

static const struct subcommand ferryd = {
    .name = "ferryd", .arguments = "", .options = command_line_options, .is_program = true};

// ---- values ----

// Offers the words of a text such as "restart|exit", if it has only literal ones.
static bool offer_literals(const char *word, const char *text)
{
    char copy[TEXT_SIZE];
    if (!islower((unsigned char)text[0]) ||
        strspn(text, "abcdefghijklmnopqrstuvwxyz|-") != strlen(text))
        return false;
    snprintf(copy, sizeof(copy), "%s", text);
    for (char *rest = copy, *one; (one = strsep(&rest, "|"));)
        complete_offer(word, one, NULL);
    return true;
}

// Offers values for NAME, which means different things in different groups of commands.
static void offer_names(const char *word, const char *command)
{
    if (strncmp(command, "vm ", 3) == 0)
        complete_cluster_machines(word);
    else if (strncmp(command, "net ", 4) == 0)
        complete_networks(word);
    else if (!strchr(command, ' ') || strncmp(command, "backup ", 7) == 0)
        complete_machines(word);
}

// Offers values for a word that the help uses, such as FILE or HOST.
static void offer_values(const char *word, const char *text, const struct subcommand *command)
{
    static const char *const files[] = {"FILE", "DIR", "DISK", "ISO", "KERNEL", "SOURCE", "TARGET"};
    if (offer_literals(word, text))
        return;
    if (strncmp(text, "NAME", 4) == 0 || strncmp(text, "MACHINE", 7) == 0)
        offer_names(word, command->name);
    if (strncmp(text, "KIND", 4) == 0) { // of --net
        complete_offer(word, "user", NULL);
        complete_networks(word);
    }
    if (strncmp(text, "HOST", 4) == 0 && text[4] != ':')
        complete_hosts(word);
    if (strncmp(text, "IMAGE", 5) == 0)
        complete_images(word, strcmp(command->name, "image rm") != 0);
    if (strncmp(text, "METHOD", 6) == 0)
        for (const struct api_method_entry *method = api_methods; method->name; method++)
            if (api_method_is_served(method))
                complete_offer(word, method->name, method->summary);
    for (size_t i = 0; i < sizeof(files) / sizeof(files[0]); i++) {
        if (strstr(text, files[i])) {
            puts(":files");
            return;
        }
    }
}

static void offer_option_values(const char *word, const struct option_spec *option,
                                const struct subcommand *command)
{
    for (const char *const *choice = option->choices; choice && *choice; choice++)
        complete_offer(word, *choice, NULL);
    // --name is for a new machine.
    if (!option->choices && strcmp(option->argument, "NAME") != 0)
        offer_values(word, option->argument, command);
}

// ---- options ----

static const struct option_spec *complete_find_option(const struct subcommand *command,
                                                      const char *word)
{
    size_t length = strcspn(word, "=");
    for (const struct option_spec *o = command->options; o && o->name; o++) {
        if (word[0] == '-' && o->letter && word[1] == o->letter && !word[2])
            return o;
        if (strncmp(word, "--", 2) == 0 && strlen(o->name) == length - 2 &&
            strncmp(word + 2, o->name, length - 2) == 0)
            return o;
    }
    return NULL;
}

static void offer_options(const char *word, const struct subcommand *command)
{
    char name[TEXT_SIZE];
    for (const struct option_spec *o = command->options; o && o->name; o++) {
        snprintf(name, sizeof(name), "--%s", o->name);
        if (o->help)
            complete_offer(word, name, o->help);
    }
    complete_offer(word, "--help", "Show this help");
    complete_offer(word, "--help-all", "Show all options");
}

// The last word is "--option=VALUE".
static void offer_joined(const char *word, const struct subcommand *command)
{
    const struct option_spec *option = complete_find_option(command, word);
    const char *value = strchr(word, '=') + 1;
    if (!option || !option->argument)
        return;
    complete_join(word, (int)(value - word));
    offer_option_values(value, option, command);
}

// ---- arguments ----

// Offers values for argument `index` of a form such as "add HOST...", if the words before it fit.
static void offer_form(const char *form, const struct subcommand *command, char **given,
                       unsigned index)
{
    char copy[TEXT_SIZE], *part = NULL, *next;
    unsigned at = 0;
    if (*form == '-') // this form applies only with its option
        return;
    snprintf(copy, sizeof(copy), "%s", form);
    for (char *rest = copy; (next = strsep(&rest, " "));) {
        next += strspn(next, "[");
        next[strcspn(next, "].")] = 0;
        if (!*next || strcmp(next, "--") == 0)
            continue;
        part = next;
        if (at == index)
            break;
        if (islower((unsigned char)*part) && !strstr(part, given[at]))
            return;
        at++;
    }
    // The last part of a form such as "NAME..." is for all further words.
    if (part && (at == index || strstr(form, "...")))
        offer_values(given[index], part, command);
}

// Offers the parameters of `ferry cluster api METHOD` as "NAME=", or as "NAME=VALUE" if the table
// lists the values.
static void offer_params(const char *word, const struct api_method_entry *method)
{
    for (const struct api_field *param = method ? method->params : NULL; param && param->name;
         param++) {
        char text[TEXT_SIZE], values[TEXT_SIZE];
        const char *known = param->type == API_BOOLEAN ? "true|false" : param->values;
        snprintf(values, sizeof(values), "%s", known ? known : "");
        for (char *rest = values, *value; (value = strsep(&rest, "|"));) {
            snprintf(text, sizeof(text), "%s=%s", param->name, value);
            complete_offer(word, text, param->help);
        }
    }
}

static void offer_arguments(const struct subcommand *command, char **given, unsigned index)
{
    char forms[TEXT_SIZE], *form = forms, *bar;
    snprintf(forms, sizeof(forms), "%s", command->arguments);
    while ((bar = strstr(form, " | "))) {
        *bar = 0;
        offer_form(form, command, given, index);
        form = bar + 3;
    }
    offer_form(form, command, given, index);
}

static void complete_command(const struct subcommand *command, int count, char **words)
{
    char **given = words; // the arguments among them, moved to the front
    const struct option_spec *option = NULL;
    unsigned arguments = 0;
    bool after_options = false; // by "--"
    for (int i = 0; i < count - 1; i++) {
        bool value = option != NULL;
        option = NULL;
        if (value)
            continue;
        if (!after_options && strcmp(words[i], "--") == 0)
            after_options = true;
        else if (!after_options && words[i][0] == '-' && words[i][1])
            option = strchr(words[i], '=') ? NULL : complete_find_option(command, words[i]);
        else
            given[arguments++] = words[i];
        if (option && !option->argument)
            option = NULL;
    }
    char *last = words[count - 1];
    given[arguments] = last;
    if (option)
        offer_option_values(last, option, command);
    else if (!after_options && last[0] == '-' && strchr(last, '='))
        offer_joined(last, command);
    else if (!after_options && last[0] == '-')
        offer_options(last, command);
    else if (arguments && strcmp(command->name, "cluster api") == 0)
        offer_params(last, api_find_method(given[0]));
    else
        offer_arguments(command, given, arguments);
}

// ---- commands ----

int complete(const struct subcommand *const *commands, int count, char **words)
{
    const struct subcommand *command = NULL;
    struct method_options made;
    // A ferryd that doesn't answer must not block the shell.
    alarm(PATIENCE_SECONDS);
    if (count < 2)
        return STATUS_USAGE;
    if (strcmp(basename(words[0]), "ferryd") == 0) {
        complete_command(&ferryd, count - 1, words + 1);
        return STATUS_OK;
    }
    for (int i = 1; commands; i++) {
        const struct subcommand *group = command;
        command = NULL;
        for (; *commands; commands++) {
            const char *space = strrchr((*commands)->name, ' ');
            const char *name = space ? space + 1 : (*commands)->name;
            if (i == count - 1)
                complete_offer(words[i], name, (*commands)->summary);
            else if (strcmp(name, words[i]) == 0)
                command = *commands;
        }
        if (!command && group && group->run) // it also takes arguments of its own
            complete_command(group, count - i, words + i);
        if (!command)
            return STATUS_OK;
        commands = command->group;
        if (!commands)
            complete_command(method_options_add(&made, command), count - i - 1, words + i + 1);
    }
    return STATUS_OK;
}
