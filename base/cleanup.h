// Releases a local variable when its scope ends, on every way out:
//
//   auto_close int fd = open(...);       closed, unless it is negative
//   auto_closedir DIR *d = opendir(...); closed, unless it is NULL
//   auto_fclose FILE *in = fopen(...);   closed, unless it is NULL; only for reading
//   auto_free char *text = strdup(...);  freed
//
// jansson has the same for JSON: json_auto_t. Use them for what never leaves the function.
// Initialize the variable where it is declared.
#pragma once

#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define auto_close    __attribute__((cleanup(cleanup_close)))
#define auto_closedir __attribute__((cleanup(cleanup_closedir)))
#define auto_fclose   __attribute__((cleanup(cleanup_fclose)))
#define auto_free     __attribute__((cleanup(cleanup_free)))

static inline void cleanup_close(const int *fd)
{
    if (*fd >= 0)
        close(*fd);
}

// Closes a descriptor unless it is negative, and sets it to -1 so that it can't be closed twice.
static inline void descriptor_close(int *fd)
{
    cleanup_close(fd);
    *fd = -1;
}

static inline void cleanup_closedir(DIR *const *dir)
{
    if (*dir)
        closedir(*dir);
}

static inline void cleanup_fclose(FILE *const *file)
{
    if (*file)
        fclose(*file);
}

static inline void cleanup_free(void *variable)
{
    free(*(void **)variable);
}
