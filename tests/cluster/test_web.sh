#!/bin/sh
# test: check kvm namespaces leases
# The API over HTTPS: who gets in, what requests and answers look like, the files of the page, a new
# certificate, and clients that are slow or too many.
security=
. tests/lib/hosts.sh
# ferryd finds the page beside itself.
mkdir -p "$work/bin/page/assets"
cp "$build/ferry" "$build/ferry-machine" "$build/ferryd" "$build/ferry-heartbeat" "$work/bin"
ferryd=$work/bin/ferryd

page=$work/bin/page
echo '<!doctype html>the page' >"$page/index.html"
seq 2000 >"$page/assets/page.js"
gzip -k "$page/assets/page.js"
echo secret >"$page/.hidden"
ln -s "$work/log1" "$page/link.txt"

facts 1 --listen-web 10.77.0.1:8443
facts 2 --listen-web 10.77.0.2:8443 --web-certificate "$work/own.pem" --web-key "$work/own.key"
own_certificate() { # NAME
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj "/CN=$1" \
        -addext "subjectAltName=DNS:$1" -keyout "$work/new.key" -out "$work/new.pem" 2>/dev/null
    mv "$work/new.key" "$work/own.key"
    mv "$work/new.pem" "$work/own.pem"
}
own_certificate web.example
check "two hosts form a cluster" hosts_start 2 1

on 1 cluster client-certificate operator --out "$work/operator" >/dev/null
web_client alice operator
web_client viewer viewer
web_client operator operator

server=https://h1:8443
# Sends a request to the server. CLIENT is a directory with a token, or "none".
request() { # CLIENT PATH [OPTION...]
    client=$work/$1
    path=$2
    shift 2
    [ -d "$client" ] && set -- -H "Authorization: Bearer $(cat "$client/token")" "$@"
    hub curl -sS --max-time 60 --cacert "$work/data1/tls/ca.pem" --resolve h1:8443:10.77.0.1 --path-as-is \
        "$@" "$server$path"
}
# What is answered: the status, the body in $work/body, and the headers in $work/headers.
answers() { # STATUS CLIENT PATH [OPTION...]
    expected=$1
    shift
    got=$(request "$@" -o "$work/body" -D "$work/headers" -w '%{http_code}' 2>"$work/output")
    [ "$got" = "$expected" ] && return
    echo "# $got instead of $expected:"
    sed 's/^/# /' "$work/body" "$work/output"
    return 1
}
header() { # NAME: of the last answer
    tr -d '\r' <"$work/headers" | sed -n "s/^$1: //Ip"
}
field() { # NAME: of the last answer's body
    jq -r ".$1" "$work/body"
}

# ---- who gets in ----

check "without a token there is no access" answers 401 none /v1/cluster
check "which the answer explains" grep -q "a token is required" "$work/body"
check "as RFC 9457 wants" test "$(header content-type) $(field status) $(field title)" = "application/problem+json 401 Unauthorized"
check "a wrong token is refused" answers 401 none /v1/cluster -H "Authorization: Bearer abc"
check "an operator has access" answers 200 alice /v1/hosts
check "to all hosts" test "$(field 'hosts | length')" = 2
check "a viewer as well" answers 200 viewer /v1/cluster
check "but not to changes" answers 403 viewer /v1/hosts/h2/drain -X POST
check "a certificate gives none" answers 401 none /v1/cluster --cert "$work/operator/cert.pem" --key "$work/operator/key.pem"
check "the metrics are there" answers 200 alice /metrics
check "for those with access" answers 401 none /metrics
check "a page of another server can't use the browser's cookie" \
    answers 403 none /v1/hosts/h2/drain -X POST -b "__Host-ferry=$(cat "$work/alice/token")" -H "Origin: https://evil.example"
check "whatever it says" \
    answers 403 none /v1/hosts/h2/drain -X POST -b "__Host-ferry=$(cat "$work/alice/token")" -H "Origin: https://h1:8443" -H "Sec-Fetch-Site: same-site"

# Host 2 refers to the leader, which speaks TLS.
check "the local store says which options are missing" refuses "requires TLS.*--tls-cert" \
    ip netns exec "$net-2" "$ferry" cluster store members --store "unix:$work/run2/.store.sock"

# ---- machines ----

machine='{"name": "web", "description": {"kernel": "/nowhere", "cpus": 1, "memory": 67108864}, "start": false}'
check "a machine is created" answers 202 alice /v1/machines -d "$machine" -H "Idempotency-Key: one"
uuid=$(field uuid)
check "by an operation" answers 200 alice "$(header location)"
check "once for a key" answers 202 alice /v1/machines -d "$machine" -H "Idempotency-Key: one"
check "which gives the same machine" test "$(field uuid)" = "$uuid"
check "no machine can be named like another one's UUID" answers 400 alice /v1/machines -d "{\"name\": \"$uuid\", ${machine#*, }"
check "another with this name is a conflict" answers 409 alice /v1/machines -d "$machine"
check "it is there" answers 200 alice /v1/machines/web
tag=$(header etag)
check "it changes if it is as the client saw it" \
    answers 200 alice /v1/machines/web -X PATCH -H "If-Match: $tag" -d '{"next": {"cpus": 2}}'
check "and else not" answers 412 alice /v1/machines/web -X PATCH -H "If-Match: $tag" -d '{"next": {"cpus": 3}}'
check "which the log tells" grep -q "token 'alice' at 10.77.0.254:.*vm.set web" "$work/log1"
check "a machine that isn't there is 404" answers 404 alice /v1/machines/other
check "with the words of the command line" grep -q "machine 'other' not found" "$work/body"
check "a path that isn't there, too" answers 404 alice /v1/nothing
check "other verbs are named" answers 405 alice /v1/machines/web -X PUT
check "as RFC 9110 wants" test "$(header allow)" = "GET, DELETE, PATCH"
check "a body that isn't JSON is refused" answers 400 alice /v1/machines -d '{'
check "a parameter that isn't there, too" answers 400 alice "/v1/machines?colour=red"
head -c 1100000 /dev/zero | tr '\0' ' ' >"$work/long"
check "a body that is too long, too" answers 413 alice /v1/machines --data-binary "@$work/long"
check "without access, its length doesn't matter" answers 401 none /v1/machines --data-binary "@$work/long"

# What common linters for OpenAPI demand, such as Redocly's.
is_described() {
    answers 200 alice /openapi.json && jq -e '(.servers | length > 0) and all(.paths | to_entries[] | .key as $path |
        .value[] | (.summary // "") != "" and
            [$path | scan("{([^}]+)}")[0]] == [.parameters[]? | select(.in == "path") | .name]; .)' "$work/body" >/dev/null
}
check "each operation has a summary, and all parameters in its path" is_described

# ---- tokens, and the cookie of the page ----

on 1 cluster tenant set acme >/dev/null
token=$(on 1 cluster token create --role operator --name bob)
check "a token gives access" answers 200 none /v1/session -H "Authorization: Bearer $token"
check "as its owner" test "$(field role)" = operator
guest_token=$(on 1 cluster token create --role operator --tenant acme --name otto)
check "a machine is created for a tenant" answers 202 alice /v1/machines -d "${machine%\}}, \"tenant\": \"acme\"}"
check "it is there by its whole name" answers 200 alice /v1/machines/acme%2Fweb
check "also if a proxy has decoded the slash" answers 200 alice /v1/machines/acme/web/explain
check "cookies of other programs may fill the headers" answers 200 alice /v1/hosts -H "Cookie: a=$(printf %08000d 0); b=$(printf %08000d 0)"
check "a body may begin with a byte order mark" answers 200 none /v1/session -d "$(printf '\357\273\277'){\"token\": \"$token\"}"
check "and for its tenant" answers 200 none /v1/machines/web -H "Authorization: Bearer $guest_token"
check "which doesn't see others'" test "$(field tenant)" = acme
check "it doesn't see the cluster's metrics" answers 403 none /metrics -H "Authorization: Bearer $guest_token"
check "a page's user logs in with a token" answers 200 none /v1/session -d "{\"token\": \"$token\"}"
cookie=$(header set-cookie)
check "and gets a cookie that scripts and other pages can't use" test "${cookie#*; }" = \
    "Path=/; Secure; HttpOnly; SameSite=Strict"
cookie=${cookie%%;*}
check "which gives access" answers 200 none /v1/session -H "Cookie: $cookie"
check "also to changes by the page" answers 202 none "/v1/machines/$uuid" -X DELETE -H "Cookie: $cookie" \
    -H "Origin: https://h1:8443"
names_deleted() {
    on 1 cluster audit --format json | jq -e 'any(.method == "vm.delete" and .target == "web")' >/dev/null
}
check "whose subject the audit names, although it is gone" names_deleted
check "but not by another one" answers 403 none /v1/machines/web -X DELETE -H "Cookie: $cookie" \
    -H "Origin: https://evil.example"
check "a wrong token is no login" answers 401 none /v1/session -d '{"token": "ferry_x"}'
check "the cookie goes with the session" answers 200 none /v1/session -X DELETE -H "Cookie: $cookie"
check "at once" sh -c "grep -qi '^set-cookie: __Host-ferry=;.*Max-Age=0' '$work/headers'"
on 1 cluster token revoke bob >/dev/null
check "a token that was revoked gives no access" await answers 401 none /v1/session -H "Cookie: $cookie"

# ---- the page ----

check "the page is for everyone" answers 200 none /
check "it may only load its own files" grep -qi "^content-security-policy: default-src 'none'" "$work/headers"
check "files are sent compressed" answers 200 none /assets/page.js -H "Accept-Encoding: gzip"
check "to those who accept it" cmp -s "$work/body" "$page/assets/page.js.gz"
check "with their type" test "$(header content-type) $(header content-encoding)" = \
    "text/javascript; charset=utf-8 gzip"
check "and once" answers 304 none /assets/page.js -H "Accept-Encoding: gzip" -H "If-None-Match: $(header etag)"
answers 200 none /assets/page.js
check "to others as they are" cmp -s "$work/body" "$page/assets/page.js"
for path in /../ferryd /assets/../../ferryd /%2e%2e/ferryd /..%2fferryd /.hidden /link.txt //etc/passwd /assets \
    /assets/ /assets%00.js; do
    check "no other file: $path" answers 404 none "$path"
done

# ---- requests that no client would send ----

hostile() { # [CLIENT]
    set -- ${1:+"$(cat "$work/$1/token")"}
    hub "$root/tests/cluster/web_requests.py" 10.77.0.1:8443 "$work/data1/tls/ca.pem" "$@"
}
check "wrong requests do no harm" hostile
check "nor do those of a client with access" hostile alice

# ---- certificates ----

# The subject of the certificate that host 2 shows.
shown() {
    hub openssl s_client -connect 10.77.0.2:8443 -servername web.example </dev/null 2>/dev/null |
        openssl x509 -noout -subject 2>/dev/null | grep -q "$1"
}
check "a host can have another certificate for browsers" shown web.example
own_certificate new.example
check "a new one is taken over" await shown new.example
cp "$work/own.key" "$work/good.key"
openssl genpkey -algorithm ed25519 -out "$work/own.key" 2>/dev/null
check "with a wrong key, the good one stays" shown new.example
check "and that is reported" await grep -q "key '$work/own.key' doesn't match certificate" "$work/log2"
shakes_hands() { # HOST OPTION...
    address=10.77.0.$1:8443
    shift
    hub openssl s_client -connect "$address" "$@" </dev/null >/dev/null 2>&1
}
for kind in rsa:2048 ed25519; do
    openssl req -x509 -newkey $kind -nodes -days 2 -subj "/CN=$kind" -keyout "$work/own.key" -out "$work/own.pem" 2>/dev/null
    check "a key can be $kind" shown $kind
    check "also with TLS 1.2" shakes_hands 2 -tls1_2
done
openssl req -x509 -key "$work/data2/tls/host.key" -days 2 -subj /CN=copy -out "$work/own.pem"
cp "$work/data2/tls/host.key" "$work/own.key"
check "a copy of the host's key works" shown copy
shakes_hands 2 -tls1_2
check "but only with TLS 1.3, as the log says" await grep -q "require TLS 1.3" "$work/log2"
check "the host's key signs with either hash" shakes_hands 1 -ciphersuites TLS_AES_128_GCM_SHA256
check "and after a HelloRetryRequest" shakes_hands 1 -groups ffdhe2048:X25519

# ---- slow and many clients ----

# One byte a second never ends the header; another client sends nothing at all.
slow() {
    hub python3 - "$work" <<'END'
import socket, ssl, sys, time
context = ssl.create_default_context(cafile=sys.argv[1] + "/data1/tls/ca.pem")
silent = socket.create_connection(("10.77.0.1", 8443))
slow = context.wrap_socket(socket.create_connection(("10.77.0.1", 8443)), server_hostname="h1")
slow.settimeout(1)
slow.sendall(b"GET / HTTP/1.1\r\nX: ")
end = time.monotonic() + 300
while time.monotonic() < end:
    try:
        slow.sendall(b"x")
        if not slow.recv(1):
            break
    except TimeoutError:
        continue
    except OSError:
        break
silent.settimeout(300)
sys.exit(time.monotonic() >= end or silent.recv(1) != b"")
END
}
check "a slow client is disconnected" slow
crowd_start 10.77.0.1:8443 400 --tls
from_host_2() {
    ip netns exec "$net-2" curl -sS --max-time 60 --cacert "$work/data1/tls/ca.pem" --resolve h1:8443:10.77.0.1 \
        https://h1:8443/ >/dev/null
}
check "many clients without access keep no others out" from_host_2
check "nor do they cost much memory" memory_is_below "$(front_pid 1)" 200
crowd_end

# ---- what one party can't use up ----

# Each limit has a part for each address, tenant and certificate (docs/reference/threat-model.md).
for last in $(seq 100 139); do
    hub ip addr add "10.77.0.$last/24" dev br0
done
on 1 cluster token create --role viewer --tenant acme --name idle >"$work/idle"
on 1 cluster token create --role operator --tenant acme --name busy >"$work/busy"
bearer="Authorization: Bearer"
crowd_start 10.77.0.1:8443 640 --from 10.77.0.100 --from 10.77.0.101 --from 10.77.0.102 --from 10.77.0.103 --from 10.77.0.104
check "silent connections from five addresses keep no others out" answers 200 viewer /v1/machines
crowd_end
head="POST /v1/machines HTTP/1.1
Host: h1
Content-Length: 1000000"
check "who may only read is refused before the body arrives" answers 403 none /v1/machines --max-time 20 \
    -H "$bearer $(cat "$work/idle")" -H "Content-Length: 1000000" -d "{"
crowd_start 10.77.0.1:8443 250 --tls --head "$head
$bearer $(cat "$work/busy")" --body 900000
long_body() { # needs 1 MiB of the buffers
    head -c 1000000 /dev/zero | tr '\0' ' ' >"$work/long"
    answers 400 operator /v1/machines --data-binary "@$work/long"
}
check "unfinished bodies of a tenant leave buffers for others" long_body
crowd_end
# One more guess is allowed each second, so no single request is sure to be refused.
guesses() {
    for _ in $(seq 41); do
        answers 429 none /v1/session -H "$bearer $unknown" >/dev/null && return
    done
    return 1
}
unknown=ferry_$(printf '%016d_%064d' 0 0)
check "an address with many wrong tokens has to wait" guesses
check "but right ones work from there" answers 200 none /v1/session -H "$bearer $(cat "$work/busy")"
crowd_start "$(member_address 1)" 200 --endless
lists_machines() {
    for _ in $(seq 20); do
        quiet hub "$ferry" vm ls --cluster "tls://$(member_address 1)" --certificates "$work/operator" || return 1
    done
}
check "endless new connections at the port for clients keep none with a certificate out" lists_machines
crowd_end

# Handshakes are the most expensive thing that everyone can ask for. The limit counts for each address, so the
# flood has many. Its end is three leases later.
flood() {
    hub python3 - "$((3 * lease_seconds))" <<'END'
import itertools, multiprocessing, socket, ssl, sys, time

def knock(end):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    for last in itertools.cycle(range(100, 140)):
        if time.monotonic() > end:
            return
        try:
            with socket.create_connection(("10.77.0.1", 8443), 5, (f"10.77.0.{last}", 0)) as plain:
                context.wrap_socket(plain).close()
        except OSError:
            pass

end = time.monotonic() + int(sys.argv[1])
with multiprocessing.Pool(4) as pool:
    pool.map(knock, [end] * 4)
END
}
flood
kept_lease() {
    [ "$(on 2 cluster hosts --format json | jq '.[] | select(.name == "h1") | .state, .incarnation' | xargs)" = "alive 1" ]
}
check "a flood of handshakes doesn't cost the host its lease" kept_lease

# ---- without a majority ----

# Host 1 is the only voter. While it stands still, host 2 answers.
server=https://10.77.0.2:8443
known=$(on 1 cluster token create --role viewer --name known)
check "a token works on another host" await answers 200 none /v1/session -k -H "Authorization: Bearer $known"
ferryd_stop 1
can_not_check() {
    answers 503 none /v1/session -k -H "Authorization: Bearer $unknown" >/dev/null
}
check "without a majority, unknown tokens can't be checked" await can_not_check
check "which the answer says" grep -q "verify the token" "$work/body"
# If each had to wait for the store, they would take minutes.
for one in $(seq 40); do
    request none /v1/session -k -H "Authorization: Bearer $unknown" -o /dev/null -w '%{http_code}\n' >"$work/unknown$one" 2>&1 &
done
check "a token that was known still works" answers 200 none /v1/session -k -H "Authorization: Bearer $known"
all_answered() {
    [ "$(cat "$work"/unknown* | grep -c 503)" = 40 ]
}
check "many requests with others are answered, too" await all_answered
ferryd_continue 1
is_refused() {
    answers 401 none /v1/session -k -H "Authorization: Bearer $unknown" >/dev/null
}
check "and refused when there is a majority" await is_refused
server=https://h1:8443

# ---- the end ----

# An open stream must not keep ferryd from ending.
request viewer /v1/events -N >"$work/events" 2>/dev/null &
check "a client follows the events" await grep -q "^id: " "$work/events"

kill -TERM "$(ferryd_pid 1)"
has_closed() {
    ! ferryd_runs 1
}
check "ferryd ends with its clients" await has_closed
finish
