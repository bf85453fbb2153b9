// Connects to a relay as a machine with `--net user` does, and passes frames, each after its
// length, between it and standard input and output. So tests can send what no kernel sends.
//
//   user_wire FORWARDS ALLOW
#include <poll.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/control/descriptor_message.h"
#include "vmm/helpers/helper_user_net.h"

// Copies what there is. Returns false at the end.
static bool copy(int from, int to)
{
    char bytes[65536];
    ssize_t n = read(from, bytes, sizeof(bytes));
    return n > 0 && write(to, bytes, (size_t)n) == n;
}

int main(int argc, char **argv)
{
    struct error err = {0};
    char text[200];
    int control, wire = -1;
    if (argc != 3)
        return 2;
    const struct helper_user_net_options options = {argv[1], argv[2], .at_once = true};
    if (helper_user_net_start(&options, &control, &err) < 0 ||
        descriptor_message_receive(control, text, sizeof(text), &wire, 0) < 0 || wire < 0) {
        fprintf(stderr, "user_wire: %s\n", err.message);
        return 1;
    }
    for (;;) {
        struct pollfd fds[] = {{.fd = STDIN_FILENO, .events = POLLIN},
                               {.fd = wire, .events = POLLIN},
                               {.fd = control, .events = POLLIN}};
        poll(fds, 3, -1);
        if ((fds[0].revents && !copy(STDIN_FILENO, wire)) ||
            (fds[1].revents && !copy(wire, STDOUT_FILENO)) ||
            (fds[2].revents && !copy(control, STDERR_FILENO)))
            return 0;
    }
}
