#include "host/images/convert.h"

#include <endian.h>
#include <fcntl.h>
#include <jansson.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/sandbox/confined_program.h"
#include "host/images/image_format.h"
#include "host/images/sparse.h"
#include "host/images/work_files.h"

#define QEMU_IMG "/usr/bin/qemu-img"
enum { INFO_LIMIT = 2 << 20, CPU_SECONDS = 2 * 3600, SECTOR = 512, WRITE_BACK_LIMIT = 128 << 20 };
static const uint64_t memory_limit = UINT64_C(4) << 30;

// A small file can unpack to a huge disk of useless data, which would fill the host's disk. Images
// of distributions grow by a factor of 3 to 20.
enum { GROWTH = 100 };
static const uint64_t growth_start = UINT64_C(256) << 20;

struct conversion {
    struct image_report *report;
    const struct convert_request *request;
    struct convert_extent whole; // the source, if it has no extents
    char image[100];             // the source, for the option --image-opts of qemu-img
    int source, disk;
    off_t flushed;    // the write-back of the disk has begun up to here
    uint64_t allowed; // bytes that the disk may take in the store
    struct sparse_writer writer;
    char text[INFO_LIMIT];
    size_t length;
};

static int refuse_size(uint64_t size, uint64_t limit, struct error *err)
{
    return error_set(err, EFBIG, "the disk size (%llu MiB) exceeds the %llu MiB limit (--max-size)",
                     (unsigned long long)size >> 20, (unsigned long long)limit >> 20);
}

static int refuse_growth(struct error *err)
{
    return error_set(err, EFBIG,
                     "the file expands to over %d times its size and could fill the host's disk",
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
        return error_set(err, ENOENT, "this file requires %s. Install the %s package", name,
                         package);
    // These programs exit with the same status for all errors, so only their message shows the
    // cause.
    if (r == -ENOSPC || strstr(program->complaint, "No space left"))
        return error_set(err, ENOSPC,
                         "out of disk space. Run `ferry prune images` to free up space, or use a "
                         "different --image-dir");
    const char *complaint = program->complaint;
    const size_t length = strlen(name);
    if (strncmp(complaint, name, length) == 0 && strncmp(complaint + length, ": ", 2) == 0)
        complaint += length + 2;
    int skip = 0; // the input's internal name means nothing to the user
    (void)sscanf(complaint, "Could not open 'driver=%*[^']': %n", &skip);
    (void)sscanf(complaint, "stdin: %n", &skip);
    if (r > 0)
        return error_set(err, EINVAL, "%s failed with \"%s\"", name, complaint + skip);
    if (r && !err->code)
        return error_set_errno(err, -r, "cannot run %s", name);
    return r;
}

static int convert_check_needed(const struct conversion *c)
{
    return c->request->is_needless && c->request->is_needless(c->request->opaque) ? -ECANCELED : 0;
}

// ---- compressed files ----

struct unpacker {
    enum image_format format;
    const char *suffix, *package, *arguments[4];
    int warning; // exit status for complete data followed by trailing garbage
};
static const struct unpacker unpackers[] = {
    {IMAGE_FORMAT_XZ, ".xz", "xz-utils", {"/usr/bin/xz", "-dc", NULL}, 2},
    {IMAGE_FORMAT_GZIP, ".gz", "gzip", {"/usr/bin/gzip", "-dc", NULL}, 2},
    {IMAGE_FORMAT_ZSTD, ".zst", "zstd", {"/usr/bin/zstd", "-dc", "--long=31", NULL}, 0},
    {IMAGE_FORMAT_BZIP2, ".bz2", "bzip2", {"/usr/bin/bzip2", "-dc", NULL}, 0},
};
enum { UNPACKERS = sizeof(unpackers) / sizeof(unpackers[0]) };

static const struct unpacker *convert_find_unpacker(enum image_format format)
{
    for (int i = 0; i < UNPACKERS; i++)
        if (unpackers[i].format == format)
            return &unpackers[i];
    return NULL;
}

static int take_unpacked(const void *bytes, size_t length, void *opaque)
{
    struct conversion *c = opaque;
    int r = sparse_write(&c->writer, bytes, length);
    if (r)
        return r;
    return c->writer.stored > c->allowed ? -EOVERFLOW : 0;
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
    image_report_begin(c->report, IMAGE_STEP_UNPACK, c->report->progress.what);
    image_report_update(c->report, 0, (uint64_t)lseek(c->source, 0, SEEK_END));
    lseek(c->source, 0, SEEK_SET);
    int r = fd < 0 ? error_set_errno(err, errno, "cannot create a file") : 0;
    if (!r)
        r = confined_program_run(&program, err);
    if (r > 0 && r == unpacker->warning)
        r = 0;
    if (r == -EOVERFLOW)
        r = refuse_growth(err);
    else if (r == -EFBIG)
        r = error_set(err, EFBIG, "the unpacked file exceeds the %llu MiB limit",
                      (unsigned long long)limit >> 20);
    else
        r = convert_explain(&program, unpacker->package, r, err);
    if (!r) {
        r = sparse_end(&c->writer);
        if (r)
            error_set_errno(err, -r, "cannot unpack the image");
    }
    if (!r && renameat(work->fd, "unpacked", work->fd, "source") != 0)
        r = error_set_errno(err, errno, "cannot unpack the image");
    cleanup_close(&fd);
    work_box_close(work, box);
    return r;
}

struct convert_head {
    uint8_t bytes[SECTOR];
    size_t length;
};

static int convert_take_head(const void *bytes, size_t length, void *opaque)
{
    struct convert_head *head = opaque;
    const size_t used = length < SECTOR - head->length ? length : SECTOR - head->length;
    memcpy(head->bytes + head->length, bytes, used);
    head->length += used;
    return head->length == SECTOR ? -ECANCELED : 0;
}

// Unpacks only the first sector. Errors are ignored here, and reported when the whole file is
// unpacked.
bool convert_is_compressed_archive(const struct image_store *store, int fd)
{
    enum image_format format = image_format_of(fd);
    const struct unpacker *unpacker = convert_find_unpacker(format);
    struct convert_head head = {0};
    struct image_work work;
    if (!unpacker || image_work_open_new(store, &work, NULL) != 0)
        return false;
    auto_close int box = work_box_open(&work, NULL);
    struct confined_program program = {.arguments = unpacker->arguments,
                                       .directory = box,
                                       .input = fd,
                                       .memory = memory_limit,
                                       .cpu_seconds = CPU_SECONDS,
                                       .output = convert_take_head,
                                       .opaque = &head};
    lseek(fd, 0, SEEK_SET);
    if (box >= 0)
        confined_program_run(&program, NULL);
    image_work_close(store, &work, true);
    image_format_find(head.bytes, head.length, &(struct boot_disk){0}, &format, NULL);
    return format == IMAGE_FORMAT_ARCHIVE;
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

// Whether ferry has given this file to qemu-img. An extent can have a descriptor inside, which
// names any file.
static bool convert_is_own_file(const char *file)
{
    unsigned number;
    char more;
    return strcmp(file, "source") == 0 || sscanf(file, CONVERT_EXTENT "%c", &number, &more) == 1;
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
        if (refers_to_files(member) || (file && !convert_is_own_file(file)))
            return true;
    }
    return false;
}

// Refuses a VMDK delta disk by its parent CID, because it need not name its parent's file.
static int convert_check_vmdk(const json_t *info, struct error *err)
{
    const json_t *vmdk = json_object_get(json_object_get(info, "format-specific"), "data");
    const uint64_t parent = json_field_number(vmdk, "parent-cid");
    if (parent && parent != UINT32_MAX)
        return error_set(err, EINVAL, IMAGE_FORMAT_NEEDS_PARENT);
    return 0;
}

// Asks qemu-img for the disk's size, and refuses a disk that needs other files.
static int convert_examine(int box, uint64_t limit, struct conversion *c, uint64_t *size,
                           struct error *err)
{
    const char *const arguments[] = {QEMU_IMG,       "info",   "--output=json",
                                     "--image-opts", c->image, NULL};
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
        r = error_set(err, EINVAL, "qemu-img found no disk in the file");
    else if (refers_to_files(info))
        r = error_set(err, EINVAL, IMAGE_FORMAT_NEEDS_PARENT);
    else if (json_is_true(json_object_get(info, "encrypted")))
        r = error_set(err, EINVAL, IMAGE_FORMAT_IS_ENCRYPTED);
    else if (*size > limit)
        r = refuse_size(*size, limit, err);
    else if (json_array_size(json_object_get(info, "snapshots")))
        image_report_note(c->report, "not imported: internal qcow2 snapshots");
    return r ? r : convert_check_vmdk(info, err);
}

// Runs `qemu-img check`. A conversion alone doesn't notice a truncated file, because qemu-img reads
// zeros beyond its end.
static int convert_check_tables(int box, struct conversion *c, struct error *err)
{
    enum { ONLY_LEAKS = 3, NOT_SUPPORTED = 63 };
    const char *const arguments[] = {QEMU_IMG, "check", "-q", "--image-opts", c->image, NULL};
    struct confined_program program = qemu_img(box, arguments, c);
    int r = confined_program_run(&program, err);
    if (r == ONLY_LEAKS || r == NOT_SUPPORTED)
        return 0;
    return r <= 0 ? r
                  : error_set(err, EINVAL,
                              "the file is corrupt or truncated (qemu-img reported \"%s\"). Get a "
                              "fresh copy",
                              program.complaint);
}

// Whether the range in a line of `qemu-img map` lies within its file. Compressed ranges have no
// offset and pass: if they are missing, the conversion fails.
static bool convert_has_range(const struct conversion *c, const char *line)
{
    const struct convert_request *request = c->request;
    json_auto_t *range = json_loads(line + (*line == '['), JSON_DISABLE_EOF_CHECK, NULL);
    if (!json_is_true(json_object_get(range, "data")) || !json_object_get(range, "offset"))
        return true;
    const struct convert_extent *extent = &c->whole;
    for (unsigned i = request->extent_count;
         i && request->extents[i - 1].end > json_field_number(range, "start"); i--)
        extent = &request->extents[i - 1];
    return json_field_number(range, "offset") + json_field_number(range, "length") <=
           extent->file_size;
}

static int convert_take_map(const void *bytes, size_t length, void *opaque)
{
    struct conversion *c = opaque;
    int r = convert_take_text(bytes, length, c);
    char *line = c->text;
    c->text[c->length] = 0;
    for (char *end; !r && (end = strchr(line, '\n')); line = end + 1)
        r = convert_has_range(c, line) ? 0 : -ENODATA;
    c->length -= (size_t)(line - c->text);
    memmove(c->text, line, c->length);
    return r;
}

// Detects a truncated file with `qemu-img map`. `qemu-img check` doesn't support all formats, and
// doesn't notice if only a part of the last block is missing.
static int convert_check_length(int box, struct conversion *c, struct error *err)
{
    const char *const arguments[] = {QEMU_IMG,       "map",    "--output=json",
                                     "--image-opts", c->image, NULL};
    struct confined_program program = qemu_img(box, arguments, c);
    program.output = convert_take_map;
    c->length = 0;
    int r = confined_program_run(&program, err);
    return r == -ENODATA ? error_set(err, EINVAL, "the file is truncated. Get a fresh copy")
                         : convert_explain(&program, "qemu-utils", r, err);
}

// Starts the write-back of qemu-img's output so far, so that little is left for the final sync,
// which also reports any errors. The call blocks if the host's disk is slow, so it covers a limited
// range: the check of the disk's growth must not pause for long.
static void convert_start_write_back(struct conversion *c)
{
    for (uint64_t left = WRITE_BACK_LIMIT; left > 0;) {
        uint64_t data = (uint64_t)c->flushed;
        const uint64_t found = file_range_find_data(c->disk, &data, INT64_MAX);
        if (!found)
            return;
        const uint64_t length = found < left ? found : left;
        sync_file_range(c->disk, (off_t)data, (off_t)length, SYNC_FILE_RANGE_WRITE);
        c->flushed = (off_t)(data + length);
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

static int convert(int box, struct conversion *c, uint64_t size, struct error *err)
{
    const char *const arguments[] = {QEMU_IMG,       "convert", "-p",   "-O", "raw",
                                     "--image-opts", c->image,  "disk", NULL};
    struct confined_program program = qemu_img(box, arguments, c);
    program.output = take_progress;
    program.tick = report_converted;
    program.file_size = size;
    image_report_begin(c->report, IMAGE_STEP_CONVERT, c->report->progress.what);
    image_report_update(c->report, 0, size);
    c->disk = openat(box, "disk", O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (c->disk < 0)
        return error_set_errno(err, errno, "cannot create a disk");
    int r = confined_program_run(&program, err);
    return r == -EOVERFLOW ? refuse_growth(err) : convert_explain(&program, "qemu-utils", r, err);
}

static int convert_fill_box(const struct image_work *work, int box, enum image_format format,
                            struct conversion *c, struct error *err)
{
    // By default, qemu-img rounds the size of many VHD disks down to whole cylinders.
    snprintf(c->image, sizeof(c->image), "driver=%s,file.filename=source%s",
             image_format_name(format),
             format == IMAGE_FORMAT_VHD ? ",force_size_calc=current_size" : "");
    c->whole.file_size = (uint64_t)lseek(c->source, 0, SEEK_END);
    int r = renameat(work->fd, "source", box, "source");
    for (unsigned i = 0; i < c->request->extent_count && !r; i++) {
        char name[32];
        snprintf(name, sizeof(name), CONVERT_EXTENT, i);
        r = renameat(work->fd, name, box, name);
    }
    return r ? error_set_errno(err, errno, "cannot convert the image") : 0;
}

static int convert_in_box(const struct image_work *work, enum image_format format, uint64_t limit,
                          struct conversion *c, uint64_t *size, struct error *err)
{
    struct stat st;
    int box = work_box_open(work, err);
    if (box < 0)
        return box;
    int r = convert_fill_box(work, box, format, c, err);
    if (!r)
        r = convert_examine(box, limit, c, size, err);
    if (!r)
        r = convert_check_tables(box, c, err);
    if (!r)
        r = convert_check_length(box, c, err);
    if (!r)
        r = convert(box, c, *size, err);
    // A converter that the image has compromised could have replaced the file with a link.
    if (!r && (fstatat(box, "disk", &st, AT_SYMLINK_NOFOLLOW) != 0 || !S_ISREG(st.st_mode) ||
               st.st_nlink != 1 || (uint64_t)st.st_size != *size))
        r = error_set(err, EIO, "qemu-img produced an incomplete disk");
    if (!r && renameat(box, "disk", work->fd, "disk") != 0)
        r = error_set_errno(err, errno, "cannot convert the image");
    cleanup_close(&c->disk);
    work_box_close(work, box);
    return r;
}

// ---- all formats ----

static bool convert_has_bytes(int fd, off_t offset, const char *bytes, size_t length)
{
    char found[8];
    return pread(fd, found, length, offset) == (ssize_t)length && memcmp(found, bytes, length) == 0;
}

// The extents of a split disk have no descriptor of their own, or an empty one.
static bool convert_is_vmdk_extent(int fd)
{
    enum { DESCRIPTOR_SECTOR = 28 };
    uint8_t sector[4];
    return pread(fd, sector, sizeof(sector), DESCRIPTOR_SECTOR) == sizeof(sector) &&
           (!bytes_get_u32(sector) ||
            convert_has_bytes(fd, (off_t)bytes_get_u32(sector) * SECTOR, "", 1));
}

// Returns why a file of this format can't be converted, or NULL.
static const char *convert_find_refusal(int fd, enum image_format format)
{
    switch (format) {
    case IMAGE_FORMAT_CDROM:
        return "the file is a CD or installer (ISO 9660), not a disk image. To boot it, decompress "
               "it if needed and run: ferry run FILE";
    case IMAGE_FORMAT_KERNEL:
        return "the file is a kernel, not a disk image. Boot it with: ferry run FILE";
    case IMAGE_FORMAT_ARCHIVE:
    case IMAGE_FORMAT_SPLIT_VMDK:
    case IMAGE_FORMAT_XML:
    case IMAGE_FORMAT_TORRENT:
        return "the file is an archive or descriptor, not a disk image. Pass the uncompressed file "
               "to `ferry image import`";
    case IMAGE_FORMAT_VMDK:
        return convert_is_vmdk_extent(fd) ? "the file is a single extent of a split VMDK. Import "
                                            "the small .vmdk descriptor file instead"
                                          : NULL;
    case IMAGE_FORMAT_RAW:
        return convert_has_bytes(fd, 0, "LUKS\xba\xbe", 6) ? IMAGE_FORMAT_IS_ENCRYPTED : NULL;
    default:
        return NULL;
    }
}

int convert_find_format(int fd, bool has_any_content, enum image_format *format, struct error *err)
{
    struct boot_disk disk;
    struct error why = {0};
    int r = image_format_find_in_file(fd, &disk, format, &why);
    if (has_any_content && (!r || r == -ENODATA) && image_format_is_plain(*format) &&
        lseek(fd, 0, SEEK_END) > 0) {
        *format = IMAGE_FORMAT_RAW;
        return 0;
    }
    const char *refusal = r ? why.message : convert_find_refusal(fd, *format);
    return refusal ? error_set(err, r ? -r : EINVAL, "%s", refusal) : 0;
}

static int convert_open_source(const struct image_work *work, struct conversion *c,
                               enum image_format *format, struct error *err)
{
    cleanup_close(&c->source);
    c->source = openat(work->fd, "source", O_RDWR | O_NOFOLLOW | O_CLOEXEC);
    return c->source < 0 ? error_set_errno(err, errno, "cannot read the image")
                         : convert_find_format(c->source, c->request->has_any_content, format, err);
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
    return r ? error_set_errno(err, -r, "cannot store the disk") : 0;
}

int convert_check_programs(const char *file, struct error *err)
{
    size_t length = strlen(file);
    if (access(QEMU_IMG, X_OK) != 0)
        return error_set(err, ENOENT,
                         "converting images requires qemu-img. Install the qemu-utils package");
    for (int i = 0; i < UNPACKERS; i++) {
        const struct unpacker *u = &unpackers[i];
        size_t suffix = strlen(u->suffix);
        if (length > suffix && strcmp(file + length - suffix, u->suffix) == 0 &&
            access(u->arguments[0], X_OK) != 0)
            return error_set(err, ENOENT, "unpacking '%s' requires %s. Install the %s package",
                             file, u->arguments[0], u->package);
    }
    return 0;
}

static void warn_of_missing_sandbox(void)
{
    struct error why = {0};
    if (!confined_program_hides_files(&why))
        log_warning("image conversion tools can read this user's other files because neither "
                    "Landlock nor namespaces are available (%s)",
                    why.message);
}

// Unpacks a compressed file, and finds the format of its contents.
static int unpack_source(const struct image_work *work, enum image_format *format, uint64_t limit,
                         struct conversion *c, struct error *err)
{
    int r = unpack(work, convert_find_unpacker(*format), limit, c, err);
    if (!r)
        r = convert_open_source(work, c, format, err);
    if (!r && image_format_is_compressed(*format))
        r = error_set(err, EINVAL, "nested compression isn't supported");
    return r;
}

// Returns the size of an XFS file system, or of a Btrfs file system's part on this disk; or 0.
static uint64_t convert_xfs_or_btrfs_size(int fd)
{
    enum { BTRFS_MAGIC = 0x10040, BTRFS_DEVICE_SIZE = 0x100d1 };
    struct {
        uint32_t magic, block_size;
        uint64_t blocks;
    } xfs;
    uint8_t btrfs[8];
    if (convert_has_bytes(fd, 0, "XFSB", 4) && pread(fd, &xfs, sizeof(xfs), 0) == sizeof(xfs))
        return be64toh(xfs.blocks) * be32toh(xfs.block_size);
    if (convert_has_bytes(fd, BTRFS_MAGIC, "_BHRfS_M", 8) &&
        pread(fd, btrfs, sizeof(btrfs), BTRFS_DEVICE_SIZE) == sizeof(btrfs))
        return bytes_get_u64(btrfs);
    return 0;
}

// Returns the bytes that a raw disk's partitions or its file system need, or 0.
static uint64_t convert_needed_size(int fd)
{
    enum { EXT_SUPERBLOCK = 1024, EXT_BLOCKS = 4, EXT_BLOCK_SHIFT = 24, EXT_MAGIC = 56 };
    uint8_t ext[EXT_MAGIC + 2];
    struct boot_disk disk;
    if (boot_disk_probe_fd(&disk, fd) != 0 || disk.sector_size)
        return disk.cdrom ? 0 : disk.used_sectors * disk.sector_size;
    if (pread(fd, ext, sizeof(ext), EXT_SUPERBLOCK) != sizeof(ext) ||
        bytes_get_u16(ext + EXT_MAGIC) != 0xef53 || bytes_get_u32(ext + EXT_BLOCK_SHIFT) > 6)
        return convert_xfs_or_btrfs_size(fd);
    return (uint64_t)bytes_get_u32(ext + EXT_BLOCKS) << (10 + ext[EXT_BLOCK_SHIFT]);
}

// Checks that the partitions or the file system fit into the disk. For a raw file, that is the only
// way to detect truncation. Files in other formats are known to be complete by now, so they only
// get a note.
static int convert_check_content(const struct image_work *work, bool was_raw, uint64_t size,
                                 const struct conversion *c, struct error *err)
{
    auto_close int fd = regular_file_open(work->fd, "disk");
    const unsigned long long needed = convert_needed_size(fd);
    if (needed <= size)
        return 0;
    if (was_raw)
        return error_set(err, EINVAL,
                         "the file is truncated. Get a fresh copy. If the missing part was just "
                         "free space, you can pad the file instead with `truncate -s %llu`",
                         needed);
    image_report_note(c->report,
                      "the disk may be truncated: a partition or file system requires %llu bytes "
                      "(see --disk-size)",
                      needed);
    return 0;
}

static struct conversion *convert_begin(const struct convert_request *request)
{
    struct conversion *c = calloc(1, sizeof(*c));
    if (!c)
        return NULL;
    c->request = request;
    c->report = request->report;
    c->source = c->disk = -1;
    c->allowed = growth_start + GROWTH * request->packed_size;
    return c;
}

int convert_decompress(const struct image_work *work, int fd, const struct convert_request *request,
                       struct error *err)
{
    const struct unpacker *unpacker = convert_find_unpacker(image_format_of(fd));
    auto_free struct conversion *c = convert_begin(request);
    if (!c || !unpacker)
        return error_set_errno(err, c ? EINVAL : ENOMEM, "cannot unpack the image");
    c->source = fd;
    warn_of_missing_sandbox();
    int r = unpack(work, unpacker, request->limit, c, err);
    if (r)
        return r;
    int plain = regular_file_open(work->fd, "source");
    unlinkat(work->fd, "source", 0);
    return plain < 0 ? error_set_errno(err, -plain, "cannot unpack the image") : plain;
}

static int convert_file(const struct image_work *work, struct conversion *c, uint64_t *size,
                        struct error *err)
{
    const uint64_t limit = c->request->limit, packed_size = c->request->packed_size;
    enum image_format format = IMAGE_FORMAT_RAW;
    int r = convert_open_source(work, c, &format, err);
    if (r)
        return r;
    const bool was_raw = format == IMAGE_FORMAT_RAW;
    // Without holes, which could inflate the limit.
    const uint64_t data = file_range_count_data(c->source);
    if (!packed_size || data < packed_size)
        c->allowed = growth_start + GROWTH * data;
    if (!was_raw)
        warn_of_missing_sandbox();
    if (image_format_is_compressed(format))
        r = unpack_source(work, &format, limit, c, err);
    if (!r)
        r = format == IMAGE_FORMAT_RAW ? keep_raw(work, limit, c, size, err)
                                       : convert_in_box(work, format, limit, c, size, err);
    return r ? r : convert_check_content(work, was_raw, *size, c, err);
}

int convert_source(const struct image_work *work, const struct convert_request *request,
                   uint64_t *size, struct error *err)
{
    auto_free struct conversion *c = convert_begin(request);
    if (!c)
        return error_set(err, ENOMEM, "out of memory");
    if (request->extent_count)
        warn_of_missing_sandbox();
    int r = request->extent_count
                ? convert_in_box(work, IMAGE_FORMAT_VMDK, request->limit, c, size, err)
                : convert_file(work, c, size, err);
    cleanup_close(&c->source);
    return r;
}
