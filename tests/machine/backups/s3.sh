#!/bin/sh
# test: soak kvm
# Backups to S3. The server is conda-forge's rclone, which is also tried as the client.
if [ $# = 0 ]; then
    . tests/lib/test.sh
    command -v micromamba >/dev/null || skip_all "backups to S3" "needs micromamba"
    require "conda-forge's rclone is installed" micromamba create -q -y -p "$work/conda" -c conda-forge 'rclone>=1.65'
    [ "$(id -u)" = 0 ] || as_root="--user --map-root-user"
    subtests tests/lib/unshared "${as_root:-} --net --mount" "$0" "$work/conda/bin"
    finish
fi
. tests/lib/backup.sh
random_disk "$work/disk"
require "a machine runs" run web idle --disk "$work/disk"
unset LD_PRELOAD
mkdir "$work/buckets"
"$1/rclone" serve s3 --addr 127.0.0.1:0 --auth-key anna,s3cret "$work/buckets" 2>"$work/log" &
at_exit "kill $!"
require "the server listens" await grep http:// "$work/log"
export RESTIC_REPOSITORY
RESTIC_REPOSITORY=s3:$(grep -o 'http://[0-9.:]*' "$work/log")/bucket/ferry

back_up() { AWS_ACCESS_KEY_ID=anna AWS_SECRET_ACCESS_KEY=$1 ferry backup web --to "$RESTIC_REPOSITORY"; }
says "a wrong key is reported" 1 "*SignatureDoesNotMatch*" back_up wrong
says "the first backup creates the bucket" 0 "*Created*completed*" back_up s3cret
PATH=$1:$PATH
check "the newer rclone works, with the kept key" json_is .incremental ferry backup web --to "$RESTIC_REPOSITORY" --keep 1
check "the backup is intact" ferry backup verify web
export AWS_ACCESS_KEY_ID=anna AWS_SECRET_ACCESS_KEY=s3cret
check "restic finds it at the same location" restic_has "$work/disk"
finish
