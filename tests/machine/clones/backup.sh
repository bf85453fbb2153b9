#!/bin/sh
# test: check kvm
# The backup of a clone has its whole disk, and outlasts its template.
. tests/lib/backup.sh

head -c 300K /dev/urandom >"$work/disk"
require "a machine runs" run web idle --disk "$work/disk,format=raw"
require "it has a clone" ferry clone web
check "which has a backup" ferry backup web-1 --to "$repository"
ferry kill web-1 >/dev/null && ferry rm web-1 2>/dev/null
says "the template is gone" 0 "" sh -c 'ferry disk ls --format json | jq ".[].template // empty"'
check "the clone is restored" ferry backup restore web-1 --from "$repository" --start
check "with its disk" cmp "$work/disk" "$(ferry inspect web-1 | jq -r '.disks[0].path')"
finish
