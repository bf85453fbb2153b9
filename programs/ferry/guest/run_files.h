// --in, --out and the place of --report, for `ferry run` and `ferry exec`.
//
// Functions with `err` return 0 or -errno with a message.
#pragma once

#include "programs/ferry/guest/command_session.h"
#include "programs/ferry/guest/copy_helper.h"

enum { RUN_FILES_LIMIT = 64 };

struct run_file_list {
    const char *texts[RUN_FILES_LIMIT + 1]; // PATH[:GUESTPATH]; the last is for ./PROGRAM
    struct copy_helper helpers[RUN_FILES_LIMIT + 1];
    unsigned count;
};

struct run_files { // initially zero
    struct run_file_list inputs, outputs;
    int report_directory;
    bool is_unstored; // an output exists only in the guest
    char report[PATH_MAX + 32];
    char results[PATH_MAX], pending[PATH_MAX]; // set by run_files_import()
};

// `type` is the struct with the command's values, and `member` its struct run_files.
#define OPTIONS_RUN_FILES(type, member)                                                            \
    MEMBER_CALL_OPTION(                                                                            \
        "in", "PATH[:GUESTPATH]", run_files_add, type, member.inputs,                              \
        "Copy a file or directory into the guest before the command runs (repeatable)"),           \
        MEMBER_CALL_OPTION("out", "PATH[:GUESTPATH]", run_files_add, type, member.outputs,         \
                           "Copy a file or directory from the guest after the command exits; a "   \
                           "trailing / creates the guest directory beforehand (repeatable)")
int run_files_add(void *list, const char *text, struct error *err);
// Adds the command's program to the inputs, if it is a file ./NAME of this host.
void run_files_add_program(struct run_files *files, const struct command_options *options,
                           const struct machine_config *config, const char *program);

// Checks and opens this host's side of all files, and creates the directories of --out. Call it
// before the guest gets the command. Afterwards the files don't depend on the current directory.
// It may replace options->report. `config` has the machine's shared folders.
int run_files_open(struct run_files *files, struct command_options *options,
                   const struct machine_config *config, struct error *err);
// Returns --out and --report as JSON for another host, or NULL on failure. The caller frees it.
char *run_files_export(const struct run_files *files, const struct command_options *options);
// Replaces run_files_open() on that host, and borrows the strings in `moved`. They are untrusted,
// so all results go to fixed names in a new directory. The outputs share `limit` bytes (0: any).
int run_files_import(struct run_files *files, struct command_options *options, json_t *moved,
                     uint64_t limit, const char *runtime_dir, const struct machine_config *config,
                     struct error *err);
// Moves an imported command's finished results into place. Does nothing for other commands.
int run_files_publish(const struct run_files *files, struct error *err);
// Prints where a moved command's results are. Without a record (-1), lists all under that name.
void run_files_note_results(const char *runtime_dir, const char *name, int command);
// Copies the files of --in into the guest, and creates the directories of --out there.
int run_files_copy_inputs(struct run_files *files, struct guest_client *client,
                          const struct command_options *options, struct error *err);
// Copies the files of --out from the guest, as many as possible, and prints the errors as those of
// `caller`. Returns whether there were none.
bool run_files_copy_outputs(struct run_files *files, struct guest_client *client,
                            const struct command_options *options, const struct subcommand *caller);
void run_files_close(struct run_files *files);
