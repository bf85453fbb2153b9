#include "vmm/boot/boot_files.h"

#include <stdbool.h>
#include <string.h>

// Takes the next line. Returns NULL if there is no whole one.
static const char *take_line(const char **at, const char *end, size_t *length)
{
    const char *line = *at, *newline = memchr(line, '\n', (size_t)(end - line));
    if (!newline)
        return NULL;
    *length = (size_t)(newline - line);
    *at = newline + 1;
    return line;
}

// Numbers above `limit` are refused, so nothing can overflow.
static bool boot_files_take_number(const char **at, const char *end, uint64_t limit,
                                   uint64_t *number)
{
    size_t length;
    const char *line = take_line(at, end, &length);
    if (!line || !length)
        return false;
    *number = 0;
    for (size_t i = 0; i < length; i++) {
        if (line[i] < '0' || line[i] > '9')
            return false;
        *number = *number * 10 + (uint64_t)(line[i] - '0');
        if (*number > limit)
            return false;
    }
    return true;
}

static uint64_t next_unit(uint64_t offset)
{
    return (offset + BOOT_FILES_UNIT - 1) / BOOT_FILES_UNIT * BOOT_FILES_UNIT;
}

int boot_files_parse(const uint8_t *header, size_t length, uint64_t file_size,
                     struct boot_files *files, struct error *err)
{
    static const char magic[] = "ferry boot files 1\n";
    const char *at = (const char *)header, *end = at + length, *line;
    if (length < sizeof(magic) || memcmp(at, magic, sizeof(magic) - 1) != 0)
        return error_set(err, EINVAL, "unsupported boot file format (expected version 1)");
    if (file_size > INT64_MAX)
        return error_set(err, EINVAL, "invalid file size");
    at += sizeof(magic) - 1;
    if (!boot_files_take_number(&at, end, file_size, &files->kernel_size) || !files->kernel_size ||
        !boot_files_take_number(&at, end, file_size, &files->initrd_size))
        return error_set(err, EINVAL, "invalid kernel or initrd size");
    files->kernel_at = BOOT_FILES_UNIT;
    files->initrd_at = next_unit(files->kernel_at + files->kernel_size);
    if (files->kernel_at + files->kernel_size > file_size ||
        (files->initrd_size && files->initrd_at + files->initrd_size > file_size))
        return error_set(err, EINVAL, "the file is truncated");
    line = take_line(&at, end, &length);
    if (!line || length >= sizeof(files->command_line) || memchr(line, 0, length))
        return error_set(err, EINVAL, "the kernel command line is corrupt");
    memcpy(files->command_line, line, length);
    files->command_line[length] = 0;
    return 0;
}
