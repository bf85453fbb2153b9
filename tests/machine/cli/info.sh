#!/bin/sh
# test: quick kvm network
# ferry info, ps and port show a machine's image, ports, devices and pending changes.
. tests/lib/machine.sh

has() { ferry info "$1" --format json | jq -e "$2"; } # NAME FILTER
stops() { ferry kill "$1" >/dev/null && await is_state "$1" ended; }
edit_saved() { # NAME FILTER
    saved=$(find "$work" "$FERRY_RUNTIME_DIR" -path "*/$1/description.json" | head -n 1)
    jq "$2" "$saved" >"$work/edited" && cp "$work/edited" "$saved"
}

require "a machine starts" run web idle --cpu-weight 200 --disk "$work/first,size=1M,iops=500" --disk "$work/second,size=2M" \
    --net user,tcp=8080:80,udp=127.0.0.1/5300-5302:53-55
says "ps shows its ports" 0 "NAME*IMAGE*ADDRESS*PORTS*UPTIME?web *8080->80/tcp, 127.0.0.1:5300-5302->53-55/udp*" ferry ps
ferry set web --restart always >/dev/null
check "info shows the restart policy that is in force" has web '.restart == "no" and any(.pending[]; .what == "restart")'
ferry set web --restart no >/dev/null
says "port lists them" 0 "80/tcp -> 0.0.0.0:8080*55/udp -> 127.0.0.1:5302" ferry port web
says "and looks one up" 0 "0.0.0.0:8080" ferry port web 80
says "even in a range" 0 "127.0.0.1:5301" ferry port web 54/udp
for port in 8 54 8080 80/udp 80/t http ""; do
    says "'$port' isn't a published guest port" 1 "*isn't published*" ferry port web "$port"
done
says "info shows settings and devices" 0 "*running*8080->80*weight=200*disk0 *1 MiB *first,iops=500*net0 *link up*" ferry info web
check "nothing is pending" has web '.pending == []'
says "an unknown machine is an error" 1 "*machine 'none' not found*" ferry info none

# ---- pending changes ----
ferry set web --cpus 2 --memory 48M >/dev/null
says "changes for the next start are listed" 0 "*CPUs: *1*Pending*change cpus: 2*change memory: 48 MiB" ferry info web
says "with a disk's new options" 0 "*change disk0: *serial=db,backup=off*" \
    eval 'ferry set web --disk disk0,serial=db,backup=off && ferry info web'
edit_saved web '.disks = [.disks[1] | .id = "disk0"]'
check "a live-only disk is recognized by its identity, not its ID" \
    has web '.pending[2:] | map(.action + " " + .what) == ["remove disk0"]'
stops web
says "a stopped machine shows its saved configuration" 0 "*stopped*8080->80*CPUs: *2*disk0 *2 MiB *second*net0*" ferry info web
says "port points out that it's stopped" 0 "*'web' is stopped*" ferry port web

require "it gets an overlay" ferry set web --disk "$work/overlay,base=$work/first"
rm "$work/overlay"
says "a missing overlay is reported" 0 "*overlay*No such file*" ferry info web

require "an unnamed machine starts" ferry run "$GUEST" --detach --memory 32M --append test=idle -p 8081:80
check "info works without a saved configuration" has "$(ferry ps -q)" '.ports[0].host_port == 8081 and .pending == []'

# ---- image names ----
truncate -s 1M "$work/blank"
for name in alias blank:1; do ferry image import -q "$work/blank" --name $name >/dev/null; done
require "an image-based machine starts" ferry run blank:1 --name shop --kernel "$GUEST" --append test=idle --memory 32M \
    --disk-size 1M -p 8082:80 --detach --no-wait
says "ps shows the image, but not the SSH port" 0 "*shop *running *blank:1 * 8082->80/tcp  *" ferry ps
check "and fits in 100 columns" test "$(ferry ps | wc -L)" -le 100
says "port finds the SSH port" 0 "127.0.0.1:2????" ferry port shop 22
check "nothing is pending" has shop '.pending == []'
ferry snapshot shop one >/dev/null && ferry restore shop one --yes >/dev/null
check "even after a restore" has shop '.state == "running" and .pending == []'
stops shop
require "the machine is cloned" ferry clone shop --name copy --no-start
check "the clone has the same image" has copy '.image == "blank:1"'
check "and keeps it when renamed" eval 'ferry rename copy twin && ferry info twin | grep "^Image: *blank:1"'
check "the record does not prevent its removal" ferry rm --yes twin
find "$work" "$FERRY_RUNTIME_DIR" -path '*/shop/description.image' -delete
check "a machine from 0.4.0 shows its base image's current name" has shop '.image == "alias"'
require "a balloon is inflated" eval 'run squeezed idle --balloon && ask squeezed "{\"id\": 1, \"method\": \"balloon\", \"params\": {\"size\": 25165824}}"'
says "info shows that the guest hasn't reached its target" 0 "*Balloon: *guest has 32 MiB (target: 24 MiB)*" ferry info squeezed
finish
