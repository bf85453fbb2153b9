// `ferry __machine`: how ferryd and keepers start machines. Users never call it.
//
// It is an entry of the program ferry, and no program of its own. docs/internals/architecture.md
// says why.
//
// Standard input is the start request, a document. That of ferryd has:
//
//   runtime_dir  where the machine's directory is
//   description  complete, as `ferry inspect` prints it. A machine from a snapshot or another host
//                may use the files and networks that it names, and no others.
//   lease        {uuid, name, host, boot_id, epoch, deadline_ns, unbounded, new_disks, trace}, as
//                in struct machine_lease_params. `unbounded`: the machine has no deadline, and the
//                one here is for its start.
//   snapshot     a file: the machine continues from there
//   restore      instead: NAME@EPOCH, a named snapshot whose disks it has got (cluster_snapshots.h)
//   force        with a snapshot: even if a disk has changed since
//   receive      {listen, certificate, key, ca, peer, disk_bytes}: waits for the machine from
//                another host. `disk_bytes`: its new disks are at most this large together.
//
// That of a keeper has these instead, and its environment names the directories:
//
//   saved        the name of a saved machine (host/life/saved_machine.h)
//   sandbox_off  as with --sandbox off
//
// A member that is missing has the meaning of an option that wasn't given. An unknown one is
// ignored.
//
// The program ends when the machine runs in the background, or the receiver listens. Its standard
// output is the answer: {code, text, address, token}. `code` is 0 or an errno, and `text` says what
// is wrong. A receiver has the address and the token for the source.
#pragma once

#define MACHINE_PROGRAM "__machine"

// Returns the exit status.
int machine_program_run(void);
