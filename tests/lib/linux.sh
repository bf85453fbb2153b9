# shellcheck shell=dash
# For tests that boot stock Linux. docs/reference/lab.md describes the guest's modes, and the lines that it prints.
. tests/lib/machine.sh
machines=

show_machines() {
    local machine
    for machine in $machines; do
        { log "$machine" | tail -n 30; ferry logs --vmm "$machine" 2>&1 | tail -n 10; } | sed "s/^/# $machine: /"
    done
}
at_exit 'passing || show_machines'

# linux NAME APPEND OPTION...: starts the guest detached; true when it runs.
linux() {
    machines="$machines $1"
    local name="$1" append="$2"
    shift 2
    free_name "$name"
    ferry run --name "$name" --detach --kernel build/linux/vmlinuz --initrd build/linux/initramfs.cpio.gz \
        --memory 256M --append "quiet panic=-1 nokaslr mitigations=off cryptomgr.notests $append" "$@"
}

# log NAME: what the guest's console showed, with line ends as Unix has them.
log() {
    ferry logs "$1" 2>&1 | tr -d '\r'
}

# has NAME PATTERN: a line of the console matches the extended regular expression.
has() {
    log "$1" | grep -qE -- "$2" && return 0
    echo "no line matches: $2"
    return 1
}

has_lines() { [ "$(log "$1" | grep -cE -- "$2")" -ge "$3" ]; }
has_lines_or_stopped() { has_lines "$@" || ! ferry ps | grep -q "^$1 "; }

# wait_line NAME PATTERN [TIMES]: waits until that many lines match, or the machine has stopped.
wait_line() { await has_lines_or_stopped "$1" "$2" "${3:-1}" && has_lines "$1" "$2" "${3:-1}"; }

# wait_stopped NAME: waits for the end; true when its exit status is 0.
wait_stopped() { ferry wait "$1"; }
