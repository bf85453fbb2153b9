// What ferry-guest may send: the input is once the bytes of the port, and once a tree of files.
#include <ftw.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/guest_link/file_tree.h"
#include "base/guest_link/guest_stream.h"

static void fuzz_port(const uint8_t *data, size_t size)
{
    static struct guest_stream s;
    struct guest_port_input input = {0};
    struct byte_reader reader;
    struct guest_frame frame;
    s.acknowledged = s.sent = s.delivered = 100;
    s.taken = s.received = GUEST_STREAM_WINDOW - 1;
    byte_reader_init(&reader, data, size);
    while (guest_port_next(&input, &reader, &frame)) {
        guest_stream_receive(&s, &frame);
        guest_stream_next(&s, &frame);
        if (s.acknowledged > s.sent || s.sent > s.taken ||
            s.received - s.delivered > GUEST_STREAM_WINDOW)
            abort();
    }
}

static int fuzz_remove(const char *path, const struct stat *st, int kind, struct FTW *position)
{
    return remove(path);
}

static void fuzz_tree(const uint8_t *data, size_t size)
{
    char top[] = "/tmp/ferry-fuzz.XXXXXX", path[sizeof(top) + 4];
    struct guest_channel channel;
    int ends[2];
    if (!mkdtemp(top) || socketpair(AF_UNIX, SOCK_STREAM, 0, ends) != 0)
        abort();
    snprintf(path, sizeof(path), "%s/out", top);
    send(ends[0], data, size, MSG_DONTWAIT);
    close(ends[0]);
    guest_channel_open(&channel, ends[1]);
    file_tree_receive(&channel, &(struct file_tree_target){.path = path, .is_untrusted = true},
                      &(struct error){0});
    guest_channel_close(&channel);
    nftw(path, fuzz_remove, 16, FTW_DEPTH | FTW_PHYS);
    if (access(path, F_OK) != 0 && rmdir(top) != 0)
        abort(); // something was written beside the target
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    fuzz_port(data, size);
    fuzz_tree(data, size);
    return 0;
}
