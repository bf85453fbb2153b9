#!/bin/sh
# test[amd]: check lab limit=600 -- amd npt
# test[intel]: soak lab limit=1200 -- intel ept
# A host with fewer nested virtualization features, or none, rejects a machine that uses them, starting with the plan.
# Reloading KVM with other parameters turns the lab into that host.
[ -n "$LAB_HOST" ] || exec scripts/lab --vendor "$1" -- "$0" "$@"
. tests/lib/intel.sh
module=kvm_$1
reload() { await rmmod "$module" && modprobe "$module" "$1"; }
nesting() { ferry doctor | grep -A 3 nesting; }

# Records the request for a plan, because KVM can't be reloaded while the source is running.
use_fake_ssh
mv "$work/fake-ssh/ssh" "$work/ssh"
cat >"$work/fake-ssh/ssh" <<END
#!/bin/bash
printf '%q ' "$work/ssh" "\$@" >"$work/command"
exec "$work/ssh" "\$@" < <(tee "$work/request" 2>/dev/null)
END
chmod +x "$work/fake-ssh/ssh"
plan() { bash "$work/command" <"$work/request" || :; }

says "ferry doctor finds nesting" 0 "*KVM allows*" nesting
require "a machine starts with --nested" at a run web idle --nested --cpus 2
check "it can be reset" at a ferry reset web
check "nesting is disabled for its next start" at a ferry set web --remove nested
check "an identical host accepts the plan" at a ferry migrate web b --dry-run
check "the machine is saved" at a ferry snapshot web "$work/snapshot"
end_machine a web
check "and restored" at c ferry restore --detach "$work/snapshot"
end_machine c web

missing="'npt'"
[ "$1" = amd ] || missing=VMX_
require "the host loses nested paging" reload "$2=0"
says "the plan names what is missing" 0 "*$missing*" plan
says "and so does a restore" 1 "*$missing*" at d ferry restore --detach "$work/snapshot"

require "the host loses nesting" reload nested=0
says "ferry doctor explains how to enable it" 0 "*$module*nested=1*" nesting
says "the plan rejects the machine" 0 "*nested virtualization*ferry doctor*" plan
says "a new machine is rejected too" 1 "*nested virtualization*ferry doctor*" at a run new idle --nested
check "a machine without nesting still starts" at a ferry start web
finish
