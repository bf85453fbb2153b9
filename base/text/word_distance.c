#include "base/text/word_distance.h"

#include <string.h>
#include <sys/param.h>

enum { WORD_LIMIT = 64 };

unsigned word_distance(const char *a, const char *b)
{
    unsigned rows[3][WORD_LIMIT + 1];
    size_t m = strlen(a), n = strlen(b);
    if (m > WORD_LIMIT || n > WORD_LIMIT)
        return WORD_LIMIT;
    for (unsigned j = 0; j <= n; j++)
        rows[0][j] = j;
    for (unsigned i = 1; i <= m; i++) {
        unsigned *row = rows[i % 3], *above = rows[(i + 2) % 3], *before = rows[(i + 1) % 3];
        row[0] = i;
        for (unsigned j = 1; j <= n; j++) {
            row[j] = MIN(MIN(above[j], row[j - 1]) + 1, above[j - 1] + (a[i - 1] != b[j - 1]));
            if (i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1])
                row[j] = MIN(row[j], before[j - 2] + 1);
        }
    }
    return rows[m % 3][n];
}
