#include "host/machines/image_name.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "host/disks/inventory_templates.h"

#define IMAGE_NAME_FILE "description.image"

int image_name_record(const char *runtime_dir, const char *machine, const char *image,
                      struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, machine, NULL, path, err);
    if (r || !*image)
        return r;
    auto_close int dir = path_open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    r = dir < 0 ? dir : replace_file(dir, IMAGE_NAME_FILE, image, 0600);
    return r ? error_set_errno(err, -r, "cannot write '%s/" IMAGE_NAME_FILE "'", path) : 0;
}

const char *image_name_find_digest(const char *runtime_dir, const struct machine_config *config,
                                   char out[IMAGE_DIGEST_SIZE])
{
    char root[PATH_MAX], id[TEMPLATE_ID_SIZE];
    const struct disk_config *disk = machine_config_find_disk(config, 0);
    const char *base = disk && disk->base ? disk->base : "";
    const char *template = strstr(base, "/" TEMPLATES_DIRECTORY "/");
    const size_t tail = strlen("/images/") + IMAGE_DIGEST_SIZE - 1 + strlen("/disk");
    *out = 0;
    if (template && sscanf(template, "/" TEMPLATES_DIRECTORY "/%12[0-9a-f]", id) == 1 &&
        saved_machine_root(runtime_dir, root, NULL) == 0) {
        json_auto_t *record = inventory_templates_read(root, id);
        const json_t *facts = json_object_get(record, "template");
        // Version 0.4.0 recorded the digest only in the key of a cached boot.
        const char *cached = json_field_text(json_object_get(facts, "key"), "image");
        snprintf(out, IMAGE_DIGEST_SIZE, "%s", *cached ? cached : json_field_text(facts, "digest"));
    } else if (strlen(base) >= tail) {
        sscanf(base + strlen(base) - tail, "/images/%64[0-9a-f]", out);
    }
    return out;
}

const char *image_name_find(const char *runtime_dir, const struct machine_config *config,
                            char out[IMAGE_NAME_SIZE])
{
    char path[PATH_MAX];
    if (saved_machine_path(runtime_dir, config->name, IMAGE_NAME_FILE, path, NULL) == 0 &&
        bounded_read_file(out, IMAGE_NAME_SIZE, "%s", path) > 0)
        return out;
    *out = 0;
    // A listing must not wait for the store's lock, so only read the names.
    char digest[IMAGE_DIGEST_SIZE];
    struct image_store store;
    if (!*image_name_find_digest(runtime_dir, config, digest) ||
        image_store_open(&store, NULL, NULL) != 0)
        return out;
    auto_free char **names = image_store_list_names(&store, digest);
    image_store_close(&store);
    digest[12] = 0; // abbreviated
    snprintf(out, IMAGE_NAME_SIZE, "%s", names && *names ? *names : digest);
    return out;
}
