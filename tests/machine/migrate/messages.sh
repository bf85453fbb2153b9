#!/bin/sh
# test: quick kvm
# What people read about a migration.
. tests/lib/migration.sh

at a run web "pattern size=1M rate=1 check=0 fill=random" >/dev/null
await grep -q 'pattern ready' "$work/a/web/console.log"
says "another cluster is no target" 1 "*standalone machine 'web' to a cluster*'paris:'*" at a ferry migrate web paris:
says "no receiver" 1 "*nothing is listening on tcp://127.0.0.1:1*ferry receive*" at a ferry migrate web tcp://127.0.0.1:1
says "the status has the reason" 0 "web: migration to tcp://127.0.0.1:1 failed: nothing is listening*" at a ferry migrate web --status

# The progress is one line, which overwrites itself and fits.
receive b
at a on_terminal_of 80 ferry migrate web "$place" --bandwidth 512K --downtime 3s >"$work/terminal"
escape=$(printf '\033')
sed "s/$escape\[K/\n/g" "$work/terminal" >"$work/drawn"
check "the progress is shown" grep -q "^copying, round 1, [0-9]*%: .* left" "$work/drawn"
check "no line of it is wider than the terminal" sh -c "! grep '^copying' '$work/drawn' | grep -E '^.{80}'"
check "no line is only the name of a phase" not grep -xE '[a-z]+' "$work/drawn"
check "it is one line, and the result follows" [ "$(grep -vc 'allowing up to' "$work/terminal")" = 1 ]
says "the result stays on this host" 0 "web migrated to $place: *downtime*" at a ferry migrate web --status
result_at() { at "$1" ferry migrate web --status | cut -d: -f2- | sed 's,^//[^ ]*,,'; }
has_same_result() { [ "$(result_at a)" = "$(result_at b)" ]; }
check "the target has it, too" await has_same_result
check "also for programs" [ "$(phase a web)" = completed ]

# The guest ignores its power button, so the migration ends first.
receive a
at b ferry pause web >/dev/null # `ferry stop` resumes the guest, which shows that it has begun
{ await is_at b web running && at b ferry migrate web "$place" --downtime 3s; } >/dev/null 2>&1 &
says "a machine that has migrated away isn't called stopped" 1 "*'web'*was migrated to*" at b ferry stop web --timeout 100s

for words in "--status --bandwidth 1M" "--status --cancel" "--cancel --wait" "b --to c" "b --token t" "b --on-timeout force" \
    "b --offline --downtime 1s" "b --detach --wait" "b --detach --dry-run" "b --disks shared --new-disks /srv" \
    "$place --dry-run" "$place --net net0=lan" "$place --offline"; do
    # shellcheck disable=SC2086 # several words
    says "migrate refuses $words" 2 "*--*" ferry migrate web $words
done
for words in "--insecure --token t" "--insecure --tls-cert c"; do
    # shellcheck disable=SC2086
    says "receive refuses $words" 2 "*cannot be used together*" ferry receive $words </dev/null
done
says "receive refuses --stdio --keep" 2 "*--keep has no effect*" ferry receive --stdio --keep
says "receive refuses --new-disks off --allow-images" 2 "*requires --new-disks*" ferry receive --new-disks off --allow-images
finish
