#include "base/files/file_watch.h"

bool file_watch_changed(struct file_watch *watch)
{
    bool changed = false;
    for (int i = 0; i < FILE_WATCH_MAX; i++) {
        const struct file_stamp now = file_stamp_read(watch->paths[i]);
        changed = changed || !file_stamp_equal(&now, &watch->seen[i]);
        watch->seen[i] = now;
    }
    return changed;
}
