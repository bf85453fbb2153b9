// Gives a command the environment, the limits and the logind session that an SSH command has. The
// guest's `su --login` opens the session with PAM, and starts this program again as the user's
// shell. That process then serves the request, so su is neither timed nor between the command and
// its streams.
#pragma once

#include "base/guest_link/guest_message.h"
#include "programs/ferry-guest/users.h"

#define LOGIN_SESSION_OPTION "--in-session"

// Has the request in channel->body served in a session, and then terminates this process. Returns
// only if there can be no session, and the caller must run the command. `kernel_log` is a
// descriptor, or -1.
void login_session_take_over(struct guest_channel *channel, const struct user *user,
                             int kernel_log);
// The program that su starts. `shell` is the user's own. Returns an exit status.
int login_session_serve(const char *shell);
// In the session: has root kill the descendants of this process, and waits for them to exit.
void login_session_kill_descendants(struct guest_channel *link);
