// ferry-machine: the program that runs one machine (machine_program.h).
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "base/files/standard_files.h"
#include "base/options.h"
#include "base/sandbox/helper_process.h"
#include "base/units.h"
#include "host/machines/machine_program.h"
#include "programs/ferry-machine/machine_program_run.h"

int main(int argc, char **argv)
{
    uint64_t fd = STDIN_FILENO;
    helper_main(argc, argv);
    // ferryd finds machines by this name (cluster/agent/process_search.h).
    prctl(PR_SET_NAME, "ferry");
    standard_files_occupy();
    bool has_descriptor = argc > 2 && strcmp(argv[1], MACHINE_REQUEST_OPTION) == 0;
    if (has_descriptor ? units_parse_number(argv[2], INT32_MAX, &fd) != 0 : isatty(STDIN_FILENO)) {
        fprintf(stderr, "ferry-machine: this program is internal to ferry and ferryd. Use `ferry "
                        "run` instead\n");
        return STATUS_USAGE;
    }
    return standard_output_end("ferry", machine_program_run((int)fd));
}
