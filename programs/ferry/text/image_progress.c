#include "programs/ferry/text/image_progress.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/units.h"
#include "programs/ferry/text/style.h"

static const char *const step_names[] = {
    [IMAGE_STEP_LOOK_UP] = "looking up",
    [IMAGE_STEP_WAIT] = "waiting for another process using",
    [IMAGE_STEP_DOWNLOAD] = "downloading",
    [IMAGE_STEP_VERIFY] = "verifying",
    [IMAGE_STEP_UNPACK] = "unpacking",
    [IMAGE_STEP_CONVERT] = "converting",
    [IMAGE_STEP_RECEIVE] = "receiving",
    [IMAGE_STEP_BACK_UP] = "backing up",
    [IMAGE_STEP_RESTORE] = "restoring",
    [IMAGE_STEP_COMPARE] = "verifying",
    [IMAGE_STEP_COPY_MEMORY] = "copying memory from",
    [IMAGE_STEP_WRITE] = "writing",
};

static bool step_is_transfer(enum image_step step)
{
    return step == IMAGE_STEP_DOWNLOAD || step >= IMAGE_STEP_BACK_UP;
}

void image_progress_begin(struct image_progress_display *display)
{
    *display = (struct image_progress_display){.terminal = isatty(STDERR_FILENO)};
}

// Adds the rate and the remaining time of a download.
static void describe_rate(const struct image_progress *p, uint64_t begin, char *out, size_t size)
{
    char rate[32];
    uint64_t elapsed = clock_monotonic_ns() - begin, received = p->done - p->resumed;
    if (!step_is_transfer(p->step) || elapsed < NSEC_PER_SEC || p->done <= p->resumed)
        return;
    uint64_t per_second = (uint64_t)((double)received * 1e9 / (double)elapsed);
    int n = snprintf(out, size, ", %s/s", units_format_size(per_second, rate, sizeof(rate)));
    if (p->total <= p->done || !per_second)
        return;
    uint64_t left = (p->total - p->done) / per_second + 1;
    if (left < 120)
        snprintf(out + n, size - (size_t)n, ", %u s left", (unsigned)left);
    else
        snprintf(out + n, size - (size_t)n, ", %u min left", (unsigned)(left / 60));
}

static void image_progress_describe(const struct image_progress *p, uint64_t begin, char *out,
                                    size_t size)
{
    char done[32], total[32], rate[80] = "";
    units_format_size(p->done, done, sizeof(done));
    units_format_size(p->total, total, sizeof(total));
    describe_rate(p, begin, rate, sizeof(rate));
    *out = 0;
    if (p->step == IMAGE_STEP_LOOK_UP) // a few small files
        return;
    if (p->total)
        snprintf(out, size, ": %s of %s (%u%%)%s", done, total,
                 (unsigned)((double)p->done * 100 / (double)p->total), rate);
    else if (p->done)
        snprintf(out, size, ": %s%s", done, rate);
}

static void show_on_terminal(struct image_progress_display *d, const struct image_progress *p)
{
    enum { NAME_LEAST = 16, NAME_MOST = 60 };
    char text[200];
    const char *slash = strrchr(p->what, '/');
    image_progress_describe(p, d->begin, text, sizeof(text));
    // On a narrow terminal, the figures matter more than the end of the name.
    const int left =
        (int)style_columns(stderr) - (int)(strlen(step_names[p->step]) + strlen(text)) - 2;
    status_line_show(&d->line, "%s %.*s%s", step_names[p->step],
                     MIN(MAX(left, NAME_LEAST), NAME_MOST), slash ? slash + 1 : p->what, text);
}

// A line when a step starts, and one for each tenth of a download.
static void show_as_lines(struct image_progress_display *d, const struct image_progress *p)
{
    char text[200];
    unsigned tenth = p->total ? (unsigned)((double)p->done * 10 / (double)p->total) : 0;
    image_progress_describe(p, d->begin, text, sizeof(text));
    if (!d->begun)
        fprintf(stderr, "%s %s\n", step_names[p->step], p->what);
    else if (step_is_transfer(p->step) && p->total && tenth >= d->next_tenth &&
             p->done > p->resumed)
        fprintf(stderr, "%s %s%s\n", step_names[p->step], p->what, text);
    else
        return;
    d->begun = true;
    d->next_tenth = tenth + 1;
}

void image_progress_show(const struct image_progress *p, void *opaque)
{
    struct image_progress_display *d = opaque;
    if (d->quiet || !p->what)
        return;
    if (p->step != d->step || !d->begin) {
        status_line_erase(&d->line);
        d->step = p->step;
        d->begin = clock_monotonic_ns();
        d->begun = false;
    }
    if (d->terminal)
        show_on_terminal(d, p);
    else
        show_as_lines(d, p);
}

void image_progress_end(struct image_progress_display *d)
{
    status_line_erase(&d->line);
}

void image_progress_note(const char *text, void *display)
{
    image_progress_end(display);
    fprintf(stderr, "note: %s\n", text);
}
