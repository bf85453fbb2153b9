#!/bin/sh
# test[backup]: soak lab -- docs/guide/backup.md
# test[bad-day]: soak lab -- docs/guide/bad-day.md
# test[clones]: soak lab -- docs/guide/clones.md
# test[cluster]: soak lab -- docs/guide/cluster.md
# test[cpu-time]: soak lab -- docs/guide/cpu-time.md
# test[disks]: soak lab -- docs/guide/disks.md
# test[first-machine]: soak lab -- docs/guide/first-machine.md
# test[images]: soak lab -- docs/guide/images.md
# test[migration]: soak lab -- docs/guide/migration.md
# test[networks]: soak lab -- docs/guide/networks.md
# test[snapshots]: soak lab -- docs/guide/snapshots.md
# test[troubleshooting]: soak lab -- docs/guide/troubleshooting.md
# test[web]: soak lab -- docs/guide/web.md
# test[readme]: soak lab limit=1200 -- README.md
# test[scheduling]: soak lab -- docs/internals/scheduling.md
# guide_lab.sh PAGE.md: runs the commands of this page in the lab.
[ "$1" != README.md ] || exec scripts/shell --lab tests/linux/guide.sh README.md
set -- "$1" --file "$1"
for program in cp curl dnsmasq; do
    set -- "$@" --file "$(command -v $program)"
done
case $1 in */backup* | */bad-day*) set -- "$@" --file "$(command -v restic)" ;; esac
page=$1
shift
exec scripts/lab --cpus 1 --memory 4G "$@" -- tests/linux/guide.sh "$page"
