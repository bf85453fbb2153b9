#!/bin/sh
# test: quick kvm network
# Users log in to a machine that has only a named network. A server of this host answers at the guest's address.
. tests/lib/image.sh
skip_all_without_taps
FERRY_DATA_DIR=$work/data
export FERRY_DATA_DIR
disk "$work/disk.qcow2" 1
ferry image import -q "$work/disk.qcow2" --name small >/dev/null
check "a network" ferry net create lan
check "a machine from an image" ferry run small --name web --kernel "$GUEST" --append "test=net ip=dhcp mode=echo" \
    --memory 64M --net lan --detach --no-wait
address() { ferry net inspect lan --format json | jq -re '.machines[0].address'; }
check "gets an address" await address

# The test guest has no SSH server. This one sends the greeting for which ferry waits.
nft "table ip test
table ip test { chain out { type nat hook output priority -100
ip daddr $(address) tcp dport 22 redirect to :2222
}; }"
mkdir "$work/bin"
printf '#!/bin/sh\necho ssh "$@"\n' >"$work/bin/ssh"
printf '#!/bin/sh\necho scp "$@"\n' >"$work/bin/scp"
chmod +x "$work/bin/ssh" "$work/bin/scp"
socat TCP-LISTEN:2222,fork,reuseaddr SYSTEM:'echo SSH-2.0-test' 2>/dev/null &
server=$!
at_exit 'kill $server'
PATH=$work/bin:$PATH
says "ferry ssh reaches it there" 0 "*ssh *HostName=$(address) *Port=22 *-- web.ferry uptime" ferry ssh web uptime
says "ferry cp, too" 0 "*scp *HostName=$(address) *Port=22 *-- a web.ferry:b" ferry cp a web:b
ferry ssh-config web >"$work/ssh"
says "and plain ssh" 0 "*hostname $(address)*" /usr/bin/ssh -G -F "$work/ssh" web.ferry

reconnect() { ferry kill web && ferry set web "$@" && ferry start web && ferry ssh-config web >"$work/ssh"; }
check "its card is connected to the default network" reconnect --net net0=user -p 8080:80
port=$(sed -n 's/^ *Port //p' "$work/ssh")
says "and gets a port for logins" 0 "*tcp=127.0.0.1/$port:22*" ferry inspect web --next
check "the card returns" reconnect --net net0=lan
says "with its published port" 0 "*tcp=8080:80*" ferry inspect web
check "and ssh forgets the other one" not grep -q 127.0.0.1 "$work/ssh"
ferry kill web >/dev/null
ferry net rm lan >/dev/null
finish
