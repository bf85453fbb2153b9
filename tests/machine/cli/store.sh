#!/bin/sh
# test: quick
# ferry cluster store against one member: what it prints, what it refuses, and the check of a directory.
. tests/lib/machine.sh

FERRY_STORE=unix:$work/client
export FERRY_STORE
member() {
    ferryd --store-only --data "$work/data" --name one --listen-peer "unix:$work/peer" --listen-client "$FERRY_STORE" \
        --log-level error --snapshot-entries 20 "$@" &
    member_pid=$!
}
member_ends() {
    kill "$member_pid"
    wait "$member_pid"
}
member --bootstrap
at_exit 'kill -KILL "$member_pid"'
await ferry cluster store put first 1 || not_ok "a member comes up"

says "put" 0 "revision *" ferry cluster store put key value
says "get" 0 "value" ferry cluster store get key
says "get of nothing" 1 "*" ferry cluster store get nothing
says "get of a range" 0 "first*1*key*value*" ferry cluster store get --prefix "" --limit 10
says "a wrong key" 1 "ferry cluster store put: invalid request*" ferry cluster store put "" value

# txn NAME STATUS PATTERN JSON
txn() {
    printf '%s' "$4" >"$work/txn"
    says "$1" "$2" "$3" sh -c "ferry cluster store txn --format json <'$work/txn' | jq -c '[.succeeded, .results[].keys[]?.value]'; exit 0"
}
txn "a transaction whose condition holds" 0 '?true,"new"?' \
    '{"if":[{"key":"key","target":"value","is":"=","to":"value"}],"then":[{"put":"key","value":"new"},{"get":"key"}]}'
txn "and one whose doesn't" 0 '?false,"new"?' \
    '{"if":[{"key":"key","target":"value","is":"=","to":"value"}],"then":[{"put":"key","value":"no"}],"else":[{"get":"key"}]}'
for wrong in '{"compare":[],"then":[{"put":"key","value":"no"}]}' \
    '{"if":{"key":"key","target":"value","is":"=","to":"x"},"then":[{"put":"key","value":"no"}]}' \
    '{"if":[{"key":"key","target":"version","is":"<","to":-1}],"then":[{"put":"key","value":"no"}]}' \
    '{"then":[{"put":"key","value":"no","lease":"7"}]}' '{"then":[{"get":"key","limit":-1}]}' \
    '{"then":[{"put":"key","vlaue":"no"}]}' '{"then":{"put":"key","value":"no"}}' '{"then":[{"put":7}]}' '[]' 'x'; do
    txn "no transaction: $wrong" 0 "ferry cluster store txn: invalid transaction on standard input*" "$wrong"
done
says "none of these has done anything" 0 "new" ferry cluster store get key

revision=$(ferry cluster store get key --format json | jq .revision)
says "no revision" 2 "*invalid revision '5x'*" ferry cluster store compact 5x
says "no lease" 2 "*invalid lease ID '18446744073709551617'*" ferry cluster store lease revoke 18446744073709551617
check "compact" ferry cluster store compact "$revision"
says "a compacted revision" 1 "*compacted; the oldest revision is $revision" ferry cluster store get key --revision 2
says "a watch of one" 1 "*compacted; the oldest revision is $((revision + 1))" ferry cluster store watch key --revision 2
ferry cluster store watch key --revision $((revision + 1)) >"$work/events" &
watch_pid=$!
ferry cluster store put key later >/dev/null
check "a watch prints what comes" await grep -q "put.*key.*later" "$work/events"
kill "$watch_pid"

lease=$(ferry cluster store lease grant --ttl 60s --format json | jq .lease)
check "put with a lease" ferry cluster store put leased value --lease "$lease"
says "renew" 0 "lease $lease ttl 60s" ferry cluster store lease renew "$lease"
says "leases" 0 "*$lease*60*1*" ferry cluster store lease list
check "revoke" ferry cluster store lease revoke "$lease"
says "its key is gone" 1 "*" ferry cluster store get leased
says "renew of none" 1 "*lease not found*" ferry cluster store lease renew "$lease"

# ---- snapshots of a large store ----
status() { ferry cluster store status --format json | jq "$1"; }
fill() { # MB
    for i in $(seq "$1"); do
        python3 -c 'import json, sys; print(json.dumps({"then": [{"put": "large" + sys.argv[1], "value": "x" * 1000000}]}))' "$i" |
            ferry cluster store txn >/dev/null
    done
}
puts() { for i in $(seq "$1"); do ferry cluster store put small "$i" >/dev/null; done; }
has_snapshot() { [ "$(status .snapshot)" -gt "$1" ]; }
fill 20
filled=$(status .applied)
member_ends
member
await ferry cluster store put small 1
puts 20
check "a store has a snapshot" await has_snapshot "$filled"
snapshot=$(status .snapshot)
puts 60
says "it isn't written again for a few small changes" 0 "$snapshot" status .snapshot
fill 21 # the snapshot is a little larger than its values
check "but when the log has grown by its size" await has_snapshot "$snapshot"

says "check of a running member" 1 "*in use by ferryd*" ferry cluster store check "$work/data"
member_ends
says "check" 0 "member *log_last *" ferry cluster store check "$work/data"
segment=$(find "$work/data" -name 'wal-*' | head -n 1)
printf 'damage' | dd of="$segment" bs=1 seek=4130 conv=notrunc 2>/dev/null
says "check of a damaged log" 1 "*$(basename "$segment")*offset 4096*" ferry cluster store check "$work/data"
says "check changes nothing" 1 "*offset 4096*" ferry cluster store check "$work/data"
says "a member doesn't start on it" 1 "*offset 4096*" ferryd --store-only --data "$work/data" --name one \
    --listen-peer "unix:$work/peer" --listen-client "$FERRY_STORE" --bootstrap
says "no member there" 1 "ferry cluster store get: cannot connect to the store at $FERRY_STORE*" ferry cluster store get key --timeout 1s
finish
