#include "cluster/store/wal/wal_names.h"

#include <string.h>

#include "cluster/store/wal/wal_internal.h"

static bool wal_name_is_numbered(const char *name, const char *prefix, size_t digits)
{
    size_t length = strlen(prefix);
    return strncmp(name, prefix, length) == 0 && strlen(name) == length + digits &&
           strspn(name + length, "0123456789abcdef") == digits;
}

enum wal_file_kind wal_file_kind_of(const char *name)
{
    static const char *const temporary[] = {WAL_RECEIVING, WAL_TAKING, WAL_FILLING, WAL_HURRYING,
                                            WAL_MEASURING};
    struct raft_position last;
    for (size_t i = 0; i < sizeof(temporary) / sizeof(temporary[0]); i++)
        if (strcmp(name, temporary[i]) == 0)
            return WAL_FILE_TEMPORARY;
    if (wal_name_is_numbered(name, "wal-", 16))
        return WAL_FILE_SEGMENT;
    if (wal_name_is_numbered(name, "spare-", 8))
        return WAL_FILE_SPARE;
    return wal_snapshot_name_parse(name, &last) ? WAL_FILE_SNAPSHOT : WAL_FILE_FOREIGN;
}
