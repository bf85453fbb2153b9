// Reads metadata.json of a Vagrant box. Only boxes for libvirt and QEMU name their disks there.
#include <string.h>

#include "base/json_fields.h"
#include "host/images/import/appliance_rules.h"

static void vagrant_report_others(struct appliance *a, json_t *object)
{
    json_auto_t *known = json_pack("[sssssss]", "provider", "architecture", "format",
                                   "virtual_size", "disks", "path", "name");
    const char *key;
    json_t *value;
    json_object_foreach (object, key, value) {
        if (!json_list_has(known, key))
            appliance_report(a, "not imported: \"%.80s\" in metadata.json", key);
    }
}

static int vagrant_add_disk(struct appliance *a, json_t *entry, const char *path, struct error *err)
{
    // virtual_size is rounded up to whole GiB, so the disk may be up to 1 GiB smaller.
    const uint64_t size = (uint32_t)json_field_number(entry, "virtual_size");
    struct appliance_disk disk = {.capacity = size ? (size - 1) << 30 : 0};
    vagrant_report_others(a, entry);
    int r = *path ? appliance_copy_text(disk.path, sizeof(disk.path), path, err)
                  : error_set(err, EINVAL, "a disk in metadata.json has no path");
    return r ? r : appliance_add_disk(a, &disk, NULL, err);
}

int vagrant_box_read(struct appliance *a, const char *text, size_t length, struct error *err)
{
    json_error_t why;
    json_auto_t *box = json_loadb(text, length, 0, &why);
    json_auto_t *x86 = json_pack("[sssss]", "", "unknown", "amd64", "x86_64", "i386");
    const char *provider = json_field_text(box, "provider");
    const json_t *disks = json_object_get(box, "disks");
    if (!box)
        return error_set(err, EINVAL, "metadata.json, line %d: %s", why.line, why.text);
    if (!*provider) // other programs also write files of this name
        return 0;
    if (!json_list_has(x86, json_field_text(box, "architecture")))
        return error_set(err, ENOTSUP,
                         "the box is built for '%.20s', but ferry only runs x86 guests",
                         json_field_text(box, "architecture"));
    if (strcmp(provider, "libvirt") != 0 && strcmp(provider, "qemu") != 0)
        return 0;
    appliance_add_nic(a, "virtio", "");
    vagrant_report_others(a, box);
    int r = disks ? 0 : vagrant_add_disk(a, box, "box.img", err);
    for (size_t i = 0; i < json_array_size(disks) && !r; i++) {
        json_t *entry = json_array_get(disks, i);
        r = vagrant_add_disk(a, entry, json_field_text(entry, "path"), err);
    }
    return r;
}
