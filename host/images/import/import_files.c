#include "host/images/import/import_files.h"

#include <ctype.h>
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "base/text/hex.h"
#include "base/text/text_list.h"
#include "host/images/digest.h"
#include "host/images/import/appliance.h"
#include "vmm/disks/foreign_file.h"

enum { MEMBERS_LIMIT = 4096 };

void import_files_free(struct import_files *files)
{
    json_decref(files->members);
    json_decref(files->used);
    json_decref(files->checksums);
    cleanup_close(&files->directory);
}

// ---- names ----

// Writes the name of a member without empty parts, "." and "..".
static void import_files_normalize(const char *name, char *path)
{
    *path = 0;
    for (size_t length; *name; name += length + (name[length] == '/')) {
        char *last = strrchr(path, '/');
        length = strcspn(name, "/");
        if (length == 2 && strncmp(name, "..", 2) == 0)
            *(last ? last : path) = 0;
        else if (length > 1 || (length && *name != '.'))
            text_list_add(path, PATH_MAX, "/", "%.*s", (int)length, name);
    }
}

int import_files_add_member(struct import_files *files, const char *name,
                            char file[MEMBER_FILE_SIZE], struct error *err)
{
    char path[PATH_MAX];
    import_files_normalize(name, path);
    if (json_object_size(files->members) == MEMBERS_LIMIT)
        return error_set(err, E2BIG,
                         "too many files in the archive (maximum: %d). ferry imports disks and "
                         "machines, not root file systems",
                         MEMBERS_LIMIT);
    if (json_object_get(files->members, path))
        return error_set(err, EINVAL, "duplicate file '%s' in the archive", path);
    snprintf(file, MEMBER_FILE_SIZE, "%zu", json_object_size(files->members));
    return json_object_set_new_nocheck(files->members, path, json_string(file))
               ? error_set(err, ENOMEM, "out of memory")
               : 0;
}

static int import_files_locate(const struct import_files *files, const char *referrer,
                               const char *name, char *path)
{
    char joined[2 * PATH_MAX];
    const int folder = *name == '/' ? 0 : (int)(basename(referrer) - referrer);
    snprintf(joined, sizeof(joined), "%.*s%s", folder, referrer, name);
    if (!files->members)
        return realpath(joined, path) ? 0 : -errno;
    import_files_normalize(joined, path);
    return json_object_get(files->members, path) ? 0 : -ENOENT;
}

int import_files_find(const struct import_files *files, const char *referrer, const char *name,
                      char *path, struct error *err)
{
    char unescaped[PATH_MAX];
    // OVF has URLs, such as "my%20disk". Many programs write plain names instead.
    hex_unescape(name, strlen(name), unescaped, sizeof(unescaped));
    int r = import_files_locate(files, referrer, name, path);
    if (r == -ENOENT)
        r = import_files_locate(files, referrer, unescaped, path);
    if (r && files->members)
        return error_set(err, ENOENT, "'%s' not found in the archive", name);
    return r ? error_set_errno(err, -r, "cannot access '%s'", name) : 0;
}

// ---- consent ----

// Only the real path counts: a link that came with the description may lead anywhere.
static bool import_files_is_allowed(const struct image_pull_options *options, const char *path)
{
    char here[PATH_MAX] = "", joined[2 * PATH_MAX], allowed[PATH_MAX + 1] = "/";
    for (const char *const *file = options ? options->allowed_files : NULL; file && *file; file++) {
        if (!**file || (**file != '/' && !getcwd(here, sizeof(here))))
            continue;
        snprintf(joined, sizeof(joined), "%s/%s", **file == '/' ? "" : here, *file);
        import_files_normalize(joined, allowed + 1);
        const size_t length = strlen(allowed);
        if (strncmp(allowed, path, length) == 0 &&
            (!path[length] || path + length == strrchr(path, '/')))
            return true;
    }
    return false;
}

// A description may come from an attacker, whose guest would get the files that it names. No
// directory is safe: other machines' disks may be beside the description, or below it.
int import_files_get_consent(const struct import_files *files, char (*paths)[PATH_MAX],
                             unsigned count, struct error *err)
{
    const struct image_pull_options *options = files->report->options;
    auto_free const char **others = calloc(count + 1, sizeof(*others));
    unsigned asked = 0;
    if (!others)
        return error_set(err, ENOMEM, "out of memory");
    for (unsigned i = 0; i < count && !files->members; i++)
        if (*paths[i] && !import_files_is_allowed(options, paths[i]))
            others[asked++] = paths[i];
    if (!asked || (options && options->ask && options->ask(others, asked)))
        return 0;
    return error_set(
        err, EPERM,
        "it refers to other files on this host, which the guest would be able to read. To allow "
        "that, pass each file or its directory to `ferry image import --allow-file`");
}

bool import_files_is_public_sibling(const char *description, const char *path)
{
    char folder[PATH_MAX];
    struct stat own, st;
    const size_t length = (size_t)(basename(path) - path);
    if (strncmp(description, path, length) != 0 || strchr(description + length, '/') ||
        lstat(description, &own) != 0 || lstat(path, &st) != 0 || !S_ISREG(st.st_mode) ||
        st.st_uid != own.st_uid || st.st_nlink != 1 || (st.st_mode & 044) != 044)
        return false;
    snprintf(folder, sizeof(folder), "%s", path);
    for (char *slash; (slash = strrchr(folder, '/')) && slash != folder;) {
        *slash = 0;
        if (stat(folder, &st) != 0 || (st.st_mode & 011) != 011)
            return false;
    }
    return true;
}

// ---- reading ----

int import_files_peek(const struct import_files *files, const char *path, struct error *err)
{
    if (!files->members)
        return foreign_file_open(path, false, err);
    int fd = regular_file_open(files->directory, json_field_text(files->members, path));
    return fd < 0 ? error_set_errno(err, -fd, "cannot open '%s'", path) : fd;
}

static int import_files_verify(const struct import_files *files, const char *path, int fd,
                               struct error *err)
{
    const char *digits = json_field_text(files->checksums, path);
    const size_t length = strlen(digits);
    char digest[IMAGE_DIGEST_SIZE];
    struct checksum checksum = {.kind = length == 40   ? CHECKSUM_SHA1
                                        : length == 64 ? CHECKSUM_SHA256
                                                       : CHECKSUM_SHA512};
    if (!length)
        return 0;
    for (size_t i = 0; i < length; i++)
        checksum.digits[i] = (char)tolower((unsigned char)digits[i]);
    image_report_begin(files->report, IMAGE_STEP_VERIFY, files->source);
    int r = digest_file(&(struct digest_request){.fd = fd, .checksum = &checksum}, digest,
                        files->report, err);
    return r == -EBADMSG
               ? error_set(
                     err, EBADMSG,
                     "file '%s' doesn't match its checksum in the manifest. If you edited the file "
                     "on purpose, remove the manifest (.mf). Otherwise, get a fresh copy",
                     path)
               : r;
}

int import_files_open(struct import_files *files, const char *path, struct error *err)
{
    int fd = import_files_peek(files, path, err);
    int r = fd < 0 ? fd : import_files_verify(files, path, fd, err);
    if (r)
        cleanup_close(&fd);
    json_object_set_new_nocheck(files->used, path, json_true());
    return r ? r : fd;
}

int import_files_read(struct import_files *files, const char *path, char **text, size_t *length,
                      struct error *err)
{
    auto_close int fd = import_files_open(files, path, err);
    if (fd < 0)
        return fd;
    int r = bounded_read(fd, APPLIANCE_TEXT_LIMIT, text, length);
    if (r == -EFBIG)
        return error_set(err, EFBIG, "descriptor '%s' is too large (maximum: %d MiB)", path,
                         APPLIANCE_TEXT_LIMIT >> 20);
    return r ? error_set_errno(err, -r, "cannot read '%s'", path) : 0;
}

// ---- manifests ----

// Takes a line such as "SHA256(disk.vmdk)= 0f3a...". Returns whether the line is valid.
static bool import_files_add_checksum(struct import_files *files, const char *manifest, char *line)
{
    char digits[130], path[PATH_MAX], *name = strchr(line, '('), *end = strrchr(line, ')');
    if (!name || !end || end < name || sscanf(end, ") = %129[0-9a-fA-F]", digits) != 1)
        return !line[strspn(line, " \t\r")];
    *end = 0;
    const size_t length = strlen(digits);
    return (length == 40 || length == 64 || length == 128) &&
           import_files_find(files, manifest, name + 1, path, NULL) == 0 &&
           json_object_set_new_nocheck(files->checksums, path, json_string(digits)) == 0;
}

// The manifest should have the description's name, but some archives have another one.
static bool import_files_find_manifest(const struct import_files *files, const char *description,
                                       char *path)
{
    const char *dot = strrchr(basename(description), '.'), *name;
    json_t *file;
    struct stat st;
    if (!dot)
        return false;
    snprintf(path, PATH_MAX, "%.*s.mf", (int)(dot - description), description);
    if (!files->members)
        return lstat(path, &st) == 0 && S_ISREG(st.st_mode);
    json_object_foreach (files->members, name, file) {
        dot = strrchr(name, '.');
        if (!json_object_get(files->members, path) && dot && strcasecmp(dot, ".mf") == 0)
            snprintf(path, PATH_MAX, "%s", name);
    }
    return json_object_get(files->members, path) != NULL;
}

int import_files_read_manifest(struct import_files *files, const char *description,
                               struct error *err)
{
    char path[PATH_MAX];
    auto_free char *text = NULL;
    if (!import_files_find_manifest(files, description, path))
        return 0;
    int r = import_files_read(files, path, &text, NULL, err);
    bool is_valid = true;
    files->checksums = json_object();
    for (char *rest = text; rest;)
        is_valid &= import_files_add_checksum(files, path, strsep(&rest, "\n"));
    if (!is_valid)
        image_report_note(files->report,
                          "some checksums in '%s' weren't verified because the files are missing "
                          "or the algorithm isn't SHA-1, SHA-256 or SHA-512",
                          path);
    return r;
}
