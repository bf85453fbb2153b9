#!/bin/sh
# test: quick kvm
# RAM is filled only up to the host's margin, and what it costs follows what the guest has used.
. tests/lib/migration.sh

pid_of() { at "$1" ferry ps -a --format json | jq --arg name "$2" '.[] | select(.name == $name) | .pid'; }
mib() { awk -v key="$3:" '$1 == key { print int($2 / 1024) }' "/proc/$(pid_of "$1" "$2")/status"; } # HOST NAME KEY
takes_less() { [ "$(mib "$2" "$3" VmRSS)" -lt "$1" ] || ! mib "$2" "$3" VmRSS; }                    # MIB HOST NAME
has_line() { grep -q "$3" "$work/$1/$2/console.log"; }
logs() { grep -q "$3" "$work/$1/$2/log"; }
maps_file() { grep -q "$3" "/proc/$(pid_of "$1" "$2")/maps"; }
score() { cat "/proc/$1/oom_score_adj"; }
short="*enough free memory*margin of 60 TiB*available*--ram-margin*"

# ---- the margin ----
require "a machine" at a run web "pattern size=48M rate=50 check=1" --memory 512M --net user
await has_line a web "pattern ready"
says "a margin is a size" 2 "*invalid value 'much'*" at b ferry receive --listen tcp://127.0.0.1:0 --insecure --ram-margin much
receive b --ram-margin 60T --net net0=user
says "a migration fails at the target's margin" 1 "$short" at a ferry migrate web "$place"
invariant "and the machine runs on" is_at a web running
check "nothing is left at the target" nothing_left b web
use_fake_ssh
says "a plan knows what the guest uses" 1 "*the guest is using [45][0-9]* MiB$short" \
    at a env FERRY_RAM_MARGIN=60T ferry migrate web b --dry-run
says "--prealloc keeps the margin" 1 "$short" at b run big idle --prealloc --ram-margin 60T
check "a boot doesn't" at b run small idle --ram-margin 60T
at b ferry kill small >/dev/null

# ---- the OOM killer's choice ----
receive b --ram-margin off --net net0=user
check "a slow migration begins" at a ferry migrate web "$place" --bandwidth 16K --detach
is_first_choice() { [ "$(score "$receiver")" = 1000 ]; }
check "the incomplete copy is the OOM killer's first choice" await is_first_choice
other_scores() {
    grep -lsxz "FERRY_RUNTIME_DIR=$work/b" /proc/[0-9]*/environ | cut -d/ -f3 | while read -r pid; do
        [ "$pid" = "$receiver" ] || score "$pid" 2>/dev/null
    done | sort -u
}
check "its helpers aren't" [ "$(other_scores)" = "$(score $$)" ]
at a ferry migrate web --cancel >/dev/null
await gone "$receiver"
receive c --net net0=user
require "the machine migrates" at a ferry migrate web "$place" --downtime 5s
check "and has the usual score" [ "$(score "$receiver")" = "$(score $$)" ]

# ---- snapshots and clones ----
require "a clone" at c ferry clone web --name copy
check "its snapshot" at c ferry snapshot copy --file "$work/copy.snap"
check "reads only the used pages" takes_less 150 c copy
check "and needs little memory for its pause" [ $(($(mib c copy VmHWM) - $(mib c copy VmRSS))) -lt 40 ]
check "and the clone still shares its template's" not logs c copy "finished loading"
at c ferry kill copy >/dev/null
require "a snapshot" at c ferry snapshot web --file "$work/web.snap"
at c ferry kill web >/dev/null

says "--preload keeps the margin" 1 "$short" at d ferry restore -d --file "$work/web.snap" --net net0=user --preload --ram-margin 60T
require "a restore starts all the same" at e ferry restore -d --file "$work/web.snap" --net net0=user --ram-margin 60T
check "its loading stops at the margin" await logs e web "remains mapped.*enough free memory"
check "and the guest runs on" await has_line e web "pattern passes"
at e ferry kill web >/dev/null

require "with enough memory, a restored machine" at f ferry restore -d --file "$work/web.snap" --net net0=user
check "is loaded" await logs f web "finished loading"
check "no longer maps the file" not maps_file f web web.snap
passes() { grep -c "pattern passes" "$work/f/web/console.log"; }
has_more_passes() { [ "$(passes)" -gt "$1" ]; }
invariant "and its guest finds all pages right" await has_more_passes $(($(passes) + 1))
at f ferry kill web >/dev/null

# ---- the largest machine ----
set --
for i in $(seq 16); do set -- "$@" --disk "$work/disk$i.img,size=1M"; done
check "64 vCPUs and 16 disks work together" at a run large disks --cpus 64 --memory 64M "$@"
at a ferry kill large >/dev/null

# ---- the holes of a balloon ----
# Whether a part of the guest's RAM, which no core file has (dd), gets no huge pages (nh).
avoids_huge_pages() { grep '^VmFlags:.* dd' "/proc/$(pid_of "$1" "$2")/smaps" | grep -q ' nh'; }
if [ ! -d /sys/kernel/mm/transparent_hugepage ]; then
    skip "the holes of a balloon" "this kernel has no transparent huge pages"
    finish
fi
require "a machine fills 96 MiB" at a run holes "balloon size=96M scatter=1" --memory 128M --balloon --debug-exit
await has_line a holes "balloon ready"
check "and gives every second page away" at a ferry balloon holes 80M --wait 120s
check "khugepaged may not fill the holes" avoids_huge_pages a holes
receive g
require "it migrates" at a ferry migrate holes "$place" --downtime 5s
check "with its holes" takes_less 85 g holes
check "which stay" avoids_huge_pages g holes
require "its snapshot" at g ferry snapshot holes --file "$work/holes.snap"
require "is preloaded" at h ferry restore -d --file "$work/holes.snap" --preload
check "with the holes" takes_less 85 h holes
check "which stay" avoids_huge_pages h holes
require "and restored" at i ferry restore -d --file "$work/holes.snap"
await logs i holes "finished loading"
check "with the holes" takes_less 85 i holes
for host in g h i; do
    at $host ferry balloon holes 128M >/dev/null
    invariant "the other pages are intact on $host" await has_line $host holes "result=pass"
done
finish
