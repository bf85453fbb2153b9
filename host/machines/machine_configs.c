#include "host/machines/machine_configs.h"

#include <stdio.h>

#include "base/text/text_list.h"
#include "host/machines/next_start.h"
#include "host/machines/saved_machine.h"

void machine_configs_free(struct machine_configs *configs)
{
    machine_config_free(&configs->now);
    machine_config_free(&configs->next);
    json_decrefp(&configs->saved_disks);
}

// A copy gets its disks and its UEFI variables from the running machine.
static void machine_configs_note_omissions(struct machine_configs *configs,
                                           const struct machine_config *saved)
{
    const struct machine_config *now = &configs->now;
    char list[200] = "";
    for (unsigned i = 0; i < saved->disk_count; i++)
        if (!machine_config_find_path(now, saved->disks[i].path))
            text_list_add(list, sizeof(list), ", ", "disk%u", saved->disks[i].number);
    if (*list || saved->disk_count != now->disk_count)
        configs->saved_disks = machine_config_part_to_json(saved, CONFIG_DISKS);
    if (saved->firmware != now->firmware)
        text_list_add(list, sizeof(list), ", ", "firmware");
    if (*list)
        snprintf(configs->note, sizeof(configs->note),
                 "the copy doesn't include these pending changes: %s", list);
}

int machine_configs_make(struct machine_configs *configs, const struct machine_config *running,
                         const struct machine_config *saved, struct error *err)
{
    struct machine_config *now = &configs->now, *next = &configs->next;
    int r = machine_config_copy(now, running, err);
    if (r)
        return r;
    if (saved) {
        // The restart policy belongs to a process, and a copy has a new one.
        now->restart = saved->restart;
        now->restart_limit = saved->restart_limit;
        machine_configs_note_omissions(configs, saved);
        r = next_start_merge_on_host(next, now, now, saved, err);
        if (r)
            return r;
        configs->differ = next_start_differences(now, next) != 0;
    }
    return configs->differ ? 0 : machine_config_copy(next, now, err);
}

int machine_configs_read(struct machine_configs *configs, struct control_client *client,
                         const char *runtime_dir, const char *name, struct error *err)
{
    auto_config struct machine_config config = {0}, saved = {0};
    const struct error *unknown_disk = &configs->unknown.disk;
    int r = client ? running_machine_describe(client, runtime_dir, name, &config, &configs->unknown,
                                              err)
                   : 0;
    if (r)
        return r;
    if (unknown_disk->code)
        return error_set(err, unknown_disk->code, "%s", unknown_disk->message);
    if (client && !saved_machine_exists(runtime_dir, name))
        return machine_configs_make(configs, &config, NULL, err);
    r = saved_machine_read(runtime_dir, name, &saved, err);
    if (r)
        return r;
    if (!client)
        return machine_configs_make(configs, &saved, NULL, err);
    const bool is_same_machine = uuid_equal(&config.uuid, &saved.uuid);
    return machine_configs_make(configs, &config, is_same_machine ? &saved : NULL, err);
}
