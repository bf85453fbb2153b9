#!/bin/sh
# test: check kvm namespaces leases
# The cluster from another machine: `ferry vm` and `ferry cluster` by TLS with a client's certificate, what
# that is good for and what not, and who is turned away.
security=
. tests/lib/hosts.sh

mkdir "$work/offered"
cp "$guest" "$work/offered/guest"
facts 1 --host-dir "operator=$work/offered"
facts 2 --host-dir "operator=$work" # with ferry's own directories
check "two hosts form a cluster" hosts_start 2 1

# The CA's key is with voters, on their disks, and in no log, snapshot or backup.
keyless() { # HOST
    [ ! -e "$work/data$1/tls/ca.key" ]
}
key_in_data() {
    grep -arq --exclude-dir=tls "PRIVATE KEY" "$work/data1" "$work/data2" "$work/saved"
}
check "the voter has the CA's key, for its owner alone" test "$(stat -c %a "$work/data1/tls/ca.key")" = 600
check "the learner hasn't" keyless 2
check "the other host takes the voter's place" quiet on 1 cluster voter replace h1 h2
check "and has the key now" test -s "$work/data2/tls/ca.key"
quiet on 2 cluster backup "$work/saved"
check "which is in no log, snapshot or backup" test "$(key_in_data && echo yes)" = ""

far() { # CLUSTER COMMAND...: on a machine that is no host
    cluster=$1
    shift
    FERRY_CLUSTER=$cluster hub "$ferry" "$@"
}
check "a host makes a client's certificate" quiet on 1 cluster client-certificate alice --out "$work/alice"
check "whose key is its owner's alone" test "$(stat -c %a "$work/alice/key.pem")" = 600
check "once for a directory" refuses "create directory .*: File exists" on 1 cluster client-certificate alice --out "$work/alice"
check "an invalid name is refused" refuses "invalid client name" on 1 cluster client-certificate 'a/b' --out "$work/none"
check "and leaves nothing" test ! -e "$work/none"
check "the client asks from elsewhere" quiet far "$work/alice" cluster status
all_hosts() {
    [ "$(far "$work/alice" cluster hosts --format json | jq length)" = 2 ]
}
check "and sees all hosts" all_hosts
by_address() { # HOST
    hub "$ferry" cluster status --cluster "tls://$(member_address "$1")" --certificates "$work/alice" >/dev/null
}
check "by an address and a directory of certificates as well" by_address 2
check "the next address is tried if one doesn't answer" \
    quiet hub "$ferry" vm ls --cluster "tls://10.77.0.1:9,$(member_address 2)" --certificates "$work/alice"
changes() {
    far "$work/alice" cluster drain h2 && far "$work/alice" cluster undrain h2
}
check "it may change things" changes
noted() {
    grep -q "client 'alice' at 10.77.0.254:.*cluster.undrain h2" "$work/log1" "$work/log2"
}
check "which the log says" noted
far "$work/alice" vm create a --kernel /nowhere --stopped >/dev/null
check "also machines" test "$(far "$work/alice" vm ls --format json | jq length)" = 1

# A client's machines get only the files that hosts offer.
refused() { # WHY HOST OPTION...
    why=$1
    host=$2
    shift 2
    refuses "$why" far "$work/alice" vm create spy --host "$host" --memory 32M --wait "$@"
    result=$?
    quiet far "$work/alice" vm delete spy --wait
    return $result
}
check "no file of a host as its kernel" refused "operator role can't access .* Add this line to the host's ferryd.conf: host-dir = operator=" \
    h1 --kernel "$guest"
check "nor the CA's key as its initrd" refused "the operator role can't [a-z ]* '/" h1 --kernel "$work/offered/guest" --initrd "$work/data2/tls/ca.key"
check "also if the host offers a directory above it" refused "Operation not permitted" \
    h2 --kernel "$work/offered/guest" --initrd "$work/data2/tls/ca.key"
check "nor a disk outside of it" refused "can't write to" h1 --kernel "$work/offered/guest" --disk /etc/passwd,format=raw
ln -s "$work/data2/tls/ca.key" "$work/offered/link"
check "a link leads nowhere" refused "symbolic link" h1 --kernel "$work/offered/guest" --initrd "$work/offered/link"
check "nor the hosts' addresses for its guest" refused "only an administrator" h1 --kernel "$work/offered/guest" --net user,allow=host
runs_offered() {
    truncate -s 1M "$work/offered/disk"
    quiet far "$work/alice" vm create mine --kernel "$work/offered/guest" --disk "$work/offered/disk" --memory 32M \
        --append "test=idle" --wait
}
check "what they offer can be used" runs_offered
check "the record doesn't take it for a local user's" test "$(machine_field mine origins)" = "{}"
quiet far "$work/alice" vm stop mine --wait
restores() {
    refuses "the operator role can't [a-z ]* '/" far "$work/alice" vm restore mine "$work/data1/tls/host.key" --wait
}
check "a snapshot is such a file, too" restores
quiet far "$work/alice" vm delete mine --wait
local_machine() {
    quiet on 1 vm create own --kernel "$guest" --memory 32M --append "test=idle" --wait && quiet on 1 vm delete own --wait
}
check "a user of the host names what he likes" local_machine
check "a mistake in a path is rejected" refuses "file not found" on 1 vm create wrong --kernel /nowhere
touch "$work/gone" && quiet on 1 vm create wrong --kernel "$work/gone" --memory 32M --stopped && rm "$work/gone"
check "a file that disappeared is soon reported" refuses "No such file" on 1 vm start wrong --wait --timeout 10m
check "there are no logs then, and why" refuses "'wrong' hasn't started.*No such file" on 1 vm logs wrong
quiet on 1 vm delete wrong --wait
as_nobody() { # on a host whose ferryd is root's
    unshare --mount sh -c 'mount -t tmpfs tmpfs /run && mkdir -m 700 /run/ferry /run/own && chown 65534 /run/own &&
        exec setpriv --reuid 65534 --regid 65534 --clear-groups env -u FERRY_RUNTIME_DIR XDG_RUNTIME_DIR=/run/own "$0" vm ls' "$ferry"
}
check "an ordinary user learns that only root can ask ferryd" refuses "only root can access" as_nobody

# Access can only be given on a host itself, whatever the command line would allow.
raw() { # LINES-TO-READ [CERTIFICATES]
    hub "tests/cluster/tls_lines.py" "$(member_address 1)" ferry-control/1 $2 --lines "$1"
}
no_token() {
    echo '{"id":1,"method":"cluster.token"}' | raw 2 "$work/alice" | grep -q '"not-allowed"'
}
check "a client gets no token for hosts" no_token
no_end() {
    head -c 1200000 /dev/zero | tr '\0' x | raw 0 "$work/alice" | grep -q '"too-large"'
}
check "a line without an end is refused" no_end
no_sense() {
    head -c 100000 /dev/urandom | raw 2 "$work/alice" | grep -q '"parse-error"'
}
check "and so is garbage" no_sense
no_certificate() {
    raw 1 </dev/null | grep -q '"refused".*certificate .*wasn.t issued by this cluster'
}
check "without a certificate one gets nothing" no_certificate
check "it reads no store" refuses "permission denied.*certificate.*member hosts" hub "$ferry" cluster store get a \
    --store "$(member_address 1)" --timeout 3s --tls-cert "$work/alice/cert.pem" --tls-key \
    "$work/alice/key.pem" --tls-ca "$work/alice/ca.pem"
as_member() { # a whole ferryd that has the client's certificate in place of a host's
    ip netns exec "$net-hub" "$ferryd" --store-only --data "$work/false" --name alice --listen-peer \
        10.77.0.254:7000 --listen-client 10.77.0.254:7001 --join "$(on 1 cluster token --quiet)@$(member_address 1)" \
        --tls-cert "$work/alice/cert.pem" --tls-key "$work/alice/key.pem" --tls-ca "$work/alice/ca.pem"
}
check "it becomes no member" refuses "token is invalid" as_member
told_at_members_port() {
    refuses "TLS" hub "$ferry" cluster store get a --store 10.77.0.1:7000 --timeout 3s --tls-cert "$work/alice/cert.pem" \
        --tls-key "$work/alice/key.pem" --tls-ca "$work/alice/ca.pem" &&
        grep -q "peer connection from 10.77.0.254:.*is a client certificate" "$work/log1"
}
check "it doesn't get in at the port for members, whose log says why" await told_at_members_port

on 1 cluster client-certificate bob --out "$work/bob" --read-only >/dev/null
check "a certificate may be for looking only" quiet far "$work/bob" vm ls
check "then nothing is changed by it" refuses "is not allowed to call" far "$work/bob" cluster drain h2

# Unknown certificates.
mkdir "$work/other"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=alice \
    -keyout "$work/other/key.pem" -out "$work/other/cert.pem" 2>/dev/null
cp "$work/alice/ca.pem" "$work/alice/addresses" "$work/other"
check "a certificate of another CA is turned away" refuses "certificate .*wasn't issued by this cluster" far "$work/other" vm ls
cp -r "$work/alice" "$work/mistaken"
cp "$work/other/cert.pem" "$work/mistaken/ca.pem"
check "and a cluster of another CA isn't spoken with" refuses "untrusted CA" far "$work/mistaken" vm ls
on 1 cluster client-certificate brief --out "$work/brief" --ttl 1s >/dev/null
expired() {
    refuses "expired on" far "$work/brief" vm ls
}
check "one that has expired gets that error" await expired
check "nor at a port that isn't that of clients" refuses "TLS\|doesn't support protocol" \
    hub "$ferry" vm ls --cluster tls://10.77.0.1:7000 --certificates "$work/alice"
check "a wrong directory is refused" refuses "invalid cluster .*or a directory" far "$work/nowhere" vm ls
check "both a cluster and a host are too many" refuses "cannot be used together" \
    hub "$ferry" vm ls --cluster "$work/alice" --runtime-dir "$work/run1"

# Connections that say nothing don't keep others out.
holders=
i=0
while [ "$i" -lt 100 ]; do
    hub bash -c 'exec 3<>/dev/tcp/10.77.0.1/7001; read -r _ <&3' 2>/dev/null &
    holders="$holders $!"
    i=$((i + 1))
done
check "a hundred silent connections don't keep others out" by_address 1
# shellcheck disable=SC2086
kill $holders 2>/dev/null
wait $holders 2>/dev/null

# A host in the hands of an attacker harms no one who asks it.
ip netns exec "$net-hub" "tests/cluster/false_host.py" 10.77.0.254 7009 "$work/data1/tls" >"$work/false-host" 2>&1 &
false_host=$!
await grep -q ready "$work/false-host"
asks() { # COMMAND...
    (cd "$work" && hub env HOME="$work" FERRY_CLUSTER=tls://10.77.0.254:7009 FERRY_CERTIFICATES="$work/alice" "$ferry" "$@")
}
check "ferry vm ssh refuses a UUID that is none" refuses "invalid UUID" asks vm ssh web
check "and runs nothing of it" test ! -e "$work/ran-here"
harmless() { # COMMAND...: the terminal gets no control sequences, and no line that isn't ferry's
    asks "$@" >"$work/output" 2>&1
    grep -q "touch ran-here" "$work/output" && ! LC_ALL=C grep -q "$(printf '[\001-\010\013-\037\177]\|\302[\200-\237]')" "$work/output" &&
        ! grep -q "^second line" "$work/output" || { cat -v "$work/output" | sed 's/^/# /' && return 1; }
}
check "a list is harmless for the terminal" harmless vm ls
check "and so is a description" harmless vm show web
kill "$false_host"

# Taken back: immediately, at every host, for connections that are there too.
raw 0 "$work/alice" </dev/null >"$work/held" 2>&1 &
holder=$!
await grep -q hello "$work/held"
check "a certificate is taken back" quiet on 2 cluster client-revoke alice
taken_back() { # HOST
    refuses "it was revoked" hub "$ferry" vm ls --cluster "tls://$(member_address "$1")" --certificates "$work/alice"
}
check "then no host takes it" await taken_back 1
check "none" await taken_back 2
check "who was there is cut off" wait "$holder"
state_of() {
    on 1 cluster clients --format json | jq -r ".[] | select(.name == \"$1\") | .revoked"
}
check "the list of clients says so" test "$(state_of alice) $(state_of bob)" = "true false"
check "another client's is as good as before" quiet far "$work/bob" vm ls
check "an unknown client can't be revoked" refuses "certificate 'nobody' not found" on 1 cluster client-revoke nobody

# A host that is removed, whose files were copied.
members=3
network_add 3
host_boot 3 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "another host joins" await hosts_alive 3
cp -r "$work/data3/tls" "$work/stolen"
cp "$work/stolen/host.pem" "$work/stolen/cert.pem"
cp "$work/stolen/host.key" "$work/stolen/key.pem"
power_off 3
stolen() { # HOST-ASKED
    hub "$ferry" cluster store members --store "$(member_address "$1")" --timeout 5s --tls-cert "$work/stolen/host.pem" \
        --tls-key "$work/stolen/host.key" --tls-ca "$work/stolen/ca.pem"
}
check "a copy of its certificate is as good as the host's" quiet stolen 2
raw 0 "$work/stolen" </dev/null >"$work/held" 2>&1 &
holder=$!
check "also for the lines of the client protocol" await grep -q hello "$work/held"
removed() {
    on 1 cluster remove h3 2>/dev/null
}
check "the host is removed" await removed
worthless() { # HOST-ASKED
    refuses "permission denied.*requires a certificate" stolen "$1"
}
check "then its certificate is worth nothing" await worthless 1
check "at any host" await worthless 2
check "who was there by it is cut off" wait "$holder"
said_so() {
    grep -q "its host was removed from the cluster" "$work/log1"
}
check "as the logs say" said_so
check "all other hosts are still there" hosts_alive 2
check "who isn't a voter any more has removed the CA's key" await keyless 1
finish
