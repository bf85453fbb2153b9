// `ferryd __stream WHAT MACHINE REQUEST`: serves one stream (stream.h) in a process of its own,
// with the caller's connection as standard input and output. It is a separate process because
// reading a log or calling a machine may hang, and because the caller may be hostile. It is part of
// ferryd's executable, so the two always have the same version. Users never call it.
//
// WHAT is "[previous-]log", "[previous-]vmm-log", "why", "control" or "disk". MACHINE is a UUID.
// REQUEST is a JSON object:
//
//   runtime_dir                where the machine's directory is
//   follow, tail, interval_ns  as in the caller's question
//   read_only, is_tenant, caller, origin
//                              for "control" and "disk", as in struct control_proxy_caller
#pragma once

#define STREAM_PROGRAM "__stream"

// Returns the exit status.
int stream_program_run(const char *what, const char *machine, const char *request_text);
