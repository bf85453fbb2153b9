#!/bin/sh
# test: quick kvm processor network
# `ferry migrate NAME HOST` checks everything first, and takes all that belongs to a machine along. Host b has a network
# namespace of its own, which only the login reaches, and its own files below $work/local.
. tests/lib/migration.sh
skip_all_without_taps

mkdir "$work/bin" "$work/local" "$work/local/only-a"
unshare -mn sleep 3600 &
echo $! >"$work/b.pid"
echo $$ >"$work/a.pid"
at_exit "kill $!"
await grep -q sleep "/proc/$!/comm"
cat >"$work/bin/on" <<END
#!/bin/sh
export FERRY_RUNTIME_DIR=$work/\$1 FERRY_DATA_DIR=$work/\$1.data
pid=\$(cat $work/\$1.pid)
shift
exec nsenter -t "\$pid" -m -n --wd=$PWD "\$@"
END
cat >"$work/bin/ssh" <<'END'
#!/bin/sh
while [ "$1" != -- ]; do shift; done
exec on "$2" sh -c "${LOGIN:-:}; $3"
END
chmod +x "$work/bin/on" "$work/bin/ssh"
PATH=$work/bin:$PATH
unset SSH_CONNECTION
export FERRY_RUNTIME_DIR="$work/a" FERRY_DATA_DIR="$work/a.data"
require "host b is set up" on b sh -ec "mount -t tmpfs -o size=2M tmpfs $work/local; ip link set lo up"
for host in a b; do
    require "host $host has networks" on $host sh -ec 'ip tuntap add t0 mode tap; ferry net create lan --no-dhcp'
done
move() { ferry migrate "$@" --downtime 10s; }
query() { on "$1" ferry inspect "$2" 2>/dev/null | jq -r "$3"; } # HOST NAME FILTER

# ---- all settings arrive ----
scribble "$work/local/iso" 1 1
require "a machine uses each option" run all "blk mode=loop size=64K seconds=0" --cpus 2 --cpu "$(ferry cpu-model)" \
    --disk "$work/local/disk,size=1M,cache=unsafe,iops=900" --disk "$work/local/iso,ro,format=raw" \
    --net tap=t0,mac=52:54:00:00:00:07 --net lan,queues=2,iops=70 --net user,tcp=8080:80,udp=5353:53,allow=host \
    --net "socket=$work/local/net,listen" --vsock "cid=7,socket=$work/local/vsock" --agent on --screen --balloon \
    --restart on-failure:3 --on-reboot exit --on-panic pause --on-triple-fault reset --cpu-weight 50 --cpu-cap 50% \
    --cpu-slice 5ms --cpu-backend own --debug-exit --force
await grep -q 'blk loop requests' "$work/a/all/console.log"
ferry pause all >/dev/null
require "it gets settings for its next start" ferry set all --memory 96M --cpus 3 --cpu host --no-screen -p 8081:81
require "and some that apply immediately" ferry set all --disk disk0,iops=800 --net net1,iops=60,link=down --cpu-weight 40
describe() { # HOST: both descriptions, without the files that each host chooses
    { on "$1" ferry inspect all && on "$1" ferry inspect --next all; } 2>/dev/null |
        jq 'del(.kernel, .disks[].path, .disks[].no_links, .disks[].history, .disks[].needs_consent)'
}
is_same_on() { describe "$1" | diff "$work/settings" - && grep -q '"cpus": 3' "$work/settings"; }
counters() { on "$1" ferry stats all --format json | jq -c '[.vcpus[].exits, (.devices[] | select(.id == "disk0") | .queues[0].bytes, .latency)]'; }
uptime_on() { on "$1" ferry ps --format json | jq '.[] | select(.name == "all").uptime_ms'; }
describe a >"$work/settings"
says "a dry run prints the plan" 0 \
    "all can be migrated to b through an SSH tunnel:*disk0 *will be copied to $work/b.data/*net2 *user,tcp=8080:80*next start*memory*" \
    ferry migrate all b --dry-run
check "and leaves nothing on the target" [ ! -e "$work/b.data/machines/all" ]
counted=$(counters a) uptime=$(uptime_on a)
ferry logs -f all >"$work/logs" 2>&1 &
followers=$!
ferry console all </dev/null >"$work/console" 2>&1 &
followers="$followers $!"
await [ -s "$work/logs" ]
await eval 'ss -x | grep -q "$work/a/all/console.sock"'
require "the machine migrates" move all b --streams 3
check "its uptime goes on" [ "$(uptime_on b)" -ge "$uptime" ]
check "its present and its saved settings are the same there" is_same_on b
check "its port is open" await eval 'on b ss -ltn | grep -q :8080'
# shellcheck disable=SC2086 # a list
wait $followers
for command in logs console; do
    check "ferry $command says where it went" grep -q "'all'.* was migrated to host 'b'" "$work/$command"
done
says "so does ferry wait, and reports no end" 1 "*'all'*was migrated to host 'b'*" ferry wait all
says "the plan for its return names the old copy" 0 "*replace the old copy at $work/local/disk*" on b ferry migrate all a --dry-run
require "it comes back" on b ferry migrate all a --downtime 10s
check "with the same settings" is_same_on a
check "and the same counters" [ "$(counters a)" = "$counted" ]
ferry kill all >/dev/null

# ---- obstacles ----
ip tuntap add t1 mode tap
ip address add 10.1.1.1/32 dev lo
ferry net create other --no-dhcp >/dev/null
scribble "$work/local/large" 1 767
require "a machine depends on host a" run web idle --disk "$work/local/large,format=raw" --net tap=t1 --net other \
    --net user,tcp=8081:80,udp=8082:80,tcp=10.1.1.1/8083:80,allow=none --vsock "cid=7,socket=$work/local/only-a/vsock"
require "host b uses its name and ports" on b ferry run "$GUEST" --name web -d -m 32M --append test=idle -p 8081:80 -p 8082:80/udp
says "all obstacles are reported at once" 1 \
    "*no NIC named net7*'web' already exists*disks need*tap*'t1'*network 'other' not found*TCP port 8081*UDP port 8082*10.1.1.1*vsock*" \
    move web b --new-disks "$work/local" --net net7=lan
says "the advice for a missing network doesn't suggest that network" 1 "*network 'lost' not found*--net net2=NETWORK,tcp=*" \
    move web b --net net2=lost,tcp=9081:80
says "before a migration has begun" 1 "*no migration found*" ferry migrate web --status
says "a dry run fails, too" 1 '*"target_obstacles"*directory*/nowhere*not found*' ferry migrate web b --dry-run --format json --new-disks /nowhere
on b truncate -s 3M "$work/local/large"
says "another file is no shared disk" 1 "*disk0: *isn't the same file*" move web b --disk "disk0=$work/local/large"
mkdir "$work/disks"
require "options remove the obstacles" move web b --name shop --new-disks "$work/disks" --net net0=tap=t0 --net net1=lan \
    --net net2=user,tcp=9081:80 --vsock "cid=7,socket=$work/local/shop"
check "the disk has arrived" cmp "$work/local/large" "$work/disks/shop-disk.img"
says "a card with other ports keeps its rule" 0 none query b shop '.nets[2].allow[]'
on b ferry kill shop >/dev/null
says "the options also count for the next start" 0 "t0 lan tcp=9081:80 $work/local/shop" \
    query b shop '[.nets[0].interface, .nets[1].network, .nets[2].forward[], .vsock.socket] | join(" ")'

run small idle --net user >/dev/null
says "the target's processor is compared" 1 "*host 'b'*on the destination host:*needs a cold boot*" ferry migrate small b --dry-run \
    --ferry-path "head -n 1 | jq -c '(.preview.cpuid[] | select(.[0] == 0))[4] = 1094795585' | ferry"
ferry migrate small b --bandwidth 1K --detach >/dev/null 2>&1
says "settings can't change during a migration" 1 "*is migrating*" ferry set small --cpus 2
ferry migrate small --cancel
await phase_is a small failed
check "a cancelled migration leaves nothing on the target" await [ ! -e "$work/b.data/machines/small" ]

ip link add wire type veth peer name wire netns "$(cat "$work/b.pid")"
ip address add 10.2.0.1/24 dev wire && ip link set wire up
on b sh -c 'ip address add 10.2.0.2/24 dev wire; ip link set wire up'
on b ferry receive direct --listen tcp://10.2.0.2:7000 --token t --detach --net net0=user,tcp=8081:80 >/dev/null
says "a taken port also stops a migration without SSH" 1 "*TCP port 8081*" move small tcp://10.2.0.2:7000 --token t
ferry snapshot small --file "$work/state" >/dev/null
restore() { on b ferry restore --file "$work/state" --name copy -d "$@"; }
says "and a restore" 1 "*TCP port 8081*" restore --net net0=user,tcp=8081:80
says "--net needs such a device" 1 "*--net: *no NIC named net1*" restore --net net0=user --net=net1=user
says "--disk needs such a device" 1 "*--disk: *has no disk0*" restore --net net0=user "--disk=disk0=$work/state"
says "--vsock needs such a device" 1 "*--vsock: the machine has no vsock*" restore --net net0=user "--vsock=cid=7,socket=$work/vsock"

# ---- devices that were changed for one run ----
run plugged idle --disk "$work/first,size=64K" --disk "$work/second,size=64K" --net user >/dev/null
require "a machine's devices change" eval "live_change plugged --disk $work/third,size=64K &&
    live_change plugged --remove disk1 --force && live_change plugged --remove net0 --force && ferry set plugged --screen --firmware bios"
says "the user learns what becomes of the disks and the firmware" 0 \
    "*unplugged disk '*second'*disk2 *become permanent*firmware change won't be migrated*" move plugged b
check "it starts again on the target" on b sh -ec 'ferry kill plugged; ferry start plugged'
says "with its kernel's command line" 0 "test=idle*" query b plugged .append
says "with its card" 0 "disk0 disk2 net0" query b plugged '[.disks[].id, .nets[].id] | join(" ")'

run served idle -p 8091:80 -p 8092:81 >/dev/null
says "the plan warns if --net drops published ports" 0 "*will lose its published ports (tcp=8091:80,*" \
    move served b --net net0=lan --dry-run
require "the machine gets a second NIC" ferry set served --net user
says "or gives one of them to another NIC" 0 "*net0 will lose its published ports*to another NIC*" \
    move served b --net net0=user --net net1=user,tcp=8091:80 --dry-run
says "two NICs can't get the same port" 1 "*port 8094 would be published twice*" \
    move served b --net net0=user,tcp=8094:80 --net net1=user,tcp=8094:81
require "a port is unpublished for the next start" ferry set served --unpublish 8092
require "a NIC gets another rule" move served b --net net0=user,allow=none
says "and keeps its ports" 0 "tcp=8091:80" query b served '.nets[0].forward[0]'
require "it restarts" on b ferry restart served --timeout 0
says "without the unpublished port" 0 "tcp=8091:80" query b served '.nets[0].forward[]'
on b ferry kill served >/dev/null
run opened idle --net user >/dev/null
require "a NIC's first port is pending" ferry set opened -p 8093:80
says "the plan warns if --net drops it" 0 "*will lose its published ports (tcp=8093:80)*" move opened b --net net0=lan --dry-run
require "a second NIC is added" ferry set opened --net user
says "or if --net gives it to another NIC" 0 "*next start on the destination will fail*port 8093 would be published twice*" \
    move opened b --net net1=user,tcp=8093:81 --dry-run
require "it moves to another network" move opened b --net net0=user,allow=none
says "and remains pending" 0 "*tcp=8093:80*" on b ferry inspect --next opened
on b ferry kill opened >/dev/null

# ---- a NIC of which the host has no record ----
run old idle --net user >/dev/null
jq -c '.description.nets = []' "$work/a/.run-old" >"$work/record" && cp "$work/record" "$work/a/.run-old"
says "the process can't choose its network" 1 "*--net net0=KIND*" move old b
check "the user can" move old b --net net0=lan

# ---- logins ----
for change in "set small --cpu-weight 50" "set small --net net0,iops=50" "set small --cpus 2"; do
    says "ferry $change during the login is noticed" 1 "*was reconfigured or stopped*" \
        env LOGIN="on a ferry $change </dev/null" ferry migrate small b
done
says "the wait for a login ends" 1 "*timed out waiting for ferry*" env LOGIN='cat >/dev/null' ferry migrate small b --timeout 300ms
says "messages of ssh are quoted as plain text" 1 "*over SSH. The ssh client reported \"No route\". To check*" \
    env LOGIN='printf "\033[31mNo route.\033[0m\r\n" >&2; exit 255' ferry migrate small b
says "an old target doesn't ignore options" 1 "*too old*" \
    env LOGIN='echo "{\"to\": \"tls://127.0.0.1:1\"}"; exit' ferry migrate small b --net net0=lan
ln -s "$build/ferry" "$work/elsewhere"
check "a login may print anything, and ferry may be anywhere" env LOGIN='ferry() { exit 127; }; head -c 3M /dev/zero' \
    ferry migrate small b --name last --ferry-path "$work/elsewhere" --downtime 10s --detach
check "the tunnel outlasts the command" await is_at b last running
has_no_tunnel() { ! grep -q @ferry-tunnel /proc/net/unix; }
ferry wait small >/dev/null 2>&1
on b ferry kill last old >/dev/null
check "and ends with its connections" await has_no_tunnel
finish
