#!/bin/sh
# test: quick
# The short help stays short, the full help has everything, and misspelled commands and options get no misleading advice.
. tests/lib/machine.sh
unset FERRY_CLUSTER

listed() { "$@" | sed -n 's/^  \([a-z][a-z-]*\)  .*/\1/p' | xargs; }
omits() { # PATTERN COMMAND...
    pattern=$1
    shift
    "$@" >"$work/help" && ! grep -e "$pattern" "$work/help"
}
long_lines() {
    ferry help "$@" | awk 'length > 80'
    ferry help --all "$@" | awk 'length > 80'
    for member in $(listed ferry help --all "$@"); do
        [ $# -ge 3 ] || long_lines "$@" "$member"
    done
}

says "the less common commands are only named" 0 "*Other commands:?  balloon, commit, * wait*" ferry --help
check "internal commands are omitted" omits cpu-model ferry --help
says "help --all describes all of them" 0 "run * balloon * cpu-model" listed ferry help --all
says "summaries are capitalized phrases of up to 60 characters" 1 "" \
    sh -c "ferry help --all | grep '^  ' | grep -vE '^.{15}[A-Z].{0,58}[^.]\$'"
says "all help fits 80 columns" 0 "" long_lines
says "the everyday commands are described" 0 \
    "run create ps start stop restart rm ssh exec console cp logs set info why bench snapshot restore clone backup migrate image net prune doctor cluster" \
    listed ferry --help
for command in run create set; do
    check "$command --help is short" test "$(ferry $command --help | wc -l)" -le 45
    says "and points to the rest" 0 "*--memory*ferry $command --help-all*Examples:*" ferry $command --help
    says "which --help-all shows" 0 "*--hugepages*" ferry $command --help-all
done
says "vm lists only its own commands" 0 "create ls explain declare-dead" listed ferry vm --help
says "but still accepts the others" 0 "Usage: ferry vm show *" ferry help vm show
says "help never runs a command" 0 "Usage: ferry run *" ferry help run ./missing ls

check "a single host's help omits cluster options" omits --cluster ferry stop --help
says "--help-all has them" 0 "*Cluster options:*--cluster*" ferry stop --help-all
says "so does --help with FERRY_CLUSTER" 0 "*Cluster options:*" env FERRY_CLUSTER=tls://a ferry stop --help
check "unless it is 'none'" omits --cluster env FERRY_CLUSTER=none ferry stop --help
says "cluster commands always show them" 0 "*--cluster*" ferry cluster status --help
ferryd --data "$work/store" --name here --listen-peer 127.0.0.1:0 --listen-client "unix:$work/client" --bootstrap 2>"$work/log" &
ferryd=$!
check "and so does a member" await sh -c 'ferry stop --help | grep -q "Cluster options"'
kill $ferryd
wait $ferryd

says "an alias runs its command" 0 "NAME *STATE*" ferry list
says "even in a nested group" 0 "Usage: ferry cluster token ls*" ferry cluster token list --help
says "a typo" 2 "ferry: 'strat' is not a command; did you mean \`ferry start\`?" ferry strat
says "a prefix" 2 "*did you mean \`ferry stats\`?" ferry stat
says "a typo in a group" 2 "*did you mean \`ferry cluster token\`?" ferry cluster tokne
for word in report support get up mv login recover reload; do
    says "'$word' is not a typo" 2 "ferry: '$word' is not a command (see*" ferry $word
done
for option in -s -no-reboot -nographic -enable-kvm -hda -smp -drive -device -accel -machine -netdev; do
    for command in run set; do
        says "$command doesn't misread QEMU's $option" 2 "ferry $command: unknown option $option (see*" ferry $command ./missing $option x
    done
done
says "short options can still be combined" 0 "Usage: *" ferry run -dit -m2G -uroot -eA=b -dp 80:80 -a -no-reboot --help
says "the guest's command keeps its own options" 125 "*file './missing' not found*" ferry run ./missing find -name x --init
finish
