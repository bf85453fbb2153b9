// The files of the web page. Compressed copies, such as page.js.gz, are sent to clients that accept
// them.
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "api/web/web_internal.h"
#include "base/files/regular_file.h"

static const char notice[] =
    "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>ferry</title>\n"
    "<p>This is a host of a ferry cluster. Its web page isn't installed: ferry's Debian package "
    "has it, and <code>make page</code> builds it in a checkout.</p>\n"
    "<p>The API is here: <a href=\"/openapi.json\">/openapi.json</a> describes it.</p>\n</html>\n";

int web_page_open(void)
{
    // A program in build/ has the page in build/page, and one in PREFIX/bin in
    // PREFIX/share/ferry/page.
    static const char *const places[] = {"page", "../share/ferry/page"};
    char program[PATH_MAX], there[PATH_MAX + 32];
    ssize_t length = readlink("/proc/self/exe", program, sizeof(program) - 1);
    if (length <= 0)
        return -1;
    program[length] = 0;
    *strrchr(program, '/') = 0;
    int fd = -1;
    for (int i = 0; i < 2 && fd < 0; i++) {
        snprintf(there, sizeof(there), "%s/%s", program, places[i]);
        fd = open(there, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    }
    return fd;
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

// Opens the compressed copy if the client accepts it, or else the file itself.
static int files_open_file(const struct web_request *request, const char *name, bool *compressed)
{
    char other[PATH_MAX];
    int fd = -1;
    *compressed = web_accepts_gzip(web_request_header(request, "Accept-Encoding"));
    snprintf(other, sizeof(other), "%s.gz", name);
    if (*compressed)
        fd = regular_file_open(request->web->page, other);
    if (fd < 0) {
        *compressed = false;
        fd = regular_file_open(request->web->page, name);
    }
    return fd;
}

static void send_file(struct web_request *request, const char *name, int fd, bool compressed)
{
    struct stat there = {0};
    char tag[80];
    fstat(fd, &there);
    snprintf(tag, sizeof(tag), "\"%" PRIx64 "-%" PRIx64 "%s\"", (uint64_t)there.st_size,
             (uint64_t)there.st_mtim.tv_sec * 1000000000 + (uint64_t)there.st_mtim.tv_nsec,
             compressed ? "-gz" : "");
    bool same = web_tag_is_listed(web_request_header(request, "If-None-Match"), tag);
    struct MHD_Response *response =
        same ? MHD_create_response_from_buffer(0, NULL, MHD_RESPMEM_PERSISTENT)
             : MHD_create_response_from_fd64((uint64_t)there.st_size, fd);
    if (same || !response)
        close(fd);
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
    bool root = strcmp(request->path, "/") == 0, compressed;
    const char *name = root ? "index.html" : request->path + 1;
    if (strcmp(request->verb, "GET") != 0 && strcmp(request->verb, "HEAD") != 0) {
        web_answer_problem(request, MHD_HTTP_METHOD_NOT_ALLOWED, "invalid-request",
                           "'%s' is only for GET", request->path);
        return;
    }
    int fd = request->web->page >= 0 && (root || web_path_is_file(request->path))
                 ? files_open_file(request, name, &compressed)
                 : -1;
    if (fd >= 0)
        send_file(request, name, fd, compressed);
    else if (root)
        web_answer_text(request, MHD_HTTP_OK, "text/html; charset=utf-8", strdup(notice));
    else
        web_answer_problem(request, MHD_HTTP_NOT_FOUND, "not-found", "there is no '%s'",
                           request->path);
}
