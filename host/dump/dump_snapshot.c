#include "host/dump/dump_snapshot.h"

#include <errno.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"

int dump_snapshot_take(struct control_client *machine, int fd, int caller, json_t **result,
                       struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "cannot create a socket");
    auto_close int ours = ends[0];
    auto_close int theirs = ends[1];
    // Version 0.4.0 ignores "dump" and takes an ordinary snapshot, whose pause waits for this byte.
    if (write(ours, "", 1) != 1)
        return error_set_errno(err, errno, "cannot write to a socket");
    json_t *params =
        json_pack("{s:{s:i}, s:{s:i}, s:b}", "file", "fd", 0, "gate", "fd", 1, "dump", true);
    int r = control_client_send(machine, "snapshot", params, (int[]){fd, theirs}, 2, err);
    if (r)
        return r;
    struct pollfd waits[] = {{.fd = caller, .events = POLLRDHUP},
                             {.fd = control_client_descriptor(machine), .events = POLLIN}};
    if (TEMP_FAILURE_RETRY(poll(waits, 2, -1)) > 0 && waits[0].revents)
        descriptor_close(&ours);
    r = control_client_await(machine, result, err);
    if (r && !control_client_has_feature(machine, "snapshot-dump"))
        error_append(err,
                     "This machine was started by ferry 0.4.0, so it can only be dumped if its "
                     "disks are working and it has no shared folders");
    return r;
}
