#include "host/images/digest.h"

#include <signal.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/files/digest_input.h"
#include "base/process/run_program.h"
#include "base/text/hex.h"
#include "base/tls/gnutls_library.h"
#include "host/images/worker.h"

// In shared memory (host/images/worker.h).
struct digest_job {
    struct image_worker worker;
    pid_t child;
    int fd;
    bool of_data, wants_sha512;
    const struct checksum *checksum;
    atomic_bool is_ready;
    gnutls_hash_hd_t hash256, hash512; // only in the process that computes
    struct checksum sha256, sha512;
};

static void digest_finish(gnutls_hash_hd_t hash, size_t length, struct checksum *checksum)
{
    uint8_t bytes[64];
    gnutls_hash_deinit(hash, bytes);
    hex_format(bytes, length, checksum->digits);
}

static int digest_add(void *opaque, const void *bytes, size_t length)
{
    const struct digest_job *job = opaque;
    return gnutls_hash(job->hash256, bytes, length) != 0 ||
                   (job->hash512 && gnutls_hash(job->hash512, bytes, length) != 0)
               ? -EIO
               : 0;
}

static int compute(struct image_worker *worker)
{
    struct digest_job *job = (struct digest_job *)worker;
    int r = gnutls_library_load(&worker->error);
    if (r)
        return r;
    if (gnutls_hash_init(&job->hash256, GNUTLS_DIG_SHA256) != 0 ||
        (job->wants_sha512 && gnutls_hash_init(&job->hash512, GNUTLS_DIG_SHA512) != 0))
        return error_set(&worker->error, EIO, "GnuTLS can't compute checksums");
    r = digest_input_read(&(struct digest_input){.fd = job->fd,
                                                 .size = atomic_load(&worker->total),
                                                 .of_data = job->of_data,
                                                 .add = digest_add,
                                                 .opaque = job,
                                                 .done = &worker->done});
    digest_finish(job->hash256, 32, &job->sha256);
    if (job->hash512)
        digest_finish(job->hash512, 64, &job->sha512);
    atomic_store(&job->is_ready, true);
    return r ? error_set_errno(&job->worker.error, -r, "reading the file") : 0;
}

int digest_start(const struct digest_request *request, struct digest_job **started,
                 struct error *err)
{
    struct stat st;
    struct digest_job *job =
        fstat(request->fd, &st) == 0 ? image_worker_allocate(sizeof(*job)) : NULL;
    if (!job)
        return error_set_errno(err, errno, "reading the file");
    job->fd = request->fd;
    job->of_data = request->of_data;
    job->checksum = request->checksum;
    job->wants_sha512 = job->checksum && job->checksum->kind == CHECKSUM_SHA512;
    atomic_store(&job->worker.total, (uint64_t)st.st_size);
    pid_t child = image_worker_start(&job->worker, compute, err);
    if (child < 0) {
        munmap(job, sizeof(*job));
        return child;
    }
    job->child = child;
    *started = job;
    return 0;
}

bool digest_is_ready(const struct digest_job *job)
{
    return atomic_load(&job->is_ready);
}

void digest_cancel(struct digest_job *job)
{
    int status;
    kill(job->child, SIGKILL);
    program_wait(job->child, &status);
    munmap(job, sizeof(*job));
}

int digest_wait(struct digest_job *job, char *digest, struct image_report *report,
                struct error *err)
{
    const struct checksum *checksum = job->checksum;
    int r = image_worker_wait(&job->worker, job->child, report, err);
    const char *found = job->wants_sha512 ? job->sha512.digits : job->sha256.digits;
    if (!r && checksum && strcmp(found, checksum->digits) != 0)
        // The checksum that was found would tell about a file that the caller may not read.
        r = error_set(err, EBADMSG,
                      "its checksum isn't %.16s...: it was damaged on the way, or the server has "
                      "an old file: try again later",
                      checksum->digits);
    if (!r)
        memcpy(digest, job->sha256.digits, IMAGE_DIGEST_SIZE);
    munmap(job, sizeof(*job));
    return r;
}

int digest_file(const struct digest_request *request, char *digest, struct image_report *report,
                struct error *err)
{
    struct digest_job *job = NULL;
    int r = digest_start(request, &job, err);
    return job ? digest_wait(job, digest, report, err) : r;
}
