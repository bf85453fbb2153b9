#!/bin/sh
# test: check
# ferryd's description of its API is a valid OpenAPI document.
. tests/lib/test.sh
what="the OpenAPI document is valid"
[ -d programs/page/node_modules/@seriousme ] || skip_all "$what" "there is no validator (make page, which needs npm)"
is_valid() { build/tests/repo/methods_page openapi | node tests/page/openapi.mjs; }
check "$what" is_valid
finish
