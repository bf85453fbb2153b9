#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/files/file_range.h"
#include "base/files/free_space.h"
#include "base/net/tcp.h"
#include "migrate/acceptor.h"
#include "migrate/target_internal.h"

#define FRAME_LIMIT (60 * NSEC_PER_SEC) // for one whole frame before READY
enum { PARTIAL_SECTOR = 4095 };         // bytes by which a file can exceed the size of its disk

static int make_images(struct migration_target *t, struct error *err)
{
    int rc = t->params.discard_images ? 0 : migrate_images_check(&t->description, err);
    if (rc < 0)
        return rc;
    for (unsigned i = 0; i < 2; i++) {
        if (t->description.image_size[i] == 0 || t->params.discard_images)
            continue;
        t->image_fds[i] = memfd_create(i == 0 ? "kernel" : "initrd", MFD_CLOEXEC);
        if (t->image_fds[i] < 0 ||
            ftruncate(t->image_fds[i], (off_t)t->description.image_size[i]) < 0)
            return error_set_errno(err, errno, "cannot allocate memory for the boot images");
    }
    return 0;
}

// Receives one piece of a file, writes it to `fd` unless that is -1, and advances *done. Only a
// disk's file may skip holes, and it ends with an empty piece. Returns the piece's length or
// -errno.
static int take_image(struct migration_target *t, struct byte_writer *frame, unsigned which, int fd,
                      uint64_t *done, struct error *err)
{
    uint32_t type;
    channel_set_deadline(&t->control, FRAME_LIMIT);
    int rc = channel_receive_frame(&t->control, MIGRATE_IMAGE_CHUNK + 9, &type, frame);
    channel_set_deadline(&t->control, 0);
    if (rc < 0)
        return target_source_error(rc, err);
    if (type != MIGRATE_IMAGE)
        return error_set(err, EPROTO, "the source sent %s (expected IMAGE)",
                         migrate_frame_name(type));
    struct byte_reader r;
    byte_reader_init(&r, frame->data, frame->length);
    const uint8_t sent = byte_reader_u8(&r);
    const uint64_t offset = byte_reader_u64(&r);
    const size_t length = byte_reader_left(&r);
    const uint64_t limit = which < 2 ? t->description.image_size[which]
                                     : t->description.disks[which - 2].size + PARTIAL_SECTOR;
    const bool is_next = which < 2 ? length && offset == *done : offset >= *done;
    if (r.failed || sent != which || !is_next || offset > limit || length > limit - offset)
        return error_set(err, EPROTO, "the source sent an invalid image chunk");
    if (fd >= 0)
        rc = free_space_check(fd, length)
                 ?: file_range_write(fd, byte_reader_view(&r, length), length, offset);
    *done = offset + length;
    return rc < 0 ? error_set_errno(err, -rc, "cannot store the machine's images") : (int)length;
}

bool migration_target_can_fetch(const struct migration_target *t, unsigned index)
{
    return t->hello.minor >= MIGRATE_MINOR_FETCH && t->description.disks[index].size;
}

int migration_target_fetch(struct migration_target *t, unsigned which, int fd)
{
    struct byte_writer frame = {0};
    uint64_t done = 0;
    byte_writer_u8(&frame, (uint8_t)which);
    int rc = target_send(t, MIGRATE_FETCH, &frame) ?: 1;
    while (rc > 0)
        rc = take_image(t, &frame, which, fd, &done, &(struct error){0});
    byte_writer_free(&frame);
    channel_set_limit(&t->control, SILENCE_LIMIT);
    if (rc == 0 && !t->description.config.disks[which - 2].base &&
        done < t->description.disks[which - 2].size)
        return -EPROTO; // only a base image can be smaller than its disk
    return rc == 0 && ftruncate(fd, (off_t)done) != 0 ? -errno : rc;
}

static int receive_description(struct migration_target *t, struct error *err)
{
    struct byte_writer frame = {0};
    uint32_t type;
    channel_set_deadline(&t->control, FRAME_LIMIT);
    int rc = channel_receive_frame(&t->control, MIGRATE_DESCRIPTION_LIMIT, &type, &frame);
    channel_set_deadline(&t->control, 0);
    if (rc < 0)
        rc = target_source_error(rc, err);
    else if (type != MIGRATE_DESCRIBE)
        rc = error_set(err, EPROTO, "the source sent %s (expected DESCRIBE)",
                       migrate_frame_name(type));
    else
        rc = migrate_description_decode(&t->description, frame.data, frame.length, err);
    if (rc == 0)
        rc = migrate_ram_check(&t->description, err);
    if (rc == 0)
        rc = make_images(t, err);
    for (unsigned i = 0; i < 2; i++)
        for (uint64_t done = 0; rc >= 0 && done < t->description.image_size[i];)
            rc = take_image(t, &frame, i, t->image_fds[i], &done, err);
    channel_set_limit(&t->control, SILENCE_LIMIT);
    byte_writer_free(&frame);
    return rc < 0 ? rc : 0;
}

static struct migration_target *new_target(const struct migration_target_params *params)
{
    struct migration_target *t = calloc(1, sizeof(*t));
    if (!t)
        return NULL;
    t->params = *params;
    t->listen_fd = -1;
    t->control.fd = t->image_fds[0] = t->image_fds[1] = -1;
    for (unsigned i = 0; i < MIGRATE_STREAMS_LIMIT; i++)
        t->data[i].fd = -1;
    disk_receiver_init(&t->disks);
    t->accepted_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    t->acceptor_stop_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    pthread_mutex_init(&t->accepted_lock, NULL);
    pthread_mutex_init(&t->send_lock, NULL);
    pthread_mutex_init(&t->err_lock, NULL);
    pthread_cond_init(&t->round_finished, NULL);
    arbiter_init(&t->arbiter);
    return t;
}

// The answer is not NOT_STARTED: another process may have listened on this port before and run the
// machine now.
void migration_answer_unauthenticated(struct channel *channel)
{
    target_send_text(channel, MIGRATE_REFUSE, "migration not found on the destination");
    channel_close(channel);
}

// The control connection is open, and its HELLO was read.
static int target_handshake_take_control(struct migration_target *t, struct error *err)
{
    struct byte_writer w = {0};
    byte_writer_u16(&w, MIGRATE_VERSION_MAJOR);
    byte_writer_u16(&w, MIGRATE_VERSION_MINOR);
    t->accepted_ns = clock_monotonic_ns();
    channel_set_limit(&t->control, SILENCE_LIMIT);
    int rc = target_send(t, MIGRATE_WELCOME, &w);
    byte_writer_free(&w);
    return rc < 0 ? target_source_error(rc, err) : receive_description(t, err);
}

static int end_taking(struct migration_target **target, struct migration_target *t, int rc,
                      struct error *err)
{
    if (rc < 0) {
        migration_target_refuse(t, err);
        migration_target_free(t);
    } else {
        *target = t;
    }
    return rc;
}

int migration_target_take(struct migration_target **target, const struct channel *control,
                          const struct migrate_hello *hello,
                          const struct migration_target_params *params, struct error *err)
{
    struct migration_target *t = new_target(params);
    if (!t) {
        struct channel lost = *control;
        channel_close(&lost);
        return error_set_errno(err, ENOMEM, "cannot receive the machine");
    }
    t->control = *control;
    t->hello = *hello;
    int rc = target_handshake_take_control(t, err);
    if (rc == 0) {
        // Use another port, because the first port stays open for further machines.
        channel_address_set_port(&t->params.listen, t->params.listen.first_port);
        t->listen_fd = channel_listen(&t->params.listen, err);
        t->owns_listen_fd = t->listen_fd >= 0;
        t->has_second_port = true;
        t->acceptor = t->owns_listen_fd ? acceptor_create(t->listen_fd, &t->params) : NULL;
        if (t->owns_listen_fd && !t->acceptor)
            error_set_errno(err, ENOMEM, "cannot receive the machine");
        rc = t->acceptor ? 0 : -err->code;
    }
    return end_taking(target, t, rc, err);
}

int migration_target_accept(struct migration_target **target, int listen_fd,
                            const struct migration_target_params *params, struct error *err)
{
    struct migration_target *t = new_target(params);
    if (t)
        t->acceptor = acceptor_create(listen_fd, params);
    if (!t || !t->acceptor) {
        migration_target_free(t);
        return error_set_errno(err, ENOMEM, "cannot receive the machine");
    }
    t->listen_fd = listen_fd;
    int stop_fd = params->stop_fd ? params->stop_fd : -1;
    while (acceptor_next(t->acceptor, params->until_ns, stop_fd, &t->control, &t->hello)) {
        if (t->hello.role == MIGRATE_ROLE_CONTROL) {
            int rc = target_handshake_take_control(t, err);
            t->owns_listen_fd = rc == 0;
            return end_taking(target, t, rc, err);
        }
        if (t->hello.role == MIGRATE_ROLE_QUERY)
            migration_answer_unauthenticated(&t->control);
        channel_close(&t->control);
    }
    migration_target_free(t);
    return error_set(err, ETIMEDOUT, "timed out waiting for the source to connect");
}

struct migrate_description *migration_target_description(struct migration_target *t)
{
    return &t->description;
}

bool migration_target_has_local_peer(const struct migration_target *t)
{
    return tcp_has_local_peer(t->control.fd);
}
