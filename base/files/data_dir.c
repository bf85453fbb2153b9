#include "base/files/data_dir.h"

#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/directory_names.h"
#include "base/files/regular_file.h"

// ---- hosts that share a home directory ----

enum { HOST_ID_SIZE = 65, CLAIM_SIZE = 128 };

// The contents of DIR/host: a host's ID, and the inode number of that file. All hosts see the same
// number on a network file system, and a copy has another one.
enum data_dir_claim { CLAIM_NONE, CLAIM_OWN, CLAIM_OWN_COPY, CLAIM_OTHER };

static void data_dir_read_host_id(char id[HOST_ID_SIZE])
{
    bounded_read_file(id, HOST_ID_SIZE, "/etc/machine-id");
    if (strspn(id, "0123456789abcdef") != 32)
        gethostname(id, HOST_ID_SIZE);
    id[strcspn(id, " /\n")] = 0;
    if (!*id || *id == '.')
        strcpy(id, "localhost");
}

// Returns an enum data_dir_claim, or -errno.
static int data_dir_read_claim(int fd, const char *id)
{
    char text[CLAIM_SIZE] = "";
    struct stat st;
    if (pread(fd, text, sizeof(text) - 1, 0) < 0 || fstat(fd, &st) != 0)
        return -errno;
    char *end = text + strcspn(text, " \n");
    bool is_original = strtoull(end, NULL, 10) == st.st_ino;
    *end = 0;
    if (strcmp(text, id) == 0)
        return is_original ? CLAIM_OWN : CLAIM_OWN_COPY;
    return is_original ? CLAIM_OTHER : CLAIM_NONE;
}

// Claims the directory, unless another host was faster. Returns the claim that holds then. A
// directory that is full or read-only stays without a claim, and can still be used.
static int data_dir_write_claim(int dir, const char *id)
{
    char text[CLAIM_SIZE];
    struct stat st;
    auto_close int fd =
        openat(dir, "host", O_RDWR | O_CREAT | O_DSYNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (fd < 0 || fstat(fd, &st) != 0)
        return CLAIM_NONE;
    flock(fd, LOCK_EX); // some network file systems have no locks
    int claim = data_dir_read_claim(fd, id);
    if (claim != CLAIM_NONE && claim != CLAIM_OWN_COPY)
        return claim;
    int n = snprintf(text, sizeof(text), "%s %ju\n", id, (uintmax_t)st.st_ino);
    return pwrite(fd, text, (size_t)n, 0) == n && ftruncate(fd, n) == 0 ? CLAIM_OWN : CLAIM_NONE;
}

// The machines of a directory without a claim may run on any of the hosts. A claim would take
// their files from them. Each running machine locks its record of migrations.
static bool data_dir_has_running_machines(int dir)
{
    auto_free char **names = directory_names(dir, "machines");
    for (char **name = names; name && *name; name++) {
        char path[PATH_MAX];
        snprintf(path, sizeof(path), "machines/%s/migration", *name);
        auto_close int fd = regular_file_open(dir, path);
        if (fd >= 0 && flock(fd, LOCK_SH | LOCK_NB) != 0 && errno == EWOULDBLOCK)
            return true;
    }
    return false;
}

// Writes this host's part of the directory `top` to `part`: "" or "hosts/ID/". Returns 0 or -errno.
static int data_dir_choose_part(const char *top, char part[CLAIM_SIZE])
{
    char id[HOST_ID_SIZE];
    *part = 0;
    if (access(top, F_OK) != 0 && data_dir_create(top) != 0)
        return 0; // then there is nothing to read, and whoever writes reports the error
    auto_close int dir = open(top, O_PATH | O_DIRECTORY | O_CLOEXEC);
    auto_close int fd = dir < 0 ? -errno : regular_file_open(dir, "host");
    data_dir_read_host_id(id);
    int claim;
    if (fd == -ENOENT)
        claim = CLAIM_NONE;
    else if (fd < 0)
        claim = fd;
    else
        claim = data_dir_read_claim(fd, id);
    snprintf(part, CLAIM_SIZE, "hosts/%s/", id);
    if (claim == CLAIM_NONE && faccessat(dir, part, F_OK, 0) == 0)
        return 0;
    if (claim == CLAIM_OWN_COPY || (claim == CLAIM_NONE && !data_dir_has_running_machines(dir)))
        claim = data_dir_write_claim(dir, id);
    if (claim != CLAIM_OTHER)
        *part = 0;
    return claim < 0 ? claim : 0;
}

// A process keeps its first choice: its files must not move, and a sandbox hides the claim.
static int data_dir_find_part(const char *top, char part[CLAIM_SIZE], struct error *err)
{
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER; // guards the next line
    static char known_top[PATH_MAX], known_part[CLAIM_SIZE];
    pthread_mutex_lock(&lock);
    int r = strcmp(known_top, top) == 0 ? 0 : data_dir_choose_part(top, known_part);
    snprintf(known_top, sizeof(known_top), "%s", r ? "" : top);
    memcpy(part, known_part, CLAIM_SIZE);
    pthread_mutex_unlock(&lock);
    return r ? error_set_errno(err, -r, "cannot read '%s/host'", top) : 0;
}

// ---- paths ----

static int data_dir_find(char top[PATH_MAX], char part[CLAIM_SIZE], struct error *err)
{
    const char *environment = getenv("FERRY_DATA_DIR"), *xdg = getenv("XDG_DATA_HOME");
    const char *home = getenv("HOME");
    bool is_chosen = environment && *environment, is_in_home = !is_chosen && geteuid() != 0;
    int n;
    *part = 0;
    // Helpers and other programs work in other directories, so they need an absolute path.
    auto_free char *current = is_chosen && *environment != '/' ? getcwd(NULL, 0) : NULL;
    if (current)
        n = snprintf(top, PATH_MAX, "%s/%s", current, environment);
    else if (!is_in_home)
        n = snprintf(top, PATH_MAX, "%s", is_chosen ? environment : "/var/lib/ferry");
    else if (xdg && *xdg == '/')
        n = snprintf(top, PATH_MAX, "%s/ferry", xdg);
    else if (home && *home == '/')
        n = snprintf(top, PATH_MAX, "%s/.local/share/ferry", home);
    else
        return error_set(err, ENOENT,
                         "cannot locate the data directory. Set HOME or FERRY_DATA_DIR");
    if (n >= PATH_MAX)
        return error_set(err, ENAMETOOLONG, "the data directory path is too long");
    return is_in_home ? data_dir_find_part(top, part, err) : 0;
}

int data_dir_path(const char *entry, char *out, struct error *err)
{
    char top[PATH_MAX], part[CLAIM_SIZE];
    int r = data_dir_find(top, part, err);
    if (!r && snprintf(out, PATH_MAX, "%s/%s%s", top, part, entry) >= PATH_MAX)
        return error_set(err, ENAMETOOLONG, "the data directory path is too long");
    return r;
}

bool data_dir_is_of_another_host(char top[PATH_MAX])
{
    char part[CLAIM_SIZE];
    return data_dir_find(top, part, NULL) == 0 && *part;
}

int data_dir_check_owner(const char *path, struct error *err)
{
    struct stat st;
    if (stat(path, &st) != 0)
        return errno == ENOENT
                   ? 0
                   : error_set_errno(err, errno, "cannot access data directory '%s'", path);
    if (st.st_uid != geteuid())
        return error_set(err, EPERM,
                         "data directory '%s' is owned by another user (UID %u), so it isn't safe "
                         "to use. Set FERRY_DATA_DIR to a different directory",
                         path, (unsigned)st.st_uid);
    if (st.st_mode & 022)
        return error_set(err, EPERM,
                         "data directory '%s' is writable by other users. Check its contents, then "
                         "run: chmod go-w '%s'",
                         path, path);
    if (st.st_mode & 077) // as ferry 0.3.0 has made it; a read-only directory stays usable
        chmod(path, st.st_mode & 07700);
    return 0;
}

int data_dir_create(const char *path)
{
    char above[PATH_MAX];
    if (snprintf(above, sizeof(above), "%s", path) >= PATH_MAX)
        return -ENAMETOOLONG;
    for (char *slash = strchr(above + 1, '/'); slash; slash = strchr(slash + 1, '/')) {
        *slash = 0;
        if (mkdir(above, 0700) != 0 && errno != EEXIST)
            return -errno;
        *slash = '/';
    }
    return mkdir(path, 0700) != 0 && errno != EEXIST ? -errno : 0;
}
