// The parts of a machine's configuration that only firmware uses.
#include <stdlib.h>
#include <string.h>

#include "vmm/config/machine_config_internal.h"

// Half of what the SMBIOS tables may have in total (vmm/boot/smbios_tables.h).
enum { OEM_STRINGS_LENGTH_LIMIT = 32 << 10 };

int config_parse_id(const char *kind, const char *text)
{
    size_t prefix = strlen(kind);
    if (strncmp(text, kind, prefix) != 0 || text[prefix] < '0' || text[prefix] > '9')
        return -1;
    char *end;
    unsigned long n = strtoul(text + prefix, &end, 10);
    const bool has_leading_zero = text[prefix] == '0' && text[prefix + 1];
    return n < NUMBER_LIMIT && !*end && !has_leading_zero ? (int)n : -1;
}

int machine_config_set_boot(struct machine_config *config, const char *text, struct error *err)
{
    char *copy = strdup(text), *rest = copy;
    int r = copy ? 0 : error_set(err, ENOMEM, "out of memory");
    config->boot_count = 0;
    for (char *name; r == 0 && (name = strsep(&rest, ","));) {
        int number = config_parse_id("disk", name);
        if (number < 0 || config->boot_count == MACHINE_DISKS_LIMIT)
            r = error_set(err, EINVAL,
                          "invalid boot order '%s': expected a list of disks, such as disk1,disk0",
                          text);
        else
            config->boot[config->boot_count++] = (unsigned)number;
    }
    free(copy);
    return r;
}

void machine_config_trim_boot(struct machine_config *config)
{
    unsigned kept = 0;
    for (unsigned i = 0; i < config->boot_count; i++)
        if (machine_config_find_disk(config, config->boot[i]))
            config->boot[kept++] = config->boot[i];
    config->boot_count = kept;
}

int machine_config_add_oem_string(struct machine_config *config, const char *text,
                                  struct error *err)
{
    if (config->oem_string_count == MACHINE_OEM_STRINGS_LIMIT)
        return error_set(err, EINVAL, "too many SMBIOS strings (maximum: %d)",
                         MACHINE_OEM_STRINGS_LIMIT);
    char *copy = strdup(text);
    if (!copy)
        return error_set(err, ENOMEM, "out of memory");
    config->oem_strings[config->oem_string_count++] = copy;
    return 0;
}

void machine_config_clear_oem_strings(struct machine_config *config)
{
    while (config->oem_string_count > 0)
        free(config->oem_strings[--config->oem_string_count]);
}

static int check_boot(const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < config->boot_count; i++) {
        unsigned disk = 0;
        while (disk < config->disk_count && config->disks[disk].number != config->boot[i])
            disk++;
        if (disk == config->disk_count)
            return error_set(err, EINVAL, "invalid boot order: disk%u not found", config->boot[i]);
        for (unsigned j = 0; j < i; j++)
            if (config->boot[j] == config->boot[i])
                return error_set(err, EINVAL, "invalid boot order: disk%u is listed twice",
                                 config->boot[i]);
    }
    return 0;
}

int config_check_firmware(const struct machine_config *config, struct error *err)
{
    bool kernel = config->kernel && *config->kernel;
    if (kernel && config->firmware)
        return error_set(
            err, EINVAL,
            "a kernel and firmware cannot be used together, because firmware boots from a disk");
    if (!kernel && !config->firmware && !config->disk_count)
        return error_set(
            err, EINVAL,
            "nothing to boot. Specify a kernel with --kernel, a bootable disk with --disk, or an "
            "image. For example, run `ferry run debian` or `ferry vm create NAME --image debian`");
    if (!kernel && (config->initrd || *config->append))
        return error_set(err, EINVAL, "an initrd or kernel command line requires --kernel");
    if (config->firmware_vars && (kernel || config->firmware == FIRMWARE_BIOS))
        return error_set(err, EINVAL, "a UEFI variables file requires UEFI firmware");
    if (config->firmware_vars && !*config->firmware_vars)
        return error_set(err, EINVAL, "the UEFI variables path is empty");
    size_t length = 0;
    for (unsigned i = 0; i < config->oem_string_count; i++) {
        // An empty string would end the SMBIOS structure (SMBIOS 3.6, 6.1.3).
        if (!*config->oem_strings[i])
            return error_set(err, EINVAL, "SMBIOS string %u is empty", i);
        length += strlen(config->oem_strings[i]) + 1;
    }
    if (length > OEM_STRINGS_LENGTH_LIMIT)
        return error_set(err, EINVAL, "the SMBIOS strings are too long (maximum: %d bytes)",
                         OEM_STRINGS_LENGTH_LIMIT);
    return check_boot(config, err);
}
