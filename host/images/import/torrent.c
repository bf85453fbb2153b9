#include "host/images/import/torrent.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/directory_names.h"
#include "base/sandbox/confined_program.h"
#include "host/images/work_files.h"

#define ARIA2C          "/usr/bin/aria2c"
#define SILENCE_SECONDS "120"
enum { TORRENT_LIMIT = 16 << 20, FILES_LIMIT = 64, CPU_SECONDS = 2 * 3600 };
// Exit statuses of aria2c.
enum { ARIA_TIMEOUT = 2, ARIA_UNFINISHED = 7, ARIA_DISK_FULL = 9 };

struct torrent {
    struct import_files *files;
    uint64_t size; // of all files
    char outputs[FILES_LIMIT][2 * MEMBER_FILE_SIZE + 16];
    unsigned count;
    char listing[1 << 20];
};

static struct confined_program torrent_program(struct torrent *t, const char *const *arguments)
{
    return (struct confined_program){.arguments = arguments,
                                     .directory = t->files->directory,
                                     .input = -1,
                                     .memory = UINT64_C(4) << 30,
                                     .cpu_seconds = CPU_SECONDS,
                                     .opaque = t};
}

// ---- the list of files ----

// Each file has two lines: "  1|./folder/name" and "   |1.0MiB (1,048,576)".
static int torrent_read_line(struct torrent *t, const char *line, struct error *err)
{
    char file[MEMBER_FILE_SIZE], *end;
    if (strncmp(line, "   |", 4) == 0) {
        uint64_t size = 0;
        for (const char *at = strchr(line, '('); at && *at; at++)
            size = *at >= '0' && *at <= '9' ? size * 10 + (uint64_t)(*at - '0') : size;
        if (size > t->files->limit - t->size)
            return error_set(err, EFBIG, "the download exceeds the %llu MiB limit (--max-size)",
                             (unsigned long long)t->files->limit >> 20);
        t->size += size;
    }
    if (strtoul(line, &end, 10) != t->count + 1 || *end != '|')
        return 0;
    if (t->count == FILES_LIMIT)
        return error_set(err, E2BIG, "too many files in the torrent (maximum: %d)", FILES_LIMIT);
    int r = import_files_add_member(t->files, end + 1, file, err);
    if (r)
        return r;
    snprintf(t->outputs[t->count], sizeof(t->outputs[0]), "--index-out=%u=%s", t->count + 1, file);
    t->count++;
    return 0;
}

static int torrent_list_files(struct torrent *t, struct error *err)
{
    static const char *const arguments[] = {ARIA2C, "--no-conf", "--show-files", "torrent", NULL};
    struct confined_program program = torrent_program(t, arguments);
    byte_writer_init_fixed(&program.collected, t->listing, sizeof(t->listing) - 1);
    int r = confined_program_run(&program, err);
    if (r == -ENOENT)
        return error_set(err, ENOENT, "torrents require aria2c. Install the aria2 package");
    if (r < 0 && r != -EMSGSIZE)
        return r;
    char *rest = r ? NULL : strstr(t->listing, "\nidx|");
    for (r = 0; rest && !r;)
        r = torrent_read_line(t, strsep(&rest, "\n"), err);
    return r || t->count ? r
                         : error_set(err, EINVAL,
                                     "aria2c can't read the torrent. Either it's corrupt or it "
                                     "requires BitTorrent v2");
}

// ---- the download ----

// Reports the directory's disk usage as the progress. Also stops a compromised aria2c from filling
// the disk.
static int torrent_check_progress(void *opaque)
{
    const struct torrent *t = opaque;
    auto_free char **names = directory_names(t->files->directory, ".");
    uint64_t stored = 0;
    struct stat st;
    for (char **name = names; name && *name; name++)
        if (fstatat(t->files->directory, *name, &st, AT_SYMLINK_NOFOLLOW) == 0)
            stored += (uint64_t)st.st_blocks * 512 + 4096;
    image_report_update(t->files->report, stored < t->size ? stored : t->size, t->size);
    // Allow twice the size, because XFS preallocates space beyond the end of a growing file.
    return stored / 2 > t->size + TORRENT_LIMIT ? -EFBIG : 0;
}

static int torrent_explain(int status, struct error *err)
{
    if (status == -EFBIG)
        return error_set(err, EFBIG, "aria2c wrote more data than the torrent specifies");
    if (status == ARIA_DISK_FULL)
        return error_set(err, ENOSPC,
                         "out of disk space. Run `ferry prune images` to free up space, or use a "
                         "different --image-dir");
    if (status == ARIA_TIMEOUT || status == ARIA_UNFINISHED)
        return error_set(
            err, EAGAIN,
            "no data received from peers for " SILENCE_SECONDS
            " seconds. Check the network connection, then rerun the command to resume");
    return status <= 0
               ? status
               : error_set(err, EAGAIN, "aria2c exited with status %d (see `man aria2c`)", status);
}

static int torrent_fetch(struct torrent *t, struct error *err)
{
    const char *arguments[FILES_LIMIT + 16] = {ARIA2C,
                                               "--no-conf",
                                               "--no-netrc",
                                               "--quiet",
                                               "--dir=.",
                                               "--torrent-file=torrent",
                                               "--check-integrity",
                                               "--file-allocation=none",
                                               "--seed-time=0",
                                               "--enable-dht=false",
                                               "--follow-torrent=false",
                                               "--follow-metalink=false",
                                               ("--bt-stop-timeout=" SILENCE_SECONDS)};
    const char **next = arguments;
    while (*next)
        next++;
    for (unsigned i = 0; i < t->count; i++)
        next[i] = t->outputs[i];
    struct confined_program program = torrent_program(t, arguments);
    program.has_network = true;
    program.file_size = t->size + TORRENT_LIMIT;
    program.tick = torrent_check_progress;
    image_report_begin(t->files->report, IMAGE_STEP_DOWNLOAD, t->files->source);
    return torrent_explain(confined_program_run(&program, err), err);
}

int torrent_download(struct import_files *files, int fd, struct error *err)
{
    auto_free struct torrent *t = calloc(1, sizeof(*t));
    auto_free char *text = NULL;
    size_t length;
    int r = t ? bounded_read(fd, TORRENT_LIMIT, &text, &length) : -ENOMEM;
    if (r)
        return error_set_errno(err, -r, "cannot read the torrent");
    t->files = files;
    image_remove_tree(files->directory, "torrent"); // an earlier aria2c could have replaced it
    r = work_file_create(files->directory, "torrent", text, length, err);
    if (!r)
        r = torrent_list_files(t, err);
    return r ? r : torrent_fetch(t, err);
}
