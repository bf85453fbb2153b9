// JSON documents in files and pipes. Jansson's own functions for descriptors make a system call for
// each byte that they read, and for each word that they write.
#pragma once

#include <jansson.h>

// Reads until the end. `flags` and the result are those of json_loadfd(). `why` may be NULL.
json_t *json_file_read(int fd, size_t flags, json_error_t *why);
// Writes compact JSON. Returns 0, or -errno and sets errno.
int json_file_write(int fd, const json_t *document);
// Writes the document to a new file in memory, for a program's standard input. Returns its
// descriptor (close-on-exec) at offset 0, or -errno. A NULL document counts as -ENOMEM.
int json_file_in_memory(const json_t *document);
