#!/bin/sh
# test: quick kvm
# Copies of a machine with pending changes: memory continues as it ran, and each start uses the next settings.
. tests/lib/backup.sh

settings() { ferry inspect "$@" 2>/dev/null | jq -r '"\(.memory / 1048576)M \(.cpus) \(.append) \(.nets | length) \(.disks[0].limits.operations_per_second)"'; }
both() { echo "$(settings "$1") / $(settings "$1" --next)"; }
now="32M 1 test=idle 0 500" next="64M 2 test=power 0 500"

cp "$GUEST" "$work/kernel" && echo new >>"$work/kernel"
require "a machine runs" run web idle --disk "$work/disk,size=1M"
require "it gets settings for its next start" ferry set web --memory 64M --cpus 2 --append test=power --balloon --kernel "$work/kernel"
require "and a limit" ferry set web --disk disk0,iops=500
says "the limit is in both descriptions" 0 "$now / $next" both web

require "it is backed up" ferry backup web --to "$repository"
require "and restored" ferry backup restore web --from "$repository" --name restored --accept-settings
says "the restored machine has the next settings" 0 "$next" settings restored
check "and the next kernel" cmp "$machines/restored/kernel" "$work/kernel"

require "it is cloned" ferry clone web --name warm
says "a clone that continues has both descriptions" 0 "$now / $next" both warm
check "with the next kernel" eval 'ferry inspect warm --next | grep -qF "$work/kernel"'
require "it starts again" eval 'ferry kill warm && ferry start warm'
says "with the next settings" 0 "$next" settings warm
require "a clone boots" ferry clone web --name cold --disks-only
says "with the next settings" 0 "$next" settings cold

require "a snapshot is taken" ferry snapshot web one
require "and cloned" ferry clone web/one --name second
says "that clone has both descriptions" 0 "$now / $next" both second
require "a copy boots from the snapshot" ferry restore web one --name third
says "with the next settings" 0 "$next" settings third
require "the snapshot is restored" ferry restore web one --yes
says "the changes still wait" 0 "$now / $next" both web
require "they take effect, and a later one" eval 'ferry kill web && ferry set web --memory 96M && ferry start web'
says "a restore says what it undoes" 0 "*reverted to their snapshot values: memory*" ferry restore web one --yes
says "and gives both descriptions back" 0 "$now / $next" both web
require "the snapshot is exported and imported" eval 'ferry snapshot export web one "$work/web.ova" && ferry snapshot import "$work/web.ova" --name imported'
says "with the next settings" 0 "64M 2 test=power *" settings imported

# ---- disk options ----
serials() { { ferry inspect "$1" && ferry inspect "$1" --next; } 2>/dev/null | jq -rs 'map(.disks[0].serial) | join(" / ")'; }
require "a serial number is pending at a snapshot" eval 'run labeled idle --disk "$work/labeled,size=1M,serial=old" &&
    ferry set labeled --disk disk0,serial=new && ferry snapshot labeled one && ferry restore labeled one --yes'
says "and still is after the restore" 0 "old / new" serials labeled
require "it is changed after the snapshot" eval 'ferry set labeled --disk disk0,serial=newer && ferry restore labeled one --yes'
says "a restore keeps that change too" 0 "old / newer" serials labeled

# ---- NICs ----
require "a card is connected elsewhere from the next start on" eval 'run wired idle --net "socket=$work/a,listen" &&
    ferry set wired --net "net0=socket=$work/b,listen" && ferry snapshot wired one && ferry restore wired one --yes'
says "a restore continues with the old connection" 0 "*$work/a*" ferry inspect wired
says "and keeps the new one" 0 "*$work/b*" ferry inspect wired --next

# ---- what stays behind ----
says "a file says what it lacks" 0 "*the file doesn't include these pending changes: *memory*" ferry snapshot web --file "$work/web.snap"
require "a disk is unplugged until the next start" live_change web --remove disk0 --force
for command in "backup web --to $repository" "snapshot web two" "clone web"; do
    # shellcheck disable=SC2086 # several words
    says "ferry ${command%% *} says that its copy lacks the disk" 0 "*doesn't include these pending changes: disk0*" ferry $command
done
finish
