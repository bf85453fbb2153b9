// Loads the images into RAM and prepares the first vCPU to run them.
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/files/file_range.h"
#include "devices/generation_id.h"
#include "vmm/boot/acpi_tables.h"
#include "vmm/boot/bios_area.h"
#include "vmm/boot/boot_files.h"
#include "vmm/boot/boot_image.h"
#include "vmm/boot/smbios_tables.h"
#include "vmm/machine_internal.h"

// A file's contents in private memory. Accessing a mapping of the file itself could fault if
// another process truncates the file.
struct image {
    const char *path; // for messages
    int fd;
    uint64_t offset;
    uint8_t *bytes;
    size_t size;
};

static void image_free(struct image *image)
{
    if (image->bytes)
        munmap(image->bytes, image->size);
    *image = (struct image){0};
}

// Checks that image->fd is a file that can be loaded, and fills in image->size.
static int boot_check_image(struct image *image, const char *what, struct error *err)
{
    struct stat st;
    if (fstat(image->fd, &st) < 0)
        return error_set_errno(err, errno, "cannot access %s '%s'", what, image->path);
    if (!S_ISREG(st.st_mode) || st.st_size <= 0)
        return error_set(err, ENOEXEC, "%s '%s' is empty or not a regular file", what, image->path);
    image->size = (size_t)st.st_size;
    return 0;
}

// Reads image->size bytes of the file from `offset` on.
static int image_read(struct image *image, const char *what, struct error *err)
{
    image->bytes =
        mmap(NULL, image->size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (image->bytes == MAP_FAILED) {
        image->bytes = NULL;
        return error_set_errno(err, errno, "cannot read %s '%s'", what, image->path);
    }
    madvise(image->bytes, image->size, MADV_HUGEPAGE); // saves thousands of page faults
    int r = file_range_read_all(image->fd, image->bytes, image->size, image->offset);
    return r ? error_set_errno(err, -r, "cannot read %s '%s'", what, image->path) : 0;
}

static struct kvm_segment flat_segment(uint16_t selector, uint8_t type, bool code, bool long_mode)
{
    return (struct kvm_segment){
        .base = 0,
        .limit = 0xffffffff,
        .selector = selector,
        .type = type,
        .present = 1,
        .s = 1,
        .g = 1,
        .l = code && long_mode,
        .db = !(code && long_mode),
    };
}

// Sets the registers as struct boot_entry describes them.
static int set_entry(const struct vcpu *v, const struct boot_entry *entry, struct error *err)
{
    bool long_mode = entry->mode == BOOT_LONG_MODE;
    struct kvm_sregs sregs = v->reset_state.sregs;
    sregs.cs = flat_segment(entry->code_selector, 0xb, true, long_mode);
    sregs.ds = sregs.es = sregs.fs = sregs.gs = sregs.ss =
        flat_segment(entry->data_selector, 0x3, false, long_mode);
    sregs.tr = (struct kvm_segment){
        .limit = 0x67, .selector = entry->task_selector, .type = 0xb, .present = 1};
    sregs.ldt = (struct kvm_segment){.type = 2, .unusable = 1};
    sregs.gdt.base = entry->gdt_base;
    sregs.gdt.limit = entry->gdt_limit;
    sregs.idt.base = 0;
    sregs.idt.limit = 0;
    sregs.cr0 = entry->cr0;
    sregs.cr3 = entry->cr3;
    sregs.cr4 = entry->cr4;
    sregs.efer = entry->efer;
    struct kvm_regs regs = {
        .rip = entry->rip,
        .rsp = entry->rsp,
        .rax = entry->rax,
        .rbx = entry->rbx,
        .rsi = entry->rsi,
        .rflags = 2,
    };
    if (ioctl(v->fd, KVM_SET_SREGS, &sregs) < 0 || ioctl(v->fd, KVM_SET_REGS, &regs) < 0)
        return error_set_errno(err, errno, "cannot set the boot vCPU's registers");
    return 0;
}

// Loads images, tables and the area that a BIOS would fill.
static int machine_boot_load(struct machine *m, const struct boot_images *images, struct error *err)
{
    uint32_t apic_ids[MACHINE_CPUS_LIMIT];
    for (unsigned i = 0; i < m->config.cpus; i++)
        apic_ids[i] = i;
    struct acpi_tables_config tables = {.cpus = m->config.cpus,
                                        .max_cpus = m->config.boot_size.max_cpus,
                                        .apic_ids = apic_ids,
                                        .firmware = m->config.firmware,
                                        .keyboard = m->config.screen};
    uint64_t rsdp;
    int r = acpi_tables_write(&tables, &m->ram.memory, &rsdp, err);
    if (r == 0)
        r = bios_area_write(&m->ram.memory, err);
    if (r < 0)
        return r;
    r = generation_id_write(&m->ram.memory, m->layout->generation_id, NULL);
    if (r < 0)
        return error_set_errno(err, -r, "cannot create a generation ID");
    struct boot_entry entry;
    r = boot_image_load(images, &m->ram.memory, rsdp, &entry, err);
    if (r < 0)
        return r;
    return set_entry(&m->vcpus.list[0], &entry, err);
}

// An initrd of size 0 means that there is none.
static int machine_boot_read_and_load(struct machine *m, struct image kernel, struct image initrd,
                                      const char *command_line, struct error *err)
{
    int r = image_read(&kernel, "kernel", err);
    if (r == 0 && initrd.size)
        r = image_read(&initrd, "initrd", err);
    const struct boot_images images = {
        .kernel = kernel.bytes,
        .kernel_size = kernel.size,
        .kernel_name = kernel.path,
        .initrd = initrd.bytes,
        .initrd_size = initrd.size,
        .command_line = command_line,
    };
    if (r == 0)
        r = machine_boot_load(m, &images, err);
    image_free(&initrd);
    image_free(&kernel);
    return r;
}

static int boot_kernel(struct machine *m, struct error *err)
{
    struct image kernel = {.path = m->config.kernel, .fd = m->files.kernel_fd};
    struct image initrd = {.path = m->config.initrd, .fd = m->files.initrd_fd};
    int r = boot_check_image(&kernel, "kernel", err);
    if (r == 0 && initrd.fd >= 0)
        r = boot_check_image(&initrd, "initrd", err);
    if (r)
        return r;
    r = boot_image_check_sizes(kernel.size, initrd.size, guest_memory_size(&m->ram.memory), err);
    if (r < 0)
        return error_prefix(err, "cannot load kernel '%s'", kernel.path);
    // Without firmware, the guest only needs the SMBIOS tables to find its shared folders.
    const struct smbios_config smbios = {
        .uuid = &m->config.uuid, .shares = m->config.shares, .share_count = m->config.share_count};
    if (smbios.share_count)
        r = smbios_tables_write(&m->ram.memory, &smbios, err);
    return r ? r : machine_boot_read_and_load(m, kernel, initrd, m->config.append, err);
}

// ---- the first start from an image ----

static int read_boot_files(int fd, struct boot_files *files, struct error *err)
{
    static const char what[] = "boot files";
    struct image file = {.path = "", .fd = fd};
    struct image header = {.path = "", .fd = fd, .size = BOOT_FILES_HEADER_SIZE};
    int r = boot_check_image(&file, what, err);
    if (r == 0 && file.size < header.size)
        r = error_set(err, EINVAL, "the file is truncated");
    if (r == 0)
        r = image_read(&header, what, err);
    if (r == 0)
        r = boot_files_parse(header.bytes, header.size, file.size, files, err);
    image_free(&header);
    return r;
}

// Starts the kernel that the image's boot loader would start. Firmware's tables are there, too.
static int boot_from_files(struct machine *m, int fd, struct error *err)
{
    static const char name[] = "(from image)";
    const struct smbios_config smbios = machine_firmware_smbios(m);
    struct boot_files files = {0};
    int r = read_boot_files(fd, &files, err);
    if (r < 0)
        return r;
    struct image kernel = {name, fd, .offset = files.kernel_at, .size = files.kernel_size};
    struct image initrd = {name, fd, .offset = files.initrd_at, .size = files.initrd_size};
    r = boot_image_check_sizes(kernel.size, initrd.size, guest_memory_size(&m->ram.memory), err);
    if (r == 0)
        r = smbios_tables_write(&m->ram.memory, &smbios, err);
    return r ? r : machine_boot_read_and_load(m, kernel, initrd, files.command_line, err);
}

int machine_boot(struct machine *m, struct error *err)
{
    struct error why = {0};
    if (!m->config.firmware)
        return boot_kernel(m, err);
    if (m->files.boot_files_fd < 0)
        return machine_firmware_boot(m, err);
    // Only this once: from now on the guest may change its kernel, and its boot loader knows.
    int r = boot_from_files(m, m->files.boot_files_fd, &why);
    close(m->files.boot_files_fd);
    m->files.boot_files_fd = -1;
    if (r == 0)
        return 0;
    log_warning("cannot use the image's boot files, falling back to firmware: %s", why.message);
    return machine_firmware_boot(m, err);
}
