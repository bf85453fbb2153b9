// live_change NAME --disk DISK | --net NIC | --remove ID [--force]
//
// Changes a running machine without saving the change, as libvirt's clients can. Prints a new
// device's ID.
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/machines/device_calls.h"
#include "host/machines/machine_client.h"

// Returns the lowest free number for a device of this kind, and writes its ID.
static unsigned choose_number(struct control_client *client, const char *kind,
                              char id[DEVICE_ID_SIZE])
{
    json_auto_t *list = NULL;
    unsigned number = 0;
    control_client_call(client, "device.list", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &list,
                        &(struct error){0});
    while (
        json_list_find(json_object_get(list, "devices"), "id", device_id_format(kind, number, id)))
        number++;
    return number;
}

static int add_disk(struct control_client *client, struct machine_config *added, const char *text,
                    char id[DEVICE_ID_SIZE], struct error *err)
{
    if (machine_config_add_disk(added, text, err) ||
        device_resolve_paths(client, added, false, err) ||
        device_create_disks(NULL, added, err) < 0)
        return -err->code;
    added->disks[0].number = choose_number(client, "disk", id);
    const int r = device_call_add_disk(client, added, 0, false, err);
    return r ? r : device_record_disks(NULL, added, err);
}

static int change(struct control_client *client, int argc, char **argv, char id[DEVICE_ID_SIZE],
                  struct error *err)
{
    auto_config struct machine_config added = {0};
    if (machine_config_init(&added) != 0)
        return error_set(err, ENOMEM, "out of memory");
    snprintf(added.name, sizeof(added.name), "%s", argv[1]);
    if (strcmp(argv[2], "--remove") == 0)
        return device_call_remove(client, argv[3], argc == 5, DEVICE_REMOVE_NS, err);
    if (strcmp(argv[2], "--disk") == 0)
        return add_disk(client, &added, argv[3], id, err);
    if (machine_config_add_net(&added, argv[3], err) || machine_config_add_macs(&added, err))
        return -err->code;
    added.nets[0].number = choose_number(client, "net", id);
    return device_call_add_net(client, &added, 0, err);
}

int main(int argc, char **argv)
{
    struct runtime_dir dir;
    struct control_client *client = NULL;
    struct error err = {0};
    char id[DEVICE_ID_SIZE] = "";
    if (argc != 4 && argc != 5)
        return 2;
    if (runtime_dir_open(&dir, NULL, &err) ||
        machine_client_connect(&dir, argv[1], ACCESS_TIMEOUT_MS, &client, &err) ||
        change(client, argc, argv, id, &err)) {
        fprintf(stderr, "live_change: %s\n", err.message);
        return 1;
    }
    if (*id)
        puts(id);
    control_client_close(client);
    return 0;
}
