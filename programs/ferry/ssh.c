// ferry ssh, cp and ssh-config: the system's ssh and scp with the files that host/machines/login.h
// describes. vm_ssh.c has what differs for machines of a cluster. cp prefers ferry-guest.
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/retry.h"
#include "host/machines/host_path.h"
#include "host/machines/login.h"
#include "host/machines/run_record.h"
#include "host/machines/saved_machine.h"
#include "host/machines/ssh_server.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/cluster/vm_ssh.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/copy_helper.h"
#include "programs/ferry/guest/guest_access.h"
#include "programs/ferry/guest/login_check.h"
#include "programs/ferry/guest/stop_signals.h"
#include "vmm/runtime_dir.h"

struct ssh_options {
    struct common_options common;
    const char *user; // for a cluster's machine; NULL: the user that the machine was made for
    const char *identity;
    bool stdio;
    struct ssh_args passed; // options that ssh receives unchanged
};

// Finds the machine's data directory and its login user.
static int ssh_find_login(const struct common_options *common, const char *name,
                          char directory[PATH_MAX], char user[LOGIN_USER_SIZE], struct error *err)
{
    int r = name_is_valid(name)
                ? saved_machine_path(common->runtime_dir, name, NULL, directory, err)
                : error_set(err, EINVAL, "invalid machine name '%s'", name);
    if (!r)
        r = login_read_user(directory, user, err);
    if (r != -ENOENT)
        return r;
    if (!saved_machine_exists(common->runtime_dir, name))
        return error_set(err, ENOENT,
                         "cannot log in to '%s': machine not found (see `ferry ps -a`)", name);
    return error_set(err, ENOENT,
                     "cannot log in to '%s': this host has no SSH key for it. Either the machine "
                     "was transferred with `ferry receive`, or it wasn't created from an image",
                     name);
}

// Reads the configuration that is in effect, because pending changes only apply at the next start.
static int ssh_read_machine(const struct common_options *common, const char *name,
                            struct machine_config *config, struct error *err)
{
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, common->runtime_dir, err);
    if (r)
        return r;
    if (!run_record_describe_running(&dir, name, config))
        r = saved_machine_read(common->runtime_dir, name, config, err);
    runtime_dir_close(&dir);
    return r;
}

static int await_server(const struct login_check *check, struct error *err)
{
    const char *name = check->name;
    if (!runtime_dir_may_run(check->dir, name))
        return error_set(err, ESRCH, "'%s' isn't running. To start it, run: ferry start %s", name,
                         name);
    if (!ssh_server_is_reachable(check->config))
        return error_set(err, ENETUNREACH,
                         "cannot reach '%s' over SSH: it isn't connected to a user-mode or DHCP "
                         "network. If you just added a NIC, restart the machine. To "
                         "list networks, run: ferry net ls",
                         name);
    int r = login_check_await_server(check, err);
    if (!r && check->config->guest_program) // keeps the machine out of the cache of booted images
        machine_client_call(check->dir, name, "touch", NULL, &(struct error){0});
    return r;
}

static int ssh_find_local_args(const struct common_options *common, const char *name,
                               const char *user, struct ssh_args *args, struct error *err)
{
    struct runtime_dir dir;
    auto_config struct machine_config config = {0};
    char directory[PATH_MAX], login_user[LOGIN_USER_SIZE];
    int r = ssh_find_login(common, name, directory, login_user, err);
    if (!r)
        r = ssh_read_machine(common, name, &config, err);
    if (!r)
        r = runtime_dir_open(&dir, common->runtime_dir, err);
    if (!r) {
        const struct login_check check = {
            .common = common, .name = name, .dir = &dir, .config = &config, .directory = directory};
        r = await_server(&check, err);
        runtime_dir_close(&dir);
    }
    user = user ?: login_user;
    return r ? r
             : ssh_args_find(args, &config, directory, user, strcmp(user, login_user) == 0, err);
}

// Snapshots and migrations pause a machine briefly, which must not make a login fail.
static int ssh_await_unpaused(const struct common_options *common, const char *name,
                              struct error *err)
{
    enum { PAUSE_LIMIT_MS = 2000, POLL_MS = 100 };
    struct retry retry = retry_begin(PAUSE_LIMIT_MS, POLL_MS);
    for (;;) {
        json_auto_t *summary = guest_access_query(common, name);
        if (guest_access_refuse_paused(summary, name, NULL) == 0)
            return 0;
        if (!retry_pause(&retry))
            return guest_access_refuse_paused(summary, name, err);
    }
}

static int ssh_find_args(const struct subcommand *command, struct ssh_options *o, const char *name,
                         struct ssh_args *args, struct error *err)
{
    int r = machine_access_find(command, &o->common, name, NEED_GUEST, err);
    if (!r)
        r = ssh_await_unpaused(&o->common, name, err);
    if (!r && o->identity)
        r = ssh_args_choose_key(args, o->identity, err);
    if (r)
        return r;
    return o->common.in_cluster ? vm_ssh_find_args(&o->common, name, o->user, args, err)
                                : ssh_find_local_args(&o->common, name, o->user, args, err);
}

// Splits USER@NAME, as users of ssh write it. Returns the name.
static char *take_user(struct ssh_options *o, char *text)
{
    char *at = strchr(text, '@');
    if (!at)
        return text;
    *at = 0;
    o->user = text;
    return at + 1;
}

// Replaces this process with ssh or scp.
static int ssh_execute(const char **arguments, struct error *err)
{
    execvp(arguments[0], (char *const *)arguments);
    return errno == ENOENT
               ? error_set(err, ENOENT,
                           "%s isn't installed (Debian: apt-get install openssh-client)",
                           arguments[0])
               : error_set_errno(err, errno, "cannot run %s", arguments[0]);
}

// ---- ssh ----

static int ssh(const struct subcommand *command, void *values, struct error *err)
{
    struct ssh_options *o = values;
    auto_ssh_args struct ssh_args args = {0}, passed = o->passed;
    char **words = o->common.arguments, host[NAME_LIMIT + 8];
    const char *name = take_user(o, *words++);
    o->common.in_cluster = o->stdio;
    if (o->stdio && (o->user || o->identity || passed.count || *words))
        return options_usage_error(command, "--stdio only forwards the connection. Pass the user, "
                                            "options and command directly to ssh");
    if (o->stdio)
        return vm_ssh_join(&o->common, name, err);
    int r = ssh_find_args(command, o, name, &args, err);
    if (r)
        return r;
    size_t length = 0;
    while (words[length])
        length++;
    auto_free const char **call = calloc(length + args.count + passed.count + 5, sizeof(*call));
    if (!call)
        return error_set(err, ENOMEM, "out of memory");
    snprintf(host, sizeof(host), "%s.ferry", name);
    call[0] = "ssh";
    unsigned count = ssh_args_append(&args, call, 1);
    count = ssh_args_append(&passed, call, count);
    call[count++] = "--";
    call[count++] = host;
    if (*words && strcmp(*words, "--") == 0)
        words++;
    for (; *words; words++)
        call[count++] = *words;
    return ssh_execute(call, err);
}

static int ssh_pass_option(void *args, const char *option, const char *text, struct error *err)
{
    int r = ssh_args_add(args, err, "%s", option);
    return r || !strpbrk(option, "LRD") ? r : ssh_args_add(args, err, "%s", text);
}

#define OPTION_PASSED(name, character, value, ...)                                                 \
    KEYED_OPTION(name, value, ssh_pass_option, ((const char[]){'-', character, 0}),                \
                 struct ssh_options, passed, __VA_ARGS__, .letter = (character))
#define OPTION_USER                                                                                \
    TEXT_OPTION("user", "NAME", struct ssh_options, user,                                          \
                "User to log in as (default: the user set up when the machine was created)",       \
                .letter = 'u')

static const struct option_spec ssh_options[] = {
    OPTION_USER,
    TEXT_OPTION("identity", "FILE", struct ssh_options, identity,
                "Log in with this private key instead of trying all of yours", .letter = 'i'),
    OPTION_PASSED("tty", 't', NULL, "Allocate a terminal for the command"),
    OPTION_PASSED("local-forward", 'L', "SPEC",
                  "Forward a local port through the guest: PORT:HOST:PORT (repeatable)"),
    OPTION_PASSED("remote-forward", 'R', "SPEC",
                  "Forward a guest port through this host: PORT:HOST:PORT (repeatable)"),
    OPTION_PASSED("dynamic-forward", 'D', "PORT",
                  "Run a local SOCKS proxy that connects from the guest (repeatable)"),
    OPTION_PASSED("forward-agent", 'A', NULL, "Let the guest use your SSH agent"),
    OPTION_PASSED("no-command", 'N', NULL, "Only forward ports, without starting a shell"),
    OPTION_PASSED("background", 'f', NULL, "Continue in the background after logging in"),
    OPTION_PASSED("verbose", 'v', NULL, "Print ssh's debugging messages"),
    FLAG_OPTION(
        "stdio", struct ssh_options, stdio,
        "Connect standard input and output to the guest's SSH server, for use as a ProxyCommand",
        .scope = OPTION_IN_CLUSTER),
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};
const struct subcommand command_ssh = {
    .name = "ssh",
    .arguments = "[USER@]NAME [[--] COMMAND [ARGUMENT]...]",
    .summary = "Log in to a machine over SSH",
    .details = "As with ssh, the command is interpreted by the guest's shell. ferry exits with the "
               "command's status, or 255 if the connection fails.\n\n"
               "Connections to cluster machines are tunneled through the cluster's hosts, so the "
               "machine doesn't have to be directly reachable. ssh uses your own keys, and saves "
               "the machine's host key on first login.",
    .examples = "# Open a shell\n"
                "ferry ssh web\n"
                "# Run a single command\n"
                "ferry ssh web -- sudo apt-get install -y nginx\n"
                "# Run an interactive program\n"
                "ferry ssh --tty web top\n"
                "# Reach the guest's port 80 at localhost:8080\n"
                "ferry ssh -N -L 8080:localhost:80 web\n",
    .options = ssh_options,
    .hints = (const struct option_hint[]){{"-l", "use USER@NAME"},
                                          {"-o", "use plain ssh with `ferry ssh-config`"},
                                          {0}},
    .takes_command = true,
    OPTION_VALUES(struct ssh_options),
    .act = ssh,
};

// ---- cp ----

static const char *cp_skip_user(const char *text)
{
    const size_t length = strcspn(text, "@:/");
    return text[length] == '@' ? text + length + 1 : text;
}

// Splits [USER@]NAME:PATH. Returns false for a file of this host. A host's file whose name contains
// a colon is written ./NAME:PATH, as for scp.
static bool ssh_split(const char *text, char name[NAME_LIMIT + 1], const char **path)
{
    text = cp_skip_user(text);
    size_t length = strcspn(text, ":/");
    if (text[length] != ':' || length > NAME_LIMIT)
        return false;
    memcpy(name, text, length);
    name[length] = 0;
    *path = text + length + 1;
    return name_is_valid(name);
}

static int cp_by_program(const struct ssh_options *o, const char *name, const char *path,
                         bool from_machine, struct error *err)
{
    struct guest_access access = {0};
    if (*path == '~' && (!path[1] || path[1] == '/'))
        path += 1 + strspn(path + 1, "/");
    const struct guest_copy copy = {.user = o->user ? o->user : "",
                                    .host_path = o->common.arguments[from_machine],
                                    .guest_path = *path ? path : "."};
    struct copy_helper helper = {0};
    auto_config struct machine_config config = {0};
    int r = guest_access_read_shares(&o->common, name, &config, err);
    if (!r)
        r = from_machine
                ? copy_helper_open_target(&helper, copy.host_path, copy.guest_path, &config, err)
                : copy_helper_open_source(&helper, copy.host_path, &config, err);
    if (!r)
        r = stop_signals_begin(0, err) ?: guest_access_open(&access, &o->common, name, err);
    if (!r)
        r = guest_access_confine(&o->common, 0, err);
    if (!r)
        r = copy_helper_copy(&helper, access.client, &copy, err);
    if (r && !o->user && err->code == EREMOTEIO && strstr(err->message, strerror(EACCES)))
        error_append(err, "To copy as root, use 'root@%s:' with an absolute path", name);
    else if (r && !o->user && err->code == EREMOTEIO && *path != '/' &&
             strstr(err->message, strerror(ENOENT)))
        error_append(err, "Relative paths start in the login user's home directory, whereas `ferry "
                          "exec` runs in root's");
    copy_helper_close(&helper);
    guest_access_close(&access);
    return r == -EINTR ? stop_signals_status() : r;
}

// scp follows each link, also those that the guest makes in a shared folder during the copy.
static int cp_check_for_scp(const struct ssh_options *o, const char *name, const char *guest_path,
                            bool from_machine, struct error *err)
{
    auto_config struct machine_config config = {0};
    struct error why = {0};
    const char *entry = basename(guest_path);
    const bool is_one_entry = from_machine && entry[strspn(entry, ".~")];
    const char *path = o->common.arguments[from_machine], *pattern = is_one_entry ? entry : "*";
    int r = guest_access_read_shares(&o->common, name, &config, err);
    if (r || (host_path_check_unshared(path, pattern, &config, &why) == 0 &&
              host_path_check_tree(path, pattern, o->common.runtime_dir, &why) == 0))
        return r;
    return error_set(err, why.code, "cannot safely use scp here: %s", why.message);
}

// Copies the first argument to the second, and may replace or confine this process.
static int cp_one(const struct subcommand *command, struct ssh_options *o, bool from_machine,
                  struct error *err)
{
    auto_ssh_args struct ssh_args args = {0};
    char **arguments = o->common.arguments, name[NAME_LIMIT + 1], *remote;
    const char *guest_path = "";
    int side = from_machine ? 0 : 1;
    if (cp_skip_user(arguments[side]) != arguments[side])
        arguments[side] = take_user(o, arguments[side]);
    ssh_split(arguments[side], name, &guest_path);
    int r = machine_access_find(command, &o->common, name, NEED_GUEST, err);
    const bool has_pattern = from_machine && strpbrk(guest_path, "*?"); // only scp expands it
    if (r)
        return r;
    if (!has_pattern && guest_access_is_possible(&o->common, name))
        return cp_by_program(o, name, guest_path, from_machine, err);
    r = ssh_find_args(command, o, name, &args, err);
    // A guest that was still booting has started ferry-guest before its SSH server.
    if (!r && !has_pattern && guest_access_is_possible(&o->common, name))
        return cp_by_program(o, name, guest_path, from_machine, err);
    struct error refusal = {0};
    if (cp_check_for_scp(o, name, guest_path, from_machine, &refusal) != 0) {
        *err = refusal; // also after a failed login, because a repaired one wouldn't help
        return -refusal.code;
    }
    if (r)
        return r;
    if (asprintf(&remote, "%s.ferry:%s", name, guest_path) < 0)
        return STATUS_FAILED;
    arguments[side] = remote;
    const char *call[SSH_ARGS_LIMIT + 6] = {"scp", "-r"};
    unsigned count = ssh_args_append(&args, call, 2);
    call[count++] = "--";
    call[count++] = arguments[0];
    call[count++] = arguments[1];
    r = ssh_execute(call, err);
    free(remote);
    return r;
}

// Returns the name that the copy of `source` will have, which is stored in `buffer`.
static const char *cp_entry_name(const char *source, char buffer[PATH_MAX])
{
    char name[NAME_LIMIT + 1];
    const char *path;
    snprintf(buffer, PATH_MAX, "%s", ssh_split(source, name, &path) ? path : source);
    for (size_t length = strlen(buffer); length && buffer[length - 1] == '/';)
        buffer[--length] = 0;
    return basename(buffer);
}

// Checks one of several sources before anything is copied.
static int cp_check_source(char *const *sources, size_t index, struct error *err)
{
    char name[NAME_LIMIT + 1], buffer[PATH_MAX], other[PATH_MAX];
    const char *path = sources[index];
    if (!ssh_split(path, name, &path) && access(path, R_OK) != 0)
        return error_set_errno(err, errno, "cannot copy '%s'", path);
    const char *entry = cp_entry_name(sources[index], buffer);
    for (size_t i = 0; i < index && entry[strspn(entry, ".")] && !strpbrk(entry, "*?"); i++) {
        if (strcmp(cp_entry_name(sources[i], other), entry) == 0)
            return error_set(err, EEXIST,
                             "'%s' and '%s' have the same name, so one would overwrite the other. "
                             "Copy them to different destinations",
                             sources[index], sources[i]);
    }
    return 0;
}

// Runs cp_one() in a child process for each source. The children return from this function too.
static int cp_several(const struct subcommand *command, struct ssh_options *o, size_t count,
                      bool from_machine, struct error *err)
{
    char **sources = o->common.arguments, target[2 * PATH_MAX];
    const bool is_home = !from_machine && !strchr(sources[count], ':')[1];
    // With a final dot, the copy fails unless the target is an existing directory.
    snprintf(target, sizeof(target), "%s%s", sources[count],
             is_home || !*sources[count] ? "" : "/.");
    if (from_machine && access(target, F_OK) != 0)
        return error_set_errno(err, errno, "cannot copy multiple sources to '%s'", sources[count]);
    for (size_t i = 0; i < count; i++) {
        int status;
        const pid_t child = fork();
        if (child == 0) {
            struct ssh_options one = *o;
            one.common.arguments = (char *[]){sources[i], target, NULL};
            prctl(PR_SET_PDEATHSIG, SIGTERM);
            return cp_one(command, &one, from_machine, err);
        }
        if (child < 0 || waitpid(child, &status, 0) < 0)
            return error_set_errno(err, errno, "cannot copy '%s'", sources[i]);
        if (status != 0)
            return error_set(err, EIO,
                             "cannot copy '%s' to directory '%s' (%zu of %zu items were copied)",
                             sources[i], sources[count], i, count);
    }
    return 0;
}

static int cp(const struct subcommand *command, void *values, struct error *err)
{
    struct ssh_options *o = values;
    char **arguments = o->common.arguments, name[NAME_LIMIT + 1];
    const char *path;
    size_t count = 1;
    while (arguments[count + 1])
        count++;
    const bool from_machine = !ssh_split(arguments[count], name, &path);
    for (size_t i = 0; i < count; i++) {
        if (ssh_split(arguments[i], name, &path) != from_machine)
            return options_usage_error(command, "either the source or the target (but not both) "
                                                "must be a guest path, such as web:/srv");
        if (strcmp(arguments[from_machine ? count : i], "-") == 0)
            return options_usage_error(
                command, "streaming an archive with '-' isn't supported. Use `ferry exec %s`",
                from_machine ? "NAME tar -c PATH" : "-i NAME tar -x -C PATH");
        if (count > 1 && cp_check_source(arguments, i, err) != 0)
            return -err->code;
    }
    return count > 1 ? cp_several(command, o, count, from_machine, err)
                     : cp_one(command, o, from_machine, err);
}

static const struct option_spec cp_options[] = {
    OPTION_USER, OPTIONS_RUNTIME_DIR, OPTIONS_CLUSTER, {0}};
const struct subcommand command_cp = {
    .name = "cp",
    .arguments = "SOURCE... TARGET",
    .summary = "Copy files to or from a machine",
    .details =
        "Specify guest files as [USER@]NAME:PATH, where PATH is absolute or relative to the home "
        "directory. If you copy multiple sources, TARGET must be an existing directory.\n\n"
        "Files are transferred through the guest agent (ferry-guest), so no network is required. "
        "ferry falls back to scp if the agent isn't running or you use a pattern such as "
        "'web:*.log'.",
    .examples = "# Copy a directory into the guest\n"
                "ferry cp site/ web:\n"
                "# Copy a file from the guest\n"
                "ferry cp web:/etc/hosts .\n",
    .options = cp_options,
    .hints = (const struct option_hint[]){{"-r", "directories are always copied recursively"}, {0}},
    OPTION_VALUES(struct ssh_options),
    .act = cp,
};

// ---- ssh-config ----

static int print_config(const struct common_options *common, const char *name, struct error *err)
{
    auto_config struct machine_config config = {0};
    auto_ssh_args struct ssh_args args = {0};
    char directory[PATH_MAX], user[LOGIN_USER_SIZE];
    int r = ssh_find_login(common, name, directory, user, err);
    if (!r)
        r = ssh_read_machine(common, name, &config, err);
    if (!r)
        r = ssh_args_add_machine(&args, &config, directory, user, err);
    if (r)
        return r;
    ssh_args_add_own_keys(&args);
    printf("Host %s.ferry\n", name);
    for (unsigned i = 0; i < args.count; i++) {
        *strchr(args.options[i], '=') = ' ';
        printf("    %s\n", args.options[i] + strlen("-o"));
    }
    // Machines share an address, so a `Host *` section could otherwise lead to the wrong server.
    printf("    ControlPath none\n    ProxyJump none\n");
    // Otherwise an agent with many keys would use up the attempts before ssh offers ferry's key.
    printf("Match originalhost %s.ferry user %s\n    IdentitiesOnly yes\n", name, user);
    return 0;
}

static int print_if_known(const char *name, void *opaque)
{
    print_config(opaque, name, &(struct error){0});
    return 0;
}

static const struct option_spec options[] = {OPTIONS_RUNTIME_DIR, {0}};
static int ssh_config(const struct subcommand *command, void *values, struct error *err)
{
    struct common_options *common = values;
    const char *name = common->arguments[0];
    return name ? print_config(common, name, err)
                : saved_machine_list(common->runtime_dir, print_if_known, common, err);
}

const struct subcommand command_ssh_config = {
    .name = "ssh-config",
    .arguments = "[NAME]",
    .summary = "Print an SSH configuration for ssh, rsync and editors",
    .details = "Once you include the output in your SSH configuration, you can reach machine 'web' "
               "as web.ferry:\n"
               "  ferry ssh-config >~/.ssh/ferry    # then add to ~/.ssh/config: Include ferry\n"
               "  rsync -a site/ web.ferry:/srv/",
    .examples = "# Print one machine's SSH configuration\n"
                "ferry ssh-config web\n",
    .options = options,
    .act = ssh_config,
};
