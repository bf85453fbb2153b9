// The helper can't open files. It sends the members to its parent, which stores them under numbers.
// So no name in an archive is ever used as a path.
#include "host/images/import/archive.h"

#include <archive.h>
#include <archive_entry.h>
#include <fcntl.h>
#include <locale.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/library.h"
#include "base/process/memory_limit.h"
#include "base/sandbox/helper_process.h"
#include "host/images/convert.h"
#include "host/images/sparse.h"

enum { INPUT = HELPER_FIRST_FD, OUTPUT, PIECE = 256 << 10, CPU_SECONDS = 2 * 3600 };
enum { REPORT_BYTES = 16 << 20 };

// `length` bytes follow: the name of the next member, or the member's data at `offset`.
struct archive_record {
    enum { RECORD_NAME, RECORD_DATA, RECORD_END } kind;
    uint32_t length;
    uint64_t offset; // of RECORD_END: the member's size
};

// ---- the helper ----

#define ARCHIVE_FUNCTIONS(X)                                                                       \
    X(entry_filetype)                                                                              \
    X(entry_hardlink)                                                                              \
    X(entry_pathname)                                                                              \
    X(entry_size)                                                                                  \
    X(error_string)                                                                                \
    X(read_data_block)                                                                             \
    X(read_new)                                                                                    \
    X(read_next_header)                                                                            \
    X(read_open_fd)                                                                                \
    X(read_support_format_7zip)                                                                    \
    X(read_support_format_tar)                                                                     \
    X(read_support_format_zip)

struct archive_library {
#define ARCHIVE_MEMBER(name) __typeof__(archive_##name) *name; // NOLINT(bugprone-macro-parentheses)
    ARCHIVE_FUNCTIONS(ARCHIVE_MEMBER)
#undef ARCHIVE_MEMBER
};

static int archive_prepare(void *arguments, struct error *err)
{
#define ARCHIVE_NAME(name) LIBRARY_NAME(archive_##name)
    int r = library_load(LIBRARY_ARCHIVE, ARCHIVE_FUNCTIONS(ARCHIVE_NAME), arguments, err);
    if (r)
        return r;
    setlocale(LC_CTYPE, "C.UTF-8"); // libarchive converts names to this character set
    memory_limit_own(MEMORY_LIMIT_USUAL);
    setrlimit(RLIMIT_CPU, &(struct rlimit){CPU_SECONDS, CPU_SECONDS});
    return helper_enter_sandbox(NULL, err);
}

static bool archive_send(int kind, uint64_t offset, const void *bytes, size_t length)
{
    const struct archive_record record = {kind, (uint32_t)length, offset};
    return file_stream_write(OUTPUT, &record, sizeof(record)) == 0 &&
           file_stream_write(OUTPUT, bytes, length) == 0;
}

static bool archive_send_member(const struct archive_library *lib, struct archive *archive,
                                struct archive_entry *entry)
{
    const char *name = lib->entry_pathname(entry);
    const void *bytes;
    size_t length;
    la_int64_t offset;
    int status = ARCHIVE_FATAL;
    bool sent = name && archive_send(RECORD_NAME, 0, name, strnlen(name, PATH_MAX - 1));
    // Accept only ARCHIVE_OK, because libarchive reports a wrong CRC as a mere warning.
    while (sent && (status = lib->read_data_block(archive, &bytes, &length, &offset)) == ARCHIVE_OK)
        for (size_t at = 0; at < length && sent; at += PIECE)
            sent = archive_send(RECORD_DATA, (uint64_t)offset + at, (const char *)bytes + at,
                                length - at < PIECE ? length - at : PIECE);
    return status == ARCHIVE_EOF &&
           archive_send(RECORD_END, (uint64_t)lib->entry_size(entry), "", 0);
}

static int archive_run(void *arguments, struct error *err)
{
    const struct archive_library *lib = arguments;
    struct archive *archive = lib->read_new();
    struct archive_entry *entry;
    if (!archive)
        return error_set(err, ENOMEM, "out of memory");
    lib->read_support_format_tar(archive);
    lib->read_support_format_zip(archive);
    lib->read_support_format_7zip(archive);
    int status = lib->read_open_fd(archive, INPUT, PIECE);
    while (status == ARCHIVE_OK) {
        status = lib->read_next_header(archive, &entry);
        if (status == ARCHIVE_WARN) // about metadata, such as a name's character set
            status = ARCHIVE_OK;
        if (status == ARCHIVE_OK && lib->entry_filetype(entry) == AE_IFREG &&
            !lib->entry_hardlink(entry) && !archive_send_member(lib, archive, entry))
            status = ARCHIVE_FATAL;
    }
    const char *why = lib->error_string(archive) ? lib->error_string(archive) : "corrupt data";
    return status == ARCHIVE_EOF
               ? 0
               : error_set(err, EINVAL, "the archive couldn't be extracted (%.*s)",
                           (int)strcspn(why, "\n"), why);
}

HELPER_KIND(archive_helper, .name = "ferry-archive", .prepare = archive_prepare,
            .run = archive_run);

// ---- the parent ----

struct archive_receiver {
    struct import_files *files;
    struct sparse_writer writer; // of the current member; `stored` counts all members
    uint64_t blocks;             // counts seeks: after each, even one byte can take a whole block
};

static int archive_begin_member(struct archive_receiver *receiver, const char *name,
                                struct error *err)
{
    char file[MEMBER_FILE_SIZE];
    int r = import_files_add_member(receiver->files, name, file, err);
    if (r)
        return r;
    cleanup_close(&receiver->writer.fd);
    receiver->writer.offset = 0;
    receiver->writer.fd =
        openat(receiver->files->directory, file, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    return receiver->writer.fd < 0 ? error_set_errno(err, errno, "cannot extract '%s'", name) : 0;
}

static int archive_store(struct archive_receiver *receiver, const struct archive_record *record,
                         const char *bytes, struct error *err)
{
    struct sparse_writer *writer = &receiver->writer;
    receiver->blocks += record->offset != writer->offset;
    // A ZIP archive need not state a member's size in advance.
    if (record->kind == RECORD_DATA || record->offset > writer->offset)
        writer->offset = record->offset;
    int r = sparse_write(writer, bytes, record->length);
    if (!r && record->kind == RECORD_END)
        r = sparse_end(writer);
    if (r == -EFBIG)
        return error_set(err, EFBIG,
                         "a file in the archive exceeds the %llu MiB limit (--max-size)",
                         (unsigned long long)writer->limit >> 20);
    return r ? error_set_errno(err, -r, "cannot extract the archive")
             : convert_check_growth(receiver->files->packed_size,
                                    writer->stored + receiver->blocks * 8192, err);
}

// If the stream ends early, the helper's result says why.
static int archive_receive(struct import_files *files, FILE *stream, int archive, struct error *err)
{
    struct archive_receiver receiver = {files, .writer = {.fd = -1, .limit = files->limit}};
    struct archive_record record;
    uint64_t unreported = 0;
    auto_free char *bytes = malloc(PIECE + 1);
    if (!bytes)
        return error_set(err, ENOMEM, "out of memory");
    int r = 0;
    while (!r && fread(&record, sizeof(record), 1, stream) == 1 && record.length <= PIECE &&
           fread(bytes, 1, record.length, stream) == record.length) {
        bytes[record.length] = 0;
        r = record.kind == RECORD_NAME ? archive_begin_member(&receiver, bytes, err)
                                       : archive_store(&receiver, &record, bytes, err);
        unreported += record.length;
        if (unreported < REPORT_BYTES)
            continue;
        unreported = 0;
        image_report_update(files->report, (uint64_t)lseek(archive, 0, SEEK_CUR),
                            files->report->progress.total);
    }
    cleanup_close(&receiver.writer.fd);
    return r;
}

int archive_unpack(struct import_files *files, int fd, struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
        return error_set_errno(err, errno, "cannot extract the archive");
    image_report_begin(files->report, IMAGE_STEP_UNPACK, files->source);
    image_report_update(files->report, 0, (uint64_t)lseek(fd, 0, SEEK_END));
    lseek(fd, 0, SEEK_SET);
    const struct helper_request request = {.kind = &archive_helper,
                                           .arguments = &(struct archive_library){0},
                                           .size = sizeof(struct archive_library),
                                           .fds = {fd, ends[1]},
                                           .fd_count = 2};
    struct helper_child child;
    int r = helper_child_start(&request, &child, err);
    close(ends[1]);
    FILE *stream = r ? NULL : fdopen(ends[0], "r");
    if (stream) {
        r = archive_receive(files, stream, fd, err);
        fclose(stream);
    } else {
        if (!r)
            r = error_set(err, ENOMEM, "out of memory");
        close(ends[0]);
    }
    if (!r)
        r = helper_child_wait(&child, err);
    helper_child_close(&child);
    return r;
}
