#include "host/backups/backup_target.h"

#include <ctype.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <sys/file.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "base/files/data_dir.h"
#include "base/files/directory_names.h"
#include "base/files/named_file.h"
#include "base/files/replace_file.h"
#include "base/files/sync_directory.h"
#include "base/text/hex.h"
#include "base/text/text_list.h"
#include "host/backups/backup_programs.h"
#include "host/backups/repository.h"
#include "host/machines/saved_machine.h"

#define REPOSITORIES "repositories"

const struct backup_login_variable backup_login_variables[] = {
    {"rest:", "RESTIC_REST_USERNAME", NULL},
    {"rest:", "RESTIC_REST_PASSWORD", NULL},
    {"s3:", "AWS_ACCESS_KEY_ID", "RCLONE_S3_ACCESS_KEY_ID"},
    {"s3:", "AWS_SECRET_ACCESS_KEY", "RCLONE_S3_SECRET_ACCESS_KEY"},
    {"s3:", "AWS_SESSION_TOKEN", "RCLONE_S3_SESSION_TOKEN"},
    {"s3:", "AWS_DEFAULT_REGION", "RCLONE_S3_REGION"},
    {"rclone:", "RCLONE_CONFIG_PASS", "RCLONE_CONFIG_PASS"},
    {0},
};

// ---- locations ----

int backup_target_check(const char *location, struct error *err)
{
    // rclone's remotes must have plain names, because others can contain commands.
    static const char forms[] = "@(/*|rest:http?(s)://?*|sftp://[!/-]*/?*|sftp:[!:/"
                                "-]*:?*|s3:?(http?(s)://)+([!/])/[!/]*|rclone:+([[:alnum:]_.-]):*)";
    if (fnmatch("@(rest:*|s3:*|sftp://*:*)@*", location, FNM_EXTMATCH) == 0)
        return error_set(
            err, EINVAL,
            "the repository location must not contain credentials, because other users can see "
            "command lines. For REST, set RESTIC_REST_USERNAME and RESTIC_REST_PASSWORD. For S3, "
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. For SFTP, use an SSH key");
    json_auto_t *utf8 = json_string(location);
    if (!utf8 || fnmatch(forms, location, FNM_EXTMATCH) != 0 ||
        fnmatch("*[[:cntrl:]]*", location, 0) == 0)
        return error_set(err, EINVAL,
                         "invalid repository: expected a directory, sftp:[USER@]HOST:PATH, "
                         "s3:HOST/BUCKET[/PATH], rest:https://HOST/PATH or rclone:REMOTE:PATH");
    return 0;
}

// Removes "." and "..", and repeated slashes, without asking the storage, which may be dead.
static void target_add_path(char out[PATH_MAX], const char *path)
{
    for (size_t n; *path; path += n + (path[n] == '/')) {
        n = strcspn(path, "/");
        char *last = strrchr(out, '/');
        if (n == 2 && strncmp(path, "..", 2) == 0 && last)
            *last = 0;
        else if (n > 1 || (n && *path != '.'))
            text_list_add(out, PATH_MAX, "", "/%.*s", (int)n, path);
    }
}

int backup_target_parse(struct backup_target *target, const char *text, struct error *err)
{
    char path[PATH_MAX] = "", here[PATH_MAX] = "";
    *target = (struct backup_target){0};
    if (*text && text[strcspn(text, ":/")] != ':') {
        if (*text != '/' && !getcwd(here, sizeof(here)))
            return error_set_errno(err, errno, "cannot get the current directory");
        target_add_path(path, here);
        target_add_path(path, text);
        text = path;
    }
    size_t length = strlen(text);
    while (length > 1 && text[length - 1] == '/' && text[length - 2] != ':')
        length--;
    if (length >= sizeof(target->location))
        return error_set(err, ENAMETOOLONG, "the repository location is too long");
    memcpy(target->location, text, length);
    return backup_target_check(target->location, err);
}

bool backup_target_get(const struct backup_target *target, const char *name, char *value,
                       size_t size)
{
    const size_t length = strlen(name);
    for (const char *line = target->environment, *end; *line; line = end + (*end != 0)) {
        end = strchrnul(line, '\n');
        if (strncmp(line, name, length) == 0 && line[length] == '=')
            return snprintf(value, size, "%.*s", (int)(end - line - length - 1),
                            line + length + 1) > 0;
    }
    return false;
}

// ---- what this host keeps ----

static int target_find_directory(const struct backup_target *target, const char *runtime_dir,
                                 char out[PATH_MAX], struct error *err)
{
    char kept[BACKUP_LOCATION_SIZE];
    int r = saved_machine_sibling(runtime_dir, REPOSITORIES, out, err);
    if (r)
        return r;
    char *end = strchr(out, 0);
    // Two locations may have the same checksum.
    for (uint32_t number = crc32c(0, target->location, strlen(target->location));; number++) {
        *end = 0;
        text_list_add(out, PATH_MAX, "/", "%08x", number);
        if (bounded_read_file(kept, sizeof(kept), "%s/location", out) < 0 ||
            strcmp(kept, target->location) == 0)
            return 0;
    }
}

json_t *backup_target_list_known(const char *runtime_dir)
{
    char root[PATH_MAX], text[BACKUP_LOCATION_SIZE];
    json_t *list = json_array();
    auto_free char **names = saved_machine_sibling(runtime_dir, REPOSITORIES, root, NULL)
                                 ? NULL
                                 : directory_names(AT_FDCWD, root);
    for (char **name = names; name && *name; name++)
        if (bounded_read_file(text, sizeof(text), "%s/%s/key", root, *name) > 0 &&
            bounded_read_file(text, sizeof(text), "%s/%s/location", root, *name) > 0)
            json_array_append_new(list, json_string(text));
    return list;
}

int backup_target_set_password(struct backup_target *target, const char *text, struct error *err)
{
    static const char byte_order_mark[] = "\xef\xbb\xbf"; // restic ignores it, like the spaces
    if (strncmp(text, byte_order_mark, strlen(byte_order_mark)) == 0)
        text += strlen(byte_order_mark);
    while (isspace((uint8_t)*text))
        text++;
    size_t length = strlen(text);
    while (length && isspace((uint8_t)text[length - 1]))
        length--;
    if (!length || length >= sizeof(target->password))
        return error_set(err, EINVAL, "the repository password must be 1 to %zu characters long",
                         sizeof(target->password) - 1);
    if (strncmp(target->password, text, length) != 0 || target->password[length])
        *target->key = 0;
    snprintf(target->password, sizeof(target->password), "%.*s", (int)length, text);
    return 0;
}

static int target_read_password(struct backup_target *target, const char *path, struct error *err)
{
    auto_free char *text = NULL;
    size_t length = 0;
    if (named_file_read(path, BACKUP_ENVIRONMENT_SIZE, &text, &length, err))
        return error_prefix(err, "cannot read the password");
    return strlen(text) == length
               ? backup_target_set_password(target, text, err)
               : error_set(err, EINVAL, "the password in '%s' must be UTF-8 text", path);
}

static int target_load_password(struct backup_target *target, const char *directory,
                                struct error *err)
{
    char text[2 * BACKUP_PASSWORD_SIZE], key[BACKUP_KEY_SIZE + BACKUP_PASSWORD_SIZE];
    if (bounded_read_file(text, sizeof(text), "%s/password", directory) <= 0)
        return 0;
    int r = backup_target_set_password(target, text, err);
    // The key counts only for the password that follows it. Otherwise backups would continue with a
    // file "password" that no longer opens the repository.
    if (!r && bounded_read_file(key, sizeof(key), "%s/key", directory) > BACKUP_KEY_SIZE &&
        strcmp(key + BACKUP_KEY_SIZE, target->password) == 0)
        snprintf(target->key, sizeof(target->key), "%.*s", BACKUP_KEY_SIZE - 1, key);
    return r;
}

static void target_find_login(struct backup_target *target, const char *directory)
{
    *target->environment = 0;
    for (const struct backup_login_variable *v = backup_login_variables; v->name; v++) {
        const char *value = getenv(v->name);
        if (value && *value && strncmp(target->location, v->scheme, strlen(v->scheme)) == 0)
            text_list_add(target->environment, sizeof(target->environment), "", "%s=%s\n", v->name,
                          value);
    }
    if (!strstr(target->environment, "_PASS") && !strstr(target->environment, "_SECRET_")) {
        char kept[BACKUP_ENVIRONMENT_SIZE];
        if (bounded_read_file(kept, sizeof(kept), "%s/login", directory) > 0)
            snprintf(target->environment, sizeof(target->environment), "%s", kept);
    }
}

int backup_target_find_secrets(struct backup_target *target, const char *runtime_dir,
                               const char *password_file, struct error *err)
{
    const char *file = getenv("RESTIC_PASSWORD_FILE"), *password = getenv("RESTIC_PASSWORD");
    char directory[PATH_MAX];
    int r = target_find_directory(target, runtime_dir, directory, err);
    if (r)
        return r;
    r = target_load_password(target, directory, err);
    if (r)
        return r;
    target_find_login(target, directory);
    if (password_file || *target->key)
        return password_file ? target_read_password(target, password_file, err) : 0;
    if (file && *file)
        return target_read_password(target, file, err);
    return password && *password ? backup_target_set_password(target, password, err) : 0;
}

static int target_keep_file(const char *directory, const char *name, const char *text,
                            struct error *err)
{
    char kept[BACKUP_ENVIRONMENT_SIZE];
    bounded_read_file(kept, sizeof(kept), "%s/%s", directory, name);
    int r = strcmp(kept, text) == 0 ? 0 : replace_file_in(directory, name, text, 0600);
    return r ? error_set_errno(err, -r, "cannot write '%s/%s'", directory, name) : 0;
}

static int target_keep(const struct backup_target *target, const char *directory, struct error *err)
{
    char text[BACKUP_KEY_SIZE + BACKUP_PASSWORD_SIZE];
    char old[sizeof(text)], name[40];
    snprintf(text, sizeof(text), "%s\n", target->password);
    snprintf(name, sizeof(name), "password.until-%llu", (unsigned long long)clock_realtime_ns());
    int r = target_keep_file(directory, "location", target->location, err);
    // The old password may be the only one for another disk that is mounted there at times.
    if (!r && bounded_read_file(old, sizeof(old), "%s/password", directory) > 0 &&
        strcmp(old, text) != 0)
        r = target_keep_file(directory, name, old, err);
    if (!r)
        r = target_keep_file(directory, "password", text, err);
    if (!r)
        r = target_keep_file(directory, "login", target->environment, err);
    snprintf(text, sizeof(text), "%s %s", target->key, target->password);
    return r || !*target->key ? r : target_keep_file(directory, "key", text, err);
}

// ---- the first backup ----

int backup_target_try(struct backup_target *target, struct error *err)
{
    auto_repository struct repository *repository = NULL;
    int r = repository_open(&repository, target, REPOSITORY_LIST, NULL, err);
    if (!r)
        repository_export_key(repository, target->key);
    return r;
}

// The password is durable before the repository exists.
static int target_create(struct backup_target *target, const char *directory, struct error *err)
{
    uint8_t secret[20];
    if (random_bytes(secret, sizeof(secret)))
        return error_set(err, EIO, "getrandom() failed");
    if (!*target->password)
        hex_format(secret, sizeof(secret), target->password);
    auto_route struct backup_route route;
    int r = backup_route_open(&route, target, err);
    if (!r)
        r = target_keep(target, directory, err);
    if (!r)
        r = backup_route_create_repository(&route, err);
    return r ? r : backup_target_try(target, err);
}

// Returns a descriptor that keeps other commands from creating the same repository.
static int target_lock_directory(const char *directory, struct error *err)
{
    int r = access(directory, F_OK) == 0 ? 1 : data_dir_create(directory);
    if (!r) {
        auto_free char *root = strndup(directory, (size_t)(basename(directory) - directory - 1));
        private_directory_mark(directory);
        if (!root)
            r = -ENOMEM;
        else if (sync_directory_of(root))
            r = -EIO;
        else
            r = sync_directory_of(directory);
    }
    int fd = r < 0 ? r : path_open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot create '%s'", directory);
    flock(fd, LOCK_EX);
    return fd;
}

int backup_target_prepare(struct backup_target *target, const char *runtime_dir,
                          char created[PATH_MAX], struct error *err)
{
    char directory[PATH_MAX];
    *created = 0;
    int r = target_find_directory(target, runtime_dir, directory, err);
    auto_close int lock = r ? r : target_lock_directory(directory, err);
    if (lock < 0)
        return lock;
    if (!*target->password) {
        r = target_load_password(target, directory, err);
        if (r)
            return r;
    }
    const bool has_existed = faccessat(lock, "key", F_OK, 0) == 0;
    r = backup_target_try(target, err);
    // A new repository in an empty mount point would be on the very disk that it is to protect.
    if (r == -ENOENT && has_existed)
        return error_set(
            err, ENOENT,
            "repository '%s' is missing. Check that its storage is mounted. If it's permanently "
            "lost and you want to start a new one, delete the old repository's key file '%s/key'",
            target->location, directory);
    if (r == -ENOENT) {
        *err = (struct error){0};
        r = target_create(target, directory, err);
    }
    // Even if an earlier command was interrupted before it could tell the user.
    if (!r && !has_existed && faccessat(lock, "password", F_OK, 0) == 0)
        text_list_add(created, PATH_MAX, "", "%s/password", directory);
    return r ? r : target_keep(target, directory, err);
}
