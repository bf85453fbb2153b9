#include "vmm/screen/screen_stream.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "base/wait_ready.h"

#define STREAM_TIMEOUT_NS (60 * NSEC_PER_SEC)

static int screen_stream_read(int fd, void *bytes, size_t length, struct error *err)
{
    uint64_t deadline = clock_monotonic_ns() + STREAM_TIMEOUT_NS;
    for (size_t done = 0; done < length;) {
        ssize_t n = recv(fd, (char *)bytes + done, length - done, MSG_DONTWAIT);
        if (n == 0 || (n < 0 && errno != EAGAIN))
            return error_set(err, ECONNRESET, "the machine stopped or moved to another host");
        if (n < 0 && wait_ready(fd, POLLIN, deadline) < 0)
            return error_set(err, ETIMEDOUT, "timed out waiting for screen data");
        done += n > 0 ? (size_t)n : 0;
    }
    return 0;
}

static int screen_stream_resize(struct screen_copy *copy, struct picture_size size,
                                struct error *err)
{
    uint32_t *pixels = calloc((size_t)size.width * size.height, PICTURE_PIXEL_SIZE);
    if (!pixels)
        return error_set(err, ENOMEM, "not enough memory for the screen");
    free(copy->pixels);
    *copy = (struct screen_copy){.size = size, .pixels = pixels, .text = copy->text};
    return 0;
}

static int screen_stream_row(int fd, struct screen_copy *copy, uint32_t y, struct error *err)
{
    uint32_t row[PICTURE_SIDE_LIMIT], *old = copy->pixels + (size_t)y * copy->size.width;
    size_t size = (size_t)copy->size.width * PICTURE_PIXEL_SIZE;
    int r = screen_stream_read(fd, row, size, err);
    if (r < 0)
        return r;
    copy->left = 0;
    copy->right = copy->size.width;
    // NOLINTNEXTLINE(clang-analyzer-core.UndefinedBinaryOperatorResult): the whole row was read
    while (copy->left < copy->right && row[copy->left] == old[copy->left])
        copy->left++;
    while (copy->left < copy->right && row[copy->right - 1] == old[copy->right - 1])
        copy->right--;
    memcpy(old, row, size);
    return 0;
}

// The machine's process may have been taken over by its guest, so nothing is trusted.
int screen_stream_receive(int fd, struct screen_copy *copy, struct screen_message *message,
                          struct error *err)
{
    int r = screen_stream_read(fd, message, sizeof(*message), err);
    if (r < 0)
        return r;
    const struct picture_size size = {message->values[0], message->values[1]};
    if (message->kind == SCREEN_SIZE && picture_size_is_valid(size))
        return screen_stream_resize(copy, size, err);
    if (message->kind == SCREEN_ROW && message->values[0] < copy->size.height)
        return screen_stream_row(fd, copy, message->values[0], err);
    if (message->kind == SCREEN_TEXT && copy->text && message->values[0] <= CLIPBOARD_LIMIT)
        return screen_stream_read(fd, copy->text, message->values[0], err);
    if (message->kind == SCREEN_END && copy->pixels)
        return 0;
    return error_set(err, EPROTO, "the machine sent invalid screen data");
}
