// What reaches a terminal of a guest's output.
#include <check.h>
#include <string.h>

#include "programs/ferry/text/guest_text.h"
#include "tests/unit/run_suite.h"

// Filters the text in pieces of `piece` bytes, and compares the result.
static void expect(const char *in, const char *wanted, size_t piece)
{
    struct guest_text text = {.colours = true};
    char out[512];
    size_t used = 0, length = strlen(in);
    for (size_t at = 0; at < length; at += piece) {
        size_t n = length - at < piece ? length - at : piece;
        size_t made = guest_text_filter(&text, in + at, n, out + used);
        ck_assert_uint_le(made, n + GUEST_TEXT_SPARE);
        used += made;
    }
    out[used] = 0;
    ck_assert_str_eq(out, wanted);
}

static const struct {
    const char *in, *out;
} cases[] = {
    {"plain\r\n\ttext\n", "plain\r\n\ttext\n"},
    {"\033[0;32mok\033[0m", "\033[0;32mok\033[0m"}, // colours stay
    {"a\033[6nb\033[cc\033[>0qd", "abcd"},          // the terminal would type an answer
    {"a\033[2J\033[01;01Hb", "ab"},
    {"a\033[>4;1mb", "ab"}, // ends like a colour, but changes the keyboard
    {"a\033]0;title\ab\033]52;c;eA==\033\\c", "abc"},
    {"a\033P$q\"p\033\\b", "ab"},
    {"a\033(Bb\033Zc\033cd", "abcd"},
    {"a\302\2336nb", "a6nb"},     // U+009B
    {"a\302\302\2336nb", "a6nb"}, // hidden behind a broken character
    {"gr\303\274n \302\265s", "gr\303\274n \302\265s"},
    {"\033]0;never ended\nvisible", "\nvisible"},
    {"a\a\177\005b", "ab"},
    {"a\033[1111111111111111111111111111111111111111111mb", "ab"},
};

START_TEST(filters)
{
    for (size_t piece = 1; piece < 60; piece++)
        expect(cases[_i].in, cases[_i].out, piece);
}
END_TEST

START_TEST(no_colours)
{
    struct guest_text text = {0};
    char out[64];
    size_t used = guest_text_filter(&text, "\033[1mx\033[0m", 9, out);
    ck_assert_uint_eq(used, 1);
    ck_assert_int_eq(out[0], 'x');
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("guest text");
    TCase *tests = tcase_create("guest text");
    tcase_add_loop_test(tests, filters, 0, sizeof(cases) / sizeof(cases[0]));
    tcase_add_test(tests, no_colours);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
