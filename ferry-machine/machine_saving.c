#include "ferry-machine/machine_saving.h"

#include <errno.h>
#include <limits.h>
#include <string.h>

#include "base/log.h"
#include "host/machines/login.h"
#include "host/machines/machine_options.h"
#include "host/snapshots/snapshots.h"

// Another program may use the port for `ferry ssh` by now. The description is saved only if the
// port changes: `ferry set` may have changed it since it was read.
static int renew_port(struct machine_saving *saving, struct error *err)
{
    const char *runtime_dir = saving->request->runtime_dir;
    char directory[PATH_MAX];
    uint16_t port = login_find_port(saving->config);
    int r = saved_machine_path(runtime_dir, saving->config->name, NULL, directory, err);
    if (!r)
        r = login_renew_port(saving->config, directory, err);
    return r || login_find_port(saving->config) == port
               ? r
               : saved_machine_write(runtime_dir, saving->config, err);
}

// A machine from another host may bring the keys for `ferry ssh`. This can change its port.
static int take_login(const struct machine_saving *saving, struct error *err)
{
    const json_t *login = saving->request->arrival.login;
    const char *name = saving->config->name;
    char directory[PATH_MAX];
    int r =
        login ? saved_machine_path(saving->request->runtime_dir, name, NULL, directory, err) : 0;
    return r || !login ? r : login_import(saving->config, directory, login, err);
}

static bool machine_saving_has_same_disks(const struct machine_config *old,
                                          const struct machine_config *config)
{
    bool same = old->disk_count == config->disk_count;
    for (unsigned i = 0; same && i < config->disk_count; i++)
        same = strcmp(old->disks[i].path, config->disks[i].path) == 0;
    return same;
}

// Writes an image that came with the machine to its data directory.
static int keep_image(const struct machine_saving *saving, unsigned which, const char *file,
                      char **member, struct error *err)
{
    const struct start_request *request = saving->request;
    char path[PATH_MAX];
    int r = saved_machine_path(request->runtime_dir, saving->config->name, file, path, err);
    if (!r)
        r = snapshot_copy_open_file(migration_target_image(request->incoming, which), path, err);
    return r ? r : machine_option_set_text(member, path, err);
}

// The source has named the images by their paths on its own host, where this host may have other
// files. So a machine that comes back uses the paths that it had here, and another one keeps the
// images that came with it.
static int take_images(const struct machine_saving *saving, const struct machine_config *old,
                       struct error *err)
{
    struct machine_config *config = saving->config;
    if (saving->request->own_images || !config->kernel)
        return 0;
    if (old && old->kernel && !old->initrd == !config->initrd) {
        int r = machine_option_set_text(&config->kernel, old->kernel, err);
        return r || !old->initrd ? r : machine_option_set_text(&config->initrd, old->initrd, err);
    }
    int r = keep_image(saving, 0, "kernel", &config->kernel, err);
    return r || !config->initrd ? r : keep_image(saving, 1, "initrd", &config->initrd, err);
}

// For a machine that was here before. If it comes back with its disks, its old copy stays as it is
// until the machine runs.
static int save_return(struct machine_saving *saving, const struct machine_config *old,
                       struct error *err)
{
    const char *runtime_dir = saving->request->runtime_dir, *name = saving->config->name;
    const struct arrival *arrival = &saving->request->arrival;
    if (saved_migration_read(runtime_dir, name) != SAVED_MIGRATED)
        return error_set(
            err, EEXIST,
            "'%s' is here, too, and may be newer than the machine that arrives: remove "
            "it first (ferry rm %s)",
            name, name);
    int r = take_images(saving, old, err);
    if (!r)
        r = take_login(saving, err);
    saving->is_next = !r && arrival->new_disks;
    if (saving->is_next)
        return saved_machine_write_next(runtime_dir, saving->config, err);
    // This host may reach a disk where the other one has copied it, and still have the old one.
    bool is_same = !arrival->login && !saving->request->offline &&
                   machine_saving_has_same_disks(old, saving->config);
    return r || is_same ? r : saved_machine_write(runtime_dir, saving->config, err);
}

// Prepares the data directory for another start. That needs space only if the port has changed or
// the machine was elsewhere.
static int prepare_again(struct machine_saving *saving, struct error *err)
{
    const struct start_request *request = saving->request;
    struct error why = {0};
    int r =
        request->force ? 0 : saved_migration_check(request->runtime_dir, saving->config->name, err);
    if (!r)
        r = snapshot_restore_finish(SNAPSHOTS_OF(request->runtime_dir, saving->config->name), err);
    if (!r)
        r = machine_saving_record(saving, SAVED_AT_HOME, err);
    if (r)
        return r;
    if (renew_port(saving, &why) != 0)
        log_warning("`ferry ssh` may not reach the machine until its next start: %s", why.message);
    return 0;
}

// A machine in the background has its description on its new host, so that `ferry start` works.
// Until it runs here, the record says that it is elsewhere, so that nothing starts it twice.
static int save_arrival(struct machine_saving *saving, struct error *err)
{
    const char *runtime_dir = saving->request->runtime_dir;
    int fd = saved_migration_open(runtime_dir, saving->config->name, true, err);
    if (fd < 0)
        return fd;
    saving->is_new = true;
    saving->migration_fd = fd;
    int r = saved_migration_write(fd, SAVED_MIGRATED, err);
    if (!r)
        r = take_images(saving, NULL, err);
    if (!r)
        r = take_login(saving, err);
    return r ? r : saved_machine_write(runtime_dir, saving->config, err);
}

// The source chooses the name, but must not replace or change another machine with it.
static int machine_saving_receive(struct machine_saving *saving, struct error *err)
{
    const struct start_request *request = saving->request;
    const char *runtime_dir = request->runtime_dir, *name = saving->config->name;
    struct machine_config old;
    struct error why = {0};
    if (saved_machine_read_same(runtime_dir, saving->config, &old)) {
        saving->migration_fd = saved_migration_open(runtime_dir, name, false, err);
        int r = saving->migration_fd < 0 ? saving->migration_fd : save_return(saving, &old, err);
        machine_config_free(&old);
        return r;
    }
    if (saved_machine_has_directory(runtime_dir, name))
        return error_set(err, EEXIST,
                         "there is already a machine named '%s': remove it (ferry rm %s), or "
                         "receive this one under another name (ferry receive NAME)",
                         name, name);
    if (request->arrival.new_disks || request->arrival.login || request->offline)
        return save_arrival(saving, err);
    if (!request->foreground && !saving->config->temporary && save_arrival(saving, &why))
        log_warning("the machine can't start again on this host: %s", why.message);
    return 0;
}

// Saves the description. The machine has its name now, and no other process can start it.
int machine_saving_begin(struct machine_saving *saving, struct error *err)
{
    const struct start_request *request = saving->request;
    const char *name = saving->config->name;
    if (request->incoming && !request->lease)
        return machine_saving_receive(saving, err);
    if (!request->save)
        return 0;
    saving->migration_fd =
        request->record ? request->record
                        : saved_migration_open(request->runtime_dir, name, !request->again, err);
    if (saving->migration_fd < 0)
        return saving->migration_fd;
    if (request->again)
        return prepare_again(saving, err);
    int r = saved_machine_check_new(request->runtime_dir, saving->config, err);
    for (unsigned i = 0; i < saving->config->disk_count && !r; i++)
        if (!disk_identity_is_set(&saving->config->disks[i].identity))
            r = disk_identity_create(&saving->config->disks[i].identity, err);
    if (r)
        return r;
    saving->is_new = true;
    r = saved_machine_write(request->runtime_dir, saving->config, err);
    return r ? r : saved_migration_write(saving->migration_fd, SAVED_AT_HOME, err);
}

int machine_saving_record(const struct machine_saving *saving, enum saved_migration migration,
                          struct error *err)
{
    if (migration == SAVED_AT_HOME && saving->request->offline)
        migration = SAVED_STOPPED; // no restart policy may start it
    return saving->migration_fd < 0 ? 0
                                    : saved_migration_write(saving->migration_fd, migration, err);
}

void machine_saving_try_record(const struct machine_saving *saving, enum saved_migration migration)
{
    struct error err = {0};
    if (machine_saving_record(saving, migration, &err) != 0)
        log_error("%s", err.message);
}
