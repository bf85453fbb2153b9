#include "programs/ferry/report/conditions.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "host/diagnose/host_facts.h"
#include "host/images/digest.h"
#include "vmm/doctor/doctor_noise.h"

static void conditions_add_noise(const struct doctor_finding *finding, void *list)
{
    json_array_append_new(list, json_string(finding->fact));
}

static void conditions_add_fact(void *host, const char *key, const char *title, const char *value)
{
    json_object_set_new(host, key, json_string(value));
}

json_t *conditions_of_host(void)
{
    char name[HOST_NAME_MAX + 1] = "";
    json_t *host = json_object(), *noise = json_array();
    gethostname(name, sizeof(name) - 1);
    json_object_set_new(host, "name", json_string(name));
    host_facts_list(conditions_add_fact, host);
    doctor_noise_examine("", conditions_add_noise, noise);
    json_object_set_new(host, "noise", noise);
    return host;
}

json_t *conditions_of_load(void)
{
    enum { USER, NICE, SYSTEM, IDLE, IOWAIT, IRQ, SOFTIRQ, STEAL, COLUMNS }; // proc(5)
    char text[256] = "", *at = text + strlen("cpu");
    double load = 0, s[COLUMNS];
    getloadavg(&load, 1);
    bounded_read_file(text, sizeof(text), "/proc/stat");
    for (unsigned i = 0; i < COLUMNS; i++)
        s[i] = strtod(at, &at) / (double)sysconf(_SC_CLK_TCK);
    return json_pack("{s:f, s:f, s:f}", "load", load, "busy_s",
                     s[USER] + s[NICE] + s[SYSTEM] + s[IRQ] + s[SOFTIRQ], "steal_s", s[STEAL]);
}

// Returns JSON's null for a file that can't be read, or only once.
static json_t *conditions_digest_file(const char *path)
{
    char digest[IMAGE_DIGEST_SIZE];
    struct stat st;
    auto_close int fd =
        stat(path, &st) == 0 && S_ISREG(st.st_mode) ? path_open(path, O_RDONLY | O_CLOEXEC, 0) : -1;
    if (fd < 0 || digest_file(&(struct digest_request){.fd = fd}, digest, &(struct image_report){0},
                              &(struct error){0}))
        return json_null();
    return json_string(digest);
}

// The image store keeps each image as DIGEST/disk. Returns NULL for other paths.
static json_t *conditions_digest_image(const char *path)
{
    enum { DIGITS = IMAGE_DIGEST_SIZE - 1 };
    const char *end = strrchr(path, '/');
    if (!end || end - path < DIGITS || strcmp(end, "/disk") != 0 ||
        strspn(end - DIGITS, "0123456789abcdef") != DIGITS)
        return NULL;
    return json_stringn(end - DIGITS, DIGITS);
}

json_t *conditions_digests(const struct machine_config *config)
{
    json_t *digests = json_object();
    if (config->kernel)
        json_object_set_new(digests, "kernel", conditions_digest_file(config->kernel));
    if (config->initrd)
        json_object_set_new(digests, "initrd", conditions_digest_file(config->initrd));
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        char id[16];
        snprintf(id, sizeof(id), "disk%u", disk->number);
        json_object_set_new(digests, id, conditions_digest_image(disk->base ?: disk->path));
    }
    return digests;
}
