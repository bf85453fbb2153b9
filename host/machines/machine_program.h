// ferry-machine: the program that runs one machine. The commands (machine_spawn.h), ferryd and
// supervisors start it. Users never do.
//
// It reads one start request, a JSON document, from standard input. If its first arguments are
// `--request FD`, it reads from that descriptor. All other arguments only name the machine, for
// `ps` and for cluster/agent/process_search.h.
//
// The request says where the machine comes from:
//
//   description  as `ferry inspect` prints it. Alone, it is a new machine. A machine from a
//                snapshot or another host may use the files and networks that it names.
//   checked      with a new machine: the sender has checked the configuration and its disks
//   saved        the name of a saved machine (host/machines/saved_machine.h)
//   snapshot     a file: the machine continues from there. With `again`, it is a saved machine's.
//   restore      instead: NAME@EPOCH, a named snapshot whose disks are restored
//                (cluster_snapshots.h)
//   receive      {listen, certificate, key, ca, peer, disk_bytes}: waits for the machine from
//                another host. `disk_bytes`: its new disks are at most this large together. A
//                command adds {token, insecure, new_disks, allow_images, keep, detach, stdio}, as
//                in struct receiver.
//   trial        {description, ...}, as machine_trial.c writes it: the start is only tried. The
//                configuration is in here, so that a program which ignores `trial` starts nothing.
//   grants       {config, directories, nets}, as in struct grants. Without it, the configuration is
//                complete, and gives the machine its name.
//
// And how it runs:
//
//   lease        {uuid, name, host, boot_id, epoch, deadline_ns, unbounded, begin_until_ns,
//                new_disks, trace}, as in struct machine_lease_params. `unbounded`: the machine has
//                no deadline, and `deadline_ns`, if set, only limits its start.
//   runtime_dir, command, foreground, boot_files, name, load_whole, keep_clock, force, save, again,
//   is_clone, offline, record, observer, expected, sandbox_off, timeout_ns, awaits_client,
//   no_command   as in struct start_request
//
// A member that is missing is treated like an option that wasn't given. An unknown member is
// ignored: an update can replace the program while its callers run.
//
// With `command`, a ferry command has called exec() on this program. The same process then runs the
// machine, prints errors as that command does, and exits with the machine's exit status.
//
// Otherwise the program exits when the machine runs in the background, or the receiver listens. Its
// standard output is the answer: {code, text, status, name, address, token}. `code` is 0 or an
// errno, `text` says what is wrong, and `status` is the exit status. `name` is the started
// machine's name. A receiver reports the `address` and `token` that the source needs. A
// trial reports what is `untried`.
#pragma once

#include <limits.h>

#include "base/error.h"

#define MACHINE_PROGRAM        "ferry-machine"
#define MACHINE_REQUEST_OPTION "--request"

// Finds ferry-machine: beside the running program, as in the build tree, or in ../libexec/ferry
// from there. A file that an unrelated user owns is ignored. Returns 0, or -errno with a message.
int machine_program_find(char path[PATH_MAX], struct error *err);
// Returns the variables for ferry-machine, as environment_select() does. They have no secrets.
char **machine_program_environment(void);
