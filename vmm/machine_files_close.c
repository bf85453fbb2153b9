#include <unistd.h>

#include "devices/block/block_image.h"
#include "vmm/machine.h"

static void machine_files_close_one(int *fd)
{
    if (*fd >= 0)
        close(*fd);
    *fd = -1;
}

void machine_files_close(struct machine_files *files)
{
    host_memory_close(&files->host_memory);
    machine_files_close_one(&files->kvm_fd);
    machine_files_close_one(&files->kernel_fd);
    machine_files_close_one(&files->initrd_fd);
    machine_files_close_one(&files->vars_fd);
    machine_files_close_one(&files->vars_owner_fd);
    machine_files_close_one(&files->boot_files_fd);
    machine_files_close_one(&files->vsock_fd);
    machine_files_close_one(&files->vsock_helper_fd);
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++) {
        block_files_close(&files->disks[i]);
        machine_files_close_one(&files->epoch_fds[i]);
        for (unsigned layer = 0; layer < DISK_BACKING_LIMIT; layer++)
            machine_files_close_one(&files->backing_fds[layer][i]);
    }
    for (unsigned i = 0; i < MACHINE_NETS_LIMIT; i++)
        for (unsigned j = 0; j < MACHINE_NET_QUEUES_LIMIT; j++)
            machine_files_close_one(&files->net_fds[i][j]);
    for (unsigned i = 0; i < MACHINE_SHARES_LIMIT; i++) {
        machine_files_close_one(&files->shares[i].socket);
        machine_files_close_one(&files->shares[i].helper);
        machine_files_close_one(&files->shares[i].memory);
        machine_files_close_one(&files->shares[i].kick);
        machine_files_close_one(&files->shares[i].call);
    }
}
