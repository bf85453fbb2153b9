#!/bin/sh
# test: quick kvm namespaces
# Tenants: names of their own, limits that simultaneous requests can't exceed, tokens, certificates, and the audit.
security=
. tests/lib/hosts.sh

mkdir "$work/pool"
use_own_pool "$work/pool"
truncate -s 16M "$work/raw"
for i in 1 2; do
    facts "$i" --host-pool "disks=$work/pool" --listen-web "10.77.0.$i:8443"
    "$ferry" image import "$work/raw" --name own --image-dir "$work/images$i" --quiet >/dev/null
done
export SECRET_OF_FERRYD=yes
require "two hosts form a cluster" hosts_start 2 1
answers() { # WORDS COMMAND...
    words=$1
    shift
    "$@" >"$work/output" 2>&1 && grep -q -- "$words" "$work/output" || { sed 's/^/# /' "$work/output" && return 1; }
}
stopped() { # NAME [OPTION...]: a machine that needs no guest
    name=$1
    shift
    on 1 vm create "$name" --kernel /dev/null --stopped "$@"
}

# ---- names ----
check "a machine needs a tenant that exists" refuses "tenant 'acme' not found" stopped web --tenant acme
check "a tenant is created" quiet on 1 cluster tenant set acme
check "and another one" quiet on 2 cluster tenant set zeta --machines 5
check "both can have a machine of the same name" quiet stopped web --tenant acme
check "each its own" quiet stopped web --tenant zeta
check "and a machine without a tenant, too" quiet stopped web
check "but once" refuses "machine 'web' already exists" stopped web --tenant acme
names() {
    [ "$(on 2 vm ls | awk 'NR > 1 {print $1}' | sort | tr '\n' ' ')" = "acme/web web zeta/web " ]
}
check "the list has their full names" names
check "a wide one has their UUIDs" test "$(on 2 vm ls --wide | awk '$1 == "acme/web" {print $2, $NF}')" = \
    "stopped $(machine_field acme/web uuid)"
check "by which they are found" test "$(machine_field acme/web tenant)" = acme
quiet host_store put "ferry/states/$(machine_field zeta/web uuid)" \
    '{"v":1,"state":"stopped","host":"","reason":"zwölf lines\nin one","since_ms":1,"restarts":0}'
has_row() { on 1 vm ls | grep -q "^zeta/web .* zwölf lines?in one$"; }
check "a reason makes no row of its own" has_row

# ---- nested virtualization ----
forbidden() { refuses "nested allow" "$@"; }
check "a tenant needs permission for --nested" forbidden stopped inner --tenant acme --nested
check "for the CPU flag" forbidden stopped inner --tenant acme --cpu host,+svm
check "and for changing a machine" forbidden on 1 set acme/web --nested
check "only 'allow' grants it" refuses "allow" on 1 cluster tenant set acme --nested no
check "an administrator grants it" quiet on 1 cluster tenant set acme --nested allow
check "then the change is accepted" quiet on 1 set acme/web --nested
says "ferry info shows it" 0 "*Nested: *yes*" on 1 info acme/web
check "the permission can't be revoked while a machine has it" refuses "acme/web" on 1 cluster tenant set acme --nested none
check "nesting is removed" quiet on 1 set acme/web --remove nested
check "and the permission is revoked" quiet on 1 cluster tenant set acme --nested none
check "which applies again" forbidden on 1 set acme/web --nested
check "a name without a tenant is that of a machine without one" test "$(machine_field web tenant)" = ""
check "a tenant with machines stays" refuses "still has machines" on 1 cluster tenant remove acme
quiet on 1 vm delete acme/web zeta/web --wait
check "a deleted machine frees only the name of its own tenant" test "$(machine_field web state)" = stopped
check "and then its tenant can go" await quiet on 1 cluster tenant remove acme

# ---- what guests reach ----
on 1 cluster tenant set apart --networks internet,10.1.0.0/16 >/dev/null
check "its machine starts" quiet on 1 vm create reach --kernel "$guest" --append test=idle --memory 32M --tenant apart \
    --net user --wait
reaches() { # NUMBER: the rule of this NIC
    "$ferry" inspect "$(machine_field apart/reach uuid)" >"$work/output" \
        --runtime-dir "$work/run$(machine_field apart/reach host | tr -d h)" &&
        [ "$(jq -c ".nets[$1].allow" "$work/output")" = '["internet","10.1.0.0/16"]' ]
}
check "and obeys, also if its description says nothing" reaches 0
has_no_secret() {
    environments=$(pgrep -f "uuid=$(machine_field apart/reach uuid)" | sed 's|.*|/proc/&/environ|')
    [ -n "$environments" ] && ! grep -q SECRET_OF_FERRYD $environments
}
check "its process has none of ferryd's other variables" has_no_secret
check "it gets another card" quiet on 1 vm set apart/reach --net user
check "which obeys, too" reaches 1
on 1 cluster client-certificate tess --tenant apart --out "$work/tess" >/dev/null
too_large() {
    refuses "(no host could run it)" hub env FERRY_CLUSTER="$work/tess" "$ferry" vm set reach --memory 900G
}
check "a tenant doesn't learn what hosts lack for its machine" too_large
check "its change of a built-in device may store the cards' slots" \
    quiet hub env FERRY_CLUSTER="$work/tess" "$ferry" vm set reach --balloon
check "which keeps them where they are" test "$(machine_field apart/reach 'next.nets[0].slot')" != null
tess() { hub env FERRY_CLUSTER="$work/tess" "$ferry" "$@"; }
check "its certificate pauses the machine" answers "reach: paused" tess pause reach
check "resumes it" answers "reach: running" tess resume reach
check "and resets it" quiet tess reset reach
check "typing reaches the machine, which has no screen" refuses "no screen" tess type reach a
check "the audit has these changes" answers "tess.*pause" on 1 cluster audit
check "it lists the devices" answers "^net0 " tess info reach
has_no_sources() { tess info reach --format json | jq -e 'all(.devices[]; (.disk // .net // {}) == {})'; }
check "without what they use of the host" has_no_sources
check "what is closed to tenants says so" refuses "tenant certificate" tess screenshot reach "$work/picture"
on 1 cluster client-certificate vera --tenant apart --read-only --out "$work/vera" >/dev/null
check "a tenant's viewer pauses nothing" refuses "" hub env FERRY_CLUSTER="$work/vera" "$ferry" pause reach
quiet on 1 cluster client-revoke vera
mkdir "$work/no where" && touch "$work/no where/secret"
quiet on 1 vm create broken --tenant apart --kernel "$work/no where/secret" --restart never --memory 32M --stopped
rm "$work/no where/secret"
says "an operator reads which file a start lacks" 1 "*no where/secret*" on 1 vm start apart/broken --wait
check "the tenant sees a fixed text" answers "ask a cluster operator" tess vm show broken
tess_reads_reasons() {
    tess vm ls && tess vm ls --format json && tess vm explain broken && tess cluster api event.list since_ms=1 &&
        tess cluster api vm.show name=broken --format json | jq 'del(.description)'
}
check "but not the path" eval 'tess_reads_reasons >"$work/reasons" && ! grep secret "$work/reasons"'
check "the operator's events have the path" answers "where/secret" on 1 cluster api event.list since_ms=1
check "the tenant reads its machine's statistics" quiet tess stats reach
mkdir "$work/canary" && truncate -s 1M "$work/canary/disk"
require "a machine runs" quiet on 1 vm create stranded --tenant apart --kernel "$guest" --append test=idle --memory 32M \
    --disk "$work/canary/disk,ro" --wait
rm -r "$work/canary" && touch "$work/canary" # the target can't create its copy either
says "its migration fails on the target" 1 "*canary*" on 1 vm migrate apart/stranded --wait \
    --to "$(machine_field apart/stranded host | tr 12 21)"
quiet on 1 vm create large --tenant apart --kernel "$guest" --memory 900G --stopped
quiet on 1 vm start --no-wait apart/large
check "another machine fits nowhere" await eval 'machine_field apart/large reason | grep -q "too little memory"'
on 1 cluster token create --role admin --tenant apart --name curious >"$work/apart"
check "no method or event reveals a host's paths or capacity" hub tests/cluster/lying_tenant.py canaries "$work"
# This machine boots a kernel, because a partial KVM would reject firmware before it gets to the disk.
FERRY_IMAGE_DIR="$work/images1" quiet on 1 vm create small --tenant apart --image own --kernel "$guest" --disk-size 4K \
    --memory 128M --restart never --stopped
says "the tenant learns that its disk is too small" 1 "*smaller than the image*" tess vm start small --wait
quiet tess vm delete small
check "a tenant's own --nested isn't ignored" forbidden tess vm create inner --image own --nested --stopped
check "nor is its maximum" refuses "max-cpus must be" tess vm create inner --image own --cpus 3 --max-cpus 2 --stopped
check "ferryd logs the full error" grep -q "failed for tenant 'apart'.*canary" "$work/log1"
quiet on 1 cluster token revoke curious
quiet on 1 vm kill apart/stranded
quiet on 1 vm delete apart/reach apart/broken apart/stranded apart/large --wait
quiet on 1 cluster client-revoke tess
require "the tenant is removed once its machines are deleted" await quiet on 1 cluster tenant remove apart

# ---- limits ----
on 1 cluster tenant set acme --machines 6 --cpus 4 --memory 1G --disk 3G --label license:sql=1 >/dev/null
check "a machine can't have more vCPUs than its tenant" refuses "tenant 'acme' would exceed its vCPU quota of 4" \
    on 1 vm create big --kernel /dev/null --tenant acme --cpus 5
check "which counts only while it runs" quiet stopped big --tenant acme --cpus 5
check "so it can't start" refuses "tenant 'acme' would exceed its vCPU quota of" on 1 vm start acme/big
check "until it is smaller" quiet on 1 vm set acme/big --cpus 3
check "disks need a size" refuses "needs a known size" stopped d --tenant acme --disk /nowhere
check "and have to fit" refuses "tenant 'acme' would exceed its disk quota of 3 GiB" stopped d --tenant acme --disk /nowhere,size=4G
require "a machine's disk fits" quiet stopped d --tenant acme --disk /nowhere,size=1G
check "it can't grow beyond the limit" refuses "tenant 'acme' would exceed its disk quota of 3 GiB" on 1 set acme/d --disk-size +3G
check "but within it" answers "disk0 size 2 GiB" on 1 set acme/d --disk-size +1G
check "which counts" refuses "other machines: 2 GiB" stopped e --tenant acme --disk /elsewhere,size=2G
quiet on 1 vm delete acme/d --wait

# Many compete for the last vCPUs, from both hosts.
race() { # NUMBER
    i=1
    racers=
    while [ "$i" -le "$1" ]; do
        on $((i % 2 + 1)) vm create "r$i" --kernel /dev/null --tenant race --cpus 2 >/dev/null 2>"$work/race$i" &
        racers="$racers $!"
        i=$((i + 1))
    done
    won=0
    for racer in $racers; do
        wait "$racer" && won=$((won + 1))
    done
}
on 1 cluster tenant set race --cpus 7 >/dev/null
race 12
check "of many simultaneous requests as many succeed as fit" test "$won" = 3
check "and the others get the reason" test "$(grep -l "tenant 'race' would exceed its vCPU quota of" "$work"/race* | wc -l)" = 9
check "the use is shown" answers "race *cpus *6 *7" on 2 cluster tenant show race

check "a licence counts for machines that run" quiet on 1 vm create sql1 --kernel /dev/null --tenant acme --label license:sql
check "so another one can't" refuses "license:sql quota of 1" on 1 vm create sql2 --kernel /dev/null --tenant acme --label license:sql
quiet on 1 vm stop acme/sql1 --wait
check "until that is free" quiet on 1 vm create sql2 --kernel /dev/null --tenant acme --label license:sql
check "and the first one waits now" refuses "license:sql quota of 1" on 1 vm start acme/sql1
check "a limit can be removed" quiet on 1 cluster tenant set acme --label license:sql=none
check "and then it starts" quiet on 1 vm start --no-wait acme/sql1

# ---- networks ----
check "a tenant's rule must name networks" refuses "invalid network 'lan'" on 1 cluster tenant set acme --networks lan
check "an administrator says what its machines reach" quiet on 1 cluster tenant set acme --networks internet,10.1.0.0/16
check "which is shown" answers "acme *networks *internet,10.1.0.0/16" on 2 cluster tenant show acme

# ---- tokens ----
web() { # TOKEN VERB PATH [BODY]: the answer, and then its status
    hub curl -sk --max-time 20 -X "$2" -H "Authorization: Bearer $1" ${4:+-H "Content-Type: application/json" -d "$4"} \
        -w '%{http_code}' "https://10.77.0.1:8443$3"
}
check "a token needs a role" refuses "role viewer.operator.admin is required" on 1 cluster token create
check "a token for hosts is still made without a subcommand" answers "^ferry cluster join " on 1 cluster token
viewer=$(on 1 cluster token create --role viewer --tenant acme --name eva)
operator=$(on 2 cluster token create --role operator --tenant acme --name otto)
everyone=$(on 1 cluster token create --role admin --name root)
check "tokens begin with a prefix that scanners know" test "${viewer%%_*}" = ferry
check "and are listed without their secret" answers "^eva .*viewer .*acme" on 2 cluster token ls
stored() { # the store has only its digest
    grep -arq "${viewer##*_}" "$work/data1" "$work/data2"
}
check "which isn't stored anywhere" test "$(stored && echo yes)" = ""
stopped web --tenant acme >/dev/null
stopped secret --tenant zeta >/dev/null
sees() { # TOKEN NAMES
    [ "$(web "$1" GET /v1/machines | sed 's/...$//' | jq -r '.machines[].name' | sort | tr '\n' ' ')" = "$2" ]
}
check "a tenant's token sees the tenant's machines" sees "$viewer" "big sql1 sql2 web "
check "by their short names" answers '"tenant":"acme".*200$' web "$viewer" GET /v1/machines/web
same_answer() { # a machine of another tenant looks like one that doesn't exist
    a=$(web "$operator" GET "/v1/machines/$1" | sed "s/${1##*%2F}/X/g")
    b=$(web "$operator" GET "/v1/machines/$2" | sed "s/${2##*%2F}/X/g")
    [ "$a" = "$b" ] || { echo "# $a" && echo "# $b" && return 1; }
}
check "another tenant's machine is like one that doesn't exist" same_answer secret nothing
check "by its full name, too" same_answer zeta%2Fsecret zeta%2Fnothing
check "and by its UUID" same_answer "$(machine_field zeta/secret uuid)" 11111111-2222-4333-8444-555555555555
check "a viewer changes nothing" answers "403$" web "$viewer" POST /v1/machines/web/start
check "an operator does" answers "20[02]$" web "$operator" POST /v1/machines/sql1/stop
check "but not to hosts" answers "of tenant 'acme' is not allowed.*403$" web "$operator" POST /v1/hosts/h1/drain
check "of which a tenant sees only the names" test "$(web "$operator" GET /v1/hosts | sed 's/...$//' | jq -c '.hosts[0] | keys')" = '["name","pools","state"]'
check "files of hosts aren't for tenants" answers 'only create machines from an .*403$' \
    web "$operator" POST /v1/machines '{"name": "x", "description": {"cpus": 1, "memory": 67108864, "kernel": "/etc/shadow"}}'
check "nor later" answers "a tenant can't set .*403$" \
    web "$operator" PATCH /v1/machines/web '{"revision": 1, "next": {"disks": [{"path": "/etc/shadow"}]}}'
check "nor in a machine from an image" answers "a tenant can't set .*403$" \
    web "$operator" POST /v1/machines '{"name": "x", "image": "debian:12", "description": {"nets": [{"kind": "tap", "interface": "eth0"}]}}'
check "its share of CPU time isn't its own choice" answers "403$" \
    web "$operator" POST /v1/machines/web/cpu '{"cpu_time": {"weight": 1000}}'
head -c 1M /dev/zero >"$work/unnamed"
"$ferry" image import "$work/unnamed" --image-dir "$work/images1" --quiet >/dev/null
unnamed=$(sha256sum <"$work/unnamed" | awk '{print $1}')
for digits in "$unnamed" "$(printf %.8s "$unnamed")" 00000000; do
    check "a tenant can't name an image by ${#digits} digits" answers "only use named images.*403$" \
        web "$operator" POST /v1/machines "{\"name\": \"x\", \"image\": \"$digits\", \"description\": {}, \"disk_size\": 1073741824}"
done
check "nor import one" answers "403$" web "$operator" POST /v1/images/x/import \
    "{\"url\": \"http://10.77.0.1/x\", \"checksum\": \"sha256:$unnamed\"}"
check "a tenant creates a machine from an image" answers '"tenant":"acme".*20[012]$' \
    web "$operator" POST /v1/machines '{"name": "new", "image": "own", "disk_size": 1073741824, "start": false,
        "description": {"cpus": 1, "memory": 67108864, "nets": [{"kind": "user"}]}}'
check "whose disk counts" answers "acme *disk *1 GiB *3 GiB" on 1 cluster tenant show acme
check "and can't stay without the machine" answers "403$" web "$operator" DELETE "/v1/machines/new?keep_disks=true"
check "so it goes with it" answers "20[02]$" web "$operator" DELETE /v1/machines/new
new_is_gone() {
    web "$operator" GET /v1/machines/new | grep -q "404$"
}
check "soon" await new_is_gone
# The request with an unknown token makes the host read the list just before the new token exists.
works_at_once() {
    web "ferry_$(printf %016d 0)_$(printf %064d 0)" GET /v1/machines >/dev/null
    web "$(on 1 cluster token create --role viewer)" GET /v1/machines | grep -q "200$"
}
check "a new token works at once" works_at_once
helper=$(on 1 cluster token create --role operator --name helper)
check "an operator can't open the hosts to a guest" answers "only an administrator.*403$" \
    web "$helper" POST /v1/machines '{"name": "x", "description": {"cpus": 1, "memory": 67108864, "kernel": "/x", "nets": [{"kind": "user", "allow": ["169.254.169.254"]}]}}'
check "a token for all tenants sees everything" answers '"secret"' web "$everyone" GET /v1/machines
check "a tenant's events are its own" test "$(web "$viewer" GET "/v1/machines/$(machine_field zeta/secret uuid)/events?since_ms=1" |
    sed 's/...$//' | jq '.events | length')" = 0
tenants_in_usage() { # TOKEN [QUERY]
    web "$1" GET "/v1/usage$2" | sed 's/...$//' | jq -r '[.machines[].tenant] | unique | join(" ")'
}
for machine in $(on 1 vm ls --format json | jq -r '.[] | select(.desired == "running") | .uuid'); do
    on 1 vm stop "$machine" --wait >/dev/null # to free their memory
done
on 1 vm create small --tenant zeta --kernel "$guest" --append "test=idle" --memory 16M --wait >/dev/null
zoe=$(on 1 cluster token create --role viewer --tenant zeta --name zoe)
check "usage has all tenants whose machines ran" answers "race zeta" tenants_in_usage "$everyone"
check "but a tenant sees only its own" test "$(tenants_in_usage "$zoe") $(tenants_in_usage "$zoe" "?tenant=race")" = "zeta zeta"

last_in_usage() { # a page ends with a machine of the tenant, or with none
    last=$(web "$zoe" GET "/v1/usage?limit=1" | sed 's/...$//' | jq -r .last)
    [ -z "$last" ] || [ "$last" = "$(machine_field zeta/small uuid)" ]
}
check "also where a page ends" last_in_usage

# An event stream ends when its token is revoked.
hub curl -skN -H "Authorization: Bearer $viewer" https://10.77.0.1:8443/v1/events >/dev/null 2>&1 &
follower=$!
check "a token is revoked" answers "^eva" on 2 cluster token revoke eva
refused() {
    web "$viewer" GET /v1/machines | grep -q "401$"
}
check "and soon refused on all hosts" await refused
has_closed() {
    ! kill -0 "$follower" 2>/dev/null
}
check "its open streams end, too" await has_closed
check "an unknown token is refused" answers "401$" web "ferry_0123456789abcdef_$(printf '%064d' 0)" GET /v1/machines

# ---- certificates ----
on 1 cluster client-certificate ada --out "$work/ada" --tenant acme >/dev/null
far() {
    FERRY_CLUSTER=$work/ada hub "$ferry" "$@"
}
check "a certificate can be a tenant's, too" test "$(far vm ls --format json | jq -r '.[].name' | sort | tr '\n' ' ')" = "big sql1 sql2 web "
check "it creates machines from images" quiet far vm create mine --image own --disk-size 1G --memory 64M --stopped
check "which belong to the tenant" test "$(on 1 vm show acme/mine --format json | jq -r '"\(.tenant) \(.memory)"')" = "acme 67108864"
check "and from nothing else" refuses "image is required" far vm create other --kernel /etc/shadow
check "without files of the hosts" refuses "a tenant can't set .*\"kernel\"" far vm create other --image own --kernel /etc/shadow
check "it deletes them" quiet far vm delete --no-wait mine
check "and not more" refuses "not allowed to .*cluster.drain" far cluster drain h1
check "a tenant with a certificate stays" refuses "still has" on 1 cluster tenant remove acme

# ---- the audit ----
entries() { # FILTER: how many there are
    on 2 cluster audit --format json | jq "[.[] | select($1)] | length"
}
check "the audit names who has changed what" test "$(entries '.who == "local user" and .method == "vm.create" and .target == "big" and .result == "done"')" = 1
check "once for each request" test "$(entries '.method == "vm.create" and .target == "r1"')" = 1
check "also over HTTPS, with the address" \
    test "$(entries '.who == "token '"'otto'"'" and .method == "vm.stop" and .target == "sql1" and (.origin | startswith("10.77.0.254"))')" = 1
check "also refused attempts" test "$(entries '.who == "token '"'eva'"'" and .method == "vm.start" and .result == "refused"')" = 1
check "and those that a limit has refused" test "$(entries '.result == "failed" and (.reason | test("tenant .race. would exceed its .* quota"))')" = 9
check "what has several steps is there once, too" test "$(entries '.method == "cluster.token_create" and .target == "eva"')" = 1
check "reading isn't" test "$(entries '.method == "cluster.tokens" or .method == "vm.list"')" = 0
check "it is printed as a table" answers "otto.*vm.stop *sql1 *done" on 1 cluster audit --since 1h
admin=$(on 1 cluster token create --role admin --tenant zeta)
quiet web "$admin" POST /v1/tokens '{"role": "viewer"}'
check "a tenant's admin sees what the tenant has done" \
    test "$(web "$admin" GET /v1/audit | sed 's/...$//' | jq -c '[.entries[] | .method]')" = '["cluster.token_create"]'
check "and only its tokens" test "$(web "$admin" GET /v1/tokens | sed 's/...$//' | jq -r '[.tokens[].tenant] | unique[]')" = zeta
check "it can't make one for others" answers "limited to tenant 'zeta'.*403$" \
    web "$admin" POST /v1/tokens '{"role": "viewer", "tenant": "acme"}'

finish
