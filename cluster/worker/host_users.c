#include "cluster/worker/host_users.h"

#include "base/json_fields.h"
#include "host/machines/saved_machine.h"

static int host_users_read(struct host_users *users, struct inventory *inventory, const char *root,
                           unsigned flags, struct error *err)
{
    int r = inventory_open(inventory, root, NULL, INVENTORY_EVERYTHING | flags, err);
    if (r)
        return r;
    for (size_t i = 0; i < inventory->machine_count; i++)
        if (inventory->machines[i].has_unknown_needs)
            users->unreadable = inventory->machines[i].name;
    json_auto_t *needs = inventory_list_needs(inventory, NULL);
    return json_array_extend(users->needs, needs) ? error_set(err, ENOMEM, "out of memory") : 0;
}

int host_users_open(struct host_users *users, const char *runtime_dir, unsigned flags,
                    struct error *err)
{
    const char *const choices[] = {runtime_dir, NULL};
    char root[PATH_MAX];
    int r = 0;
    users->needs = json_array();
    for (unsigned i = 0; i < 2 && runtime_dir[0] && !r; i++) {
        if (saved_machine_root(choices[i], root, NULL) != 0)
            continue; // ferry keeps no machines in such a directory
        if (!inventory_is_same_file(root, users->inventories[0].root))
            r = host_users_read(users, &users->inventories[i], root, flags, err);
    }
    return r;
}

void host_users_close(struct host_users *users)
{
    for (unsigned i = 0; i < 2; i++)
        inventory_close(&users->inventories[i]);
    json_decref(users->needs);
}

const char *host_users_find(const struct host_users *users, const char *path)
{
    const json_t *need;
    size_t i;
    json_array_foreach (users->needs, i, need)
        if (inventory_is_same_file(path, json_field_text(need, "path")))
            return json_field_text(need, "user");
    return users->unreadable;
}
