#include "programs/ferry/stop_forwarding.h"

#include <errno.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/machines/forwarding.h"
#include "programs/ferry/text/forwarding_text.h"
#include "programs/ferry/text/output.h"
#include "vmm/runtime_dir.h"

// Adds the machine's name on this host to `chosen`, with the name that people know as its value.
static void stop_forwarding_choose(json_t *chosen, const json_t *nic)
{
    const char *known = *json_field_text(nic, "cluster_name") ? "cluster_name" : "name";
    json_object_set(chosen, json_field_text(nic, "name"), json_object_get(nic, known));
}

static bool stop_forwarding_affects_others(const json_t *nics)
{
    for (size_t i = 0; i < json_array_size(nics); i++)
        if (json_field_number(json_array_get(nics, i), "former_hosts"))
            return true;
    return false;
}

static int stop_forwarding_in(const char *directory, char **names, int format, struct error *err)
{
    json_auto_t *nics = forwarding_list(directory, NULL), *chosen = json_object();
    const json_t *known;
    const char *name;
    for (size_t i = 0; !*names && i < json_array_size(nics); i++)
        stop_forwarding_choose(chosen, json_array_get(nics, i));
    for (char **argument = names; *argument; argument++) {
        const json_t *nic = json_list_find(nics, "name", *argument);
        if (!nic && **argument)
            nic = json_list_find(nics, "cluster_name", *argument);
        if (!nic)
            return error_set(err, ENOENT,
                             "this host isn't forwarding any traffic to '%s'. Check `ferry ps` on "
                             "the machine's previous host",
                             *argument);
        stop_forwarding_choose(chosen, nic);
    }
    json_object_foreach (chosen, name, known) {
        char text[FORWARDING_TEXT_SIZE];
        json_auto_t *closed = forwarding_list(directory, name);
        int r = forwarding_end(directory, name, false, err);
        if (r)
            return r;
        if (stop_forwarding_affects_others(closed))
            fprintf(stderr, "note: %s: this host no longer forwards %s\n", output_text(known),
                    forwarding_text_format(closed, text));
        output_name(output_text(known), "ended", format);
    }
    return 0;
}

int stop_forwarding(const struct common_options *common, char **names, struct error *err)
{
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, common->runtime_dir, err);
    if (r)
        return r;
    r = stop_forwarding_in(dir.path, names, common->format, err);
    runtime_dir_close(&dir);
    return r;
}
