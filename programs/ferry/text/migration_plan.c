#include "programs/ferry/text/migration_plan.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/units.h"
#include "programs/ferry/text/output.h"

static void plan_print_disk(const json_t *disk)
{
    const char *action = output_text_of(disk, "action"), *path = output_text_of(disk, "path");
    char size[32];
    units_format_size(output_number_of(disk, "data_bytes"), size, sizeof(size));
    printf("  %-11s ", output_text_of(disk, "id"));
    if (strcmp(action, "use") == 0)
        printf("won't be copied: the destination will use %s\n", path);
    else if (strcmp(action, "replace") == 0)
        printf("will replace the old copy at %s (about %s of data)\n", path, size);
    else
        printf("will be copied to %s (about %s of data)\n", path, size);
}

// Uses the notation of --net.
static void plan_print_nic(const json_t *nic)
{
    const char *kind = output_text_of(nic, "kind");
    const json_t *item;
    size_t i;
    printf("  %-11s will connect to ", output_text_of(nic, "id"));
    if (strcmp(kind, "named") == 0)
        printf("%s", output_text_of(nic, "network"));
    else if (strcmp(kind, "user") == 0)
        printf("user");
    else
        printf("%s=%s", kind,
               output_text_of(nic, strcmp(kind, "socket") == 0 ? "path" : "interface"));
    json_array_foreach (json_object_get(nic, "forward"), i, item)
        printf(",%s", output_text(item));
    json_array_foreach (json_object_get(nic, "allow"), i, item)
        printf(",allow=%s", output_text(item));
    putchar('\n');
}

static void plan_print(const json_t *plan)
{
    const char *name = output_text_of(plan, "name"), *pending = output_text_of(plan, "next_start");
    const char *vsock = output_text_of(json_object_get(plan, "vsock"), "socket");
    const json_t *device;
    char size[32];
    size_t i;
    printf("%s can be migrated to %s %s:\n", name, output_text_of(plan, "target"),
           json_is_true(json_object_get(plan, "through_ssh")) ? "through an SSH tunnel"
                                                              : "over a direct TLS connection");
    if (strcmp(name, output_text_of(plan, "new_name")) != 0)
        printf("  name        will change to %s\n", output_text_of(plan, "new_name"));
    if (output_number_of(plan, "memory"))
        printf("  memory      will be copied (%s)\n",
               units_format_size(output_number_of(plan, "memory"), size, sizeof(size)));
    json_array_foreach (json_object_get(plan, "disks"), i, device)
        plan_print_disk(device);
    if (output_number_of(plan, "snapshots"))
        printf("  snapshots   will be copied (%" PRIu64 ")\n", output_number_of(plan, "snapshots"));
    json_array_foreach (json_object_get(plan, "nets"), i, device)
        if (json_object_get(device, "id"))
            plan_print_nic(device);
    if (*vsock)
        printf("  vsock       will listen on %s\n", vsock);
    if (*pending)
        printf("  next start  will change %s\n", pending);
    units_format_size(output_number_of(plan, "total_bytes"), size, sizeof(size));
    printf("  total       about %s to copy\n", size);
    fflush(stdout);
}

static void plan_print_obstacles(const json_t *obstacles, const char *host)
{
    const json_t *obstacle;
    size_t i;
    if (json_array_size(obstacles))
        fprintf(stderr, "%s on the %s host:\n",
                json_array_size(obstacles) == 1 ? "Problem" : "Problems", host);
    json_array_foreach (obstacles, i, obstacle)
        fprintf(stderr, "  - %s\n", output_text(obstacle));
}

bool migration_plan_report(const json_t *plan, bool dry_run, int format)
{
    const json_t *here = json_object_get(plan, "source_obstacles"), *note;
    const json_t *there = json_object_get(plan, "target_obstacles");
    const char *name = output_text_of(plan, "name"), *target = output_text_of(plan, "target");
    const bool is_refused = json_array_size(here) || json_array_size(there);
    size_t i;
    if (format == OUTPUT_JSON && (dry_run || is_refused))
        output_json(plan);
    else if (dry_run && !is_refused)
        plan_print(plan);
    if (is_refused) {
        fprintf(stderr, "ferry migrate: cannot migrate '%s' to host '%s'. No changes were made.\n",
                name, target);
        plan_print_obstacles(here, "source");
        plan_print_obstacles(there, "destination");
        return false;
    }
    json_array_foreach (json_object_get(plan, "notes"), i, note)
        fprintf(stderr, "note: %s: %s\n", name, output_text(note));
    return true;
}
