// Standard input, output and error of a process, which the caller may have closed.
#pragma once

// Opens /dev/null for each of the three that is closed. Otherwise the next file that is opened,
// such as a log or a disk, would get its number, and printed text would go into that file. main()
// calls this first.
void standard_files_occupy(void);
// Flushes standard output. Returns NULL, or a message if some of the output could not be written.
// main() calls this last.
const char *standard_output_end(void);
