// Memory dumps: the input corrupts a valid Linux guest's memory and saved vCPU, or is the state
// itself.
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "host/dump/core_file.h"
#include "tests/unit/linux_memory.h"
#include "vmm/cpu/vcpu_state.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void save_state(const struct linux_memory *memory, struct byte_writer *state)
{
    static struct kvm_xsave xsave;
    static struct kvm_msrs msrs;
    byte_writer_init(state);
    byte_writer_string(state, "vcpu0");
    byte_writer_u8(state, 0);
    byte_writer_u32(state, 0);
    const size_t start = state->length;
    vcpu_state_save(&(struct vcpu_state){.sregs = memory->vcpu, .xsave = &xsave, .msrs = &msrs}, 8,
                    state);
    byte_writer_patch_u32(state, start - 4, (uint32_t)(state->length - start));
    byte_writer_string(state, "");
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct byte_reader input;
    struct byte_writer state;
    struct vmcoreinfo info;
    byte_reader_init(&input, data, size);
    const uint8_t mode = byte_reader_u8(&input);
    struct linux_memory memory = linux_memory_create(LINUX_FREE, mode & 1 ? 5 : 4);
    struct snapshot_contents source = {.fd = memory.fd, .layout = memory.layout, .state = input};
    memory.vcpu.cr3 = mode & 4 ? LINUX_USER_TABLE : LINUX_TOP_TABLE;
    save_state(&memory, &state);
    while (!input.failed) {
        const uint8_t target = byte_reader_u8(&input) % 4;
        const uint32_t at = byte_reader_u32(&input);
        const uint64_t value = byte_reader_u64(&input);
        if (target == 3)
            state.data[at % state.length] = (uint8_t)value;
        else if (target == 2)
            linux_memory_put(&memory, LINUX_NOTE + at % 128, value);
        else
            linux_memory_put(&memory, at % LINUX_FREE & ~7u,
                             target ? LINUX_DIRECT_MAP + value : value);
    }
    if (linux_memory_find_note(&memory, &info) &&
        (info.image_gpa > LINUX_FREE || info.image_size > LINUX_FREE - info.image_gpa ||
         !memchr(info.text, 0, sizeof(info.text))))
        abort();
    if (!(mode & 8))
        byte_reader_init(&source.state, state.data, state.length);
    const int out = memfd_create("core", 0);
    core_file_write(&source, mode & 2, out, &(struct error){0});
    close(out);
    close(memory.fd);
    byte_writer_free(&state);
    return 0;
}
