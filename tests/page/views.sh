#!/bin/sh
# test: soak kvm cpu
# The web page in Chromium, with an invented cluster (mock.mjs).
. tests/lib/test.sh
. tests/lib/page.sh
subtests node tests/page/views.mjs
finish
