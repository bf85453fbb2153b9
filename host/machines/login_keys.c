#include "host/machines/login_keys.h"

#include <fcntl.h>
#include <glob.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/files/path_links.h"
#include "host/images/work_files.h"

enum { FILE_LIMIT = 64 * 1024 };

// Whether the line starts with the type of a public key and Base64. Options before the type, which
// authorized_keys may have, are refused.
static bool is_key(const char *line)
{
    static const char *const types[] = {"ssh-", "ecdsa-", "sk-"};
    static const char base64[] =
        "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/=";
    const char *space = strchr(line, ' ');
    bool known = false;
    for (size_t i = 0; i < sizeof(types) / sizeof(types[0]); i++)
        known |= strncmp(line, types[i], strlen(types[i])) == 0;
    size_t length = space ? strspn(space + 1, base64) : 0;
    return known && length >= 16 && (!space[1 + length] || space[1 + length] == ' ');
}

// Adds a key. Its comment is dropped unless it is plain ASCII, because it might not be valid UTF-8.
static int add_line(struct login_keys *keys, const char *line)
{
    size_t length = strlen(line);
    for (const char *c = line; *c; c++)
        if (*c < ' ' || *c > '~')
            length = (size_t)(strchr(strchr(line, ' ') + 1, ' ') - line);
    for (unsigned i = 0; i < keys->count; i++)
        if (strlen(keys->lines[i]) == length && strncmp(keys->lines[i], line, length) == 0)
            return 0;
    if (keys->count == LOGIN_KEYS_LIMIT)
        return -E2BIG;
    char *copy = strndup(line, length);
    if (!copy)
        return -ENOMEM;
    keys->lines[keys->count++] = copy;
    return 0;
}

int login_keys_add(struct login_keys *keys, const char *path, struct error *err)
{
    char *text, *rest;
    size_t length;
    unsigned found = 0;
    char resolved[PATH_MAX];
    int r = path_links_resolve(path, resolved, NULL, err);
    if (r)
        return r;
    r = work_file_read(AT_FDCWD, resolved, FILE_LIMIT, &text, &length);
    if (r)
        return error_set_errno(err, -r, "cannot read SSH key '%s'", path);
    bool is_private = strncmp(text, "-----BEGIN ", 11) == 0;
    rest = text;
    for (char *line; !r && (line = strsep(&rest, "\n"));) {
        line[strcspn(line, "\r")] = 0;
        if (!*line || *line == '#')
            continue;
        r = is_key(line) ? add_line(keys, line) : -EINVAL;
        found++;
    }
    free(text);
    if (r == -E2BIG)
        return error_set(err, E2BIG, "too many SSH keys (maximum: %d)", LOGIN_KEYS_LIMIT);
    if (r == -ENOMEM)
        return error_set(err, ENOMEM, "out of memory");
    if (r || !found)
        return error_set(err, EINVAL, "'%s' is not an SSH public key%s", path,
                         is_private ? ". It's a private key, so use the matching .pub file instead"
                                    : " (expected a line like 'ssh-ed25519 AAAA...')");
    return 0;
}

void login_keys_add_own(struct login_keys *keys)
{
    const char *home = getenv("HOME");
    char pattern[PATH_MAX];
    glob_t found;
    if (!home || *home != '/' ||
        snprintf(pattern, sizeof(pattern), "%s/.ssh/*.pub", home) >= PATH_MAX ||
        glob(pattern, 0, NULL, &found) != 0)
        return;
    for (size_t i = 0; i < found.gl_pathc; i++)
        login_keys_add(keys, found.gl_pathv[i], NULL);
    globfree(&found);
}

void login_keys_free(struct login_keys *keys)
{
    for (unsigned i = 0; i < keys->count; i++)
        free((char *)keys->lines[i]);
    *keys = (struct login_keys){0};
}
