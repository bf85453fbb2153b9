#!/bin/sh
# test: check kvm cpu
# Each method of the API has a place on the web page, and each dialog shows a command that ferry takes.
. tests/lib/test.sh
. tests/lib/page.sh
subtests node tests/page/methods.mjs
finish
