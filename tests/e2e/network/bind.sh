#!/bin/sh
# bind.sh DIRECTORY: runs the BIND that is unpacked there, in the working directory. It is the root of its own DNS.
#
# 10.8.0.1 is the resolver and the primary server. The key `acme` may change home.example and stale.example, and the key
# `reader` nothing. 10.8.0.2 is another provider, with shop.example, foreign.example and a copy of stale.example that no
# update reaches.
set -eu
ip address replace 10.8.0.2/24 dev machines
secret=$(openssl rand -base64 32)

# zone FILE SERVER [RECORD...]
zone() {
    file=$1
    server=$2
    shift 2
    printf '%s\n' '$TTL 1' "@ SOA $server hostmaster.example. 1 60 60 600 1" "@ NS $server" "$@" >"$file"
}
zone root.zone first.example. 'first.example. A 10.8.0.1' 'second.example. A 10.8.0.2' 'home.example. NS first.example.' \
    'shop.example. NS second.example.' 'foreign.example. NS second.example.' 'stale.example. NS second.example.'
zone home.zone first.example. '*.dyn CNAME foreign.example.'
zone stale.zone second.example.
zone static.zone second.example.
zone shop.zone second.example. '_acme-challenge CNAME shop.home.example.' '* A 192.0.2.1'

cat >named.conf <<EOF
options {
    directory "$PWD"; pid-file none; session-keyfile none; notify no; dnssec-validation no;
    listen-on { 10.8.0.1; 10.8.0.2; }; listen-on-v6 { none; };
};
controls { };
key acme { algorithm hmac-sha256; secret "$secret"; };
key reader { algorithm hmac-sha256; secret "$secret"; };
view second {
    match-destinations { 10.8.0.2; }; recursion no;
    zone shop.example { type primary; file "shop.zone"; };
    zone foreign.example { type primary; file "static.zone"; };
    zone stale.example { type primary; file "static.zone"; };
};
view first {
    recursion yes; allow-recursion { any; }; query-source 10.8.0.1;
    zone . { type primary; file "root.zone"; };
    zone home.example { type primary; file "home.zone"; update-policy { grant acme zonesub TXT; }; };
    zone stale.example { type primary; file "stale.zone"; update-policy { grant acme zonesub TXT; }; };
};
EOF
echo "$secret" >tsig-secret
LD_LIBRARY_PATH=$(echo "$1"/usr/lib/*-linux-gnu) exec "$1/usr/sbin/named" -4 -g -n 1 -c named.conf 2>named.log
