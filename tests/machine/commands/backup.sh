#!/bin/sh
# test: check kvm
# A machine that is restored from a backup runs the command of `ferry run -d`.
. tests/lib/backup.sh
. tests/lib/guest_program.sh
start_guest_programs

require "a job runs" ferry run $command_image -d --name job -e WORD=hush sh -c 'echo "$WORD"'
ferry wait job >/dev/null
require "it is backed up" ferry backup job --to "$repository"
require "and restored" ferry backup restore job --from "$repository" --name copy
says "the command stays private" 0 600 stat -c %a "$machines/copy/command"
require "the copy starts" ferry start copy
says "with the command and its variables" 0 hush ferry logs -f copy
finish
