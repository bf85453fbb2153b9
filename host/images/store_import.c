// image_store_import_file(): makes an image of one open file.
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/file_stamp.h"
#include "host/images/convert.h"
#include "host/images/digest.h"
#include "host/images/sparse.h"

// The digest is computed from the original file, and the converters get a copy. So a converter that
// the file has compromised can't change what is hashed, and the sandbox's user needs no access to
// the original. import_look_up() checks that the original hasn't changed meanwhile.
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
    struct digest_job *digest; // NULL once the job has finished
    int known;                 // the result of import_look_up()
};

static bool import_file_has_changed(const struct file_import *import)
{
    struct stat after;
    if (fstat(import->fd, &after) != 0)
        return true;
    const struct file_stamp then = file_stamp_of(&import->before), now = file_stamp_of(&after);
    return !file_stamp_equal(&then, &now);
}

// Returns 0 if the store has the file's image already, 1 if not, or an error.
static int import_look_up(struct file_import *import, struct image_report *report)
{
    struct digest_job *digest = import->digest;
    import->digest = NULL;
    int r = digest ? digest_wait(digest, import->record->image.digest, report, import->err) : 0;
    if (r)
        return r;
    if (import_file_has_changed(import))
        return error_set(
            import->err, EAGAIN,
            "the file changed during the import. Try again when nothing is writing to it");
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
        return error_set(import->err, EFBIG, "the file exceeds the %llu MiB limit (--max-size)",
                         (unsigned long long)import->limit >> 20);
    return r ? error_set_errno(import->err, -r, "cannot copy the file") : 0;
}

// Copies the file into the work directory, and starts its digest. If it must have a checksum, that
// is checked first, so no converter gets a wrong file.
static int import_take_in(struct file_import *import, bool is_raw)
{
    struct image_record *record = import->record;
    struct digest_request request = {.fd = import->fd};
    struct checksum checksum;
    if (fstat(import->fd, &import->before) != 0)
        return error_set_errno(import->err, errno, "cannot read the file");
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

// Converts the copy while the digest is computed. The conversion ends early, and its errors are
// ignored, if the digest shows that the store has the image.
static int import_store(struct file_import *import, bool is_raw)
{
    struct image_record *record = import->record;
    const struct convert_request request = {.limit = import->limit,
                                            .packed_size = record->packed_size,
                                            .has_any_content = record->has_any_content,
                                            .report = import->report,
                                            .is_needless = import_needs_no_disk,
                                            .opaque = import};
    struct error failure = {0};
    // Wait for the digest before converting if the store probably has the image. `ferry run FILE`
    // imports the same file repeatedly, and shouldn't convert it each time.
    bool waits = !import->digest || is_raw || image_store_has_source(import->store, record->source);
    import->known = waits ? import_look_up(import, import->report) : 1;
    if (import->known <= 0)
        return import->known;
    int r = convert_source(&import->work, &request, &record->image.size, &failure);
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
    int r = image_work_open_new(store, &import.work, err);
    if (r)
        return r;
    r = convert_find_format(fd, record->has_any_content, &format, err);
    if (!r)
        r = import_take_in(&import, format == IMAGE_FORMAT_RAW);
    if (!r)
        r = import_store(&import, format == IMAGE_FORMAT_RAW);
    image_work_close(store, &import.work, true);
    return r;
}
