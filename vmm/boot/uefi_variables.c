#include "vmm/boot/uefi_variables.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/confined_path.h"

// The file is a firmware volume (UEFI PI 1.8, volume 3, 3.2.1) with a store of authenticated
// variables, as EDK2 defines it in AuthenticatedVariableFormat.h.
enum {
    VOLUME_SIGNATURE = 40,
    VOLUME_HEADER_LENGTH = 48,
    STORE_HEADER = 28, // GUID, size, format, state
    STORE_SIZE = 16,
    VARIABLE_START = 0x55aa,
    VARIABLE_ADDED = 0x3f,
    VARIABLE_BEING_REPLACED = 0x3e,
    VARIABLE_SIZES = 36, // offset of the name's size, which the value's size follows
    VARIABLE_GUID = 44,
    VARIABLE_NAME = 60,
    VARIABLE_ATTRIBUTES = 7, // non-volatile, for boot services and at run time
    VARIABLES_LIMIT = 8192,

    // UEFI 2.10, 3.1.3 and 10.3.
    OPTION_ACTIVE = 1,
    PATH_MEDIA = 4,
    PATH_HARD_DRIVE = 1,
    PATH_FILE = 4,
    PATH_END = 0xff7f,
    HARD_DRIVE_LENGTH = 42,
    HARD_DRIVE_GPT = 0x0202,
};

static const uint8_t authenticated_variables[16] = {0x78, 0x2c, 0xf3, 0xaa, 0x7b, 0x94, 0x9a, 0x43,
                                                    0xa1, 0x80, 0x2e, 0x14, 0x4e, 0xc3, 0x77, 0x92};
static const uint8_t global_variable[16] = {0x61, 0xdf, 0xe4, 0x8b, 0xca, 0x93, 0xd2, 0x11,
                                            0xaa, 0x0d, 0x00, 0xe0, 0x98, 0x03, 0x2b, 0x8c};

// Writes UTF-16 with its terminating zero.
static void write_text(struct byte_writer *w, const char *text)
{
    do
        byte_writer_u16(w, (uint8_t)*text);
    while (*text++);
}

static void write_variable(struct byte_writer *w, const char *name, const struct byte_writer *value)
{
    static const uint8_t no_time[16];
    byte_writer_u16(w, VARIABLE_START);
    byte_writer_u8(w, VARIABLE_ADDED);
    byte_writer_u8(w, 0);
    byte_writer_u32(w, VARIABLE_ATTRIBUTES);
    byte_writer_u64(w, 0); // monotonic count
    byte_writer_bytes(w, no_time, sizeof(no_time));
    byte_writer_u32(w, 0); // no public key
    byte_writer_u32(w, (uint32_t)(2 * (strlen(name) + 1)));
    byte_writer_u32(w, (uint32_t)value->length);
    byte_writer_bytes(w, global_variable, sizeof(global_variable));
    write_text(w, name);
    byte_writer_bytes(w, value->data, value->length);
    while (w->length % 4 && !w->failed)
        byte_writer_u8(w, 0xff);
}

// A boot entry: the partition by its GUID, on whatever disk, and the file there.
static void write_option(struct byte_writer *w, const struct uefi_loader *loader)
{
    uint16_t file_length = (uint16_t)(4 + 2 * (strlen(loader->path) + 1));
    const struct boot_disk_partition *p = &loader->partition;
    byte_writer_u32(w, OPTION_ACTIVE);
    byte_writer_u16(w, (uint16_t)(HARD_DRIVE_LENGTH + file_length + 4));
    write_text(w, "installed system");
    byte_writer_u8(w, PATH_MEDIA);
    byte_writer_u8(w, PATH_HARD_DRIVE);
    byte_writer_u16(w, HARD_DRIVE_LENGTH);
    byte_writer_u32(w, p->number);
    byte_writer_u64(w, p->first);
    byte_writer_u64(w, p->last - p->first + 1);
    byte_writer_bytes(w, p->id, sizeof(p->id));
    byte_writer_u16(w, HARD_DRIVE_GPT);
    byte_writer_u8(w, PATH_MEDIA);
    byte_writer_u8(w, PATH_FILE);
    byte_writer_u16(w, file_length);
    write_text(w, loader->path);
    byte_writer_u16(w, PATH_END);
    byte_writer_u16(w, 4);
}

// Returns where the first variable belongs, or -errno.
static off_t uefi_variables_find_start(int fd, bool must_be_empty)
{
    uint8_t volume[VOLUME_HEADER_LENGTH + 2], store[STORE_HEADER + 2];
    if (pread(fd, volume, sizeof(volume), 0) != (ssize_t)sizeof(volume) ||
        memcmp(volume + VOLUME_SIGNATURE, "_FVH", 4) != 0)
        return -EINVAL;
    off_t at = bytes_get_u16(volume + VOLUME_HEADER_LENGTH);
    if (pread(fd, store, sizeof(store), at) != (ssize_t)sizeof(store) ||
        memcmp(store, authenticated_variables, sizeof(authenticated_variables)) != 0 ||
        bytes_get_u32(store + STORE_SIZE) < STORE_HEADER + VARIABLES_LIMIT ||
        (must_be_empty && bytes_get_u16(store + STORE_HEADER) == VARIABLE_START))
        return -EINVAL;
    return at + STORE_HEADER;
}

int uefi_variables_add_loaders(int fd, const struct uefi_loader *loaders, unsigned count)
{
    uint8_t variables[VARIABLES_LIMIT], order[64], option[512];
    struct byte_writer w, list, value;
    off_t offset = uefi_variables_find_start(fd, true);
    if (offset < 0)
        return (int)offset;
    byte_writer_init_fixed(&w, variables, sizeof(variables));
    byte_writer_init_fixed(&list, order, sizeof(order));
    for (unsigned i = 0; i < count; i++) {
        char name[16];
        snprintf(name, sizeof(name), "Boot%04X", i);
        byte_writer_init_fixed(&value, option, sizeof(option));
        write_option(&value, &loaders[i]);
        write_variable(&w, name, &value);
        byte_writer_u16(&list, (uint16_t)i);
    }
    write_variable(&w, "BootOrder", &list);
    if (w.failed || list.failed)
        return -ENOSPC;
    return pwrite(fd, variables, w.length, offset) == (ssize_t)w.length ? 0 : -EIO;
}

int uefi_variables_have_platform_key(const char *path)
{
    auto_close int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK, 0);
    uint8_t entry[VARIABLE_NAME + sizeof(u"PK")];
    off_t at = uefi_variables_find_start(fd, false);
    while (at >= 0 && pread(fd, entry, sizeof(entry), at) == (ssize_t)sizeof(entry)) {
        if (bytes_get_u16(entry) != VARIABLE_START)
            return 0;
        if ((entry[2] == VARIABLE_ADDED || entry[2] == VARIABLE_BEING_REPLACED) &&
            memcmp(entry + VARIABLE_GUID, global_variable, sizeof(global_variable)) == 0 &&
            memcmp(entry + VARIABLE_NAME, u"PK", sizeof(u"PK")) == 0)
            return 1;
        const uint8_t *sizes = entry + VARIABLE_SIZES;
        at = (at + VARIABLE_NAME + bytes_get_u32(sizes) + bytes_get_u32(sizes + 4) + 3) / 4 * 4;
    }
    return -EINVAL;
}
