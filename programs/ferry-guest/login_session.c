#include "programs/ferry-guest/login_session.h"

#include <fcntl.h>
#include <poll.h>
#include <stdalign.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "programs/ferry-guest/children.h"
#include "programs/ferry-guest/requests.h"

// The descriptors of the process in the session. On the link, that process sends DONE when it is
// ready, gets the request, and sends DONE again at its end. Before that it may send SIGNAL, and
// gets DONE when its descendants have been killed.
enum { CLIENT_FD = 3, LINK_FD, KERNEL_LOG_FD, FD_COUNT };
enum { OPEN_LIMIT_MS = 60000 };

// ---- inside the session ----

int login_session_serve(const char *shell)
{
    struct guest_channel client, link;
    struct error err = {0};
    for (int fd = CLIENT_FD; fd < FD_COUNT; fd++)
        fcntl(fd, F_SETFD, FD_CLOEXEC);
    // su kills its child two seconds after a SIGTERM, but a command may need longer to exit.
    if (fork() > 0) {
        for (int fd = CLIENT_FD; fd < FD_COUNT; fd++)
            close(fd);
        return wait(NULL) < 0;
    }
    guest_channel_open(&client, CLIENT_FD);
    guest_channel_open(&link, LINK_FD);
    request_answer(&link, 0, NULL);
    if (guest_message_expect(&link, GUEST_MESSAGE_RUN, &err) != 0)
        return 1;
    setenv("SHELL", shell, 1); // su has named this program
    client.body = link.body;   // the request is read before the link is used again
    request_answer(&client, request_run_in_session(&client, &link, KERNEL_LOG_FD, &err), &err);
    request_answer(&link, 0, NULL);
    return 0;
}

void login_session_kill_descendants(struct guest_channel *link)
{
    struct error err = {0};
    if (guest_message_send(link, GUEST_MESSAGE_SIGNAL, NULL, 0, &err) != 0 ||
        guest_message_expect(link, GUEST_MESSAGE_DONE, &err) != 0)
        kill_descendants(getpid()); // the process outside has died
}

// ---- outside ----

// A descriptor of -1 becomes /dev/null.
static void login_session_execute_su(const struct user *user, int fds[FD_COUNT])
{
    char program[PATH_MAX] = "";
    const int null = open("/dev/null", O_RDWR | O_CLOEXEC);
    for (int i = 0; i < FD_COUNT; i++)
        fds[i] = fcntl(fds[i] < 0 ? null : fds[i], F_DUPFD_CLOEXEC, FD_COUNT);
    for (int i = 0; i < FD_COUNT; i++)
        dup2(fds[i], i);
    (void)!readlink("/proc/self/exe", program, sizeof(program) - 1);
    const char *arguments[12] = {"su", "--login", "--shell", program}, **next = arguments + 4;
    if (user->group_name) {
        *next++ = "--group";
        *next++ = user->group_name;
    }
    *next++ = "--";
    *next++ = user->account.pw_name;
    *next++ = LOGIN_SESSION_OPTION;
    *next = *user->account.pw_shell ? user->account.pw_shell : "/bin/sh";
    execvp("su", (char *const *)arguments);
}

// su becomes a child of init. needrestart restarts the service of an outdated process's parent, and
// a restart of ferry-guest would terminate the command that has upgraded a library.
static void login_session_start_su(const struct user *user, int fds[FD_COUNT])
{
    const pid_t child = fork();
    if (child == 0) {
        if (fork() == 0)
            login_session_execute_su(user, fds);
        _exit(0);
    }
    if (child > 0)
        waitpid(child, NULL, 0);
}

// Returns whether the process in the session has got the request. Without it, that process exits.
static bool login_session_pass_request(const struct guest_channel *client,
                                       struct guest_channel *link, int su_output)
{
    struct error err = {0};
    struct pollfd fds[] = {{.fd = link->fd, .events = POLLIN},
                           {.fd = client->fd, .events = POLLRDHUP}};
    if (poll(fds, 2, OPEN_LIMIT_MS) <= 0) {
        dprintf(su_output, "timed out after one minute");
        return false;
    }
    if (fds[1].revents)
        _exit(0); // the command no longer has a client
    return guest_message_expect(link, GUEST_MESSAGE_DONE, &err) == 0 &&
           guest_message_send(link, GUEST_MESSAGE_RUN, client->body.data, client->body.length,
                              &err) == 0;
}

// A broken PAM must not lock out the command that would repair it. A guest without su gets no
// warning.
static void login_session_warn(struct guest_channel *client, int su_output)
{
    char reason[300] = "", text[400];
    if (pread(su_output, reason, sizeof(reason) - 1, 0) <= 0)
        return;
    const int length = snprintf(
        text, sizeof(text), "warning: running without a login session because su failed: %.*s\n",
        (int)strcspn(reason, "\n"), reason);
    guest_message_send(client, GUEST_MESSAGE_ERROR_OUTPUT, text, (size_t)length, NULL);
}

// Sessions end early in a shutdown. `ferry run` kills its machine when the command has exited, so
// it must not hear of that before the guest's services have stopped.
static void login_session_report_loss(struct guest_channel *client)
{
    struct error err = {0};
    // NOLINTNEXTLINE(cert-env33-c): the command is a constant
    if (system("systemctl is-system-running | grep -qx stopping") == 0)
        poll(&(struct pollfd){.fd = client->fd, .events = POLLRDHUP}, 1, -1);
    request_answer(client, error_set(&err, EINTR, "the command's login session was terminated"),
                   &err);
}

// Waits for a message, and returns its sender, or 0. The process in the session belongs to the
// user, so only the kernel can be trusted with that.
static pid_t login_session_await_sender(int link)
{
    alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(struct ucred))];
    struct msghdr message = {.msg_iov = &(struct iovec){&(char){0}, 1},
                             .msg_iovlen = 1,
                             .msg_control = control,
                             .msg_controllen = sizeof(control)};
    struct ucred sender = {0};
    poll(&(struct pollfd){.fd = link, .events = POLLIN}, 1, -1);
    if (recvmsg(link, &message, MSG_PEEK) > 0 && CMSG_FIRSTHDR(&message))
        memcpy(&sender, CMSG_DATA(CMSG_FIRSTHDR(&message)), sizeof(sender));
    return sender.pid;
}

// Returns whether the process in the session has finished the request.
static bool login_session_await_end(struct guest_channel *link)
{
    for (;;) {
        const pid_t sender = login_session_await_sender(link->fd);
        if (guest_message_receive(link, &(struct error){0}) != 0)
            return false;
        if (link->type != GUEST_MESSAGE_SIGNAL)
            return link->type == GUEST_MESSAGE_DONE;
        if (sender > 0)
            kill_descendants(sender);
        request_answer(link, 0, NULL);
    }
}

void login_session_take_over(struct guest_channel *channel, const struct user *user, int kernel_log)
{
    struct guest_channel link;
    int ends[2];
    const bool has_pam = access("/etc/pam.d", F_OK) == 0 || access("/usr/lib/pam.d", F_OK) == 0;
    if (!has_pam || access("/run/systemd/system", F_OK) != 0 || user->is_unlisted)
        return;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
        return;
    setsockopt(ends[0], SOL_SOCKET, SO_PASSCRED, &(int){1}, sizeof(int));
    auto_close int output = memfd_create("su", MFD_CLOEXEC);
    login_session_start_su(user, (int[]){-1, output, output, channel->fd, ends[1], kernel_log});
    close(ends[1]);
    guest_channel_open(&link, ends[0]);
    if (login_session_pass_request(channel, &link, output)) {
        if (!login_session_await_end(&link)) {
            // The log shows whether the OOM killer was responsible.
            request_send_kernel_log(channel, kernel_log, KERNEL_LAST_CHUNKS);
            login_session_report_loss(channel);
        }
        _exit(0);
    }
    guest_channel_close(&link);
    login_session_warn(channel, output);
}
