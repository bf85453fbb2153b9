# shellcheck shell=dash
# What the migration tests share. Source it. `at HOST COMMAND...` runs a command on one of the "hosts", which are
# runtime directories of this one: a and b.
. tests/lib/machine.sh

at() {
    local FERRY_RUNTIME_DIR="$work/$1"
    shift
    "$@"
}

# Whether that process is one of this test's: where processes come and go quickly, a number that was noted a while ago may
# belong to another process by now.
is_ours() { tr '\0' '\n' 2>/dev/null <"/proc/$1/environ" | grep -q "^FERRY_RUNTIME_DIR=$work/"; }

# Prints the IDs of ferry's processes on HOST.
ferry_processes() {
    local pid
    for pid in $(grep -lszxF "FERRY_RUNTIME_DIR=$work/$1" /proc/[0-9]*/environ | cut -d/ -f3); do
        ! grep -qs '^ferry' "/proc/$pid/comm" || grep -qsx ferry-guest "/proc/$pid/comm" || echo "$pid"
    done
}

kill_receivers() {
    local pid
    for pid in $(cat "$work/receivers"); do
        ! is_ours "$pid" || kill -KILL "$pid"
    done
}
at_exit kill_receivers

# ---- certificates ----

key="ec -pkeyopt ec_paramgen_curve:P-256"
make_ca() {
    # shellcheck disable=SC2086 # several words
    openssl req -x509 -newkey $key -nodes -days 2 -subj "/CN=$1" -keyout "$work/$1.key" -out "$work/$1.pem" 2>/dev/null
}
make_certificate() { # NAME CA
    # shellcheck disable=SC2086
    openssl req -newkey $key -nodes -subj "/CN=$1" -keyout "$work/$1.key" -out "$work/$1.csr" 2>/dev/null
    printf 'subjectAltName=DNS:%s.example\n' "$1" >"$work/$1.ext"
    openssl x509 -req -in "$work/$1.csr" -CA "$work/$2.pem" -CAkey "$work/$2.key" -CAcreateserial -days 2 \
        -extfile "$work/$1.ext" -out "$work/$1.pem" 2>/dev/null
}
# The options of a side: certificate and CA.
tls() { echo "--tls-cert $work/$1.pem --tls-key $work/$1.key --tls-ca $work/${2:-ca}.pem"; }

# ---- migrations ----

receive_scheme=tcp receive_address=127.0.0.1
# receive HOST [OPTION]...: $place is where it listens, $receiver its process, $heard what it says. The "hosts" share the
# test's files, and name taps alike.
receive() {
    receive_host=$1
    shift
    case "$receive_scheme $*" in tls* | *--token*) ;; *) set -- --insecure "$@" ;; esac
    heard=$(mktemp "$work/heard.XXXXXX")
    FERRY_RUNTIME_DIR=$work/$receive_host ferry receive --listen "$receive_scheme://$receive_address:0" \
        --allow-dir "$work" --allow-net 'tap=*' "$@" >"$heard" 2>&1 </dev/null &
    receiver=$!
    echo $receiver >>"$work/receivers" # a file, as this may run in a subshell
    await grep -q '^listening at ' "$heard"
    place=$(sed -n 's/^listening at //p' "$heard")
}

# The parts of a pattern guest's range, "gpa pages" a line, from its output where it was started.
find_parts() {
    await grep -q 'pattern ready' "$work/$1/$2/console.log" || return
    sed -n 's/.*pattern cpu=[0-9]* gpa=\(0x[0-9a-f]*\) pages=\([0-9]*\).*/\1 \2/p' "$work/$1/$2/console.log" |
        tr -d '\r' >"$work/parts.$2"
}

# read_pages HOST NAME: "part page first-16-bytes" for each page of the parts.
read_pages() {
    part=0
    while read -r gpa pages; do
        awk -v base="$((gpa))" -v pages="$pages" 'BEGIN { for (i = 0; i < pages; i++)
            printf "{\"id\":%d,\"method\":\"memory.read\",\"params\":{\"gpa\":%d,\"length\":16}}\n", i, base + i * 4096 }' |
            socat -t 60 - "UNIX-CONNECT:$work/$1/$2/control.sock" |
            jq -r --arg part "$part" --arg base "$((gpa))" \
                'select(.result.data) | [$part, $base, .id, .result.data] | join(" ")'
        part=$((part + 1))
    done <"$work/parts.$2"
}

# What is wrong in the list FILE of machine NAME: a part may have one edge, of height one; each page names its own address.
pattern_errors() {
    awk -v wanted="$(awk '{ n += $2 } END { print n + 0 }' "$work/parts.$2")" '
        function nibble(c) { return index("0123456789abcdef", c) - 1 }
        function byte(s, at) { return 16 * nibble(substr(s, at, 1)) + nibble(substr(s, at + 1, 1)) }
        {
            count = byte($4, 1)
            if ($3 == 0) edges = 0
            else if (count != last) {
                if ((last - count + 256) % 256 != 1 || ++edges > 1)
                    print "part " $1 ", page " $3 ": " count " after " last ", edge number " edges
            }
            last = count
            address = $2 + $3 * 4096
            for (i = 0; i < 8; i++) {
                if (byte($4, 17 + 2 * i) != address % 256) print "part " $1 ", page " $3 ": another page is here"
                address = int(address / 256)
            }
        }
        END { if (NR != wanted) print NR " pages were read, not " wanted }' "$1"
}

# The paused guest's memory holds the pattern, and stands still.
pattern_holds() {
    read_pages "$1" "$2" >"$work/pages.$2"
    pattern_errors "$work/pages.$2" "$2" >"$work/errors.$2"
    read_pages "$1" "$2" >"$work/again.$2"
    cmp -s "$work/pages.$2" "$work/again.$2" || echo "the memory of a paused machine changes" >>"$work/errors.$2"
    head -5 "$work/errors.$2"
    [ ! -s "$work/errors.$2" ] || { invariant_is_broken && return 1; }
}

# A running guest's memory changes.
differs() {
    read_pages "$1" "$2" >"$work/now.$2"
    ! cmp -s "$work/before.$2" "$work/now.$2"
}
moves_on() {
    read_pages "$1" "$2" >"$work/before.$2"
    await differs "$1" "$2"
}

has_no_files() { [ -z "$(ls -A "$1" 2>/dev/null)" ]; }
# Nothing of machine NAME stays on HOST. A receiver tells its source of a refusal first, and tidies up afterwards. An empty
# directory may stay, which the next command removes.
nothing_left() {
    await has_no_files "$work/$1/$2" && return
    ls -a "$work/$1/$2"
    return 1
}
stopped() { grep -q '^State:.*T' "/proc/$1/status"; }
phase() { at "$1" ferry migrate "$2" --status --format json | jq -r .phase; }
phase_is() { [ "$(phase "$1" "$2")" = "$3" ]; }
is_at() { at "$1" is_state "$2" "$3"; }

# sent HOST NAME: MiB that its last migration from there sent in the first round.
sent() { echo $(($(sed -n 's/.*migration: round 1: \([0-9]*\) bytes.*/\1/p' "$work/$1/$2/log" | tail -1) >> 20)); }

other() { [ "$1" = a ] && echo b || echo a; }

# round_trips VCPUS MOVES [SIZE]: back and forth: no page is lost, none comes twice. A full-speed writer, so that at each
# switch all of its range is dirty. Over as many connections as $stream_counts says, in turns; by TLS with
# receive_scheme=tls and the options of hosts a and b in $options_a and $options_b. The memory is looked at after each
# $check_every-th migration: a page that was lost stays one behind the others, and shows later too.
stream_counts="4 1" options_a='' options_b='' check_every=1
options_of() { [ "$1" = a ] && echo "$options_a" || echo "$options_b"; }
streams_of() { # migration NUMBER
    # shellcheck disable=SC2086 # a list
    set -- "$1" $stream_counts
    shift $((1 + $1 % ($# - 1)))
    echo "$1"
}
round_trips() {
    cpus=$1 moves=$2 name=pattern$1
    at a run "$name" "pattern size=${3:-256K} check=1" --cpus "$cpus" >/dev/null || return
    find_parts a "$name" || return
    here=a
    for number in $(seq "$moves"); do
        there=$(other $here)
        # shellcheck disable=SC2046 # several words
        receive "$there" $(options_of "$there")
        # shellcheck disable=SC2046
        if ! at $here ferry migrate "$name" "$place" --streams "$(streams_of "$number")" --downtime 3s \
            $(options_of $here) >"$work/output" 2>&1; then
            cat "$work/output" "$heard"
            for host in a b; do sed "s/^/$host: /" "$work/$host/$name/log" | tail -8; done
            return 1
        fi
        grep ' migrated to ' "$work/output" >>"$work/moves"
        if [ $((number % check_every)) -ne 0 ] && [ "$number" -lt "$moves" ]; then
            here=$there
            continue
        fi
        at "$there" ferry pause "$name" >/dev/null || return
        pattern_holds "$there" "$name" || { echo "after migration $number"; return 1; }
        at "$there" ferry resume "$name" >/dev/null
        moves_on "$there" "$name" || { echo "it doesn't run after migration $number"; return 1; }
        at $here ferry ps -a --format json | jq -e --arg name "$name" '.[] | select(.name == $name) | .state != "running"' \
            >/dev/null || { echo "it still runs where it came from"; return 1; }
        here=$there
    done
    at $here ferry kill "$name" >/dev/null
}

# ---- disks and snapshots ----

# From now on `ferry migrate NAME HOST` reaches the "hosts" without an SSH server. Each has its own images.
use_fake_ssh() {
    mkdir -p "$work/fake-ssh"
    cat >"$work/fake-ssh/ssh" <<END
#!/bin/sh
while [ "\$1" != -- ]; do shift; done
SSH_CONNECTION='127.0.0.1 1 127.0.0.1 22' FERRY_RUNTIME_DIR=$work/\$2 FERRY_IMAGE_DIR=$work/\$2/.images exec sh -c "\$3"
END
    chmod +x "$work/fake-ssh/ssh"
    PATH=$work/fake-ssh:$PATH
}
first_disk() { at "$1" ferry inspect "$2" | jq -r '.disks[0].path'; } # HOST NAME
end_machine() { at "$1" ferry kill "$2" >/dev/null && await is_at "$1" "$2" ended; } # HOST NAME
scribble() { dd if=/dev/urandom of="$1" bs=4K seek="$2" count="$3" conv=notrunc status=none; } # FILE FIRST COUNT
snapshot_names() { at "$1" ferry snapshot ls "$2" --format json | jq -r '[.[].name] | join(" ")'; } # HOST NAME
