#!/bin/sh
# test: check kvm alone
# The file of the shared run queue (.cpu-board) has wrong contents, or is damaged while machines use it. The machines must
# neither crash nor hang, and must log it. The test checks that each machine gets CPU time, not how much.
. tests/lib/machine.sh

file=$FERRY_RUNTIME_DIR/.cpu-board
# spin NAME: a machine that never sleeps, on the same CPU as the others.
spin() {
    free_name "$1"
    ferry run --name "$1" --detach --kernel "$GUEST" --append "test=spin seconds=0" --memory 32M --cpu-backend own --cpu-affinity 0
}
refused() {
    says "$1" 1 "$2" ferry run --name x --kernel "$GUEST" --append test=hello --memory 32M --cpu-backend own --cpu-weight 50
    rm -rf "$file"
}
cpu_ms() { ferry stats "$1" --format json | jq '[.vcpus[].cpu_ns] | add / 1000000 | floor'; }
# runs_on NAME...: each uses another 20 ms of CPU time.
has_used() { [ "$(cpu_ms "$1")" -ge "$2" ]; }
runs_on() {
    for runs_on_name in "$@"; do
        await has_used "$runs_on_name" "$(($(cpu_ms "$runs_on_name") + 20))" || return
    done
}
logged() { ferry logs "$1" --vmm | grep -q "$2"; }

# ---- files that are not a run queue ----
install -d -m 700 "$FERRY_RUNTIME_DIR"
mkfifo "$file"
refused "a pipe" "ferry run: *.cpu-board*not a regular file*Remove it*"
ln -s "$work/elsewhere" "$file"
refused "a symbolic link" "ferry run: *.cpu-board*symbolic link*Remove it*"
check "which isn't followed" [ ! -e "$work/elsewhere" ]
mkdir "$file"
refused "a directory" "ferry run: *.cpu-board*"
head -c 100000 /dev/urandom >"$file"
check "an unused file with any contents is initialised" spin a
check "and works" runs_on a
check "also for two machines" spin b
check "which share it" runs_on a b
printf '\143' | dd of="$file" bs=1 seek=8 conv=notrunc 2>/dev/null # the version
says "a file that another version uses" 1 "ferry run: *incompatible version of ferry*Stop them first*" \
    ferry run --name x --kernel "$GUEST" --append test=hello --memory 32M --cpu-backend own --cpu-weight 50

# ---- damaged in use ----
dd if=/dev/urandom of="$file" bs=65536 count="$(($(stat -c %s "$file") / 65536))" conv=notrunc 2>/dev/null
check "filled with random data: both run on" runs_on a b
says "and log it" 0 "" await sh -c '{ ferry logs a --vmm; ferry logs b --vmm; } | grep "is corrupt"'
check "a new machine runs as well" spin c
check "together with them" runs_on a b c
for name in a b c; do ferry kill $name >/dev/null; done
ferry rm --all >/dev/null

check "two others" spin a
check "on a new run queue" spin b
: >"$file"
check "truncated: both run on" runs_on a b
check "one logs it" await logged a "is unusable"
check "and so does the other" await logged b "is unusable"
says "both still exist" 0 "*running*running*" ferry ps
says "and accept changes" 0 "a: CPU settings changed: effective now" ferry set a --cpu-weight 300
check "a new machine starts" spin c
check "and runs as well" runs_on a b c
for name in a b c; do ferry kill $name >/dev/null; done
finish
