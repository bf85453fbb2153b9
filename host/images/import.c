// image_store_import(): disks in any supported format, and machines of other systems.
//
// Each disk of such a machine becomes an image. The first one has the machine's name, and what
// else the machine had belongs to that name: "cpus", "memory" in bytes, "nets", "uefi", and
// "disks", the digests of the further ones.
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/ids.h"
#include "base/log.h"
#include "base/sandbox/confined_program.h"
#include "devices/block/block_overlay.h"
#include "host/images/appliance.h"
#include "host/images/catalogue.h"
#include "host/images/convert.h"
#include "host/images/digest.h"
#include "host/images/image_format.h"
#include "host/images/sparse.h"
#include "host/images/store_internal.h"
#include "host/images/work_files.h"

#define TAR "/usr/bin/tar"
enum { TAR_CPU_SECONDS = 2 * 3600 };
static const uint64_t default_limit = UINT64_C(256) << 30, tar_memory = UINT64_C(1) << 30;

// Takes what the catalogue knows about a name, so that an import can stand in for a download.
// `name` becomes the catalogue's own: "debian:13" for "debian".
static int import_describe(char name[IMAGE_NAME_SIZE], struct image_record *record,
                           struct error *err)
{
    struct catalogue catalogue;
    struct published_image published;
    int r = catalogue_load(&catalogue, err);
    if (r)
        return r;
    if (*name && catalogue_find(&catalogue, name, &published, NULL) == 0) {
        snprintf(record->image.distribution, sizeof(record->image.distribution), "%s",
                 published.distribution);
        snprintf(record->image.user, sizeof(record->image.user), "%s", published.user);
        record->image.firmware = published.firmware;
        snprintf(name, IMAGE_NAME_SIZE, "%s", published.name);
    }
    catalogue_free(&catalogue);
    return 0;
}

// The digest is that of the original, and the converters get a copy. So a converter that the file
// has taken over can't change what is hashed, and the sandbox's user needs no right to the
// original. Both have the same bytes, unless the original changes before both are complete.
struct file_import {
    const struct image_store *store;
    struct image_work work;
    int fd;
    struct stat before;
    const char *name;
    uint64_t limit;
    struct image_report *report;
    struct image_record *record;
    struct image *image;
    struct error *err;
    struct digest_job *digest; // NULL: it has ended
    int known;                 // the result of import_look_up()
};

// Returns 0 if the store has the file's image already, 1 if not, or an error.
static int import_look_up(struct file_import *import, struct image_report *report)
{
    const struct stat *before = &import->before;
    struct digest_job *digest = import->digest;
    struct stat after;
    import->digest = NULL;
    int r = digest ? digest_wait(digest, import->record->image.digest, report, import->err) : 0;
    if (r)
        return r;
    if (fstat(import->fd, &after) != 0 || after.st_size != before->st_size ||
        memcmp(&after.st_mtim, &before->st_mtim, sizeof(after.st_mtim)) != 0)
        return error_set(import->err, EAGAIN,
                         "it has changed meanwhile: import it when nothing writes to it");
    r = image_store_adopt(import->store, import->record, import->name, import->image, import->err);
    return r == -ENOENT ? 1 : r;
}

static bool import_needs_no_disk(void *opaque)
{
    struct file_import *import = opaque;
    if (import->digest && digest_is_ready(import->digest))
        import->known = import_look_up(import, &(struct image_report){0});
    return import->known <= 0;
}

static int import_copy_in(const struct file_import *import, bool is_raw)
{
    auto_close int fd =
        openat(import->work.fd, "source", O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    struct sparse_writer writer = {.fd = fd, .limit = import->limit, .will_sync = is_raw};
    int r = fd < 0 ? -errno : sparse_copy(import->fd, &writer);
    if (r == -EFBIG)
        return error_set(import->err, EFBIG, "it is larger than the limit of %llu MiB",
                         (unsigned long long)import->limit >> 20);
    return r ? error_set_errno(import->err, -r, "copying it") : 0;
}

// Copies the file into the work directory, and starts its digest. If it must have a checksum, that
// is checked first, so no converter gets a wrong file.
static int import_take_in(struct file_import *import, bool is_raw)
{
    struct image_record *record = import->record;
    struct digest_request request = {.fd = import->fd};
    struct checksum checksum;
    if (fstat(import->fd, &import->before) != 0)
        return error_set_errno(import->err, errno, "reading it");
    if (record->checksum && checksum_parse(record->checksum, &checksum) == 0)
        request.checksum = &checksum;
    else
        request.of_data = is_raw && (uint64_t)import->before.st_size >= DIGEST_OF_DATA_SIZE;
    image_report_begin(import->report, IMAGE_STEP_VERIFY, record->source);
    int r = request.checksum
                ? digest_file(&request, record->image.digest, import->report, import->err)
                : digest_start(&request, &import->digest, import->err);
    if (!r)
        r = import_copy_in(import, is_raw);
    if (r && import->digest)
        digest_cancel(import->digest);
    return r;
}

// Converts the copy beside the digest. The conversion ends early, and its errors don't count, if
// the digest shows that the store has the image.
static int import_store(struct file_import *import, bool is_raw)
{
    const struct convert_cancel cancel = {import_needs_no_disk, import};
    struct image_record *record = import->record;
    struct error failure = {0};
    // `ferry run FILE` imports the same file again and again, which should write no second disk.
    bool waits = !import->digest || is_raw || image_store_has_source(import->store, record->source);
    import->known = waits ? import_look_up(import, import->report) : 1;
    if (import->known <= 0)
        return import->known;
    int r = convert_source(&import->work, import->limit, record->packed_size, import->report,
                           &cancel, &record->image.size, &failure);
    if (import->digest) {
        image_report_begin(import->report, IMAGE_STEP_VERIFY, record->source);
        import->known = import_look_up(import, import->report);
    }
    if (import->known <= 0)
        return import->known;
    return r ? error_set(import->err, -r, "%s", failure.message)
             : image_store_add(import->store, &import->work, record, import->name, import->image,
                               import->err);
}

static int import_open_file(const char *file, struct error *err)
{
    struct stat st;
    if (block_overlay_find_kind(file, NULL) == BLOCK_OVERLAY_NEEDED)
        return error_set(err, EINVAL,
                         "'%s' has only the changes to another image, its base: write the whole "
                         "disk to a file first (ferry disk export)",
                         file);
    int fd = open(file, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return error_set_errno(err, errno, "'%s'", file);
    if (fstat(fd, &st) == 0 && S_ISREG(st.st_mode))
        return fd;
    close(fd);
    return error_set(err, EINVAL, "'%s' is not a file", file);
}

int image_store_import_file(const struct image_store *store, int fd, const char *name,
                            uint64_t limit, struct image_report *report,
                            struct image_record *record, struct image *image, struct error *err)
{
    struct file_import import = {.store = store,
                                 .fd = fd,
                                 .name = name,
                                 .limit = limit,
                                 .report = report,
                                 .record = record,
                                 .image = image,
                                 .err = err};
    enum image_format format;
    struct uuid id;
    char key[IMAGE_WORK_KEY_SIZE] = "import-";
    int r = uuid_generate_random(&id);
    uuid_format(&id, key + strlen(key));
    r = r ? error_set_errno(err, -r, "no random numbers")
          : image_work_open(store, key, &import.work, NULL, NULL, err);
    if (r)
        return r;
    r = convert_find_format(fd, &format, err);
    if (!r)
        r = import_take_in(&import, format == IMAGE_FORMAT_RAW);
    if (!r)
        r = import_store(&import, format == IMAGE_FORMAT_RAW);
    image_work_close(store, &import.work, true);
    return r;
}

// ---- machines of other systems ----

// Where the files of a description are: in an archive, or beside it.
struct machine_import {
    const struct image_store *store;
    const char *file;
    int fd;
    bool is_archive;
    uint64_t limit;
    struct image_report *report;
    struct appliance appliance;
    char paths[APPLIANCE_DISKS_LIMIT][PATH_MAX]; // of disks outside an archive, without links
    uint64_t archive_size, unpacked; // bytes without holes; the second of all members so far
};

struct text {
    char *bytes;
    size_t length;
};

static int take_description(const void *bytes, size_t length, void *opaque)
{
    struct text *text = opaque;
    if (length > APPLIANCE_TEXT_LIMIT - text->length)
        return -EFBIG;
    memcpy(text->bytes + text->length, bytes, length);
    text->length += length;
    return 0;
}

struct member {
    const struct machine_import *import;
    struct sparse_writer writer;
    struct error growth;
};

// Each byte of a sparse member can take a whole block here.
static int import_take_member(const void *bytes, size_t length, void *opaque)
{
    struct member *member = opaque;
    const struct machine_import *import = member->import;
    int r = sparse_write(&member->writer, bytes, length);
    return r ? r
             : convert_check_growth(import->archive_size, import->unpacked + member->writer.stored,
                                    &member->growth);
}

// Reads a file of the archive.
static int read_member(const struct machine_import *import, const char *const *arguments,
                       int (*output)(const void *bytes, size_t length, void *opaque), void *opaque,
                       struct error *err)
{
    struct image_work work;
    int r = image_work_open(import->store, "archive", &work, NULL, NULL, err);
    if (r)
        return r;
    int box = work_box_open(&work, err);
    struct confined_program program = {.arguments = arguments,
                                       .directory = box,
                                       .input = import->fd,
                                       .memory = tar_memory,
                                       .cpu_seconds = TAR_CPU_SECONDS,
                                       .output = output,
                                       .opaque = opaque};
    lseek(import->fd, 0, SEEK_SET);
    r = box < 0 ? box : confined_program_run(&program, err);
    if (r > 0)
        r = error_set(err, EINVAL, "tar reports: %s", program.complaint);
    else if (r == -EFBIG)
        r = error_set(err, EFBIG, "a file in it is larger than the limit");
    if (box >= 0)
        work_box_close(&work, box);
    image_work_close(import->store, &work, true);
    return r;
}

static int import_read_description(struct machine_import *import, struct error *err)
{
    static const char *const arguments[] = {TAR,           "-xOf",  "-", "--occurrence=1",
                                            "--wildcards", "*.ovf", NULL};
    struct text text = {.bytes = malloc(APPLIANCE_TEXT_LIMIT)};
    int r = 0;
    if (!text.bytes)
        return error_set(err, ENOMEM, "out of memory");
    if (import->is_archive) {
        r = read_member(import, arguments, take_description, &text, err);
    } else {
        ssize_t n = pread(import->fd, text.bytes, APPLIANCE_TEXT_LIMIT, 0);
        text.length = n > 0 ? (size_t)n : 0;
    }
    if (!r)
        r = appliance_read(text.bytes, text.length, &import->appliance, err);
    free(text.bytes);
    return r;
}

// Only the real path counts: a link that came with the description may lead anywhere.
static bool import_is_allowed(const struct image_pull_options *options, const char *path)
{
    char here[PATH_MAX];
    const size_t length = getcwd(here, sizeof(here)) ? strlen(here) : 0;
    const char *relative = length && strncmp(path, here, length) == 0 && path[length] == '/'
                               ? path + length + 1
                               : path;
    for (const char *const *file = options ? options->allowed_files : NULL; file && *file; file++)
        if (strcmp(*file, path) == 0 ||
            strcmp(*file + (strncmp(*file, "./", 2) == 0 ? 2 : 0), relative) == 0)
            return true;
    return false;
}

static int import_find_disk(struct machine_import *import, unsigned index, struct error *err)
{
    const char *name = import->appliance.disks[index];
    char folder[PATH_MAX], path[PATH_MAX + APPLIANCE_PATH_SIZE];
    if (!realpath(import->file, folder))
        return error_set_errno(err, errno, "'%s'", import->file);
    strrchr(folder, '/')[1] = 0;
    snprintf(path, sizeof(path), "%s%s", *name == '/' ? "" : folder, name);
    return realpath(path, import->paths[index])
               ? 0
               : error_set_errno(err, errno, "its disk '%s'", path);
}

// A description may be a stranger's, whose guest would get the files that it names. No folder is
// safe: other machines' disks may be beside the description, or below it.
static int import_get_consent(struct machine_import *import, struct error *err)
{
    const struct image_pull_options *options = import->report->options;
    const char *others[APPLIANCE_DISKS_LIMIT];
    unsigned count = 0;
    for (unsigned i = 0; i < import->appliance.disk_count; i++) {
        if (import->appliance.empty_sizes[i])
            continue;
        int r = import_find_disk(import, i, err);
        if (r)
            return r;
        if (!import_is_allowed(options, import->paths[i]))
            others[count++] = import->paths[i];
    }
    if (!count || (options && options->ask && options->ask(others, count)))
        return 0;
    return error_set(err, EPERM,
                     "it names files of this host: if its guest may have them, give each path to "
                     "`ferry image import --allow-file`");
}

// The path has no links, unless somebody has made one since the user's consent.
static int import_open_allowed(const char *path, struct error *err)
{
    char link[32], opened[PATH_MAX] = "";
    int fd = import_open_file(path, err);
    snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
    if (fd < 0 || (readlink(link, opened, sizeof(opened) - 1) > 0 && strcmp(opened, path) == 0))
        return fd;
    close(fd);
    return error_set(err, EPERM, "its disk '%s' was replaced meanwhile", path);
}

static int import_open_disk(struct machine_import *import, unsigned index, struct error *err)
{
    const char *name = import->appliance.disks[index];
    const uint64_t empty_size = import->appliance.empty_sizes[index];
    if (!import->is_archive && !empty_size)
        return import_open_allowed(import->paths[index], err);
    const char *const arguments[] = {TAR, "-xOf", "-", "--occurrence=1", "--", name, NULL};
    int fd = openat(import->store->fd, ".", O_RDWR | O_TMPFILE | O_CLOEXEC, 0600);
    if (fd < 0)
        return error_set_errno(err, errno, "making a file in '%s'", import->store->path);
    struct member member = {.import = import, .writer = {.fd = fd, .limit = import->limit}};
    member.writer.offset = (empty_size + 511) / 512 * 512;
    int r = empty_size ? 0 : read_member(import, arguments, import_take_member, &member, err);
    if (member.growth.code)
        error_set(err, member.growth.code, "%s", member.growth.message);
    import->unpacked += member.writer.stored;
    if (!r && (r = sparse_end(&member.writer)))
        error_set_errno(err, -r, "making a file in '%s'", import->store->path);
    if (r)
        close(fd);
    return r ? r : fd;
}

static int import_disk(struct machine_import *import, unsigned index, const char *name,
                       struct image_record *record, struct image *image, struct error *err)
{
    const char *disk = import->appliance.disks[index];
    int fd = import_open_disk(import, index, err);
    if (fd < 0)
        return fd;
    record->packed_size = import->archive_size;
    int r = image_store_import_file(import->store, fd, name, import->limit, import->report, record,
                                    image, err);
    close(fd);
    return r ? error_prefix(err, "its disk '%s'", disk) : 0;
}

// The first disk comes last, because its hardware names the others.
static int import_machine(struct machine_import *import, const char *name,
                          struct image_record *record, struct image *image, struct error *err)
{
    const struct appliance *a = &import->appliance;
    json_t *others = json_array();
    int r = import_read_description(import, err);
    if (import->is_archive)
        import->archive_size = sparse_data_size(import->fd);
    else if (!r)
        r = import_get_consent(import, err);
    for (unsigned i = 1; i < a->disk_count && !r; i++) {
        struct image_record other = {.source = record->source, .image.added = record->image.added};
        if (a->empty_sizes[i] > import->limit) {
            log_warning(
                "'%s' also had an empty disk above the limit of %llu MiB: add one with --disk",
                import->file, (unsigned long long)import->limit >> 20);
            continue;
        }
        r = import_disk(import, i, "", &other, image, err);
        if (!r) {
            json_array_append_new(others, json_string(image->digest));
            image_release(image);
        }
    }
    record->machine =
        json_pack("{s:i, s:I, s:i, s:b, s:o}", "cpus", (int)a->cpus, "memory",
                  (json_int_t)a->memory, "nets", (int)a->nets, "uefi", a->uefi, "disks", others);
    if (!r)
        r = import_disk(import, 0, name, record, image, err);
    json_decref(record->machine);
    if (!r && *a->omitted)
        log_warning("'%s' also had what ferry doesn't have: %s", import->file, a->omitted);
    return r;
}

// ---- both ----

static bool is_description(int fd)
{
    char text[256];
    ssize_t n = pread(fd, text, sizeof(text) - 1, 0);
    text[n > 0 ? n : 0] = 0;
    const char *begin = text + (strncmp(text, "\xef\xbb\xbf", 3) == 0 ? 3 : 0);
    begin += strspn(begin, " \t\r\n");
    return strncmp(begin, "<?xml", 5) == 0 || strncmp(begin, "<domain", 7) == 0;
}

int image_store_import(const struct image_store *store, const char *file, const char *name,
                       const struct image_pull_options *options, struct image *image,
                       struct error *err)
{
    struct image_record record = {.source = file, .image.added = (uint64_t)time(NULL)};
    struct image_report report = {.options = options};
    uint64_t limit = options && options->size_limit ? options->size_limit : default_limit;
    char whole_name[IMAGE_NAME_SIZE] = "";
    image->lock = -1;
    if (name && *name && !image_name_is_valid(name))
        return error_set(err, EINVAL, "'%s' is not a name for an image (examples: mine, debian:12)",
                         name);
    snprintf(whole_name, sizeof(whole_name), "%s", name ? name : "");
    int r = import_describe(whole_name, &record, err);
    int fd = r ? r : import_open_file(file, err);
    if (fd < 0)
        return fd;
    json_auto_t *added = store->added ? json_incref(store->added) : json_array();
    struct image_store recording = *store;
    recording.added = added;
    struct machine_import import = {.store = &recording,
                                    .file = file,
                                    .fd = fd,
                                    .is_archive = image_format_is_appliance(fd),
                                    .limit = limit,
                                    .report = &report};
    r = import.is_archive || is_description(fd)
            ? import_machine(&import, whole_name, &record, image, err)
            : image_store_import_file(&recording, fd, whole_name, limit, &report, &record, image,
                                      err);
    close(fd);
    if (r)
        image_store_remove_added(&recording);
    return r ? error_prefix(err, "importing '%s'", file) : 0;
}
