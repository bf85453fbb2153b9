#!/bin/sh
# test: check kvm
# Lines of `docker run` and `docker exec` as docker's reference and the pages of its images have them. Each does the same with
# ferry, or fails with a hint. Only the images' names differ, and programs that the container lacks.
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

same 0 "test" 'docker run --rm tiny echo "test"'
same 3 "" "docker run --rm tiny /bin/sh -c 'exit 3'"
same 126 "*" 'docker run --rm tiny /etc'
same 127 "*" 'docker run --rm tiny foo'
same 0 hello 'echo hello | docker run --rm -i tiny cat'
same 125 "*input is not a terminal*Omit -t*" 'echo "tty; exit" | docker run -t -i --rm tiny bash'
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
same 0 "*" 'docker rm -f mycontainer test'

same 2 "*use --share DIR:/PATH*" 'docker run --rm -v "$PWD":/root -w /root tiny ls env.list'
same 0 env.list 'ferry run --rm --share "$PWD":/root -w /root tiny ls env.list'
same 2 "*use --name NAME*" 'docker run --rm --hostname box tiny hostname'
same 0 box 'ferry run --rm --name box tiny hostname'
same 2 "*use --name*" 'docker run --rm -h box tiny hostname'
same 125 "*port 8090 would be published twice*" 'docker run --rm --net user -p 8090:7 -p 8090:8 tiny true'
mkdir old new && touch old/data new/data
same 125 "*old/data*same path*" 'docker run --rm --in "$PWD/old/data" --in "$PWD/new/data" tiny true'
same 2 "*unknown option --gpus*--help\`)" 'docker run -it --rm --gpus all tiny nvidia-smi'
finish
