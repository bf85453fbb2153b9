// image_store_import(): finds out what a file is, and opens archives and torrents.
#include <fcntl.h>
#include <fnmatch.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/files/path_links.h"
#include "base/text/text_list.h"
#include "host/images/catalogue.h"
#include "host/images/convert.h"
#include "host/images/digest.h"
#include "host/images/import/archive.h"
#include "host/images/import/import_machine.h"
#include "host/images/import/split_vmdk.h"
#include "host/images/import/torrent.h"

enum { NESTING_LIMIT = 3 }; // an OVA archive in a ZIP archive in a torrent
static const uint64_t default_limit = UINT64_C(256) << 30;

static int import_any(struct import_files *files, const char *path, unsigned depth,
                      struct import_target *target, struct error *err);

static int import_description(struct import_files *files, const char *path,
                              const struct import_target *target, struct error *err)
{
    auto_free struct appliance *a = malloc(sizeof(*a));
    int r =
        a ? import_files_read_manifest(files, path, err) : error_set(err, ENOMEM, "out of memory");
    if (!r)
        r = import_read_description(files, path, a, err);
    return r ? r : import_machine(files, path, a, target, err);
}

// ---- the members of archives and torrents ----

// The member with the highest rank is imported. A tie is an error.
enum member_rank { RANK_NONE, RANK_PACKED, RANK_DISK, RANK_DESCRIPTION };

static enum member_rank import_rank_member(const struct import_files *files, const char *path)
{
    struct boot_disk disk;
    enum image_format format = IMAGE_FORMAT_RAW;
    auto_close int fd = import_files_peek(files, path, NULL);
    if (fd < 0 || strncmp(basename(path), "._", 2) == 0) // macOS adds these
        return RANK_NONE;
    if (fnmatch("*.ovf", path, FNM_CASEFOLD) == 0)
        return RANK_DESCRIPTION;
    if (image_format_find_in_file(fd, &disk, &format, NULL) == -ENODATA ||
        format == IMAGE_FORMAT_KERNEL || format == IMAGE_FORMAT_XML ||
        format == IMAGE_FORMAT_TORRENT)
        return RANK_NONE;
    return image_format_is_compressed(format) || format == IMAGE_FORMAT_ARCHIVE ||
                   format == IMAGE_FORMAT_CDROM
               ? RANK_PACKED
               : RANK_DISK;
}

static int import_list_extents(struct import_files *files, json_t *extents, struct error *err)
{
    const char *path;
    json_t *file;
    json_object_foreach (files->members, path, file) {
        auto_close int fd = import_files_peek(files, path, NULL);
        int r = image_format_of(fd) == IMAGE_FORMAT_SPLIT_VMDK
                    ? split_vmdk_list_extents(files, path, extents, err)
                    : 0;
        if (r)
            return r;
    }
    return 0;
}

static int import_best_member(struct import_files *files, unsigned depth,
                              struct import_target *target, struct error *err)
{
    json_auto_t *extents = json_object();
    int r = import_list_extents(files, extents, err);
    if (r)
        return r;
    enum member_rank best = RANK_NONE;
    const char *path, *chosen = NULL, *rival = NULL;
    json_t *file;
    json_object_foreach (files->members, path, file) {
        enum member_rank rank =
            json_object_get(extents, path) ? RANK_NONE : import_rank_member(files, path);
        if (rank > best)
            rival = NULL;
        else if (rank == best)
            rival = path;
        chosen = rank > best ? path : chosen;
        best = rank > best ? rank : best;
    }
    if (!chosen)
        return error_set(err, EINVAL, "no disk image or OVF descriptor found");
    if (rival)
        return error_set(err, EINVAL,
                         "it contains more than one image ('%s' and '%s'). Extract the files, then "
                         "import the one you want",
                         chosen, rival);
    return best == RANK_DESCRIPTION ? import_description(files, chosen, target, err)
                                    : import_any(files, chosen, depth + 1, target, err);
}

static void import_report_unused(const struct import_files *files)
{
    enum { SHOWN = 10 };
    char list[1000] = "";
    unsigned count = 0;
    const char *path;
    json_t *file;
    json_object_foreach (files->members, path, file) {
        if (!json_object_get(files->used, path) && count++ < SHOWN)
            text_list_add(list, sizeof(list), ", ", "'%.80s'", path);
    }
    if (count > SHOWN)
        text_list_add(list, sizeof(list), " ", "and %u more", count - SHOWN);
    if (count)
        image_report_note(files->report, "not imported: file%s %s", count > 1 ? "s" : "", list);
}

static int import_members(struct import_files *files, unsigned depth, struct import_target *target,
                          struct error *err)
{
    static const char vagrant[] = "metadata.json";
    auto_free struct appliance *box = calloc(1, sizeof(*box));
    if (!box)
        return error_set(err, ENOMEM, "out of memory");
    int r = json_object_get(files->members, vagrant)
                ? import_read_description(files, vagrant, box, err)
                : 0;
    if (!r)
        r = box->disk_count ? import_machine(files, vagrant, box, target, err)
                            : import_best_member(files, depth, target, err);
    if (!r)
        import_report_unused(files);
    return r;
}

// Gives `inner` the settings of `outer`, and a directory for members in the work directory.
static int import_begin_members(const struct import_files *outer, const struct image_work *work,
                                struct import_files *inner, struct error *err)
{
    *inner = *outer;
    inner->members = json_object();
    inner->used = json_object();
    inner->checksums = NULL;
    inner->directory =
        mkdirat(work->fd, "members", 0700) != 0 && errno != EEXIST
            ? -1
            : openat(work->fd, "members", O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    return inner->directory < 0 ? error_set_errno(err, errno, "cannot create a directory in '%s'",
                                                  outer->store->path)
                                : 0;
}

// libarchive could decompress, too, but doesn't verify the CRC of gzip.
static int import_unpack(struct import_files *files, const struct image_work *work, int fd,
                         struct error *err)
{
    if (!files->packed_size)
        files->packed_size = file_range_count_data(fd);
    if (image_format_of(fd) == IMAGE_FORMAT_ARCHIVE)
        return archive_unpack(files, fd, err);
    const struct convert_request request = {
        .limit = files->limit, .packed_size = files->packed_size, .report = files->report};
    auto_close int plain = convert_decompress(work, fd, &request, err);
    return plain < 0 ? plain : archive_unpack(files, plain, err);
}

static int import_archive(const struct import_files *outer, int fd, unsigned depth,
                          struct import_target *target, struct error *err)
{
    struct import_files files;
    struct image_work work;
    int r = depth < NESTING_LIMIT ? image_work_open_new(outer->store, &work, err)
                                  : error_set(err, EINVAL, "the archives are nested too deeply");
    if (r)
        return r;
    r = import_begin_members(outer, &work, &files, err);
    if (!r)
        r = import_unpack(&files, &work, fd, err);
    if (!r)
        r = import_members(&files, depth, target, err);
    import_files_free(&files);
    image_work_close(outer->store, &work, true);
    return r;
}

static void import_report_waiting(void *opaque)
{
    const struct import_files *files = opaque;
    image_report_begin(files->report, IMAGE_STEP_WAIT, files->source);
}

static int import_download(const struct import_files *outer, const struct image_work *work, int fd,
                           struct import_target *target, struct error *err)
{
    struct import_files files;
    int r = import_begin_members(outer, work, &files, err);
    if (!r)
        r = torrent_download(&files, fd, err);
    if (!r)
        r = import_members(&files, 0, target, err);
    import_files_free(&files);
    return r;
}

static int import_torrent(struct import_files *outer, int fd, struct import_target *target,
                          struct error *err)
{
    char digest[IMAGE_DIGEST_SIZE] = "", key[IMAGE_WORK_KEY_SIZE];
    struct image_work work;
    int r = digest_file(&(struct digest_request){.fd = fd}, digest, &(struct image_report){0}, err);
    snprintf(key, sizeof(key), "torrent-%s", digest);
    if (!r)
        r = image_work_open(outer->store, key, &work, import_report_waiting, outer, err);
    if (r)
        return r;
    target->record.torrent = digest;
    target->record.has_any_content = true; // usually an installer
    r = image_store_adopt(outer->store, &target->record, target->name, target->image, err);
    if (r == -ENOENT)
        r = import_download(outer, &work, fd, target, err);
    if (!r) // keep the downloaded image, even if its machine fails to start
        json_array_clear(outer->store->added);
    target->record.torrent = NULL;
    image_work_close(outer->store, &work, r != -EAGAIN);
    return r;
}

// ---- all files ----

static int import_any(struct import_files *files, const char *path, unsigned depth,
                      struct import_target *target, struct error *err)
{
    auto_close int fd = import_files_open(files, path, err);
    if (fd < 0)
        return fd;
    const enum image_format format = image_format_of(fd);
    if (format == IMAGE_FORMAT_XML)
        return import_description(files, path, target, err);
    if (format == IMAGE_FORMAT_TORRENT && !depth)
        return import_torrent(files, fd, target, err);
    if (format == IMAGE_FORMAT_ARCHIVE || convert_is_compressed_archive(files->store, fd))
        return import_archive(files, fd, depth, target, err);
    return import_disk(files, path, false, target, err);
}

// Takes what the catalog knows about a name, so that an import can stand in for a download.
// `name` becomes the catalog's own: "debian:13" for "debian".
static int import_describe(char name[IMAGE_NAME_SIZE], struct image_record *record,
                           struct error *err)
{
    auto_catalogue struct catalogue catalogue = {0};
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
    return 0;
}

int image_store_import(const struct image_store *store, const char *file, const char *name,
                       const struct image_pull_options *options, struct image *image,
                       struct error *err)
{
    char whole_name[IMAGE_NAME_SIZE], path[PATH_MAX];
    struct import_target target = {
        whole_name, {.source = file, .image.added = (uint64_t)time(NULL)}, image};
    image->lock = -1;
    if (name && *name && !image_name_is_valid(name))
        return error_set(err, EINVAL,
                         "invalid image name '%s': expected lowercase letters, digits, '.', '_' or "
                         "'-', with an optional ':TAG'",
                         name);
    snprintf(whole_name, sizeof(whole_name), "%s", name ? name : "");
    target.record.image.origin =
        options && options->is_implicit ? IMAGE_ORIGIN_IMPLICIT : IMAGE_ORIGIN_IMPORT;
    const char *resolved = options ? options->resolved : NULL;
    if (resolved)
        snprintf(path, sizeof(path), "%s", resolved);
    else if (path_links_resolve(file, path, NULL, err) != 0)
        return -err->code;
    int r = resolved || access(path, F_OK) == 0
                ? import_describe(whole_name, &target.record, err)
                : error_set_errno(err, errno, "cannot import '%s'", file);
    if (r)
        return r;
    json_auto_t *added = store->added ? json_incref(store->added) : json_array();
    struct image_store recording = *store;
    recording.added = added;
    struct import_files files = {
        .store = &recording,
        .report = &(struct image_report){.options = options, .progress.what = file},
        .source = file,
        .limit = options && options->size_limit ? options->size_limit : default_limit,
        .directory = -1};
    r = options && options->machine ? import_machine(&files, path, options->machine, &target, err)
                                    : import_any(&files, path, 0, &target, err);
    import_files_free(&files);
    if (r)
        image_store_remove_added(&recording);
    return r ? error_prefix(err, "cannot import '%s'", file) : 0;
}
