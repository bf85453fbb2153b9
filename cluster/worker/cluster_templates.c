#include "cluster/worker/cluster_templates.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "base/text/phrases.h"
#include "host/clones/template_files.h"
#include "host/images/store_internal.h"

#define TEMPLATE_PREFIX "template-"
#define COMPLETE_FILE   "complete"

enum {
    TEMPLATES_LIMIT = 4, // of one machine, because no quota counts them
    FRESH_SECONDS = 600, // the records of a younger template's clones may still be to come
};

// snapshot_dir_name() has left space for this.
static const char *cluster_template_path(const struct snapshot_op *op, char out[PATH_MAX])
{
    snprintf(out, PATH_MAX, "%.*s/" TEMPLATE_PREFIX "%.36s", PATH_MAX - 64, op->location.directory,
             json_field_text(op->request, "template"));
    return out;
}

static int cluster_template_open(const char *path)
{
    return path_open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC, 0);
}

static bool cluster_template_job_runs(const struct snapshot_op *op)
{
    json_auto_t *job = snapshot_op_describe_job(&op->location);
    return json_field_text(job, "busy")[0];
}

// Returns how many templates are left. An old one may be that of a job that takes long.
static unsigned cluster_templates_prune(const struct snapshot_op *op, bool also_old)
{
    auto_close int parent = cluster_template_open(op->location.directory);
    auto_free char **names = parent < 0 ? NULL : directory_names(parent, ".");
    unsigned left = 0;
    for (char **name = names; name && *name; name++) {
        struct stat st;
        if (strncmp(*name, TEMPLATE_PREFIX, strlen(TEMPLATE_PREFIX)) != 0 ||
            fstatat(parent, *name, &st, AT_SYMLINK_NOFOLLOW))
            continue;
        const char *id = *name + strlen(TEMPLATE_PREFIX);
        const bool is_spent = strcmp(id, json_field_text(op->request, "template")) == 0 ||
                              (also_old && st.st_mtime + FRESH_SECONDS < time(NULL));
        left += !is_spent || json_list_has(json_object_get(op->request, "needed"), id) ||
                image_remove_tree(parent, *name);
    }
    return left;
}

// Clones get the machine's current configuration, because that is what the cluster has checked.
static int cluster_template_copy(const struct snapshot_op *op, const struct snapshot_home *home,
                                 const char *directory, unsigned flags, struct error *err)
{
    auto_source struct snapshot_source source;
    int r = snapshot_source_open(&source, home, op->name, err);
    if (r)
        return r;
    for (unsigned i = 0; i < source.then.disk_count; i++)
        if (!source.then.disks[i].read_only &&
            !machine_config_find_disk(&op->config, source.then.disks[i].number))
            return error_set(
                err, ENOTSUP,
                "the snapshot includes disk%u, which is no longer attached. Clone a newer snapshot",
                source.then.disks[i].number);
    if (source.has_memory && !json_is_true(json_object_get(op->request, "disks_only")))
        flags |= TEMPLATE_WITH_MEMORY;
    if (flags & TEMPLATE_WITH_MEMORY &&
        !snapshot_op_find_memory(home, op->name, &op->config, (char[PATH_MAX]){0}))
        return error_set(err, ENOTSUP,
                         "the machine's size or hardware has changed since the snapshot, so clones "
                         "can't resume from its memory. " PHRASE_DISKS_ONLY);
    return template_files_write(&source, directory, flags, err);
}

static int cluster_template_fill(struct snapshot_op *op, const char *path, int directory,
                                 struct error *err)
{
    if (json_object_get(op->request, "snapshot"))
        return cluster_template_copy(op, &op->location.home, path, 0, err);
    struct snapshot_home private_home = op->location.home;
    private_home.directory = path;
    int r = snapshot_op_save(op, &private_home, err);
    if (!r)
        r = cluster_template_copy(op, &private_home, path, TEMPLATE_TAKES_FILES, err);
    image_remove_tree(directory, "snapshots");
    return r;
}

static int cluster_template_make(struct snapshot_op *op, struct error *err)
{
    char path[PATH_MAX];
    int r = path_make_directory(cluster_template_path(op, path), 0700);
    auto_close int directory = r ? r : cluster_template_open(path);
    if (directory < 0)
        return error_set_errno(err, -directory, "cannot create '%s'", path);
    r = cluster_template_fill(op, path, directory, err);
    if (!r) {
        r = replace_file(directory, COMPLETE_FILE, "", 0600);
        if (r)
            error_set_errno(err, -r, "cannot finalize '%s'", path);
    }
    if (r)
        cluster_templates_prune(op, false);
    return r;
}

// Reads the job first: once that has finished, the template is complete or has failed.
static int cluster_template_show(const struct snapshot_op *op, json_t **result, struct error *err)
{
    char path[PATH_MAX];
    json_auto_t *job = snapshot_op_describe_job(&op->location), *files = json_object();
    auto_close int directory = cluster_template_open(cluster_template_path(op, path));
    const bool is_complete = directory >= 0 && faccessat(directory, COMPLETE_FILE, F_OK, 0) == 0;
    const char *failure = json_field_text(job, "failure");
    if (!is_complete && !json_field_text(job, "busy")[0])
        return error_set(err, EIO, "%s",
                         failure[0] ? failure : "the clone template no longer exists. Try again");
    auto_free char **names = is_complete ? directory_names(directory, ".") : NULL;
    for (char **name = names; name && *name; name++) {
        struct stat st;
        if (fstatat(directory, *name, &st, AT_SYMLINK_NOFOLLOW) == 0)
            json_object_set_new(files, *name, json_integer(st.st_size));
    }
    const char *relative = path + (basename(op->location.directory) - op->location.directory);
    *result = is_complete ? json_pack("{s:s, s:O}", "directory", relative, "files", files)
                          : json_object();
    return 0;
}

int cluster_templates_ask(struct snapshot_op *op, json_t **result, struct error *err)
{
    const char *action = json_field_text(op->request, "template_action"),
               *id = json_field_text(op->request, "template");
    json_auto_t *begun = NULL;
    if (id[0] && uuid_parse(id, &(struct uuid){0}))
        return error_set(err, EINVAL, "invalid template ID '%.40s'", id);
    if (!op->location.directory[0])
        return error_set(err, ENOTSUP,
                         "cannot clone '%s' because it has no writable disk file. A cluster stores "
                         "clone templates next to that file",
                         op->location.home.machine);
    if (strcmp(action, "show") == 0)
        return cluster_template_show(op, result, err);
    const unsigned left = cluster_templates_prune(op, !cluster_template_job_runs(op));
    if (!op->name[0])
        op->name = "for-clones";
    if (strcmp(action, "make") == 0 && left < TEMPLATES_LIMIT) {
        int r = snapshot_op_run(op, "cloning", cluster_template_make, &begun, err);
        if (!error_is(err, "busy"))
            return r ? r : cluster_template_show(op, result, err);
    }
    *result = json_pack("{s:b}", "busy", strcmp(action, "make") == 0);
    return 0;
}
