// The units are written when they are needed, and not installed with ferry. So a host without
// schedules runs nothing, and a timer has the directories of the user who asked for it.
#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/data_dir.h"
#include "base/files/replace_file.h"
#include "base/process/run_program.h"
#include "host/backups/backup_schedules.h"
#include "host/machines/saved_machine.h"

#define UNIT_HEAD                                                                                  \
    "# `ferry backup schedule` has written this file, and removes it with the last schedule.\n"    \
    "[Unit]\nDescription=ferry's scheduled backups\nDocumentation=man:ferry(1)\n"

struct backup_timer {
    char directory[PATH_MAX];
    char timer[48], service[48];
};

static const char *backup_timer_variable(const char *name)
{
    const char *value = getenv(name);
    return value && *value ? value : NULL;
}

// Each directory of machines has its own units. Those of root's usual directory have no number.
static int backup_timer_find(struct backup_timer *units, const char *runtime_dir, struct error *err)
{
    const char *config = backup_timer_variable("XDG_CONFIG_HOME"),
               *home = backup_timer_variable("HOME");
    char root[PATH_MAX], real[PATH_MAX], suffix[16] = "";
    int r = saved_machine_root(runtime_dir, root, err);
    if (r)
        return r;
    if (strcmp(root, "/var/lib/ferry/machines") != 0 && realpath(root, real))
        snprintf(suffix, sizeof(suffix), "-%08x", crc32c(0, real, strlen(real)));
    snprintf(units->timer, sizeof(units->timer), "ferry-backup%s.timer", suffix);
    snprintf(units->service, sizeof(units->service), "ferry-backup%s.service", suffix);
    if (geteuid() == 0)
        strcpy(units->directory, "/etc/systemd/system");
    else
        snprintf(units->directory, PATH_MAX, "%s%s/systemd/user",
                 config ? config
                 : home ? home
                        : "",
                 config ? "" : "/.config");
    return 0;
}

static int backup_timer_control(const char *verb, const char *unit, struct error *err)
{
    const char *const words[] = {
        "systemctl", geteuid() ? "--user" : "--system", verb, unit ? "--now" : NULL, unit, NULL};
    return run_program(words, "systemd", err);
}

// Writes text that stands between double quotes (systemd.syntax(7)).
static void backup_timer_escape(FILE *out, const char *text)
{
    for (; *text; text++) {
        if (*text == '%')
            fputs("%%", out);
        else if (*text == '"' || *text == '\\' || (unsigned char)*text < ' ')
            fprintf(out, "\\x%02x", *text);
        else
            fputc(*text, out);
    }
}

static void backup_timer_put_path(FILE *out, const char *variable, const char *path)
{
    char real[PATH_MAX];
    if (!path)
        path = backup_timer_variable(variable);
    if (!path)
        return;
    fprintf(out, "Environment=\"%s=", variable);
    backup_timer_escape(out, path[0] != '/' && realpath(path, real) ? real : path);
    fputs("\"\n", out);
}

// Returns the service's text, which the caller frees, or NULL.
static char *backup_timer_describe_service(const char *runtime_dir)
{
    // The service must find the machines, and reach the repository as this command has done.
    static const char *const inherited[] = {"FERRY_DATA_DIR",  "XDG_DATA_HOME", "HOME",
                                            "XDG_CONFIG_HOME", "RCLONE_CONFIG", "SSL_CERT_FILE"};
    char program[PATH_MAX], *text = NULL;
    size_t length;
    FILE *out = realpath(PROGRAM_SELF, program) ? open_memstream(&text, &length) : NULL;
    if (!out)
        return NULL;
    fputs(UNIT_HEAD "After=network-online.target remote-fs.target "
                    "ferry-machines.service\n\n[Service]\nType=oneshot\n"
                    "Nice=10\nCPUWeight=10\nIOSchedulingPriority=7\n",
          out);
    backup_timer_put_path(out, "FERRY_RUNTIME_DIR", runtime_dir);
    for (size_t i = 0; i < sizeof(inherited) / sizeof(inherited[0]); i++)
        backup_timer_put_path(out, inherited[i], NULL);
    fputs("ExecStart=\"", out);
    backup_timer_escape(out, program);
    fputs("\" backup schedule run\n", out);
    fclose(out);
    return text;
}

static bool backup_timer_exists(const struct backup_timer *units)
{
    char path[PATH_MAX + 64];
    snprintf(path, sizeof(path), "%s/%s", units->directory, units->timer);
    return access(path, F_OK) == 0;
}

static void backup_timer_delete_files(const struct backup_timer *units)
{
    auto_close int directory = open(units->directory, O_PATH | O_CLOEXEC);
    unlinkat(directory, units->timer, 0);
    unlinkat(directory, units->service, 0);
}

int backup_timer_install(const char *runtime_dir, struct error *err)
{
    static const char timer[] =
        UNIT_HEAD "\n[Timer]\nOnCalendar=*:0/5\n\n[Install]\nWantedBy=timers.target\n";
    auto_free char *service = backup_timer_describe_service(runtime_dir);
    struct backup_timer units;
    if (backup_timer_find(&units, runtime_dir, err))
        return -err->code;
    const bool existed = backup_timer_exists(&units);
    int r = service ? data_dir_create(units.directory) : -ENOMEM;
    if (!r)
        r = replace_file_in(units.directory, units.service, service, 0644);
    if (!r)
        r = replace_file_in(units.directory, units.timer, timer, 0644);
    struct error why = {0};
    if (r)
        error_set_errno(&why, -r, "cannot write to '%s'", units.directory);
    else if (!backup_timer_control("daemon-reload", NULL, &why) &&
             !backup_timer_control("enable", units.timer, &why))
        return 0;
    if (!existed)
        backup_timer_delete_files(&units);
    return error_set(err, why.code,
                     "cannot set up the systemd timer: %s. If you don't use systemd, pass "
                     "--no-timer and run `ferry backup schedule run` from cron",
                     why.message);
}

int backup_timer_remove(const char *runtime_dir, struct error *err)
{
    struct backup_timer units;
    int r = backup_timer_find(&units, runtime_dir, err);
    if (r || !backup_timer_exists(&units))
        return r;
    if (backup_timer_control("disable", units.timer, err))
        return error_prefix(err, "cannot remove timer %s", units.timer);
    backup_timer_delete_files(&units);
    return backup_timer_control("daemon-reload", NULL, err);
}
