// image_store_pull() and the functions for versions of images.
//
// A pull works in work/pull-NAME, which only one process uses at a time:
// 1. Read the published checksum and verify its signature.
// 2. If the store has an image with this checksum, only the name changes.
// 3. Continue the file "source", if "wanted" says that it belongs to this checksum.
// 4. Verify it, also by its own signature if it has one. Convert and store it (store_add.c).
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/text/hex.h"
#include "host/images/catalogue.h"
#include "host/images/convert.h"
#include "host/images/digest.h"
#include "host/images/download.h"
#include "host/images/store_internal.h"
#include "host/images/verify/checksum_file.h"
#include "host/images/verify/signature.h"
#include "host/images/work_files.h"

static const uint64_t default_limit = UINT64_C(256) << 30, checksums_limit = UINT64_C(4) << 20;

struct pull {
    const struct image_store *store;
    const struct published_image *published;
    const char *name; // the image's name in the store; "" for none
    struct image_work work;
    struct image_report report;
    char checksum[CHECKSUM_SIZE]; // "sha512:..."
    uint64_t limit;
    bool http;
};

static void report_waiting(void *opaque)
{
    struct pull *pull = opaque;
    image_report_begin(&pull->report, IMAGE_STEP_WAIT, pull->report.progress.what);
}

static struct download pull_describe_download(const struct pull *pull, const char *url,
                                              uint64_t limit)
{
    return (struct download){.url = url,
                             .login = catalogue_find_login(pull->published, url),
                             .http = pull->http,
                             .limit = limit};
}

// ---- checksums ----

// Writes the last part of a URL's path as a list of checksums has it. Returns `out`.
static const char *pull_name_file(const char *url, char out[NAME_MAX + 1])
{
    const char *end = url + strcspn(url, "?#"), *slash = memrchr(url, '/', (size_t)(end - url));
    const char *name = slash ? slash + 1 : url;
    return hex_unescape(name, (size_t)(end - name), out, NAME_MAX + 1);
}
#define FILE_NAME(url) pull_name_file(url, (char[NAME_MAX + 1]){0})

static int pull_read_text(struct pull *pull, const char *url, char **text, size_t *length,
                          struct error *err)
{
    struct download download = pull_describe_download(pull, url, checksums_limit);
    return download_text(&download, text, length, &pull->report, err);
}

// Verifies the signature of the checksums. It can be in a file of its own, or in *text.
static int check_signature(struct pull *pull, char **text, size_t *length, struct error *err)
{
    static const char inline_mark[] = "-----BEGIN PGP SIGNED MESSAGE-----";
    const struct published_image *published = pull->published;
    auto_free char *signature = NULL;
    size_t signature_length = 0;
    if (!published->is_signed)
        return 0;
    bool is_inline =
        !*published->signature || strncmp(*text, inline_mark, strlen(inline_mark)) == 0;
    int r = is_inline
                ? 0
                : pull_read_text(pull, published->signature, &signature, &signature_length, err);
    if (!r)
        r = signature_verify(&pull->work, published, text, length, signature, signature_length,
                             err);
    return r;
}

// Finds the published checksum of the current image.
static int find_checksum(struct pull *pull, struct error *err)
{
    const struct published_image *published = pull->published;
    struct checksum checksum;
    auto_free char *text = NULL;
    size_t length;
    if (*published->checksum) {
        snprintf(pull->checksum, sizeof(pull->checksum), "%s", published->checksum);
        return 0;
    }
    int r = pull_read_text(pull, published->checksums, &text, &length, err);
    if (!r)
        r = check_signature(pull, &text, &length, err);
    if (!r && checksum_file_find(text, length, FILE_NAME(published->url), &checksum) != 0)
        r = error_set(err, EBADMSG, "'%s' has no checksum for '%s'", published->checksums,
                      FILE_NAME(published->url));
    if (!r)
        snprintf(pull->checksum, sizeof(pull->checksum), "%s:%s",
                 checksum.kind == CHECKSUM_SHA512 ? "sha512" : "sha256", checksum.digits);
    return r;
}

// ---- the image ----

// Opens the file to download to. Keeps existing data if it belongs to the same checksum.
static int pull_open_source(struct pull *pull, struct error *err)
{
    char *wanted = NULL;
    size_t length;
    bool same = work_file_read(pull->work.fd, "wanted", CHECKSUM_SIZE, &wanted, &length) == 0 &&
                strcmp(wanted, pull->checksum) == 0;
    free(wanted);
    if (!same) {
        unlinkat(pull->work.fd, "source", 0);
        int r =
            work_file_create(pull->work.fd, "wanted", pull->checksum, strlen(pull->checksum), err);
        if (r)
            return r;
    }
    int fd = openat(pull->work.fd, "source", O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    return fd < 0 ? error_set_errno(err, errno, "cannot create a file in '%s'", pull->store->path)
                  : fd;
}

// Some publishers sign the image instead of its checksum. This gets such a signature, and checks
// that its key is known. *signature stays NULL for other images. The caller frees it.
static int pull_read_image_signature(struct pull *pull, char **signature, size_t *length,
                                     struct error *err)
{
    const struct published_image *published = pull->published;
    if (!*published->image_signature)
        return 0;
    int r = pull_read_text(pull, published->image_signature, signature, length, err);
    return r ? r : signature_verify_image(&pull->work, published, -1, *signature, *length, err);
}

static int download_and_verify(struct pull *pull, int fd, char *digest, struct error *err)
{
    const char *url = pull->published->url;
    struct download download = pull_describe_download(pull, url, pull->limit);
    struct checksum checksum;
    checksum_parse(pull->checksum, &checksum);
    auto_free char *signature = NULL;
    size_t length = 0;
    int r = pull_read_image_signature(pull, &signature, &length, err);
    if (r)
        return r;
    image_report_begin(&pull->report, IMAGE_STEP_DOWNLOAD, url);
    r = download_file(&download, fd, &pull->report, err);
    if (r)
        return r;
    image_report_begin(&pull->report, IMAGE_STEP_VERIFY, pull->published->name);
    r = digest_file(&(struct digest_request){.fd = fd, .checksum = &checksum}, digest,
                    &pull->report, err);
    if (!r && signature)
        return signature_verify_image(&pull->work, pull->published, fd, signature, length, err);
    return r ? error_prefix(err, "cannot verify '%s'", url) : 0;
}

// Fills in the fields of image.json that are known before the download.
static void describe_published(const struct pull *pull, struct image_record *record)
{
    const struct published_image *published = pull->published;
    *record = (struct image_record){.checksum = pull->checksum, .source = published->url};
    struct image *image = &record->image;
    struct checksum checksum;
    if (checksum_parse(pull->checksum, &checksum) == 0 && checksum.kind == CHECKSUM_SHA256)
        memcpy(image->digest, checksum.digits, sizeof(image->digest));
    memcpy(image->distribution, published->distribution, sizeof(image->distribution));
    snprintf(image->user, sizeof(image->user), "%s", published->user);
    image->firmware = published->firmware;
    image->origin = *published->url ? IMAGE_ORIGIN_DOWNLOAD : IMAGE_ORIGIN_UNKNOWN;
    image->added = (uint64_t)time(NULL);
}

static int store_disk(struct pull *pull, struct image_record *record, struct image *image,
                      struct error *err)
{
    const struct published_image *published = pull->published;
    const struct convert_request request = {.limit = pull->limit, .report = &pull->report};
    int r = convert_source(&pull->work, &request, &record->image.size, err);
    if (r)
        return error_prefix(err, "cannot convert '%s'", FILE_NAME(published->url));
    return image_store_add(pull->store, &pull->work, record, pull->name, image, err);
}

// Downloads, verifies and stores. `keep` is set to whether a later pull can continue the download.
static int pull_fetch(struct pull *pull, struct image_record *record, struct image *image,
                      bool *keep, struct error *err)
{
    char *digest = record->image.digest;
    struct stat st = {0};
    *keep = true;
    int r = convert_check_programs(FILE_NAME(pull->published->url), err);
    int fd = r ? r : pull_open_source(pull, err);
    if (fd < 0)
        return fd;
    bool resumed = fstat(fd, &st) == 0 && st.st_size > 0;
    r = download_and_verify(pull, fd, digest, err);
    // The data from an earlier attempt can be damaged, for example if the host has crashed.
    if (r == -EBADMSG && resumed && ftruncate(fd, 0) == 0) {
        err->code = 0;
        r = download_and_verify(pull, fd, digest, err);
    }
    close(fd);
    *keep = r && r != -EBADMSG && r != -ENOSPC && r != -EFBIG;
    return r ? r : store_disk(pull, record, image, err);
}

// Gets the current image. `keep` is set to whether the work directory is still needed.
static int pull_present(struct pull *pull, struct image *image, bool *keep, struct error *err)
{
    struct image_record record;
    *keep = true;
    int r = find_checksum(pull, err);
    if (r)
        return r;
    *keep = false;
    describe_published(pull, &record);
    r = image_store_adopt(pull->store, &record, pull->name, image, err);
    return r == -ENOENT ? pull_fetch(pull, &record, image, keep, err) : r;
}

// Whether the distribution has published another image since find_checksum() was called.
static bool has_changed(struct pull *pull)
{
    char before[CHECKSUM_SIZE];
    memcpy(before, pull->checksum, sizeof(before));
    return find_checksum(pull, NULL) == 0 && strcmp(before, pull->checksum) != 0;
}

static int pull_published(struct pull *pull, struct image *image, struct error *err)
{
    const char *name = pull->published->name;
    char key[IMAGE_WORK_KEY_SIZE];
    bool keep = false;
    snprintf(key, sizeof(key), "pull-%s", name);
    image_report_begin(&pull->report, IMAGE_STEP_LOOK_UP, name);
    int r = image_work_open(pull->store, key, &pull->work, report_waiting, pull, err);
    if (r)
        return r;
    image_work_keep_only_source(&pull->work);
    r = pull_present(pull, image, &keep, err);
    // The checksum didn't match because the distribution has published a new image meanwhile. Try
    // once more.
    if (r == -EBADMSG && has_changed(pull)) {
        err->code = 0;
        r = pull_present(pull, image, &keep, err);
    }
    image_work_close(pull->store, &pull->work, !keep);
    return r;
}

static struct pull new_pull(const struct image_store *store, const struct published_image *image,
                            const struct image_pull_options *options)
{
    return (struct pull){.store = store,
                         .published = image,
                         .name = image->name,
                         .report = {.options = options},
                         .limit =
                             options && options->size_limit ? options->size_limit : default_limit,
                         .http = image->http || (options && options->allow_http)};
}

// Nearly all processors in use have x86-64-v2, so only higher levels are worth a note.
static void pull_note_cpu(const struct pull *pull)
{
    if (pull->published->cpu_level > 2)
        image_report_note(&pull->report,
                          "%s requires x86-64-v%u support in both the host CPU and the CPU model "
                          "(see `ferry cpu-model`)",
                          pull->published->name, pull->published->cpu_level);
}

int image_store_pull(const struct image_store *store, const char *reference,
                     const struct image_pull_options *options, struct image *image,
                     struct error *err)
{
    auto_catalogue struct catalogue catalogue = {0};
    struct published_image published;
    image->lock = -1;
    int r = catalogue_load(&catalogue, err);
    if (r)
        return r;
    r = catalogue_find(&catalogue, reference, &published, err);
    if (r)
        return r;
    struct pull pull = new_pull(store, &published, options);
    pull_note_cpu(&pull);
    return pull_published(&pull, image, err);
}

// ---- a trial ----

// A file that ends within the limit is verified, because it is probably a server's error page.
static int pull_try_download(struct pull *pull, struct error *err)
{
    enum { BEGINNING_SIZE = 256 << 10 };
    const char *url = pull->published->url;
    const struct download download = pull_describe_download(pull, url, BEGINNING_SIZE);
    struct checksum checksum;
    struct image image;
    auto_close int fd = memfd_create("download", MFD_CLOEXEC);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot download '%s'", url);
    int r = download_file(&download, fd, &pull->report, err);
    if (r)
        return r == -EFBIG ? 0 : r;
    checksum_parse(pull->checksum, &checksum);
    r = digest_file(&(struct digest_request){.fd = fd, .checksum = &checksum}, image.digest,
                    &pull->report, err);
    return r ? error_prefix(err, "cannot verify '%s'", url) : 0;
}

static int pull_try(const struct image_store *store, const struct published_image *published,
                    struct error *err)
{
    struct pull pull = new_pull(store, published, NULL);
    auto_free char *signature = NULL;
    char key[IMAGE_WORK_KEY_SIZE];
    size_t length;
    snprintf(key, sizeof(key), "check-%s", published->name);
    int r = image_work_open(store, key, &pull.work, report_waiting, &pull, err);
    if (r)
        return r;
    r = find_checksum(&pull, err);
    if (!r)
        r = pull_read_image_signature(&pull, &signature, &length, err);
    if (!r)
        r = pull_try_download(&pull, err);
    image_work_close(store, &pull.work, true);
    return r;
}

int image_store_check_published(const struct image_store *store, const char *reference,
                                struct error *err)
{
    auto_catalogue struct catalogue catalogue = {0};
    struct published_image published;
    int r = catalogue_load(&catalogue, err);
    if (r)
        return r;
    r = catalogue_find(&catalogue, reference, &published, err);
    return r ? r : pull_try(store, &published, err);
}

// ---- versions ----

// Reads the checksum of the current version.
static int find_present(const struct image_store *store, const struct published_image *published,
                        const struct image_pull_options *options, struct image_version *version,
                        struct error *err)
{
    struct pull pull = new_pull(store, published, options);
    char key[IMAGE_WORK_KEY_SIZE];
    snprintf(version->url, sizeof(version->url), "%s", published->url);
    version->http = pull.http;
    version->firmware = published->firmware;
    snprintf(version->user, sizeof(version->user), "%s", published->user);
    snprintf(version->name, sizeof(version->name), "%s", published->name);
    pull_note_cpu(&pull);
    // A download of the image may be under way, and it uses "pull-NAME".
    snprintf(key, sizeof(key), "check-%s", published->name);
    image_report_begin(&pull.report, IMAGE_STEP_LOOK_UP, published->name);
    int r = image_work_open(store, key, &pull.work, report_waiting, &pull, err);
    if (r)
        return r;
    r = find_checksum(&pull, err);
    image_work_close(store, &pull.work, true);
    if (!r)
        memcpy(version->checksum, pull.checksum, sizeof(version->checksum));
    return r;
}

int image_store_find_version(const struct image_store *store, const char *reference,
                             const struct image_pull_options *options,
                             struct image_version *version, struct error *err)
{
    auto_catalogue struct catalogue catalogue = {0};
    struct published_image published;
    struct image image;
    *version = (struct image_version){0};
    int r = catalogue_load(&catalogue, err);
    if (r)
        return r;
    r = catalogue_find(&catalogue, reference, &published, err);
    if (!r)
        r = find_present(store, &published, options, version, err);
    if (!r || image_store_find(store, reference, &image, NULL) != 0)
        return r;
    image_release(&image);
    if (*image.machine && image_store_has_parts(store, image.name))
        return error_set(
            err, ENOTSUP,
            "a cluster image can only contain one disk, but '%s' also has other "
            "files (extra disks, a kernel or UEFI variables). Run it outside the cluster with "
            "`ferry run %s`, or use image %.12s (boot disk only)",
            image.name, image.name, image.digest);
    if (*image.machine)
        image_report_note(&(struct image_report){.options = options},
                          "clusters use only the disk from imported machine '%s'. Configure its "
                          "hardware with --cpus, --memory and --net",
                          reference);
    err->code = 0;
    snprintf(version->name, sizeof(version->name), "%s", *image.name ? image.name : reference);
    snprintf(version->checksum, sizeof(version->checksum), "sha256:%s", image.digest);
    snprintf(version->user, sizeof(version->user), "%s", image.user);
    version->firmware = image.firmware;
    return 0;
}

// A machine's record may name a large raw disk by the checksum of all its bytes. But an import of
// the same file skips the zeros, and so gives it another digest. This imports that image again with
// the record's checksum, as a second image.
static int pull_import_again(struct pull *pull, struct image_record *record, struct image *image)
{
    struct image present;
    int r = image_store_find(pull->store, pull->published->name, &present, NULL);
    if (r)
        return r;
    int fd = present.size < DIGEST_OF_DATA_SIZE ? -1 : open(present.path, O_RDONLY | O_CLOEXEC);
    r = fd < 0 ? -ENOENT
               : image_store_import_file(pull->store, fd, "", pull->limit, &pull->report, record,
                                         image, NULL);
    cleanup_close(&fd);
    image_release(&present);
    return r;
}

static int pull_version(const struct image_store *store, const struct image_version *version,
                        const struct published_image *published,
                        const struct image_pull_options *options, struct image *image,
                        struct error *err)
{
    struct pull pull = new_pull(store, published, options);
    struct image_record record;
    pull.name = "";
    if (*version->url)
        return pull_published(&pull, image, err);
    memcpy(pull.checksum, version->checksum, sizeof(pull.checksum));
    describe_published(&pull, &record);
    int r = image_store_adopt(store, &record, "", image, err);
    if (r == -ENOENT && pull_import_again(&pull, &record, image) == 0)
        return 0;
    return r == -ENOENT ? error_set(err, ENOENT,
                                    "image '%s' (%.19s...) isn't on this host and has no download "
                                    "URL. Import the same file here with `ferry image import`",
                                    version->name, version->checksum)
                        : r;
}

// A version has only the checksum, which isn't signed if the publisher signs the image itself. So
// the host that downloads the image takes the signature and the keys from its own catalog.
static void pull_add_image_signature(const struct catalogue *catalogue,
                                     struct published_image *published)
{
    struct published_image entry;
    if (catalogue_find(catalogue, published->name, &entry, NULL) != 0 ||
        strcmp(FILE_NAME(entry.url), FILE_NAME(published->url)) != 0)
        return;
    memcpy(published->image_signature, entry.image_signature, sizeof(entry.image_signature));
    memcpy(published->keys, entry.keys, sizeof(entry.keys));
    published->key_help = entry.key_help;
}

int image_store_pull_version(const struct image_store *store, const struct image_version *version,
                             const struct image_pull_options *options, struct image *image,
                             struct error *err)
{
    struct published_image published = {.name = version->name,
                                        .user = version->user,
                                        .http = version->http,
                                        .firmware = version->firmware};
    auto_catalogue struct catalogue catalogue = {0};
    struct checksum checksum;
    image->lock = -1;
    if (!image_name_is_valid(version->name) || checksum_parse(version->checksum, &checksum) != 0)
        return error_set(err, EINVAL, "image '%s' has an invalid name or checksum", version->name);
    int r = catalogue_load(&catalogue, err);
    if (r)
        return r;
    if (catalogue_find_mirror(&catalogue, version->url, published.url) != 0)
        r = error_set(err, ENAMETOOLONG, "the URL for image '%s' is too long", version->name);
    published.logins = catalogue.logins;
    pull_add_image_signature(&catalogue, &published);
    memcpy(published.checksum, version->checksum, sizeof(published.checksum));
    if (*version->url)
        snprintf(published.distribution, sizeof(published.distribution), "%.*s",
                 (int)strcspn(version->name, ":"), version->name);
    return r ? r : pull_version(store, version, &published, options, image, err);
}
