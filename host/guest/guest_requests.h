// What ferry-guest does for the host. Each call is one session, and returns 0 or -errno with a
// message. -ENOTCONN means that the program doesn't run.
#pragma once

#include "host/guest/guest_client.h"

// Starts a session on which GUEST_MESSAGE_DONE arrives when cloud-init has finished.
int guest_watch_boot(struct guest_client *client, struct guest_channel **session,
                     struct error *err);
// Gives the kernel new random bytes, and the host's time.
int guest_reseed(struct guest_client *client, struct error *err);
// Freezes the file systems, until guest_thaw() or the end of the session. *session is for
// guest_thaw(), which fails if the file systems haven't stayed frozen.
int guest_freeze(struct guest_client *client, int timeout_ms, struct guest_channel **session,
                 struct error *err);
int guest_thaw(struct guest_client *client, struct guest_channel *session, struct error *err);

// Creates a directory and its parents. `user` is as in struct guest_copy.
int guest_make_directory(struct guest_client *client, const char *user, const char *path,
                         struct error *err);

struct guest_copy {
    const char *user; // whose privileges and home directory apply; NULL: root; "": the login user
    const char *host_path, *guest_path; // only a copy into the guest needs the first, for its name
    // The target is the copy's own path, and its parents are created. Otherwise the copy goes into
    // the target if that is a directory, as with cp.
    bool is_exact;
    // Does this host's part, with file_tree_send() or file_tree_receive(), and returns its result.
    int (*carry)(void *opaque, struct guest_channel *session, struct error *err);
    void *opaque;
};
// Copy a file or a directory.
int guest_copy_in(struct guest_client *client, const struct guest_copy *copy, struct error *err);
int guest_copy_out(struct guest_client *client, const struct guest_copy *copy, struct error *err);

struct guest_command {
    const char *const *arguments;   // ends with NULL
    const char *const *environment; // NAME=VALUE; ends with NULL
    const char *user, *directory;   // NULL: root, and the user's home directory
    bool has_input, has_terminal;
    bool is_detached; // GUEST_MESSAGE_EXIT comes as soon as the command runs
    uint16_t rows, columns;
    // The guest sends the output only after the command's exit, and names the processes that are
    // left. It holds the last `held_bytes` of standard output and standard error.
    bool is_measured;
    uint32_t held_bytes[2];
    enum guest_purpose purpose; // the program of 0.3.0 ignores this
    bool ignores_hangup;        // and this
};
// Starts a command. The caller exchanges the further messages on *session.
int guest_command_start(struct guest_client *client, const struct guest_command *command,
                        struct guest_channel **session, struct error *err);

// How a command exited, as the guest claims.
struct guest_exit {
    int status; // 0 to 255, as in a shell
    uint64_t elapsed_ns, user_ns, system_ns, max_rss_bytes;
    int signal; // that killed the command; 0: none, or the program of 0.3.0 doesn't say
    // Of a measured command:
    bool is_cut[2]; // the stream had more than its `held_bytes`
    char
        left_running[GUEST_LEFT_RUNNING_SIZE]; // the names of the processes that it has left behind
};
// Decodes GUEST_MESSAGE_EXIT.
int guest_exit_read(struct guest_channel *session, struct guest_exit *end, struct error *err);
