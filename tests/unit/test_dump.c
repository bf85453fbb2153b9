// Memory dumps: which VMCOREINFO note is chosen, and what the core contains.
#include <check.h>
#include <elf.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/procfs.h>
#include <unistd.h>

#include "host/dump/core_file.h"
#include "tests/unit/linux_memory.h"
#include "tests/unit/run_suite.h"
#include "vmm/cpu/vcpu_state.h"

enum { SIZE = 4 << 20, REAL_RIP = 0x1234, INNER = 0x4321 };
enum { QEMU_RIP = 17, QEMU_IDT_BASE = 48, QEMU_CR3 = 52, QEMU_WORDS = 54 }; // in the "QEMU" note
static const char real[] = LINUX_NOTE_TEXT("real"), forged[] = LINUX_NOTE_TEXT("forged");
static struct linux_memory memory;

static void begin(void)
{
    memory = linux_memory_create(SIZE, 4);
}

static void end(void)
{
    close(memory.fd);
}

static const char *chosen(void)
{
    static struct vmcoreinfo info;
    return linux_memory_find_note(&memory, &info) ? info.text : "none";
}

START_TEST(five_level_paging)
{
    end();
    memory = linux_memory_create(SIZE, 5);
    ck_assert_str_eq(chosen(), real);
}
END_TEST

START_TEST(user_page_tables_with_a_pcid)
{
    memory.vcpu.cr3 = LINUX_USER_TABLE | 0x801;
    ck_assert_str_eq(chosen(), real);
}
END_TEST

START_TEST(forgeries_in_freed_parts_of_the_image_lose)
{
    for (uint64_t i = 0; i < 256; i++) {
        const uint64_t page = i % 2 ? LINUX_FREED_INIT : LINUX_IMAGE_END - GUEST_PAGE_SIZE;
        linux_memory_add_note(&memory, page + i / 2 * 32, LINUX_FREE + i * 2 * GUEST_PAGE_SIZE,
                              forged);
    }
    ck_assert_str_eq(chosen(), real);
}
END_TEST

START_TEST(a_dangling_pointer_loses)
{
    linux_memory_add_note(&memory, LINUX_FREED_INIT, LINUX_FREE, forged);
    linux_memory_put(&memory, LINUX_VARIABLE - 0x400, LINUX_DIRECT_MAP + LINUX_FREE);
    ck_assert_str_eq(chosen(), real);
}
END_TEST

START_TEST(an_earlier_kernels_note_loses)
{
    linux_memory_add_note(
        &memory, LINUX_VARIABLE - 0x400, LINUX_FREE,
        "OSRELEASE=old\nSYMBOL(_stext)=ffffffff81010000\nNUMBER(phys_base)=-16777216\n");
    ck_assert_str_eq(chosen(), real);
}
END_TEST

START_TEST(a_pointer_outside_the_image_is_ignored)
{
    linux_memory_put(&memory, LINUX_VARIABLE, 0);
    linux_memory_add_note(&memory, LINUX_IMAGE_END + 0x100, LINUX_FREE, forged);
    ck_assert_str_eq(chosen(), "none");
}
END_TEST

START_TEST(an_oversized_note_is_ignored)
{
    linux_memory_put(&memory, LINUX_NOTE, 11 | UINT64_C(4097) << 32);
    ck_assert_str_eq(chosen(), "none");
}
END_TEST

// ---- the core ----

static struct {
    Elf64_Ehdr header;
    Elf64_Phdr notes, image, ram;
} core;

// Dumps a machine that has one vCPU and an empty hotplug region.
static void check_core(struct vcpu_state *vcpu)
{
    static struct kvm_xsave xsave;
    static struct kvm_msrs msrs;
    struct byte_writer part, state;
    struct error err = {0};
    vcpu->xsave = &xsave;
    vcpu->msrs = &msrs;
    byte_writer_init(&part);
    byte_writer_init(&state);
    vcpu_state_save(vcpu, sizeof(xsave), &part);
    byte_writer_string(&state, "vcpu0");
    byte_writer_u8(&state, 0);
    byte_writer_blob(&state, part.data, part.length);
    byte_writer_string(&state, "");
    const struct snapshot_region hotplug = {UINT64_C(4) << 30, 0, 8 << 20};
    memory.layout.regions[memory.layout.region_count++] = hotplug;
    ck_assert_int_eq(ftruncate(memory.fd, (off_t)(hotplug.offset + hotplug.size)), 0);
    struct snapshot_contents source = {.fd = memory.fd, .layout = memory.layout};
    byte_reader_init(&source.state, state.data, state.length);
    const int out = memfd_create("core", 0);
    ck_assert_int_eq(core_file_write(&source, false, out, &err), 1);

    struct elf_prstatus status;
    struct user_regs_struct registers;
    uint64_t pointer, qemu[QEMU_WORDS];
    ck_assert_int_eq(pread(out, &core, sizeof(core), 0), sizeof(core));
    const size_t qemu_offset = 20 + sizeof(status) + 20, qemu_end = qemu_offset + sizeof(qemu);
    ck_assert_uint_eq(core.notes.p_filesz, qemu_end + 24 + roundup(strlen(real), 4));
    ck_assert_int_gt(pread(out, &status, sizeof(status), (off_t)core.notes.p_offset + 20), 0);
    memcpy(&registers, status.pr_reg, sizeof(registers));
    ck_assert_uint_eq(registers.rip, REAL_RIP);
    ck_assert_int_gt(pread(out, qemu, sizeof(qemu), (off_t)(core.notes.p_offset + qemu_offset)), 0);
    ck_assert_uint_eq(qemu[QEMU_RIP], REAL_RIP);
    ck_assert_uint_eq(qemu[QEMU_IDT_BASE], LINUX_IDT);
    ck_assert_uint_eq(qemu[QEMU_CR3], LINUX_TOP_TABLE);
    for (unsigned i = 0; i < QEMU_WORDS; i++)
        ck_assert_uint_ne(qemu[i], INNER);
    ck_assert_uint_eq(core.image.p_vaddr, LINUX_STEXT);
    ck_assert_uint_eq(core.image.p_offset, core.ram.p_offset + LINUX_IMAGE);
    ck_assert_uint_eq(core.ram.p_vaddr, LINUX_DIRECT_MAP);
    ck_assert_uint_eq(core.header.e_phnum, 3);
    ck_assert_int_eq(pread(out, &pointer, 8, (off_t)core.ram.p_offset + LINUX_VARIABLE), 8);
    ck_assert_uint_eq(pointer, LINUX_DIRECT_MAP + LINUX_NOTE);
    ck_assert_int_eq(lseek(out, 0, SEEK_END), GUEST_PAGE_SIZE + SIZE);
    close(out);
    byte_writer_free(&part);
    byte_writer_free(&state);
}

START_TEST(the_core_omits_what_is_unplugged)
{
    check_core(&(struct vcpu_state){.regs.rip = REAL_RIP, .sregs = memory.vcpu});
}
END_TEST

START_TEST(an_inner_guests_registers_are_replaced)
{
    const bool is_svm = _i == KVM_STATE_NESTED_FORMAT_SVM;
    struct kvm_nested_state *nested = calloc(1, sizeof(*nested) + GUEST_PAGE_SIZE);
    uint8_t *saved = (uint8_t *)(nested + 1);
    nested->flags = KVM_STATE_NESTED_GUEST_MODE;
    nested->format = (uint16_t)_i;
    nested->size = sizeof(*nested) + (is_svm ? GUEST_PAGE_SIZE : 1000);
    bytes_put_u64(saved + (is_svm ? 0x578 : 672), REAL_RIP);
    bytes_put_u64(saved + (is_svm ? 0x550 : 592), LINUX_TOP_TABLE);
    bytes_put_u64(saved + (is_svm ? 0x488 : 640), LINUX_IDT);
    check_core(&(struct vcpu_state){
        .regs = {.rip = INNER, .rax = INNER},
        .sregs = {.cr2 = INNER, .cr3 = LINUX_FREE, .gs.base = INNER, .gdt.base = INNER},
        .nested = nested});
    free(nested);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("dump");
    TCase *tc = tcase_create("dump");
    tcase_add_checked_fixture(tc, begin, end);
    tcase_set_timeout(tc, 120);
    tcase_add_test(tc, five_level_paging);
    tcase_add_test(tc, user_page_tables_with_a_pcid);
    tcase_add_test(tc, forgeries_in_freed_parts_of_the_image_lose);
    tcase_add_test(tc, a_dangling_pointer_loses);
    tcase_add_test(tc, an_earlier_kernels_note_loses);
    tcase_add_test(tc, a_pointer_outside_the_image_is_ignored);
    tcase_add_test(tc, an_oversized_note_is_ignored);
    tcase_add_test(tc, the_core_omits_what_is_unplugged);
    tcase_add_loop_test(tc, an_inner_guests_registers_are_replaced, 0, 2);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
