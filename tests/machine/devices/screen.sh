#!/bin/sh
# test: check kvm
# The screen and the keyboard with an unmodified BIOS: screenshots, typing, VNC, snapshots and migrations. The guest shows
# each key on the screen, and the BIOS repeats that on the serial port. SeaBIOS is small enough for hosts whose KVM emulates
# ring 0.
. tests/lib/migration.sh
. tests/lib/boot_phases.sh
if [ ! -e /usr/share/seabios/vgabios-ramfb.bin ] || [ -n "$stand_in" ] || ! command -v python3 >/dev/null; then
    skip_all "a screen" "needs KVM, SeaBIOS and Python"
fi
FERRY_RUNTIME_DIR=$work/a
viewer() { tests/machine/devices/vnc_viewer.py "$work/vnc" "$@"; }
differs() { ferry screenshot pc "$work/now.ppm" && ! cmp -s "$1" "$work/now.ppm"; }
is_same() { ferry screenshot "$1" "$work/now.ppm" && cmp "$2" "$work/now.ppm"; }

# ---- without a screen ----
run plain idle >/dev/null
says "no screenshot without a screen" 1 "*has no screen*--screen*" ferry screenshot plain "$work/none.png"
check "and no file" [ ! -e "$work/none.png" ]
says "no keys" 1 "*has no screen*" ferry type plain a
says "no viewer" 1 "*has no screen*" ferry screen plain
check "its description doesn't mention a screen, which older versions would refuse" \
    [ "$(ferry inspect plain | jq 'has("screen")')" = false ]
says "a wrong key is found before anything is typed" 2 "*character 3: unknown key name*" ferry type plain 'ab{Entre}'
says "a text that looks like an option gets a hint" 2 "*unknown option -l*ferry type NAME -- TEXT*" ferry type plain -la

# ---- the picture ----
cp build/tests/machine/boot/bios_echo.img "$work/disk"
truncate -s 1M "$work/disk" # a BIOS reads no disk that is smaller than a cylinder
check "a machine with a screen" ferry run --name pc --detach --force --firmware bios --memory 32M --screen --disk "$work/disk,ro"
check "its boot sector starts" await shows a pc '^>'
check "a screenshot" ferry screenshot pc "$work/empty.ppm"
check "it has the blue text area" pixel_is "$work/empty.ppm" 1024 639 399 0000aa
check "and black beside it" pixel_is "$work/empty.ppm" 1024 640 399 000000
check "a PNG of 1024 x 768 pixels" \
    [ "$(ferry screenshot pc - | od -An -tx1 -N 24 | tr -d ' \n')" = 89504e470d0a1a0a0000000d494844520000040000000300 ]
says "a full disk is reported" 1 "*write '/dev/full': No space*" ferry screenshot pc /dev/full

# ---- keys ----
text='The BIOS keeps 15 keys: "none" of these (~50) is lost!'
check "ferry type" ferry type --timeout 5m pc "$text"
check "the guest has got each key" await shows a pc "^>$text"
check "the screen has changed" differs "$work/empty.ppm"
printf '{{{Shift+x}' >"$work/text"
check "a text from standard input" ferry type pc <"$work/text"
check "with a brace and two keys together" await shows a pc 'lost!{X'
check "a text that begins with a dash" ferry type pc -- -l
check "arrives, too" await shows a pc 'lost!{X-l'
ferry pause pc >/dev/null
says "a paused guest takes no keys" 1 "*isn't accepting input (0 characters*" ferry type --timeout 1 pc a
ferry screenshot pc "$work/paused.ppm"

# ---- VNC ----
ferry screen pc --socket "$work/vnc" >"$work/screen.log" 2>&1 &
screen=$!
echo $screen >>"$work/receivers"
check "ferry screen says where it is" await grep -q "on $work/vnc" "$work/screen.log"
says "a viewer learns the name and the size" 0 "pc 1024 768" viewer picture="$work/vnc.ppm"
check "it gets the same picture" cmp "$work/vnc.ppm" "$work/paused.ppm"
ferry resume pc >/dev/null
changed=$(viewer picture="$work/vnc.ppm" type=vnc scancode=0x10 change | sed -n 's/^changed //p')
check "its characters and scancodes arrive" await shows a pc '{X-lvncq'
check "it gets only the part that has changed ($changed pixels)" [ "${changed:-0}" -gt 0 -a "${changed:-0}" -le $((640 * 48)) ]
for key in 1 2 3 4; do
    viewer request type="-$key" >/dev/null
    require "keys arrive from a viewer that disconnects right after them ($key)" await shows a pc "vncq.*-$key"
done
viewer picture="$work/vnc.ppm" wait >"$work/viewer.log" &
waiting=$!
await grep -q connected "$work/viewer.log"

# ---- snapshots and migrations ----
ferry pause pc >/dev/null
ferry screenshot pc "$work/before.ppm"
check "a snapshot" ferry snapshot pc "$work/pc.snapshot"
check "the machine migrates" move pc a b
wait $waiting
check "the viewer's connection ends" [ $? = 0 ]
check "the screen is the same there" at b is_same pc "$work/before.ppm"
at b ferry resume pc >/dev/null
check "the keyboard works there" at b ferry type pc ' migrated'
check "and the guest gets the keys" await shows b pc 'migrated'
at b ferry kill pc >/dev/null
at a ferry rm pc >/dev/null 2>&1
check "the snapshot is restored" ferry restore --detach --allow-dir "$work" "$work/pc.snapshot" pc
check "a viewer can connect again" viewer picture="$work/restored.ppm"
check "the restored machine has its picture" pixel_is "$work/restored.ppm" 1024 639 399 0000aa
kill $screen
wait $screen
check "ferry screen removes its socket" [ ! -e "$work/vnc" ]
explain a pc

# ---- a guest that writes to the text memory ----
has_pixel() { ferry screenshot text "$work/now.ppm" && pixel_is "$work/now.ppm" "$@"; }
cp build/tests/machine/boot/bios_text.img "$work/text.img"
truncate -s 1M "$work/text.img"
ferry run --name text --detach --force --firmware bios --memory 32M --screen --disk "$work/text.img,ro" >/dev/null
await shows a text '^>'
check "the text mode has a cursor" await has_pixel 640 8 14 ffffff
check "below a background" has_pixel 640 8 12 00aa00
check "and a character of the BIOS's font" has_pixel 640 7 13 ffff55
check "with its own colours" has_pixel 640 7 12 aa0000
cp "$work/now.ppm" "$work/text.ppm"
check "the machine migrates" move text a b
FERRY_RUNTIME_DIR=$work/b
check "the text is the same there" is_same text "$work/text.ppm"
ferry type text x
check "the BIOS gets the screen back when it prints" await has_pixel 1024 1023 767 000000
explain b text
finish
