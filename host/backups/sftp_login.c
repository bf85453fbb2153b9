#include "host/backups/sftp_login.h"

#include <fcntl.h>
#include <pwd.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/temporary_directory.h"
#include "base/process/program_log.h"
#include "base/process/run_program.h"
#include "base/text/printable.h"

#define PACKAGE "openssh-client"
#define ALIAS   "ferry-storage" // the server's name in the copy of known_hosts

enum { CONFIG_MS = 20000, LOGIN_MS = 60000, TEXT_LIMIT = 1 << 20 };

// ---- the configuration ----

// Copies the first value of a key in the output of `ssh -G`, or "". Returns where the search for
// the next value starts, or NULL if there was none.
static const char *sftp_config_get(const char *config, const char *key, char *value, size_t size)
{
    const size_t length = strlen(key);
    *value = 0;
    for (const char *line = config; *line;) {
        const char *end = strchrnul(line, '\n'), *next = end + (*end != 0);
        if (strncmp(line, key, length) == 0 && line[length] == ' ') {
            snprintf(value, size, "%.*s", (int)(end - line - length - 1), line + length + 1);
            return next;
        }
        line = next;
    }
    return NULL;
}

static void sftp_expand_home(const char *file, char path[PATH_MAX])
{
    const struct passwd *user = getpwuid(geteuid()); // ssh ignores $HOME
    const bool is_at_home = user && *file == '~';
    snprintf(path, PATH_MAX, "%s%s", is_at_home ? user->pw_dir : "", file + is_at_home);
}

static int sftp_read_config(struct sftp_login *login, const char *config, struct error *err)
{
    static const char *const unsupported[] = {"proxyjump", "proxycommand"};
    char value[8];
    for (size_t i = 0; i < sizeof(unsupported) / sizeof(unsupported[0]); i++)
        if (sftp_config_get(config, unsupported[i], value, sizeof(value)))
            return error_set(err, ENOTSUP,
                             "rclone doesn't support %s in your SSH configuration. Forward a port "
                             "with ssh -L, or mount the directory",
                             unsupported[i]);
    sftp_config_get(config, "hostname", login->server.host, sizeof(login->server.host));
    sftp_config_get(config, "port", login->server.port, sizeof(login->server.port));
    sftp_config_get(config, "user", login->user, sizeof(login->user));
    return 0;
}

// ---- host keys ----

// Writes the lines of a known_hosts file with another name. Changes `text`. Returns their number.
static unsigned sftp_write_keys(int out, char *text, const char *name)
{
    unsigned count = 0;
    while (text) {
        char *line = strsep(&text, "\n");
        const char *marker = *line == '@' ? strsep(&line, " \t") : ""; // such as @revoked
        const char *key = line && *line != '#' ? strpbrk(line, " \t") : NULL;
        if (key)
            count += dprintf(out, "%s%s%s%s\n", marker, *marker ? " " : "", name, key) > 0;
    }
    return count;
}

// Writes the keys that ssh knows for the server. Returns their number.
static unsigned sftp_collect_keys(const struct sftp_login *login, const char *config, int out)
{
    static const char *const settings[] = {"userknownhostsfile", "globalknownhostsfile"};
    const struct host_port *server = &login->server;
    char name[HOST_SIZE + PORT_SIZE + 4], files[PATH_MAX], path[PATH_MAX];
    const char *const search[] = {"ssh-keygen", "-F", name, "-f", path, NULL};
    unsigned count = 0;
    const bool has_alias = sftp_config_get(config, "hostkeyalias", name, sizeof(name));
    // If no entry has the port, ssh also accepts one without.
    for (int plain = 0; plain < 2 && !count; plain++) {
        if (!has_alias && (plain || strcmp(server->port, "22") == 0))
            snprintf(name, sizeof(name), "%s", server->host);
        else if (!has_alias)
            snprintf(name, sizeof(name), "[%s]:%s", server->host, server->port);
        for (size_t i = 0; i < sizeof(settings) / sizeof(settings[0]); i++) {
            sftp_config_get(config, settings[i], files, sizeof(files));
            for (char *rest = files; rest;) {
                auto_free char *found = NULL;
                sftp_expand_home(strsep(&rest, " "), path);
                if (access(path, R_OK) == 0 &&
                    run_program_within(search, PACKAGE, CONFIG_MS, &found, NULL) == 0)
                    count += sftp_write_keys(out, found, ALIAS);
            }
        }
    }
    return count;
}

// Gives rclone the keys that ssh has left in the file.
static int sftp_export_keys(struct sftp_login *login, const char *file, struct error *err)
{
    char name[HOST_SIZE + PORT_SIZE + 4];
    auto_free char *text = NULL;
    auto_close int fd = open(file, O_RDONLY | O_CLOEXEC);
    snprintf(name, sizeof(name), "[%s]:%s", login->server.host, login->server.port);
    login->known_hosts = memfd_create("known_hosts", MFD_CLOEXEC);
    if (bounded_read(fd, TEXT_LIMIT, &text, NULL) != 0 ||
        !sftp_write_keys(login->known_hosts, text, name))
        return error_set(err, EIO, "cannot pass the server's host keys to rclone");
    return 0;
}

// ---- the user's key ----

// Copies the rest of the last line of ssh's log that starts with `start`, or "".
static void sftp_find_line(const char *log, const char *start, char *out, size_t size)
{
    *out = 0;
    for (const char *at = strstr(log, start); at; at = strstr(at + 1, start)) {
        const char *rest = at + strlen(start);
        if (at == log || at[-1] == '\n')
            snprintf(out, size, "%.*s", (int)strcspn(rest, "\r\n"), rest);
    }
}

// The log has "FILE TYPE FINGERPRINT [explicit] [agent]". A server's banner is in the log, too, so
// only a file of the configuration counts.
static int sftp_choose_key(struct sftp_login *login, const char *config, const char *log,
                           struct error *err)
{
    char accepted[PATH_MAX], value[PATH_MAX];
    sftp_find_line(log, "debug1: Server accepts key: ", accepted, sizeof(accepted));
    const char *last = strrchr(accepted, ' ');
    if (last && strcmp(last, " agent") == 0) {
        sftp_config_get(config, "identityagent", value, sizeof(value));
        const char *socket =
            *value && strcmp(value, "SSH_AUTH_SOCK") != 0 ? value : "$SSH_AUTH_SOCK";
        if (*socket == '$')
            socket = getenv(socket + 1);
        sftp_expand_home(socket ? socket : "", login->agent);
        return 0;
    }
    for (const char *rest = sftp_config_get(config, "identityfile", value, sizeof(value)); rest;
         rest = sftp_config_get(rest, "identityfile", value, sizeof(value))) {
        sftp_expand_home(value, login->key_file);
        const size_t length = strlen(login->key_file);
        if (strncmp(accepted, login->key_file, length) != 0 || accepted[length] != ' ')
            continue;
        if (strstr(accepted + length, "-CERT ") || strstr(accepted + length, "-SK "))
            break;
        return 0;
    }
    return error_set(
        err, ENOTSUP,
        "rclone doesn't support the authentication method that ssh used. Add a key to the SSH "
        "agent, or use a plain key in an IdentityFile with no %% or $ in its path");
}

// ---- the login ----

// The last line that is no debug message says why ssh has failed. Changes `log`.
static int sftp_explain_failure(char *log, struct error *err)
{
    char reason[300] = "unknown error";
    while (log) {
        const char *line = strsep(&log, "\r\n");
        if (*line && strncmp(line, "debug", 5) != 0)
            snprintf(reason, sizeof(reason), "%s", line);
    }
    printable_make(reason, strlen(reason), false);
    return error_set(err, EACCES, "non-interactive SSH login failed with \"%s\"", reason);
}

static int sftp_log_in(struct sftp_login *login, const char *destination, const char *config,
                       const char *known_hosts, struct error *err)
{
    char option[PATH_MAX + 64];
    snprintf(option, sizeof(option), "-oUserKnownHostsFile=\"%s\"", known_hosts);
    const char *const arguments[] = {"ssh",
                                     "-vaxT",
                                     option,
                                     "-oGlobalKnownHostsFile=/dev/null",
                                     ("-oHostKeyAlias=" ALIAS),
                                     "-oStrictHostKeyChecking=yes",
                                     "-oUpdateHostKeys=yes",
                                     "-oCheckHostIP=no",
                                     "-oBatchMode=yes",
                                     "-oControlPath=none",
                                     "-oClearAllForwardings=yes",
                                     "-oPermitLocalCommand=no",
                                     "-oRemoteCommand=none",
                                     "-s",
                                     "--",
                                     destination,
                                     "sftp",
                                     NULL};
    auto_close int errors = program_log_create(TEXT_LIMIT);
    auto_free char *log = NULL;
    pid_t child;
    int r = errors < 0 ? errors : program_start(arguments, -1, -1, errors, &child);
    if (!r)
        r = program_wait_within(child, LOGIN_MS, &(int){0});
    if (!r)
        r = bounded_read(errors, TEXT_LIMIT, &log, NULL);
    if (r)
        return error_set_errno(err, -r, "cannot log in over SSH");
    if (!strstr(log, "\nAuthenticated to "))
        return sftp_explain_failure(log, err);
    return sftp_choose_key(login, config, log, err);
}

int sftp_login_find(struct sftp_login *login, const char *destination, struct error *err)
{
    auto_temporary_directory struct temporary_directory directory = {0};
    auto_free char *config = NULL;
    char file[PATH_MAX + 16];
    *login = (struct sftp_login){.known_hosts = -1};
    int r = run_program_within((const char *const[]){"ssh", "-G", "--", destination, NULL}, PACKAGE,
                               CONFIG_MS, &config, err);
    if (r == -ENOENT) { // that code would mean that the repository is missing
        err->code = ENOPKG;
        return -ENOPKG;
    }
    if (!r)
        r = sftp_read_config(login, config, err);
    if (!r)
        r = temporary_directory_create(&directory, err);
    if (r)
        return r;
    snprintf(file, sizeof(file), "%s/known_hosts", directory.path);
    auto_close int keys = open(file, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    if (keys < 0)
        return error_set_errno(err, errno, "cannot create '%s'", file);
    if (!sftp_collect_keys(login, config, keys))
        return error_set(err, EACCES,
                         "the server isn't in known_hosts. Log in once with ssh to add it");
    r = sftp_log_in(login, destination, config, file, err);
    return r ? r : sftp_export_keys(login, file, err);
}
