# shellcheck shell=dash
# For tests in the lab's Intel host. Its clock counts instructions: waiting is free there, and starting programs is not.
. tests/lib/migration.sh
await_seconds=30

console() { tr -d '\r' <"$work/$1/$2/console.log"; } # HOST NAME
shows() { grep -qE -- "$3" "$work/$1/$2/console.log"; } # HOST NAME PATTERN

# intel_linux HOST NAME SCRIPT [OPTION]...: starts a guest with the host's kernel, which runs the script. Its arguments
# only leave out slow steps of the boot that don't concern the processor.
intel_linux() {
    local host="$1" name="$2" script
    script=$(echo "$3" | base64 | tr -d '\n')
    shift 3
    at "$host" free_name "$name"
    at "$host" ferry run build/linux/vmlinux --name "$name" --detach --memory 128M --initrd build/linux/initramfs.cpio.gz \
        --append "console=ttyS0 quiet cryptomgr.notests ferry.mode=cmd64=$script \
initcall_blacklist=ftrace_check_for_weak_functions,tracer_init_tracefs,trace_eval_init" "$@"
}

has_flags() { # HOST NAME FLAG...: of the line from /proc/cpuinfo that the guest has printed
    local flags flag
    flags="$(console "$1" "$2" | grep ^flags) "
    shift 2
    for flag; do
        case $flags in *" $flag "*) ;; *) echo "no $flag in $flags" && return 1 ;; esac
    done
}

kernel_is_quiet() { not sh -c 'dmesg | grep -A 20 -E "WARNING: |BUG: |Oops"'; }
