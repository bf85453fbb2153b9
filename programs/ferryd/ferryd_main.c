// ferryd: one host's daemon. With --store-only it is a member of the cluster's store and nothing
// else.
#include <stddef.h>

#include "base/files/standard_files.h"
#include "programs/ferryd/ferryd.h"

int main(int argc, char **argv)
{
    standard_files_occupy();
    return ferryd_run(argc, argv, NULL);
}
