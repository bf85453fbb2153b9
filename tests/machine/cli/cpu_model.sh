#!/bin/sh
# test: quick kvm processor
# `ferry cpu-model` finds the model that hosts have in common, and machines run with it.
. tests/lib/machine.sh

# KVM emulates TSC_ADJUST on each processor.
says "this host has a model, with features beyond its level" 0 "x86-64-v?,vendor=*,phys-bits=*,+tsc_adjust,*" ferry cpu-model
own=$says_output
mkdir "$work/bin"
cat >"$work/bin/ssh" <<END
#!/bin/sh
case "\$*" in
*" older ferry cpu-model") echo Welcome; echo "$own,-tsc_adjust,phys-bits=36" ;;
*) echo "No route to host" >&2; exit 255 ;;
esac
END
chmod +x "$work/bin/ssh"
PATH=$work/bin:$PATH
common=$(echo "$own" | sed 's/,+tsc_adjust,/,/; s/phys-bits=../phys-bits=36/')
says "another host takes away what it lacks" 0 "$common" ferry cpu-model older
says "so does its model" 0 "$common" ferry cpu-model "$own" "$common"
says "a host that doesn't answer is an error" 1 "*'gone'*No route*" ferry cpu-model older gone
says "so is another vendor" 1 "*between CPU vendors*" ferry cpu-model "$own,vendor=CentaurHauls"
says "so are two frequencies of the TSC that can't be scaled" 1 "*different TSC frequencies*--offline*" \
    ferry cpu-model "$own,tsc-khz=2400000" "$own,tsc-khz=3000000"
says "a basic feature that one host lacks is removed" 0 "*,-vme,*" ferry cpu-model "$own,-vme"

check "a machine runs with the model" run web idle --cpu "$common"
says "its model can be changed" 0 "*CPU model*next start*" ferry set web --cpu host,phys-bits=36,vendor=CentaurHauls
ferry kill web >/dev/null
says "the next start uses the new one" 1 "*vendor (CentaurHauls)*match*" ferry start web
# Only processors of AMD from before 2017 have TBM, and none of those has AVX-512.
says "a feature that the host lacks is named" 1 "*KVM*doesn't support CPU feature '*'*" \
    run other idle --cpu "$own,+tbm,+avx512f"
says "'common' needs a cluster" 1 "*ferry cpu-model*" run other idle --cpu common
says "also as a change" 1 "*ferry cpu-model*" ferry set web --cpu common

check "doctor records this host" sh -c 'ferry doctor --record-kvm >"$0"' "$work/recorded"
check "in the stand-in's format" awk -f tests/lib/kvm/recording.awk "$work/recorded"
if [ -n "$stand_in" ]; then
    # The stand-in has fewer memory slots and vCPUs, and ferry fills in the name and the caches of this computer's processor.
    answers() { grep -vE '^(#|cap (9|10|66|208) |cpuid 0x8000000[2-6] )' "$1"; }
    answers "tests/lib/kvm/hosts/${STAND_IN:-generic}.txt" >"$work/expected"
    answers "$work/recorded" >"$work/answers"
    check "the stand-in answers as its recording says" diff "$work/expected" "$work/answers"
fi
finish
