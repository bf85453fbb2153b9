#include <unistd.h>

#include "base/cleanup.h"
#include "devices/block/block_image.h"
#include "vmm/machine.h"

void machine_files_close(struct machine_files *files)
{
    host_memory_close(&files->host_memory);
    descriptor_close(&files->kvm_fd);
    descriptor_close(&files->kernel_fd);
    descriptor_close(&files->initrd_fd);
    descriptor_close(&files->vars_fd);
    descriptor_close(&files->vars_owner_fd);
    descriptor_close(&files->boot_files_fd);
    descriptor_close(&files->vsock_fd);
    descriptor_close(&files->vsock_helper_fd);
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++) {
        block_files_close(&files->disks[i]);
        descriptor_close(&files->epoch_fds[i]);
        for (unsigned layer = 0; layer < DISK_BACKING_LIMIT; layer++)
            descriptor_close(&files->backing_fds[layer][i]);
    }
    for (unsigned i = 0; i < MACHINE_NETS_LIMIT; i++)
        for (unsigned j = 0; j < MACHINE_NET_QUEUES_LIMIT; j++)
            descriptor_close(&files->net_fds[i][j]);
    for (unsigned i = 0; i < MACHINE_SHARES_LIMIT; i++) {
        descriptor_close(&files->shares[i].socket);
        descriptor_close(&files->shares[i].helper);
        descriptor_close(&files->shares[i].memory);
        descriptor_close(&files->shares[i].kick);
        descriptor_close(&files->shares[i].call);
    }
}
