#!/bin/sh
# guide_lab.sh PAGE.md: runs the commands of this page in the lab.
cd "$(dirname "$0")/../.." || exit 1
set -- "$1" --file "$1"
for program in cp curl passt dnsmasq; do
    set -- "$@" --file "$(command -v $program)"
done
page=$1
shift
exec scripts/lab --timeout 540 --cpus 1 --memory 4G "$@" -- tests/docs/guide.sh "$page"
