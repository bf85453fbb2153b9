#include "programs/ferry/text/foreign_line.h"

#include <limits.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/text/text_list.h"

struct foreign_line {
    const struct subcommand *command;
    FILE *out;
    const char *entrypoint;
    unsigned names; // how often the line names the machine
    bool is_changed;
};

static void foreign_line_add(struct foreign_line *line, const char *word)
{
    static const char plain[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789%+,-./:=@_";
    if (*word && !word[strspn(word, plain)]) {
        fprintf(line->out, " %s", word);
        return;
    }
    fputs(" '", line->out);
    for (; *word; word++)
        if (*word == '\'')
            fputs("'\\''", line->out);
        else
            fputc(*word, line->out);
    fputc('\'', line->out);
}

// ---- values ----
// Each function rewrites `value`, which has PATH_MAX bytes. It returns false if ferry has no
// equivalent.

// DIR:/PATH[:OPTIONS]. Without a slash or a dot at its beginning, DIR would be a named volume.
static bool foreign_convert_volume(char *value)
{
    char *colon = strchr(value, ':'), *options = colon ? strchr(colon + 1, ':') : NULL;
    if (options && text_list_has(options + 1, ',', "ro"))
        memcpy(options, ",ro", 4);
    else if (options)
        *options = 0;
    return colon && (*value == '/' || *value == '.');
}

static bool foreign_convert_mount(char *value)
{
    auto_free char *copy = strdup(value);
    const char *source = NULL, *target = NULL;
    bool is_bind = false, is_read_only = false;
    for (char *rest = copy, *field; (field = strsep(&rest, ","));) {
        const char *key = strsep(&field, "=");
        if (text_list_has("source src", ' ', key))
            source = field;
        else if (text_list_has("target destination dst", ' ', key))
            target = field;
        else if (text_list_has("readonly ro", ' ', key))
            is_read_only = !field || !text_list_has("false 0", ' ', field);
        else if (strcmp(key, "type") == 0)
            is_bind = field && strcmp(field, "bind") == 0;
    }
    if (!is_bind || !source || !target)
        return false;
    return snprintf(value, PATH_MAX, "%s:%s%s", source, target, is_read_only ? ",ro" : "") <
           PATH_MAX;
}

// A machine can't share the host's network stack, or that of another machine.
static bool foreign_convert_network(char *value)
{
    if (strcmp(value, "bridge") == 0)
        memcpy(value, "user", 5);
    return strcmp(value, "host") != 0 && !strchr(value, ':');
}

// The default is 1024 for docker, and 100 for ferry.
static bool foreign_convert_shares(char *value)
{
    const double weight = strtod(value, NULL) * 100 / 1024;
    snprintf(value, PATH_MAX, "%.0f", weight < 1 ? 1 : weight);
    return weight > 0 && weight <= 10000;
}

static bool foreign_convert_cdrom(char *value)
{
    const size_t length = strlen(value);
    return snprintf(value + length, PATH_MAX - length, ",ro") < (int)(PATH_MAX - length);
}

static bool foreign_convert_storage(char *value)
{
    if (strncmp(value, "size=", 5) != 0)
        return false;
    memmove(value, value + 5, strlen(value + 5) + 1);
    return true;
}

// NAME:ADDRESS or NAME=ADDRESS
static bool foreign_convert_host(char *value)
{
    char name[256], address[64], rest;
    if (sscanf(value, "%255[a-zA-Z0-9._-]%*1[:=]%63[0-9a-fA-F.:]%c", name, address, &rest) != 2)
        return false;
    snprintf(value, PATH_MAX, "echo %s %s >>/etc/hosts", address, name);
    return true;
}

static bool foreign_check_platform(char *value)
{
    return text_list_has("linux/amd64 linux/x86_64 amd64", ' ', value);
}

static bool foreign_check_pull(char *value)
{
    return strcmp(value, "missing") == 0;
}

// ---- options ----

// clang-format off
static const struct foreign_option {
    const char *theirs; // with spaces between several spellings
    const char *ours;   // NULL: a machine does without it
    bool has_value;
    bool (*convert)(char *value);
} foreign_options[] = {
    {"-v --volume",                       "--share",          true,  foreign_convert_volume},
    {"--mount",                           "--share",          true,  foreign_convert_mount},
    {"--network",                         "--net",            true,  foreign_convert_network},
    {"--cpu-shares",                      "--cpu-weight",     true,  foreign_convert_shares},
    {"--cdrom -cdrom",                    "--disk",           true,  foreign_convert_cdrom},
    {"--storage-opt",                     "--disk-size",      true,  foreign_convert_storage},
    {"--add-host",                        "--setup",          true,  foreign_convert_host},
    {"--cpuset-cpus",                     "--cpu-affinity",   true,  NULL},
    {"-h --hostname",                     "--name",           true,  NULL},
    {"--vcpus --cores -smp",              "--cpus",           true,  NULL},
    {"--ram",                             "--memory",         true,  NULL},
    {"--ciuser",                          "--user",           true,  NULL},
    {"--sshkeys",                         "--ssh-key",        true,  NULL},
    {"--cloud-init",                      "--user-data",      true,  NULL},
    {"--extra-args",                      "--append",         true,  NULL},
    {"-hda -hdb",                         "--disk",           true,  NULL},
    {"--noautoconsole -daemonize",        "--detach",         false, NULL},
    {"--autostart",                       "--restart=always", false, NULL},
    {"--privileged --init --import",      NULL,               false, NULL},
    {"-enable-kvm -nographic",            NULL,               false, NULL},
    {"--cap-add --security-opt",          NULL,               true,  NULL},
    {"--shm-size --memory-swap",          NULL,               true,  NULL},
    {"--memory-reservation --expose",     NULL,               true,  NULL},
    {"--oom-kill-disable",                NULL,               false, NULL},
    {"--os-variant --osinfo --ostype",    NULL,               true,  NULL},
    {"--virt-type -accel -machine -M",    NULL,               true,  NULL},
    {"--platform",                        NULL,               true,  foreign_check_platform},
    {"--pull",                            NULL,               true,  foreign_check_pull},
};
// clang-format on

// `name` is without dashes, and may be abbreviated.
static const struct option_spec *foreign_find_own(const struct subcommand *command,
                                                  const char *name, char letter)
{
    const struct option_spec *found = NULL;
    for (const struct option_spec *o = command->options; o->name; o++) {
        if (name ? strcmp(o->name, name) == 0 : o->letter == letter)
            return o;
        if (name && strncmp(o->name, name, strlen(name)) == 0)
            found = o;
    }
    return found;
}

// The functions for one option return how many words they have taken, or 0 if there is no
// translation. `value` is the text after "=", or else the next word; it may be NULL.

static int foreign_line_translate(struct foreign_line *line, const struct foreign_option *option,
                                  const char *value, int words)
{
    char converted[PATH_MAX], name[32];
    if (option->has_value &&
        (!value || snprintf(converted, sizeof(converted), "%s", value) >= PATH_MAX ||
         (option->convert && !option->convert(converted))))
        return 0;
    if (option->ours) {
        snprintf(name, sizeof(name), "%.*s", (int)strcspn(option->ours + 2, "="), option->ours + 2);
        if (!foreign_find_own(line->command, name, 0))
            return 0;
        line->names += strcmp(name, "name") == 0;
        foreign_line_add(line, option->ours);
    }
    if (option->ours && option->has_value)
        foreign_line_add(line, converted);
    line->is_changed = true;
    return option->has_value ? words : 1;
}

// docker's --cpus 1.5 limits the CPU time.
static int foreign_line_translate_cpus(struct foreign_line *line, const char *value, int words)
{
    const double cpus = strtod(value, NULL);
    if (!(cpus >= 0.01 && cpus <= 1024))
        return 0;
    const unsigned percent = (unsigned)(cpus * 100 + 0.5);
    fprintf(line->out, " --cpus %u --cpu-cap %u%%", (percent + 99) / 100, percent);
    line->is_changed = true;
    return words;
}

static int foreign_line_keep(struct foreign_line *line, const char *name, char *const *words)
{
    const struct option_spec *own = NULL;
    bool takes_next = false;
    if (name[1] == '-') {
        own = foreign_find_own(line->command, name + 2, 0);
        takes_next = own && own->argument && !strchr(words[0], '=');
    }
    for (const char *letter = words[0] + 1; name[1] != '-' && *letter; letter++) {
        own = foreign_find_own(line->command, NULL, *letter);
        takes_next = own && own->argument && !letter[1];
        if (!own || own->argument)
            break;
    }
    if (!own || (takes_next && !words[1]))
        return 0;
    line->names += strcmp(own->name, "name") == 0;
    for (int i = 0; i < (takes_next ? 2 : 1); i++)
        foreign_line_add(line, words[i]);
    return 1 + takes_next;
}

static bool foreign_line_names_stream(const char *value)
{
    return text_list_has("stdin stdout stderr STDIN STDOUT STDERR", ' ', value);
}

static int foreign_line_take_option(struct foreign_line *line, char *const *words)
{
    char name[32];
    const char *equals = strchr(words[0], '='), *value = equals ? equals + 1 : words[1];
    const int count = equals ? 1 : 2;
    snprintf(name, sizeof(name), "%.*s", (int)strcspn(words[0], "="), words[0]);
    for (size_t i = 0; i < sizeof(foreign_options) / sizeof(foreign_options[0]); i++)
        if (text_list_has(foreign_options[i].theirs, ' ', name))
            return foreign_line_translate(line, &foreign_options[i], value, count);
    if (line->command->takes_command && value && strcmp(name, "--entrypoint") == 0) {
        line->entrypoint = value;
        line->is_changed = true;
        return count;
    }
    // docker's -a chooses streams, which a command has anyway. Here it would be --append.
    if (value && text_list_has("-a --attach", ' ', name) && foreign_line_names_stream(value)) {
        line->is_changed = true;
        return count;
    }
    if (line->command->takes_command && value && strcmp(name, "--cpus") == 0 && strchr(value, '.'))
        return foreign_line_translate_cpus(line, value, count);
    return foreign_line_keep(line, name, words);
}

// ---- the line ----

static bool foreign_line_write(struct foreign_line *line, char *const *words)
{
    bool has_argument = false;
    while (*words && strcmp(*words, "--") != 0 && !(has_argument && line->command->options_first)) {
        if (**words == '-' && words[0][1]) {
            const int taken = foreign_line_take_option(line, words);
            if (!taken)
                return false;
            words += taken;
        } else if (has_argument) {
            break;
        } else {
            foreign_line_add(line, *words++);
            has_argument = true;
            if (line->entrypoint) // all words after the image are its arguments
                break;
        }
    }
    if (*words && strcmp(*words, "--") == 0)
        foreign_line_add(line, *words++);
    if (line->entrypoint && *line->entrypoint)
        foreign_line_add(line, line->entrypoint);
    while (*words)
        foreign_line_add(line, *words++);
    return line->is_changed && line->names <= 1;
}

void foreign_line_print(const struct subcommand *command, char *const *argv)
{
    auto_free char *text = NULL;
    size_t length = 0;
    struct foreign_line line = {.command = command, .out = open_memstream(&text, &length)};
    if (!line.out)
        return;
    const bool is_complete = foreign_line_write(&line, argv + 1);
    if (fclose(line.out) == 0 && is_complete)
        fprintf(stderr, "With ferry, the line is:\n  ferry %s%s\n", command->name, text);
}
