// The end of a unit test's main(): runs its suite and prints TAP.
#pragma once

#include <check.h>
#include <stdlib.h>

// The tests see none of the caller's settings for ferry, except FERRY_MUTANT. HOME and ferry's
// data, image and runtime directories are empty directories of this program, and are removed at the
// end. Returns the exit status.
//
// Each test has a minute. Only tests that compute for long ask for more with tcase_set_timeout().
// That limit is the last resort: a test that waits uses await.h, which says what it waited for.
int run_suite(Suite *suite);
