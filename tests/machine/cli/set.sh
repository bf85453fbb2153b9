#!/bin/sh
# test: quick kvm
# ferry set: what changes immediately, what at the next start, and what is refused.
. tests/lib/machine.sh

# has NAME FILTER: the description has it.
has() { ferry inspect "$1" | jq -e "$2"; }
ends() { ferry kill "$1" >/dev/null && await is_state "$1" ended; }

run web "hotplug rounds=3" --balloon --disk "$work/first,size=1M" >/dev/null
check "a guest waits for devices" await sh -c 'ferry logs web | grep -q "hotplug ready"'
says "CPUs wait for the next start" 0 "web: 2 CPUs: effective at the next start*fixed size*ferry set web --resizable*" ferry set web --cpus 2
check "so the machine still has one" has web '.cpus == 1'
says "and so does less memory, without a driver for the balloon" 0 "web: memory 24 MiB: effective at the next start*no balloon driver*" ferry set web --memory 24M
run small "balloon size=8M" --balloon >/dev/null
await sh -c 'ferry balloon small --format json | jq -e .driver'
says "with a driver, it comes at once" 0 "small: memory 28 MiB: effective now" ferry set small --memory 28M
ferry pause small >/dev/null
says "unless the machine is paused" 0 "*next start*paused" ferry set small --memory 20M
says "which leaves the balloon alone" 0 "*target: 28 MiB*" ferry balloon small
ferry rm --force small >/dev/null
ask web '{"id": 1, "method": "balloon", "params": {"size": 25165824}}' >/dev/null
says "more than at the start doesn't" 0 "web: memory 48 MiB: effective at the next start*fixed size*" ferry set web --memory 48M
says "but the guest gets back what the balloon has taken" 0 "*target: 32 MiB*" ferry balloon web
says "CPU time" 0 "web: CPU settings changed: effective now" ferry set web --cpu-weight 200 --cpu-cap 50%
check "applies" has web '.cpu_time.weight == 200'
if [ ! -e /sys/devices/system/cpu/cpu255 ]; then
    says "settings that the machine refuses" 1 "ferry set: *pinned to host CPU 255*" ferry set web --cpus 3 --cpu-affinity 255
    check "aren't saved" jq -e '.cpus == 2' "$FERRY_RUNTIME_DIR/.machines/web/description.json"
fi
says "a disk" 0 "web: disk1 added: effective now*created $work/second for disk1*/dev/disk/by-id/virtio-disk1" ferry set web --disk "$work/second,size=2M"
check "is there" has web '.disks[1].id == "disk1"'
says "a disk that doesn't exist" 1 "*nowhere*No such file*" ferry set web --disk "$work/nowhere"
check "changes nothing" has web '.disks | length == 2'
run holder idle --disk "$work/held,size=1M" >/dev/null
says "a disk that another machine has" 1 "*held*in use*" ferry set web --cpus 3 --disk "$work/held"
check "doesn't change the next start" jq -e '.cpus == 2 and (.disks | length) == 2' "$FERRY_RUNTIME_DIR/.machines/web/description.json"
says "if a second disk fails" 1 "*first*in use*" ferry set holder --disk "$work/extra,size=1M" --disk "$work/first"
check "the first one is taken back" has holder '.disks | length == 1'
check "with its new file" [ ! -e "$work/extra" ]
says "the guest releases it" 0 "web: disk1 removed: effective now" ferry set web --remove disk1
says "another one" 0 '*"change": "disk1 added"*"when": "now"*' ferry set web --disk "$work/second" --format json
ends web
check "the ended machine has all changes" has web \
    ".cpus == 2 and .memory == 50331648 and .cpu_time.weight == 200 and .disks[1].path == \"$work/second\""
says "an ended machine changes, too" 0 "web: disk1 removed: effective at the next start" ferry set web --remove disk1
check "it starts" ferry start web
check "with them" has web '.cpus == 2 and (.disks | length) == 1'
ends web

options_of() { ferry "$1" --help-all | grep -oE '^ +(-[a-z], )?--[a-z-]+' | grep -oE -- '--[a-z-]+' | LC_ALL=C sort; }
options_of run >"$work/of-run"
options_of set >"$work/of-set"
says "only the options of a first start and of a command are missing" 0 \
    "--config --detach --disk-cache --env --env-file --in --interactive --name --no-cache --no-wait --out --ram-margin --report --rm --sandbox --setup --ssh-key --tty --user --user-data --workdir" \
    sh -c "LC_ALL=C comm -23 '$work/of-run' '$work/of-set' | xargs"
mkdir "$work/site" "$work/other"
check "settings" ferry set web --vsock "cid=3,socket=$work/vsock" --on-panic pause --append test=idle --agent on --io-affinity 0
check "are saved, and change no others" has web '.vsock.cid == 3 and .on_panic == "pause" and .append == "test=idle" and .guest_agent
    and .tuning.io_affinity == "0" and .cpus == 2 and .balloon'
check "--remove takes them back" ferry set web --remove vsock --remove balloon --remove io-affinity
check "again" has web '.vsock == null and .balloon == false and .tuning == null'
says "a kernel that doesn't exist" 1 "*nowhere*No such file*" ferry set web --kernel "$work/nowhere"
says "a shared folder" 0 "web: $work/site shared: effective at the next start" ferry set web --share "$work/site:/srv"
check "another one" ferry set web --share "$work/other" --share "$work/site:/srv,ro"
tag_of() { ferry inspect web | jq -r ".shares[$1].tag"; }
tag=$(tag_of 1)
check "gets its own tag" has web '[.shares[] | .mount, .read_only] == ["/srv", true, "/mnt/'"$tag"'", false]'
removed=$(tag_of 0)
says "a folder takes another's place" 0 "*/srv removed*/site shared*" ferry set web --remove /srv --share "$work/site:/data"
check "but not its tag, which the guest would mount at the old path" test "$(tag_of 1)" != "$removed"
check "folders are removed" ferry set web --remove "$tag" --remove /data/
says "a port" 0 "web: port 8080:80 published: effective at the next start" ferry set web -p 8080:80
mac=$(ferry inspect web | jq -r '.nets[0].mac')
check "ports change" ferry set web -p 8080:81 -p 5353:53/udp -p 127.0.0.1:20001:22
check "on the same card" has web ".nets[0].mac == \"$mac\" and .nets[0].forward[0:2] == [\"tcp=8080:81\", \"udp=5353:53\"]"
says "no port twice" 1 "*port 8080 *published twice*" ferry set web -p 8079-8081
check "a port is unpublished" ferry set web --unpublish 8080
says "only once" 1 "*'8080' isn't published*" ferry set web --unpublish 8080
check "a card gets other settings" ferry set web --net net0=user,tcp=9090:90,allow=internet
check "and keeps its address and the port of ferry ssh" has web \
    ".nets[0] | .mac == \"$mac\" and .forward == [\"tcp=127.0.0.1/20001:22\", \"tcp=9090:90\"] and .allow == [\"internet\"]"
check "its ports stay if the option has none" ferry set web --net net0=user
check "all of them" has web '.nets[0].forward == ["tcp=127.0.0.1/20001:22", "tcp=9090:90"]'
says "a card that would lose them is refused" 1 "*tcp=9090:90*--unpublish*" ferry set web --net "net0=socket=$work/wire"
says "a card that isn't there" 1 "*device 'net3' not found*" ferry set web --net net3=user
says "removing the NIC warns about its ports" 0 "*warning: *9090->90/tcp*warning: *ferry ssh*" ferry set web --remove net0

says "a device that isn't there" 1 "ferry set: device 'disk7' not found. Available devices: disk0" ferry set web --remove disk7 --disk "$work/third,size=1M"
check "changes nothing" [ ! -e "$work/third" ]
says "too little memory" 1 "ferry set: *16 MiB*" ferry set web --memory 1M
check "changes nothing either" has web '.memory == 50331648'
says "an ID isn't mistaken for a new file" 1 "*device 'disk5' not found*" ferry set web --disk disk5,size=1M
says "nor is a guest's device name" 2 "*such as disk0*" ferry set web --disk vda,size=2M
says "nor Incus's name for the first disk" 2 "*such as disk0*" ferry set web --disk root,size=2M
mkdir "$work/below"
says "a relative path is recognized" 1 "*already attached as disk0*" env -C "$work/below" ferry set web --disk ./../first
says "an attached file leads to its ID" 1 "*--disk disk0,size=*" ferry set web --disk "$work/first,size=2M"
require "a disk grows after a snapshot" eval 'ferry snapshot web small && ferry set web --disk-size +1M'
says "a restore says that it undoes that" 0 "*disk0 reverted to its previous size of 1 MiB*" ferry restore web small --yes
says "a size needs a unit" 2 "*expected a unit*" ferry set web --disk-size +1024
says "a disk doesn't shrink" 1 "ferry set: cannot shrink '*'*" ferry set web --disk-size 512K --cpus 4
check "and the rest of that command isn't applied" has web '.cpus == 2'
ferry create "$GUEST" --name sleeper --disk "$work/busy,size=1M" >/dev/null
run rival idle --disk "$work/busy" >/dev/null
says "a disk that another machine is using doesn't grow" 1 "ferry set: *busy*in use*" ferry set sleeper --disk-size 2M --cpus 2
check "and nothing else is saved" has sleeper '.cpus == 1'
says "a failure undoes a live limit" 1 "*in use*" ferry set holder --disk disk0,iops=5 --disk "$work/busy"
check "in the running machine" has holder '.disks[0].limits == null'
check "--force unplugs without the guest" ferry set holder --remove disk0 --force
check "and isn't saved as a setting" sh -c 'ferry inspect holder --next | jq -e "(.force | not) and .disks == []"'

check "concurrent commands wait for each other" sh -c "seq 4 | xargs -P 4 -I % ferry set holder --disk $work/parallel%,size=1M"
check "and all take effect" has holder '.disks | length == 4'

unnamed=$(ferry run -d --kernel "$GUEST" --append test=disks --memory 32M 2>/dev/null)
says "an unnamed machine is changed live" 0 "*CPU settings changed: effective now (not saved)*disk0 added: effective now (not saved)*" \
    ferry set "$unnamed" --cpu-weight 50 --disk "$work/loose,size=1M"
says "and so are its disks" 0 "*disk0 size 2 MiB: effective now (not saved)*" ferry set "$unnamed" --disk-size +1M
says "but it has no next start" 1 "*2 CPUs*requires a restart*" ferry set "$unnamed" --cpus 2 --remove disk0
check "so that command changes nothing" has "$unnamed" '(.disks | length) == 1 and .cpu_time.weight == 50'

says "no change" 2 "*nothing to change*" ferry set web
says "no machine" 1 "*machine 'nobody' not found*" ferry set nobody --cpus 2
finish
