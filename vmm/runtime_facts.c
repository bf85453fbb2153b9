// Facts about this boot of the host, which the runtime directory caches.
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/files/bounded_read.h"
#include "base/files/regular_file.h"
#include "vmm/runtime_dir.h"

static bool runtime_dir_read_boot_id(char *out, size_t size)
{
    bounded_read_line("/proc/sys/kernel/random/boot_id", out, size);
    return *out;
}

bool runtime_dir_recall(const struct runtime_dir *dir, const char *fact, char *value, size_t size)
{
    char file[64], boot[64], text[256];
    snprintf(file, sizeof(file), ".fact-%s", fact);
    int fd = regular_file_open(dir->fd, file);
    if (fd < 0)
        return false;
    ssize_t n = read(fd, text, sizeof(text) - 1);
    close(fd);
    text[n > 0 ? n : 0] = 0;
    char *space = strchr(text, ' '), *end = strchr(text, '\n');
    if (!space || !end || end < space || !runtime_dir_read_boot_id(boot, sizeof(boot)))
        return false;
    *space = *end = 0;
    if (strcmp(text, boot) != 0)
        return false;
    snprintf(value, size, "%s", space + 1);
    return true;
}

void runtime_dir_remember(const struct runtime_dir *dir, const char *fact, const char *value)
{
    char file[64], temporary[80], boot[64], text[256];
    if (!runtime_dir_read_boot_id(boot, sizeof(boot)))
        return;
    snprintf(file, sizeof(file), ".fact-%s", fact);
    snprintf(temporary, sizeof(temporary), "%s.%d", file, (int)getpid());
    int length = snprintf(text, sizeof(text), "%s %s\n", boot, value);
    int fd =
        openat(dir->fd, temporary, O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (fd < 0)
        return;
    bool written = write(fd, text, (size_t)length) == length;
    close(fd);
    if (!written || renameat(dir->fd, temporary, dir->fd, file) != 0)
        unlinkat(dir->fd, temporary, 0);
}
