// Parses and runs ferry-machine's start request (see host/machines/machine_program.h).
#pragma once

// Reads the request from `fd`, and closes it unless it is standard input. Returns the exit status.
int machine_program_run(int fd);
