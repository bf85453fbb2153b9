#include "host/images/digest.h"

#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/files/digest_input.h"
#include "base/text/hex.h"
#include "base/tls/gnutls_library.h"
#include "host/images/worker.h"

struct digest_job {
    struct helper_child child;
    const struct checksum *checksum;
};

// Shared with the helper.
struct digest_task {
    struct image_worker worker;
    bool of_data;
    enum checksum_kind kind; // computed besides SHA-256
    atomic_bool is_ready;
    gnutls_hash_hd_t hash256, other_hash; // only in the hashing process
    struct checksum sha256, other;
};

static void digest_finish(gnutls_hash_hd_t hash, size_t length, struct checksum *checksum)
{
    uint8_t bytes[64];
    gnutls_hash_deinit(hash, bytes);
    hex_format(bytes, length, checksum->digits);
}

static int digest_add(void *opaque, const void *bytes, size_t length)
{
    const struct digest_task *task = opaque;
    return gnutls_hash(task->hash256, bytes, length) != 0 ||
                   (task->other_hash && gnutls_hash(task->other_hash, bytes, length) != 0)
               ? -EIO
               : 0;
}

static int digest_prepare(void *arguments, struct error *err)
{
    return gnutls_library_load(err);
}

static int digest_compute(void *arguments, struct error *err)
{
    struct digest_task *task = arguments;
    struct image_worker *worker = &task->worker;
    const bool is_sha1 = task->kind == CHECKSUM_SHA1;
    const uint64_t size = atomic_load(&worker->total);
    if (!task->of_data && digest_input_imitates_disk(HELPER_FIRST_FD, size, DIGEST_OF_DATA_SIZE))
        return error_set(
            err, EINVAL,
            "the file isn't a disk image and may be malicious. Check where it came from");
    if (gnutls_hash_init(&task->hash256, GNUTLS_DIG_SHA256) != 0 ||
        (task->kind != CHECKSUM_SHA256 &&
         gnutls_hash_init(&task->other_hash, is_sha1 ? GNUTLS_DIG_SHA1 : GNUTLS_DIG_SHA512) != 0))
        return error_set(err, EIO, "cannot compute checksums with GnuTLS");
    int r = digest_input_read(&(struct digest_input){.fd = HELPER_FIRST_FD,
                                                     .size = size,
                                                     .of_data = task->of_data,
                                                     .add = digest_add,
                                                     .opaque = task,
                                                     .done = &worker->done});
    digest_finish(task->hash256, 32, &task->sha256);
    if (task->other_hash)
        digest_finish(task->other_hash, is_sha1 ? 20 : 64, &task->other);
    atomic_store(&task->is_ready, true);
    return r ? error_set_errno(err, -r, "cannot read the file") : 0;
}

HELPER_KIND(digest_helper, .name = "ferry-digest", .prepare = digest_prepare,
            .run = digest_compute);

int digest_start(const struct digest_request *request, struct digest_job **started,
                 struct error *err)
{
    struct stat st;
    struct digest_job *job = fstat(request->fd, &st) == 0 ? malloc(sizeof(*job)) : NULL;
    if (!job)
        return error_set_errno(err, errno, "cannot read the file");
    job->checksum = request->checksum;
    const struct digest_task task = {.worker.total = (uint64_t)st.st_size,
                                     .of_data = request->of_data,
                                     .kind = job->checksum ? job->checksum->kind : CHECKSUM_SHA256};
    const struct helper_request helper = {.kind = &digest_helper,
                                          .arguments = &task,
                                          .size = sizeof(task),
                                          .fds = {request->fd},
                                          .fd_count = 1};
    int r = helper_child_start(&helper, &job->child, err);
    if (r) {
        free(job);
        return r;
    }
    *started = job;
    return 0;
}

bool digest_is_ready(const struct digest_job *job)
{
    const struct digest_task *task = job->child.shared;
    return atomic_load(&task->is_ready);
}

void digest_cancel(struct digest_job *job)
{
    helper_child_close(&job->child);
    free(job);
}

int digest_wait(struct digest_job *job, char *digest, struct image_report *report,
                struct error *err)
{
    const struct checksum *checksum = job->checksum;
    const struct digest_task *task = job->child.shared;
    int r = image_worker_wait(&job->child, report, err);
    const char *found = task->kind != CHECKSUM_SHA256 ? task->other.digits : task->sha256.digits;
    if (!r && checksum && strcmp(found, checksum->digits) != 0)
        // Don't print the actual checksum: it would leak information about a file that the caller
        // may not read.
        r = error_set(err, EBADMSG,
                      "checksum mismatch (expected %.16s...). Either the download is corrupt or "
                      "the server's copy is outdated. Try again later",
                      checksum->digits);
    if (!r)
        memcpy(digest, task->sha256.digits, IMAGE_DIGEST_SIZE);
    digest_cancel(job);
    return r;
}

int digest_file(const struct digest_request *request, char *digest, struct image_report *report,
                struct error *err)
{
    struct digest_job *job = NULL;
    int r = digest_start(request, &job, err);
    return job ? digest_wait(job, digest, report, err) : r;
}
