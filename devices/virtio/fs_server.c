#include "devices/virtio/fs_server.h"

#include <fcntl.h>
#include <linux/virtio_ring.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "devices/virtio/vhost_user.h"

// Each request has two descriptors of its own: what virtiofsd reads, and what it writes.
enum {
    DESCRIPTOR_SIZE = 16,
    QUEUE_SIZE = 2 * FS_SERVER_REQUESTS,
    DESCRIPTORS = 0,
    AVAILABLE = DESCRIPTORS + QUEUE_SIZE * DESCRIPTOR_SIZE,
    AVAILABLE_INDEX = AVAILABLE + 2,
    AVAILABLE_RING = AVAILABLE + 4,
    USED = AVAILABLE + 512,
    USED_INDEX = USED + 2,
    USED_RING = USED + 4,
    USED_ELEMENT_SIZE = 8,
    SMALL_BUFFERS = 4096,
    LARGE_BUFFERS = SMALL_BUFFERS + FS_SERVER_REQUESTS * FS_SERVER_SMALL,
    MEMORY_SIZE = LARGE_BUFFERS + FS_SERVER_LARGE_BUFFERS * FS_SERVER_LARGE,
    REQUEST_QUEUE = 1, // virtio 1.2, 5.11.2. virtiofsd accepts every request there.
};
_Static_assert(AVAILABLE_RING + 2 * QUEUE_SIZE + 2 <= USED &&
                   USED_RING + QUEUE_SIZE * USED_ELEMENT_SIZE + 2 <= SMALL_BUFFERS,
               "the rings overlap");

// ---- connecting ----

static int create_memory(struct fs_server_files *files)
{
    files->memory = memfd_create("ferry-share", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (files->memory < 0 || ftruncate(files->memory, MEMORY_SIZE) < 0)
        return -errno;
    // If virtiofsd could cut the file, the machine would get SIGBUS.
    if (fcntl(files->memory, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL) < 0)
        return -errno;
    return 0;
}

static int connect_queue(struct fs_server_files *files, const int kick[2], const int call[2],
                         struct error *err)
{
    const struct vhost_user_queue queue = {.index = REQUEST_QUEUE,
                                           .size = QUEUE_SIZE,
                                           .descriptors = DESCRIPTORS,
                                           .available = AVAILABLE,
                                           .used = USED,
                                           .kick = kick[0],
                                           .call = call[1]};
    files->kick = kick[1];
    files->call = call[0];
    return vhost_user_connect(files->socket, files->memory, MEMORY_SIZE, &queue, err);
}

int fs_server_connect(struct fs_server_files *files, struct error *err)
{
    // Pipes do here what eventfds usually do. Both sides share an eventfd's O_NONBLOCK, so
    // virtiofsd could make the machine wait for ever. Each end of a pipe has its own.
    int kick[2], call[2];
    int r = create_memory(files);
    if (r < 0)
        return error_set_errno(err, -r, "cannot create shared memory for virtiofsd");
    if (pipe2(kick, O_CLOEXEC | O_NONBLOCK) < 0)
        return error_set_errno(err, errno, "cannot create a pipe");
    if (pipe2(call, O_CLOEXEC | O_NONBLOCK) < 0) {
        r = error_set_errno(err, errno, "cannot create a pipe");
        close(kick[0]);
        close(kick[1]);
        return r;
    }
    r = connect_queue(files, kick, call, err);
    close(kick[0]);
    close(call[1]);
    return r;
}

int fs_server_open(struct fs_server *s, const struct fs_server_files *files)
{
    void *memory = mmap(NULL, MEMORY_SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, files->memory, 0);
    if (memory == MAP_FAILED)
        return -errno;
    *s = (struct fs_server){.files = *files, .memory = memory};
    return 0;
}

void fs_server_disconnect(struct fs_server *s)
{
    descriptor_close(&s->files.socket);
    descriptor_close(&s->files.helper);
    s->in_flight = 0;
}

void fs_server_unmap(struct fs_server *s)
{
    munmap(s->memory, MEMORY_SIZE);
}

void fs_server_close(struct fs_server *s)
{
    fs_server_unmap(s);
    fs_server_disconnect(s);
    descriptor_close(&s->files.memory);
    descriptor_close(&s->files.kick);
    descriptor_close(&s->files.call);
}

// ---- requests ----

uint8_t *fs_server_small_buffer(const struct fs_server *s, unsigned request)
{
    return s->memory + SMALL_BUFFERS + (size_t)request * FS_SERVER_SMALL;
}

uint8_t *fs_server_large_buffer(const struct fs_server *s, unsigned index)
{
    return s->memory + LARGE_BUFFERS + (size_t)index * FS_SERVER_LARGE;
}

static void put_descriptor(const struct fs_server *s, unsigned index, const uint8_t *data,
                           uint32_t length, uint16_t flags)
{
    uint8_t *d = s->memory + DESCRIPTORS + (size_t)index * DESCRIPTOR_SIZE;
    bytes_put_u64(d, VHOST_USER_ADDRESS + (uint64_t)(data - s->memory));
    bytes_put_u32(d + 8, length);
    bytes_put_u16(d + 12, flags);
    bytes_put_u16(d + 14, (uint16_t)(index + 1));
}

void fs_server_submit(struct fs_server *s, unsigned request, const uint8_t *buffer, uint32_t length,
                      uint32_t answer_offset, uint32_t capacity)
{
    unsigned head = 2 * request;
    put_descriptor(s, head, buffer, length, capacity ? VRING_DESC_F_NEXT : 0);
    if (capacity)
        put_descriptor(s, head + 1, buffer + answer_offset, capacity, VRING_DESC_F_WRITE);
    s->capacity[request] = capacity;
    s->in_flight |= UINT64_C(1) << request;
    bytes_put_u16(s->memory + AVAILABLE_RING + 2 * (s->next_available % QUEUE_SIZE),
                  (uint16_t)head);
    s->next_available++;
    // Release: without it virtiofsd could see the new index before the request.
    __atomic_store_n((uint16_t *)(void *)(s->memory + AVAILABLE_INDEX), s->next_available,
                     __ATOMIC_RELEASE);
    // A full pipe has enough notifications, and a closed one nobody who needs them.
    static const uint64_t one = 1;
    if (write(s->files.kick, &one, sizeof(one)) < 0)
        return;
}

bool fs_server_clear_call(struct fs_server *s)
{
    uint8_t notifications[1024];
    ssize_t n = read(s->files.call, notifications, sizeof(notifications));
    return n > 0 || (n < 0 && (errno == EAGAIN || errno == EINTR));
}

int fs_server_take(struct fs_server *s, unsigned *request, uint32_t *length)
{
    // Acquire: without it the element and the answer could be read before the index, and be old.
    uint16_t used =
        __atomic_load_n((const uint16_t *)(const void *)(s->memory + USED_INDEX), __ATOMIC_ACQUIRE);
    uint16_t waiting = (uint16_t)(used - s->next_used);
    if (waiting == 0)
        return 0;
    if (waiting > __builtin_popcountll(s->in_flight))
        return -EPROTO;
    const volatile uint32_t *element =
        (const volatile uint32_t *)(const void *)(s->memory + USED_RING +
                                                  (size_t)(s->next_used % QUEUE_SIZE) *
                                                      USED_ELEMENT_SIZE);
    uint32_t head = element[0], written = element[1]; // volatile: each is read once
    if (head >= QUEUE_SIZE || head % 2 || !(s->in_flight >> head / 2 & 1) ||
        written > s->capacity[head / 2])
        return -EPROTO;
    s->next_used++;
    s->in_flight &= ~(UINT64_C(1) << head / 2);
    *request = head / 2;
    *length = written;
    return 1;
}
