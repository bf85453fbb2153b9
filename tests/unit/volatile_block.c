#include "tests/unit/volatile_block.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

static struct volatile_block *from_backend(struct block_backend *backend)
{
    return (struct volatile_block *)backend; // its first member
}

uint64_t volatile_block_random(struct volatile_block *v, uint64_t below)
{
    v->random = v->random * 6364136223846793005u + 1442695040888963407u;
    return (v->random >> 33) % below;
}

static void keep_write(struct volatile_file *file, const struct block_request *r)
{
    assert(file->write_count < VOLATILE_WRITES);
    struct volatile_write *write = &file->writes[file->write_count++];
    *write = (struct volatile_write){r->offset, r->length, calloc(1, r->length)};
    size_t at = 0;
    for (unsigned i = 0; r->operation == BLOCK_WRITE && i < r->iov_count; i++) {
        memcpy(write->bytes + at, r->iov[i].iov_base, r->iov[i].iov_len);
        at += r->iov[i].iov_len;
    }
    memcpy(file->seen + r->offset, write->bytes, r->length);
}

static void forget_writes(struct volatile_file *file)
{
    while (file->write_count > 0)
        free(file->writes[--file->write_count].bytes);
}

static void carry_out(struct volatile_file *file, const struct block_request *r)
{
    size_t at = r->offset;
    assert(r->offset + r->length <= file->size);
    if (r->operation == BLOCK_FLUSH) {
        memcpy(file->durable, file->seen, file->size);
        forget_writes(file);
    } else if (r->operation == BLOCK_READ) {
        for (unsigned i = 0; i < r->iov_count; at += r->iov[i++].iov_len)
            memcpy(r->iov[i].iov_base, file->seen + at, r->iov[i].iov_len);
    } else {
        keep_write(file, r);
    }
}

static void complete(struct volatile_block *v, struct block_request *r)
{
    r->result = 0;
    if (v->failure && r->file_role == v->fail_role && r->operation == v->fail_operation) {
        r->result = v->failure;
        v->failure = 0;
    } else {
        carry_out(&v->files[r->file_role], r);
    }
    v->backend.completed(v->backend.opaque, r);
}

bool volatile_block_step(struct volatile_block *v)
{
    if (v->held_count == 0)
        return false;
    unsigned i = (unsigned)volatile_block_random(v, v->held_count);
    struct block_request *r = v->held[i];
    v->held[i] = v->held[--v->held_count];
    complete(v, r);
    return true;
}

// Any bytes of the unflushed writes may have arrived. Usually whole sectors do.
static void keep_some(struct volatile_block *v, struct volatile_file *file, uint64_t unit)
{
    unsigned choice = (unsigned)volatile_block_random(v, 4); // nothing, everything, or some
    for (unsigned n = 0; n < file->write_count; n++) {
        const struct volatile_write *write = &file->writes[n];
        for (size_t at = 0; at < write->length; at += unit) {
            size_t bytes = write->length - at < unit ? write->length - at : unit;
            if (choice == 1 || (choice > 1 && volatile_block_random(v, 2)))
                memcpy(file->durable + write->offset + at, write->bytes + at, bytes);
        }
    }
    forget_writes(file);
    memcpy(file->seen, file->durable, file->size);
}

void volatile_block_lose_power(struct volatile_block *v)
{
    // A write that has not completed may have reached the disk, too.
    for (unsigned i = 0; i < v->held_count; i++) {
        struct block_request *r = v->held[i];
        if (r->operation != BLOCK_READ && r->operation != BLOCK_FLUSH &&
            volatile_block_random(v, 2))
            keep_write(&v->files[r->file_role], r);
    }
    v->held_count = 0;
    v->failure = 0;
    keep_some(v, &v->files[BLOCK_IN_IMAGE], 512);
    keep_some(v, &v->files[BLOCK_IN_MAP], 1);
}

// ---- the backend ----

static int attach(struct block_backend *backend, struct io_thread *thread)
{
    return 0;
}

static void nothing(struct block_backend *backend)
{
}

static void submit(struct block_backend *backend, struct block_request *r)
{
    struct volatile_block *v = from_backend(backend);
    v->operations[r->file_role][r->operation]++;
    if (v->at_once) {
        complete(v, r);
        return;
    }
    assert(v->held_count < VOLATILE_HELD);
    v->held[v->held_count++] = r;
}

static void drain(struct block_backend *backend)
{
    while (volatile_block_step(from_backend(backend)))
        ;
}

static int refresh(struct block_backend *backend)
{
    return 0;
}

static const struct block_backend_ops volatile_ops = {
    .attach = attach,
    .detach = nothing,
    .submit = submit,
    .kick = nothing,
    .drain = drain,
    .refresh = refresh,
    .destroy = nothing,
};

void volatile_block_init(struct volatile_block *v, const size_t sizes[BLOCK_FILE_ROLES],
                         uint64_t seed)
{
    memset(v, 0, sizeof(*v));
    v->backend = (struct block_backend){.ops = &volatile_ops,
                                        .size = sizes[BLOCK_IN_IMAGE],
                                        .logical_block_size = 512,
                                        .physical_block_size = 512,
                                        .can_discard = true,
                                        .can_write_zeroes = true};
    v->random = seed * 2654435761u + 1;
    for (unsigned i = 0; i < BLOCK_FILE_ROLES; i++) {
        v->files[i].size = sizes[i];
        v->files[i].seen = calloc(1, sizes[i]);
        v->files[i].durable = calloc(1, sizes[i]);
    }
}

void volatile_block_free(struct volatile_block *v)
{
    for (unsigned i = 0; i < BLOCK_FILE_ROLES; i++) {
        forget_writes(&v->files[i]);
        free(v->files[i].seen);
        free(v->files[i].durable);
    }
}
