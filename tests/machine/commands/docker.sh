#!/bin/sh
# test: check kvm
# Lines of `docker run` and `docker exec` as docker's reference and the pages of its images have them. Each does the same with
# ferry, or prints the line that does. Only the images' names differ, and programs that the container lacks.
. tests/lib/machine.sh
. tests/lib/guest_program.sh
start_guest_programs
cd "$guest_home" || exit
printf '# a comment\nVAR1=value1\nVAR2=a b\nOWN\n' >env.list
export OWN=own

# The options that make the test guest a machine come first, so that the line's own options win.
ferry() {
    [ "$1" = run ] || { command ferry "$@"; return; }
    shift
    command ferry run ${command_image#tiny} "$@"
}
same() { # STATUS OUTPUT LINE
    says "$3" "$1" "$2" eval "$(echo "$3" | sed 's/docker /ferry /g')"
}
# The printed line has OURS, and runs.
translated() { # OURS OUTPUT LINE
    same 2 "*the line is:?  ferry *$1*" "$3"
    says "... as ferry spells it" 0 "$2" eval "command $(echo "$says_output" | tail -n 1)"
}

same 0 "test" 'docker run --rm tiny echo "test"'
same 3 "" "docker run --rm tiny /bin/sh -c 'exit 3'"
same 126 "*" 'docker run --rm tiny /etc'
same 127 "*" 'docker run --rm tiny foo'
same 0 hello 'echo hello | docker run --rm -i tiny cat'
same 125 "*the input is not a terminal*leave out -t*" 'echo "tty; exit" | docker run -t -i --rm tiny bash'
says "-it without a command is a shell" 0 "*/dev/pts/*" sh -c \
    "echo 'tty; exit' | socat -t 100 - 'EXEC:ferry run -it --rm $command_image,pty,setsid,ctty'"
same 0 /my/workdir 'docker run --rm -w /my/workdir tiny pwd'
same 0 "*deep=purple*OWN=own*" 'docker run -e "deep=purple" -e OWN --rm tiny env'
same 0 "*VAR1=value1?VAR2=a b?OWN=own*" 'docker run --rm --env-file env.list tiny env'
same 0 own 'docker run --rm -e VAR1=own --env-file env.list tiny printenv VAR1'
same 0 "0 0" "docker run --rm -u 0:0 tiny sh -c 'echo \$(id -u) \$(id -g)'"
same 0 "*" 'docker run --rm -it -m 300m tiny /bin/bash -c true'
same 0 "test?daemon off;" "docker run --name=test -d tiny printf '%s\\\\n' 'daemon off;' && docker logs -f test"
same 0 mycontainer 'docker run --name mycontainer -d -i -t tiny /bin/sh'
same 0 "" 'docker exec -d mycontainer touch /tmp/execWorks'
same 0 "*VAR_A=1?VAR_B=2*" 'docker exec -e VAR_A=1 -e VAR_B=2 mycontainer env'
same 0 "*/root*" 'docker exec -it mycontainer pwd'
same 0 "*/etc*" 'docker exec -it -w /etc mycontainer pwd'
same 0 root 'docker exec -u 0 mycontainer whoami'
same 0 "SELECT 1" 'echo "SELECT 1" | docker exec -i mycontainer cat'
translated "exec mycontainer id" "uid=0*" 'docker exec --privileged mycontainer id'
same 0 "*" 'docker rm -f mycontainer test'

translated "--share $PWD:/root -w" "env.list" 'docker run --rm -v "$PWD":/root -w /root tiny ls env.list'
translated "--share $PWD:/root,ro" "env.list" 'docker run --rm --volume="$PWD":/root:ro tiny ls env.list'
translated "--share .:/foo" "" 'docker run --rm --mount type=bind,source=.,target=/foo tiny true'
translated "tiny /bin/bash -c" "a b" "docker run --rm --entrypoint /bin/bash tiny -c 'echo a b'"
translated "--rm tiny echo" a 'docker run --rm --entrypoint="" tiny echo a'
translated "--rm tiny true" "" 'docker run --rm --privileged --init --cap-add=NET_ADMIN --security-opt label=disable tiny true'
translated "--cpus 2 --cpu-cap 150%" "" 'docker run --rm --cpus=1.5 tiny true'
translated "-m 300M tiny" "" 'docker run --rm --platform linux/amd64 -m 300M --memory-swap -1 tiny true'
translated "--name box" box 'docker run --rm --hostname box tiny hostname'
same 2 "*the line is:?  ferry *--name box tiny hostname" 'docker run --rm -h box tiny hostname'
same 125 "*port 8090 of the host would be published twice*" 'docker run --rm --net user -p 8090:7 -p 8090:8 tiny true'
mkdir old new && touch old/data new/data
same 125 "*would replace*old/data*" 'docker run --rm --in "$PWD/old/data" --in "$PWD/new/data" tiny true'
translated "--setup" "8.8.8.8 my-hostname" 'docker run --no-cache --add-host=my-hostname:8.8.8.8 --rm tiny cat /etc/hosts'
translated "-i --rm tiny cat -" "" 'docker run -i -a stdin --rm tiny cat -'
same 2 "*unknown option --gpus: guests can't*--help\`)" 'docker run -it --rm --gpus all tiny nvidia-smi'
finish
