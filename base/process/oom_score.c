#include "base/process/oom_score.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/log.h"

void oom_score_open(struct oom_score *score)
{
    *score = (struct oom_score){.fd = open("/proc/self/oom_score_adj", O_RDWR | O_CLOEXEC)};
    if (score->fd >= 0 && read(score->fd, score->usual, sizeof(score->usual) - 1) <= 0)
        descriptor_close(&score->fd);
}

void oom_score_raise(const struct oom_score *score)
{
    if (score->fd >= 0 && write(score->fd, "1000", 4) < 0)
        log_warning("cannot raise the OOM score: %s", strerror(errno));
}

int oom_score_restore(struct oom_score *score)
{
    auto_close int fd = score->fd;
    score->fd = -1;
    return fd >= 0 && write(fd, score->usual, strlen(score->usual)) < 0 ? -errno : 0;
}
