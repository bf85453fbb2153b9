#!/bin/sh
# test: quick kvm
# `ferry cpu-model` finds the model that hosts have in common, and machines run with it.
. tests/lib/machine.sh

says "this host has a model with AES" 0 "x86-64-v?,vendor=*,phys-bits=*,+aes,*" ferry cpu-model
own=$says_output
mkdir "$work/bin"
cat >"$work/bin/ssh" <<END
#!/bin/sh
case "\$*" in
*" older ferry cpu-model") echo Welcome; echo "$own,-aes,phys-bits=36" ;;
*) echo "No route to host" >&2; exit 255 ;;
esac
END
chmod +x "$work/bin/ssh"
PATH=$work/bin:$PATH
common=$(echo "$own" | sed 's/,+aes,/,/; s/phys-bits=../phys-bits=36/')
says "another host takes away what it lacks" 0 "$common" ferry cpu-model older
says "so does its model" 0 "$common" ferry cpu-model "$own" "$common"
says "a host that doesn't answer is an error" 1 "*'gone'*No route*" ferry cpu-model older gone
says "so is another vendor" 1 "*one vendor*" ferry cpu-model "$own,vendor=CentaurHauls"

check "a machine runs with the model" run web idle --cpu "$common"
says "its model can be changed" 0 "*CPU model*next start*" ferry set web --cpu host,phys-bits=36,vendor=CentaurHauls
ferry kill web >/dev/null
says "the next start uses the new one" 1 "*for the vendor CentaurHauls*" ferry start web
says "'common' needs a cluster" 1 "*ferry cpu-model*" run other idle --cpu common
says "also as a change" 1 "*ferry cpu-model*" ferry set web --cpu common
finish
