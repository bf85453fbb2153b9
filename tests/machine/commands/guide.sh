#!/bin/sh
# test: check kvm
# The commands of docs/guide/commands.md, with a container in place of Debian.
. tests/lib/machine.sh
. tests/lib/guest_program.sh
start_guest_programs
sed -n -e '/^```sh$/,/^```$/{/^```/!p}' -e 's/^<!-- test: \(.*\) -->$/\1/p' docs/guide/commands.md |
    sed "s|run debian|run $command_image|" >"$work/page.sh"
mkdir "$work/here" && cd "$work/here" || exit
says "the page's commands work" 0 "Linux*job?working?job: exited 3?the status is 3*tools*a?b*web: ready*hello world" sh -e "$work/page.sh"
finish
