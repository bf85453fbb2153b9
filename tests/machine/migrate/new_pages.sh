#!/bin/sh
# test: check kvm
# test[lab]: check lab -- lab
# A machine of the previous release whose guest keeps using new pages migrates to this version, onward, and back. Its snapshots
# and clones, which know the used pages in the same way, lose none either.
. tests/lib/migration.sh
old=/previous
[ -n "${LAB_HOST:-}" ] || old=$(scripts/previous-release 2>"$work/output") ||
    skip_all "no previous release: $(tail -n 1 "$work/output")"
if [ "${1:-}" = lab ]; then
    subtests env -u LD_PRELOAD scripts/lab --file "$old:/previous" -- "$0"
    finish
fi

previous() { (PATH=$old:$PATH && "$@"); }
checks() { grep -c 'touch checked' "$work/$1/$2/console.log"; }
has_checked() { [ "$(checks "$1" "$2")" -ge "$3" ] || grep -q 'touch error' "$work/$1/$2/console.log"; }
# is_intact HOST NAME: the guest has compared all its pages once more.
is_intact() {
    await has_checked "$1" "$2" $(($(checks "$1" "$2") + 2)) && ! grep 'touch error' "$work/$1/$2/console.log"
}
migrates() { at "$1" ferry migrate "$2" "$place" --downtime 5s --streams "$3"; } # HOST NAME STREAMS

require "the previous release starts a machine" previous at a run web "touch size=160M spread=50" --memory 192M
require "whose guest uses new pages" is_intact a web
receive b
require "it migrates to this version" previous migrates a web 1
invariant "with all its pages" is_intact b web
receive c
require "and onward" migrates b web 4
invariant "with all its pages" is_intact c web

require "a clone" at c ferry clone web --name copy
invariant "has the pages" is_intact c copy
receive d
require "the clone migrates" migrates c copy 1
invariant "with its own pages and its template's" is_intact d copy
at d ferry kill copy >/dev/null

require "a snapshot" at c ferry snapshot web --file "$work/web.snap"
at c ferry kill web >/dev/null
require "is restored" at e ferry restore --detach --file "$work/web.snap"
check "and loaded" await grep -q "finished loading" "$work/e/web/log"
invariant "with all pages" is_intact e web
PATH=$old:$PATH receive f
require "it migrates to the previous release" migrates e web 1
invariant "with all its pages" is_intact f web
finish
