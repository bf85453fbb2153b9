#include "cluster/worker/worker_program.h"

#include <fcntl.h>
#include <jansson.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "base/options.h"
#include "base/sandbox/helper_process.h"
#include "cluster/worker/cluster_backups.h"
#include "cluster/worker/cluster_disk.h"
#include "cluster/worker/cluster_inventory.h"
#include "cluster/worker/cluster_machine.h"
#include "cluster/worker/cluster_snapshots.h"
#include "cluster/worker/cluster_storage.h"
#include "cluster/worker/cluster_trial.h"
#include "cluster/worker/replica/replica_files.h"
#include "cluster/worker/replica/replica_receiver.h"
#include "cluster/worker/replica/replica_sender.h"
#include "host/images/catalogue.h"
#include "host/pools/volumes.h"

enum { PATH_SIZE = 32 };

// ---- describe ----

// Writes a text to a file in memory, which stays open. `path` returns its path.
static int worker_store_text(const char *text, char path[PATH_SIZE], struct error *err)
{
    int fd = memfd_create("parameter", MFD_CLOEXEC);
    if (fd < 0 || write(fd, text, strlen(text)) != (ssize_t)strlen(text))
        return error_set_errno(err, errno, "cannot create an in-memory file");
    snprintf(path, PATH_SIZE, "/proc/self/fd/%d", fd);
    return 0;
}

static int worker_add_keys(struct login_keys *keys, const json_t *lines, struct error *err)
{
    const json_t *line;
    size_t i;
    int r = 0;
    json_array_foreach (lines, i, line) {
        char path[PATH_SIZE];
        if (!r)
            r = worker_store_text(json_string_value(line), path, err);
        if (!r)
            r = login_keys_add(keys, path, err);
    }
    return r;
}

static int worker_describe(json_t *params, json_t **result, struct error *err)
{
    struct cluster_machine machine;
    const char *user_data = json_string_value(json_object_get(params, "user_data"));
    const json_t *config_json = json_object_get(params, "description");
    char path[PATH_SIZE];
    if (cluster_machine_init(&machine) != 0)
        return error_set(err, ENOMEM, "out of memory");
    machine.image = json_string_value(json_object_get(params, "image"));
    machine.pool = json_string_value(json_object_get(params, "pool"));
    machine.hosts = json_object_get(params, "hosts");
    machine.images = json_object_get(params, "images");
    machine.for_others = true;
    machine.options.login.user = json_string_value(json_object_get(params, "user"));
    machine.options.disk_size = (uint64_t)json_integer_value(json_object_get(params, "disk_size"));
    int r = config_json ? cluster_machine_read(&machine, config_json, err) : 0;
    if (!r && user_data) {
        r = worker_store_text(user_data, path, err);
        machine.options.login.user_data = path;
    }
    if (!r)
        r = worker_add_keys(&machine.options.login.keys, json_object_get(params, "ssh_keys"), err);
    if (r == -EINVAL)
        err->answer = "invalid-params";
    if (!r)
        *result = cluster_machine_describe(&machine,
                                           json_string_value(json_object_get(params, "name")), err);
    cluster_machine_free(&machine);
    return *result ? 0 : -err->code;
}

// ---- images ----

static int worker_add_stored(const struct image *image, void *opaque)
{
    json_t *images = opaque, *known = json_object_get(images, image->name);
    if (!*image->name)
        return 0;
    if (!known)
        json_object_set_new(images, image->name,
                            json_pack("{s:s, s:s, s:b, s:I}", "name", image->name, "title", "",
                                      "published", false, "stored", (json_int_t)image->stored));
    else
        json_object_set_new(known, "stored", json_integer((json_int_t)image->stored));
    return 0;
}

// Adds the images that only other hosts have.
static void worker_add_copies(json_t *images, const json_t *copies)
{
    const json_t *copy;
    size_t i;
    json_array_foreach (copies, i, copy) {
        struct image image = {0};
        snprintf(image.name, sizeof(image.name), "%s", json_field_text(copy, "name"));
        if (!json_object_get(images, image.name))
            worker_add_stored(&image, images);
    }
}

static int worker_list_images(json_t *params, json_t **result, struct error *err)
{
    auto_catalogue struct catalogue catalogue = {0};
    struct image_store store;
    json_t *images = json_object(), *entry;
    const char *name;
    int r = catalogue_load(&catalogue, err);
    if (!r) {
        json_object_foreach (catalogue.images, name, entry) {
            json_object_set_new(images, name,
                                json_pack("{s:s, s:s, s:b, s:i}", "name", name, "title",
                                          json_field_text(entry, "title"), "published", true,
                                          "stored", 0));
        }
        r = image_store_open(&store, NULL, err);
    }
    if (!r) {
        r = image_store_list(&store, worker_add_stored, images, err);
        image_store_close(&store);
    }
    worker_add_copies(images, json_object_get(params, "images"));
    *result = r ? NULL : json_array();
    json_object_foreach (images, name, entry)
        json_array_append(*result, entry);
    json_decref(images);
    return r;
}

static int worker_find_version(json_t *params, json_t **result, struct error *err)
{
    struct image_version version;
    int r = cluster_machine_find_version(json_string_value(json_object_get(params, "image")),
                                         json_object_get(params, "images"), NULL, &version, err);
    *result = r ? NULL : cluster_machine_image_json(&version);
    return r;
}

// ---- the tasks ----

// With the action "measure" (cluster_inventory.h), the last line has its result as "old_copies".
static int worker_print_space(json_t *request, struct error *err)
{
    json_auto_t *old_copies = NULL;
    volumes_print_space(request);
    if (!json_object_get(request, "action"))
        return 0;
    int r = cluster_inventory_ask(request, &old_copies, err);
    json_auto_t *line = json_pack("{s:O*}", "old_copies", old_copies);
    json_dumpf(line, stdout, JSON_COMPACT);
    return r;
}

static int worker_send_boot_files(json_t *config_json, struct error *err)
{
    auto_config struct machine_config config = {0};
    const int r = machine_config_read(&config, config_json, ORIGIN_HOST, err);
    for (unsigned i = 0; i < 2 && !r; i++) {
        const char *path = i ? config.initrd : config.kernel;
        auto_close int fd = path ? path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY, 0) : -1;
        struct stat st;
        helper_send(HELPER_SOCKET, "", 1, fstat(fd, &st) == 0 && S_ISREG(st.st_mode) ? fd : -1);
    }
    return r;
}

static int worker_try_start(json_t *request, json_t **result, struct error *err)
{
    const bool is_restore = json_is_true(json_object_get(request, "restore"));
    return cluster_trial_run(request, is_restore ? UINT32_MAX : 0, NULL, result, err);
}

// Prints the result, or why there is none.
static int worker_answer(int (*ask)(json_t *params, json_t **result, struct error *err),
                         json_t *params, struct error *err)
{
    json_t *result = NULL;
    // NOLINTNEXTLINE(clang-analyzer-core.CallAndMessage): each task has `run` or `ask`
    int r = ask(params, &result, err);
    const bool is_refused = err->code != EREMOTEIO && error_is(err, "invalid-params");
    json_auto_t *answer = r ? json_pack("{s:i, s:s, s:b}", "code", err->code, "text", err->message,
                                        "refused", is_refused)
                            : json_pack("{s:o}", "result", result);
    *err = (struct error){0}; // the error is in the answer
    r = json_file_write(STDOUT_FILENO, answer);
    return r ? error_set(err, EIO, "cannot write the response") : 0;
}

int worker_program_run(const char *task, const char *file, const struct worker_cluster *cluster)
{
    const struct {
        const char *name;
        int (*run)(json_t *object, struct error *err);
        int (*ask)(json_t *params, json_t **result, struct error *err);
    } tasks[] = {{"report-images", .run = cluster->report_images},
                 {"follow-orders", .run = cluster->run_image_jobs},
                 {"version", .ask = worker_find_version},
                 {"remove", .run = cluster_disk_remove},
                 {"space", .run = worker_print_space},
                 {"storage", .run = cluster_storage_examine},
                 {"snapshots", .ask = cluster_snapshots_ask},
                 {"send-snapshots", .run = cluster_snapshots_send},
                 {"boot-files", .run = worker_send_boot_files},
                 {"backup", .run = cluster_backups_run_job},
                 {"read-backups", .ask = cluster_backups_read},
                 {"disks", .ask = cluster_inventory_ask},
                 {"replicate", .run = replica_sender_run},
                 {"receive-replicas", .run = replica_receiver_listen},
                 {"replica", .ask = replica_files_describe},
                 {"trial", .ask = worker_try_start},
                 {"describe", .ask = worker_describe},
                 {"images", .ask = worker_list_images}};
    struct error err = {0};
    json_error_t why;
    json_auto_t *object = file ? json_load_file(file, JSON_REJECT_DUPLICATES, &why)
                               : json_file_read(STDIN_FILENO, JSON_REJECT_DUPLICATES, &why);
    if (!object)
        error_set(&err, EINVAL, "%s: %s", file ? file : "the request", why.text);
    else if (strcmp(task, "make") == 0)
        cluster_disk_make(object, cluster->source, &err);
    for (size_t i = 0; i < sizeof(tasks) / sizeof(tasks[0]) && object; i++)
        if (strcmp(task, tasks[i].name) == 0)
            tasks[i].run ? tasks[i].run(object, &err) : worker_answer(tasks[i].ask, object, &err);
    if (err.code)
        fprintf(stderr, "%s\n", err.message);
    return err.code ? STATUS_FAILED : STATUS_OK;
}
