#include "base/control/descriptor_message.h"

#include <errno.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

ssize_t descriptor_message_send(int socket, const void *message, size_t length, const int *fds,
                                unsigned count, int flags)
{
    union {
        struct cmsghdr header; // for its alignment
        char space[CMSG_SPACE(DESCRIPTORS_IN_MESSAGE * sizeof(int))];
    } control = {0};
    struct iovec part = {(void *)message, length};
    struct msghdr m = {.msg_iov = &part, .msg_iovlen = 1};
    if (count > DESCRIPTORS_IN_MESSAGE)
        return -EMSGSIZE;
    if (count) {
        m.msg_control = &control;
        m.msg_controllen = CMSG_SPACE(count * sizeof(int));
        control.header = (struct cmsghdr){.cmsg_len = CMSG_LEN(count * sizeof(int)),
                                          .cmsg_level = SOL_SOCKET,
                                          .cmsg_type = SCM_RIGHTS};
        memcpy(CMSG_DATA(&control.header), fds, count * sizeof(int));
    }
    const ssize_t n = TEMP_FAILURE_RETRY(sendmsg(socket, &m, flags | MSG_NOSIGNAL));
    return n < 0 ? -errno : n;
}

ssize_t descriptor_message_receive(int socket, void *message, size_t length, int *fd, int flags)
{
    union {
        struct cmsghdr header; // for its alignment
        char space[CMSG_SPACE(sizeof(int))];
    } control;
    struct iovec part = {message, length};
    struct msghdr m = {.msg_iov = &part,
                       .msg_iovlen = 1,
                       .msg_control = &control,
                       .msg_controllen = sizeof(control)};
    *fd = -1;
    const ssize_t n = TEMP_FAILURE_RETRY(recvmsg(socket, &m, flags | MSG_CMSG_CLOEXEC));
    if (n < 0)
        return -errno;
    const struct cmsghdr *c = CMSG_FIRSTHDR(&m);
    if (c && c->cmsg_level == SOL_SOCKET && c->cmsg_type == SCM_RIGHTS &&
        c->cmsg_len == CMSG_LEN(sizeof(int)))
        memcpy(fd, CMSG_DATA(c), sizeof(*fd));
    return n;
}
