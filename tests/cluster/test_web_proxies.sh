#!/bin/sh
# test: check kvm namespaces
# The page and the API behind nginx, HAProxy and Apache, with the configurations of docs/guide/web.md.
security=
. tests/lib/hosts.sh

facts 1 --listen-web 10.77.0.1:8443
check "a cluster of one host" hosts_start 1
on 1 cluster tenant set acme >/dev/null
token=$(on 1 cluster token create --role operator --name alice)
reader=$(on 1 cluster token create --role viewer --name bob)
on 1 vm create talk --kernel "$guest" --append "test=input" --memory 64M --wait >/dev/null
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj "/CN=ferry.example.org" \
    -addext "subjectAltName=DNS:ferry.example.org" -keyout "$work/proxy.key" -out "$work/proxy.pem" 2>/dev/null
cat "$work/proxy.pem" "$work/proxy.key" >"$work/proxy.both"
mkdir "$work/client" "$work/temporary"
cp "$work/proxy.pem" "$work/client/ca.pem"
cp "$work/data1/tls/ca.pem" "$work/cluster-ca.pem"

guide() { # LANGUAGE: the block of the guide, for this test's addresses and files
    sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" "$root/docs/guide/web.md" | grep -v '^```' |
        sed "s#10\.0\.0\.1#10.77.0.1#; s#host1#h1#g; s#/etc/ssl/ferry-ca.pem#$work/cluster-ca.pem#;
             s#/etc/ssl/ferry.example.org#$work/proxy#"
}

start_nginx() {
    cat >"$work/nginx.conf" <<END
user root; daemon off; pid $work/nginx.pid; error_log $work/proxy-log warn;
events {}
http {
    access_log off; gzip on; gzip_types *; gzip_proxied any; gzip_min_length 1;
    client_body_temp_path $work/temporary; proxy_temp_path $work/temporary;
    fastcgi_temp_path $work/temporary; uwsgi_temp_path $work/temporary; scgi_temp_path $work/temporary;
    $(guide nginx)
}
END
    hub nginx -c "$work/nginx.conf" -e "$work/proxy-log"
}

start_haproxy() {
    guide haproxy >"$work/haproxy.cfg"
    hub haproxy -db -f "$work/haproxy.cfg"
}

start_apache2() {
    modules=/usr/lib/apache2/modules
    for module in mpm_event authz_core socache_shmcb ssl proxy proxy_http proxy_wstunnel; do
        echo "LoadModule ${module}_module $modules/mod_$module.so"
    done >"$work/apache.conf"
    cat >>"$work/apache.conf" <<END
ServerName ferry.example.org
ServerRoot $work
PidFile $work/apache.pid
DefaultRuntimeDir $work
ErrorLog $work/proxy-log
LogLevel warn ssl:info
Listen 443
$(guide apache)
END
    echo "10.77.0.1 h1" >"$work/names"
    cat /etc/hosts >>"$work/names"
    # The namespace has mounts of its own.
    hub sh -c "mount --bind '$work/names' /etc/hosts && exec apache2 -D FOREGROUND -f '$work/apache.conf'"
}

web() { # PATH [CURL-OPTION...]: with the token in $as, or the cookie of the page
    path=$1
    shift
    who="Authorization: Bearer $as"
    [ "$as" ] || who="Cookie: $cookie"
    hub curl -sS --max-time 60 --path-as-is --cacert "$work/proxy.pem" --resolve ferry.example.org:443:127.0.0.1 \
        -H "$who" "$@" "https://ferry.example.org$path"
}
answers() { # STATUS PATH [CURL-OPTION...]
    expected=$1
    shift
    got=$(web "$@" -o "$work/body" -D "$work/headers" -w '%{http_code}' 2>"$work/output")
    [ "$got" = "$expected" ] && return
    echo "# $got instead of $expected:"
    sed 's/^/# /' "$work/body" "$work/output"
    echo
    return 1
}
header() { # NAME: of the last answer
    tr -d '\r' <"$work/headers" | sed -n "s/^$1: //Ip"
}
as=$token
is_up() {
    answers 200 / >/dev/null
}
machine='{"name": "web", "description": {"kernel": "/nowhere", "cpus": 1, "memory": 67108864}, "start": false}'
head -c 1100000 /dev/zero | tr '\0' ' ' >"$work/long"
head -c 200000 /dev/zero | tr '\0' ' ' >"$work/allowed"

try_proxy() { # NAME
    check "$1: the page" await is_up
    check "$1: requests" answers 200 /v1/hosts
    as=
    cookie=
    check "$1: the login of the page" answers 200 /v1/session -d "{\"token\": \"$token\"}"
    cookie=$(header set-cookie)
    cookie=${cookie%%;*}
    check "$1: its cookie, and changes" answers 202 /v1/machines -H "Origin: https://ferry.example.org" \
        -d "${machine%\}}, \"tenant\": \"acme\"}"
    check "$1: another page can't change anything" answers 403 /v1/machines -H "Origin: https://evil.example" -d "$machine"
    as=$token
    check "$1: names with a slash" answers 200 /v1/machines/acme%2Fweb --compressed
    check "$1: changes of what the client has seen" answers 200 /v1/machines/acme%2Fweb -X PATCH \
        -H "If-Match: $(header etag)" -d '{"next": {"cpus": 2}}'
    check "$1: and the end of it" answers 202 /v1/machines/acme%2Fweb -X DELETE
    check "$1: long bodies" answers 400 /v1/machines --data-binary "@$work/allowed"
    check "$1: without a length" answers 400 /v1/machines --data-binary "@$work/allowed" -H "Transfer-Encoding: chunked"
    check "$1: too long ones" answers 413 /v1/machines --data-binary "@$work/long"
    as=$reader
    check "$1: bodies that are refused before they arrive" answers 403 /v1/machines --data-binary "@$work/allowed"
    as=$token
    check "$1: long headers" answers 200 /v1/hosts -H "X-Long: $(head -c 6000 /dev/zero | tr '\0' a)"
    # A file for each proxy. The check could read the last one's events before the new job empties the file.
    web /v1/events --no-buffer >"$work/events-$1" 2>/dev/null &
    events=$!
    check "$1: a stream of events begins at once" await grep -qs "^id: " "$work/events-$1"
    on 1 vm create "seen-$1" --kernel "$guest" --memory 64M --stopped >/dev/null
    check "$1: and events come when they happen" await grep -q "seen-$1" "$work/events-$1"
    kill $events
    check "$1: the console" hub timeout 60 "tests/cluster/web_console.py" ferry.example.org 127.0.0.1:443 talk \
        "$work/client" "line=\"hello $1\"" --token "$token" --send "hello $1
"
}

for proxy in ${PROXIES:-nginx haproxy apache2}; do
    # The packages of nginx and HAProxy would start a service, so they are only unpacked.
    command -v $proxy >/dev/null || PATH=$PATH:$("$root/scripts/debian-package" $proxy 2>/dev/null)/usr/sbin
    if ! $proxy -v >/dev/null 2>&1; then
        skip "behind $proxy" "$proxy isn't installed, and can't be downloaded"
        continue
    fi
    start_$proxy >>"$work/proxy-log" 2>&1 &
    started=$!
    try_proxy $proxy
    pkill -TERM -P "$started"
    wait "$started"
done
passing || sed 's/^/# /' "$work/proxy-log"
finish
