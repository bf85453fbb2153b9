// The shared folders in a machine's configuration: the command line option, JSON and checks.
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "devices/virtio/virtio_fs.h"
#include "vmm/config/machine_config_internal.h"

#define TAG_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"

static void free_share(struct share_config *share)
{
    free(share->path);
    free(share->tag);
    free(share->mount);
    *share = (struct share_config){0};
}

void config_clear_shares(struct machine_config *config)
{
    for (unsigned i = 0; i < config->share_count; i++)
        free_share(&config->shares[i]);
    config->share_count = 0;
}

// Takes ownership of `share` and its strings, also on failure. Chooses a missing tag and place.
static int add_share(struct machine_config *config, struct share_config *share, struct error *err)
{
    int r = 0;
    if (config->share_count == MACHINE_SHARES_LIMIT)
        r = error_set(err, EINVAL, "too many shared folders (maximum: %d)", MACHINE_SHARES_LIMIT);
    if (!r && !share->tag && asprintf(&share->tag, "share%u", config->share_count) < 0)
        r = error_set(err, ENOMEM, "out of memory");
    if (!r && !share->mount && asprintf(&share->mount, "/mnt/%s", share->tag) < 0)
        r = error_set(err, ENOMEM, "out of memory");
    if (r) {
        free_share(share);
        return r;
    }
    config->shares[config->share_count++] = *share;
    return 0;
}

int machine_config_append_share(struct machine_config *config, const struct share_config *like,
                                struct error *err)
{
    struct share_config share = {.read_only = like->read_only};
    if (machine_config_set_text(&share.path, like->path, err) == 0 &&
        machine_config_set_text(&share.tag, like->tag, err) == 0 &&
        machine_config_set_text(&share.mount, like->mount, err) == 0)
        return add_share(config, &share, err);
    free_share(&share);
    return -ENOMEM;
}

void machine_config_remove_share(struct machine_config *config, unsigned index)
{
    free_share(&config->shares[index]);
    config->share_count--;
    memmove(&config->shares[index], &config->shares[index + 1],
            (config->share_count - index) * sizeof(config->shares[0]));
}

// ---- the option ----

static bool is_option_of_docker(const char *word)
{
    return fnmatch("@(z|Z|cached|delegated|consistent|?(r)@(shared|slave|private))", word,
                   FNM_EXTMATCH) == 0;
}

// Splits DIR[:/PATH] in place.
static int set_share_paths(struct share_config *share, char *paths, struct error *err)
{
    char *mount = strstr(paths, ":/");
    if (mount)
        *mount++ = 0;
    // Docker's spelling. As a part of the path, it would leave the folder writable.
    const char *end = mount ? strrchr(mount, ':') : NULL;
    if (end && (strcmp(end, ":ro") == 0 || strcmp(end, ":rw") == 0))
        return error_set(err, EINVAL,
                         "unsupported option '%s'. Shared folders are writable by default; append "
                         "',ro' for read-only",
                         end);
    if (end && is_option_of_docker(end + 1))
        return error_set(err, EINVAL, "Docker's '%s' option isn't supported. Remove it", end);
    for (size_t length = mount ? strlen(mount) : 0; length > 1 && mount[length - 1] == '/';)
        mount[--length] = 0;
    if (mount && (strcmp(mount, "/tmp") == 0 || strcmp(mount, "/var/tmp") == 0))
        return error_set(err, EINVAL,
                         "cannot mount a share at %s because the guest's automatic cleanup would "
                         "delete your files. Use a subdirectory instead",
                         mount);
    share->path = strdup(paths);
    share->mount = mount ? strdup(mount) : NULL;
    if (!share->path || (mount && !share->mount))
        return error_set(err, ENOMEM, "out of memory");
    return 0;
}

int machine_config_add_share(void *to, const char *text, struct error *err)
{
    struct machine_config *config = to;
    struct share_config share = {0};
    const char *at = text;
    char *paths = config_take_text(&at);
    int r = paths ? set_share_paths(&share, paths, err) : error_set(err, ENOMEM, "out of memory");
    free(paths);
    if (!r && strcmp(at, ",ro") == 0)
        share.read_only = true;
    else if (!r && *at)
        r = error_set(
            err, EINVAL,
            "unknown option '%s' (supported: ro). To include a comma in the path, write ',,'",
            at + 1);
    if (!r && !*share.path)
        r = error_set(err, EINVAL, "missing directory");
    if (r)
        free_share(&share);
    else
        r = add_share(config, &share, err);
    return r;
}

// ---- JSON ----

static int config_shares_read_key(struct share_config *share, const char *key, const json_t *value,
                                  struct error *err)
{
    char **member = strcmp(key, "path") == 0    ? &share->path
                    : strcmp(key, "tag") == 0   ? &share->tag
                    : strcmp(key, "mount") == 0 ? &share->mount
                                                : NULL;
    // What `ferry inspect` says of a folder that the running machine has lost.
    if (strcmp(key, "connected") == 0 || strcmp(key, "reason") == 0)
        return 0;
    if (strcmp(key, "slot") == 0)
        return config_read_slot(&share->slot, value, err);
    if (strcmp(key, "read_only") == 0) {
        share->read_only = json_is_true(value);
        return json_is_boolean(value) ? 0
                                      : error_set(err, EINVAL, "read_only: must be true or false");
    }
    if (!member)
        return error_set(err, EINVAL, "unknown key '%s'", key);
    if (!json_is_string(value))
        return error_set(err, EINVAL, "%s: must be a string", key);
    *member = strdup(json_string_value(value));
    // NOLINTNEXTLINE(clang-analyzer-unix.Malloc): each key comes only once
    return *member ? 0 : error_set(err, ENOMEM, "out of memory");
}

static int read_share(struct machine_config *config, json_t *object, struct error *err)
{
    struct share_config share = {0};
    const char *key;
    json_t *value;
    int r = json_is_object(object) ? 0 : error_set(err, EINVAL, "must be an object");
    json_object_foreach (object, key, value) {
        if (!r)
            r = config_shares_read_key(&share, key, value, err);
    }
    if (!r && !share.path)
        r = error_set(err, EINVAL, "missing path");
    if (!r)
        return add_share(config, &share, err);
    free_share(&share);
    return r;
}

int config_read_shares(struct machine_config *config, const json_t *value, struct error *err)
{
    config_clear_shares(config);
    return config_read_list(config, value, read_share, err);
}

json_t *config_write_shares(const struct machine_config *config)
{
    if (!config->share_count)
        return json_null();
    json_t *array = json_array();
    int r = 0;
    for (unsigned i = 0; i < config->share_count; i++) {
        const struct share_config *share = &config->shares[i];
        r |= json_array_append_new(
            array, json_pack("{s:s, s:s, s:s, s:b, s:o*}", "path", share->path, "tag", share->tag,
                             "mount", share->mount, "read_only", share->read_only, "slot",
                             share->slot ? json_integer(share->slot) : NULL));
    }
    return config_whole_or_null(array, r);
}

json_t *machine_config_share_in(const json_t *config_json, unsigned index)
{
    return json_array_get(json_object_get(config_json, "shares"), index);
}

// ---- checks ----

static int check_share(const struct share_config *share, struct error *err)
{
    size_t tag = strlen(share->tag);
    if (!*share->path)
        return error_set(err, EINVAL, "the shared folder path is empty");
    if (tag == 0 || tag > VIRTIO_FS_TAG_LIMIT || strspn(share->tag, TAG_CHARACTERS) != tag)
        return error_set(
            err, EINVAL,
            "share '%s': invalid tag '%s': expected 1 to %d letters, digits, '.', '_' or '-'",
            share->path, share->tag, VIRTIO_FS_TAG_LIMIT);
    // Control characters have no place in the files that mount the folder in the guest.
    bool control = false;
    for (const char *c = share->mount; *c; c++)
        control = control || (unsigned char)*c < ' ' || *c == 0x7f;
    if (share->mount[0] != '/' || !share->mount[1] || control)
        return error_set(
            err, EINVAL,
            "share '%s': invalid guest mount point '%s': expected an absolute path such as /srv",
            share->path, share->mount);
    return 0;
}

int config_check_shares(const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < config->share_count; i++) {
        const struct share_config *a = &config->shares[i];
        int r = check_share(a, err);
        if (r)
            return r;
        for (unsigned j = 0; j < i; j++) {
            const struct share_config *b = &config->shares[j];
            bool same_tag = strcmp(a->tag, b->tag) == 0;
            if (same_tag || strcmp(a->mount, b->mount) == 0)
                return error_set(err, EINVAL, "shared folders '%s' and '%s' have the same %s",
                                 b->path, a->path, same_tag ? "tag" : "guest mount point");
        }
    }
    return 0;
}

int machine_config_check_no_shares(const struct machine_config *config, const char *what,
                                   struct error *err)
{
    if (!config->share_count)
        return 0;
    return error_set(err, ENOTSUP,
                     "%s: shared folder '%s' ties it to one host. Omit --share, or stop the "
                     "machine and remove the folder with `ferry set --remove`",
                     what, config->shares[0].path);
}
