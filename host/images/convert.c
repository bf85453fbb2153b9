#include "host/images/convert.h"

#include <fcntl.h>
#include <jansson.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "base/sandbox/confined_program.h"
#include "host/images/image_format.h"
#include "host/images/sparse.h"
#include "host/images/work_files.h"

#define QEMU_IMG "/usr/bin/qemu-img"
enum { INFO_LIMIT = 64 * 1024, CPU_SECONDS = 2 * 3600, SECTOR = 512, WRITE_BACK_LIMIT = 128 << 20 };
static const uint64_t memory_limit = UINT64_C(4) << 30;

// A small file can unpack to a huge disk of useless data, which would fill the host's disk. Images
// of distributions grow by a factor of 3 to 20.
enum { GROWTH = 100 };
static const uint64_t growth_start = UINT64_C(256) << 20;

struct conversion {
    struct image_report *report;
    const struct convert_cancel *cancel;
    int source, disk;
    off_t flushed;    // the write-back of the disk has begun up to here
    uint64_t allowed; // bytes that the disk may take in the store
    struct sparse_writer writer;
    char text[INFO_LIMIT];
    size_t length;
};

static int refuse_size(uint64_t size, uint64_t limit, struct error *err)
{
    return error_set(err, EFBIG,
                     "its disk has %llu MiB, more than the limit of %llu MiB (--max-size)",
                     (unsigned long long)size >> 20, (unsigned long long)limit >> 20);
}

static int refuse_growth(struct error *err)
{
    return error_set(err, EFBIG,
                     "it unpacks to more than %d times its size: no distribution's image does "
                     "that, and it could fill this host's disk",
                     GROWTH);
}

int convert_check_growth(uint64_t packed_size, uint64_t stored, struct error *err)
{
    return stored > growth_start + GROWTH * packed_size ? refuse_growth(err) : 0;
}

// Explains why a program failed.
static int convert_explain(const struct confined_program *program, const char *package, int r,
                           struct error *err)
{
    const char *name = strrchr(program->arguments[0], '/') + 1;
    if (r == -ENOENT)
        return error_set(err, ENOENT, "it needs %s: install the package %s", name, package);
    // These programs exit with the same status for all faults, so only their text tells.
    if (r == -ENOSPC || strstr(program->complaint, "No space left"))
        return error_set(err, ENOSPC,
                         "the disk is full: free some space (ferry image prune), or choose another "
                         "directory (--image-dir)");
    if (r > 0)
        return error_set(err, EINVAL, "%s reports: %s", name, program->complaint);
    if (r && !err->code)
        return error_set_errno(err, -r, "%s", name);
    return r;
}

static int convert_check_needed(const struct conversion *c)
{
    return c->cancel && c->cancel->is_needless(c->cancel->opaque) ? -ECANCELED : 0;
}

// ---- compressed files ----

struct unpacker {
    enum image_format format;
    const char *suffix, *package, *arguments[3];
    int warning; // exit status if all data are there, and something else was behind them
};
static const struct unpacker unpackers[] = {
    {IMAGE_FORMAT_XZ, ".xz", "xz-utils", {"/usr/bin/xz", "-dc", NULL}, 2},
    {IMAGE_FORMAT_GZIP, ".gz", "gzip", {"/usr/bin/gzip", "-dc", NULL}, 2},
    {IMAGE_FORMAT_ZSTD, ".zst", "zstd", {"/usr/bin/zstd", "-dc", NULL}, 0},
};
enum { UNPACKERS = sizeof(unpackers) / sizeof(unpackers[0]) };

static int take_unpacked(const void *bytes, size_t length, void *opaque)
{
    struct conversion *c = opaque;
    int r = sparse_write(&c->writer, bytes, length);
    return r ? r : c->writer.stored > c->allowed ? -EOVERFLOW : 0;
}

// The program reads from the same open file, so its position is the progress.
static int report_unpacked(void *opaque)
{
    struct conversion *c = opaque;
    off_t position = lseek(c->source, 0, SEEK_CUR);
    image_report_update(c->report, position > 0 ? (uint64_t)position : 0,
                        c->report->progress.total);
    return convert_check_needed(c);
}

static int unpack(const struct image_work *work, const struct unpacker *unpacker, uint64_t limit,
                  struct conversion *c, struct error *err)
{
    int box = work_box_open(work, err);
    if (box < 0)
        return box;
    int fd =
        openat(work->fd, "unpacked", O_RDWR | O_CREAT | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    c->writer = (struct sparse_writer){.fd = fd, .limit = limit};
    struct confined_program program = {.arguments = unpacker->arguments,
                                       .directory = box,
                                       .input = c->source,
                                       .memory = memory_limit,
                                       .cpu_seconds = CPU_SECONDS,
                                       .output = take_unpacked,
                                       .tick = report_unpacked,
                                       .opaque = c};
    lseek(c->source, 0, SEEK_SET);
    int r = fd < 0 ? error_set_errno(err, errno, "making a file") : 0;
    if (!r)
        r = confined_program_run(&program, err);
    if (r > 0 && r == unpacker->warning)
        r = 0;
    if (r == -EOVERFLOW)
        r = refuse_growth(err);
    else if (r == -EFBIG)
        r = error_set(err, EFBIG, "it unpacks to more than the limit of %llu MiB",
                      (unsigned long long)limit >> 20);
    else
        r = convert_explain(&program, unpacker->package, r, err);
    if (!r && (r = sparse_end(&c->writer)) != 0)
        error_set_errno(err, -r, "unpacking");
    if (!r && renameat(work->fd, "unpacked", work->fd, "source") != 0)
        r = error_set_errno(err, errno, "unpacking");
    if (fd >= 0)
        close(fd);
    work_box_close(work, box);
    return r;
}

// ---- disks in QEMU's formats ----

static int convert_take_text(const void *bytes, size_t length, void *opaque)
{
    struct conversion *c = opaque;
    if (length >= sizeof(c->text) - c->length)
        return -EMSGSIZE;
    memcpy(c->text + c->length, bytes, length);
    c->length += length;
    return 0;
}

static struct confined_program qemu_img(int box, const char *const *arguments, struct conversion *c)
{
    return (struct confined_program){.arguments = arguments,
                                     .directory = box,
                                     .input = -1,
                                     .memory = memory_limit,
                                     .cpu_seconds = CPU_SECONDS,
                                     .opaque = c};
}

// Whether any object in `value` has a member that names another file.
static bool refers_to_files(const json_t *value)
{
    static const char *const keys[] = {"backing-filename", "full-backing-filename", "data-file"};
    const char *key;
    json_t *member;
    size_t i;
    for (i = 0; i < sizeof(keys) / sizeof(keys[0]); i++)
        if (json_object_get(value, keys[i]))
            return true;
    json_object_foreach ((json_t *)value, key, member) {
        if (refers_to_files(member))
            return true;
    }
    // The extents of a VMDK disk.
    json_array_foreach ((json_t *)value, i, member) {
        const char *file = json_string_value(json_object_get(member, "filename"));
        if (refers_to_files(member) || (file && strcmp(file, "source") != 0))
            return true;
    }
    return false;
}

// Asks qemu-img for the disk's size, and refuses a disk that needs other files.
static int convert_examine(int box, const char *format, uint64_t limit, struct conversion *c,
                           uint64_t *size, struct error *err)
{
    const char *const arguments[] = {QEMU_IMG, "info", "--output=json", "-f", format,
                                     "source", NULL};
    struct confined_program program = qemu_img(box, arguments, c);
    program.output = convert_take_text;
    c->length = 0;
    int r = convert_explain(&program, "qemu-utils", confined_program_run(&program, err), err);
    if (r)
        return r;
    json_auto_t *info = json_loadb(c->text, c->length, 0, NULL);
    json_int_t bytes = json_integer_value(json_object_get(info, "virtual-size"));
    *size = bytes > 0 ? (uint64_t)bytes : 0;
    if (!*size)
        r = error_set(err, EINVAL, "qemu-img finds no disk in it");
    else if (refers_to_files(info))
        r = error_set(err, EINVAL,
                      "it needs other files: merge them first (qemu-img convert -O qcow2)");
    else if (json_is_true(json_object_get(info, "encrypted")))
        r = error_set(err, EINVAL, "it is encrypted");
    else if (*size > limit)
        r = refuse_size(*size, limit, err);
    return r;
}

// Begins to write what qemu-img has made so far, so that little is left for the sync. Errors show
// there. This waits if the host's disk is slow, so it takes only a part: the check of the disk's
// growth must not pause for long.
static void convert_start_write_back(struct conversion *c)
{
    for (off_t left = WRITE_BACK_LIMIT; left > 0;) {
        off_t data = lseek(c->disk, c->flushed, SEEK_DATA);
        off_t hole = data < 0 ? -1 : lseek(c->disk, data, SEEK_HOLE);
        if (hole <= data)
            return;
        off_t length = hole - data < left ? hole - data : left;
        sync_file_range(c->disk, data, length, SYNC_FILE_RANGE_WRITE);
        c->flushed = data + length;
        left -= length;
    }
}

static int report_converted(void *opaque)
{
    struct conversion *c = opaque;
    struct stat st;
    if (fstat(c->disk, &st) != 0)
        return -errno;
    uint64_t stored = (uint64_t)st.st_blocks * 512;
    int r = stored > c->allowed ? -EOVERFLOW : convert_check_needed(c);
    if (!r)
        convert_start_write_back(c);
    return r;
}

// qemu-img prints its progress as "    (12.34/100%)\r".
static int take_progress(const void *bytes, size_t length, void *opaque)
{
    struct conversion *c = opaque;
    uint64_t total = c->report->progress.total;
    char text[64];
    size_t used = length < sizeof(text) ? length : sizeof(text) - 1;
    memcpy(text, (const char *)bytes + length - used, used);
    text[used] = 0;
    const char *last = strrchr(text, '(');
    if (last)
        image_report_update(c->report, total / 100 * strtoul(last + 1, NULL, 10), total);
    return 0;
}

static int convert(int box, const char *format, struct conversion *c, uint64_t size,
                   struct error *err)
{
    const char *const arguments[] = {QEMU_IMG, "convert", "-p",     "-f",   format,
                                     "-O",     "raw",     "source", "disk", NULL};
    struct confined_program program = qemu_img(box, arguments, c);
    program.output = take_progress;
    program.tick = report_converted;
    program.file_size = size;
    image_report_begin(c->report, IMAGE_STEP_CONVERT, c->report->progress.what);
    image_report_update(c->report, 0, size);
    c->disk = openat(box, "disk", O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (c->disk < 0)
        return error_set_errno(err, errno, "making a disk");
    int r = confined_program_run(&program, err);
    return r == -EOVERFLOW ? refuse_growth(err) : convert_explain(&program, "qemu-utils", r, err);
}

static int convert_in_box(const struct image_work *work, const char *format, uint64_t limit,
                          struct conversion *c, uint64_t *size, struct error *err)
{
    struct stat st;
    int box = work_box_open(work, err);
    if (box < 0)
        return box;
    int r = renameat(work->fd, "source", box, "source") != 0
                ? error_set_errno(err, errno, "converting")
                : convert_examine(box, format, limit, c, size, err);
    if (!r)
        r = convert(box, format, c, *size, err);
    // The name could lead elsewhere, if the image took control of the converter.
    if (!r && (fstatat(box, "disk", &st, AT_SYMLINK_NOFOLLOW) != 0 || !S_ISREG(st.st_mode) ||
               st.st_nlink != 1 || (uint64_t)st.st_size != *size))
        r = error_set(err, EIO, "qemu-img has made no whole disk");
    if (!r && renameat(box, "disk", work->fd, "disk") != 0)
        r = error_set_errno(err, errno, "converting");
    if (c->disk >= 0)
        close(c->disk);
    work_box_close(work, box);
    return r;
}

// ---- all formats ----

int convert_find_format(int fd, enum image_format *format, struct error *err)
{
    struct boot_disk disk;
    int r = image_format_find_in_file(fd, &disk, format, err);
    if (!r && *format == IMAGE_FORMAT_CDROM)
        r = error_set(err, EINVAL,
                      "it is a CD or an installer (ISO 9660), no installed disk: start it with "
                      "ferry run FILE");
    if (!r && *format == IMAGE_FORMAT_KERNEL)
        r = error_set(err, EINVAL, "it is a kernel, no disk: start it with ferry run FILE");
    return r;
}

static int convert_open_source(const struct image_work *work, struct conversion *c,
                               enum image_format *format, struct error *err)
{
    if (c->source >= 0)
        close(c->source);
    c->source = openat(work->fd, "source", O_RDWR | O_NOFOLLOW | O_CLOEXEC);
    return c->source < 0 ? error_set_errno(err, errno, "reading the image")
                         : convert_find_format(c->source, format, err);
}

// A raw disk only has to become sparse, and to end with a whole sector.
static int keep_raw(const struct image_work *work, uint64_t limit, struct conversion *c,
                    uint64_t *size, struct error *err)
{
    struct stat st;
    int r = fstat(c->source, &st) != 0 ? -errno : 0;
    *size = r ? 0 : ((uint64_t)st.st_size + SECTOR - 1) / SECTOR * SECTOR;
    if (*size > limit)
        return refuse_size(*size, limit, err);
    if (!r && ftruncate(c->source, (off_t)*size) != 0)
        r = -errno;
    if (!r && (uint64_t)st.st_blocks * 512 >= (uint64_t)st.st_size)
        r = sparse_dig(c->source);
    if (!r && renameat(work->fd, "source", work->fd, "disk") != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "storing the disk") : 0;
}

int convert_check_programs(const char *file, struct error *err)
{
    size_t length = strlen(file);
    if (access(QEMU_IMG, X_OK) != 0)
        return error_set(err, ENOENT,
                         "converting images needs qemu-img: install the package "
                         "qemu-utils");
    for (int i = 0; i < UNPACKERS; i++) {
        const struct unpacker *u = &unpackers[i];
        size_t suffix = strlen(u->suffix);
        if (length > suffix && strcmp(file + length - suffix, u->suffix) == 0 &&
            access(u->arguments[0], X_OK) != 0)
            return error_set(err, ENOENT, "unpacking '%s' needs %s: install the package %s", file,
                             u->arguments[0], u->package);
    }
    return 0;
}

static void warn_of_missing_sandbox(void)
{
    struct error why = {0};
    if (!confined_program_hides_files(&why))
        log_warning("images are converted by programs that can read this user's other files: this "
                    "host has neither landlock nor namespaces for them (%s)",
                    why.message);
}

// Unpacks a compressed file, and finds the format of what was in it.
static int unpack_source(const struct image_work *work, enum image_format *format, uint64_t limit,
                         struct conversion *c, struct error *err)
{
    const struct unpacker *unpacker = unpackers;
    struct stat st;
    while (unpacker->format != *format)
        unpacker++;
    image_report_begin(c->report, IMAGE_STEP_UNPACK, c->report->progress.what);
    if (fstat(c->source, &st) == 0)
        image_report_update(c->report, 0, (uint64_t)st.st_size);
    int r = unpack(work, unpacker, limit, c, err);
    if (!r)
        r = convert_open_source(work, c, format, err);
    if (!r && image_format_is_compressed(*format))
        r = error_set(err, EINVAL, "it is compressed more than once");
    return r;
}

int convert_source(const struct image_work *work, uint64_t limit, uint64_t packed_size,
                   struct image_report *report, const struct convert_cancel *cancel, uint64_t *size,
                   struct error *err)
{
    enum image_format format = IMAGE_FORMAT_RAW;
    auto_free struct conversion *c = calloc(1, sizeof(*c));
    if (!c)
        return error_set(err, ENOMEM, "out of memory");
    c->report = report;
    c->cancel = cancel;
    c->source = c->disk = -1;
    int r = convert_open_source(work, c, &format, err);
    const uint64_t data = r ? 0 : sparse_data_size(c->source); // holes cost a stranger nothing
    c->allowed = growth_start + GROWTH * (packed_size && packed_size < data ? packed_size : data);
    if (!r && format != IMAGE_FORMAT_RAW)
        warn_of_missing_sandbox();
    if (!r && image_format_is_compressed(format))
        r = unpack_source(work, &format, limit, c, err);
    if (!r)
        r = format == IMAGE_FORMAT_RAW
                ? keep_raw(work, limit, c, size, err)
                : convert_in_box(work, image_format_name(format), limit, c, size, err);
    if (c->source >= 0)
        close(c->source);
    return r;
}
