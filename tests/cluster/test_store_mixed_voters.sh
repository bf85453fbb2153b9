#!/bin/sh
# test: check namespaces
# A leader that is removed hands over to a member of the previous release. That one finishes the
# removal, and the store continues.
. tests/lib/members.sh
old=$("$root/scripts/previous-release" 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"

network_start 3
check "a member leads" cluster_found 1
new_ferryd=$ferryd ferryd=$old/ferryd
cluster_join 2
ferryd=$new_ferryd
cluster_join 3
check "one of three voters has the previous release" await voters_are 3
is_alone() {
    store members remove m1 m3 2>/dev/null
    [ "$(store members --format json 2>/dev/null | jq length)" = 1 ]
}
check "the leader and the third one are removed" await is_alone
timeout=20s
check "the store goes on" quiet store put after removal
passing || sed 's/^/# /' "$work"/log?
finish
