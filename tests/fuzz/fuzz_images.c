// What comes from the network or from users and is read by ferry itself: checksum files, the first
// bytes of images, armoured keys, catalogs, and descriptions of machines. The first byte chooses.
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "host/images/catalogue.h"
#include "host/images/image_format.h"
#include "host/images/import/appliance.h"
#include "host/images/verify/armour.h"
#include "host/images/verify/checksum_file.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void read_checksums(const char *text, size_t size)
{
    struct checksum found;
    if (checksum_file_find(text, size, "disk.img", &found) == 0)
        assert(strlen(found.digits) == (found.kind == CHECKSUM_SHA256 ? 64 : 128));
}

static void read_format(const uint8_t *bytes, size_t size)
{
    enum image_format format;
    struct error err;
    const struct boot_disk disk = {.sector_size = size % 2 ? 512 : 0, .cdrom = size % 4 > 1};
    if (image_format_find(bytes, size, &disk, &format, &err) == 0)
        assert(image_format_name(format));
}

static void read_description(const char *text, size_t size)
{
    static struct appliance a;
    if (appliance_parse(text, size, &a, NULL) == 0)
        assert(a.cpus <= MACHINE_CPUS_LIMIT && (!a.boot_disk || a.boot_disk < a.disk_count));
}

static void read_key(const char *text, size_t size)
{
    uint8_t *out = malloc(size);
    assert(armour_decode(text, size, out) <= (long)size);
    free(out);
}

static void read_catalogue(const char *text, size_t size)
{
    struct catalogue catalogue = {json_object(), json_object(), json_object()};
    struct published_image image;
    struct error err = {0};
    const char *name;
    json_t *entry;
    if (catalogue_add(&catalogue, text, size, "fuzz", &err) == 0) {
        json_object_foreach (catalogue.images, name, entry) {
            if (catalogue_find(&catalogue, name, &image, &err) == 0)
                assert(*image.checksum || *image.checksums);
        }
    }
    catalogue_free(&catalogue);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2)
        return 0;
    const char *text = (const char *)data + 1;
    switch (data[0] % 5) {
    case 0:
        read_checksums(text, size - 1);
        break;
    case 1:
        read_format(data + 1, size - 1);
        break;
    case 2:
        read_key(text, size - 1);
        break;
    case 3:
        read_catalogue(text, size - 1);
        break;
    case 4:
        read_description(text, size - 1);
        break;
    }
    return 0;
}
