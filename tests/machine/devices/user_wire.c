// Connects to a relay as a machine with `--net user` does, and prints the network's messages. Ends
// with its standard input.
//
//   user_wire FORWARDS ALLOW          passes frames, each after its length, between the relay and
//                                     standard input and output. So tests can send what no kernel
//                                     sends
//   user_wire FORWARDS ALLOW TAP      passes them to and from the descriptor TAP. So this
//   computer's
//                                     kernel can be the guest
//   user_wire "" "" TAP SOCKET        the same for another program's SOCKET, instead of a relay
//
// Processes with the same MACHINE_PATH in their environment act as NICs of one machine.
#include <arpa/inet.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/control/descriptor_message.h"
#include "devices/net/net_backend.h"
#include "vmm/helpers/helper_user_net.h"

static int tap = -1, wire = -1;

// Copies what there is. Returns false at the end.
static bool copy(int from, int to)
{
    char bytes[65536];
    ssize_t n = read(from, bytes, sizeof(bytes));
    return n > 0 && write(to, bytes, (size_t)n) == n;
}

static void *carry_from_tap(void *unused)
{
    static struct {
        uint32_t length;
        char frame[NET_FRAME_LIMIT];
    } message;
    for (ssize_t n; (n = read(tap, message.frame, sizeof(message.frame))) > 0;) {
        message.length = htonl((uint32_t)n);
        if (send(wire, &message, sizeof(message.length) + (size_t)n, MSG_NOSIGNAL) < 0)
            break;
    }
    return NULL;
}

static void *carry_to_tap(void *unused)
{
    static char buffer[2 * NET_FRAME_LIMIT], frame[NET_FRAME_LIMIT];
    FILE *stream = fdopen(wire, "r");
    uint32_t length;
    setvbuf(stream, buffer, _IOFBF, sizeof(buffer));
    while (fread(&length, sizeof(length), 1, stream) == 1 && ntohl(length) <= sizeof(frame) &&
           fread(frame, ntohl(length), 1, stream) == 1)
        (void)!write(tap, frame, ntohl(length));
    return NULL;
}

int main(int argc, char **argv)
{
    struct error err = {0};
    char text[200];
    int control = -1;
    pthread_t thread;
    if (argc < 3 || argc > 5)
        return 2;
    const struct helper_user_net_options options = {argv[1], argv[2], getenv("MACHINE_PATH"),
                                                    .at_once = true};
    if (argc == 5) {
        wire = (int)strtol(argv[4], NULL, 10);
    } else if (helper_user_net_start(&options, &control, &err) < 0 ||
               descriptor_message_receive(control, text, sizeof(text), &wire, 0) < 0 || wire < 0) {
        fprintf(stderr, "user_wire: %s\n", err.message);
        return 1;
    }
    if (argc > 3) {
        tap = (int)strtol(argv[3], NULL, 10);
        setsockopt(wire, SOL_SOCKET, SO_SNDBUF, &(int){1 << 20}, sizeof(int)); // as a machine does
        pthread_create(&thread, NULL, carry_from_tap, NULL);
        pthread_create(&thread, NULL, carry_to_tap, NULL);
        (void)!write(STDOUT_FILENO, "ready\n", 6);
    }
    for (;;) {
        struct pollfd fds[] = {{.fd = STDIN_FILENO, .events = POLLIN},
                               {.fd = tap < 0 ? wire : -1, .events = POLLIN},
                               {.fd = control, .events = POLLIN}};
        poll(fds, 3, -1);
        if ((fds[0].revents && !copy(STDIN_FILENO, wire)) ||
            (fds[1].revents && !copy(wire, STDOUT_FILENO)) ||
            (fds[2].revents && !copy(control, STDERR_FILENO)))
            _exit(0); // exit() would wait for the lock of a thread's stream
    }
}
