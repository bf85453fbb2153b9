// io_uring rings that can only do what a disk needs: read, write, flush and deallocate in a
// registered file. System call filters do not apply to the operations of a ring, so an unrestricted
// ring could open files and connect sockets.
//
// No thread of a sandboxed machine may create a ring. The rings for disks that are added later are
// created at the start and kept here. Used only by the machine's main thread.
#pragma once

struct block_rings;

// Until the pool is sealed, rings are created on demand. 0 or -ENOMEM.
int block_rings_create(struct block_rings **rings);
// Creates the spare rings. Afterwards no ring can be created.
void block_rings_seal(struct block_rings *rings);
// Call it after the last disk is removed. NULL is allowed.
void block_rings_destroy(struct block_rings *rings);
