#include "tests/unit/scene.h"

#include <check.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "devices/block/block_image.h"
#include "vmm/disks/disk_stamp.h"

static char directory[PATH_MAX / 2];
static const char *subject_file;

void scene_begin(const char *subject)
{
    snprintf(directory, sizeof(directory), "%s/XXXXXX", getenv("HOME"));
    ck_assert(mkdtemp(directory) && chdir(directory) == 0);
    subject_file = subject;
    scene_put(subject, "subject");
}

char *scene_path(const char *file)
{
    static char paths[8][PATH_MAX];
    static unsigned count;
    char *path = paths[count++ % 8];
    snprintf(path, PATH_MAX, "%s/%s", directory, strcmp(file, "@") == 0 ? subject_file : file);
    return path;
}

static void scene_expand(const char *text, FILE *out)
{
    const struct disk_stamp stamp = disk_stamp_read(subject_file);
    for (; *text; text++) {
        if (*text == '~')
            fputs(directory, out);
        else if (*text == '@' && text[1] == '\'')
            fprintf(out, "%s/%s", directory, subject_file);
        else if (*text == '$')
            fprintf(out, "\"size\": %" PRIu64 ", \"mtime_ns\": %" PRIu64 ", \"ctime_ns\": %" PRIu64,
                    stamp.size, stamp.mtime_ns, stamp.ctime_ns);
        else
            fputc(*text == '\'' ? '"' : *text, out);
    }
    ck_assert_int_eq(fclose(out), 0);
}

// The clock of files is coarse, so the first attempt may leave the time as it is.
static void scene_touch(const char *path)
{
    const uint64_t before = disk_stamp_read(path).ctime_ns;
    while (chmod(path, 0600) == 0 && disk_stamp_read(path).ctime_ns == before)
        clock_sleep_ns(NSEC_PER_MSEC);
}

static void scene_edit(const char *path, off_t more_bytes, time_t more_seconds)
{
    struct stat st;
    ck_assert(stat(path, &st) == 0 && truncate(path, st.st_size + more_bytes) == 0);
    st.st_mtim.tv_sec += more_seconds;
    ck_assert_int_eq(utimensat(AT_FDCWD, path, (struct timespec[]){st.st_atim, st.st_mtim}, 0), 0);
}

static void scene_make_parents(char *path)
{
    for (char *end = strchr(path + strlen(directory) + 1, '/'); end; end = strchr(end + 1, '/')) {
        *end = 0;
        mkdir(path, 0700);
        *end = '/';
    }
}

void scene_put(const char *file, const char *text)
{
    char path[PATH_MAX];
    strcpy(path, scene_path(file));
    scene_make_parents(path);
    if (strcmp(text, SCENE_GONE) == 0) {
        ck_assert_int_eq(unlink(path), 0);
    } else if (strcmp(text, SCENE_UNREADABLE) == 0) {
        unlink(path);
        ck_assert_int_eq(mkdir(path, 0700), 0);
    } else if (strcmp(text, SCENE_APPENDED) == 0) {
        scene_edit(path, 1, 0);
    } else if (strcmp(text, SCENE_REWRITTEN) == 0) {
        scene_edit(path, 0, 5);
    } else if (strcmp(text, SCENE_TOUCHED) == 0) {
        scene_touch(path);
    } else if (strcmp(text, SCENE_LOCKED) == 0) {
        ck_assert_int_eq(block_image_lock(open(path, O_RDWR), path, false, NULL), 0);
    } else if (strcmp(text, SCENE_LINK) == 0) {
        ck_assert_int_eq(symlink(scene_path("@"), path), 0);
    } else {
        FILE *out = fopen(path, "we");
        ck_assert_msg(out != NULL, "%s", path);
        scene_expand(text, out);
    }
}

void scene_play(const struct scene_step steps[SCENE_STEPS])
{
    for (unsigned i = 0; i < SCENE_STEPS && steps[i].file; i++)
        scene_put(steps[i].file, steps[i].text);
}

json_t *scene_parse(const char *text)
{
    auto_free char *expanded = NULL;
    size_t length;
    scene_expand(text, open_memstream(&expanded, &length));
    json_t *value = json_loads(expanded, 0, NULL);
    ck_assert_msg(value != NULL, "%s", expanded);
    return value;
}

bool scene_has(const char *file)
{
    return access(scene_path(file), F_OK) == 0;
}

bool scene_reads(const char *file, const char *text)
{
    char found[64] = "";
    auto_close int fd = open(scene_path(file), O_RDONLY | O_CLOEXEC);
    return read(fd, found, sizeof(found) - 1) > 0 && strncmp(found, text, strlen(text)) == 0;
}
