#include "programs/ferry/guest/ssh_way.h"

#include <arpa/inet.h>
#include <glob.h>
#include <stdarg.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/process/run_program.h"
#include "host/machines/login.h"
#include "host/machines/ssh_server.h"

enum { LOGIN_MS = 120000, SSH_FAILED = 255 };

void ssh_way_free(struct ssh_way *way)
{
    while (way->count)
        free(way->options[--way->count]);
}

int ssh_way_add(struct ssh_way *way, struct error *err, const char *format, ...)
{
    if (way->count == SSH_WAY_OPTIONS)
        return error_set(err, E2BIG, "cannot pass more than %d options to ssh", SSH_WAY_OPTIONS);
    va_list arguments;
    va_start(arguments, format);
    int n = vasprintf(&way->options[way->count], format, arguments);
    va_end(arguments);
    if (n < 0)
        return error_set(err, ENOMEM, "out of memory");
    way->count++;
    return 0;
}

unsigned ssh_way_append(const struct ssh_way *way, const char **arguments, unsigned count)
{
    for (unsigned i = 0; i < way->count; i++)
        arguments[count++] = way->options[i];
    return count;
}

// In ssh's paths, % starts a placeholder, and a few other characters can't be escaped at all.
static int ssh_way_add_path(struct ssh_way *way, const char *key, const char *path,
                            const char *suffix, struct error *err)
{
    char quoted[2 * PATH_MAX] = "";
    if (strpbrk(path, "\"\\$\n"))
        return error_set(err, EINVAL,
                         "ssh can't use files in '%s': choose a data directory without quotes, "
                         "backslashes and dollar signs",
                         path);
    for (size_t used = 0; *path && used + 3 < sizeof(quoted); path++) {
        if (*path == '%')
            quoted[used++] = '%';
        quoted[used++] = *path;
    }
    return ssh_way_add(way, err, "-o%s=\"%s%s\"", key, quoted, suffix);
}

int ssh_way_add_machine(struct ssh_way *way, const struct machine_config *config,
                        const char *directory, const char *user, struct error *err)
{
    struct sockaddr_in server;
    char address[INET_ADDRSTRLEN];
    if (ssh_way_add(way, err, "-oUser=%s", user) != 0 ||
        ssh_way_add(way, err, "-oForwardAgent=no") != 0 ||
        ssh_way_add(way, err, "-oStrictHostKeyChecking=yes") != 0 ||
        ssh_way_add(way, err, "-oHostKeyAlias=%s.ferry", config->name) != 0 ||
        ssh_way_add_path(way, "UserKnownHostsFile", directory, "/known_hosts", err) != 0 ||
        ssh_way_add_path(way, "IdentityFile", directory, "/ssh_key", err) != 0)
        return -err->code;
    if (!ssh_server_find(config, &server))
        return 0;
    inet_ntop(AF_INET, &server.sin_addr, address, sizeof(address));
    int r = ssh_way_add(way, err, "-oHostName=%s", address);
    return r ? r : ssh_way_add(way, err, "-oPort=%u", ntohs(server.sin_port));
}

// The standard names come first, because servers allow few attempts. ssh ignores duplicates.
void ssh_way_add_own_keys(struct ssh_way *way)
{
    glob_t found;
    if (glob("~/.ssh/{id_{ed25519,ecdsa,rsa}{,_sk},*.pub}", GLOB_TILDE | GLOB_BRACE, NULL, &found))
        return;
    for (char **path = found.gl_pathv; *path; path++) {
        char *extension = strrchr(*path, '.');
        if (strcmp(extension, ".pub") == 0)
            *extension = 0;
        if (access(*path, R_OK) == 0)
            ssh_way_add_path(way, "IdentityFile", *path, "", NULL);
    }
    globfree(&found);
}

int ssh_way_find(struct ssh_way *way, const struct machine_config *config, const char *directory,
                 const char *user, struct error *err)
{
    if (!ssh_server_find(config, &(struct sockaddr_in){0}))
        return error_set(err, EADDRNOTAVAIL, "'%s' hasn't requested an address by DHCP",
                         config->name);
    if (ssh_way_add(way, err, "-F/dev/null") != 0 ||
        ssh_way_add_machine(way, config, directory, user, err) != 0)
        return -err->code;
    // ssh always offers an agent's keys before those in files, which can use up the server's
    // MaxAuthTries. Only a separate connection can try ferry's key first.
    if (getenv("SSH_AUTH_SOCK")) {
        int r = ssh_way_add(way, err, "-oIdentitiesOnly=yes");
        if (r || ssh_way_try(way, &(struct error){0}) != -EACCES)
            return r;
        free(way->options[--way->count]);
    }
    ssh_way_add_own_keys(way);
    return 0;
}

int ssh_way_try(const struct ssh_way *way, struct error *err)
{
    const char *arguments[SSH_WAY_OPTIONS + 7] = {"ssh", "-n", "-oBatchMode=yes",
                                                  "-oConnectTimeout=30"};
    char reason[300];
    pid_t ssh;
    int status = 0, r = program_check_installed("ssh", "openssh-client", err);
    if (r)
        return r;
    const unsigned count = ssh_way_append(way, arguments, 4);
    arguments[count] = "guest";
    arguments[count + 1] = "exit";
    // A shell such as nologin explains itself on standard output.
    auto_close int output = memfd_create("ssh", MFD_CLOEXEC);
    r = program_start(arguments, -1, output, output, &ssh);
    if (r)
        return error_set_errno(err, -r, "starting ssh");
    if (program_wait_within(ssh, LOGIN_MS, &status) != 0)
        return error_set(err, EACCES, "the SSH server doesn't finish the login");
    if (status == 0)
        return 0;
    program_read_reason(output, reason, sizeof(reason));
    return error_set(err, WEXITSTATUS(status) == SSH_FAILED ? EACCES : ENOEXEC, "%s",
                     *reason ? reason : "the user's shell failed");
}
