#!/bin/sh
# test: check
# ferry image pull: checksums with signatures, good and bad, by keys of this test.
. tests/lib/image.sh
GNUPGHOME=$(mktemp -d "$work/gpg.XXXXXX")
export GNUPGHOME
serve
disk "$web/one.qcow2" 1
for who in maker stranger; do
    gpg --batch --quiet --passphrase '' --quick-generate-key "$who@test" ed25519 sign never 2>/dev/null
done
gpg --export maker@test >"$work/maker.gpg"
gpg --armor --export maker@test >"$work/maker.asc"
(cd "$web" && sha256sum one.qcow2 >SUMS)
sign() { gpg --batch --yes --quiet --local-user "$1@test" --output "$web/$2" "$3" "$web/SUMS"; }
sign maker SUMS.sig --detach-sign
sign maker SUMS.asc --clear-sign
sign stranger SUMS.other --detach-sign
# Changed after it was signed; and a line in front of the signed part.
sed 's/one/two/' "$web/SUMS.asc" >"$web/changed"
{ printf '%064d  one.qcow2\n' 1; cat "$web/SUMS.asc"; } >"$web/added"

# describe CHECKSUMS SIGNATURE KEY: an image with these. `pulls` also pulls it.
describe() {
    entry signed "\"url\": \"$url/one.qcow2\", \"checksums\": \"$1\", \"signature\": \"$2\", \"keys\": [\"$3\"],
        \"key_help\": \"install the package maker-keys\","
}
pulls() { describe "$@" && ferry image pull -q signed && ferry prune images --yes >/dev/null 2>&1; }
check "a detached signature" pulls SUMS SUMS.sig "$work/maker.gpg"
check "a key with ASCII armour" pulls SUMS SUMS.sig "$work/maker.asc"
check "checksums that are signed in themselves" pulls SUMS.asc inline "$work/maker.asc"
check "the same instead of a detached signature" pulls SUMS.asc SUMS.sig "$work/maker.asc"
says "a stranger's signature" 1 "*signing key * isn't in keyring*install the package maker-keys" \
    pulls SUMS SUMS.other "$work/maker.gpg"
says "a missing key" 1 "*checksums*'signed': signing key '/no/key' not found*install the package maker-keys" \
    pulls SUMS SUMS.sig /no/key
says "changed checksums" 1 "*signature*checksums*'signed'*tampered*" pulls changed inline "$work/maker.gpg"
check "text in front of the signed part doesn't count" pulls added inline "$work/maker.gpg"
says "no signature where one must be" 1 "*no valid signature*" pulls SUMS inline "$work/maker.gpg"
says "a signature that isn't there" 1 "*SUMS.none*HTTP 404*" pulls SUMS SUMS.none "$work/maker.gpg"
says "a key that isn't one" 1 "*isn't in keyring '/etc/passwd'*" pulls SUMS SUMS.sig /etc/passwd
says "a key that ferry hasn't" 1 "*unknown signing key 'nobody'*" pulls SUMS SUMS.sig nobody
says "ferry's own keys can be read" 1 "*signing key * isn't in keyring 'fedora-45'*" \
    pulls SUMS SUMS.sig fedora-45

# Arch signs its image, and not the checksum.
for who in maker stranger; do
    gpg --batch --quiet --local-user $who@test --output "$web/one.$who" --detach-sign "$web/one.qcow2"
done
with_signature() { # SIGNATURE COMMAND
    entry whole "\"url\": \"$url/one.qcow2\", \"checksums\": \"SUMS\", \"image_signature\": \"$1\", \"keys\": [\"$work/maker.asc\"],"
    ferry image "$2" whole && ferry prune images --yes >/dev/null 2>&1
}
check "a signed image" with_signature one.maker pull
says "an image that isn't the signed one" 1 "*signature*contents*'whole'*tampered*" with_signature SUMS.sig pull
says "a stranger's image" 1 "*signing key * isn't in keyring*" with_signature one.stranger pull
says "ferry image check accepts the maker's key" 0 "*whole *signed image *ok" with_signature one.maker check
says "but no other" 1 "*isn't in keyring*" with_signature one.stranger check
says "and no file that isn't a signature" 1 "*no valid signature*" with_signature SUMS check
describe changed inline "$work/maker.gpg"
says "it verifies signed checksums" 1 "*signature*checksums*'signed'*tampered*" ferry image check signed
check "none of these left an image" [ "$(images)" = 0 ]

# The converter works on the download in a folder of its own, and was killed there.
touch "$web/.hold"
echo 1000000 >"$web/.cut"
describe SUMS SUMS.sig "$work/maker.gpg"
ferry image pull -q signed >/dev/null 2>&1 &
pull=$!
signed=$FERRY_IMAGE_DIR/work/pull-signed
await sh -c "[ \$(stat -c %s '$signed/source') = 1000000 ]"
kill -9 $pull
wait $pull 2>/dev/null
(cd "$signed" && flock lock sh -c 'mkdir box && mv source box') # the lock keeps the pull's janitor out
rm "$web/.hold" "$web/.cut"
: >"$web/.requests"
check "a pull after one that was killed while it converted" ferry image pull -q signed
check "has kept the download" grep -qx "/one.qcow2 1000000" "$web/.requests"
finish
