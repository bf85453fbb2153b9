#include "programs/libvirt/domains/variables.h"

#include <strings.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/sync_directory.h"
#include "base/log.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshots.h"
#include "programs/libvirt/libvirtd_files.h"
#include "programs/libvirt/objects.h"
#include "programs/libvirt/xml_rest.h"
#include "vmm/boot/uefi_variables.h"

#define OWN_FILE "uefi-variables"

bool variables_are_own(const struct machine_config *config)
{
    return config->firmware_vars && strcmp(basename(config->firmware_vars), OWN_FILE) == 0;
}

static int variables_kept_path(const struct libvirt_call *call, const struct uuid *uuid,
                               char out[PATH_MAX])
{
    char root[PATH_MAX], text[UUID_TEXT_SIZE];
    int r = saved_machine_root(call->runtime_dir, root, call->err);
    if (!r && snprintf(out, PATH_MAX, "%s/" OBJECTS_DIRECTORY "/%s_VARS.fd", root,
                       uuid_format(uuid, text)) >= PATH_MAX)
        return error_set(call->err, ENAMETOOLONG, "path '%s' is too long", root);
    return r;
}

// libvirtd names the file after the domain, and may have another domain with that name.
static bool variables_find_libvirtds(const struct domain *domain, char out[PATH_MAX])
{
    char definition[4096], uuid[UUID_TEXT_SIZE];
    libvirtd_path(out, LIBVIRTD_DEFINITIONS, "%s.xml", domain->name);
    if (bounded_read_file(definition, sizeof(definition), "%s", out) > 0 &&
        !strcasestr(definition, uuid_format(&domain->uuid, uuid)))
        return false;
    return access(libvirtd_path(out, LIBVIRTD_STATE, "nvram/%s_VARS.fd", domain->name), F_OK) == 0;
}

static int variables_find(struct libvirt_call *call, const struct domain *domain,
                          char out[PATH_MAX])
{
    int r = variables_kept_path(call, &domain->uuid, out);
    if (r || access(out, F_OK) == 0 || (!domain->saved && variables_find_libvirtds(domain, out)))
        return r;
    return saved_machine_path(call->runtime_dir, domain->machine, OWN_FILE, out, call->err);
}

int variables_choose(struct libvirt_call *call, const struct domain *domain, struct domain_xml *xml,
                     struct machine_config *config)
{
    const char *present = domain->saved ? domain->saved->config.firmware_vars : NULL;
    char path[PATH_MAX];
    int r = 0;
    if (config->firmware != FIRMWARE_UEFI)
        return 0;
    if (!config->firmware_vars && !present)
        r = variables_find(call, domain, path);
    if (!config->firmware_vars && !r)
        r = machine_config_set_text(&config->firmware_vars, present ? present : path, call->err);
    if (r)
        return r;
    int has_key = uefi_variables_have_platform_key(config->firmware_vars);
    if (has_key < 0)
        has_key = uefi_variables_have_platform_key(xml->vars_template);
    const bool is_enforced = has_key < 0 ? xml->expects_keys : has_key;
    if (is_enforced && !xml->disables_secure_boot && !xml->leaves_secure_boot_open)
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "<nvram> or its template contains a platform key, but " NO_SECURE_BOOT);
    if (is_enforced ||
        (!present && xml->leaves_secure_boot_open && access(config->firmware_vars, F_OK) == 0))
        domain_xml_add_message(xml, SECURE_BOOT_IS_OFF);
    return 0;
}

int variables_keep(struct libvirt_call *call, struct machine_config *config)
{
    char path[PATH_MAX], partial[PATH_MAX + 16];
    if (!variables_are_own(config) || !disk_stamp_read(config->firmware_vars).size)
        return 0;
    auto_close int lock = objects_lock(call);
    int r = lock < 0 ? lock : variables_kept_path(call, &config->uuid, path);
    if (r)
        return r;
    snprintf(partial, sizeof(partial), "%s.partial", path);
    unlink(partial);
    if (snapshot_copy_file(config->firmware_vars, partial, call->err))
        return error_prefix(call->err, "cannot save the UEFI variables");
    r = rename(partial, path) != 0 ? -errno : sync_directory_of(path);
    if (r)
        return error_set_errno(call->err, -r, "cannot save the UEFI variables to '%s'", path);
    log_info("%s: saved UEFI variables to '%s'", config->name, path);
    return machine_config_set_text(&config->firmware_vars, path, call->err);
}

void variables_forget(const struct libvirt_call *call, const struct uuid *uuid)
{
    char path[PATH_MAX];
    if (variables_kept_path(call, uuid, path) == 0)
        unlink(path);
}
