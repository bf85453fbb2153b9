#include "programs/ferry/guest/ssh_args.h"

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

enum { LOGIN_MS = 120000, AGENT_MS = 5000, SSH_FAILED = 255 };
enum { FEW_KEYS = 2 }; // by default, sshd allows six attempts

void ssh_args_free(struct ssh_args *args)
{
    while (args->count)
        free(args->options[--args->count]);
}

int ssh_args_add(struct ssh_args *args, struct error *err, const char *format, ...)
{
    if (args->count == SSH_ARGS_LIMIT)
        return error_set(err, E2BIG, "too many ssh options (maximum: %d)", SSH_ARGS_LIMIT);
    va_list arguments;
    va_start(arguments, format);
    int n = vasprintf(&args->options[args->count], format, arguments);
    va_end(arguments);
    if (n < 0)
        return error_set(err, ENOMEM, "out of memory");
    args->count++;
    return 0;
}

unsigned ssh_args_append(const struct ssh_args *args, const char **arguments, unsigned count)
{
    for (unsigned i = 0; i < args->count; i++)
        arguments[count++] = args->options[i];
    return count;
}

// In ssh's paths, % starts a placeholder, and a few other characters can't be escaped at all.
static int ssh_args_add_path(struct ssh_args *args, const char *key, const char *path,
                             const char *suffix, struct error *err)
{
    char quoted[2 * PATH_MAX] = "";
    if (strpbrk(path, "\"\\$\n"))
        return error_set(err, EINVAL,
                         "ssh can't use files in '%s'. Use a data directory with no quotes, "
                         "backslashes or dollar signs in its path",
                         path);
    for (size_t used = 0; *path && used + 3 < sizeof(quoted); path++) {
        if (*path == '%')
            quoted[used++] = '%';
        quoted[used++] = *path;
    }
    return ssh_args_add(args, err, "-o%s=\"%s%s\"", key, quoted, suffix);
}

int ssh_args_add_machine(struct ssh_args *args, const struct machine_config *config,
                         const char *directory, const char *user, struct error *err)
{
    struct sockaddr_in server;
    char address[INET_ADDRSTRLEN];
    if (ssh_args_add(args, err, "-oUser=%s", user) != 0 ||
        ssh_args_add(args, err, "-oForwardAgent=no") != 0 ||
        ssh_args_add(args, err, "-oStrictHostKeyChecking=yes") != 0 ||
        ssh_args_add(args, err, "-oHostKeyAlias=%s.ferry", config->name) != 0 ||
        ssh_args_add_path(args, "UserKnownHostsFile", directory, "/known_hosts", err) != 0 ||
        ssh_args_add_path(args, "IdentityFile", directory, "/ssh_key", err) != 0)
        return -err->code;
    if (!ssh_server_find(config, &server))
        return 0;
    inet_ntop(AF_INET, &server.sin_addr, address, sizeof(address));
    int r = ssh_args_add(args, err, "-oHostName=%s", address);
    return r ? r : ssh_args_add(args, err, "-oPort=%u", ntohs(server.sin_port));
}

// The standard names come first, because servers allow few attempts. ssh ignores duplicates.
void ssh_args_add_own_keys(struct ssh_args *args)
{
    glob_t found;
    if (glob("~/.ssh/{id_{ed25519,ecdsa,rsa}{,_sk},*.pub}", GLOB_TILDE | GLOB_BRACE, NULL, &found))
        return;
    for (char **path = found.gl_pathv; *path; path++) {
        char *extension = strrchr(*path, '.');
        if (strcmp(extension, ".pub") == 0)
            *extension = 0;
        if (access(*path, R_OK) == 0)
            ssh_args_add_path(args, "IdentityFile", *path, "", NULL);
    }
    globfree(&found);
}

int ssh_args_choose_key(struct ssh_args *args, const char *path, struct error *err)
{
    if (access(path, R_OK) != 0)
        return error_set_errno(err, errno, "cannot read the SSH key '%s'", path);
    args->has_chosen_key = true;
    return ssh_args_add(args, err, "-i%s", path) ?: ssh_args_add(args, err, "-oIdentitiesOnly=yes");
}

static unsigned ssh_args_count_agent_keys(void)
{
    const char *arguments[] = {"ssh-add", "-l", NULL};
    auto_free char *list = NULL;
    unsigned count = 0;
    if (getenv("SSH_AUTH_SOCK"))
        run_program_within(arguments, "openssh-client", AGENT_MS, &list, &(struct error){0});
    for (const char *c = list; c && *c; c++)
        count += *c == '\n';
    return count;
}

// ssh always offers an agent's keys before those in files, which can use up the server's
// MaxAuthTries. If a trial login works with the files alone, this excludes all other keys.
static bool ssh_args_restrict_to_files(struct ssh_args *args)
{
    if (ssh_args_add(args, NULL, "-oIdentitiesOnly=yes") != 0)
        return false;
    if (ssh_args_try(args, &(struct error){0}) != -EACCES)
        return true;
    free(args->options[--args->count]);
    return false;
}

int ssh_args_find(struct ssh_args *args, const struct machine_config *config, const char *directory,
                  const char *user, bool is_login_user, struct error *err)
{
    if (!ssh_server_find(config, &(struct sockaddr_in){0}))
        return error_set(err, EADDRNOTAVAIL, "'%s' hasn't requested a DHCP lease yet",
                         config->name);
    if (ssh_args_add(args, err, "-F/dev/null") != 0 ||
        ssh_args_add_machine(args, config, directory, user, err) != 0)
        return -err->code;
    if (args->has_chosen_key)
        return 0;
    const unsigned agent_keys = ssh_args_count_agent_keys();
    if (agent_keys && is_login_user && ssh_args_restrict_to_files(args))
        return 0;
    ssh_args_add_own_keys(args);
    if (agent_keys > FEW_KEYS)
        ssh_args_restrict_to_files(args);
    return 0;
}

int ssh_args_try(const struct ssh_args *args, struct error *err)
{
    // Security keys are excluded, because they would silently wait for a touch.
    const char *arguments[SSH_ARGS_LIMIT + 8] = {
        "ssh", "-n", "-oBatchMode=yes", "-oConnectTimeout=30", "-oPubkeyAcceptedKeyTypes=-sk-*"};
    char reason[300];
    pid_t ssh;
    int status = 0, r = program_check_installed("ssh", "openssh-client", err);
    if (r)
        return r;
    const unsigned count = ssh_args_append(args, arguments, 5);
    arguments[count] = "guest";
    arguments[count + 1] = "exit";
    // A shell such as nologin explains itself on standard output.
    auto_close int output = memfd_create("ssh", MFD_CLOEXEC);
    r = program_start(arguments, -1, output, output, &ssh);
    if (r)
        return error_set_errno(err, -r, "cannot run ssh");
    if (program_wait_within(ssh, LOGIN_MS, &status) != 0)
        return error_set(err, EACCES, "the SSH login timed out");
    if (status == 0)
        return 0;
    program_read_reason(output, reason, sizeof(reason));
    return error_set(err, WEXITSTATUS(status) == SSH_FAILED ? EACCES : ENOEXEC, "%s",
                     *reason ? reason : "the user's shell failed");
}
