#include "vmm/config/path_rules.h"

#include <errno.h>
#include <string.h>

#include "base/files/confined_path.h"
#include "base/files/path_links.h"

int path_rules_add(json_t **rules, const char *path, size_t length)
{
    if (!length && json_object_get(*rules, path))
        return 0;
    if (!*rules)
        *rules = json_object();
    return json_object_set_new(*rules, path, json_integer((json_int_t)length)) != 0 ? -ENOMEM : 0;
}

const char *path_rules_base_of(const char *key)
{
    const size_t length = strlen(PATH_RULES_BASE);
    return strncmp(key, PATH_RULES_BASE, length) == 0 ? key + length : NULL;
}

int path_rules_apply(const json_t *rules, struct error *err)
{
    const char *path;
    json_t *rule;
    json_object_foreach ((json_t *)rules, path, rule) {
        if (path_rules_base_of(path))
            continue;
        const size_t length = (size_t)json_integer_value(rule);
        const int r = length ? path_confine(path, length) : path_links_record_stable(path);
        if (r)
            return error_set_errno(err, -r, "cannot resolve '%s'", path);
    }
    return 0;
}

bool path_rules_respell(char *path)
{
    static const char old[] = "//.//"; // between the pool or the offered directory, and the file
    char *at = path && *path == '/' ? strstr(path, old) : NULL;
    if (at)
        memmove(at + 1, at + strlen(old), strlen(at + strlen(old)) + 1);
    return at != NULL;
}
