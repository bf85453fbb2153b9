// qemu-img never sees the original descriptor, which can name any file. It gets copies of the
// extents, and a new descriptor.
#include "host/images/import/split_vmdk.h"

#include <fcntl.h>
#include <inttypes.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/files/regular_file.h"
#include "base/text/text_list.h"
#include "host/images/convert.h"
#include "host/images/sparse.h"
#include "host/images/work_files.h"

enum { EXTENTS_LIMIT = 1024, SECTOR = 512 };

struct split_vmdk {
    unsigned count;
    uint64_t size;
    char paths[EXTENTS_LIMIT][PATH_MAX]; // "" for an extent of zeros
    struct convert_extent extents[EXTENTS_LIMIT];
    char descriptor[EXTENTS_LIMIT * 80];
};

// Takes a line such as: RW 4192256 SPARSE "disk-s001.vmdk"
static int split_vmdk_add_extent(const struct import_files *files, const char *path,
                                 const char *line, struct split_vmdk *vmdk, struct error *err)
{
    char type[16] = "", name[1024] = "";
    uint64_t sectors = 0, offset = 0;
    sscanf(line, "%*s %15" SCNu64 " %15s \"%1023[^\"]\" %15" SCNu64, &sectors, type, name, &offset);
    const bool is_zero = strcasecmp(type, "ZERO") == 0, is_sparse = strcasecmp(type, "SPARSE") == 0;
    const bool is_flat = strcasecmp(type, "FLAT") == 0 || strcasecmp(type, "VMFS") == 0;
    if (!sectors || !(is_zero || ((is_sparse || is_flat) && *name)))
        return error_set(err, EINVAL, "invalid or unsupported VMDK extent '%.100s'", line);
    if (vmdk->count == EXTENTS_LIMIT)
        return error_set(err, E2BIG, "too many VMDK extents (maximum: %d)", EXTENTS_LIMIT);
    if (sectors > (files->limit - vmdk->size) / SECTOR)
        return error_set(err, EFBIG, "the disk exceeds the %llu MiB limit (--max-size)",
                         (unsigned long long)files->limit >> 20);
    const unsigned i = vmdk->count++;
    vmdk->size += sectors * SECTOR;
    vmdk->extents[i] = (struct convert_extent){.end = vmdk->size, .file_size = sectors * SECTOR};
    text_list_add(vmdk->descriptor, sizeof(vmdk->descriptor), "\n",
                  "RW %" PRIu64 " %s \"" CONVERT_EXTENT "\"", sectors,
                  is_sparse ? "SPARSE" : "FLAT", i);
    if (!is_sparse)
        text_list_add(vmdk->descriptor, sizeof(vmdk->descriptor), " ", "%" PRIu64, offset);
    return is_zero ? 0 : import_files_find(files, path, name, vmdk->paths[i], err);
}

static int split_vmdk_read(struct import_files *files, const char *path, struct split_vmdk *vmdk,
                           struct error *err)
{
    auto_free char *text = NULL;
    bool is_complete = false;
    int r = import_files_read(files, path, &text, NULL, err);
    strcpy(vmdk->descriptor, "# Disk DescriptorFile\nversion=1\nCID=fffffffe\nparentCID=ffffffff\n"
                             "createType=\"twoGbMaxExtentSparse\"");
    for (char *rest = text; rest && !r;) {
        const char *line = strsep(&rest, "\r\n");
        char word[32] = "";
        unsigned parent = UINT32_MAX;
        sscanf(line, " %31[^ \t=.] = %8x", word, &parent);
        is_complete |= strcmp(word, "ddb") == 0; // these entries follow the extents
        if (strcasecmp(word, "RW") == 0 || strcasecmp(word, "RDONLY") == 0 ||
            strcasecmp(word, "NOACCESS") == 0)
            r = split_vmdk_add_extent(files, path, line, vmdk, err);
        else if (strcasecmp(word, "parentFileNameHint") == 0 ||
                 (strcasecmp(word, "parentCID") == 0 && parent != UINT32_MAX))
            r = error_set(err, EINVAL, IMAGE_FORMAT_NEEDS_PARENT);
        else if (strcasecmp(word, "encryption") == 0)
            r = error_set(err, EINVAL, IMAGE_FORMAT_IS_ENCRYPTED);
        else if (*word && *word != '#' && !is_complete && !strchr(line, '='))
            r = error_set(err, EINVAL, "invalid line '%.100s' in the VMDK descriptor", line);
    }
    text_list_add(vmdk->descriptor, sizeof(vmdk->descriptor), "", "\n");
    return r || (vmdk->count && is_complete)
               ? r
               : error_set(err, EINVAL,
                           "the VMDK descriptor is truncated: extents or ddb entries are missing");
}

int split_vmdk_list_extents(struct import_files *files, const char *path, json_t *set,
                            struct error *err)
{
    auto_free struct split_vmdk *vmdk = calloc(1, sizeof(*vmdk));
    if (!vmdk)
        return error_set(err, ENOMEM, "out of memory");
    int r = split_vmdk_read(files, path, vmdk, err);
    for (unsigned i = 0; i < vmdk->count && !r; i++)
        json_object_set_new_nocheck(set, vmdk->paths[i], json_true());
    return r;
}

// Adds the bytes of the copy to *copied.
static int split_vmdk_copy_extent(struct import_files *files, struct split_vmdk *vmdk, unsigned i,
                                  int directory, uint64_t *copied, struct error *err)
{
    char name[32];
    snprintf(name, sizeof(name), CONVERT_EXTENT, i);
    auto_close int from = *vmdk->paths[i] ? import_files_open(files, vmdk->paths[i], err) : -1;
    if (*vmdk->paths[i] && from < 0)
        return from;
    auto_close int to = openat(directory, name, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    struct sparse_writer writer = {
        .fd = to, .limit = files->limit, .offset = from < 0 ? vmdk->extents[i].file_size : 0};
    int r;
    if (to < 0)
        r = -errno;
    else if (from < 0)
        r = sparse_end(&writer);
    else
        r = sparse_copy(from, &writer);
    if (r)
        return error_set_errno(err, -r, "cannot copy extent '%s'", vmdk->paths[i]);
    vmdk->extents[i].file_size = writer.offset;
    *copied += file_range_count_data(to);
    // Limit the total size, because a descriptor can name the same archive member many times.
    return files->packed_size ? convert_check_growth(files->packed_size, *copied, err) : 0;
}

static int split_vmdk_convert(struct import_files *files, struct split_vmdk *vmdk,
                              const struct image_work *work, struct error *err)
{
    uint64_t copied = 0, size = 0;
    int r = work_file_create(work->fd, "source", vmdk->descriptor, strlen(vmdk->descriptor), err);
    for (unsigned i = 0; i < vmdk->count && !r; i++)
        r = split_vmdk_copy_extent(files, vmdk, i, work->fd, &copied, err);
    const struct convert_request request = {.limit = files->limit,
                                            .packed_size =
                                                files->packed_size ? files->packed_size : copied,
                                            .report = files->report,
                                            .extents = vmdk->extents,
                                            .extent_count = vmdk->count};
    if (!r)
        r = convert_source(work, &request, &size, err);
    if (!r && size != vmdk->size)
        r = error_set(err, EINVAL, "the extent sizes don't match the VMDK descriptor");
    int fd = r ? r : regular_file_open(work->fd, "disk");
    return fd < 0 && !r ? error_set_errno(err, -fd, "cannot open the converted disk") : fd;
}

int split_vmdk_join(struct import_files *files, const char *path, struct error *err)
{
    struct image_work work;
    auto_free struct split_vmdk *vmdk = calloc(1, sizeof(*vmdk));
    if (!vmdk)
        return error_set(err, ENOMEM, "out of memory");
    int r = split_vmdk_read(files, path, vmdk, err);
    if (!r)
        r = import_files_get_consent(files, vmdk->paths, vmdk->count, err);
    if (!r)
        r = image_work_open_new(files->store, &work, err);
    if (r)
        return r;
    r = split_vmdk_convert(files, vmdk, &work, err);
    image_work_close(files->store, &work, true);
    return r;
}
