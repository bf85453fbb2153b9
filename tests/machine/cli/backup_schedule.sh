#!/bin/sh
# test: check kvm network
# Scheduled backups on one host. A script stands in for systemctl, and the test calls what the service would.
. tests/lib/machine.sh
echo "a very secret password" >"$work/password"
nas=$work/nas
tests/lib/restic_repository.py "$nas" "$(cat "$work/password")"
mkdir "$work/bin" "$work/systemd"
require "the test has its own units" mount --bind "$work/systemd" /etc/systemd
printf '#!/bin/sh\necho "$*" >>%s/calls\ntest ! -e %s/no-systemd\n' "$work" "$work" >"$work/bin/systemctl"
chmod +x "$work/bin/systemctl"
PATH=$work/bin:$PATH
schedule() { ferry backup schedule "$@" --to "$nas" --at "$(date -d +12hours +%R)" --password-file "$work/password"; }
has_no_units() { [ -z "$(find "$work/systemd" -type f)" ]; }
tick() { eval "env -i PATH=\"\$PATH\" $(sed -n 's/^\(Environment\|ExecStart\)=//p' "$work"/systemd/system/*.service | tr '\n' ' ')"; }
backups() { ferry backup ls --format json | jq -r '[.[].machine] | sort | join(" ")'; }
pass_days() {
    for file in "$FERRY_RUNTIME_DIR"/.machines/.backup-schedules/*-*.json; do
        jq '.[] |= with_entries(if .key | endswith("_ms") then .value -= 172800000 end)' "$file" >"$work/older"
        mv "$work/older" "$file"
    done
}

require "a machine runs" run web idle --disk "$work/web.img,size=1M"
says "a schedule needs machines" 2 "*name or --all*" schedule
says "that exist" 1 "*machine 'none' not found*" schedule none
touch "$work/no-systemd"
says "without systemd, it is refused" 1 "*--no-timer*" schedule --all
check "and leaves nothing" eval 'has_no_units && test "$(ferry backup schedule ls --format json | jq length)" = 0'
rm "$work/no-systemd"
export SSL_CERT_FILE="$work/ca.pem"
says "a schedule is added" 0 "all local machines*" schedule --all --keep 1
check "its service trusts the same CA" grep -q "SSL_CERT_FILE=$work/ca.pem" "$work"/systemd/system/*.service
check "its timer is enabled" grep -q 'enable --now ferry-backup.*timer' "$work/calls"
require "a later machine is stopped" eval 'run db idle --disk "$work/db.img,size=1M" && ferry kill db'
check "and gets a schedule of its own" schedule add db
says "the service backs up both" 0 "*web: backup*db: backup*" tick
says "once in an interval" 0 "" tick
pass_days
says "ferry ps shows their age" 0 "*BACKUP*db*2d00h ago*web*2d00h ago*" ferry ps --all
mv "$nas" "$nas.away"
says "the service fails without the repository" 1 "*cannot back up 'web': *$nas*" tick
check "and makes no new one" test ! -e "$nas"
says "the list has the failure" 0 "*(all)*web: *$nas*" ferry backup schedule list
mv "$nas.away" "$nas"
pass_days
check "a later attempt succeeds" tick
check "each machine keeps what its schedule says" test "$(backups)" = "db db web"
pass_days
python3 -c 'import sys, time; sys.path.insert(0, "tests/lib"); import restic_repository as restic
print(restic.save_json(sys.argv[1], "locks", {"time": time.strftime("%FT%TZ", time.gmtime()), "hostname": "elsewhere", "pid": 1}))' "$nas" >"$work/lock"
says "the service fails if old backups can't be removed" 1 "*web: backup*remove old backups*locked*" tick
says "also the next time" 1 "*remove old backups*locked*" tick
says "and the list shows that" 0 "*(all)*remove old*" ferry backup schedule ls --wide
rm "$(cat "$work/lock")"
pass_days
check "until a later attempt succeeds" eval 'tick && test "$(backups)" = "db db db db web"'
says "a schedule ends with its machine" 0 "*schedule removed*" ferry rm db
check "so the service doesn't miss it" tick
check "the timer goes with the last schedule" eval 'ferry backup schedule rm --all --to "$nas" && has_no_units'
finish
