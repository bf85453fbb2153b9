#include "programs/ferry/options/cpu_options.h"

#include <stdio.h>
#include <string.h>

int cpu_option_add(void *member, const char *key, const char *text, struct error *err)
{
    json_t **changes = member;
    struct cpu_settings scratch = {0};
    int r = cpu_settings_parse(&scratch, key, text, err);
    if (r)
        return r;
    if (!*changes)
        *changes = json_object();
    json_t *to = *changes;
    const char *equals = strchr(text, '=');
    if (equals) {
        char number[16];
        snprintf(number, sizeof(number), "%.*s", (int)(equals - text), text);
        if (!json_object_get(to, "vcpus"))
            json_object_set_new(to, "vcpus", json_object());
        json_t *vcpus = json_object_get(to, "vcpus");
        if (!json_object_get(vcpus, number))
            json_object_set_new(vcpus, number, json_object());
        to = json_object_get(vcpus, number);
        text = equals + 1;
    }
    return json_object_set_new(to, key, json_string(text)) == 0
               ? 0
               : error_set(err, ENOMEM, "out of memory");
}

int cpu_option_add_whole(void *member, const char *key, const char *text, struct error *err)
{
    json_t **changes = member;
    struct cpu_settings scratch = {0};
    if (!*changes)
        *changes = json_object();
    json_object_set_new(*changes, key, json_string(text));
    const int r = cpu_settings_from_json(&scratch, *changes, err);
    if (strcmp(key, "backend") == 0)
        cpu_settings_note_removed_backend(&scratch);
    return r;
}
