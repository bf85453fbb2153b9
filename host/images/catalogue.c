#include "host/images/catalogue.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "base/text/word_distance.h"
#include "host/images/store_internal.h"
#include "host/images/verify/checksum_file.h"

enum { FILE_LIMIT = 1 << 20 };

// ---- reading files ----

static int catalogue_check_keys(const json_t *object, const char *const *known, const char *what,
                                const char *origin, struct error *err)
{
    const char *key;
    json_t *value;
    json_object_foreach ((json_t *)object, key, value) {
        int i = 0;
        while (known[i] && strcmp(known[i], key) != 0)
            i++;
        if (!known[i])
            return error_set(err, EINVAL, "%s: unknown key '%s' in %s", origin, key, what);
    }
    return 0;
}

// Returns the length of "https://USER:PASSWORD@HOST:PORT" at the beginning of an address, or 0.
static size_t catalogue_measure_server(const char *url)
{
    const char *scheme_end = strstr(url, "://");
    return scheme_end ? (size_t)(scheme_end - url) + 3 + strcspn(scheme_end + 3, "/?#") : 0;
}

// Moves the login of an address, if it has one, to catalogue->logins. Returns 0 or -ENOMEM.
static int catalogue_take_login(struct catalogue *catalogue, json_t *address)
{
    const char *url = json_string_value(address) ?: "";
    const char *at = memrchr(url, '@', catalogue_measure_server(url));
    const char *login = at ? strstr(url, "://") + 3 : NULL;
    if (!at || at < login)
        return 0;
    json_auto_t *plain = json_sprintf("%.*s%s", (int)(login - url), url, at + 1);
    const char *text = json_string_value(plain) ?: "";
    const size_t server = catalogue_measure_server(text);
    const char *slash = memrchr(text + server, '/', strcspn(text + server, "?#"));
    json_auto_t *directory =
        json_sprintf("%.*s/", (int)(slash ? (size_t)(slash - text) : server), text);
    if (!plain || !directory ||
        json_object_set_new(catalogue->logins, json_string_value(directory),
                            json_stringn(login, (size_t)(at - login))) != 0)
        return -ENOMEM;
    return json_string_set(address, text) == 0 ? 0 : -ENOMEM;
}

const char *catalogue_find_login(const struct published_image *image, const char *url)
{
    const json_t *login = NULL;
    for (const char *slash = url; (slash = strchr(slash, '/')); slash++) {
        const json_t *found = json_object_getn(image->logins, url, (size_t)(slash - url) + 1);
        if (found)
            login = found;
    }
    return json_string_value(login);
}

static int add_image(struct catalogue *catalogue, const char *name, json_t *entry,
                     const char *origin, struct error *err)
{
    static const char *const known[] = {"title",           "aliases", "url",      "checksum",
                                        "checksums",       "keys",    "key_help", "signature",
                                        "firmware",        "user",    "http",     "cpu",
                                        "image_signature", "tried",   NULL};
    if (!image_name_is_valid(name) || !json_is_object(entry))
        return error_set(err, EINVAL,
                         "%s: invalid image entry '%s' (example names: debian:12, mine)", origin,
                         name);
    int r = catalogue_check_keys(entry, known, "an image entry", origin, err);
    if (r)
        return r;
    static const char *const addresses[] = {"url", "checksums", "signature", "image_signature",
                                            NULL};
    for (const char *const *key = addresses; *key; key++)
        if (catalogue_take_login(catalogue, json_object_get(entry, *key)) != 0)
            return error_set(err, ENOMEM, "%s: out of memory", origin);
    json_t *present = json_object_get(catalogue->images, name);
    r = present ? json_object_update(present, entry)
                : json_object_set(catalogue->images, name, entry);
    return r ? error_set(err, ENOMEM, "%s: out of memory", origin) : 0;
}

int catalogue_add(struct catalogue *catalogue, const char *text, size_t length, const char *origin,
                  struct error *err)
{
    static const char *const known[] = {"images", "mirrors", NULL};
    json_error_t why;
    const char *key;
    json_t *value, *file = json_loadb(text, length, JSON_REJECT_DUPLICATES, &why);
    if (!file)
        return error_set(err, EINVAL, "%s, line %d: %s", origin, why.line, why.text);
    int r = json_is_object(file) ? catalogue_check_keys(file, known, "the catalog", origin, err)
                                 : error_set(err, EINVAL, "%s: expected a JSON object", origin);
    json_object_foreach (json_object_get(file, "images"), key, value) {
        if (!r)
            r = add_image(catalogue, key, value, origin, err);
    }
    json_object_foreach (json_object_get(file, "mirrors"), key, value) {
        if (!r && !json_is_string(value))
            r = error_set(err, EINVAL, "%s: the mirror for '%s' must be a URL", origin, key);
        if (!r && (catalogue_take_login(catalogue, value) != 0 ||
                   json_object_set(catalogue->mirrors, key, value) != 0))
            r = error_set(err, ENOMEM, "%s: out of memory", origin);
    }
    json_decref(file);
    return r;
}

static int catalogue_add_file(struct catalogue *catalogue, const char *path, struct error *err)
{
    struct stat st;
    auto_close int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0 || fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "cannot read '%s'", path);
    auto_free char *text =
        S_ISREG(st.st_mode) && st.st_size <= FILE_LIMIT ? malloc(FILE_LIMIT) : NULL;
    ssize_t n = text ? read(fd, text, FILE_LIMIT) : -1;
    return n < 0 ? error_set(err, EINVAL, "'%s' is unreadable or too large", path)
                 : catalogue_add(catalogue, text, (size_t)n, path, err);
}

static bool is_catalogue(const char *name)
{
    size_t length = strlen(name);
    return name[0] != '.' && length > 5 && strcmp(name + length - 5, ".json") == 0;
}

// Adds the files of a directory in alphabetical order. The directory need not exist.
static int catalogue_add_directory(struct catalogue *catalogue, const char *directory,
                                   struct error *err)
{
    char path[PATH_MAX];
    int r = 0;
    auto_free char **names = directory_names(AT_FDCWD, directory);
    if (!names && errno != ENOENT && errno != ENOTDIR)
        return error_set_errno(err, errno, "cannot read '%s'", directory);
    for (char **name = names; name && *name && !r; name++)
        if (is_catalogue(*name) &&
            snprintf(path, sizeof(path), "%s/%s", directory, *name) < PATH_MAX)
            r = catalogue_add_file(catalogue, path, err);
    return r;
}

static int add_own(struct catalogue *catalogue, struct error *err)
{
    const char *xdg = getenv("XDG_CONFIG_HOME"), *home = getenv("HOME");
    char path[PATH_MAX];
    int n = 0;
    if (xdg && *xdg == '/')
        n = snprintf(path, sizeof(path), "%s/ferry/images.d", xdg);
    else if (home && *home == '/')
        n = snprintf(path, sizeof(path), "%s/.config/ferry/images.d", home);
    return n > 0 && n < PATH_MAX ? catalogue_add_directory(catalogue, path, err) : 0;
}

int catalogue_load(struct catalogue *catalogue, struct error *err)
{
    size_t length;
    const char *text = catalogue_text(&length);
    *catalogue = (struct catalogue){
        .images = json_object(), .mirrors = json_object(), .logins = json_object()};
    int r = catalogue_add(catalogue, text, length, "built-in catalog", err);
    if (!r)
        r = catalogue_add_directory(catalogue, "/etc/ferry/images.d", err);
    if (!r)
        r = add_own(catalogue, err);
    if (r)
        catalogue_free(catalogue);
    return r;
}

void catalogue_free(struct catalogue *catalogue)
{
    json_decref(catalogue->images);
    json_decref(catalogue->mirrors);
    json_decref(catalogue->logins);
    *catalogue = (struct catalogue){0};
}

// ---- finding images ----

// Returns the name in the catalog, or NULL. A name takes precedence over an alias.
static const char *find_name(const struct catalogue *catalogue, const char *reference)
{
    const char *name;
    json_t *entry;
    json_object_foreach (catalogue->images, name, entry) {
        if (strcmp(name, reference) == 0)
            return name;
    }
    json_object_foreach (catalogue->images, name, entry) {
        if (json_list_has(json_object_get(entry, "aliases"), reference))
            return name;
    }
    return NULL;
}

// Returns the name or alias that the user probably meant, or NULL.
static const char *find_similar(const struct catalogue *catalogue, const char *reference)
{
    const char *name, *best = NULL;
    json_t *entry;
    unsigned limit = strlen(reference) > 4 ? 3 : 2; // short words have many near matches
    json_object_foreach (catalogue->images, name, entry) {
        const json_t *aliases = json_object_get(entry, "aliases");
        for (size_t i = 0; i <= json_array_size(aliases); i++) {
            const char *word = i ? json_string_value(json_array_get(aliases, i - 1)) : name;
            unsigned distance = word ? word_distance(reference, word) : limit;
            // Suggest "ubuntu" for "ubuntu:latest", and "ubuntu:24.04" for "24.04".
            if (word && !best &&
                (text_list_has(reference, ':', word) || text_list_has(word, ':', reference)))
                best = word;
            if (distance < limit) {
                limit = distance;
                best = word;
            }
        }
    }
    return best;
}

int catalogue_find_name(const char *reference, char *name, struct error *err)
{
    auto_catalogue struct catalogue catalogue = {0};
    int r = catalogue_load(&catalogue, err);
    if (r)
        return r;
    const char *found = find_name(&catalogue, reference);
    if (found)
        snprintf(name, IMAGE_NAME_SIZE, "%s", found);
    return found != NULL;
}

int catalogue_find_mirror(const struct catalogue *catalogue, const char *url, char *out)
{
    const char *beginning;
    json_t *mirror;
    int n = -1;
    json_object_foreach (catalogue->mirrors, beginning, mirror) {
        size_t length = strlen(beginning);
        if (n < 0 && length && strncmp(url, beginning, length) == 0)
            n = snprintf(out, ADDRESS_SIZE, "%s%s", json_string_value(mirror), url + length);
    }
    if (n < 0)
        n = snprintf(out, ADDRESS_SIZE, "%s", url);
    return n < 0 || n >= ADDRESS_SIZE ? -ENAMETOOLONG : 0;
}

// Builds the URL of a file from its name, which is relative to the image's URL. Uses a mirror if
// there is one.
static int make_address(const struct catalogue *catalogue, const char *base, const char *name,
                        char *out)
{
    char whole[ADDRESS_SIZE];
    const char *last = memrchr(base, '/', strcspn(base, "?#"));
    bool absolute = strstr(name, "://") != NULL;
    int directory = absolute || !last ? 0 : (int)(last - base + 1);
    int n = snprintf(whole, sizeof(whole), "%.*s%s", directory, base, name);
    return n < 0 || n >= ADDRESS_SIZE ? -ENAMETOOLONG
                                      : catalogue_find_mirror(catalogue, whole, out);
}

static int catalogue_read_keys(const json_t *entry, struct published_image *image)
{
    const json_t *keys = json_object_get(entry, "keys");
    for (size_t i = 0; i < json_array_size(keys) && i < KEYS_LIMIT; i++) {
        image->keys[i] = json_string_value(json_array_get(keys, i));
        if (!image->keys[i])
            return -EINVAL;
    }
    return (image->is_signed || *image->image_signature) && !image->keys[0] ? -EINVAL : 0;
}

static int catalogue_read_addresses(const struct catalogue *catalogue, const json_t *entry,
                                    struct published_image *image)
{
    const char *url = json_field_text(entry, "url"),
               *checksums = json_field_text(entry, "checksums");
    const char *signature = json_field_text(entry, "signature");
    const char *image_signature = json_field_text(entry, "image_signature");
    bool is_inline = strcmp(signature, "inline") == 0;
    if (!strstr(url, "://"))
        return -EINVAL;
    image->is_signed = *signature;
    int r = make_address(catalogue, url, url, image->url);
    if (!r && *checksums)
        r = make_address(catalogue, url, checksums, image->checksums);
    if (!r && *signature && !is_inline)
        r = make_address(catalogue, url, signature, image->signature);
    if (!r && *image_signature)
        r = make_address(catalogue, url, image_signature, image->image_signature);
    return r;
}

static bool catalogue_read_cpu(const json_t *entry, struct published_image *image)
{
    static const char *const levels[] = {[2] = "x86-64-v2", "x86-64-v3", "x86-64-v4"};
    const char *cpu = json_field_text(entry, "cpu");
    for (unsigned i = 2; i < sizeof(levels) / sizeof(levels[0]); i++)
        if (strcmp(cpu, levels[i]) == 0)
            image->cpu_level = i;
    return !*cpu || image->cpu_level;
}

int catalogue_find(const struct catalogue *catalogue, const char *reference,
                   struct published_image *image, struct error *err)
{
    struct checksum checksum;
    const char *name = find_name(catalogue, reference);
    const char *similar = name ? NULL : find_similar(catalogue, reference);
    if (!name)
        return error_refuse(err, "invalid-params", ENOENT,
                            "no image named '%s' in the catalog%s%s%s. To list available images, "
                            "run: ferry image search",
                            reference, similar ? " (did you mean '" : "", similar ? similar : "",
                            similar ? "'?)" : "");
    const json_t *entry = json_object_get(catalogue->images, name);
    const json_t *firmware = json_object_get(entry, "firmware");
    const char *fixed = json_field_text(entry, "checksum");
    *image = (struct published_image){
        .name = name,
        .logins = catalogue->logins,
        .user = json_field_text(entry, "user"),
        .key_help = json_string_value(json_object_get(entry, "key_help")),
        .http = json_is_true(json_object_get(entry, "http")),
        .firmware = firmware_find(json_string_value(json_array_get(firmware, 0))),
    };
    snprintf(image->distribution, sizeof(image->distribution), "%.*s", (int)strcspn(name, ":"),
             name);
    if (catalogue_read_addresses(catalogue, entry, image) != 0)
        return error_set(err, EINVAL, "catalog image '%s': 'url' must be a valid URL", name);
    if (catalogue_read_keys(entry, image) != 0)
        return error_set(err, EINVAL,
                         "catalog image '%s': 'keys' must list the keys that sign its checksums",
                         name);
    if (!catalogue_read_cpu(entry, image))
        return error_set(err, EINVAL, "catalog image '%s': 'cpu' must be x86-64-v2, -v3 or -v4",
                         name);
    if (*fixed && checksum_parse(fixed, &checksum) != 0)
        return error_set(err, EINVAL,
                         "catalog image '%s': 'checksum' must be sha256:... or sha512:...", name);
    if (!*fixed && !*image->checksums)
        return error_set(
            err, EINVAL,
            "cannot verify image '%s': its catalog entry has no 'checksum' or 'checksums' field",
            name);
    snprintf(image->checksum, sizeof(image->checksum), "%s", fixed);
    return 0;
}
