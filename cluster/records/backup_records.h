// The records about backups, which views don't hold (docs/internals/backups.md).
//
//   RECORD_REPOSITORY  ID               the ID is derived from the location
//   RECORD_SCHEDULE    ID.UUID, ID.all  for one machine, and for all others
//   RECORD_BACKUP      SUBJECT          a machine's UUID; the cluster's UUID, for its records; or a
//                                       repository's ID, for the removal of its old backups
//
// Only backup_records_read() uses the store. The rest reads only the files of time zones.
#pragma once

#include "cluster/records/record_client.h"
#include "cluster/records/verdict.h"
#include "host/backups/backup_times.h"

#define SCHEDULE_ALL        "all"
#define BACKUP_RECORDS_NAME "(records)" // stands for the cluster's records among names of machines

// The records of one kind, sorted by name.
struct record_list {
    struct record *items;
    size_t count, capacity;
};

// Appends a copy of the record to the struct record_list `opaque`, as record_client_visit() needs
// it.
int record_list_add(void *opaque, const struct record *record, struct error *err);
void record_list_free(struct record_list *list);

struct backup_records {
    struct record_list repositories, schedules, backups;
};
#define auto_backup_records __attribute__((cleanup(backup_records_free)))

// Reads the kinds from RECORD_REPOSITORY to `last` into `all`, which must be zero. Returns 0, or
// -errno with a message. Free `all` in either case.
int backup_records_read(struct backup_records *all, struct record_client *records,
                        enum record_kind last, struct error *err);
void backup_records_free(struct backup_records *all);
// Never returns NULL: a record that doesn't exist is all zero.
const struct record *record_list_find(const struct record_list *list, const char *name);

// `machine` is a UUID or SCHEDULE_ALL. Returns `out`.
const char *schedule_name(const char *repository, const char *machine, char out[RECORD_NAME_SIZE]);
// Returns the machine's part of a schedule's name, or NULL if the schedule is of another
// repository.
const char *schedule_machine(const struct record *schedule, const char *repository);

// Returns a new object, which is empty if the record has no histories.
json_t *backup_record_histories(const struct backup_record *backup);
// Returns when the newest good backup began, or 0.
uint64_t backup_record_good_ms(const struct backup_record *backup);

// Something that a schedule wants to have in a repository.
struct backup_duty {
    const struct record *repository;
    const struct schedule_record *schedule;
    const char *schedule_name;
    const struct machine_entry *machine; // NULL: the cluster's records
    const char *subject;
    char name[RECORD_NAME_SIZE]; // the machine's, with its tenant; or BACKUP_RECORDS_NAME
    const struct backup_record *backup;
    struct backup_history history;
    const char *failure; // why the last attempt failed, or ""
    bool is_due;
};

// Calls `visit` for each duty of a repository. A duty is only valid during that call.
void backup_records_visit_duties(const struct backup_records *all, const struct record *repository,
                                 const struct record_view *view, uint64_t now_ms,
                                 void (*visit)(void *opaque, const struct backup_duty *duty),
                                 void *opaque);
// A schedule has the worst verdict of its duties.
struct verdict verdict_of_duty(const struct backup_duty *duty, uint64_t now_ms);

// What is known about the host that has a machine's only disks.
enum disks_fate {
    DISKS_AVAILABLE,
    DISKS_UNREACHABLE, // the host is fenced, but may come back, or may still run the machine
    DISKS_LOST, // the host is declared dead, removed or reinstalled, and the machine has stopped
};
enum disks_fate backup_judge_disks(const struct record_view *view,
                                   const struct machine_entry *entry);
