// Makes a machine of this host, or one disk, from a backup. No existing file is overwritten.
//
// A backup gets what the guest sees, and its restrictions. Its claims on the host apply only if the
// user accepts them (vmm/config/claimed_settings.h). Functions return 0, or -errno
// with a message, and leave nothing behind after a failure.
#pragma once

#include "host/backups/backup.h"

struct backup_restore {
    const char *runtime_dir; // as for saved_machine_path()
    const char *name;
    // The --net options for the NICs, in their order. Further NICs are as in the backup.
    const char *nets[MACHINE_NETS_LIMIT];
    unsigned net_count;
    const char *disk_dir; // where the disks go; NULL: the machine's data directory
    bool accepts_settings;
    bool is_original_dead; // the user declares that the original will never run again
    bool is_trial;         // always a copy, and without NICs
    bool keeps_identity;   // result: it has the original's UUID, MAC addresses and seed
};

// Saves a stopped machine.
int backup_restore_machine(struct backup *backup, struct backup_restore *restore,
                           struct error *err);
// Gives a stopped machine a new disk in place of the one with this number, which stays in the
// inventory as a detached disk.
int backup_restore_disk(struct backup *backup, unsigned number, const char *runtime_dir,
                        const char *name, struct error *err);
// Writes one file of the backup to a new file, in a format of disk_export.h.
int backup_restore_to_file(struct backup *backup, const char *file, const char *path,
                           struct error *err);
// Checks the configuration as a restore does, and compares all data with its checksums.
int backup_verify(struct backup *backup, struct error *err);
