#include "base/files/digest_input.h"

#include <errno.h>
#include <string.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/files/file_range.h"

enum { DIGEST_PIECE = 64 * 1024 };

// Whether a piece of the file is in a hole. `data` has where the next data starts.
static bool digest_is_hole(int fd, uint64_t offset, size_t length, uint64_t *data)
{
    if (*data <= offset)
        *data = file_range_skip_hole(fd, offset, UINT64_MAX);
    return offset + length <= *data;
}

static int digest_add_number(const struct digest_input *input, uint64_t number)
{
    uint8_t bytes[8];
    bytes_put_u64(bytes, number);
    return input->add(input->opaque, bytes, sizeof(bytes));
}

int digest_input_read(const struct digest_input *input)
{
    uint8_t piece[DIGEST_PIECE];
    uint64_t data = 0, size = input->size;
    int r = 0;
    for (uint64_t offset = 0; offset < size && !r; offset += sizeof(piece)) {
        size_t length = size - offset < sizeof(piece) ? (size_t)(size - offset) : sizeof(piece);
        bool hole = digest_is_hole(input->fd, offset, length, &data);
        if (hole && input->of_data)
            continue;
        if (hole)
            memset(piece, 0, length);
        else
            r = file_range_read_all(input->fd, piece, length, offset);
        if (!r && input->of_data && bytes_are_zero(piece, length))
            continue;
        if (!r && input->of_data)
            r = digest_add_number(input, offset);
        if (!r)
            r = input->add(input->opaque, piece, length);
        if (input->done)
            atomic_store(input->done, offset + length);
    }
    return r || !input->of_data ? r : digest_add_number(input, size);
}

static bool digest_read_number(int fd, uint64_t at, uint64_t *number)
{
    uint8_t bytes[8];
    if (file_range_read_all(fd, bytes, sizeof(bytes), at) != 0)
        return false;
    *number = bytes_get_u64(bytes);
    return true;
}

bool digest_input_imitates_disk(int fd, uint64_t length, uint64_t least)
{
    uint64_t size, at = 0;
    if (length < 8 || !digest_read_number(fd, length - 8, &size) || size < least)
        return false;
    for (uint64_t offset, next = 0; at < length - 8; next = offset + 1) {
        if (!digest_read_number(fd, at, &offset) || offset % DIGEST_PIECE || offset < next ||
            offset >= size)
            return false;
        at += 8 + (size - offset < DIGEST_PIECE ? size - offset : DIGEST_PIECE);
    }
    return at == length - 8;
}
