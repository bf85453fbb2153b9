#include "host/machines/login.h"

#include <fcntl.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "base/files/whole_file.h"
#include "base/json_fields.h"
#include "base/tls/ssh_key.h"
#include "host/images/iso9660.h"
#include "host/images/seed.h"
#include "host/images/user_data.h"
#include "host/images/work_files.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_options.h"
#include "vmm/helpers/port_forward.h"

// The credential with the guest's private host key, which configurations must not show.
#define SECRET_FILE "ssh_host_credential"
// The comment of a host key that isn't pinned yet. It follows the key through migrations.
#define PROVISIONAL " (provisional)"

enum { PORT_TRIES = 200, KEY_LIMIT = 16 * 1024 };

// ---- options ----

bool login_is_wanted(const struct login_options *options)
{
    return options->user || options->user_data || options->keys.count;
}

const char *login_find_user(const struct login_options *options)
{
    if (options->user)
        return options->user;
    if (*options->user_of_data)
        return options->user_of_data;
    const struct passwd *caller = getpwuid(geteuid());
    return caller && seed_user_is_valid(caller->pw_name) ? caller->pw_name : "ferry";
}

int login_read_user_data(const char *path, char **text, size_t *length, struct error *err)
{
    struct stat st = {0};
    auto_close int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    int r = fd < 0 || fstat(fd, &st) != 0 ? -errno : 0;
    *text = NULL;
    if (!r)
        r = S_ISREG(st.st_mode) ? bounded_read(fd, SEED_USER_DATA_LIMIT, text, length) : -EFBIG;
    if (r == -EFBIG)
        error_set(err, EFBIG, "expected a regular file no larger than %d KiB",
                  SEED_USER_DATA_LIMIT / 1024);
    else if (r)
        error_set_errno(err, -r, "cannot read the file");
    else
        r = seed_check_user_data(*text, *length, err);
    if (!r)
        return 0;
    free(*text);
    *text = NULL;
    return error_prefix(err, "cannot load user data '%s'", path);
}

int login_option_add_key(void *keys, const char *text, struct error *err)
{
    return login_keys_add(keys, text, err);
}

// The file's user replaces the one in ferry's vendor data, so ferry must log in under that name.
static int login_check_user_data(struct login_options *options, const struct machine_config *config,
                                 struct error *err)
{
    auto_free char *text = NULL;
    char name[LOGIN_USER_SIZE];
    size_t length;
    if (options->user_data != options->resolved_user_data &&
        host_path_resolve(options->user_data, config, options->resolved_user_data, err) != 0)
        return error_prefix(err, "cannot load user data");
    options->user_data = options->resolved_user_data;
    int r = login_read_user_data(options->user_data, &text, &length, err);
    if (r || !user_data_find_user(text, name, sizeof(name)))
        return r;
    if (!seed_user_is_valid(name))
        return error_set(err, EINVAL,
                         "unsupported user name '%s' in user data: the login name must match "
                         "[a-z_][a-z0-9_-]{0,31}. Add this user under `users:` instead",
                         name);
    if (options->user && strcmp(options->user, name) != 0)
        return error_set(err, EINVAL,
                         "user '%s' in the user data conflicts with --user '%s'. Omit --user, or "
                         "list additional users under `users:`",
                         name, options->user);
    memcpy(options->user_of_data, name, sizeof(name));
    return 0;
}

int login_check(struct login_options *options, const struct machine_config *config,
                struct error *err)
{
    if (options->user && !seed_user_is_valid(options->user))
        return error_set(err, EINVAL, "invalid user name '%s': must match [a-z_][a-z0-9_-]{0,31}",
                         options->user);
    return options->user_data ? login_check_user_data(options, config, err) : 0;
}

// ---- the port ----

uint16_t login_find_port(const struct machine_config *config)
{
    for (unsigned i = 0; i < config->net_count; i++) {
        uint16_t port = port_forwards_find_ssh(config->nets[i].forwards);
        if (port)
            return port;
    }
    return 0;
}

static bool port_is_free(uint16_t port)
{
    const struct port_forward forward = {.address = "127.0.0.1", .first = port, .last = port};
    return port_forward_check_free(&forward, true, NULL) == 0;
}

// Ports are chosen at random, because those of stopped machines look free.
static int login_choose_port(uint16_t *port, struct error *err)
{
    for (int i = 0; i < PORT_TRIES; i++) {
        uint16_t number;
        int r = random_bytes(&number, sizeof(number));
        if (r)
            return error_set_errno(err, -r, "cannot generate random bytes");
        *port = (uint16_t)(LOGIN_FIRST_PORT + number % LOGIN_PORTS);
        if (port_is_free(*port))
            return 0;
    }
    return error_set(err, EADDRINUSE, "no free port on 127.0.0.1 between %d and %d",
                     LOGIN_FIRST_PORT, LOGIN_FIRST_PORT + LOGIN_PORTS - 1);
}

static bool has_user_net(const struct machine_config *config)
{
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind == NET_USER)
            return true;
    return false;
}

int login_add_own_port(struct machine_config *config, uint16_t *port, struct error *err)
{
    char text[40];
    if (!has_user_net(config)) {
        *port = 0;
        return 0;
    }
    int r = *port ? 0 : login_choose_port(port, err);
    if (r)
        return r;
    snprintf(text, sizeof(text), "127.0.0.1:%u:22", *port);
    return machine_config_publish(config, text, err);
}

static int login_add_port(struct machine_config *config, uint16_t port, struct error *err)
{
    return login_find_port(config) ? 0 : login_add_own_port(config, &port, err);
}

// ---- files ----

struct login_files {
    const char *directory, *suffix; // the suffix is appended to each file name, and may be NULL
    const char *host_key, *public_host_key; // as in struct ssh_key
};

static int login_read_file(const char *directory, const char *name, char **text, struct error *err)
{
    char path[PATH_MAX];
    size_t length;
    int r = host_path_join(directory, name, path, err);
    if (r)
        return r;
    r = work_file_read(AT_FDCWD, path, KEY_LIMIT, text, &length);
    return r ? error_set_errno(err, -r, "cannot read '%s'", path) : 0;
}

static int login_write_file(const struct login_files *files, const char *name, const char *text,
                            struct error *err)
{
    char path[PATH_MAX], suffixed[NAME_MAX];
    struct whole_file file;
    snprintf(suffixed, sizeof(suffixed), "%s%s", name, files->suffix ?: "");
    int r = host_path_join(files->directory, suffixed, path, err);
    if (!r)
        r = whole_file_open(&file, path, err);
    if (r)
        return r;
    fputs(text, file.stream);
    return whole_file_end(&file, 0, err);
}

static int login_write_public_key(const struct login_files *files, const char *name,
                                  const char *line, struct error *err)
{
    char text[KEY_LIMIT];
    snprintf(text, sizeof(text), "%s\n", line);
    return login_write_file(files, name, text, err);
}

// Generates the key with which ferry logs in, and adds it to `keys`.
static int login_make_own_key(const struct login_files *files, struct login_keys *keys,
                              struct error *err)
{
    char path[PATH_MAX];
    struct ssh_key key;
    int r = ssh_key_create(&key, err);
    if (!r)
        r = login_write_file(files, "ssh_key", key.private_text, err);
    if (!r)
        r = login_write_public_key(files, "ssh_key.pub", key.public_line, err);
    if (!r)
        r = host_path_join(files->directory, "ssh_key.pub", path, err);
    return r ? r : login_keys_add(keys, path, err);
}

// The file's name and syntax are those of 0.4.0, which stored a complete configuration in it.
static int login_write_user(const struct login_files *files, const char *user, struct error *err)
{
    char text[LOGIN_USER_SIZE + 16];
    snprintf(text, sizeof(text), "    User %s\n", user);
    return login_write_file(files, "ssh_config", text, err);
}

static int write_known_hosts(const struct machine_config *config, const struct login_files *files,
                             struct error *err)
{
    auto_free char *text = NULL;
    if (asprintf(&text, "%s.ferry %s\n", config->name, files->public_host_key) < 0)
        return error_set(err, ENOMEM, "out of memory");
    return login_write_file(files, "known_hosts", text, err);
}

// ---- the seed ----

unsigned login_list_networks(const struct machine_config *config, struct seed_network *networks)
{
    unsigned count = 0;
    for (unsigned i = 0; i < config->net_count; i++) {
        if (config->nets[i].kind == NET_NONE)
            continue;
        // Networks other than `user` may have no DHCP server.
        networks[count].optional = config->nets[i].kind != NET_USER;
        machine_config_net_mac(config, i, networks[count++].mac);
    }
    return count;
}

int login_add_credentials(struct machine_config *config, const struct seed *seed,
                          const char *directory, struct error *err)
{
    const struct login_files files = {.directory = directory};
    char *credentials[SEED_CREDENTIALS];
    if (!config->firmware || strcmp(seed->user, "root") != 0)
        return 0;
    int r = seed_credentials(seed, credentials);
    if (r)
        return error_set(err, ENOMEM, "out of memory");
    for (int i = 0; i < SEED_CREDENTIALS; i++) {
        if (!r && credentials[i])
            r = i == SEED_SECRET_CREDENTIAL
                    ? login_write_file(&files, SECRET_FILE, credentials[i], err)
                    : machine_config_add_oem_string(config, credentials[i], err);
        free(credentials[i]);
    }
    return r;
}

void login_drop_credentials(struct machine_config *config)
{
    unsigned kept = 0;
    for (unsigned i = 0; i < config->oem_string_count; i++) {
        if (seed_is_credential(config->oem_strings[i]))
            free(config->oem_strings[i]);
        else
            config->oem_strings[kept++] = config->oem_strings[i];
    }
    config->oem_string_count = kept;
}

void login_load_secret(struct machine_config *config, const char *directory)
{
    char *text;
    if (login_read_file(directory, SECRET_FILE, &text, NULL) != 0)
        return;
    free(config->secret_oem_string);
    config->secret_oem_string = *text ? text : NULL;
    if (!*text)
        free(text);
}

// cloud-init generates no host keys if the seed supplies one.
static bool login_data_chooses_host_keys(const char *user_data)
{
    return user_data && (strstr(user_data, "ssh_genkeytypes") || strstr(user_data, "HostKey ") ||
                         strstr(user_data, "HostKeyAlgorithms"));
}

static int login_inherit_user_data(const char *seed, char **text, size_t *length, struct error *err)
{
    auto_close int fd = path_open(seed, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    int r = fd < 0 ? fd : iso9660_read(fd, SEED_ORIGINAL_DATA, SEED_USER_DATA_LIMIT, text, length);
    if (!r && !*text) // a seed from 0.4.0
        r = iso9660_read(fd, "user-data", SEED_USER_DATA_LIMIT, text, length);
    return r ? error_set_errno(err, -r, "cannot read the original user data from '%s'", seed) : 0;
}

// Copies the --ssh-key keys, which precede ferry's own, as comments for prepare_login.sh.
static void login_inherit_keys(const char *seed, struct login_keys *keys)
{
    auto_close int fd = seed ? path_open(seed, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0) : -1;
    auto_free char *text = NULL;
    if (fd < 0 || iso9660_read(fd, "meta-data", SEED_USER_DATA_LIMIT, &text, &(size_t){0}) != 0)
        return;
    json_auto_t *metadata = json_loads(text, 0, NULL);
    const json_t *list = json_object_get(metadata, "public-keys");
    for (size_t i = 0; keys->count < LOGIN_KEYS_LIMIT - 1; i++) {
        const char *key = json_string_value(json_array_get(list, i));
        char *comment;
        if (!key || strcmp(strrchr(key, ' ') ?: "", " ferry") == 0 ||
            asprintf(&comment, "#%s", key + strspn(key, "#")) < 0)
            return;
        keys->lines[keys->count++] = comment;
    }
}

static int login_write_seed(struct machine_config *config, const struct login_files *files,
                            const struct login_options *options, const char *path,
                            struct error *err)
{
    struct seed_network networks[MACHINE_NETS_LIMIT];
    auto_free char *user_data = NULL;
    size_t length = 0;
    int r =
        options->user_data ? login_read_user_data(options->user_data, &user_data, &length, err) : 0;
    if (!r && options->original_seed)
        r = login_inherit_user_data(options->original_seed, &user_data, &length, err);
    if (r)
        return r;
    const bool has_data = user_data && strcmp(user_data, SEED_NO_USER_DATA) != 0;
    const bool reads_key_later = config->guest_program && login_data_chooses_host_keys(user_data);
    const struct seed seed = {.name = config->name,
                              .uuid = config->uuid,
                              .is_of_clone = options->is_of_clone,
                              .user = login_find_user(options),
                              .keys = options->keys.lines,
                              .host_key = reads_key_later ? NULL : files->host_key,
                              .public_host_key = files->public_host_key,
                              .networks = networks,
                              .network_count = login_list_networks(config, networks),
                              .user_data = has_data ? user_data : NULL,
                              .inherits_user_data = options->original_seed != NULL,
                              .user_data_length = length,
                              .has_program = config->guest_program};
    if (options->original_seed && strcmp(options->original_seed, path) == 0) // from a backup
        path_remove(path);
    r = seed_write(&seed, path, err);
    return r ? r : login_add_credentials(config, &seed, files->directory, err);
}

int login_create(struct machine_config *config, const char *directory,
                 struct login_options *options, struct error *err)
{
    struct ssh_key host_key; // only the guest needs its private half
    const struct login_files files = {.directory = directory,
                                      .host_key = host_key.private_text,
                                      .public_host_key = host_key.public_line};
    char seed[PATH_MAX];
    if (options->is_of_clone)
        login_drop_credentials(config);
    login_inherit_keys(options->original_seed, &options->keys);
    int r = host_path_join(directory, "seed.iso", seed, err);
    if (!r)
        r = login_add_port(config, 0, err);
    if (!r)
        r = login_make_own_key(&files, &options->keys, err);
    if (!r)
        r = ssh_key_create(&host_key, err);
    if (!r && options->made) {
        *options->made = json_pack("{s:s, s:s, s:s, s:s}", "user", login_find_user(options), "key",
                                   options->keys.lines[options->keys.count - 1], "host_key",
                                   files.host_key, "public_host_key", files.public_host_key);
        r = *options->made ? 0 : error_set(err, ENOMEM, "out of memory");
    }
    if (!r) {
        login_keys_add_own(&options->keys);
        r = login_write_seed(config, &files, options, seed, err);
    }
    if (!r)
        r = machine_option_add_seed(config, seed, err);
    if (!r)
        r = login_set_host_key(config, directory, host_key.public_line,
                               !options->user_data && !options->is_of_clone, err);
    if (!r)
        r = login_write_user(&files, login_find_user(options), err);
    return r;
}

// ---- the next start ----

// Replaces the port in place: all ports from LOGIN_FIRST_PORT on have the same number of digits.
static void replace_port(struct machine_config *config, uint16_t from, uint16_t to)
{
    char old[32], new[32];
    snprintf(old, sizeof(old), LOGIN_FORWARD, from);
    snprintf(new, sizeof(new), LOGIN_FORWARD, to);
    for (unsigned i = 0; i < config->net_count; i++) {
        char *at = config->nets[i].forwards ? strstr(config->nets[i].forwards, old) : NULL;
        if (at)
            memcpy(at, new, strlen(new));
    }
}

int login_read_user(const char *directory, char user[LOGIN_USER_SIZE], struct error *err)
{
    auto_free char *text = NULL;
    int r = login_read_file(directory, "ssh_config", &text, err);
    if (r)
        return r;
    const char *line = strstr(text, " User ");
    if (!line || sscanf(line, " User %39s", user) != 1)
        return error_set(err, EINVAL, "no user specified in '%s/ssh_config'", directory);
    return 0;
}

// Chooses another port if the current one is taken.
static int login_free_port(struct machine_config *config, struct error *err)
{
    uint16_t port = login_find_port(config), other;
    if (!port_is_for_login(port) || port_is_free(port))
        return 0;
    int r = login_choose_port(&other, err);
    if (!r)
        replace_port(config, port, other);
    return r;
}

int login_follow_name(const struct machine_config *config, const char *directory, struct error *err)
{
    auto_free char *text = NULL, *key = NULL;
    char alias[NAME_LIMIT + 8];
    snprintf(alias, sizeof(alias), "%s.ferry ", config->name);
    int r = login_read_file(directory, "known_hosts", &text, NULL);
    if (r)
        return r == -ENOENT ? 0
                            : error_set_errno(err, -r, "cannot read '%s/known_hosts'", directory);
    if (!strstr(text, ".ferry ") || strncmp(text, alias, strlen(alias)) == 0)
        return 0;
    r = login_read_file(directory, "ssh_host_key.pub", &key, err);
    if (r)
        return r;
    key[strcspn(key, "\n")] = 0;
    const struct login_files files = {.directory = directory, .public_host_key = key};
    return write_known_hosts(config, &files, err);
}

bool login_host_key_is_pinned(const char *directory)
{
    auto_free char *text = NULL;
    return login_read_file(directory, "known_hosts", &text, NULL) == 0 && *text &&
           !strstr(text, PROVISIONAL);
}

int login_set_host_key(const struct machine_config *config, const char *directory, const char *key,
                       bool pin, struct error *err)
{
    static const char allowed[] =
        "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/=-@. ";
    char line[KEY_LIMIT / 4];
    const struct login_files files = {.directory = directory, .public_host_key = line};
    const int length = snprintf(line, sizeof(line), "%s%s", key, pin ? "" : PROVISIONAL);
    if (length >= (int)sizeof(line) || key[strspn(key, allowed)])
        return error_set(err, EPROTO,
                         "cannot log in to '%s': the guest reported an invalid SSH host key",
                         config->name);
    int r = login_write_public_key(&files, "ssh_host_key.pub", line, err);
    return r ? r : write_known_hosts(config, &files, err);
}

int login_renew_port(struct machine_config *config, const char *directory, struct error *err)
{
    char user[LOGIN_USER_SIZE];
    int r = login_read_user(directory, user, err);
    if (r == -ENOENT) { // the machine has no login files
        *err = (struct error){0};
        return 0;
    }
    if (!r) // a rename may have been interrupted
        r = login_follow_name(config, directory, err);
    if (!r)
        r = login_free_port(config, err);
    return r ? r : login_add_port(config, 0, err); // `ferry set` may have changed the NICs
}

int login_follow_port(struct machine_config *config, const struct machine_config *renewed,
                      struct error *err)
{
    const uint16_t port = login_find_port(config);
    if (port_is_for_login(port))
        replace_port(config, port, login_find_port(renewed));
    return login_add_port(config, login_find_port(renewed), err);
}

// ---- another host ----

json_t *login_export(const char *directory)
{
    static const char *const files[] = {"ssh_key", "ssh_key.pub", "ssh_host_key.pub", SECRET_FILE};
    char user[LOGIN_USER_SIZE], *text;
    if (login_read_user(directory, user, NULL) != 0)
        return NULL;
    json_t *login = json_pack("{s:s}", "user", user);
    for (size_t i = 0; i < sizeof(files) / sizeof(files[0]); i++) {
        if (login_read_file(directory, files[i], &text, NULL) != 0)
            continue;
        json_object_set_new(login, files[i], json_string(text));
        free(text);
    }
    return login;
}

int login_import(struct machine_config *config, const char *directory, const json_t *login,
                 uint16_t former_port, const char *suffix, struct error *err)
{
    const char *user = json_string_value(json_object_get(login, "user")), *key, *public_key, *host;
    key = json_string_value(json_object_get(login, "ssh_key"));
    public_key = json_string_value(json_object_get(login, "ssh_key.pub"));
    host = json_string_value(json_object_get(login, "ssh_host_key.pub"));
    if (!user || !seed_user_is_valid(user) || !key || !public_key || !host)
        return error_set(err, EPROTO, "the machine's SSH keys are incomplete");
    auto_free char *line = strndup(host, strcspn(host, "\n"));
    struct login_files files = {.directory = directory, .suffix = suffix, .public_host_key = line};
    int r = line ? 0 : error_set(err, ENOMEM, "out of memory");
    if (former_port && port_is_for_login(login_find_port(config)))
        replace_port(config, login_find_port(config), former_port);
    else if (!r)
        r = login_free_port(config, err);
    if (!r)
        r = login_add_port(config, former_port, err);
    if (!r)
        r = login_write_file(&files, "ssh_key", key, err);
    if (!r)
        r = login_write_file(&files, "ssh_key.pub", public_key, err);
    if (!r)
        r = login_write_file(&files, "ssh_host_key.pub", host, err);
    if (!r && seed_is_credential(json_field_text(login, SECRET_FILE)))
        r = login_write_file(&files, SECRET_FILE, json_field_text(login, SECRET_FILE), err);
    if (!r)
        r = write_known_hosts(config, &files, err);
    if (!r)
        r = login_write_user(&files, user, err);
    return r;
}
