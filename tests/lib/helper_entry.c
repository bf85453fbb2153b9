// Lets a test program start helpers, although its main() doesn't call helper_main(). The C library
// passes the program's arguments to constructors.
#include "base/sandbox/helper_process.h"

__attribute__((constructor)) static void helper_entry(int argc, char **argv)
{
    helper_main(argc, argv);
}
