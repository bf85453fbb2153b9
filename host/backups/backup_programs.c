#include "host/backups/backup_programs.h"

#include <ctype.h>
#include <fnmatch.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/files/data_dir.h"
#include "base/files/file_range.h"
#include "base/files/temporary_directory.h"
#include "base/ids.h"
#include "base/process/memory_limit.h"
#include "base/process/program_log.h"
#include "base/process/run_program.h"
#include "base/retry.h"
#include "base/sandbox/confined_spawn.h"
#include "base/text/hex.h"
#include "base/text/text_list.h"
#include "host/backups/sftp_login.h"
#include "host/backups/stale_locks.h"

// No program can listen on this port.
#define DEAD_PROXY "127.0.0.1:0"
#define REDIRECTED "the server returned a redirect, which ferry doesn't follow"

enum {
    VARIABLES_LIMIT = 128,
    LOG_SIZE = 8192, // the part that is read
    LOG_LIMIT = 16 << 20,
    RCLONE_START_SECONDS = 90,
    RCLONE_POLL_MS = 20,
    PORTS_LIMIT = 3,
    DNS_PORT = 53,
    RESTIC_LIMIT_MS = 24 * 3600 * 1000,
};

// Enough for each key file that ferry accepts. Whoever can write to a repository can add key and
// index files for which restic would take any amount.
#define RESTIC_FIXED_MEMORY (UINT64_C(1) << 30)

// ---- environments ----

// All that a program gets.
struct program_environment {
    char *variables[VARIABLES_LIMIT + 1];
    unsigned count;
    bool has_failed;
    int input; // its standard input, or -1
    struct confinement confinement;
    uint64_t memory_limit; // in bytes; 0: MEMORY_LIMIT_USUAL
    uint16_t ports[PORTS_LIMIT + 1];
};
#define auto_environment __attribute__((cleanup(environment_free)))

static void environment_free(struct program_environment *environment)
{
    cleanup_close(&environment->input);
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

// `names` is a pattern of fnmatch().
static void environment_inherit(struct program_environment *environment, const char *names)
{
    for (char **variable = environ; *variable; variable++) {
        char name[100];
        snprintf(name, sizeof(name), "%.*s", (int)strcspn(*variable, "="), *variable);
        if (fnmatch(names, name, FNM_EXTMATCH) == 0)
            environment_add(environment, "%s", *variable);
    }
}

// Lets the program read the files that its variables name, such as keys and certificates.
static void environment_allow_files(struct program_environment *environment)
{
    static const char names[] = "@(SSL_CERT_FILE|RCLONE_*_@(FILE|CERT)|RCLONE_CLIENT_KEY)=*";
    for (unsigned i = 0, count = 0; i < environment->count; i++) {
        const char *variable = environment->variables[i], *path = strchr(variable, '=') + 1;
        struct stat st;
        if (count < CONFINEMENT_FILES_LIMIT && fnmatch(names, variable, FNM_EXTMATCH) == 0 &&
            strncmp(path, "/proc/", 6) != 0 && stat(path, &st) == 0 && S_ISREG(st.st_mode))
            environment->confinement.files[count++] = path;
    }
}

// ---- the addresses that a program may reach ----

// `url` is [SCHEME://][LOGIN@]HOST[:PORT][/PATH]. Returns false if it has no valid host.
static bool url_find_server(const char *url, struct host_port *server)
{
    const char *scheme_end = strstr(url, "://"), *begin = scheme_end ? scheme_end + 3 : url;
    const char *end = strchrnul(begin, '/'),
               *login_end = memrchr(begin, '@', (size_t)(end - begin));
    if (login_end)
        begin = login_end + 1;
    if (!host_port_parse_part(begin, (size_t)(end - begin), true, server))
        return false;
    if (!*server->port)
        snprintf(server->port, sizeof(server->port), strncmp(url, "https:", 6) == 0 ? "443" : "80");
    return true;
}

static void environment_allow_server(struct program_environment *environment,
                                     const struct host_port *server)
{
    struct confinement *confinement = &environment->confinement;
    const bool is_first = !confinement->tcp_ports;
    confinement->tcp_ports = environment->ports;
    environment->ports[0] = DNS_PORT;
    environment->ports[is_first ? 1 : 2] = (uint16_t)strtoul(server->port, NULL, 10);
    // Only Avahi's Unix socket resolves such a name.
    confinement->network |=
        fnmatch("*.local", server->host, 0) == 0 ? CALLS_SOCKETS : CALLS_INTERNET;
}

// Returns the user's proxy for the URL, as Go chooses it, or NULL.
static const char *url_find_proxy(const char *url, const struct host_port *server)
{
    const bool is_https = strncmp(url, "https:", 6) == 0;
    const char *proxy = getenv(is_https ? "HTTPS_PROXY" : "HTTP_PROXY");
    if (!proxy || !*proxy)
        proxy = getenv(is_https ? "https_proxy" : "http_proxy");
    if (fnmatch("@(localhost|127.+([0-9.])|::1)", server->host, FNM_EXTMATCH) == 0)
        return NULL;
    return proxy && *proxy ? proxy : NULL;
}

// restic and rclone follow each redirection, and have no option against that. So all addresses but
// the server's get a proxy that doesn't exist. Go uses no proxy for this host's loopback addresses,
// so landlock also limits the ports. If the user has a proxy, that decides where requests may go.
static int environment_allow_url(struct program_environment *environment, const char *url,
                                 struct error *err)
{
    struct host_port server, through;
    if (!url_find_server(url, &server))
        return error_set(err, EINVAL, "invalid server address: expected HOST or HOST:PORT");
    const char *proxy = url_find_proxy(url, &server);
    environment_allow_server(environment, &server);
    environment_inherit(environment, "SSL_CERT_FILE");
    if (proxy && url_find_server(proxy, &through)) {
        environment_allow_server(environment, &through);
        environment_inherit(environment, "@(*_proxy|*_PROXY)");
        return 0;
    }
    // At Amazon, each bucket and region has a name of its own.
    const char *amazon = strstr(server.host, ".amazonaws.com");
    environment_add(environment, "HTTP_PROXY=http://" DEAD_PROXY);
    environment_add(environment, "HTTPS_PROXY=http://" DEAD_PROXY);
    environment_add(environment, strchr(server.host, ':') ? "NO_PROXY=[%s]:%s" : "NO_PROXY=%s:%s",
                    amazon ? amazon : server.host, server.port);
    return 0;
}

// ---- programs ----

// Returns the child's ID, or -errno with a message. The caller closes *log, which gets the
// program's errors. SIGINT makes restic remove its lock.
static pid_t programs_start(const char *const *arguments, struct program_environment *environment,
                            int *log, struct error *err)
{
    if (program_check_installed(arguments[0], arguments[0], err)) {
        err->code = ENOPKG; // ENOENT would mean that the repository is missing
        return -ENOPKG;
    }
    environment_inherit(environment, "@(HOME|USER|TZ|FERRY_RUNTIME_DIR)");
    environment_add(environment, "GOMAXPROCS=4"); // each CPU would take memory for buffers
    environment_allow_files(environment);
    if (environment->has_failed)
        return error_set(err, E2BIG, "too many environment variables for %s", arguments[0]);
    *log = program_log_create(LOG_LIMIT);
    const struct process_spawn spawn = {.program = arguments[0],
                                        .arguments = arguments,
                                        .environment = (const char *const *)environment->variables,
                                        .fds = {environment->input, -1, *log},
                                        .fd_count = 3,
                                        .death_signal = SIGINT,
                                        .memory_limit =
                                            environment->memory_limit ?: MEMORY_LIMIT_USUAL};
    const pid_t child = *log < 0 ? *log : confined_spawn(&spawn, &environment->confinement);
    return child < 0 ? error_set_errno(err, -child, "cannot start %s", arguments[0]) : child;
}

// Reads the end of a log, and hides `secret` in it.
static char *programs_read_log(int log, const char *secret, char text[LOG_SIZE])
{
    const off_t end = lseek(log, 0, SEEK_CUR);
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

// `address` is [USER@]HOST:PATH or //[USER@]HOST[:PORT]/PATH.
static int rclone_describe_sftp(struct program_environment *environment, const char *address,
                                char remote[PATH_MAX], struct error *err)
{
    char destination[BACKUP_LOCATION_SIZE + 8];
    struct sftp_login login;
    const bool is_url = strncmp(address, "//", 2) == 0;
    const char *end = is_url ? strchrnul(address + 2, '/') : strchrnul(address, ':');
    snprintf(destination, sizeof(destination), "%s%.*s", is_url ? "ssh:" : "", (int)(end - address),
             address);
    snprintf(remote, PATH_MAX, ":sftp:%s", end + (*end != 0));
    const int r = sftp_login_find(&login, destination, err);
    environment->input = login.known_hosts;
    if (r)
        return r;
    environment_allow_server(environment, &login.server);
    environment_add(environment,
                    strchr(login.server.host, ':') ? "RCLONE_SFTP_HOST=[%s]"
                                                   : "RCLONE_SFTP_HOST=%s",
                    login.server.host);
    environment_add(environment, "RCLONE_SFTP_PORT=%s", login.server.port);
    environment_add(environment, "RCLONE_SFTP_USER=%s", login.user);
    environment_add(environment, "RCLONE_SFTP_KNOWN_HOSTS_FILE=/proc/self/fd/0");
    if (*login.key_file) {
        environment_add(environment, "RCLONE_SFTP_KEY_FILE=%s", login.key_file);
    } else { // rclone then asks the agent
        environment_add(environment, "SSH_AUTH_SOCK=%s", login.agent);
        environment->confinement.network |= CALLS_SOCKETS;
    }
    // Otherwise rclone runs commands on the server.
    environment_add(environment, "RCLONE_SFTP_SHELL_TYPE=none");
    environment_add(environment, "RCLONE_SFTP_DISABLE_HASHCHECK=true");
    return 0;
}

// `address` is [SCHEME://]HOST/BUCKET[/PATH].
static int rclone_describe_s3(struct program_environment *environment,
                              const struct backup_target *target, const char *address,
                              char remote[PATH_MAX], struct error *err)
{
    char region[64], endpoint[BACKUP_LOCATION_SIZE + 8], key[2];
    const char *scheme_end = strstr(address, "://"), *host = scheme_end ? scheme_end + 3 : address;
    const char *end = strchrnul(host, '/');
    const bool is_amazon = memmem(host, (size_t)(end - host), ".amazonaws.com", 14);
    // Only the target's own key is used, and never other credentials that this host may have.
    if (!backup_target_get(target, "AWS_SECRET_ACCESS_KEY", key, sizeof(key)))
        return error_set(err, EACCES,
                         "missing S3 credentials. Set AWS_ACCESS_KEY_ID and "
                         "AWS_SECRET_ACCESS_KEY");
    snprintf(remote, PATH_MAX, ":s3:%s", end + (*end != 0));
    environment_add(environment, "RCLONE_S3_PROVIDER=%s", is_amazon ? "AWS" : "Other");
    if (is_amazon && sscanf(host, "s3%*[.-]%63[^.]", region) == 1 && strchr(region, '-'))
        environment_add(environment, "RCLONE_S3_REGION=%s", region);
    if (is_amazon) { // Amazon's endpoint follows from the region
        snprintf(endpoint, sizeof(endpoint), "https://%.*s", (int)(end - host), host);
    } else {
        snprintf(endpoint, sizeof(endpoint), "%s%.*s", scheme_end ? "" : "https://",
                 (int)(end - address), address);
        environment_add(environment, "RCLONE_S3_ENDPOINT=%s", endpoint);
    }
    return environment_allow_url(environment, endpoint, err);
}

// Only rclone knows which files and servers a remote of the user's configuration needs. rclone also
// writes new tokens to that configuration.
static void rclone_describe_remote(struct program_environment *environment, const char *address,
                                   char remote[PATH_MAX])
{
    snprintf(remote, PATH_MAX, "%s", address);
    environment_inherit(environment,
                        "@(TMPDIR|XDG_CONFIG_HOME|SSH_AUTH_SOCK|SSL_CERT_FILE|*_proxy|*_PROXY)");
    environment->confinement =
        (struct confinement){.network = CALLS_SOCKETS, .has_all_files = true};
}

static int rclone_describe(struct program_environment *environment,
                           const struct backup_target *target, char remote[PATH_MAX],
                           struct error *err)
{
    const char *location = target->location, *address = strchrnul(location, ':') + 1;
    const bool is_configured = strncmp(location, "rclone:", 7) == 0;
    char value[BACKUP_ENVIRONMENT_SIZE];
    for (const struct backup_login_variable *v = backup_login_variables; v->name; v++)
        if (v->for_rclone && backup_target_get(target, v->name, value, sizeof(value)))
            environment_add(environment, "%s=%s", v->for_rclone, value);
    if (!is_configured)
        environment_add(environment, "RCLONE_CONFIG=/dev/null");
    environment_inherit(environment, "RCLONE_*");
    environment_add(environment, "RCLONE_LOW_LEVEL_RETRIES=2"); // the helper tries again, too
    if (is_configured) {
        rclone_describe_remote(environment, address, remote);
        return 0;
    }
    if (strncmp(location, "s3:", 3) == 0)
        return rclone_describe_s3(environment, target, address, remote, err);
    return rclone_describe_sftp(environment, address, remote, err);
}

// A key may be good for one bucket, and for nothing else. So a failure counts only when restic
// can't write to the bucket.
static void rclone_try_to_create_bucket(const struct backup_target *target)
{
    auto_environment struct program_environment environment = {.input = -1};
    auto_close int log = -1;
    struct error ignored;
    char remote[PATH_MAX];
    const char *const arguments[] = {"rclone", "mkdir", "--retries=1", "--", remote, NULL};
    if (rclone_describe(&environment, target, remote, &ignored))
        return;
    const pid_t child = programs_start(arguments, &environment, &log, &ignored);
    if (child > 0)
        program_wait_within(child, RCLONE_START_SECONDS * 1000, &(int){0});
}

// Errors of SSH come from rclone's own client, because ssh has just logged in.
static const char *rclone_advise(const char *reason)
{
    if (strstr(reason, "knownhosts:"))
        return ". rclone and ssh use different host key types, so add all of the server's keys to "
               "known_hosts with ssh-keyscan";
    if (strstr(reason, "ssh: "))
        return ". Login works with ssh but not with rclone's built-in client. Use a different key "
               "type, or mount the directory";
    return "";
}

// rclone reports its port only in its log.
static int rclone_await_port(struct backup_route *route, struct error *err)
{
    struct retry retry = retry_begin(RCLONE_START_SECONDS * 1000ull, RCLONE_POLL_MS);
    char log[LOG_SIZE], reason[300];
    do {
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
        // The reason is the last line, so cut off the unused part of the log, a memfd.
        (void)!ftruncate(route->rclone_log, lseek(route->rclone_log, 0, SEEK_CUR));
        program_read_reason(route->rclone_log, reason, sizeof(reason));
        return error_set(err, EIO, "rclone failed with \"%s\"%s", reason, rclone_advise(reason));
    } while (retry_pause(&retry));
    return error_set(err, ETIMEDOUT, "timed out after %d seconds waiting for rclone to connect",
                     RCLONE_START_SECONDS);
}

static int rclone_start(struct backup_route *route, struct error *err)
{
    auto_environment struct program_environment environment = {.input = -1};
    char remote[PATH_MAX];
    uint8_t secret[16]; // other users of this host can connect to the port
    if (random_bytes(secret, sizeof(secret)))
        return error_set(err, EIO, "getrandom() failed");
    snprintf(route->server.user, sizeof(route->server.user), "ferry");
    environment_add(&environment, "RCLONE_USER=%s", route->server.user);
    environment_add(&environment, "RCLONE_PASS=%s",
                    hex_format(secret, sizeof(secret), route->server.password));
    int r = rclone_describe(&environment, route->target, remote, err);
    if (r)
        return r;
    // Otherwise rclone creates the bucket before it writes, and fails if the key may not do that.
    if (strncmp(route->target->location, "s3:", 3) == 0)
        environment_add(&environment, "RCLONE_S3_NO_CHECK_BUCKET=true");
    const char *const arguments[] = {
        "rclone", "serve", "restic", "--addr=127.0.0.1:0", "--log-format=", "--b2-hard-delete",
        "--",     remote,  NULL};
    const pid_t child = programs_start(arguments, &environment, &route->rclone_log, err);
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
    error_set(err, cause.code,
              cause.code == EBADMSG ? "repository '%s' is damaged: %s"
                                    : "cannot access repository '%s': %s",
              route->target->location, cause.message);
    if (line && strstr(line, DEAD_PROXY))
        return error_set(err, cause.code, "%s: " REDIRECTED, err->message);
    return line ? error_append(err, "rclone reported \"%s\"", line) : -cause.code;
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

// Go says so first, and then prints the stacks of all its threads.
static bool restic_lacks_memory(int log)
{
    char text[LOG_SIZE] = "";
    (void)!pread(log, text, sizeof(text) - 1, 0);
    return strstr(text, "runtime: out of memory") || strstr(text, "fatal error: out of memory") ||
           strstr(text, "runtime: cannot allocate memory") || strstr(text, "pthread_create failed");
}

static int restic_explain_failure(const char *command, int status, int log, const char *secret,
                                  struct error *err)
{
    char text[LOG_SIZE];
    programs_read_log(log, secret, text);
    // Before version 0.17, restic has no exit status for this.
    const char *holder = programs_cut_line(text, "is already locked ");
    char pid[11], host[65];
    if (holder && sscanf(holder, "%*[^P]PID %10s on %64s", pid, host) == 2)
        return error_set(err, EBUSY, "it's locked by process %s on host '%s'. " RESTIC_LOCK_ADVICE,
                         pid, host);
    if (holder)
        return error_set(err, EBUSY, "it's locked by another process. " RESTIC_LOCK_ADVICE);
    if (strstr(text, DEAD_PROXY))
        return error_set(err, EIO, "restic %s failed because " REDIRECTED, command);
    if (restic_lacks_memory(log))
        return error_set(
            err, ENOMEM,
            "restic %s exceeded its memory limit, which is based on backup size and capped at half "
            "of host memory. Check keys/ and index/ for stray files, or use a larger host",
            command);
    if (WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL)
        return error_set(
            err, EIO,
            "restic %s was killed, possibly because the host ran out of memory. Check dmesg",
            command);
    const char *reason = programs_cut_line(text, "Fatal: ");
    return error_set(err, EIO, "`restic %s` reported: %s", command,
                     reason  ? reason
                     : *text ? programs_cut_line(text, "")
                             : "unknown error");
}

// restic writes new packs to temporary files first. It gets one directory: the repository, or for a
// server `temporary`. `secret` returns the password of the server as the URL has it.
static int restic_describe(struct program_environment *environment,
                           const struct backup_route *route, struct temporary_directory *temporary,
                           char secret[ESCAPED_SIZE], struct error *err)
{
    const struct restic_server *server = &route->server;
    const char *host = strstr(server->url, "://");
    char user[ESCAPED_SIZE];
    if (!host) {
        environment->confinement.directory = route->target->location;
        environment_add(environment, "RESTIC_REPOSITORY=.");
        environment_add(environment, "TMPDIR=.");
        return 0;
    }
    int r = temporary_directory_create(temporary, err);
    if (r)
        return r;
    environment->confinement.directory = temporary->path;
    environment_add(environment, "TMPDIR=%s", temporary->path);
    if (*server->user)
        environment_add(environment, "RESTIC_REPOSITORY=rest:%.*s://%s:%s@%s",
                        (int)(host - server->url), server->url,
                        restic_escape_for_url(server->user, user),
                        restic_escape_for_url(server->password, secret), host + 3);
    else
        environment_add(environment, "RESTIC_REPOSITORY=%s", route->target->location);
    return environment_allow_url(environment, server->url, err);
}

int backup_route_run_restic(const struct backup_route *route, const char *const *arguments,
                            struct error *err)
{
    const char *password = route->target->password;
    auto_temporary_directory struct temporary_directory temporary = {0};
    auto_environment struct program_environment environment = {
        .input = memfd_create("password", MFD_CLOEXEC)};
    auto_close int log = -1;
    char secret[ESCAPED_SIZE] = "", host_name[RESTIC_LOCK_HOST_SIZE];
    int status = 0;
    if (file_range_write(environment.input, password, strlen(password), 0) != 0)
        return error_set(err, EIO, "cannot pass the password to restic");
    environment_add(&environment, "RESTIC_PASSWORD_FILE=/proc/self/fd/0");
    stale_locks_name_host(host_name);
    environment.confinement.host_name = host_name;
    environment.memory_limit =
        MIN(RESTIC_FIXED_MEMORY + route->restic_memory, memory_limit_largest());
    int r = restic_describe(&environment, route, &temporary, secret, err);
    if (!r)
        r = programs_start(arguments, &environment, &log, err);
    if (r > 0) {
        r = program_wait_within(r, RESTIC_LIMIT_MS, &status);
        if (r)
            error_set_errno(err, -r, "cannot wait for restic %s", arguments[1]);
    }
    if (!r && status)
        r = restic_explain_failure(arguments[1], status, log, secret, err);
    return r ? backup_route_explain(route, err) : 0;
}

int backup_route_create_repository(const struct backup_route *route, struct error *err)
{
    static const char *const init[] = {"restic", "init", "--repository-version=2", "--no-cache",
                                       NULL};
    const char *location = route->target->location;
    const int r = *location == '/' ? data_dir_create(location) : 0;
    if (r)
        return error_set_errno(err, -r, "cannot create repository '%s'", location);
    if (strncmp(location, "s3:", 3) == 0)
        rclone_try_to_create_bucket(route->target);
    return backup_route_run_restic(route, init, err);
}
