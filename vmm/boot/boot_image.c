#include "vmm/boot/boot_image.h"

#include <string.h>

#include "base/units.h"
#include "vmm/boot/boot_plan.h"
#include "vmm/boot/elf_image.h"

#define KERNEL_FILE_LIMIT (UINT64_C(1) << 30)

int boot_image_check_sizes(uint64_t kernel_size, uint64_t initrd_size, uint64_t memory,
                           struct error *err)
{
    char size[32], present[32];
    if (kernel_size > KERNEL_FILE_LIMIT)
        return error_set(err, ENOEXEC, "the kernel file is too large (%s, maximum: 1 GiB)",
                         units_format_size(kernel_size, size, sizeof(size)));
    if (initrd_size > memory)
        return error_set(err, ENOMEM,
                         "the initrd (%s) doesn't fit in %s of guest memory. Increase --memory",
                         units_format_size(initrd_size, size, sizeof(size)),
                         units_format_size(memory, present, sizeof(present)));
    return 0;
}

// The format of a file, with its parsed headers.
struct recognised {
    struct boot_image_info info;
    struct elf_image elf;
    struct multiboot_header multiboot;
};

static int recognise_elf(const struct boot_images *images, struct recognised *kernel,
                         struct error *err)
{
    int r = elf_image_parse(&kernel->elf, images->kernel, images->kernel_size, err);
    if (r < 0)
        return r;
    kernel->info.lives_at_cpl3 = kernel->elf.lives_at_cpl3;
    if (kernel->elf.has_pvh_entry) {
        kernel->info.protocol = BOOT_PVH;
        kernel->info.protocol_name = "PVH";
        if (!elf_image_covers(&kernel->elf, kernel->elf.pvh_entry))
            return error_set(err, ENOEXEC, "PVH entry point 0x%x is outside all ELF segments",
                             kernel->elf.pvh_entry);
    }
    return 0;
}

static int recognise(const struct boot_images *images, struct recognised *kernel, struct error *err)
{
    memset(kernel, 0, sizeof(*kernel));
    if (boot_linux_is(images)) {
        kernel->info.protocol = BOOT_LINUX;
        kernel->info.protocol_name = boot_linux_is_64(images) ? "Linux 64-bit" : "Linux 32-bit";
        return boot_linux_check(images, err);
    }
    bool is_elf = elf_image_is(images->kernel, images->kernel_size);
    if (is_elf) {
        int r = recognise_elf(images, kernel, err);
        if (r < 0 || kernel->info.protocol_name)
            return r;
    }
    if (boot_multiboot_find(images, &kernel->multiboot)) {
        kernel->info.protocol = BOOT_MULTIBOOT;
        kernel->info.protocol_name = "multiboot";
        return boot_multiboot_check(images, &kernel->multiboot, is_elf ? &kernel->elf : NULL, err);
    }
    return error_set(err, ENOEXEC,
                     "unsupported format (expected a bzImage, PVH ELF or multiboot image)");
}

int boot_image_probe(const struct boot_images *images, struct boot_image_info *info,
                     struct error *err)
{
    struct recognised kernel;
    int r = recognise(images, &kernel, err);
    if (r < 0)
        return error_prefix(err, "cannot load kernel '%s'", images->kernel_name);
    *info = kernel.info;
    return 0;
}

int boot_image_load(const struct boot_images *images, struct guest_memory *memory, uint64_t rsdp,
                    struct boot_entry *entry, struct error *err)
{
    struct recognised kernel;
    struct boot_plan plan;
    memset(entry, 0, sizeof(*entry));
    int r = recognise(images, &kernel, err);
    if (r == 0) {
        entry->lives_at_cpl3 = kernel.info.lives_at_cpl3;
        entry->protocol_name = kernel.info.protocol_name;
        boot_plan_init(&plan, images, memory);
        if (kernel.info.protocol == BOOT_LINUX)
            r = boot_linux_load(&plan, rsdp, entry, err);
        else if (kernel.info.protocol == BOOT_PVH)
            r = boot_pvh_load(&plan, &kernel.elf, rsdp, entry, err);
        else
            r = boot_multiboot_load(&plan, &kernel.multiboot, kernel.elf.bytes ? &kernel.elf : NULL,
                                    entry, err);
    }
    return r < 0 ? error_prefix(err, "cannot load kernel '%s'", images->kernel_name) : 0;
}
