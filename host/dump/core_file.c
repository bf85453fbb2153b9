#include "host/dump/core_file.h"

#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/param.h>
#include <sys/procfs.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "host/dump/vmcoreinfo.h"
#include "vmm/config/machine_config.h"

enum { PIECE = 1 << 20 }; // bytes that are copied at a time

static void core_file_add_note(struct byte_writer *notes, const char *name, uint32_t type,
                               const void *data, size_t length)
{
    const Elf64_Nhdr header = {(uint32_t)strlen(name) + 1, (uint32_t)length, type};
    const uint32_t padding = 0;
    byte_writer_bytes(notes, &header, sizeof(header));
    byte_writer_bytes(notes, name, header.n_namesz);
    byte_writer_bytes(notes, &padding, -notes->length % sizeof(padding));
    byte_writer_bytes(notes, data, length);
    byte_writer_bytes(notes, &padding, -notes->length % sizeof(padding));
}

static void core_file_add_vcpu(struct byte_writer *notes, const struct saved_registers *vcpu,
                               pid_t pid)
{
    const struct kvm_regs *r = &vcpu->regs;
    const struct kvm_sregs *s = &vcpu->sregs;
    // clang-format off
    const elf_gregset_t general = { // in the order of struct user_regs_struct
        r->r15, r->r14, r->r13, r->r12, r->rbp, r->rbx, r->r11, r->r10, r->r9, r->r8,
        r->rax, r->rcx, r->rdx, r->rsi, r->rdi, UINT64_MAX,
        r->rip, s->cs.selector, r->rflags, r->rsp, s->ss.selector, s->fs.base, s->gs.base,
        s->ds.selector, s->es.selector, s->fs.selector, s->gs.selector};
    // clang-format on
    struct elf_prstatus status;
    memset(&status, 0, sizeof(status));
    status.pr_pid = pid;
    memcpy(status.pr_reg, general, sizeof(general));
    core_file_add_note(notes, "CORE", NT_PRSTATUS, &status, sizeof(status));
}

// Without this note, crash assumes that only the guest's online CPUs have an NT_PRSTATUS note.
static void core_file_add_qemu_note(struct byte_writer *notes, const struct saved_registers *vcpu)
{
    const struct kvm_sregs *s = &vcpu->sregs;
    const struct kvm_segment segments[] = {s->cs, s->ds, s->es, s->fs, s->gs, s->ss, s->ldt, s->tr};
    struct {
        uint32_t version, size;
        struct kvm_regs regs;
        struct qemu_segment {
            uint32_t selector, limit, flags, padding;
            uint64_t base;
        } segments[8], gdt, idt;
        uint64_t cr[5];
    } note = {.version = 1,
              .size = sizeof(note),
              .regs = vcpu->regs,
              .gdt = {.limit = s->gdt.limit, .base = s->gdt.base},
              .idt = {.limit = s->idt.limit, .base = s->idt.base},
              .cr = {s->cr0, 0, s->cr2, s->cr3, s->cr4}};
    for (size_t i = 0; i < sizeof(segments) / sizeof(segments[0]); i++) {
        const struct kvm_segment *from = &segments[i];
        // The attributes have the same positions as in the upper half of a descriptor.
        const uint32_t flags = from->type << 8 | from->s << 12 | from->dpl << 13 |
                               from->present << 15 | from->avl << 20 | from->l << 21 |
                               from->db << 22 | from->g << 23;
        note.segments[i] = (struct qemu_segment){from->selector, from->limit, flags, 0, from->base};
    }
    core_file_add_note(notes, "QEMU", 0, &note, sizeof(note));
}

static int core_file_collect_notes(const struct snapshot_contents *source,
                                   struct byte_writer *notes, struct vmcoreinfo *info,
                                   struct error *err)
{
    struct saved_registers vcpu = {0};
    bool is_linux = false;
    int r = 0;
    for (unsigned i = 0; i < MACHINE_CPUS_LIMIT && r >= 0 && !is_linux; i++) {
        r = saved_registers_read(source->state, i, &vcpu, err);
        is_linux = r > 0 && vmcoreinfo_find(source->fd, &source->layout, &vcpu, info);
    }
    for (unsigned i = 0; i < MACHINE_CPUS_LIMIT && r >= 0; i++) {
        r = saved_registers_read(source->state, i, &vcpu, err);
        // gdb needs distinct thread IDs, but drgn would mistake them for those of Linux tasks.
        if (r > 0)
            core_file_add_vcpu(notes, &vcpu, is_linux ? 0 : (pid_t)i + 1);
        if (r > 0 && is_linux) // drgn rejects a core that has this note without VMCOREINFO
            core_file_add_qemu_note(notes, &vcpu);
    }
    if (is_linux)
        core_file_add_note(notes, "VMCOREINFO", 0, info->text, strlen(info->text));
    return r < 0 ? r : is_linux;
}

static int core_file_copy_region(const struct snapshot_contents *source, bool is_temporary,
                                 const struct snapshot_region *region, uint64_t offset, int out)
{
    auto_free uint8_t *buffer = malloc(PIECE);
    const uint64_t end = region->offset + region->size;
    int r = buffer ? 0 : -ENOMEM;
    for (uint64_t at = region->offset, left = 0;
         !r && (left || (left = file_range_find_data(source->fd, &at, end)));) {
        const uint64_t length = MIN(left, PIECE), position = at - region->offset;
        r = file_range_read_all(source->fd, buffer, length, at);
        if (!r && !bytes_are_zero(buffer, length)) // not all file systems report holes
            r = file_range_write(out, buffer, length, offset + position);
        if (is_temporary) // a failure only costs space
            fallocate(source->fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, (off_t)at,
                      (off_t)length);
        at += length;
        left -= length;
    }
    return r;
}

static int core_file_write_segments(const struct snapshot_contents *source, bool is_temporary,
                                    const struct byte_writer *notes, const struct vmcoreinfo *info,
                                    int out)
{
    const unsigned first_ram = info->text[0] ? 2 : 1;
    unsigned regions = source->layout.region_count;
    if (regions && !source->layout.regions[regions - 1].size) // no memory is plugged
        regions--;
    const Elf64_Ehdr header = {
        .e_ident = {ELFMAG0, ELFMAG1, ELFMAG2, ELFMAG3, ELFCLASS64, ELFDATA2LSB, EV_CURRENT},
        .e_type = ET_CORE,
        .e_machine = EM_X86_64,
        .e_version = EV_CURRENT,
        .e_phoff = sizeof(header),
        .e_ehsize = sizeof(header),
        .e_phentsize = sizeof(Elf64_Phdr),
        .e_phnum = (uint16_t)(first_ram + regions),
    };
    const size_t table_size = header.e_phnum * sizeof(Elf64_Phdr);
    Elf64_Phdr segments[2 + GUEST_MEMORY_REGIONS] = {
        {.p_type = PT_NOTE, .p_offset = sizeof(header) + table_size, .p_filesz = notes->length}};
    uint64_t size = roundup(segments[0].p_offset + notes->length, GUEST_PAGE_SIZE);
    int r = file_range_write(out, notes->data, notes->length, segments[0].p_offset);
    for (unsigned i = 0; i < regions && !r; i++) {
        const struct snapshot_region *region = &source->layout.regions[i];
        Elf64_Phdr *ram = &segments[first_ram + i];
        *ram = (Elf64_Phdr){.p_type = PT_LOAD,
                            .p_flags = PF_R | PF_W | PF_X,
                            .p_offset = size,
                            .p_vaddr = info->direct_map + region->gpa,
                            .p_paddr = region->gpa,
                            .p_filesz = region->size,
                            .p_memsz = region->size};
        r = core_file_copy_region(source, is_temporary, region, size, out);
        size += ram->p_filesz;
    }
    // drgn finds the page tables through a second view of the kernel image's bytes.
    if (info->text[0]) {
        Elf64_Phdr *image = &segments[1];
        *image = segments[first_ram + info->image_region];
        image->p_offset += info->image_gpa - image->p_paddr;
        image->p_vaddr = info->image_address;
        image->p_paddr = info->image_gpa;
        image->p_filesz = image->p_memsz = info->image_size;
    }
    if (!r && ftruncate(out, (off_t)size) < 0)
        r = -errno;
    if (!r)
        r = file_range_write(out, segments, table_size, header.e_phoff);
    return r ? r : file_range_write(out, &header, sizeof(header), 0);
}

int core_file_write(const struct snapshot_contents *source, bool is_temporary, int out,
                    struct error *err)
{
    struct vmcoreinfo info = {0};
    struct byte_writer notes;
    byte_writer_init(&notes);
    const int found = core_file_collect_notes(source, &notes, &info, err);
    int r = notes.failed ? -ENOMEM : 0;
    if (found >= 0 && !r)
        r = core_file_write_segments(source, is_temporary, &notes, &info, out);
    byte_writer_free(&notes);
    return r ? error_set_errno(err, -r, "cannot convert the snapshot") : found;
}
