#include "host/machines/machine_descriptions.h"

#include <stdio.h>

#include "base/text/text_list.h"
#include "host/machines/next_start.h"
#include "host/machines/saved_machine.h"

void machine_descriptions_free(struct machine_descriptions *descriptions)
{
    machine_config_free(&descriptions->now);
    machine_config_free(&descriptions->next);
}

// A copy gets its disks and its UEFI variables from the running machine.
static void machine_descriptions_note_omissions(struct machine_descriptions *descriptions,
                                                const struct machine_config *saved)
{
    const struct machine_config *now = &descriptions->now;
    char list[200] = "";
    for (unsigned i = 0; i < saved->disk_count; i++)
        if (!machine_config_find_path(now, saved->disks[i].path))
            text_list_add(list, sizeof(list), ", ", "disk%u", saved->disks[i].number);
    if (saved->firmware != now->firmware)
        text_list_add(list, sizeof(list), ", ", "the change of firmware");
    if (*list)
        snprintf(descriptions->note, sizeof(descriptions->note),
                 "the copy lacks what the machine only gets at its next start: %s", list);
}

int machine_descriptions_make(struct machine_descriptions *descriptions,
                              const struct machine_config *running,
                              const struct machine_config *saved, struct error *err)
{
    struct machine_config *now = &descriptions->now, *next = &descriptions->next;
    int r = machine_config_copy(now, running, err);
    if (r)
        return r;
    if (saved) {
        // The restart policy belongs to a process, and a copy has a new one.
        now->restart = saved->restart;
        now->restart_limit = saved->restart_limit;
        machine_descriptions_note_omissions(descriptions, saved);
        r = next_start_merge_on_host(next, now, now, saved, err);
        if (r)
            return r;
        descriptions->differ = next_start_differences(now, next) != 0;
    }
    return descriptions->differ ? 0 : machine_config_copy(next, now, err);
}

int machine_descriptions_read(struct machine_descriptions *descriptions,
                              struct control_client *client, const char *runtime_dir,
                              const char *name, struct error *err)
{
    auto_config struct machine_config config = {0}, saved = {0};
    const struct error *unknown_disk = &descriptions->unknown.disk;
    int r = client ? running_machine_describe(client, runtime_dir, name, &config,
                                              &descriptions->unknown, err)
                   : 0;
    if (r)
        return r;
    if (unknown_disk->code)
        return error_set(err, unknown_disk->code, "%s", unknown_disk->message);
    if (client && !saved_machine_exists(runtime_dir, name))
        return machine_descriptions_make(descriptions, &config, NULL, err);
    r = saved_machine_read(runtime_dir, name, &saved, err);
    if (r)
        return r;
    if (!client)
        return machine_descriptions_make(descriptions, &saved, NULL, err);
    const bool is_same_machine = uuid_equal(&config.uuid, &saved.uuid);
    return machine_descriptions_make(descriptions, &config, is_same_machine ? &saved : NULL, err);
}
