#include "migrate/progress.h"

#include <sys/param.h>

void progress_update(struct progress *progress, const struct progress_sample *sample)
{
    struct progress_sample *shown = &progress->shown;
    if (sample->round != shown->round)
        *shown = *sample;
    shown->sent = sample->sent;
    shown->memory = MIN(shown->memory, sample->memory);
    shown->disks = MIN(shown->disks, sample->disks);
    // The sample knows more than what is shown: it has the disks' part of the next round.
    uint64_t all = sample->sent + sample->memory + sample->disks;
    unsigned percent = (unsigned)((unsigned __int128)sample->sent * 100 / (all + 1));
    progress->percent = MAX(progress->percent, percent);
}
