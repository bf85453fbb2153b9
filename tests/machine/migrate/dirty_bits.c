// Does the sender clear the right dirty bits at the right time? This program is the target of a
// real sender, whose connection blocks in a round's first piece. At that moment, a vCPU and a
// device write to pages that the round hasn't reached. Prints TAP.
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>

#include "migrate/ram/ram_sender.h"
#include "vmm/layout.h"

enum { PIECE = 512, PAGES = 8 * PIECE, SIZE = PAGES * GUEST_PAGE_SIZE };

static struct kvm kvm;
static int vcpu_fd;
static struct guest_memory memory;
static uint8_t *ram, copy[SIZE];
static unsigned arrivals[PAGES];
static struct dirty_log dirty;
static struct page_bitmap pages;
static struct ram_sender *sender;
static struct channel source, target;
static struct error err;
static uint32_t round_number, value;
static int failures;

static void report(bool good, const char *name)
{
    printf("%sok - %s\n", good ? "" : "not ", name);
    failures += !good;
}

static void need(bool good, const char *what)
{
    if (good)
        return;
    printf("not ok - %s: %s\n", what, err.message);
    exit(2);
}

// The vCPU runs in protected mode, with flat segments.
static void make_machine(void)
{
    // mov [ebx], eax; out 0x10, al; jmp back
    static const uint8_t code[] = {0x89, 0x03, 0xe6, 0x10, 0xeb, 0xfa};
    struct kvm_sregs sregs;
    ram = mmap(NULL, SIZE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    need(ram != MAP_FAILED, "RAM is mapped");
    madvise(ram, SIZE, MADV_NOHUGEPAGE); // so that pages stay unused until they are written
    memcpy(ram, code, sizeof(code));
    guest_memory_init(&memory);
    need(guest_memory_add(&memory, 0, ram, SIZE) == 0, "RAM is added");
    need(kvm_check(&kvm, open("/dev/kvm", O_RDWR | O_CLOEXEC), &err) == 0, "KVM is there");
    need(kvm_create_vm(&kvm, LAYOUT_KVM_IDENTITY, &err) == 0, "a VM is made");
    need(kvm_set_slot(&kvm, 0, 0, 0, ram, SIZE) == 0, "the VM gets RAM");
    vcpu_fd = ioctl(kvm.vm_fd, KVM_CREATE_VCPU, 0);
    need(ioctl(vcpu_fd, KVM_GET_SREGS, &sregs) == 0, "a vCPU is made");
    sregs.cr0 |= 1;
    sregs.ds = (struct kvm_segment){
        .limit = UINT32_MAX, .selector = 16, .type = 3, .present = 1, .db = 1, .s = 1, .g = 1};
    sregs.cs = sregs.es = sregs.ss = sregs.ds;
    sregs.cs.selector = 8;
    sregs.cs.type = 11;
    need(ioctl(vcpu_fd, KVM_SET_SREGS, &sregs) == 0, "the vCPU gets segments");
    need(ioctl(vcpu_fd, KVM_SET_REGS, &(struct kvm_regs){.rflags = 2}) == 0, "and registers");
}

static void vcpu_write(unsigned page)
{
    struct kvm_regs regs;
    need(ioctl(vcpu_fd, KVM_GET_REGS, &regs) == 0, "registers are read");
    regs.rax = ++value;
    regs.rbx = (uint64_t)page * GUEST_PAGE_SIZE;
    need(ioctl(vcpu_fd, KVM_SET_REGS, &regs) == 0, "registers are set");
    need(ioctl(vcpu_fd, KVM_RUN, 0) == 0, "the vCPU runs");
    need(memcmp(ram + regs.rbx, &value, sizeof(value)) == 0, "the vCPU writes");
}

static void device_write(unsigned page)
{
    value++;
    guest_memory_write(&memory, (uint64_t)page * GUEST_PAGE_SIZE, &value, sizeof(value));
}

// The first piece is larger than the connection's buffer.
static void fill_first_piece(void)
{
    for (unsigned page = 1; page <= PIECE; page++)
        device_write(page);
}

static void *send_round(void *unused)
{
    need(ram_sender_round(sender, &pages, ++round_number, true, &err) == 0, "a round is sent");
    return NULL;
}

// Calls `meanwhile` after the round's first pages have arrived.
static void run_round(void (*meanwhile)(void))
{
    pthread_t thread;
    struct byte_writer frame;
    byte_writer_init(&frame);
    need(dirty_log_read(&dirty, &pages, &err) == 0, "the dirty log is read");
    pthread_create(&thread, NULL, send_round, NULL);
    for (uint32_t type = 0; type != MIGRATE_ROUND;) {
        need(channel_receive_frame(&target, SIZE, &type, &frame) == 0, "a frame arrives");
        if (type != MIGRATE_PAGES)
            continue;
        const uint64_t gpa = bytes_get_u64(frame.data), length = frame.length - 8;
        memcpy(copy + gpa, frame.data + 8, length);
        for (uint64_t at = gpa; at < gpa + length; at += GUEST_PAGE_SIZE)
            arrivals[at / GUEST_PAGE_SIZE]++;
        if (meanwhile)
            meanwhile();
        meanwhile = NULL;
    }
    pthread_join(thread, NULL);
    page_bitmap_clear(&pages);
    byte_writer_free(&frame);
}

// These pages were still unused when the sender counted the round's pages.
static void write_unused_pages(void)
{
    vcpu_write(2 * PIECE);
    device_write(2 * PIECE + 1);
    vcpu_write(6 * PIECE);
    device_write(6 * PIECE + 1);
}

static void write_pages_of_round_and_neighbours(void)
{
    vcpu_write(4 * PIECE);
    device_write(4 * PIECE + 1);
    vcpu_write(4 * PIECE + 2);
    device_write(4 * PIECE + 3);
}

static bool has_arrived(unsigned page)
{
    const size_t at = (size_t)page * GUEST_PAGE_SIZE;
    return memcmp(copy + at, ram + at, GUEST_PAGE_SIZE) == 0;
}

int main(void)
{
    int fds[2];
    make_machine();
    need(socketpair(AF_UNIX, SOCK_STREAM, 0, fds) == 0, "a connection is made");
    setsockopt(fds[0], SOL_SOCKET, SO_SNDBUF, &(int){64 << 10}, sizeof(int));
    channel_adopt(&source, fds[0]);
    channel_adopt(&target, fds[1]);
    fill_first_piece();
    need(page_bitmap_init(&pages, &memory) == 0, "a bitmap is made");
    page_bitmap_fill(&pages, &memory);
    need(dirty_log_start(&dirty, &kvm, &memory, DIRTY_LOG_GRADUAL, &err) == 0,
         "the dirty log starts");
    need(dirty.manual, "KVM has manual clearing");
    const struct ram_sender_options options = {.log = &dirty};
    need(ram_sender_start(&sender, &memory, NULL, &source, 1, &options, &err) == 0,
         "the sender starts");

    run_round(write_unused_pages);
    run_round(NULL);
    report(has_arrived(2 * PIECE) && has_arrived(2 * PIECE + 1),
           "pages arrive even if they were first used during the round");
    report(arrivals[6 * PIECE] == 1 && arrivals[6 * PIECE + 1] == 1,
           "the first round sends a page once that was written before its turn");

    fill_first_piece();
    vcpu_write(4 * PIECE);
    device_write(4 * PIECE + 1);
    run_round(write_pages_of_round_and_neighbours);
    run_round(NULL);
    report(arrivals[4 * PIECE] == 1 && arrivals[4 * PIECE + 1] == 1, "so does a later round");
    report(has_arrived(4 * PIECE + 2), "a vCPU's write beside the pages of a round arrives");
    report(has_arrived(4 * PIECE + 3), "a device's write beside the pages of a round arrives");

    vcpu_write(4 * PIECE);
    vcpu_write(6 * PIECE);
    run_round(NULL);
    report(memcmp(copy, ram, SIZE) == 0, "later writes are logged, and all RAM is equal");
    return failures > 0;
}
