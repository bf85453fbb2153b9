#include "base/files/directory_names.h"

#include <dirent.h>
#include <stdlib.h>
#include <string.h>

static int directory_is_content(const struct dirent *entry)
{
    return strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0;
}

char **directory_names(int dir, const char *path)
{
    struct dirent **entries;
    int count = scandirat(dir, path, &entries, directory_is_content, alphasort);
    if (count < 0)
        return NULL;
    size_t at = ((size_t)count + 1) * sizeof(char *), size = at;
    for (int i = 0; i < count; i++)
        size += strlen(entries[i]->d_name) + 1;
    char **names = calloc(1, size);
    for (int i = 0; i < count; i++) {
        if (names) {
            names[i] = strcpy((char *)names + at, entries[i]->d_name);
            at += strlen(names[i]) + 1;
        }
        free(entries[i]);
    }
    free(entries);
    return names;
}
