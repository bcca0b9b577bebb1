#!/bin/sh
# Generates the test certificates in this directory, each in one file with its key. They are valid for 100 years.
# Requires OpenSSL 3.0 or 3.1, whose `x509 -req` issues a version 1 certificate unless extensions are given.
set -eu
cd "$(dirname "$0")"
names=subjectAltName=DNS:hook.test

# self_signed NAME CURVE [OPTION...]
self_signed() {
    name=$1 curve=$2; shift 2
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:$curve -nodes -days 36500 -subj /CN=$name \
        -keyout $name.pem -out $name.pem "$@"
}
# issued NAME CURVE ISSUER [EXTENSION...]
issued() {
    name=$1 curve=$2 issuer=$3; shift 3
    printf '%s\n' "$@" > extensions
    openssl ecparam -genkey -noout -name $curve -out key
    openssl req -new -key key -subj /CN=$name |
        openssl x509 -req -CA $issuer.pem -set_serial 1 -days 36500 ${1:+-extfile extensions} | cat - key > $name.pem
    rm key extensions
}

self_signed ca P-256
self_signed self-signed P-256 -addext $names
self_signed p521-ca P-521
issued leaf P-256 ca $names
issued ca-leaf P-256 ca $names basicConstraints=critical,CA:TRUE
issued any-usage P-256 ca $names extendedKeyUsage=anyExtendedKeyUsage
issued client-only P-256 ca $names extendedKeyUsage=clientAuth
issued p521 P-521 p521-ca $names
issued version-1 P-256 ca
issued below-ca-leaf P-256 ca-leaf
issued below-version-1 P-256 version-1
issued below-leaf P-256 leaf
openssl req -new -key p521.pem -subj /CN=p521 -out p521.csr
