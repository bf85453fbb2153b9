#!/bin/sh
# test[clones]: soak lab -- docs/guide/clones.md
# test[cpu-time]: soak lab -- docs/guide/cpu-time.md
# test[disks]: soak lab -- docs/guide/disks.md
# test[first-machine]: soak lab -- docs/guide/first-machine.md
# test[networks]: soak lab -- docs/guide/networks.md
# test[shared-folders]: soak lab -- docs/guide/shared-folders.md
# test[snapshots]: soak lab -- docs/guide/snapshots.md
# test[readme]: soak lab limit=1200 -- README.md
# test[scheduling]: soak lab -- docs/internals/scheduling.md
# guide_lab.sh PAGE.md: runs the commands of this page in the lab, where the guests are real Linux. See guide.sh.
[ "$1" != README.md ] || exec scripts/shell --lab tests/linux/guide.sh README.md
page=$1
set -- --file "$page" --file build/linux/small.xml --file build/linux/small.img
for program in cp curl dnsmasq ssh-keygen; do
    set -- "$@" --file "$(command -v $program)"
done
exec scripts/lab --cpus 1 --memory 4G "$@" -- tests/linux/guide.sh "$page"
