// The files of the web page. Compressed copies, such as page.js.gz, are sent to clients that accept
// them. All are read before the process enters its sandbox, where it can open no file.
#include <fcntl.h>
#include <fts.h>
#include <inttypes.h>
#include <limits.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/file_stamp.h"
#include "base/files/regular_file.h"
#include "cluster/api/web/web_internal.h"

static const char notice[] =
    "<!doctype html>\n"
    "<html lang=\"en\"><meta charset=\"utf-8\"><title>ferry</title>\n"
    "<p>This host is part of a ferry cluster, but the web UI isn't installed. Install ferry's "
    "Debian package, or run <code>make page</code> in a source checkout.</p>\n"
    "<p>The API is available and is documented in <a "
    "href=\"/openapi.json\">/openapi.json</a>.</p>\n"
    "</html>\n";

enum { FILE_LIMIT = 64 << 20 };

struct web_file {
    struct web_file *next;
    char *bytes;
    size_t length;
    uint64_t changed_ns;
    char name[]; // path relative to the page's directory
};

static void web_page_add(struct web_file **page, const FTSENT *entry, const char *name)
{
    auto_close int fd = regular_file_open(AT_FDCWD, entry->fts_path);
    struct web_file *file = fd < 0 ? NULL : malloc(sizeof(*file) + strlen(name) + 1);
    if (!file || bounded_read(fd, FILE_LIMIT, &file->bytes, &file->length)) {
        log_warning("cannot read web UI file '%s'", entry->fts_path);
        free(file);
        return;
    }
    strcpy(file->name, name);
    file->changed_ns = file_stamp_of(entry->fts_statp).mtime_ns;
    file->next = *page;
    *page = file;
}

static struct web_file *web_page_read(char *directory)
{
    struct web_file *page = NULL;
    FTS *tree =
        fts_open((char *[]){directory, NULL}, FTS_PHYSICAL | FTS_COMFOLLOW | FTS_NOCHDIR, NULL);
    if (!tree)
        return NULL;
    for (const FTSENT *entry; (entry = fts_read(tree));) {
        const char *path = entry->fts_path + strlen(directory);
        if (entry->fts_info == FTS_F && web_path_is_file(path))
            web_page_add(&page, entry, path + 1);
    }
    fts_close(tree);
    return page;
}

struct web_file *web_page_load(void)
{
    // A program in build/ has the page in build/page, and one in PREFIX/bin in
    // PREFIX/share/ferry/page.
    static const char *const directories[] = {"page", "../share/ferry/page"};
    char program[PATH_MAX], there[PATH_MAX + 32];
    ssize_t length = readlink("/proc/self/exe", program, sizeof(program) - 1);
    if (length <= 0)
        return NULL;
    program[length] = 0;
    *strrchr(program, '/') = 0;
    struct web_file *page = NULL;
    for (int i = 0; i < 2 && !page; i++) {
        snprintf(there, sizeof(there), "%s/%s", program, directories[i]);
        page = web_page_read(there);
    }
    return page;
}

static const char *type_of(const char *name)
{
    static const char *const types[][2] = {
        {".html", "text/html; charset=utf-8"},
        {".js", "text/javascript; charset=utf-8"},
        {".css", "text/css; charset=utf-8"},
        {".json", "application/json"},
        {".webmanifest", "application/manifest+json"},
        {".map", "application/json"},
        {".svg", "image/svg+xml"},
        {".png", "image/png"},
        {".ico", "image/x-icon"},
        {".woff2", "font/woff2"},
        {".txt", "text/plain; charset=utf-8"},
    };
    const char *ending = strrchr(name, '.');
    for (size_t i = 0; ending && i < sizeof(types) / sizeof(types[0]); i++)
        if (strcmp(ending, types[i][0]) == 0)
            return types[i][1];
    return "application/octet-stream";
}

static const struct web_file *web_page_find(const struct web_file *file, const char *name,
                                            const char *ending)
{
    const size_t length = strlen(name);
    while (file &&
           (strncmp(file->name, name, length) != 0 || strcmp(file->name + length, ending) != 0))
        file = file->next;
    return file;
}

static void send_file(struct web_request *request, const char *name, const struct web_file *file,
                      bool compressed)
{
    char tag[80];
    snprintf(tag, sizeof(tag), "\"%zx-%" PRIx64 "%s\"", file->length, file->changed_ns,
             compressed ? "-gz" : "");
    bool same = web_tag_is_listed(web_request_header(request, "If-None-Match"), tag);
    struct MHD_Response *response = MHD_create_response_from_buffer(
        same ? 0 : file->length, file->bytes, MHD_RESPMEM_PERSISTENT);
    if (response) {
        MHD_add_response_header(response, "Content-Type", type_of(name));
        MHD_add_response_header(response, "ETag", tag);
        MHD_add_response_header(response, "Vary", "Accept-Encoding");
        // The client asks each time whether its copy is current. So a page never mixes versions.
        MHD_add_response_header(response, "Cache-Control", "no-cache");
        if (compressed && !same)
            MHD_add_response_header(response, "Content-Encoding", "gzip");
    }
    web_answer(request, same ? MHD_HTTP_NOT_MODIFIED : MHD_HTTP_OK, response);
}

void web_answer_file(struct web_request *request)
{
    bool root = strcmp(request->path, "/") == 0;
    const char *name = root ? "index.html" : request->path + (request->path[0] == '/');
    if (strcmp(request->verb, "GET") != 0 && strcmp(request->verb, "HEAD") != 0) {
        web_answer_problem(request, MHD_HTTP_METHOD_NOT_ALLOWED, "invalid-request",
                           "'%s' only supports GET", request->path);
        return;
    }
    const struct web_file *page = request->web->page;
    const struct web_file *compressed =
        web_accepts_gzip(web_request_header(request, "Accept-Encoding"))
            ? web_page_find(page, name, ".gz")
            : NULL;
    const struct web_file *file = compressed ? compressed : web_page_find(page, name, "");
    if (file)
        send_file(request, name, file, compressed != NULL);
    else if (root)
        web_answer_text(request, MHD_HTTP_OK, "text/html; charset=utf-8", strdup(notice));
    else
        web_answer_problem(request, MHD_HTTP_NOT_FOUND, "not-found", "'%s' not found",
                           request->path);
}
