// Runs in the guest of dump_lab.sh. It copies the kernel's VMCOREINFO note from /proc/kcore, drops
// its privileges, fills memory with altered copies, and then stays in user mode.
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum { PAGE = 4096, COPIES = 4000, NOTE_HEADER = 12, NOBODY = 65534 };

static char headers[16 * PAGE];
_Alignas(PAGE) char forgeries[COPIES][PAGE];

int main(void)
{
    const int fd = open("/proc/kcore", O_RDONLY);
    if (fd < 0 || read(fd, headers, sizeof(headers) - PAGE) <= 0 || setuid(NOBODY) != 0)
        return 1;
    const char *name = memmem(headers, sizeof(headers), "VMCOREINFO", 10);
    char *release = memmem(headers, sizeof(headers), "OSRELEASE=", 10);
    if (!name || !release)
        return 1;
    release[10] = 'X';
    for (unsigned i = 0; i < COPIES; i++)
        memcpy(forgeries[i], name - NOTE_HEADER, PAGE);
    dprintf(STDOUT_FILENO, "forged\n");
    for (;;)
        continue;
}
