// find_in_memory PID HEX: how often those bytes, or the same in reverse order, are in the memory of
// a process. With "-" in place of HEX they come from standard input as they are.
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { LENGTH_LIMIT = 4096, PIECE = 1 << 20 };

static size_t read_bytes(const char *hex, uint8_t *out)
{
    size_t length = 0;
    unsigned byte;
    if (strcmp(hex, "-") == 0)
        return fread(out, 1, LENGTH_LIMIT, stdin);
    for (; length < LENGTH_LIMIT && sscanf(hex, "%2x", &byte) == 1; hex += 2)
        out[length++] = (uint8_t)byte;
    return length;
}

static unsigned count(const uint8_t *in, size_t size, const uint8_t *wanted, size_t length)
{
    unsigned found = 0;
    const uint8_t *end = in + size;
    while ((in = memmem(in, (size_t)(end - in), wanted, length))) {
        found++;
        in++;
    }
    return found;
}

int main(int argc, char **argv)
{
    static uint8_t wanted[2][LENGTH_LIMIT], piece[PIECE + LENGTH_LIMIT];
    char path[64], line[512];
    size_t length = argc == 3 ? read_bytes(argv[2], wanted[0]) : 0;
    if (length < 8) {
        fprintf(stderr, "usage: find_in_memory PID HEX|-, at least 8 bytes\n");
        return 2;
    }
    for (size_t i = 0; i < length; i++)
        wanted[1][i] = wanted[0][length - 1 - i];
    snprintf(path, sizeof(path), "/proc/%s/maps", argv[1]);
    FILE *maps = fopen(path, "r");
    snprintf(path, sizeof(path), "/proc/%s/mem", argv[1]);
    int memory = open(path, O_RDONLY);
    if (!maps || memory < 0) {
        fprintf(stderr, "find_in_memory: '%s': %s\n", path, strerror(errno));
        return 2;
    }
    unsigned found = 0;
    uint64_t looked_at = 0;
    while (fgets(line, sizeof(line), maps)) {
        uint64_t at, end;
        if (sscanf(line, "%" SCNx64 "-%" SCNx64, &at, &end) != 2)
            continue;
        for (; at < end; at += PIECE) {
            size_t size = end - at < sizeof(piece) ? (size_t)(end - at) : sizeof(piece);
            ssize_t n = pread(memory, piece, size, (off_t)at); // the end overlaps the next piece
            if (n <= 0)
                break;
            looked_at += (uint64_t)n;
            found += count(piece, (size_t)n, wanted[0], length);
            found += count(piece, (size_t)n, wanted[1], length);
        }
    }
    printf("%u\n", found);
    return looked_at ? 0 : 2;
}
