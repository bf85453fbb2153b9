// The names of the log's files. Its directory can also have files of the operator, and those must
// never be taken for the log's, however similar their names are.
#pragma once

enum wal_file_kind {
    WAL_FILE_FOREIGN,
    WAL_FILE_SEGMENT,
    WAL_FILE_SNAPSHOT,
    WAL_FILE_SPARE,
    WAL_FILE_TEMPORARY,
};

enum wal_file_kind wal_file_kind_of(const char *name);
