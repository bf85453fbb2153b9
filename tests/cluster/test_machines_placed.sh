#!/bin/sh
# test: quick kvm processor namespaces
# What machines ask of their hosts: labels, pools, nets, CPU models, rules; and what explain says.
. tests/lib/hosts.sh

mkdir "$work/pool1" "$work/pool2"
cp "$guest" "$work/pool1/guest.elf"
cp "$guest" "$work/pool2/guest.elf"
facts 1 --host-label rack=a --host-net lan --host-pool "images=$work/pool1,local"
facts 2 --host-label rack=b --host-net lan --host-pool "images=$work/pool2,local" --host-cpu-ratio 1
facts 3 --host-label rack=b --host-label fast
require "three hosts form a cluster" hosts_start 3

make() { # NAME OPTION...: returns where it is
    made=$1
    shift
    on 1 vm create "$made" --kernel "$guest" --append "test=idle" --memory 64M --wait "$@" >/dev/null 2>"$work/output" ||
        { sed 's/^/# /' "$work/output"; on 1 vm explain "$made" | sed 's/^/# /'; }
    machine_field "$made" host
}
pending_for() { # NAME WORD
    machine_is "$1" pending && machine_field "$1" reason | grep -q "$2"
}

check "hosts report what they have" sh -c "'$ferry' cluster hosts --wide --runtime-dir '$work/run1' |
    grep -q '^h1 .*cpu=x86-64-v[1-4] labels=rack=a pools=.*images.* nets=lan$'"
check "a machine goes where the label is" test "$(make fast --host-label fast)" = h3
check "and where its net is" sh -c "case '$(make net --need-net lan --away host:h1)' in h2) ;; *) false ;; esac"
check "it keeps away from another by a label" test "$(make one --label db --host h1)" = h1
check "strictly" sh -c "case '$(make two --label db --away label:db --host-label rack=b)' in h[23]) ;; *) false ;; esac"
check "one goes to be with another" test "$(make beside --with machine:fast)" = h3
check "a soft rule can be broken" test "$(make soft --away host:h2,soft=5 --host h2)" = h2

on 1 vm create nowhere --kernel "$guest" --memory 64M --host-label moon >/dev/null
check "one that no host suits waits, and says why" await pending_for nowhere label
on 1 vm explain nowhere >"$work/output"
check "explain says it of each host" test "$(grep -c "^h[123] .*label.*moon" "$work/output")" = 3
# Only processors of AMD from before 2017 have TBM, and none of those has AVX-512.
on 1 vm create model --kernel "$guest" --memory 64M --append test=idle --cpu common,+tbm,+avx512f >/dev/null
check "one whose CPU feature no host has waits too" await pending_for model CPU
common=$(LD_PRELOAD=$stand_in "$ferry" cpu-model)
check "the default is the hosts' common model" test "$(machine_field fast description.cpu)" = "$common"
check "a machine gets that model later" on 1 vm set model --cpu common,-aes
check "with its changes" test "$(machine_field model description.cpu)" = "$common,-aes"
check "and starts" await machine_is model running
on 1 vm delete model --wait >/dev/null
check "a host that isn't there is an error" refuses "host 'h9' not found" on 1 vm create lost --kernel "$guest" --host h9
on 1 vm create wide --kernel "$guest" --memory 64M --cpus 4 --host h2 >/dev/null
check "a host's own overcommit ratio counts" await pending_for wide CPU
on 1 vm delete wide --wait >/dev/null

create_x() {
    on 1 vm create x --kernel "$guest" --memory 64M "$@"
}
check "an unknown CPU model is refused" refuses "unknown CPU model 'x86-64-v9'" create_x --cpu x86-64-v9
check "a feature that is none is too" refuses "expected +FEATURE, -FEATURE" create_x --cpu x86-64-v2,gfni
on 1 vm create torn --kernel "$guest" --memory 64M --with machine:one --away machine:two --host h2 >/dev/null
on 1 vm explain torn >"$work/output"
check "explain names machines by their names" grep -q "^h2 .*must [a-z ]* 'one'\|^h2 .*'two'" "$work/output"
on 1 vm stop nowhere --wait >/dev/null
check "one that is stopped waits for nothing" test "$(machine_field nowhere 'reason')" = ""
check "no machine migrates to a host without a name" refuses '"to" must be 1 to 40' on 1 vm migrate nowhere --to ""
check "an unknown name has no events" refuses "machine 'ghost' not found" on 1 vm events ghost --once --since 1
once=$(create_x --stopped --request once)
check "a request done twice makes one machine" test "$(create_x --stopped --request once)" = "$once"
check "but not one of another name" refuses "vm.create on 'x'" \
    on 1 vm create y --kernel "$guest" --memory 64M --request once
on 1 vm delete torn x --wait >/dev/null

# The file's way of saying the same.
cat >"$work/f.json" <<JSON
{"kernel": "images:guest.elf", "append": "test=idle", "memory": "64M",
 "placement": {"labels": ["web"], "host_labels": ["rack=b"], "rules": [{"away": "machine:one", "strict": true}]}}
JSON
on 1 vm create file -f "$work/f.json" --host h2 --wait >/dev/null 2>"$work/output"
quiet on 1 set file --any-host
check "a file says it too, and names its kernel by a pool" test "$(machine_field file host)" = h2
check "show has what was requested" test "$(machine_field file 'placement.rules[0].away')" = machine:one
check "a file of a local pool doesn't leave its host" sh -c \
    "! '$ferry' vm migrate file --runtime-dir '$work/run1' >'$work/output' 2>&1"
check "a path out of the pool is refused" sh -c \
    "! '$ferry' vm create x --kernel images:../guest.elf --runtime-dir '$work/run1' 2>/dev/null"
check "a migration against a label is refused, with the reason" sh -c \
    "! '$ferry' vm migrate fast --to h1 --runtime-dir '$work/run1' 2>'$work/output' && grep -q label '$work/output'"
check "one that must stay with another doesn't migrate alone" sh -c \
    "! '$ferry' vm migrate beside --runtime-dir '$work/run1' >/dev/null 2>&1"
moves() { on 1 vm migrate two --wait >"$work/output" 2>&1 || { sed 's/^/# /' "$work/output"; false; }; }
before=$(machine_field two host)
check "a migration finds its target itself" moves
check "which is another host that suits" test "$before $(machine_field two host)" = \
    "$(echo "$before" | sed 's/h2/h2 h3/; t; s/h3/h3 h2/')"
bad='{"rules": [{"near": "label:x"}]}'
echo "{\"kernel\": \"$guest\", \"placement\": $bad}" >"$work/bad.json"
on 1 vm create bad -f "$work/bad.json" 2>"$work/output"
check "a rule that is none is refused" grep -q '"with" or "away"' "$work/output"

finish
