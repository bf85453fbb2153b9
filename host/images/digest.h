// Computes the checksums of a file, in a separate process.
//
// An image's digest is the SHA-256 of the file that it was made from. Large raw disks are an
// exception: they are mostly zeros, and to hash these would take longer than all other work. Their
// digest is the SHA-256 of their data (base/files/digest_input.h). A file whose bytes equal the
// hash input of such a disk is refused, so the two kinds of digests never collide. A prefix in the
// hash input couldn't achieve that, because a file can have any prefix.
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "host/images/image_store.h"
#include "host/images/report.h"
#include "host/images/verify/checksum_file.h"

#define DIGEST_OF_DATA_SIZE (UINT64_C(4) << 30) // applies to raw disks of at least this size

struct digest_request {
    int fd;
    bool of_data;                    // skips zeros
    const struct checksum *checksum; // the expected checksum, or NULL
};

struct digest_job;

// Starts reading the whole file. Returns 0, or -errno with a message. On success, the caller must
// end the job by digest_wait() or digest_cancel().
int digest_start(const struct digest_request *request, struct digest_job **job, struct error *err);
// Whether the whole file was read, so that digest_wait() is quick.
bool digest_is_ready(const struct digest_job *job);
// `digest` receives the SHA-256 and has IMAGE_DIGEST_SIZE bytes. Returns 0, -EBADMSG if the file
// has another checksum, or another -errno. Errors have a message.
int digest_wait(struct digest_job *job, char *digest, struct image_report *report,
                struct error *err);
void digest_cancel(struct digest_job *job);
// Calls digest_start() and digest_wait().
int digest_file(const struct digest_request *request, char *digest, struct image_report *report,
                struct error *err);
