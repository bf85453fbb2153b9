#!/bin/sh
# test: check kvm
# ferry image check, with a server on loopback; the check of a new machine's login; and what is refused before a download.
# tests/linux/debian_image_check.sh has a whole Debian, with a login that succeeds.
. tests/lib/image.sh
. tests/lib/guest_program.sh
serve
disk "$web/good.qcow2" 1
echo "<html>Sorry</html>" >"$web/page.qcow2"
(cd "$web" && sha256sum good.qcow2 | sed 'p; s/good/page/p; s/page/gone/' >SUMS)
for name in good page gone unlisted; do
    entry $name "\"url\": \"$url/$name.qcow2\", \"checksums\": \"SUMS\","
done

# ---- addresses ----
says "a good image" 0 "*ferry * on Linux *URLS?good *checksum *ok" ferry image check good
check "isn't downloaded" [ "$(images)" = 0 ]
says "a failure doesn't end the check" 1 \
    "*gone *failed*page *failed*unlisted *failed*good *ok*HTTP 404*checksum mismatch*has no checksum for 'unlisted.qcow2'" \
    ferry image check gone page unlisted good
says "a wrong name is refused at once" 1 "ferry image check: no image named 'goood'*" ferry image check good goood
says "options for no machine" 2 "*only*with --boot*" ferry image check good -- --force
echo "{\"mirrors\": {\"https://\": \"$url/\"}}" >"$XDG_CONFIG_HOME/ferry/images.d/mirror.json"
names() { "$@" --format json 2>/dev/null | jq -r 'if .images then .images[].name else keys[] end' | sort; }
says "without a name, all images are tried" 0 "$(names ferry image search)" names ferry image check

# ---- machines ----
# Plays the end of a boot: cloud-init has finished, and the console asks for a name.
finish_boot() {
    can_answer() { ferry exec "$(ferry ps -q)" true; }
    await can_answer
    machine=$(ferry ps -q)
    ferry exec "$machine" -- sh -c "mkdir /run/cloud-init && touch /run/cloud-init/result.json"
    # Requests pass through the console here. The line feed ends any escape sequence that random bytes have begun.
    ferry exec "$machine" -- true "$(printf '\nguest login: ')"
}
attach_guest_programs "$FERRY_RUNTIME_DIR"
set -- --kernel "$GUEST" --append test=program --memory 32M --disk-size 20M --net none --user root

finish_boot &
ferry image check good --boot --format json -- "$@" >"$work/result" 2>/dev/null
says "each step has its result" 0 "1 ok ok ok failed ok ok" echo $? "$(jq -r '.images[0].steps |
    [.addresses, .download, .boot, .login, ."cloud-init", .command] | join(" ")' "$work/result")"
says "and a failure has its reason" 0 "*isn't connected to a user-mode or DHCP network*" jq -r '.images[0].problems.login' "$work/result"
says "the machine is removed" 0 "" ferry ps -aq
says "a boot that fails" 1 "*good *ok *ok *failed*good, boot:*stopped before it was ready for login*" \
    ferry image check good --boot -- --kernel "$GUEST" --append test=hello --memory 32M --net none

# ---- before a download ----
entry modern "\"url\": \"$url/unlisted.qcow2\", \"checksums\": \"SUMS\", \"cpu\": \"x86-64-v3\","
: >"$web/.requests"
lacks() { ! ferry run modern --cpu x86-64-v2 >"$work/refusal" 2>&1 && grep "modern.* requires x86-64-v3, but .* doesn't" "$work/refusal"; }
check "a system that needs a newer processor is refused" lacks
check "without a request" [ ! -s "$web/.requests" ]
says "a pull mentions the processor" 1 "*modern requires x86-64-v3 support*" ferry image pull modern
printf '#cloud-config\nuser: deploy\n' >"$work/user-data"
says "two names for the user" 2 "*user 'deploy'*conflicts with --user 'anna'*" \
    ferry run gone --user anna --user-data "$work/user-data"
finish
