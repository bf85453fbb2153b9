#include "programs/ferry/report/set_report.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "base/units.h"
#include "programs/ferry/text/output.h"

json_t *set_report_add(json_t *report, enum set_effect effect, const char *id, const char *format,
                       ...)
{
    static const char *const when[] = {[SET_AT_NEXT_START] = "next-start",
                                       [SET_IN_PROGRESS] = "in-progress",
                                       [SET_NOW] = "now",
                                       [SET_NOW_UNSAVED] = "now"};
    char what[PATH_MAX];
    va_list values;
    va_start(values, format);
    vsnprintf(what, sizeof(what), format, values);
    va_end(values);
    json_t *entry = json_pack("{s:s++, s:s, s:b, s:s*}", "change", id ?: "", id ? " " : "", what,
                              "when", when[effect], "saved", effect != SET_NOW_UNSAVED, "id", id);
    return json_array_append_new(report, entry) == 0 ? entry : NULL;
}

void set_report_size(json_t *report, enum set_effect effect, const char *id, uint64_t bytes)
{
    char size[32];
    json_t *entry =
        set_report_add(report, effect, id, "size %s", units_format_size(bytes, size, sizeof(size)));
    json_object_set_new(entry, "size_bytes", json_integer((json_int_t)bytes));
}

void set_report_edit(json_t *report, enum set_effect effect, const struct device_edit *edit)
{
    if (edit->limits)
        set_report_add(report, effect, edit->id, "I/O limits");
    if (edit->sets_link)
        set_report_add(report, effect, edit->id, "link %s", edit->link_down ? "down" : "up");
    if (edit->sets_ports)
        set_report_add(report, effect, edit->id, "open ports");
}

void set_report_plugged_disk(json_t *report, enum set_effect effect, const struct disk_config *disk,
                             const struct machine_config *next, unsigned position)
{
    const char *id = DISK_ID(disk->number);
    json_t *entry = set_report_add(report, effect, id, "added");
    char path[64];
    snprintf(path, sizeof(path), "/dev/disk/by-id/virtio-%.*s", DISK_SEEN_SERIAL_LENGTH,
             *disk->serial ? disk->serial : id);
    for (char *space; (space = strchr(path, ' '));) // as udev does
        *space = '_';
    json_object_set_new(entry, "guest_path", json_string(path));
    // Linux gives a hot-plugged disk the first free name, but names disks by their slots at boot.
    // A reused ID suggests that an earlier name was free, too.
    unsigned rank = 0;
    bool fills_gap = false;
    for (const struct disk_config *other = next->disks; other < next->disks + next->disk_count;
         other++) {
        rank += other->slot < disk->slot;
        fills_gap |= other->slot < disk->slot && other->number > disk->number;
    }
    if (effect == SET_NOW && (rank != position || fills_gap))
        json_object_set_new(entry, "next_guest_name", json_sprintf("/dev/vd%c", 'a' + rank));
}

static void set_report_print_entry(const json_t *entry, const char *name)
{
    const char *id = output_text_of(entry, "id");
    const char *when = output_text_of(entry, "when");
    const char *effect = strcmp(when, "now") == 0           ? "effective now"
                         : strcmp(when, "in-progress") == 0 ? "saved, but still in progress"
                                                            : "effective at the next start";
    printf("%s: %s: %s%s\n", name, output_text_of(entry, "change"), effect,
           json_is_true(json_object_get(entry, "saved")) ? "" : " (not saved)");
    if (json_object_get(entry, "created_file"))
        printf("%s: created %s for %s\n", name, output_text_of(entry, "created_file"), id);
    if (json_object_get(entry, "guest_path"))
        printf("%s: the guest sees %s as %s\n", name, id, output_text_of(entry, "guest_path"));
    if (json_object_get(entry, "rounded_to"))
        printf("%s: memory was rounded up to %s, because it's added in 128 MiB blocks\n", name,
               output_text_of(entry, "rounded_to"));
    fflush(stdout);
    if (json_object_get(entry, "reduced_to"))
        fprintf(stderr, "note: memory was only reduced to %s for now, because %s\n",
                output_text_of(entry, "reduced_to"), output_text_of(entry, "reason"));
    else if (json_object_get(entry, "reason"))
        fprintf(stderr, "note: not applied live because %s\n", output_text_of(entry, "reason"));
    if (json_object_get(entry, "guest_command"))
        fprintf(stderr,
                "note: ferry's guest agent isn't available, so you may need to run this as root in "
                "the guest: %s\n",
                output_text_of(entry, "guest_command"));
    if (json_object_get(entry, "next_guest_name"))
        fprintf(stderr,
                "warning: the /dev/vdX name of %s will change to %s at the next start, so use the "
                "path above in /etc/fstab\n",
                id, output_text_of(entry, "next_guest_name"));
    if (json_object_get(entry, "size_bytes"))
        fprintf(stderr,
                "note: to use the new space, grow the partition and file system in the guest%s\n",
                disk_id_parse(id) == 0
                    ? ". Image-based machines do this automatically on the next boot"
                    : "");
}

void set_report_print(const json_t *report, const char *name, bool is_running,
                      enum output_format format)
{
    if (format == OUTPUT_JSON) {
        output_json(report);
        return;
    }
    for (size_t i = 0; i < json_array_size(report); i++)
        set_report_print_entry(json_array_get(report, i), name);
    if (is_running && isatty(STDERR_FILENO) && json_list_find(report, "when", "next-start"))
        fprintf(stderr, "note: to apply the pending changes, run: ferry restart %s\n", name);
}
