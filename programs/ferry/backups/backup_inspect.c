// ferry backup inspect
#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/units.h"
#include "programs/ferry/backups/backups.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/claimed_settings.h"

static void backups_inspect_print(const json_t *result)
{
    const char *host = output_text_of(result, "host"), *claims = json_field_text(result, "claims");
    const char *name;
    const json_t *value;
    char size[32];
    size_t i;
    backups_print(result, "has:", OUTPUT_TEXT);
    json_object_foreach (json_object_get(result, "files"), name, value)
        printf("  %-16s %s\n", name,
               units_format_size((uint64_t)json_integer_value(value), size, sizeof(size)));
    json_array_foreach (json_object_get(result, "omitted"), i, value)
        printf("%s was skipped because %s.\n", output_text_of(value, "what"),
               output_text_of(value, "reason"));
    printf("UUID: %s\n", output_text_of(result, "uuid"));
    if (*host)
        printf("Host: %s\n", host);
    if (*claims)
        printf("Settings that require --accept-settings: %s\n", claims);
}

static int backups_inspect(const struct subcommand *command, void *values, struct error *err)
{
    const struct backup_options *o = values;
    struct backup_target target;
    int r = backups_find_source(o, false, &target, err);
    if (r)
        return r;
    auto_display struct backup_display display;
    backup_display_begin(&display, IMAGE_STEP_COMPARE);
    auto_backup struct backup backup;
    auto_claims struct claimed_settings claims = {0};
    r = backups_open(o, false, &target, &display, &backup, err);
    json_t *config_json = json_object_get(backup.record, "description");
    if (r)
        return r;
    r = claimed_settings_read(&claims, config_json, err);
    if (r)
        return r;
    auto_free char *options = claimed_settings_format(&claims, CLAIMS_ON_HOST);
    if (json_object_update_new(backup.summary,
                               json_pack("{s:O, s:O*, s:s, s:O*}", "files", backup.files, "omitted",
                                         json_object_get(backup.record, "omitted"), "claims",
                                         options, "description", config_json)))
        return error_set(err, ENOMEM, "out of memory");
    if (o->common.format == OUTPUT_JSON)
        output_json_line(backup.summary);
    else
        backups_inspect_print(backup.summary);
    return STATUS_OK;
}

static const struct option_spec options[] = {
    BACKUP_OPTION_FROM, BACKUP_OPTION_AT,    BACKUP_OPTION_PASSWORD,
    OPTIONS_FORMAT,     OPTIONS_RUNTIME_DIR, {0},
};
const struct subcommand backup_inspect_command = {
    .name = "backup inspect",
    .arguments = "NAME",
    .summary = "Show a backup's contents, settings and anything it omits",
    .details = "To see the machine's full configuration, use --format json.",
    .examples = "# Inspect the latest backup\n"
                "ferry backup inspect web --from /mnt/nas/backups\n",
    .options = options,
    OPTION_VALUES(struct backup_options),
    .act = backups_inspect,
};
