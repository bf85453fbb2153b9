// Standard input, output and error of a process, which the caller may have closed.
#pragma once

// Opens /dev/null for each of the three that is closed. Otherwise the next file that is opened,
// such as a log or a disk, would get its number, and printed text would go into that file. Output
// to a pipe waits when the pipe is full, whatever the caller has set. main() calls this first.
void standard_files_occupy(void);
// Flushes standard output, and prints an error if some of it could not be written. Returns the exit
// status, which is a failure then. main() calls this last.
int standard_output_end(const char *program, int status);
