#include "host/backups/restic/scan.h"

// Returns the next character that isn't white space, or 0 at the end.
static int scan_peek(struct byte_reader *in)
{
    for (; byte_reader_left(in); in->offset++)
        if (in->data[in->offset] > ' ')
            return in->data[in->offset];
    return 0;
}

static bool scan_take(struct byte_reader *in, char character)
{
    const bool matches = scan_peek(in) == character;
    in->offset += matches;
    return matches;
}

void scan_expect(struct byte_reader *in, char bracket)
{
    if (!scan_take(in, bracket))
        in->failed = true;
}

bool scan_next(struct byte_reader *in, char bracket)
{
    if (scan_take(in, bracket))
        return false;
    scan_take(in, ',');
    in->failed = !scan_peek(in);
    return !in->failed;
}

bool scan_word(struct byte_reader *in, const char *word)
{
    if (scan_peek(in) != '"')
        return false;
    size_t at = in->offset + 1;
    for (; *word && at < in->length && in->data[at] == (uint8_t)*word; at++)
        word++;
    if (*word || at == in->length || in->data[at] != '"')
        return false;
    in->offset = at + 1;
    return true;
}

bool scan_key(struct byte_reader *in, const char *key)
{
    if (!scan_word(in, key))
        return false;
    scan_expect(in, ':');
    return true;
}

bool scan_null(struct byte_reader *in)
{
    return scan_peek(in) == 'n' && byte_reader_left(in) >= 4 &&
           memcmp(in->data + in->offset, "null", 4) == 0 && byte_reader_view(in, 4);
}

const char *scan_string(struct byte_reader *in, size_t *length)
{
    scan_expect(in, '"');
    const size_t begin = in->offset;
    for (uint8_t c; (c = byte_reader_u8(in)) != '"' && !in->failed;)
        if (c == '\\')
            byte_reader_u8(in);
    *length = in->failed ? 0 : in->offset - begin - 1;
    return in->failed ? "" : (const char *)in->data + begin;
}

uint64_t scan_number(struct byte_reader *in, uint64_t limit)
{
    uint64_t value = 0;
    int c = scan_peek(in);
    in->failed = c < '0' || c > '9';
    for (; byte_reader_left(in) && (c = in->data[in->offset]) >= '0' && c <= '9'; in->offset++)
        in->failed = __builtin_mul_overflow(value, 10, &value) ||
                     __builtin_add_overflow(value, c - '0', &value) || value > limit;
    return in->failed ? 0 : value;
}

struct restic_id scan_id(struct byte_reader *in)
{
    enum { DIGITS = RESTIC_ID_TEXT_SIZE - 1 };
    struct restic_id id = {0};
    scan_expect(in, '"');
    const char *text = (const char *)byte_reader_view(in, DIGITS + 1);
    in->failed = !text || text[DIGITS] != '"' || !restic_id_parse(text, DIGITS, &id);
    return id;
}

void scan_skip_member(struct byte_reader *in)
{
    size_t length, depth = 0;
    scan_string(in, &length);
    scan_expect(in, ':');
    for (int c; (c = scan_peek(in)) && (depth || (c != ',' && c != '}' && c != ']'));) {
        if (c == '"')
            scan_string(in, &length);
        else
            in->offset++;
        depth += c == '{' || c == '[';
        depth -= c == '}' || c == ']';
    }
}
