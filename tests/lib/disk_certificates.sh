# shellcheck shell=dash disable=SC2154 # the script that sources this file has set the variables
# Certificates for disks of servers, below $work. Source it.
key="ec -pkeyopt ec_paramgen_curve:P-256"
make_ca() { # DIRECTORY
    mkdir -p "$work/$1"
    # shellcheck disable=SC2086 # several words
    openssl req -x509 -newkey $key -nodes -days 2 -subj "/CN=$1" -keyout "$work/$1/ca-key.pem" -out "$work/$1/ca-cert.pem" 2>/dev/null
}
make_certificate() { # DIRECTORY NAME
    # shellcheck disable=SC2086
    openssl req -newkey $key -nodes -subj "/CN=$2" -keyout "$work/$1/$2-key.pem" -out "$work/$1/$2.csr" 2>/dev/null
    echo "subjectAltName=IP:127.0.0.1" >"$work/$1/$2.ext"
    openssl x509 -req -in "$work/$1/$2.csr" -CA "$work/$1/ca-cert.pem" -CAkey "$work/$1/ca-key.pem" -CAcreateserial \
        -days 2 -extfile "$work/$1/$2.ext" -out "$work/$1/$2-cert.pem" 2>/dev/null
}
