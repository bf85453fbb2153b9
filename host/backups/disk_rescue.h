// Gets the data of deleted disks (host/machines/running_disks.h) out of a running machine. It reads
// them as a backup does, so the copy is of one moment.
//
// Functions return 0 or -errno with a message.
#pragma once

#include "base/control/control_client.h"
#include "vmm/runtime_dir.h"

// Writes the disk `id` of a running or paused machine to a new file, as disk_export() does.
int disk_rescue_export(struct control_client *machine, const char *runtime_dir, const char *name,
                       const char *id, const char *file, struct error *err);
// Saves all deleted disks of a machine that is about to stop, and leaves it paused. Each goes to a
// raw file beside its former path, or else into ferry's data directory. Prints a warning with
// the name of each file, and adds such a sentence to the array `notes`, which may be NULL. After a
// failure, the machine is as it was. Does nothing without such disks.
int disk_rescue_all(const struct runtime_dir *dir, const char *runtime_dir, const char *name,
                    json_t *notes, struct error *err);
