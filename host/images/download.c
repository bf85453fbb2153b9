#include "host/images/download.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_range.h"
#include "base/net/curl_library.h"
#include "base/process/memory_limit.h"
#include "base/text/hex.h"
#include "host/images/worker.h"

enum {
    TRIES = 4,         // attempts without progress; the delay doubles each time
    CONNECTIONS = 100, // most attempts in total, even with progress
    CONNECT_SECONDS = 30,
    SILENCE_SECONDS = 60, // a transfer without data for this long has failed
    REDIRECTIONS = 10,
};

// Shared with the helper.
struct download_transfer {
    struct image_worker worker;
    char url[4 * ADDRESS_SIZE];
    char login[4 * ADDRESS_SIZE];
    bool http;
    uint64_t limit;
    uint64_t offset;
    int write_error;   // a positive errno
    long proxy_status; // the proxy's answer to the request for a tunnel; 0: none
};

// ---- the process that downloads ----

// The helper can read the files that TLS and the resolver need, and write only to the downloaded
// file.
static int download_prepare(void *arguments, struct error *err)
{
    memory_limit_own(MEMORY_LIMIT_USUAL);
    return curl_library_enter_sandbox(err);
}

static size_t download_write_bytes(char *bytes, size_t one, size_t length, void *opaque)
{
    struct download_transfer *t = opaque;
    if (t->offset + length > t->limit) {
        t->write_error = EFBIG;
        return 0;
    }
    t->write_error = -file_range_write(HELPER_FIRST_FD, bytes, length, t->offset);
    if (t->write_error)
        return 0;
    t->offset += length;
    atomic_store(&t->worker.done, t->offset);
    return length;
}

static int on_progress(void *opaque, curl_off_t total, curl_off_t now, curl_off_t upload_total,
                       curl_off_t upload_now)
{
    struct download_transfer *t = opaque;
    if (total > 0)
        atomic_store(&t->worker.total, t->offset - (uint64_t)now + (uint64_t)total);
    return 0;
}

static void set_options(CURL *curl, struct download_transfer *t)
{
    const char *certificates = getenv("SSL_CERT_FILE");
    const char *protocols = t->http ? "https,http" : "https";
#define SET(option, value) curl_library.curl_easy_setopt(curl, CURLOPT_##option, value)
    SET(URL, t->url);
    if (*t->login) // libcurl sends it to no other server after a redirection
        SET(USERPWD, t->login);
    SET(PROTOCOLS_STR, protocols);
    SET(REDIR_PROTOCOLS_STR, protocols);
    SET(FOLLOWLOCATION, 1L);
    SET(MAXREDIRS, (long)REDIRECTIONS);
    SET(FAILONERROR, 1L);
    SET(NOSIGNAL, 1L);
    SET(CONNECTTIMEOUT, (long)CONNECT_SECONDS);
    SET(LOW_SPEED_LIMIT, 1L);
    SET(LOW_SPEED_TIME, (long)SILENCE_SECONDS);
    SET(USERAGENT, "ferry/" FERRY_VERSION);
    SET(RESUME_FROM_LARGE, (curl_off_t)t->offset);
    SET(WRITEFUNCTION, download_write_bytes);
    SET(WRITEDATA, t);
    SET(NOPROGRESS, 0L);
    SET(XFERINFOFUNCTION, on_progress);
    SET(XFERINFODATA, t);
    if (certificates && *certificates)
        SET(CAINFO, certificates);
#undef SET
}

static bool download_is_temporary(CURLcode code, long status)
{
    switch (code) {
    case CURLE_COULDNT_RESOLVE_HOST:
    case CURLE_COULDNT_CONNECT:
    case CURLE_PARTIAL_FILE:
    case CURLE_OPERATION_TIMEDOUT:
    case CURLE_GOT_NOTHING:
    case CURLE_SEND_ERROR:
    case CURLE_RECV_ERROR:
    case CURLE_SSL_CONNECT_ERROR:
    case CURLE_HTTP2:
    case CURLE_HTTP2_STREAM:
        return true;
    case CURLE_HTTP_RETURNED_ERROR:
        return status >= 500 || status == 408 || status == 429;
    default:
        return false;
    }
}

static const char *download_advise(CURLcode code, long status)
{
    switch (code) {
    case CURLE_COULDNT_RESOLVE_HOST:
    case CURLE_COULDNT_RESOLVE_PROXY:
    case CURLE_COULDNT_CONNECT:
        return ". Check the network connection. If you use a proxy, set https_proxy";
    case CURLE_PEER_FAILED_VERIFICATION:
        return ". Check the system clock. To use your own CA, set SSL_CERT_FILE";
    case CURLE_HTTP_RETURNED_ERROR:
        return status == 404 ? " (not found). The image has probably moved. Try upgrading ferry, "
                               "or set the new URL in a file under /etc/ferry/images.d"
                             : "";
    default:
        return "";
    }
}

static int download_explain(const struct download_transfer *t, CURLcode code, long status,
                            struct error *err)
{
    const char *url = t->url;
    if (t->write_error == EFBIG)
        return error_set(err, EFBIG, "'%s' exceeds the %llu MiB limit", url,
                         (unsigned long long)t->limit >> 20);
    if (t->write_error == ENOSPC || t->write_error == EDQUOT)
        return error_set(err, ENOSPC,
                         "cannot download '%s': out of disk space after %llu MiB. Run `ferry prune "
                         "images` to free up space, or use a different --image-dir",
                         url, (unsigned long long)t->offset >> 20);
    if (t->write_error)
        return error_set_errno(err, t->write_error, "cannot save '%s'", url);
    if (t->proxy_status >= 300)
        return error_set(err, EIO,
                         "cannot download '%s': the proxy returned HTTP %ld. Check https_proxy",
                         url, t->proxy_status);
    if (code == CURLE_HTTP_RETURNED_ERROR)
        return error_set(err, status == 404 || status == 410 ? ENOENT : EIO,
                         "cannot download '%s': the server returned HTTP %ld%s", url, status,
                         download_advise(code, status));
    if (code == CURLE_UNSUPPORTED_PROTOCOL)
        return error_set(err, EPROTONOSUPPORT, "cannot download '%s': only HTTPS is allowed", url);
    return error_set(err, EIO, "cannot download '%s': curl reported \"%s\"%s", url,
                     curl_library.curl_easy_strerror(code), download_advise(code, status));
}

// Returns 0, -EAGAIN if a retry makes sense, or another -errno.
static int try_once(struct download_transfer *t, struct error *err)
{
    long status = 0;
    CURL *curl = curl_library.curl_easy_init();
    if (!curl)
        return error_set(err, ENOMEM, "out of memory");
    set_options(curl, t);
    CURLcode code = curl_library.curl_easy_perform(curl);
    curl_library.curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &status);
    curl_library.curl_easy_getinfo(curl, CURLINFO_HTTP_CONNECTCODE, &t->proxy_status);
    curl_library.curl_easy_cleanup(curl);
    if (code == CURLE_OK)
        return 0;
    int r = download_explain(t, code, status, err);
    if (code == CURLE_RANGE_ERROR && t->offset) { // the server only sends whole files
        t->offset = 0;
        return ftruncate(HELPER_FIRST_FD, 0) != 0 ? -errno : -EAGAIN;
    }
    return !t->write_error && download_is_temporary(code, status) ? -EAGAIN : r;
}

static int download_transfer(void *arguments, struct error *err)
{
    struct download_transfer *t = arguments;
    int r = 0;
    for (int tries = 0, connections = 0; !r; connections++) {
        uint64_t before = t->offset;
        r = try_once(t, err);
        if (r != -EAGAIN)
            break;
        tries = t->offset != before ? 0 : tries + 1;
        if (tries == TRIES || connections == CONNECTIONS)
            break;
        clock_sleep_ns(tries ? NSEC_PER_SEC << (tries - 1) : 0);
        r = 0;
    }
    return r == -EAGAIN ? -err->code : r;
}

// Unix sockets lead to the host's name services, but also to ferryd and to the user's machines. So
// the helper may use Unix sockets only if it has a user ID of its own, and otherwise asks DNS
// servers itself.
HELPER_KIND(download_helper, .name = "ferry-download", .variables = CURL_LIBRARY_VARIABLES,
            .calls = CALLS_READ_FILES | CALLS_INTERNET, .calls_of_own_user = CALLS_SOCKETS,
            .prepare = download_prepare, .run = download_transfer);

// ---- the caller's process ----

int download_file(const struct download *download, int fd, struct image_report *report,
                  struct error *err)
{
    struct stat st;
    if (fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "cannot download '%s'", download->url);
    const uint64_t size = (uint64_t)st.st_size;
    struct download_transfer t = {.worker = {.done = size, .resumed = size},
                                  .http = download->http,
                                  .limit = download->limit,
                                  .offset = size};
    if (snprintf(t.url, sizeof(t.url), "%s", download->url) >= (int)sizeof(t.url))
        return error_set(err, ENAMETOOLONG, "URL '%.80s...' is too long", download->url);
    if (download->login)
        hex_unescape(download->login, strlen(download->login), t.login, sizeof(t.login));
    const struct helper_request request = {
        .kind = &download_helper, .arguments = &t, .size = sizeof(t), .fds = {fd}, .fd_count = 1};
    struct helper_child child;
    int r = helper_child_start(&request, &child, err);
    if (!r)
        r = image_worker_wait(&child, report, err);
    helper_child_close(&child);
    return r;
}

int download_text(const struct download *download, char **text, size_t *length,
                  struct image_report *report, struct error *err)
{
    struct stat st;
    auto_close int fd = memfd_create("download", MFD_CLOEXEC);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot download '%s'", download->url);
    int r = download_file(download, fd, report, err);
    if (!r && fstat(fd, &st) != 0)
        r = error_set_errno(err, errno, "cannot read '%s'", download->url);
    *text = r ? NULL : calloc(1, (size_t)st.st_size + 1);
    if (!r && (!*text || pread(fd, *text, (size_t)st.st_size, 0) != st.st_size)) {
        free(*text);
        *text = NULL;
        r = error_set(err, ENOMEM, "cannot read '%s': out of memory", download->url);
    }
    if (!r)
        *length = (size_t)st.st_size;
    return r;
}
