// Headers of qcow2 files: the names in the result end within their buffers.
#include <stdlib.h>
#include <string.h>

#include "vmm/qcow2/qcow2_header.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct qcow2_header header;
    if (qcow2_header_parse(data, size, &header, NULL) == 0 &&
        (!memchr(header.backing, 0, sizeof(header.backing)) ||
         !memchr(header.backing_format, 0, sizeof(header.backing_format))))
        abort();
    return 0;
}
