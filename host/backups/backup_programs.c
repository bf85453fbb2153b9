#include "host/backups/backup_programs.h"

#include <ctype.h>
#include <fnmatch.h>
#include <pwd.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_range.h"
#include "base/ids.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "base/text/hex.h"
#include "base/text/text_list.h"

enum {
    VARIABLES_LIMIT = 128,
    LOG_SIZE = 8192,
    RCLONE_START_SECONDS = 90,
    RCLONE_POLL_MS = 20,
    SSH_CONFIG_MS = 20000,
    RESTIC_LIMIT_MS = 24 * 3600 * 1000,
};

// ---- environments ----

struct program_environment {
    char *variables[VARIABLES_LIMIT + 1];
    unsigned count;
    bool has_failed;
};
#define auto_environment __attribute__((cleanup(environment_free)))

static void environment_free(struct program_environment *environment)
{
    while (environment->count)
        free(environment->variables[--environment->count]);
}

// `format` gives NAME=VALUE. The first value for a name stays.
__attribute__((format(printf, 2, 3))) static void
environment_add(struct program_environment *environment, const char *format, ...)
{
    char *variable;
    va_list arguments;
    va_start(arguments, format);
    const bool failed =
        environment->count == VARIABLES_LIMIT || vasprintf(&variable, format, arguments) < 0;
    va_end(arguments);
    environment->has_failed |= failed;
    if (failed)
        return;
    for (unsigned i = 0; i < environment->count; i++)
        if (strncmp(environment->variables[i], variable, strcspn(variable, "=") + 1) == 0) {
            free(variable);
            return;
        }
    environment->variables[environment->count++] = variable;
}

static void environment_inherit(struct program_environment *environment)
{
    static const char names[] = "@(PATH|HOME|USER|TMPDIR|TZ|XDG_CONFIG_HOME|SSH_AUTH_SOCK|SSL_CERT_"
                                "FILE|*_proxy|*_PROXY|RCLONE_*|FERRY_RUNTIME_DIR)";
    for (char **variable = environ; *variable; variable++) {
        char name[100];
        snprintf(name, sizeof(name), "%.*s", (int)strcspn(*variable, "="), *variable);
        if (fnmatch(names, name, FNM_EXTMATCH) == 0)
            environment_add(environment, "%s", *variable);
    }
}

// Returns the child's ID, or -errno with a message. The caller closes *log, which gets the
// program's errors. SIGINT makes restic remove its lock.
static pid_t programs_start(const char *const *arguments,
                            const struct program_environment *environment, int input, int *log,
                            struct error *err)
{
    int r = program_check_installed(arguments[0], arguments[0], err);
    if (r)
        return -(err->code = ENOPKG);
    *log = memfd_create("errors", MFD_CLOEXEC);
    const struct process_spawn spawn = {.program = arguments[0],
                                        .arguments = arguments,
                                        .environment = (const char *const *)environment->variables,
                                        .fds = {input, -1, *log},
                                        .fd_count = 3,
                                        .death_signal = SIGINT};
    r = *log < 0 ? -errno : environment->has_failed ? -E2BIG : process_spawn(&spawn);
    return r < 0 ? error_set_errno(err, -r, "starting %s", arguments[0]) : r;
}

// Reads the end of a log, and hides `secret` in it.
static char *programs_read_log(int log, const char *secret, char text[LOG_SIZE])
{
    const off_t end = lseek(log, 0, SEEK_END);
    const ssize_t length = pread(log, text, LOG_SIZE - 1, end < LOG_SIZE ? 0 : end - LOG_SIZE + 1);
    text[length > 0 ? length : 0] = 0;
    for (char *at = text; *secret && (at = strstr(at, secret)); at += strlen(secret))
        memset(at, '*', strlen(secret));
    return text;
}

// Returns the rest of the first line that has `marker`, or else NULL.
static const char *programs_cut_line(char *text, const char *marker)
{
    char *line = strstr(text, marker);
    if (!line)
        return NULL;
    line += strlen(marker);
    line[strcspn(line, "\n")] = 0;
    return line;
}

// ---- rclone ----

// Finds the first of these files that exists.
static bool rclone_find_file(char *files, const char *separators, char path[PATH_MAX])
{
    const struct passwd *user = getpwuid(geteuid()); // ssh ignores $HOME
    for (const char *file; (file = strsep(&files, separators));) {
        const bool is_at_home = user && *file == '~';
        snprintf(path, PATH_MAX, "%s%s", is_at_home ? user->pw_dir : "", file + is_at_home);
        if (access(path, R_OK) == 0)
            return true;
    }
    return false;
}

// Without a key file, rclone asks the SSH agent. So a key that needs a passphrase is left out.
static void rclone_add_key(struct program_environment *environment, char *file)
{
    char path[PATH_MAX];
    const char *const check[] = {"ssh-keygen", "-y", "-P", "", "-f", path, NULL};
    if (rclone_find_file(file, "", path) && run_program(check, "openssh-client", NULL) == 0)
        environment_add(environment, "RCLONE_SFTP_KEY_FILE=%s", path);
}

static void rclone_add_known_hosts(struct program_environment *environment, char *files)
{
    char path[PATH_MAX];
    if (rclone_find_file(files, " ", path))
        environment_add(environment, "RCLONE_SFTP_KNOWN_HOSTS_FILE=%s", path);
}

// rclone has an SSH client of its own, which reads no ~/.ssh/config, and by default accepts any
// host key. So it gets what ssh would use.
static int rclone_apply_ssh_config(struct program_environment *environment, const char *destination,
                                   struct error *err)
{
    auto_free char *config = NULL;
    int r = run_program_within((const char *const[]){"ssh", "-G", "--", destination, NULL},
                               "openssh-client", SSH_CONFIG_MS, &config, err);
    for (char *rest = config, *value; !r && (value = strsep(&rest, "\n"));) {
        const char *key = strsep(&value, " ");
        if (!value)
            continue;
        if (strcmp(key, "hostname") == 0)
            environment_add(environment,
                            strchr(value, ':') ? "RCLONE_SFTP_HOST=[%s]" : "RCLONE_SFTP_HOST=%s",
                            value);
        else if (strcmp(key, "user") == 0)
            environment_add(environment, "RCLONE_SFTP_USER=%s", value);
        else if (strcmp(key, "port") == 0)
            environment_add(environment, "RCLONE_SFTP_PORT=%s", value);
        else if (strcmp(key, "identityfile") == 0)
            rclone_add_key(environment, value);
        else if (strcmp(key, "userknownhostsfile") == 0)
            rclone_add_known_hosts(environment, value);
        else if (strcmp(key, "proxyjump") == 0 || strcmp(key, "proxycommand") == 0)
            r = error_set(err, ENOTSUP,
                          "rclone can't use the %s of your SSH configuration: forward a port with "
                          "ssh -L, or mount the directory",
                          key);
    }
    rclone_add_known_hosts(environment, (char[]){"/etc/ssh/ssh_known_hosts /dev/null"});
    // Otherwise rclone runs commands on the server.
    environment_add(environment, "RCLONE_SFTP_SHELL_TYPE=none");
    environment_add(environment, "RCLONE_SFTP_DISABLE_HASHCHECK=true");
    return r == -ENOENT ? -(err->code = ENOPKG) : r;
}

// `address` is [USER@]HOST:PATH or //[USER@]HOST[:PORT]/PATH.
static int rclone_describe_sftp(struct program_environment *environment, const char *address,
                                char remote[PATH_MAX], struct error *err)
{
    char destination[BACKUP_LOCATION_SIZE + 8];
    const bool is_url = strncmp(address, "//", 2) == 0;
    const char *end = is_url ? strchrnul(address + 2, '/') : strchrnul(address, ':');
    snprintf(destination, sizeof(destination), "%s%.*s", is_url ? "ssh:" : "", (int)(end - address),
             address);
    snprintf(remote, PATH_MAX, ":sftp:%s", end + (*end != 0));
    return rclone_apply_ssh_config(environment, destination, err);
}

// `address` is [SCHEME://]HOST/BUCKET[/PATH].
static void rclone_describe_s3(struct program_environment *environment, const char *address,
                               char remote[PATH_MAX])
{
    char region[64];
    const char *scheme_end = strstr(address, "://"), *host = scheme_end ? scheme_end + 3 : address;
    const char *end = strchrnul(host, '/');
    const bool is_amazon = memmem(host, (size_t)(end - host), ".amazonaws.com", 14);
    snprintf(remote, PATH_MAX, ":s3:%s", end + (*end != 0));
    environment_add(environment, "RCLONE_S3_PROVIDER=%s", is_amazon ? "AWS" : "Other");
    if (is_amazon && sscanf(host, "s3%*[.-]%63[^.]", region) == 1 && strchr(region, '-'))
        environment_add(environment, "RCLONE_S3_REGION=%s", region);
    if (!is_amazon) // Amazon's endpoint follows from the region
        environment_add(environment, "RCLONE_S3_ENDPOINT=%s%.*s", scheme_end ? "" : "https://",
                        (int)(end - address), address);
}

// rclone reports its port only in its log.
static int rclone_await_port(struct backup_route *route, struct error *err)
{
    const uint64_t end = clock_monotonic_ns() + RCLONE_START_SECONDS * NSEC_PER_SEC;
    char log[LOG_SIZE], reason[300];
    for (; clock_monotonic_ns() < end; clock_sleep_ns(RCLONE_POLL_MS * NSEC_PER_MSEC)) {
        const char *line = programs_cut_line(programs_read_log(route->rclone_log, "", log),
                                             "Serving restic REST API on");
        unsigned port;
        if (line && sscanf(line, "%*[ []http://127.0.0.1:%5u", &port) == 1) {
            snprintf(route->server.url, sizeof(route->server.url), "http://127.0.0.1:%u/", port);
            return 0;
        }
        if (waitpid(route->rclone, NULL, WNOHANG) == 0)
            continue;
        route->rclone = 0;
        program_read_reason(route->rclone_log, reason, sizeof(reason));
        return error_set(
            err, EIO, "rclone failed: %s%s", reason,
            strstr(reason, "knownhosts:")
                ? ": log in once with ssh, so that known_hosts has all keys of the server"
                : "");
    }
    return error_set(err, ETIMEDOUT, "rclone hasn't reached the storage within %d s",
                     RCLONE_START_SECONDS);
}

static int rclone_start(struct backup_route *route, struct error *err)
{
    const char *location = route->target->location, *address = strchrnul(location, ':') + 1;
    auto_environment struct program_environment environment = {0};
    char remote[PATH_MAX], value[BACKUP_ENVIRONMENT_SIZE];
    uint8_t secret[16]; // other users of this host can connect to the port
    if (random_bytes(secret, sizeof(secret)))
        return error_set(err, EIO, "getrandom() failed");
    snprintf(route->server.user, sizeof(route->server.user), "ferry");
    environment_add(&environment, "RCLONE_USER=%s", route->server.user);
    environment_add(&environment, "RCLONE_PASS=%s",
                    hex_format(secret, sizeof(secret), route->server.password));
    for (const struct backup_login_variable *v = backup_login_variables; v->name; v++)
        if (v->for_rclone && backup_target_get(route->target, v->name, value, sizeof(value)))
            environment_add(&environment, "%s=%s", v->for_rclone, value);
    environment_inherit(&environment);
    environment_add(&environment, "RCLONE_LOW_LEVEL_RETRIES=2"); // the helper tries again, too
    snprintf(remote, sizeof(remote), "%s", address);
    // Only the target's own key is used, and never other credentials that this host may have.
    const bool is_s3 = strncmp(location, "s3:", 3) == 0;
    if (is_s3 && !backup_target_get(route->target, "AWS_SECRET_ACCESS_KEY", value, sizeof(value)))
        return error_set(err, EACCES, "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
    if (is_s3)
        rclone_describe_s3(&environment, address, remote);
    if (strncmp(location, "sftp:", 5) == 0 &&
        rclone_describe_sftp(&environment, address, remote, err))
        return -err->code;
    const char *const arguments[] = {
        "rclone", "serve", "restic", "--addr=127.0.0.1:0", "--log-format=", "--b2-hard-delete",
        "--",     remote,  NULL};
    const pid_t child = programs_start(arguments, &environment, -1, &route->rclone_log, err);
    if (child < 0)
        return child;
    route->rclone = child;
    return rclone_await_port(route, err);
}

// ---- routes ----

int backup_route_open(struct backup_route *route, const struct backup_target *target,
                      struct error *err)
{
    struct restic_server *server = &route->server;
    *route = (struct backup_route){.target = target, .rclone_log = -1};
    int r = backup_target_check(target->location, err);
    if (r || *target->location == '/')
        return r;
    if (strncmp(target->location, "rest:", 5) != 0)
        return rclone_start(route, err) ? backup_route_explain(route, err) : 0;
    snprintf(server->url, sizeof(server->url), "%s/", target->location + 5);
    backup_target_get(target, "RESTIC_REST_USERNAME", server->user, sizeof(server->user));
    backup_target_get(target, "RESTIC_REST_PASSWORD", server->password, sizeof(server->password));
    return 0;
}

void backup_route_close(struct backup_route *route)
{
    if (route->rclone) {
        kill(route->rclone, SIGKILL);
        program_wait(route->rclone, NULL);
    }
    cleanup_close(&route->rclone_log);
}

int backup_route_explain(const struct backup_route *route, struct error *err)
{
    char log[LOG_SIZE];
    const struct error cause = *err;
    const char *line =
        route->rclone && cause.code == EIO
            ? programs_cut_line(programs_read_log(route->rclone_log, "", log), "ERROR : ")
            : NULL;
    return error_set(err, cause.code, "the repository '%s': %s%s%s", route->target->location,
                     cause.message, line ? "; rclone: " : "", line ? line : "");
}

// ---- restic ----

enum { ESCAPED_SIZE = 3 * sizeof(((struct restic_server *)0)->password) };

static char *restic_escape_for_url(const char *text, char out[ESCAPED_SIZE])
{
    for (*out = 0; *text; text++)
        text_list_add(out, ESCAPED_SIZE, "",
                      isalnum((uint8_t)*text) || strchr("-._~$&+,;=", *text) ? "%c" : "%%%02X",
                      (uint8_t)*text);
    return out;
}

static int restic_explain_failure(const char *command, int log, const char *secret,
                                  struct error *err)
{
    char text[LOG_SIZE];
    programs_read_log(log, secret, text);
    // Before version 0.17, restic has no exit status for this.
    const char *holder = programs_cut_line(text, "is already locked ");
    if (holder)
        return error_set(err, EBUSY, "it is locked %s: try again later", holder);
    const char *reason = programs_cut_line(text, "Fatal: ");
    return error_set(err, EIO, "restic %s failed: %s", command,
                     reason  ? reason
                     : *text ? programs_cut_line(text, "")
                             : "no reason given");
}

int backup_route_run_restic(const struct backup_route *route, const char *const *arguments,
                            struct error *err)
{
    const struct restic_server *server = &route->server;
    const char *host = strstr(server->url, "://"), *password = route->target->password;
    auto_environment struct program_environment environment = {0};
    auto_close int input = memfd_create("password", MFD_CLOEXEC), log = -1;
    char user[ESCAPED_SIZE], secret[ESCAPED_SIZE] = "";
    int status = 0;
    if (file_range_write(input, password, strlen(password), 0) != 0)
        return error_set(err, EIO, "the password can't be passed to restic");
    if (host && *server->user)
        environment_add(&environment, "RESTIC_REPOSITORY=rest:%.*s://%s:%s@%s",
                        (int)(host - server->url), server->url,
                        restic_escape_for_url(server->user, user),
                        restic_escape_for_url(server->password, secret), host + 3);
    else
        environment_add(&environment, "RESTIC_REPOSITORY=%s", route->target->location);
    environment_add(&environment, "RESTIC_PASSWORD_FILE=/dev/stdin");
    environment_inherit(&environment);
    int r = programs_start(arguments, &environment, input, &log, err);
    if (r > 0 && (r = program_wait_within(r, RESTIC_LIMIT_MS, &status)))
        error_set_errno(err, -r, "waiting for restic %s", arguments[1]);
    if (!r && status)
        r = restic_explain_failure(arguments[1], log, secret, err);
    return r ? backup_route_explain(route, err) : 0;
}
