#!/bin/sh
# Each method of the API has a place on the web page, and each dialog shows a command that ferry takes.
cd "$(dirname "$0")/../.." || exit 1
. tests/page/lib.sh
page_needs
exec node tests/page/methods.mjs
